"""A state on its way to a server that is behind the log: read in chunks, staged, installed (§7).

The raw stream consists of records: Space.place, key length, value length, key, value. The first
record has an empty key, and holds the state's position in the log. The stream is cut into blocks,
and each chunk is one block, compressed:

    sequence, whether it is the last, crc32 of both and of the frame, zstd frame

The last chunk's block holds the number of records, and the digest of all raw bytes. A stream is
the same whenever it is read from the same state, so a chunk that was lost can be read again.
"""

from collections.abc import Iterator
from hashlib import blake2b
from itertools import groupby, islice
from operator import itemgetter
from struct import Struct
from typing import NamedTuple
from zlib import crc32

import lmdb
import zstandard

from ..messages.meta import SPACES_MAX
from ..messages.peer import Snapshot
from .mvcc.rows import check
from .saved import (
    META_BYTES_MAX,
    Slot,
    StateRecord,
    decode_place,
    encode_place,
    read_saved,
    write_saved,
)
from .state import StateStore

BLOCK_BYTES = 1024 * 1024
"""Raw bytes of a chunk; even incompressible, a chunk stays far below ENTRY_BYTES_MAX."""

BOUNDARIES_MAX = 4_096
"""A reader remembers where this many chunks begin: the first chunk, and the latest ones."""

BLOCK_BYTES_MAX = 4 * 1024 * 1024
"""A chunk that would unpack to more is refused before it is unpacked."""

COMPRESSION_LEVEL = 1
"""The fastest: the network is seldom slower than 100 MB/s, and reading is not faster."""

_CHUNK = Struct(">IBI")
_MARK = Struct(">IB")
_RECORD = Struct(">BHI")
_TRAILER = Struct(">Q32s")
_KEY_BYTES_MAX = 511
_ROWS_MAX = 1_000  # of one call into LMDB, so that none holds up the other threads for long


class SnapshotCorrupt(Exception):
    """What arrived is not the stream that was sent; nothing of it is ever installed (D10)."""


class UnknownOffset(Exception):
    """No chunk that this reader remembers begins there: the stream must start over."""


class _Row(NamedTuple):
    """A key and its value, and the Space.place of their space."""

    space: int
    key: bytes
    value: bytes


class _Boundary(NamedTuple):
    """Where a chunk begins: its number, its first record, and the bytes of that to skip."""

    sequence: int
    space: int
    key: bytes
    skip: int
    records: int  # before that one


