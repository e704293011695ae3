"""Checks the queues and the scheduled jobs of every space."""

import time
from collections.abc import Iterator
from datetime import datetime

from ...client import Clerk, KvorumError, NoSuchSpace, PermissionDenied, Target
from ...client.jobs.discovery import Names, Search, as_text
from ...client.jobs.overview import read_overview
from ...client.jobs.queues import QueueStatus
from ...client.jobs.schedules import ScheduleStatus
from .checks import CLUSTER, FAILED, OK, SKIPPED, WARNING, Finding, Result

TIMEOUT_S = 3.0

SEARCH_S = 3.0
"""After this time, each remaining space gets only the first step of its search."""

ERROR_CHARACTERS_MAX = 80

FIX_CLOCK = (
    "Correct the clocks of the nodes, and start a process that defines the job or takes from the"
    " queue. It then reschedules the job."
)
FIX_DEAD = (
    "Read their errors with `clerk queue dead NAME`. Then run `clerk queue retry NAME --all` or"
    " `clerk queue discard NAME --all`."
)
FIX_UNATTENDED = "Start a worker, or delete the jobs with `clerk queue purge NAME`."
FIX_FAILING = (
    "Read its errors with `clerk schedule history NAME`. After fixing the cause, try it with"
    " `clerk schedule run NAME`."
)
FIX_OVERDUE = (
    "Start a process that defines the job, or restart the one in which its last run hangs."
    " If the job is obsolete, run `clerk schedule remove NAME`."
)


def check_jobs(target: Target) -> list[Finding]:
    """Report the queues and the scheduled jobs that need attention."""
    deadline = time.monotonic() + SEARCH_S
    findings = []
    try:
        with Clerk(target, timeout=TIMEOUT_S) as clerk:
            for name in ("", *(space.name for space in clerk.spaces())):
                findings += _check_space(clerk.space(name), deadline)
    except KvorumError as error:
        findings.append(_finding(SKIPPED, str(error)))
    return findings or [_finding(OK, "no queue or scheduled job needs attention")]


def _check_space(clerk: Clerk, deadline: float) -> list[Finding]:
    try:
        overview = read_overview(clerk, _search(clerk, deadline))
    except (NoSuchSpace, PermissionDenied) as error:
        return [_finding(SKIPPED, str(error))]
    where = f" in space {overview.space}" if overview.space else ""
    findings: list[Finding] = []
    for queue in overview.queues:
        findings += _check_queue(queue, where)
    for schedule in overview.schedules:
        findings += _check_schedule(schedule, where)
    if not overview.is_complete:
        findings.append(_finding(SKIPPED, f"there are too many keys{where} to search them all"))
    return findings


def _search(clerk: Clerk, deadline: float) -> Names:
    search = Search(clerk)
    names = search.step()
    while not names.is_complete and time.monotonic() < deadline:
        names = search.step()
    # A large store must not hide the default scheduler.
    return names._replace(schedulers=sorted({b"scheduler", *names.schedulers}))


def _check_queue(status: QueueStatus, where: str) -> Iterator[Finding]:
    queue = f"queue {as_text(status.name)!r}{where}"
    if status.delays_ahead:
        detail = f"{queue} has jobs that are delayed impossibly far ahead ({status.delays_ahead:,})"
        yield _finding(FAILED, detail, FIX_CLOCK)
    if status.counts.dead:
        detail = f"{queue} has {_counted(status.counts.dead, 'dead letter')}"
        yield _finding(WARNING, detail, FIX_DEAD)
    if status.is_unattended:
        detail = f"{queue} has {_counted(status.counts.ready, 'ready job')} and no workers"
        yield _finding(WARNING, detail, FIX_UNATTENDED)


def _check_schedule(status: ScheduleStatus, where: str) -> Iterator[Finding]:
    job = f"job {status.job.name!r} of {as_text(status.scheduler)!r}{where}"
    due = _utc(status.job.next_at)
    if status.is_ahead:
        yield _finding(FAILED, f"{job} is scheduled impossibly far ahead, at {due}", FIX_CLOCK)
    if status.failure:
        error = status.failure.error[:ERROR_CHARACTERS_MAX]
        reason = "its last attempt was lost" if status.failure.outcome == "lost" else repr(error)
        yield _finding(WARNING, f"{job} is failing: {reason}", FIX_FAILING)
    if status.is_overdue:
        yield _finding(WARNING, f"{job} is overdue: it was due at {due}", FIX_OVERDUE)


def _finding(result: Result, detail: str, fix: str = "") -> Finding:
    return Finding("jobs", CLUSTER, result, detail, fix)


def _counted(number: int, noun: str) -> str:
    return f"1 {noun}" if number == 1 else f"{number:,} {noun}s"


def _utc(moment: datetime) -> str:
    return f"{moment:%Y-%m-%d %H:%M} UTC"
