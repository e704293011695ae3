"""The keys of one space at current and past revisions: rows on disk, overlaid with memtables.

Each flush stores the previous records of the keys that it changed, so a scan can reconstruct a past
revision from the flushes that follow it.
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
    BLOCK_BYTES,
    CRC_BYTES,
    HISTORY,
    KEY_BYTES_MAX,
    RECORD,
    RECORD_END,
    Row,
    Rows,
    check,
    flushes_after,
    history_bytes,
    order_after,
    read_histories,
    read_history,
)

FIRST_CHUNK_KEYS, CHUNK_KEYS = 16, 1_000
"""A historical scan reads in chunks.

The first is small, because the caller may want only a few keys. The size then doubles up to
CHUNK_KEYS.
"""

CHUNK_BYTES = 1_048_576
"""A chunk also ends after this many bytes of values, which bounds its memory."""

NEIGHBOURS_MAX = 1_024
"""How many large rows `_check_neighbour` remembers as verified before it clears its cache."""

NARROW_KEYS = 64
"""If a flush changed fewer keys than this in a watched range, their changes are sorted in memory.

Otherwise the flush's order rows are read (see rows.py).
"""

KEYS_END = b"\xff" * (KEY_BYTES_MAX + 1)

ScanEntry = tuple[bytes, Record | None]
"""A key that a scan has visited, and its record; None if the key did not exist."""

Source = Callable[..., Iterator[KeyHistory]]
"""A function of `(start, end, reverse)` that yields the history of each key in the range."""


class WatchedFlush(NamedTuple):
    """A cache of the decoded key changes that one memtable flush wrote to disk.

    A watch that is catching up may need the same changes for many pages of events.
    """

    query: tuple[int, bytes, bytes | None]  # (flush, start, end)
    histories: dict[bytes, KeyHistory]
    order: list[tuple[int, bytes]] | None  # revisions and keys; None: read the order rows


class Keyspace:
    """Multi-version storage for one keyspace. `revision` is the last revision on disk."""

    def __init__(self, rows: Rows, revision: int) -> None:
        self.rows = rows
        self.revision = revision
        self.memtable = Memtable()
        self.frozen: Memtable | None = None  # immutable while it is being flushed
        self._neighbours: dict[bytes, bytes] = {}  # the checksums of verified long rows, by key
        self.gaps = Gaps()
        self._watched: WatchedFlush | None = None  # only the most recent one is cached

    @property
    def _layers(self) -> list[Memtable]:
        """The memtables, oldest first."""
        return [self.frozen, self.memtable] if self.frozen is not None else [self.memtable]

    @property
    def changes(self) -> list[tuple[int, bytes, Mutation]]:
        """The changes in the active memtable, oldest first."""
        return self.memtable.changes

    def put(self, revision: int, key: bytes, value: bytes | None, expiry: int = 0) -> None:
        """Set a key's value and `Record.expiry`. A value of None deletes the key."""
        assert 0 < len(key) <= KEY_BYTES_MAX
        if self.gaps.edges:
            self.gaps.remove(key)
        self.memtable.put(revision, key, (expiry, value) if expiry and value is not None else value)

    def append(self, revision: int, key: bytes, value: bytes) -> None:
        """Append to a key's value, creating the key if it does not exist."""
        assert 0 < len(key) <= KEY_BYTES_MAX
        self.gaps.remove(key)
        self.memtable.put(revision, key, (value, self.size(key) + len(value)))

    def undo(self) -> None:
        """Roll back the last `put` or `append`."""
        self.gaps.remove(self.changes[-1][1])
        self.memtable.undo(len(self.changes) - 1)

    def thaw(self) -> None:
        """Make the frozen memtable active again after its flush failed.

        The changes that were made during the flush are added to that memtable.
        """
        if self.frozen is not None:
            for change in self.memtable.changes:
                self.frozen.put(*change)
            self.memtable, self.frozen = self.frozen, None

    def release(self, rows: Rows, revision: int) -> None:
        """Drop the frozen memtable, which has been flushed.

        From now on, reads use `rows`, a view of the database that includes the flushed changes.
        """
        self.rows, self.revision, self.frozen = rows, revision, None
        self.gaps, self._watched = Gaps(), None

    def get(self, key: bytes) -> bytes | None:
        """Return a key's current value, or None if it does not exist."""
        for layer in (self.memtable, self.frozen):
            if layer is not None and (index := layer.newest.get(key)) is not None:
                mutation = layer.changes[index][2]
                if not isinstance(mutation, tuple):
                    return mutation
                break  # the change is an append, or a put with a lease or TTL
        record = self.record(key)
        return record.value if record else None

    def size(self, key: bytes) -> int:
        """Return the length of a key's current value, or 0 if it does not exist."""
        for layer in (self.memtable, self.frozen):
            if layer is not None and (index := layer.newest.get(key)) is not None:
                mutation = layer.changes[index][2]
                return length_after(mutation)
        return len(self.get(key) or b"")

    def record(self, key: bytes) -> Record | None:
        """Return a key's current record, or None if it does not exist."""
        frozen = self.frozen
        if frozen is None:
            return self.memtable.record(key, self._record_on_disk)
        return self.memtable.record(key, lambda key: frozen.record(key, self._record_on_disk))

    def scan(
        self, start: bytes, end: bytes | None, revision: int = LATEST, *, reverse: bool = False
    ) -> Iterator[tuple[bytes, Record]]:
        """Iterate over the keys in `[start, end)` and their records as of `revision`.

        An `end` of None is unbounded. The keyspace must not be modified during the iteration.
        """
        if revision >= LATEST:
            return self._scan_latest(start, KEYS_END if end is None else end, reverse=reverse)
        entries = self.scan_history(start, end, revision, reverse=reverse)
        return ((key, record) for key, record in entries if record is not None)

    def scan_history(
        self, start: bytes, end: bytes | None, revision: int, *, reverse: bool
    ) -> Iterator[ScanEntry]:
        """Scan a range as of `revision`. A key that did not exist then has None as its record."""
        if revision < self.revision and end == start + b"\0":
            yield start, self._record_at(start, revision)  # a chunk would decode all later flushes
            return
        keys_max = FIRST_CHUNK_KEYS
        while True:
            entries, low, high = self._chunk(start, end, revision, keys_max, reverse=reverse)
            for key in sorted(entries, reverse=reverse):
                yield key, entries[key]
            if (low, high) == (start, end):
                return
            if reverse:
                end = low
            else:
                assert high is not None, "a partial chunk must have an upper bound"
                start = high
            keys_max = min(2 * keys_max, CHUNK_KEYS)

    def _scan_latest(
        self, start: bytes, end: bytes, *, reverse: bool
    ) -> Iterator[tuple[bytes, Record]]:
        """Yield the current keys and records in `[start, end)`.

        Long runs of deleted keys are remembered, so that later scans can skip them.
        """
        edge, tombstones = end if reverse else start, 0  # the current run of tombstones
        part = self.gaps.skip(start, end, reverse=reverse)
        while part:
            entries, part = self._merged(*part, reverse=reverse), None
            for key, record in entries:
                if record is not None:
                    if tombstones > GAP_KEYS_MIN:
                        self.gaps.add(*((key + b"\0", edge) if reverse else (edge, key)))
                    edge, tombstones = key if reverse else key + b"\0", 0
                    yield key, record
                    continue
                tombstones += 1
                if tombstones > GAP_KEYS_MIN and key in self.gaps:  # skipping costs a new seek
                    rest = (start, key) if reverse else (key, end)
                    part = self.gaps.skip(*rest, reverse=reverse)
                    break
        if tombstones > GAP_KEYS_MIN:
            self.gaps.add(*((start, edge) if reverse else (edge, end)))

    def _merged(self, start: bytes, end: bytes, *, reverse: bool) -> Iterator[ScanEntry]:
        """Merge the keys on disk with those in the memtables."""
        changed_keys = self._changed_keys(start, end, reverse=reverse)
        changed_key = next(changed_keys, None)
        for key, raw in self._on_disk(start, end, reverse=reverse):
            while changed_key is not None and changed_key != key and (changed_key > key) is reverse:
                yield changed_key, self.record(changed_key)
                changed_key = next(changed_keys, None)
            if key == changed_key:
                yield key, self.record(key)
                changed_key = next(changed_keys, None)
            else:
                yield key, decode_record(key, raw)
        while changed_key is not None:
            yield changed_key, self.record(changed_key)
            changed_key = next(changed_keys, None)

    def _changed_keys(self, start: bytes, end: bytes | None, *, reverse: bool) -> Iterator[bytes]:
        """Yield the keys in `[start, end)` that have unflushed changes, without duplicates."""
        if self.frozen is None:
            return self.memtable.keys(start, end, reverse=reverse)
        layers = [layer.keys(start, end, reverse=reverse) for layer in self._layers]
        return (key for key, _ in groupby(merge(*layers, reverse=reverse)))

    def is_changed(self, start: bytes, end: bytes | None, since: int) -> bool:
        """Return whether any key in `[start, end)` changed after revision `since`."""
        if any(layer.is_changed(start, end, since) for layer in self._layers):
            return True
        return self.revision > since and any(
            history.changes[-1][0] > since
            for flush in flushes_after(self.rows, since)
            for history in read_histories(self.rows, flush, start, end)
        )

    def transitions(self, start: bytes, end: bytes | None, after: int) -> Iterator[Transition]:
        """Yield the changes in `[start, end)` after revision `after`, in revision order."""
        if after < self.revision:
            for flush in flushes_after(self.rows, after):
                yield from self._flushed_transitions(flush, start, end, after)
        frozen, base = self.frozen, self._record_on_disk
        if frozen is not None:
            yield from frozen.transitions(start, end, after, base)
            base = partial(frozen.record, base=base)
        yield from self.memtable.transitions(start, end, after, base)

    def keys_after(self, revision: int) -> Iterator[bytes] | None:
        """Return the keys that changed after `revision`, using only the memtables.

        Return None if `revision` is older than the last flush, because some changes may then be
        only on disk.
        """
        if revision < self.revision:
            return None
        return chain.from_iterable(layer.keys_after(revision) for layer in self._layers)

    def changed_after(self, revision: int) -> Iterator[bytes]:
        """Yield the keys that changed after `revision`, in no particular order.

        A key is yielded once for each change.
        """
        for layer in self._layers:
            yield from layer.keys_after(revision)
        for flush in flushes_after(self.rows, revision) if revision < self.revision else ():
            after = revision
            while row := order_after(self.rows, flush, after):
                yield from (key for at, key in row.changes if at > after)
                after = row.through
            if after < flush:  # an order row is missing
                for key, _, changes in read_histories(self.rows, flush, b"", None):
                    yield from (key for at, _ in changes if at > after)

    def _flushed_transitions(
        self, flush: int, start: bytes, end: bytes | None, after: int
    ) -> Iterator[Transition]:
        """Yield the changes to a range that one memtable flush wrote, decoding them lazily."""
        _, histories, cached_order = self._watched_flush(flush, start, end)
        if cached_order is None:
            order = self._order(flush, start, end, after)
        else:
            order = islice(cached_order, bisect_right(cached_order, after, key=itemgetter(0)), None)
        replayed: dict[bytes, tuple[int, Record | None]] = {}  # by key: (next index, record)
        for revision, key in order:
            history = histories.get(key) or read_history(self.rows, flush, key)
            if history is None:
                raise CorruptRecord(f"the history of revision {flush} is missing the key {key!r}")
            index, before = replayed.get(key) or _state_before(history, revision)
            changes = history.changes
            next_index = bisect_right(changes, revision, key=itemgetter(0))
            is_last = next_index == len(changes)
            record = (
                self._record_at(key, flush)
                if is_last
                else replay(before, changes[index:next_index])
            )
            histories[key], replayed[key] = history, (next_index, record)
            if record or before:
                yield Transition(revision, key, record, before)

    def _watched_flush(self, flush: int, start: bytes, end: bytes | None) -> WatchedFlush:
        """Return a cache of the changes to `[start, end)` that one memtable flush wrote to disk.

        Only one such cache is kept. A call with different arguments replaces the cache.
        """
        query = flush, start, end
        if self._watched is None or self._watched.query != query:
            batch, is_complete = _take(read_histories(self.rows, *query), NARROW_KEYS)
            histories = {history.key: history for history in batch}
            self._watched = WatchedFlush(
                query, histories, _sorted_changes(batch, 0) if is_complete else None
            )
        return self._watched

    def _order(
        self, flush: int, start: bytes, end: bytes | None, after: int
    ) -> Iterator[tuple[int, bytes]]:
        """Yield (revision, key) for each change to `[start, end)` that one memtable flush wrote.

        Only changes after revision `after` are yielded, oldest first.
        """
        high = KEYS_END if end is None else end
        while row := order_after(self.rows, flush, after):
            yield from sorted(
                {(at, key) for at, key in row.changes if start <= key < high and at > after}
            )
            after = row.through
        if after < flush:  # an order row is missing, for example because its key is corrupt
            yield from _sorted_changes(read_histories(self.rows, flush, start, end), after)

    def _record_at(self, key: bytes, revision: int) -> Record | None:
        """Return a key's record as of a past revision that is already on disk."""
        # Each flush stores the previous record of every key that it changed, so look for the first
        # flush that changed the key after `revision`.
        record = self._record_on_disk(key)
        if record is None or record.mod_revision > revision:
            for flush in flushes_after(self.rows, revision):
                history = read_history(self.rows, flush, key)
                if history and history.changes[-1][0] > revision:
                    return _state_before(history, revision + 1)[1]
        return record

    def _record_on_disk(self, key: bytes) -> Record | None:
        raw = self.rows.get(RECORD + key)
        if raw is not None:
            return decode_record(key, raw)
        row = next(self._on_disk(key, key + b"\0"), None)  # verifies that the key is absent
        return None if row is None else decode_record(*row)

    def _on_disk(self, start: bytes, end: bytes | None, *, reverse: bool = False) -> Iterator[Row]:
        """Yield the undecoded records on disk in `[start, end)`.

        Raises:
            CorruptRecord: The range may be incomplete because of corruption.
        """
        low, high = RECORD + start, RECORD_END if end is None else RECORD + end
        before = RECORD_END if reverse else b""
        # A corrupted key can mislead LMDB's binary search into skipping valid records. The search
        # then ends next to that key, so the rows on both sides of the range are verified too.
        for key, raw in self.rows.around(high if reverse else low, reverse=reverse):
            if (key > before) is reverse:
                raise CorruptRecord(f"the keys around {key[len(RECORD) :]!r} are out of order")
            before = key
            if low <= key < high:
                yield key[len(RECORD) :], raw
                continue
            if not key.startswith(HISTORY):
                self._check_neighbour(key, raw)
            if key < low if reverse else key >= high:
                return

    def _check_neighbour(self, key: bytes, raw: bytes) -> None:
        """Verify the checksum of a row just outside a scanned range, to detect a corrupted key.

        Large rows are slow to verify, so a large row that has passed is not verified again.
        """
        if len(raw) < BLOCK_BYTES:
            check(key, raw)
        elif self._neighbours.get(key) != raw[:CRC_BYTES]:
            check(key, raw)
            if len(self._neighbours) >= NEIGHBOURS_MAX:
                self._neighbours.clear()
            self._neighbours[key] = raw[:CRC_BYTES]

    def _chunk(
        self, start: bytes, end: bytes | None, revision: int, keys_max: int, *, reverse: bool
    ) -> tuple[dict[bytes, Record | None], bytes, bytes | None]:
        """Read the next batch of keys for a scan of `[start, end)` at `revision`.

        Return a dict from key to record, followed by the start and end of the range that the batch
        covers. That range is smaller than requested if the disk or a memtable has more than
        `keys_max` keys in it.
        """
        parts: list[list[KeyHistory]] = []
        for source in self._sources(revision):
            part, is_complete = _take(source(start, end, reverse=reverse), keys_max)
            if not is_complete:
                edge = part[-1].key
                start, end = (edge, end) if reverse else (start, edge + b"\0")
            parts.append(part)
        is_flushed = revision < self.revision
        if is_flushed:
            parts.append(parts.pop(0))  # use the record on disk only if no history applies
        records: dict[bytes, Record | None] = {}
        for key, before, changes in chain.from_iterable(parts):
            if key < start or (end is not None and key >= end):
                continue
            if is_flushed and key in records:
                continue  # an earlier flush already provided the record
            if is_flushed and changes and changes[-1][0] <= revision:
                continue  # a later source has the result of this flush's last change
            record = records.get(key) if before is None else decode_record(key, before)
            records[key] = replay(record, changes, revision) if changes else record
        return records, start, end

    def _sources(self, revision: int) -> list[Source]:
        """Return the data sources that a scan at `revision` must merge.

        The first source reads the records on disk. The others read the memtables or, for an older
        revision, the history on disk.
        """
        if revision < self.revision:
            flushes = flushes_after(self.rows, revision)
            return [
                self._records,
                *(partial(read_histories, self.rows, flush) for flush in flushes),
            ]
        return [self._records, *(partial(_changes, layer) for layer in self._layers)]

    def _records(
        self, start: bytes, end: bytes | None, *, reverse: bool = False
    ) -> Iterator[KeyHistory]:
        """Yield each current on-disk record in a range, as a `KeyHistory` with no changes."""
        for key, raw in self._on_disk(start, end, reverse=reverse):
            yield KeyHistory(key, raw, ())


