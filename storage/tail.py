"""Stores a second copy of each small log append, so that a write needs one sync instead of two.

An LMDB commit syncs twice: first the data pages, then the meta page that points to them. After the
first sync all data is on disk, but LMDB cannot find it without the meta page. So the transaction
also writes the append as a single value with a known prefix, called the tail. LMDB stores a value
contiguously, so recovery can find the tail by scanning the file, and replay the append.

The first sync of the next commit also persists this meta page. The tail stays intact until then,
because LMDB reuses freed pages three transactions later at the earliest. Decision 0011 has the
rationale and the measurements.

Every write leaves a tail. It is empty if the write is large or does more than append, and such a
write is synced twice. Each tail names its predecessor, so a tail that follows the last one visible
through LMDB belongs to a write that was rolled back. A tail also records its transaction ID, and is
not replayed if a transaction without a tail has committed since.
"""

import os
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from struct import Struct
from typing import BinaryIO, NamedTuple
from zlib import crc32

import lmdb

TAIL_BYTES_MAX = 65_536
"""The size of the largest log append that gets a recovery copy (a tail) to save one fsync.

For a larger append, the second fsync is cheaper than writing the copy.
"""

KEY = b"tail"
"""The key in LMDB's root database that holds the recovery copy of the latest log write."""

REPLAY_FILE = "tail"
"""The name of the file that holds a backup of log appends while crash recovery replays them.

The backup is needed because the replay may overwrite their recovery copies (tails) in LMDB.
"""

_MAGIC = b"\xf0kvtail\x01"
_FILE_ID_BYTES = 16
_PREFIX_BYTES = len(_MAGIC) + _FILE_ID_BYTES
_HEADER = Struct(">QQQII")
_ROW = Struct(">?HI")
_BLOCK_BYTES = 4 * 1024 * 1024
_NO_TAIL = 0


class Row(NamedTuple):
    """An LMDB key-value pair that a Raft log write stores: a log entry or the hard state."""

    key: bytes
    value: bytes
    is_root: bool


class Tail(NamedTuple):
    """A checksummed copy of one Raft log write, used to redo the write after a power failure.

    Attributes:
        number: The sequence number of this write.
        follows: The sequence number of the previous write that LMDB committed.
        txn_id: The ID of the LMDB transaction that made the write.
        rows: The key-value pairs to redo. Empty if the transaction was fully synced to disk, so
            that it never needs to be redone.
    """

    number: int
    follows: int
    txn_id: int
    rows: tuple[Row, ...]


class Tails:
    """Saves one fsync on small Raft log appends, by storing a recovery copy (a tail) of each.

    The copy is written in the same LMDB transaction as the append, so the commit need not fsync
    LMDB's meta page. If a power failure loses that page, LMDB rolls back the transaction, but the
    copy is still in the file, and the append is replayed from it.
    """

    def __init__(self) -> None:
        self._prefix = b""  # read from the environment at the first write
        self._last_committed = self._last_used = _NO_TAIL

    def put(self, txn: "lmdb.Transaction[bytes]", rows: Iterable[Row]) -> None:
        """Store a second copy of a log append's `rows` in `txn`, as one contiguous value.

        If a crash interrupts the commit, recovery can find that value by scanning the file, and
        replay the append. This lets a commit use one disk sync instead of two.
        """
        # A number is never reused, even if the write fails.
        if not self._prefix:
            self._begin(txn)
        self._last_used += 1
        tail = Tail(self._last_used, self._last_committed, txn.id(), tuple(rows))
        txn.put(KEY, _encode(self._prefix, tail))

    def _begin(self, txn: "lmdb.Transaction[bytes]") -> None:
        # Continue the numbering if the previous transaction stored a tail. Otherwise start a new
        # series.
        raw = txn.get(KEY)
        visible = _decode_visible(raw) if raw else None
        if raw and visible and visible.txn_id == txn.id() - 1:
            self._prefix = raw[:_PREFIX_BYTES]
            self._last_committed = self._last_used = visible.number
        else:  # random, so that no user value can be mistaken for a tail
            self._prefix = _MAGIC + os.urandom(_FILE_ID_BYTES)

    def on_committed(self) -> None:
        """Record that LMDB has committed the transaction of the latest `put`.

        The next recovery copy then names that write as its predecessor.
        """
        self._last_committed = self._last_used


def row_size(row: Row) -> int:
    """Return the encoded size of a key-value pair, in bytes."""
    return _ROW.size + len(row.key) + len(row.value)


def sync_meta_pages(environment: lmdb.Environment) -> None:
    """Make sure that LMDB's two meta pages are on disk, by rewriting and syncing them.

    A sync alone is not enough. After an earlier sync has failed, the kernel may keep a page in its
    cache without ever writing the page to disk.
    """
    with (Path(environment.path()) / "data.mdb").open("r+b", buffering=0) as file:
        meta_pages = os.pread(file.fileno(), 2 * environment.stat()["psize"], 0)
        os.pwrite(file.fileno(), meta_pages, 0)
        os.fsync(file.fileno())


