"""The apply loop: executes committed log entries, with the same result on every replica.

Applying an entry can pause, so that the node can serve reads. Each operation in the entry becomes
visible atomically when it commits. The state is flushed only between two entries, so a node that
crashes in the middle of an entry applies it again from the start.
"""

from collections.abc import Collection, Sequence
from typing import Any

from ...messages.access import USERS
from ...messages.client import ErrorResponse, Operation, Sealed, SessionOpened, WriteResponse
from ...messages.codec import decode_membership
from ...messages.errors import ErrorCode
from ...messages.history import CorruptRecord, position_of
from ...messages.meta import (
    DEFAULT_SPACE,
    INDEX_DATABASE,
    INITIAL_REVISION,
    QUOTA_ALARM,
    Meta,
    decode_meta,
    encode_meta,
)
from ...messages.payload import Payload, SessionWrite, UnsupportedFeatureLevel, decode_payload
from ...messages.peer import COMMAND, MEMBERSHIP, NOOP, Entry, Membership, Snapshot
from ...messages.regions import Shard
from ..audit.trail import AuditTrail
from ..auth import Authorizer
from ..commands import FEATURE_LEVEL, decode, revision_of
from ..commands.command import NAME_BYTES_MAX, Rejected, Sliced, complete, execute
from ..commands.footprint import footprint_of_read
from ..commands.spans import region_error
from ..commands.two_phase import GetFinished
from ..commands.watch import Changes
from . import index
from .budget import EntryBudget
from .executor import WriteExecutor
from .hash import SCRUB_INTERVAL_MS, HashChain
from .headroom import Headroom
from .interface import ExecutedCounts, LeaderSettings
from .key_writer import SpaceWriter
from .keyspace import Keyspaces
from .leases import LeaseTable, encode_lease
from .retention import Retention
from .sessions import SESSION_IDLE_MS, Sessions
from .sharded.leased_keys import PinnedKeys
from .sharded.two_phase_commit import Transactions
from .system import Catalog, Revisions
from .view import ReadView
from .write_txn import WriteTxn

Response = SessionOpened | WriteResponse | Sealed | ErrorResponse

INITIAL_FEATURE_LEVEL = 1
"""The feature level before the first leader has learned which versions the nodes run."""

EXPIRED_KEYS_MAX = 1_000
"""The maximum number of keys with an expired TTL that one log entry deletes.

Expiring leases has a separate limit of the same size. If more keys are due, the leader immediately
proposes another entry.
"""

LOCKED_EXPIRY_MS = 100
"""How often an idle leader checks for expired keys while locks may keep it from deleting them."""

EXPIRY_STEPS = 10
"""Expiring one key or lease costs as much as visiting this many keys."""

_INDEX_NAME = b"\xff" * (NAME_BYTES_MAX + 1)
"""The index database's name in the state hash. It is too long to clash with a keyspace's name."""

