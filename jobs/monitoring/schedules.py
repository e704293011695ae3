"""The state of scheduled jobs, and the rules for when they are failing or overdue."""

from datetime import datetime, timedelta
from itertools import groupby
from typing import NamedTuple

from msgspec import DecodeError

from ...client._sync.clerk import Clerk
from ...client._sync.link import drive
from ...kv.clerk import op
from .._sync.reads import read_together
from ..scheduler.firings import Attempt, Draft, ScheduledJob, latest_success
from ..scheduler.keys import JobStore
from ..scheduler.schedules import to_datetime

OVERDUE = timedelta(seconds=10)
"""How long a firing may wait for a process to claim it."""

BLOCKED = timedelta(minutes=15)
"""How long a firing may wait for an earlier run, which may be hanging."""

RECENT_ATTEMPTS = 10


class ScheduleStatus(NamedTuple):
    """A scheduled job, and how it has been doing."""

    scheduler: bytes
    job: ScheduledJob
    recent: list[Attempt]  # newest first
    last_finished: Attempt | None
    last_success_at: datetime | None
    failure: Attempt | None  # why the job is failing, if it is
    running_s: float  # the age of its oldest run in progress, or 0
    is_overdue: bool
    is_ahead: bool  # its next firing was chosen by a clock that was ahead


def read_schedules(clerk: Clerk, scheduler: bytes) -> list[ScheduleStatus]:
    """Return the status of each job that a process has registered with a scheduler."""
    store = JobStore(scheduler)
    _, (items, now_ms) = read_together(clerk, op.sort(store.prefix), op.wall_clock())
    statuses = []
    for name, group in groupby(items, lambda item: store.job_of(item.key)):
        try:
            draft = Draft(name, list(group), now_ms)
            if draft.state.schedule:
                statuses.append(_status(scheduler, draft, _read_attempts(clerk, store, draft)))
        except DecodeError, OverflowError, ValueError:
            continue  # an application's own keys resemble those of a job
    return statuses


def _read_attempts(clerk: Clerk, store: JobStore, draft: Draft) -> list[Attempt]:
    """Return a job's attempts, newest first, at least back to the last finished one."""
    attempts = drive(store.recent(draft, RECENT_ATTEMPTS), clerk.call)
    if len(attempts) == RECENT_ATTEMPTS and all(each.outcome == "running" for each in attempts):
        attempts = drive(store.history(draft.name), clerk.call)
    return attempts[::-1]


def _status(scheduler: bytes, draft: Draft, attempts: list[Attempt]) -> ScheduleStatus:
    job = draft.state.status(draft.name)
    now = to_datetime(draft.now_ms)
    success = latest_success(attempts, draft.success)
    running_since = min((attempt.started_at for attempt in job.running), default=now)
    return ScheduleStatus(
        scheduler,
        job,
        recent=attempts[:RECENT_ATTEMPTS],
        last_finished=next((each for each in attempts if each.outcome != "running"), None),
        last_success_at=success.finished_at if success else None,
        failure=_failure(attempts),
        running_s=max((now - running_since).total_seconds(), 0),
        is_overdue=_is_overdue(job, now),
        is_ahead=draft.state.is_ahead(draft.now_ms),
    )


def _failure(attempts: list[Attempt]) -> Attempt | None:
    """Return the newest finished attempt, unless it has succeeded.

    Any deployment can interrupt a run, so a firing's first loss is ignored once it is retried.
    """
    retried = {each.scheduled_at for each in attempts if each.attempt > 1}
    for each in attempts:
        is_ignored = each.outcome == "lost" and each.attempt == 1 and each.scheduled_at in retried
        if each.outcome != "running" and not is_ignored:
            return None if each.outcome == "succeeded" else each
    return None


def _is_overdue(job: ScheduledJob, now: datetime) -> bool:
    """Return whether a firing has waited too long, for a process or for an earlier run."""
    if job.running:
        return now - job.next_at > BLOCKED
    waiting_since = job.next_at
    # Until a scheduler records a loss, the lost attempt seems to have finished just now.
    if job.last and job.last.finished_at and job.last.outcome != "lost":
        waiting_since = max(waiting_since, job.last.finished_at)
    return now - waiting_since > OVERDUE
