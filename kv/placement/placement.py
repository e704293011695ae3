"""Runs region placement on one node, driven by the node's copy of the catalog of regions.

Every node keeps its replicas in line with the catalog and reports their status. The leader of the
system region also runs the controller, which decides on splits and moves.
"""

from zlib import crc32

from ...messages.client import CounterList, PlacementProblems
from ...messages.codec import CodecError
from ...messages.errors import ErrorCode
from ...messages.hello import node_of
from ...messages.local import ReadIndexRequest, ReadIndexResponse, Slowness
from ...messages.notices import decode_notices
from ...messages.payload import PeerFlags
from ...messages.peer import SYSTEM_REGION, RegionNotices, StoreReport, ZoneReport
from ...messages.regions import (
    SERVING,
    WAITING,
    PeerReport,
    RegionCatalog,
    StoreStatus,
    decode_status,
    encode_status,
)
from ..commands import encode
from ..commands.regions import PlaceRegion
from ..region.region import Region
from ..region.shared import NodeServices
from .controller import Controller
from .exposure import Exposure, Voters, exposure_of
from .monitor import ChangeLog, ClusterReports, store_gauges
from .notice_relay import NoticeRelay
from .peers import LocalPeers, StoreSetup
from .refusals import RefusalTimer
from .view import DOWN_REPORTS, Cluster
from .zones import ZoneRecorder

CONFIRMATION = 0
"""The ReadIndex context for checking that this node's system region replica is up to date.

Client reads use contexts from 1 up.
"""

CONFIRM_REPORTS, FRESH_REPORTS = 2, 10
"""How often a node checks that its system region replica is current, and how long a check lasts.

Both are in report intervals. FRESH_REPORTS bounds how long a node that is partitioned from the
system region can honor a revoked permission.
"""

URGENT_DIVISOR, CHANGING_DIVISOR = 50, 8
"""Divisors that shorten the interval between a store's reports.

URGENT_DIVISOR applies after an event such as a leader change, and also makes the controller run
sooner. CHANGING_DIVISOR applies while one of the store's regions is being split or moved.
"""


