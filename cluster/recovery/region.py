"""Decides whether a region that has lost its quorum may be recovered, and what that would lose."""

from contextlib import suppress

from ...client import Admin, NotApplied
from ...client.link import perform
from ...client.nodes import read_raft_view
from ...client.regions import (
    RegionInfo,
    descendants,
    has_quorum,
    is_running,
    survives_in_descendants,
    survivors,
)
from ..status.regions import RegionMap, name_regions, show_range

LogEnd = tuple[int, int]
"""The term and the index of a log's last entry. A greater tuple means a more up-to-date log."""


def surviving_ancestor(regions: RegionMap, region: RegionInfo) -> RegionInfo | None:
    """Return the ancestor region that holds the only surviving copy of `region`'s keys, or None.

    A node can have a replica of a parent but of none of its children, if it was down during the
    split or the children have since moved. The parent must then be recovered instead.
    """
    ancestors = list(filter(survivors, _recoverable_ancestors(regions, region)))
    # Of the two parents of a merge, only one may be what the child is waiting for.
    nearest = [each for each in ancestors if each.children == ancestors[0].children]
    return max(nearest, key=lambda each: needs_recovery(regions, each), default=None)


def _recoverable_ancestors(regions: RegionMap, region: RegionInfo) -> list[RegionInfo]:
    """Return the ancestors whose recovery would discard no running replica, nearest first."""
    family = [region]
    for member in family:
        for parent in filter(None, map(regions.find, member.parents)):
            if parent not in family and not survives_in_descendants(regions.regions, parent.id):
                family.append(parent)
    return family[1:]


def recovery_obstacle(regions: RegionMap, region: RegionInfo, node: int, *, is_empty: bool) -> str:
    """Return why a region must not be recovered on `node`, or "" if it may be."""
    if not needs_recovery(regions, region):
        reason = (
            "a majority of its peers is running, and the cluster replaces the others by itself"
            if region.is_serving
            else "its keys are still being copied to its child regions"
        )
        return f"region {region.id} does not need recovery: {reason}"
    left = survivors(region)
    ancestor = None if left else surviving_ancestor(regions, region)
    # Two returning peers could elect a leader, and accept writes that the new region never sees.
    sources = _discarded(regions, region)
    if not (left or ancestor):  # an ancestor's peer could return with the last copy of the keys
        sources += _recoverable_ancestors(regions, region)
    silent = _silent_nodes(regions, sources) - regions.members.draining
    if names := [regions.name(each) for each in sorted(silent)]:
        return (
            f"{' and '.join(names)} may still have writes to the keys of region {region.id}: start"
            f" {'them' if names[1:] else 'it'}, or run `kvorum member remove` for each node that is"
            " permanently lost"
        )
    names = list(map(regions.name, left))
    if left and (is_empty or node not in left):
        return f"the keys of region {region.id} survive on {' and '.join(names)}: recover it there"
    if ancestor:
        return (
            f"region {region.id} has no peer with data, but {regions.name(survivors(ancestor)[0])}"
            f" has an older copy of its keys in region {ancestor.id}: recover that region instead"
        )
    if not (left or is_empty):
        return (
            f"region {region.id} has no running peer with data: add --empty to replace it with an"
            " empty region, and then restore the keys with `kvorum backup restore --region`"
        )
    if node not in regions.reporting:
        return f"{regions.name(node)} is not responding: choose a node that is running"
    return ""


def needs_recovery(regions: RegionMap, region: RegionInfo) -> bool:
    """Return whether a region's keys stay unavailable with the peers that are running."""
    if region.is_serving:
        return not (region.leader or has_quorum(region))
    # A node creates its child peers only after applying the Seal entry, which may need a quorum.
    children = filter(None, map(regions.find, region.children))
    waiting_nodes = {peer.node for each in children for peer in each.peers if peer.state == "down"}
    if waiting_nodes.isdisjoint(survivors(region)):
        return True
    # The catalog drops a sealed region's lost peers, but its Raft group still counts their votes.
    was_recovered = len(region.children) == 1 and not region.is_merged
    voters = 1 if was_recovered else max(len(region.peers), region.replicas)
    return not region.leader and 2 * sum(peer.votes for peer in region.peers) <= voters


def _discarded(regions: RegionMap, region: RegionInfo) -> list[RegionInfo]:
    return [region, *descendants(regions.regions, region.id)]


def _silent_nodes(regions: RegionMap, hosted: list[RegionInfo]) -> set[int]:
    return {peer.node for each in hosted for peer in each.peers} - regions.reporting


def describe_fencing(regions: RegionMap, region: RegionInfo) -> str:
    """Return a warning that tells the operator to stop a region's unresponsive nodes.

    Such a node may only be partitioned, and could accept writes that the recovery then loses.
    Return "" if all of the region's nodes respond.
    """
    silent = sorted(_silent_nodes(regions, _discarded(regions, region)))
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
            view = perform(admin, read_raft_view(regions.members.endpoint(node), region=region.id))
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
    if not region.is_serving:
        discarded = name_regions(descendants(regions.regions, region.id))
        loss += f". That includes every write to {discarded}, which replaced it"
    best = max(ends, key=ends.__getitem__)
    if ends[best] > ends[node]:
        term, index = ends[best]
        loss += (
            f". {regions.name(best)} is further ahead, at index {index} in term {term}, so a"
            " recovery there may lose less"
        )
    return loss
