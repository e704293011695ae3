"""The leader's write path: builds log entries, and responds once they are applied."""

from collections.abc import Iterable, Sequence
from operator import attrgetter

from ...messages.client import Busy, ErrorResponse, Operation, Sealed, SessionOpened, WriteResponse
from ...messages.errors import ErrorCode
from ...messages.local import ProposalRefused, Propose
from ...messages.meta import QUOTA_ALARM
from ...messages.payload import LogRequest, Payload, SessionOpen, SessionWrite, encode_payload
from ...messages.peer import Entry, LimitWrites
from ..commands import decode, encode, operations_in
from ..commands.alarms import SetAlarm
from ..commands.command import Signed
from ..commands.members import RemoveMember
from ..state.machine import Response
from ..timers import NEVER_MS
from .applier import OPERATION_STEPS, EntryCost
from .compaction import AutoCompaction
from .pauses import Pauses
from .proposals import Batch, Pending, Proposals
from .renewals import LeaseGrace, Renewals
from .replica import Replica
from .scheduler import Job
from .shared import NodeServices
from .storage_status import StorageStatus, cost_on_full_disk
from .system_duties import SystemDuties
from .throttle import REPEAT_MS, Throttle

TTL_CLOCK_UPDATES, TTL_CLOCK_MS_MIN = 100, 1_000
"""An idle leader logs the clock after 1% of the shortest remaining TTL, but at most once a second.

The time since the last entry is lost when the leader changes, which would otherwise reset TTLs. A
fixed interval would keep every region with a long TTL from being suspended.
"""

IDLE_COMPACTION_MS = 10_000
"""How long a compaction waits for a client's write to carry it, before it gets its own entry."""

BUSY_INTERVAL_MS, BUSY_MS_MAX = 250, 600_000
"""How often, and for how long at most, clients waiting for a long command get a `Busy` message.

The messages keep clients from timing out. They stop eventually because the disk may have hung.
"""

WRITTEN_STEP_BYTES = 256
"""For `kvorum top`, replicating and storing this many bytes counts as one step of work."""


