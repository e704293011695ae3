"""Decides whether a region that has lost its quorum may be recovered."""

from collections.abc import Callable, Collection, Iterable, Sequence

from .region_info import PeerInfo, RegionInfo, has_quorum, is_running


def recovery_obstacle(
    regions: Sequence[RegionInfo],
    region: RegionInfo,
    node: int,
    running: Collection[int],
    removed: Collection[int],
    name: Callable[[int], str] = "node {}".format,
    *,
    is_empty: bool,
) -> str:
    """Return why a region must not be recovered on `node`, or "" if it may be.

    Args:
        regions: All regions, including the sealed ones.
        region: The region to recover.
        node: The ID of the node whose replica provides the keys.
        running: The IDs of the nodes that respond.
        removed: The IDs of the nodes that are being removed, and so never return.
        name: Returns a node's name.
        is_empty: Whether the region is recreated without keys.
    """
    if _survives_in_descendants(regions, region.id):
        return f"region {region.id} has been replaced by regions that are running and hold its keys"
    if not needs_recovery(regions, region):
        reason = (
            "a majority of its replicas is running, and the cluster replaces the others by itself"
            if region.is_serving
            else "its keys are still being copied to its child regions"
        )
        return f"region {region.id} does not need recovery: {reason}"
    left = survivors(region)
    ancestor = None if left else surviving_ancestor(regions, region)
    # Two returning replicas could elect a leader, and accept writes that the new region never sees.
    sources = [region, *descendants(regions, region.id)]
    if not (left or ancestor):  # an ancestor's replica could return with the last copy of the keys
        sources += _recoverable_ancestors(regions, region)
    silent = {peer.node for each in sources for peer in each.peers} - {*running, *removed}
    if names := [name(each) for each in sorted(silent)]:
        return (
            f"{' and '.join(names)} may still have writes to the keys of region {region.id}: start"
            f" {'them' if names[1:] else 'it'}, or run `kvorum member remove` for each node that is"
            " permanently lost"
        )
    if left and (is_empty or node not in left):
        where = " and ".join(map(name, left))
        return f"the keys of region {region.id} survive on {where}: recover it there"
    if ancestor:
        return (
            f"region {region.id} has no replica with data, but {name(survivors(ancestor)[0])}"
            f" has an older copy of its keys in region {ancestor.id}: recover that region instead"
        )
    if not (left or is_empty):
        return (
            f"region {region.id} has no running replica with data: check that its nodes have their"
            " volumes mounted. Otherwise add --empty (in Python, empty=True), which loses all its"
            " keys, and then restore them with `kvorum backup restore --region`"
        )
    if node not in running:
        return f"{name(node)} is not responding: choose a node that is running"
    return ""


def needs_recovery(regions: Sequence[RegionInfo], region: RegionInfo) -> bool:
    """Return whether a region's keys stay unavailable with the replicas that are running."""
    if region.is_serving:
        return not (region.leader or has_quorum(region))
    # A node creates its child replicas only after applying the Seal entry, which may need a quorum.
    children = _find(regions, region.children)
    waiting_nodes = {peer.node for each in children for peer in each.peers if peer.state == "down"}
    if waiting_nodes.isdisjoint(survivors(region)):
        return True
    # The catalog drops a sealed region's lost replicas, but its Raft group counts their votes.
    was_recovered = len(region.children) == 1 and not region.is_merged
    voters = 1 if was_recovered else max(len(region.peers), region.replicas)
    return not region.leader and 2 * sum(peer.votes for peer in region.peers) <= voters


def surviving_ancestor(regions: Sequence[RegionInfo], region: RegionInfo) -> RegionInfo | None:
    """Return the ancestor region that holds the only surviving copy of `region`'s keys, or None.

    A node can have a replica of a parent but of none of its children, if it was down during the
    split or the children have since moved. The parent must then be recovered instead.
    """
    ancestors = list(filter(survivors, _recoverable_ancestors(regions, region)))
    # Of the two parents of a merge, only one may be what the child is waiting for.
    nearest = [each for each in ancestors if each.children == ancestors[0].children]
    return max(nearest, key=lambda each: needs_recovery(regions, each), default=None)


def survivors(region: RegionInfo) -> list[int]:
    """Return the IDs of the nodes that have a running, non-empty replica of the region."""
    oldest = {peer.node: peer for peer in reversed(region.peers)}  # recovery uses the oldest one
    return sorted(node for node, peer in oldest.items() if is_running(peer) and peer.applied_index)


def descendants(regions: Sequence[RegionInfo], region: int) -> list[RegionInfo]:
    """Return the regions that replace `region` after splits, merges and recoveries."""
    by_id = {each.id: each for each in regions}
    family = [by_id[region]] if region in by_id else []
    for member in family:
        family += [each for each in map(by_id.get, member.children) if each and each not in family]
    return family[1:]


def pending_successor(regions: Sequence[RegionInfo], region: int, node: int) -> int:
    """Return the ID of the region that a recovery of `region` is building on `node`, or 0."""
    successors = descendants(regions, region)
    is_building = [each.peers for each in successors] == [(PeerInfo(node, "down"),)]
    is_merged = any(each.is_merged for each in regions if each.id == region)
    return successors[0].id if is_building and not is_merged else 0


def _recoverable_ancestors(regions: Sequence[RegionInfo], region: RegionInfo) -> list[RegionInfo]:
    """Return the ancestors whose recovery would discard no running replica, nearest first."""
    family = [region]
    for member in family:
        for parent in _find(regions, member.parents):
            if parent not in family and not _survives_in_descendants(regions, parent.id):
                family.append(parent)
    return family[1:]


def _survives_in_descendants(regions: Sequence[RegionInfo], region: int) -> bool:
    return any(peer.applied_index for each in descendants(regions, region) for peer in each.peers)


def _find(regions: Sequence[RegionInfo], ids: Iterable[int]) -> list[RegionInfo]:
    return [each for wanted in ids for each in regions if each.id == wanted]
