"""The keys of one space, now and at earlier revisions: rows on disk, newer changes in memtables.

To read a past revision, a scan undoes the later flushes: each flush stores the previous records of
the keys that it changed.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from heapq import merge
from itertools import chain, groupby, islice
from operator import itemgetter
from typing import NamedTuple

from ...messages.history import (
    LATEST,
    CorruptRecord,
    KeyHistory,
    Mutation,
    Record,
    Transition,
    decode_record,
    length_after,
    replay,
)
from .gaps import GAP_KEYS_MIN, Gaps
from .memtable import Memtable
from .rows import (
    BEHIND_RECORDS,
    BLOCK_BYTES,
    CRC_BYTES,
    HISTORY,
    KEY_BYTES_MAX,
    RECORD,
    Row,
    Rows,
    check,
    flushes_after,
    histories_of,
    history_of,
    order_after,
    weight_of,
)

FIRST_CHUNK_KEYS, CHUNK_KEYS = 16, 1_000
"""A scan of the past reads its sources in chunks. The first chunk is small, because the caller may
want only a few keys; each further chunk doubles, up to CHUNK_KEYS."""

CHUNK_BYTES = 1_048_576
"""A chunk also ends at this many bytes of values: a thousand long values would fill the memory."""

NEIGHBOURS_MAX = 1_024
"""The most long rows that _check_neighbour() remembers as verified; then it forgets them all."""

NARROW_KEYS = 64
"""If a flush changed fewer keys in a watched range, the node sorts their changes in memory.
Otherwise it reads the flush's order rows (storage/mvcc/rows.py)."""

BEHIND_KEYS = b"\xff" * (KEY_BYTES_MAX + 1)

Found = tuple[bytes, Record | None]
"""A key that a scan has looked at, and its record if it has a value."""

Source = Callable[..., Iterator[KeyHistory]]
"""A function that yields the histories of the keys from first up to last, in order or backward."""


class WatchedFlush(NamedTuple):
    """A cache of one flush's decoded histories: a watch may need the same ones for many pages."""

    asked: tuple[int, bytes, bytes | None]  # the flush and the range
    histories: dict[bytes, KeyHistory]
    order: list[tuple[int, bytes]] | None  # revisions and keys; None: read the order rows


