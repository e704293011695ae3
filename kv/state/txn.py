"""The contexts that commands run in: a `ReadView` for each read, a `WriteTxn` for each write.

Both check the user's permissions whenever a command accesses data. A write stores its changes
directly, under the next revision, while reads use the last committed revision. A read therefore
never sees a partial write, even if it runs between the steps of a long one.
"""

from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from functools import partial

from msgspec import msgpack
from msgspec.structs import replace

from ...messages.access import OPERATOR, READ, USERS, WRITE
from ...messages.client import Operation
from ...messages.errors import ErrorCode
from ...messages.history import (
    EXPIRY,
    KEY,
    LATEST,
    OFFSET_MAX,
    Chunk,
    EventChunk,
    KeyRange,
    Position,
    Record,
    position_of,
)
from ...messages.meta import DEFAULT_SPACE, INDEX_DATABASE, Alarm, BackupRecord, Space, expiry_key
from ...messages.regions import RegionCatalog, ShardedSpace
from ..auth import Guard
from ..commands import encode, specs_in
from ..commands.command import (
    HISTORY_STEPS,
    REWRITTEN_BYTES_MAX,
    REWRITTEN_BYTES_PER_STEP,
    STEP_BYTES,
    Attachment,
    Command,
    Noop,
    Rejected,
    Sliced,
    complete,
)
from ..commands.compact import REVISION_MAX
from ..commands.when_full import deletes_keys, may_run_when_full
from ..commands.work import BOUNDED_WORK_LEVEL, WorkBound, history_steps
from . import index
from .headroom import BRIEF_TTL_MS, Loan
from .imports import Importer, hash_import
from .interface import Machine
from .keyspace import Keyspace
from .leases import LEASE_BYTES, LeaseState, encode_lease
from .members import MemberEditor
from .regions import CatalogEditor
from .system import Catalog, Revisions

UNDO_STEPS = 1_000
"""Undoing one batch of changes costs as much as visiting this many keys."""

RENEWAL_KEYS_MAX = 100
"""A renewal cannot pause, so it checks permissions for only about this many of a lease's keys."""

LAG_REVISIONS_MAX = 10**8
"""A watch that is further ahead of a region than this comes from another cluster or space.

The revisions of a region never jump, so it would wait forever and miss every change.
"""

_NOOP = encode(Noop())
_KEYS, _USERS = Revisions.KEYS, Revisions.USERS  # looking up an enum member would slow down a put


class ReadView:
    """One user's read-only view of the state machine, fixed at the revision of its creation.

    Args:
        machine: The state to read.
        guard: The user's permissions, or None if the user may do everything.
        now_ms: The time against which the remaining time of leases is reported.
        wall_clock: Returns the node's Unix time. Without it, that time is 0.
    """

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

    def keys(self, space: bytes | None) -> "SpaceReader":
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
        self.check_not_importing()
        _, end = index.LEASES
        keys = yield from self.index_keys((index.lease_key(after + 1), end), limit)
        return list(map(index.number_in, keys))

    def lease_times(self, lease: int) -> tuple[int, int] | None:
        self.check_not_importing()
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

    def check_not_importing(self) -> None:
        """Reject the command if an import has begun and not finished."""
        if self.catalog.backups.is_importing:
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
        if self.catalog.backups.is_importing and name != USERS:
            raise Rejected(ErrorCode.IMPORTING)
        space = self.catalog.spaces.get(name or b"")
        if space is None:
            sharded = self.regions.spaces.get(name or b"")
            exists = sharded is not None and not sharded.is_dropping
            raise Rejected(ErrorCode.SHARDED if exists else ErrorCode.SPACE_NOT_FOUND)
        return space


