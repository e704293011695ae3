"""Types for stored keys and for their MVCC history, the changes made at each revision."""

from collections.abc import Callable, Sequence
from operator import itemgetter
from struct import Struct
from typing import Any, Final, NamedTuple

Position = bytes
"""The place of one change in the history of a space: (revision, index in that revision), packed.

Positions sort in the order in which the changes were made. A read *before* a position sees exactly
the changes with lower positions.
"""

_POSITION = Struct(">QI")

OFFSET_MAX = 2**32 - 1

position_of: Callable[[int, int], Position] = _POSITION.pack
"""Packs a revision, and the index of a change within that revision, into a `Position`."""

split_position: Callable[[Position], tuple[Any, ...]] = _POSITION.unpack
"""Unpacks a `Position` into a revision and the index of a change within that revision."""

LATEST: Position = b"\xff" * _POSITION.size
"""A position after all changes. Reading at it sees everything, including uncommitted changes."""

Row = tuple[bytes, int, int, int, bytes, int]
"""A key followed by the fields of its `Record`. A row with version 0 stands for a deletion."""

# The fields of a `Row`, which is a plain tuple because scans create millions of them.
KEY: Final = 0
CREATE_REVISION: Final = 1
MOD_REVISION: Final = 2
VERSION: Final = 3
VALUE: Final = 4
EXPIRY: Final = 5

KeyWrite = tuple[int, bytes, Any, int]
"""A put, as storage receives it: (revision, key, value, expiry)."""

KeyRange = tuple[bytes, bytes]
"""The keys in `[start, end)`. An empty end means no upper bound."""


_KEY, _VALUE = itemgetter(KEY), itemgetter(VALUE)


def rows_bytes(rows: Sequence[Row]) -> int:
    """Return the total size of the keys and values in some rows."""
    return sum(map(len, map(_KEY, rows))) + sum(map(len, map(_VALUE, rows)))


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
        """The time after which the key expires, or 0 if it has no TTL.

        The time is on the cluster's clock, which advances through the Raft log.
        """
        return max(0, -self.expiry)

    def is_possible_at(self, revision: int) -> bool:
        """Return whether a store at `revision` could have a key with these revisions."""
        return (
            0 < self.create_revision <= self.mod_revision <= revision and 0 < self.version < 2**62
        )


class Chunk(NamedTuple):
    """The result of one storage read: as many keys of a range as a bounded amount of work allows.

    Replicas may split the same range at different keys, so the result of a write must not depend on
    where a chunk ends.
    """

    rows: list[Row]  # may be empty even though the range continues
    rest: KeyRange | None  # the part of the range that is still unread
    work: int  # roughly the number of stored rows visited


class EventChunk(NamedTuple):
    """One page of key changes read from the MVCC history, limited by the work of reading it."""

    rows: list[Row]  # the key after each change
    previous: list[Row | None]  # the key before each change; empty unless it was requested
    resume: Position | None  # where the next chunk starts, or None after the last one
    work: int


class NotInMemory(Exception):  # noqa: N818 - it is no error
    """A read was given up, because it would have to wait for the disk to read some pages.

    The arguments are those pages, as ranges of addresses.
    """


class CorruptRecord(Exception):  # noqa: N818 - names the condition
    """Stored rows fail their checksum, or some are missing or out of order."""


def prefix_end(prefix: bytes) -> bytes:
    """Return the end of the range of the keys that start with `prefix`."""
    stem = prefix.rstrip(b"\xff")
    return stem[:-1] + bytes([stem[-1] + 1]) if stem else b""