class Keyspace:
    """The keys of one space; `revision` is the last revision that is on disk."""

    def __init__(self, rows: Rows, revision: int) -> None:
        self.rows = rows
        self.revision = revision
        self.memtable = Memtable()
        self.frozen: Memtable | None = None  # complete, and on its way to disk
        self._neighbours: dict[bytes, bytes] = {}  # the checksums of verified long rows, by key
        self.gaps = Gaps()
        self._watched: WatchedFlush | None = None  # only the last one

    @property
    def _layers(self) -> list[Memtable]:
        """The memtables, the oldest first."""
        return [self.frozen, self.memtable] if self.frozen is not None else [self.memtable]

    @property
    def changes(self) -> list[tuple[int, bytes, Mutation]]:
        """The changes in the active memtable, the oldest first."""
        return self.memtable.changes

    def put(self, revision: int, key: bytes, value: bytes | None, expiry: int = 0) -> None:
        """Set the value, attached to a lease or to none; None: delete the key."""
        assert 0 < len(key) <= KEY_BYTES_MAX
        if self.gaps.edges:
            self.gaps.remove(key)
        self.memtable.put(revision, key, (expiry, value) if expiry and value is not None else value)

    def append(self, revision: int, key: bytes, value: bytes) -> None:
        """Add to the end of the value; where there is none, set it."""
        assert 0 < len(key) <= KEY_BYTES_MAX
        self.gaps.remove(key)
        self.memtable.put(revision, key, (value, self.size(key) + len(value)))

    def undo(self) -> None:
        """Roll back the last `put` or `append`."""
        self.gaps.remove(self.changes[-1][1])
        self.memtable.undo(len(self.changes) - 1)

    def thaw(self) -> None:
        """Unfreeze the frozen memtable, and merge the later changes into it."""
        if self.frozen is not None:
            for change in self.memtable.changes:
                self.frozen.put(*change)
            self.memtable, self.frozen = self.frozen, None

    def release(self, rows: Rows, revision: int) -> None:
        """Drop the frozen memtable after its flush, and read from the new rows."""
        self.rows, self.revision, self.frozen = rows, revision, None
        self.gaps, self._watched = Gaps(), None

    def get(self, key: bytes) -> bytes | None:
        """The value now; None where there is none."""
        for layer in (self.memtable, self.frozen):
            if layer is not None and (place := layer.newest.get(key)) is not None:
                what = layer.changes[place][2]
                if not isinstance(what, tuple):
                    return what
                break  # the change is an append, or a put with a lease
        record = self.record(key)
        return record.value if record else None

    def size(self, key: bytes) -> int:
        """How long the value is now; 0 where there is none."""
        for layer in (self.memtable, self.frozen):
            if layer is not None and (place := layer.newest.get(key)) is not None:
                what = layer.changes[place][2]
                return length_after(what)
        return len(self.get(key) or b"")

    def record(self, key: bytes) -> Record | None:
        """The record now; None where there is no value."""
        frozen = self.frozen
        if frozen is None:
            return self.memtable.record(key, self._record_on_disk)
        return self.memtable.record(key, lambda key: frozen.record(key, self._record_on_disk))

    def scan(
        self, first: bytes, last: bytes | None, revision: int = LATEST, *, reverse: bool = False
    ) -> Iterator[tuple[bytes, Record]]:
        """Keys from first up to last, without it (None: no end), as they were at that revision.

        The caller must not change any key while it iterates.
        """
        if revision >= LATEST:
            return self._present(first, BEHIND_KEYS if last is None else last, reverse=reverse)
        found = self.scan_history(first, last, revision, reverse=reverse)
        return ((key, record) for key, record in found if record is not None)

    def scan_history(
        self, first: bytes, last: bytes | None, revision: int, *, reverse: bool
    ) -> Iterator[Found]:
        """Yield the keys with their records at that revision; None if a key had no value then."""
        if revision < self.revision and last == first + b"\0":
            yield first, self._at(first, revision)  # a chunk would decode all later flushes
            return
        keys_max = FIRST_CHUNK_KEYS
        while True:
            found, low, high = self._chunk(first, last, revision, keys_max, reverse=reverse)
            for key in sorted(found, reverse=reverse):
                yield key, found[key]
            if (low, high) == (first, last):
                return
            if reverse:
                last = low
            else:
                assert high is not None, "a key ends the chunk, or the range does"
                first = high
            keys_max = min(2 * keys_max, CHUNK_KEYS)

    def _present(
        self, first: bytes, last: bytes, *, reverse: bool
    ) -> Iterator[tuple[bytes, Record]]:
        """Yield the current keys and records, and note each long run of deleted keys as a gap."""
        edge, passed = last if reverse else first, 0  # where the present run of deleted keys began
        part = self.gaps.skip(first, last, reverse=reverse)
        while part:
            found, part = self._merged(*part, reverse=reverse), None
            for key, record in found:
                if record is not None:
                    if passed > GAP_KEYS_MIN:
                        self.gaps.add(*((key + b"\0", edge) if reverse else (edge, key)))
                    edge, passed = key if reverse else key + b"\0", 0
                    yield key, record
                    continue
                passed += 1
                if passed > GAP_KEYS_MIN and key in self.gaps:  # to skip costs a new search
                    rest = (first, key) if reverse else (key, last)
                    part = self.gaps.skip(*rest, reverse=reverse)
                    break
        if passed > GAP_KEYS_MIN:
            self.gaps.add(*((first, edge) if reverse else (edge, last)))

    def _merged(self, first: bytes, last: bytes, *, reverse: bool) -> Iterator[Found]:
        """The keys on disk and those in memory, in one order."""
        above = self._changed_keys(first, last, reverse=reverse)
        over = next(above, None)
        for key, raw in self._on_disk(first, last, reverse=reverse):
            while over is not None and over != key and (over > key) is reverse:
                yield over, self.record(over)
                over = next(above, None)
            if key == over:
                yield key, self.record(key)
                over = next(above, None)
            else:
                yield key, decode_record(key, raw)
        while over is not None:
            yield over, self.record(over)
            over = next(above, None)

    def _changed_keys(self, first: bytes, last: bytes | None, *, reverse: bool) -> Iterator[bytes]:
        """Yield each key of a range that a memtable has changed, once."""
        if self.frozen is None:
            return self.memtable.keys(first, last, reverse=reverse)
        layers = [layer.keys(first, last, reverse=reverse) for layer in self._layers]
        return (key for key, _ in groupby(merge(*layers, reverse=reverse)))

    def is_changed(self, first: bytes, last: bytes | None, since: int) -> bool:
        """Whether any key of the range was set or deleted after that revision."""
        if any(layer.is_changed(first, last, since) for layer in self._layers):
            return True
        return self.revision > since and any(
            history.changes[-1][0] > since
            for end in flushes_after(self.rows, since)
            for history in histories_of(self.rows, end, first, last)
        )

    def transitions(self, first: bytes, last: bytes | None, after: int) -> Iterator[Transition]:
        """What was changed in a range after that revision, in the order of revisions."""
        if after < self.revision:
            for flush in flushes_after(self.rows, after):
                yield from self._flushed_transitions(flush, first, last, after)
        frozen, base = self.frozen, self._record_on_disk
        if frozen is not None:
            yield from frozen.transitions(first, last, after, base)
            base = partial(frozen.record, base=base)
        yield from self.memtable.transitions(first, last, after, base)

    def keys_after(self, revision: int) -> Iterator[bytes] | None:
        """The keys that changed after that revision; None if it is older than the last flush."""
        if revision < self.revision:
            return None
        return chain.from_iterable(layer.keys_after(revision) for layer in self._layers)

    def changed_after(self, revision: int) -> Iterator[bytes]:
        """The key of each change after that revision. Only their order depends on the flushes."""
        for layer in self._layers:
            yield from layer.keys_after(revision)
        for flush in flushes_after(self.rows, revision) if revision < self.revision else ():
            after = revision
            while row := order_after(self.rows, flush, after):
                yield from (key for at, key in row.changes if at > after)
                after = row.through
            if after < flush:  # an order row is missing
                for key, _, changes in histories_of(self.rows, flush, b"", None):
                    yield from (key for at, _ in changes if at > after)

    def _flushed_transitions(
        self, flush: int, first: bytes, last: bytes | None, after: int
    ) -> Iterator[Transition]:
        """Yield the transitions of one flush; decode further histories only when they are due."""
        _, histories, whole = self._watched_flush(flush, first, last)
        if whole is None:
            order = self._order(flush, first, last, after)
        else:
            order = islice(whole, bisect_right(whole, after, key=itemgetter(0)), None)
        known: dict[bytes, tuple[int, Record | None]] = {}  # by key: next change's index, record
        for revision, key in order:
            history = histories.get(key) or history_of(self.rows, flush, key)
            if history is None:
                raise CorruptRecord(f"the history of revision {flush} lacks the key {key!r}")
            place, before = known.get(key) or _until(history, revision)
            changes = history.changes
            behind = bisect_right(changes, revision, key=itemgetter(0))
            is_last = behind == len(changes)
            record = self._at(key, flush) if is_last else replay(before, changes[place:behind])
            histories[key], known[key] = history, (behind, record)
            if record or before:
                yield Transition(revision, key, record, before)

    def _watched_flush(self, flush: int, first: bytes, last: bytes | None) -> WatchedFlush:
        """Return the cache for this flush and range; it replaces the cache of any other."""
        asked = flush, first, last
        if self._watched is None or self._watched.asked != asked:
            some, is_whole = _some(histories_of(self.rows, *asked), NARROW_KEYS)
            histories = {history.key: history for history in some}
            self._watched = WatchedFlush(asked, histories, _sorted(some, 0) if is_whole else None)
        return self._watched

    def _order(
        self, flush: int, first: bytes, last: bytes | None, after: int
    ) -> Iterator[tuple[int, bytes]]:
        """The revisions and keys of a flush's changes in a range, sorted."""
        end = BEHIND_KEYS if last is None else last
        while row := order_after(self.rows, flush, after):
            yield from sorted(
                {(at, key) for at, key in row.changes if first <= key < end and at > after}
            )
            after = row.through
        if after < flush:  # a flipped bit hides a row of the order
            yield from _sorted(histories_of(self.rows, flush, first, last), after)

    def _at(self, key: bytes, revision: int) -> Record | None:
        """A key's record at a flushed revision; the history of its next change has it, if any."""
        record = self._record_on_disk(key)
        if record is None or record.mod_revision > revision:
            for flush in flushes_after(self.rows, revision):
                history = history_of(self.rows, flush, key)
                if history and history.changes[-1][0] > revision:
                    return _until(history, revision + 1)[1]
        return record

    def _record_on_disk(self, key: bytes) -> Record | None:
        raw = self.rows.get(RECORD + key)
        if raw is not None:
            return decode_record(key, raw)
        found = next(self._on_disk(key, key + b"\0"), None)  # proves that there is none
        return None if found is None else decode_record(*found)

    def _on_disk(self, first: bytes, last: bytes | None, *, reverse: bool = False) -> Iterator[Row]:
        """The keys of a range, with their records; RecordDamaged if one may be missing.

        A key with a flipped bit is out of order, and can mislead a search, which then ends next
        to that key. So this method also verifies the rows on both sides of the range.
        """
        low, high = RECORD + first, BEHIND_RECORDS if last is None else RECORD + last
        before = BEHIND_RECORDS if reverse else b""
        for key, raw in self.rows.around(high if reverse else low, reverse=reverse):
            if (key > before) is reverse:
                raise CorruptRecord(
                    f"the keys around {key[len(RECORD) :]!r} are not in their order"
                )
            before = key
            if low <= key < high:
                yield key[len(RECORD) :], raw
                continue
            if not key.startswith(HISTORY):
                self._check_neighbour(key, raw)
            if key < low if reverse else key >= high:
                return

    def _check_neighbour(self, key: bytes, raw: bytes) -> None:
        """Verify a row next to a range. Only its key matters, so verify a long row only once."""
        if len(raw) < BLOCK_BYTES:
            check(key, raw)
        elif self._neighbours.get(key) != raw[:CRC_BYTES]:
            check(key, raw)
            if len(self._neighbours) >= NEIGHBOURS_MAX:
                self._neighbours.clear()
            self._neighbours[key] = raw[:CRC_BYTES]

    def _chunk(
        self, first: bytes, last: bytes | None, revision: int, keys_max: int, *, reverse: bool
    ) -> tuple[dict[bytes, Record | None], bytes, bytes | None]:
        """Return the next chunk of records (None: no value), and the range that it covers fully.

        If a source has more keys than fit, the range shrinks, and the later sources read less.
        """
        parts: list[list[KeyHistory]] = []
        for source in self._sources(revision):
            part, is_whole = _some(source(first, last, reverse=reverse), keys_max)
            if not is_whole:
                end = part[-1].key
                first, last = (end, last) if reverse else (first, end + b"\0")
            parts.append(part)
        is_past = revision < self.revision
        if is_past:
            parts.append(parts.pop(0))  # use the record on disk only if no history applies
        found: dict[bytes, Record | None] = {}
        for key, before, changes in chain.from_iterable(parts):
            if key < first or (last is not None and key >= last):
                continue
            if is_past and key in found:
                continue  # an earlier flush has already given the record
            if is_past and changes and changes[-1][0] <= revision:
                continue  # a later source has the result of this flush's last change
            record = found.get(key) if before is None else decode_record(key, before)
            found[key] = replay(record, changes, revision) if changes else record
        return found, first, last

    def _sources(self, revision: int) -> list[Source]:
        """The sources that a scan at that revision must read, the records on disk first."""
        if revision < self.revision:
            flushes = flushes_after(self.rows, revision)
            return [self._records, *(partial(histories_of, self.rows, end) for end in flushes)]
        return [self._records, *(partial(_changes, layer) for layer in self._layers)]

    def _records(
        self, first: bytes, last: bytes | None, *, reverse: bool = False
    ) -> Iterator[KeyHistory]:
        """Yield each record on disk as a history without changes."""
        for key, raw in self._on_disk(first, last, reverse=reverse):
            yield KeyHistory(key, raw, ())


