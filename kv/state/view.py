"""What a read command runs against: one user's view of the last committed revision.

The view checks the user's permissions whenever a command accesses data.
"""

from collections.abc import Callable, Mapping
from functools import partial
from typing import Any

from ...messages.access import READ, USERS, WRITE
from ...messages.backup_list import BackupList
from ...messages.errors import ErrorCode
from ...messages.history import (
    LATEST,
    OFFSET_MAX,
    Chunk,
    EventChunk,
    KeyRange,
    NotInMemory,
    Position,
    Record,
    position_of,
)
from ...messages.meta import INDEX_DATABASE, Alarm, BackupRecord, Space
from ...messages.regions import RegionCatalog, ShardedSpace
from ..auth import Guard
from ..commands.command import (
    HISTORY_STEPS,
    STEP_BYTES,
    Attachment,
    Command,
    Rejected,
    Sliced,
    complete,
)
from . import index
from .imports import hash_import
from .interface import Machine
from .keyspace import Keyspace
from .leases import LeaseState

RENEWAL_KEYS_MAX = 100
"""A renewal cannot pause, so it checks permissions for only about this many of a lease's keys."""

LAG_REVISIONS_MAX = 10**8
"""A watch that is further ahead of a region than this comes from another cluster or space.

The revisions of a region never jump, so it would wait forever and miss every change.
"""


