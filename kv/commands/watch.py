"""Read the changes of a range, from any revision on that is not compacted."""

from typing import Any, NamedTuple

from ...messages.client import ErrorCode
from ...messages.codec import INTEGER_MAX
from .command import Bound, Keys, Rejected, Request, Text, value_of

PAGE_EVENTS, PAGE_BYTES = 1_000, 524_288
"""An answer ends once it reaches either limit, but never within a revision."""

PAGE_STEPS = 10_000
"""An answer also ends after this many steps of work, even if the filters have dropped every
event."""

REVISION_BYTES_MAX = 8_388_608
"""If the events of one revision exceed this size, the watch fails with TOO_LARGE."""

PREVIOUS, NO_PUTS, NO_DELETES = 1, 2, 4

NOW = INTEGER_MAX
"""As the value of `after`, this asks only for the store's current revision."""


class Changes(NamedTuple):
    """What was changed in a range after a revision."""

    first: Bound
    last: Bound
    after: int
    options: int

    @property
    def stands_alone(self) -> bool:
        """How long it takes depends on when a node has flushed, so no transaction may have it."""
        return True

    def apply(self, keys: Keys) -> tuple[int, tuple[Any, ...]]:
        """Return the revision up to which the answer is complete, and its events in order."""
        first, last, after, options = self
        if after == NOW:
            return keys.revision, ()
        rows: list[tuple[Any, ...]] = []
        told = after
        size = weight = 0
        begun = keys.steps
        for revision, key, record, before in keys.transitions(first, last, after):
            if revision > told:
                is_long = told > after and keys.steps - begun > PAGE_STEPS
                if len(rows) >= PAGE_EVENTS or size >= PAGE_BYTES or is_long:
                    return told, tuple(rows)
                told, weight = revision, size
            if options & (NO_PUTS if record else NO_DELETES):
                continue
            row = (revision, key, record, before if options & PREVIOUS else None)
            size += sum(len(found.value) for found in row[2:] if found) + len(key)
            if size - weight > REVISION_BYTES_MAX:
                raise Rejected(ErrorCode.TOO_LARGE, REVISION_BYTES_MAX)
            rows.append(row)
        return keys.revision, tuple(rows)


class Event(NamedTuple):
    """One change of a key, or a progress mark, which has only a revision."""

    key: bytes
    value: bytes | None  # None: it was deleted
    revision: int
    version: int  # how many revisions changed it since it was created; 0: it was deleted
    previous: bytes | None  # the value before, if it was asked for and there was one

    @property
    def is_delete(self) -> bool:
        """Whether the key has no value any more."""
        return self.value is None and not self.is_progress

    @property
    def is_progress(self) -> bool:
        """Whether it only says that all events up to its revision have come."""
        return not self.key

    @property
    def is_create(self) -> bool:
        """Whether the key had no value before."""
        return self.version == 1


class WatchResponse(NamedTuple):
    """All events of a range after the requested revision, through `revision`."""

    revision: int
    events: list[Event]


def changes(
    first: Text = b"",
    last: Text = b"",
    after: int = NOW,
    *,
    previous: bool = False,
    puts: bool = True,
    deletes: bool = True,
    level: str = "linearizable",
    timeout: float | None = None,
) -> Request[WatchResponse]:
    """What was changed from `first` up to `last` after a revision; by default only how far it is.

    With the level "wait" the answer comes when there is an event, or after a minute.
    """
    options = PREVIOUS * previous | NO_PUTS * (not puts) | NO_DELETES * (not deletes)
    command = Changes(Bound(value_of(first)), Bound(value_of(last)), after, options)
    return Request(command, timeout, level, None, _news)


def _news(told: tuple[int, tuple[Any, ...]]) -> WatchResponse:
    revision, rows = told
    return WatchResponse(revision, [_event(*row) for row in rows])


def _event(
    revision: int, key: bytes, record: tuple[Any, ...] | None, before: tuple[Any, ...] | None
) -> Event:
    _, _, version, value, _ = record or (0, 0, 0, None, 0)
    return Event(key, value, revision, version, before[3] if before else None)
