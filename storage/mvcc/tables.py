"""The on-disk layout of one keyspace: five tables and a status row in one ordered database.

A row's key is its table's one-letter prefix, followed by the fields on the left below. A *version*
is one change to a key. Its *position* is the revision of that change, followed by the change's
index within that revision. A key's *head* is its metadata and the position of its latest version.

    v position       every version that is current or has not been compacted, in the order written
    b position       a blob: the value of that version, if it is large or was appended to
    k key            the head of a key that exists
    d key            the head of a deleted key, until the deletion is compacted
    c key position   a checkpoint, which lets a historical read skip many versions of a hot key

Each value is written once, at the end of the database. Heads are small, so counting and listing
keys never touches large values. A short value is repeated in its head, which saves a scan one
random lookup for each key. Each version points to the key's previous one.
"""

from collections.abc import Generator, Iterable, Iterator, Sequence
from itertools import starmap
from operator import itemgetter
from struct import Struct
from typing import NamedTuple

from msgspec import msgpack

from ...messages.history import CorruptRecord, Position, position_of, split_position
from .database import Database, LongKeys
from .memtable import Memtable
from .table import SegmentLimit, Table, seal, unseal
from .version import (
    CREATE_REVISION,
    DEPTH,
    KEY,
    LENGTH,
    POSITION,
    PREVIOUS,
    SOURCE,
    VALUE,
    VERSION,
    Version,
    value_length,
)

BATCH_BYTES = 16_777_216
"""A flush writes large values in batches of about this size, which bounds its memory use."""

COMPACTED_BATCHES = 16
"""The number of batches that compaction processes at once, to reduce disk lookups.

Each batch has `Layout.batch` key versions.
"""

_STATUS_KEY = b"a"
_LIVE = b"k"
_HEAD = Struct(">QQQIq12sB")
_HEAD_BYTES = _HEAD.size
_POSITION = itemgetter(POSITION)
_decode_version = msgpack.Decoder(
    tuple[bytes, int, int, int, bytes | tuple[bytes, int], int, bytes, int, bytes, int, bool]
).decode


class Layout(NamedTuple):
    """The size limits and batch sizes of the storage engine. Simulations use tiny ones."""

    segment: SegmentLimit = SegmentLimit()
    inline_bytes: int = 1_500  # a longer value goes into a blob
    checkpoint_interval: int = 32  # versions of one key; from 2 to 256
    batch: int = 1_000  # versions or keys that are processed at once
    compacted_min: int = 50_000  # versions that a flush may compact, however small it is
    head_value_bytes: int = 128  # a value up to this size is repeated in the key's head


class Status(NamedTuple):
    """A keyspace's stored size and key count, and how far its history is flushed and compacted."""

    last: Position = b""  # of the latest version
    compacted: Position = b""  # the garbage left by versions before this one has been deleted
    live_bytes: int = 0  # of the current keys and values
    live_keys: int = 0


class VerificationCursor(NamedTuple):
    """The position (table and key) from which checking a keyspace for corruption resumes."""

    table: int = 0
    key: bytes = b""