class ReadView:
    """One user's read-only view of the state machine, fixed at the revision of its creation.

    Args:
        machine: The state to read.
        guard: The user's permissions, or None if the user may do everything.
        now_ms: The time against which the remaining time of leases is reported.
        wall_clock: Returns the node's Unix time. Without it, that time is 0.

    Attributes:
        missing: What the disk must read before the last range read can make progress.
    """

    is_write = False
    session = 0  # only a write has one
    missing: tuple[range, ...] = ()
    _without_waiting: Callable[[Callable[[], Any]], Any] | None = None

    def __init__(
        self,
        machine: Machine,
        guard: Guard | None,
        now_ms: int,
        wall_clock: Callable[[], float] = float,
    ) -> None:
        self.machine = machine
        self.guard = guard
        self.now_ms = now_ms
        self._wall_clock = wall_clock
        self.catalog = machine.catalog
        self.revision = machine.revision
        self.users_revision = machine.users_revision
        self.steps = 0
        self._readers: dict[bytes | None, SpaceReader] = {}

    @property
    def spaces(self) -> Mapping[bytes, Space]:
        if self.guard is None:
            return self.catalog.spaces
        return {name: space for name, space in self.catalog.spaces.items() if name != USERS}

    @property
    def alarms(self) -> tuple[Alarm, ...]:
        return self.catalog.alarms

    @property
    def backups(self) -> BackupRecord:
        return self.catalog.backups

    @property
    def regions(self) -> RegionCatalog:
        return self.catalog.regions

    @property
    def next_pin(self) -> int:
        """A number above every pin so far.

        Pinning advances the index's revision. The keys' revision jumps when a cluster is recovered,
        so the pins that it has lost count as ended, and are not used again.
        """
        return self.machine.revision + self.machine.index_revision + 1

    def backup_list(self) -> BackupList:
        keyspace = self.machine.keyspaces[INDEX_DATABASE]
        return BackupList(keyspace.get(index.BACKUP_LIST, self._index_position()) or b"")

    def wall_ms(self) -> int:
        return int(self._wall_clock() * 1000)

    def sharded_spaces(self, name: bytes) -> Mapping[bytes, ShardedSpace]:
        guard = self.guard
        if name and guard is not None and not guard.has_access_to(name):
            raise Rejected(ErrorCode.PERMISSION_DENIED)
        return {
            space.name: space
            for space in self.regions.spaces.values()
            if name in (b"", space.name) and (guard is None or guard.has_access_to(space.name))
        }

    def charge_work(self, steps: int) -> None:
        """Do nothing. A read needs no bound, because other requests run between its slices."""

    def reset_steps(self) -> None:
        """Reset the work counter, `steps`, so that the next request can reuse this view."""
        self.steps = 0

    def avoid_disk(self, without_waiting: Callable[[Callable[[], Any]], Any] | None) -> None:
        """Run the next range reads through `PageCache.without_waiting`. With None, they wait."""
        self._without_waiting = without_waiting
        self.missing = ()

    def read_range[T](self, read: Callable[[], T], no_progress: T) -> T:
        """Return `read()`, or `no_progress` if that needs the disk and the view must avoid it."""
        if self._without_waiting is None:
            return read()
        try:
            result: T = self._without_waiting(read)
        except NotInMemory as error:
            self.missing = error.args
            return no_progress
        return result

    def keys(self, space: bytes | None) -> SpaceReader:
        if space not in self._readers:
            self._readers[space] = SpaceReader(self, self._space(space))
        return self._readers[space]

    def lease(self, lease: int) -> LeaseState | None:
        """Return a lease's state, or None if it does not exist."""
        return self.machine.leases.get(lease)

    def authorize(self, command: Command) -> None:
        if self.guard is not None and not self.guard.allows_command(command):
            raise Rejected(ErrorCode.PERMISSION_DENIED)

    def lease_ids(self, after: int, limit: int) -> Sliced[list[int]]:
        self.check_open()
        _, end = index.LEASES
        keys = yield from self.index_keys((index.lease_key(after + 1), end), limit)
        return list(map(index.number_in, keys))

    def lease_times(self, lease: int) -> tuple[int, int] | None:
        self.check_open()
        state = self.lease(lease)
        if state is None:
            return None
        return state.ttl_ms, max(0, self.machine.leases.deadline(state) - self.now_ms)

    def lease_keys(self, lease: int, start: Attachment, limit: int) -> Sliced[list[Attachment]]:
        keys = yield from self.index_keys(index.attachments(lease, start), limit)
        attachments = list(map(index.attachment_in, keys))
        self.check_attachments(READ, attachments)
        return attachments

    def lease_ranges(self, lease: int) -> tuple[tuple[bytes, bytes, bytes, int], ...]:
        if (state := self.lease(lease)) is None:
            return ()
        ranges = self.sharded_keys(state)
        for name, first, last in ranges:
            self.check_readable(name, first)
            self.check_readable(name, last)
        return tuple((name, first, last + b"\0", state.pin) for name, first, last in ranges)

    def sharded_keys(self, state: LeaseState) -> list[tuple[bytes, bytes, bytes]]:
        """Return a lease's `ranges`, without those of dropped spaces."""
        spaces = self.regions.spaces
        return [
            (name, first, last)
            for name, first, last in state.ranges
            if name in spaces and not spaces[name].is_dropping
        ]

    def check_readable(self, space: bytes, key: bytes) -> None:
        """Reject the command unless the user may read a key."""
        if self.guard is not None:
            self.guard.check_key(READ, space, key)

    def check_sharded_keys(self, state: LeaseState) -> None:
        """Reject the command unless the user may write every sharded key that a lease may have."""
        if self.guard is not None:
            for name, first, last in self.sharded_keys(state):
                self.guard.check(WRITE, name, first, last + b"\0")

    def may_renew(self, lease: int, user: bytes | None) -> bool:
        """Return whether `user` owns a lease, is an administrator, or may write its keys."""
        state = self.lease(lease)
        if state is None or self.guard is None or state.owner == user:
            return True
        keys = complete(self.index_keys(index.attachments(lease), RENEWAL_KEYS_MAX + 1))
        self.steps += len(keys)
        try:
            self.check_attachments(WRITE, list(map(index.attachment_in, keys)))
            self.check_sharded_keys(state)
        except Rejected:
            return False
        has_keys = bool(keys or self.sharded_keys(state))
        return state.owner is None or (has_keys and len(keys) <= RENEWAL_KEYS_MAX)

    def may_revoke(self, lease: int, user: bytes) -> bool:
        """Quickly check whether `user` may revoke a lease.

        Return False only if another user owns the lease and `user` may not write the first key
        attached to it. True is not final: the other keys are checked when the lease is revoked.
        """
        state = self.lease(lease)
        if state is None or state.owner == user:
            return True
        first = complete(self.index_keys(index.attachments(lease), 1))
        try:
            self.check_attachments(WRITE, list(map(index.attachment_in, first)))
        except Rejected:
            return False
        return True

    def check_attachments(self, permission: int, attachments: list[Attachment]) -> None:
        """Reject the command unless the user has `permission` for each key attached to a lease.

        `attachments` lists those keys as `(space ID, key)` pairs.
        """
        if self.guard is not None:
            names = {space.id: name for name, space in self.catalog.spaces.items()}
            for space_id, key in attachments:
                if space_id in names:
                    self.guard.check_key(permission, names[space_id], key)

    def index_keys(self, keys: KeyRange, limit: int) -> Sliced[list[bytes]]:
        """Return the first `limit` row keys in a range of the internal index of leases and TTLs."""
        keyspace = self.machine.keyspaces[INDEX_DATABASE]
        return index.first_keys(keyspace, keys, limit, self._index_position)

    def index_chunk(self, keys: KeyRange) -> Chunk:
        """Read a bounded number of rows from the start of a range of that index."""
        return self.machine.keyspaces[INDEX_DATABASE].scan(*keys, self._index_position())

    def check_open(self) -> None:
        """Reject the command if an unfinished import or restore keeps its client out."""
        if self.catalog.backups.keeps_out(self.session):
            raise Rejected(ErrorCode.IMPORTING)

    def import_hash(self) -> Sliced[bytes]:
        """Return the hash of an unfinished import. The user must be an administrator."""
        if self.guard is not None:
            raise Rejected(ErrorCode.PERMISSION_DENIED)
        if not self.backups.is_importing:
            raise Rejected(ErrorCode.BAD_REQUEST)
        return hash_import(self.machine)

    def _index_position(self) -> Position:
        return position_of(self.machine.index_revision + 1, 0)

    def _space(self, name: bytes | None) -> Space:
        if self.guard is not None and name == USERS:
            raise Rejected(ErrorCode.PERMISSION_DENIED)
        if self.catalog.backups.closed_by and name != USERS:
            self.check_open()
        space = self.catalog.spaces.get(name or b"")
        if space is None:
            sharded = self.regions.spaces.get(name or b"")
            exists = sharded is not None and not sharded.is_dropping
            raise Rejected(ErrorCode.SHARDED if exists else ErrorCode.SPACE_NOT_FOUND)
        return space