class Placement:
    """Manages one node's region replicas, and reports their status to the controller.

    The controller decides when to split regions and move replicas. It runs inside this class, on
    the node that leads the system region.

    Args:
        regions: The regions that run on this node, by ID.
        peers: Adds regions to `regions`, and removes them.
        setup: The storage and the settings for those regions.
        zone: The zone that this node was started with, if any.
    """

    def __init__(
        self,
        regions: dict[int, Region],
        peers: LocalPeers,
        services: NodeServices,
        setup: StoreSetup,
        zone: str,
    ) -> None:
        self._regions = regions
        self._system = regions[SYSTEM_REGION]
        self.peers = peers
        self._limits = services.limits
        self._outbox = services.outbox
        self._system_replica = services.system
        self._disk = services.disk
        self._containment = services.containment
        self._setup = setup
        self.zones = ZoneRecorder(zone, self._system, services.outbox, services.timers)
        self.refusals = RefusalTimer(regions)
        self._interval_ms = setup.settings.report_ms
        self._relay = NoticeRelay(regions, services.outbox, services.timers, self._interval_ms)
        self._controller: Controller | None = None
        self._controller_since_ms = 0
        self._changes = ChangeLog(setup.log_event)
        self._is_decision_due = False
        self._decided_ms = self._reported_ms = self._confirm_at_ms = -self._interval_ms
        self._reported_to = 0
        self._reports: list[PeerReport] = []
        self._is_changing = False  # a local replica's region is being moved or split
        self._requested_ms: int | None = None  # when the pending ReadIndex check was sent
        self._read_index: int | None = None  # the index that the pending check has returned
        self._confirmed_ms: int | None = None
        self._now_ms, self._ticked_s = 0, 0.0
        services.system.peer_flags = self._peer_flags

    @property
    def catalog(self) -> RegionCatalog:
        """The catalog in this node's replica of the system region."""
        return self._system.machine.catalog.regions

    @property
    def is_needed(self) -> bool:
        """Whether a sharded keyspace exists, or this node still has something left of one."""
        machine = self._system.machine
        return bool(machine.catalog.regions.spaces or self.peers or machine.transactions.decisions)

    def reports(self) -> list[PeerReport]:
        """Return the latest status report of each replica on this store."""
        return self._reports if self.peers else []

    def counters(self) -> CounterList:
        """Return metrics for this node's region replicas.

        The node that manages replica placement, the cluster's leader, adds cluster-wide metrics.
        """
        records = self.catalog.regions.values()
        counters: CounterList = (
            ("regions", sum(record.state in SERVING for record in records)),
            ("region_catalog_version", self.catalog.version),
            ("region_splits", self._changes.splits),
            ("region_merges", self._changes.merges),
            ("region_peers_created", self.peers.created),
            ("region_peers_deleted", self.peers.deleted),
            ("region_balance", int(self._setup.settings.balance)),
            *store_gauges(self.reports()),
        )
        reports = self._cluster_reports()
        if reports is None:
            return counters
        return (
            *counters,
            *reports.gauges(),
            ("stores_reporting", reports.stores_reporting),
            ("repairs_without_room", reports.repairs_without_room()),
        )

    def count_leaderless(self) -> int | None:
        """On the leader, count the regions that have no leader. Elsewhere, return None."""
        reports = self._cluster_reports()
        return None if reports is None else dict(reports.gauges())["regions_without_leader"]

    def problems(self) -> PlacementProblems:
        """On the leader, return the changes that wait, and what the regions depend on or lack."""
        reports = self._cluster_reports()
        if reports is None:
            return PlacementProblems()
        fatal_domains = self.exposure().fatal_domains
        return PlacementProblems(reports.waits(), fatal_domains, reports.copies_without_room())

    def exposure(self) -> Exposure:
        """On the leader, return which zones and hosts the cluster cannot lose, sharded or not."""
        if not self._system.replica.is_leader:
            return Exposure()
        system = Voters(frozenset(map(node_of, self._system.machine.membership.voters)))
        if not self.catalog.regions:
            return exposure_of(self._cluster(), system, ())
        reports = self._cluster_reports()
        return exposure_of(self._cluster(), system, reports.voters()) if reports else Exposure()

    def _cluster_reports(self) -> ClusterReports | None:
        if self._controller is None:
            return None
        reports = ClusterReports(self._controller, self._cluster(), self._now_ms)
        # A new leader would count the stores that it has not heard from yet as down.
        has_waited = self._now_ms - self._controller_since_ms >= DOWN_REPORTS * self._interval_ms
        return reports if has_waited or reports.is_complete else None

    def locate(self, region: int) -> tuple[ErrorCode, str]:
        """Return `(error code, address to try)` for a request to a region that this node lacks.

        The code is REGION_GONE if the region no longer exists. Otherwise it is REGION_NOT_FOUND,
        and the address is that of a node that holds the region, or "" if none is known.
        """
        catalog, node = self.catalog, node_of(self._system.replica.server_id)
        record = catalog.regions.get(region)
        if region <= catalog.last_region and not (record and (record.peers or not record.children)):
            return ErrorCode.REGION_GONE, ""
        nodes = [peer.node for peer in record.peers if peer.node != node] if record else []
        # The preferred leader may be down, so the hints rotate. Any replica knows the real leader.
        hint = nodes[self._now_ms % len(nodes)] if nodes else 0
        return ErrorCode.REGION_NOT_FOUND, self._system_replica.endpoints.get(hint, "")

    def on_read_index(self, message: ReadIndexResponse) -> None:
        """Handle the ReadIndex response that tells if this node's catalog of regions is current.

        The catalog is current once this node has applied that index. A failed request is retried
        later.
        """
        self._read_index = message.read_index
        if message.read_index is None:
            self._requested_ms = None
            # Without jitter, every retry could find the leader busy with another periodic request.
            delay_ms = self._interval_ms // CHANGING_DIVISOR
            jitter_ms = crc32(b"%d" % self._now_ms) % (2 * delay_ms + 1)
            self._confirm_at_ms = self._now_ms + delay_ms + jitter_ms

    def on_report(self, message: StoreReport | ZoneReport | RegionNotices | Slowness) -> None:
        """Pass a message to the controller, the zone recorder or the notice relay."""
        if isinstance(message, ZoneReport):
            self.zones.on_report(message)
            return
        if isinstance(message, Slowness):
            self._relay.commit_ms = message.commit_ms
            return
        try:
            if isinstance(message, StoreReport):
                self._on_status(message.source, decode_status(message.status))
            else:
                for target, notice in decode_notices(message.notices):
                    self._relay.receive(target, notice)
        except CodecError as error:
            self._setup.log_event(
                "bad_report", "warning", node=node_of(message.source), reason=error
            )

    def tick(self, now_s: float) -> None:
        """Stop authorizing requests if this node's copy of the users and roles may be out of date.

        Call this before handling requests. Otherwise a process that resumes after a long pause
        could accept them under permissions that were revoked meanwhile.
        """
        system, elapsed_ms = self._system_replica, int((now_s - self._ticked_s) * 1000)
        self._ticked_s = now_s
        if system.may_authorize:
            system.may_authorize = self._may_authorize(self._now_ms + elapsed_ms)

    def turn(self, now_ms: int) -> list[Region]:
        """Do the replica placement work that is due in this turn.

        This creates and deletes local replicas to match the cluster's catalog of regions, and
        reports their status. The leader of the system region, which stores that catalog, also
        decides on splits and moves.

        Returns:
            The regions that now have work. The caller must call `turn` on each.
        """
        self._now_ms = now_ms
        self._confirm(now_ms)
        self.refusals.on_turn(now_ms, may_authorize=self._system_replica.may_authorize)
        self._relay.turn()
        if ended := self._system.machine.leases.take_ended():
            for region in self._regions.values():
                if region.machine.pinned.on_ended(ended):
                    region.request_turn()
        if self._confirmed_ms is None:
            # The replicas already serve, so operators must see them even without a system quorum.
            if self.peers.is_report_due or now_ms - self._reported_ms >= self._interval_ms:
                self._reported_ms, self.peers.is_report_due = now_ms, False
                with self._containment.around("placement"):
                    self._reports = self.peers.reports(self.catalog)
            return []
        changed = self.peers.turn(self.catalog, now_ms)
        if not self._system.replica.is_caught_up_leader:
            self._controller = None
        elif self._controller is None:
            self._controller, self._reported_to = Controller(self._setup.settings), 0
            self._controller_since_ms = now_ms
        is_urgent = (
            self.peers.is_report_due or self._reported_to != self._system.replica.role.leader_id
        )
        divisor = URGENT_DIVISOR if is_urgent else CHANGING_DIVISOR if self._is_changing else 1
        if now_ms - self._reported_ms >= self._interval_ms // divisor:
            self._reported_ms, self._reported_to = now_ms, self._system.replica.role.leader_id
            with self._containment.around("placement"):
                self._report()
        divisor = URGENT_DIVISOR if self._is_decision_due else 1
        if self._controller and now_ms - self._decided_ms >= self._interval_ms // divisor:
            with self._containment.around("placement"):
                self._decide(self._controller)
        # Measuring a region for the report may have found it damaged, and stopped it.
        return [region for region in changed if region.id in self._regions]

    def _confirm(self, now_ms: int) -> None:
        """Periodically confirm with ReadIndex that the local copy of users and roles is current.

        They are stored in the system region. Without a recent confirmation, this node stops
        authorizing users' requests to other regions.
        """
        system = self._system
        if self._read_index is not None and self._read_index <= system.machine.applied_index:
            self._confirmed_ms = self._requested_ms
            self._requested_ms = self._read_index = None
        if self._requested_ms is None and now_ms >= self._confirm_at_ms:
            self._requested_ms = now_ms
            self._confirm_at_ms = now_ms + CONFIRM_REPORTS * self._interval_ms
            request = ReadIndexRequest(SYSTEM_REGION, CONFIRMATION, lease=False)
            self._outbox.to_raft.append(request)
        self._system_replica.may_authorize = self._may_authorize(now_ms)

    def _may_authorize(self, now_ms: int) -> bool:
        if self._confirmed_ms is None:
            return False
        is_fresh = now_ms - self._confirmed_ms < FRESH_REPORTS * self._interval_ms
        return is_fresh or not self._system.machine.auth.is_enabled

    def _report(self) -> None:
        catalog, system = self.catalog, self._system
        stuck = self._relay.stuck
        self._reports = [
            each._replace(flags=each.flags | WAITING) if each.region in stuck else each
            for each in self.peers.reports(catalog)
        ]
        self.peers.is_report_due = False
        records = filter(None, (catalog.regions.get(report.region) for report in self._reports))
        self._is_changing = any(record.is_changing for record in records)
        if self.zones.is_pending():
            # The controller would give this store replicas without knowing where it is.
            self.peers.is_report_due = True
            return
        free_bytes = self.peers.free_bytes() if self._disk.has_space else 0
        status = StoreStatus(free_bytes, tuple(self._reports))
        if system.replica.is_leader:
            self._on_status(system.replica.server_id, status)
        elif leader := system.replica.role.leader_id:
            report = StoreReport(
                SYSTEM_REGION, system.replica.server_id, leader, encode_status(status)
            )
            self._outbox.to_raft.append(report)

    def _on_status(self, store: int, status: StoreStatus) -> None:
        if self._controller is not None:
            with self._containment.around("placement"):
                self._is_decision_due |= self._controller.on_report(store, status, self._now_ms)

    def _decide(self, controller: Controller) -> None:
        if self._system.writes.has_internal_operations:
            return
        self._decided_ms, self._is_decision_due = self._now_ms, False
        cluster = self._cluster()
        commands = controller.decide(cluster, self._now_ms)
        self._changes.on_decision(commands, ClusterReports(controller, cluster, self._now_ms))
        stores = tuple(sorted(cluster.servers))
        commands = [
            each._replace(stores=stores) if type(each) is PlaceRegion else each for each in commands
        ]
        self._system.propose_internal([encode(command) for command in commands])

    def _peer_flags(self) -> PeerFlags:
        # A new leader has no reports yet, so it considers every replica unhealthy for a moment.
        controller = self._controller or Controller(self._setup.settings)
        return ClusterReports(controller, self._cluster(), self._now_ms).peer_flags()

    def _cluster(self) -> Cluster:
        system, endpoints = self._system, self._system_replica.endpoints
        members, backups = system.machine.catalog.members, system.machine.catalog.backups
        now_ms = system.replica.now_ms
        return Cluster(
            self.catalog,
            system.machine.membership.servers(),
            {node for node, member in members.items() if member is None},
            {node: endpoint.rpartition(":")[0] for node, endpoint in endpoints.items()},
            self._limits.history_ms,
            self._limits.quotas.bytes_per_space,
            system.machine.catalog.reserved_servers(now_ms),
            is_restoring=backups.restore_revision > 0 and not backups.is_restore_finished,
            zones=system.machine.catalog.zones,
            sealed_bytes_max=self._limits.history_bytes,
        )
