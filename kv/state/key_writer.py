"""The core of a write's transaction: changing keys, committing and rolling back.

A write stores its changes directly, under the next revision, while reads use the last committed
revision. A read therefore never sees a partial write, even if it runs between the steps of a long
one. write_txn.py adds leases and administration, which are built on this module.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping, Sequence
from functools import partial

from msgspec import msgpack

from ...messages.access import USERS, WRITE
from ...messages.client import Operation
from ...messages.errors import ErrorCode
from ...messages.history import EXPIRY, KEY, LATEST, Chunk, KeyRange, Position, Record, position_of
from ...messages.meta import INDEX_DATABASE, Space, expiry_key
from ..auth import Guard
from ..commands import encode, specs_in
from ..commands.command import (
    FULL_REWRITTEN_BYTES_MAX,
    REWRITTEN_BYTES_MAX,
    REWRITTEN_BYTES_PER_STEP,
    STEP_BYTES,
    Rejected,
    Sliced,
)
from ..commands.noop import Noop
from ..commands.when_full import deletes_keys, may_run_when_full
from ..commands.work import WorkBound, history_steps
from . import index
from .headroom import BRIEF_TTL_MS, Allocation, LeasedRows
from .interface import Machine
from .keyspace import Keyspace
from .system import Catalog, Revisions
from .view import ReadView, SpaceReader

UNDO_STEPS = 1_000
"""Undoing one batch of changes costs as much as visiting this many keys."""

_NOOP = encode(Noop())
# Looking up an enum member would slow down a put.
_KEYS = Revisions.KEYS
_USERS = Revisions.USERS


class BaseTxn(ReadView, ABC):
    """The uncommitted changes of one write, and the limits on them.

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

    is_write = True

    # Most writes change only one key, so the rarely used attributes have class-level defaults.
    has_limits = True
    dropped_databases: tuple[int, ...] = ()
    _rewritten_bytes = _largest_rewrite = 0
    _deferred: tuple[Callable[[], None], ...] = ()
    _allocations: Mapping[bytes, Allocation] = {}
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

    def keys(self, space: bytes | None) -> SpaceWriter:
        if space == USERS:
            self.check_users_open()
        return SpaceWriter(self, self._space(space))

    def check_users_open(self) -> None:
        """Reject the command if an unfinished restore keeps its client out of the users' space."""
        if self.backups.is_restoring and not self.machine.auth.is_admin(self.user):
            self.check_open()

    def try_put_all(self, space: bytes | None, items: Sequence[tuple[bytes, bytes]]) -> bool:
        try:
            self.keys(space).put_all(items)
        except Rejected:
            return False
        return True

    @abstractmethod
    def check_may_attach(self, lease: int) -> None:
        """Reject the command unless the lease exists and the user may attach a key to it."""

    def on_leased(self, row: bytes, size: int) -> None:
        """Record the index row and the size of a lease or a leased key that has been written."""
        self.leased[row] = size

    def write_index(self, key: bytes, value: bytes | None) -> None:
        """Write a row of the internal index of leases and TTLs. A value of None deletes the row."""
        keyspace = self.machine.keyspaces[INDEX_DATABASE]
        revision = self.machine.index_revision + 1
        self.written[keyspace] = Revisions.INDEX
        if value is None:
            keyspace.delete(revision, key)
            if key in self.leased or key in self.machine.headroom.allocations:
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
        if self._allocations or (self.leased and self.machine.headroom.allocations):
            self.machine.headroom.update(self.leased, self._allocations)
        for effect in self._deferred:
            effect()

    def rollback(self) -> Sliced[None]:
        """Undo all changes."""
        for keyspace, counter in self.written.items():
            while keyspace.undo(self.machine.last_revision(counter) + 1):
                yield UNDO_STEPS
        self.machine.appended.clear()  # the next append may have to copy its key's value again

    @property
    def cost(self) -> int:
        """What the write takes from the budget of its log entry, in steps.

        The bound also counts work that visits no key, such as finding the start of a range.
        """
        return self.steps if self._work is None else max(self.steps, self._work.spent)

    def charge_work(self, steps: int) -> None:
        if self.has_limits:
            self._work = self._work or WorkBound()
            self._work.charge(steps)

    def charge_rewrite(self, size: int) -> None:
        self.steps += size // REWRITTEN_BYTES_PER_STEP
        self._rewritten_bytes += size
        self._largest_rewrite = max(self._largest_rewrite, size)
        is_full = self.machine.settings.full
        allowance = FULL_REWRITTEN_BYTES_MAX if is_full else REWRITTEN_BYTES_MAX
        # Two values of any size always fit, which a queue needs to claim a job and recover another.
        if self.has_limits and self._rewritten_bytes > allowance + 2 * self._largest_rewrite:
            raise Rejected(ErrorCode.TOO_LARGE, REWRITTEN_BYTES_MAX)

    def lift_limits(self) -> None:
        """Let a prepared part finish, although the limits may have changed since it was checked."""
        self.has_limits = False

    def check_quota(self) -> None:
        """Before adding data, reject the operation if the store is full and it may not run then."""
        code = self._full_code
        if code and not self._may_use_headroom():
            raise Rejected(code)

    def on_granted(self) -> None:
        """Note a lease of the kind that may use the headroom."""
        if not self.machine.headroom.is_used and self._may_use_headroom():
            self.defer(self.machine.headroom.on_used)

    def check_growth(self) -> None:
        """After the last change, use headroom for what has grown without space, or reject."""
        if self.has_limits and not any(spec.adds_data for spec in specs_in(self.operation)):
            return
        quota = self.machine.settings.quotas.bytes_per_space
        total_growth = 0
        self._allocations = {}
        for space in self.catalog.spaces.values():
            keyspace = self.machine.keyspaces[space.database]
            if self.written.get(keyspace) is not _KEYS:
                continue
            growth = keyspace.growth_in(self.revision + 1)
            total_growth += growth
            is_over_quota = 0 < quota < keyspace.live_bytes
            if is_over_quota and not self._allocate(growth, self._leased_keys_in(space)):
                raise Rejected(ErrorCode.SPACE_QUOTA_EXCEEDED, quota)
        if code := self._full_code:
            if not self._allocate(total_growth, self.leased):
                raise Rejected(code)
            if self._may_run_when_full and self.catalog.is_out_of_space:
                self.defer(self.machine.headroom.on_used)

    @property
    def _full_code(self) -> ErrorCode | None:
        if self.catalog.is_out_of_space:
            return ErrorCode.QUOTA_EXCEEDED
        code = self.machine.settings.full
        return ErrorCode(code) if code else None

    def _may_use_headroom(self) -> bool:
        if self._may_run_when_full is None:
            self._may_run_when_full = may_run_when_full(self.operation)
        return self._may_run_when_full

    def _leased_keys_in(self, space: Space) -> LeasedRows:
        return {row: size for row, size in self.leased.items() if index.space_in(row) == space.id}

    def _allocate(self, growth: int, rows: LeasedRows) -> bool:
        """Allocate headroom for `rows` to cover `growth`. Return whether the write may commit."""
        headroom = self.machine.headroom
        need = headroom.need_of(growth, rows, self.session, self.user)
        self._allocations = {**self._allocations, **need.allocations}
        if not self.has_limits:
            return True
        if not need.covers_growth:
            return False
        if not self._allocations:
            return True
        fits = headroom.allows(
            self.leased, self._allocations, is_brief=self._are_allocations_brief()
        )
        return fits and self._may_use_headroom()

    def _are_allocations_brief(self) -> bool:
        if deletes_keys(self.operation):
            return True
        leases = [self.lease(allocation.lease) for allocation in self._allocations.values()]
        return all(lease and lease.ttl_ms <= BRIEF_TTL_MS for lease in leases)

    def _index_position(self) -> Position:
        return LATEST


