"""The status of a whole cluster, and the monitor that discovers its nodes and polls them."""

from collections.abc import Container, Iterable, Iterator, Mapping
from dataclasses import dataclass
from itertools import combinations
from typing import NamedTuple, Self

from ...actors.clerk.poller import NodeReport, StatusPoller, latest_members
from ...config import NodeAddress, split_endpoint
from ...host.members_file import KnownMembers, Nodes
from ...kv.clerk.addresses import Origin
from ...messages.access import Credentials
from ...messages.client import ROLES, ListedMember, Status
from ...messages.health import NOT_REPORTED, NodeHealth
from ...messages.hello import DAMAGED_ROLE, MemberStage
from ...messages.supervisor import SERVING_STATES, ChildState, Processes
from ...net.curve import Encryption
from ...platforms.clocks import monotonic
from ..target import TIMEOUT_S, parse_endpoints
from .problems import (
    DISK_EXHAUSTED,
    DISK_FULL,
    DISK_HUNG,
    INTERNAL_ERRORS,
    SUPERSEDED,
    Problem,
    alarm_problem,
    blocking_disks_problem,
    closed_problem,
    disconnected_voters_problem,
    late_voters_problem,
    node_problems,
    stall_problem,
    unreachable_leader_problem,
)
from .status import Leadership, draining_nodes, is_from, leadership

POLL_INTERVAL_S = 0.1

READ_TIMEOUT_S = 1.0
"""How long a check that needs only one node's status waits for those of the others."""

ELECTION_MARGIN_S = 1.0
"""The time allowed for the followers to vote and to report that, after their election timeout."""

PEER_SILENCE_S = 30
"""Two voters count as disconnected once both report this silence, as in KvorumVotersDisconnected.

One report is not enough, because the other voter may be down, or may have just returned.
"""

SILENT = "not answering"
"""How commands describe a node that accepts connections, but has not responded in time."""

STATUS_BUG = "is running, but an internal error keeps it from reporting its status: see its log"

NON_MEMBER = "non-member"
"""The membership of a node that is configured, but is not in the member list."""

_UNNAMED = "node {}"  # a real name cannot contain a space


@dataclass
class NodeStatus:
    """What a node, and the supervisor of its process, report about it."""

    # An unknown peer port is 0, and an unknown node ID is 0 or negative.
    address: NodeAddress
    report: NodeReport | None = None  # None if the node did not respond
    state: ChildState | None = None  # None unless this machine's supervisor manages the node
    pid: int | None = None
    since_ms: int = 0  # the Unix time at which `state` began
    exit_reason: str = ""  # why it crashed or refused to start, while it is down for that reason
    incompatibility: str = ""  # names both versions if they keep its report from being read
    is_foreign: bool = False  # another cluster or node responded at its address
    failed_entry: Problem | None = None  # an entry that it cannot apply; known only on its own host
    is_silent: bool = False  # it accepts connections, but has not responded in time
    has_internal_error: bool = False  # a bug keeps it from reporting its status or its counters

    @property
    def name(self) -> str:
        return self.address.name

    @property
    def id(self) -> int:
        return self.address.node_id

    @property
    def endpoint(self) -> str:
        return self.address.client

    @property
    def is_up(self) -> bool:
        """Whether it responds, and is not known to be paused, partitioned or stopping."""
        return bool(self.report) and self.state in {None, ChildState.RUNNING}

    @property
    def reason(self) -> str:
        """Why the node is not running or not taking part in Raft, or "" if that is unknown."""
        if self.report:
            return self.report.status.reason
        if self.is_foreign:
            return f"{self.endpoint} belongs to another cluster or node"
        return self.exit_reason or self.incompatibility

    @property
    def problems(self) -> list[Problem]:
        """What is known to be wrong. Most of that comes from the node's counters."""
        problems = [self.failed_entry] if self.failed_entry else []
        if self.report:
            problems += node_problems(self.report.health)
        if self.has_internal_error and INTERNAL_ERRORS not in problems:
            problems.append(INTERNAL_ERRORS)
        return problems

    @property
    def has_failing_disk(self) -> bool:
        """Whether its disk is hung or full."""
        return not {DISK_HUNG, DISK_FULL, DISK_EXHAUSTED}.isdisjoint(self.problems)