_KEYS, _USERS, _INDEX = Revisions  # looking up an enum member would slow down a put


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
        settings: The leader's limits, from the entry that is being applied.
        shard: Which part of a sharded space the region holds. It is None in the system region, and
            in a new replica that has yet to receive a snapshot.
        is_sealed: Whether the region has been split or dropped, so that its state is final.
        appended: The space IDs and keys whose values an append has copied in this entry. Further
            appends share that copy.
        trail: The audit records that the owner has yet to take. They are not part of the state.
        saved_compaction: What the owner passed to `meta` for the state that was loaded.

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
        self.retention = Retention(self)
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
        self.executed = ExecutedCounts()
        self.appended: set[tuple[int, bytes]] = set()
        self.trail = AuditTrail()
        self.saved_compaction: tuple[Any, ...] = ()
        self.executor = WriteExecutor(self)
        self._transfer_to: int | None = None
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
        self.retention = Retention(self, meta.compacted, meta.history_start)
        self.saved_compaction = meta.compaction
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
            meta.zones,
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

    def meta(self, compaction: tuple[Any, ...] = ()) -> bytes:
        """Serialize the state machine's metadata, which is all of its state except the keys.

        A flush writes this metadata and the keys to disk in one transaction. It adds `compaction`,
        which is this replica's own estimate of the age and the size of the history.
        """
        spaces, last_space_id, members, alarms, regions, backups, outages, zones = self.catalog
        return encode_meta(
            Meta(
                feature_level=self.feature_level,
                revisions=(self.revision, self.users_revision, self.index_revision),
                last_positions=self._last_positions(),
                compacted=self.retention.compacted,
                history_start=self.retention.start,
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
                zones=zones,
                compaction=compaction,
            )
        )

    def _last_positions(self) -> dict[int, bytes]:
        databases = [*(space.database for space in self.catalog.spaces.values()), INDEX_DATABASE]
        return {database: self.keyspaces[database].last for database in databases}

    @property
    def compacted(self) -> int:
        """Reads before this revision fail with COMPACTED."""
        return self.retention.compacted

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
            footprint = footprint_of_read(decode(operation), self.shard.sharding)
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
        lease_ms = None if self.catalog.backups.closed_by else self.leases.next_expiry_ms
        for due_ms in (lease_ms and lease_ms + lease_grace_ms, earliest_ms and earliest_ms + 1):
            if due_ms is not None:
                remaining_ms = max(0, due_ms - self.sessions.clock_ms)
                timeout_ms = remaining_ms if timeout_ms is None else min(timeout_ms, remaining_ms)
        return timeout_ms

    def last_revision(self, counter: Revisions) -> int:
        """Return the last committed revision of the data that `counter` selects.

        Keys, users and the internal index of leases and TTLs each have their own revision counter.
        """
        if counter is Revisions.KEYS:
            return self.revision
        return self.users_revision if counter is Revisions.USERS else self.index_revision

    def hash_at(self, index: int) -> int | None:
        """Return the state hash after a log index, or None if it is not available."""
        return self.hashes.at(index, self.applied_index)

    def read_view(self, user: bytes | None) -> ReadView:
        """Return a read-only view of the state, restricted to what `user` may read.

        `user` is None for a client that has not logged in.
        """
        return ReadView(self, self.auth.guard(user), self.sessions.clock_ms)

    def take_leader_transfer(self) -> int | None:
        """Return the target node of a requested leadership transfer, and clear the request.

        Return None if no applied command has requested a transfer.
        """
        target, self._transfer_to = self._transfer_to, None
        return target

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
        budget = EntryBudget.for_entry(is_full=bool(payload.full))
        deadlines_before = self.deadlines.added
        responses: list[Response] = []
        for request in payload.requests:
            if isinstance(request, SessionWrite):
                responses.append((yield from self.executor.write(request, budget)))
            else:
                responses.append(self.executor.open(request))
        self.executor.store_puts()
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
            self.retention.compact(payload.compact, keep_events=False)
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
            if lease is None or self.catalog.backups.closed_by:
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
                SpaceWriter(txn, space).delete(key)  # even while the cluster is closed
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

    def advance_revision(self, count: int) -> None:
        """Give the next `count` revisions to puts that need no transaction."""
        self.revision += count

    def _on_users_changed(self) -> None:
        request = self.executor.current_request
        was_enabled = self.auth.is_enabled
        self.auth.invalidate()
        if space := self.catalog.spaces.get(USERS):
            users = self.keyspaces[space.database]
            self.trail.on_users_changed(request, users, self.users_revision)
        if self.auth.is_enabled != was_enabled:
            self.trail.add(request, ("auth.disable" if was_enabled else "auth.enable", {}))

    def raise_revision(self, revision: int, *, keep_events: bool = False) -> None:
        """Advance the store's revision to at least `revision`, and compact all history."""
        self.revision = max(self.revision, revision)
        self.retention.discard_all(keep_events=keep_events)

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
        counters = (
            self.feature_level,
            self.revision,
            self.retention.compacted,
            sessions.clock_ms,
            steps,
        )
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
