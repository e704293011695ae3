"""One region on one node: passes each input to the part that handles it, and runs its turns.

A write is queued by `submit`, and proposed at the end of a turn, in a batch with the other queued
ones. It waits for a later turn while its batch is still filling, the throttle is active, a flush
blocks writes, or an entry is being applied. Its client gets the response once Raft has committed
that entry and the applier has run it.

A read is queued by `reads.submit`. A stale one runs in that turn, and any other once Raft has
confirmed an index that the applier has reached. After a restart, all reads wait until the log has
been replayed and overdue keys have expired.
"""

from collections.abc import Sequence
from enum import Enum, auto
from functools import partial
from typing import Any

from ...messages.client import Busy, Operation
from ...messages.errors import ErrorCode
from ...messages.local import (
    Committed,
    FlushReason,
    ProposalRefused,
    Proposed,
    ReadIndexResponse,
    RoleChanged,
    SnapshotProgress,
    TransferLeadership,
)
from ...messages.peer import (
    SYSTEM_REGION,
    Entry,
    FullDisk,
    LimitWrites,
    StateHashReply,
    StateHashRequest,
    SupportedLevel,
)
from ...messages.regions import REGION_DATABASE
from ..state.machine import Response, StateMachine
from .applier import Applier, EntryCost
from .batch_delay import BatchDelay
from .compaction import AutoCompaction
from .flushes import Flushes
from .hash_check import HashCheck
from .pauses import is_long
from .proposals import Pending, Proposals
from .reads import Reads
from .renewals import Renewals
from .replica import PARKED_MS_MAX, RegionSetup, Replica
from .scheduler import Job, Lane, ReadScheduler
from .shared import NodeServices
from .storage_status import StorageStatus
from .sweeper import Sweeper
from .system_duties import SystemDuties
from .watches import Watches
from .writes import BUSY_INTERVAL_MS, Writes

ACTIVE_TIMER_MS, IDLE_TIMER_MS = 10, 500
"""How often a region does its periodic work while it has requests or input, and otherwise.

The latter must be well below `PAUSE_MS`, or the region's clock would stop.
"""


class _Timer(Enum):
    """When a region does its periodic work next."""

    IDLE = auto()  # within IDLE_TIMER_MS
    ACTIVE = auto()  # within ACTIVE_TIMER_MS
    DUE = auto()  # in the next turn


