"""The changes since the last flush, in memory: a list in revision order, and their sorted keys.

A put only appends to the list, which keeps it cheap. A flush or a read computes the key's record
later. In this file, the "place" of a change is its index in the list.
"""

from bisect import bisect_left, bisect_right, insort
from collections.abc import Callable, Iterator
from itertools import groupby, islice
from operator import itemgetter

from ...messages.history import Change, Mutation, Record, Transition, mutation_bytes, replay

CHANGE_OVERHEAD_BYTES = 160
"""Each change counts this many bytes beside its key and value; empty values must not be free."""

SHORT_MAX = 2_000
"""New keys gather in a short list that is quick to sort; a longer one joins the long list."""

SAMPLE_STEP = 50
"""parts() samples one key in this many to choose the boundaries of its parts."""


class Memtable:
    """All changes of some revisions."""

    __slots__ = (
        "_copied",
        "_earlier",
        "_kept",
        "_known",
        "_long",
        "_short",
        "_told",
        "_undone",
        "_unsorted",
        "bytes",
        "changes",
        "newest",
    )

    def __init__(self) -> None:
        self.changes: list[tuple[int, bytes, Mutation]] = []
        self.newest: dict[bytes, int] = {}  # the place of a key's latest change
        self.bytes = 0
        self._earlier: dict[int, int] = {}  # the place of the same key's change before
        self._known: dict[bytes, tuple[int, Record | None]] = {}  # records that were asked for
        self._undone: dict[bytes, int] = {}  # by key: the last place that its last undo kept
        self._kept: dict[bytes, tuple[int, Record | None]] = {}  # records at such places
        self._told: dict[int, Record | None] = {}  # for watches: the record after each place
        self._copied: dict[bytes, int] = {}  # by key: the place in _told with a copied value
        self._long: list[bytes] = []  # keys in order, as _short
        self._short: list[bytes] = []
        self._unsorted: list[bytes] = []  # keys that are new since the last _sort()

    def put(self, revision: int, key: bytes, what: Mutation) -> None:
        """Append a change."""
        place = len(self.changes)
        before = self.newest.get(key)
        if before is None:
            self._unsorted.append(key)
        else:
            self._earlier[place] = before
        self.newest[key] = place
        self.changes.append((revision, key, what))
        self.bytes += _size_of(key, what, is_first=before is None)

    def undo(self, count: int) -> None:
        """Keep the first `count` changes, and undo the others."""
        while len(self.changes) > count:
            _, key, what = self.changes.pop()
            before = self._earlier.pop(len(self.changes), None)
            self.bytes -= _size_of(key, what, is_first=before is None)
            self._known.pop(key, None)
            self._told.pop(len(self.changes), None)
            if key in self._kept and self._kept[key][0] >= count:
                del self._kept[key]
            if before is None:
                del self.newest[key]
                self._undone.pop(key, None)
                self._forget_order(key)
            else:
                self.newest[key] = self._undone[key] = before

    def changes_of(self, key: bytes, after: int = -1, through: int | None = None) -> list[Change]:
        """A key's changes after one place and up to another (None: all), the oldest first."""
        found: list[Change] = []
        place = self.newest.get(key, -1) if through is None else through
        while place > after:
            revision, _, what = self.changes[place]
            found.append((revision, what))
            place = self._earlier.get(place, -1)
        found.reverse()
        return found

    def record(self, key: bytes, base: Callable[[bytes], Record | None]) -> Record | None:
        """A key's record now; base gives the one before all these changes."""
        newest = self.newest.get(key)
        if newest is None:
            return base(key)
        place, record = self._known.get(key, (-1, None))
        if place != newest:
            if place < 0:
                place, record = self._resume(key, base) if key in self._undone else (-1, base(key))
            record = replay(record, self.changes_of(key, place))
            self._known[key] = newest, record
        return record

    def _resume(
        self, key: bytes, base: Callable[[bytes], Record | None]
    ) -> tuple[int, Record | None]:
        """Return the place and the record that a key's last undo kept, and cache them.

        Otherwise each rejected transaction would replay all changes of a busy key (K6).
        """
        place, record = self._kept.get(key) or (-1, base(key))
        through = self._undone[key]
        self._kept[key] = through, replay(record, self.changes_of(key, place, through))
        return self._kept[key]

    def keys_after(self, revision: int) -> Iterator[bytes]:
        """The keys that changed after that revision, once for each change."""
        behind = bisect_right(self.changes, revision, key=itemgetter(0))
        return (self.changes[place][1] for place in range(behind, len(self.changes)))

    def transitions(
        self, first: bytes, last: bytes | None, after: int, base: Callable[[bytes], Record | None]
    ) -> Iterator[Transition]:
        """What was changed in a range after that revision, in the order of revisions and keys.

        `base` is as for record().
        """
        if not self.is_changed(first, last, after):
            return  # to go through all changes takes longer
        behind = bisect_right(self.changes, after, key=itemgetter(0))
        inside = (
            place
            for place in range(behind, len(self.changes))
            if self.changes[place][1] >= first and (last is None or self.changes[place][1] < last)
        )
        for revision, found in groupby(inside, lambda place: self.changes[place][0]):
            places: dict[bytes, list[int]] = {}
            for place in found:
                places.setdefault(self.changes[place][1], []).append(place)
            for key, of_key in sorted(places.items()):
                before = self._before(of_key[0], key, base)
                record = replay(before, [(revision, self.changes[place][2]) for place in of_key])
                self._keep_told(of_key[-1], record)
                if record or before:
                    yield Transition(revision, key, record, before)

    def _keep_told(self, place: int, record: Record | None) -> None:
        """Cache the record after that change, for watches that are at other revisions.

        The record of a put shares its value with the change. The record of an append holds a copy
        of the whole value, so the cache keeps only one such record for each key.
        """
        _, key, what = self.changes[place]
        if record is not None and record.value is not mutation_bytes(what):
            self._told.pop(self._copied.get(key, -1), None)
            self._copied[key] = place
        self._told[place] = record

    def _before(
        self, place: int, key: bytes, base: Callable[[bytes], Record | None]
    ) -> Record | None:
        """A key's record before the change at that place.

        Usually transitions() has cached it. To replay all changes of a busy key takes long.
        """
        earlier = self._earlier.get(place)
        if earlier is None:
            return base(key)
        if earlier in self._told:
            return self._told[earlier]
        at, record = self._known.get(key, (-1, None))
        if at == earlier:
            return record
        until = self.changes[earlier][0]
        return replay(base(key), self.changes_of(key), until)

    def is_changed(self, first: bytes, last: bytes | None, since: int) -> bool:
        """Whether a key of the range was set or deleted after that revision.

        The loop walks the range's keys and the later changes together, and ends with the shorter
        list. Either list gives the answer, and either may have a hundred thousand items.
        """
        behind = bisect_right(self.changes, since, key=itemgetter(0))
        later = range(behind, len(self.changes))
        for place, key in zip(later, self.keys(first, last) if later else (), strict=False):
            changed_key = self.changes[place][1]
            is_inside = changed_key >= first and (last is None or changed_key < last)
            if is_inside or self.newest[key] >= behind:
                return True
        return False

    def keys(self, first: bytes, last: bytes | None, *, reverse: bool = False) -> Iterator[bytes]:
        """Keys from first up to last, without it (None: no end), in order or backward."""
        self._sort()
        parts = [_between(keys, first, last, reverse=reverse) for keys in (self._long, self._short)]
        return _merged(*parts, reverse=reverse)

    def parts(self, about: int) -> Iterator[list[bytes]]:
        """All keys in order, in lists of about so many; for a thread that only reads.

        Sorting all at once would hold up every other thread: 19 ms for 85,000 keys, this way 22 ms
        that others may interrupt.
        """
        sample = sorted(islice(self.newest, 0, None, SAMPLE_STEP))
        ends = sample[:: max(1, about // SAMPLE_STEP)][1:]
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
            self._long.sort()  # two sorted parts, which Python's sort merges
            self._short.clear()

    def _forget_order(self, key: bytes) -> None:
        if self._unsorted and self._unsorted[-1] == key:
            self._unsorted.pop()
            return
        if key in self._unsorted:
            self._unsorted.remove(key)
            return
        for keys in (self._short, self._long):
            place = bisect_left(keys, key)
            if place < len(keys) and keys[place] == key:
                del keys[place]
                return


def _size_of(key: bytes, what: Mutation, *, is_first: bool) -> int:
    """The size of a change. If a key's first change is an append, the whole value counts.

    The flush must write that whole value again.
    """
    if is_first and type(what) is tuple and type(what[1]) is int:
        return CHANGE_OVERHEAD_BYTES + len(key) + what[1]
    return CHANGE_OVERHEAD_BYTES + len(key) + len(mutation_bytes(what))


def _between(
    keys: list[bytes], first: bytes, last: bytes | None, *, reverse: bool
) -> Iterator[bytes]:
    low = bisect_left(keys, first)
    high = len(keys) if last is None else bisect_left(keys, last)
    places = range(high - 1, low - 1, -1) if reverse else range(low, high)
    return (keys[place] for place in places)


def _merged(one: Iterator[bytes], other: Iterator[bytes], *, reverse: bool) -> Iterator[bytes]:
    """Two ordered lists of different keys as one."""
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
