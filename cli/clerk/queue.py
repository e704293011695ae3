"""`clerk queue`: inspect and repair job queues."""

import os
from collections.abc import Callable, Iterator
from itertools import islice
from typing import Any

import click

from ...jobs import Queue
from ...jobs.error_text import error_headline
from ...jobs.monitoring.discovery import Search
from ...jobs.monitoring.queues import ListedJob, QueueReader
from ..commands import Group
from ..output import ExitCode, format_count, format_table, warn
from ..termination import if_interrupted
from .output import Result, json_field, local_time, write_line
from .session import BYTES, WRITE_EXIT_CODES, CliSession, pass_session

MISSING_JOB = WRITE_EXIT_CODES | {ExitCode.NOT_FOUND: "One of the jobs was not found."}

CELL_CHARACTERS_MAX = 50

name_argument = click.argument("name", type=BYTES)
limit_option = click.option(
    "--limit",
    type=click.IntRange(0),
    default=100,
    show_default=True,
    metavar="N",
    help="Show at most this many. 0 shows all.",
)


@click.group(cls=Group)
def queue() -> None:
    """List job queues, and show, retry and remove their jobs."""


@queue.command("list", examples=["clerk queue list", "clerk queue list mail --data ./data"])
@click.argument("prefix", type=BYTES, default="")
@pass_session
def list_queues(session: CliSession, prefix: bytes) -> None:
    """Count the jobs of each queue whose name starts with PREFIX.

    This lists all other keys with the prefix too, so give one in a large store.
    """
    names = Search(session.clerk, prefix).finish().queues
    counts = {name: QueueReader(session.clerk, name).status().counts for name in names}
    if session.as_json:
        for name, each in counts.items():
            session.finish(Result(json_field("name", name) | each._asdict()))
    else:
        rows = [(_cell(name, 0), *each) for name, each in counts.items()]
        write_line(format_table(("QUEUE", "READY", "DELAYED", "RUNNING", "DEAD"), rows))


@queue.command(examples=["clerk queue jobs mails", "clerk queue jobs mails --limit 0 --json"])
@name_argument
@limit_option
@pass_session
def jobs(session: CliSession, name: bytes, limit: int) -> None:
    """Show the running jobs with their workers, and the waiting ones, in local time."""
    listed = _first(_reader(session, name).jobs("taken", "waiting"), limit)
    if session.as_json:
        for job in listed:
            session.finish(Result(_fields(job)))
    else:
        header = "ID", "STATE", "DUE", "FAILURES", "WORKER", "CLAIMED", "VALUE", "LAST ERROR"
        write_line(format_table(header, map(_row, listed)))


@queue.command(examples=["clerk queue dead mails"])
@name_argument
@limit_option
@pass_session
def dead(session: CliSession, name: bytes, limit: int) -> None:
    """Show the dead letters, each with the traceback of its last attempt."""
    for job in _first(_reader(session, name).jobs("dead"), limit):
        lines = f"{_cell(job.id, 0)}  failures: {job.failures}  value: {_cell(job.value, 200)}"
        lines += "".join(f"\n    {_cell(line, 0)}" for line in job.error.splitlines())
        session.finish(Result(_fields(job), f"{lines}\n".encode()))


@queue.command(
    examples=["clerk queue retry mails 9a1576ceec2972b0c0a1", "clerk queue retry mails --all"],
    exit_codes=MISSING_JOB,
)
@name_argument
@click.argument("ids", nargs=-1)
@click.option("--all", "everything", is_flag=True, help="Retry all dead letters.")
@pass_session
@if_interrupted("some of the jobs may be left. Repeat the command for them")
def retry(session: CliSession, name: bytes, ids: tuple[str, ...], *, everything: bool) -> None:
    """Return dead letters to the queue, with new attempts."""
    if everything == bool(ids):
        raise click.UsageError("give either the IDs of dead letters or --all")
    jobs = _queue(session, name)
    ids = ids or tuple(letter.id for letter in jobs.dead_letters())
    _for_each(session, ids, jobs.retry, "retried", "is not a dead letter")


