"""`clerk watch`: prints changes to keys, or runs a command for each."""

import os
import select
import signal
import subprocess
import sys
from collections.abc import Iterator, Sequence
from typing import Any

import click

from ...client import Clerk, CrossShard, Event, Watch
from ...kv.clerk.op.requests import read_changes
from ...kv.clerk.op.values import encode_key
from ..commands import Command, CommandError
from ..durations import Duration
from ..output import ExitCode
from .output import encode_json, json_field, write_line, write_row
from .ranges import etcdctl_range, select_range
from .session import BYTES, CliSession, pass_session

PIPE_CHECK_S = 1.0
"""How often an idle watch checks whether its output pipe has been closed."""

VARIABLE_BYTES_MAX = 100_000
"""Linux limits an environment variable, including its name, to 128 KiB."""


@click.command(
    cls=Command,
    examples=[
        "clerk watch config/color",
        "clerk watch --prefix users/ --rev 1000 --prev-kv --json",
        "clerk watch --prefix config/ --exec 'echo \"$KVORUM_KEY is $KVORUM_VALUE\"'",
    ],
    exit_codes={ExitCode.FAILED: "The revision was compacted, or the --exec command failed."},
)
@click.argument("key", type=BYTES, required=False)
@etcdctl_range
@click.option("--rev", type=click.IntRange(0), metavar="N", help="Start at this revision.")
@click.option("--after", type=click.IntRange(0), metavar="N", help="Start after this revision.")
@click.option("--cursor", metavar="TEXT", help="Resume from the cursor of an earlier watch.")
@click.option(
    "previous", "--prev-kv", "--previous", is_flag=True, help="Also print the previous value."
)
@click.option("puts", "--no-puts", flag_value=False, default=True, help="Skip puts.")
@click.option("deletes", "--no-deletes", flag_value=False, default=True, help="Skip deletions.")
@click.option(
    "--progress",
    type=Duration(),
    help="Print the revision after this long without an event. SIGUSR1 prints it at once.",
)
@click.option(
    "command",
    "--exec",
    metavar="COMMAND",
    help="Run a shell command for each event, with KVORUM_EVENT, KVORUM_REVISION, KVORUM_KEY,"
    " KVORUM_VALUE and KVORUM_PREVIOUS set, and the value on its standard input.",
)
@pass_session
def watch(  # noqa: PLR0913
    session: CliSession,
    key: bytes | None,
    end: bytes | None,
    *,
    prefix: bool,
    from_key: bool,
    rev: int | None,
    after: int | None,
    cursor: str | None,
    command: str | None,
    **options: Any,  # noqa: ANN401 - those of Clerk.watch
) -> None:
    """Stream the changes to a key or a range until Ctrl-C.

    With END, the range is [KEY, END). Without KEY, it watches all keys.
    """
    if rev and after is not None:
        raise ValueError("pass either --rev or --after, not both")
    if rev:
        after = rev - 1
    start, end = b"", end or b""
    if key is not None:
        bounds = select_range(key, end, prefix=prefix, from_key=from_key)
        start, end = bounds or (encode_key(key), key + b"\0")
    after = _starting_revision(session.clerk, start, end, after, cursor)
    with session.clerk.watch(start=start, end=end, after=after, cursor=cursor, **options) as events:
        signal.signal(signal.SIGUSR1, lambda *_: events.request_progress())
        needs_cursors = after is None and command is not None
        for event, resume_at in _until_pipe_closes(events, with_cursors=needs_cursors):
            if event.is_progress and after is None:
                _print_cursor(events.cursor, as_json=session.as_json)
            elif event.is_progress:
                _print_progress(event.revision, as_json=session.as_json)
            elif command is None:
                _print_event(event, as_json=session.as_json, previous=options["previous"])
            elif code := _run_command(command, event, session.descriptors):
                option = f"--cursor {resume_at}" if resume_at else f"--rev {event.revision}"
                raise CommandError(
                    f"the command exited with code {code} at revision {event.revision};"
                    f" resume with {option}",
                    ExitCode.FAILED,
                )


def _starting_revision(
    clerk: Clerk, start: bytes, end: bytes, after: int | None, cursor: str | None
) -> int | None:
    """Return the revision after which the watch starts: `after`, or by default the current one.

    Returns None if the watch resumes from `cursor`, or spans shards that have no common revision.
    """
    if cursor is not None and after is not None:
        raise ValueError("pass either a revision or --cursor, not both")
    try:
        # Fail at once if the cluster is unreachable. The watch itself would retry forever.
        current = clerk.call(read_changes(start, end)).revision
    except CrossShard:
        if after is None:
            return None
        raise ValueError(
            "the range spans shards, which count revisions separately: resume with --cursor, or"
            " watch only keys with the same shard key (key prefix)"
        ) from None
    return current if after is None and cursor is None else after


def _until_pipe_closes(events: Watch, *, with_cursors: bool) -> Iterator[tuple[Event, str]]:
    """Yield a watch's events until stdout is closed, then raise `BrokenPipeError`.

    Each item is `(event, cursor)`. The cursor is a token for resuming the watch at that event, or
    "" unless `with_cursors` is set.
    """
    output = select.poll()
    if sys.stdout:  # --exec also works with `>&-`
        output.register(sys.stdout, select.POLLOUT)  # macOS reports nothing for an empty mask
    while True:
        cursor = events.cursor if with_cursors else ""
        if event := events.poll(PIPE_CHECK_S):
            yield event, cursor
        elif any(flags & (select.POLLERR | select.POLLHUP) for _, flags in output.poll(0)):
            raise BrokenPipeError


def _print_cursor(cursor: str, *, as_json: bool) -> None:
    fields = {"event": "progress", "cursor": cursor}
    write_line(encode_json(fields) if as_json else f"{cursor}\tprogress")  # never truncated


def _print_progress(revision: int, *, as_json: bool) -> None:
    if as_json:
        write_line(encode_json({"event": "progress", "revision": revision}))
    else:
        write_row(b"%d" % revision, b"progress")


def _print_event(event: Event, *, as_json: bool, previous: bool) -> None:
    kind = "delete" if event.is_delete else "put"
    if as_json:
        fields = {"event": kind, "revision": event.revision}
        fields |= json_field("key", event.key) | json_field("value", event.value)
        if previous:
            fields |= json_field("previous", _previous_value(event))
        write_line(encode_json(fields))
        return
    cells = [b"%d" % event.revision, kind.encode(), event.key, event.value or b""]
    if previous:
        cells.append(_previous_value(event) or b"")
    write_row(*cells)


def _previous_value(event: Event) -> bytes | None:
    return event.previous.value if event.previous else None


def _run_command(command: str, event: Event, descriptors: Sequence[int]) -> int:
    variables = {
        b"KVORUM_EVENT": b"delete" if event.is_delete else b"put",
        b"KVORUM_REVISION": b"%d" % event.revision,
        b"KVORUM_KEY": event.key,
        b"KVORUM_VALUE": event.value,
        b"KVORUM_PREVIOUS": _previous_value(event),
    }
    environment = dict(os.environb) | {
        name: data
        for name, data in variables.items()
        if data is not None and b"\0" not in data and len(data) <= VARIABLE_BYTES_MAX
    }
    return subprocess.run(  # noqa: S603 - the user's own command
        ["/bin/sh", "-c", command],
        env=environment,
        input=event.value or b"",
        pass_fds=descriptors,
        check=False,
    ).returncode