class Writes:
    """Proposes a region's log entries.

    Besides client requests, an entry carries what else the leader decides: the elapsed time, lease
    renewals, the compaction revision, the feature level and the server's own operations.
    """

    def __init__(
        self,
        replica: Replica,
        proposals: Proposals,
        renewals: Renewals,
        compaction: AutoCompaction,
        storage: StorageStatus,
        system_duties: SystemDuties | None,
        node: NodeServices,
    ) -> None:
        self._replica = replica
        self._proposals = proposals
        self._renewals = renewals
        self._compaction = compaction
        self._storage = storage
        self._disk = node.disk
        self._limits = node.limits
        self._work = node.work
        self._lease_grace = LeaseGrace()
        self._throttle = Throttle()
        self._pauses = Pauses()
        self._system_duties = system_duties
        self._internal: tuple[Operation, ...] = ()  # queued for the next entry
        self._internal_proposal = 0  # the last one that carried internal operations
        self._limit_due_ms = 0

    @property
    def has_internal_operations(self) -> bool:
        """Whether operations proposed by the server itself, not by a client, are pending."""
        return bool(self._internal) or self._proposals.last_applied < self._internal_proposal

    @property
    def is_active(self) -> bool:
        """Whether a request, a renewal or a grace period is in progress."""
        return not self._proposals.is_idle or self._renewals.needs_entry or self._lease_grace.ms > 0

    def admit(self, pending: Pending) -> bool:
        """Return whether this node leads, and has disk space for a request. If not, refuse it."""
        if not self._replica.is_leader:
            self._replica.redirect(pending.client, pending.session, pending.number)
            return False
        if self._storage.is_disk_full:
            pending.cost = cost_on_full_disk(pending)
            if not self._storage.accepts(pending.request):
                self.refuse([pending], ErrorCode.DISK_FULL)
                return False
        return True

    def propose(self, now_ms: int, *, is_blocked: bool) -> int:
        """Propose the entries that are due, and return in how many ms another may become due."""
        proposals = self._proposals
        self._lease_grace.update(now_ms, is_blocked=is_blocked)
        is_batch_due = proposals.is_batch_due(now_ms)  # the batch delay runs even while blocked
        if is_blocked:
            return NEVER_MS
        if is_batch_due:
            return self._propose_batches(now_ms)
        if proposals.queued:
            return proposals.until_batch_ms(now_ms)
        if self._replica.is_leader and proposals.is_idle:
            if (wait_ms := self._until_empty_entry_ms()) > 0:
                return wait_ms
            self._propose([])
        return NEVER_MS

    def _propose_batches(self, now_ms: int) -> int:
        if self._throttle.is_active and not self._replica.machine.is_sealed:
            return self._propose_slowly(now_ms)
        for batch in self._proposals.take_batches(now_ms):
            self._propose(batch)
        return NEVER_MS

    def _propose(self, batch: Batch) -> None:
        replica = self._replica
        storage = self._storage
        limits = self._limits
        requests = tuple([pending.request for pending in batch])
        number = self._proposals.on_proposed(batch)
        renewed = self._renewals.for_entry(number, replica.clock.unlogged_ms, self._lease_grace.ms)
        changes_members = any(map(attrgetter("changes_members"), batch))
        duties = self._system_duties
        may_be_first = not self._proposals.last_applied
        payload = Payload(
            self._agreed_level(),
            replica.clock.take(number),
            self._compaction.revision,
            requests,
            limits.value_bytes_max,
            bool(limits.quota_bytes) and storage.exceeds_quota(batch),
            lease_grace_ms=self._lease_grace.ms,
            quotas=limits.quotas,
            renewed=renewed,
            operations=self._internal,
            peer_flags=replica.system.peer_flags() if changes_members else (),
            first_id=duties.first_id if duties and may_be_first else 0,
            full=storage.code,
            wall_ms=int(replica.timers.wall_clock() * 1000),
        )
        if self._internal:
            self._internal = ()
            self._internal_proposal = number
        fits_reserve = storage.is_disk_full and all(map(storage.accepts, requests))
        removes_member = changes_members and any(map(_removes_member, requests))
        data = encode_payload(payload)
        replica.outbox.to_raft.append(
            Propose(replica.id, number, data, fits_reserve, changes_members, removes_member)
        )

    def on_applied(
        self, index: int, entry: Entry, responses: list[Response], cost: EntryCost
    ) -> None:
        """Respond to the requests in an entry that this leader has just applied."""
        batch, is_ours = self._proposals.on_committed(index, entry.term)
        if is_ours:
            self._respond(batch, responses)
            self._count_work(batch, cost)
        else:  # another leader overwrote the entry that was proposed here
            self.refuse(batch, ErrorCode.NOT_LEADER)
        self._renewals.on_applied()
        if self._throttle.is_active:
            self._throttle.on_applied(len(entry.payload), cost.stored_bytes)

    def _respond(self, batch: Batch, responses: list[Response]) -> None:
        replies = self._replica.outbox.replies
        # A WriteResponse has all unacknowledged results, so each session needs only its last one.
        latest: dict[tuple[bytes, int], WriteResponse | Sealed] = {}
        for pending, response in zip(batch, responses, strict=False):
            client = pending.client
            session = pending.session
            number = pending.number
            if type(response) is WriteResponse or type(response) is Sealed:
                latest[client, session] = response
            elif isinstance(response, SessionOpened):  # the log omits OpenSession's request ID
                replies.append((client, response._replace(request_id=number)))
            elif isinstance(response, ErrorResponse):
                replies.append((client, response if session else response._replace(number=number)))
        for (client, _), response in latest.items():
            replies.append((client, response))

    def _count_work(self, batch: Batch, cost: EntryCost) -> None:
        for pending in batch:
            if isinstance(pending.request, SessionOpen):
                continue
            operations = pending.request.operations
            size = pending.frame_bytes
            steps = OPERATION_STEPS * len(operations) + size // WRITTEN_STEP_BYTES
            steps += cost.steps_by_request.get((pending.session, pending.number), 0)
            self._work.add(pending.client, operations, steps, len(operations), size)

    def refuse(self, batch: Batch, code: int) -> None:
        """Send each request an error."""
        for pending in batch:
            self._replica.refuse(pending.client, pending.session, pending.number, code)

    def on_refused(self, message: ProposalRefused) -> None:
        """Handle a proposal that Raft did not append."""
        self._replica.clock.on_refused(message.number)
        self._renewals.on_refused(message.number)
        if message.number == self._internal_proposal:
            self._internal_proposal = 0
        for pending in self._proposals.on_refused(message.number):
            # The disk may have filled up while the batch was on its way.
            fits = message.code == ErrorCode.DISK_FULL and self._storage.accepts(pending.request)
            self.refuse([pending], ErrorCode.OVERLOADED if fits else message.code)

    def on_deposed(self) -> None:
        """Refuse all pending requests.

        A deposed leader cannot know whether its proposals will commit. The clients retry those
        writes at the new leader, where their sessions prevent a second execution.
        """
        self._internal = ()
        self._internal_proposal = 0
        self._renewals.on_deposed()
        queued, in_flight = self._proposals.drop_all()
        self.refuse(queued, ErrorCode.NOT_LEADER)
        self.refuse(in_flight, ErrorCode.LEADERSHIP_LOST)

    def submit_internal(self, operations: Sequence[Operation]) -> None:
        """Queue the server's own operations; see `Region.propose_internal`."""
        if self._replica.is_leader and not self.has_internal_operations:
            self._internal = tuple(operations)

    def do_periodic_work(self) -> None:
        """Disarm the NOSPACE alarm if it is due, and answer overdue renewals."""
        if self._storage.is_reclaiming and self._storage.has_recovered:
            kind, member = QUOTA_ALARM
            self.submit_internal([encode(SetAlarm(kind, Signed(member), active=0))])
        self._renewals.send_responses()

    def report_progress(self, now_ms: int, readers: Iterable[Job]) -> None:
        """Send `Busy` to the clients that wait for a long command, a flush or the throttle."""
        waiting = self._proposals.clients
        if BUSY_INTERVAL_MS <= self._lease_grace.blocked_ms(now_ms) <= BUSY_MS_MAX:
            waiting = sorted({job.client for job in readers}.union(waiting))
        elif not (self._throttle.is_active and self._throttle.wait_ms(now_ms)):
            return
        self._replica.outbox.replies += [(client, Busy(0, self._replica.id)) for client in waiting]

    def is_paused(self, account: bytes, session: int, operations: Sequence[Operation]) -> bool:
        """Return whether a request must be postponed, because its account has made others wait."""
        return self._pauses.delays(account, session, operations, self._replica.timers.now_ms)

    def postpone(self, client: bytes, session: int, sequence: int) -> None:
        """Make a paused client repeat a write later. `Busy` restarts a clerk's default timeout."""
        self._replica.outbox.replies.append((client, Busy(0, self._replica.id)))
        self._replica.refuse(client, session, sequence, ErrorCode.OVERLOADED)

    def on_long_entry(self, cost: EntryCost, readers: list[bytes]) -> None:
        """Give others a turn after an entry with long commands. Call this before `on_applied`.

        `readers` are the accounts whose reads have waited for the entry.
        """
        now_ms = self._replica.timers.now_ms
        self._pauses.on_long_entry(cost, self._proposals.unanswered(), readers, now_ms)

        def must_wait(pending: Pending) -> bool:
            request = pending.request
            operations = request.operations if isinstance(request, SessionWrite) else ()
            return self.is_paused(pending.account, pending.session, operations)

        for pending in self._proposals.drop_queued(must_wait):
            self.postpone(pending.client, pending.session, pending.number)

    def limit(self, cost_per_s: int) -> None:
        """Have the leader slow this region's writers. Keep calling this while that is needed."""
        replica = self._replica
        if replica.timers.now_ms < self._limit_due_ms:
            return
        self._limit_due_ms = replica.timers.now_ms + REPEAT_MS
        message = LimitWrites(replica.id, replica.server_id, replica.role.leader_id, cost_per_s)
        if replica.is_leader:
            self.on_limit(message)
        elif replica.role.leader_id:
            replica.outbox.to_raft.append(message)

    def on_limit(self, message: LimitWrites) -> None:
        """Slow the writers as a replica has asked."""
        self._throttle.limit(message.source, message.cost_per_s, self._replica.timers.now_ms)

    def _propose_slowly(self, now_ms: int) -> int:
        wait_ms = self._throttle.wait_ms(now_ms)
        if not wait_ms:
            for batch in self._proposals.take_batches(now_ms, self._throttle.batch_cost):
                self._throttle.on_proposed(sum(pending.cost for pending in batch), now_ms)
                self._propose(batch)
        elif self._internal:
            self._propose([])
        return wait_ms or NEVER_MS

    def _until_empty_entry_ms(self) -> int:
        """Return how soon the leader must append a log entry even though no client is writing.

        Some changes take effect only when an entry is applied: renewing a lease, expiring a lease,
        key or session, upgrading the log format, and compacting the history.
        """
        machine = self._replica.machine
        if machine.is_sealed:
            return NEVER_MS
        if self._internal:
            return 0
        if not self._disk.has_space_for_deletions:
            return NEVER_MS
        if self._renewals.needs_entry or self._agreed_level() > machine.feature_level:
            return 0
        return min(self._until_compaction_ms(), self._until_clock_update_ms())

    def _until_compaction_ms(self) -> int:
        revision = self._compaction.revision
        if not self._replica.machine.retention.has_history_before(revision):
            return NEVER_MS
        if self._storage.is_reclaiming or revision == self._compaction.large_deletion:
            return 0
        if not self._proposals.last_applied:  # it has just started, and may not run for long
            return 0
        return IDLE_COMPACTION_MS - self._replica.clock.unlogged_ms

    def _until_clock_update_ms(self) -> int:
        machine = self._replica.machine
        timeout_ms = machine.next_timeout_ms(self._lease_grace.ms)
        if timeout_ms is None:
            return NEVER_MS
        if (deadline_ms := machine.deadlines.earliest_ms) is not None:
            share_ms = (deadline_ms - machine.sessions.clock_ms) // TTL_CLOCK_UPDATES
            timeout_ms = min(timeout_ms, max(TTL_CLOCK_MS_MIN, share_ms))
        return timeout_ms - self._replica.clock.unlogged_ms

    def _agreed_level(self) -> int:
        replica = self._replica
        if self._system_duties is None:  # any node may get a replica, so all must support the level
            return replica.system.machine.feature_level
        return self._system_duties.negotiation.agreed_level(replica.timers.now_ms, replica.machine)


def _removes_member(request: LogRequest) -> bool:
    operations = request.operations if isinstance(request, SessionWrite) else ()
    commands = (decode(each) for operation in operations for each in operations_in(operation))
    return any(isinstance(command, RemoveMember) for command in commands)
