"""An index of the keys that have a TTL, ordered by deadline.

A key's deadline is part of its record. The index is a keyspace of its own, so it lives on disk, and
it is flushed, hashed and sent in snapshots like any other keys. Only a few counters stay in memory.
"""

from collections.abc import Callable
from hashlib import blake2b
from typing import Any, NamedTuple

from ...messages.history import LATEST
from .stores import Keyspace

_NUMBER_BYTES = 8


class Expiration(NamedTuple):
    """One entry of the TTL index: a key and the time at which it expires."""

    deadline_ms: int
    space_id: int
    key: bytes


class Expirations:
    """An index of the keys that have a TTL, ordered by deadline on the replicated clock.

    Args:
        index: The keyspace that holds the entries.
        dump: The result of `dump()` to restore, or None to start empty.

    Attributes:
        counts: The number of entries for each space ID that has any. Writes to other spaces can
            skip the index.
        earliest_ms: A lower bound on all deadlines, or None if the index is empty.
        added: The number of entries that this replica has ever added.
    """

    def __init__(self, index: Keyspace, dump: tuple[Any, ...] | None = None) -> None:
        self._index = index
        self.earliest_ms: int | None
        self.counts: dict[int, int]
        self.earliest_ms, self.counts = dump or (None, {})
        self.added = 0

    def __len__(self) -> int:
        return sum(self.counts.values())

    def add(self, revision: int, entry: Expiration) -> Callable[[], None]:
        """Add a key's deadline to the TTL index, and return a function that undoes the change."""
        self.added += 1
        value = entry.space_id.to_bytes(_NUMBER_BYTES, "big") + entry.key
        undo = self._write(revision, entry, value)
        if self.earliest_ms is None or entry.deadline_ms < self.earliest_ms:
            self.earliest_ms = entry.deadline_ms
        return undo

    def remove(self, revision: int, entry: Expiration) -> Callable[[], None]:
        """Remove a key's deadline from the TTL index, and return a function that undoes the change.

        The entry must be in the index.
        """
        return self._write(revision, entry, None)

    def due(self, now_ms: int, limit: int) -> list[Expiration]:
        """Return up to `limit` entries whose deadline has passed, earliest first."""
        if self.earliest_ms is None or self.earliest_ms >= now_ms:
            return []
        entries: list[Expiration] = []
        start = self.earliest_ms.to_bytes(_NUMBER_BYTES, "big")  # skips earlier tombstones
        self.earliest_ms = None
        for name, record in self._index.scan(start, None, LATEST):
            deadline_ms = int.from_bytes(name[:_NUMBER_BYTES], "big")
            if self.earliest_ms is None:
                self.earliest_ms = deadline_ms
            if deadline_ms >= now_ms or len(entries) == limit:
                break
            space_id, key = record.value[:_NUMBER_BYTES], record.value[_NUMBER_BYTES:]
            entries.append(Expiration(deadline_ms, int.from_bytes(space_id, "big"), key))
        return entries

    def dump(self) -> tuple[Any, ...]:
        """Return the TTL index's entry counts for storage, identical on every replica."""
        return self.earliest_ms, dict(sorted(self.counts.items()))

    def _write(self, revision: int, entry: Expiration, value: bytes | None) -> Callable[[], None]:
        space_id = entry.space_id
        self._index.put(revision, index_key(entry), value)
        change, earliest_ms = -1 if value is None else 1, self.earliest_ms
        self._count(space_id, change)

        def undo() -> None:
            self._index.undo()
            self._count(space_id, -change)
            self.earliest_ms = earliest_ms

        return undo

    def _count(self, space_id: int, change: int) -> None:
        if count := self.counts.pop(space_id, 0) + change:
            self.counts[space_id] = count
        elif not self.counts:
            self.earliest_ms = None


def index_key(entry: Expiration) -> bytes:
    """Return the database key under which the TTL index stores an entry.

    The user's key is hashed, so that the result stays within LMDB's limit on key length.
    """
    salt = entry.space_id.to_bytes(_NUMBER_BYTES, "big")
    digest = blake2b(entry.key, digest_size=16, salt=salt).digest()
    return entry.deadline_ms.to_bytes(_NUMBER_BYTES, "big") + digest
