"""The core of the KVServer actor: decodes client requests and routes them to their regions.

In each turn, the actor passes in every message that has arrived and then calls `turn`, which
returns everything to send. Without messages, it waits until `timers.due_ms`.
"""

from collections.abc import Callable, Iterable
from typing import Any

from ...messages.client import (
    BootstrapRequest,
    CheckWatches,
    ClientReply,
    ClientRequest,
    CloseWatch,
    ContinueWatch,
    DefragmentRequest,
    ErrorResponse,
    Forward,
    Hello,
    Introduction,
    Login,
    OpenSession,
    OpenWatch,
    RaftView,
    ReadRequest,
    Sealed,
    StatusRequest,
    WatchEvents,
    WriteRequest,
    WriteResponse,
)
from ...messages.client_codec import decode_request
from ...messages.codec import CodecError
from ...messages.errors import ErrorCode
from ...messages.local import (
    Committed,
    CopyProgress,
    Defragmented,
    DiskSpace,
    FlushFailed,
    FlushReason,
    FromStateWriter,
    InstallState,
    LogStatus,
    PeerStopped,
    Proposed,
    ReadChunk,
    ReadIndexResponse,
    ReopenState,
    RoleChanged,
    Slowness,
    SnapshotEnded,
    StageChunk,
    StateCopied,
    StateCreated,
    StateDamaged,
    StateDeleted,
    StateFlushed,
    StateFull,
    StateInstalled,
    StateSwitched,
    ToServer,
    TransferLeadership,
)
from ...messages.peer import (
    SYSTEM_REGION,
    RegionNotices,
    Snapshot,
    StateChunk,
    StateRequest,
    StoreRemoved,
    StoreReport,
    ZoneReport,
)
from ..audit.auditor import Auditor
from ..containment import Containment
from ..placement.peers import LocalPeers, StoreSetup
from ..placement.placement import CONFIRMATION, Placement
from ..region.disk_queue import DiskQueue
from ..region.proposals import Pending
from ..region.region import Region
from ..region.replica import RegionSetup, Replica
from ..region.scan_pace import ScanPace
from ..region.shared import (
    JOBS_BYTES_MAX,
    WATCHES_BYTES_MAX,
    Budgets,
    DiskStatus,
    LargeReply,
    Limits,
    NodeServices,
    Outbox,
    Outgoing,
    ResponseBudget,
    SystemReplica,
)
from ..shares import Shares
from ..timers import Timers
from ..work_sampler import WorkSampler
from .admin import AdminRequest, AdminService, NodeInfo
from .admission import Admission
from .defragment import DefragmentService
from .flush import FlushLimits, FlushPolicy
from .logins import Logins
from .metrics import ProcessProbe, ServerMetrics

# The requests to a region that need no permission.
_PublicRequest = Hello | StatusRequest | ContinueWatch | CloseWatch | CheckWatches
_RegionRequest = WriteRequest | ReadRequest | OpenSession | OpenWatch | _PublicRequest
_NodeRequest = Introduction | Login | Forward | DefragmentRequest | BootstrapRequest | AdminRequest


