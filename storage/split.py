"""Copies the keys of regions that split or merge to their children, while they keep serving.

Each node copies the keys that its own replica has flushed to disk, so a split sends no data over
the network. Keys that change meanwhile are copied again once they are flushed. At the end, the old
region is sealed (closed to writes), and only its last flush remains to be copied. The pause in
writes is therefore short, however large the region is. kv/placement/copy_rounds.py makes sure that
the copy gets that far.

After a crash, an unfinished copy is discarded and starts again.
"""

from collections.abc import Iterable, Mapping
from contextlib import AbstractContextManager
from dataclasses import dataclass, field
from typing import Protocol

from ..messages.history import KeyRange, Record
from ..messages.local import (
    ChildCopy,
    CopyProgress,
    FromStateWriter,
    InitialState,
    ParentCopy,
    StateCreated,
)
from ..messages.meta import INDEX_DATABASE, INITIAL_REVISION, SHARD_DATABASES, expiry_key
from ..messages.peer import Snapshot
from ..messages.regions import REGION_DATABASE, SHARD_SPACE_ID
from .errors import OutOfSpace
from .mvcc.keyspace import Keyspace
from .mvcc.keyspaces import Databases, Keyspaces
from .mvcc.tables import Layout
from .saved import EMPTY

STEP_BATCHES, STEP_BYTES = 4, 4_194_304
"""One step copies this many batches of keys (`Layout.batch`) or this many bytes, and syncs them."""

_ALL_KEYS = b"", b""
_INDEX_ROW = Record(INITIAL_REVISION, INITIAL_REVISION, 1, b"")


class CopyableState(Protocol):
    """The methods of `StateStore` that are needed to copy a region's keys during a split."""

    @property
    def layout(self) -> Layout:
        """The size limits and batch sizes that this state store uses."""

    @property
    def keyspaces(self) -> Keyspaces:
        """This region's key-value data, including writes that have not been flushed to disk."""

    def has_space(self) -> bool:
        """Return whether the disk has free space besides that reserved for emergencies."""

    def freeze(self, meta: bytes, snapshot: Snapshot, retention: Mapping[int, int], /) -> None:
        """Set the current memtables aside for `flush` to write, and start new ones.

        `meta` and `snapshot` are the state machine's metadata and the Raft log position to store
        with them. `retention` maps each database to the oldest revision that must stay readable.
        """

    def flush(self) -> None:
        """Write the memtables that were set aside for flushing to disk, or raise `OutOfSpace`."""

    def release(self) -> None:
        """Free the memtables that `flush` has written to disk."""

    def frozen_keys(self, database: int, /) -> Iterable[bytes]:
        """Return the keys in `database` that the next `flush` will write or delete."""

    def read_flushed(self) -> AbstractContextManager[Databases]:
        """Open a read-only view of the region's keys on disk, without unflushed writes."""


class PeerStates[S: CopyableState](Protocol):
    """Creates and deletes the on-disk key-value stores of a node's region replicas."""

    def create(self, region: int, peer: int, /) -> S:
        """Create and open an empty key-value store for a replica, or raise `OutOfSpace`."""

    def is_open(self, peer: int, /) -> bool:
        """Return whether the key-value store of the replica with ID `peer` exists and is open."""

    def delete(self, region: int, peer: int, /) -> None:
        """Close and delete a replica's key-value store, if it exists."""

    def set_aside(self, region: int, peer: int, /) -> None:
        """Close a replica's damaged store, and keep its files for inspection until `delete`."""


@dataclass(slots=True)
class _Source:
    """One parent of a copy, and the keys that have yet to be read from it."""

    state: CopyableState
    shift_ms: int
    unread: KeyRange | None = _ALL_KEYS
    changed: list[bytes] = field(default_factory=list)  # in descending order
    keys: int = 0  # how many it had on disk at the last step

    @property
    def is_behind(self) -> bool:
        return self.unread is not None or bool(self.changed)


