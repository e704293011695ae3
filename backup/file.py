"""The backup file format: a header, blocks of keys, and a summary.

    "kvorum backup 3" and a newline
    frames of: kind, length, CRC-32, zstd-compressed payload

The CRC covers the kind, the length and the payload. The last frame is the summary, which starts
with a digest of all preceding bytes. A truncated file has no summary, and a file with missing or
reordered blocks does not match the digest.
"""

import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from compression import zstd
from datetime import UTC, datetime
from hashlib import blake2b
from io import BytesIO
from struct import Struct
from typing import Any, BinaryIO, NamedTuple
from zlib import crc32

import msgpack

from .. import __version__
from ..client import Item
from ..messages.backup_list import LIST_BYTES_MAX, NO_BACKUPS, BackupList, with_backup
from ..messages.client import VALUE_BYTES_LIMIT
from ..messages.codec import INTEGER_MAX
from ..messages.compression import InvalidSize, decompress

MAGIC, VERSION = b"kvorum backup ", b"3\n"

EARLIER_VERSIONS = b"1\n", b"2\n"
"""Such files have no ID and no past. Only the first `EARLIER_FIELDS` of their headers are read."""

EARLIER_FIELDS = 4

FRAME_BYTES_MAX = VALUE_BYTES_LIMIT + 1024 * 1024
"""A larger frame is rejected before it is read or decompressed."""

COMPRESSION_LEVEL = 1
"""Level 3 takes up to three times as long, and saves at most about 5%."""

PEEK_BYTES = 4096
"""Enough for a header without its list of backups, and for most summaries."""

HEADER, BLOCK, SUMMARY = 1, 2, 3

_FRAME_HEADER = Struct(">BII")
_KIND_AND_LENGTH = Struct(">BI")
_DIGEST_BYTES = 32
_ZSTD_MAGIC = re.compile(re.escape(bytes.fromhex("28b52ffd")))
_BBOLT_MAGIC = bytes.fromhex("edda0ced")  # in an etcd snapshot, where a backup's signature ends


class Entry(NamedTuple):
    """A key in a backup."""

    key: bytes
    value: bytes
    ttl_ms: int  # the time that the key had left, or the full TTL of its lease; 0 for neither
    lease: int = 0  # its ID in the cluster that was backed up

    def matches(self, item: Item[bytes]) -> bool:
        """Return whether a stored key may be the restored form of this one."""
        expires = bool(item.deadline_ms or item.lease)
        return (item.key, item.value, expires) == (self.key, self.value, self.ttl_ms > 0)


class BackupHeader(NamedTuple):
    """Which cluster was backed up and when, and from which backups it descended."""

    cluster_id: str
    cluster: str  # the cluster's name
    revision: int
    created_at: str  # ISO 8601, UTC
    id: int = 0  # random; 0 in the files of earlier versions
    past: BackupList = NO_BACKUPS  # the backups that the cluster remembered at this one's cut

    @property
    def restored_list(self) -> BackupList:
        """The backups that a cluster remembers after it has been restored from this one."""
        return with_backup(self.past, self.id, self.time_ms) if self.id else NO_BACKUPS

    @property
    def created_at_us(self) -> int | None:
        """`created_at` in Unix microseconds, or None if it is malformed."""
        try:
            return round(datetime.fromisoformat(self.created_at).timestamp() * 1e6)
        except ValueError:
            return None

    @property
    def time_ms(self) -> int:
        """`created_at` in Unix milliseconds, or 0 if it is malformed."""
        return (self.created_at_us or 0) // 1000

    @property
    def time(self) -> datetime:
        """`created_at`, or the start of 1970 if it is malformed."""
        return datetime.fromtimestamp((self.created_at_us or 0) / 1e6, UTC)


class BackupBlock(NamedTuple):
    """One unit of a backup file: a keyspace's definition, or a batch of keys from one keyspace."""

    space: bytes  # empty for the default space
    options: tuple[int, int] | None  # history and value_bytes_max, if the block defines the space
    items: tuple[Entry, ...]


class ShardingSummary(NamedTuple):
    """The options of a sharded space, and the regions that it had during the backup."""

    separator: bytes
    replicas: int
    splittable: bool
    boundaries: tuple[bytes, ...] = ()  # where each region but the first starts, in key order
    revision: int = 0  # the highest revision at which any of the regions was read
    automatic: tuple[bytes, ...] = ()  # the boundaries that no operator chose


