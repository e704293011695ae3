"""The on-disk layout of keys and their history: three kinds of rows in one ordered database.

    k key                 record: the key's state as of the last flush
    h flush first-key     history: a block of keys before a flush, and their changes in it
    g flush revision      order: the keys changed by a run of revisions, in revision order

A flush is identified by its last revision. A deleted key has no record, and compaction deletes
whole rows. Order rows are only an index over the history rows.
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

RECORD, RECORD_END = b"k", b"l"
HISTORY, HISTORY_END = b"h", b"i"
ORDER = b"g"
REVISION_BYTES = 8
CRC_BYTES = 4

KEY_BYTES_MAX = 511 - len(HISTORY) - REVISION_BYTES
"""LMDB's key limit, minus the prefix of a history row; the KVServer refuses longer keys."""

BLOCK_KEYS, BLOCK_BYTES = 32, 65_536
"""A history row ends at either limit. Larger rows slow down lookups; smaller ones add overhead."""

ORDER_CHANGES = 1_000
"""An order row ends after this many changes, but never within a revision."""

Row = tuple[bytes, bytes]


class Rows(Protocol):
    """A read-only snapshot of an ordered database."""

    def get(self, key: bytes) -> bytes | None:
        """Return the value, or None if the key does not exist."""

    def get_many(self, keys: Sequence[bytes]) -> dict[bytes, bytes]:
        """Return the values of the keys that exist."""

    def between(self, start: bytes, end: bytes, *, reverse: bool = False) -> Iterator[Row]:
        """Iterate over the rows in `[start, end)`."""

    def around(self, key: bytes, *, reverse: bool = False) -> Iterator[Row]:
        """Iterate over the rows from `key` on, plus one extra row to check for corruption.

        The extra row comes first. It is the last row below `key` or, with `reverse`, the first row
        at or above `key`.
        """

    def keys(self, start: bytes, end: bytes, *, reverse: bool = False) -> Iterator[bytes]:
        """Iterate over the keys in `[start, end)`, without loading their values."""


class FlushPart(NamedTuple):
    """The database rows to write and delete for one batch of a memtable's keys, in key order."""

    rows: list[Row]
    deleted: list[bytes]
    histories: list[Row]


def check(key: bytes, raw: bytes) -> None:
    """Verify a row's checksum, and raise `CorruptRecord` if it does not match."""
    if key.startswith(RECORD):
        decode_record(key[len(RECORD) :], raw)
    elif crc32(raw[CRC_BYTES:], crc32(key)) != int.from_bytes(raw[:CRC_BYTES], "big"):
        raise CorruptRecord(
            f"the history of revision {_flush_revision(key)} does not match its checksum"
        )


def flush_part(
    memtable: Memtable, revision: int, compacted: int, rows: Rows, part: Sequence[bytes]
) -> FlushPart:
    """Compute the rows to write and delete when flushing some keys of a memtable.

    Args:
        memtable: The frozen memtable.
        revision: Its last revision, which identifies the flush.
        compacted: No history is written for this revision or earlier ones.
        rows: The database before the flush.
        part: The keys to process, in order.
    """
    on_disk = rows.get_many([RECORD + key for key in part])
    written: list[Row] = []
    deleted: list[bytes] = []
    histories: list[KeyHistory] = []
    for key in part:
        raw = on_disk.get(RECORD + key)
        record = None if raw is None else decode_record(key, raw)
        changes = memtable.key_changes(key)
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
            # The last change's value is left out: it is in the record, or in the next history.
            last_revision, _ = readable[-1]
            histories.append(KeyHistory(key, before, (*readable[:-1], (last_revision, None))))
    return FlushPart(written, deleted, list(_history_rows(histories, revision)))


