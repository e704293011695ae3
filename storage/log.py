"""The Raft log on disk: the hard state and entries of all regions in one LMDB environment.

Each log has an ID, which this module calls its region: 0 for the system region, and otherwise the
ID of the replica. If a region moves away from a node and back, its new replica therefore gets a new
log.

An entry's key is its region and index, each as 8 big-endian bytes. Its value is the term, kind and
payload, followed by a CRC-32 of key and value, which detects both flipped bits and misplaced pages.
The hard state and the compaction base are in the root database, which every commit rewrites anyway.
So are the redo area and the number of the last write (storage/redo.py).
"""

import struct
from collections.abc import Container, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from itertools import groupby
from struct import Struct
from typing import NamedTuple
from zlib import crc32

import lmdb
from msgspec import msgpack

from ..messages.codec import CodecError, decode_membership, encode_membership
from ..messages.peer import (
    COMMAND,
    MEMBERSHIP,
    NOBODY,
    NOOP,
    Entry,
    HardState,
    Membership,
    Snapshot,
)
from . import redo
from .errors import LOG, Damaged, OutOfSpace
from .lmdb_env import IDENTITY_KEY, RESERVE_BYTES, Disk, is_unused
from .lmdb_file import keys_of_database

CHUNK_ENTRIES_MAX = 1_000
"""The maximum number of log entries per LMDB call, to avoid blocking other threads for long."""

DELETIONS_MAX = 20_000
"""The most compacted entries that one write deletes. Later writes delete the rest."""

DELETIONS_MIN = 32
"""The base number of compacted entries that each log write may delete from disk.

The limit grows by two for each entry that the write appends, up to `DELETIONS_MAX`.
"""

_KEY = Struct(">QQ")
_HEAD = Struct(">QB")
_HARD_STATE = Struct(">QQQ")
_BASE = Struct(">QQ")
_CRC = Struct(">I")
_ENTRIES = b"entries"
_REDO_AREA = b"redo_area"
_LAST_WRITE = b"last_write"
_WITHOUT_CHECKSUM = {IDENTITY_KEY, _REDO_AREA, *keys_of_database(_ENTRIES)}  # in the root database
_KINDS = {COMMAND, NOOP, MEMBERSHIP}
_NO_HARD_STATE = HardState(0, NOBODY, 0)
_NO_BASE = Snapshot(0, 0, Membership())


class LogWrite(NamedTuple):
    """An atomic update of one region's Raft log: new hard state, entries and compaction point.

    Redo records contain these fields, so they are part of the disk format.
    """

    region: int
    hard_state: HardState
    base: Snapshot | None
    first_index: int
    entries: Sequence[Entry]


class LoadedLog(NamedTuple):
    """A region's Raft log as stored on disk.

    `base` describes the last entry that compaction removed, and `entries` follow it.
    """

    hard_state: HardState
    base: Snapshot
    entries: tuple[Entry, ...]


EMPTY_LOG = LoadedLog(_NO_HARD_STATE, _NO_BASE, ())


class EntryRange(NamedTuple):
    """The range of a region's log indexes that are on disk, and the log's compaction point."""

    base_index: int
    first_index: int  # entries up to base_index are compacted but not yet deleted
    last_index: int


