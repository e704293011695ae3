"""The keys of a state, now and at earlier revisions: rows on disk, and changes in memory over them.

Two kinds of rows lie in one ordered database:

    k key                     the key's record as of the last flush
    h revision first-key      what some keys were before a flush, and became; its last revision

A past revision is read from the present: each flush behind it tells what its keys were before. So
a deleted key leaves nothing among the records, and forgetting the past deletes whole rows.

Nothing here knows LMDB: a simulated node runs the same over a dict.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from heapq import merge
from itertools import chain, groupby, islice
from operator import itemgetter
from typing import NamedTuple, Protocol
from zlib import crc32

from kvorum.messages.history import (
    LATEST,
    KeyHistory,
    Record,
    RecordDamaged,
    Transition,
    What,
    bytes_of,
    changed,
    decode_histories,
    decode_record,
    encode_histories,
    encode_record,
    length_of,
)
from kvorum.storage.memtable import Memtable

RECORD, BEHIND_RECORDS = b"k", b"l"
HISTORY, BEHIND_HISTORY = b"h", b"i"
REVISION_BYTES = 8
CRC_BYTES = 4

KEY_BYTES_MAX = 511 - len(HISTORY) - REVISION_BYTES
"""LMDB's own bound, less what is ours; the KVServer refuses longer keys of clients."""

FIRST_CHUNK_KEYS, CHUNK_KEYS = 16, 1_000
"""A scan looks at so many keys of each layer at a time: few at first, as few may be wanted."""

CHUNK_BYTES = 1_048_576
"""And at no more values than fill this; else a thousand long ones would fill the memory."""

BLOCK_KEYS, BLOCK_BYTES = 32, 65_536
"""A row of history is closed here: more keys would be read in vain, fewer cost more rows."""

NEIGHBOURS_MAX = 1_024
"""How many long rows are remembered as verified; at the bound all are forgotten."""

Row = tuple[bytes, bytes]
Source = Callable[..., Iterator[KeyHistory]]
"""Of a range from first up to last, in order or backward."""


class Rows(Protocol):
    """An ordered database as it was at some moment."""

    def get(self, key: bytes) -> bytes | None:
        """The value, None where there is none."""

    def get_many(self, keys: Sequence[bytes]) -> dict[bytes, bytes]:
        """Those that are there."""

    def between(self, first: bytes, last: bytes, *, reverse: bool = False) -> Iterator[Row]:
        """Rows from first up to last, without it, in order or backward."""

    def around(self, place: bytes, *, reverse: bool = False) -> Iterator[Row]:
        """All rows from the one before a place on; backward from the one at it, or behind it."""

    def keys(self, first: bytes, last: bytes, *, reverse: bool = False) -> Iterator[bytes]:
        """The same without their values, which may be long, and need not be read."""


class Flushed(NamedTuple):
    """What a flush writes for some keys, in order."""

    rows: list[Row]
    deleted: list[bytes]
    histories: list[Row]


