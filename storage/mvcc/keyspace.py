"""The keys of one space at current and past revisions: tables on disk, overlaid with memtables.

Every read names a position and sees the changes before it. A transaction that is still being
applied is therefore invisible to other readers. No method does more than a small, bounded amount of
work, and none keeps a cursor, so a long operation can continue after a flush.
"""

from bisect import bisect_left
from collections.abc import Sequence
from typing import Any

from ...messages.history import (
    LATEST,
    Chunk,
    EventChunk,
    KeyRange,
    Position,
    Record,
    Row,
    position_of,
)
from .database import Database
from .gaps import GAP_KEYS_MIN, Gaps
from .memtable import Memtable
from .tables import Layout, Tables, decode_heads
from .version import (
    CREATE_REVISION,
    DELTA,
    DEPTH,
    EXPIRY,
    IS_OVERWRITTEN,
    KEY,
    MOD_REVISION,
    POSITION,
    PREVIOUS,
    ROW,
    VALUE,
    VERSION,
    Version,
    value_length,
)

CHUNK_BYTES = 524_288
"""A chunk ends once its values reach this size."""

BYTES_PER_WORK = 4_096
"""Loading this many bytes takes about as long as visiting one row."""

RECENT_BATCHES_MAX = 20
"""A past revision is counted from the current count if at most this many batches followed it."""

NARROW_KEYS_MAX = 64
"""In a range with at most this many keys, a watch finds the next change by following the keys."""

_new: Any = tuple.__new__  # twice as fast as calling a NamedTuple class