class ClusterStatus(NamedTuple):
    """The membership and the nodes' statuses at one moment. Mappings are keyed by node ID."""

    name: str
    nodes: tuple[NodeStatus, ...]  # the members, and the other configured nodes
    listed: Mapping[int, ListedMember]  # according to the most up-to-date node
    addresses: Mapping[int, NodeAddress]  # those known in full, also of removed nodes
    configured: Nodes = ()  # empty without a config
    listed_index: int = 0  # the applied index of the node that `listed` is from
    unreachable_leader: NodeStatus | None = None  # others follow it, but it cannot be connected to
    origin: Origin | None = None  # for `Target.starting_at`

    @property
    def zones(self) -> dict[int, str]:
        """The zones that the cluster has recorded, for the members that have one."""
        return {node: member.zone for node, member in self.listed.items() if member.zone}

    @property
    def members(self) -> list[NodeStatus]:
        """The nodes that are members, or all nodes if the membership is unknown."""
        return [node for node in self.nodes if not self.listed or self.is_member(node.id)]

    @property
    def statuses(self) -> dict[int, Status]:
        """The statuses of the nodes that responded and have not been removed."""
        nodes = (node for node in self.nodes if self.kind(node.id) != "removed")
        return {node.id: node.report.status for node in nodes if node.report}

    @property
    def leadership(self) -> Leadership:
        """The leader's name and the highest term."""
        return leadership(self.statuses.values())

    @property
    def leader(self) -> int:
        """The leader's ID, or 0 if there is no leader."""
        name = self.leadership.leader
        return next((node for node, status in self.statuses.items() if status.name == name), 0)

    @property
    def up(self) -> set[int]:
        """The IDs of the nodes that are up; see `NodeStatus.is_up`."""
        return {node.id for node in self.nodes if node.is_up}

    @property
    def silent(self) -> set[int]:
        """The IDs of the members that accept connections, but have not responded in time."""
        return {node.id for node in self.members if node.is_silent}

    @property
    def voters(self) -> set[int]:
        """The IDs of the voting members."""
        return {node for node, member in self.listed.items() if member.kind == "voter"}

    @property
    def quorum(self) -> int:
        """The number of voters that a write needs."""
        return len(self.voters) // 2 + 1

    @property
    def stores(self) -> set[int]:
        """The IDs of the members that may be given replicas of regions."""
        return set(filter(self.is_member, self.listed)) - self.draining

    @property
    def active(self) -> set[int]:
        """The IDs of the nodes that can acknowledge writes."""
        return self.participating - self.exhausted

    @property
    def exhausted(self) -> set[int]:
        """The IDs of the nodes that have no disk space for the leader's entries or snapshot."""
        return {node.id for node in self.nodes if DISK_EXHAUSTED in node.problems}

    @property
    def participating(self) -> set[int]:
        """The IDs of the nodes that are responding and taking part in Raft, if only for reads.

        If the cluster has a leader, nodes that know of no leader are left out. So are nodes whose
        disk is hung.
        """
        connected = {
            node for node, status in self.statuses.items() if status.leader or not self.leader
        }
        hung = {node.id for node in self.nodes if DISK_HUNG in node.problems}
        return connected - self.waiting - hung

    @property
    def waiting(self) -> set[int]:
        """The IDs of nodes that are running but not yet taking part in Raft, such as new nodes."""
        return {
            node
            for node, status in self.statuses.items()
            if status.reason or status.role in {MemberStage.WAITING, MemberStage.NEW}
        }

    @property
    def damaged(self) -> set[int]:
        """The IDs of the nodes that stay out of Raft until their damaged data is repaired."""
        return {node for node, status in self.statuses.items() if status.role == DAMAGED_ROLE}

    @property
    def draining(self) -> set[int]:
        """The IDs of the nodes that are being removed, but still hold regions."""
        return draining_nodes(self.statuses.values())

    @property
    def stopping(self) -> set[int]:
        """The IDs of the nodes that an accepted move or rebuild is about to stop."""
        listed = self.statuses[self.leader].members if self.leader else ()
        return {node for kind, node in listed if kind == "stopping"}

    @property
    def has_regions(self) -> bool:
        """Whether any node reports regions, which means that the cluster has a sharded keyspace."""
        return any(status.regions for status in self.statuses.values())

    @property
    def closed_by(self) -> int:
        """The unfinished restore or import that the leader reports, as a `ClosedBy`."""
        return self.statuses[self.leader].importing if self.leader else 0

    @property
    def latest_health(self) -> NodeHealth:
        """The health of the leader or, if it has reported none, of the most up-to-date member."""
        reports = [node.report for node in self.members if node.report]
        reports.sort(key=lambda report: report.status.applied_index, reverse=True)
        candidates = [self.health(self.leader), *(report.health for report in reports)]
        return next((health for health in candidates if health.is_reported), NOT_REPORTED)

    @property
    def problems(self) -> list[Problem]:
        """The problems that belong to no single node, such as alarms, stalls and broken links."""
        closed = closed_problem(self.closed_by)
        alarms = map(alarm_problem, self.latest_health.alarms)
        replication = self._stall_problem(), self.peer_problem, self.late_problem
        return list(filter(None, [closed, *alarms, *replication]))

    @property
    def stalled_leaders(self) -> list[NodeStatus]:
        """The nodes that lead a region, or the system region, whose writes are stalled."""
        return [node for node in self.members if self.health(node.id).replication.stalled_regions]

    @property
    def late_voters(self) -> list[NodeStatus]:
        """The running voters that a leader reports as late, unless their disk explains that."""
        late = {voter for node in self.members for voter in self.health(node.id).replication.late}
        candidates = (node for node in self.members if node.id in late)
        return [node for node in candidates if node.is_up and not node.has_failing_disk]

    @property
    def late_problem(self) -> Problem | None:
        """The warning about `late_voters`, if there are any."""
        names = [node.name for node in self.late_voters]
        return late_voters_problem(names) if names else None

    def _stall_problem(self) -> Problem | None:
        """Describe the stalls, and blame the disks if they explain every one of them."""
        leaders = self.stalled_leaders
        if not leaders:
            return None
        if unexplained := [node.name for node in leaders if not self._blocking_disks(node)]:
            reports = [self.health(node.id).replication for node in leaders]
            # A leader that refuses all users awaits no voter, but its successor may need any.
            awaited = {voter for report in reports for voter in report.stalled_by or self.voters}
            missing = [node.name for node in self.members if node.id in awaited and not node.is_up]
            has_leader = bool(self.leader or self.unreachable_leader)
            return stall_problem(
                unexplained, missing, has_regions=self.has_regions, has_leader=has_leader
            )
        names = {name for node in leaders for name in self._blocking_disks(node)}
        return blocking_disks_problem(", ".join(sorted(names)))

    def _blocking_disks(self, leader: NodeStatus) -> list[str]:
        """Return the running voters that a stalled leader awaits, or [] if any has a good disk."""
        awaited = self.health(leader.id).replication.stalled_by
        running = [node for node in self.members if node.id in awaited and node.is_up]
        is_explained = all(node.has_failing_disk for node in running)
        return [node.name for node in running] if is_explained else []

    @property
    def disconnected_voters(self) -> list[tuple[str, str]]:
        """The names of each two running voters that have long had no answer from each other."""

        def misses(node: NodeStatus, other: NodeStatus) -> bool:
            return self.health(node.id).peer_silences_s.get(other.id, 0) >= PEER_SILENCE_S

        # The others ignore a node with an outdated directory, however good the network is.
        nodes = [node for node in self.members if node.is_up and SUPERSEDED not in node.problems]
        pairs = combinations(nodes, 2)
        return [(one.name, two.name) for one, two in pairs if misses(one, two) and misses(two, one)]

    @property
    def peer_problem(self) -> Problem | None:
        """The warning about `disconnected_voters`, if there are any."""
        pairs = [" and ".join(pair) for pair in self.disconnected_voters]
        return disconnected_voters_problem("; ".join(pairs)) if pairs else None

    @property
    def leader_problem(self) -> Problem | None:
        """What to say instead of "no leader", if there is an `unreachable_leader`."""
        node = self.unreachable_leader
        return unreachable_leader_problem(node.name, node.endpoint) if node else None

    @property
    def commit_index(self) -> int:
        """The highest commit index that any member reported."""
        return max(
            (node.report.status.commit_index for node in self.members if node.report), default=0
        )

    @property
    def silence(self) -> str:
        """The error message for when no node has reported the member list."""
        versions = "; ".join(node.incompatibility for node in self.nodes if node.incompatibility)
        fallback = "no node is responding: see `kvorum status`"
        return versions or describe_silent(self.nodes) or fallback

    @property
    def no_leader_advice(self) -> str:
        """What to do if no leader responds. Only a lost majority can call for a recovery."""
        if problem := self.leader_problem:
            return f"{problem.detail}. {problem.fix.removesuffix('.')}"
        running = self.silent | (self.statuses.keys() - self.waiting)
        may_have_quorum = len(self.voters & running) >= self.quorum if self.listed else self.silent
        if may_have_quorum:
            return describe_silent(self.members) or (
                "a majority of the voters is running, so check their load, their logs and the"
                " network between their peer ports, and try again"
            )
        joining = (self.statuses[node] for node in sorted(self.waiting - self.damaged))
        empty = [status.name for status in joining if not status.last_index]
        first_step = (
            "start a majority of the voters, and check the network. If their addresses have"
            " changed, set `moved_from` in the config"
        )
        if empty:
            first_step = (
                f"look for the disks of {', '.join(empty)}, which started without data and cannot"
                " vote: check --data and that the volumes are mounted, and restart them"
            )
        return (
            f"{first_step}. Only if the data of a majority is permanently lost, run `kvorum"
            " recover` on a surviving node, which loses the writes that it had not received"
        )

    def kind(self, node: int) -> str:
        """Return "voter", "learner", "joining", "removed" or `NON_MEMBER`.

        Returns "" if no node has reported the member list.
        """
        if not self.listed:
            return ""
        return self.listed[node].kind if node in self.listed else NON_MEMBER

    def is_member(self, node: int) -> bool:
        """Return whether the node is a voter, a learner or joining."""
        return node in self.listed and self.listed[node].kind != "removed"

    def endpoint(self, node: int) -> str:
        """Return the `host:port` on which one of `nodes` serves clients."""
        return next(each.endpoint for each in self.nodes if each.id == node)

    def health(self, node: int) -> NodeHealth:
        """Return a node's health, or `NOT_REPORTED` if it is down or was not asked for counters."""
        reports = (each.report for each in self.nodes if each.id == node)
        return next((report.health for report in reports if report), NOT_REPORTED)

    def lag(self, node: NodeStatus) -> int | None:
        """Return how many committed entries a node has not applied, or None if it is down."""
        return max(0, self.commit_index - node.report.status.applied_index) if node.report else None


