"""The running hash of a state, the same on every node at the same index (S6).

Each entry adds what it has changed, which costs 0.2 us for a put of a large batch. That alone would
not show a stored value that has become another one and that nobody changes again. So all nodes also
add some of the stored keys now and then, at the same entries, and begin anew after the last key.
"""

from collections.abc import Iterator, Sequence
from typing import Any, Protocol

from ...messages.history import LATEST, Record
from ...messages.meta import chained

SCRUB_MS = 10_000
"""Stored keys are read when the replicated clock enters another such interval. Not configurable:
every node must do it at the same entry. A million keys take three hours in which clients write."""

SCRUB_KEYS, SCRUB_BYTES = 1_000, 1_048_576
"""So many keys, or fewer if their values are long: all requests wait for 4 ms."""

BUSY_CHANGES, BUSY_INTERVALS = 16, 30
"""An entry with more changes than this is a sign of load. Then the memtable is long, and to put it
in order takes up to 100 ms, so keys are read in one of so many intervals only."""

RECENT_MAX = 4_096
"""Of so many last indexes the hash is known: other nodes ask a moment after they came there."""


Place = tuple[bytes, bytes]
"""The name of a space, and a key in it."""


class ScannedStore(Protocol):
    """What is needed of the store (storage/mvcc/keyspace.py)."""

    def scan(
        self, first: bytes, last: bytes | None, revision: int
    ) -> Iterator[tuple[bytes, Record]]:
        """Keys from first on, in order."""


class HashChain:
    """The hash after the last applied entry, and after some entries before it."""

    def __init__(
        self, scrub_ms: int, index: int, value: int = 0, scrubbed: Place = (b"", b"")
    ) -> None:
        """Go on from the hash at that index; keys before `scrubbed` were read in this round."""
        self.value = value
        self.scrubbed = scrubbed
        self._scrub_ms = scrub_ms
        self._first = index
        self._recent = [0] * RECENT_MAX

    def keep(self, index: int) -> None:
        """The value is that of this index; the next entry follows."""
        self._recent[index % RECENT_MAX] = self.value

    def at(self, index: int, applied_index: int) -> int | None:
        """The hash after that entry; None if it is not known any more, or not yet."""
        if index == applied_index:
            return self.value
        is_known = max(self._first, applied_index - RECENT_MAX) <= index < applied_index
        return self._recent[index % RECENT_MAX] if is_known else None

    def add(self, marks: tuple[int, ...], changes: Sequence[Any]) -> None:
        """An entry has made these changes, and led to these numbers."""
        self.value = chained(self.value, (marks, changes))

    def is_scrub_due(self, clock_ms: int, elapsed_ms: int, changes: int) -> bool:
        """Whether the time that has passed with this entry led into another interval."""
        interval_ms = self._scrub_ms * (BUSY_INTERVALS if changes > BUSY_CHANGES else 1)
        return clock_ms % interval_ms < elapsed_ms

    def scrub(self, space: bytes, store: ScannedStore) -> bool:
        """Add the next stored keys of a space; whether these were its last ones."""
        begun_in, first = self.scrubbed
        rows: list[tuple[Any, ...]] = []
        size = 0
        for key, record in store.scan(first if space == begun_in else b"", None, LATEST):
            rows.append((key, *record))
            size += len(record.value)
            if len(rows) == SCRUB_KEYS or size >= SCRUB_BYTES:
                self.scrubbed = space, key + b"\0"
                break
        self.value = chained(self.value, rows)
        return len(rows) < SCRUB_KEYS and size < SCRUB_BYTES
