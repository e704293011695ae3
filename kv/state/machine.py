"""The apply loop: executes committed log entries, with the same result on every replica.

Applying an entry can pause, so that the node can serve reads. Each operation in the entry becomes
visible atomically when it commits. The state is flushed only between two entries, so a node that
crashes in the middle of an entry applies it again from the start.
"""

from collections.abc import Collection, Sequence
from types import GeneratorType
from typing import Any

from msgspec import Struct, field

from ...messages.access import OPERATOR, USERS, WRITE
from ...messages.client import (
    BatchResult,
    ErrorResponse,
    Operation,
    Result,
    Sealed,
    SessionOpened,
    WriteResponse,
)
from ...messages.codec import decode_membership
from ...messages.errors import ErrorCode
from ...messages.history import CorruptRecord, KeyWrite, position_of
from ...messages.meta import (
    DEFAULT_SPACE,
    INDEX_DATABASE,
    INITIAL_REVISION,
    QUOTA_ALARM,
    Meta,
    Space,
    decode_meta,
    encode_meta,
    expiry_key,
)
from ...messages.payload import (
    AuditedWrite,
    Payload,
    SessionOpen,
    SessionWrite,
    UnsupportedFeatureLevel,
    decode_payload,
)
from ...messages.peer import COMMAND, MEMBERSHIP, NOOP, Entry, Membership, Snapshot
from ...messages.regions import Shard
from ..audit.trail import AuditTrail
from ..auth import Authorizer
from ..commands import FEATURE_LEVEL, OPCODE, PUT, TRANSACTION, Cost, cost_of, decode, revision_of
from ..commands.command import NAME_BYTES_MAX, Rejected, Sliced, complete, execute
from ..commands.footprint import footprint_of
from ..commands.spans import region_error
from ..commands.transaction import METADATA_TARGETS, Compare
from ..commands.two_phase import GetFinished
from ..commands.watch import Changes
from . import index
from .hash import SCRUB_INTERVAL_MS, HashChain
from .headroom import Headroom
from .interface import LeaderSettings
from .keyspace import Keyspaces
from .leases import LeaseTable, encode_lease
from .pinned import PinnedKeys
from .sessions import SESSION_IDLE_MS, Session, Sessions
from .system import Catalog, Revisions
from .transactions import Transactions
from .txn import ReadView, WriteTxn

Response = SessionOpened | WriteResponse | Sealed | ErrorResponse

INITIAL_FEATURE_LEVEL = 1
"""The feature level before the first leader has learned which versions the nodes run."""

SESSION_STEPS_MAX = 20_000
"""The most work that one session may do in one log entry, roughly in keys visited.

The operation that exceeds the limit still completes.
"""

FULL_SESSION_STEPS_MAX = 1_000
"""The same in a full store, whose reserve has to hold what the session rewrites."""

EXPIRED_KEYS_MAX = 1_000
"""The maximum number of keys with an expired TTL that one log entry deletes.

Expiring leases has a separate limit of the same size. If more keys are due, the leader immediately
proposes another entry.
"""

LOCKED_EXPIRY_MS = 100
"""How often an idle leader checks for expired keys while locks may keep it from deleting them."""

EXPIRY_STEPS = 10
"""Expiring one key or lease costs as much as visiting this many keys."""

CONDITIONAL_PUT_STEPS = 2
"""The steps of a transaction with one compare and one put. Its fast path must count the same."""

USERS_HISTORY = 1_000
"""How many past revisions of the users space stay readable."""

_INDEX_NAME = b"\xff" * (NAME_BYTES_MAX + 1)
"""The index database's name in the state hash. It is too long to clash with a keyspace's name."""

ENTRY_STEPS_MAX = 100_000
"""The budget of one log entry, roughly in keys visited.

Once it is spent, heavy operations are skipped, and light ones get a second budget of the same size.
Clients resend the skipped operations.
"""

_KEYS, _USERS, _INDEX = Revisions  # looking up an enum member would slow down a put
_OK = ErrorCode.OK