class SpaceReader:
    """Reads the keys of one keyspace for a command, checking the user's permissions."""

    __slots__ = ("_current", "_guard", "_keyspace", "_space", "_view", "revision")

    def __init__(self, view: ReadView, space: Space) -> None:
        self._view = view
        self._space = space
        self._guard = view.guard
        self._keyspace: Keyspace = view.machine.keyspaces[space.database]
        self.revision = view.users_revision if space.name == USERS else view.revision
        # The position that reads of the current state stop at. A transaction sees its own writes.
        self._current = LATEST if view.is_write else position_of(self.revision + 1, 0)

    @property
    def offset(self) -> int:
        return 0

    @property
    def has_history(self) -> bool:
        return self._space.history > 0

    def get(self, key: bytes) -> bytes | None:
        if self._guard is not None:
            self._guard.check_key(READ, self._space.name, key)
        view = self._view
        machine = self._view.machine
        is_current = (
            view.revision == machine.revision and view.users_revision == machine.users_revision
        )
        value = self._keyspace.get(key, self._current if is_current else self._position(0, 0))
        if value:
            self._view.steps += len(value) // STEP_BYTES
        return value

    def record(
        self, key: bytes, revision: int = 0, offset: int = 0, *, value: bool = True
    ) -> Record | None:
        if self._guard is not None:
            self._guard.check_key(READ, self._space.name, key)
        record = self._keyspace.record(key, self._position(revision, offset), value=value)
        if revision:
            self._view.steps += HISTORY_STEPS
        if record:
            self._view.steps += len(record.value) // STEP_BYTES
        return record

    def scan(
        self,
        keys: KeyRange,
        revision: int = 0,
        offset: int = 0,
        *,
        reverse: bool = False,
        values: bool = True,
        limit: int = 0,
    ) -> Chunk:
        self._check_range(READ, keys)
        before = self._position(revision, offset)
        scan = self._keyspace.scan
        read = partial(scan, *keys, before, reverse=reverse, values=values, limit=limit)
        return self._view.read_range(read, Chunk([], keys, 0))

    def retain(self, revision: int) -> None:
        if self._space.name != USERS:  # it has its own revisions
            self._view.machine.retention.on_unfinished_scan(revision)

    def charge_history(self, after: int) -> None:
        """Do nothing, because only writes are bounded."""

    def count(self, keys: KeyRange, revision: int, offset: int) -> tuple[int, KeyRange | None, int]:
        self._check_range(READ, keys)
        read = partial(self._keyspace.count, *keys, self._position(revision, offset))
        no_progress: tuple[int, KeyRange | None, int] = 0, keys, 0
        return self._view.read_range(read, no_progress)

    def events(
        self, keys: KeyRange, after: int, offset: int, *, previous: bool, compacted: bool = False
    ) -> EventChunk:
        self._check_range(READ, keys)
        machine = self._view.machine
        oldest = machine.retention.oldest_retained(self._space)
        first = self._space.create_revision
        if after < first and machine.shard and machine.shard.follows_merged_history(keys, after):
            after = first
            offset = 0
        # Replicas flush at different times, so a write must not depend on what is still stored.
        if after < oldest and not (
            compacted
            and not self._view.is_write
            and machine.retention.has_events(self._space, after)
        ):
            raise Rejected(ErrorCode.COMPACTED, oldest + 1)
        if machine.shard is not None and after > self.revision + LAG_REVISIONS_MAX:
            raise Rejected(ErrorCode.COMPACTED, oldest + 1)
        since = self._checked_position(after, offset)
        before = position_of(self.revision + 1, 0)
        return self._keyspace.events(*keys, since, before, previous=previous)

    def _position(self, revision: int, offset: int) -> Position:
        """Return the point in the key history at which to read, or reject an unavailable revision.

        The read sees the state at `revision`, plus the first `offset` changes of the next revision.
        A `revision` of 0 means the current state.
        """
        view = self._view
        space = self._space
        machine = view.machine
        if view.revision == machine.revision and view.users_revision == machine.users_revision:
            if not revision:
                return self._current
        elif machine.catalog.spaces.get(space.name) is not space:  # while the read was paused
            raise Rejected(ErrorCode.SPACE_NOT_FOUND)
        revision, offset = (revision, offset) if revision else (self.revision, 0)
        if revision < machine.retention.oldest_readable(space, offset):
            raise Rejected(ErrorCode.COMPACTED, machine.retention.oldest_readable(space))
        return self._checked_position(revision, offset)

    def _checked_position(self, revision: int, offset: int) -> Position:
        if revision + bool(offset) > self.revision:
            raise Rejected(ErrorCode.FUTURE_REVISION, self.revision)
        return position_of(revision + 1, min(offset, OFFSET_MAX))

    def _check_range(self, permission: int, keys: KeyRange) -> None:
        if self._guard is not None:
            self._guard.check(permission, self._space.name, *keys)
