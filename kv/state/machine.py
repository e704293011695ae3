"""The state machine: entries in, answers out, the same on every server (S1).

What it answers is what a clerk is sent, if it is still there; servers that have no clerk waiting
throw the answers away.
"""

from bisect import bisect_right
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from operator import itemgetter
from typing import Any

from ...messages.access import USERS, User
from ...messages.client import (
    BatchResult,
    ErrorCode,
    ErrorResponse,
    Operation,
    Result,
    SessionOpened,
    WriteResponse,
)
from ...messages.codec import MEMBERS_MAX, REMOVED_MAX, decode_membership
from ...messages.hello import NODE_ID_MAX
from ...messages.history import LATEST, Record, Transition
from ...messages.meta import (
    DEFAULT_SPACE,
    SPACES_MAX,
    MemberAddress,
    Members,
    Meta,
    Space,
    decode_meta,
    encode_meta,
)
from ...messages.payload import (
    Execution,
    SessionOpen,
    UnsupportedFeatureLevel,
    UserExecution,
    decode_payload,
)
from ...messages.peer import COMMAND, MEMBERSHIP, NOOP, Entry, Membership, Snapshot
from ..auth import keys_of, user_of
from ..commands import LEVEL, OPERATIONS, WRITES, command_of
from ..commands.command import PAST_STEPS, STEP_BYTES, Keys, Rejected, make, steps_of
from ..commands.compact import REVISION_MAX
from .hash import SCRUB_MS, HashChain
from .leases import ENDED_KEYS_MAX, KEYS_MAX, LEASES_MAX, LeaseRow, Leases, Place
from .past import COUNTED_LEVEL, RecentChanges
from .sessions import SESSION_IDLE_MS, Session, Sessions
from .stores import Store, Stores
from .work import FLUSHED_STEPS, EntryWork, counted, with_values

Answer = SessionOpened | WriteResponse | ErrorResponse


FIRST_LEVEL = 1
"""The feature level of a new cluster, whatever versions its nodes are of."""


FIRST_REVISION = 1
"""The revision of an empty store, as in etcd; each change makes the next one."""


