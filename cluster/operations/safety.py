"""Checks whether stopping or wiping a node could leave the cluster or a region without a quorum.

Each function returns a description of the risk, or "" if the operation is safe. Membership changes
are checked by the cluster itself, in kv/state/members.py.
"""

from ...client.admin.monitor import ClusterStatus, describe_exhausted
from ...client.admin.region_info import RegionInfo, has_quorum, is_running
from ..status.regions import RegionMap, name_regions

CHANGE_IN_PROGRESS = (
    "another node is being moved or rebuilt, so this command could lose a quorum: wait for that"
    " change to finish, or for 30 seconds if it was interrupted"
)


def restart_risk(snapshot: ClusterStatus, node_id: int, name: str) -> str:
    """Return a warning if restarting this node would lose the quorum, or "" if it is safe."""
    voters = snapshot.voters
    healthy = voters & _healthy_without(snapshot, node_id)
    if node_id not in voters or len(healthy - snapshot.stopping) >= snapshot.quorum:
        return ""
    if len(healthy) >= snapshot.quorum:
        return CHANGE_IN_PROGRESS
    if len(healthy) == len(voters) - 1:
        return (
            f"a cluster of {len(voters)} voters has no quorum while {name} restarts: add voters"
            " first, or use --force to accept the downtime"
        )
    remedy = _space_remedy(snapshot, voters - healthy - {node_id}) or "start the other voters first"
    return (
        f"while {name} restarts, only {len(healthy)} of {len(voters)} voters are healthy, which is"
        f" not a quorum: {remedy}, or use --force to accept the downtime"
    )


def region_stop_risk(regions: RegionMap, node_id: int, name: str) -> str:
    """Return a warning if stopping this node would cost a region its quorum, or ""."""
    if regions.error:
        return _unknown_regions(regions.error)
    if regions.held_by(node_id) and node_id in regions.members.participating - regions.reporting:
        return _unknown_regions(f"{name} did not list its replicas")
    others = _healthy_without(regions.members, node_id)
    affected = [
        region
        for region in regions.serving
        if any(peer.node == node_id and is_running(peer) for peer in region.peers)
        if region.leader or has_quorum(region)
    ]
    at_risk = [region for region in affected if not has_quorum(region, others)]
    if not at_risk:
        staying = others - regions.members.stopping
        return "" if all(has_quorum(region, staying) for region in affected) else CHANGE_IN_PROGRESS
    remedy = _remedy(regions, at_risk, others | {node_id}, name)
    return (
        f"{name_regions(at_risk)} would have no quorum while {name} is down (see `kvorum region"
        f" list`): {remedy}, or use --force to accept the downtime"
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
    remedy = _remedy(regions, at_risk, others | {node_id}, name)
    return (
        f"{name_regions(at_risk)} would have no quorum without the data of {name}, and could lose"
        f" acknowledged writes (see `kvorum region list`): {remedy}, or use --force to accept that"
        " loss"
    )


def _healthy_without(snapshot: ClusterStatus, node_id: int) -> set[int]:
    """Return the nodes that count toward a quorum while `node_id` is stopped.

    No write depends on a node with an exhausted disk, so stopping one needs only a quorum for
    reads. Otherwise two such nodes would keep each other from restarting on a larger disk.
    """
    healthy = snapshot.participating if node_id in snapshot.exhausted else snapshot.active
    return healthy - {node_id}


def _space_remedy(snapshot: ClusterStatus, missing: set[int]) -> str:
    return describe_exhausted(node for node in snapshot.nodes if node.id in missing)


def _remedy(regions: RegionMap, at_risk: list[RegionInfo], counted: set[int], name: str) -> str:
    """Return how to make the regions independent of the node `name`."""
    move = f"move the replicas off {name} with `kvorum region move`"
    if all(min(region.replicas, len(region.peers)) <= 2 for region in at_risk):
        return f"a region with fewer than three replicas needs all of them, so {move}"
    missing = {peer.node for region in at_risk for peer in region.peers} - counted
    if remedy := _space_remedy(regions.members, missing):
        return remedy
    return f"start the nodes of the other replicas and wait for their repair, {move}"


def _unknown_regions(reason: str) -> str:
    return (
        f"cannot check the regions ({reason}): check `kvorum status` and try again, or use --force"
        " to skip the check, although a region could lose its quorum"
    )