class WriteTxn(ReadView):
    """The transaction of one write operation.

    Keys and index rows are changed in place, under the next revision. The catalog (metadata such as
    the list of keyspaces) and the leases are changed in private copies. All other effects are
    deferred until `commit`.

    Args:
        machine: The state to change.
        guard: The user's permissions, or None if the user may do everything.
        now_ms: The time according to the Raft log, which is the same on every replica.
        user: The user's name, or None if the client has not logged in.
        session: The session of a client's write.

    Attributes:
        written: Maps each changed keyspace to its revision counter. Keys, users and indexes each
            have their own counter.
        leased: The index rows of the leases and leased keys that were written, with the size of
            each, or None if it was deleted.
        operation: The whole write, which decides whether it may use the headroom.
        session: Whose share of the headroom it uses.
    """

    # Most writes change only one key, so the rarely used attributes have class-level defaults.
    has_limits = True
    dropped_databases: tuple[int, ...] = ()
    _rewritten_bytes = _largest_rewrite = 0
    _deferred: tuple[Callable[[], None], ...] = ()
    _leases: "LeaseWriter | None" = None
    _loans: Mapping[bytes, Loan] = {}
    _work: WorkBound | None = None
    _may_run_when_full: bool | None = None

    def __init__(
        self,
        machine: Machine,
        guard: Guard | None,
        now_ms: int,
        user: bytes | None = None,
        session: int = 0,
        operation: Operation = _NOOP,
    ) -> None:
        super().__init__(machine, guard, now_ms)
        self.user = user
        self.session = session
        self.operation = operation
        self.leased: dict[bytes, int | None] = {}
        self.written: dict[Keyspace, Revisions] = {}

    def wall_ms(self) -> int:
        return self.machine.settings.wall_ms

    def keys(self, space: bytes | None) -> "SpaceWriter":
        return SpaceWriter(self, self._space(space))

    def leases(self) -> "LeaseWriter":
        if self._leases is None:
            self.check_not_importing()
            self._leases = LeaseWriter(self)
            self.defer(self._leases.commit)
        return self._leases

    def admin(self) -> "AdminWriter":
        if self.guard is not None:
            raise Rejected(ErrorCode.PERMISSION_DENIED)
        return AdminWriter(self)

    def record_backup(self, time_ms: int) -> None:
        if self.guard is not None:
            self.guard.check(READ, DEFAULT_SPACE.name, b"", b"")
        self.catalog = self.catalog._replace(backups=self.backups._replace(backup_time_ms=time_ms))

    def lease(self, lease: int) -> LeaseState | None:
        if self._leases is not None and lease in self._leases.changes:
            return self._leases.changes[lease]
        return self.machine.leases.get(lease)

    def write_index(self, key: bytes, value: bytes | None) -> None:
        """Write a row of the internal index of leases and TTLs. A value of None deletes the row."""
        keyspace, revision = self.machine.keyspaces[INDEX_DATABASE], self.machine.index_revision + 1
        self.written[keyspace] = Revisions.INDEX
        if value is None:
            keyspace.delete(revision, key)
            if key in self.leased or key in self.machine.headroom.loans:
                self.leased[key] = None
        else:
            keyspace.put(revision, key, value)

    def update_catalog(self, catalog: Catalog) -> None:
        """Replace this transaction's copy of the keyspace list, membership and alarms."""
        self.catalog = catalog

    def on_space_changed(self, space: Space) -> None:
        """Record that a space was created or dropped, so that the commit advances the revision."""
        self.written[self.machine.keyspaces[space.database]] = Revisions.of(space)

    def clear_on_commit(self, database: int) -> None:
        """Delete the contents of a dropped keyspace's database if the transaction commits."""
        self.dropped_databases += (database,)
        self.defer(partial(self.machine.keyspaces.clear, database))

    def defer(self, effect: Callable[[], None]) -> None:
        """Run `effect` if the transaction commits."""
        self._deferred += (effect,)

    def commit(self) -> None:
        """Make the transaction's changes visible, and run the callbacks registered with `defer`."""
        self.machine.publish(self.written.values(), self.catalog)
        if self._loans or (self.leased and self.machine.headroom.loans):
            self.machine.headroom.update(self.leased, self._loans)
        for effect in self._deferred:
            effect()

    def rollback(self) -> Sliced[None]:
        """Undo all changes."""
        for keyspace, counter in self.written.items():
            while keyspace.undo(self.machine.last_revision(counter) + 1):
                yield UNDO_STEPS
        self.machine.appended.clear()  # the next append may have to copy its key's value again

    @property
    def is_work_bounded(self) -> bool:
        """Whether the bound of kv/commands/work.py applies to this write."""
        return self.has_limits and self.machine.feature_level >= BOUNDED_WORK_LEVEL

    @property
    def cost(self) -> int:
        """What the write takes from the budget of its log entry, in steps.

        The bound also counts work that `steps` must leave out, so that old logs replay as before.
        """
        return self.steps if self._work is None else max(self.steps, self._work.spent)

    def charge_work(self, steps: int) -> None:
        if self.is_work_bounded:
            self._work = self._work or WorkBound()
            self._work.charge(steps)

    def charge_rewrite(self, size: int) -> None:
        self.steps += size // REWRITTEN_BYTES_PER_STEP
        self._rewritten_bytes += size
        self._largest_rewrite = largest = max(self._largest_rewrite, size)
        limit = REWRITTEN_BYTES_MAX // (4 if self.machine.settings.full else 1) + 2 * largest
        if self.has_limits and self._rewritten_bytes > limit:
            raise Rejected(ErrorCode.TOO_LARGE, REWRITTEN_BYTES_MAX)

    def lift_limits(self) -> None:
        """Let a prepared part finish, although the limits may have changed since it was checked."""
        self.has_limits = False

    def check_quota(self) -> None:
        """Before adding data, reject the operation if the store is full and it may not run then."""
        if (code := self._full_code) and not self._may_borrow():
            raise Rejected(code)

    def on_granted(self) -> None:
        """Note a lease of the kind that may use the headroom."""
        if not self.machine.headroom.is_used and self._may_borrow():
            self.defer(self.machine.headroom.on_used)

    def check_growth(self) -> None:
        """After the last change, borrow for what has grown where there is no space, or reject."""
        if self.has_limits and not any(spec.adds_data for spec in specs_in(self.operation)):
            return
        quota, code = self.machine.settings.quotas.bytes_per_space, self._full_code
        growth: dict[int, int] = {}
        self._loans = {}
        for space in self.catalog.spaces.values():
            keyspace = self.machine.keyspaces[space.database]
            if self.written.get(keyspace) is _KEYS:
                growth[space.id] = keyspace.growth_in(self.revision + 1)
                if 0 < quota < keyspace.live_bytes:
                    self._borrow(growth[space.id], space.id, ErrorCode.SPACE_QUOTA_EXCEEDED, quota)
        if code:
            self._borrow(sum(growth.values()), None, code)
            if self._may_run_when_full and self.catalog.is_out_of_space:
                self.defer(self.machine.headroom.on_used)

    @property
    def _full_code(self) -> ErrorCode | None:
        if self.catalog.is_out_of_space:
            return ErrorCode.QUOTA_EXCEEDED
        return ErrorCode(code) if (code := self.machine.settings.full) else None

    def _may_borrow(self) -> bool:
        if self._may_run_when_full is None:
            self._may_run_when_full = may_run_when_full(self.operation)
        return self._may_run_when_full

    def _borrow(self, growth: int, space: int | None, code: ErrorCode, limit: int = 0) -> None:
        """Cover the growth of one space, or of the whole store, with loans for the leased keys."""
        headroom, loans, lent = self.machine.headroom, dict(self._loans), 0
        keys: dict[bytes, Loan] = {}
        for row, size in self.leased.items():
            is_key = not row.startswith(index.LEASES[0])
            if space is None or (is_key and index.attachment_in(row)[0] == space):
                if is_key and row in headroom.loans:  # borrowed bytes pay for nothing else
                    growth += headroom.loans[row].size
                if size is not None:
                    loan = Loan(size, index.number_in(row), self.session, self.user)
                    (keys if is_key else loans)[row] = loan
                    lent += size * is_key
        self._loans = loans | keys if growth > 0 else loans
        if not self.has_limits or (growth <= 0 and not self._loans):
            return
        states = [self.lease(loan.lease) for loan in self._loans.values()]
        is_brief = deletes_keys(self.operation) or all(
            state and state.ttl_ms <= BRIEF_TTL_MS for state in states
        )
        fits = growth <= lent and headroom.allows(self.leased, self._loans, is_brief=is_brief)
        if not (fits and self._may_borrow()):
            raise Rejected(code, limit)

    def _index_position(self) -> Position:
        return LATEST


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
        self._current = LATEST if type(view) is WriteTxn else position_of(self.revision + 1, 0)

    @property
    def offset(self) -> int:
        return 0

    @property
    def has_history(self) -> bool:
        return self._space.history > 0

    def get(self, key: bytes) -> bytes | None:
        if self._guard is not None:
            self._guard.check_key(READ, self._space.name, key)
        view, machine = self._view, self._view.machine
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
        return self._keyspace.scan(*keys, before, reverse=reverse, values=values, limit=limit)

    def retain(self, revision: int) -> None:
        if self._space.name != USERS:  # it has its own revisions
            self._view.machine.on_unfinished_scan(revision)

    def charge_history(self, after: int) -> None:
        """Do nothing, because only writes are bounded."""

    def count(self, keys: KeyRange, revision: int, offset: int) -> tuple[int, KeyRange | None, int]:
        self._check_range(READ, keys)
        return self._keyspace.count(*keys, self._position(revision, offset))

    def events(
        self, keys: KeyRange, after: int, offset: int, *, previous: bool, compacted: bool = False
    ) -> EventChunk:
        self._check_range(READ, keys)
        machine = self._view.machine
        oldest = machine.oldest_retained(self._space)
        first = self._space.create_revision
        if after < first and machine.shard and machine.shard.follows_merged_history(keys, after):
            after, offset = first, 0
        # Replicas flush at different times, so a write must not depend on what is still stored.
        if after < oldest and not (
            compacted and type(self._view) is ReadView and machine.has_events(self._space, after)
        ):
            raise Rejected(ErrorCode.COMPACTED, oldest + 1)
        if machine.shard is not None and after > self.revision + LAG_REVISIONS_MAX:
            raise Rejected(ErrorCode.COMPACTED, oldest + 1)
        since, before = self._checked_position(after, offset), position_of(self.revision + 1, 0)
        return self._keyspace.events(*keys, since, before, previous=previous)

    def _position(self, revision: int, offset: int) -> Position:
        """Return the point in the key history at which to read, or reject an unavailable revision.

        The read sees the state at `revision`, plus the first `offset` changes of the next revision.
        A `revision` of 0 means the current state.
        """
        view, space = self._view, self._space
        machine = view.machine
        if view.revision == machine.revision and view.users_revision == machine.users_revision:
            if not revision:
                return self._current
        elif machine.catalog.spaces.get(space.name) is not space:  # while the read was paused
            raise Rejected(ErrorCode.SPACE_NOT_FOUND)
        revision, offset = (revision, offset) if revision else (self.revision, 0)
        if revision < machine.oldest_readable(space, offset):
            raise Rejected(ErrorCode.COMPACTED, machine.oldest_readable(space))
        return self._checked_position(revision, offset)

    def _checked_position(self, revision: int, offset: int) -> Position:
        if revision + bool(offset) > self.revision:
            raise Rejected(ErrorCode.FUTURE_REVISION, self.revision)
        return position_of(revision + 1, min(offset, OFFSET_MAX))

    def _check_range(self, permission: int, keys: KeyRange) -> None:
        if self._guard is not None:
            self._guard.check(permission, self._space.name, *keys)


