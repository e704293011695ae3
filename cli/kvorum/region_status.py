"""The parts of `kvorum status` that appear only if a sharded space exists."""

from collections.abc import Iterator

from rich.text import Text

from ...client.admin.monitor import SILENT, ClusterStatus
from ...client.admin.region_info import RegionInfo
from ...cluster.status.regions import LOST_QUORUM_ADVICE, RegionMap, name_regions
from ..output import format_bytes

COLUMNS = ("regions", "leaders", "size")


def summary(view: ClusterStatus, regions: RegionMap | None) -> Text | None:
    """Render the number of regions and how many are unavailable, or None if there are none.

    Without `regions`, which need a login, the numbers come from the nodes' counters.
    """
    if regions and regions.regions:
        total = len(regions.serving)
        leaderless = len(regions.leaderless)
    else:
        reported = view.health(view.leader or min(view.statuses, default=0)).regions
        total = reported.total or 0
        leaderless = reported.without_leader or 0
    if not total:
        return None
    count = f"{total:,} region{'s' * (total != 1)}"
    if leaderless and regions and len(_silent(regions)) == leaderless:
        return Text(f"{leaderless:,} of {count} {SILENT}", "yellow")
    return Text(f"{leaderless:,} of {count} unavailable", "red") if leaderless else Text(count)


def warnings(regions: RegionMap) -> Iterator[Text]:
    """Yield the warnings about regions for `kvorum status`.

    There is one line for each kind of problem, such as a lost quorum, and one for each node that is
    being removed but still holds regions.
    """
    if regions.error:
        yield Text(f"the regions are unknown: {regions.error}", "yellow")
    lost = list(filter(regions.has_lost_quorum, regions.leaderless))
    silent = _silent(regions)
    electing = [each for each in regions.leaderless if each not in lost and each not in silent]
    unconfirmed = list(filter(regions.silent_peers, regions.under_replicated))
    short = [each for each in regions.under_replicated if each not in unconfirmed]
    problems = (
        ("no quorum", lost, LOST_QUORUM_ADVICE),
        ("leader unknown", silent, f"some replicas are {SILENT}"),
        ("no leader", electing, "if that lasts, check the nodes' peer and client ports"),
        (f"some replicas are {SILENT}", unconfirmed, "see `kvorum region list`"),
        ("too few replicas", short, "see `kvorum region list`"),
        ("too large", _indivisible(regions), "a single shard key cannot be split"),
    )
    for problem, affected, advice in problems:
        if affected:
            line = f"{name_regions(affected)}: {problem}" + (f"; {advice}" if advice else "")
            yield Text(line, "yellow" if affected[0].leader else "red")
    for node in sorted(regions.members.draining):
        if held := regions.held_by(node):
            line = f"{regions.name(node)} is being removed, and still has {name_regions(held)}"
            yield Text(line, "yellow")


def node_fields(regions: RegionMap, node: int) -> dict[str, int | None]:
    """Return a node's JSON fields: how many regions it holds and leads, and the bytes it holds."""
    held = [
        each
        for each in regions.regions
        if each.is_serving
        if any(peer.node == node and not regions.is_lost(peer) for peer in each.peers)
    ]
    fields = {
        "regions": len(held),
        "leaders": sum(region.leader == node for region in held),
        "region_bytes": sum(region.size for region in held),
    }
    return {name: None if regions.error else value for name, value in fields.items()}


def node_cells(regions: RegionMap, node: int) -> dict[str, str]:
    """Return a node's region count, leader count and data size as text, keyed by column name."""
    count, leaders, size = node_fields(regions, node).values()
    return dict(zip(COLUMNS, (str(count), str(leaders), format_bytes(size or 0)), strict=True))


def summary_fields(regions: RegionMap) -> dict[str, object] | None:
    """Build the `regions` field of `kvorum status --json`: a count, and the unhealthy regions.

    Returns None if the list of regions could not be read.
    """
    if regions.error:
        return None
    return {
        "count": len(regions.serving),
        "leaderless": [each.id for each in regions.leaderless],
        "under_replicated": [each.id for each in regions.under_replicated],
        "indivisible": [each.id for each in _indivisible(regions)],
    }


def _silent(regions: RegionMap) -> list[RegionInfo]:
    """Return the regions whose leader may be on a silent node."""
    candidates = filter(regions.silent_peers, regions.leaderless)
    return [each for each in candidates if not regions.has_lost_quorum(each)]


def _indivisible(regions: RegionMap) -> list[RegionInfo]:
    return [region for region in regions.serving if region.is_indivisible]
