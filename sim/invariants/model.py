"""A reference model of the store: one dict per revision. It is slow, but obviously correct.

It implements the interfaces of kv/commands/command.py, so the production commands run against it.
"""

from collections.abc import Iterable, Iterator, Mapping
from copy import copy
from itertools import pairwise
from typing import Any, Self

from ...kv.commands import decode
from ...kv.commands.command import (
    HISTORY_STEPS,
    STEP_BYTES,
    LeaseStatus,
    Rejected,
    charge,
    record_steps,
)
from ...kv.commands.compact import REVISION_MAX
from ...kv.state.expirations import Expiration, index_key
from ...kv.state.leases import EXPIRED_KEYS_MAX, KEYS_MAX, LEASES_MAX, PRUNE_INTERVAL_MS
from ...kv.state.txn import CHANGES_MAX, CHANGES_PER_STEP
from ...messages.client import VALUE_BYTES_LIMIT, Operation, Result
from ...messages.errors import ErrorCode
from ...messages.history import Record, Transition
from ...messages.meta import (
    DEFAULT_SPACE,
    NOSPACE,
    SPACES_MAX,
    Alarm,
    MemberAddress,
    Members,
    Space,
)

State = dict[bytes, Record]

Attachments = tuple[tuple[int, bytes], ...]
"""The space ID and the name of each key that was ever attached to a lease."""


class Contents:
    """The keys, leases and other data of the reference model.

    Each write modifies a copy, so that a rejected write can be rolled back by dropping the copy.
    """

    def __init__(self) -> None:
        self.spaces: Mapping[bytes, Space] = {DEFAULT_SPACE.name: DEFAULT_SPACE}
        self.last_space_id = DEFAULT_SPACE.id
        self.states: dict[int, State] = {DEFAULT_SPACE.id: {}}  # space ID -> its keys
        self.changes: tuple[tuple[int, bytes, int], ...] = ()  # space ID, key, revision
        self.leases: dict[int, tuple[int, int, Attachments]] = {}  # TTL, last renewal, keys
        self.last_lease = 0
        self.orphans: tuple[Expiration, ...] = ()  # TTL index entries of dropped spaces
        self.members: Members = {}
        self.alarms: tuple[Alarm, ...] = ()
        self.leader_transfer: int | None = None

    def copy(self) -> Self:
        """Return a copy that can be changed independently."""
        other = copy(self)
        other.states = {space: dict(state) for space, state in self.states.items()}
        other.leases = dict(self.leases)
        return other


