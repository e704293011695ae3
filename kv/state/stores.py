"""The storage interface of the state machine, implemented by storage/mvcc/.

Ranges are `[start, end)`, and an empty end is unbounded. A read sees the changes whose positions
are below `before`. Every method does a small, bounded amount of work.
"""

from typing import Any, Protocol

from ...messages.history import LATEST, Chunk, EventChunk, KeyRange, Position, Record


class Keyspace(Protocol):
    """Versioned storage for one space (a namespace of keys): current values and their history."""

    live_bytes: int
    """The total size of the current keys and values."""

    @property
    def last(self) -> Position:
        """The position of the latest change, or b"" if there has been none."""

    def get(self, key: bytes, before: Position = LATEST) -> bytes | None:
        """Return the key's value, or None if the key does not exist."""

    def record(self, key: bytes, before: Position = LATEST) -> Record | None:
        """Return the key's value and metadata, or None if the key does not exist."""

    def size(self, key: bytes) -> int:
        """Return the length of the key's latest value, or 0 if the key does not exist."""

    def scan(
        self,
        start: bytes,
        end: bytes,
        before: Position = LATEST,
        *,
        reverse: bool = False,
        values: bool = True,
        limit: int = 0,
    ) -> Chunk:
        """Read the first keys of a range, but at most `limit` unless that is 0."""

    def count(self, start: bytes, end: bytes, before: Position) -> tuple[int, KeyRange | None, int]:
        """Count the first keys of a range. Return the count, the remaining range and the work."""

    def events(
        self, start: bytes, end: bytes, since: Position, before: Position, *, previous: bool = False
    ) -> EventChunk:
        """Read the first changes to a range whose positions are in `[since, before)`."""

    def changed_keys(self, since: Position) -> list[bytes] | None:
        """Return the key of each change from `since` on, or None if that would take long."""

    def recent_changes(self, since: Position, limit: int) -> tuple[list[Any], Position | None]:
        """Describe up to `limit` unflushed changes, and return the position of the next, if any."""

    def put(self, revision: int, key: bytes, value: bytes, expiry: int = 0) -> int:
        """Set the key's value and expiry, and return its previous expiry."""

    def append(self, revision: int, key: bytes, suffix: bytes) -> None:
        """Append to the key's value."""

    def delete(self, revision: int, key: bytes) -> int | None:
        """Delete a key and return its expiry, or return None if it does not exist."""

    def delete_chunk(self, revision: int, start: bytes, end: bytes) -> Chunk:
        """Delete the first keys of a range, and return them with empty values."""

    def changes_in(self, revision: int) -> int:
        """Return how many changes the uncommitted `revision` has made."""

    def growth_in(self, revision: int) -> int:
        """Return how much the uncommitted `revision` has added to `live_bytes`."""

    def undo(self, revision: int) -> int:
        """Undo a batch of the changes of an uncommitted revision, and return how many remain."""


class Keyspaces(Protocol):
    """The keyspaces of a region, as a mapping from database number to keyspace."""

    @property
    def memtable_bytes(self) -> int:
        """The estimated memory use of the active memtables, in bytes."""

    @property
    def stored_bytes(self) -> int:
        """The bytes of keys and values that the unflushed changes will add to the history."""

    def __getitem__(self, database: int, /) -> Keyspace: ...

    def clear(self, database: int, /) -> None:
        """Delete all keys and history in a database, so that a new keyspace can use it."""
