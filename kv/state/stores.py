"""The storage interface of the state machine, implemented by storage/mvcc/.

Ranges are `[start, end)`, and an end of None is unbounded.
"""

from collections.abc import Iterator, Sequence
from typing import Any, Protocol

from ...messages.history import Record, Transition


class Keyspace(Protocol):
    """Versioned storage for one space (a namespace of keys): current values and their history."""

    revision: int
    """The last revision that has been flushed to disk."""

    @property
    def changes(self) -> Sequence[Any]:
        """The changes in the active memtable, oldest first. Each starts with its revision."""

    def get(self, key: bytes) -> bytes | None:
        """Return the key's value, or None if the key does not exist."""

    def size(self, key: bytes) -> int:
        """Return the length of the key's value, or 0 if the key does not exist."""

    def record(self, key: bytes) -> Record | None:
        """Return the key's value and metadata, or None if the key does not exist."""

    def scan(
        self, start: bytes, end: bytes | None, revision: int, /, *, reverse: bool = False
    ) -> Iterator[tuple[bytes, Record]]:
        """Iterate over a range as of `revision`."""

    def scan_history(
        self, start: bytes, end: bytes | None, revision: int, /, *, reverse: bool
    ) -> Iterator[tuple[bytes, Record | None]]:
        """Iterate over a range as of `revision`, including keys that did not exist then.

        Such a key is yielded as (key, None). Replicas may yield different keys of this kind,
        because they flush at different times.
        """

    def transitions(self, start: bytes, end: bytes | None, after: int, /) -> Iterator[Transition]:
        """Iterate over the changes to a range after a revision, oldest first."""

    def keys_after(self, revision: int) -> Iterator[bytes] | None:
        """Return the keys that changed after `revision`, without reading from disk.

        Return None if `revision` is older than the last memtable flush.
        """

    def changed_after(self, revision: int) -> Iterator[bytes]:
        """Yield the key of every change after `revision`, in no particular order."""

    def put(self, revision: int, key: bytes, value: bytes | None, expiry: int = 0) -> None:
        """Set the key's value, or delete the key if `value` is None.

        `expiry` is a lease ID if positive, and a negated deadline if negative. With 0, the key
        never expires.
        """

    def append(self, revision: int, key: bytes, value: bytes) -> None:
        """Append to the key's value."""

    def undo(self) -> None:
        """Roll back the last `put` or `append`."""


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