class LogStore:
    """The Raft logs of all regions on a node. Only one thread may write at a time.

    Creating a `LogStore` repeats any write that a power failure has undone.

    Every write raises `OutOfSpace` if the disk is full, in which case nothing was written, and
    `DiskFailed` if the outcome is unknown.
    """

    def __init__(self, environment: lmdb.Environment, reserve_bytes: int = RESERVE_BYTES) -> None:
        self.disk = Disk(environment, reserve_bytes)
        self._ranges: dict[int, EntryRange] = {}  # a cache, by region
        self._last_write = 0
        self._redo_area: redo.RedoArea | None = None  # without it, every write syncs twice
        self._open_entries()
        self._redo_lost_writes()
        self._open_redo_area()

    def load(self, region: int) -> LoadedLog:
        """Read a region's log. A region that was never written has an empty one.

        Raises:
            Damaged: A row of any region is missing or altered, or the log has a gap.
        """
        return self.load_all().get(region, EMPTY_LOG)

    def load_all(self) -> dict[int, LoadedLog]:
        """Read all Raft logs, and return them by log ID. Raises `Damaged` if any is corrupt."""
        logs: dict[int, LoadedLog] = {}
        try:
            with self.disk.environment.begin() as txn:
                root = dict(_checked_rows(txn, None, _WITHOUT_CHECKSUM))
                root.pop(_LAST_WRITE, None)
                all_rows = _checked_rows(txn, self._entries)
                for region, rows in groupby(all_rows, lambda row: int.from_bytes(row[0][:8])):
                    if region in logs:
                        raise Damaged(LOG, f"the entries of region {region} are out of order")
                    logs[region] = _decode_log(region, root, rows)
            for region in {int.from_bytes(key[-8:]) for key in root} - logs.keys():
                logs[region] = _decode_log(region, root, ())
        except (ValueError, struct.error, CodecError, lmdb.Error) as error:
            raise Damaged(LOG, error) from error
        return dict(sorted(logs.items()))

    def write(
        self,
        region: int,
        hard_state: HardState,
        base: Snapshot | None,
        first_index: int,
        entries: Sequence[Entry],
    ) -> None:
        """Atomically and durably update one region's log.

        Args:
            region: The region's ID.
            hard_state: The new term, vote and commit index.
            base: If given, the log is compacted up to this position.
            first_index: Existing entries from this index on are replaced by `entries`.
            entries: The entries to append.
        """
        self.write_all([LogWrite(region, hard_state, base, first_index, entries)])

    def write_all(self, writes: Sequence[LogWrite]) -> None:
        """Apply the log writes of several regions in one transaction.

        Entries with client commands are refused before the disk is completely full. The remaining
        space is kept for terms, votes, membership changes and compactions.
        """
        if any(entry.kind == COMMAND for write in writes for entry in write.entries):
            self.disk.check_space()
        self._commit(writes)

    def reset(self, region: int, hard_state: HardState, snapshot: Snapshot) -> None:
        """Discard a region's log, so that it continues after the newly installed `snapshot`.

        If `snapshot` is empty (index 0 and no members), the region's stored term and vote are
        deleted too, so nothing of the log remains.
        """
        # Raft paper, Figure 13, step 7.
        self._ranges.pop(region, None)
        with self._numbered_transaction() as txn:
            cursor = txn.cursor(self._entries)
            if _is_only_region(cursor, region):
                txn.drop(self._entries, delete=False)  # faster than one by one
            else:
                _delete_from(cursor, region, 0)
            if snapshot == _NO_BASE:
                txn.delete(_root_key(b"hard_state", region))
                txn.delete(_root_key(b"base", region))
            else:
                txn.put(*_hard_state_row(region, hard_state))
                _put_base(txn, region, snapshot)

    def delete_compacted(self) -> None:
        """Free disk space by deleting the compacted log entries now.

        Normally, each later write deletes a few of those entries.
        """
        for region, (base_index, first_stored, _) in list(self._ranges.items()):
            if first_stored <= base_index:
                with self.disk.transaction() as txn:
                    _delete_until(txn.cursor(self._entries), region, base_index, DELETIONS_MAX)
                    remaining = self._find_range(txn, region)
                self._ranges[region] = remaining
                # Freed pages become reusable only after one more commit.
                with self.disk.transaction() as txn:
                    _rewrite_hard_state(txn, region)

    def switch_to_copy(self) -> None:
        """Replace the log's file with the copy from `Disk.write_copy`."""
        self.disk.switch_to_copy()
        self._open_entries()
        self._open_redo_area()  # it is now in another file, at another offset

    def unused_bytes(self) -> int:
        """Return how many bytes can be written before the file has to grow."""
        return self.disk.unused_bytes()

    def unmap_pages(self) -> None:
        """Unmap the pages that were read, so that they no longer count as resident memory."""
        self.disk.unmap_pages()

    def _open_entries(self) -> None:
        with self.disk.transaction() as txn:
            is_new = is_unused(txn)
            self._entries = self.disk.environment.open_db(_ENTRIES, txn, create=is_new)
            if is_new:
                txn.put(_REDO_AREA, bytes(redo.AREA_BYTES))
                txn.put(*_last_write_row(0))
            self.disk.track_databases([self._entries])
            cursor = txn.cursor(self._entries)
            self._last_region = int.from_bytes(cursor.key()[:8]) if cursor.last() else 0

    def _open_redo_area(self) -> None:
        if self.disk.has_known_layout:
            offset = self.disk.find_large_value(_REDO_AREA)
            self._redo_area = redo.RedoArea(self.disk.path / "data.mdb", offset)

    def _redo_lost_writes(self) -> None:
        try:
            with self.disk.environment.begin() as txn:
                area = txn.get(_REDO_AREA, b"")
                last_write = txn.get(_LAST_WRITE, b"")
            self._last_write = int.from_bytes(_checked_body(_LAST_WRITE, last_write))
            records = redo.records_after(area, self._last_write)
        except (ValueError, lmdb.Error) as error:
            raise Damaged(LOG, error) from error
        # These commits leave the records alone, so the power may fail again at any point.
        for record in records:
            self._commit(msgpack.decode(record.data, type=list[LogWrite]))

    def _commit(self, writes: Sequence[LogWrite]) -> None:
        redo_data = _encode_if_small(writes) if self._redo_area else None
        ranges = self._ranges.copy()
        with self._numbered_transaction(redo_data) as txn:
            for write in writes:
                ranges[write.region] = self._write(txn, write, ranges.get(write.region))
        self._ranges = ranges

    @contextmanager
    def _numbered_transaction(
        self, redo_data: bytes | None = None
    ) -> Iterator[lmdb.Transaction[bytes]]:
        """Run a durable transaction that changes a log. With `redo_data`, it syncs only once."""
        number = self._last_write + 1
        try:
            with self.disk.transaction(can_redo=redo_data is not None) as txn:
                yield txn
                txn.put(*_last_write_row(number))
                if redo_data is not None:
                    assert self._redo_area
                    self._redo_area.put(redo.Record(number, redo_data))
        except OutOfSpace:
            if self._redo_area:
                self._redo_area.erase(number)
            raise
        self._last_write = number

    def _write(
        self,
        txn: lmdb.Transaction[bytes],
        write: LogWrite,
        cached: EntryRange | None,
    ) -> EntryRange:
        """Write one region's log changes in `txn`, and return the index range now on disk.

        Args:
            txn: The open write transaction.
            write: The changes.
            cached: The index range before the write, if known.
        """
        # Keep a plain append at two LMDB calls: each call releases the GIL and must wait for it.
        region, hard_state, base, first_index, entries = write
        base_index, first_stored, last_index = cached or self._find_range(txn, region)
        txn.put(*_hard_state_row(region, hard_state))
        if base is not None:
            _put_base(txn, region, base)
            base_index = base.last_included_index
        if first_index > max(base_index, last_index) + 1:
            self.load_all()  # raises if damage has hidden the last entries
            raise AssertionError("a log with a gap")
        if first_index <= last_index:
            _delete_from(txn.cursor(self._entries), region, first_index)
        if entries:
            self._append(txn.cursor(self._entries), write)
        if first_stored <= base_index:
            deletions = min(DELETIONS_MAX, DELETIONS_MIN + 2 * len(entries))
            _delete_until(txn.cursor(self._entries), region, base_index, deletions)
            return self._find_range(txn, region)
        return EntryRange(base_index, first_stored, first_index + len(entries) - 1)

    def _find_range(self, txn: lmdb.Transaction[bytes], region: int) -> EntryRange:
        base_index = _base_index(txn, region)
        cursor = txn.cursor(self._entries)
        prefix = _KEY.pack(region, 0)
        if not cursor.set_range(prefix) or not cursor.key().startswith(prefix[:8]):
            return EntryRange(base_index, base_index + 1, base_index)
        first_index = _index_of(cursor.key())
        is_end = not cursor.set_range(_KEY.pack(region + 1, 0))
        _ = cursor.last() if is_end else cursor.prev()
        return EntryRange(base_index, first_index, _index_of(cursor.key()))

    def _append(self, cursor: lmdb.Cursor[bytes], write: LogWrite) -> None:
        region, _, _, first_index, entries = write
        is_end = region >= self._last_region  # otherwise another region's entries follow
        self._last_region = max(region, self._last_region)
        for start in range(0, len(entries), CHUNK_ENTRIES_MAX):
            chunk = entries[start : start + CHUNK_ENTRIES_MAX]
            indexed = enumerate(chunk, first_index + start)
            rows = [_encode_entry(region, index, entry) for index, entry in indexed]
            consumed, added = cursor.putmulti(rows, append=is_end)
            assert consumed == added == len(rows), "LMDB skipped an entry"


