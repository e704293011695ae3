"""Checks the queues and the scheduled jobs of every space."""

import shlex
import time
from collections.abc import Iterator
from datetime import datetime

from ...client import Clerk, KvorumError, NoSuchSpace, PermissionDenied, Target
from ...jobs.error_text import error_headline
from ...jobs.monitoring.discovery import Names, Search, as_text
from ...jobs.monitoring.overview import read_overview
from ...jobs.monitoring.queues import QueueStatus
from ...jobs.monitoring.schedules import ScheduleStatus
from .checks import CLUSTER, FAILED, OK, SKIPPED, WARNING, Finding, Result

TIMEOUT_S = 3.0

SEARCH_S = 3.0
"""After this time, each remaining space gets only the first step of its search."""

ERROR_CHARACTERS_MAX = 80

DEFAULT_SCHEDULER = b"scheduler"

FIX_CLOCK = (
    "Correct the clocks of the nodes, and start a process that defines the job or takes from the"
    " queue. It then reschedules the job."
)
FIX_DEAD = (
    "Read their errors with `clerk queue dead {name}`. Then run `clerk queue retry {name} --all` or"
    " `clerk queue discard {name} --all`."
)
FIX_UNATTENDED = "Start a worker, or delete the jobs with `clerk queue purge {name}`."
FIX_FAILING = (
    "Read its errors with `clerk schedule history {name}`. After fixing the cause, try it with"
    " `clerk schedule run {name}`."
)
FIX_OVERDUE = (
    "Start a process that defines the job, or restart the one in which its last run hangs."
    " If the job is obsolete, run `clerk schedule remove {name}`."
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
    findings: list[Finding] = []
    for queue in overview.queues:
        findings += _check_queue(queue, overview.space)
    for schedule in overview.schedules:
        findings += _check_schedule(schedule, overview.space)
    if not overview.is_complete:
        detail = f"there are too many keys{_in_space(overview.space)} to search them all"
        findings.append(_finding(SKIPPED, detail))
    return findings


def _search(clerk: Clerk, deadline: float) -> Names:
    search = Search(clerk)
    names = search.step()
    while not names.is_complete and time.monotonic() < deadline:
        names = search.step()
    # The search of a large store may time out, so always check the default scheduler.
    return names._replace(schedulers=sorted({DEFAULT_SCHEDULER, *names.schedulers}))


def _check_queue(status: QueueStatus, space: str) -> Iterator[Finding]:
    queue = f"queue {as_text(status.name)!r}{_in_space(space)}"
    name = _placeholder(space)
    if status.delays_ahead:
        detail = f"{queue} has jobs that are delayed impossibly far ahead ({status.delays_ahead:,})"
        yield _finding(FAILED, detail, FIX_CLOCK)
    if status.counts.dead:
        detail = f"{queue} has {_counted(status.counts.dead, 'dead letter')}"
        yield _finding(WARNING, detail, FIX_DEAD.format(name=name))
    if status.is_unattended:
        detail = f"{queue} has {_counted(status.counts.ready, 'ready job')} and no workers"
        yield _finding(WARNING, detail, FIX_UNATTENDED.format(name=name))


def _check_schedule(status: ScheduleStatus, space: str) -> Iterator[Finding]:
    job = f"job {status.job.name!r} of {as_text(status.scheduler)!r}{_in_space(space)}"
    name = _placeholder(space, status.scheduler)
    due = _utc(status.job.next_at)
    if status.is_ahead:
        yield _finding(FAILED, f"{job} is scheduled impossibly far ahead, at {due}", FIX_CLOCK)
    if status.failure:
        error = error_headline(status.failure.error)[:ERROR_CHARACTERS_MAX]
        reason = "its last attempt was lost" if status.failure.outcome == "lost" else repr(error)
        yield _finding(WARNING, f"{job} is failing: {reason}", FIX_FAILING.format(name=name))
    if status.is_overdue:
        yield _finding(
            WARNING, f"{job} is overdue: it was due at {due}", FIX_OVERDUE.format(name=name)
        )


def _in_space(space: str) -> str:
    return f" in space {space}" if space else ""


def _placeholder(space: str, scheduler: bytes = DEFAULT_SCHEDULER) -> str:
    """Return NAME with the options that keep a command from affecting a namesake elsewhere."""
    words = ["NAME"]
    if space:
        words += ["--space", space]
    if scheduler != DEFAULT_SCHEDULER:
        # The repr escapes control characters, which must not reach the terminal.
        text = as_text(scheduler)
        words += ["--scheduler", text if text.isprintable() else repr(text)]
    return shlex.join(words)


def _finding(result: Result, detail: str, fix: str = "") -> Finding:
    return Finding("jobs", CLUSTER, result, detail, fix)


def _counted(number: int, noun: str) -> str:
    return f"1 {noun}" if number == 1 else f"{number:,} {noun}s"


def _utc(moment: datetime) -> str:
    return f"{moment:%Y-%m-%d %H:%M} UTC"
