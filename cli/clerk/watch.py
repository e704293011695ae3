"""`clerk watch`: prints each change of some keys, or runs a command for it."""

import argparse
import os
import select
import signal
import subprocess
import sys
from collections.abc import Iterator
from typing import Any

from ...client import op
from ...client.clerk import Clerk
from ...client.watch import Watch
from ...kv.client.op import Event
from ...kv.client.watch import WatchLoop
from .operations import add_arguments, given_to
from .output import DONE, NOT_APPLIED, as_json, encode_json, fail, say, say_bytes, say_row

READER_CHECK_S = 1.0
"""How often to look whether the reader of a pipe is still there, while nothing is written."""

VARIABLE_BYTES_MAX = 100_000
"""Linux takes 128 KiB for a variable and its name."""


def add_watch(parser: argparse.ArgumentParser) -> None:
    """Its arguments."""
    add_arguments(parser.add_argument, WatchLoop, without={"key"})
    parser.add_argument("--key", type=os.fsencode, help="only this key")
    about = "changes nothing: PREFIX always is one"
    parser.add_argument("--prefix", dest="is_prefix", action="store_true", help=about)
    parser.add_argument("--rev", type=int, help="begin with the changes of that revision")
    about = "run this for each change, with KVORUM_KEY, KVORUM_VALUE, ... in its environment"
    parser.add_argument("--exec", metavar="COMMAND", help=about)
    parser.set_defaults(run=watch)


def watch(clerk: Clerk, arguments: argparse.Namespace) -> int:
    """Until Ctrl-C, until nobody reads any more, or until a command fails."""
    if arguments.rev:
        if arguments.after is not None:
            raise ValueError("a watch begins at --rev or behind --after, and not both")
        arguments.after = arguments.rev - 1
    clerk.call(op.changes())  # a cluster that does not answer is an error; later it is waited for
    events = clerk.watch(**given_to(WatchLoop, arguments))
    signal.signal(signal.SIGUSR1, lambda *_: events.request_progress())
    for event in _while_read(events):
        if event.is_progress:
            _tell_mark(event.revision, arguments)
        elif arguments.exec is None:
            _tell(event, arguments)
        elif code := _execute(arguments.exec, event):
            about = f"the command ended with {code} at revision {event.revision}"
            return fail(f"{about}; --after {event.revision - 1} begins there again", NOT_APPLIED)
    return DONE


def _while_read(events: Watch) -> Iterator[Event]:
    """Yield events until the reader of standard output closes its pipe."""
    reader = select.poll()
    reader.register(sys.stdout, 0)  # only for errors: the other end is closed
    while True:
        if event := events.poll(READER_CHECK_S):
            yield event
        elif reader.poll(0):
            raise BrokenPipeError


def _tell_mark(revision: int, arguments: argparse.Namespace) -> None:
    if arguments.json:
        say(encode_json({"event": "progress", "revision": revision}))
    else:
        _tell_cells([b"%d" % revision, b"progress"])


def _tell(event: Event, arguments: argparse.Namespace) -> None:
    what = "delete" if event.is_delete else "put"
    if arguments.json:
        found: dict[str, Any] = {"event": what, "revision": event.revision}
        found |= as_json("key", event.key) | as_json("value", event.value)
        say(
            encode_json(
                found | (as_json("previous", _previous(event)) if arguments.previous else {})
            )
        )
        return
    cells = [b"%d" % event.revision, what.encode(), event.key, event.value or b""]
    if arguments.previous:
        cells.append(_previous(event) or b"")
    _tell_cells(cells)


def _previous(event: Event) -> bytes | None:
    return event.previous.value if event.previous else None


def _tell_cells(cells: list[bytes]) -> None:
    if sys.stdout.isatty():
        say_row(*cells)
    else:
        say_bytes(b"\t".join(cells) + b"\n")


def _execute(command: str, event: Event) -> int:
    """Run it; the value is its standard input, too, as an environment does not take every one."""
    variables = {
        b"KVORUM_EVENT": b"delete" if event.is_delete else b"put",
        b"KVORUM_REVISION": b"%d" % event.revision,
        b"KVORUM_KEY": event.key,
        b"KVORUM_VALUE": event.value,
        b"KVORUM_PREVIOUS": _previous(event),
    }
    environment = dict(os.environb) | {
        name: content
        for name, content in variables.items()
        if content is not None and b"\0" not in content and len(content) <= VARIABLE_BYTES_MAX
    }
    shell, value = ["/bin/sh", "-c", command], event.value or b""
    done = subprocess.run(shell, env=environment, input=value, check=False)  # noqa: S603 - theirs
    return done.returncode
