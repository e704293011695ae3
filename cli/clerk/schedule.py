"""`clerk schedule`: inspect and trigger scheduled jobs."""

from typing import Any

import click
from msgspec import to_builtins

from ...client import KeyNotFound
from ...jobs import Attempt, Scheduler
from ...jobs.monitoring.schedules import ScheduleStatus, read_schedules
from ..commands import Group
from ..output import ExitCode, format_table
from .output import Result, local_time, write_line
from .session import WRITE_EXIT_CODES, CliSession, pass_session

MISSING_JOB = {ExitCode.NOT_FOUND: "No process has registered the job."}

scheduler_option = click.option(
    "--scheduler",
    default="scheduler",
    show_default=True,
    metavar="NAME",
    help="The name that the application passes to Scheduler.",
)


@click.group(cls=Group)
def schedule() -> None:
    """List, trigger and remove scheduled jobs."""


@schedule.command("list", examples=["clerk schedule list", "clerk schedule list --data ./data"])
@scheduler_option
@pass_session
def list_jobs(session: CliSession, scheduler: str) -> None:
    """Show each job's last run, its last success and its next run, in local time."""
    jobs = read_schedules(session.clerk, scheduler.encode())
    if session.as_json:
        for job in jobs:
            session.finish(Result(to_builtins(_job_fields(job))))
    else:
        header = "JOB", "SCHEDULE", "LAST RUN", "OUTCOME", "HOLDER", "LAST SUCCESS", "NEXT RUN"
        write_line(format_table(header, map(_job_row, jobs)))


@schedule.command(examples=["clerk schedule history nightly_report"], exit_codes=MISSING_JOB)
@click.argument("name")
@scheduler_option
@pass_session
def history(session: CliSession, name: str, scheduler: str) -> None:
    """Show a job's recent attempts with their errors, oldest first."""
    jobs = Scheduler(session.clerk, scheduler)
    attempts = jobs.history(name)
    if not attempts and all(job.name != name for job in jobs.jobs()):
        session.finish(_missing(name))
    elif session.as_json:
        for attempt in attempts:
            session.finish(Result(to_builtins(attempt)))
    else:
        header = "SCHEDULED", "ATTEMPT", "COALESCED", "DURATION", "OUTCOME", "HOLDER", "ERROR"
        write_line(format_table(header, map(_attempt_row, attempts)))


@schedule.command(
    examples=["clerk schedule run nightly_report"], exit_codes=WRITE_EXIT_CODES | MISSING_JOB
)
@click.argument("name")
@scheduler_option
@pass_session
def run(session: CliSession, name: str, scheduler: str) -> None:
    """Make one of the application's processes run a job now. This does not wait for the run."""
    try:
        Scheduler(session.clerk, scheduler).trigger(name)
    except KeyNotFound:
        session.finish(_missing(name))
    session.finish(Result({"name": name, "ok": True}, f"triggered {name}\n".encode()))


@schedule.command(
    examples=["clerk schedule remove old_report"], exit_codes=WRITE_EXIT_CODES | MISSING_JOB
)
@click.argument("name")
@scheduler_option
@pass_session
def remove(session: CliSession, name: str, scheduler: str) -> None:
    """Delete the state and history of a job that the application no longer defines."""
    existed = Scheduler(session.clerk, scheduler).remove(name)
    session.finish(Result({"name": name, "ok": True}) if existed else _missing(name))


def _missing(name: str) -> Result:
    message = f"job {name} does not exist; see `clerk schedule list`"
    return Result({"name": name, "ok": False}, b"", message, ExitCode.NOT_FOUND)


def _job_fields(status: ScheduleStatus) -> dict[str, Any]:
    return status.job._asdict() | {
        "last_success_at": status.last_success_at,
        "failing": status.failure is not None,
        "overdue": status.is_overdue,
    }


def _job_row(status: ScheduleStatus) -> list[str]:
    job = status.job
    last = job.last
    cells = (
        [local_time(last.started_at), last.outcome, last.holder] if last else ["never", "-", "-"]
    )
    cells.append(local_time(status.last_success_at) if status.last_success_at else "never")
    note = " (overdue)" if status.is_overdue else ""
    return list(map(_printable, [job.name, job.schedule, *cells, local_time(job.next_at) + note]))


def _attempt_row(attempt: Attempt) -> list[object]:
    scheduled = local_time(attempt.scheduled_at) + (" (manual)" if attempt.is_manual else "")
    end = None if attempt.outcome == "lost" else attempt.finished_at
    duration = f"{(end - attempt.started_at).total_seconds():.1f} s" if end else "-"
    texts = map(_printable, (attempt.outcome, attempt.holder, attempt.error))
    return [scheduled, attempt.attempt, attempt.coalesced, duration, *texts]


def _printable(text: str) -> str:
    return text if text.isprintable() else repr(text)
