"""Checks whether an operation could leave the cluster, or a region, without a quorum.

Each function returns a description of the risk, or "" if the operation is safe.
"""

from ..client.regions import RegionInfo
from ..config import NodeAddress
from .members import MembersSnapshot
from .regions import RegionMap, has_quorum, is_running, name_regions


def promotion_risk(snapshot: MembersSnapshot, node: NodeAddress) -> str:
    """Return a warning if promoting this node to a voter would be unsafe, or "" if it is safe.

    Adding a voter can raise the quorum size. The promotion is safe if the voters that are healthy
    now are enough for that new quorum. A single-node cluster is exempt, because it could otherwise
    never grow.
    """
    voters = snapshot.voters - {node.node_id}
    healthy = voters & snapshot.active
    if len(voters) <= 1 or 2 * len(healthy) > len(voters) + 1:
        return ""
    return (
        f"only {len(healthy)} of {len(voters)} voters are healthy, so the cluster would lose its"
        f" quorum if {node.name} became a voter and then failed: start or remove the other voters"
        " first, or use --force"
    )


def removal_risk(snapshot: MembersSnapshot, node_id: int, name: str) -> str:
    """Return a warning if removing this node would lose the quorum, or "" if removal is safe."""
    remaining = snapshot.voters - snapshot.draining - {node_id}
    healthy = remaining & snapshot.active
    if node_id not in snapshot.voters or 2 * len(healthy) > len(remaining):
        return ""
    return (
        f"without {name}, only {len(healthy)} of {len(remaining)} voters are healthy, which is not"
        " a quorum: start the other voters first, or use --force to remove it once they are back"
    )


def restart_risk(snapshot: MembersSnapshot, node_id: int, name: str) -> str:
    """Return a warning if restarting this node would lose the quorum, or "" if it is safe."""
    voters = snapshot.voters
    healthy = voters & snapshot.active - {node_id}
    if node_id not in voters or 2 * len(healthy) > len(voters):
        return ""
    if len(healthy) == len(voters) - 1:
        return (
            f"a cluster of {len(voters)} voters has no quorum while {name} restarts: use --force"
            " to accept the downtime"
        )
    return (
        f"while {name} restarts, only {len(healthy)} of {len(voters)} voters are healthy, which is"
        " not a quorum: start the other voters first, or use --force to accept the downtime"
    )


def rebuild_risk(snapshot: MembersSnapshot, node_id: int, name: str) -> str:
    """Return a warning if wiping this node would be unsafe, or "" if it is safe.

    A wiped node can rejoin only if the other voters have a quorum without it.
    """
    return restart_risk(snapshot, node_id, name) and (
        f"too few voters are healthy to continue without {name}, and the quorum is lost"
        " permanently unless the others return with their data: start them first, or use --force"
    )


def region_stop_risk(regions: RegionMap, node_id: int, name: str) -> str:
    """Return a warning if stopping this node would cost a region its quorum, or ""."""
    if regions.error:
        return _unknown_regions(regions.error)
    if regions.hosted_by(node_id) and node_id in regions.members.active - regions.reporting:
        return _unknown_regions(f"{name} did not list its peers")
    others = regions.members.active - {node_id}
    at_risk = [
        region
        for region in regions.serving
        if any(peer.node == node_id and is_running(peer) for peer in region.peers)
        if (region.leader or has_quorum(region)) and not has_quorum(region, others)
    ]
    if not at_risk:
        return ""
    return (
        f"{name_regions(at_risk)} would have no quorum while {name} is down (see `kvorum region"
        f" list`): {_remedy(at_risk, name)}, or use --force to accept the downtime"
    )


def region_rebuild_risk(regions: RegionMap, node_id: int, name: str) -> str:
    """Return a warning if wiping this node would cost a region its quorum, or "" if it is safe."""
    if regions.error:
        return _unknown_regions(regions.error)
    others = regions.members.active - {node_id}
    at_risk = [
        region
        for region in regions.serving
        if any(peer.node == node_id and not regions.is_lost(peer) for peer in region.peers)
        if not has_quorum(region, others)
    ]
    if not at_risk:
        return ""
    return (
        f"{name_regions(at_risk)} would have no quorum without the data of {name}, and could lose"
        f" acknowledged writes (see `kvorum region list`): {_remedy(at_risk, name)}, or use --force"
    )


def _remedy(at_risk: list[RegionInfo], name: str) -> str:
    """Return how to make the regions independent of the node `name`."""
    move = f"move the peers off {name} with `kvorum region move`"
    if all(min(region.replicas, len(region.peers)) <= 2 for region in at_risk):
        return f"a region with fewer than three replicas needs all of them, so {move}"
    return f"start the nodes of the other peers and wait for their repair, {move}"


def _unknown_regions(reason: str) -> str:
    return f"cannot check the regions ({reason}): use --force to skip the check"