@queue.command(
    examples=["clerk queue discard mails 9a1576ceec2972b0c0a1", "clerk queue discard mails --all"],
    exit_codes=MISSING_JOB,
)
@name_argument
@click.argument("ids", nargs=-1)
@click.option("--all", "everything", is_flag=True, help="Delete all dead letters.")
@pass_session
@if_interrupted("some of the jobs may be left. Repeat the command for them")
def discard(session: CliSession, name: bytes, ids: tuple[str, ...], *, everything: bool) -> None:
    """Delete dead letters. Waiting and running jobs are not affected."""
    if everything == bool(ids):
        raise click.UsageError("give either the IDs of dead letters or --all")
    jobs = _queue(session, name)
    if everything:
        session.finish(_deleted(jobs.discard_all(), "dead letter"))
    else:
        _for_each(session, ids, jobs.discard, "deleted", "is not a dead letter")


@queue.command(examples=["clerk queue cancel mails 9a1576ceec2972b0c0a1"], exit_codes=MISSING_JOB)
@name_argument
@click.argument("ids", nargs=-1, required=True)
@pass_session
def cancel(session: CliSession, name: bytes, ids: tuple[str, ...]) -> None:
    """Delete waiting jobs or dead letters."""
    jobs = _queue(session, name)
    problem = "is running or does not exist"
    _for_each(session, ids, lambda job: jobs.cancel(job) or jobs.discard(job), "deleted", problem)


@queue.command(examples=["clerk queue purge mails"], exit_codes=WRITE_EXIT_CODES)
@name_argument
@pass_session
@if_interrupted("some of the jobs may be left. Repeat the command for them")
def purge(session: CliSession, name: bytes) -> None:
    """Delete all waiting jobs and dead letters. Running jobs continue."""
    session.finish(_deleted(_queue(session, name).purge(), "job"))


def _deleted(count: int, noun: str) -> Result:
    return Result({"deleted": count}, f"deleted {format_count(count, noun)}\n".encode())


def _queue(session: CliSession, name: bytes) -> Queue[bytes]:
    jobs = Queue(session.clerk, name)
    _warn_if_missing(session, name)
    return jobs


def _reader(session: CliSession, name: bytes) -> QueueReader:
    reader = QueueReader(session.clerk, name)
    _warn_if_missing(session, name)
    return reader


def _warn_if_missing(session: CliSession, name: bytes) -> None:
    if not Search(session.clerk, name + b"//queue/").finish().queues:
        warn(f"queue {os.fsdecode(name)} is empty or does not exist; see `clerk queue list`")


def _first(jobs: Iterator[ListedJob], limit: int) -> Iterator[ListedJob]:
    yield from islice(jobs, limit or None)
    if next(jobs, None):
        warn(f"showing only the first {limit:,}; see --limit")


def _for_each(
    session: CliSession, ids: tuple[str, ...], action: Callable[[str], bool], verb: str, why: str
) -> None:
    is_complete = True
    for job in ids:
        result = Result({"id": job, "ok": True}, f"{verb} {_cell(job, 0)}\n".encode())
        if not action(job):
            is_complete = False
            result = Result({"id": job, "ok": False}, b"", f"job {job} {why}")
        session.finish(result)
    if not is_complete:
        raise click.exceptions.Exit(ExitCode.NOT_FOUND)


def _fields(job: ListedJob) -> dict[str, Any]:
    fields = job._asdict() | {"due_at": job.due_at.isoformat()}
    fields["claimed_at"] = job.claimed_at.isoformat() if job.claimed_at else None
    del fields["value"]
    return fields | json_field("value", job.value)


def _row(job: ListedJob) -> list[object]:
    absent = "unknown" if job.state == "running" else "-"
    return [
        _cell(job.id, 0),
        job.state,
        local_time(job.due_at),
        job.failures,
        _cell(job.worker or absent, 0),
        local_time(job.claimed_at) if job.claimed_at else absent,
        _cell(job.value),
        _cell(error_headline(job.error)),
    ]


def _cell(data: bytes | str, width: int = CELL_CHARACTERS_MAX) -> str:
    text = data.decode(errors="backslashreplace") if isinstance(data, bytes) else data
    text = text[: width - 1] + "…" if 0 < width < len(text) else text
    return text if text.isprintable() else repr(text)
