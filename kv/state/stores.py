"""What the state machine needs of the storage."""

from collections.abc import Iterator, Sequence
from typing import Any, Protocol

from ...messages.history import Record, Transition


class Store(Protocol):
    """Where the keys of a space are kept (storage/mvcc/keyspace.py)."""

    revision: int
    """The last revision that is flushed."""

    @property
    def changes(self) -> Sequence[Any]:
        """All changes in their order, since the store was last asked to make them durable."""

    def get(self, key: bytes) -> bytes | None:
        """The value, None where there is none."""

    def size(self, key: bytes) -> int:
        """The length of the value."""

    def record(self, key: bytes) -> Record | None:
        """The value and when it changed; None where there is none."""

    def scan(
        self, first: bytes, last: bytes | None, revision: int, *, reverse: bool = False
    ) -> Iterator[tuple[bytes, Record]]:
        """Keys from first up to last, without it (None: no end), as of that revision."""

    def scan_past(
        self, first: bytes, last: bytes | None, revision: int, *, reverse: bool
    ) -> Iterator[tuple[bytes, Record | None]]:
        """Like scan(), but also yield keys without a value; which ones depends on the flushes."""

    def transitions(self, first: bytes, last: bytes | None, after: int) -> Iterator[Transition]:
        """What was changed in a range after that revision, in order."""

    def keys_after(self, revision: int) -> Iterator[bytes] | None:
        """The keys that were changed after it, None where that is long ago."""

    def changed_after(self, revision: int) -> Iterator[bytes]:
        """The key of each change after that revision, in any order."""

    def is_changed(self, first: bytes, last: bytes | None, since: int) -> bool:
        """Whether any key of the range was set or deleted after that revision."""

    def put(self, revision: int, key: bytes, value: bytes | None, lease: int = 0) -> None:
        """Set the value, attached to a lease or to none; None: delete the key."""

    def append(self, revision: int, key: bytes, value: bytes) -> None:
        """Add to the end of the value."""

    def undo(self, changes: int) -> None:
        """Take back so many of the last changes."""


class Stores(Protocol):
    """The stores of all spaces, by place (storage/mvcc/keyspaces.py)."""

    @property
    def memtable_bytes(self) -> int:
        """The bytes of the changes that no flush has taken."""

    @property
    def stored_bytes(self) -> int:
        """The bytes of keys and values that those changes add to the history."""

    def __getitem__(self, place: int) -> Store:
        """The store at that place."""

    def empty(self, place: int) -> None:
        """Delete all keys of the store at that place."""
