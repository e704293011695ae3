"""The contexts that commands run in: a `ReadView` for each read, a `WriteTxn` for each write.

Both check the user's permissions where a command touches data, and count the work it does. A read
runs on one replica, so it may count work that depends on when that replica flushed. A write runs on
all replicas and can be rejected for doing too much, so all of them must count the same steps.
"""

from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import partial
from heapq import merge
from itertools import groupby, islice
from operator import itemgetter
from typing import TYPE_CHECKING

from ...messages.access import READ, USERS, WRITE
from ...messages.errors import ErrorCode
from ...messages.history import LATEST, Record, Transition
from ...messages.meta import Alarm, MemberAddress, Space
from ..auth import Guard
from ..commands.command import (
    HISTORY_STEPS,
    STEP_BYTES,
    LeaseStatus,
    Rejected,
    ScanInterrupted,
    charge,
    record_steps,
)
from ..commands.compact import REVISION_MAX
from .expirations import Expiration
from .leases import KEYS_MAX, LEASES_MAX, Attachment, Undo
from .stores import Keyspace
from .system import Catalog

if TYPE_CHECKING:
    from .machine import StateMachine

SKIPPED_KEYS_MAX = 10_000
"""A historical read ends its page after skipping this many keys that did not exist then."""

SKIPPED_KEY_STEPS, FLUSHED_EVENT_STEPS = 1, 10
"""The cost of skipping such a key, and the extra cost of a watch event that is read from disk."""

CHANGES_MAX = 100_000
"""A transaction can read a range's history across at most this many later changes to the space."""

CHANGES_PER_STEP = 10
"""Listing and sorting this many changes takes as long as reading one key."""


class ReadView:
    """One user's read-only view of the state machine. It is valid until the next entry is applied.

    Args:
        machine: The state to read.
        guard: The user's permissions, or None if the user may do everything.
        now_ms: The time against which the remaining time of leases is reported.
    """

    def __init__(self, machine: "StateMachine", guard: Guard | None, now_ms: int) -> None:
        self.machine = machine
        self.guard = guard
        self.now_ms = now_ms
        self.catalog = machine.catalog
        self.revision = machine.revision
        self.steps = 0

    @property
    def spaces(self) -> Mapping[bytes, Space]:
        if self.guard is None:
            return self.catalog.spaces
        return {name: space for name, space in self.catalog.spaces.items() if name != USERS}

    @property
    def alarms(self) -> tuple[Alarm, ...]:
        return self.catalog.alarms

    def keys(self, space: bytes | None) -> "SpaceReader":
        return SpaceReader(self, self._space(space))

    def lease_ids(self) -> Iterable[int]:
        return self.machine.leases

    def time_to_live(self, lease: int) -> LeaseStatus | None:
        state = self.machine.leases.get(lease)
        if state is None:
            return None
        keys = sorted((space.name, key) for space, key in self.attached_keys(lease, READ))
        remaining_ms = self.machine.leases.deadline(lease) - self.now_ms
        return state.ttl_ms, max(0, remaining_ms), tuple(keys)

    def attached_keys(self, lease: int, permission: int) -> list[tuple[Space, bytes]]:
        """Return the keys that are attached to a lease.

        The command is rejected unless the user has `permission` for every one of these keys.
        """
        state = self.machine.leases.get(lease)
        if state is None:
            return []
        self.steps += len(state.keys)
        spaces = {space.id: space for space in self.catalog.spaces.values()}
        attached = []
        for space_id, key in sorted(set(state.keys)):
            space = spaces.get(space_id)
            record = self.machine.keyspaces[space.database].record(key) if space else None
            self.steps += len(record.value) // STEP_BYTES if record else 0
            if space and record and record.lease == lease:
                attached.append((space, key))
        if self.guard is not None:
            for space, key in attached:
                self.guard.check_key(permission, space.name, key)
        return attached

    def _space(self, name: bytes | None) -> Space:
        if self.guard is not None and name == USERS:
            raise Rejected(ErrorCode.PERMISSION_DENIED)
        space = self.catalog.spaces.get(name or b"")
        if space is None:
            raise Rejected(ErrorCode.SPACE_NOT_FOUND)
        return space