class _MissingLeader(NamedTuple):
    """A node that others follow, but that cannot be connected to. It may have just crashed."""

    node: int
    term: int
    since: float


class ClusterMonitor:
    """Polls the given nodes and all members that they list. A context manager without a thread.

    Nodes that need a public key that `encryption` lacks are not polled.

    Args:
        name: The cluster's name. If it is empty, any node that responds is taken at its word.
        nodes: The nodes to start with.
        known: The cluster's ID, and how its membership is known to differ from `nodes`.
        encryption: Which connections to encrypt, and with which key.
        operator: The operator's login, for the requests of `poller` that need one.
        with_counters: Whether reports have counters and health.
        has_config: Whether `nodes` come from a config, and so have their peer ports.
        timeout_s: How long a node that accepts the connection may take; see `StatusPoller`.
        origin: The user's endpoints, if the members' own addresses may not work from here.
        pinned: The IDs of those `nodes` that are never polled at their advertised address instead.

    Attributes:
        known: The changes of the membership, including those that polling has discovered.
        poller: Identifies each node by its client address.
    """

    def __init__(  # noqa: PLR0913 - half are optional
        self,
        name: str,
        nodes: Nodes,
        known: KnownMembers | None,
        encryption: Encryption,
        operator: Credentials | None = None,
        *,
        with_counters: bool = False,
        has_config: bool = True,
        timeout_s: float = 0,
        origin: Origin | None = None,
        pinned: Container[int] = (),
    ) -> None:
        self.known = known or KnownMembers("")
        self.poller = StatusPoller(
            {},
            POLL_INTERVAL_S,
            encryption,
            operator,
            with_counters=with_counters,
            timeout_s=timeout_s,
            origin=origin,
        )
        self._name = name
        self._configured = self._nodes = nodes
        self._has_config = has_config
        self._pinned = {node.node_id: node for node in nodes if node.node_id in pinned}
        self._encryption = encryption
        self._newest: dict[str, int] = {}  # the index of the member list in use, by cluster ID
        self._unconfigured: dict[int, NodeAddress] = {}
        self._missing_leader: _MissingLeader | None = None
        self._update_endpoints()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.poller.close()

    def configure(self, nodes: Nodes) -> None:
        """Replace the nodes that are polled even if they are not members."""
        self._configured = nodes
        self._update_endpoints()

    def status(self, processes: Processes | None = None) -> ClusterStatus:
        """Return the status according to the latest responses, and the supervisor's report."""
        reports = self.poller.reports()
        versions = self.poller.incompatibilities()
        nodes = []
        for address in self._nodes:
            node = self._identify(address, reports.get(address.client))
            node.incompatibility = versions.get(address.client, "")
            process = processes.get(address.name) if processes else None
            if process:
                if node.pid != process.pid:
                    node.report = None  # it is from before a restart
                node.state = process.state
                node.pid = process.pid
                node.since_ms = process.since_ms
                if node.state in {ChildState.WAITING, ChildState.REFUSED}:
                    node.exit_reason = process.reason
            node.has_internal_error = self.poller.has_internal_error(address.client)
            is_reachable = self.poller.is_reachable(address.client)
            if address.client not in reports and not node.incompatibility:
                node.is_silent = is_reachable or node.state is ChildState.PAUSED
            nodes.append(node)
        index, members = latest_members(node.report for node in nodes if node.report)
        configured = self._configured if self._has_config else ()
        status = ClusterStatus(
            self._name,
            tuple(nodes),
            {member.node: member for member in members},
            {node.node_id: node for node in (*self.known.removed, *self.known.nodes(configured))},
            configured,
            index,
            origin=self.poller.origin._replace(members=members),
        )
        return status._replace(unreachable_leader=self._track_missing_leader(status))

    def poll(
        self,
        wait_s: float = POLL_INTERVAL_S,
        processes: Processes | None = None,
        only: Container[str] | None = None,
    ) -> ClusterStatus:
        """Send the requests that are due, wait up to `wait_s` for a response, and get the status.

        If `only` is given, no requests are sent to other client addresses.
        """
        self.poller.turn(wait_s, only)
        status = self.status(processes)
        return self.status(processes) if self._discover(status) else status

    def poll_for(self, duration_s: float) -> Iterator[ClusterStatus]:
        """Yield the current status repeatedly for `duration_s` seconds."""
        deadline = monotonic() + duration_s
        while monotonic() < deadline:
            yield self.poll()

    def read(self) -> ClusterStatus:
        """Poll until every node that may be running has responded, or is overdue."""
        processes = self._processes()
        timeout_s = max(self.poller.timeout_s, READ_TIMEOUT_S)
        deadline = monotonic() + timeout_s
        polled = len(self._nodes)
        may_extend = True
        status = self.poll(0, processes)
        while any(map(self._is_awaited, status.nodes)) and monotonic() < deadline:
            if may_extend and len(self._nodes) > polled:
                deadline = monotonic() + timeout_s
                may_extend = False
                self.poller.discard_responses()  # so that all of them are from the same moment
            status = self.poll(processes=processes)
        return status

    def read_settled(self) -> ClusterStatus:
        """Like `read`, but wait until a crashed leader can be told from an unreachable one."""
        status = self.read()
        while self._missing_leader and not status.unreachable_leader:
            self.poll()
            status = self.read()
        return status

    def can_connect(self, node: NodeAddress) -> bool:
        """Return whether the public key is known, or is not needed for this node."""
        return _has_key_for(node.client, self._encryption)

    def _processes(self) -> Processes:
        return {}

    def _is_awaited(self, node: NodeStatus) -> bool:
        if node.report:
            return False
        may_respond = node.state in {None, *SERVING_STATES} and self.can_connect(node.address)
        if not may_respond or node.is_foreign or node.incompatibility:
            return False
        return not self.poller.is_overdue(node.endpoint)

    def _track_missing_leader(self, status: ClusterStatus) -> NodeStatus | None:
        """Return a leader that cannot be connected to, once that has outlasted an election."""
        leader, term = status.leadership
        followed = {each.leader for each in status.statuses.values() if each.term == term}
        leaders = [node for node in status.members if node.id in followed]
        node = next(filter(self._accepts_no_connection, leaders), None)
        if leader or node is None:
            self._missing_leader = None
            return None
        known = self._missing_leader
        if known is None or (known.node, known.term) != (node.id, term):
            known = self._missing_leader = _MissingLeader(node.id, term, since=monotonic())
        # The nodes report the shortest election timeout. The longest is usually twice that.
        timeout_ms = status.latest_health.settings.election_timeout_ms or 0
        election_s = 2 * timeout_ms / 1000 + ELECTION_MARGIN_S
        return node if monotonic() - known.since >= election_s else None

    def _accepts_no_connection(self, node: NodeStatus) -> bool:
        """Return whether a node may be running, but does not even accept a connection."""
        if not (self.poller.timeout_s and self.can_connect(node.address)):
            return False  # this monitor cannot tell
        has_reacted = node.report or node.is_silent or node.is_foreign or node.incompatibility
        return node.state in {None, ChildState.RUNNING} and not has_reacted

    def _identify(self, address: NodeAddress, report: NodeReport | None) -> NodeStatus:
        if report is None:
            return NodeStatus(address)
        status = report.status
        named = address
        if not self._name:
            named = address._replace(name=status.name, node_id=status.node)
        elif address.name == _UNNAMED.format(address.node_id):
            named = address._replace(name=status.name)
        if not is_from(status, self._name or status.cluster, self.known.cluster_id, named):
            return NodeStatus(address, is_foreign=True)
        return NodeStatus(named, report, pid=status.pid)

    def _discover(self, status: ClusterStatus) -> bool:
        """Follow the member list, and return whether the addresses of the nodes have changed."""
        reports = [node.report for node in status.nodes if node.report and node.report.members]
        index, members = latest_members(reports)
        if not reports:
            return False
        cluster_id = reports[0].status.cluster_id
        if index < self._newest.get(cluster_id, 0):
            return False  # only lagging nodes responded, and their list may be outdated
        self._newest[cluster_id] = index
        before = self.known, self._nodes
        self.known = self.known.merge(members, tuple(status.addresses.values()))
        # The member list has an initial member's client address, but not its peer address. Each
        # node lists the address in its own config, so the first one is kept.
        earlier = self._unconfigured
        self._unconfigured = {}
        for member in members:
            node, client = member.node, member.client
            if member.kind != "removed" and _is_endpoint(client):
                address = _client_address(member.name or _UNNAMED.format(node), node, client)
                self._unconfigured[node] = earlier.get(node, address)
        self._update_endpoints()
        return (self.known, self._nodes) != before

    def _update_endpoints(self) -> None:
        nodes = self.known._replace(removed=()).nodes(self._configured)
        nodes = tuple(self._pinned.get(node.node_id, node) for node in nodes)
        ids = {node.node_id for node in nodes}
        nodes += tuple(node for node in self._unconfigured.values() if node.node_id not in ids)
        self._nodes = nodes if self._has_config else tuple(sorted(nodes, key=lambda n: n.node_id))
        self.poller.set_endpoints({n.client: n.client for n in nodes if self.can_connect(n)})


