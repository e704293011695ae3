"""Multi-version storage for one keyspace: tables on disk, plus recent changes in memory.

Every change has a *position*: its revision and its index within that revision. A read sees only the
changes before a given position, so it does not see a transaction that is still being applied.

Each method does a bounded amount of work and keeps no cursor. A long operation, such as a large
scan, makes many calls, and the changes in memory may be flushed to disk between them.
"""

from bisect import bisect_left
from collections.abc import Sequence
from itertools import accumulate, islice, repeat
from operator import attrgetter
from typing import Any

from ...messages.history import (
    LATEST,
    Chunk,
    EventChunk,
    KeyRange,
    KeyWrite,
    Position,
    Record,
    Row,
    position_of,
    split_position,
)
from .database import Database
from .gaps import GAP_KEYS_MIN, Gaps
from .memtable import Memtable
from .tables import Layout, Tables, decode_heads
from .version import (
    Appended,
    Head,
    HeadOrVersion,
    InBlob,
    Unloaded,
    Version,
    position_of_version,
    row_of,
    row_with,
    value_length,
)

CHUNK_BYTES = 524_288
"""One range read stops once the values that it returns reach this size."""

BYTES_PER_WORK = 4_096
"""Reading this many bytes of values counts as the same amount of work as visiting one row."""

RECENT_BATCHES_MAX = 20
"""The most batches of recent changes that are examined to count a range or to notify watches.

If there are more changes, a range count scans the keys instead, and every watch is woken whether or
not its keys changed.
"""

FLUSHED_VERSION_COST = 2
"""The cost of examining a change on disk, relative to a change in a memtable.

A range count uses this weight when it applies the `RECENT_BATCHES_MAX` limit.
"""

NARROW_KEYS_MAX = 64
"""The largest watched range, in keys, for which changes are found by checking each key's history.

A watch on a larger range reads all changes in the keyspace and filters them.
"""

MIDDLE_SAMPLES = 1_000
"""How many keys of a memtable are sampled to estimate its middle key."""


_value_of = attrgetter("value")
_new: Any = tuple.__new__  # twice as fast as calling a NamedTuple class