class SpaceWriter(SpaceReader):
    """Reads and writes one keyspace's keys in a transaction, checking the user's permissions."""

    __slots__ = ()
    _view: WriteTxn

    @property
    def offset(self) -> int:
        return self._keyspace.changes_in(self.revision + 1)

    @property
    def value_bytes_max(self) -> int:
        if not self._view.has_limits:
            return self._space.value_bytes_max
        return min(self._space.value_bytes_max, self._view.machine.settings.value_bytes_max)

    def charge_history(self, after: int) -> None:
        if self._view.is_work_bounded:
            after = max(after, self._space.create_revision)  # a merged region accepts earlier ones
            changes = self._keyspace.count_changes(position_of(after + 1, 0))
            self._view.charge_work(history_steps(changes))

    def record_to_replace(self, key: bytes) -> Record | None:
        self._check_writable(key)
        if record := self._keyspace.record(key):
            self._view.steps += len(record.value) // STEP_BYTES
        return record

    def size(self, key: bytes) -> int:
        self._check_writable(key)
        return self._keyspace.size(key)

    def put(self, key: bytes, value: bytes, expiry: int = 0, pin: int = 0) -> None:
        txn = self._view
        if self._guard is not None or txn.catalog.alarms or txn.machine.settings.full:
            self._check_may_add_data(key)
        if len(value) > self._space.value_bytes_max:
            raise Rejected(ErrorCode.TOO_LARGE, self._space.value_bytes_max)
        old_expiry = self._keyspace.put(self.revision + 1, key, value, expiry)
        self._on_written()
        txn.machine.puts_executed += self._space.name != USERS
        if expiry > 0:
            txn.leased[expiry_key(expiry, self._space.id, key)] = len(key) + len(value)
        if pin and expiry > 0 and txn.machine.shard is not None:
            self._reindex(key, old_expiry, expiry, msgpack.encode(pin))
            txn.defer(partial(txn.machine.pinned.on_attached, (expiry, pin)))
            return
        if expiry > 0 and expiry != old_expiry:
            txn.leases().check_may_attach(expiry)
        if expiry != old_expiry:
            self._reindex(key, old_expiry, expiry)

    def reattach(self, key: bytes, lease: int, pin: int = 0, *, recreate: bool = False) -> None:
        """Attach an existing key to another lease, regardless of permissions and quotas."""
        value = self._keyspace.get(key, LATEST)
        assert value is not None
        if recreate:
            self.delete_unchecked(key)
        old_lease = self._keyspace.put(self.revision + 1, key, value, lease)
        self._on_written()
        self._reindex(key, old_lease, lease, msgpack.encode(pin) if pin else b"")

    def append(self, key: bytes, value: bytes) -> None:
        self._check_may_add_data(key)
        if (self._space.id, key) not in self._view.machine.appended:
            self._view.charge_rewrite(self._keyspace.size(key))
            self._view.machine.appended.add((self._space.id, key))
        self._keyspace.append(self.revision + 1, key, value)
        self._on_written()

    def delete(self, key: bytes) -> bool:
        self._check_writable(key)
        return self.delete_unchecked(key)

    def delete_unchecked(self, key: bytes) -> bool:
        """Like `delete`, but the user needs no permission."""
        self._view.machine.deletes_executed += self._space.name != USERS
        expiry = self._keyspace.delete(self.revision + 1, key)
        if expiry is None:
            return False
        self._on_written()
        if expiry:
            self._reindex(key, expiry, 0)
        return True

    def delete_chunk(self, keys: KeyRange, limit: int = 0) -> Chunk:
        self._check_range(WRITE, keys)
        rows, rest, work = self._keyspace.delete_chunk(self.revision + 1, *keys, limit)
        self._view.machine.deletes_executed += rest is None and not limit
        if rows:
            self._on_written()
        expiring = [row for row in rows if row[EXPIRY]]
        for row in expiring:
            self._reindex(row[KEY], row[EXPIRY], 0)
        return Chunk(rows, rest, work + 4 * len(expiring))

    def _on_written(self) -> None:
        self._view.written[self._keyspace] = _USERS if self._space.name == USERS else _KEYS

    def _reindex(self, key: bytes, old_expiry: int, expiry: int, row: bytes = b"") -> None:
        """Update the internal index of leases and TTLs after a key's lease or TTL has changed.

        An expiry is a lease ID if positive, a negated deadline if negative, and 0 for neither.
        """
        txn = self._view
        if old_expiry and old_expiry != expiry:
            txn.write_index(expiry_key(old_expiry, self._space.id, key), None)
        if expiry:
            txn.write_index(expiry_key(expiry, self._space.id, key), row)
        if expiry < 0:
            txn.machine.deadlines.on_added(-expiry)

    def _check_writable(self, key: bytes) -> None:
        if self._guard is not None:
            self._guard.check_key(WRITE, self._space.name, key)

    def _check_may_add_data(self, key: bytes) -> None:
        self._check_writable(key)
        if self._space.name != USERS:  # operators must be able to manage users during an alarm
            self._view.check_quota()


