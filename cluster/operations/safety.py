"""Checks whether stopping or wiping a node could leave the cluster or a region without a quorum.

Each function returns a description of the risk, or "" if the operation is safe. Membership changes
are checked by the cluster itself, in kv/state/members.py.
"""

from ...client.admin.monitor import ClusterStatus
from ...client.admin.region_info import RegionInfo, has_quorum, is_running
from ..status.regions import RegionMap, name_regions

CHANGE_IN_PROGRESS = (
    "another node is being moved or rebuilt, so this command could lose a quorum: wait for that"
    " change to finish, or for 30 seconds if it was interrupted"
)


def restart_risk(snapshot: ClusterStatus, node_id: int, name: str) -> str:
    """Return a warning if restarting this node would lose the quorum, or "" if it is safe."""
    voters = snapshot.voters
    healthy = voters & snapshot.active - {node_id}
    if node_id not in voters or len(healthy - snapshot.stopping) >= snapshot.quorum:
        return ""
    if len(healthy) >= snapshot.quorum:
        return CHANGE_IN_PROGRESS
    if len(healthy) == len(voters) - 1:
        return (
            f"a cluster of {len(voters)} voters has no quorum while {name} restarts: add voters"
            " first, or use --force to accept the downtime"
        )
    return (
        f"while {name} restarts, only {len(healthy)} of {len(voters)} voters are healthy, which is"
        " not a quorum: start the other voters first, or use --force to accept the downtime"
    )


def region_stop_risk(regions: RegionMap, node_id: int, name: str) -> str:
    """Return a warning if stopping this node would cost a region its quorum, or ""."""
    if regions.error:
        return _unknown_regions(regions.error)
    if regions.held_by(node_id) and node_id in regions.members.active - regions.reporting:
        return _unknown_regions(f"{name} did not list its replicas")
    others = regions.members.active - {node_id}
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
        " to accept that loss"
    )


def _remedy(at_risk: list[RegionInfo], name: str) -> str:
    """Return how to make the regions independent of the node `name`."""
    move = f"move the replicas off {name} with `kvorum region move`"
    if all(min(region.replicas, len(region.peers)) <= 2 for region in at_risk):
        return f"a region with fewer than three replicas needs all of them, so {move}"
    return f"start the nodes of the other replicas and wait for their repair, {move}"


def _unknown_regions(reason: str) -> str:
    return (
        f"cannot check the regions ({reason}): check `kvorum status` and try again, or use --force"
        " to skip the check, although a region could lose its quorum"
    )