class SpaceSummary(NamedTuple):
    """The size limits of one keyspace in a backup, its key count and its uncompressed size."""

    name: bytes
    history: int
    value_bytes_max: int
    keys: int = 0
    size: int = 0
    sharding: ShardingSummary | None = None


DEFAULT_SPACE = SpaceSummary(b"", INTEGER_MAX, VALUE_BYTES_LIMIT)


class BackupSummary(NamedTuple):
    """What a backup contains."""

    spaces: tuple[SpaceSummary, ...]  # starting with the default space
    leased: int  # keys that are attached to a lease
    expiring: int  # keys that have a TTL or a lease
    without: tuple[bytes, ...] = ()  # the cluster's spaces that were left out

    @property
    def keys(self) -> int:
        """The total number of keys in the backup."""
        return sum(space.keys for space in self.spaces)

    def has_space(self, name: bytes) -> bool:
        return any(space.name == name for space in self.spaces)


class BackupError(Exception):
    """A backup could not be created, read or restored."""


class LocationError(OSError):
    """A bucket cannot be used, as in an outage. This says nothing about the backups in it."""


class _Frame(NamedTuple):
    kind: int
    crc: int
    payload: bytes  # compressed


class _BlockLocation(NamedTuple):
    offset: int
    space: bytes
    first_key: bytes  # empty if the block has no keys
    last_key: bytes


class BackupWriter:
    """Writes a backup sequentially, so the output can be a pipe."""

    def __init__(self, output: BinaryIO, header: BackupHeader) -> None:
        self._output = output
        self._digest = blake2b(digest_size=_DIGEST_BYTES)
        self._spaces = {DEFAULT_SPACE.name: DEFAULT_SPACE}
        self._leased = self._expiring = 0
        self._write(MAGIC + VERSION)
        self._write_frame(HEADER, msgpack.packb(header))

    def add(self, block: BackupBlock) -> None:
        """Append a block to the file. A keyspace's definition must be added before its keys."""
        name, options, items = block
        if options:
            self._spaces[name] = SpaceSummary(name, *options)
        if items:
            keys, values, ttls_ms, leases = zip(*items, strict=True)
            space = self._spaces[name]
            size = space.size + sum(map(len, keys + values))
            self._spaces[name] = space._replace(keys=space.keys + len(items), size=size)
            self._leased += len(items) - leases.count(0)
            self._expiring += len(items) - ttls_ms.count(0)
        self._write_frame(BLOCK, msgpack.packb(block))

    def finish(
        self, sharded: Mapping[bytes, ShardingSummary] | None = None, without: Iterable[bytes] = ()
    ) -> BackupSummary:
        """Write the summary that ends the backup file, and return that summary.

        `sharded` describes the sharded spaces by name, and `without` names the excluded spaces.
        """
        for name, sharding in (sharded or {}).items():
            self._spaces[name] = self._spaces[name]._replace(sharding=sharding)
        spaces = tuple(self._spaces.values())
        summary = BackupSummary(spaces, self._leased, self._expiring, tuple(sorted(without)))
        self._write_frame(SUMMARY, self._digest.digest() + msgpack.packb(summary))
        return summary

    def _write_frame(self, kind: int, content: bytes) -> None:
        assert len(content) <= FRAME_BYTES_MAX
        payload = zstd.compress(content, COMPRESSION_LEVEL)
        self._write(_FRAME_HEADER.pack(kind, len(payload), _crc(kind, payload)) + payload)

    def _write(self, data: bytes) -> None:
        self._digest.update(data)
        self._output.write(data)