def _encode_if_small(writes: Sequence[LogWrite]) -> bytes | None:
    """Encode the writes for a redo record, or return None if they do not fit in one."""
    payload_bytes = sum([len(entry.payload) for write in writes for entry in write.entries])
    if payload_bytes > redo.DATA_BYTES_MAX:
        return None  # without copying what may be many megabytes
    data = msgpack.encode(writes)
    return data if len(data) <= redo.DATA_BYTES_MAX else None


def _last_write_row(number: int) -> tuple[bytes, bytes]:
    return _row(_LAST_WRITE, number.to_bytes(8))


def _hard_state_row(region: int, hard_state: HardState) -> tuple[bytes, bytes]:
    return _row(_root_key(b"hard_state", region), _HARD_STATE.pack(*hard_state))


def _rewrite_hard_state(txn: lmdb.Transaction[bytes], region: int) -> None:
    """Make a write that changes nothing, because LMDB does not commit an empty transaction."""
    key = _root_key(b"hard_state", region)
    value = txn.get(key, b"")
    _checked_body(key, value)
    txn.put(key, value)


def _put_base(txn: lmdb.Transaction[bytes], region: int, base: Snapshot) -> None:
    index, term, membership = base
    raw = _BASE.pack(index, term) + encode_membership(membership)
    txn.put(*_row(_root_key(b"base", region), raw))