class StateCopy[S: CopyableState]:
    """Copies the keys of one or two parents to their children, a batch at a time.

    Attributes:
        states: The children's states, by region.
        is_done: Whether the children are complete and durable.
    """

    def __init__(
        self,
        parents: tuple[ParentCopy, ...],
        states: Mapping[int, CopyableState],
        peers: PeerStates[S],
        children: tuple[ChildCopy, ...],
    ) -> None:
        self.region = parents[0].region
        self.parents = parents
        self.states: dict[int, S] = {}
        self.is_done = False
        self._sources = {region: _Source(states[region], shift) for region, shift in parents}
        self._peers = peers
        self._children = children
        self.restart()

    @property
    def peers(self) -> tuple[int, ...]:
        """The IDs of this node's replicas of the new regions that the split creates."""
        return tuple(child.peer for child in self._children)

    @property
    def next_parent(self) -> int:
        """The region that the next step reads."""
        behind = (region for region, source in self._sources.items() if source.is_behind)
        return next(behind, self.region)

    @property
    def is_final(self) -> bool:
        """Whether the keys to copy can no longer change.

        This is so once the region being split has stopped accepting writes and flushed its keys to
        disk.
        """
        return self._children[0].initial is not None

    @property
    def has_work(self) -> bool:
        """Whether there is copying left to do, and the disk is not full."""
        is_behind = self._sources[self.next_parent].is_behind
        return (is_behind or self.is_final) and not self._is_disk_full

    def update(self, children: tuple[ChildCopy, ...]) -> None:
        """Replace the list of new regions that the keys are being copied to.

        When the region being split has stopped accepting writes, the new list adds each new
        region's initial metadata.
        """
        self._children = children

    def before_flush(self, region: int) -> None:
        """Queue the keys that a parent is about to flush, to be copied again.

        Otherwise, the new regions would keep outdated values of keys that were already copied.
        """
        source = self._sources[region]
        keys = source.state.frozen_keys(REGION_DATABASE)
        if source.unread is not None:
            first_unread, _ = source.unread
            keys = [key for key in keys if key < first_unread]
        # In key order, a step rewrites a few neighboring pages of a child, not one for each key.
        source.changed = sorted({*source.changed, *keys}, reverse=True)

    def progress(self, step_keys: int = 0, step_bytes: int = 0) -> CopyProgress:
        """Return a report on how far the copy has got."""
        sources = self._sources.values()
        percent = 100
        if any(source.unread == _ALL_KEYS for source in sources):
            percent = 0  # a parent's keys have not been counted yet
        elif any(source.unread is not None for source in sources):
            copied = sum(each.keyspaces[REGION_DATABASE].live_keys for each in self.states.values())
            total = sum(source.keys for source in sources)
            percent = min(99, 100 * copied // max(1, total))
        is_behind = any(source.is_behind for source in sources)
        return CopyProgress(self.region, self.peers, percent, is_behind, step_keys, step_bytes)

    def resume(self) -> None:
        """Allow the copy to continue after it stopped because the disk was full."""
        self._is_disk_full = False

    def restart(self) -> None:
        """Discard the keys copied so far for the split, and start copying from the beginning.

        This is needed, for example, when a snapshot replaces the data of the region being split.
        """
        self.abandon()
        for source in self._sources.values():
            source.unread, source.changed = _ALL_KEYS, []
        self._is_disk_full = False

    def abandon(self) -> None:
        """Delete the partly copied states of the child regions."""
        self.states.clear()
        for child in self._children:
            self._peers.delete(child.region, child.peer)

    def step(self) -> list[FromStateWriter]:
        """Copy the next batch of keys to the split's new regions, and sync them to disk.

        Return a `StateCreated` for each new region when the copy is complete, and otherwise a
        `CopyProgress`.
        """
        try:
            return self._step()
        except OutOfSpace:
            self.restart()  # frees the space, which the parent may need more urgently
            self._is_disk_full = True
            return [self.progress()]

    def _step(self) -> list[FromStateWriter]:
        region = self.next_parent
        source = self._sources.pop(region)
        self._sources[region] = source  # the parents of a merge take turns
        # A sealed region serves nobody until its children exist, so they may use the reserve.
        if not self.is_final and not source.state.has_space():
            raise OutOfSpace
        for child in self._children[len(self.states) :]:
            self.states[child.region] = self._peers.create(child.region, child.peer)
        with source.state.read_flushed() as databases:
            parent = Keyspace(databases(REGION_DATABASE), source.state.layout)
            index = Keyspace(databases(INDEX_DATABASE), source.state.layout)
            source.keys = parent.live_keys
            step_keys, step_bytes = self._copy(source, parent, index)
        is_complete = not any(each.is_behind for each in self._sources.values())
        for child in self._children:
            state = self.states[child.region]
            if is_complete and child.initial is not None:
                finish(state, child.initial)
            elif state.keyspaces.memtable_keys:
                _flush(state, EMPTY.meta, EMPTY.snapshot, dict.fromkeys(SHARD_DATABASES, 0))
        if is_complete and self.is_final:
            self.is_done = True
            return [StateCreated(child.region, child.peer) for child in self._children]
        return [self.progress(step_keys, step_bytes)]

    def _copy(self, source: _Source, parent: Keyspace, index: Keyspace) -> tuple[int, int]:
        """Copy one step's keys to the children's memtables, and return their number and size."""
        count = size = 0
        while count < STEP_BATCHES * source.state.layout.batch and size < STEP_BYTES:
            records: list[tuple[bytes, Record | None]]
            is_new = not source.changed
            if source.changed:  # these go first, or they would pile up during a long copy
                key = source.changed.pop()
                records = [(key, parent.record(key))]
            elif source.unread is not None:
                rows, source.unread, _ = parent.scan(*source.unread)
                records = [(key, Record._make(fields)) for key, *fields in rows]
            else:
                break
            for key, record in records:
                index_row = _index_row(index, key, record)
                self._restore(key, _shifted(record, source.shift_ms), index_row, is_new=is_new)
                count += 1
                size += len(key) + (len(record.value) if record else 0)
        return count, size

    def _restore(
        self, key: bytes, record: Record | None, index_row: Record, *, is_new: bool
    ) -> None:
        for region, _, start, end, _ in self._children:
            if start <= key and (not end or key < end):
                keyspaces = self.states[region].keyspaces
                old_expiry = keyspaces[REGION_DATABASE].restore(key, record, is_new=is_new)
                for expiry, row in ((old_expiry, None), (record and record.expiry, index_row)):
                    if expiry:
                        index_key = expiry_key(expiry, SHARD_SPACE_ID, key)
                        keyspaces[INDEX_DATABASE].restore(index_key, row)


def _index_row(index: Keyspace, key: bytes, record: Record | None) -> Record:
    pin = record and record.lease and index.get(expiry_key(record.lease, SHARD_SPACE_ID, key))
    return _INDEX_ROW._replace(value=pin) if pin else _INDEX_ROW


def _shifted(record: Record | None, shift_ms: int) -> Record | None:
    if record and record.deadline_ms:
        return record._replace(expiry=-(record.deadline_ms + shift_ms))
    return record


def finish(state: CopyableState, initial: InitialState) -> None:
    """Write a new replica's initial metadata and revision to disk, so that it can start."""
    revisions = {REGION_DATABASE: initial.revision, INDEX_DATABASE: INITIAL_REVISION}
    for database, revision in revisions.items():
        state.keyspaces[database].skip_to(revision)
    _flush(state, initial.meta, initial.snapshot, revisions)


def _flush(
    state: CopyableState, meta: bytes, snapshot: Snapshot, retention: Mapping[int, int]
) -> None:
    state.freeze(meta, snapshot, retention)
    state.flush()
    state.release()