class SnapshotReader:
    """The state on disk as it was when this was opened, as a stream; one thread at a time.

    While the reader is open, LMDB cannot reuse the pages that writers free (O2). So its owner
    closes it as soon as no follower needs it.
    """

    def __init__(self, state: StateStore, block_bytes: int = BLOCK_BYTES) -> None:
        assert 0 < block_bytes <= BLOCK_BYTES_MAX
        self._block_bytes = block_bytes
        self._txn = state.disk.environment.begin()
        saved = read_saved(self._txn)
        self.snapshot = saved.snapshot
        self._place = encode_place(saved.snapshot, saved.revision, saved.meta)
        self._databases = state.slots[saved.slot]
        self._records = 1 + sum(self._txn.stat(one)["entries"] for one in self._databases)
        self._boundaries = {0: _Boundary(0, 0, b"", 0, 0)}
        self._compressor = zstandard.ZstdCompressor(level=COMPRESSION_LEVEL)
        self._digest = blake2b(digest_size=32)
        self._digested = 0  # chunks; one that is read again is in the digest already

    @property
    def index(self) -> int:
        """The applied index of this state."""
        return self.snapshot.last_included_index

    def chunk(self, offset: int) -> tuple[bytes, bool]:
        """The chunk that begins at this byte of the stream, and whether it is the last."""
        boundary = self._boundaries.get(offset) or self._forward_to(offset)
        block, behind = self._block(boundary)
        done = not block
        if done:
            assert boundary.sequence == self._digested
            block = _TRAILER.pack(self._records, self._digest.digest())
        elif boundary.sequence == self._digested:
            self._digest.update(block)
            self._digested += 1
        data = _encode_chunk(boundary.sequence, done, self._compressor.compress(block))
        if not done:
            self._remember(offset + len(data), behind)
        return data, done

    def expected_bytes(self, offset: int) -> int:
        """Estimate the stream's length from the records before this offset; 0: unknown."""
        passed = self._boundaries[offset].records
        return offset * self._records // passed if passed else 0

    def close(self) -> None:
        """End the read transaction, so that LMDB can reuse its pages."""
        self._txn.abort()

    def _forward_to(self, offset: int) -> _Boundary:
        """Read on to the offset of a follower that an earlier reader of the same state served.

        Starting over instead would never end: the follower would name its offset again.
        """
        place = max(self._boundaries)
        while place < offset:
            data, done = self.chunk(place)
            if done:
                break
            place += len(data)
        if offset not in self._boundaries:
            raise UnknownOffset(f"no chunk begins at {offset}")
        return self._boundaries[offset]

    def _block(self, boundary: _Boundary) -> tuple[bytes, _Boundary]:
        """The next raw bytes, empty at the end, and where they end."""
        parts: list[bytes] = []
        space, key, record = 0, b"", b""
        size = -boundary.skip
        for space, key, value in self._rows(boundary.space, boundary.key):
            record = _RECORD.pack(space, len(key), len(value)) + key + value
            parts.append(record)
            size += len(record)
            if size >= self._block_bytes:
                break
        past = len(record) - max(0, size - self._block_bytes)
        block = b"".join(parts)[boundary.skip :][: self._block_bytes]
        records = boundary.records + len(parts) - 1
        return block, _Boundary(boundary.sequence + 1, space, key, past, records)

    def _rows(self, space: int, first: bytes) -> Iterator[_Row]:
        if not first:
            yield _Row(0, b"", self._place)
        for place in range(space, len(self._databases)):
            cursor = self._txn.cursor(self._databases[place])
            if cursor.set_range(first) if first else cursor.first():
                for key, value in cursor.iternext():
                    check(key, value)  # else the damage would spread to the followers
                    yield _Row(place, key, value)
            first = b""

    def _remember(self, offset: int, boundary: _Boundary) -> None:
        self._boundaries[offset] = boundary
        if len(self._boundaries) > BOUNDARIES_MAX:
            oldest = next(known for known in self._boundaries if known)
            del self._boundaries[oldest]


