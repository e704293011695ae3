"""Answers requests about the node itself: handshakes, status, members and metrics."""

from collections import deque
from collections.abc import Collection, Iterator, Mapping
from contextlib import contextmanager
from typing import Any, NamedTuple

from ...messages.access import USERS
from ...messages.client import (
    VERSION,
    ClientList,
    ClientReply,
    ClientsRequest,
    CounterList,
    Counters,
    CountersRequest,
    HealthRequest,
    HealthResponse,
    Hello,
    ListedMember,
    MemberList,
    MembersRequest,
    PeerList,
    PeersRequest,
    RaftView,
    RaftViewRequest,
    Samples,
    SamplesRequest,
    Status,
    StatusRequest,
    Welcome,
    WorkloadRequest,
)
from ...messages.errors import ErrorCode
from ...messages.hello import node_of
from ...messages.local import DesiredMembers, LogStatus, LogStatusRequest
from ...messages.meta import ENDPOINT, MemberAddress
from ...messages.peer import SYSTEM_REGION
from ...messages.regions import encode_row
from ...messages.remedies import ALARMS
from ..placement.placement import Placement
from ..region.region import Region
from ..region.shared import NodeServices
from ..region.watches import RANGES_MAX
from ..shares import is_within_share
from .logins import Logins
from .metrics import SAMPLE_MS, SAMPLES_MAX, OperationTotals, ProcessProbe, ServerMetrics

JOINING = "the node is catching up with the cluster and does not vote yet"
JOINING_NO_LEADER = "the node does not vote yet, and has found no leader to catch up from"
JOINING_DISK_FULL = "the node cannot catch up with the cluster, because its disk is full"
REMOVED = (
    "the node was removed from the cluster; stop it, and keep its data until `kvorum status` shows"
    " that the others have a leader"
)

SLOWNESS = {
    "slow_disk_ms": "slow disk (a write takes {:,} ms)",
    "slow_cpu_ms": "starved of CPU (it pauses for {:,} ms)",
    "slow_network_ms": "slow network (a round trip takes {:,} ms)",
}

INITIAL_MEMBER = MemberAddress("", "", "")
"""A placeholder address for an initial member whose real address is only in config.yaml."""

QUEUED_MAX = 128
"""How many listings, and how many requests for a Raft view, all accounts together may queue."""

STATUS_QUEUED_MAX = 1_024
"""How many status requests all accounts together may queue."""

LISTINGS_PER_TURN, RAFT_VIEW_INTERVAL_MS = 4, 10
"""Rate limits for listing requests (per turn) and for `RaftViewRequest`.

Both kinds of request need no login and take up to 2 ms each.
"""

ReportRequest = StatusRequest | CountersRequest | HealthRequest
ListingRequest = MembersRequest | SamplesRequest | ClientsRequest | WorkloadRequest | PeersRequest
AdminRequest = Hello | ReportRequest | RaftViewRequest | ListingRequest


class Move(NamedTuple):
    """A member's new addresses, which the config provides because no leader could record them."""

    previous_client: str
    client: str
    peer: str


class NodeInfo(NamedTuple):
    """A node's name and IDs, the cluster that it belongs to, and the other nodes' addresses."""

    cluster: str
    node: int
    name: str
    pid: int
    endpoints: Mapping[int, str]  # the configured client address of each node
    cluster_id: str = ""
    server_id: int = 0  # its Raft ID in the system region; a new incarnation has a new one
    operator_digest: bytes = b""  # of the operator's secret, which derives from cluster.key
    names: Mapping[int, str] = {}  # the configured name of each node
    key_generation: int = 0
    key_fingerprint: str = ""
    lineage: int = 0  # see `Welcome`
    zone: str = ""  # the zone that the node was started with, if any
    moves: Mapping[int, Move] = {}  # by node ID