class Keyspace:
    """Multi-version storage for one space. It implements `Keyspace` in kv/state/keyspace.py."""

    def __init__(self, database: Database, layout: Layout) -> None:
        self.memtable = Memtable()
        self.frozen: Memtable | None = None  # immutable while it is being flushed
        self._layout = layout
        self._disk = Tables(database, layout)
        self._gaps = Gaps()
        self.live_bytes = self._live_bytes_before = self._disk.status.live_bytes
        self._revision = self._index = 0  # of the latest change
        self._last_read: dict[bytes, Head | None] = {}  # a write often follows a read of its key
        self._loads = 0  # the versions that the current read has followed

    @property
    def last(self) -> Position:
        """The history position of the latest change to any key, or b"" if there is none.

        A position encodes a revision, and the change's sequence number within that revision.
        """
        for memtable in (self.memtable, self.frozen):
            if memtable is not None and memtable.versions:
                return memtable.versions[-1].position
        return self._disk.status.last

    @property
    def live_keys(self) -> int:
        """The number of current keys."""
        return self._disk.status.live_keys + sum(each.key_growth for each in self._memtables)

    def middle_key(self) -> bytes:
        """Return a key that has about half of the keys before it, or b"" if none exist."""
        memtable = max(self._memtables, key=lambda each: each.key_growth)
        if memtable.key_growth > self._disk.status.live_keys:  # as early in a bulk load
            step = 1 + len(memtable.newest) // MIDDLE_SAMPLES
            sample = islice(memtable.newest.values(), 0, None, step)
            if keys := sorted(version.key for version in sample if version.number):
                return keys[len(keys) // 2]
        return self._disk.live.key_at(self._disk.status.live_keys // 2)

    @property
    def _memtables(self) -> list[Memtable]:
        """The memtables, oldest first."""
        return [self.frozen, self.memtable] if self.frozen is not None else [self.memtable]

    # Flushes

    def freeze(self) -> Memtable:
        """Set the memtable aside for a flush and return it. Further changes go into a new one."""
        self.frozen = self.memtable
        self.memtable = Memtable()
        return self.frozen

    def thaw(self) -> None:
        """Undo `freeze` after a failed flush, by merging the frozen memtable and the new one."""
        if self.frozen is not None:
            for version in self.memtable.versions:
                self.frozen.add(version, 0)
            self.frozen.data_bytes += self.memtable.data_bytes
            self.memtable = self.frozen
            self.frozen = None

    def release(self, database: Database) -> None:
        """Drop the flushed memtable, and read from `database`, which now contains its changes."""
        self.read_from(database)
        self.frozen = None
        if self.memtable.key_growth >= 0:  # or else many tombstones may be waiting for a flush
            self._gaps = Gaps()
        self._last_read = {}

    def read_from(self, database: Database) -> None:
        """Read the flushed versions from `database` from now on."""
        self._disk = Tables(database, self._layout, self._disk.verified)

    # Writes

    def put(self, revision: int, key: bytes, value: bytes, expiry: int = 0) -> int:
        """Set a key's value and expiry, and return its previous expiry.

        An expiry is a lease ID if positive, a negated deadline if negative, and 0 for neither.
        """
        replaced = self.put_all([(revision, key, value, expiry)])
        return replaced.get(key, 0)

    def put_all(self, writes: Sequence[KeyWrite]) -> dict[bytes, int]:
        """Apply puts in order, and return the previous expiry of each key that had one."""
        memtable = self.memtable
        disk = self._disk
        interval = self._layout.checkpoint_interval
        frozen = self.frozen.newest if self.frozen else {}
        old_expiries = {}
        if disk.is_cold:
            disk.read_heads_ahead(key for _, key, _, _ in writes if key not in memtable.newest)
        if len(writes) >= self._layout.bulk_puts_min and self._try_create_all(writes):
            return {}
        for revision, key, value, expiry in writes:
            head = (
                memtable.newest.get(key)
                or frozen.get(key)
                or self._last_read.get(key)
                or disk.head(disk.live, key, verify_absence=False)
                or disk.head(disk.deleted, key, verify_absence=False)
            )
            at = self._next_position(revision)
            created = revision
            number = 1
            growth = 1
            depth = 1
            previous = b""
            if head is not None:
                depth = (head.depth + 1) % interval
                previous = head.position
                is_same_revision = head.mod_revision == revision
                if is_same_revision:
                    memtable.mark_overwritten(head.position)
                if head.number:
                    created = head.create_revision
                    old = head.value
                    old_length = old.length if type(old) is Unloaded else value_length(head)
                    growth = 0
                    number = head.number + (not is_same_revision)
                    self.live_bytes -= len(key) + old_length
                if head.expiry:
                    old_expiries[key] = head.expiry
            size = len(key) + (len(value) if type(value) is bytes else value.length)
            self.live_bytes += size
            new = Version(
                key, created, revision, number, value, expiry, at, depth, previous, growth
            )
            memtable.add(new, size)
            if self._gaps.edges:
                self._gaps.remove(key)
        return old_expiries

    def _try_create_all(self, writes: Sequence[KeyWrite]) -> bool:
        """Add the keys of one revision at once if all are clearly new, as they are in a restore."""
        revision, last_revision = writes[0][0], writes[-1][0]
        if revision != last_revision:
            return False
        _, keys, values, _ = zip(*writes, strict=True)
        start, end = min(keys), max(keys) + b"\0"
        if (
            self._disk.live.has_rows(start, end)
            or self._disk.deleted.has_rows(start, end)
            or len(set(keys)) < len(keys)
            or not all(each.newest.keys().isdisjoint(keys) for each in self._memtables)
        ):
            return False
        _, first = split_position(self._next_position(revision))
        self._index = first + len(writes) - 1
        positions = map(position_of, repeat(revision), range(first, self._index + 1))
        number = depth = growth = 1
        versions = [
            Version(key, revision, revision, number, value, expiry, at, depth, b"", growth)
            for (_, key, value, expiry), at in zip(writes, positions, strict=True)
        ]
        size = sum(map(len, keys + values))
        self.live_bytes += size
        self.memtable.add_created(keys, versions, size)
        if self._gaps.edges:
            for key in keys:
                self._gaps.remove(key)
        return True

    def append(self, revision: int, key: bytes, suffix: bytes) -> None:
        """Append to a key's value, creating the key if it does not exist."""
        head = self._head(key, LATEST)
        if head is not None and isinstance(head.value, Appended) and key in self.memtable.newest:
            buffer = head.value.buffer
            del buffer[head.value.length :]  # left by a rollback
            self.memtable.data_bytes -= head.value.length  # a flush writes the buffer only once
        else:
            buffer = bytearray(self._value(head) if head else b"")
        buffer += suffix
        expiry = head.expiry if head else 0
        self.put_all([(revision, key, Appended(buffer, len(buffer)), expiry)])

    def delete(self, revision: int, key: bytes) -> int | None:
        """Delete a key and return the expiry that it had, or None if it did not exist.

        An expiry is a lease ID if positive, a negated deadline if negative, and 0 for neither.
        """
        head = self._head(key, LATEST)
        if head is None:
            return None
        self._delete_all(revision, [head])
        return head.expiry

    def delete_chunk(self, revision: int, start: bytes, end: bytes, limit: int = 0) -> Chunk:
        """Delete a bounded number of keys from the start of a range, at most a nonzero `limit`.

        The result lists the deleted keys without their values, and the range that remains.
        """
        heads, rest, work = self._heads(start, end, LATEST, reverse=False)
        if 0 < limit < len(heads):
            rest = heads[limit].key, end
            heads = heads[:limit]
        self._delete_all(revision, heads)
        if len(heads) > GAP_KEYS_MIN:  # or the next scan, such as a scrub, would visit all of them
            self._gaps.add(start, rest[0] if rest else end)
        return Chunk(_without_values(heads), rest, work + 2 * len(heads))

    def restore(self, key: bytes, record: Record | None, *, is_new: bool = False) -> int:
        """Store a key from an import or a split region, keeping its original revisions.

        A `record` of None deletes the key. Return the expiry (encoded lease or TTL) of the record
        that was replaced, or 0. `is_new` promises that there is none, which saves looking it up.

        Use this only to fill a new keyspace before any ordinary write, because it bypasses the MVCC
        history. The keys are stored at positions before the first revision.
        """
        if last := self.last:  # an import continues after a restart
            self._revision, self._index = split_position(last)
        head = None if is_new else self._head(key, LATEST)
        if head is not None:
            self._delete_all(0, [head])
        if record is not None:
            size = len(key) + len(record.value)
            self.live_bytes += size
            position = self._next_position(0)
            restored = Version(key, *record, position, depth=1, previous=b"", key_growth=1)
            self.memtable.add(restored, size)
        return head.expiry if head else 0

    def restore_event(self, key: bytes, position: Position) -> None:
        """Add an event that reports a restored key's state, or its deletion if it is missing.

        The event has no previous value. No key can be restored after this.
        """
        if head := self._head(key, LATEST):
            row = row_with(head, self._value(head))
            previous = head.position
            depth = (head.depth + 1) % self._layout.checkpoint_interval
        else:
            revision, _ = split_position(position)
            row = _deletion_row(key, revision)
            previous = b""
            depth = 1
        event = Version(*row, position, depth, previous, key_growth=0)
        self.memtable.add(event, len(key) + value_length(event))

    def skip_to(self, revision: int) -> None:
        """Advance the keyspace's current revision to `revision`, without changing any key.

        This writes a dummy change at `revision`. To remove it again, the caller must compact the
        history up to `revision` in the next flush.
        """
        row = _deletion_row(b"", revision)
        position = position_of(revision, 0)
        dummy = Version(*row, position, depth=1, previous=b"", key_growth=0, is_overwritten=True)
        self.memtable.add(dummy, 0)

    def changes_in(self, revision: int) -> int:
        """Return how many changes were made at `revision`, which must be the latest revision."""
        return self._index + 1 if revision == self._revision else 0

    def growth_in(self, revision: int) -> int:
        """Return by how many bytes the writes of `revision` grew the current keys and values.

        The result is negative if they shrank. `revision` must be the latest revision.
        """
        return self.live_bytes - self._live_bytes_before if revision == self._revision else 0

    def undo(self, revision: int) -> int:
        """Roll back one batch of the changes made at `revision`, which is not committed yet.

        Return how many changes are left to undo. Call this repeatedly until it returns 0.
        """
        remaining = self.changes_in(revision)
        if not remaining:
            return 0
        count = min(remaining, self._layout.batch)
        for _ in range(count):
            self._gaps.remove(self.memtable.pop().key)
        self._index -= count
        if count == remaining:
            self._revision, self.live_bytes = 0, self._live_bytes_before
        return remaining - count

    def _delete_all(self, revision: int, heads: list[HeadOrVersion]) -> None:
        memtable = self.memtable
        interval = self._layout.checkpoint_interval
        for head in heads:
            key = head.key
            position = self._next_position(revision)
            if head.mod_revision == revision:
                memtable.mark_overwritten(head.position)
            self.live_bytes -= len(key) + value_length(head)
            depth = (head.depth + 1) % interval
            deletion = Version(key, 0, revision, 0, b"", 0, position, depth, head.position, -1)
            memtable.add(deletion, len(key))

    def _next_position(self, revision: int) -> Position:
        if revision == self._revision:
            self._index += 1
        else:
            self._revision, self._index, self._live_bytes_before = revision, 0, self.live_bytes
        return position_of(revision, self._index)

    # Reads of one key

    def get(self, key: bytes, before: Position = LATEST) -> bytes | None:
        """Return a key's value, or None if it does not exist.

        By default this reads the latest version. Pass `before` to read at an earlier point in the
        history.
        """
        head = self._head(key, before)
        if head is None:
            return None
        if type(head.value) is Unloaded:
            head = self._disk.version(head.position)
        return head.value if type(head.value) is bytes else self._value(head)

    def record(self, key: bytes, before: Position = LATEST, *, value: bool = True) -> Record | None:
        """Return a key's value and metadata, or None if it does not exist.

        By default this reads the latest version. Pass `before` to read at an earlier point in the
        history. With `value=False`, the value is not read, and is returned as b"".
        """
        head = self._head(key, before)
        if head is None:
            return None
        data = self._value(head) if value else b""
        fields = head.create_revision, head.mod_revision, head.number, data, head.expiry
        record: Record = _new(Record, fields)
        return record

    def size(self, key: bytes) -> int:
        """Return the length of a key's latest value, or 0 if it does not exist."""
        head = self._head(key, LATEST)
        return 0 if head is None else value_length(head)

    def _head(self, key: bytes, before: Position) -> HeadOrVersion | None:
        """Return a key's version as of position `before`, or None if the key did not exist then."""
        head: HeadOrVersion | None = self.memtable.newest.get(key)
        if head is None and self.frozen is not None:
            head = self.frozen.newest.get(key)
        if head is None:
            disk = self._disk
            head = disk.head(disk.live, key)
            self._last_read = {key: head}
            if head is None and before <= disk.status.last:
                head = disk.head(disk.deleted, key)
            if head is None:
                return None
        if head.position >= before:
            return self._rewind(head, before)
        return head if head.number else None

    def _rewind(self, head: HeadOrVersion, before: Position) -> Version | None:
        """Return the version that a key had just before the history position `before`.

        `head` is a later version of that key. Return None if the key did not exist at that
        position.
        """
        first = self._first_since(head, before)
        return None if first.key_growth > 0 or not first.previous else self._version(first.previous)

    def _first_since(self, head: HeadOrVersion, position: Position) -> Version:
        """Return a key's first version that was written at or after `position` in the history.

        `head` is a version of that key at or after `position`. The search goes backwards from it.
        """
        version = head if isinstance(head, Version) else self._version(head.position)
        may_skip = True
        while version.previous >= position:
            if may_skip and not version.depth:
                version = self._first_checkpoint(version.key, position)
                may_skip = False
            else:
                version = self._version(version.previous)
        return version

    def _first_checkpoint(self, key: bytes, position: Position) -> Version:
        """Return the key's oldest checkpoint at or after `position`. Such a checkpoint must exist.

        Every n-th version of a key is indexed as a checkpoint, so that it can be found without
        walking the key's chain of versions.
        """
        is_on_disk = position <= self._disk.status.last
        checkpoint = self._disk.first_checkpoint(key, position) if is_on_disk else None
        for memtable in self._memtables:
            positions = memtable.checkpoints.get(key)
            if checkpoint is None and positions and positions[-1] >= position:
                checkpoint = positions[bisect_left(positions, position)]
        assert checkpoint is not None
        return self._version(checkpoint)

    def _version(self, position: Position) -> Version:
        self._loads += 1
        version = self.memtable.at(position)
        if version is None and self.frozen is not None:
            version = self.frozen.at(position)
        return version or self._disk.version(position)

    def _value(self, head: HeadOrVersion) -> bytes:
        """Return a version's value, loading it from disk if necessary."""
        value = head.value
        if type(value) is Unloaded:
            value = self._disk.version(head.position).value
        if type(value) is Appended or type(value) is InBlob:
            return _bytes_of(value, self._disk.blobs([value]))
        return value

    def _rows(self, heads: Sequence[HeadOrVersion]) -> list[Row]:
        """Convert heads and versions to rows, loading their values from disk if necessary."""
        kinds = set(map(type, map(_value_of, heads)))
        if kinds <= {bytes}:
            return list(map(row_of, heads))
        if kinds == {Unloaded}:
            return self._rows(self._disk.versions(list(map(position_of_version, heads))))
        if Unloaded in kinds:
            unloaded = [head.position for head in heads if type(head.value) is Unloaded]
            loaded = iter(self._disk.versions(unloaded))
            heads = [next(loaded) if type(head.value) is Unloaded else head for head in heads]
        values = list(map(_value_of, heads))
        blobs = self._disk.blobs(values)
        return [
            row_of(head) if type(value) is bytes else row_with(head, _bytes_of(value, blobs))
            for head, value in zip(heads, values, strict=True)
        ]

    def _optional_rows(self, versions: Sequence[Version | None]) -> list[Row | None]:
        rows = iter(self._rows([version for version in versions if version]))
        return [next(rows) if version else None for version in versions]

    # Reads of a range

    def scan(
        self,
        start: bytes,
        end: bytes,
        before: Position = LATEST,
        *,
        reverse: bool = False,
        values: bool = True,
        limit: int = 0,
    ) -> Chunk:
        """Read a bounded number of keys from the start of `[start, end)`.

        With `reverse`, read backwards from the end. With `values=False`, return empty values. A
        nonzero `limit` is the maximum number of keys. The result includes the range that is still
        unread.
        """
        heads, rest, work = self._heads(start, end, before, reverse=reverse, wanted=limit)
        if reverse:
            heads.reverse()
        count = min(limit or len(heads), len(heads))
        size = 0
        if values:
            count, size = _within_chunk_bytes(heads[:count])
        if count < len(heads):
            last_key = heads[count - 1].key
            heads = heads[:count]
            rest = (start, last_key) if reverse else (last_key + b"\0", end)
        if not values:
            return Chunk(_without_values(heads), rest, work)
        return Chunk(self._rows(heads), rest, work + count + size // BYTES_PER_WORK)

    def count(self, start: bytes, end: bytes, before: Position) -> tuple[int, KeyRange | None, int]:
        """Count the keys in `[start, end)` just before the history position `before`.

        To limit the work per call, this may count only the first part of the range.

        Returns:
            The count; the part of the range that is still uncounted, or None; and an estimate of
            the rows visited.
        """
        if end and start >= end:
            return 0, None, 1
        memtables = self._memtables
        later = sum(len(memtable.versions) - memtable.index_of(before) for memtable in memtables)
        later_max = RECENT_BATCHES_MAX * self._layout.batch
        if before <= self._disk.status.last and later <= later_max:
            flushed = self._disk.count_versions_from(before, later_max // FLUSHED_VERSION_COST)
            later += FLUSHED_VERSION_COST * flushed
        if later > later_max:
            heads, rest, work = self._heads(start, end, before, reverse=False)
            return len(heads), rest, work
        count, high = self._disk.live.count(start, end)
        position = before
        while b"" < position <= self._disk.status.last:
            versions, position = self._disk.versions_from(position)
            count -= sum([version.key_growth for version in _in_range(versions, start, high)])
        for memtable in memtables:
            count += memtable.growth(start, high)
            undone = _in_range(memtable.versions[memtable.index_of(before) :], start, high)
            count -= sum([version.key_growth for version in undone])
        work = self._layout.segment.rows + count // self._layout.segment.rows + later // 10
        return count, None if high == end else (high, end), work

    def _heads(
        self, start: bytes, end: bytes, before: Position, *, reverse: bool, wanted: int = 0
    ) -> tuple[list[HeadOrVersion], KeyRange | None, int]:
        """Read a batch of keys in `[start, end)`, as they were just before the change at `before`.

        Reading begins at `start`, or at `end` if `reverse` is set. A nonzero `wanted` says how many
        keys the caller needs, so that the batch may be smaller.

        Returns:
            Each key's version at that time, in key order; the range that is still unread, or None;
            and an estimate of the rows visited.
        """
        is_latest = before > self.last
        part = self._gaps.skip(start, end, reverse=reverse) if is_latest else (start, end)
        if part is None or (end and start >= end):
            return [], None, 1
        self._loads = 0
        newest, (low, high) = self._newest(*part, before, reverse=reverse, wanted=wanted)
        if not is_latest:
            rewound = [self._rewind(v, before) if v.position >= before else v for v in newest]
            heads = [head for head in rewound if head and head.number]
        else:
            heads = [head for head in newest if head.number]
            if len(newest) - len(heads) > (GAP_KEYS_MIN if heads else 0):
                self._remember_gap(heads, low, high, reverse=reverse)
        rest = None
        if (low, high) != part:
            start, end = part
            rest = (start, low) if reverse else (high, end)
        return heads, rest, 20 + len(newest) + 3 * self._loads

    def _newest(
        self, start: bytes, end: bytes, before: Position, *, reverse: bool, wanted: int = 0
    ) -> tuple[list[HeadOrVersion], KeyRange]:
        """Read one batch of keys from `[start, end)`: their latest versions, and the range covered.

        The batch is taken from the start of the range, or from its end if `reverse` is set. It
        includes deleted keys, because they may still have existed at `before`, the history position
        that the caller is reading. Deleted keys on disk are left out if everything on disk is older
        than `before`.
        """
        disk = self._disk
        keys, bodies, part = disk.live.read(start, end, reverse=reverse)
        newest: list[HeadOrVersion] = [*decode_heads(keys, bodies)]
        others: list[HeadOrVersion] = []
        if before <= disk.status.last:
            keys, bodies, part = disk.deleted.read(*part, reverse=reverse)
            others += decode_heads(keys, bodies)
        rows = self._layout.segment.rows
        if wanted and not (newest or others):  # or the next batch would decode those rows again
            rows = min(rows, wanted + 2 * GAP_KEYS_MIN)
        for memtable in self._memtables:
            keys, part = memtable.keys.read(*part, rows, reverse=reverse)
            others += filter(None, map(memtable.newest.get, keys))
        if others:
            by_key = {version.key: version for version in (*newest, *others)}
            newest = [by_key[key] for key in sorted(by_key)]
        low, high = part
        is_narrowed = newest and (newest[0].key < low or b"" < high <= newest[-1].key)
        return _in_range(newest, *part) if is_narrowed else newest, part

    def _remember_gap(
        self, heads: list[HeadOrVersion], low: bytes, high: bytes, *, reverse: bool
    ) -> None:
        """Record a range in which a scan found only deleted keys, so that later scans skip it.

        `heads` holds the existing keys that the scan found in `[low, high)`. The recorded range is
        the part that the scan visited before reaching any of them.
        """
        if heads:
            low, high = (heads[-1].key + b"\0", high) if reverse else (low, heads[0].key)
        self._gaps.add(low, high)

    # Reads of the history

    def events(
        self, start: bytes, end: bytes, since: Position, before: Position, *, previous: bool = False
    ) -> EventChunk:
        """Read a bounded number of watch events for the keys in `[start, end)`, oldest first.

        Only changes in `[since, before)` are read. Each of these bounds is a revision and an index
        within it. Several changes to a key in one revision form a single event. With `previous`,
        the result also has the version of the key that each event replaced.
        """
        if since >= before:  # the watch is up to date
            return EventChunk([], [], None, 20)
        self._loads = 0
        versions, resume = self._versions_from(since)
        work = 20 + (len(versions) if since <= self._disk.status.last else len(versions) // 10)
        if versions and versions[-1].position >= before:
            versions = [version for version in versions if version.position < before]
        events = [
            version
            for version in _in_range(versions, start, end)
            if not version.is_overwritten and (version.number or self._has_existed(version))
        ]
        if not events and resume is not None and resume <= self._disk.status.last:
            resume = self._skip_unrelated(start, end, resume)
        count, size = _within_chunk_bytes(events)
        replaced: list[Version | None] = []
        for version in events[:count] if previous else ():
            old = self._rewind(version, position_of(version.mod_revision, 0))
            is_restored = old and old.mod_revision == version.mod_revision  # see `restore_event`
            replaced.append(None if is_restored else old)
            size += value_length(old) if old else 0
            if size >= 2 * CHUNK_BYTES:
                count = len(replaced)
                break
        if count < len(events):
            events, resume = events[:count], events[count].position
        return EventChunk(
            self._rows(events),
            self._optional_rows(replaced) if replaced else [],
            resume if resume is not None and resume < before else None,
            work + count + 3 * self._loads + size // BYTES_PER_WORK,
        )

    def count_changes(self, since: Position) -> int:
        """Return the number of changes from a position on, which must not have been compacted."""
        count = sum(len(each.versions) - each.index_of(since) for each in self._memtables)
        if since <= self._disk.status.last:
            count += self._disk.count_all_versions_from(since)
        return count

    def changed_keys(self, since: Position) -> list[bytes] | None:
        """Return the keys that changed at or after the history position `since`.

        Return None if that would be slow: some of the changes are on disk, or there are too many.
        """
        if since <= self._disk.status.last:
            return None
        keys: list[bytes] = []
        for memtable in self._memtables:
            first = memtable.index_of(since)
            if len(memtable.versions) - first > RECENT_BATCHES_MAX * self._layout.batch:
                return None
            keys += [version.key for version in memtable.versions[first:]]
        return keys

    def recent_changes(self, since: Position, limit: int) -> tuple[list[Any], Position | None]:
        """List up to `limit` unflushed changes, starting at the history position `since`.

        Replicas hash these changes to detect divergence.

        Returns:
            The changes, and the position at which to continue, or None if no changes remain.
        """
        versions = self.memtable.versions
        first = self.memtable.index_of(since)
        changes = [
            row_of(each) if type(each.value) is bytes else _summary_of_append(each)
            for each in versions[first : first + limit]
        ]
        return changes, versions[first + limit].position if first + limit < len(versions) else None

    def _versions_from(self, since: Position) -> tuple[list[Version], Position | None]:
        """Read the next batch of the MVCC history, starting at the position `since`.

        Return the key versions in the order written, and the position at which to continue, or None
        at the end of the history.
        """
        if since <= self._disk.status.last:
            versions, resume = self._disk.versions_from(since)
            return versions, resume or self._first_unflushed()
        versions = []
        limit = self._layout.batch
        for memtable in self._memtables:
            first = memtable.index_of(since)
            versions += memtable.versions[first : first + limit + 1]
        return versions[:limit], versions[limit].position if len(versions) > limit else None

    def _first_unflushed(self) -> Position | None:
        return next((each.versions[0].position for each in self._memtables if each.versions), None)

    def _has_existed(self, deletion: Version) -> bool:
        """Return whether a deleted key existed before the revision that deleted it.

        The result is False if one transaction both created and deleted the key.
        """
        revision_start = position_of(deletion.mod_revision, 0)
        return deletion.previous < revision_start or bool(self._rewind(deletion, revision_start))

    def _skip_unrelated(self, start: bytes, end: bytes, since: Position) -> Position | None:
        """Find the first change to a key in `[start, end)` from the history position `since` on.

        Return the position at which to continue reading, or None if no later change affects the
        range.
        """
        if end and start >= end:
            return None
        first = None
        remaining = NARROW_KEYS_MAX
        for _ in range(4):  # even a single key may be at the edge of a segment
            newest, (_, high) = self._newest(start, end, since, reverse=False)
            remaining -= len(newest)
            if remaining < 0:
                break
            for head in newest:
                if head.position >= since:
                    first = min(first or LATEST, self._first_since(head, since).position)
            if high == end:
                return first
            start = high
        return since


def _deletion_row(key: bytes, revision: int) -> Row:
    return key, 0, revision, 0, b"", 0


def _summary_of_append(version: Version) -> tuple[bytes, int, int, int, int]:
    """Describe an append by its length, because hashing the whole value would be quadratic."""
    length = value_length(version)
    return version.key, version.create_revision, version.mod_revision, version.number, length


def _bytes_of(value: Appended | InBlob, blobs: dict[Position, bytes]) -> bytes:
    buffer = blobs[value.owner] if isinstance(value, InBlob) else value.buffer
    return bytes(buffer[: value.length])


def _in_range[VersionT: HeadOrVersion](
    versions: list[VersionT], start: bytes, end: bytes
) -> list[VersionT]:
    if end:
        return [version for version in versions if start <= version.key < end]
    return [version for version in versions if start <= version.key] if start else versions


def _without_values(versions: list[HeadOrVersion]) -> list[Row]:
    return [
        (each.key, each.create_revision, each.mod_revision, each.number, b"", each.expiry)
        for each in versions
    ]


def _within_chunk_bytes(versions: Sequence[HeadOrVersion]) -> tuple[int, int]:
    """Return how many of `versions` one range read returns, and the total size of their values.

    Versions are counted in order, up to and including the one that brings the total to
    `CHUNK_BYTES`. If the total stays below that limit, all versions are counted.
    """
    lengths = [
        len(value) if type(value) is bytes else value.length for value in map(_value_of, versions)
    ]
    sizes = list(accumulate(lengths, initial=0))
    count = min(len(versions), bisect_left(sizes, CHUNK_BYTES))
    return count, sizes[count]