class SnapshotWriter:
    """Stages a stream in the inactive slot, chunk by chunk, and then installs it.

    One thread at a time. After a crash, the next stream deletes the chunks that were staged.
    """

    def __init__(self, state: StateStore, snapshot: Snapshot) -> None:
        self.snapshot = snapshot
        self.is_complete = False
        self._disk = state.disk
        self._slots = state.slots
        self._slot = 0
        self._start_over()

    def stage(self, offset: int, data: bytes, done: bool) -> None:  # noqa: FBT001 as in Figure 13
        """Take the next chunk; offset 0 starts over.

        SnapshotCorrupt: only a stream from offset 0 can help. OutOfSpace: nothing was written.
        """
        if offset == 0:
            self._start_over()
            self._drop_staged()
        if self.is_complete or offset != self._offset:
            raise SnapshotCorrupt(f"a chunk at {offset}, where {self._offset} was expected")
        block = _decode_chunk(data, self._sequence, done)
        if done:
            self._verify(block)
        else:
            self._take(block)
        self._offset += len(data)
        self._sequence += 1
        self.is_complete = done

    def install(self) -> None:
        """Make the staged state the active one, durably, if it is newer than that.

        Older read transactions see the older state until they end.
        """
        assert self.is_complete
        with self._disk.transaction() as txn:
            saved = read_saved(txn)
            if saved.snapshot.last_included_index < self.snapshot.last_included_index:
                assert self._slot != saved.slot
                _empty(txn, self._slots[saved.slot])
                revision, meta = self._place
                installed = StateRecord(
                    self._slot, installed=True, snapshot=self.snapshot, revision=revision, meta=meta
                )
                write_saved(txn, installed)
        self.is_complete = False

    def discard(self) -> None:
        """Give back the space of a stream that nobody will finish."""
        self._start_over()
        self._drop_staged()

    def _start_over(self) -> None:
        self.is_complete = False
        self._offset = 0
        self._sequence = 0
        self._rest = b""  # the beginning of a record that goes on in the next block
        self._records = 0
        self._place = (0, b"")  # the revision of its keys, and the state machine's own bytes
        self._digest = blake2b(digest_size=32)

    def _drop_staged(self) -> None:
        with self._disk.transaction() as txn:
            self._slot = 1 - read_saved(txn).slot
            _empty(txn, self._slots[self._slot])

    def _take(self, block: bytes) -> None:
        """Write the block's records to the inactive slot; advance only if that succeeds."""
        rows, rest = _split(self._rest + block)
        place = self._place
        if rows and not self._records:
            place = self._check_place(rows[0])
        keys = rows if self._records else rows[1:]
        if any(not 0 < len(key) <= _KEY_BYTES_MAX for _, key, _ in keys):
            raise SnapshotCorrupt("a key is empty or too long")
        self._disk.check_space()
        with self._disk.transaction() as txn:
            for space, group in groupby(keys, itemgetter(0)):
                self._put(txn.cursor(self._slots[self._slot][space]), group)
        self._place, self._rest = place, rest
        self._records += len(rows)
        self._digest.update(block)

    def _put(self, cursor: "lmdb.Cursor[bytes]", rows: Iterator[_Row]) -> None:
        """Add rows of one space to its end."""
        while chunk := [(key, value) for _, key, value in islice(rows, _ROWS_MAX)]:
            consumed, added = cursor.putmulti(chunk, append=True)
            if not consumed == added == len(chunk):
                raise SnapshotCorrupt("its keys do not ascend")

    def _check_place(self, first: _Row) -> tuple[int, bytes]:
        """Revision and meta in the first record, which must be of the announced snapshot."""
        _, key, raw = first
        try:
            snapshot, revision, meta = decode_place(raw)
        except ValueError as error:
            raise SnapshotCorrupt(str(error)) from error
        if key or snapshot != self.snapshot:
            raise SnapshotCorrupt("it is another snapshot than was announced")
        return revision, meta

    def _verify(self, trailer: bytes) -> None:
        if self._rest or not self._records:
            raise SnapshotCorrupt("it ends inside a record")
        if trailer != _TRAILER.pack(self._records, self._digest.digest()):
            raise SnapshotCorrupt("its digest is another")


def _encode_chunk(sequence: int, done: bool, frame: bytes) -> bytes:  # noqa: FBT001 a field
    crc = crc32(frame, crc32(_MARK.pack(sequence, done)))
    return _CHUNK.pack(sequence, done, crc) + frame


def _decode_chunk(data: bytes, sequence: int, done: bool) -> bytes:  # noqa: FBT001 a field
    """The block in this chunk; SnapshotCorrupt unless it is the expected one, bit by bit."""
    frame = data[_CHUNK.size :]
    if data != _encode_chunk(sequence, done, frame):
        raise SnapshotCorrupt(f"chunk {sequence} is another one, or does not match its checksum")
    try:
        if 0 < zstandard.frame_content_size(frame) <= BLOCK_BYTES_MAX:
            return zstandard.ZstdDecompressor().decompress(frame)
    except zstandard.ZstdError as error:
        raise SnapshotCorrupt(f"chunk {sequence} cannot be unpacked") from error
    raise SnapshotCorrupt(f"chunk {sequence} is empty or too large")


def _empty(txn: "lmdb.Transaction[bytes]", slot: Slot) -> None:
    """Delete all keys of all spaces in this slot."""
    for database in slot:
        txn.drop(database, delete=False)


def _split(raw: bytes) -> tuple[list[_Row], bytes]:
    """The whole records in these bytes, and what is left of the last one."""
    rows = []
    place = 0
    while place + _RECORD.size <= len(raw):
        space, key_length, value_length = _RECORD.unpack_from(raw, place)
        if value_length > META_BYTES_MAX:
            raise SnapshotCorrupt("a value is too long")
        if space >= SPACES_MAX:
            raise SnapshotCorrupt("a key of a space that cannot be")
        middle = place + _RECORD.size + key_length
        end = middle + value_length
        if end > len(raw):
            break
        rows.append(_Row(space, raw[place + _RECORD.size : middle], raw[middle:end]))
        place = end
    return rows, raw[place:]
