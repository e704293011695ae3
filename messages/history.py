"""The types that describe a key and its place in the history of a space."""

from collections.abc import Callable
from struct import Struct
from typing import Any, NamedTuple

Position = bytes
"""Identifies one change: its revision, and its index among that revision's changes to the space.

Positions sort in the order in which the changes were made. A read *before* a position sees exactly
the changes with lower positions.
"""

_POSITION = Struct(">QI")

OFFSET_MAX = 2**32 - 1

position_of: Callable[[int, int], Position] = _POSITION.pack
"""Returns the position of a revision's change with the given index."""

split_position: Callable[[Position], tuple[Any, ...]] = _POSITION.unpack
"""Returns the revision and the index of a position."""

LATEST: Position = b"\xff" * _POSITION.size
"""A read before this position sees all changes, including those of an uncommitted transaction."""

Row = tuple[bytes, int, int, int, bytes, int]
"""A key followed by the fields of its `Record`. A row with version 0 stands for a deletion."""

KeyRange = tuple[bytes, bytes]
"""The keys in `[start, end)`. An empty end means no upper bound."""


class Record(NamedTuple):
    """The value and metadata of a key. Deleting a key and writing it again starts a new record."""

    create_revision: int
    mod_revision: int
    version: int  # the number of revisions that wrote the key since it was created
    value: bytes
    expiry: int = 0  # a lease ID if positive; a negated deadline if negative; 0 for neither

    @property
    def lease(self) -> int:
        """The ID of the lease that the key is attached to, or 0."""
        return max(0, self.expiry)

    @property
    def deadline_ms(self) -> int:
        """The time on the replicated clock after which the key expires, or 0 if it has no TTL."""
        return max(0, -self.expiry)


class Chunk(NamedTuple):
    """The part of a key range that storage can read with a small, bounded amount of work.

    Chunks end at different keys on different replicas, so a write's result must not depend on where
    they end.
    """

    rows: list[Row]  # may be empty even though the range continues
    rest: KeyRange | None  # the part of the range that is still unread
    work: int  # roughly the number of stored rows visited


class EventChunk(NamedTuple):
    """The part of a range's history that storage can read with a small, bounded amount of work."""

    rows: list[Row]  # the key after each change
    previous: list[Row | None]  # the key before each change; empty unless it was requested
    resume: Position | None  # where the next chunk starts, or None after the last one
    work: int


class CorruptRecord(Exception):  # noqa: N818 - names the condition
    """Stored rows fail their checksum, or some are missing or out of order."""