def describe_silent(nodes: Iterable[NodeStatus]) -> str:
    """Say which of these nodes are silent and what to do, or return "" if none is."""
    silent = [node for node in nodes if node.is_silent]
    causes = [f"{node.name} {STATUS_BUG}" for node in silent if node.has_internal_error]
    if slow := [node.name for node in silent if not node.has_internal_error]:
        causes.append(describe_silence(slow))
    return "; ".join(causes)


def describe_exhausted(nodes: Iterable[NodeStatus]) -> str:
    """Say which of these nodes have an exhausted disk and what to do, or return "" if none has."""
    names = [node.name for node in nodes if DISK_EXHAUSTED in node.problems]
    if not names:
        return ""
    disks = "their disks" if names[1:] else "its disk"
    return f"{', '.join(names)} cannot store writes, so make space on {disks} first"


def describe_silence(names: list[str]) -> str:
    """Like `describe_silent`, for the names of nodes that are known to be silent."""
    if not names:
        return ""
    return (
        f"{', '.join(names)} {'are' if names[1:] else 'is'} connected but {SILENT}: check for an"
        " overloaded or paused host, and try again"
    )


def identify(
    endpoints: Iterable[str],
    encryption: Encryption,
    timeout_s: float = TIMEOUT_S,
    *,
    others_s: float = READ_TIMEOUT_S,
    with_counters: bool = False,
    origin: Origin | None = None,
) -> list[NodeStatus]:
    """Ask each `host:port` which node it is. Those that do not say get a placeholder name and ID.

    A node that accepts the connection gets `timeout_s`, but only `others_s` if another responds.
    Pass `origin` if the endpoints were learned from the cluster.

    Raises:
        NoPublicKey: An endpoint requires encryption, and the public key is unknown.
    """
    unique = dict.fromkeys(endpoints)
    for endpoint in unique:
        encryption.check(endpoint)
    addresses = tuple(_client_address(each, -index, each) for index, each in enumerate(unique))
    with ClusterMonitor(
        "",
        addresses,
        None,
        encryption,
        with_counters=with_counters,
        timeout_s=timeout_s,
        origin=origin,
    ) as monitor:
        started = monotonic()
        while True:
            monitor.poller.turn(POLL_INTERVAL_S)  # `poll` would add the members that they list
            nodes = monitor.status().nodes
            missing = [node.endpoint for node in nodes if not (node.report or node.incompatibility)]
            has_enough = any(node.report for node in nodes) and monotonic() - started >= others_s
            if has_enough or all(map(monitor.poller.is_overdue, missing)):
                return list(nodes)