class Keyspace:
    """One state's keys; `revision` is that of the rows."""

    def __init__(self, rows: Rows, revision: int) -> None:
        self.rows = rows
        self.revision = revision
        self.memtable = Memtable()
        self.frozen: Memtable | None = None  # complete, and on its way to disk
        self._neighbours: dict[bytes, bytes] = {}  # their checksums by key
        # The last flush that was read in the order of revisions, and what it has changed.
        self._in_order: tuple[object, list[tuple[int, bytes, KeyHistory]]] = (None, [])

    @property
    def _layers(self) -> list[Memtable]:
        """What lies over the rows, the oldest first."""
        return [self.frozen, self.memtable] if self.frozen is not None else [self.memtable]

    @property
    def changes(self) -> list[tuple[int, bytes, What]]:
        """Those since the last flush, in their order."""
        return self.memtable.changes

    def put(self, revision: int, key: bytes, value: bytes | None, lease: int = 0) -> None:
        """Set the value, attached to a lease or to none; None: delete the key."""
        assert 0 < len(key) <= KEY_BYTES_MAX
        self.memtable.put(revision, key, (lease, value) if lease and value is not None else value)

    def append(self, revision: int, key: bytes, value: bytes) -> None:
        """Add to the end of the value; where there is none, set it."""
        assert 0 < len(key) <= KEY_BYTES_MAX
        self.memtable.put(revision, key, (value, self.size(key) + len(value)))

    def undo(self, changes: int) -> None:
        """Take back so many of the last changes."""
        self.memtable.undo(len(self.memtable.changes) - changes)

    def thaw(self) -> None:
        """Unfreeze the frozen memtable, and merge the later changes into it."""
        if self.frozen is not None:
            for change in self.memtable.changes:
                self.frozen.put(*change)
            self.memtable, self.frozen = self.frozen, None

    def get(self, key: bytes) -> bytes | None:
        """The value now; None where there is none."""
        for layer in (self.memtable, self.frozen):
            if layer is not None and (place := layer.newest.get(key)) is not None:
                what = layer.changes[place][2]
                if not isinstance(what, tuple):
                    return what
                break  # it was added to, or is attached to a lease
        record = self.record(key)
        return record.value if record else None

    def size(self, key: bytes) -> int:
        """How long the value is now; 0 where there is none."""
        for layer in (self.memtable, self.frozen):
            if layer is not None and (place := layer.newest.get(key)) is not None:
                what = layer.changes[place][2]
                return length_of(what)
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

        For use within one turn: a later change must not come between two steps.
        """
        if revision >= LATEST:
            return self._present(first, last, reverse=reverse)
        return self._past(first, last, revision, reverse=reverse)

    def _past(
        self, first: bytes, last: bytes | None, revision: int, *, reverse: bool
    ) -> Iterator[tuple[bytes, Record]]:
        """The keys as they were: a flush behind that revision tells what it has changed."""
        keys_max = FIRST_CHUNK_KEYS
        while True:
            found, low, high = self._chunk(first, last, revision, keys_max, reverse=reverse)
            for key in sorted(found, reverse=reverse):
                record = found[key]
                if record is not None:
                    yield key, record
            if (low, high) == (first, last):
                return
            if reverse:
                last = low
            else:
                assert high is not None, "a key ends the chunk, or the range does"
                first = high
            keys_max = min(2 * keys_max, CHUNK_KEYS)

    def _present(
        self, first: bytes, last: bytes | None, *, reverse: bool
    ) -> Iterator[tuple[bytes, Record]]:
        """The keys as they are now: those on disk, and what lies over them."""
        above = self._changed_keys(first, last, reverse=reverse)
        over = next(above, None)
        for key, raw in self._on_disk(first, last, reverse=reverse):
            while over is not None and over != key and (over > key) is reverse:
                yield from self._found(over)
                over = next(above, None)
            if key == over:
                yield from self._found(key)
                over = next(above, None)
            else:
                yield key, decode_record(key, raw)
        while over is not None:
            yield from self._found(over)
            over = next(above, None)

    def _found(self, key: bytes) -> Iterator[tuple[bytes, Record]]:
        """The key, if it has a value."""
        record = self.record(key)
        if record is not None:
            yield key, record

    def _changed_keys(self, first: bytes, last: bytes | None, *, reverse: bool) -> Iterator[bytes]:
        """The keys of a range that lie over the rows, each once."""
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
            for end in self._flushes_after(since)
            for history in self._histories(end, first, last)
        )

    def transitions(self, first: bytes, last: bytes | None, after: int) -> Iterator[Transition]:
        """What was changed in a range after that revision, in the order of revisions."""
        if after < self.revision:
            for flush in self._flushes_after(after):
                yield from self._flushed_transitions(flush, first, last, after)
        frozen, base = self.frozen, self._record_on_disk
        if frozen is not None:
            yield from frozen.transitions(first, last, after, base)
            base = partial(frozen.record, base=base)
        yield from self.memtable.transitions(first, last, after, base)

    def keys_after(self, revision: int) -> Iterator[bytes] | None:
        """The keys that were changed after it, None where only the disk knows."""
        if revision < self.revision:
            return None
        return chain.from_iterable(layer.keys_after(revision) for layer in self._layers)

    def _flushed_transitions(
        self, flush: int, first: bytes, last: bytes | None, after: int
    ) -> Iterator[Transition]:
        """Those of one flush, whose rows are in the order of keys.

        A reader takes them page by page, so their order is kept for the next one.
        """
        asked = (flush, first, last)
        if self._in_order[0] != asked:
            found = [
                (revision, history.key, history)
                for history in self._histories(flush, first, last)
                for revision in dict.fromkeys(at for at, _ in history.changes)
            ]
            found.sort(key=itemgetter(0, 1))
            self._in_order = asked, found
        _, in_order = self._in_order
        known: dict[bytes, tuple[int, Record | None]] = {}  # how far the changes of a key are told
        begin = bisect_right(in_order, after, key=itemgetter(0))
        for revision, key, history in islice(in_order, begin, None):
            place, before = known.get(key) or _until(history, revision)
            changes = history.changes
            behind = bisect_right(changes, revision, key=itemgetter(0))
            is_last = behind == len(changes)
            record = self._at(key, flush) if is_last else changed(before, changes[place:behind])
            known[key] = behind, record
            if record or before:
                yield Transition(revision, key, record, before)

    def _at(self, key: bytes, flush: int) -> Record | None:
        """A key's record after that flush: what it is now, or what the next change has found."""
        record = self._record_on_disk(key)
        if record is None or record.modified > flush:
            for later in self._flushes_after(flush):
                for _, raw, _ in self._histories(later, key, key + b"\0"):
                    return None if raw is None else decode_record(key, raw)
        return record

    def _record_on_disk(self, key: bytes) -> Record | None:
        raw = self.rows.get(RECORD + key)
        if raw is not None:
            return decode_record(key, raw)
        found = next(self._on_disk(key, key + b"\0"), None)  # proves that there is none
        return None if found is None else decode_record(*found)

    def _on_disk(self, first: bytes, last: bytes | None, *, reverse: bool = False) -> Iterator[Row]:
        """The keys of a range, with their records; RecordDamaged if one may be missing.

        A flipped bit in a key puts it elsewhere in the order, and a search that meets it ends
        beside it. So the rows next to the range must be whole, too.
        """
        low, high = RECORD + first, BEHIND_RECORDS if last is None else RECORD + last
        before = BEHIND_RECORDS if reverse else b""
        for key, raw in self.rows.around(high if reverse else low, reverse=reverse):
            if (key > before) is reverse:
                raise RecordDamaged(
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
        """Only its key matters, so a long row is checked once while key and checksum stay."""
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
        """The next keys, None for those without a value, and the range that they are all of.

        A source that has more of them narrows the range, so that the next ones are read no further.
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
            parts.append(parts.pop(0))  # what a key is now counts where no flush has changed it
        found: dict[bytes, Record | None] = {}
        for key, before, changes in chain.from_iterable(parts):
            if key < first or (last is not None and key >= last):
                continue
            if is_past and key in found:
                continue  # of several flushes the first one knows what it was
            if is_past and changes and changes[-1][0] <= revision:
                continue  # it was what this flush has made of it, which the next source tells
            record = found.get(key) if before is None else decode_record(key, before)
            found[key] = changed(record, changes, revision) if changes else record
        return found, first, last

    def _sources(self, revision: int) -> list[Source]:
        """What has to be looked at to know the keys at that revision, the records first."""
        if revision < self.revision:
            flushes = self._flushes_after(revision)
            return [self._records, *(partial(self._histories, end) for end in flushes)]
        return [self._records, *(partial(_changes, layer) for layer in self._layers)]

    def _records(
        self, first: bytes, last: bytes | None, *, reverse: bool = False
    ) -> Iterator[KeyHistory]:
        """The keys on disk, as if nothing had changed since."""
        for key, raw in self._on_disk(first, last, reverse=reverse):
            yield KeyHistory(key, raw, ())

    def _flushes_after(self, revision: int) -> Iterator[int]:
        """The last revisions of flushes that changed something after that one, in order."""
        while True:
            place = HISTORY + (revision + 1).to_bytes(REVISION_BYTES, "big")
            key = next(self.rows.keys(place, BEHIND_HISTORY), None)
            if key is None:
                return
            revision = int.from_bytes(key[1 : 1 + REVISION_BYTES], "big")
            yield revision

    def _histories(
        self, flush: int, first: bytes, last: bytes | None, *, reverse: bool = False
    ) -> Iterator[KeyHistory]:
        """What that flush tells of the keys of a range."""
        head = HISTORY + flush.to_bytes(REVISION_BYTES, "big")
        # The row before may begin with a smaller key and reach into the range.
        begin = next(self.rows.keys(head, head + first + b"\0", reverse=True), head + first)
        next_flush = HISTORY + (flush + 1).to_bytes(REVISION_BYTES, "big")
        end = next_flush if last is None else head + last
        for key, raw in self.rows.between(begin, end, reverse=reverse):
            check(key, raw)
            histories = decode_histories(raw[CRC_BYTES:])
            for history in reversed(histories) if reverse else histories:
                if history.key >= first and (last is None or history.key < last):
                    yield history


def check(key: bytes, raw: bytes) -> None:
    """RecordDamaged unless this row is what was written."""
    if key.startswith(RECORD):
        decode_record(key[len(RECORD) :], raw)
    elif crc32(raw[CRC_BYTES:], crc32(key)) != int.from_bytes(raw[:CRC_BYTES], "big"):
        revision = int.from_bytes(key[1 : 1 + REVISION_BYTES], "big")
        raise RecordDamaged(f"the history of revision {revision} does not match its checksum")


def flushed(
    memtable: Memtable, revision: int, compacted: int, rows: Rows, part: Sequence[bytes]
) -> Flushed:
    """What these keys of a memtable become on disk; revision is the memtable's last.

    No history is written of what is compacted already.
    """
    on_disk = rows.get_many([RECORD + key for key in part])
    written: list[Row] = []
    deleted: list[bytes] = []
    histories: list[KeyHistory] = []
    for key in part:
        raw = on_disk.get(RECORD + key)
        record = None if raw is None else decode_record(key, raw)
        changes = memtable.changes_of(key)
        before, readable = raw, [change for change in changes if change[0] > compacted]
        if readable and len(readable) < len(changes):
            record = changed(record, changes[: -len(readable)])
            before = None if record is None else encode_record(key, record)
        record = changed(record, readable or changes)
        if record is not None:
            written.append((RECORD + key, encode_record(key, record)))
        elif raw is not None:
            deleted.append(RECORD + key)
        if readable:
            last, _ = readable[-1]  # what it led to lies in the record, or in the next history
            histories.append(KeyHistory(key, before, (*readable[:-1], (last, None))))
    return Flushed(written, deleted, list(_history_rows(histories, revision)))


def forgotten(rows: Rows, compacted: int, count: int) -> list[bytes]:
    """Rows of history that no read from that revision on needs, at most so many."""
    end = HISTORY + (compacted + 1).to_bytes(REVISION_BYTES, "big")
    return list(islice(rows.keys(HISTORY, end), count))


def _until(history: KeyHistory, revision: int) -> tuple[int, Record | None]:
    """How many changes were before that revision, and what they had made of the key."""
    key, raw, changes = history
    place = bisect_left(changes, revision, key=itemgetter(0))
    return place, changed(None if raw is None else decode_record(key, raw), changes[:place])


def _changes(
    layer: Memtable, first: bytes, last: bytes | None, *, reverse: bool
) -> Iterator[KeyHistory]:
    """What a memtable changes of a range."""
    for key in layer.keys(first, last, reverse=reverse):
        yield KeyHistory(key, None, tuple(layer.changes_of(key)))


def _some(histories: Iterator[KeyHistory], keys_max: int) -> tuple[list[KeyHistory], bool]:
    """The first of them, and whether these are all."""
    some: list[KeyHistory] = []
    size = 0
    for history in histories:
        some.append(history)
        size += _weight(history)
        if len(some) == keys_max or size >= CHUNK_BYTES:
            return some, False
    return some, True


def _history_rows(histories: list[KeyHistory], revision: int) -> Iterator[Row]:
    """Some keys to a row, under the first of them."""
    head = HISTORY + revision.to_bytes(REVISION_BYTES, "big")
    block: list[KeyHistory] = []
    size = 0
    for history in histories:
        if block and (len(block) == BLOCK_KEYS or size >= BLOCK_BYTES):
            yield _history_row(head, block)
            block, size = [], 0
        block.append(history)
        size += _weight(history)
    if block:
        yield _history_row(head, block)


def _weight(history: KeyHistory) -> int:
    """The bytes of all its values."""
    weight = len(history.before or b"")
    for _, what in history.changes:
        weight += len(bytes_of(what))
    return weight


def _history_row(head: bytes, block: list[KeyHistory]) -> Row:
    key, raw = head + block[0].key, encode_histories(block)
    return key, crc32(raw, crc32(key)).to_bytes(CRC_BYTES, "big") + raw
