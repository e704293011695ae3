"""Job queues and scheduled jobs, built on a clerk.

    from kvorum.jobs import Queue, Scheduler

    mails = Queue(db, "mails", max_attempts=3)  # AsyncQueue takes an AsyncClerk
    scheduler = Scheduler(db)

Read queue/ or scheduler/ first. Both call the application's functions through runners/, and
monitoring/ reads their state. They share common.py, error_text.py, reads.py and wakeups.py. As in
the client, `make generate` writes the blocking twins in the _sync/ directories.

celery.py and apscheduler/ keep those libraries' schedules in Kvorum, and share integration.py. Each
needs the extra of the same name. These two integrations reach the cluster only through the public
client, but use internal helpers for logging, signals and threads.
"""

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

# This keeps `prometheus_client` out of each handler's process.
lazy from .monitoring.metrics import JobCollector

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
