"""The apply loop: executes committed log entries, with the same result on every replica."""

from bisect import bisect_right
from collections.abc import Sequence
from operator import itemgetter
from typing import Any

from ...messages.access import USERS
from ...messages.client import (
    VALUE_BYTES_LIMIT,
    BatchResult,
    ErrorResponse,
    Operation,
    Result,
    SessionOpened,
    WriteResponse,
)
from ...messages.codec import decode_membership
from ...messages.errors import ErrorCode
from ...messages.meta import (
    DEFAULT_SPACE,
    EXPIRATIONS_DATABASE,
    QUOTA_ALARM,
    Meta,
    Space,
    decode_meta,
    encode_meta,
)
from ...messages.payload import SessionOpen, SessionWrite, UnsupportedFeatureLevel, decode_payload
from ...messages.peer import COMMAND, MEMBERSHIP, NOOP, Entry, Membership, Snapshot
from ..auth import Authorizer
from ..commands import FEATURE_LEVEL, decode
from ..commands.command import NAME_BYTES_MAX, Rejected, record_steps
from .expirations import Expirations
from .hash import SCRUB_INTERVAL_MS, HashChain
from .leases import EXPIRED_KEYS_MAX, Attachment, LeaseTable
from .sessions import SESSION_IDLE_MS, Session, Sessions
from .stores import Keyspaces
from .system import Catalog
from .txn import ReadView, WriteTxn

Response = SessionOpened | WriteResponse | ErrorResponse

INITIAL_FEATURE_LEVEL = 1
"""The feature level of a new cluster, whichever versions its nodes run."""

INITIAL_REVISION = 1
"""The revision of an empty store, as in etcd."""

SESSION_STEPS_MAX = 20_000
"""One session's share of the work in one entry. The operation that exceeds it still completes."""

_EXPIRATIONS_NAME = b"\xff" * (NAME_BYTES_MAX + 1)
"""The TTL index's name in the state hash. It is too long to clash with a keyspace's name."""

ENTRY_STEPS_MAX = 100_000
"""The most work in one entry. Clients resend the operations that did not fit."""


