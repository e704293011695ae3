"""Streams a snapshot to a follower in chunks, and stages and installs it there (Raft §7).

The uncompressed stream is a sequence of records: space, key length, value length, key, value. The
first record has an empty key and holds the snapshot's log position. The stream is cut into blocks,
and each block is compressed and sent as one chunk:

    sequence number, done flag, CRC-32 of the other three fields, zstd frame

The last block holds the record count and a digest of the uncompressed stream. The same state always
yields the same stream, so a lost chunk can be read again.
"""

import sys
from collections.abc import Container, Iterator
from compression import zstd
from hashlib import blake2b
from itertools import groupby, islice
from operator import itemgetter
from struct import Struct
from typing import NamedTuple
from zlib import crc32

import lmdb

from ..messages.compression import InvalidSize, decompress
from ..messages.history import CorruptRecord
from ..messages.peer import Snapshot
from .errors import OutOfSpace
from .lmdb_env import free_bytes
from .mvcc.tables import Tables
from .saved import (
    META_BYTES_MAX,
    Slot,
    StateHeader,
    decode_position,
    encode_position,
    read_header,
    write_header,
)
from .state import LAYOUT, StateStore, databases_of

BLOCK_BYTES = 1024 * 1024
"""The uncompressed size of a snapshot chunk.

Even an incompressible chunk stays far below `ENTRY_BYTES_MAX`.
"""

BOUNDARIES_MAX = 4_096
"""The most chunk offsets that a snapshot reader remembers, so that it can resend lost chunks.

The reader keeps the offsets of the first chunk and of the most recent chunks.
"""

FORWARD_BYTES_MAX = 256 * 1024 * 1024
"""How much a new reader reads and discards to resume a transfer. All flushes wait for that."""

RESERVES_LEFT = 4
"""A large incoming snapshot leaves this multiple of its state's reserve free, for other regions."""

BLOCK_BYTES_MAX = 4 * 1024 * 1024
"""The size limit for a decompressed snapshot chunk. A larger chunk is rejected as corrupt."""

COMPRESSION_LEVEL = 1
"""The zstd level for snapshot chunks. It is low because CPU is usually the bottleneck."""

_CHUNK = Struct(">IBI")
_PREFIX = Struct(">IB")
_RECORD = Struct(">BHI")
_TRAILER = Struct(">Q32s")
_KEY_BYTES_MAX = 511
_ROW_OVERHEAD_BYTES = 20  # a record header and a typical stored key
_ROWS_MAX = 1_000  # per call into LMDB, so that no call blocks other threads for long


class SnapshotCorrupt(Exception):
    """The received stream is invalid. None of it is ever installed."""


class UnknownOffset(Exception):
    """No snapshot chunk can be read at the requested offset, so the transfer must restart."""


class _Row(NamedTuple):
    """A key and value, and the keyspace they belong to."""

    space: int
    key: bytes
    value: bytes


class _Boundary(NamedTuple):
    """The position in the stored data at which one chunk of a snapshot starts."""

    sequence: int
    space: int
    key: bytes
    skip: int
    records: int  # the number of earlier records