class Tables:
    """The on-disk tables of one keyspace, accessed through one database transaction.

    Args:
        database: The transaction.
        layout: The storage engine's size limits.
        verified: The segments (runs of consecutive rows) whose checksums were already verified,
            each identified by its end key.
    """

    def __init__(
        self, database: Database, layout: Layout, verified: set[bytes] | None = None
    ) -> None:
        self._database = LongKeys(database)
        self._layout = layout
        self._read_ahead = database.read_ahead
        self.is_cold = database.is_cold
        self.verified = set() if verified is None else verified
        self._all = [
            Table(self._database, prefix, layout.segment, self.verified)
            for prefix in (_LIVE, b"v", b"b", b"d", b"c")
        ]
        self.live, self._versions, self._blobs, self.deleted, self._checkpoints = self._all
        value = database.get(_STATUS_KEY)
        self._is_new = value is None
        if self._is_new and not self._database.is_empty():
            raise CorruptRecord(
                "a keyspace has data, but the record of its size and revision is missing"
            )
        self.status = Status(*msgpack.decode(unseal(_STATUS_KEY, value))) if value else Status()

    # Reads

    def head(self, table: Table, key: bytes, *, verify_absence: bool = True) -> Version | None:
        """Return the metadata of a key's latest version, or None if `table` lacks the key.

        The result includes the value if it is short, and otherwise only its length. `table` is
        `self.live` for existing keys, or `self.deleted` for deleted ones.
        """
        body = table.get(key, verify_absence=verify_absence)
        if body is None:
            return None
        created, modified, number, length, expiry, at, depth = _HEAD.unpack_from(body)
        return key, created, modified, number, body[_HEAD_BYTES:] or length, expiry, at, depth

    def read_heads_ahead(self, keys: Iterable[bytes]) -> None:
        """Make the lookups of these keys' heads fast, if their pages are not in memory."""
        self._read_ahead([_LIVE + key for key in keys])

    def version(self, position: Position) -> Version:
        """Return the change at `position`, which encodes a revision and an index within it.

        Raises CorruptRecord if that change is not on disk.
        """
        body = self._versions.get(position, verify_absence=False)
        if body is None:
            revision, _ = split_position(position)
            raise CorruptRecord(f"a value written at revision {revision} is missing")
        return _decode_version(body)

    def versions(self, positions: Sequence[Position]) -> list[Version]:
        """Return the version that was written at each of these history positions."""
        return list(map(_decode_version, self._versions.get_many(positions)))

    def versions_from(self, position: Position) -> tuple[list[Version], Position]:
        """Read the next batch of the MVCC history on disk, starting at `position`.

        Return the key versions in the order written, and the position at which to continue, or b""
        at the end of the history.
        """
        _, bodies, (_, end) = self._versions.read(position, b"")
        return list(map(_decode_version, bodies)), end and end.ljust(len(position_of(0, 0)), b"\0")

    def count_versions_from(self, position: Position, limit: int) -> int:
        """Count the key versions on disk that were written at or after `position` in the history.

        Counting stops soon after the count exceeds `limit`.
        """
        count, _ = self._versions.count(position, b"", limit)
        return count

    def count_all_versions_from(self, position: Position) -> int:
        """Like `count_versions_from`, but never stop early."""
        total = 0
        while position:
            count, position = self._versions.count(position, b"")
            total += count
        return total

    def blobs(self, versions: Sequence[Version]) -> dict[Position, bytes]:
        """Return the separately stored values of these versions, by the position of each blob."""
        sources = [each[VALUE][SOURCE] for each in versions if type(each[VALUE]) is tuple]
        # The appends to one key share a blob.
        positions = sorted({source for source in sources if type(source) is bytes})
        return dict(zip(positions, self._blobs.get_many(positions), strict=True))

    def first_checkpoint(self, key: bytes, position: Position) -> Position | None:
        """Return the position of the key's oldest checkpoint at or after `position`, or None.

        None means that there is no such checkpoint on disk. Every n-th version of a key is indexed
        as a checkpoint, so that it can be found without walking the key's chain of versions.
        """
        start, end = _checkpoint_key(key, position), _checkpoint_key(key, b"\xff")
        while start < end:
            keys, _, (_, start) = self._checkpoints.read(start, end)
            if keys:
                return keys[0][len(end) - 1 :]
        return None

    def value_bytes(self) -> int:
        """Return the total size of the values in all tables, without reading the rows."""
        return 0 if self._is_new else sum(table.value_bytes() for table in self._all)

    def verify(self, cursor: VerificationCursor) -> tuple[int, VerificationCursor | None]:
        """Check the segment at `cursor` for missing, extra and altered rows.

        Returns:
            The number of bytes checked, and the next cursor, or None after the last segment.

        Raises:
            CorruptRecord: The segment is damaged.
        """
        if self._is_new:
            return 0, None
        size, key = self._all[cursor.table].verify(cursor.key)
        table = cursor.table + (not key)
        return size, VerificationCursor(table, key) if table < len(self._all) else None

    # Writes

    def flush(self, memtable: Memtable, live_bytes: int, compacted: int) -> Iterator[None]:
        """Write a memtable to disk, and delete the key versions that compaction made obsolete.

        `compacted` is the compaction revision. One call deletes a limited number of versions, and
        the next call continues where it stopped. The generator yields after each batch of work.
        """
        for table in self._all if self._is_new else ():
            table.create()
        versions, horizon = memtable.versions, position_of(compacted + 1, 0)
        reached = yield from self._compact(horizon, self._layout.compacted_min + 2 * len(versions))
        # Versions must be compacted in order, or the pointers to older garbage would be lost.
        already_compacted = versions[: memtable.index_of(horizon)] if reached == horizon else []
        garbage: set[Position] = set()
        for batch in _batches(already_compacted, COMPACTED_BATCHES * self._layout.batch):
            garbage.update(self._delete_garbage(batch))
            yield
        if garbage:
            versions = [version for version in versions if version[POSITION] not in garbage]
        yield from self._write_versions(versions)
        for keys in memtable.parts(self._layout.batch):
            self._write_heads(list(map(memtable.newest.__getitem__, keys)), garbage)
            yield
        last = memtable.versions[-1][POSITION] if memtable.versions else self.status.last
        status = Status(last, reached, live_bytes, self.status.live_keys + memtable.key_growth)
        if status != self.status:
            self._database.put_many([_STATUS_KEY], [seal(_STATUS_KEY, msgpack.encode(status))])
            self.status, self._is_new = status, False

    def _compact(self, horizon: Position, limit: int) -> Generator[None, None, Position]:
        """Delete the key versions that were overwritten or deleted before `horizon`.

        `horizon` is a position in the history of changes. This examines about `limit` versions,
        oldest first, and yields after each batch. It returns the position at which the next call
        must continue.
        """
        position = self.status.compacted
        while position < horizon and position <= self.status.last:
            if limit <= 0:
                return position
            batch: list[Version] = []
            while position < horizon and len(batch) < COMPACTED_BATCHES * self._layout.batch:
                versions, position = self.versions_from(position)
                batch += [version for version in versions if version[POSITION] < horizon]
                position = position or horizon
            self._delete_garbage(batch)
            limit -= len(batch)
            yield
        return horizon

    def _delete_garbage(self, compacted: list[Version]) -> list[Position]:
        """Delete the versions that compaction has made unreadable, and return their positions.

        For each version in `compacted`, this deletes the older version that it replaced. If the
        version is a tombstone, it is deleted too.
        """
        deletions = [version for version in compacted if not version[VERSION]]
        garbage = [version[PREVIOUS] for version in compacted if version[PREVIOUS]]
        garbage += map(_POSITION, deletions)
        self._versions.delete(garbage)
        self._blobs.delete(garbage)
        checkpoints = [(v[KEY], v[PREVIOUS]) for v in compacted if v[DEPTH] == 1 and v[PREVIOUS]]
        checkpoints += [(v[KEY], v[POSITION]) for v in deletions if not v[DEPTH]]
        self._checkpoints.delete(list(starmap(_checkpoint_key, checkpoints)))
        self.deleted.delete(
            [
                version[KEY]
                for version in deletions
                if (head := self.head(self.deleted, version[KEY], verify_absence=False))
                and head[POSITION] <= version[POSITION]
            ]
        )
        return garbage

    def _write_versions(self, versions: list[Version]) -> Iterator[None]:
        # All appends to one buffer share the blob of the last one, which is compacted last.
        owners = {id(v[VALUE][SOURCE]): v[POSITION] for v in versions if type(v[VALUE]) is tuple}
        inline_bytes, pack = self._layout.inline_bytes, msgpack.Encoder().encode
        for batch in _batches(versions, self._layout.batch):
            blobs: dict[Position, bytes] = {}
            size = 0
            for index, version in enumerate(batch):
                value = version[VALUE]
                if type(value) is bytes and len(value) <= inline_bytes:
                    continue
                position, length = version[POSITION], value_length(version)
                owner = position if type(value) is bytes else owners[id(value[SOURCE])]
                batch[index] = (*version[:VALUE], (owner, length), *version[VALUE + 1 :])
                if owner == position:
                    blobs[position] = (
                        value if type(value) is bytes else bytes(value[SOURCE][:length])
                    )
                    size += length
                if size >= BATCH_BYTES:
                    self._blobs.append(list(blobs), list(blobs.values()))
                    blobs, size = {}, 0
                    yield
            self._blobs.append(list(blobs), list(blobs.values()))
            self._versions.append(list(map(_POSITION, batch)), list(map(pack, batch)))
            checkpoints = sorted(
                [_checkpoint_key(v[KEY], v[POSITION]) for v in batch if not v[DEPTH]]
            )
            self._checkpoints.put(checkpoints, [b""] * len(checkpoints), are_new=True)
            yield

    def _write_heads(self, newest: list[Version], garbage: set[Position]) -> None:
        """Store the metadata of each key's latest version. `newest` must be sorted by key.

        Existing keys go into the `live` table, and deleted keys into the `deleted` table.
        """
        live = [version for version in newest if version[VERSION]]
        deleted = [version for version in newest if not version[VERSION]]
        value_bytes_max = self._layout.head_value_bytes
        self.live.put([version[KEY] for version in live], _encode_heads(live, value_bytes_max))
        self.live.delete([version[KEY] for version in deleted])
        deleted = [version for version in deleted if version[POSITION] not in garbage]
        self.deleted.put([version[KEY] for version in deleted], _encode_heads(deleted, 0))
        last_revision, _ = split_position(self.status.last or position_of(0, 0))
        self.deleted.delete([v[KEY] for v in live if v[CREATE_REVISION] > last_revision])


def _batches(versions: list[Version], size: int) -> Iterator[list[Version]]:
    return (versions[start : start + size] for start in range(0, len(versions), size))


def decode_heads(keys: list[bytes], bodies: list[bytes]) -> list[Version]:
    """Decode stored rows into the latest version ("head") of each key.

    A row contains the value only if it is short. Otherwise the version has the value's length in
    place of the value.
    """
    return [
        (key, created, modified, number, body[_HEAD_BYTES:] or length, expiry, at, depth)
        for key, body, (created, modified, number, length, expiry, at, depth) in zip(
            keys, bodies, map(_HEAD.unpack_from, bodies), strict=True
        )
    ]


def _encode_heads(versions: list[Version], value_bytes_max: int) -> list[bytes]:
    pack = _HEAD.pack
    return [
        pack(
            created, modified, number, len(v) if type(v) is bytes else v[LENGTH], expiry, at, depth
        )
        + (v if type(v) is bytes and len(v) <= value_bytes_max else b"")
        for _, created, modified, number, v, expiry, at, depth, _, _, _ in versions
    ]


def _checkpoint_key(key: bytes, position: Position) -> bytes:
    return len(key).to_bytes(2) + key + position
