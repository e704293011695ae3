"""One region on one node: proposes writes, applies committed entries and responds to clients."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple, Protocol

from ...messages.client import Busy, ErrorResponse, Operation, Sealed, SessionOpened, WriteResponse
from ...messages.errors import ErrorCode
from ...messages.hello import node_of
from ...messages.local import (
    Committed,
    FlushState,
    ProposalRefused,
    Propose,
    Proposed,
    ReadIndexResponse,
    RoleChanged,
    StateSaved,
    TransferLeadership,
)
from ...messages.payload import LogRequest, Payload, SessionWrite, encode_payload
from ...messages.peer import (
    SYSTEM_REGION,
    Entry,
    Snapshot,
    StateHashReply,
    StateHashRequest,
    SupportedLevel,
)
from ..commands import specs_in
from ..state.machine import Response, StateMachine
from ..state.stores import Keyspaces
from ..state.txn import ReadView
from .applier import Applier, LeaseGrace
from .compaction import AutoCompaction
from .feature_level import FeatureLevelNegotiation
from .hash_check import CHECK_INTERVAL_MS, HashCheck
from .host import Host
from .proposals import Batch, Pending, Proposals
from .reads import Reads
from .renewals import Renewals

PARKED_MAX = 4_096
"""The most requests that a node holds (parks) while it waits for a leader to be elected.

Their clients are redirected as soon as the leader is known. Further requests are refused
immediately.
"""

PARKED_MS_MAX = 1_000

TIMER_INTERVAL_MS = 10
"""Periodic work runs at most this often, so that it does not slow down every request."""

PAUSE_MS = 1_000
"""A gap longer than this between event loop iterations is treated as a process pause.

The loop normally runs at least every 50 ms. The gap is not added to the replicated clock, so that a
paused leader does not expire sessions and leases when it resumes.
"""

TTL_CLOCK_UPDATES, TTL_CLOCK_MS_MIN = 100, 1_000
"""An idle leader logs the clock after 1% of the shortest remaining TTL, but at most once a second.

The time since the last entry is lost when the leader changes, which would otherwise reset TTLs. A
fixed interval would keep every region with a long TTL from being suspended.
"""

BUSY_INTERVAL_MS, BUSY_MS_MAX = 250, 600_000
"""How often, and for how long at most, clients waiting for a long command get a `Busy` message.

The messages keep clients from timing out. They stop eventually because the disk may have hung.
"""

MachineFactory = Callable[[Keyspaces, Snapshot, bytes], StateMachine]


class DurableState(Protocol):
    """The interface to a region's storage: in-memory memtables on top of an LMDB database."""

    @property
    def keyspaces(self) -> Keyspaces:
        """The storage for the region's keys. Installing a snapshot replaces this object."""

    @property
    def last_included(self) -> Snapshot:
        """Snapshot metadata for the last log entry that the on-disk state includes."""

    @property
    def applied_index(self) -> int:
        """The index of the last log entry that the state on disk includes."""

    @property
    def memtable_bytes(self) -> int:
        """The estimated memory needed to write the in-memory changes (memtables) to disk."""

    @property
    def memtable_keys(self) -> int:
        """The number of keys that the next flush writes."""

    @property
    def data_bytes(self) -> int:
        """The size in bytes of the region's keys, values and history, on disk and in memory."""

    @property
    def is_flushing(self) -> bool:
        """Whether a flush has started and its memtables have not been freed yet."""

    @property
    def has_garbage(self) -> bool:
        """Whether compacted key versions remain on disk, which the next flush has to delete."""

    def load(self) -> tuple[int, bytes]:
        """Return the applied index and the state machine's metadata as stored on disk."""

    def freeze(self, meta: bytes, snapshot: Snapshot, retention: Mapping[int, int], /) -> None:
        """Set the memtables aside for a background flush, and start new ones.

        `snapshot` and `meta` are the Raft log position and the state machine's metadata to store
        with them. `retention` maps each database to the oldest revision that must stay readable.
        """

    def has_space(self, times: int = 1, /) -> bool:
        """Return whether the disk has enough free space to flush the memtables `times` times.

        The space that is reserved for emergencies does not count as free.
        """

    def thaw(self) -> None:
        """Merge the frozen memtables back into the active memtables, because the flush failed."""

    def release(self) -> None:
        """Free the in-memory copy of the data that the last flush wrote, if it has completed."""

    def adopt(self) -> None:
        """Replace this state with the leader's snapshot, which has just been installed on disk."""