class StateMachine:
    """All that the log has led to, up to applied.last_included_index."""

    known_level = LEVEL
    """The feature level that this program knows; tests have programs of other versions."""

    def __init__(
        self,
        stores: Stores,
        applied: Snapshot,
        meta: bytes,
        session_idle_ms: int = SESSION_IDLE_MS,
        scrub_ms: int = SCRUB_MS,
    ) -> None:
        """Go on from stores as of `applied`, with what meta() gave there, b"" at first."""
        self.stores = stores
        self.spaces: Mapping[bytes, Space] = {DEFAULT_SPACE.name: DEFAULT_SPACE}
        self.leases = Leases()
        self.members: Members = {}  # replaced as a whole by each change
        self.wanted_leader: int | None = None  # until the server has seen it
        self.sessions = Sessions(session_idle_ms)
        self.level = FIRST_LEVEL
        self.revision = FIRST_REVISION
        self.compacted = 0  # what was before this revision is forgotten
        self.operations_executed = 0
        self.applied_index, self._term, self._membership = applied  # lastApplied of Figure 2
        self._work = EntryWork()
        self._is_applying = False  # while True, all servers must count the same steps
        self.counts_changes = False
        self.steps = 0  # of the operation that is being executed, as is what follows
        self._recent = RecentChanges()
        self._measured = 0  # bytes of the values whose size it has asked for
        self._changes = 0  # in the space that it is about now,
        self._elsewhere: list[tuple[Store, int]] = []  # and in those that it has left
        self._dropped: list[int] = []  # places of spaces
        self._raised = 0  # the revision to go on from
        self._leases_before: list[tuple[int, LeaseRow | None]] = []
        self.ahead_ms = 0  # time that passed and is not in the log yet; only reads may look at it
        self._keys_of: dict[bytes | None, Keys] = {}  # by user, as long as nobody changes them
        self._users: dict[bytes, User] = {}  # a cache, cleared together with _keys_of
        self._enter(DEFAULT_SPACE)
        self.hashes = HashChain(scrub_ms, self.applied_index)
        if meta:
            known = decode_meta(meta)
            self.level, self.revision, self.compacted = known[:3]
            self._check_level()
            hashed = known.state_hash, known.scrubbed
            self.hashes = HashChain(scrub_ms, self.applied_index, *hashed)
            self.spaces = {space.name: space for space in (DEFAULT_SPACE, *known.spaces)}
            self.leases = Leases(known.leases)
            self.members = known.members
            self.sessions = Sessions.load(known.sessions, session_idle_ms)

    def _check_level(self) -> None:
        if self.level > self.known_level:
            raise UnsupportedFeatureLevel(
                f"the state needs feature level {self.level}, and this program knows"
                f" {self.known_level}: install the version that the other nodes run"
            )

    @property
    def applied(self) -> Snapshot:
        """Where this state stands in the log."""
        return Snapshot(self.applied_index, self._term, self._membership)

    @property
    def membership(self) -> Membership:
        """The latest applied membership."""
        return self._membership

    def meta(self) -> bytes:
        """Everything but the keys, to be kept with them at the same index (D3)."""
        _, *spaces = self.spaces.values()
        return encode_meta(
            Meta(
                self.level,
                self.revision,
                self.compacted,
                self.hashes.value,
                self.hashes.scrubbed,
                tuple(spaces),
                self.leases.dump(),
                self.members,
                self.sessions.dump(),
            )
        )

    @property
    def waits_ms(self) -> int | None:
        """How much time may pass at most before the log has to say so; None: any."""
        waits = [self.sessions.waits_ms]
        if self.leases.next_ms is not None:
            waits.append(max(0, self.leases.next_ms - self.sessions.clock_ms))
        return min((wait for wait in waits if wait is not None), default=None)

    def oldest(self, space: Space) -> int:
        """The first revision at which its keys can be read."""
        return max(self.compacted, space.create_revision, self.revision - space.history)

    def oldest_by_place(self) -> dict[int, int]:
        """What flushes need of the past, by the places of spaces."""
        return {space.place: self.oldest(space) for space in self.spaces.values()}

    def keys_of(self, user: bytes | None) -> Keys:
        """The keys as that user sees them; None stands for a client that has not logged in."""
        space = self.spaces.get(USERS)
        if space is None:
            return self
        keys = self._keys_of.get(user)
        if keys is None:
            find = self.stores[space.place].get
            keys = self._keys_of[user] = keys_of(user, self, find, self._first_key)
        return keys

    def user(self, name: bytes) -> User | None:
        """What is known of a user."""
        space = self.spaces.get(USERS)
        if (
            space
            and name not in self._users
            and (user := user_of(name, self.stores[space.place].get))
        ):
            self._users[name] = user
        return self._users.get(name)

    def hash_at(self, index: int) -> int | None:
        """The hash of the state after that entry, as far as it is known (S6)."""
        return self.hashes.at(index, self.applied_index)

    def get(self, key: bytes) -> bytes | None:
        """What operations see of the keys: the value, None where there is none."""
        value = self.store.get(key)
        if value:
            self.steps += len(value) // STEP_BYTES
        return value

    def has(self, key: bytes) -> bool:
        """Whether there is a value."""
        return self.get(key) is not None

    def size(self, key: bytes) -> int:
        """How long the value is."""
        size = self.store.size(key)
        self._measured += size
        return size

    def record(self, key: bytes) -> Record | None:
        """The value and when it changed."""
        record = self.store.record(key)
        if record:
            self.steps += len(record.value) // STEP_BYTES
        return record

    def scan(
        self, first: bytes, last: bytes, revision: int = 0, *, reverse: bool = False
    ) -> Iterator[tuple[bytes, Record]]:
        """Keys from first up to last, now (revision 0) or as they were."""
        if revision:
            self._check_revision(revision)
            self.steps += PAST_STEPS
        if revision and self.counts_changes and last != first + b"\0":
            keys = self._recent.scan(self, self.store, first, last, revision, reverse=reverse)
        elif not revision or self._is_applying:
            keys = self.store.scan(first, last or None, revision or LATEST, reverse=reverse)
        elif revision == self.revision:
            keys = self.store.scan(first, last or None, LATEST, reverse=reverse)
        else:
            keys = with_values(
                self.store.scan_past(first, last or None, revision, reverse=reverse), self
            )
        return counted(keys, self)

    def names(self, first: bytes, last: bytes) -> Iterator[bytes]:
        """Keys from first up to last."""
        return (key for key, _ in self.scan(first, last))

    def transitions(self, first: bytes, last: bytes, after: int) -> Iterator[Transition]:
        """What was changed in a range after that revision, in order."""
        self._check_revision(after)
        self.steps += PAST_STEPS
        for found in self.store.transitions(first, last or None, after):
            self.steps += steps_of(found.record) if found.record else 1
            self.steps += FLUSHED_STEPS if found.revision <= self.store.revision else 0
            yield found

    def is_changed(self, first: bytes, last: bytes, since: int) -> bool:
        """Whether any key of the range was set or deleted after that revision."""
        self._check_revision(since)
        if self.counts_changes:
            return self._recent.is_changed(self, self.store, first, last, since)
        return self.store.is_changed(first, last or None, since)

    def put(self, key: bytes, value: bytes, lease: int = 0) -> None:
        """Set the value, for an operation."""
        if len(value) > self.value_bytes_max:
            raise Rejected(ErrorCode.TOO_LARGE, self.value_bytes_max)
        if lease:
            self._attach(key, lease)
        self._changes += 1
        self.store.put(self.revision + 1, key, value, lease)

    def append(self, key: bytes, value: bytes) -> None:
        """Add to the end of the value, for an operation."""
        self._changes += 1
        self.store.append(self.revision + 1, key, value)

    def delete(self, key: bytes) -> None:
        """Let there be no value, for an operation."""
        self._changes += 1
        self.store.put(self.revision + 1, key, None)

    def grant(self, lease: int, ttl_ms: int) -> int:
        """Let a lease begin, of a new number if it is 0; returns it, 0 if there is one of it."""
        if self.leases.get(lease) is not None:
            return 0
        if len(self.leases) >= LEASES_MAX:
            raise Rejected(ErrorCode.TOO_MANY_LEASES, LEASES_MAX)
        lease = lease or self.leases.next_number()
        self._put_lease(lease, LeaseRow(ttl_ms, self.sessions.clock_ms, []))
        return lease

    def renew(self, lease: int) -> bool:
        """Give it its full time again; False if it has ended."""
        found = self.leases.get(lease)
        if found is None:
            return False
        self._leases_before.append((lease, found))
        self.leases.renew(lease, self.sessions.clock_ms)
        return True

    def revoke(self, lease: int) -> bool:
        """Let it end, and its keys with it; False if it has ended."""
        found = self.leases.get(lease)
        if found is None:
            return False
        for place, key in self._attached(lease, found):
            self.stores[place].put(self.revision + 1, key, None)
            self._elsewhere.append((self.stores[place], 1))
        self._put_lease(lease, None)
        return True

    def time_to_live(self, lease: int) -> tuple[int, int, tuple[Any, ...]] | None:
        """For how long it was granted, how much is left, and its keys, each after its space."""
        found = self.leases.get(lease)
        if found is None:
            return None
        left_ms = self.leases.end_of(lease) - self.sessions.clock_ms - self.ahead_ms
        names = {space.place: space.name for space in self.spaces.values()}
        keys = sorted((names[place], key) for place, key in self._attached(lease, found))
        return found.ttl_ms, max(0, left_ms), tuple(keys)

    def set_member(self, node: int, member: MemberAddress | None) -> None:
        """Let a node belong to the cluster, or not any more."""
        others = {other: found for other, found in self.members.items() if other != node}
        present = len(list(filter(None, others.values())))
        if node > NODE_ID_MAX or len(others) >= REMOVED_MAX or (member and present >= MEMBERS_MAX):
            raise Rejected(ErrorCode.TOO_LARGE, MEMBERS_MAX)
        self.members = others | {node: member}

    def compact(self, revision: int) -> None:
        """Forget what was before that revision; the next flush removes it from the disk."""
        if revision > self.revision:
            raise Rejected(ErrorCode.FUTURE_REVISION, self.revision)
        self.compacted = max(self.compacted, revision)

    def raise_revision(self, revision: int) -> bool:
        """Go on from that revision when this operation ends; False if the store is beyond it."""
        if revision > REVISION_MAX:
            raise Rejected(ErrorCode.FUTURE_REVISION, REVISION_MAX)
        if revision <= self.revision:
            return False
        self._raised = max(self._raised, revision)
        return True

    def create_space(self, name: bytes, history: int, value_bytes_max: int) -> bool:
        """Let there be a space of that name; False if there is one."""
        if name in self.spaces:
            return False
        taken = {space.place for space in self.spaces.values()}.union(self._dropped)
        place = next((place for place in range(SPACES_MAX) if place not in taken), None)
        if place is None:
            raise Rejected(ErrorCode.TOO_MANY_SPACES, SPACES_MAX - 1)
        value_bytes_max = min(value_bytes_max, DEFAULT_SPACE.value_bytes_max)
        space = Space(name, place, self.revision + 1, history, value_bytes_max)
        self.spaces = {**self.spaces, name: space}
        return True

    def drop_space(self, name: bytes) -> bool:
        """Forget a space and all of its keys; False if there is none."""
        if name not in self.spaces:
            return False
        spaces = dict(self.spaces)
        self._dropped.append(spaces.pop(name).place)
        self.spaces = spaces
        return True

    @contextmanager
    def space(self, name: bytes) -> Iterator[None]:
        """Until it is left, everything here is about the keys of that space."""
        if name not in self.spaces:
            raise Rejected(ErrorCode.SPACE_NOT_FOUND, 0)
        outer, changes = self._space, self._changes
        self._changes = 0
        self._enter(self.spaces[name])
        try:
            yield
        finally:
            if self._changes:
                self._elsewhere.append((self.store, self._changes))
            self._changes = changes
            self._enter(outer)

    def execute(self, operation: Operation) -> Any:  # noqa: ANN401 - as it is defined
        """Do an operation that is a part of another one, or a read."""
        number, *fields = operation
        return make(command_of(OPERATIONS, number), fields).apply(self)

    def apply(self, index: int, entry: Entry) -> list[Answer]:
        """Execute the next entry; one answer for each of its requests.

        An entry that this program does not understand stops the node: to pass over it would leave
        this node with another state than all others (K5).
        """
        assert index == self.applied_index + 1, "an entry was left out or came twice"
        self.hashes.keep(self.applied_index)
        self.applied_index, self._term = index, entry.term
        self.ahead_ms = 0
        if entry.kind == NOOP:
            self.leases.renew_all(self.sessions.clock_ms)
        if entry.kind == MEMBERSHIP:
            self._membership = decode_membership(entry.payload)
        if entry.kind != COMMAND:
            return []
        before = self.revision
        level, elapsed_ms, compact, requests = decode_payload(entry.payload, self.known_level)
        self.level = max(self.level, level)
        self.pass_time(elapsed_ms)
        self.compacted = max(self.compacted, compact)
        self._work, self._is_applying = EntryWork(), True
        self.counts_changes = self.level >= COUNTED_LEVEL
        answers = [
            self._open(request) if isinstance(request, SessionOpen) else self._write(request)
            for request in requests
        ]
        self._is_applying = self.counts_changes = False
        self._add_to_hash(before, elapsed_ms)
        return answers

    def _add_to_hash(self, before: int, elapsed_ms: int) -> None:
        """Add what an entry has changed since that revision (S6)."""
        sessions, hashes = self.sessions, self.hashes
        changes: list[Sequence[Any]] = []
        for space in self.spaces.values():
            made = self.stores[space.place].changes
            if made and made[-1][0] > before:
                changes.append(made[bisect_right(made, before, key=itemgetter(0)) :])
        marks = (self.level, self.revision, self.compacted, sessions.clock_ms, len(self.leases))
        hashes.add((*marks, len(sessions), sessions.result_bytes), changes)
        if hashes.is_scrub_due(sessions.clock_ms, elapsed_ms, sum(map(len, changes))):
            names = sorted(self.spaces)
            name, _ = hashes.scrubbed
            at = bisect_right(names, name) - 1  # if it is dropped, the one before
            is_done = hashes.scrub(names[at], self.stores[self.spaces[names[at]].place])
            if is_done:
                hashes.scrubbed = names[(at + 1) % len(names)], b""

    def pass_time(self, elapsed_ms: int) -> None:
        """Forget the sessions and end the leases whose time is up, each lease in one revision."""
        self.sessions.advance(elapsed_ms)
        full = self.leases.to_clean(self.sessions.clock_ms)
        if full is not None and (found := self.leases.get(full)) is not None:
            self.leases.put(full, found._replace(keys=self._attached(full, found)))
        ended = 0
        while ended < ENDED_KEYS_MAX:
            lease = self.leases.ended(self.sessions.clock_ms)
            if lease is None:
                return
            self.steps = 0
            self.revoke(lease)
            self._leases_before.clear()
            ended += 1 + self.steps
            if self._elsewhere:
                self.revision += 1
                self._on_changed_elsewhere(self.spaces)

    def _on_changed_elsewhere(self, spaces_before: Mapping[bytes, Space]) -> None:
        """Forget the cached users and roles if this revision may have changed them."""
        users = self.stores[self.spaces[USERS].place] if USERS in self.spaces else None
        if self.spaces is not spaces_before or any(store is users for store, _ in self._elsewhere):
            self._keys_of.clear()
            self._users.clear()
        self._elsewhere.clear()

    def _attach(self, key: bytes, lease: int) -> None:
        found = self.leases.get(lease)
        if found is None:
            raise Rejected(ErrorCode.LEASE_NOT_FOUND, 0)
        record = self.store.record(key)
        self._measured += len(record.value) if record else 0
        if record is not None and record.lease == lease:
            return
        if not self.leases.add_key(lease, (self._space.place, key)):
            raise Rejected(ErrorCode.TOO_MANY_KEYS, KEYS_MAX)

    def _first_key(self, lease: int) -> tuple[bytes, bytes] | None:
        """The space and the name of the first key that was attached to a lease."""
        found = self.leases.get(lease)
        if found is None or not found.keys:
            return None
        place, key = found.keys[0]
        return next(((name, key) for name, at in self.spaces.items() if at.place == place), None)

    def _attached(self, number: int, lease: LeaseRow) -> list[Place]:
        """The keys that are attached to it now: another put may have taken them away."""
        self.steps += len(lease.keys)
        places = {space.place for space in self.spaces.values()}
        found = []
        for place, key in sorted(set(lease.keys)):
            record = self.stores[place].record(key) if place in places else None
            self.steps += len(record.value) // STEP_BYTES if record else 0
            if record is not None and record.lease == number:
                found.append((place, key))
        return found

    def _put_lease(self, number: int, lease: LeaseRow | None) -> None:
        self._leases_before.append((number, self.leases.get(number)))
        self.leases.put(number, lease)

    def _enter(self, space: Space) -> None:
        self._space = space
        self.store = self.stores[space.place]
        self.value_bytes_max = space.value_bytes_max

    def _check_revision(self, revision: int) -> None:
        oldest = self.oldest(self._space)
        if revision < oldest:
            raise Rejected(ErrorCode.COMPACTED, oldest)
        if revision > self.revision:
            raise Rejected(ErrorCode.FUTURE_REVISION, self.revision)

    def _open(self, request: SessionOpen) -> SessionOpened | ErrorResponse:
        number, before_ms = request
        if self.sessions.open(number, before_ms):
            return SessionOpened(0, number)
        return ErrorResponse(0, 0, ErrorCode.SESSION_EXPIRED, "")

    def _write(self, request: Execution | UserExecution) -> WriteResponse | ErrorResponse:
        """Execute what this session has not had executed yet (C2)."""
        *named, number, first, acknowledged_below, operations = request
        user = named[0] if named else None
        if user is None and self.keys_of(None) is not self:
            return ErrorResponse(number, first, ErrorCode.UNAUTHENTICATED, "")
        session = self.sessions.use(number)
        if session is None:
            return ErrorResponse(number, first, ErrorCode.SESSION_EXPIRED, "")
        self.sessions.acknowledge(session, acknowledged_below)
        expected = session.last_sequence + 1
        if first > expected:
            return ErrorResponse(number, expected, ErrorCode.OUT_OF_ORDER, "")
        fresh = operations[expected - first :]
        if fresh:
            if not self.sessions.has_room(session, len(fresh)):
                return ErrorResponse(number, expected, ErrorCode.UNACKNOWLEDGED, "")
            if self._work.left(number) <= 0:
                return ErrorResponse(number, expected, ErrorCode.OVERLOADED, "")
            self._execute(session, fresh, user)
            if session.last_sequence + 1 < expected + len(fresh):
                # OVERLOADED would promise that nothing of the request was executed.
                return ErrorResponse(number, session.last_sequence + 1, ErrorCode.OUT_OF_ORDER, "")
        executed = tuple(session.executed) if operations else ()  # else it only acknowledges
        return WriteResponse(number, session.last_sequence, self.revision, executed)

    def _execute(
        self, session: Session, operations: tuple[Operation, ...], user: bytes | None
    ) -> None:
        """Execute operations while the entry has steps left; each change makes a revision."""
        before = self.revision
        values: list[Any] = []
        revisions: list[int] = []
        for operation in operations:
            values.append(self._execute_one(operation, self.keys_of(user)))
            revisions.append(self.revision)
            if self.steps:
                self._recent.lists.clear()
                self._work.add(session.number, self.steps)
                if self._work.left(session.number) <= 0:
                    break
        count = len(values)
        self.operations_executed += count
        results: tuple[Result, ...] = ()
        if self.revision != before + count or values.count(None) != count:
            results = tuple(map(_result, revisions, values))
        executed = BatchResult(session.last_sequence + count, self.revision, results)
        self.sessions.keep(session, executed)

    def _execute_one(self, operation: Operation, keys: Keys) -> Any:  # noqa: ANN401 - as defined
        """What it returns, or the Rejected that it raises."""
        command = command_of(WRITES, operation[0])
        self.steps = self._changes = self._measured = 0
        compacted, spaces, members = self.compacted, self.spaces, self.members
        try:
            value = make(command, operation[1:]).apply(keys)
        except Rejected as rejected:
            self.steps += self._measured // STEP_BYTES  # the next try reads the disk again
            self.store.undo(self._changes)
            for store, changes in reversed(self._elsewhere):
                store.undo(changes)
            self.compacted, self.spaces, self.members = compacted, spaces, members
            self._elsewhere.clear()
            self._dropped.clear()
            self._raised = 0
            while self._leases_before:
                self.leases.put(*self._leases_before.pop())
            return rejected
        self._leases_before.clear()
        if self._changes or self._elsewhere or self.spaces is not spaces:
            self.revision += 1
            if self._elsewhere or self.spaces is not spaces:
                self._on_changed_elsewhere(spaces)
            while self._dropped:
                self.stores.empty(self._dropped.pop())
        if self._raised:
            self.revision = self.compacted = max(self.revision, self._raised)
            self._raised = 0
        return value


def _result(revision: int, value: Any) -> Result:  # noqa: ANN401 - whatever was returned
    if type(value) is Rejected:
        return Result(revision, value.reason, value.limit)
    return Result(revision, ErrorCode.NONE, value)