class LeaseWriter:
    """Grants, renews and revokes leases within a transaction.

    Any user may grant a lease, and becomes its owner. A lease that was granted without a login has
    no owner, so only the permissions for its keys protect it.

    Attributes:
        changes: A dict from lease ID to its new state, or to None if it was revoked.
    """

    def __init__(self, txn: WriteTxn) -> None:
        self.changes: dict[int, LeaseState | None] = {}
        self._txn = txn
        self._last_id = txn.machine.leases.last_id
        self._gained = 0  # the user's leases that were granted, minus those revoked

    def grant(self, lease: int, ttl_ms: int) -> int:
        txn = self._txn
        txn.check_quota()
        if txn.lease(lease) is not None:
            return 0
        quota = txn.machine.settings.quotas.leases_per_user
        if (
            quota
            and txn.user != OPERATOR
            and txn.machine.leases.owned[txn.user] + self._gained >= quota
        ):
            raise Rejected(ErrorCode.LEASE_QUOTA_EXCEEDED, quota)
        if not quota:
            self._check_share(LEASE_BYTES * (self._gained + 1), txn.user)
        self._gained += 1
        lease = lease or self._allocate()
        self._store(lease, LeaseState(max(1, ttl_ms), txn.now_ms, txn.user))
        txn.on_granted()
        return lease

    def restore(self, lease: int, ttl_ms: int) -> None:
        state = self._txn.lease(lease) or LeaseState(0, 0, None)
        self._store(lease, replace(state, ttl_ms=max(1, ttl_ms), renewed_ms=self._txn.now_ms))

    def reissue(self, lease: int, *, recreate_keys: bool = False) -> Sliced[None]:
        """Move a lease's keys to a new lease with the full TTL, so that its holder loses it.

        `recreate_keys` also fails the fences that compare a create revision, as etcd's clients do.
        """
        txn = self._txn
        if (state := txn.lease(lease)) is None:
            return
        if state.pin:  # each region moves its own keys
            state = replace(state, pin=txn.next_pin, replaces=(*state.replaces, (lease, state.pin)))
        successor = self._allocate()
        self.changes[lease] = None
        txn.write_index(index.lease_key(lease), None)
        self._store(successor, replace(state, renewed_ms=txn.now_ms))
        rest: KeyRange | None = index.attachments(lease)
        while rest is not None:
            rows, rest, work = txn.index_chunk(rest)
            for space_id, key in (index.attachment_in(row[KEY]) for row in rows):
                if space := txn.catalog.space_by_id(space_id):
                    SpaceWriter(txn, space).reattach(key, successor, recreate=recreate_keys)
                else:
                    txn.write_index(expiry_key(lease, space_id, key), None)
            yield work + 16 * (1 + len(rows))

    def renew(self, lease: int) -> int:
        state = self._txn.lease(lease)
        if state is None:
            return 0
        if not self._txn.may_renew(lease, self._txn.user):
            raise Rejected(ErrorCode.PERMISSION_DENIED)
        self.changes[lease] = replace(state, renewed_ms=self._txn.now_ms)
        return state.ttl_ms

    def pin(self, lease: int, space: bytes, key: bytes) -> int:
        txn = self._txn
        if txn.guard is not None:
            txn.guard.check_key(WRITE, space, key)
        if (state := txn.lease(lease)) is None:
            return 0
        txn.check_quota()
        self.check_may_attach(lease)
        ranges = {name: (name, first, last) for name, first, last in txn.sharded_keys(state)}
        _, first, last = ranges.get(space, (space, key, key))
        ranges[space] = space, min(first, key), max(last, key)
        pinned = replace(state, pin=state.pin or txn.next_pin, ranges=tuple(ranges.values()))
        if pinned != state:
            self._check_share(pinned.size - state.size, state.owner)
            self._store(lease, pinned)
        return pinned.pin

    def revoke(self, lease: int) -> Sliced[bool]:
        txn = self._txn
        state = txn.lease(lease)
        if state is None:
            return False
        if not self._controls(state):
            txn.check_sharded_keys(state)
        keyspace, count = txn.machine.keyspaces[INDEX_DATABASE], 0
        spaces = {space.id: SpaceWriter(txn, space) for space in txn.catalog.spaces.values()}
        rest: KeyRange | None = index.attachments(lease)
        while rest is not None:
            rows, rest, work = keyspace.scan(*rest, values=False)
            attachments = [index.attachment_in(row[KEY]) for row in rows]
            if not self._controls(state):
                txn.check_attachments(WRITE, attachments)
            for space_id, key in attachments:
                if space_id in spaces:
                    count += spaces[space_id].delete_unchecked(key)
                else:  # the space was dropped, and only the index row is left
                    txn.write_index(expiry_key(lease, space_id, key), None)
            yield work + 8 * len(rows)
        is_foreign = state.owner is not None and not self._controls(state)
        if is_foreign and not (count or txn.sharded_keys(state)):
            raise Rejected(ErrorCode.PERMISSION_DENIED)
        txn.steps += count
        self._gained -= state.owner == txn.user
        self.changes[lease] = None
        txn.write_index(index.lease_key(lease), None)
        return True

    def check_may_attach(self, lease: int) -> None:
        """Reject the command unless the lease exists and the user may attach a key to it.

        As in etcd, the user needs write permission for the keys that are already attached to the
        lease. For speed, only the first of them is checked. The lease's owner and administrators
        are exempt.
        """
        txn = self._txn
        state = txn.lease(lease)
        if state is None:
            raise Rejected(ErrorCode.LEASE_NOT_FOUND)
        if txn.guard is not None and not self._controls(state):
            for name, key, _ in txn.sharded_keys(state):
                txn.guard.check_key(WRITE, name, key)
            first = complete(txn.index_keys(index.attachments(lease), 1))
            txn.check_attachments(WRITE, list(map(index.attachment_in, first)))

    def commit(self) -> None:
        """Apply this transaction's lease grants, renewals and revocations to the lease table."""
        self._txn.machine.leases.commit(self.changes, self._last_id)

    def _allocate(self) -> int:
        self._last_id += 1
        while self._txn.lease(self._last_id) is not None:  # a client chose it
            self._last_id += 1
            self._txn.steps += 1
        return self._last_id

    def _store(self, lease: int, state: LeaseState) -> None:
        self.changes[lease], key, row = state, index.lease_key(lease), encode_lease(state)
        self._txn.write_index(key, row)
        self._txn.leased[key] = len(row)

    def _check_share(self, size: int, owner: bytes | None) -> None:
        if self._txn.user != OPERATOR and not self._txn.machine.leases.shares.allows(owner, size):
            raise Rejected(ErrorCode.SHARE_EXCEEDED)

    def _controls(self, state: LeaseState) -> bool:
        """Return whether the user owns a lease or is an administrator."""
        return self._txn.guard is None or state.owner == self._txn.user