class SnapshotReader:
    """Reads the state as it was on disk when the reader was opened. Not thread-safe.

    While a reader is open, LMDB cannot reuse the pages that writers free, so close it as soon as no
    follower needs it.
    """

    def __init__(self, state: StateStore, block_bytes: int = BLOCK_BYTES) -> None:
        assert 0 < block_bytes <= BLOCK_BYTES_MAX
        self._block_bytes = block_bytes
        self._disk = state.disk
        self._file_bytes = state.disk.usage().file_bytes
        self._txn = state.disk.begin_read()
        saved = read_header(self._txn)
        self.snapshot = saved.snapshot
        self.is_finished = False
        self._position = encode_position(saved.snapshot, saved.meta)
        self._databases = state.slots[saved.slot]
        self._records = 1 + sum(
            self._txn.stat(each)["entries"] for each in self._databases.values()
        )
        databases = map(databases_of(self._txn, self._databases), self._databases)
        value_bytes = sum(Tables(database, LAYOUT).value_bytes() for database in databases)
        self._raw_bytes = len(self._position) + value_bytes + _ROW_OVERHEAD_BYTES * self._records
        self._compression_ratio = 0.0
        self._verifier = state.new_verifier()
        self._boundaries = {0: _Boundary(0, 0, b"", 0, 0)}
        self._digest = blake2b(digest_size=32)
        self._digested = 0  # the number of chunks hashed; rereading one does not hash it again

    def chunk(self, offset: int) -> tuple[bytes, bool]:
        """Return the chunk that starts at byte `offset` of the stream, and whether it is the last.

        Raises:
            UnknownOffset: `offset` is not the start of a chunk.
            CorruptRecord: The state is damaged. This is raised at the last chunk at the latest,
                so a follower never installs a damaged state.
        """
        boundary = self._boundaries.get(offset) or self._forward_to(offset)
        block, next_boundary = self._block(boundary)
        done = not block
        # The stream has more bytes than the verifier counts, so the verifier finishes first.
        size = sys.maxsize if done else len(block)
        self._verifier.step(databases_of(self._txn, self._databases), size)
        if done:
            assert boundary.sequence == self._digested
            if boundary.records + 1 != self._records:
                raise CorruptRecord("LMDB's row count differs from the number of readable rows")
            block = _TRAILER.pack(self._records, self._digest.digest())
            self.is_finished = True
        elif boundary.sequence == self._digested:
            self._digest.update(block)
            self._digested += 1
        data = _encode_chunk(boundary.sequence, done, zstd.compress(block, COMPRESSION_LEVEL))
        if not done:
            self._compression_ratio = len(data) / len(block)
            self._remember(offset + len(data), next_boundary)
        self._disk.unmap_pages_if_due()
        return data, done

    def expected_bytes(self, offset: int) -> int:
        """Estimate the snapshot's total size in bytes, or return 0 if no estimate is possible yet.

        The estimate assumes that the data after `offset` compresses as well as the last chunk read.
        """
        raw_bytes_read = self._boundaries[offset].sequence * self._block_bytes
        return offset + int(max(0, self._raw_bytes - raw_bytes_read) * self._compression_ratio)

    def is_filling_disk(self) -> bool:
        """Return whether two more flushes like the last would fill the disk. Call it after each."""
        file_bytes = self._disk.usage().file_bytes
        growth = file_bytes - self._file_bytes
        self._file_bytes = file_bytes
        return growth > 0 and free_bytes(self._disk.path) < 2 * (growth + self._disk.reserve_bytes)

    def close(self) -> None:
        """End the read transaction, so that LMDB can reuse its pages."""
        self._txn.abort()

    def _forward_to(self, offset: int) -> _Boundary:
        """Find the chunk that starts at `offset`, by reading and discarding the chunks before it.

        This lets a follower resume an interrupted transfer from a newly opened reader.
        """
        # Restarting from offset 0 is no alternative: the follower would ask for `offset` again.
        position = max(self._boundaries)
        blocks_left = FORWARD_BYTES_MAX // self._block_bytes
        while position < offset and blocks_left:
            blocks_left -= 1
            data, done = self.chunk(position)
            if done:
                break
            position += len(data)
        if offset not in self._boundaries:
            raise UnknownOffset(f"no chunk starts at offset {offset}")
        return self._boundaries[offset]

    def _block(self, boundary: _Boundary) -> tuple[bytes, _Boundary]:
        """Read the data for one snapshot chunk, before compression.

        `boundary` is the database row, and the offset within that row, at which the chunk starts.

        Return the data and the start of the next chunk. The data is empty at the end of the
        snapshot.
        """
        parts: list[bytes] = []
        space, key, record = 0, b"", b""
        size = -boundary.skip
        for space, key, value in self._rows(boundary.space, boundary.key):
            record = _RECORD.pack(space, len(key), len(value)) + key + value
            parts.append(record)
            size += len(record)
            if size >= self._block_bytes:
                break
        consumed = len(record) - max(0, size - self._block_bytes)
        block = b"".join(parts)[boundary.skip :][: self._block_bytes]
        records = boundary.records + len(parts) - 1
        return block, _Boundary(boundary.sequence + 1, space, key, consumed, records)

    def _rows(self, space: int, start: bytes) -> Iterator[_Row]:
        if not start:
            yield _Row(0, b"", self._position)
        for database in [number for number in self._databases if number >= space]:
            cursor = self._txn.cursor(self._databases[database])
            if cursor.set_range(start) if start else cursor.first():
                for key, value in cursor.iternext():
                    yield _Row(database, key, value)
            start = b""

    def _remember(self, offset: int, boundary: _Boundary) -> None:
        self._boundaries[offset] = boundary
        if len(self._boundaries) > BOUNDARIES_MAX:
            oldest = next(start for start in self._boundaries if start)
            del self._boundaries[oldest]