class AdminService:
    """Serves administrative requests, and passes membership changes on to Raft.

    Args:
        info: The node's identity.
        node: What it reports on, and responds through.
        regions: The node's regions.
        metrics: The KVServer's timing counters.
        probe: Reports process metrics, such as memory and disk usage.
        placement: Reports on the node's replicas in sharded spaces.
    """

    def __init__(
        self,
        info: NodeInfo,
        node: NodeServices,
        logins: Logins,
        regions: Mapping[int, Region],
        metrics: ServerMetrics,
        probe: ProcessProbe,
        placement: Placement,
    ) -> None:
        self._info = info
        self._limits = node.limits
        self._outbox = node.outbox
        self._timers = node.timers
        self._logins = logins
        self._containment = node.containment
        self._disk = node.disk
        self._endpoints = node.system.endpoints  # which this object keeps up to date
        self._regions = regions
        self._system = regions[SYSTEM_REGION].replica
        self._metrics = metrics
        self._probe = probe
        self._write_budget = node.budgets.writes
        self._audit = node.audit
        self._work = node.work
        self._placement = placement
        self._totals = OperationTotals()
        self._samples: deque[tuple[int, ...]] = deque(maxlen=SAMPLES_MAX)
        self._status_requests: dict[int, list[tuple[bytes, ReportRequest]]] = {}
        self._listings: deque[tuple[bytes, ListingRequest]] = deque()
        self._raft_views: deque[tuple[bytes, RaftViewRequest]] = deque()
        self._raft_view_client = b""  # whose request Raft is working on
        self._raft_view_at_ms = -RAFT_VIEW_INTERVAL_MS
        self._timers.call_within(0, self._on_sample_due)

    def set_key(self, generation: int, fingerprint: str) -> None:
        """Set the cluster key that status responses report."""
        self._info = self._info._replace(key_generation=generation, key_fingerprint=fingerprint)

    def on_request(self, client: bytes, request: AdminRequest) -> None:
        """Answer an administrative request, or queue it to be answered later.

        The caller must have checked that this node holds the request's region.
        """
        if isinstance(request, Hello):
            self._welcome(client, request)
        elif isinstance(request, ReportRequest):
            region = request.region if isinstance(request, StatusRequest) else SYSTEM_REGION
            if region not in self._status_requests:
                refusing = self._placement.refusals.stalled_regions(self._timers.now_ms)
                self._outbox.to_raft.append(LogStatusRequest(region, refusing))
            queue = self._status_requests.setdefault(region, [])
            if self._has_room(queue, client, STATUS_QUEUED_MAX):
                queue.append((client, request))
            else:
                self._system.refuse(client, 0, request.request_id, ErrorCode.OVERLOADED)
        elif isinstance(request, RaftViewRequest) and self._has_room(
            self._raft_views, client, QUEUED_MAX
        ):
            self._raft_views.append((client, request))
            self._schedule_raft_view()
        elif isinstance(request, ListingRequest) and self._has_room(
            self._listings, client, QUEUED_MAX
        ):
            self._listings.append((client, request))
            self._timers.call_within(0, self._serve_listings)
        else:
            self._system.refuse(client, 0, request.request_id, ErrorCode.OVERLOADED)

    def _has_room(self, queue: Collection[tuple[bytes, Any]], client: bytes, places: int) -> bool:
        if len(queue) < places // 2:
            return True
        account_of = self._logins.account_of
        held = [account_of(other) for other, _ in queue].count(account_of(client))
        return is_within_share(held, len(queue), 1, places)

    def on_raft(self, message: LogStatus | RaftView) -> None:
        """Answer the client requests that were waiting for this report from the Raft thread."""
        if isinstance(message, RaftView):
            self._reply(self._raft_view_client, message)
            self._raft_view_client = b""
            self._schedule_raft_view()
            return
        counters: CounterList = ()
        problems = None
        for client, request in self._status_requests.pop(message.region, ()):
            with self._answering(client, request):
                if isinstance(request, StatusRequest):
                    self._reply(client, self._status(request.request_id, message))
                    continue
                counters = counters or (*self._counters(message), *message.counters)
                if isinstance(request, CountersRequest):
                    self._reply(client, Counters(request.request_id, counters))
                else:
                    problems = problems or self._placement.problems()
                    self._reply(client, HealthResponse(request.request_id, counters, problems))

    @contextmanager
    def _answering(self, client: bytes, request: AdminRequest) -> Iterator[None]:
        try:
            yield
        except Exception as error:  # noqa: BLE001
            self._containment.contain("status", error)
            self._system.refuse(client, 0, request.request_id, ErrorCode.INTERNAL)

    def on_region_stopped(self, region: int) -> None:
        """Refuse the status requests for a region that has been removed from the node."""
        self._totals.forget(region)
        for client, request in self._status_requests.pop(region, ()):
            self._system.refuse(client, 0, request.request_id, ErrorCode.REGION_NOT_FOUND)

    def announce_members(self) -> None:
        """Pass the desired membership in the catalog on to Raft."""
        members = self._desired_members()
        regions = self._system.machine.catalog.regions
        if not members:
            return
        active = {node: member for node, member in members.items() if member}
        peers = tuple((node, _valid_endpoint(member.peer)) for node, member in active.items())
        removed = tuple(members.keys() - active.keys() - regions.nodes())  # drain a store first
        learners = tuple(node for node, member in active.items() if not member.votes)
        self._outbox.to_raft.append(DesiredMembers(SYSTEM_REGION, peers, removed, learners))
        for node, member in active.items():
            if _valid_endpoint(member.client):
                self._endpoints[node] = member.client

    def _desired_members(self) -> dict[int, MemberAddress | None]:
        """Return the catalog's members, at the addresses to which the config has moved them.

        A move applies only to the address that it names, so an outdated config cannot undo a later
        change of that address.
        """
        members = dict(self._system.machine.catalog.members)
        for node, move in self._info.moves.items():
            member = members.get(node)
            if member and member.client == move.previous_client:
                members[node] = member._replace(client=move.client, peer=move.peer)
        return members

    def _serve_listings(self) -> None:
        for _ in range(min(LISTINGS_PER_TURN, len(self._listings))):
            client, request = self._listings.popleft()
            with self._answering(client, request):
                self._serve_listing(client, request, self._timers.now_ms)
        if self._listings:
            self._timers.call_within(1, self._serve_listings)

    def _schedule_raft_view(self) -> None:
        if self._raft_views and not self._raft_view_client:
            delay_ms = self._raft_view_at_ms + RAFT_VIEW_INTERVAL_MS - self._timers.now_ms
            self._timers.call_within(delay_ms, self._request_raft_view)

    def _request_raft_view(self) -> None:
        self._raft_view_client, request = self._raft_views.popleft()
        self._raft_view_at_ms = self._timers.now_ms
        self._outbox.to_raft.append(request)

    def _reply(self, client: bytes, reply: ClientReply) -> None:
        self._outbox.replies.append((client, reply))

    def _welcome(self, client: bytes, request: Hello) -> None:
        region = self._regions[request.region].replica
        if request.version != VERSION:
            region.refuse(client, 0, request.request_id, ErrorCode.BAD_VERSION)
            return
        system = self._system.machine
        membership = self._system.machine.membership
        nodes = {
            *system.catalog.members,
            *map(node_of, (*membership.servers(), *membership.removed)),
        }
        welcome = Welcome(
            request_id=request.request_id,
            version=VERSION,
            cluster=self._info.cluster,
            node=self._info.node,
            leader=region.leader_endpoint,
            key_bytes_max=self._limits.key_bytes_max,
            value_bytes_max=self._limits.value_bytes_max,
            open_before_ms=region.machine.sessions.open_before_ms,
            lineage=self._info.lineage,
            nodes=len(nodes),
            is_only_voter=int(membership.voters == (self._info.server_id,)),
        )
        self._reply(client, welcome)

    def _status(self, request_id: int, log: LogStatus) -> Status:
        region = self._regions[log.region].replica
        info = self._info
        membership = region.machine.membership
        voters = [("voter", node_of(server)) for server in sorted(membership.voters)]
        learner_ids = sorted({*membership.learners, *membership.learners_next})
        learners = [("learner", node_of(server)) for server in learner_ids]
        catalog = self._system.machine.catalog
        spaces = (each for each in region.machine.catalog.spaces.values() if each.name != USERS)
        keyspaces = [region.machine.keyspaces[space.database] for space in spaces]
        return Status(
            request_id=request_id,
            cluster=info.cluster,
            node=info.node,
            name=info.name,
            role=region.role.role,
            leader=node_of(region.role.leader_id),
            term=region.role.term,
            commit_index=log.commit_index,
            applied_index=region.machine.applied_index,
            last_index=log.last_index,
            truncated_index=log.truncated_index,
            writes=region.machine.executed.operations,
            pid=info.pid,
            cluster_id=info.cluster_id,
            reason=self._why_not_participating(),
            members=(*voters, *learners, *self._changing_members()),
            regions=len(catalog.regions.regions),
            size=sum(keyspace.live_bytes for keyspace in keyspaces),
            keys=sum(keyspace.live_keys for keyspace in keyspaces),
            importing=catalog.backups.closed_by,
            key_generation=info.key_generation,
            key_fingerprint=info.key_fingerprint,
            slowness="; ".join(
                SLOWNESS[name].format(ms) for name, ms in log.counters if name in SLOWNESS and ms
            ),
        )

    def _changing_members(self) -> list[tuple[str, int]]:
        """Return a `(kind, node ID)` pair for each node that is draining or about to stop."""
        system = self._system
        catalog = system.machine.catalog
        removed = {node for node, member in catalog.members.items() if member is None}
        draining = sorted(removed & catalog.regions.nodes()) if removed else ()
        changing = [("draining", node) for node in draining]
        if system.is_leader:  # only the leader's clock advances between log entries
            reserved = catalog.reserved_servers(system.now_ms)
            stopping = sorted(reserved & system.machine.membership.servers())
            changing += [("stopping", node_of(server)) for server in stopping]
        return changing

    def _why_not_participating(self) -> str:
        """Return why this node is not an active member, or "" if it is."""
        machine = self._system.machine
        server_id = self._info.server_id
        desired = machine.catalog.members.get(self._info.node, INITIAL_MEMBER)
        voters, outgoing, learners, *_ = machine.membership
        if desired is None and self._info.node in machine.catalog.regions.nodes():
            return ""  # it is being drained
        if desired is None:
            # A removed node keeps running, because the other nodes need it to commit the removal.
            return "" if voters == (server_id,) else REMOVED  # the last voter has the only copy
        is_voter = server_id in voters and server_id in (outgoing or voters)
        is_permanent_learner = server_id in learners and not desired.votes
        if is_voter or is_permanent_learner:
            return ""
        if not self._disk.has_space:
            return JOINING_DISK_FULL
        return JOINING if self._system.role.leader_id else JOINING_NO_LEADER

    def _counters(self, raft: LogStatus) -> CounterList:
        machine = self._system.machine
        regions = self._regions.values()
        refusals = self._outbox.refusals.items()
        alarms = machine.catalog.alarm_names
        self._totals.update(regions)
        return (
            ("operations", self._totals.writes),
            ("reads", self._totals.reads),
            ("puts", machine.executed.puts),
            ("deletes", machine.executed.deletes),
            ("revision", machine.revision),
            ("compacted", machine.compacted),
            ("sessions", len(machine.sessions)),
            ("leases", len(machine.leases)),
            ("watches", sum(region.watches.count for region in regions)),
            ("spaces", len(machine.catalog.spaces) + len(machine.catalog.regions.spaces)),
            ("waiting_write_bytes", self._write_budget.total),
            ("waiting_reads", sum(region.reads.waiting for region in regions)),
            ("waiting_for_leader", sum(len(region.replica.parked) for region in regions)),
            ("data_bytes", self._system.state.data_bytes),
            ("quota_bytes", self._limits.quota_bytes),
            *((f"alarm_{name.lower()}", int(name in alarms)) for name in ALARMS),
            ("disk_full", int(not self._disk.has_space)),
            ("backup_time_s", machine.catalog.backups.backup_time_ms // 1000),
            *self._restore_counters(),
            ("internal_errors", self._containment.count + raft.internal_errors),
            ("audit_records_lost", self._audit.lost),
            ("busy_percent", self._work.busy_percent(self._timers.now_ms)),
            ("auth_enabled", int(machine.auth.is_enabled)),
            *((f"refused_{ErrorCode(code).name.lower()}", count) for code, count in refusals),
            *self._probe.counters(),
            *self._metrics.counters(),
            *self._placement.exposure().gauges,
            *(self._region_counters() if self._placement.is_needed else ()),
        )

    def _restore_counters(self) -> CounterList:
        record = self._system.machine.catalog.backups
        return () if record.is_restoring else (("restore_revision", record.restore_revision),)

    def _region_counters(self) -> CounterList:
        sharded = (each.replica for each in self._regions.values() if each.replica.is_sharded)
        led = (each.machine for each in sharded if each.is_leader and not each.machine.is_sealed)
        return (
            ("leader_operations", self._totals.leader_writes),
            ("region_sessions", sum(len(machine.sessions) for machine in led)),
            *self._placement.counters(),
        )

    def _on_sample_due(self) -> None:
        now_ms = self._timers.now_ms
        self._timers.call_within(SAMPLE_MS - now_ms % SAMPLE_MS, self._on_sample_due)
        with self._containment.around("metrics"):
            self._work.begin_second(now_ms)
            self._take_sample(now_ms)

    def _take_sample(self, now_ms: int) -> None:
        system = self._system
        totals = self._totals
        latency = self._metrics.latency
        totals.update(self._regions.values())
        sample = (  # docs/internals/wire.md lists the columns
            now_ms,
            system.role.term,
            node_of(system.role.leader_id),
            system.machine.applied_index,
            totals.writes,
            totals.reads,
            latency.count,
            latency.total_ns,
            *self._probe.memory_and_disk_bytes(),
            *([totals.leader_writes] if self._placement.is_needed else ()),
        )
        self._samples.append(sample)

    def _serve_listing(self, client: bytes, request: ListingRequest, now_ms: int) -> None:
        if isinstance(request, MembersRequest):
            self._reply(client, MemberList(request.request_id, self._list_members()))
        elif isinstance(request, PeersRequest):
            rows = tuple(map(encode_row, self._placement.reports()))
            self._reply(client, PeerList(request.request_id, rows))
        elif isinstance(request, SamplesRequest):
            samples = tuple([(now_ms - at_ms, *values) for at_ms, *values in self._samples])
            self._reply(client, Samples(request.request_id, samples))
        elif not self._logins.require_admin(client, request.request_id, "list_clients"):
            return  # the remaining ones reveal key names
        elif isinstance(request, WorkloadRequest):
            self._reply(client, self._work.report(request.request_id, now_ms))
        else:
            self._reply(client, self._list_clients(request.request_id))

    def _list_members(self) -> tuple[ListedMember, ...]:
        """List the cluster's members, including nodes that are still joining or were removed."""
        membership = self._system.machine.membership
        zones = self._system.machine.catalog.zones
        members = self._desired_members()
        voting = {node_of(server) for server in (*membership.voters, *membership.outgoing)}
        in_raft = {node_of(server) for server in membership.servers()}
        listed = []
        for node in sorted(in_raft | members.keys()):
            desired = members.get(node, INITIAL_MEMBER)
            if node in voting:
                kind = "voter"
            elif desired is None:
                kind = "learner" if node in in_raft else "removed"
            else:
                kind = "joining" if desired.votes else "learner"
            name, client, peer, _ = desired or INITIAL_MEMBER
            if node in in_raft and not peer:  # a node that was added registers its own name
                name = name or self._info.names.get(node, "")
            client = _valid_endpoint(client) or self._endpoints.get(node, "")
            zone = "" if kind == "removed" else zones.get(node, "")
            listed.append(ListedMember(node, kind, name, client, peer, zone))
        return tuple(listed)

    def _list_clients(self, request_id: int) -> ClientList:
        ranges = [each for one in self._regions.values() for each in one.watches.top_ranges()]
        ranges.sort(key=lambda watched: -watched.clients)
        return ClientList(request_id, tuple(ranges[:RANGES_MAX]))


def _valid_endpoint(endpoint: str) -> str:
    """Return the endpoint, or "" if it is malformed and would make ZeroMQ raise an error."""
    return endpoint if ENDPOINT.fullmatch(endpoint) else ""