def _base_index(txn: lmdb.Transaction[bytes], region: int) -> int:
    key = _root_key(b"base", region)
    value = txn.get(key)
    if value is None:
        return 0
    index, _ = _BASE.unpack_from(_checked_body(key, value))
    return int(index)


def _index_of(key: bytes) -> int:
    if len(key) != _KEY.size:
        raise Damaged(LOG, f"the key {key[:24]!r} is not that of an entry")
    _, index = _KEY.unpack(key)
    return int(index)


def _is_only_region(cursor: lmdb.Cursor[bytes], region: int) -> bool:
    prefix = _KEY.pack(region, 0)[:8]
    ends = [cursor.key() for move in (cursor.first, cursor.last) if move()]
    return all(key.startswith(prefix) for key in ends)


def _delete_from(cursor: lmdb.Cursor[bytes], region: int, first_index: int) -> None:
    """Delete all log entries of a region from `first_index` on.

    They are all deleted in one transaction, because an overwritten entry must never reappear.
    """
    prefix = _KEY.pack(region, 0)[:8]
    cursor.set_range(_KEY.pack(region, first_index))
    while cursor.key().startswith(prefix):
        cursor.delete()


def _delete_until(cursor: lmdb.Cursor[bytes], region: int, last_index: int, deletions: int) -> None:
    """Delete compacted log entries up to `last_index`, but no more than `deletions` of them.

    Compacted entries that stay on disk are harmless, because `load` skips them.
    """
    end = _KEY.pack(region, last_index)
    cursor.set_range(_KEY.pack(region, 0))
    while deletions and b"" < cursor.key() <= end:
        cursor.delete()
        deletions -= 1


