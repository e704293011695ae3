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

from collections.abc import Collection, Generator, Iterable, Iterator, Sequence
from itertools import starmap
from struct import Struct
from typing import NamedTuple

from msgspec import msgpack
from msgspec.structs import replace

from ...messages.history import CorruptRecord, Position, position_of, split_position
from .database import Database, LongKeys
from .memtable import Memtable
from .table import SegmentLimit, Table, seal, unseal
from .version import (
    Appended,
    Head,
    InBlob,
    StoredVersion,
    Unloaded,
    Version,
    position_of_version,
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
_decode_version = msgpack.Decoder(StoredVersion).decode


class Layout(NamedTuple):
    """The size limits and batch sizes of the storage engine. Simulations use tiny ones."""

    segment: SegmentLimit = SegmentLimit()
    inline_bytes: int = 1_500  # a longer value goes into a blob
    checkpoint_interval: int = 32  # versions of one key; from 2 to 256
    batch: int = 1_000  # versions or keys that are processed at once
    compacted_min: int = 50_000  # versions that a flush may compact, however small it is
    head_value_bytes: int = 128  # a value up to this size is repeated in the key's head
    compacted_bytes_min: int = 33_554_432  # like `compacted_min`, for the size of the versions
    bulk_puts_min: int = 32  # puts for which one check of their range is cheaper than lookups


class Status(NamedTuple):
    """A keyspace's stored size and key count, and how far its history is flushed and compacted."""

    last: Position = b""  # of the latest version
    compacted: Position = b""  # the garbage left by versions before this one has been deleted
    live_bytes: int = 0  # of the current keys and values
    live_keys: int = 0


class CompactionBudget:
    """How much more old history one flush may delete, in all keyspaces together.

    Other flushes and snapshots wait meanwhile, and deleting a value reads it. The budget grows with
    what the flush writes, so that compaction keeps up with any load.
    """

    def __init__(self, layout: Layout, memtables: Collection[Memtable]) -> None:
        self._versions = layout.compacted_min + 2 * sum(len(each.versions) for each in memtables)
        self._bytes = layout.compacted_bytes_min + 2 * sum(each.data_bytes for each in memtables)

    @property
    def has_versions(self) -> bool:
        return self._versions > 0

    @property
    def has_bytes(self) -> bool:
        return self._bytes > 0

    def spend(self, *, versions: int = 0, size: int = 0) -> None:
        self._versions -= versions
        self._bytes -= size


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
        self.status = Status()
        if value is not None:
            self.status = Status(*msgpack.decode(unseal(_STATUS_KEY, value)))

    # Reads

    def head(self, table: Table, key: bytes, *, verify_absence: bool = True) -> Head | None:
        """Return the metadata of a key's latest version, or None if `table` lacks the key.

        The result includes the value if it is short, and otherwise only its length. `table` is
        `self.live` for existing keys, or `self.deleted` for deleted ones.
        """
        body = table.get(key, verify_absence=verify_absence)
        if body is None:
            return None
        created, modified, number, length, expiry, at, depth = _HEAD.unpack_from(body)
        value = body[_HEAD_BYTES:] or Unloaded(length)
        return Head(key, created, modified, number, value, expiry, at, depth)

    def read_heads_ahead(self, keys: Iterable[bytes]) -> None:
        """Make the lookups of these keys' heads fast, if their pages are not in memory."""
        self._read_ahead([_LIVE + key for key in keys])

    def version(self, position: Position) -> StoredVersion:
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

    def blobs(self, values: Iterable[bytes | Appended | InBlob]) -> dict[Position, bytes]:
        """Return the blobs that any of these values refer to, by the position of their owner."""
        # The appends to one key share a blob.
        positions = sorted({value.owner for value in values if type(value) is InBlob})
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

    def flush(
        self, memtable: Memtable, live_bytes: int, compacted: int, budget: CompactionBudget
    ) -> Iterator[None]:
        """Write a memtable to disk, and delete the key versions that compaction made obsolete.

        `compacted` is the compaction revision. What exceeds the `budget` is left for the next call.
        The generator yields after each batch of work.
        """
        for table in self._all if self._is_new else ():
            table.create()
        versions, horizon = memtable.versions, position_of(compacted + 1, 0)
        reached = yield from self._compact(horizon, budget)
        # Versions must be compacted in order, or the pointers to older garbage would be lost.
        already_compacted = versions[: memtable.index_of(horizon)] if reached == horizon else []
        garbage: set[Position] = set()
        for batch in _batches(already_compacted, COMPACTED_BATCHES * self._layout.batch):
            deleted = yield from self._delete_garbage(batch, budget)
            if deleted is None:
                reached = batch[0].position
                break
            garbage.update(deleted)
        if garbage:
            versions = [version for version in versions if version.position not in garbage]
        yield from self._write_versions(versions)
        for keys in memtable.parts(self._layout.batch):
            self._write_heads(list(map(memtable.newest.__getitem__, keys)), garbage)
            yield
        last = memtable.versions[-1].position if memtable.versions else self.status.last
        status = Status(last, reached, live_bytes, self.status.live_keys + memtable.key_growth)
        if status != self.status or self._is_new:
            self._database.put_many([_STATUS_KEY], [seal(_STATUS_KEY, msgpack.encode(status))])
            self.status, self._is_new = status, False

    def _compact(
        self, horizon: Position, budget: CompactionBudget
    ) -> Generator[None, None, Position]:
        """Delete the key versions that were overwritten or deleted before `horizon`, oldest first.

        `horizon` is a position in the history of changes. This yields after each batch, and returns
        the position at which the next call must continue.
        """
        start = self.status.compacted
        while start < horizon and start <= self.status.last:
            if not (budget.has_versions and budget.has_bytes):
                return start
            batch: list[Version] = []
            end = start
            while end < horizon and len(batch) < COMPACTED_BATCHES * self._layout.batch:
                versions, end = self.versions_from(end)
                batch += [version for version in versions if version.position < horizon]
                end = end or horizon
            budget.spend(versions=len(batch))
            deleted = yield from self._delete_garbage(batch, budget)
            if deleted is None:
                return start
            start = end
        return horizon

    def _delete_garbage(
        self, compacted: list[Version], budget: CompactionBudget
    ) -> Generator[None, None, list[Position] | None]:
        """Delete the versions that compaction has made unreadable, and return their positions.

        For each version in `compacted`, this deletes the older version that it replaced. If the
        version is a tombstone, it is deleted too.

        Return None if their blobs exceed the budget. Only some blobs have been deleted then, which
        no read can reach, and a later call must repeat the batch.
        """
        deletions = [version for version in compacted if not version.number]
        garbage = [version.previous for version in compacted if version.previous]
        garbage += map(position_of_version, deletions)
        for size in self._blobs.delete_in_steps(garbage):
            budget.spend(size=size)
            yield
            if not budget.has_bytes:
                return None
        budget.spend(size=self._versions.delete(garbage))
        checkpoints = [(v.key, v.previous) for v in compacted if v.depth == 1 and v.previous]
        checkpoints += [(v.key, v.position) for v in deletions if not v.depth]
        self._checkpoints.delete(list(starmap(_checkpoint_key, checkpoints)))
        self.deleted.delete(
            [
                version.key
                for version in deletions
                if (head := self.head(self.deleted, version.key, verify_absence=False))
                and head.position <= version.position
            ]
        )
        yield
        return garbage

    def _write_versions(self, versions: list[Version]) -> Iterator[None]:
        # All appends to one buffer share the blob of the last one, which is compacted last.
        owners = {id(v.value.buffer): v.position for v in versions if type(v.value) is Appended}
        inline_bytes, pack = self._layout.inline_bytes, msgpack.Encoder().encode
        for batch in _batches(versions, self._layout.batch):
            blobs: dict[Position, bytes] = {}
            size = 0
            for index, version in enumerate(batch):
                value = version.value
                if type(value) is bytes and len(value) <= inline_bytes:
                    continue
                position = version.position
                owner = owners[id(value.buffer)] if isinstance(value, Appended) else position
                batch[index] = replace(version, value=InBlob(owner, value_length(version)))
                if owner == position:
                    blobs[position] = _unflushed_value(version)
                    size += len(blobs[position])
                if size >= BATCH_BYTES:
                    self._blobs.append(list(blobs), list(blobs.values()))
                    blobs, size = {}, 0
                    yield
            self._blobs.append(list(blobs), list(blobs.values()))
            self._versions.append(list(map(position_of_version, batch)), list(map(pack, batch)))
            checkpoints = sorted([_checkpoint_key(v.key, v.position) for v in batch if not v.depth])
            self._checkpoints.put(checkpoints, [b""] * len(checkpoints), are_new=True)
            yield

    def _write_heads(self, newest: list[Version], garbage: set[Position]) -> None:
        """Store the metadata of each key's latest version. `newest` must be sorted by key.

        Existing keys go into the `live` table, and deleted keys into the `deleted` table.
        """
        live = [version for version in newest if version.number]
        deleted = [version for version in newest if not version.number]
        value_bytes_max = self._layout.head_value_bytes
        self.live.put([version.key for version in live], _encode_heads(live, value_bytes_max))
        self.live.delete([version.key for version in deleted])
        deleted = [version for version in deleted if version.position not in garbage]
        self.deleted.put([version.key for version in deleted], _encode_heads(deleted, 0))
        last_revision, _ = split_position(self.status.last or position_of(0, 0))
        self.deleted.delete([v.key for v in live if v.create_revision > last_revision])


def _batches(versions: list[Version], size: int) -> Iterator[list[Version]]:
    return (versions[start : start + size] for start in range(0, len(versions), size))


def _unflushed_value(version: Version) -> bytes:
    value = version.value
    assert not isinstance(value, InBlob)
    return value if isinstance(value, bytes) else bytes(value.buffer[: value.length])


def decode_heads(keys: list[bytes], bodies: list[bytes]) -> list[Head]:
    """Decode rows of the tables `live` and `deleted`."""
    return [
        Head(
            key, created, modified, number, body[_HEAD_BYTES:] or Unloaded(size), expiry, at, depth
        )
        for key, body, (created, modified, number, size, expiry, at, depth) in zip(
            keys, bodies, map(_HEAD.unpack_from, bodies), strict=True
        )
    ]


def _encode_heads(versions: list[Version], value_bytes_max: int) -> list[bytes]:
    return [
        _HEAD.pack(
            each.create_revision,
            each.mod_revision,
            each.number,
            len(each.value) if type(each.value) is bytes else value_length(each),
            each.expiry,
            each.position,
            each.depth,
        )
        + (each.value if type(each.value) is bytes and len(each.value) <= value_bytes_max else b"")
        for each in versions
    ]


def _checkpoint_key(key: bytes, position: Position) -> bytes:
    return len(key).to_bytes(2) + key + position
