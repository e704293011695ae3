"""Holds the versions of keys written since the last flush, in write order and indexed by key."""

from bisect import bisect_left, bisect_right
from collections.abc import Iterator, Sequence
from itertools import islice

from msgspec.structs import replace

from ...messages.history import KeyRange, Position
from .version import Version, position_of_version

VERSION_OVERHEAD_BYTES = 250
"""The estimated memory that one version of a key uses in addition to its key and value bytes."""

SAMPLE_STEP = 50
"""`Memtable.parts` samples one key in this many to choose the boundaries of its key ranges."""


class SortedKeys:
    """A multiset of keys that is cheap to add to, and is sorted only when a range is requested.

    The keys are kept in sorted runs, each less than half as long as the one before it.
    """

    __slots__ = ("_runs", "_unsorted", "add", "add_all")

    def __init__(self) -> None:
        self._runs: list[list[bytes]] = []
        self._unsorted: list[bytes] = []
        self.add = self._unsorted.append
        self.add_all = self._unsorted.extend

    def count(self, start: bytes, end: bytes) -> int:
        """Return the number of keys in `[start, end)`."""
        return sum(last - first for _, first, last in self._slices(start, end))

    def read(
        self, start: bytes, end: bytes, limit: int, *, reverse: bool
    ) -> tuple[list[bytes], KeyRange]:
        """Return the lowest `limit` keys in `[start, end)`, or the highest if `reverse` is set.

        Returns:
            The keys, always in ascending order, and the subrange of `[start, end)` that they cover.
            No key in that subrange is left out.
        """
        keys: list[bytes] = []
        for run, first, last in self._slices(start, end):
            if reverse:
                keys += run[max(first, last - limit) : last]
            else:
                keys += run[first : min(last, first + limit)]
        keys.sort()
        if len(keys) < limit:
            return keys, (start, end)
        if reverse:
            return keys[-limit:], (keys[-limit], end)
        return keys[:limit], (start, keys[limit - 1] + b"\0")

    def _slices(self, start: bytes, end: bytes) -> list[tuple[list[bytes], int, int]]:
        if self._unsorted:
            run = sorted(self._unsorted)
            self._unsorted.clear()
            while self._runs and len(self._runs[-1]) <= 2 * len(run):
                run = self._runs.pop() + run
            run.sort()  # Timsort finds the sorted runs and merges them
            self._runs.append(run)
        return [
            (run, bisect_left(run, start), bisect_left(run, end) if end else len(run))
            for run in self._runs
        ]


class Memtable:
    """The key versions of one keyspace that have not been flushed to disk yet.

    Attributes:
        versions: All versions, oldest first.
        newest: A dict from key to its latest version.
        checkpoints: A dict from key to the history positions of every n-th version of that key,
            oldest first. They let a read of an old revision skip most newer versions.
        keys: The keys of `newest`, sorted. After a rollback it may also contain duplicates, and
            keys whose writes were undone.
        key_growth: How many keys the versions create, minus those they delete.
        data_bytes: The size of the keys and values that a flush will write.
    """

    def __init__(self) -> None:
        self.versions: list[Version] = []
        self.newest: dict[bytes, Version] = {}
        self.checkpoints: dict[bytes, list[Position]] = {}
        self.keys = SortedKeys()
        self.data_bytes = self.key_growth = 0
        self._created = SortedKeys()
        self._deleted = SortedKeys()

    @property
    def memory_bytes(self) -> int:
        """An estimate of the memory that this memtable uses, in bytes."""
        return self.data_bytes + VERSION_OVERHEAD_BYTES * len(self.versions)

    def add(self, version: Version, size: int) -> None:
        """Append a version whose key and value take `size` bytes."""
        key = version.key
        if key not in self.newest:
            self.keys.add(key)
        self.newest[key] = version
        self.versions.append(version)
        self.data_bytes += size
        if version.key_growth:
            self.key_growth += version.key_growth
            (self._created if version.key_growth > 0 else self._deleted).add(key)
        if not version.depth:
            self.checkpoints.setdefault(key, []).append(version.position)

    def add_created(self, keys: Sequence[bytes], versions: list[Version], size: int) -> None:
        """Like `add`, for the first versions of distinct keys."""
        self.keys.add_all(keys)
        self.newest.update(zip(keys, versions, strict=True))
        self.versions += versions
        self.data_bytes += size
        self.key_growth += len(keys)
        self._created.add_all(keys)

    def pop(self) -> Version:
        """Undo the latest write: remove its key version from the memtable, and return it.

        The memtable's size estimate, `data_bytes`, still counts an appended suffix.
        """
        version = self.versions.pop()
        key = version.key
        previous = self.at(version.previous)
        if isinstance(version.value, bytes):
            self.data_bytes -= len(key) + len(version.value)
        if previous is None:
            del self.newest[key]
        else:
            self.newest[key] = previous
        if version.key_growth:  # cancels the entry that `add` made
            self.key_growth -= version.key_growth
            (self._deleted if version.key_growth > 0 else self._created).add(key)
        if not version.depth:
            self.checkpoints[key].pop()
        return version

    def mark_overwritten(self, position: Position) -> None:
        """Flag a version whose key was written again in the same revision, so watches skip it."""
        index = self.index_of(position)
        self.versions[index] = replace(self.versions[index], is_overwritten=True)

    def index_of(self, position: Position) -> int:
        """Return the index in `self.versions` of the first change at or after `position`."""
        return bisect_left(self.versions, position, key=position_of_version)

    def at(self, position: Position) -> Version | None:
        """Return the key version that was written at `position` in the history of changes.

        Return None if that write predates this memtable.
        """
        if self.versions and position >= self.versions[0].position:
            return self.versions[self.index_of(position)]
        return None

    def growth(self, start: bytes, end: bytes) -> int:
        """Return how many keys in `[start, end)` this memtable creates, minus those it deletes."""
        return self._created.count(start, end) - self._deleted.count(start, end)

    def parts(self, size: int) -> Iterator[list[bytes]]:
        """Yield all keys in sorted order, in lists of about `size` keys. The memtable is unchanged.

        Sorting 85,000 keys at once would hold the GIL for 19 ms. Sorting them in parts takes 22 ms,
        but lets other threads run in between.
        """
        sample = sorted(islice(self.newest, 0, None, SAMPLE_STEP))
        ends = sample[:: max(1, size // SAMPLE_STEP)][1:]
        parts: list[list[bytes]] = [[] for _ in range(len(ends) + 1)]
        for key in self.newest:
            parts[bisect_right(ends, key)].append(key)
        for part in parts:
            part.sort()
            yield part
