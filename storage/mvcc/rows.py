"""How keys and their history lie on disk: three kinds of rows in one ordered database.

    k key                 the key's record as of the last flush
    h flush first-key     what some keys were before a flush, and how it changed them
    g flush revision      which keys the revisions up to this one changed, in that order

A flush is named by its last revision. A deleted key leaves nothing among the records, and
compaction deletes whole rows. The order rows (g) are only an index.
"""

from bisect import bisect_right
from collections.abc import Iterator, Sequence
from itertools import chain, islice
from operator import itemgetter
from typing import NamedTuple, Protocol
from zlib import crc32

from ...messages.history import (
    ChangedKeys,
    CorruptRecord,
    KeyHistory,
    decode_changed_keys,
    decode_histories,
    decode_record,
    encode_changed_keys,
    encode_histories,
    encode_record,
    mutation_bytes,
    replay,
)
from .memtable import Memtable

RECORD, BEHIND_RECORDS = b"k", b"l"
HISTORY, BEHIND_HISTORY = b"h", b"i"
ORDER = b"g"
REVISION_BYTES = 8
CRC_BYTES = 4

KEY_BYTES_MAX = 511 - len(HISTORY) - REVISION_BYTES
"""LMDB's key limit, minus the prefix of a history row; the KVServer refuses longer keys."""

BLOCK_KEYS, BLOCK_BYTES = 32, 65_536
"""A history row ends at either limit. Larger rows slow down lookups; smaller ones take more
rows."""

ORDER_CHANGES = 1_000
"""An order row ends after this many changes, but never within a revision."""

Row = tuple[bytes, bytes]


class Rows(Protocol):
    """An ordered database as it was at some moment."""

    def get(self, key: bytes) -> bytes | None:
        """The value, None where there is none."""

    def get_many(self, keys: Sequence[bytes]) -> dict[bytes, bytes]:
        """The values of those keys that exist."""

    def between(self, first: bytes, last: bytes, *, reverse: bool = False) -> Iterator[Row]:
        """Rows from first up to last, without it, in order or backward."""

    def around(self, place: bytes, *, reverse: bool = False) -> Iterator[Row]:
        """Yield rows from the last one below `place`; backward, from the first one not below it."""

    def keys(self, first: bytes, last: bytes, *, reverse: bool = False) -> Iterator[bytes]:
        """Like between(), but yield only the keys: the values may be long."""


class Flushed(NamedTuple):
    """What a flush writes for some keys, in order."""

    rows: list[Row]
    deleted: list[bytes]
    histories: list[Row]


def check(key: bytes, raw: bytes) -> None:
    """RecordDamaged unless this row is what was written."""
    if key.startswith(RECORD):
        decode_record(key[len(RECORD) :], raw)
    elif crc32(raw[CRC_BYTES:], crc32(key)) != int.from_bytes(raw[:CRC_BYTES], "big"):
        raise CorruptRecord(f"the history of revision {_flush_of(key)} does not match its checksum")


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
            record = replay(record, changes[: -len(readable)])
            before = None if record is None else encode_record(key, record)
        record = replay(record, readable or changes)
        if record is not None:
            written.append((RECORD + key, encode_record(key, record)))
        elif raw is not None:
            deleted.append(RECORD + key)
        if readable:
            last, _ = readable[-1]  # the record, or the next history, has this change's result
            histories.append(KeyHistory(key, before, (*readable[:-1], (last, None))))
    return Flushed(written, deleted, list(_history_rows(histories, revision)))


def order_rows(memtable: Memtable, flush: int, compacted: int) -> Iterator[Row]:
    """The rows that say in which order a flush changed its keys."""
    changes, after = memtable.changes, compacted
    begin = bisect_right(changes, compacted, key=itemgetter(0))
    while begin < len(changes):
        through, _, _ = changes[min(begin + ORDER_CHANGES, len(changes)) - 1]
        end = bisect_right(changes, through, key=itemgetter(0))
        through = flush if end == len(changes) else through
        found = ChangedKeys(after, through, [change[:2] for change in changes[begin:end]])
        yield _row(_name(ORDER, flush, through), encode_changed_keys(found))
        begin, after = end, through


def forgotten(rows: Rows, compacted: int, count: int) -> list[bytes]:
    """The keys of up to `count` order and history rows that compaction has made obsolete."""
    found = (rows.keys(kind, _name(kind, compacted + 1)) for kind in (ORDER, HISTORY))
    return list(islice(chain.from_iterable(found), count))


def flushes_after(rows: Rows, revision: int) -> Iterator[int]:
    """The flushes that changed something after that revision, in order."""
    while key := next(rows.keys(_name(HISTORY, revision + 1), BEHIND_HISTORY), None):
        revision = _flush_of(key)
        yield revision


def histories_of(
    rows: Rows, flush: int, first: bytes, last: bytes | None, *, reverse: bool = False
) -> Iterator[KeyHistory]:
    """How that flush changed the keys of a range."""
    head = _name(HISTORY, flush)
    # The row before may begin with a smaller key and reach into the range.
    begin = next(rows.keys(head, head + first + b"\0", reverse=True), head + first)
    end = _name(HISTORY, flush + 1) if last is None else head + last
    for key, raw in rows.between(begin, end, reverse=reverse):
        check(key, raw)
        found = decode_histories(raw[CRC_BYTES:], first, last)
        yield from reversed(found) if reverse else found


def history_of(rows: Rows, flush: int, key: bytes) -> KeyHistory | None:
    """How that flush changed a key; None if it did not."""
    return next(histories_of(rows, flush, key, key + b"\0"), None)


def order_after(rows: Rows, flush: int, revision: int) -> ChangedKeys | None:
    """The order row that covers `revision` + 1; None if this flush has no such row."""
    for key, raw in rows.between(_name(ORDER, flush, revision + 1), _name(ORDER, flush + 1)):
        check(key, raw)
        found = decode_changed_keys(raw[CRC_BYTES:])
        return found if found.after <= revision else None
    return None


def weight_of(history: KeyHistory) -> int:
    """The bytes of all its values."""
    weight = len(history.before or b"")
    for _, what in history.changes:
        weight += len(mutation_bytes(what))
    return weight


def _history_rows(histories: list[KeyHistory], revision: int) -> Iterator[Row]:
    """Pack the histories into rows; each row is named by the flush and its first key."""
    head = _name(HISTORY, revision)
    block: list[KeyHistory] = []
    size = 0
    for history in histories:
        if block and (len(block) == BLOCK_KEYS or size >= BLOCK_BYTES):
            yield _row(head + block[0].key, encode_histories(block))
            block, size = [], 0
        block.append(history)
        size += weight_of(history)
    if block:
        yield _row(head + block[0].key, encode_histories(block))


def _row(key: bytes, raw: bytes) -> Row:
    return key, crc32(raw, crc32(key)).to_bytes(CRC_BYTES, "big") + raw


def _name(kind: bytes, *revisions: int) -> bytes:
    """The key of a row, or its start."""
    return kind + b"".join([revision.to_bytes(REVISION_BYTES, "big") for revision in revisions])


def _flush_of(key: bytes) -> int:
    return int.from_bytes(key[1 : 1 + REVISION_BYTES], "big")
