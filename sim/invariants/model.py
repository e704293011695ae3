"""The store as one dict for each revision: slow, and so simple that it is right."""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from itertools import pairwise
from typing import Any

from ...kv.commands import LEVEL, OPERATIONS
from ...kv.commands.command import PAST_STEPS, STEP_BYTES, Rejected, make, steps_of
from ...kv.commands.compact import REVISION_MAX
from ...kv.commands.transaction import count_steps
from ...kv.state.leases import CLEANING_MS, ENDED_KEYS_MAX, KEYS_MAX, LEASES_MAX
from ...kv.state.past import CHANGES_A_STEP, CHANGES_MAX, COUNTED_LEVEL
from ...messages.client import ErrorCode, Operation, Result
from ...messages.history import Record, Transition
from ...messages.meta import DEFAULT_SPACE, SPACES_MAX, MemberAddress, Members, Space

State = dict[bytes, Record]

States = dict[int, State]
"""By the revisions that created the spaces."""

Changed = tuple[tuple[int, bytes, int], ...]
"""The space, the key and the revision of each change."""


class Model:
    """What operations see (kv/commands/command.py), and what they must have led to."""

    def __init__(self) -> None:
        self.revision = 1
        self.compacted = 0
        self.steps = 0
        self.level = LEVEL
        self.counts_changes = False
        self._listed: set[tuple[int, int, int]] = set()  # changes that the operation has counted
        self.spaces: Mapping[bytes, Space] = {DEFAULT_SPACE.name: DEFAULT_SPACE}
        self.states: States = {DEFAULT_SPACE.create_revision: {}}
        self._space = DEFAULT_SPACE
        self._dropped = 0  # spaces, by the operation that is executed now
        self._raised = 0  # the revision to go on from after it
        self.forgets = True  # revisions that a space does not keep
        self._past: list[tuple[Mapping[bytes, Space], States]] = [(self.spaces, self.states)] * 2
        self._changed: Changed = ()
        self.members: Members = {}
        self.wanted_leader: int | None = None
        self.clock_ms = 0
        # For how long each was granted, when it was renewed, and all keys that ever were its own.
        self.leases: dict[int, tuple[int, int, list[tuple[int, bytes]]]] = {}
        self._full = 0
        self._cleaned_ms = 0
        self._last_lease = 0
        self._all_renewed_ms = 0

    @property
    def state(self) -> State:
        """The keys of the space that all is about now."""
        return self.states[self._space.create_revision]

    @property
    def value_bytes_max(self) -> int:
        """How long a value may be there."""
        return self._space.value_bytes_max

    def do(self, operation: Operation) -> Result:
        """Execute a write, all or nothing."""
        before = (
            self.spaces,
            self.states,
            self.compacted,
            self.leases,
            self.members,
            self._changed,
        )
        self.steps = self._dropped = self._raised = 0
        self.states = {
            create_revision: dict(state) for create_revision, state in self.states.items()
        }
        self.leases, self._listed = dict(self.leases), set()
        self.counts_changes = self.level >= COUNTED_LEVEL
        try:
            value = self.execute(operation)
        except Rejected as rejected:
            self.spaces, self.states, self.compacted = before[:3]
            self.leases, self.members, self._changed = before[3:]
            return Result(self.revision, rejected.reason, rejected.limit)
        finally:
            self.counts_changes = False
        self._end(before[-1], is_changed=self.spaces is not before[0])
        if self._raised:
            skipped = max(0, self._raised - self.revision)
            self._past += [self._past[-1]] * skipped
            self.revision += skipped
            self.compacted = self.revision
        return Result(self.revision, ErrorCode.NONE, value)

    def pass_time(self, elapsed_ms: int) -> None:
        """End the leases whose time is up, as many as one entry of the log does."""
        self.clock_ms += elapsed_ms
        if self._full and self.clock_ms - self._cleaned_ms >= CLEANING_MS:
            full, self._full, self._cleaned_ms = self._full, 0, self.clock_ms
            if full in self.leases:
                self.leases[full] = *self.leases[full][:2], self._attached(full)
        ends = sorted((self._end_of(lease), lease) for lease in self.leases)
        ended = 0
        for end, lease in ends:
            if end <= self.clock_ms and ended < ENDED_KEYS_MAX:
                changed = self._changed
                self.states = {
                    create_revision: dict(state) for create_revision, state in self.states.items()
                }
                ended += 1 + self._steps_of_lease(lease)
                self.revoke(lease)
                self._end(changed, is_changed=False)

    def renew_all(self) -> None:
        """There is a new leader."""
        self._all_renewed_ms = self.clock_ms

    def _end(self, changed: Changed, *, is_changed: bool) -> None:
        """A revision ends, if anything was changed."""
        if self._changed is not changed or is_changed:
            self.revision += 1
            live = [space.create_revision for space in self.spaces.values()]
            self.states = {
                create_revision: self.states[create_revision] for create_revision in live
            }
            self._past.append((self.spaces, self.states))

    def at(self, revision: int) -> "Model":
        """The store as it was at a revision."""
        past = Model()
        past.revision, past._past = revision, self._past
        past.spaces, past.states = self._past[revision]
        return past

    def execute(self, operation: Operation) -> Any:  # noqa: ANN401 - as it is defined
        """Do a part of another operation, or a read."""
        return make(OPERATIONS[operation[0]], operation[1:]).apply(self)

    def create_space(self, name: bytes, history: int, value_bytes_max: int) -> bool:
        """Let there be a space of that name; False if there is one."""
        if name in self.spaces:
            return False
        if len(self.spaces) + self._dropped >= SPACES_MAX:
            raise Rejected(ErrorCode.TOO_MANY_SPACES, SPACES_MAX - 1)
        value_bytes_max = min(value_bytes_max, DEFAULT_SPACE.value_bytes_max)
        space = Space(name, -1, self.revision + 1, history, value_bytes_max)
        self.spaces = {**self.spaces, name: space}
        self.states[space.create_revision] = {}
        return True

    def drop_space(self, name: bytes) -> bool:
        """Forget a space and all of its keys; False if there is none."""
        if name not in self.spaces:
            return False
        self._dropped += 1
        self.spaces = {other: space for other, space in self.spaces.items() if other != name}
        return True

    @contextmanager
    def space(self, name: bytes) -> Iterator[None]:
        """Until it is left, everything here is about the keys of that space."""
        if name not in self.spaces:
            raise Rejected(ErrorCode.SPACE_NOT_FOUND, 0)
        outer, self._space = self._space, self.spaces[name]
        try:
            yield
        finally:
            self._space = outer

    def get(self, key: bytes) -> bytes | None:
        """The value, None where there is none."""
        record = self.record(key)
        return record.value if record else None

    def has(self, key: bytes) -> bool:
        """Whether there is a value."""
        return self.record(key) is not None

    def size(self, key: bytes) -> int:
        """How long it is."""
        return len(self.state[key].value) if key in self.state else 0

    def record(self, key: bytes) -> Record | None:
        """The value and when it changed."""
        self.steps += self.size(key) // STEP_BYTES
        return self.state.get(key)

    def scan(
        self, first: bytes, last: bytes, revision: int = 0, *, reverse: bool = False
    ) -> Iterator[tuple[bytes, Record]]:
        """Keys from first up to last, without it."""
        if revision:
            self._check_revision(revision)
            self.steps += PAST_STEPS
        return self._scan(first, last, revision, reverse=reverse)

    def _scan(
        self, first: bytes, last: bytes, revision: int, *, reverse: bool
    ) -> Iterator[tuple[bytes, Record]]:
        state = self._past[revision][1][self._space.create_revision] if revision else self.state
        is_counted = revision and self.counts_changes and last != first + b"\0"
        changed = self._changed_after(revision) if is_counted else []
        if len(changed) > CHANGES_MAX:
            raise Rejected(ErrorCode.TOO_MANY_KEYS, CHANGES_MAX)
        keys = [key for key in {*state, *changed} if key >= first and (not last or key < last)]
        for key in sorted(keys, reverse=reverse):
            if key in changed:
                count_steps(self, PAST_STEPS)
            if key in state:
                self.steps += steps_of(state[key])
                yield key, state[key]

    def names(self, first: bytes, last: bytes) -> Iterator[bytes]:
        """The keys of a range."""
        for key, _ in self.scan(first, last):
            yield key

    def transitions(self, first: bytes, last: bytes, after: int) -> Iterator[Transition]:
        """What was changed in a range after that revision, in the order of revisions and keys."""
        self._check_revision(after)
        self.steps += PAST_STEPS
        space = self._space.create_revision
        states = [found.get(space, {}) for _, found in self._past[after : self.revision + 1]]
        if self.states is not self._past[self.revision][1]:
            states.append(self.state)  # a transaction looks at its own changes
        for revision, (before, now) in enumerate(pairwise(states), after + 1):
            for key in sorted(before.keys() | now.keys()):
                is_inside = key >= first and (not last or key < last)
                if is_inside and before.get(key) != now.get(key):
                    self.steps += steps_of(now[key]) if key in now else 1
                    yield Transition(revision, key, now.get(key), before.get(key))

    def is_changed(self, first: bytes, last: bytes, since: int) -> bool:
        """Whether any key of the range was set or deleted after that revision."""
        self._check_revision(since)
        changed = self._changed_after(since)
        if self.counts_changes and len(changed) > CHANGES_MAX:
            return True
        return any(key >= first and (not last or key < last) for key in changed)

    def _changed_after(self, since: int) -> list[bytes]:
        """The key of each later change in this space; an operation counts the same list once."""
        here = self._space.create_revision
        changed = [key for space, key, at in self._changed if space == here and at > since]
        if self.counts_changes and (here, since, len(changed)) not in self._listed:
            self._listed.add((here, since, len(changed)))
            count_steps(self, PAST_STEPS + min(len(changed), CHANGES_MAX + 1) // CHANGES_A_STEP)
        return changed

    def set_member(self, node: int, member: MemberAddress | None) -> None:
        """Let a node belong to the cluster, or not any more."""
        self.members = {**self.members, node: member}

    def grant(self, lease: int, ttl_ms: int) -> int:
        """Let a lease begin, of a new number if it is 0; returns it, 0 if there is one of it."""
        if lease in self.leases:
            return 0
        if len(self.leases) >= LEASES_MAX:
            raise Rejected(ErrorCode.TOO_MANY_LEASES, LEASES_MAX)
        lease = lease or self._last_lease + 1
        self._last_lease = max(self._last_lease, lease)
        self.leases[lease] = ttl_ms, self.clock_ms, []
        return lease

    def renew(self, lease: int) -> bool:
        """Give it its full time again; False if it has ended."""
        if lease in self.leases:
            ttl_ms, _, keys = self.leases[lease]
            self.leases[lease] = ttl_ms, self.clock_ms, keys
        return lease in self.leases

    def revoke(self, lease: int) -> bool:
        """Let it end, and its keys with it; False if it has ended."""
        if lease not in self.leases:
            return False
        self.steps += self._steps_of_lease(lease)
        for create_revision, key in self._attached(lease):
            del self.states[create_revision][key]
            self._changed += ((create_revision, key, self.revision + 1),)
        del self.leases[lease]
        return True

    def time_to_live(self, lease: int) -> tuple[int, int, tuple[Any, ...]] | None:
        """For how long it was granted, how much is left, and its keys, each after its space."""
        if lease not in self.leases:
            return None
        self.steps += self._steps_of_lease(lease)
        names = {space.create_revision: name for name, space in self.spaces.items()}
        keys = [(names[create_revision], key) for create_revision, key in self._attached(lease)]
        left_ms = max(0, self._end_of(lease) - self.clock_ms)
        return self.leases[lease][0], left_ms, tuple(sorted(keys))

    def _attached(self, lease: int) -> list[tuple[int, bytes]]:
        return [
            (space.create_revision, key)
            for space in self.spaces.values()
            for key, record in self.states[space.create_revision].items()
            if record.lease == lease
        ]

    def _steps_of_lease(self, lease: int) -> int:
        keys = self.leases[lease][2]
        records = [
            self.states.get(create_revision, {}).get(key) for create_revision, key in set(keys)
        ]
        return len(keys) + sum(len(record.value) // STEP_BYTES for record in records if record)

    def _end_of(self, lease: int) -> int:
        ttl_ms, renewed_ms, _ = self.leases[lease]
        return max(renewed_ms, self._all_renewed_ms) + ttl_ms

    def put(self, key: bytes, value: bytes, lease: int = 0) -> None:
        """Set the value."""
        if len(value) > self.value_bytes_max:
            raise Rejected(ErrorCode.TOO_LARGE, self.value_bytes_max)
        revision, old = self.revision + 1, self.state.get(key)
        if lease and lease not in self.leases:
            raise Rejected(ErrorCode.LEASE_NOT_FOUND, 0)
        is_new = old is None or old.lease != lease
        if lease and is_new:
            keys = self.leases[lease][2]
            if len(keys) >= KEYS_MAX:
                self._full = self._full or lease
                raise Rejected(ErrorCode.TOO_MANY_KEYS, KEYS_MAX)
            keys.append((self._space.create_revision, key))
        if old is None:
            self.state[key] = Record(revision, revision, 1, value, lease)
        else:
            version = old.version + (old.mod_revision != revision)
            self.state[key] = Record(old.create_revision, revision, version, value, lease)
        self._changed += ((self._space.create_revision, key, revision),)

    def append(self, key: bytes, value: bytes) -> None:
        """Add to the end of the value."""
        old = self.state.get(key)
        lease = old.lease if old else 0
        self.put(key, (old.value if old else b"") + value, lease)

    def delete(self, key: bytes) -> None:
        """Let there be no value."""
        del self.state[key]
        self._changed += ((self._space.create_revision, key, self.revision + 1),)

    def compact(self, revision: int) -> None:
        """Forget what was before that revision."""
        if revision > self.revision:
            raise Rejected(ErrorCode.FUTURE_REVISION, self.revision)
        self.compacted = max(self.compacted, revision)

    def raise_revision(self, revision: int) -> bool:
        """Go on from that revision when this operation ends; False if the store is beyond it."""
        if revision > REVISION_MAX:
            raise Rejected(ErrorCode.FUTURE_REVISION, REVISION_MAX)
        self._raised = max(self._raised, revision if revision > self.revision else 0)
        return revision > self.revision

    def _check_revision(self, revision: int) -> None:
        space = self._space
        oldest = max(self.compacted, space.create_revision, self.revision - space.history)
        if revision < oldest and self.forgets:
            raise Rejected(ErrorCode.COMPACTED, oldest)
        if revision > self.revision:
            raise Rejected(ErrorCode.FUTURE_REVISION, self.revision)
