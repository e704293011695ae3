"""The file of a backup: a header, blocks of keys, and a summary, each compressed with a checksum.

    "kvorum backup 1", a new line
    kind, length, crc32 of both and of what follows; a zstd frame      (again and again)

The last one is the summary. It opens with a digest of all bytes before it: a file that is cut short
has none, and one whose blocks were lost or exchanged does not match it.
"""

from collections.abc import Iterator
from hashlib import blake2b
from struct import Struct
from typing import Any, BinaryIO, NamedTuple
from zlib import crc32

import msgpack
import zstandard

from ..messages.meta import DEFAULT_SPACE

FAMILY, FORMAT = b"kvorum backup ", b"1\n"

PART_BYTES_MAX = 4 * 1024 * 1024
"""Of a header, a block or a summary. A longer one is refused before it is read or unpacked."""

COMPRESSION_LEVEL = 3

HEADER, BLOCK, SUMMARY = 1, 2, 3

_HEAD = Struct(">BII")
_MARK = Struct(">BI")
_DIGEST_BYTES = 32


class BackupHeader(NamedTuple):
    """Which cluster was backed up, and when."""

    cluster_id: str
    cluster: str  # its name
    revision: int
    made_at: str  # ISO 8601, UTC


class BackupBlock(NamedTuple):
    """A space to create, or some keys of a space in their order."""

    space: bytes  # its name; b"" for the keys of none
    options: tuple[int, int] | None  # its history and value_bytes_max, if it is to be created
    items: tuple[tuple[bytes, bytes], ...]  # keys and values


class SavedSpace(NamedTuple):
    """How much a backup has of a space; sizes are in bytes, before compression."""

    name: bytes
    history: int
    value_bytes_max: int
    keys: int = 0
    size: int = 0


class BackupSummary(NamedTuple):
    """How much a backup has of each space."""

    spaces: tuple[SavedSpace, ...]  # the keys of no space first
    leased: int  # keys that were left out, as they end with a lease

    @property
    def keys(self) -> int:
        """Those of all spaces."""
        return sum(space.keys for space in self.spaces)


class BackupFailed(Exception):  # noqa: N818 - named as it is said
    """A backup cannot be made, read or restored; the message says why."""


class _Part(NamedTuple):
    kind: int
    crc: int
    data: bytes  # compressed


class BackupWriter:
    """Writes a backup from its beginning to its end."""

    def __init__(self, output: BinaryIO, header: BackupHeader) -> None:
        self._output = output
        self._digest = blake2b(digest_size=_DIGEST_BYTES)
        self._compressor = zstandard.ZstdCompressor(level=COMPRESSION_LEVEL)
        self._spaces = {
            DEFAULT_SPACE.name: SavedSpace(
                DEFAULT_SPACE.name, DEFAULT_SPACE.history, DEFAULT_SPACE.value_bytes_max
            )
        }
        self._write(FAMILY + FORMAT)
        self._write_part(HEADER, msgpack.packb(header))

    def add(self, block: BackupBlock) -> None:
        """Write the next block."""
        name, options, items = block
        if options:
            self._spaces[name] = SavedSpace(name, *options)
        space = self._spaces[name]
        size = space.size + sum(len(key) + len(value) for key, value in items)
        self._spaces[name] = space._replace(keys=space.keys + len(items), size=size)
        self._write_part(BLOCK, msgpack.packb(block))

    def end(self, leased: int) -> BackupSummary:
        """Write the summary, without which the file is not complete."""
        summary = BackupSummary(tuple(self._spaces.values()), leased)
        self._write_part(SUMMARY, self._digest.digest() + msgpack.packb(summary))
        return summary

    def _write_part(self, kind: int, content: bytes) -> None:
        assert len(content) <= PART_BYTES_MAX
        data = self._compressor.compress(content)
        self._write(_HEAD.pack(kind, len(data), _crc(kind, data)) + data)

    def _write(self, data: bytes) -> None:
        self._digest.update(data)
        self._output.write(data)