class Region:
    """The state machine of one region, and the requests in progress against it.

    A region gets a turn after it has had input, and when one of its timers is due.
    """

    def __init__(self, setup: RegionSetup, node: NodeServices) -> None:
        limits, budgets, clients = node.limits, node.budgets, node.clients
        self.id = setup.id
        self.state = setup.state
        self._wake = wake = partial(node.wake, setup.id)
        self.replica = replica = Replica(setup, node.outbox, node.timers, node.system)
        self._system_duties: SystemDuties | None = None
        if setup.id == SYSTEM_REGION:
            self._system_duties = SystemDuties(
                replica, node.audit, is_new_cluster=setup.is_new_cluster
            )
        self.batch_delay = BatchDelay()
        self.proposals = Proposals(budgets.writes, limits.client_requests_max, self.batch_delay)
        renewals = Renewals(replica, self.proposals, clients)
        self.compaction = AutoCompaction(
            limits.history_ms,
            limits.history_bytes,
            limits.reserve_bytes,
            replica.machine.saved_compaction,
        )
        self.storage = StorageStatus(replica, node.disk, limits.quota_bytes)
        self.writes = Writes(
            replica,
            self.proposals,
            renewals,
            self.compaction,
            self.storage,
            self._system_duties,
            node,
        )
        self.applier = Applier(replica, limits.slice_steps, self._on_applied, node.on_apply_failed)
        self._scheduler = scheduler = ReadScheduler(
            replica, limits, budgets.jobs, node.disk_queue, wake, self._on_job_failed
        )
        self.reads = Reads(replica, scheduler, renewals, node)
        self.watches = Watches(replica, scheduler, node)
        self.flushes = Flushes(replica, self.compaction)
        self._sweeper = Sweeper(replica, self.writes, node.containment)
        self.hash_check = HashCheck(setup.id, setup.server_id, setup.hash_check_ms)
        self.snapshot_percent: int | None = None  # see `SnapshotProgress`
        self._disk = node.disk
        self._flush_policy = node.flush_policy
        self._scan_pace = node.scan_pace
        self._audit = node.audit
        self._containment = node.containment
        self._timer = _Timer.IDLE
        self._should_try_proposing = False  # see `request_turn`
        self._busy_due_ms = 0
        node.timers.call_within(0, self._on_timer)

    @property
    def machine(self) -> StateMachine:
        """The state machine. Installing a snapshot replaces this object."""
        return self.replica.machine

    def submit(self, pending: Pending) -> None:
        """Queue an admitted write for the next batch, or refuse it if too many are pending."""
        if not self.proposals.add(pending):
            self.writes.refuse([pending], ErrorCode.OVERLOADED)

    def on_raft(self, message: Any) -> None:  # noqa: ANN401
        """Handle a message from this replica's `Peer`."""
        match message:
            case Committed():
                self.applier.add(message.first_index, message.entries)
            case Proposed():
                self.proposals.on_appended(message.number, message.term, message.log_index)
            case ReadIndexResponse():
                self._on_read_index(message)
            case ProposalRefused():
                self.writes.on_refused(message)
            case RoleChanged():
                self._on_role_changed(message)
            case SnapshotProgress():
                self.snapshot_percent = message.percent
            case _:
                self._on_other_replica(message)

    def _on_other_replica(self, message: object) -> None:
        match message:
            case LimitWrites():
                self.writes.on_limit(message)
            case SupportedLevel():
                if self._system_duties:
                    self._system_duties.negotiation.on_report(message, self.replica.timers.now_ms)
            case FullDisk():
                self.storage.on_followers_full()
            case StateHashRequest():
                self.hash_check.on_request(message)
            case _:
                assert isinstance(message, StateHashReply), message
                self.hash_check.on_reply(message, self.machine)

    def turn(self, now_ms: int) -> bool:
        """Apply entries, run reads, and then propose. Return whether some work did not fit."""
        replica = self.replica
        if replica.is_leader:
            # The clock stops once the reserve is used up, because leases cannot be renewed then.
            replica.clock.advance(now_ms, is_running=self._disk.has_space_for_deletions)

        has_entries = self.applier.needs_turn
        if has_entries:
            self.applier.turn()
            if replica.is_catching_up:
                replica.update_catching_up()

        is_timer_due = self._timer is _Timer.DUE
        if is_timer_due:
            self._do_periodic_work(now_ms)
        elif self._timer is _Timer.IDLE:
            self._set_timer(_Timer.ACTIVE)

        if self.watches.connections and (has_entries or is_timer_due):
            self.watches.run(self.watches.wake)
        has_renewals = self._scheduler.sizes[Lane.RENEWAL] > 0
        has_jobs_left = False
        if self._scheduler.size:  # its jobs are the reads, the lease renewals and the watches
            # Reads must not return older data after a restart than before it.
            is_replaying = replica.is_catching_up and replica.is_replaying
            # Nor may they return keys that ran out while the node was stopped. On a full disk,
            # expiring those might never finish.
            is_expiring = replica.has_expiry_backlog and self._disk.has_space
            has_jobs_left = self._scheduler.turn(now_ms, may_run=not (is_replaying or is_expiring))
        if self.watches.connections:
            self.watches.run(self.watches.send)

        # An applied entry can call for another one, for example to expire a key with a new TTL.
        has_applied_as_leader = has_entries and replica.is_leader
        has_requests = self.proposals.queued > 0 or has_renewals
        if has_requests or has_applied_as_leader or self._should_try_proposing:
            self._propose(now_ms)
        return has_jobs_left or self.applier.has_work

    def _propose(self, now_ms: int) -> None:
        """Propose the queued writes, unless they must wait, and arrange a turn for the rest."""
        # While an entry is being applied, more entries would only lengthen the wait behind it.
        is_blocked = self._flush_policy.blocks_writes(self.id) or self.applier.has_work
        self._should_try_proposing = is_blocked  # again in the next turn
        is_first = not self.proposals.last_proposed
        if is_first and self._system_duties and self._system_duties.delays_first_entry(now_ms):
            wait_ms = 1
        else:
            wait_ms = self.writes.propose(now_ms, is_blocked=is_blocked)
        if wait_ms < IDLE_TIMER_MS:  # the periodic timer covers longer waits
            self.replica.timers.call_within(wait_ms, self.request_turn)

    def _on_applied(
        self, index: int, entry: Entry, responses: list[Response], cost: EntryCost
    ) -> None:
        machine = self.replica.machine
        trail = machine.trail
        if trail.changes or trail.attempts or trail.errors:
            self._write_audit(index, entry)
        if self.replica.has_expiry_backlog:
            self.replica.update_expiry_backlog()
            # The history has aged too, and a short-lived node may stop before the next timer.
            self._timer = _Timer.DUE
        if responses:
            self._scan_pace.on_other_request()
        target = machine.take_leader_transfer()
        if self.replica.is_leader:
            if is_long(cost):
                readers = [job.account for job in self._scheduler.awaiting_entries()]
                self.writes.on_long_entry(cost, readers)
            self.writes.on_applied(index, entry, responses, cost)
            if target is not None:
                transfer = TransferLeadership(self.id, target, "requested by an operator")
                self.replica.outbox.to_raft.append(transfer)
        self.compaction.on_applied(
            machine.sessions.clock_ms, machine.revision, cost.history_bytes, cost.stored_bytes
        )
        self.flushes.on_applied(len(entry.payload))
        self._flush_policy.on_applied(self.id, cost.stored_bytes)

    def _on_read_index(self, message: ReadIndexResponse) -> None:
        if (index := message.read_index) is not None:
            self._scheduler.on_read_index(message.context, index)
            return
        for job in self._scheduler.on_refused(message.context):
            self.watches.run(self.watches.close, job.client, job.request_id)
            if self.replica.is_leader:  # Raft has too many pending reads, so clients must back off
                self.replica.refuse(job.client, 0, job.request_id, ErrorCode.OVERLOADED)
            elif job.lane is Lane.WATCH:
                # A delayed redirect could arrive after the client has reopened the watch here.
                self.replica.refuse(job.client, 0, job.request_id, ErrorCode.NOT_LEADER)
            else:
                self.replica.redirect(job.client, 0, job.request_id)

    def _on_role_changed(self, message: RoleChanged) -> None:
        was_leader = self.replica.is_leader
        self.replica.on_role_changed(message)
        if was_leader and not self.replica.is_leader:
            self.writes.on_deposed()

    def propose_internal(self, operations: Sequence[Operation]) -> None:
        """Propose operations that come from the server itself, and so get no response.

        An example is closing a region to writes before a split. This does nothing on a follower, or
        while earlier internal operations are pending. A proposal can be lost, so the caller must
        repeat it until it takes effect.
        """
        self.writes.submit_internal(operations)
        self.request_turn()

    def request_flush(self, reason: FlushReason) -> None:
        """Have the applied changes written to disk. Repeat the call until they are."""
        self._flush_policy.request(self.id, reason)

    def request_turn(self) -> None:
        """Have the next turn check whether an entry is due, even if no client is writing."""
        self._should_try_proposing = True
        self._wake()

    def on_installed(self) -> None:
        """Replace the state machine with the one in the snapshot that was just installed."""
        first_index = self.machine.applied_index + 1
        self.state.adopt()
        self.replica.load()
        if self._system_duties:
            self._system_duties.on_installed(first_index)
        self.applier.restart()

    def stop(self) -> None:
        """Send all waiting clients to other nodes, because this replica is being removed."""
        self._on_role_changed(RoleChanged(self.id, "follower", 0, self.replica.role.term))
        self.replica.release_parked(0)
        self.watches.run(self.watches.redirect_all)
        for job in self._scheduler.stop():
            if job.lane is not Lane.WATCH:
                self.replica.refuse(job.client, 0, job.request_id, ErrorCode.NOT_LEADER)

    def _on_timer(self) -> None:
        self._timer = _Timer.DUE
        self.request_turn()

    def _set_timer(self, timer: _Timer) -> None:
        self._timer = timer
        delay_ms = ACTIVE_TIMER_MS if timer is _Timer.ACTIVE else IDLE_TIMER_MS
        self.replica.timers.call_within(delay_ms, self._on_timer)

    def _do_periodic_work(self, now_ms: int) -> None:
        replica, machine, writes = self.replica, self.replica.machine, self.writes
        if scanned_revision := machine.retention.take_unfinished_scan():
            self.compaction.on_scan(now_ms, scanned_revision)
        self.storage.update()
        self.compaction.on_compacted(machine.compacted)
        self.compaction.update(now_ms, replica.now_ms, is_full=self.storage.is_reclaiming)
        writes.do_periodic_work()
        if self._system_duties:
            self._system_duties.report_level(now_ms)
        if replica.parked:
            replica.release_parked(0 if replica.is_caught_up_leader else PARKED_MS_MAX)
        self.applier.report()
        self.watches.run(self.watches.expire, now_ms)
        if now_ms >= self._busy_due_ms:
            self._report_progress(now_ms)
            if replica.is_sharded:  # a node has many such regions, so each keeps less history
                self.compaction.scale_to(machine.keyspaces[REGION_DATABASE].live_bytes)
        replica.outbox.to_raft += self.hash_check.turn(now_ms, machine)
        has_foreign_leases = replica.is_sharded  # they end in the system region
        is_sweeping = has_foreign_leases and self._sweeper.turn(now_ms)
        has_requests = bool(self._scheduler.size or replica.parked)
        is_active = has_requests or writes.is_active or is_sweeping
        self._set_timer(_Timer.ACTIVE if is_active else _Timer.IDLE)

    def _report_progress(self, now_ms: int) -> None:
        self._busy_due_ms = now_ms + BUSY_INTERVAL_MS
        for job in self._scheduler.jobs() if self.reads.paused else ():
            if job.lane is Lane.LONG_READ:
                self.replica.outbox.replies.append((job.client, Busy(job.request_id, self.id)))
        self.writes.report_progress(now_ms, self._scheduler.awaiting_entries())

    def _write_audit(self, index: int, entry: Entry) -> None:
        for error in self.machine.trail.take_errors():
            self._audit.on_bug(error)
        changes, attempts = self.machine.trail.take(index, entry)
        if self._system_duties:
            self._system_duties.on_changes(changes)
        senders = self.proposals.senders(index, entry.term)
        for request, action, code in attempts:
            if client := senders.get(request.session):
                self._audit.on_attempt(client, request.user, action, code)

    def _on_job_failed(self, job: Job, error: Exception) -> None:
        self._containment.contain("read", error)
        if job.lane is Lane.WATCH:
            self.watches.on_job_failed(job)
        else:
            self.replica.refuse(job.client, 0, job.request_id, ErrorCode.INTERNAL)
