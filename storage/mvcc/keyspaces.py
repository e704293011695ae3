"""The keyspaces of one region, indexed by database number (`Space.database`)."""

from collections.abc import Callable, Iterator, Sequence
from typing import NamedTuple

from .keyspace import Keyspace
from .memtable import CHANGE_OVERHEAD_BYTES, Memtable
from .rows import Row, Rows


class NoRows:
    """An empty database, used for a keyspace that has nothing on disk yet."""

    def get(self, _: bytes) -> None:
        """Return None."""

    def get_many(self, _: Sequence[bytes]) -> dict[bytes, bytes]:
        """Return an empty dict."""
        return {}

    def between(self, *_: bytes, reverse: bool = False) -> Iterator[Row]:
        """Return an empty iterator."""
        del reverse
        return iter(())

    around = between

    def keys(self, *_: bytes, reverse: bool = False) -> Iterator[bytes]:
        """Return an empty iterator."""
        del reverse
        return iter(())


class Unflushed(NamedTuple):
    """The changes that a flush has to write to each LMDB database."""

    emptied: frozenset[int]  # databases to truncate first, because their space was dropped
    memtables: dict[int, Memtable]


class Keyspaces:
    """All keyspaces of one region, each created on first use.

    Args:
        rows: Returns the rows on disk, given a database number.
        revision: The last revision that is on disk.
    """

    def __init__(self, rows: Callable[[int], Rows], revision: int) -> None:
        self._rows, self._revision = rows, revision
        self._emptied: set[int] = set()  # since the last freeze
        self._keyspaces: dict[int, Keyspace] = {}

    def __getitem__(self, database: int) -> Keyspace:
        keyspace = self._keyspaces.get(database)
        if keyspace is None:
            keyspace = self._keyspaces[database] = Keyspace(self._rows(database), self._revision)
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
            size += keyspace.memtable.bytes
        return size

    @property
    def stored_bytes(self) -> int:
        """The bytes of keys and values that the next flush will add to the on-disk history."""
        size = 0
        for keyspace in self._keyspaces.values():
            size += keyspace.memtable.bytes - CHANGE_OVERHEAD_BYTES * len(keyspace.memtable.changes)
        return size

    @property
    def unflushed_bytes(self) -> int:
        """The estimated size of all memtables, including frozen ones."""
        frozen = (keyspace.frozen for keyspace in self._keyspaces.values())
        return self.memtable_bytes + sum(memtable.bytes for memtable in frozen if memtable)

    def clear(self, database: int) -> None:
        """Drop all keys of a database. The next flush removes them from disk."""
        self._emptied.add(database)
        self._keyspaces[database] = Keyspace(NoRows(), 0)

    def freeze(self) -> Unflushed:
        """Freeze the memtables and return them for a flush; further changes go into new ones."""
        changes = Unflushed(frozenset(self._emptied), {})
        self._emptied.clear()
        for database, keyspace in self._keyspaces.items():
            changes.memtables[database] = keyspace.frozen = keyspace.memtable
            keyspace.memtable = Memtable()
        return changes

    def thaw(self, frozen: Unflushed) -> None:
        """Make the frozen memtables of all keyspaces active again after their flush failed."""
        self._emptied |= frozen.emptied
        for keyspace in self._keyspaces.values():
            keyspace.thaw()

    def release(self, rows: Callable[[int], Rows], revision: int) -> None:
        """Drop the frozen memtables, which have been flushed.

        From now on, reads use `rows`, which returns a view of a database that includes the flushed
        changes.
        """
        self._rows, self._revision = rows, revision
        for database, keyspace in self._keyspaces.items():
            if database not in self._emptied:
                keyspace.release(rows(database), revision)
