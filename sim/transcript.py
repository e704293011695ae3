"""The event log of a simulation. By default only the most recent events are kept."""

from collections import deque
from hashlib import sha256
from typing import NamedTuple

from ..messages.peer import Entry, Membership

TICK = 1000
"""The length of one Raft tick in simulated time units, on a clock without drift."""


class Note(NamedTuple):
    """One entry in the simulation's event log. `server` is 0 if it concerns no single server."""

    now: int
    server: int
    what: str
    detail: object

    def __str__(self) -> str:
        """The event as one line of text."""
        server = f"S{self.server}" if self.server else "--"
        return f"{self.now / TICK:9.3f} {server:>4}  {self.what} {describe(self.detail)}".rstrip()


class Transcript:
    """The event log of a simulation run.

    Only the last `keep` events are kept, or all events if `keep` is None. If `live` is set, each
    event is also printed as it happens.
    """

    def __init__(self, *, keep: int | None = 60, live: bool = False) -> None:
        self._notes: deque[tuple[int, int, str, object]] = deque(maxlen=keep)
        self._live = live

    def note(self, now: int, server: int, what: str, detail: object = None) -> None:
        """Add an event to the simulation's log. For speed, it is formatted only when displayed."""
        self._notes.append((now, server, what, detail))
        if self._live:
            print(Note(now, server, what, detail))

    def lines(self) -> list[str]:
        """Return the retained events as lines of text, oldest first."""
        return [str(Note(*note)) for note in self._notes]

    def digest(self) -> str:
        """Return a hash of the transcript, which is identical across runs of one seed."""
        return sha256("\n".join(self.lines()).encode()).hexdigest()[:16]


def describe(detail: object) -> str:
    """Format a value for the simulation's event log.

    Bytes are shown as their length, such as `12B`, and a Raft entry as its term, such as `@3`.
    """
    if detail is None:
        return ""
    if isinstance(detail, bytes):
        return f"{len(detail)}B"
    if isinstance(detail, Membership):
        parts = zip("vojnx", detail, strict=True)  # x: removed
        return "(" + " ".join(f"{key}{list(ids)}" for key, ids in parts if ids) + ")"
    if isinstance(detail, Entry):
        return f"@{detail.term}"
    fields = getattr(detail, "_fields", None)
    if fields is not None:
        named = zip(fields, detail, strict=True)  # type: ignore[call-overload] # it is a NamedTuple
        shown = [
            f"{name}={describe(value)}"
            for name, value in named
            if value or name not in ("group", "region")  # the system region is implied
        ]
        return f"{type(detail).__name__}({' '.join(shown)})"
    if isinstance(detail, tuple | list):
        return "[" + " ".join(map(describe, detail)) + "]"
    return str(detail)
