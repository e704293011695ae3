"""The keyspaces of one region, indexed by database number (`Space.database`)."""

from collections.abc import Callable, Iterable, Mapping
from typing import NamedTuple

from ...messages.history import position_of
from ..progress import report_progress
from .database import Database, DictDatabase
from .keyspace import Keyspace
from .memtable import Memtable
from .tables import CompactionBudget, Layout, Tables, VerificationCursor

Databases = Callable[[int], Database]
"""A function that returns one transaction's view of a database, given the database's number."""

STORED_VERSION_BYTES = 200
"""The estimated disk space that an old version takes in addition to its key and value.

It covers the version's metadata, the head of a deleted key, and the unused part of their pages.
"""


class Unflushed(NamedTuple):
    """The changes that a flush has to write to each database."""

    emptied: frozenset[int]  # databases to truncate first, because their space was dropped
    memtables: dict[int, tuple[Memtable, int]]  # each with the keyspace's `live_bytes`

    def keys_of(self, database: int) -> Iterable[bytes]:
        """Return the keys that the next flush has to write to the given database."""
        memtable, _ = self.memtables.get(database, (None, 0))
        return memtable.newest if memtable else ()


class Keyspaces:
    """All keyspaces of one region, each created on first use."""

    def __init__(self, databases: Databases, layout: Layout) -> None:
        self._databases, self._layout = databases, layout
        self._emptied: set[int] = set()  # since the last freeze
        self._keyspaces: dict[int, Keyspace] = {}
        self._history_offset = 0  # cancels the effect of loading or clearing a keyspace on `sizes`

    def __getitem__(self, database: int) -> Keyspace:
        keyspace = self._keyspaces.get(database)
        if keyspace is None:
            keyspace = self._keyspaces[database] = Keyspace(self._databases(database), self._layout)
            self._history_offset += keyspace.live_bytes
        return keyspace

    @property
    def memtable_keys(self) -> int:
        """The number of keys that a flush would write."""
        return sum(len(keyspace.memtable.newest) for keyspace in self._keyspaces.values())

    @property
    def memtable_bytes(self) -> int:
        """The estimated size of all active memtables."""
        size = 0
        for keyspace in self._keyspaces.values():  # runs on every turn, and a generator is slower
            size += keyspace.memtable.memory_bytes
        return size

    def sizes(self) -> tuple[int, int]:
        """Return two counters: the bytes that writes have stored, and have added to the history.

        Only the difference between two calls has a meaning, and only without a `freeze` in between.
        """
        stored = 0
        history = self._history_offset
        for keyspace in self._keyspaces.values():
            memtable = keyspace.memtable
            stored += memtable.data_bytes
            # Whatever was stored and is no longer current is history.
            old_versions = len(memtable.versions) - memtable.key_growth
            history += memtable.data_bytes - keyspace.live_bytes
            history += old_versions * STORED_VERSION_BYTES
        return stored, history

    @property
    def unflushed_bytes(self) -> int:
        """The estimated size of all memtables, including frozen ones."""
        frozen = (keyspace.frozen for keyspace in self._keyspaces.values())
        return self.memtable_bytes + sum(memtable.memory_bytes for memtable in frozen if memtable)

    def clear(self, database: int) -> None:
        """Drop all keys of a database. The next flush removes them from disk."""
        _, history_before = self.sizes()
        self._emptied.add(database)
        self._keyspaces[database] = Keyspace(DictDatabase(), self._layout)
        _, history = self.sizes()
        self._history_offset += history_before - history

    def freeze(self) -> Unflushed:
        """Freeze the memtables and return them for a flush; further changes go into new ones."""
        memtables = {
            database: (keyspace.freeze(), keyspace.live_bytes)
            for database, keyspace in self._keyspaces.items()
        }
        emptied, self._emptied = frozenset(self._emptied), set()
        return Unflushed(emptied, memtables)

    def thaw(self, frozen: Unflushed) -> None:
        """Make the frozen memtables of all keyspaces active again after their flush failed."""
        self._emptied |= frozen.emptied
        for keyspace in self._keyspaces.values():
            keyspace.thaw()

    def release(self, databases: Databases) -> None:
        """Free the memtables that a flush has written, and read their data from `databases`."""
        self._databases = databases
        for database, keyspace in self._keyspaces.items():
            if database not in self._emptied:
                keyspace.release(databases(database))

    def read_from(self, databases: Databases, frozen: Unflushed | None) -> None:
        """Read from an identical copy of the databases, and keep all unflushed changes."""
        self._databases = databases
        # The disk still has the keys of dropped spaces, which must stay hidden.
        emptied = self._emptied | (frozen.emptied if frozen else set())
        for database, keyspace in self._keyspaces.items():
            if database not in emptied:
                keyspace.read_from(databases(database))


def flush(
    databases: Databases,
    layout: Layout,
    changes: Unflushed,
    retention: Mapping[int, int],
    after_batch: Callable[[], None],
) -> bool:
    """Write frozen memtables to disk, and delete the key versions that have been compacted.

    Args:
        databases: Opens a database in the current write transaction.
        layout: The storage engine's size limits and batch sizes.
        changes: The memtables to write. The caller must already have truncated the databases of
            dropped spaces, which are listed in `changes.emptied`.
        retention: A dict from each database in use to the oldest revision that must stay readable.
        after_batch: Called after every thousand or so rows.

    Returns:
        Whether compacted versions are left for the next flush to delete.
    """
    has_garbage = False
    budget = CompactionBudget(layout, [memtable for memtable, _ in changes.memtables.values()])
    for database, compacted in retention.items():
        tables = Tables(databases(database), layout)
        unchanged = Memtable(), tables.status.live_bytes
        for _ in tables.flush(*changes.memtables.get(database, unchanged), compacted, budget):
            after_batch()
            report_progress()
        has_garbage |= tables.status.compacted < position_of(compacted + 1, 0)
    return has_garbage


class Verifier:
    """Checks all stored rows of a region for damage, a few at a time.

    Each step may use a new read transaction. A single long transaction would prevent LMDB from
    reusing freed pages.

    Args:
        numbers: The numbers of the databases to check.
        layout: The storage engine's size limits and batch sizes.

    Attributes:
        is_done: Whether all rows have been checked.
        checked_bytes: The size of the rows checked so far.
    """

    def __init__(self, numbers: Iterable[int], layout: Layout) -> None:
        self.is_done = False
        self.checked_bytes = 0
        self._layout = layout
        self._remaining = iter(numbers)
        self._database, self._cursor = next(self._remaining), VerificationCursor()

    def step(self, databases: Databases, size: int) -> None:
        """Check about `size` more bytes of stored rows for damage.

        Raises:
            CorruptRecord: Rows are missing, extra or altered.
        """
        goal = self.checked_bytes + size
        while not self.is_done and self.checked_bytes < goal:
            tables = Tables(databases(self._database), self._layout)
            cursor: VerificationCursor | None = self._cursor
            while cursor is not None and self.checked_bytes < goal:
                checked, cursor = tables.verify(cursor)
                self.checked_bytes += checked
            if cursor is None:
                self._database = next(self._remaining, -1)
                self.is_done = self._database < 0
            self._cursor = cursor or VerificationCursor()