class Server:
    """The key-value server of one node: it handles client requests and applies committed entries.

    Args:
        info: The node's identity.
        limits: The limits on client requests and history.
        flush_limits: When to flush the memtables.
        regions: The regions to run. They must include the system region.
        now_s: The current time on the clock that is passed to `tick`.
        probe: Reports process metrics, such as memory and disk usage.
        store: The storage for the regions of sharded spaces.
        wall_clock: Returns the Unix time, for audit records and for clients that ask for it.

    Attributes:
        timers: All periodic and delayed work. The actor may add its own.
        audit: The audit records, which the actor takes after each turn.
        work: Samples which clients cause the work.
        needs_turn: Whether the last turn left work that did not fit in it.
        queued_writes: The number of write requests that the last turn left waiting for a batch.
    """

    def __init__(
        self,
        info: NodeInfo,
        limits: Limits,
        flush_limits: FlushLimits,
        regions: Iterable[RegionSetup],
        now_s: float,
        probe: ProcessProbe | None = None,
        store: StoreSetup | None = None,
        wall_clock: Callable[[], float] = float,
    ) -> None:
        self.regions: dict[int, Region] = {}
        self.limits = limits
        self.metrics = ServerMetrics()
        self.disk = DiskStatus()
        self.bad_frames = self.queued_writes = 0
        self.timers = Timers(wall_clock)
        store = store or StoreSetup()
        self.containment = Containment(store.report_bug, store.damage_errors)
        self.audit = Auditor(self.timers, wall_clock, self.containment)
        self._outbox = Outbox()
        self._system_replica = SystemReplica(info.endpoints)
        self._logins = Logins(self.regions, self._system_replica, info.operator_digest, self.audit)
        self._admission = Admission(self._system_replica, self._logins, limits, self.audit)
        self.budgets = Budgets(
            writes=Shares(limits.pending_bytes_max),
            jobs=Shares(JOBS_BYTES_MAX),
            watches=Shares(WATCHES_BYTES_MAX),
            responses=ResponseBudget(self._outbox, self._logins.account_of),
        )
        self.work = WorkSampler(
            self._logins.user_of, lambda: self.metrics.busy_ns, self.containment
        )
        self.needs_turn = False
        self._pending: dict[int, None] = {}  # the regions that get a turn, as an ordered set
        self._catalog: object = None  # as of the last turn
        self._is_sharded = False
        self._flush_policy = FlushPolicy(
            self.regions, self.disk, self.budgets.writes, limits, flush_limits, now_s
        )
        self._damage_errors = store.damage_errors
        self._page_cache = store.page_cache
        self._was_cold = False  # at the last tick
        self.disk_queue = DiskQueue(store.page_cache, self.timers, self.containment)
        services = NodeServices(
            limits=limits,
            outbox=self._outbox,
            timers=self.timers,
            system=self._system_replica,
            clients=self._logins,
            budgets=self.budgets,
            disk=self.disk,
            disk_queue=self.disk_queue,
            flush_policy=self._flush_policy,
            audit=self.audit,
            containment=self.containment,
            work=self.work,
            read_latency=self.metrics.reads,
            scan_pace=ScanPace(self.timers, limits.slice_steps),
            wake=self._pending.setdefault,
            on_apply_failed=store.on_apply_failed,
        )
        system, *others = sorted(regions, key=lambda setup: setup.id)
        self.system = self.regions[SYSTEM_REGION] = Region(system, services)
        sharded = services._replace(limits=limits._replace(quota_bytes=0))
        self._peers = LocalPeers(self.regions, sharded, store, self._on_region_stopped)
        self.placement = Placement(self.regions, self._peers, services, store, info.zone)
        for setup in others:
            self._peers.run(setup)
        self._flush_policy.on_system_loaded(self.system)
        probe = probe or ProcessProbe()
        self._admin = AdminService(
            info, services, self._logins, self.regions, self.metrics, probe, self.placement
        )
        self._defragment = DefragmentService(
            self.regions, self._outbox, self.timers, self._flush_policy
        )

    @property
    def can_stop(self) -> bool:
        """Whether a graceful shutdown can finish: the node leads no region and is not flushing."""
        replicas = [region.replica for region in self.regions.values()]
        return not any(replica.is_leader or replica.state.is_flushing for replica in replicas)

    @property
    def admitted_requests(self) -> int:
        """The number of reads, watches and writes that have passed the checks or were postponed."""
        return self._admission.valid_requests

    def needs_snapshot(self, region_id: int, snapshot: Snapshot) -> bool:
        """Return whether this node is behind a snapshot that it needs to do its part in a quorum.

        It may have caught up from another leader's log instead. A region that is only moving here
        does not count, because the old replica serves until the new one votes.
        """
        region = self.regions.get(region_id)
        if region is None or region.machine.applied_index >= snapshot.last_included_index:
            return False
        voters = (*snapshot.membership.voters, *snapshot.membership.outgoing)
        return region is self.system or region.replica.server_id in voters

    def on_frame(self, client: bytes, frame: bytes) -> bool:
        """Handle a frame from a client. Refuse it and return False if it is malformed."""
        request = region = write = None
        try:
            request = decode_request(frame)
            if isinstance(request, _RegionRequest):
                if region := self.regions.get(request.region):
                    write = self._on_region_request(region, client, request, len(frame))
                else:
                    self._refuse_unknown_region(client, request)
            else:
                self._on_node_request(client, request)
        except CodecError:
            self.bad_frames += 1
            self.system.replica.refuse(client, 0, 0, ErrorCode.BAD_REQUEST)
            return False
        except Exception as error:  # noqa: BLE001
            self.containment.contain("request", error)
            session, number = _numbers_of(request) if request else (0, 0)
            self.system.replica.refuse(client, session, number, ErrorCode.INTERNAL)
        # This is outside the boundary, because INTERNAL promises that a write was not queued.
        if region and write:
            region.submit(write)
        return True

    def _on_region_request(
        self, region: Region, client: bytes, request: _RegionRequest, size: int
    ) -> Pending | None:
        """Handle a request. If it has to go through the log, only check it and return it."""
        region.batch_delay.on_request(client)
        self._pending[region.id] = None
        if self.system.replica.is_catching_up and not self._may_serve_early(client, request):
            _turn_away(region.replica, client, request)
            return None
        write = None
        if isinstance(request, WriteRequest):
            try:
                write = self._admission.admit_write(region, client, request, size)
            except self._damage_errors as error:  # a full region looks up the keys of a large write
                self._on_damage(region, error)
            is_admitted = write is not None
        elif isinstance(request, (ReadRequest, OpenWatch)):
            is_admitted = self._admission.admit_read(region, client, request, size)
        elif isinstance(request, OpenSession):
            return self._admission.admit_open(region, client, request, size, self.timers.now_ms)
        else:
            watches = region.watches
            if isinstance(request, ContinueWatch):
                watches.run(watches.resume, client, request)
            elif isinstance(request, CloseWatch):
                watches.run(watches.close, client, request.request_id)
            elif isinstance(request, CheckWatches):
                watches.run(watches.check, client, request)
            else:
                self._admin.on_request(client, request)
            return None
        may_split = region.replica.is_sharded
        if may_split and is_admitted and request.operations:
            self._peers.meters[region.id].sample(request.operations)
        return write

    def _may_serve_early(self, client: bytes, request: _RegionRequest) -> bool:
        return isinstance(request, _PublicRequest) or self._logins.can_judge(client)

    def on_raft(self, message: ToServer) -> None:
        """Handle a message from the Raft actor."""
        is_read_index = type(message) is ReadIndexResponse and message.context != CONFIRMATION
        if is_read_index or isinstance(message, (Proposed, Committed)):
            self._deliver(message)
        elif isinstance(message, ReadIndexResponse):
            self.placement.on_read_index(message)
        elif isinstance(
            message, (ReadChunk, SnapshotEnded, StageChunk, InstallState, StateRequest)
        ):
            # Relaying these keeps them in order with the flushes that this actor starts.
            if message[0] in self.regions:
                self._outbox.to_state_writer.append(message)
        elif isinstance(message, DiskSpace):
            self._on_disk_space(message)
        elif isinstance(message, (LogStatus, RaftView)):
            self._admin.on_raft(message)
        elif isinstance(message, (StoreReport, ZoneReport, RegionNotices, Slowness)):
            self.placement.on_report(message)
        elif isinstance(message, (PeerStopped, StoreRemoved)):
            self._peers.on_message(message)
        elif not isinstance(message, StateChunk):  # a chunk can arrive late, after a repair
            self._peers.is_report_due |= isinstance(message, RoleChanged)
            self._deliver(message)

    def _deliver(self, message: Any) -> None:  # noqa: ANN401 - any message for a `Region`
        region = self.regions.get(message[0])  # every message starts with its region
        if region is not None:
            self._pending[region.id] = None
            try:
                region.on_raft(message)
            except self._damage_errors as error:
                self._on_damage(region, error)

    def turn(self, now_ms: int) -> Outgoing:
        """Run the timers that are due and the regions that have work, and return what to send."""
        self.timers.advance(now_ms)
        if (catalog := self._system_replica.machine.catalog) is not self._catalog:
            self._catalog, self._is_sharded = catalog, self.placement.is_needed
            self._admin.announce_members()
            self.placement.zones.update()
        for changed in self.placement.turn(now_ms) if self._is_sharded else ():
            self._pending[changed.id] = None
        self._flush_policy.is_measured = False
        queued = 0
        for region_id in list(self._pending):
            del self._pending[region_id]
            if region := self.regions.get(region_id):  # its timers outlive a stopped region
                try:
                    if region_id != SYSTEM_REGION:  # the policy always follows that one
                        self._flush_policy.on_turn(region)
                    if region.turn(now_ms):
                        self._pending[region_id] = None
                except self._damage_errors as error:
                    self._on_damage(region, error)
                queued += region.proposals.queued
        self.queued_writes = queued
        self.needs_turn = bool(self._pending)
        return self._outbox.take()

    def _on_node_request(self, client: bytes, request: _NodeRequest) -> None:
        if isinstance(request, Introduction):
            self.work.on_introduction(client, request)
        elif isinstance(request, Login):
            self._logins.log_in(client, request, self.timers.now_ms)
        elif isinstance(request, Forward):
            self._logins.on_forward(client, request)
        elif isinstance(request, DefragmentRequest):
            if self._logins.require_admin(client, request.request_id, "defragment"):
                self._defragment.on_request(client, request)
        elif isinstance(request, BootstrapRequest):  # the cluster exists
            self.system.replica.refuse(client, 0, request.request_id, ErrorCode.BAD_REQUEST)
        else:
            self._admin.on_request(client, request)

    def _refuse_unknown_region(self, client: bytes, request: _RegionRequest) -> None:
        if not isinstance(request, CloseWatch):
            response = ErrorResponse(*_numbers_of(request), *self.placement.locate(request.region))
            self._outbox.refuse(client, response)

    def on_unencodable(
        self, client: bytes, reply: ClientReply | LargeReply, error: Exception
    ) -> None:
        """Fail the requests whose response the actor could not encode.

        Raises `error` for the result of a write, which is part of the replicated state.
        """
        if isinstance(reply, LargeReply):
            self.budgets.responses.release(client, reply.reserved_bytes)
            reply = reply.reply
        if isinstance(reply, WriteResponse | Sealed | ErrorResponse):
            raise error
        self.containment.contain("response", error)
        request_ids = [reply.request_id]
        if isinstance(reply, WatchEvents):
            request_ids = [watch for update in reply.updates for watch in update.watches]
        for request_id in request_ids:
            self.system.replica.refuse(client, 0, request_id, ErrorCode.INTERNAL)
        self.needs_turn = True

    def set_key(self, operator_digest: bytes, generation: int, fingerprint: str) -> None:
        """Accept only this cluster key's operator login, and report the key in the status."""
        self._logins.set_operator(operator_digest)
        self._admin.set_key(generation, fingerprint)

    def on_disconnected(self) -> None:
        """Forget all logins after the listener was reset, because connection IDs may be reused."""
        self._logins.log_out_all()
        self.audit.on_disconnected()
        self.work.on_disconnected()

    def _on_disk_space(self, message: DiskSpace) -> None:
        self.disk.on_log_status(message)
        for region in self.regions.values():
            region.storage.update()
        self.system.request_turn()

    def on_state_writer(self, message: FromStateWriter) -> None:
        """Handle a response from the thread that writes the state to disk.

        The result of a flush is handled here. The result of a snapshot operation goes to Raft.
        """
        if isinstance(message, (StateCreated, StateDeleted)):
            self._peers.on_message(message)
        elif isinstance(message, CopyProgress):
            self._peers.on_copy_progress(message)
        elif isinstance(message, StateDamaged):
            self._peers.quarantine(*message)
        elif isinstance(message, (StateCopied, ReopenState)):
            self._switch_file(message)
        elif isinstance(message, Defragmented):
            self._defragment.on_defragmented(message)
        elif region := self.regions.get(message[0]):  # every message starts with its region
            self._pending[region.id] = None
            try:
                self._on_state_result(region, message)
            except self._damage_errors as error:
                self._on_damage(region, error)

    def _switch_file(self, message: StateCopied | ReopenState) -> None:
        if region := self.regions.get(message.region):
            try:
                if isinstance(message, StateCopied):
                    region.state.switch_to_copy()
                else:
                    region.state.reopen()
            except self._damage_errors as error:
                self._on_damage(region, error)
        self._outbox.to_state_writer.append(StateSwitched(message.region))

    def _on_state_result(self, region: Region, message: Any) -> None:  # noqa: ANN401
        if isinstance(message, FlushFailed):
            self._flush_policy.on_result(region, has_failed=True)
            region.flushes.on_failed()
        elif isinstance(message, StateFlushed):
            self._flush_policy.on_result(region, has_failed=False)
            region.flushes.on_flushed()
        else:
            if isinstance(message, StateInstalled):
                self._flush_policy.on_result(region, has_failed=False)
                region.on_installed()
            self._outbox.to_raft.append(message)

    def tick(self, now_s: float) -> None:
        """Check the free disk space and start the flushes that are due."""
        self._flush_policy.tick(now_s, is_cold=self.disk_queue.cache_if_cold is not None)
        if self.disk.full_states:
            self._outbox.to_raft.append(StateFull())
        self.placement.tick(now_s)
        self._is_sharded = self.placement.is_needed
        if self._page_cache and (self._page_cache.is_cold or self._was_cold):
            self._was_cold = self._page_cache.is_cold
            self.disk_queue.update()
            for region in list(self.regions.values()):
                try:
                    self._page_cache.attach(region.state)
                except self._damage_errors as error:
                    self._on_damage(region, error)

    def begin_shutdown(self) -> None:
        """Start a graceful shutdown: transfer the leadership of each region, and flush its state.

        The caller should then poll `can_stop`.
        """
        for region in self.regions.values():
            self._outbox.to_raft.append(TransferLeadership(region.id, 0, "the node is stopping"))
            region.request_flush(FlushReason.SHUTDOWN)

    def _on_damage(self, region: Region, error: Exception) -> None:
        if region.id == SYSTEM_REGION:  # the node cannot run without it
            raise error
        self._peers.quarantine(region.id, str(error))

    def _on_region_stopped(self, region: int) -> None:
        self._flush_policy.forget(region)
        self._admin.on_region_stopped(region)
        self.metrics.discard_batch(region)


def _turn_away(replica: Replica, client: bytes, request: _RegionRequest) -> None:
    if isinstance(request, OpenWatch):
        # A delayed redirect could arrive after the client has reopened the watch here.
        replica.refuse(client, 0, request.request_id, ErrorCode.NOT_LEADER)
    else:
        replica.turn_away(client, *_numbers_of(request))


def _numbers_of(request: ClientRequest) -> tuple[int, int]:
    """Return the session and the number by which an `ErrorResponse` refers to a request."""
    if isinstance(request, WriteRequest):
        return request.session, request.first_sequence
    return 0, request.request_id