class BackupReader:
    """Reads a backup from a seekable file, and raises `BackupError` if it is corrupt.

    Attributes:
        name: The file's path or URL, for messages.
        header: Which cluster was backed up, and when.
        fingerprint: A 32-bit number that distinguishes this backup from others.
        block_count: The number of blocks.
        summary: What the backup contains.
    """

    def __init__(self, file: BinaryIO, name: str = "") -> None:
        self.name = name or str(getattr(file, "name", "the file"))
        if not file.seekable():
            raise BackupError(f"{self.name} is a pipe: copy the backup to a file first")
        self._file = file
        self._frames = _FrameReader(file, self.name)
        self.header, self.fingerprint = self._frames.read_header()
        self._blocks_offset = file.tell()
        self.block_count, self.summary = self._skip_to_summary()
        self._locations: list[_BlockLocation] | None = None  # once the file has been verified

    def verify(self, on_progress: Callable[[int], object] = lambda _: None) -> None:
        """Read the whole file, and call `on_progress` with the number of keys in each block."""
        locations = []
        offset = self._blocks_offset
        for frame in self._block_frames():
            space, _, items = _decode(self._frames.decompress(frame))
            first_key = Entry(*items[0]).key if items else b""
            last_key = Entry(*items[-1]).key if items else b""
            locations.append(_BlockLocation(offset, space, first_key, last_key))
            offset = self._file.tell()
            on_progress(len(items))
        self._locations = locations

    def blocks_of(self, spaces: Iterable[bytes]) -> Iterator[BackupBlock]:
        """Yield the blocks of some spaces, and skip the rest. The file is verified once, first."""
        names = set(spaces)
        for location in self._verified_locations():
            if location.space in names:
                yield self._block_at(location.offset)

    def entries_in(self, space: bytes, start: bytes, end: bytes) -> Iterator[list[Entry]]:
        """Like `blocks_of`, but yield each block's keys in `[start, end)`. `end` may be empty."""

        def overlaps(first_key: bytes, last_key: bytes) -> bool:
            return start <= last_key and (not end or first_key < end)

        for location in self._verified_locations():
            if location.space == space and overlaps(location.first_key, location.last_key):
                block = self._block_at(location.offset)
                yield [entry for entry in block.items if overlaps(entry.key, entry.key)]

    def blocks(self) -> Iterator[BackupBlock]:
        """Yield the blocks. Exhausting the iterator verifies the whole file."""
        return map(self._decode_block, self._block_frames())

    def _verified_locations(self) -> list[_BlockLocation]:
        if self._locations is None:
            self.verify()
        assert self._locations is not None
        return self._locations

    def _block_at(self, offset: int) -> BackupBlock:
        self._file.seek(offset)
        return self._decode_block(self._frames.read_frame())

    def _block_frames(self) -> Iterator[_Frame]:
        self._file.seek(0)
        digest = blake2b(self._file.read(self._blocks_offset), digest_size=_DIGEST_BYTES)
        for _ in range(self.block_count):
            frame = self._frames.read_frame()
            digest.update(_FRAME_HEADER.pack(frame.kind, len(frame.payload), frame.crc))
            digest.update(frame.payload)
            yield frame
        if self._frames.decompress(self._frames.read_frame())[:_DIGEST_BYTES] != digest.digest():
            raise self._frames.corrupt("blocks are missing, duplicated or out of order")

    def _decode_block(self, frame: _Frame) -> BackupBlock:
        space, options, items = _decode(self._frames.decompress(frame))
        return BackupBlock(space, options, tuple(map(Entry._make, items)))

    def _skip_to_summary(self) -> tuple[int, BackupSummary]:
        count = 0
        while (header := self._frames.read_frame_header())[0] == BLOCK:
            self._file.seek(header[1], 1)
            count += 1
        self._file.seek(-_FRAME_HEADER.size, 1)
        frame = self._frames.read_frame()
        if frame.kind != SUMMARY or self._file.read(1):
            raise self._frames.corrupt(f"unexpected data after block {count}")
        return count, self._frames.decode_summary(frame)


Verify = Callable[[BackupReader], None]
"""Reads a whole backup, and raises `BackupError` if it is corrupt."""

ReadRange = Callable[[int, int], bytes]
"""Returns a file's bytes from one offset up to another."""


def peek_header(read: ReadRange, size: int, name: str) -> tuple[BackupHeader, int]:
    """Return the header and the fingerprint of a file of `size` bytes, from its start alone."""
    start = read(0, min(size, PEEK_BYTES + LIST_BYTES_MAX))
    return _FrameReader(BytesIO(start), name).read_header()