class StateMachine:
    """The replicated state of one region.

    Args:
        keyspaces: The keys as of `applied`.
        applied: The log position of the stored state.
        meta: What `meta()` returned at that position, or b"" for a new cluster.
        session_idle_ms: How long an unused session lives. Must be the same on all replicas.
        scrub_interval_ms: How often stored keys are hashed to detect corruption. Must be the same
            on all replicas.

    Attributes:
        revision: The revision of the last change.
        compacted: Reads before this revision fail with COMPACTED.
        value_bytes_max: The limit up to which appends may grow a value. Each entry carries the
            leader's setting, so that replicas with different configurations still agree.

    Raises:
        UnsupportedFeatureLevel: The state was written by a newer version.
    """

    supported_level = FEATURE_LEVEL
    """Tests override this to simulate other versions."""

    def __init__(
        self,
        keyspaces: Keyspaces,
        applied: Snapshot,
        meta: bytes,
        session_idle_ms: int = SESSION_IDLE_MS,
        scrub_interval_ms: int = SCRUB_INTERVAL_MS,
    ) -> None:
        self.keyspaces = keyspaces
        self.applied_index, self._applied_term, self._membership = applied
        self.feature_level = INITIAL_FEATURE_LEVEL
        self.revision = INITIAL_REVISION
        self.compacted = self._history_start = 0
        self.value_bytes_max = VALUE_BYTES_LIMIT
        self.catalog = Catalog()
        self.leases = LeaseTable()
        self.expirations = Expirations(keyspaces[EXPIRATIONS_DATABASE])
        self.sessions = Sessions(session_idle_ms)
        self.hashes = HashChain(scrub_interval_ms, self.applied_index)
        self.auth = Authorizer(self._read_users_space)
        self.operations_executed = 0
        self._leader_transfer: int | None = None
        if meta:
            self._restore(decode_meta(meta), session_idle_ms, scrub_interval_ms)

    def _restore(self, meta: Meta, session_idle_ms: int, scrub_interval_ms: int) -> None:
        if meta.feature_level > self.supported_level:
            raise UnsupportedFeatureLevel(
                f"the stored state requires feature level {meta.feature_level}, but this version"
                f" supports only {self.supported_level}; install the version the other nodes run"
            )
        self.feature_level, self.revision = meta.feature_level, meta.revision
        self.compacted, self._history_start = meta.compacted, meta.history_start
        spaces = {space.name: space for space in (DEFAULT_SPACE, *meta.spaces)}
        self.catalog = Catalog(spaces, meta.last_space_id, meta.members, meta.alarms)
        self.leases = LeaseTable(meta.leases)
        self.expirations = Expirations(self.keyspaces[EXPIRATIONS_DATABASE], meta.expirations)
        self.sessions = Sessions.load(meta.sessions, session_idle_ms)
        self.hashes = HashChain(
            scrub_interval_ms, self.applied_index, meta.state_hash, meta.scrub_position
        )

    def meta(self) -> bytes:
        """Serialize everything except the keys. A flush stores both in one transaction."""
        spaces, last_space_id, members, alarms = self.catalog
        return encode_meta(
            Meta(
                feature_level=self.feature_level,
                revision=self.revision,
                compacted=self.compacted,
                history_start=self._history_start,
                state_hash=self.hashes.value,
                scrub_position=self.hashes.scrub_position,
                spaces=tuple(space for space in spaces.values() if space.name),
                last_space_id=last_space_id,
                members=members,
                alarms=alarms,
                leases=self.leases.dump(),
                expirations=self.expirations.dump(),
                sessions=self.sessions.dump(),
            )
        )

    @property
    def applied(self) -> Snapshot:
        """The log position of this state."""
        return Snapshot(self.applied_index, self._applied_term, self._membership)

    @property
    def membership(self) -> Membership:
        """The latest applied Raft membership."""
        return self._membership

    @property
    def next_timeout_ms(self) -> int | None:
        """The milliseconds until the leader must append an entry to advance the replicated clock.

        Leases, keys and sessions expire only when a log entry advances that clock. The value is
        None if nothing is waiting to expire.
        """
        timeout_ms, earliest_ms = self.sessions.clock_interval_ms, self.expirations.earliest_ms
        for due_ms in (self.leases.next_expiry_ms, earliest_ms and earliest_ms + 1):
            if due_ms is not None:
                remaining_ms = max(0, due_ms - self.sessions.clock_ms)
                timeout_ms = remaining_ms if timeout_ms is None else min(timeout_ms, remaining_ms)
        return timeout_ms

    @property
    def has_history(self) -> bool:
        """Whether the store has old revisions that a compaction could discard."""
        return self.revision > max(self._history_start, INITIAL_REVISION)

    def oldest_retained(self, space: Space) -> int:
        """Return the oldest revision of a keyspace that storage must still be able to read."""
        # After a client compacts at revision R, `_history_start` is R - 1: a watch may still start
        # with the events of R, and those events include each key's previous value.
        return max(self._history_start, space.create_revision, self.revision - space.history)

    def retention_by_database(self) -> dict[int, int]:
        """Return a dict from LMDB database number to the oldest revision that a flush must keep."""
        spaces = self.catalog.spaces.values()
        retention = {space.database: self.oldest_retained(space) for space in spaces}
        return retention | {EXPIRATIONS_DATABASE: self.revision}

    def hash_at(self, index: int) -> int | None:
        """Return the state hash after a log index, or None if it is not available."""
        return self.hashes.at(index, self.applied_index)

    def read_view(self, user: bytes | None, unlogged_ms: int = 0) -> ReadView:
        """Return a read-only view of the state, restricted to what `user` may read.

        `user` is None for a client that has not logged in. `unlogged_ms` is the leader's time
        since the last log entry; the view adds it to the replicated clock.
        """
        return ReadView(self, self.auth.guard(user), self.sessions.clock_ms + unlogged_ms)

    def take_leader_transfer(self) -> int | None:
        """Return the target node of a requested leadership transfer, and clear the request.

        Return None if no applied command has requested a transfer.
        """
        target, self._leader_transfer = self._leader_transfer, None
        return target

    def apply(self, index: int, entry: Entry) -> list[Response]:
        """Apply the next log entry and return one response for each request in it.

        Raises:
            UnsupportedFeatureLevel: The entry needs a newer version. The node must stop, because
                skipping the entry would make its state diverge.
        """
        assert index == self.applied_index + 1, "an entry was skipped or applied twice"
        self.hashes.remember(self.applied_index)
        self.applied_index, self._applied_term = index, entry.term
        if entry.kind == NOOP:
            self.leases.renew_all(self.sessions.clock_ms)
        if entry.kind == MEMBERSHIP:
            self._membership = decode_membership(entry.payload)
        if entry.kind != COMMAND:
            return []
        revision_before = self.revision
        payload = decode_payload(entry.payload, self.supported_level)
        self.feature_level = max(self.feature_level, payload.feature_level)
        self.value_bytes_max = payload.value_bytes_max
        self.advance_clock(payload.elapsed_ms)
        if payload.compact:
            self.compact(payload.compact, keep_events=False)
        if payload.is_over_quota and not self.catalog.is_out_of_space:
            self.catalog = self.catalog._replace(alarms=(QUOTA_ALARM, *self.catalog.alarms))
        if payload.ends_sessions:
            self.sessions.evict_all()
        budget, deadlines_before = EntryBudget(), self.expirations.added
        responses = [
            self._open(request)
            if isinstance(request, SessionOpen)
            else self._write(request, budget)
            for request in payload.requests
        ]
        # Expire one extra key for each TTL that this entry set, so that expiry keeps up.
        if added := self.expirations.added - deadlines_before:
            self._expire_keys(added)
        self._update_hash(revision_before, payload.elapsed_ms)
        return responses

    def advance_clock(self, elapsed_ms: int) -> None:
        """Advance the replicated clock and expire sessions, leases and keys whose time is up."""
        self.sessions.advance(elapsed_ms)
        now_ms = self.sessions.clock_ms
        self.leases.prune_if_due(now_ms, self._attachments)
        work = 0
        while work < EXPIRED_KEYS_MAX and (lease := self.leases.next_expired(now_ms)) is not None:
            txn = WriteTxn(self, None, now_ms)
            txn.leases().revoke(lease)
            txn.commit()
            work += 1 + txn.steps
        self._expire_keys(EXPIRED_KEYS_MAX)

    def _expire_keys(self, steps_max: int) -> None:
        """Delete keys whose TTL has run out, until the work limit `steps_max` is reached.

        Each deletion creates a new revision.
        """
        now_ms, steps = self.sessions.clock_ms, 0
        for entry in self.expirations.due(now_ms, steps_max):
            txn = WriteTxn(self, None, now_ms)
            space = self.catalog.space_by_id(entry.space_id)
            record = self.keyspaces[space.database].record(entry.key) if space else None
            if space and record and record.deadline_ms == entry.deadline_ms:
                txn.keys(space.name).delete(entry.key)
            else:  # the space was dropped, and only the index entry is left
                txn.on_key_written(self.expirations.remove(self.revision + 1, entry))
            txn.commit()
            steps += record_steps(record) if record else 1
            if steps >= steps_max:
                return

    # The effects of a committing WriteTxn.

    def publish(self, revision: int, catalog: Catalog) -> None:
        """Make a committed transaction's revision, keyspaces, members and alarms visible."""
        self.revision = revision
        if catalog is not self.catalog:
            self.catalog = catalog
            self.auth.invalidate()

    def compact(self, revision: int, *, keep_events: bool) -> None:
        """Discard the key versions that are older than `revision`.

        With `keep_events`, a watch can still receive the events of `revision` itself.
        """
        self.compacted = max(self.compacted, revision)
        self._history_start = max(self._history_start, revision - keep_events)

    def raise_revision(self, revision: int) -> None:
        """Skip ahead to `revision` and discard all history."""
        self.revision = max(self.revision, revision)
        self.compact(self.revision, keep_events=False)

    def request_leader_transfer(self, node: int) -> None:
        """Record that an applied command asked to make `node` the leader.

        The request is kept only in memory, until `take_leader_transfer` returns it.
        """
        self._leader_transfer = node

    def _open(self, request: SessionOpen) -> SessionOpened | ErrorResponse:
        if self.sessions.open(request.session, request.before_ms):
            return SessionOpened(0, request.session)
        return ErrorResponse(0, 0, ErrorCode.SESSION_EXPIRED, "")

    def _write(self, request: SessionWrite, budget: "EntryBudget") -> WriteResponse | ErrorResponse:
        """Execute a client's writes in order, skipping those that were already executed."""
        session_id, first_sequence, acknowledged_below, operations, user = request
        if user is None and self.auth.is_enabled:
            return ErrorResponse(session_id, first_sequence, ErrorCode.UNAUTHENTICATED, "")
        session = self.sessions.use(session_id)
        if session is None:
            return ErrorResponse(session_id, first_sequence, ErrorCode.SESSION_EXPIRED, "")
        self.sessions.acknowledge(session, acknowledged_below)
        expected = session.last_sequence + 1
        if first_sequence > expected:
            return ErrorResponse(session_id, expected, ErrorCode.OUT_OF_ORDER, "")
        new_operations = operations[expected - first_sequence :]
        if new_operations:
            if not self.sessions.has_capacity(session, len(new_operations)):
                return ErrorResponse(session_id, expected, ErrorCode.UNACKNOWLEDGED, "")
            if budget.total and budget.is_exhausted(session_id):
                return ErrorResponse(session_id, expected, ErrorCode.OVERLOADED, "")
            self._execute(session, new_operations, user, budget)
            resume_at = session.last_sequence + 1
            if resume_at < expected + len(new_operations):
                # OVERLOADED would wrongly promise that no part of the request was executed.
                return ErrorResponse(session_id, resume_at, ErrorCode.OUT_OF_ORDER, "")
        results = tuple(session.results) if operations else ()  # else it only acknowledges
        return WriteResponse(session_id, session.last_sequence, self.revision, results)

    def _execute(
        self,
        session: Session,
        operations: tuple[Operation, ...],
        user: bytes | None,
        budget: "EntryBudget",
    ) -> None:
        """Execute each write in its own transaction, until the entry's work `budget` runs out."""
        revision_before = self.revision
        values: list[Any] = []
        revisions: list[int] = []
        for operation in operations:
            txn = WriteTxn(self, self.auth.guard(user), self.sessions.clock_ms)
            try:
                values.append(decode(operation).apply(txn))
            except Rejected as rejected:
                txn.rollback()
                values.append(rejected)
            else:
                txn.commit()
            revisions.append(self.revision)
            if txn.steps:
                budget.spend(session.id, txn.steps)
                if budget.is_exhausted(session.id):
                    break
        count = len(values)
        self.operations_executed += count
        results: tuple[Result, ...] = ()  # implies one new revision per operation, and no values
        if self.revision != revision_before + count or values.count(None) != count:
            results = tuple(map(_result, revisions, values))
        batch = BatchResult(session.last_sequence + count, self.revision, results)
        self.sessions.record(session, batch)

    def _update_hash(self, revision_before: int, elapsed_ms: int) -> None:
        sessions, hashes, spaces = self.sessions, self.hashes, self.catalog.spaces
        changes: list[Sequence[Any]] = []
        for space in spaces.values():
            log = self.keyspaces[space.database].changes
            if log and log[-1][0] > revision_before:
                changes.append(log[bisect_right(log, revision_before, key=itemgetter(0)) :])
        counters = (self.feature_level, self.revision, self.compacted, sessions.clock_ms)
        sizes = (len(self.leases), len(self.expirations), len(self.catalog.alarms), len(sessions))
        hashes.add((*counters, *sizes, sessions.result_bytes), changes)
        if hashes.is_scrub_due(sessions.clock_ms, elapsed_ms, sum(map(len, changes))):
            keyspaces = {name: self.keyspaces[space.database] for name, space in spaces.items()}
            if self.expirations.counts:
                keyspaces[_EXPIRATIONS_NAME] = self.keyspaces[EXPIRATIONS_DATABASE]
            hashes.scrub(keyspaces)

    def _attachments(self, lease: int) -> list[Attachment]:
        attached = ReadView(self, None, 0).attached_keys(lease, permission=0)
        return [(space.id, key) for space, key in attached]

    def _read_users_space(self, key: bytes) -> bytes | None:
        space = self.catalog.spaces.get(USERS)
        return self.keyspaces[space.database].get(key) if space else None


class EntryBudget:
    """Limits the work that applying one log entry may do, in total and for each session.

    A limit on the entry's size is not enough, because a request of a few bytes can read thousands
    of keys. Plain puts are not counted.
    """

    def __init__(self) -> None:
        self.total = 0
        self._by_session: dict[int, int] = {}

    def spend(self, session_id: int, steps: int) -> None:
        self.total += steps
        self._by_session[session_id] = self._by_session.get(session_id, 0) + steps

    def is_exhausted(self, session_id: int) -> bool:
        spent = self._by_session.get(session_id, 0)
        return spent >= SESSION_STEPS_MAX or self.total >= ENTRY_STEPS_MAX


def _result(revision: int, value: Any) -> Result:  # noqa: ANN401 - any command's result
    if type(value) is Rejected:
        return Result(revision, value.code, value.limit)
    return Result(revision, ErrorCode.OK, value)
