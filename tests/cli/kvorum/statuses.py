"""Builds what the commands learn about the nodes and regions of a cluster."""

from kvorum.actors.clerk.poller import NodeReport
from kvorum.client.admin.monitor import ClusterStatus, NodeStatus
from kvorum.client.admin.region_info import PeerInfo, PeerState, RegionInfo, describe_region
from kvorum.cluster.status.regions import RegionMap
from kvorum.config import NodeAddress, local_nodes
from kvorum.messages.client import ListedMember, Status
from kvorum.messages.regions import RegionRecord, RegionState, ShardedSpace, Sharding

SPACE = ShardedSpace(b"orders", 0, 0, Sharding(b"/"), 3)


def listed(address: NodeAddress, kind: str = "voter") -> ListedMember:
    return ListedMember(address.node_id, kind, address.name, address.client, address.peer)


def snapshot(voters: int, *responding: int) -> ClusterStatus:
    """Build a cluster of `voters` nodes, of which the given ones respond."""
    nodes = {node.node_id: node for node in local_nodes(7100, voters)}
    kinds = {number: listed(node) for number, node in nodes.items()}
    head = (0, "kvorum")
    statuses = {
        number: Status(*head, number, f"node{number}", "follower", 1, 1, 9, 9, 9, 0, 0, 1)
        for number in responding
    }
    return with_statuses(ClusterStatus("kvorum", (), kinds, nodes), statuses)


def with_statuses(cluster: ClusterStatus, statuses: dict[int, Status]) -> ClusterStatus:
    reports = {number: NodeReport(status, 0.0) for number, status in statuses.items()}
    nodes = (NodeStatus(node, reports.get(number)) for number, node in cluster.addresses.items())
    return cluster._replace(nodes=tuple(nodes))


def region(*states: PeerState, leader: int = 1) -> RegionInfo:
    """Build region 7, with a replica in each state on the nodes 1, 2, and so on."""
    peers = tuple(
        PeerInfo(node, state, 1, 9 * (state in ("voter", "leaving")), state in ("voter", "leaving"))
        for node, state in enumerate(states, 1)
    )
    record = RegionRecord(7, b"orders", b"a/", b"m/", RegionState.ACTIVE)
    return describe_region(record, SPACE, {})._replace(peers=peers, leader=leader)


def cluster_with(info: RegionInfo, down=(), draining=()) -> RegionMap:
    """Build a cluster of seven nodes, whose system region can spare any of them."""
    members = snapshot(7, *(node for node in range(1, 8) if node not in down))
    listed = tuple(("draining", node) for node in draining)
    statuses = {node: each._replace(members=listed) for node, each in members.statuses.items()}
    return RegionMap(with_statuses(members, statuses), (info,), frozenset(statuses))
