"""Decides whether a region that has lost its quorum may be recovered, and what that would lose."""

from contextlib import suppress

from ..client import Admin, NotApplied
from ..client.regions import RegionInfo, descendants, survives_in_descendants
from .regions import RegionMap, client_address, has_quorum, is_running, show_range

LogEnd = tuple[int, int]
"""The term and the index of a log's last entry. A greater tuple means a more up-to-date log."""


def survivors(region: RegionInfo) -> list[int]:
    """Return the IDs of the nodes that have a running, non-empty replica of the region."""
    oldest = {peer.node: peer for peer in reversed(region.peers)}  # recovery uses the oldest peer
    return sorted(node for node, peer in oldest.items() if is_running(peer) and peer.applied_index)


def surviving_ancestor(regions: RegionMap, region: RegionInfo) -> RegionInfo | None:
    """Return the ancestor region that holds the only surviving copy of `region`'s keys, or None.

    A node can have a replica of a parent but of none of its children, if it was down during the
    split or the children have since moved. The parent must then be recovered instead.
    """
    parent = regions.find(region.parent) if region.parent else None
    if parent is None or survives_in_descendants(regions.regions, parent.id):
        return None
    return parent if survivors(parent) else surviving_ancestor(regions, parent)


def recovery_obstacle(regions: RegionMap, region: RegionInfo, node: int, *, is_empty: bool) -> str:
    """Return why a region must not be recovered on `node`, or "" if it may be."""
    if not needs_recovery(regions, region):
        return (
            f"region {region.id} does not need recovery: a majority of its peers is running, and"
            " the cluster replaces the others by itself"
        )
    # Two returning peers could elect a leader, and accept writes that the new region never sees.
    silent = _silent_nodes(regions, region) - regions.members.draining
    if names := [regions.name(each) for each in sorted(silent)]:
        return (
            f"{' and '.join(names)} may still have the latest writes of region {region.id}: start"
            f" {'them' if names[1:] else 'it'}, or run `kvorum member remove` for each node that is"
            " permanently lost"
        )
    left = survivors(region)
    names = list(map(regions.name, left))
    if left and (is_empty or node not in left):
        return f"the keys of region {region.id} survive on {' and '.join(names)}: recover it there"
    if not left and (parent := surviving_ancestor(regions, region)):
        return (
            f"region {region.id} has no peer with data, but {regions.name(survivors(parent)[0])}"
            f" has an older copy of its keys in region {parent.id}: recover that region instead"
        )
    if not (left or is_empty):
        return (
            f"no running node has the keys of region {region.id}: add --empty to replace it with an"
            " empty region, and then restore the keys with `kvorum backup restore --region`"
        )
    if node not in regions.reporting:
        return f"{regions.name(node)} is not responding: choose a node that is running"
    return ""


def needs_recovery(regions: RegionMap, region: RegionInfo) -> bool:
    """Return whether a region's keys stay unavailable with the peers that are running."""
    if region.is_serving:
        return not (region.leader or has_quorum(region))
    # The catalog drops a sealed region's lost peers, but its Raft group still counts their votes.
    voters = max(len(region.peers), region.replicas)
    can_seal = bool(region.leader) or 2 * sum(peer.votes for peer in region.peers) > voters
    children = filter(None, map(regions.find, region.children))
    unbuilt = {peer.node for child in children for peer in child.peers if peer.state == "down"}
    return not can_seal or unbuilt.isdisjoint(survivors(region))


def _silent_nodes(regions: RegionMap, region: RegionInfo) -> set[int]:
    """Return the unresponsive nodes that have a replica which the recovery would discard."""
    discarded = [region, *descendants(regions.regions, region.id)]
    return {peer.node for each in discarded for peer in each.peers} - regions.reporting


def describe_fencing(regions: RegionMap, region: RegionInfo) -> str:
    """Return a warning that tells the operator to stop a region's unresponsive nodes.

    Such a node may only be partitioned, and could accept writes that the recovery then loses.
    Return "" if all of the region's nodes respond.
    """
    silent = sorted(_silent_nodes(regions, region))
    if not silent:
        return ""
    return (
        f"make sure that {' and '.join(map(regions.name, silent))} {'are' if silent[1:] else 'is'}"
        " stopped, or unreachable for clients: a removed node that is only partitioned can accept"
        f" writes for region {region.id} until it reaches the cluster again, and they are lost"
    )


def log_ends(admin: Admin, regions: RegionMap, region: RegionInfo) -> dict[int, LogEnd]:
    """Return the `(term, index)` of the last log entry on each surviving replica, by node ID."""
    ends = {peer.node: (0, peer.applied_index) for peer in region.peers if is_running(peer)}
    for node in ends:
        with suppress(NotApplied):
            view = admin.raft_view(client_address(regions.members, node), region=region.id)
            state = dict(view.state)
            # A log that is compacted to its end shows no term, but all of it is committed.
            term = max((row[0] for row in view.terms), default=state.get("term", 0))
            ends[node] = term, state.get("last", ends[node][1])
    return {node: ends[node] for node in survivors(region)}


def describe_loss(
    regions: RegionMap, region: RegionInfo, node: int, ends: dict[int, LogEnd]
) -> str:
    """Return a warning about the writes that are lost if the region is recovered from `node`.

    The warning also names the node with the most up-to-date log, if that is another one. `ends`
    maps each surviving node to the term and index of its last log entry.
    """
    keys = show_range(region.space, region.start, region.end)
    if node not in ends:
        return f"region {region.id} has no peer left, so {keys} are lost"
    term, index = ends[node]
    loss = (
        f"the log of region {region.id} on {regions.name(node)} ends at index {index} in term"
        f" {term}, and any later writes to {keys} are lost, even if they were acknowledged"
    )
    best = max(ends, key=ends.__getitem__)
    if ends[best] > ends[node]:
        term, index = ends[best]
        loss += (
            f". {regions.name(best)} is further ahead, at index {index} in term {term}, so a"
            " recovery there loses less"
        )
    return loss