def load_machine(factory: MachineFactory, state: DurableState, base: Snapshot) -> StateMachine:
    """Load the state machine from disk.

    If no state was ever flushed, create an empty one that starts at `base`, the position just
    before the first entry of the Raft log.
    """
    applied_index, meta = state.load()
    return factory(state.keyspaces, state.last_included if applied_index else base, meta)


class RegionSetup(NamedTuple):
    """The stored state and the settings that a server needs to host a region (a Raft group)."""

    id: int
    server_id: int  # this node's Raft ID in the region
    state: DurableState
    log_base: Snapshot
    commit_index: int  # as found in the log at startup; no read is served from an older state
    machine_factory: MachineFactory = StateMachine
    hash_check_ms: int = CHECK_INTERVAL_MS


class _Parked(NamedTuple):
    since_ms: int
    client: bytes
    session: int
    number: int


class LeaderClock:
    """Measures the elapsed time that the leader records in its next log entry.

    Replicas add up the recorded times to get the replicated clock, which decides when leases and
    TTLs expire. The leader does not record time that it is unsure about, such as a process pause.
    Leases and TTLs may therefore expire late, but never early.
    """

    def __init__(self) -> None:
        self.unlogged_ms = 0
        self._now_ms: int | None = None  # earlier time may have been logged by the previous leader
        self._last_taken = (0, 0)  # the latest proposal's number, and the time that it carries

    def advance(self, now_ms: int, *, is_running: bool) -> None:
        """Accumulate the time since the last call, so that the next log entry can record it.

        Leases expire by the time that the log records. The interval is skipped if `is_running` is
        False, or if it is so long that the process was probably paused.
        """
        if is_running and self._now_ms is not None and now_ms - self._now_ms <= PAUSE_MS:
            self.unlogged_ms += now_ms - self._now_ms
        self._now_ms = now_ms

    def take(self, proposal: int) -> int:
        """Return the milliseconds that the next log entry must record, and restart the count at 0.

        `proposal` is the ID of that entry's Raft proposal. Replicas add up the recorded times to
        decide when leases expire.
        """
        self._last_taken, self.unlogged_ms = (proposal, self.unlogged_ms), 0
        return self._last_taken[1]

    def on_refused(self, proposal: int) -> None:
        """Carry the elapsed time of a proposal that Raft refused over to the next proposal.

        Replicas keep time by adding up the elapsed milliseconds that the leader records in log
        entries. Their clock would fall behind if a refused proposal's share were lost.
        """
        number, elapsed_ms = self._last_taken
        # If a later proposal exists, drop the time instead. That proposal may have started TTLs,
        # which would expire early if time from before their start were added now.
        if number == proposal:
            self.unlogged_ms += elapsed_ms


@dataclass(slots=True)
class _Times:
    now_ms: int = 0
    timers_due_ms: int = 0
    busy_due_ms: int = 0


@dataclass(slots=True)
class _FlushStatus:
    is_wanted: bool = False  # at the end of the entry that is being applied
    is_requested: bool = False  # unlike `state.is_flushing`, a snapshot does not reset it
    had_alarm: bool = False
    quota_index: int = 0  # if set, the quota cannot be checked until this index is flushed


@dataclass(slots=True)
class _InternalOperations:
    queued: tuple[Operation, ...] = ()
    proposal: int = 0  # the number of the last proposal that carried internal operations