def monitor_of(
    nodes: list[NodeStatus],
    encryption: Encryption,
    *,
    with_counters: bool = False,
    timeout_s: float = TIMEOUT_S,
) -> ClusterMonitor:
    """Return a monitor of the cluster that most of the nodes from `identify` belong to.

    If every member has answered, each node is polled at its given endpoint. Otherwise an endpoint
    may be a load balancer, whose next connection leads to another node. A node is then polled at
    its advertised address instead, provided that the same process answers there.
    """
    seen = [(node.report, node.address) for node in nodes if node.report]
    clusters = [(report.status.cluster, report.status.cluster_id) for report, _ in seen]
    name, cluster_id = max(clusters, key=clusters.count, default=("", ""))
    foreign = {address.client for report, address in seen if report.status.cluster_id != cluster_id}
    given = tuple(node.endpoint for node in nodes if node.endpoint not in foreign)
    own = [(report, address) for report, address in seen if address.client not in foreign]
    # Several endpoints may lead to one node.
    addresses = {address.node_id: address for _, address in own}
    statuses = {address.node_id: report.status for report, address in own}
    # A node that waits to join sends no Welcome, so its advertised address cannot be translated.
    waiting = {node for node, status in statuses.items() if status.role not in ROLES}

    _, members = latest_members(report for report, _ in own)
    advertised = {member.node: member.client for member in members if member.kind != "removed"}
    has_every_member = advertised.keys() <= addresses.keys()
    suspects = set() if has_every_member else (addresses.keys() & advertised.keys()) - waiting
    elsewhere = {node for node in suspects if advertised[node] != addresses[node].client}
    expected = {advertised[node]: statuses[node] for node in elsewhere}
    direct = _find_same_processes(expected, encryption, timeout_s)
    return ClusterMonitor(
        name,
        tuple((addresses | direct).values()),
        KnownMembers(cluster_id),
        encryption,
        with_counters=with_counters,
        has_config=False,
        timeout_s=timeout_s,
        # The monitor may no longer poll a given endpoint, from which it would learn the members.
        origin=Origin(given, members if direct else ()),
        pinned=waiting | (elsewhere - direct.keys()),
    )


def _find_same_processes(
    expected: Mapping[str, Status], encryption: Encryption, timeout_s: float
) -> dict[int, NodeAddress]:
    """Return, by node ID, the endpoints at which the process with the expected status answers."""

    def process(status: Status) -> tuple[str, int, int]:
        # A restored copy has the same IDs, but usually another pid.
        return status.cluster_id, status.node, status.pid

    usable = [each for each in expected if _is_endpoint(each) and _has_key_for(each, encryption)]
    nodes = identify(usable, encryption, timeout_s) if usable else []
    return {
        node.id: node.address
        for node in nodes
        if node.report and process(node.report.status) == process(expected[node.endpoint])
    }


def _is_endpoint(advertised: str) -> bool:
    """Return whether an address from the member list, which clients can write, is valid."""
    try:
        return parse_endpoints([advertised]) == [advertised]
    except ValueError:
        return False


def _has_key_for(endpoint: str, encryption: Encryption) -> bool:
    return bool(encryption.trusted) or not encryption.covers(endpoint)


def _client_address(name: str, node_id: int, endpoint: str) -> NodeAddress:
    host, port = split_endpoint(endpoint)
    return NodeAddress(name, node_id, host, int(port), 0)
