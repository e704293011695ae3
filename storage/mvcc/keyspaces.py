"""The keys of all spaces; a space's "place" is the number of its database (Space.place)."""

from collections.abc import Callable, Iterator, Sequence
from typing import NamedTuple

from .keyspace import Keyspace
from .memtable import CHANGE_OVERHEAD_BYTES, Memtable
from .rows import Row, Rows


class NoRows:
    """The empty database of a space that has no rows on disk yet."""

    def get(self, _: bytes) -> None:
        """There is no value."""

    def get_many(self, _: Sequence[bytes]) -> dict[bytes, bytes]:
        """There are no values."""
        return {}

    def between(self, *_: bytes, reverse: bool = False) -> Iterator[Row]:
        """There are no rows."""
        del reverse
        return iter(())

    around = between

    def keys(self, *_: bytes, reverse: bool = False) -> Iterator[bytes]:
        """There are no keys."""
        del reverse
        return iter(())


class Unflushed(NamedTuple):
    """What a flush brings to disk, by place."""

    emptied: frozenset[int]  # a space was dropped there; what is in a memtable came after that
    memtables: dict[int, Memtable]


class Keyspaces:
    """One state's keyspaces; `rows` gives what lies on disk at a place, as of `revision`."""

    def __init__(self, rows: Callable[[int], Rows], revision: int) -> None:
        self._rows, self._revision = rows, revision
        self._emptied: set[int] = set()  # since the last freeze
        self._known: dict[int, Keyspace] = {}

    def __getitem__(self, place: int) -> Keyspace:
        found = self._known.get(place)
        if found is None:
            found = self._known[place] = Keyspace(self._rows(place), self._revision)
        return found

    @property
    def memtable_keys(self) -> int:
        """How many keys a flush would write."""
        return sum(len(known.memtable.newest) for known in self._known.values())

    @property
    def memtable_bytes(self) -> int:
        """The estimated size of all active memtables."""
        return sum(known.memtable.bytes for known in self._known.values())

    @property
    def stored_bytes(self) -> int:
        """The bytes of keys and values that the active memtables add to the history."""
        size = 0
        for known in self._known.values():
            size += known.memtable.bytes - CHANGE_OVERHEAD_BYTES * len(known.memtable.changes)
        return size

    @property
    def unflushed_bytes(self) -> int:
        """The estimated size of all memtables, including frozen ones."""
        frozen = (keyspace.frozen for keyspace in self._known.values())
        return self.memtable_bytes + sum(memtable.bytes for memtable in frozen if memtable)

    def clear(self, place: int) -> None:
        """Drop all keys of the space at this place; the next flush removes them from the disk."""
        self._emptied.add(place)
        self._known[place] = Keyspace(NoRows(), 0)

    def freeze(self) -> Unflushed:
        """Freeze the memtables and return them for a flush; further changes go into new ones."""
        changes = Unflushed(frozenset(self._emptied), {})
        self._emptied.clear()
        for place, known in self._known.items():
            changes.memtables[place] = known.frozen = known.memtable
            known.memtable = Memtable()
        return changes

    def thaw(self, frozen: Unflushed) -> None:
        """Unfreeze the memtables of all spaces."""
        self._emptied |= frozen.emptied
        for known in self._known.values():
            known.thaw()

    def release(self, rows: Callable[[int], Rows], revision: int) -> None:
        """Drop the frozen memtables after their flush, and read from the new rows."""
        self._rows, self._revision = rows, revision
        for place, known in self._known.items():
            if place not in self._emptied:
                known.release(rows(place), revision)