class Keyspace:
    """Multi-version storage for one space. It implements `Keyspace` in kv/state/stores.py."""

    def __init__(self, database: Database, layout: Layout) -> None:
        self.memtable = Memtable()
        self.frozen: Memtable | None = None  # immutable while it is being flushed
        self._layout = layout
        self._disk = Tables(database, layout)
        self._gaps = Gaps()
        self.live_bytes = self._live_bytes_before = self._disk.status.live_bytes
        self._revision = self._index = 0  # of the latest change
        self._loads = 0  # the versions that the current read has followed

    @property
    def last(self) -> Position:
        """The position of the latest change, or b"" if there has been none."""
        for memtable in (self.memtable, self.frozen):
            if memtable is not None and memtable.versions:
                position: Position = memtable.versions[-1][POSITION]
                return position
        return self._disk.status.last

    @property
    def _memtables(self) -> list[Memtable]:
        """The memtables, oldest first."""
        return [self.frozen, self.memtable] if self.frozen is not None else [self.memtable]

    # Flushes

    def freeze(self) -> Memtable:
        """Set the memtable aside for a flush and return it. Further changes go into a new one."""
        self.frozen, self.memtable = self.memtable, Memtable()
        return self.frozen

    def thaw(self) -> None:
        """Make the frozen memtable active again after its flush failed."""
        if self.frozen is not None:
            for version in self.memtable.versions:
                self.frozen.add(version, 0)
            self.frozen.data_bytes += self.memtable.data_bytes
            self.memtable, self.frozen = self.frozen, None

    def release(self, database: Database) -> None:
        """Drop the frozen memtable, and switch to a view of the database that contains it."""
        self._disk = Tables(database, self._layout, self._disk.verified)
        self.frozen, self._gaps = None, Gaps()

    # Writes

    def put(self, revision: int, key: bytes, value: bytes, expiry: int = 0) -> int:
        """Set a key's value and expiry, and return its previous expiry."""
        return self._write(revision, key, self._head_for_write(key), value, len(value), expiry)

    def append(self, revision: int, key: bytes, suffix: bytes) -> None:
        """Append to a key's value, creating the key if it does not exist."""
        head = self._head_for_write(key)
        if head is not None and key in self.memtable.newest and type(head[VALUE]) is tuple:
            buffer, length = head[VALUE]
            del buffer[length:]  # left by a rollback
            self.memtable.data_bytes -= length  # a flush writes the buffer only once
        else:
            buffer = bytearray(self._row(head)[4] if head else b"")
        buffer += suffix
        expiry = head[EXPIRY] if head else 0
        self._write(revision, key, head, (buffer, len(buffer)), len(buffer), expiry)

    def delete(self, revision: int, key: bytes) -> int | None:
        """Delete a key and return its expiry, or return None if it does not exist."""
        head = self._head(key, LATEST)
        if head is None:
            return None
        self._delete_all(revision, [head])
        expiry: int = head[EXPIRY]
        return expiry

    def delete_chunk(self, revision: int, start: bytes, end: bytes) -> Chunk:
        """Delete the first keys of a range, and return them with empty values."""
        heads, rest, work = self._heads(start, end, LATEST, reverse=False)
        self._delete_all(revision, heads)
        return Chunk(_without_values(heads), rest, work + 2 * len(heads))

    def changes_in(self, revision: int) -> int:
        """Return how many changes `revision` has made. No later revision may have made any."""
        return self._index + 1 if revision == self._revision else 0

    def growth_in(self, revision: int) -> int:
        """Return how much `revision`, which must be the latest, has added to `live_bytes`."""
        return self.live_bytes - self._live_bytes_before if revision == self._revision else 0

    def undo(self, revision: int) -> int:
        """Undo a batch of the changes of an uncommitted revision, and return how many remain."""
        remaining = self.changes_in(revision)
        if not remaining:
            return 0
        count = min(remaining, self._layout.batch)
        for _ in range(count):
            self._gaps.remove(self.memtable.pop()[KEY])
        self._index -= count
        if count == remaining:
            self._revision, self.live_bytes = 0, self._live_bytes_before
        return remaining - count

    def _head_for_write(self, key: bytes) -> Version | None:
        """Return a key's latest version, even if it is a deletion."""
        head = self.memtable.newest.get(key) or (self.frozen and self.frozen.newest.get(key))
        disk = self._disk
        return (
            head
            or disk.head(disk.live, key, verify_absence=False)
            or disk.head(disk.deleted, key, verify_absence=False)
        )

    def _write(
        self, revision: int, key: bytes, head: Version | None, value: object, size: int, expiry: int
    ) -> int:
        position = self._next_position(revision)
        if self._gaps.edges:
            self._gaps.remove(key)
        created, number, delta, old_expiry, depth, previous = revision, 1, 1, 0, 1, b""
        self.live_bytes += size
        if head is not None:
            depth, previous = (head[DEPTH] + 1) % self._layout.checkpoint_interval, head[POSITION]
            is_same_revision = head[MOD_REVISION] == revision
            if is_same_revision:
                self.memtable.mark_overwritten(head)
            if head[VERSION]:
                created, old_expiry, delta = head[CREATE_REVISION], head[EXPIRY], 0
                number = head[VERSION] + (not is_same_revision)
                self.live_bytes -= value_length(head)
        if delta:
            self.live_bytes += len(key)
        self.memtable.add(
            (
                key,
                created,
                revision,
                number,
                value,
                expiry,
                position,
                depth,
                previous,
                delta,
                False,
            ),
            len(key) + size,
        )
        return old_expiry

    def _delete_all(self, revision: int, heads: list[Version]) -> None:
        memtable, interval = self.memtable, self._layout.checkpoint_interval
        for head in heads:
            key, position = head[KEY], self._next_position(revision)
            if head[MOD_REVISION] == revision:
                memtable.mark_overwritten(head)
            self.live_bytes -= len(key) + value_length(head)
            depth, previous = (head[DEPTH] + 1) % interval, head[POSITION]
            memtable.add(
                (key, 0, revision, 0, b"", 0, position, depth, previous, -1, False), len(key)
            )

    def _next_position(self, revision: int) -> Position:
        if revision == self._revision:
            self._index += 1
        else:
            self._revision, self._index, self._live_bytes_before = revision, 0, self.live_bytes
        return position_of(revision, self._index)

    # Reads of one key

    def get(self, key: bytes, before: Position = LATEST) -> bytes | None:
        """Return a key's value, or None if it does not exist."""
        head = self._head(key, before)
        if head is None:
            return None
        value = head[VALUE]
        return value if type(value) is bytes else self._row(head)[4]

    def record(self, key: bytes, before: Position = LATEST) -> Record | None:
        """Return a key's value and metadata, or None if it does not exist."""
        head = self._head(key, before)
        return None if head is None else _new(Record, self._row(head)[1:])

    def size(self, key: bytes) -> int:
        """Return the length of a key's latest value, or 0 if it does not exist."""
        head = self._head(key, LATEST)
        return 0 if head is None else value_length(head)

    def _head(self, key: bytes, before: Position) -> Version | None:
        """Return a key's last version before a position, or None if it did not exist then."""
        head = self.memtable.newest.get(key) or (self.frozen and self.frozen.newest.get(key))
        if not head:
            disk = self._disk
            head = disk.head(disk.live, key)
            if head is None and before <= disk.status.last:
                head = disk.head(disk.deleted, key)
            if head is None:
                return None
        if head[POSITION] >= before:
            return self._rewind(head, before)
        return head if head[VERSION] else None

    def _rewind(self, head: Version, before: Position) -> Version | None:
        """Like `_head`, given a version of the key at or after `before`."""
        first = self._first_since(head, before)
        return None if first[DELTA] > 0 else self._version(first[PREVIOUS])

    def _first_since(self, head: Version, position: Position) -> Version:
        """Return a key's first version at or after a position, given a later one."""
        version = self._version(head[POSITION]) if type(head[VALUE]) is int else head
        may_skip = True
        while version[PREVIOUS] >= position:
            if may_skip and not version[DEPTH]:
                version, may_skip = self._first_checkpoint(version[KEY], position), False
            else:
                version = self._version(version[PREVIOUS])
        return version

    def _first_checkpoint(self, key: bytes, position: Position) -> Version:
        """Return a key's first checkpoint at or after a position. There must be one."""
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
        version = self.memtable.at(position) or (self.frozen and self.frozen.at(position))
        return version or self._disk.version(position)

    def _row(self, head: Version) -> Row:
        """Load the value of one version or head."""
        version = self._disk.version(head[POSITION]) if type(head[VALUE]) is int else head
        return version[ROW] if type(version[VALUE]) is bytes else self._row_from_buffer(version)

    def _rows(self, versions: Sequence[Version]) -> list[Row]:
        """Load the values of versions or heads."""
        unloaded = [version[POSITION] for version in versions if type(version[VALUE]) is int]
        if unloaded:
            loaded = iter(self._disk.versions(unloaded))
            versions = [next(loaded) if type(each[VALUE]) is int else each for each in versions]
        return [
            version[ROW] if type(version[VALUE]) is bytes else self._row_from_buffer(version)
            for version in versions
        ]

    def _row_from_buffer(self, version: Version) -> Row:
        key, created, modified, number, (source, length), expiry = version[ROW]
        buffer = source if type(source) is bytearray else self._disk.blob(source)
        return key, created, modified, number, bytes(buffer[:length]), expiry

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
        """Read the first keys of `[start, end)`, or with `reverse` the last, in the scan's order.

        Without `values`, every value is empty. A `limit` other than 0 bounds the number of rows.
        """
        heads, rest, work = self._heads(start, end, before, reverse=reverse)
        if reverse:
            heads.reverse()
        count, size = min(limit or len(heads), len(heads)), 0
        if values:
            count, size = _within_chunk_bytes(heads[:count])
        if count < len(heads):
            last_key = heads[count - 1][KEY]
            heads, rest = heads[:count], (start, last_key) if reverse else (last_key + b"\0", end)
        if not values:
            return Chunk(_without_values(heads), rest, work)
        return Chunk(self._rows(heads), rest, work + count + size // BYTES_PER_WORK)

    def count(self, start: bytes, end: bytes, before: Position) -> tuple[int, KeyRange | None, int]:
        """Count the first keys of `[start, end)`.

        Returns:
            The count, the part of the range that is still uncounted, and the work done.
        """
        if end and start >= end:
            return 0, None, 1
        memtables = self._memtables
        later = sum(len(memtable.versions) - memtable.index_of(before) for memtable in memtables)
        if before <= self._disk.status.last or later > RECENT_BATCHES_MAX * self._layout.batch:
            heads, rest, work = self._heads(start, end, before, reverse=False)
            return len(heads), rest, work
        count, high = self._disk.live.count(start, end)
        for memtable in memtables:
            count += memtable.growth(start, high)
            undone = _in_range(memtable.versions[memtable.index_of(before) :], start, high)
            count -= sum([version[DELTA] for version in undone])
        work = self._layout.segment.rows + count // self._layout.segment.rows + later // 10
        return count, None if high == end else (high, end), work

    def _heads(
        self, start: bytes, end: bytes, before: Position, *, reverse: bool
    ) -> tuple[list[Version], KeyRange | None, int]:
        """Return the versions of the keys in one chunk, the unread range and the work done.

        The versions are in ascending order, and their values may not be loaded.
        """
        is_latest = before > self.last
        part = self._gaps.skip(start, end, reverse=reverse) if is_latest else (start, end)
        if part is None or (end and start >= end):
            return [], None, 1
        self._loads = 0
        newest, (low, high) = self._newest(*part, before, reverse=reverse)
        if not is_latest:
            rewound = [self._rewind(v, before) if v[POSITION] >= before else v for v in newest]
            heads = [head for head in rewound if head and head[VERSION]]
        else:
            heads = [head for head in newest if head[VERSION]]
            if len(newest) - len(heads) > (GAP_KEYS_MIN if heads else 0):
                self._remember_gap(heads, low, high, reverse=reverse)
        rest = None
        if (low, high) != part:
            rest = (part[0], low) if reverse else (high, part[1])
        return heads, rest, 20 + len(newest) + 3 * self._loads

    def _newest(
        self, start: bytes, end: bytes, before: Position, *, reverse: bool
    ) -> tuple[list[Version], KeyRange]:
        """Return the latest version of each key in one chunk, and the range that the chunk covers.

        Keys whose deletion is on disk are included only if they may have existed at `before`.
        """
        disk = self._disk
        keys, bodies, part = disk.live.read(start, end, reverse=reverse)
        newest, others = decode_heads(keys, bodies), []
        if before <= disk.status.last:
            keys, bodies, part = disk.deleted.read(*part, reverse=reverse)
            others += decode_heads(keys, bodies)
        for memtable in self._memtables:
            keys, part = memtable.keys.read(*part, self._layout.segment.rows, reverse=reverse)
            others += filter(None, map(memtable.newest.get, keys))
        if others:
            by_key = {version[KEY]: version for version in (*newest, *others)}
            newest = [by_key[key] for key in sorted(by_key)]
        is_narrowed = newest and (newest[0][KEY] < part[0] or b"" < part[1] <= newest[-1][KEY])
        return _in_range(newest, *part) if is_narrowed else newest, part

    def _remember_gap(
        self, heads: list[Version], low: bytes, high: bytes, *, reverse: bool
    ) -> None:
        """Record the deleted keys that a scan of `[low, high)` passed before its first key."""
        if heads:
            low, high = (heads[-1][KEY] + b"\0", high) if reverse else (low, heads[0][KEY])
        self._gaps.add(low, high)

    # Reads of the history

    def events(
        self, start: bytes, end: bytes, since: Position, before: Position, *, previous: bool = False
    ) -> EventChunk:
        """Read the first changes to `[start, end)` whose positions are in `[since, before)`.

        Several changes to one key in one revision are a single event. With `previous`, the chunk
        includes each key's row from before the revision.
        """
        self._loads = 0
        versions, resume = self._versions_from(since)
        work = 20 + (len(versions) if since <= self._disk.status.last else len(versions) // 10)
        if versions and versions[-1][POSITION] >= before:
            versions = [version for version in versions if version[POSITION] < before]
        events = [
            version
            for version in _in_range(versions, start, end)
            if not version[IS_OVERWRITTEN] and (version[VERSION] or self._has_existed(version))
        ]
        if not events and resume is not None and resume <= self._disk.status.last:
            resume = self._skip_unrelated(start, end, resume)
        count, size = _within_chunk_bytes(events)
        replaced: list[Version | None] = []
        for version in events[:count] if previous else ():
            replaced.append(old := self._rewind(version, position_of(version[MOD_REVISION], 0)))
            size += value_length(old) if old else 0
            if size >= 2 * CHUNK_BYTES:
                count = len(replaced)
                break
        if count < len(events):
            events, resume = events[:count], events[count][POSITION]
        old_rows = iter(self._rows([old for old in replaced if old]))
        return EventChunk(
            self._rows(events),
            [next(old_rows) if old else None for old in replaced],
            resume if resume is not None and resume < before else None,
            work + count + 3 * self._loads + size // BYTES_PER_WORK,
        )

    def changed_keys(self, since: Position) -> list[bytes] | None:
        """Return the key of each change from `since` on, or None if that would take long."""
        if since <= self._disk.status.last:
            return None
        keys: list[bytes] = []
        for memtable in self._memtables:
            first = memtable.index_of(since)
            if len(memtable.versions) - first > RECENT_BATCHES_MAX * self._layout.batch:
                return None
            keys += [version[KEY] for version in memtable.versions[first:]]
        return keys

    def recent_changes(self, since: Position, limit: int) -> tuple[list[Any], Position | None]:
        """Describe up to `limit` unflushed changes from `since` on, equally on every replica.

        Returns:
            The descriptions, and the position of the next change, if there is one.
        """
        versions, first = self.memtable.versions, self.memtable.index_of(since)
        changes = [
            each[ROW] if type(each[VALUE]) is bytes else (*each[:VALUE], each[VALUE][1])
            for each in versions[first : first + limit]
        ]
        return changes, versions[first + limit][POSITION] if first + limit < len(versions) else None

    def _versions_from(self, since: Position) -> tuple[list[Version], Position | None]:
        """Return a batch of consecutive versions, and the position at which to continue."""
        if since <= self._disk.status.last:
            versions, resume = self._disk.versions_from(since)
            return versions, resume or self._first_unflushed()
        versions, limit = [], self._layout.batch
        for memtable in self._memtables:
            first = memtable.index_of(since)
            versions += memtable.versions[first : first + limit + 1]
        return versions[:limit], versions[limit][POSITION] if len(versions) > limit else None

    def _first_unflushed(self) -> Position | None:
        return next((each.versions[0][POSITION] for each in self._memtables if each.versions), None)

    def _has_existed(self, deletion: Version) -> bool:
        """Return whether a deleted key existed before the revision that deleted it."""
        revision_start = position_of(deletion[MOD_REVISION], 0)
        return deletion[PREVIOUS] < revision_start or bool(self._rewind(deletion, revision_start))

    def _skip_unrelated(self, start: bytes, end: bytes, since: Position) -> Position | None:
        """Return a position at or after `since` before which `[start, end)` did not change.

        None means that the range has not changed at all.
        """
        if end and start >= end:
            return None
        first, remaining = None, NARROW_KEYS_MAX
        for _ in range(4):  # even a single key may be at the edge of a segment
            newest, (_, high) = self._newest(start, end, since, reverse=False)
            remaining -= len(newest)
            if remaining < 0:
                break
            for head in newest:
                if head[POSITION] >= since:
                    first = min(first or LATEST, self._first_since(head, since)[POSITION])
            if high == end:
                return first
            start = high
        return since


def _in_range(versions: list[Version], start: bytes, end: bytes) -> list[Version]:
    if end:
        return [version for version in versions if start <= version[KEY] < end]
    return [version for version in versions if start <= version[KEY]] if start else versions


def _without_values(versions: list[Version]) -> list[Row]:
    return [(each[0], each[1], each[2], each[3], b"", each[EXPIRY]) for each in versions]


def _within_chunk_bytes(versions: list[Version]) -> tuple[int, int]:
    """Return how many of the versions to put into one chunk, and the size of their values."""
    size = 0
    for count, length in enumerate(map(value_length, versions), 1):
        size += length
        if size >= CHUNK_BYTES:
            return count, size
    return len(versions), size