class WriteTxn(ReadView):
    """The transaction of one write operation.

    Changes to keys and leases are made in place and recorded in an undo log. Changes to the catalog
    are made on a private copy. All other effects are deferred until `commit`.

    Args:
        machine: The state to change.
        guard: The user's permissions, or None if the user may do everything.
        now_ms: The replicated clock.
    """

    # Most writes are plain puts, so the rarely used attributes have class-level defaults.
    dropped_databases: tuple[int, ...] = ()
    _makes_revision = False
    _reread_bytes = 0  # of values that a retry after a rollback would read from disk again
    _deferred: tuple[Callable[[], None], ...] = ()
    _changed_keys: dict[tuple[int, int, int], list[bytes] | None] | None = None

    def __init__(self, machine: "StateMachine", guard: Guard | None, now_ms: int) -> None:
        super().__init__(machine, guard, now_ms)
        self._undo_log: list[Undo] = []

    def keys(self, space: bytes | None) -> "SpaceWriter":
        if space == USERS:
            self.defer(self.machine.auth.invalidate)
        return SpaceWriter(self, self._space(space))

    def leases(self) -> "LeaseWriter":
        return LeaseWriter(self)

    def admin(self) -> "AdminWriter":
        if self.guard is not None:
            raise Rejected(ErrorCode.PERMISSION_DENIED)
        return AdminWriter(self)

    def on_key_written(self, undo: Undo) -> None:
        """Record a change to a key, so that the commit increments the store's revision.

        `undo` reverts the change if the transaction is rolled back.
        """
        self._makes_revision = True
        self._undo_log.append(undo)

    def on_lease_written(self, undo: Undo) -> None:
        """Record a change to the lease table."""
        self._undo_log.append(undo)

    def on_value_measured(self, size: int) -> None:
        """Record that the transaction loaded a value of `size` bytes only for its metadata.

        The bytes count toward the work limit only if the transaction is rolled back, because a
        retry would then read the value from disk again.
        """
        self._reread_bytes += size

    def update_catalog(self, catalog: Catalog) -> None:
        """Replace this transaction's copy of the keyspace list, membership and alarms.

        If a keyspace was created or dropped, the commit increments the store's revision.
        """
        self._makes_revision |= catalog.spaces is not self.catalog.spaces
        self.catalog = catalog

    def clear_on_commit(self, database: int) -> None:
        """Delete the contents of a dropped keyspace's database if the transaction commits."""
        self.dropped_databases += (database,)
        self.defer(partial(self.machine.keyspaces.clear, database))

    def defer(self, effect: Callable[[], None]) -> None:
        """Run `effect` if the transaction commits."""
        if effect not in self._deferred:
            self._deferred += (effect,)

    def commit(self) -> None:
        """Publish the changes and run the deferred effects."""
        self.machine.publish(self.revision + self._makes_revision, self.catalog)
        for effect in self._deferred:
            effect()

    def rollback(self) -> None:
        """Undo all changes."""
        self.steps += self._reread_bytes // STEP_BYTES
        while self._undo_log:
            self._undo_log.pop()()

    def check_quota(self) -> None:
        """Reject the operation if a NOSPACE alarm is active."""
        if self.catalog.is_out_of_space:
            raise Rejected(ErrorCode.QUOTA_EXCEEDED)

    def changed_keys(self, space: Space, since: int) -> list[bytes] | None:
        """Return the sorted keys changed after revision `since`, or None if there are too many.

        A transaction uses this list to read an old revision.
        """
        # Every replica must charge the same work, or they could disagree on whether the transaction
        # hit its work limit. This list is the same on all replicas, whereas the cost of searching
        # storage directly is not (decision 0038).
        keyspace = self.machine.keyspaces[space.database]
        if self._changed_keys is None:
            self._changed_keys = {}
        cache_key = space.id, since, len(keyspace.changes)  # our own writes invalidate the list
        if cache_key not in self._changed_keys:
            keys = list(islice(keyspace.changed_after(since), CHANGES_MAX + 1))
            charge(self, HISTORY_STEPS + len(keys) // CHANGES_PER_STEP)
            self._changed_keys[cache_key] = sorted(set(keys)) if len(keys) <= CHANGES_MAX else None
        return self._changed_keys[cache_key]


class SpaceReader:
    """Implements `KeyReader` for one keyspace of a view."""

    __slots__ = ("_guard", "_keyspace", "_space", "_view")

    def __init__(self, view: ReadView, space: Space) -> None:
        self._view = view
        self._space = space
        self._guard = view.guard
        self._keyspace: Keyspace = view.machine.keyspaces[space.database]

    def get(self, key: bytes) -> bytes | None:
        if self._guard is not None:
            self._guard.check_key(READ, self._space.name, key)
        value = self._keyspace.get(key)
        if value:
            self._view.steps += len(value) // STEP_BYTES
        return value

    def record(self, key: bytes) -> Record | None:
        if self._guard is not None:
            self._guard.check_key(READ, self._space.name, key)
        record = self._keyspace.record(key)
        if record:
            self._view.steps += len(record.value) // STEP_BYTES
        return record

    def scan(
        self, start: bytes, end: bytes, revision: int = 0, *, reverse: bool = False
    ) -> Iterator[tuple[bytes, Record]]:
        self._check_range(READ, start, end)
        if not revision:
            return self._charged(self._keyspace.scan(start, end or None, LATEST, reverse=reverse))
        self._check_readable(revision)
        self._view.steps += HISTORY_STEPS
        return self._charged(self._scan_history(start, end, revision, reverse=reverse))

    def transitions(self, start: bytes, end: bytes, after: int) -> Iterator[Transition]:
        self._check_range(READ, start, end)
        self._check_changes_available(after)
        view, keyspace = self._view, self._keyspace
        view.steps += HISTORY_STEPS
        for event in keyspace.transitions(start, end or None, after):
            view.steps += record_steps(event.record) if event.record else 1
            view.steps += FLUSHED_EVENT_STEPS if event.revision <= keyspace.revision else 0
            yield event

    def _scan_history(
        self, start: bytes, end: bytes, revision: int, *, reverse: bool
    ) -> Iterator[tuple[bytes, Record]]:
        if revision == self._view.revision:
            yield from self._keyspace.scan(start, end or None, LATEST, reverse=reverse)
            return
        skipped = 0
        for key, record in self._keyspace.scan_history(
            start, end or None, revision, reverse=reverse
        ):
            if record is not None:
                yield key, record
            elif skipped == SKIPPED_KEYS_MAX:
                raise ScanInterrupted(key, skipped)
            else:
                skipped += 1
                self._view.steps += SKIPPED_KEY_STEPS

    def _charged(self, records: Iterator[tuple[bytes, Record]]) -> Iterator[tuple[bytes, Record]]:
        view = self._view
        for pair in records:
            view.steps += record_steps(pair[1])
            yield pair

    def _check_range(self, permission: int, start: bytes, end: bytes) -> None:
        if self._guard is not None:
            self._guard.check(permission, self._space.name, start, end)

    def _check_changes_available(self, after: int) -> None:
        oldest = self._view.machine.oldest_retained(self._space)
        self._check_revision(after, oldest, first_available=oldest + 1)

    def _check_readable(self, revision: int) -> None:
        oldest = max(self._view.machine.compacted, self._view.machine.oldest_retained(self._space))
        self._check_revision(revision, oldest, first_available=oldest)

    def _check_revision(self, revision: int, oldest: int, *, first_available: int) -> None:
        if revision < oldest:
            raise Rejected(ErrorCode.COMPACTED, first_available)
        if revision > self._view.revision:
            raise Rejected(ErrorCode.FUTURE_REVISION, self._view.revision)


class SpaceWriter(SpaceReader):
    """Implements `Keys` for one keyspace of a transaction."""

    __slots__ = ()

    _view: WriteTxn

    @property
    def value_bytes_max(self) -> int:
        return min(self._space.value_bytes_max, self._view.machine.value_bytes_max)

    def exists(self, key: bytes) -> bool:
        self._check_writable(key)
        value = self._keyspace.get(key)
        self._view.steps += len(value or b"") // STEP_BYTES
        return value is not None

    def size(self, key: bytes) -> int:
        self._check_writable(key)
        size = self._keyspace.size(key)
        self._view.on_value_measured(size)
        return size

    def names(self, start: bytes, end: bytes) -> Iterator[bytes]:
        self._check_range(WRITE, start, end)
        return (key for key, _ in self._charged(self._keyspace.scan(start, end or None, LATEST)))

    def is_changed(self, start: bytes, end: bytes, since: int) -> bool:
        self._check_range(READ, start, end)
        self._check_changes_available(since)
        changed = self._view.changed_keys(self._space, since)
        return changed is None or bool(_indexes_in_range(changed, start, end))

    def put(self, key: bytes, value: bytes, expiry: int = 0) -> None:
        txn, keyspace = self._view, self._keyspace
        if self._guard is not None or txn.catalog.alarms:
            self._check_may_add_data(key)
        if len(value) > self._space.value_bytes_max:
            raise Rejected(ErrorCode.TOO_LARGE, self._space.value_bytes_max)
        if expiry > 0:
            self._attach(key, expiry)
        if expiry < 0 or self._space.id in txn.machine.expirations.counts:
            self._index_deadline(key, max(0, -expiry))
        keyspace.put(txn.revision + 1, key, value, expiry)
        txn.on_key_written(keyspace.undo)

    def append(self, key: bytes, value: bytes) -> None:
        self._check_may_add_data(key)
        self._keyspace.append(self._view.revision + 1, key, value)
        self._view.on_key_written(self._keyspace.undo)

    def delete(self, key: bytes) -> None:
        self._check_writable(key)
        if self._space.id in self._view.machine.expirations.counts:
            self._index_deadline(key, 0)
        self._keyspace.put(self._view.revision + 1, key, None)
        self._view.on_key_written(self._keyspace.undo)

    def _scan_history(
        self, start: bytes, end: bytes, revision: int, *, reverse: bool
    ) -> Iterator[tuple[bytes, Record]]:
        """Yield the keys in `[start, end)` and their records as they were at `revision`."""
        # Scan the current keys, and read the history only for those that changed since `revision`.
        keyspace = self._keyspace
        if end == start + b"\0":
            yield from keyspace.scan(start, end, revision)
            return
        changed = self._view.changed_keys(self._space, revision)
        if changed is None:
            raise Rejected(ErrorCode.TOO_MANY_KEYS, CHANGES_MAX)
        indexes = _indexes_in_range(changed, start, end)[:: -1 if reverse else 1]
        sources: list[Iterator[tuple[bytes, Record | None]]] = [
            ((changed[index], None) for index in indexes),  # on a tie, merge() yields this first
            keyspace.scan(start, end or None, LATEST, reverse=reverse),
        ]
        by_key = itemgetter(0)
        for key, versions in groupby(merge(*sources, key=by_key, reverse=reverse), by_key):
            _, record = next(versions)
            if record is None:
                charge(self._view, HISTORY_STEPS)
                yield from keyspace.scan(key, key + b"\0", revision)
            else:
                yield key, record

    def _index_deadline(self, key: bytes, deadline_ms: int) -> None:
        """Update the TTL index for a key that is about to get a new deadline.

        A `deadline_ms` of 0 removes the key from the index.
        """
        txn, index = self._view, self._view.machine.expirations
        record = self._keyspace.record(key)
        txn.on_value_measured(len(record.value) if record else 0)
        old_deadline_ms = record.deadline_ms if record else 0
        if old_deadline_ms == deadline_ms:
            return
        if old_deadline_ms:
            entry = Expiration(old_deadline_ms, self._space.id, key)
            txn.on_key_written(index.remove(txn.revision + 1, entry))
        if deadline_ms:
            entry = Expiration(deadline_ms, self._space.id, key)
            txn.on_key_written(index.add(txn.revision + 1, entry))

    def _attach(self, key: bytes, lease: int) -> None:
        txn, table = self._view, self._view.machine.leases
        state = table.get(lease)
        if state is None:
            raise Rejected(ErrorCode.LEASE_NOT_FOUND)
        record = self._keyspace.record(key)
        txn.on_value_measured(len(record.value) if record else 0)
        if record is not None and record.lease == lease:
            return
        if self._guard is not None and state.keys:
            self._check_may_share_lease(self._guard, lease, state.keys[0])
        undo = table.attach(lease, (self._space.id, key))
        if undo is None:
            raise Rejected(ErrorCode.TOO_MANY_KEYS, KEYS_MAX)
        txn.on_lease_written(undo)

    def _check_may_share_lease(self, guard: Guard, lease: int, first: Attachment) -> None:
        """Check that the user may attach a key to a lease that already has keys.

        Revoking a lease requires write permission for all of its keys. Without this check, anyone
        could attach a key to another user's lease and so prevent that user from revoking it.
        """
        space_id, key = first
        space = self._view.catalog.space_by_id(space_id)
        # For speed, write permission for the first key is enough. Otherwise check all the keys.
        if space is None or not guard.allows_key(WRITE, space.name, key):
            self._view.attached_keys(lease, WRITE)

    def _check_writable(self, key: bytes) -> None:
        if self._guard is not None:
            self._guard.check_key(WRITE, self._space.name, key)

    def _check_may_add_data(self, key: bytes) -> None:
        self._check_writable(key)
        if self._space.name != USERS:  # operators must be able to manage users during an alarm
            self._view.check_quota()


class LeaseWriter:
    """Implements `Leases` for a transaction. Any user may grant a lease or renew one by its ID."""

    def __init__(self, txn: WriteTxn) -> None:
        self._txn = txn
        self._table = txn.machine.leases

    def grant(self, lease: int, ttl_ms: int) -> int:
        self._txn.check_quota()
        if lease in self._table:
            return 0
        if len(self._table) >= LEASES_MAX:
            raise Rejected(ErrorCode.TOO_MANY_LEASES, LEASES_MAX)
        lease = lease or self._table.unused_id()
        self._txn.on_lease_written(self._table.grant(lease, ttl_ms, self._txn.now_ms))
        return lease

    def renew(self, lease: int) -> bool:
        if lease not in self._table:
            return False
        self._txn.on_lease_written(self._table.renew(lease, self._txn.now_ms))
        return True

    def revoke(self, lease: int) -> bool:
        if lease not in self._table:
            return False
        for space, key in self._txn.attached_keys(lease, WRITE):
            self._txn.keys(space.name).delete(key)
        self._txn.on_lease_written(self._table.remove(lease))
        return True


class AdminWriter:
    """Implements `Admin` for a transaction."""

    def __init__(self, txn: WriteTxn) -> None:
        self._txn = txn
        self._machine = txn.machine

    def create_space(self, name: bytes, history: int, value_bytes_max: int) -> bool:
        txn = self._txn
        if name in txn.catalog.spaces:
            return False
        reserved = txn.dropped_databases  # these still hold keys until the transaction commits
        txn.update_catalog(
            txn.catalog.with_space(name, txn.revision + 1, history, value_bytes_max, reserved)
        )
        return True

    def drop_space(self, name: bytes) -> bool:
        space = self._txn.catalog.spaces.get(name)
        if space is None:
            return False
        self._txn.update_catalog(self._txn.catalog.without_space(name))
        self._txn.clear_on_commit(space.database)
        return True

    def compact(self, revision: int) -> None:
        if revision <= self._machine.compacted:
            raise Rejected(ErrorCode.COMPACTED, self._machine.compacted)
        if revision > self._txn.revision:
            raise Rejected(ErrorCode.FUTURE_REVISION, self._txn.revision)
        self._txn.defer(partial(self._machine.compact, revision, keep_events=True))

    def raise_revision(self, revision: int) -> bool:
        if revision > REVISION_MAX:
            raise Rejected(ErrorCode.FUTURE_REVISION, REVISION_MAX)
        if revision <= self._txn.revision:
            return False
        self._txn.defer(partial(self._machine.raise_revision, revision))
        return True

    def set_member(self, node: int, member: MemberAddress | None) -> None:
        self._txn.update_catalog(self._txn.catalog.with_member(node, member))

    def transfer_leadership(self, node: int) -> None:
        self._txn.defer(partial(self._machine.request_leader_transfer, node))

    def set_alarm(self, alarm: Alarm, *, active: bool) -> bool:
        catalog = self._txn.catalog
        self._txn.update_catalog(catalog.with_alarm(alarm, active=active))
        return (alarm in catalog.alarms) != active


def _indexes_in_range(keys: list[bytes], start: bytes, end: bytes) -> range:
    return range(bisect_left(keys, start), bisect_left(keys, end) if end else len(keys))