def _sorted(histories: Iterable[KeyHistory], after: int) -> list[tuple[int, bytes]]:
    """The revisions and keys of their changes after a revision."""
    return sorted({(at, key) for key, _, changes in histories for at, _ in changes if at > after})


def _until(history: KeyHistory, revision: int) -> tuple[int, Record | None]:
    """Return the number of changes before that revision, and the key's record after them."""
    key, raw, changes = history
    place = bisect_left(changes, revision, key=itemgetter(0))
    return place, replay(None if raw is None else decode_record(key, raw), changes[:place])


def _changes(
    layer: Memtable, first: bytes, last: bytes | None, *, reverse: bool
) -> Iterator[KeyHistory]:
    """What a memtable changes of a range."""
    for key in layer.keys(first, last, reverse=reverse):
        yield KeyHistory(key, None, tuple(layer.changes_of(key)))


def _some(histories: Iterator[KeyHistory], keys_max: int) -> tuple[list[KeyHistory], bool]:
    """Take histories up to keys_max or CHUNK_BYTES; also return True if neither was reached."""
    some: list[KeyHistory] = []
    size = 0
    for history in histories:
        some.append(history)
        size += weight_of(history)
        if len(some) == keys_max or size >= CHUNK_BYTES:
            return some, False
    return some, True