def peek_summary(read: ReadRange, size: int, name: str) -> BackupSummary:
    """Return a file's summary from its end alone, by finding the frame that ends with the file.

    Skipping from block to block, as `BackupReader` does, would take a request for each in a bucket.
    """
    for tail_bytes in (PEEK_BYTES, 64 * PEEK_BYTES, _FRAME_HEADER.size + FRAME_BYTES_MAX):
        tail = read(max(0, size - tail_bytes), size)
        # Every payload starts with zstd's magic number.
        for payload in _ZSTD_MAGIC.finditer(tail, _FRAME_HEADER.size):
            start = payload.start()
            kind, length, crc = _FRAME_HEADER.unpack_from(tail, start - _FRAME_HEADER.size)
            if kind == SUMMARY and start + length == len(tail) and crc == _crc(kind, tail[start:]):
                frames = _FrameReader(BytesIO(tail[start - _FRAME_HEADER.size :]), name)
                return frames.decode_summary(frames.read_frame())
    raise BackupError(f"{name} is corrupt: the file is truncated, or its summary is damaged")


class _FrameReader:
    """Reads and checks the frames at a file's current position."""

    def __init__(self, file: BinaryIO, name: str) -> None:
        self._file = file
        self._name = name

    def read_header(self) -> tuple[BackupHeader, int]:
        """Check the signature, and return the backup's header and fingerprint."""
        signature = self._file.read(len(MAGIC + VERSION))
        if (signature + self._file.read(len(_BBOLT_MAGIC))).endswith(_BBOLT_MAGIC):
            raise BackupError(
                f"{self._name} is an etcd snapshot, not a Kvorum backup. To restore it, run"
                f" `kvorum etcd import {self._name}`"
            )
        self._file.seek(len(signature))
        if not signature.startswith(MAGIC):
            raise BackupError(f"{self._name} is not a backup")
        version = signature.removeprefix(MAGIC)
        if version not in (VERSION, *EARLIER_VERSIONS):
            found = version.decode(errors="replace").strip()
            raise BackupError(
                f"{self._name} has the unsupported format version {found}, but Kvorum {__version__}"
                f" reads version {VERSION.decode().strip()}: upgrade Kvorum"
            )
        frame = self.read_frame()
        if frame.kind != HEADER:
            raise self.corrupt("the header is missing")
        fields = _decode(self.decompress(frame))
        if version in EARLIER_VERSIONS:
            fields = fields[:EARLIER_FIELDS]
        return BackupHeader(*fields), frame.crc or 1  # 0 means no backup

    def decode_summary(self, frame: _Frame) -> BackupSummary:
        try:
            spaces, *fields = _decode(self.decompress(frame)[_DIGEST_BYTES:])
            return BackupSummary(tuple(map(_decode_space, spaces)), *fields)
        except TypeError, ValueError:
            raise self.corrupt("the summary is malformed") from None

    def read_frame_header(self) -> tuple[int, int, int]:
        data = self._file.read(_FRAME_HEADER.size)
        if len(data) < _FRAME_HEADER.size:
            raise self.corrupt("the file is truncated")
        kind, length, crc = _FRAME_HEADER.unpack(data)
        if length > FRAME_BYTES_MAX:
            raise self.corrupt(f"the frame at byte {self._file.tell()} is too large")
        return kind, length, crc

    def read_frame(self) -> _Frame:
        offset = self._file.tell()
        kind, length, crc = self.read_frame_header()
        payload = self._file.read(length)
        if len(payload) < length:
            raise self.corrupt("the file is truncated")
        if crc != _crc(kind, payload):
            raise self.corrupt(f"checksum mismatch in the frame at byte {offset}")
        return _Frame(kind, crc, payload)

    def decompress(self, frame: _Frame) -> bytes:
        try:
            return decompress(frame.payload, FRAME_BYTES_MAX)
        except zstd.ZstdError:
            raise self.corrupt("part of the file cannot be decompressed") from None
        except InvalidSize:
            raise self.corrupt("part of the file is too large to decompress") from None

    def corrupt(self, reason: str) -> BackupError:
        return BackupError(f"{self._name} is corrupt: {reason}")


def _decode_space(fields: tuple[Any, ...]) -> SpaceSummary:
    space = SpaceSummary(*fields)
    return space._replace(sharding=space.sharding and ShardingSummary(*space.sharding))


def _crc(kind: int, payload: bytes) -> int:
    return crc32(payload, crc32(_KIND_AND_LENGTH.pack(kind, len(payload))))


def _decode(data: bytes) -> Any:  # noqa: ANN401 - the checksum shows that BackupWriter wrote it
    return msgpack.unpackb(data, use_list=False)