class BackupReader:
    """Reads a backup; BackupFailed as soon as something is wrong."""

    def __init__(self, file: BinaryIO) -> None:
        """The file must be one in which any place can be read."""
        self._file = file
        self._name = getattr(file, "name", "the file")
        if not file.seekable():
            raise BackupFailed(f"{self._name} is a pipe: copy the backup to a file first")
        head = file.read(len(FAMILY + FORMAT))
        if not head.startswith(FAMILY):
            raise BackupFailed(f"{self._name} is not a backup")
        if head != FAMILY + FORMAT:
            raise BackupFailed(f"{self._name} has a format that this version does not know")
        part = self._part()
        if part.kind != HEADER:
            raise self._damaged("its header is missing")
        self.header = BackupHeader._make(_decoded(self._unpacked(part)))
        self.number = part.crc  # differs from that of other backups
        self._begin = file.tell()
        self.blocks_count, self.summary = self._find_summary()

    def blocks(self, first: int = 0) -> Iterator[BackupBlock]:
        """All blocks from that one on; the end of the iteration has checked the whole file."""
        self._file.seek(0)
        digest = blake2b(self._file.read(self._begin), digest_size=_DIGEST_BYTES)
        for place in range(self.blocks_count):
            part = self._part()
            digest.update(_HEAD.pack(part.kind, len(part.data), part.crc))
            digest.update(part.data)
            if place >= first:
                yield BackupBlock._make(_decoded(self._unpacked(part)))
        if self._unpacked(self._part())[:_DIGEST_BYTES] != digest.digest():
            raise self._damaged("its blocks are not those that were written")

    def _find_summary(self) -> tuple[int, BackupSummary]:
        """How many blocks there are, and what follows them; the blocks are not read."""
        blocks = 0
        while (head := self._head())[0] == BLOCK:
            self._file.seek(head[1], 1)
            blocks += 1
        self._file.seek(-_HEAD.size, 1)
        part = self._part()
        if part.kind != SUMMARY or self._file.read(1):
            raise self._damaged(f"something else follows block {blocks}")
        spaces, leased = _decoded(self._unpacked(part)[_DIGEST_BYTES:])
        return blocks, BackupSummary(tuple(map(SavedSpace._make, spaces)), leased)

    def _head(self) -> tuple[int, int, int]:
        data = self._file.read(_HEAD.size)
        if len(data) < _HEAD.size:
            raise self._damaged("it is cut short")
        kind, length, crc = _HEAD.unpack(data)
        if length > PART_BYTES_MAX:
            raise self._damaged(f"a part at byte {self._file.tell()} is too long")
        return kind, length, crc

    def _part(self) -> _Part:
        """The next part, as its checksum says."""
        place = self._file.tell()
        kind, length, crc = self._head()
        data = self._file.read(length)
        if len(data) < length:
            raise self._damaged("it is cut short")
        if crc != _crc(kind, data):
            raise self._damaged(f"the part at byte {place} does not match its checksum")
        return _Part(kind, crc, data)

    def _unpacked(self, part: _Part) -> bytes:
        try:
            if 0 < zstandard.frame_content_size(part.data) <= PART_BYTES_MAX:
                return zstandard.ZstdDecompressor().decompress(part.data)
        except zstandard.ZstdError:
            raise self._damaged("a part of it cannot be decompressed") from None
        raise self._damaged("a part of it is too long")

    def _damaged(self, why: str) -> BackupFailed:
        return BackupFailed(f"{self._name} is damaged: {why}")


def _crc(kind: int, data: bytes) -> int:
    return crc32(data, crc32(_MARK.pack(kind, len(data))))


def _decoded(data: bytes) -> Any:  # noqa: ANN401 - the checksums vouch for the bytes
    return msgpack.unpackb(data, use_list=False)