class Model:
    """Executes operations and computes the results that the real store must produce."""

    def __init__(self) -> None:
        self.contents = Contents()
        self.history = [self.contents] * 2  # indexed by revision
        self.revision = 1
        self.compacted = self.history_start = 0
        self.enforces_retention = True
        self.value_bytes_max = VALUE_BYTES_LIMIT
        self.clock_ms = 0
        self.steps = 0
        self.deadlines_added = 0  # in the current entry, including rejected writes
        self.write: _Write | None = None  # set while a write is executing
        self._all_renewed_ms = 0
        self._full_lease = 0
        self._pruned_ms = 0

    @property
    def state(self) -> State:
        """The keys of the default keyspace."""
        return self.contents.states[DEFAULT_SPACE.id]

    def read(self, operation: Operation) -> Any:  # noqa: ANN401 - any command's result
        """Execute a read and return its result."""
        return decode(operation).apply(self)

    def do(self, operation: Operation) -> Result:
        """Execute a write and return its result. A rejected write is rolled back."""
        before, self.contents = self.contents, self.contents.copy()
        self.steps = 0
        self.write = write = _Write()
        try:
            value = decode(operation).apply(self)
        except Rejected as rejected:
            self.contents = before
            return Result(self.revision, rejected.code, rejected.limit)
        finally:
            self.write = None
        self._commit(before)
        self.compacted = max(self.compacted, write.compact_to)
        self.history_start = max(self.history_start, write.compact_to - 1)
        if write.raise_to:
            self.history += [self.contents] * (write.raise_to - self.revision)
            self.revision = max(self.revision, write.raise_to)
            self.discard_history(self.revision)
        return Result(self.revision, ErrorCode.OK, value)

    def discard_history(self, revision: int) -> None:
        """Compact the model's MVCC history up to `revision`, like the store's auto-compaction.

        Watch events at `revision` itself are discarded too.
        """
        self.compacted = max(self.compacted, revision)
        self.history_start = max(self.history_start, revision)

    def advance_clock(self, elapsed_ms: int) -> None:
        """Advance the model's clock, and expire the leases and keys whose TTL has run out.

        Like the real store, the model expires only a limited number of keys per log entry.
        """
        self.clock_ms += elapsed_ms
        if self._full_lease and self.clock_ms - self._pruned_ms >= PRUNE_INTERVAL_MS:
            lease, self._full_lease, self._pruned_ms = self._full_lease, 0, self.clock_ms
            if lease in self.contents.leases:
                self.contents = self.contents.copy()
                self.contents.leases[lease] = (
                    *self.contents.leases[lease][:2],
                    self._attached(lease),
                )
        work = 0
        for deadline, lease in sorted((self._deadline(each), each) for each in self.lease_ids()):
            if deadline <= self.clock_ms and work < EXPIRED_KEYS_MAX:
                before, self.contents = self.contents, self.contents.copy()
                work += 1 + self._lease_steps(lease)
                self.revoke(lease)
                self._commit(before)
        self._expire_keys(EXPIRED_KEYS_MAX)

    def end_entry(self) -> None:
        """Expire more overdue keys at the end of a log entry, as the real store does.

        It expires one extra key for each TTL that the entry set, so that expiry keeps up with
        writes.
        """
        added, self.deadlines_added = self.deadlines_added, 0
        self._expire_keys(added)

    def deadlines(self) -> list[Expiration]:
        """Return the entries that the real store's TTL index should contain, in index order."""
        entries = [entry for space_id in self.contents.states for entry in self._ttls(space_id)]
        return sorted([*self.contents.orphans, *entries], key=index_key)

    def _expire_keys(self, steps_max: int) -> None:
        steps = 0
        for entry in self.deadlines():
            if entry.deadline_ms < self.clock_ms and steps < steps_max:
                before, self.contents = self.contents, self.contents.copy()
                record = self.contents.states.get(entry.space_id, {}).pop(entry.key, None)
                self.contents.orphans = tuple(each for each in before.orphans if each != entry)
                self.contents.changes += ((entry.space_id, entry.key, self.revision + 1),)
                self._commit(before)
                steps += record_steps(record) if record else 1

    def _ttls(self, space_id: int) -> list[Expiration]:
        records = self.contents.states[space_id].items()
        return [Expiration(at.deadline_ms, space_id, key) for key, at in records if at.deadline_ms]

    def renew_all(self) -> None:
        """Restart the TTL of every lease, as a new leader does."""
        self._all_renewed_ms = self.clock_ms

    def at(self, revision: int) -> "Model":
        """Return a read-only model of the store as it was at `revision`."""
        past = Model()
        past.revision, past.history, past.contents = revision, self.history, self.history[revision]
        return past

    def _commit(self, before: Contents) -> None:
        contents = self.contents
        if contents.changes is not before.changes or contents.spaces is not before.spaces:
            self.revision += 1
            self.history.append(contents)

    # View and Txn

    @property
    def now_ms(self) -> int:
        return self.clock_ms

    @property
    def spaces(self) -> Mapping[bytes, Space]:
        return self.contents.spaces

    @property
    def alarms(self) -> tuple[Alarm, ...]:
        return self.contents.alarms

    def keys(self, space: bytes | None = None) -> "ModelKeys":
        if (space or b"") not in self.spaces:
            raise Rejected(ErrorCode.SPACE_NOT_FOUND)
        return ModelKeys(self, self.spaces[space or b""])

    def leases(self) -> Self:
        return self

    def admin(self) -> Self:
        return self

    def check_quota(self) -> None:
        """Reject the current write if a NOSPACE alarm is active."""
        if any(alarm.kind == NOSPACE for alarm in self.alarms):
            raise Rejected(ErrorCode.QUOTA_EXCEEDED)

    # Leases

    def lease_ids(self) -> Iterable[int]:
        return self.contents.leases

    def grant(self, lease: int, ttl_ms: int) -> int:
        self.check_quota()
        contents = self.contents
        if lease in contents.leases:
            return 0
        if len(contents.leases) >= LEASES_MAX:
            raise Rejected(ErrorCode.TOO_MANY_LEASES, LEASES_MAX)
        lease = lease or contents.last_lease + 1
        contents.last_lease = max(contents.last_lease, lease)
        contents.leases[lease] = ttl_ms, self.clock_ms, ()
        return lease

    def renew(self, lease: int) -> bool:
        leases = self.contents.leases
        if lease in leases:
            ttl_ms, _, keys = leases[lease]
            leases[lease] = ttl_ms, self.clock_ms, keys
        return lease in leases

    def revoke(self, lease: int) -> bool:
        if lease not in self.contents.leases:
            return False
        self.steps += self._lease_steps(lease)
        for space_id, key in self._attached(lease):
            del self.contents.states[space_id][key]
            self.contents.changes += ((space_id, key, self.revision + 1),)
        del self.contents.leases[lease]
        return True

    def time_to_live(self, lease: int) -> LeaseStatus | None:
        if lease not in self.contents.leases:
            return None
        self.steps += self._lease_steps(lease)
        names = {space.id: name for name, space in self.spaces.items()}
        keys = sorted((names[space_id], key) for space_id, key in self._attached(lease))
        remaining_ms = max(0, self._deadline(lease) - self.clock_ms)
        return self.contents.leases[lease][0], remaining_ms, tuple(keys)

    def attach(self, lease: int, space: Space, key: bytes) -> None:
        """Attach a key to a lease. The write is rejected if the lease has too many keys."""
        ttl_ms, renewed_ms, keys = self.contents.leases[lease]
        if len(keys) >= KEYS_MAX:
            self._full_lease = self._full_lease or lease
            raise Rejected(ErrorCode.TOO_MANY_KEYS, KEYS_MAX)
        self.contents.leases[lease] = ttl_ms, renewed_ms, (*keys, (space.id, key))

    def _attached(self, lease: int) -> Attachments:
        return tuple(
            (space_id, key)
            for space_id, state in self.contents.states.items()
            for key, record in state.items()
            if record.lease == lease
        )

    def _lease_steps(self, lease: int) -> int:
        keys = self.contents.leases[lease][2]
        records = [self.contents.states.get(space_id, {}).get(key) for space_id, key in set(keys)]
        return len(keys) + sum(len(record.value) // STEP_BYTES for record in records if record)

    def _deadline(self, lease: int) -> int:
        ttl_ms, renewed_ms, _ = self.contents.leases[lease]
        return max(renewed_ms, self._all_renewed_ms) + ttl_ms

    # Admin

    def create_space(self, name: bytes, history: int, value_bytes_max: int) -> bool:
        assert self.write is not None
        contents = self.contents
        if name in contents.spaces:
            return False
        if len(contents.spaces) + self.write.dropped_spaces >= SPACES_MAX:
            raise Rejected(ErrorCode.TOO_MANY_SPACES, SPACES_MAX - 1)
        contents.last_space_id += 1
        value_bytes_max = min(value_bytes_max, DEFAULT_SPACE.value_bytes_max)
        space = Space(name, contents.last_space_id, -1, self.revision + 1, history, value_bytes_max)
        contents.spaces = {**contents.spaces, name: space}
        contents.states[space.id] = {}
        return True

    def drop_space(self, name: bytes) -> bool:
        assert self.write is not None
        contents = self.contents
        if name not in contents.spaces:
            return False
        self.write.dropped_spaces += 1
        contents.orphans += tuple(self._ttls(contents.spaces[name].id))
        del contents.states[contents.spaces[name].id]
        contents.spaces = {other: space for other, space in self.spaces.items() if other != name}
        return True

    def compact(self, revision: int) -> None:
        assert self.write is not None
        if revision <= self.compacted:
            raise Rejected(ErrorCode.COMPACTED, self.compacted)
        if revision > self.revision:
            raise Rejected(ErrorCode.FUTURE_REVISION, self.revision)
        self.write.compact_to = max(self.write.compact_to, revision)

    def raise_revision(self, revision: int) -> bool:
        assert self.write is not None
        if revision > REVISION_MAX:
            raise Rejected(ErrorCode.FUTURE_REVISION, REVISION_MAX)
        if revision > self.revision:
            self.write.raise_to = max(self.write.raise_to, revision)
        return revision > self.revision

    def set_member(self, node: int, member: MemberAddress | None) -> None:
        self.contents.members = {**self.contents.members, node: member}

    def transfer_leadership(self, node: int) -> None:
        self.contents.leader_transfer = node

    def set_alarm(self, alarm: Alarm, *, active: bool) -> bool:
        before = set(self.alarms)
        after = before | {alarm} if active else before - {alarm}
        self.contents.alarms = tuple(sorted(after))
        return after != before


class _Write:
    """Tracks the write that the reference model is currently executing."""

    def __init__(self) -> None:
        self.dropped_spaces = 0
        self.compact_to = self.raise_to = 0
        self.charged_lists: set[tuple[int, int, int]] = set()  # change lists already charged


class ModelKeys:
    """Lets commands read and write one keyspace of the reference model."""

    def __init__(self, model: Model, space: Space) -> None:
        self._model = model
        self._space = space
        self._state = model.contents.states[space.id]

    @property
    def value_bytes_max(self) -> int:
        return min(self._space.value_bytes_max, self._model.value_bytes_max)

    def get(self, key: bytes) -> bytes | None:
        record = self.record(key)
        return record.value if record else None

    def exists(self, key: bytes) -> bool:
        return self.record(key) is not None

    def size(self, key: bytes) -> int:
        return len(self._state[key].value) if key in self._state else 0

    def record(self, key: bytes) -> Record | None:
        self._model.steps += self.size(key) // STEP_BYTES
        return self._state.get(key)

    def scan(
        self, start: bytes, end: bytes, revision: int = 0, *, reverse: bool = False
    ) -> Iterator[tuple[bytes, Record]]:
        if revision:
            oldest = max(self._oldest_retained(), self._model.compacted)
            self._check_revision(revision, oldest, oldest)
            self._model.steps += HISTORY_STEPS
        return self._scan(start, end, revision, reverse=reverse)

    def names(self, start: bytes, end: bytes) -> Iterator[bytes]:
        return (key for key, _ in self.scan(start, end))

    def transitions(self, start: bytes, end: bytes, after: int) -> Iterator[Transition]:
        model = self._model
        self._check_revision(after, self._oldest_retained(), self._oldest_retained() + 1)
        model.steps += HISTORY_STEPS
        history = model.history[after : model.revision + 1]
        states = [contents.states.get(self._space.id, {}) for contents in history]
        for revision, (old, new) in enumerate(pairwise(states), after + 1):
            for key in sorted(old.keys() | new.keys()):
                if _in_range(key, start, end) and old.get(key) != new.get(key):
                    model.steps += record_steps(new[key]) if key in new else 1
                    yield Transition(revision, key, new.get(key), old.get(key))

    def is_changed(self, start: bytes, end: bytes, since: int) -> bool:
        self._check_revision(since, self._oldest_retained(), self._oldest_retained() + 1)
        changed = self._changed_after(since)
        return len(changed) > CHANGES_MAX or any(_in_range(key, start, end) for key in changed)

    def put(self, key: bytes, value: bytes, expiry: int = 0) -> None:
        model, old, lease = self._model, self._state.get(key), max(0, expiry)
        model.check_quota()
        if len(value) > self._space.value_bytes_max:
            raise Rejected(ErrorCode.TOO_LARGE, self._space.value_bytes_max)
        if lease and lease not in model.contents.leases:
            raise Rejected(ErrorCode.LEASE_NOT_FOUND)
        if lease and (old is None or old.lease != lease):
            model.attach(lease, self._space, key)
        model.deadlines_added += expiry < 0 and (old is None or old.expiry != expiry)
        revision = model.revision + 1
        if old is None:
            self._state[key] = Record(revision, revision, 1, value, expiry)
        else:
            version = old.version + (old.mod_revision != revision)
            self._state[key] = Record(old.create_revision, revision, version, value, expiry)
        model.contents.changes += ((self._space.id, key, revision),)

    def append(self, key: bytes, value: bytes) -> None:
        old = self._state.get(key)
        self.put(key, (old.value if old else b"") + value, old.expiry if old else 0)

    def delete(self, key: bytes) -> None:
        del self._state[key]
        self._model.contents.changes += ((self._space.id, key, self._model.revision + 1),)

    def _scan(
        self, start: bytes, end: bytes, revision: int, *, reverse: bool
    ) -> Iterator[tuple[bytes, Record]]:
        model = self._model
        state = model.history[revision].states[self._space.id] if revision else self._state
        lists_changes = revision and model.write and end != start + b"\0"
        changed = self._changed_after(revision) if lists_changes else []
        if len(changed) > CHANGES_MAX:
            raise Rejected(ErrorCode.TOO_MANY_KEYS, CHANGES_MAX)
        keys = [key for key in {*state, *changed} if _in_range(key, start, end)]
        for key in sorted(keys, reverse=reverse):
            if key in changed:
                charge(model, HISTORY_STEPS)
            if key in state:
                model.steps += record_steps(state[key])
                yield key, state[key]

    def _changed_after(self, since: int) -> list[bytes]:
        model, here = self._model, self._space.id
        assert model.write is not None
        changed = [key for space, key, at in model.contents.changes if space == here and at > since]
        if (here, since, len(changed)) not in model.write.charged_lists:
            model.write.charged_lists.add((here, since, len(changed)))
            charge(model, HISTORY_STEPS + min(len(changed), CHANGES_MAX + 1) // CHANGES_PER_STEP)
        return changed

    def _oldest_retained(self) -> int:
        model, space = self._model, self._space
        return max(model.history_start, space.create_revision, model.revision - space.history)

    def _check_revision(self, revision: int, oldest: int, first_available: int) -> None:
        if revision < oldest and self._model.enforces_retention:
            raise Rejected(ErrorCode.COMPACTED, first_available)
        if revision > self._model.revision:
            raise Rejected(ErrorCode.FUTURE_REVISION, self._model.revision)


def _in_range(key: bytes, start: bytes, end: bytes) -> bool:
    return key >= start and (not end or key < end)