class SpaceWriter(SpaceReader):
    """Reads and writes one keyspace's keys in a transaction, checking the user's permissions."""

    __slots__ = ()
    _view: BaseTxn

    @property
    def offset(self) -> int:
        return self._keyspace.changes_in(self.revision + 1)

    @property
    def value_bytes_max(self) -> int:
        if not self._view.has_limits:
            return self._space.value_bytes_max
        return min(self._space.value_bytes_max, self._view.machine.settings.value_bytes_max)

    def charge_history(self, after: int) -> None:
        if self._view.has_limits:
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
        txn.machine.executed.puts += self._space.name != USERS
        if expiry > 0:
            txn.on_leased(expiry_key(expiry, self._space.id, key), len(key) + len(value))
        if pin and expiry > 0 and txn.machine.shard is not None:
            self._reindex(key, old_expiry, expiry, msgpack.encode(pin))
            txn.defer(partial(txn.machine.pinned.on_attached, (expiry, pin)))
            return
        if expiry > 0 and expiry != old_expiry:
            txn.check_may_attach(expiry)
        if expiry != old_expiry:
            self._reindex(key, old_expiry, expiry)

    def put_all(self, items: Sequence[tuple[bytes, bytes]]) -> None:
        """Put keys and values without an expiry. All are checked before any is written."""
        txn = self._view
        if self._guard is not None or txn.catalog.alarms or txn.machine.settings.full:
            for key, _ in items:
                self._check_may_add_data(key)
        if max([len(value) for _, value in items]) > self._space.value_bytes_max:
            raise Rejected(ErrorCode.TOO_LARGE, self._space.value_bytes_max)
        revision = self.revision + 1
        old_expiries = self._keyspace.put_all([(revision, key, value, 0) for key, value in items])
        self._on_written()
        if self._space.name != USERS:
            txn.machine.executed.puts += len(items)
        for key, old_expiry in old_expiries.items():
            self._reindex(key, old_expiry, 0)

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
        self._view.machine.executed.deletes += self._space.name != USERS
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
        self._view.machine.executed.deletes += rest is None and not limit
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