def _encode_entry(region: int, index: int, entry: Entry) -> tuple[bytes, bytes]:
    term, kind, payload = entry
    key = _KEY.pack(region, index)
    body = _HEAD.pack(term, kind) + payload
    return key, body + _CRC.pack(crc32(body, crc32(key)))  # `_row`, without the cost of a call


def _row(key: bytes, body: bytes) -> tuple[bytes, bytes]:
    return key, body + _CRC.pack(crc32(body, crc32(key)))


def _checked_body(key: bytes, value: bytes) -> bytes:
    body = value[: -_CRC.size]
    if _CRC.pack(crc32(body, crc32(key))) != value[-_CRC.size :]:
        raise Damaged(LOG, f"the row {key[:24]!r} does not match its checksum")
    return body


def _checked_rows(
    txn: lmdb.Transaction[bytes],
    database: lmdb._Database | None,
    skipped: Container[bytes] = (),
) -> Iterator[tuple[bytes, bytes]]:
    """Yield the key and data of every row, and raise an error if any is altered or missing.

    The number of rows read is compared with LMDB's own count. Otherwise a damaged page could hide
    the last log entries unnoticed, because their loss leaves no gap.
    """
    count = 0
    for key in txn.cursor(database).iternext(values=False):
        count += 1
        value = txn.get(key, None, database)  # a search uses branch pages that iteration skips
        if value is None:
            raise ValueError(f"corrupt B-tree: a scan finds {key[:24]!r}, but a lookup does not")
        if key not in skipped:
            yield key, _checked_body(key, value)
    expected = (txn.stat() if database is None else txn.stat(database))["entries"]
    if count != expected:
        raise ValueError(f"{count} rows are readable, but {expected} were written")


def _decode_log(
    region: int, root: Mapping[bytes, bytes], rows: Iterable[tuple[bytes, bytes]]
) -> LoadedLog:
    base = _decode_base(root.get(_root_key(b"base", region)))
    hard_state = _decode_hard_state(root.get(_root_key(b"hard_state", region)))
    entries = _decode_entries(rows, region, base, hard_state.current_term)
    return LoadedLog(hard_state, base, tuple(entries))


def _decode_entries(
    rows: Iterable[tuple[bytes, bytes]], region: int, base: Snapshot, last_term: int
) -> Iterator[Entry]:
    """Yield a region's entries after `base`. Raise ValueError at a missing or invalid one."""
    index, term_min = base.last_included_index, base.last_included_term
    first = _KEY.pack(region, index + 1)
    for key, body in rows:
        if key < first:
            continue  # compacted, but not yet deleted
        index += 1
        if key != _KEY.pack(region, index):
            raise ValueError(f"entry {index} of region {region} is missing")
        term, kind = _HEAD.unpack_from(body)
        if not term_min <= term <= last_term or kind not in _KINDS:
            raise ValueError(f"entry {index} of region {region} has an impossible term or kind")
        yield Entry(term, kind, body[_HEAD.size :])
        term_min = term


def _decode_hard_state(body: bytes | None) -> HardState:
    return HardState(*_HARD_STATE.unpack(body)) if body else _NO_HARD_STATE


def _decode_base(body: bytes | None) -> Snapshot:
    if not body:
        return _NO_BASE
    index, term = _BASE.unpack_from(body)
    return Snapshot(index, term, decode_membership(body[_BASE.size :]))


def _root_key(name: bytes, region: int) -> bytes:
    return name + region.to_bytes(8, "big")