class SnapshotWriter:
    """Receives a snapshot from the leader chunk by chunk, and then installs the snapshot.

    The chunks go into a spare set of LMDB databases, and installing makes that set the active one.
    Chunks left over from a crash are deleted when the next transfer starts. Not thread-safe.
    """

    def __init__(self, state: StateStore, snapshot: Snapshot) -> None:
        self.snapshot = snapshot
        self.is_complete = False
        self._disk = state.disk
        self._state = state  # its database handles change when it is defragmented
        self._slot = 0
        self._reset()

    def stage(self, offset: int, data: bytes, done: bool) -> None:  # noqa: FBT001 as in Figure 13
        """Store the next chunk. Offset 0 restarts the transfer.

        Raises:
            SnapshotCorrupt: The chunk is invalid or out of order. The transfer must restart.
            OutOfSpace: The disk is full, and nothing was written.
        """
        if offset == 0:
            self._reset()
            self._drop_staged()
        if self.is_complete or offset != self._offset:
            raise SnapshotCorrupt(f"expected a chunk at offset {self._offset}, got {offset}")
        block = _decode_chunk(data, self._sequence, done)
        if done:
            self._verify(block)
        else:
            self._stage_block(block)
        self._offset += len(data)
        self._sequence += 1
        self.is_complete = done

    def install(self) -> None:
        """Durably switch to the received snapshot, unless the current state is at least as recent.

        Read transactions that are already open keep seeing the old state.
        """
        assert self.is_complete
        with self._disk.transaction() as txn:
            saved = read_header(txn)
            if saved.snapshot.last_included_index < self.snapshot.last_included_index:
                assert self._slot != saved.slot
                _clear(txn, self._state.slots[saved.slot])
                installed = StateHeader(
                    self._slot, installed=True, snapshot=self.snapshot, meta=self._meta
                )
                write_header(txn, installed)
        self.is_complete = False

    def _reset(self) -> None:
        self.is_complete = False
        self._offset = 0
        self._sequence = 0
        self._rest = b""  # the start of a record that continues in the next block
        self._records = 0
        self._meta = b""
        self._digest = blake2b(digest_size=32)

    def _drop_staged(self) -> None:
        with self._disk.transaction() as txn:
            self._slot = 1 - read_header(txn).slot
            _clear(txn, self._state.slots[self._slot])

    def _stage_block(self, block: bytes) -> None:
        """Write the records of one received snapshot chunk to disk.

        If the write fails, the transfer's position is unchanged, so the chunk can be retried.
        """
        rows, rest = _split(self._rest + block, self._state.slots[0])
        meta = self._meta
        if rows and not self._records:
            meta = self._check_position(rows[0])
        keys = rows if self._records else rows[1:]
        if any(not 0 < len(key) <= _KEY_BYTES_MAX for _, key, _ in keys):
            raise SnapshotCorrupt("a key is empty or too long")
        self._check_space()
        with self._disk.transaction() as txn:
            for space, group in groupby(keys, itemgetter(0)):
                self._put(txn.cursor(self._state.slots[self._slot][space]), group)
        self._meta, self._rest = meta, rest
        self._records += len(rows)
        self._digest.update(block)

    def _check_space(self) -> None:
        disk = self._disk
        disk.check_space()
        # A small snapshot needs no such margin, so that a node with a full disk can catch up.
        margin_bytes = min(self._sequence * BLOCK_BYTES, RESERVES_LEFT * disk.reserve_bytes)
        if not disk.has_space(margin_bytes):
            raise OutOfSpace(f"{disk.path}: less than {margin_bytes} bytes are free")

    def _put(self, cursor: lmdb.Cursor[bytes], rows: Iterator[_Row]) -> None:
        while chunk := [(key, value) for _, key, value in islice(rows, _ROWS_MAX)]:
            consumed, added = cursor.putmulti(chunk, append=True)
            if not consumed == added == len(chunk):
                raise SnapshotCorrupt("the keys are not in ascending order")

    def _check_position(self, first: _Row) -> bytes:
        """Check that a snapshot's first record has the log position that the leader announced.

        Return the state machine metadata that the record contains.
        """
        _, key, raw = first
        try:
            snapshot, meta = decode_position(raw)
        except ValueError as error:
            raise SnapshotCorrupt(str(error)) from error
        if key or snapshot != self.snapshot:
            raise SnapshotCorrupt("the snapshot's log position is not the one the leader announced")
        return meta

    def _verify(self, trailer: bytes) -> None:
        if self._rest or not self._records:
            raise SnapshotCorrupt("the snapshot stream ends inside a record")
        if trailer != _TRAILER.pack(self._records, self._digest.digest()):
            raise SnapshotCorrupt("the snapshot stream does not match its digest")


