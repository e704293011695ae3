"""Holds the changes since the last flush, as a list in revision order plus a sorted key index.

A put only appends to the list, which keeps it cheap. The key's record is computed later, by a read
or a flush. An "index" in this module is a position in that list.
"""

from bisect import bisect_left, bisect_right, insort
from collections.abc import Callable, Iterator
from itertools import groupby, islice
from operator import itemgetter

from ...messages.history import Change, Mutation, Record, Transition, mutation_bytes, replay

CHANGE_OVERHEAD_BYTES = 160
"""The estimated memory of a change beyond its key and value, so that empty values count too."""

SHORT_MAX = 2_000
"""New keys go into a short sorted list, which is merged into the long one at this length."""

SAMPLE_STEP = 50
"""parts() samples one key in this many to choose the boundaries of its parts."""


class Memtable:
    """The unflushed changes of one keyspace."""

    __slots__ = (
        "_copied",
        "_earlier",
        "_long",
        "_read_cache",
        "_short",
        "_undo_cache",
        "_undo_points",
        "_unsorted",
        "_watch_cache",
        "bytes",
        "changes",
        "newest",
    )

    def __init__(self) -> None:
        self.changes: list[tuple[int, bytes, Mutation]] = []
        self.newest: dict[bytes, int] = {}  # the index of each key's latest change
        self.bytes = 0
        self._earlier: dict[int, int] = {}  # by index: the index of the key's previous change
        # Caches that avoid replaying a key's changes from the beginning:
        self._read_cache: dict[bytes, tuple[int, Record | None]] = {}  # (index, record) by key
        self._undo_points: dict[bytes, int] = {}  # each key's latest index after its last undo
        self._undo_cache: dict[bytes, tuple[int, Record | None]] = {}  # records at undo points
        self._watch_cache: dict[int, Record | None] = {}  # the record after each index
        self._copied: dict[bytes, int] = {}  # each key's _watch_cache index with a copied value
        self._long: list[bytes] = []  # every key is in _long, _short (both sorted) or _unsorted
        self._short: list[bytes] = []
        self._unsorted: list[bytes] = []

    def put(self, revision: int, key: bytes, mutation: Mutation) -> None:
        """Append a change."""
        index = len(self.changes)
        before = self.newest.get(key)
        if before is None:
            self._unsorted.append(key)
        else:
            self._earlier[index] = before
        self.newest[key] = index
        self.changes.append((revision, key, mutation))
        self.bytes += _change_size(key, mutation, is_first=before is None)

    def undo(self, count: int) -> None:
        """Keep the first `count` changes, and undo the others."""
        while len(self.changes) > count:
            _, key, mutation = self.changes.pop()
            before = self._earlier.pop(len(self.changes), None)
            self.bytes -= _change_size(key, mutation, is_first=before is None)
            self._read_cache.pop(key, None)
            self._watch_cache.pop(len(self.changes), None)
            if key in self._undo_cache and self._undo_cache[key][0] >= count:
                del self._undo_cache[key]
            if before is None:
                del self.newest[key]
                self._undo_points.pop(key, None)
                self._remove_sorted_key(key)
            else:
                self.newest[key] = self._undo_points[key] = before

    def key_changes(self, key: bytes, after: int = -1, through: int | None = None) -> list[Change]:
        """Return a key's changes, oldest first.

        Only the changes at positions `(after, through]` of the memtable's change list are included.
        """
        changes: list[Change] = []
        index = self.newest.get(key, -1) if through is None else through
        while index > after:
            revision, _, mutation = self.changes[index]
            changes.append((revision, mutation))
            index = self._earlier.get(index, -1)
        changes.reverse()
        return changes

    def record(self, key: bytes, base: Callable[[bytes], Record | None]) -> Record | None:
        """Return a key's current record, or None if the key does not exist.

        `base` looks up the record that a key had before the changes in this memtable.
        """
        newest = self.newest.get(key)
        if newest is None:
            return base(key)
        index, record = self._read_cache.get(key, (-1, None))
        if index != newest:
            if index < 0:
                index, record = (
                    self._resume(key, base) if key in self._undo_points else (-1, base(key))
                )
            record = replay(record, self.key_changes(key, index))
            self._read_cache[key] = newest, record
        return record

    def _resume(
        self, key: bytes, base: Callable[[bytes], Record | None]
    ) -> tuple[int, Record | None]:
        """Rebuild a key's record after a transaction that wrote the key was rolled back.

        Return the index of the key's last remaining change, and the record after that change. The
        result is cached, so that repeated rollbacks do not each replay all changes of a hot key.
        """
        index, record = self._undo_cache.get(key) or (-1, base(key))
        through = self._undo_points[key]
        self._undo_cache[key] = through, replay(record, self.key_changes(key, index, through))
        return self._undo_cache[key]

    def keys_after(self, revision: int) -> Iterator[bytes]:
        """Yield the key of each change after `revision`."""
        first_index = bisect_right(self.changes, revision, key=itemgetter(0))
        return (self.changes[index][1] for index in range(first_index, len(self.changes)))

    def transitions(
        self, start: bytes, end: bytes | None, after: int, base: Callable[[bytes], Record | None]
    ) -> Iterator[Transition]:
        """Yield the changes in `[start, end)` after revision `after`, by revision and then key.

        `base` returns a key's record before this memtable.
        """
        if not self.is_changed(start, end, after):
            return  # cheaper than iterating over all changes
        first_index = bisect_right(self.changes, after, key=itemgetter(0))
        inside = (
            index
            for index in range(first_index, len(self.changes))
            if self.changes[index][1] >= start and (end is None or self.changes[index][1] < end)
        )
        for revision, group in groupby(inside, lambda index: self.changes[index][0]):
            indexes: dict[bytes, list[int]] = {}
            for index in group:
                indexes.setdefault(self.changes[index][1], []).append(index)
            for key, key_indexes in sorted(indexes.items()):
                before = self._before(key_indexes[0], key, base)
                record = replay(
                    before, [(revision, self.changes[index][2]) for index in key_indexes]
                )
                self._cache_for_watches(key_indexes[-1], record)
                if record or before:
                    yield Transition(revision, key, record, before)

    def _cache_for_watches(self, index: int, record: Record | None) -> None:
        """Cache the record produced by the change at `index`, for other watches to reuse."""
        _, key, mutation = self.changes[index]
        # A put's record shares its value with the change, but an append's record holds a copy of
        # the whole value. To save memory, keep only one such copy per key.
        if record is not None and record.value is not mutation_bytes(mutation):
            self._watch_cache.pop(self._copied.get(key, -1), None)
            self._copied[key] = index
        self._watch_cache[index] = record

    def _before(
        self, index: int, key: bytes, base: Callable[[bytes], Record | None]
    ) -> Record | None:
        """Return a key's record before the change at `index`, from a cache if possible."""
        earlier = self._earlier.get(index)
        if earlier is None:
            return base(key)
        if earlier in self._watch_cache:
            return self._watch_cache[earlier]
        cached_index, record = self._read_cache.get(key, (-1, None))
        if cached_index == earlier:
            return record
        until = self.changes[earlier][0]
        return replay(base(key), self.key_changes(key), until)

    def is_changed(self, start: bytes, end: bytes | None, since: int) -> bool:
        """Return whether any key in `[start, end)` was written or deleted after revision `since`.

        There are two ways to find out: check every key in the range, or check every change after
        `since`. Either list may be huge, so the loop walks both together and stops at the end of
        the shorter list.
        """
        first_index = bisect_right(self.changes, since, key=itemgetter(0))
        later = range(first_index, len(self.changes))
        for index, key in zip(later, self.keys(start, end) if later else (), strict=False):
            changed_key = self.changes[index][1]
            is_inside = changed_key >= start and (end is None or changed_key < end)
            if is_inside or self.newest[key] >= first_index:
                return True
        return False

    def keys(self, start: bytes, end: bytes | None, *, reverse: bool = False) -> Iterator[bytes]:
        """Iterate over the changed keys in `[start, end)`. An `end` of None is unbounded."""
        self._sort()
        parts = [_between(keys, start, end, reverse=reverse) for keys in (self._long, self._short)]
        return _merged(*parts, reverse=reverse)

    def parts(self, size: int) -> Iterator[list[bytes]]:
        """Yield all keys in order, in lists of about `size`. This does not modify the memtable.

        One big sort would hold the GIL for 19 ms with 85,000 keys. Sorting in parts takes 22 ms,
        but other threads can run in between.
        """
        sample = sorted(islice(self.newest, 0, None, SAMPLE_STEP))
        ends = sample[:: max(1, size // SAMPLE_STEP)][1:]
        parts: list[list[bytes]] = [[] for _ in range(len(ends) + 1)]
        for key in self.newest:
            parts[bisect_right(ends, key)].append(key)
        for part in parts:
            part.sort()
            yield part

    def _sort(self) -> None:
        if not self._unsorted:
            return
        if len(self._unsorted) > SHORT_MAX // 10:
            self._short += self._unsorted
            self._short.sort()
        else:
            for key in self._unsorted:
                insort(self._short, key)
        self._unsorted.clear()
        if len(self._short) > SHORT_MAX:
            self._long += self._short
            self._long.sort()  # Timsort merges the two sorted runs in linear time
            self._short.clear()

    def _remove_sorted_key(self, key: bytes) -> None:
        if self._unsorted and self._unsorted[-1] == key:
            self._unsorted.pop()
            return
        if key in self._unsorted:
            self._unsorted.remove(key)
            return
        for keys in (self._short, self._long):
            index = bisect_left(keys, key)
            if index < len(keys) and keys[index] == key:
                del keys[index]
                return


def _change_size(key: bytes, mutation: Mutation, *, is_first: bool) -> int:
    """Estimate how many bytes one change to a key adds to the next flush."""
    # The first append to a key counts the whole value, because the flush rewrites all of it.
    if is_first and type(mutation) is tuple and type(mutation[1]) is int:
        return CHANGE_OVERHEAD_BYTES + len(key) + mutation[1]
    return CHANGE_OVERHEAD_BYTES + len(key) + len(mutation_bytes(mutation))


def _between(
    keys: list[bytes], start: bytes, end: bytes | None, *, reverse: bool
) -> Iterator[bytes]:
    low = bisect_left(keys, start)
    high = len(keys) if end is None else bisect_left(keys, end)
    indexes = range(high - 1, low - 1, -1) if reverse else range(low, high)
    return (keys[index] for index in indexes)


def _merged(one: Iterator[bytes], other: Iterator[bytes], *, reverse: bool) -> Iterator[bytes]:
    """Merge two sorted iterators that have no key in common."""
    left, right = next(one, None), next(other, None)
    while left is not None and right is not None:
        if (left < right) is not reverse:
            yield left
            left = next(one, None)
        else:
            yield right
            right = next(other, None)
    if left is not None:
        yield left
    if right is not None:
        yield right
    yield from one
    yield from other