class Region:
    """The state machine of one region, and the requests in progress against it."""

    def __init__(self, setup: RegionSetup, host: Host) -> None:
        self.id = setup.id
        self.state = setup.state
        self.machine = load_machine(setup.machine_factory, setup.state, setup.log_base)
        self.role = RoleChanged(setup.id, "follower", 0, 0)
        self.proposals = Proposals(host.write_budget, host.limits.client_requests_max)
        self.reads = Reads(self, host, setup.commit_index)
        self.renewals = Renewals(self, host)
        self.hash_check = HashCheck(setup.id, setup.server_id, setup.hash_check_ms)
        self.applier = Applier(setup.id, self.machine, host.limits.slice_steps, self._on_applied)
        self.unflushed_log_bytes = 0  # what a restart would have to replay
        self._setup = setup
        self._host = host
        self._feature_level = FeatureLevelNegotiation(setup.id, setup.server_id)
        self._compaction = AutoCompaction(host.limits.history_ms, host.limits.history_bytes)
        self._parked: list[_Parked] = []
        self._internal = _InternalOperations()
        self._times = _Times()
        self._clock = LeaderClock()
        self._lease_grace = LeaseGrace()
        self._flush = _FlushStatus(had_alarm=self.machine.catalog.is_out_of_space)

    @property
    def server_id(self) -> int:
        """This node's Raft ID in the region."""
        return self._setup.server_id

    @property
    def is_idle(self) -> bool:
        """Whether the region has no requests to serve and no log entries to apply."""
        has_requests = self._parked or self.reads.waiting or self.reads.has_work
        return self.proposals.is_idle and self.applier.is_idle and not has_requests

    @property
    def has_deadlines(self) -> bool:
        """Whether the region needs timers: it has keys with a TTL, or waiting watch requests."""
        return self.machine.deadlines.earliest_ms is not None or bool(self.reads.watches)

    @property
    def has_internal_operations(self) -> bool:
        """Whether operations proposed by the server itself, not by a client, are pending."""
        return bool(self._internal.queued) or self.proposals.last_applied < self._internal.proposal

    @property
    def is_leader(self) -> bool:
        """Whether this node believes that it leads the region."""
        return self.role.role == "leader"

    @property
    def is_caught_up_leader(self) -> bool:
        """Whether this node leads the region, and has applied all entries of earlier terms."""
        return self.is_leader and self.machine.applied.last_included_term == self.role.term

    @property
    def is_joining(self) -> bool:
        """Whether this node has yet to apply the log entry that added it to the cluster.

        Until then, its state may lack acknowledged writes.
        """
        membership = self.machine.membership
        server = self._setup.server_id
        return not (
            server in membership.voters or server in {*membership.servers(), *membership.removed}
        )

    @property
    def leader_endpoint(self) -> str:
        """The leader's client address, or an empty string if it is unknown."""
        return self._host.endpoints.get(node_of(self.role.leader_id), "")

    @property
    def unlogged_ms(self) -> int:
        """The elapsed milliseconds that the leader has not recorded in the log; 0 on a follower.

        Each log entry records the time since the previous one. Replicas add up these times to get
        the clock on which leases expire.
        """
        return self._clock.unlogged_ms if self.is_leader else 0

    @property
    def parked(self) -> int:
        """The number of requests that wait for a leader to be elected."""
        return len(self._parked)

    # Client requests

    def submit(
        self, pending: Pending, request: LogRequest, *, changes_members: bool = False
    ) -> None:
        """Queue a client's request to be proposed to Raft in the next batch.

        The client gets an error instead if this node is not the leader, its disk is full, or too
        many requests are pending.
        """
        client, session, number, size, _, account = pending
        if not self.is_leader:
            self.redirect(client, session, number)
        elif not self._host.disk.accepts(request):
            self.refuse(client, session, number, ErrorCode.DISK_FULL)
        elif not self.proposals.has_capacity(client, size, account):
            self.refuse(client, session, number, ErrorCode.OVERLOADED)
        else:
            self.proposals.add(pending, request)
            if changes_members:
                self.proposals.on_member_change(pending)

    def propose_internal(self, operations: Sequence[Operation]) -> None:
        """Propose operations that come from the server itself, and so get no response.

        An example is closing a region to writes before a split. This does nothing on a follower, or
        while earlier internal operations are pending. A proposal can be lost, so the caller must
        repeat it until it takes effect.
        """
        if self.is_leader and not self.has_internal_operations:
            self._internal.queued = tuple(operations)

    def read_view(self, user: bytes | None) -> ReadView:
        """Return a read-only view of the state, restricted to what `user` may read."""
        machine, guard = self.machine, self._host.system.machine.auth.guard(user)
        return ReadView(machine, guard, machine.sessions.clock_ms + self.unlogged_ms)

    def stop(self) -> None:
        """Send all waiting clients to other nodes, because this peer is being removed."""
        self.on_role_changed(RoleChanged(self.id, "follower", 0, self.role.term))
        for _, client, session, number in self._parked:
            self.refuse(client, session, number, ErrorCode.NOT_LEADER)
        self.reads.redirect_all()

    def refuse(self, client: bytes, session: int, number: int, code: int) -> None:
        """Send a client an error response, including the leader's address if it is known.

        Args:
            client: The ID of the client's connection.
            session: The session of a refused write, or 0 for any other request.
            number: The write's sequence number, or the request's ID.
            code: An `ErrorCode`.
        """
        self._host.outbox.refuse(client, ErrorResponse(session, number, code, self.leader_endpoint))

    def redirect(self, client: bytes, session: int, number: int) -> None:
        """Send the client a NOT_LEADER error with the leader's address.

        If no leader is known, hold the response briefly in case one is elected.
        """
        if self.leader_endpoint or len(self._parked) >= PARKED_MAX:
            self.refuse(client, session, number, ErrorCode.NOT_LEADER)
        else:
            self._parked.append(_Parked(self._times.now_ms, client, session, number))

    def turn(self, now_ms: int, *, may_propose: bool) -> None:
        """Propose the next batch of writes, and serve the reads that are ready.

        Args:
            now_ms: A monotonic clock.
            may_propose: False while writes have to wait for a flush to free memory.
        """
        self._times.now_ms = now_ms
        # The clock stops on a full disk, because leases cannot be renewed then.
        self._clock.advance(now_ms, is_running=self._host.disk.has_space)
        is_timer_due = now_ms >= self._times.timers_due_ms
        if is_timer_due:
            self._run_timers(now_ms)
        has_writes = not (self.proposals.is_idle and self.applier.is_idle) or self._internal.queued
        if is_timer_due or has_writes:
            self._advance_writes(now_ms, may_propose=may_propose)
        self.reads.turn(now_ms)
        if self.renewals.is_unproposed and self.proposals.is_idle and not self.applier.has_work:
            self._advance_writes(now_ms, may_propose=may_propose)
        while self._parked and self._parked[0].since_ms <= now_ms - PARKED_MS_MAX:
            self.refuse(*self._parked.pop(0)[1:], ErrorCode.NOT_LEADER)

    def _advance_writes(self, now_ms: int, *, may_propose: bool) -> None:
        machine, proposals, to_raft = self.machine, self.proposals, self._host.outbox.to_raft
        to_raft += self.applier.turn(now_ms)
        # While an entry is being applied, more entries would only lengthen the wait behind it.
        may_propose = may_propose and not self.applier.has_work
        if self._flush.quota_index and self._flush_for_quota():
            may_propose = False
        self._lease_grace.update(now_ms, is_blocked=not may_propose)
        if proposals.is_batch_due(now_ms) and proposals.queued and may_propose:
            contention = self.reads.contention
            for batch in proposals.take_batches(
                now_ms, is_shared=contention.is_shared, is_contended=contention.is_contended
            ):
                self._propose(batch)
        elif may_propose and self._needs_empty_entry():
            self._propose([])
        target = machine.take_leader_transfer()
        if target is not None and self.is_leader:
            to_raft.append(TransferLeadership(self.id, target, "requested by an operator"))

    def _run_timers(self, now_ms: int) -> None:
        self._times.timers_due_ms = now_ms + TIMER_INTERVAL_MS
        machine, to_raft = self.machine, self._host.outbox.to_raft
        if scanned := machine.take_unfinished_scan():
            self._compaction.on_scan(now_ms, scanned)
        self._compaction.update(now_ms, machine.revision)
        self.renewals.send_responses(now_ms)
        if now_ms >= self._times.busy_due_ms:
            self._report_progress(now_ms)
        to_raft += self.hash_check.turn(now_ms, machine)
        if self.id == SYSTEM_REGION:
            to_raft += self._feature_level.turn(now_ms, machine, self.role.leader_id)

    def _report_progress(self, now_ms: int) -> None:
        self._times.busy_due_ms = now_ms + BUSY_INTERVAL_MS
        requests = self.reads.paused_requests()
        if BUSY_INTERVAL_MS <= self._lease_grace.blocked_ms(now_ms) <= BUSY_MS_MAX:
            clients = self.reads.waiting_clients().union(self.proposals.clients)
            requests += [(client, 0) for client in sorted(clients)]
        self._host.outbox.replies += [(client, Busy(each, self.id)) for client, each in requests]

    def _flush_for_quota(self) -> bool:
        """Start a flush if compacted history is still on disk. Return whether writes must wait.

        This runs after a NOSPACE alarm is disarmed. Compacted history counts against the storage
        quota until a flush deletes it from disk.
        """
        is_flushed = self.state.applied_index >= self._flush.quota_index
        if (is_flushed and not self.state.has_garbage) or not self._host.disk.has_space:
            self._flush.quota_index = 0
            return False
        self.flush()
        return True

    def _needs_empty_entry(self) -> bool:
        """Return whether the leader must append a log entry even though no client is writing.

        Some changes take effect only when an entry is applied: renewing a lease, expiring a lease,
        key or session, upgrading the log format, and compacting history to free a full disk.
        """
        machine, disk = self.machine, self._host.disk
        if not (self.is_leader and self.proposals.is_idle) or machine.is_sealed:
            return False
        if self._internal.queued:
            return True
        if not disk.has_space:
            return machine.has_history and disk.has_space_for_deletions
        if self.renewals.needs_entry:
            return True
        timeout_ms = machine.next_timeout_ms(self._lease_grace.ms)
        if timeout_ms is not None and self._clock.unlogged_ms >= timeout_ms:
            return True
        return self._is_ttl_clock_due() or self._agreed_level() > machine.feature_level

    def _is_ttl_clock_due(self) -> bool:
        deadline_ms, unlogged_ms = self.machine.deadlines.earliest_ms, self._clock.unlogged_ms
        if deadline_ms is None or unlogged_ms < TTL_CLOCK_MS_MIN:
            return False
        return unlogged_ms * TTL_CLOCK_UPDATES >= deadline_ms - self.machine.sessions.clock_ms

    def _agreed_level(self) -> int:
        if self.id != SYSTEM_REGION:  # any store may get a peer later, so all must support it
            return self._host.system.machine.feature_level
        return self._feature_level.agreed_level(self._times.now_ms, self.machine)

    def _propose(self, batch: Batch) -> None:
        machine, disk, limits = self.machine, self._host.disk, self._host.limits
        requests = tuple([request for _, request in batch])
        # On a full disk, compact all history, because it keeps deleted data on disk.
        compact = self._compaction.revision if disk.has_space else machine.revision
        number = self.proposals.on_proposed(batch)
        renewed = self.renewals.for_entry(number, self._clock.unlogged_ms, self._lease_grace.ms)
        changes_members = self.proposals.take_member_changes(batch)
        payload = Payload(
            self._agreed_level(),
            self._clock.take(number),
            compact,
            requests,
            limits.value_bytes_max,
            bool(limits.quota_bytes) and self._exceeds_quota(batch),
            lease_grace_ms=self._lease_grace.ms,
            quotas=limits.quotas,
            renewed=renewed,
            operations=self._internal.queued,
            peer_flags=self._host.system.peer_flags() if changes_members else (),
        )
        if self._internal.queued:
            self._internal = _InternalOperations(proposal=number)
        fits_reserve = not disk.has_space and all(map(disk.accepts, requests))
        proposal = Propose(self.id, number, encode_payload(payload), fits_reserve, changes_members)
        self._host.outbox.to_raft.append(proposal)

    def _exceeds_quota(self, batch: Batch) -> bool:
        """Return whether this batch of writes would exceed the storage quota.

        As in etcd, the size is measured on this node, but the resulting alarm is replicated.
        """
        added_bytes = sum(pending.size for pending, request in batch if _adds_data(request))
        total_bytes = self.state.data_bytes + added_bytes
        return added_bytes > 0 and total_bytes > self._host.limits.quota_bytes

    # Messages from Raft

    def on_raft(self, message: Any) -> None:  # noqa: ANN401 - any type in _HANDLERS
        """Handle a message from this region's Raft peer."""
        _HANDLERS[type(message)](self, message)

    def on_proposed(self, message: Proposed) -> None:
        self.proposals.on_appended(message.number, message.term, message.log_index)

    def on_proposal_refused(self, message: ProposalRefused) -> None:
        self._clock.on_refused(message.number)
        self.renewals.on_refused(message.number)
        if message.number == self._internal.proposal:
            self._internal.proposal = 0
        self._refuse_all(self.proposals.on_refused(message.number), message.code)

    def on_committed(self, message: Committed) -> None:
        """Apply committed entries for a few milliseconds, and queue those that remain."""
        self.applier.add(message.first_index, message.entries)

    def _on_applied(
        self, index: int, entry: Entry, responses: list[Response], history_bytes: int
    ) -> None:
        """Respond to the write requests in an entry that has just been applied."""
        requests, is_ours = self.proposals.on_committed(index, entry.term)
        if is_ours:
            self._respond(requests, responses)
        else:  # another leader overwrote the entry that was proposed here
            self._refuse_all(requests, ErrorCode.NOT_LEADER)
        self.renewals.on_applied(self._times.now_ms)
        self._compaction.on_applied(history_bytes)
        if self._host.limits.quota_bytes:
            has_alarm = self.machine.catalog.is_out_of_space
            if self._flush.had_alarm and not has_alarm:
                self._flush.quota_index = index
            self._flush.had_alarm = has_alarm
        self.unflushed_log_bytes += len(entry.payload)
        if self._flush.is_wanted:
            self.flush()

    def on_role_changed(self, message: RoleChanged) -> None:
        """Handle a change of this node's Raft role, leader or term.

        A deposed leader cannot know whether its pending proposals will commit. The clients retry
        those writes at the new leader, where their sessions prevent a second execution.
        """
        was_leader, self.role = self.is_leader, message
        if self.is_leader and not was_leader:
            self._clock = LeaderClock()
        if was_leader and not self.is_leader:
            self._internal = _InternalOperations()
            self.renewals.on_deposed()
            self._refuse_all(self.proposals.drop_queued(), ErrorCode.NOT_LEADER)
            self._refuse_all(self.proposals.drop_in_flight(), ErrorCode.LEADERSHIP_LOST)
        if self.leader_endpoint:
            for _, client, session, number in self._parked:
                self.refuse(client, session, number, ErrorCode.NOT_LEADER)
            self._parked.clear()

    def on_supported_level(self, message: SupportedLevel) -> None:
        self._feature_level.on_report(message, self._times.now_ms)

    def _respond(self, requests: tuple[Pending, ...], responses: list[Response]) -> None:
        replies = self._host.outbox.replies
        # A WriteResponse has all unacknowledged results, so each session needs only its last one.
        latest: dict[tuple[bytes, int], WriteResponse | Sealed] = {}
        for (client, session, number, _, _, _), response in zip(requests, responses, strict=False):
            if type(response) is WriteResponse or type(response) is Sealed:
                latest[client, session] = response
            elif isinstance(response, SessionOpened):  # the log omits OpenSession's request ID
                replies.append((client, response._replace(request_id=number)))
            elif isinstance(response, ErrorResponse):
                replies.append((client, response if session else response._replace(number=number)))
        for (client, _), response in latest.items():
            replies.append((client, response))

    def _refuse_all(self, requests: tuple[Pending, ...], code: int) -> None:
        for client, session, number, _, _, _ in requests:
            self.refuse(client, session, number, code)

    # Flushes and snapshots

    def flush(self) -> None:
        """Start writing the applied changes to disk, unless a flush is running or none is needed.

        If a log entry is only partly applied, the flush is postponed until that entry is finished.
        """
        machine, state = self.machine, self.state
        self._flush.is_wanted = self.applier.is_mid_entry
        is_needed = machine.applied_index > state.applied_index or state.has_garbage
        # A request writes whichever memtables are frozen, so two could write the same ones twice.
        is_busy = state.is_flushing or self._flush.is_requested
        if is_needed and not is_busy and not self._flush.is_wanted:
            self.unflushed_log_bytes, self._flush.is_requested = 0, True
            state.freeze(machine.meta(), machine.applied, machine.retention_by_database())
            machine.on_flush_started()
            self._host.outbox.to_state_writer.append(FlushState(self.id))

    def on_flushed(self) -> None:
        """Drop the memtables that were written to disk, and let Raft compact its log."""
        self._flush.is_requested = False
        was_flushing = self.state.is_flushing
        self.state.release()
        # `release` does nothing if the leader's snapshot was installed during the flush. Raft must
        # then reset its log to that snapshot (Figure 13) before it may compact the log.
        if was_flushing and not self.state.is_flushing:
            self._host.outbox.to_raft.append(StateSaved(self.id, self.state.applied_index))

    def on_flush_failed(self) -> None:
        """Handle a flush that failed on a full disk, by keeping its data in memory for a retry."""
        self._flush.is_requested = False
        self.state.thaw()

    def on_installed(self) -> None:
        """Replace the state machine with the one in the snapshot that was just installed."""
        self.state.adopt()
        self.machine = load_machine(self._setup.machine_factory, self.state, self._setup.log_base)
        self.applier.restart(self.machine)
        self.reads.abandon_paused()


def _adds_data(request: LogRequest) -> bool:
    operations = request.operations if isinstance(request, SessionWrite) else ()
    return any(spec.adds_data for operation in operations for spec in specs_in(operation))


_HANDLERS: dict[type, Callable[[Region, Any], None]] = {
    Proposed: Region.on_proposed,
    ProposalRefused: Region.on_proposal_refused,
    Committed: Region.on_committed,
    RoleChanged: Region.on_role_changed,
    SupportedLevel: Region.on_supported_level,
    ReadIndexResponse: lambda region, message: region.reads.on_read_index(message),
    StateHashRequest: lambda region, message: region.hash_check.on_request(message),
    StateHashReply: lambda region, message: region.hash_check.on_reply(message, region.machine),
}
