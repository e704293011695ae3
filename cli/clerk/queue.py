"""`clerk queue`: inspect and repair the queues of `Clerk.queue`."""

import os
from collections.abc import Callable, Iterator
from itertools import islice
from typing import Any

import click

from ...client.recipes.discovery import queue_names
from ...client.recipes.queue import Queue
from ...client.recipes.tickets import ListedJob
from ..commands import Group
from ..output import ExitCode, format_table, warn
from .output import Result, json_field, write_line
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
    names = queue_names(session.clerk, prefix)
    counts = {name: session.clerk.queue(name).counts() for name in names}
    if session.as_json:
        for name, each in counts.items():
            session.finish(Result(json_field("name", name) | each._asdict()))
    else:
        rows = [(_cell(name), *each) for name, each in counts.items()]
        write_line(format_table(("QUEUE", "READY", "DELAYED", "RUNNING", "DEAD"), rows))


@queue.command(examples=["clerk queue jobs mails", "clerk queue jobs mails --limit 0 --json"])
@name_argument
@limit_option
@pass_session
def jobs(session: CliSession, name: bytes, limit: int) -> None:
    """Show the running jobs, the ready ones and the delayed ones, with local times."""
    listed = _first(_queue(session, name)._jobs(dead=False), limit)  # noqa: SLF001
    if session.as_json:
        for job in listed:
            session.finish(Result(_fields(job)))
    else:
        header = "ID", "STATE", "DUE", "FAILURES", "VALUE", "LAST ERROR"
        write_line(format_table(header, map(_row, listed)))


@queue.command(examples=["clerk queue dead mails"])
@name_argument
@limit_option
@pass_session
def dead(session: CliSession, name: bytes, limit: int) -> None:
    """Show the dead letters, each with the traceback of its last attempt."""
    for job in _first(_queue(session, name)._jobs(dead=True), limit):  # noqa: SLF001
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
def retry(session: CliSession, name: bytes, ids: tuple[str, ...], *, everything: bool) -> None:
    """Return dead letters to the queue, with new attempts."""
    if everything == bool(ids):
        raise click.UsageError("give either the IDs of dead letters or --all")
    jobs = _queue(session, name)
    ids = ids or tuple(letter.id for letter in jobs.dead_letters())
    _for_each(session, ids, jobs.retry, "retried", "is not a dead letter")


@queue.command(examples=["clerk queue cancel mails 9a1576ceec2972b0c0a1"], exit_codes=MISSING_JOB)
@name_argument
@click.argument("ids", nargs=-1, required=True)
@pass_session
def cancel(session: CliSession, name: bytes, ids: tuple[str, ...]) -> None:
    """Delete waiting jobs or dead letters."""
    jobs, problem = _queue(session, name), "is running or does not exist"
    _for_each(session, ids, lambda job: jobs.cancel(job) or jobs.discard(job), "deleted", problem)


@queue.command(examples=["clerk queue purge mails"], exit_codes=WRITE_EXIT_CODES)
@name_argument
@pass_session
def purge(session: CliSession, name: bytes) -> None:
    """Delete all waiting jobs and dead letters. Running jobs continue."""
    count = _queue(session, name).purge()
    session.finish(Result({"deleted": count}, f"deleted {count:,} jobs\n".encode()))


def _queue(session: CliSession, name: bytes) -> Queue[bytes]:
    jobs = session.clerk.queue(name)
    if name not in queue_names(session.clerk, name + b"//queue/"):
        warn(f"queue {os.fsdecode(name)} is empty or does not exist; see `clerk queue list`")
    return jobs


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
            is_complete, result = False, Result({"id": job, "ok": False}, b"", f"job {job} {why}")
        session.finish(result)
    if not is_complete:
        raise click.exceptions.Exit(ExitCode.NOT_FOUND)


def _fields(job: ListedJob) -> dict[str, Any]:
    fields = job._asdict() | {"due_at": job.due_at.isoformat()}
    del fields["value"]
    return fields | json_field("value", job.value)


def _row(job: ListedJob) -> list[object]:
    due = job.due_at.astimezone()
    cells = _cell(job.value), _cell(job.error.rpartition("\n")[2])
    return [_cell(job.id, 0), job.state, f"{due:%Y-%m-%d %H:%M:%S}", job.failures, *cells]


def _cell(data: bytes | str, width: int = CELL_CHARACTERS_MAX) -> str:
    text = data.decode(errors="backslashreplace") if isinstance(data, bytes) else data
    text = text[: width - 1] + "…" if 0 < width < len(text) else text
    return text if text.isprintable() else repr(text)
