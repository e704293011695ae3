"""The storage interface of the state machine, implemented by storage/mvcc/.

Ranges are `[start, end)`, and an empty end is unbounded. Every change has a *position*: its
revision and its index within that revision. A read sees the changes whose positions are below
`before`. Every method does a small, bounded amount of work.
"""

from collections.abc import Sequence
from typing import Any, Protocol

from ...messages.history import LATEST, Chunk, EventChunk, KeyRange, KeyWrite, Position, Record


class Keyspace(Protocol):
    """Versioned storage for one space (a namespace of keys): current values and their history."""

    live_bytes: int
    """The total size of the current keys and values."""

    @property
    def live_keys(self) -> int:
        """The number of keys that currently exist in this keyspace."""

    def middle_key(self) -> bytes:
        """Return the approximate median of the keys, or b"" if there are none."""

    @property
    def last(self) -> Position:
        """The position of the latest change to this keyspace, or b"" if there is none.

        A position encodes a revision and the change's index within that revision.
        """

    def get(self, key: bytes, before: Position = LATEST) -> bytes | None:
        """Return the key's value, or None if the key does not exist."""

    def record(self, key: bytes, before: Position = LATEST, *, value: bool = True) -> Record | None:
        """Return the key's metadata and, if `value` is set, its value, or None if it is missing.

        To read a past state, pass as `before` the position of the first change to ignore.
        """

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
        """Read a bounded number of keys from the start of a range, or its end with `reverse`.

        A nonzero `limit` is the maximum number of keys. The result includes the range that is still
        unread.
        """

    def count(self, start: bytes, end: bytes, before: Position) -> tuple[int, KeyRange | None, int]:
        """Count the keys in `[start, end)` as of just before the history position `before`.

        To limit the work per call, this may count only the first part of the range.

        Returns:
            The count; the part of the range that is still uncounted, or None; and an estimate of
            the rows visited.
        """

    def events(
        self, start: bytes, end: bytes, since: Position, before: Position, *, previous: bool = False
    ) -> EventChunk:
        """Read a bounded number of watch events for the keys in `[start, end)`, oldest first.

        `since` (inclusive) and `before` (exclusive) select the part of the history.
        """

    def count_changes(self, since: Position) -> int:
        """Return the number of changes from a position on, which must not have been compacted."""

    def changed_keys(self, since: Position) -> list[bytes] | None:
        """Return the keys that changed at or after the history position `since`.

        Return None if that would be slow, because the changes are too many or no longer in memory.
        """

    def recent_changes(self, since: Position, limit: int) -> tuple[list[Any], Position | None]:
        """List up to `limit` unflushed changes, starting at position `since` in the history.

        Replicas hash these changes to detect divergence.

        Returns:
            The changes, and the position at which to continue, or None if no changes remain.
        """

    def put(self, revision: int, key: bytes, value: bytes, expiry: int = 0) -> int:
        """Set the key's value and expiry, and return its previous expiry.

        An expiry is a lease ID if positive, a negated deadline if negative, and 0 for no expiry.
        """

    def put_all(self, writes: Sequence[KeyWrite]) -> dict[bytes, int]:
        """Apply puts in order, and return the previous expiry of each key that had one."""

    def append(self, revision: int, key: bytes, suffix: bytes) -> None:
        """Append to the key's value."""

    def delete(self, revision: int, key: bytes) -> int | None:
        """Delete a key and return its expiry, or return None if it does not exist."""

    def delete_chunk(self, revision: int, start: bytes, end: bytes, limit: int = 0) -> Chunk:
        """Delete a bounded number of keys from the start of a range, at most a nonzero `limit`.

        The result lists the deleted keys without their values, and the range that remains.
        """

    def restore(self, key: bytes, record: Record) -> int:
        """Store a key with the given revisions. The keyspace must have had no ordinary write."""

    def restore_event(self, key: bytes, position: Position) -> None:
        """Add an event that reports a restored key's state, or its deletion if it is missing."""

    def changes_in(self, revision: int) -> int:
        """Return the number of changes that the transaction in progress has made at `revision`."""

    def growth_in(self, revision: int) -> int:
        """Return the net bytes of keys and values that the uncommitted `revision` has added."""

    def undo(self, revision: int) -> int:
        """Roll back some changes of the uncommitted `revision`, and return how many are left.

        Call this repeatedly until it returns 0.
        """


class Keyspaces(Protocol):
    """A region's key storage: its keyspaces, indexed by the number of their LMDB database."""

    @property
    def memtable_bytes(self) -> int:
        """The estimated memory use of the active memtables, in bytes."""

    def sizes(self) -> tuple[int, int]:
        """Return two counters: the bytes that writes have stored, and have added to the history.

        Only the difference between two calls has a meaning, and only if no flush starts in between.
        """

    def __getitem__(self, database: int, /) -> Keyspace: ...

    def clear(self, database: int, /) -> None:
        """Delete all keys and history in the storage slot `database`, so that it can be reused.

        Each keyspace is stored in one such numbered slot.
        """
