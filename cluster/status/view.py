"""A point-in-time view of a cluster, combining node statuses with the supervisor's reports."""

import time
from collections.abc import Iterable, Iterator, Mapping
from typing import NamedTuple, Self

from ...client.status import (
    Leadership,
    NodeReport,
    StatusPoller,
    is_from,
    latest_members,
    leadership,
    poll_once,
)
from ...config import ConfigError, NodeAddress, member_address, split_endpoint
from ...host.members_file import KnownMembers, Nodes
from ...messages.client import ListedMember
from ...net.curve import Encryption, configured_encryption
from ..local.child import SERVING_STATES, ChildState
from ..local.control import Report
from ..local.handle import ClusterHandle, OperationError
from .members import MembersSnapshot, explain_silence
from .regions import RegionMap

STATUS_TIMEOUT_S = 1.0

NON_MEMBER = "non-member"
"""The membership shown for a node that is in the config file but not in the member list."""


class NodeView(NamedTuple):
    """One node's address, process state and Raft status, as shown by `kvorum status`."""

    address: NodeAddress
    state: ChildState | None  # None unless this machine's supervisor manages the node
    pid: int | None
    response: NodeReport | None  # None if the node did not respond
    startup_error: str = ""
    incompatibility: str = ""  # names both versions if they keep its response from being read


class ClusterView(NamedTuple):
    """The status of all nodes of a cluster, as shown by `kvorum status`."""

    cluster: str
    leadership: Leadership
    nodes: tuple[NodeView, ...]
    configured: Nodes | None = ()  # the config file's nodes; empty if all, None without a config
    regions: RegionMap | None = None  # None if they were not read

    @property
    def listed(self) -> tuple[ListedMember, ...]:
        """The cluster's member list, as reported by the most up-to-date node that responded."""
        return latest_members(node.response for node in self.nodes if node.response)[1]

    @property
    def members(self) -> list[NodeView]:
        """The nodes that are members, or all nodes if the membership is unknown."""
        return [node for node in self.nodes if self.membership(node) not in {NON_MEMBER, "removed"}]

    @property
    def is_importing(self) -> bool:
        """Whether the leader reports an unfinished import."""
        statuses = (node.response.status for node in self.nodes if node.response)
        return any(each.importing for each in statuses if each.name == self.leadership.leader)

    @property
    def silence(self) -> str:
        """The error message for when no node has reported the member list."""
        return explain_silence(node.incompatibility for node in self.nodes)

    def membership(self, node: NodeView) -> str:
        """Return a node's membership: "voter", "learner", "joining", "removed" or `NON_MEMBER`.

        Returns "" if no node has reported the member list.
        """
        kinds = {member.node: member.kind for member in self.listed}
        return kinds.get(node.address.node_id, NON_MEMBER) if kinds else ""

    @property
    def snapshot(self) -> MembersSnapshot:
        """The nodes' addresses, memberships and statuses, keyed by node ID."""
        return MembersSnapshot(
            {node.address.node_id: node.address for node in self.nodes},
            {member.node: member for member in self.listed},
            {node.address.node_id: node.response.status for node in self.nodes if node.response},
        )

    def lag(self, node: NodeView) -> int | None:
        """Return how many committed entries a node has not applied, or None if it is down."""
        if node.response is None:
            return None
        commits = (other.response.status.commit_index for other in self.members if other.response)
        return max(0, max(commits, default=0) - node.response.status.applied_index)

    def config_differences(self) -> Iterator[str]:
        """Yield a message for each difference between the actual membership and the config file.

        Each message tells the operator how to resolve the difference.
        """
        if self.configured is None:
            return
        for node in self.nodes:
            name, membership = node.address.name, self.membership(node)
            if membership == "removed":
                yield f"{name} was removed from the cluster: delete it from the config file"
            elif membership == NON_MEMBER and not (node.response and node.response.status.reason):
                yield f"{name} is configured but not a member: run `kvorum member add {name}`"
        addresses = self.configured or [node.address for node in self.nodes]
        configured = {address.node_id: address for address in addresses}
        for member in self.listed:
            if member.kind == "removed":
                continue
            if member.node not in configured:
                name = _name_of(member)
                where = f" at {member.client}" if member.client else ""
                yield f"{name}{where} is a member but is not configured: add it to the config file"
            elif member.client not in {"", configured[member.node].client}:
                yield f"{member.name} has moved to {member.client}: update the config file"