class StateMachine:
    """The replicated state of one region.

    Args:
        keyspaces: The stored keys, as of `applied`.
        applied: The index and term of the last log entry that the stored state includes.
        meta: All state other than the keys, as serialized by `meta()`, or b"" for a new cluster.
        session_idle_ms: How long an unused session lives. Must be the same on all replicas.
        scrub_interval_ms: How often stored keys are hashed to detect corruption. Must be the same
            on all replicas.

    Attributes:
        revision: The revision of the last change to a key.
        users_revision: The separate revision of the internal space that stores users and roles.
        index_revision: The separate revision of the internal index of leases and TTLs.
        compacted: Reads before this revision fail with COMPACTED.
        settings: The leader's limits, from the entry that is being applied.
        shard: Which part of a sharded space the region holds. It is None in the system region, and
            in a new replica that has yet to receive a snapshot.
        is_sealed: Whether the region has been split or dropped, so that its state is final.
        current_request: The client's request that is being executed, if any.
        appended: The space IDs and keys whose values an append has copied in this entry. Further
            appends share that copy.
        trail: The audit records that the owner has yet to take. They are not part of the state.

    Raises:
        UnsupportedFeatureLevel: The state was written by a newer version of Kvorum.
        CorruptRecord: `keyspaces` and `meta` are at different revisions.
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
        self.applied = applied
        self.applied_index = applied.last_included_index
        self.feature_level = INITIAL_FEATURE_LEVEL
        self.revision = self.users_revision = self.index_revision = INITIAL_REVISION
        self.compacted = self._history_start = self._deleted_below = 0
        self.settings = LeaderSettings()
        self.catalog = Catalog()
        self.shard: Shard | None = None
        self.is_sealed = False
        self.deadlines = index.DeadlineBounds()
        self.sessions = Sessions(session_idle_ms)
        self.transactions = Transactions()
        self.headroom = Headroom()
        self.pinned = PinnedKeys()
        self.hashes = HashChain(scrub_interval_ms, self.applied_index)
        self.operations_executed = self.puts_executed = self.deletes_executed = 0
        self.appended: set[tuple[int, bytes]] = set()
        self.trail = AuditTrail()
        self.current_request: SessionWrite | None = None
        self._transfer_to: int | None = None
        self._scanned: int | None = None
        self._queued_puts: list[KeyWrite] = []
        self._queued_space = DEFAULT_SPACE
        if meta:
            self._restore(decode_meta(meta), session_idle_ms, scrub_interval_ms)
        else:
            self.leases = LeaseTable(keyspaces[INDEX_DATABASE])
        self.auth = Authorizer(self._read_users_space)

    def _restore(self, meta: Meta, session_idle_ms: int, scrub_interval_ms: int) -> None:
        if meta.feature_level > self.supported_level:
            raise UnsupportedFeatureLevel(
                f"the stored state requires feature level {meta.feature_level}, but this version"
                f" supports only {self.supported_level}; install the version the other nodes run"
            )
        self.feature_level = meta.feature_level
        self.revision, self.users_revision, self.index_revision = meta.revisions
        self.compacted, self._history_start = meta.compacted, meta.history_start
        self._deleted_below = meta.history_start
        self.shard = meta.shard
        self.is_sealed = self.shard is not None and self.shard.sealed_index > 0
        default = () if meta.shard else (DEFAULT_SPACE,)
        spaces = {space.name: space for space in (*default, *meta.spaces)}
        self.catalog = Catalog(
            spaces,
            meta.last_space_id,
            meta.members,
            meta.alarms,
            meta.regions,
            meta.backups,
            meta.outages,
        )
        if self._last_positions() != meta.last_positions:
            raise CorruptRecord(
                "the stored keys and the state's metadata are at different revisions"
            )
        self.leases = LeaseTable(self.keyspaces[INDEX_DATABASE], meta.leases)
        self.deadlines = index.DeadlineBounds(meta.earliest_deadline_ms)
        self.transactions = Transactions(meta.transactions)
        self.headroom = Headroom(meta.headroom)
        self.sessions = Sessions.load(meta.sessions, session_idle_ms)
        self.hashes = HashChain(
            scrub_interval_ms, self.applied_index, meta.state_hash, meta.scrub_position
        )

    @property
    def is_unused(self) -> bool:
        """Whether the system region has yet to apply the first command entry of any leader."""
        return not self.leases.last_id

    def meta(self) -> bytes:
        """Serialize the state machine's metadata, which is all of its state except the keys.

        A flush writes this metadata and the keys to disk in one transaction.
        """
        spaces, last_space_id, members, alarms, regions, backups, outages = self.catalog
        return encode_meta(
            Meta(
                feature_level=self.feature_level,
                revisions=(self.revision, self.users_revision, self.index_revision),
                last_positions=self._last_positions(),
                compacted=self.compacted,
                history_start=self._history_start,
                state_hash=self.hashes.value,
                scrub_position=self.hashes.scrub_position,
                spaces=tuple(space for space in spaces.values() if space.name),
                last_space_id=last_space_id,
                members=members,
                alarms=alarms,
                leases=self.leases.dump(),
                earliest_deadline_ms=self.deadlines.earliest_ms,
                sessions=self.sessions.dump(),
                regions=regions,
                shard=self.shard,
                backups=backups,
                outages=outages,
                transactions=self.transactions.dump(),
                headroom=self.headroom.dump(),
            )
        )

    def _last_positions(self) -> dict[int, bytes]:
        databases = [*(space.database for space in self.catalog.spaces.values()), INDEX_DATABASE]
        return {database: self.keyspaces[database].last for database in databases}

    @property
    def membership(self) -> Membership:
        """The latest applied Raft membership."""
        return self.applied.membership

    def read_error(self, operation: Operation, *, is_stale: bool = False) -> ErrorCode | None:
        """Return the error with which a region of a sharded space must refuse a read, if any.

        A sealed region still serves past revisions, but not the current state. This is checked
        after the read index is applied, so a read cannot miss a write that one of the region's
        children has already accepted.
        """
        assert self.shard is not None
        if code := region_error(operation, self.shard):
            return code
        if self.transactions.locks and not is_stale:
            footprint = footprint_of([decode(operation)], self.shard.sharding)
            return ErrorCode.LOCKED if self.transactions.is_locked(footprint) else None
        if not self.is_sealed or type(command := decode(operation)) is GetFinished:
            return None
        revision = command.after + 1 if isinstance(command, Changes) else revision_of(operation)
        return None if 0 < revision <= self.revision else ErrorCode.REGION_SEALED

    def sealed_response(self, session_id: int, number: int) -> Sealed | ErrorResponse:
        """Return the response to a write that arrived after this region was sealed.

        A region is sealed (closed to writes) when it is split or dropped. The response holds the
        results of the session's executed writes, so that the client can tell which writes took
        effect. It is an error if the session does not exist.

        `number` is the write's sequence number. For an OpenSession request, `session_id` is 0 and
        `number` is the request ID.
        """
        session = self.sessions.get(session_id)
        if session is None:
            code = ErrorCode.SESSION_EXPIRED if session_id else ErrorCode.REGION_SEALED
            return ErrorResponse(session_id, number, code, "")
        return Sealed(session_id, session.last_sequence, self.revision, tuple(session.results))

    def next_timeout_ms(self, lease_grace_ms: int = 0) -> int | None:
        """Return the milliseconds until the leader must append an entry to advance the clock.

        Leases, keys and sessions expire only when a log entry advances the replicated clock. The
        result is None if nothing is waiting to expire.
        """
        timeout_ms, earliest_ms = self.sessions.clock_interval_ms, self.deadlines.earliest_ms
        if earliest_ms and self.transactions.locks:
            earliest_ms = max(earliest_ms, self.sessions.clock_ms + LOCKED_EXPIRY_MS)
        lease_ms = None if self.catalog.backups.is_importing else self.leases.next_expiry_ms
        for due_ms in (lease_ms and lease_ms + lease_grace_ms, earliest_ms and earliest_ms + 1):
            if due_ms is not None:
                remaining_ms = max(0, due_ms - self.sessions.clock_ms)
                timeout_ms = remaining_ms if timeout_ms is None else min(timeout_ms, remaining_ms)
        return timeout_ms

    def has_history_before(self, revision: int) -> bool:
        """Return whether a compaction at `revision` would discard anything."""
        return revision > max(self._history_start, INITIAL_REVISION)

    def oldest_retained(self, space: Space) -> int:
        """Return the oldest revision at which storage still has a keyspace's state.

        After a compaction at revision R, this is R - 1, because a watch may still ask for the
        events of R together with each key's previous value.
        """
        return max(self._retention(space), space.create_revision)

    def has_events(self, space: Space, after: int) -> bool:
        """Return whether this replica still stores the events after a revision."""
        oldest = max(self._deleted_below, self.revision - space.history, space.create_revision)
        return space.name != USERS and after >= oldest

    def oldest_readable(self, space: Space, offset: int = 0) -> int:
        """Return the oldest revision at which clients can read a keyspace.

        A nonzero `offset` marks a read of the state partway through a transaction. Such a read
        specifies the revision before the transaction, so it may use the revision just before the
        keyspace was created.
        """
        compacted = 0 if space.name == USERS else self.compacted
        return max(self._retention(space), compacted, space.create_revision - bool(offset))

    def _retention(self, space: Space) -> int:
        """Return the revision up to which storage may discard old versions of a keyspace's keys."""
        if space.name == USERS:
            return max(0, self.users_revision - USERS_HISTORY)
        return max(self._history_start, self.revision - space.history)

    def last_revision(self, counter: Revisions) -> int:
        """Return the last committed revision of the data that `counter` selects.

        Keys, users and the internal index of leases and TTLs each have their own revision counter.
        """
        if counter is Revisions.KEYS:
            return self.revision
        return self.users_revision if counter is Revisions.USERS else self.index_revision

    def retention_by_database(self) -> dict[int, int]:
        """Return a dict from LMDB database number to the oldest revision that a flush must keep."""
        spaces = self.catalog.spaces.values()
        retention = {space.database: self._retention(space) for space in spaces}
        return retention | {INDEX_DATABASE: self.index_revision}

    def on_flush_started(self) -> None:
        """Stop relying on compacted history, which the flush that is starting may delete."""
        self._deleted_below = self._history_start

    def hash_at(self, index: int) -> int | None:
        """Return the state hash after a log index, or None if it is not available."""
        return self.hashes.at(index, self.applied_index)

    def read_view(self, user: bytes | None, unlogged_ms: int = 0) -> ReadView:
        """Return a read-only view of the state, restricted to what `user` may read.

        `user` is None for a client that has not logged in. `unlogged_ms` is the time that has
        passed on the leader since the last log entry. The view adds it to the time recorded in the
        log, to get the current time for leases and TTLs.
        """
        return ReadView(self, self.auth.guard(user), self.sessions.clock_ms + unlogged_ms)

    def take_leader_transfer(self) -> int | None:
        """Return the target node of a requested leadership transfer, and clear the request.

        Return None if no applied command has requested a transfer.
        """
        target, self._transfer_to = self._transfer_to, None
        return target

    def take_unfinished_scan(self) -> int | None:
        """Return the oldest revision that a scan has needed since the last call, if any."""
        scanned, self._scanned = self._scanned, None
        return scanned

    def on_unfinished_scan(self, revision: int) -> None:
        """Record that a paginated scan still needs `revision`, so that compaction is delayed."""
        self._scanned = min(revision, self._scanned or revision)

    def apply(self, log_index: int, entry: Entry) -> list[Response]:
        """Apply the next log entry without pausing, and return one response per request in it."""
        return complete(self.apply_in_slices(log_index, entry))

    def apply_in_slices(self, log_index: int, entry: Entry) -> Sliced[list[Response]]:
        """Apply the next log entry, and return one response for each request in it.

        This is a generator that yields periodically, so that the node can do other work.

        Raises:
            UnsupportedFeatureLevel: The entry needs a newer version. The node must stop, because
                skipping the entry would make its state diverge.
        """
        assert log_index == self.applied_index + 1, "an entry was skipped or applied twice"
        responses: list[Response] = []
        membership = self.applied.membership
        if entry.kind == COMMAND:
            responses = yield from self._apply_commands(entry.payload)
        elif entry.kind == NOOP:
            self.leases.renew_all(self.sessions.clock_ms)
        elif entry.kind == MEMBERSHIP:
            membership = decode_membership(entry.payload)
            self.trail.on_membership(membership)
        self.applied_index, self.applied = log_index, Snapshot(log_index, entry.term, membership)
        self.hashes.remember(log_index)
        return responses

    def _apply_commands(self, encoded: bytes) -> Sliced[list[Response]]:
        revisions_before = self.revision, self.users_revision, self.index_revision
        payload = decode_payload(encoded, self.supported_level)
        if self.is_sealed:
            return [
                self.sealed_response(each.session, each.first_sequence)
                if isinstance(each, SessionWrite)
                else self.sealed_response(0, 0)
                for each in payload.requests
            ]
        self.feature_level = max(self.feature_level, payload.feature_level)
        self.appended.clear()  # a flush may have come between the entries
        self.settings = LeaderSettings(
            payload.value_bytes_max,
            payload.quotas,
            payload.voters,
            payload.peer_flags,
            payload.full,
            payload.wall_ms,
        )
        yield from self.advance_clock(payload.elapsed_ms, payload.lease_grace_ms, payload.renewed)
        self._apply_flags(payload)
        session_max = FULL_SESSION_STEPS_MAX if payload.full else SESSION_STEPS_MAX
        budget, deadlines_before = EntryBudget(session_max), self.deadlines.added
        responses: list[Response] = []
        for request in payload.requests:
            if isinstance(request, SessionWrite):
                responses.append((yield from self._write(request, budget)))
            else:
                responses.append(self._open(request))
        self._store_puts()
        # Expire one extra key for each TTL that this entry set, so that expiry keeps up.
        if added := self.deadlines.added - deadlines_before:
            yield from self._expire_keys(added)
        if budget.total or payload.renewed:  # only then can the entry have renewed a lease
            yield from self._save_renewals()
        if payload.operations:
            yield from self._execute_for_leader(payload.operations)
        yield from self._update_hash(revisions_before, payload.elapsed_ms, budget.total)
        return responses

    def _apply_flags(self, payload: Payload) -> None:
        if payload.first_id and self.is_unused:
            self.skip_ids(payload.first_id)
        if payload.compact:
            self.compact(payload.compact, keep_events=False)
        if payload.is_over_quota and not self.catalog.is_out_of_space:
            self.catalog = self.catalog._replace(alarms=(QUOTA_ALARM, *self.catalog.alarms))
        if payload.ends_sessions:
            self.sessions.evict_all()

    def _execute_for_leader(self, operations: tuple[Operation, ...]) -> Sliced[None]:
        """Apply the internal commands that the leader proposed on its own, without a client.

        A command that is rejected, because the state changed after it was proposed, is skipped.
        """
        for operation in operations:
            txn = WriteTxn(self, None, self.sessions.clock_ms)
            try:
                yield from execute(decode(operation), txn)
            except Rejected:
                yield from txn.rollback()
            else:
                txn.commit()
            yield EXPIRY_STEPS

    def advance_clock(
        self, elapsed_ms: int, lease_grace_ms: int = 0, renewed: Sequence[int] = ()
    ) -> Sliced[None]:
        """Advance the state machine's clock, and expire sessions, leases and keys that are due.

        The leases in `renewed` are renewed first. A lease expires only once it is `lease_grace_ms`
        past its deadline.
        """
        self.sessions.advance(elapsed_ms)
        now_ms, deleted = self.sessions.clock_ms, 0
        for start in range(0, len(renewed), EXPIRED_KEYS_MAX):
            self.leases.renew(leases := renewed[start : start + EXPIRED_KEYS_MAX], now_ms)
            yield len(leases)
        while deleted < EXPIRED_KEYS_MAX:
            lease = self.leases.next_expired(now_ms - lease_grace_ms)
            if lease is None or self.catalog.backups.is_importing:
                break
            txn = WriteTxn(self, None, now_ms)
            yield from txn.leases().revoke(lease)
            txn.commit()
            deleted += 1 + txn.steps
        if self.deadlines.earliest_ms is not None:
            yield from self._expire_keys(EXPIRED_KEYS_MAX)

    def _expire_keys(self, limit: int) -> Sliced[None]:
        """Delete keys whose deadline has passed, each in its own revision."""
        now_ms, keyspace = self.sessions.clock_ms, self.keyspaces[INDEX_DATABASE]
        for row_key in (yield from self.deadlines.take_due(keyspace, now_ms, limit)):
            txn = WriteTxn(self, None, now_ms)
            space_id, key = index.attachment_in(row_key)
            if self.shard and self.transactions.delays_expiry(key, now_ms):
                continue
            if space := self.catalog.space_by_id(space_id):
                txn.keys(space.name).delete(key)
            else:  # the space was dropped, and only the index row is left
                txn.write_index(row_key, None)
            txn.commit()
            yield EXPIRY_STEPS

    def _save_renewals(self) -> Sliced[None]:
        while leases := self.leases.take_unsaved(EXPIRED_KEYS_MAX):
            txn = WriteTxn(self, None, self.sessions.clock_ms)
            for lease, state in leases.items():
                txn.write_index(index.lease_key(lease), encode_lease(state))
            txn.commit()
            yield 4 * len(leases)

    # The effects of a committing WriteTxn.

    def publish(self, counters: Collection[Revisions], catalog: Catalog) -> None:
        """Make a transaction's changes visible to reads.

        This increments each revision counter in `counters`, and replaces the catalog (the
        keyspaces, members and alarms) with the transaction's copy.
        """
        self.catalog = catalog
        if _KEYS in counters:
            self.revision += 1
        if _INDEX in counters:
            self.index_revision += 1
        if _USERS in counters:
            self.users_revision += 1
            self._on_users_changed()

    def _on_users_changed(self) -> None:
        request, was_enabled = self.current_request, self.auth.is_enabled
        self.auth.invalidate()
        if space := self.catalog.spaces.get(USERS):
            users = self.keyspaces[space.database]
            self.trail.on_users_changed(request, users, self.users_revision)
        if self.auth.is_enabled != was_enabled:
            self.trail.add(request, ("auth.disable" if was_enabled else "auth.enable", {}))

    def compact(self, revision: int, *, keep_events: bool) -> None:
        """Discard the key versions that are older than `revision`.

        With `keep_events`, a watch can still receive the events of `revision` itself.
        """
        self.compacted = max(self.compacted, revision)
        self._history_start = max(self._history_start, revision - keep_events)

    def raise_revision(self, revision: int, *, keep_events: bool = False) -> None:
        """Advance the store's revision to at least `revision`, and compact all history."""
        self.revision = max(self.revision, revision)
        self.compact(self.revision, keep_events=keep_events)
        self._deleted_below = self._history_start

    def skip_ids(self, count: int) -> None:
        """Skip lease IDs and epochs, which clients may have from another history of the cluster."""
        self.leases.commit({}, self.leases.last_id + count)
        self.transactions.skip_epochs(count)

    def seal(self) -> None:
        """Make the region read-only after the current log entry, for a split or a drop.

        If transactions still depend on the region, only close it to new ones.
        """
        assert self.shard is not None
        self.transactions.set_closed()
        if not self.transactions.is_drained:
            return
        self.shard = self.shard._replace(sealed_index=self.applied_index + 1)
        self.is_sealed = True

    def request_leader_transfer(self, node: int) -> None:
        """Record that an applied command asked to make `node` the leader.

        The request is kept only in memory, until `take_leader_transfer` returns it.
        """
        self._transfer_to = node

    def _open(self, request: SessionOpen) -> SessionOpened | ErrorResponse:
        quota = 0 if request.user == OPERATOR else self.settings.quotas.sessions_per_user
        if self.sessions.open(
            request.session, request.before_ms, request.user, quota, request.connection
        ):
            return SessionOpened(0, request.session)
        return ErrorResponse(0, 0, ErrorCode.SESSION_EXPIRED, "")

    def _write(
        self, request: SessionWrite, budget: "EntryBudget"
    ) -> Sliced[WriteResponse | ErrorResponse]:
        """Execute a client's writes in order, skipping those that were already executed."""
        session_id, first_sequence = request.session, request.first_sequence
        operations, user = request.operations, request.user
        if user is None and self.auth.is_enabled:
            return ErrorResponse(session_id, first_sequence, ErrorCode.UNAUTHENTICATED, "")
        session = self.sessions.use(session_id)
        if session is None:
            return ErrorResponse(session_id, first_sequence, ErrorCode.SESSION_EXPIRED, "")
        self.sessions.acknowledge(session, request.acknowledged_below)
        expected = session.last_sequence + 1
        if first_sequence > expected:
            return ErrorResponse(session_id, expected, ErrorCode.OUT_OF_ORDER, "")
        new_operations = operations[expected - first_sequence :]
        if new_operations:
            if not self.sessions.has_capacity(session, len(new_operations)):
                return ErrorResponse(session_id, expected, ErrorCode.UNACKNOWLEDGED, "")
            if budget.total and budget.is_exhausted(session_id, new_operations[0]):
                return ErrorResponse(session_id, expected, ErrorCode.OVERLOADED, "")
            transactions = self.transactions
            if (transactions.locks or transactions.waiters) and transactions.delays_writes(
                session_id,
                self.sessions.account_of(session_id, user),
                new_operations,
                self.sessions.clock_ms,
            ):
                return ErrorResponse(session_id, expected, ErrorCode.LOCKED, "")
            self.current_request = request
            yield from self._execute(session, new_operations, request, budget)
            self.current_request = None
            resume_at = session.last_sequence + 1
            if resume_at < expected + len(new_operations):
                # OVERLOADED would wrongly promise that no part of the request was executed.
                return ErrorResponse(session_id, resume_at, ErrorCode.OUT_OF_ORDER, "")
        results = tuple(session.results) if operations else ()  # else it only acknowledges
        fields = session_id, session.last_sequence, self.revision, results
        return tuple.__new__(WriteResponse, fields)  # twice as fast as calling the class

    def _execute(
        self,
        session: Session,
        operations: tuple[Operation, ...],
        request: SessionWrite,
        budget: "EntryBudget",
    ) -> Sliced[None]:
        """Execute a session's writes in order, and keep their results to deduplicate retries.

        If the work `budget` of the log entry runs out, the remaining writes are not executed.
        """
        first_revision, user = self.revision + 1, request.user
        count = self._queue_puts(operations, user)
        results: list[Result] = []
        is_plain = True  # each write took the next revision, and returned nothing
        if count < len(operations):
            results = [Result(first_revision + each, _OK, None) for each in range(count)]
        for operation in operations[count:]:
            self._store_puts()
            if operation[OPCODE] == TRANSACTION and self._queue_conditional_put(operation, user):
                code, value, steps = _OK, (True, (self.revision,)), CONDITIONAL_PUT_STEPS
            else:
                code, value, steps = yield from self._execute_in_txn(operation, request)
                if steps:
                    yield min(steps, SESSION_STEPS_MAX)
            results.append(tuple.__new__(Result, (self.revision, code, value)))
            is_plain = is_plain and value is None and self.revision == first_revision + count
            count += 1
            if steps:
                budget.spend(session.id, steps)
                if budget.is_exhausted(session.id, operation):
                    break
        self.operations_executed += count
        fields = session.last_sequence + count, self.revision, () if is_plain else tuple(results)
        self.sessions.record(session, tuple.__new__(BatchResult, fields))

    def _execute_in_txn(
        self, operation: Operation, request: SessionWrite
    ) -> Sliced[tuple[ErrorCode, Any, int]]:
        """Execute one write in a transaction of its own, which is rolled back if it is rejected.

        Return the code and the value of its `Result`, and the work done, roughly in keys visited.
        """
        user, settings = request.user, self.settings
        guard, now_ms = self.auth.guard(user), self.sessions.clock_ms
        txn = WriteTxn(self, guard, now_ms, user, request.session, operation)
        try:
            value = decode(operation).apply(txn)
            if type(value) is GeneratorType:
                value = yield from value
            if settings.quotas.bytes_per_space or settings.full or self.catalog.alarms:
                txn.check_growth()
        except Rejected as rejected:
            yield from txn.rollback()
            if type(request) is AuditedWrite or rejected.code == ErrorCode.PERMISSION_DENIED:
                self.trail.on_rejected(request, operation, rejected.code)
            return rejected.code, rejected.limit, txn.cost
        if type(request) is AuditedWrite:
            self.trail.on_executed(request, operation, value, is_admin=txn.guard is None)
        txn.commit()
        if value is None and _USERS in txn.written.values():
            value = self.users_revision
        return _OK, value, txn.cost

    def _queue_conditional_put(self, transaction: Operation, user: bytes | None) -> bool:
        """Queue the put that a transaction amounts to. Return False if it needs a `WriteTxn`.

        A transaction amounts to a put if its only compare is of one key's metadata and holds, and
        its `then` branch is that put. Kubernetes writes this way.
        """
        _, compares, then, _ = transaction
        # A user with limited permissions needs them for both branches.
        if len(compares) != 1 or len(then) != 1 or self.auth.guard(user) is not None:
            return False
        (fields,) = compares
        target, _, key, end, _, name = fields
        space = self.catalog.spaces.get(name or b"")
        if space is None or target not in METADATA_TARGETS or end != key + b"\0":
            return False
        record = self.keyspaces[space.database].record(key, value=False)
        return (
            tuple.__new__(Compare, fields).holds_for(record) and self._queue_puts(then, user) == 1
        )

    def _queue_puts(self, operations: tuple[Operation, ...], user: bytes | None) -> int:
        """Give a revision to each leading put that cannot be rejected, and return their number.

        Such puts need no transaction, and those of all sessions are stored together. `_store_puts`
        must run before anything reads the keys, and therefore before the entry pauses.
        """
        if self.catalog.alarms or self.settings.quotas.bytes_per_space or self.settings.full:
            return 0
        if self.catalog.backups.is_importing:
            return 0
        spaces, guard = self.catalog.spaces, self.auth.guard(user)
        for count, operation in enumerate(operations):
            if operation[OPCODE] != PUT:
                return count
            _, key, value, name = operation
            space = spaces.get(name or b"")
            if space is None or name == USERS or len(value) > space.value_bytes_max:
                return count
            if guard is not None and not guard.allows_key(WRITE, space.name, key):
                return count
            if space is not self._queued_space:
                self._store_puts()
                self._queued_space = space
            self.revision += 1
            self._queued_puts.append((self.revision, key, value, 0))
        return len(operations)

    def _store_puts(self) -> None:
        """Write the queued puts, and detach their keys from any lease or TTL."""
        if not self._queued_puts:
            return
        space, puts, self._queued_puts = self._queued_space, self._queued_puts, []
        self.puts_executed += len(puts)
        for key, old_expiry in self.keyspaces[space.database].put_all(puts).items():
            txn = WriteTxn(self, None, self.sessions.clock_ms)
            txn.write_index(expiry_key(old_expiry, space.id, key), None)
            txn.commit()

    def _update_hash(
        self, revisions_before: tuple[int, int, int], elapsed_ms: int, steps: int
    ) -> Sliced[None]:
        sessions, hashes, changes = self.sessions, self.hashes, 0
        keys_before, users_before, index_before = revisions_before
        for name, space in self.catalog.spaces.items():
            keyspace = self.keyspaces[space.database]
            since = position_of((users_before if name == USERS else keys_before) + 1, 0)
            if keyspace.last >= since:
                changes += yield from hashes.add_changes(keyspace, since)
        if self.index_revision > index_before:
            since = position_of(index_before + 1, 0)
            changes += yield from hashes.add_changes(self.keyspaces[INDEX_DATABASE], since)
        counters = (self.feature_level, self.revision, self.compacted, sessions.clock_ms, steps)
        sizes = len(self.catalog.alarms), len(sessions), sessions.result_bytes
        hashes.add_counters(counters + sizes)
        if self.catalog.regions.version:
            hashes.add_counters((self.catalog.regions.version,))
        if hashes.is_scrub_due(sessions.clock_ms, elapsed_ms, changes):
            spaces = self.catalog.spaces.items()
            keyspaces = {name: self.keyspaces[space.database] for name, space in spaces}
            yield from hashes.scrub(keyspaces | {_INDEX_NAME: self.keyspaces[INDEX_DATABASE]})

    def _read_users_space(self, key: bytes) -> bytes | None:
        space = self.catalog.spaces.get(USERS)
        before = position_of(self.users_revision + 1, 0)
        return self.keyspaces[space.database].get(key, before) if space else None


class EntryBudget(Struct):
    """Limits the work that applying one log entry may do, in total and for each session.

    A limit on the entry's size is not enough, because a request of a few bytes can read thousands
    of keys. Simple puts are not counted, since their work is bounded by their size.
    """

    session_max: int
    total: int = 0
    _beyond_limit: int = 0
    _by_session: dict[int, int] = field(default_factory=dict)

    def spend(self, session_id: int, steps: int) -> None:
        if self.total >= ENTRY_STEPS_MAX:
            self._beyond_limit += steps
        self.total += steps
        self._by_session[session_id] = self._by_session.get(session_id, 0) + steps

    def is_exhausted(self, session_id: int, operation: Operation) -> bool:
        """Return whether `operation` must be skipped because a work budget is used up.

        Applying a log entry has two budgets, roughly in keys visited: one for each client session,
        and one for the whole entry. Clients resend the skipped operations.
        """
        if self._by_session.get(session_id, 0) >= self.session_max:
            return True
        # If long commands used up the share of light ones, they could starve lease renewals.
        return self.total >= ENTRY_STEPS_MAX and (
            self._beyond_limit >= ENTRY_STEPS_MAX or cost_of(operation) is Cost.HEAVY
        )