class AdminWriter:
    """Performs a transaction's administrative operations, such as creating a keyspace."""

    def __init__(self, txn: WriteTxn) -> None:
        self._txn = txn
        self._machine = txn.machine

    def importer(self) -> Importer:
        return Importer(self._txn)

    def create_space(self, name: bytes, history: int, value_bytes_max: int) -> bool:
        txn = self._txn
        if name != USERS:
            txn.check_not_importing()
        if name in txn.catalog.spaces or name in txn.regions.spaces:
            return False
        revision = (txn.users_revision if name == USERS else txn.revision) + 1
        reserved = txn.dropped_databases  # these still hold keys until the transaction commits
        txn.update_catalog(
            txn.catalog.with_space(name, revision, history, value_bytes_max, reserved)
        )
        txn.on_space_changed(txn.catalog.spaces[name])
        return True

    def create_sharded_space(self, space: ShardedSpace, revision_min: int) -> bool:
        self._txn.check_not_importing()
        if space.name == USERS:
            raise Rejected(ErrorCode.PERMISSION_DENIED)
        if space.name in self._txn.catalog.spaces or space.name in self._txn.regions.spaces:
            return False
        value_bytes_max = min(space.value_bytes_max, DEFAULT_SPACE.value_bytes_max)
        with self.edit_regions() as catalog:
            # Clients may remember a space of this name from before a restore.
            revision_min = max(revision_min, self._txn.backups.restore_revision)
            catalog.create_space(space._replace(value_bytes_max=value_bytes_max), revision_min)
        return True

    @contextmanager
    def edit_regions(self) -> Iterator[CatalogEditor]:
        reserved = self._txn.catalog.reserved_servers(self._txn.now_ms)
        leaving = [node for node, member in self._txn.catalog.members.items() if member is None]
        editor = CatalogEditor(
            self._txn.regions, self._machine.membership, reserved, leaving, self._txn.catalog.spaces
        )
        yield editor
        self._txn.update_catalog(self._txn.catalog._replace(regions=editor.catalog))

    def seal(self) -> None:
        if self._machine.shard is None:
            raise Rejected(ErrorCode.WRONG_REGION)
        self._txn.defer(self._machine.seal)

    def drop_space(self, name: bytes) -> bool:
        space = self._txn.catalog.spaces.get(name)
        if space is None:
            with self.edit_regions() as catalog:
                return catalog.drop_space(name)
        self._txn.update_catalog(self._txn.catalog.without_space(name))
        self._txn.on_space_changed(space)
        self._txn.clear_on_commit(space.database)
        return True

    def compact(self, revision: int) -> None:
        if revision <= self._machine.compacted:
            raise Rejected(ErrorCode.COMPACTED, self._machine.compacted)
        if revision > self._txn.revision:
            raise Rejected(ErrorCode.FUTURE_REVISION, self._txn.revision)
        # The events of `revision` keep the values that it deleted, which must not block recovery.
        keep_events = not self._txn.catalog.is_out_of_space
        self._txn.defer(partial(self._machine.compact, revision, keep_events=keep_events))

    def raise_revision(self, revision: int) -> bool:
        self._txn.check_not_importing()
        if revision > REVISION_MAX:
            raise Rejected(ErrorCode.FUTURE_REVISION, REVISION_MAX)
        if revision <= self._txn.revision:
            return False
        self._txn.defer(partial(self._machine.raise_revision, revision))
        return True

    @contextmanager
    def edit_members(self) -> Iterator[MemberEditor]:
        voters, peer_flags = self._machine.settings.voters, self._machine.settings.peer_flags
        editor = MemberEditor(
            self._txn.catalog, self._machine.membership, voters, peer_flags, self._txn.now_ms
        )
        yield editor
        self._txn.update_catalog(editor.catalog)

    def transfer_leadership(self, node: int) -> None:
        self._txn.defer(partial(self._machine.request_leader_transfer, node))

    def record_restore(self, fingerprint: int, revision: int, is_finished: int) -> None:
        self._txn.check_not_importing()
        record = BackupRecord(self._txn.backups.backup_time_ms, fingerprint, revision, is_finished)
        self._txn.update_catalog(self._txn.catalog._replace(backups=record))

    def skip_ids(self, count: int) -> None:
        txn = self._txn
        txn.defer(partial(self._machine.skip_ids, count))
        self.record_restore(0, txn.revision, is_finished=1)  # new sharded spaces start from it
        if txn.regions.version:
            with self.edit_regions() as catalog:
                catalog.skip_revisions(count)

    def set_alarm(self, alarm: Alarm, *, active: bool) -> bool:
        catalog = self._txn.catalog
        self._txn.update_catalog(catalog.with_alarm(alarm, active=active))
        if not self._txn.catalog.is_out_of_space:
            self._txn.defer(self._machine.headroom.on_disarmed)
        return (alarm in catalog.alarms) != active
