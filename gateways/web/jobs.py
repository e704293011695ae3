"""The API behind the web page's Jobs tab."""

import asyncio
from datetime import datetime
from functools import lru_cache
from typing import Any

from ...client import Clerk, Target, op
from ...jobs import Attempt
from ...jobs.error_text import ERROR_BYTES_MAX, error_headline
from ...jobs.monitoring.discovery import Search, as_text
from ...jobs.monitoring.overview import read_overview
from ...jobs.monitoring.queues import ListedJob, QueueReader, QueueStatus
from ...jobs.monitoring.schedules import ScheduleStatus
from .keys import TIMEOUT_S, Query
from .live import from_base64, to_base64

SEARCHES_MAX = 16
"""For how many combinations of a space and a prefix the progress of the search is kept."""

RUNNING_JOBS_MAX = 100
DEAD_LETTERS_MAX = 20
VALUE_BYTES = 1_024


class JobBrowser:
    """Serves the page's requests for queues and scheduled jobs. Reads run on threads."""

    def __init__(self, target: Target) -> None:
        self._clerk = Clerk(target, timeout=TIMEOUT_S)
        self._search = lru_cache(SEARCHES_MAX)(self._new_search)

    async def overview(self, query: Query) -> dict[str, Any]:
        """List the queues and the scheduled jobs whose keys start with `prefix`."""
        space = query.get("space", "")
        search = self._search(space, query.get("prefix", ""))
        return await asyncio.to_thread(_read_overview, self._clerk.space(space), search)

    async def queue(self, query: Query) -> dict[str, Any]:
        """List the running jobs of the queue `id`, and its dead letters from `cursor` on."""
        reader = QueueReader(self._clerk.space(query.get("space", "")), from_base64(query["id"]))
        return await asyncio.to_thread(_read_queue, reader, from_base64(query.get("cursor", "")))

    def close(self) -> None:
        """Close the connections to the nodes."""
        self._clerk.close()

    def _new_search(self, space: str, prefix: str) -> Search:
        return Search(self._clerk.space(space), prefix.encode())


def _read_overview(clerk: Clerk, search: Search) -> dict[str, Any]:
    overview = read_overview(clerk, search.step())
    return {
        "now": clerk.call(op.wall_clock()),
        "complete": overview.is_complete,
        "queues": [_queue_json(queue) for queue in overview.queues],
        "schedules": [_schedule_json(schedule) for schedule in overview.schedules],
    }


def _read_queue(reader: QueueReader, cursor: bytes) -> dict[str, Any]:
    taken = reader.page("taken", RUNNING_JOBS_MAX)
    dead = reader.page("dead", DEAD_LETTERS_MAX, cursor)
    return {
        "running": [_job_json(job) for job in taken.jobs if job.state == "running"],
        "more_running": taken.cursor is not None,
        "dead": [_job_json(job) for job in dead.jobs],
        "cursor": None if dead.cursor is None else to_base64(dead.cursor),
    }


def _queue_json(queue: QueueStatus) -> dict[str, Any]:
    return {
        "id": to_base64(queue.name),
        "name": as_text(queue.name),
        "counts": queue.counts._asdict(),
        "oldest_ready_s": queue.oldest_ready_s,
        "workers": [worker._asdict() for worker in queue.workers],
        "unattended": queue.is_unattended,
    }


def _job_json(job: ListedJob) -> dict[str, Any]:
    return {
        "id": job.id,
        "value": to_base64(job.value[:VALUE_BYTES]),
        "size": len(job.value),
        "failures": job.failures,
        "error": job.error[:ERROR_BYTES_MAX],
        "headline": error_headline(job.error[:ERROR_BYTES_MAX]),
        "worker": job.worker,
        "claimed_at": _unix_ms(job.claimed_at),
    }


def _schedule_json(status: ScheduleStatus) -> dict[str, Any]:
    return {
        "scheduler": as_text(status.scheduler),
        "name": status.job.name,
        "schedule": status.job.schedule,
        "next_at": _unix_ms(status.job.next_at),
        "last_success_at": _unix_ms(status.last_success_at),
        "running": bool(status.job.running),
        "failing": status.failure is not None,
        "overdue": status.is_overdue,
        "recent": [_attempt_json(attempt) for attempt in status.recent],
    }


def _attempt_json(attempt: Attempt) -> dict[str, Any]:
    return {
        "number": attempt.number,
        "started_at": _unix_ms(attempt.started_at),
        "finished_at": _unix_ms(attempt.finished_at),
        "outcome": attempt.outcome,
        "holder": attempt.holder,
        "error": attempt.error,
    }


def _unix_ms(moment: datetime | None) -> int | None:
    return None if moment is None else round(1000 * moment.timestamp())
