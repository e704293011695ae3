"""Plans the recovery of a region, and describes what it would lose.

client/admin/recovery.py decides if it may run, and `Admin.recover_region` carries it out.
"""

import time
from collections.abc import Callable
from typing import NamedTuple

from ...client import Admin
from ...client._sync.link import perform
from ...client.admin.nodes import read_raft_view
from ...client.admin.progress import ProgressWait
from ...client.admin.recovery import descendants, needs_recovery, surviving_ancestor, survivors
from ...client.admin.region_admin import REGION_TIMEOUT_S
from ...client.admin.region_info import RegionInfo, copy_milestones, is_running
from ...client.target import TIMEOUT_S
from ...config import ConfigError
from ..handle import OperationError
from ..status.members import GRACE_S
from ..status.regions import READ_INTERVAL_S, RegionMap, name_regions, show_range

LogEnd = tuple[int, int]
"""The term and the index of a log's last entry. A greater tuple means a more up-to-date log."""


class RecoveryPlan(NamedTuple):
    """A recovery that may run, and the warnings that the operator must see first."""

    node: int  # the ID of the node whose replica provides the keys
    loss: str  # see `describe_loss`
    fencing: str  # see `describe_fencing`


class AlreadyRecovered(NamedTuple):
    """An earlier recovery has replaced the region, or is still replacing it."""

    successor: int  # the ID of the new region


def plan_recovery(
    admin: Admin,
    read: Callable[[], RegionMap],
    region_id: int,
    name: str,
    *,
    is_empty: bool,
    is_confirmed: bool,
) -> RecoveryPlan | AlreadyRecovered:
    """Check that a region may be recovered on a node, and find out what that would lose.

    Args:
        admin: Reads the logs of the surviving replicas.
        read: Returns the current regions.
        region_id: The region to recover.
        name: The node's name or ID.
        is_empty: Whether the region is to be recreated without keys.
        is_confirmed: Whether the plan will be carried out. The checks must then pass for a few
            seconds, because a node that has just started may not run its replicas yet.

    Raises:
        ConfigError: The region must not be recovered, or not on that node.
    """
    deadline = time.monotonic() + (GRACE_S if is_confirmed else 0)
    while True:
        regions = read()
        node = regions.node_id(name)
        ancestor = _find_surviving_ancestor(regions, region_id)
        has_lost_children = ancestor is not None and needs_recovery(regions.regions, ancestor)
        if not has_lost_children and (successor := _successor(regions, region_id)):
            return AlreadyRecovered(successor)
        region = ancestor or regions.serving_region(region_id, "use `kvorum recover`")
        if obstacle := regions.recovery_obstacle(region, node, is_empty=is_empty):
            raise ConfigError(obstacle)
        if time.monotonic() >= deadline:
            break
        time.sleep(READ_INTERVAL_S)
    loss = describe_loss(regions, region, node, log_ends(admin, regions, region))
    return RecoveryPlan(node, loss, describe_fencing(regions, region))


def wait_for_successor(
    read: Callable[[], RegionMap], region_id: int, successor: int, timeout: float | None
) -> None:
    """Wait until the region that replaces a recovered one has a leader, or is replaced in turn.

    Raises:
        OperationError: The timeout has passed or, without one, the copy has stopped advancing.
    """
    wait = ProgressWait(timeout)
    while True:
        regions = read()
        info = regions.find(successor)
        if info is None or info.leader or info.children:
            return
        wait.record(copy_milestones(each for each in regions.regions if each.id == region_id))
        if wait.is_over(REGION_TIMEOUT_S):
            raise OperationError(f"region {successor} has no leader: see `kvorum region list`")
        time.sleep(READ_INTERVAL_S)


def _find_surviving_ancestor(regions: RegionMap, region_id: int) -> RegionInfo | None:
    """Return the region with this ID if it has the only surviving copy of a descendant's keys."""
    ancestors = (surviving_ancestor(regions.regions, each) for each in regions.serving)
    return next((each for each in ancestors if each and each.id == region_id), None)


def _successor(regions: RegionMap, region_id: int) -> int:
    """Return the ID of the region that replaces `region_id` after a recovery, or 0 if none does."""
    info = regions.find(region_id)
    if info is None or len(info.children) != 1 or info.is_merged:  # a split has two
        return 0
    return info.children[0] if info.state == "sealed" or survivors(info) else 0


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
