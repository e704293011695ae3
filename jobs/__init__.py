"""Job queues and scheduled jobs, built on a clerk.

    from kvorum.jobs import Queue, Scheduler

    mails = Queue(db, "mails", max_attempts=3)  # AsyncQueue takes an AsyncClerk
    scheduler = Scheduler(db)

Read queue/ or scheduler/ first. Both call the application's functions through runners/, and
monitoring/ reads their state. They share common.py, error_text.py, reads.py and wakeups.py. As in
the client, `make generate` writes the blocking twins in the _sync/ directories.

celery.py and apscheduler/ keep those libraries' schedules in Kvorum, and share integration.py. Each
needs the extra of the same name, and uses only the public client.
"""

from importlib import import_module
from typing import TYPE_CHECKING

from ..platforms import check_platform

check_platform()  # on Windows, the imports below would fail without an explanation

from .queue._sync.job import Job
from .queue._sync.queue import Queue
from .queue._sync.worker import Worker
from .queue.errors import QueueTimeout
from .queue.job import AsyncJob
from .queue.keys import DeadLetter, QueueCounts
from .queue.queue import AsyncQueue
from .queue.worker import AsyncWorker
from .scheduler._sync.runs import Run
from .scheduler._sync.scheduler import Scheduler
from .scheduler.firings import Attempt, ScheduledJob
from .scheduler.runs import AsyncRun
from .scheduler.scheduler import AsyncScheduler

__all__ = [
    "AsyncJob",
    "AsyncQueue",
    "AsyncRun",
    "AsyncScheduler",
    "AsyncWorker",
    "Attempt",
    "DeadLetter",
    "Job",
    "JobCollector",
    "Queue",
    "QueueCounts",
    "QueueTimeout",
    "Run",
    "ScheduledJob",
    "Scheduler",
    "Worker",
]

if TYPE_CHECKING:
    from .monitoring.metrics import JobCollector
else:

    def __getattr__(name: str) -> object:
        """Load `prometheus_client` only if it is needed, and not in each handler's process."""
        if name != "JobCollector":
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        return import_module(".monitoring.metrics", __name__).JobCollector