class StatusReader:
    """Queries the status of a cluster's nodes, including those missing from the local config."""

    def __init__(
        self, name: str, nodes: Nodes, encryption: Encryption, local: ClusterHandle | None
    ) -> None:
        self._name = name
        self._configured = nodes
        self._nodes = nodes
        self._encryption = encryption
        self._local = local
        self._incompatible: dict[str, str] = {}
        self._cluster_id = local.cluster_id if local else ""

    @classmethod
    def for_cluster(cls, cluster: ClusterHandle) -> Self:
        """Create a `StatusReader` for a cluster whose config file is on this machine."""
        config = cluster.config
        return cls(config.cluster, config.nodes, configured_encryption(config), cluster)

    @classmethod
    def for_endpoints(cls, endpoints: Iterable[str], encryption: Encryption) -> Self:
        """Create a `StatusReader` for the cluster at these `host:port` client endpoints.

        Raises:
            OperationError: None of the endpoints responded.
        """
        by_name = {endpoint: endpoint for endpoint in endpoints}
        incompatible: dict[str, str] = {}
        responses = poll_once(by_name, STATUS_TIMEOUT_S, encryption, incompatible)
        if not responses:
            silence = f"no node responded at {', '.join(by_name)}"
            raise OperationError("; ".join(incompatible.values()) or silence)
        nodes: dict[int, NodeAddress] = {}
        for endpoint, response in responses.items():
            status = response.status
            nodes[status.node] = _client_address(status.name, status.node, endpoint)
        name = next(iter(responses.values())).status.cluster
        return cls(name, tuple(nodes.values()), encryption, None)

    def read(self) -> ClusterView:
        """Query every node once, and return the cluster's status."""
        reports = self._reports()
        endpoints = _endpoints(self._nodes, reports)
        responses = self._poll(endpoints)
        self._discover_members(responses)
        if (all_endpoints := _endpoints(self._nodes, reports)) != endpoints:
            # Query all of them again, so that the responses are from the same moment.
            responses = self._poll(all_endpoints)
        return self._view(reports, responses)

    def watch(self, interval_s: float, *, with_counters: bool) -> Iterator[ClusterView]:
        """Yield the cluster's status every `interval_s` seconds, forever."""
        poller = StatusPoller({}, interval_s, self._encryption, with_counters=with_counters)
        try:
            while True:
                if self._local:
                    self._configured = self._local.known_members().nodes(self._configured)
                deadline = time.monotonic() + interval_s
                while (remaining_s := deadline - time.monotonic()) > 0:
                    self._discover_members(poller.reports())
                    poller.set_endpoints(_endpoints(self._nodes, {}))
                    poller.turn(wait_s=remaining_s)
                self._incompatible = poller.incompatibilities()
                yield self._view(self._reports(), poller.reports())
        finally:
            poller.close()

    def _poll(self, endpoints: Mapping[str, str]) -> dict[str, NodeReport]:
        self._incompatible.clear()
        return poll_once(endpoints, STATUS_TIMEOUT_S, self._encryption, self._incompatible)

    def _reports(self) -> Report:
        return self._local.reports() if self._local else {}

    def _discover_members(self, responses: Mapping[str, NodeReport]) -> None:
        if listed := self._view({}, responses).listed:
            members = [member for member in listed if member.kind != "removed"]
            addresses = tuple(filter(None, map(member_address, members)))
            nodes = KnownMembers("", addresses).nodes(self._configured)
            ids = {node.node_id for node in nodes}
            # The member list has an initial member's client address, but not its peer address.
            nodes += tuple(
                _client_address(_name_of(member), member.node, member.client)
                for member in members
                if member.node not in ids and member.client.rpartition(":")[2].isdecimal()
            )
            self._nodes = nodes if self._local else tuple(sorted(nodes, key=lambda n: n.node_id))

    def _view(self, reports: Report, responses: Mapping[str, NodeReport]) -> ClusterView:
        nodes = []
        for address in self._nodes:
            response, report = responses.get(address.name), reports.get(address.name)
            named = address
            if response and address.name == _placeholder_name(address.node_id):
                named = address._replace(name=response.status.name)
            if response and not is_from(response.status, self._name, self._cluster_id, named):
                response = None  # some other process is listening on that port
            pid = response.status.pid if response else report["pid"] if report else None
            state = ChildState(report["state"]) if report else None
            error = report["reason"] if report and state is ChildState.REFUSED else ""
            shown, versions = (
                named if response else address,
                self._incompatible.get(address.name, ""),
            )
            nodes.append(NodeView(shown, state, pid, response, error, versions))
        statuses = [node.response.status for node in nodes if node.response]
        configured = self._configured if self._local else None
        return ClusterView(self._name, leadership(statuses), tuple(nodes), configured)


def query_nodes(
    cluster: ClusterHandle, timeout_s: float = STATUS_TIMEOUT_S
) -> dict[str, NodeReport]:
    """Request every node's status. Return a dict from node name to that node's response.

    This does not check that the process that responded belongs to this cluster.
    """
    return poll_once(
        _endpoints(cluster.config.nodes, {}), timeout_s, configured_encryption(cluster.config)
    )


def query_running_nodes(cluster: ClusterHandle) -> dict[str, NodeReport]:
    """Fetch each node's status by name, skipping nodes that the supervisor knows to be down."""
    endpoints = _endpoints(cluster.config.nodes, cluster.reports())
    return poll_once(endpoints, STATUS_TIMEOUT_S, configured_encryption(cluster.config))


def check_identity(cluster: ClusterHandle) -> None:
    """Raise `ConfigError` if a different cluster is listening on this cluster's ports."""
    if cluster_id := cluster.cluster_id:
        for name, response in query_nodes(cluster).items():
            if response.status.cluster_id != cluster_id:
                raise ConfigError(
                    f"{cluster.config.node(name).client} belongs to a different cluster than the"
                    f" one in {cluster.data}: stop the other cluster, or select it with --data"
                )


def _client_address(name: str, node_id: int, endpoint: str) -> NodeAddress:
    host, port = split_endpoint(endpoint)
    return NodeAddress(name, node_id, host, int(port), 0)


def _name_of(member: ListedMember) -> str:
    return member.name or _placeholder_name(member.node)


def _placeholder_name(node_id: int) -> str:
    return f"node {node_id}"  # a real name cannot contain a space


def _endpoints(nodes: Nodes, reports: Report) -> dict[str, str]:
    """Return a dict from node name to client `host:port`.

    Nodes that are down according to the supervisor's `reports` are omitted.
    """
    return {
        node.name: node.client
        for node in nodes
        if node.name not in reports or ChildState(reports[node.name]["state"]) in SERVING_STATES
    }