def _encode_chunk(sequence: int, done: bool, frame: bytes) -> bytes:  # noqa: FBT001 a field
    crc = crc32(frame, crc32(_PREFIX.pack(sequence, done)))
    return _CHUNK.pack(sequence, done, crc) + frame


def _decode_chunk(data: bytes, sequence: int, done: bool) -> bytes:  # noqa: FBT001 a field
    """Verify a chunk's sequence number and checksum, and return its decompressed block."""
    frame = data[_CHUNK.size :]
    if data != _encode_chunk(sequence, done, frame):
        raise SnapshotCorrupt(f"chunk {sequence} is out of order or does not match its checksum")
    try:
        return decompress(frame, BLOCK_BYTES_MAX)
    except zstd.ZstdError as error:
        raise SnapshotCorrupt(f"chunk {sequence} cannot be decompressed") from error
    except InvalidSize as error:
        raise SnapshotCorrupt(f"chunk {sequence} is empty or too large") from error


def _clear(txn: lmdb.Transaction[bytes], slot: Slot) -> None:
    for database in slot.values():
        txn.drop(database, delete=False)


def _split(raw: bytes, databases: Container[int]) -> tuple[list[_Row], bytes]:
    """Parse the complete records in `raw`. Return them and any trailing partial record's bytes."""
    rows = []
    position = 0
    while position + _RECORD.size <= len(raw):
        space, key_length, value_length = _RECORD.unpack_from(raw, position)
        if value_length > META_BYTES_MAX:
            raise SnapshotCorrupt("a value is too long")
        if space not in databases:
            raise SnapshotCorrupt("a key in the snapshot has an invalid keyspace number")
        middle = position + _RECORD.size + key_length
        end = middle + value_length
        if end > len(raw):
            break
        rows.append(_Row(space, raw[position + _RECORD.size : middle], raw[middle:end]))
        position = end
    return rows, raw[position:]
