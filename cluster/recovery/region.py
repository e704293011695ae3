"""Describes what the recovery of a region would lose.

client/admin/recovery.py decides if it may run.
"""

from ...client import Admin
from ...client._sync.link import perform
from ...client.admin.nodes import read_raft_view
from ...client.admin.recovery import descendants, survivors
from ...client.admin.region_info import RegionInfo, is_running
from ...client.target import TIMEOUT_S
from ..status.regions import RegionMap, name_regions, show_range

LogEnd = tuple[int, int]
"""The term and the index of a log's last entry. A greater tuple means a more up-to-date log."""


def describe_fencing(regions: RegionMap, region: RegionInfo) -> str:
    """Return a warning that tells the operator to stop a region's unresponsive nodes.

    Such a node may only be partitioned, and could accept writes that the recovery then loses.
    Return "" if all of the region's nodes respond.
    """
    discarded = region, *descendants(regions.regions, region.id)
    silent = sorted({peer.node for each in discarded for peer in each.peers} - regions.reporting)
    if not silent:
        return ""
    names = " and ".join(map(regions.name, silent))
    verb = "are" if len(silent) > 1 else "is"
    return (
        f"make sure that {names} {verb}"
        " stopped, or unreachable for clients: a removed node that is only partitioned can accept"
        f" writes for region {region.id} until it reaches the cluster again, and they are lost"
    )


def log_ends(admin: Admin, regions: RegionMap, region: RegionInfo) -> dict[int, LogEnd]:
    """Return the `(term, index)` of the last log entry on each surviving replica, by node ID.

    Raises:
        Unavailable: A survivor does not answer. A guess could recommend the less complete log.
    """
    applied = {peer.node: peer.applied_index for peer in region.peers if is_running(peer)}
    ends = {}
    for node in survivors(region):
        endpoint = regions.members.endpoint(node)
        view = perform(admin, read_raft_view(endpoint, region=region.id, timeout=TIMEOUT_S))
        state = dict(view.state)
        # A log that is compacted to its end shows no term, but all of it is committed.
        terms = [term for term, *_ in view.terms]
        last_term = max(terms, default=state.get("term", 0))
        ends[node] = last_term, state.get("last", applied[node])
    return ends


def describe_loss(
    regions: RegionMap, region: RegionInfo, node: int, ends: dict[int, LogEnd]
) -> str:
    """Return a warning about the writes that are lost if the region is recovered from `node`.

    The warning also names the node with the most up-to-date log, if that is another one. `ends`
    maps each surviving node to the term and index of its last log entry.
    """
    keys = show_range(region.space, region.start, region.end)
    if node not in ends:
        return f"region {region.id} has no replica left, so {keys} are lost"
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