def order_rows(memtable: Memtable, flush: int, compacted: int) -> Iterator[Row]:
    """Yield the LMDB rows of an index that lists a memtable's changed keys by revision.

    Watches use this index to read flushed changes in order.
    """
    changes, after = memtable.changes, compacted
    start = bisect_right(changes, compacted, key=itemgetter(0))
    while start < len(changes):
        through, _, _ = changes[min(start + ORDER_CHANGES, len(changes)) - 1]
        end = bisect_right(changes, through, key=itemgetter(0))
        through = flush if end == len(changes) else through
        changed = ChangedKeys(after, through, [change[:2] for change in changes[start:end]])
        yield _row(_row_key(ORDER, flush, through), encode_changed_keys(changed))
        start, after = end, through


def obsolete_rows(rows: Rows, compacted: int, count: int) -> list[bytes]:
    """Return the keys of up to `count` history rows that compaction has made unnecessary."""
    obsolete = (rows.keys(kind, _row_key(kind, compacted + 1)) for kind in (ORDER, HISTORY))
    return list(islice(chain.from_iterable(obsolete), count))


def flushes_after(rows: Rows, revision: int) -> Iterator[int]:
    """Yield the ID of each memtable flush that wrote changes newer than `revision`.

    A flush's ID is the last revision that the flush wrote.
    """
    while key := next(rows.keys(_row_key(HISTORY, revision + 1), HISTORY_END), None):
        revision = _flush_revision(key)
        yield revision


def read_histories(
    rows: Rows, flush: int, start: bytes, end: bytes | None, *, reverse: bool = False
) -> Iterator[KeyHistory]:
    """Yield the changes that one memtable flush recorded for each key in `[start, end)`."""
    prefix = _row_key(HISTORY, flush)
    # The preceding row starts with a smaller key, but may extend into the range.
    low = next(rows.keys(prefix, prefix + start + b"\0", reverse=True), prefix + start)
    high = _row_key(HISTORY, flush + 1) if end is None else prefix + end
    for key, raw in rows.between(low, high, reverse=reverse):
        check(key, raw)
        histories = decode_histories(raw[CRC_BYTES:], start, end)
        yield from reversed(histories) if reverse else histories


def read_history(rows: Rows, flush: int, key: bytes) -> KeyHistory | None:
    """Return the changes that one memtable flush recorded for a key, or None if there are none."""
    return next(read_histories(rows, flush, key, key + b"\0"), None)


def order_after(rows: Rows, flush: int, revision: int) -> ChangedKeys | None:
    """Return the next batch of keys that changed after `revision`, in revision order.

    Only the changes written by the memtable flush with ID `flush` are searched. Returns None if
    there are no more, or if the next batch is missing.
    """
    for key, raw in rows.between(_row_key(ORDER, flush, revision + 1), _row_key(ORDER, flush + 1)):
        check(key, raw)
        changed = decode_changed_keys(raw[CRC_BYTES:])
        return changed if changed.after <= revision else None
    return None


def history_bytes(history: KeyHistory) -> int:
    """Return the total size of the values in one key's recorded changes."""
    size = len(history.before or b"")
    for _, mutation in history.changes:
        size += len(mutation_bytes(mutation))
    return size


def _history_rows(histories: list[KeyHistory], revision: int) -> Iterator[Row]:
    """Pack the histories of many user keys into a few LMDB key-value pairs."""
    # Each LMDB key consists of the flush's revision and the first user key in the block.
    prefix = _row_key(HISTORY, revision)
    block: list[KeyHistory] = []
    size = 0
    for history in histories:
        if block and (len(block) == BLOCK_KEYS or size >= BLOCK_BYTES):
            yield _row(prefix + block[0].key, encode_histories(block))
            block, size = [], 0
        block.append(history)
        size += history_bytes(history)
    if block:
        yield _row(prefix + block[0].key, encode_histories(block))


def _row(key: bytes, raw: bytes) -> Row:
    return key, crc32(raw, crc32(key)).to_bytes(CRC_BYTES, "big") + raw


def _row_key(kind: bytes, *revisions: int) -> bytes:
    """Build an LMDB key from the prefix `kind` and big-endian revision numbers."""
    return kind + b"".join([revision.to_bytes(REVISION_BYTES, "big") for revision in revisions])


def _flush_revision(key: bytes) -> int:
    return int.from_bytes(key[1 : 1 + REVISION_BYTES], "big")