def replay_lost_appends(environment: lmdb.Environment) -> None:
    """Redo the Raft log appends whose LMDB commit was rolled back by a power failure.

    Each small append also writes a checksummed copy of itself, which this function finds by
    scanning the database file. Call it at startup, before any other write.

    Raises:
        ValueError: The copy of the last committed write is damaged.
    """
    directory = Path(environment.path())
    with environment.begin() as txn:
        raw = txn.get(KEY)
    visible = _decode_visible(raw) if raw else None
    if raw and visible and visible.txn_id == environment.info()["last_txnid"]:
        lost = _find_lost(directory, raw[:_PREFIX_BYTES], visible)
        if lost:
            _replay(environment, raw[:_PREFIX_BYTES], lost)
    (directory / REPLAY_FILE).unlink(missing_ok=True)


def _replay(environment: lmdb.Environment, prefix: bytes, lost: list[Tail]) -> None:
    # The transaction below may overwrite the pages that hold the lost tails, so back them up first.
    _write_replay_file(Path(environment.path()), b"".join(_encode(prefix, tail) for tail in lost))
    with environment.begin(write=True) as txn:
        entries = environment.open_db(b"entries", txn)
        for key, value, is_root in (row for tail in lost for row in tail.rows):
            txn.put(key, value, db=None if is_root else entries)
        number = lost[-1].number
        txn.put(KEY, _encode(prefix, Tail(number + 1, number, txn.id(), ())))
    environment.sync(True)  # noqa: FBT003 - before lmdb 3.0 it takes no keyword


def _find_lost(directory: Path, prefix: bytes, visible: Tail) -> list[Tail]:
    """Find the Raft log writes that a power failure rolled back, so that they can be redone.

    Each write leaves a recovery record (a `Tail`), which is found by scanning the files for
    `prefix`. `visible` is the record of the last write that survived. The result is ordered oldest
    first.
    """
    # If a write was retried, only its last attempt counts.
    successors: dict[int, Tail] = {}
    for name in ("data.mdb", REPLAY_FILE):
        with suppress(FileNotFoundError), (directory / name).open("rb") as file:
            for tail in _tails_in(file, prefix, visible.number):
                attempt = successors.get(tail.follows)
                if attempt is None or tail.number > attempt.number:
                    successors[tail.follows] = tail
    chain = [visible]
    while following := successors.get(chain[-1].number):
        if following.txn_id != chain[-1].txn_id + 1:
            break
        chain.append(following)
    return chain[1:]


def _tails_in(file: BinaryIO, prefix: bytes, visible: int) -> Iterator[Tail]:
    """Yield the tails in `file` that were written after write number `visible`.

    A tail is a copy of a Raft log write, kept to redo that write after a power failure. Tails are
    found by searching the file for `prefix`, the bytes that each one starts with.
    """
    start, overlap = 0, len(prefix) - 1
    while len(block := os.pread(file.fileno(), _BLOCK_BYTES, start)) > overlap:
        offset = block.find(prefix)
        while offset >= 0:
            header_start = start + offset + len(prefix)
            header = os.pread(file.fileno(), _HEADER.size, header_start)
            if len(header) == _HEADER.size and _HEADER.unpack(header)[1] >= visible:
                tail = _decode(
                    header + os.pread(file.fileno(), TAIL_BYTES_MAX, header_start + _HEADER.size)
                )
                if tail is not None:
                    yield tail
            offset = block.find(prefix, offset + 1)
        start += len(block) - overlap


def _write_replay_file(directory: Path, raw: bytes) -> None:
    """Back up the log appends that are about to be replayed, in case the node crashes again."""
    temporary = directory / f"{REPLAY_FILE}.new"
    with temporary.open("wb") as file:
        file.write(raw)
        file.flush()
        os.fsync(file.fileno())
    temporary.replace(directory / REPLAY_FILE)
    descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def _decode_visible(raw: bytes) -> Tail:
    tail = _decode(raw[_PREFIX_BYTES:])
    if tail is None or not raw.startswith(_MAGIC):
        raise ValueError("the copy of the last Raft log write does not match its checksum")
    return tail


def _encode(prefix: bytes, tail: Tail) -> bytes:
    parts = []
    for key, value, is_root in tail.rows:
        parts += [_ROW.pack(is_root, len(key), len(value)), key, value]
    body = b"".join(parts)
    assert len(body) <= TAIL_BYTES_MAX
    return prefix + _HEADER.pack(*tail[:3], len(body), _crc(tail[:3], body)) + body


def _decode(raw: bytes) -> Tail | None:
    """Decode the recovery copy of a log write, or return None if it is truncated or corrupt."""
    if len(raw) < _HEADER.size:
        return None
    *header, size, crc = _HEADER.unpack_from(raw)
    number, follows, txn_id = header
    body = raw[_HEADER.size : _HEADER.size + size]
    if len(body) != size or number <= follows or _crc(header, body) != crc:
        return None
    return Tail(number, follows, txn_id, tuple(_rows_in(body)))


def _crc(header: Sequence[int], body: bytes) -> int:
    return crc32(body, crc32(_HEADER.pack(*header, len(body), 0)))


def _rows_in(body: bytes) -> Iterator[Row]:
    offset = 0
    while offset < len(body):
        is_root, key_bytes, value_bytes = _ROW.unpack_from(body, offset)
        offset += _ROW.size
        end = offset + key_bytes + value_bytes
        yield Row(body[offset : offset + key_bytes], body[offset + key_bytes : end], is_root)
        offset = end
