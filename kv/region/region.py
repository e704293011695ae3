"""One region on one node: passes each input to the part that handles it, and runs its turns."""

from collections.abc import Sequence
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
from ..audit.records import CLUSTER, AuditRecord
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
from .replica import RegionSetup, Replica
from .scheduler import Job, Lane, ReadScheduler
from .shared import NodeServices
from .storage_status import StorageStatus
from .sweeper import Sweeper
from .watches import Watches
from .writes import BUSY_INTERVAL_MS, Writes

ACTIVE_TIMER_MS, IDLE_TIMER_MS = 10, 500
"""How often a region does its periodic work while it has requests or input, and otherwise.

The latter must be well below `PAUSE_MS`, or the region's clock would stop.
"""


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
        self.writes = Writes(replica, self.proposals, renewals, self.compaction, self.storage, node)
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
        self._startup_index = setup.commit_index
        self._has_entries = self._may_propose = False  # the parts that the next turn must run
        self._is_timer_due = self._is_timer_near = False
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
        self._may_propose = True

    def on_raft(self, message: Any) -> None:  # noqa: ANN401
        """Handle a message from this region's Raft peer."""
        match message:
            case Committed():
                self._has_entries = True
                self.applier.add(message.first_index, message.entries)
            case Proposed():
                self.proposals.on_appended(message.number, message.term, message.log_index)
            case ReadIndexResponse():
                self._on_read_index(message)
            case ProposalRefused():
                self.writes.on_refused(message)
                self._may_propose |= self.proposals.queued > 0
            case RoleChanged():
                self._on_role_changed(message)
            case SupportedLevel() | LimitWrites():
                self.writes.on_peer(message)
            case FullDisk():
                self.storage.on_followers_full()
            case SnapshotProgress():
                self.snapshot_percent = message.percent
            case StateHashRequest():
                self.hash_check.on_request(message)
            case _:
                assert isinstance(message, StateHashReply), message
                self.hash_check.on_reply(message, self.machine)

    def turn(self, now_ms: int) -> bool:
        """Run the parts that have work. Return whether some of it did not fit in this turn."""
        if self.replica.is_leader:
            # The clock stops once the reserve is used up, because leases cannot be renewed then.
            self.replica.clock.advance(now_ms, is_running=self._disk.has_space_for_deletions)
        may_have_changed = self._has_entries or self._is_timer_due
        if self._has_entries:
            self.applier.turn()
            self._has_entries = self.applier.has_work
            self._may_propose |= self._has_entries  # which starts the grace period for leases
        if self._is_timer_due:
            self._do_periodic_work(now_ms)
        elif not self._is_timer_near:
            self._set_timer(is_active=True)
        if may_have_changed and self.watches.connections:
            self.watches.run(self.watches.wake)
        has_jobs = False
        if self._scheduler.size:
            self._may_propose |= self._scheduler.sizes[Lane.RENEWAL] > 0
            # Reads must not return older data after a restart than before it.
            is_replaying = self.replica.machine.applied_index < self._startup_index
            # `kvorum.open` returns after the first read. On a full disk, the backlog might not end.
            is_expiring = self.replica.has_expiry_backlog and self._disk.has_space
            has_jobs = self._scheduler.turn(now_ms, may_run=not (is_replaying or is_expiring))
        if self.watches.connections:
            self.watches.run(self.watches.send)
        if self._may_propose:
            self._propose(now_ms)
        return has_jobs or self._has_entries

    def _propose(self, now_ms: int) -> None:
        # While an entry is being applied, more entries would only lengthen the wait behind it.
        is_blocked = self._flush_policy.blocks_writes(self.id) or self.applier.has_work
        wait_ms = self.writes.propose(now_ms, is_blocked=is_blocked)
        self._may_propose = is_blocked or self.proposals.is_delayed
        if wait_ms < IDLE_TIMER_MS:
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
            self._is_timer_due = True  # the history has aged too, and a short run may soon end
        if responses:
            self._scan_pace.give_way()
        target = machine.take_leader_transfer()
        if self.replica.is_leader:
            if is_long(cost):
                readers = [job.account for job in self._scheduler.awaiting_entries()]
                self.writes.on_long_entry(cost, readers)
            self.writes.on_applied(index, entry, responses, cost)
            self._may_propose = True
            if target is not None:
                transfer = TransferLeadership(self.id, target, "requested by an operator")
                self.replica.outbox.to_raft.append(transfer)
        self.compaction.on_applied(
            machine.sessions.clock_ms, machine.revision, cost.history_bytes, cost.stored_bytes
        )
        self.flushes.on_applied(len(entry.payload))
        self._flush_policy.on_applied(self.id)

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
        """Have the next turn check whether an entry can be proposed."""
        self._may_propose = True
        self._wake()

    def on_installed(self) -> None:
        """Replace the state machine with the one in the snapshot that was just installed."""
        first_index = self.machine.applied_index + 1
        self.state.adopt()
        self.replica.load()
        if self.id == SYSTEM_REGION:
            skipped = {"first_index": first_index, "last_index": self.machine.applied_index}
            self._audit.record(AuditRecord(CLUSTER, "", "audit.gap", skipped))
        self.applier.restart()
        self._has_entries = True

    def stop(self) -> None:
        """Send all waiting clients to other nodes, because this peer is being removed."""
        self._on_role_changed(RoleChanged(self.id, "follower", 0, self.replica.role.term))
        self.replica.release_parked(0)
        self.watches.run(self.watches.redirect_all)
        for job in self._scheduler.stop():
            if job.lane is not Lane.WATCH:
                self.replica.refuse(job.client, 0, job.request_id, ErrorCode.NOT_LEADER)

    def _on_timer(self) -> None:
        self._is_timer_due = True
        self.request_turn()

    def _set_timer(self, *, is_active: bool) -> None:
        self._is_timer_due, self._is_timer_near = False, is_active
        self.replica.timers.call_within(
            ACTIVE_TIMER_MS if is_active else IDLE_TIMER_MS, self._on_timer
        )

    def _do_periodic_work(self, now_ms: int) -> None:
        replica, machine, writes = self.replica, self.replica.machine, self.writes
        if scanned_revision := machine.retention.take_unfinished_scan():
            self.compaction.on_scan(now_ms, scanned_revision)
        self.storage.update()
        self.compaction.on_compacted(machine.compacted)
        self.compaction.update(now_ms, replica.now_ms, is_full=self.storage.is_reclaiming)
        writes.do_periodic_work(now_ms)
        if replica.parked:
            replica.release_parked()
        self.applier.report()
        self.watches.run(self.watches.expire, now_ms)
        if now_ms >= self._busy_due_ms:
            self._report_progress(now_ms)
            if self.id != SYSTEM_REGION:
                self.compaction.scale_to(machine.keyspaces[REGION_DATABASE].live_bytes)
        replica.outbox.to_raft += self.hash_check.turn(now_ms, machine)
        is_sweeping = self.id != SYSTEM_REGION and self._sweeper.turn(now_ms)
        has_requests = bool(self._scheduler.size or replica.parked)
        self._set_timer(is_active=has_requests or writes.is_active or is_sweeping)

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
        if self.id == SYSTEM_REGION:  # the members of other regions change with every rebalancing
            self._audit.record(*changes)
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