def _sorted_changes(histories: Iterable[KeyHistory], after: int) -> list[tuple[int, bytes]]:
    """Return the sorted `(revision, key)` pairs of the changes after revision `after`."""
    return sorted({(at, key) for key, _, changes in histories for at, _ in changes if at > after})


def _state_before(history: KeyHistory, revision: int) -> tuple[int, Record | None]:
    """Return a key's state just before `revision`, computed from the key's `history`.

    The result is a pair: the number of changes older than `revision`, and the record that those
    changes produce.
    """
    key, raw, changes = history
    index = bisect_left(changes, revision, key=itemgetter(0))
    return index, replay(None if raw is None else decode_record(key, raw), changes[:index])


def _changes(
    layer: Memtable, start: bytes, end: bytes | None, *, reverse: bool
) -> Iterator[KeyHistory]:
    """Yield each key of a range that the memtable changed, together with its changes."""
    for key in layer.keys(start, end, reverse=reverse):
        yield KeyHistory(key, None, tuple(layer.key_changes(key)))


def _take(histories: Iterator[KeyHistory], keys_max: int) -> tuple[list[KeyHistory], bool]:
    """Take one batch from `histories`, limited to `keys_max` keys or about CHUNK_BYTES.

    Return the batch, and whether the iterator is exhausted.
    """
    batch: list[KeyHistory] = []
    size = 0
    for history in histories:
        batch.append(history)
        size += history_bytes(history)
        if len(batch) == keys_max or size >= CHUNK_BYTES:
            return batch, False
    return batch, True
