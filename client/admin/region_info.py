"""Status information about regions, the Raft groups that each hold a key range of a sharded space.

It combines the cluster's list of regions (the catalog) with each node's report on its replicas.
"""

from collections import defaultdict
from collections.abc import Collection, Hashable, Iterable, Mapping
from typing import Literal, NamedTuple

from ...kv.placement.health import RegionHealth, replica_goal
from ...messages.regions import (
    COPYING,
    DAMAGED,
    HOT,
    INDIVISIBLE,
    SEALED,
    VOTES,
    Boundary,
    PeerReport,
    RegionPeer,
    RegionRecord,
    RegionState,
    ShardedSpace,
    Sharding,
)

PeerState = Literal["voter", "joining", "leaving", "damaged", "down"]


class PeerInfo(NamedTuple):
    """One replica of a region.

    Attributes:
        node: The ID of the node that holds it.
        state: Its role or condition, such as "voter". It is "down" if the node did not respond, or
            is not running this replica.
        term: Its Raft term.
        applied_index: The last log entry that it has applied.
        votes: Whether it is running and counts toward a quorum. This can be true even while the
            replica is being removed.
    """

    node: int
    state: PeerState
    term: int = 0
    applied_index: int = 0
    votes: bool = False


class RegionInfo(NamedTuple):
    """A region: the Raft group that holds the keys in `[start, end)` of a sharded space.

    Attributes:
        id: Its ID, which is never reused.
        space: The name of its space.
        start: The start of its key range, inclusive.
        end: The exclusive end of its range, or b"" if it is the last region of its space.
        state: "pending" (being created), "active", "splitting" or "merging" (copying its keys to
            the regions that will replace it), "sealing" (being closed to writes) or "sealed"
            (closed to writes, and serving only past revisions).
        leader: The ID of the node that leads it, or 0 if no responding node does.
        preferred_leader: The ID of the node that should lead it.
        peers: Its replicas.
        replicas: How many replicas it should have, if the cluster has that many nodes.
        size: The bytes of its current keys and values.
        keys: The number of its keys.
        load: The operations per second that it serves.
        is_hot: Whether its load has been high enough for a split for a while.
        is_indivisible: Whether it exceeds `region_bytes_max` but cannot be split, because all its
            keys have the same shard key (the key prefix that keeps keys in one region).
        parents: The IDs of the regions that it replaces: one after a split, two after a merge.
        children: The IDs of the regions that replace it.
        is_merged: Whether it is being replaced, or has been, because of a merge.
        is_start_kept: Whether automatic merging leaves its start alone, as after a manual split.
        progress: While its keys are being copied, the percentage that the slowest copy has reached.
            Otherwise None.
    """

    id: int
    space: str
    start: bytes
    end: bytes
    state: str
    leader: int
    preferred_leader: int
    peers: tuple[PeerInfo, ...]
    replicas: int
    size: int
    keys: int
    load: int
    is_hot: bool
    is_indivisible: bool
    parents: tuple[int, ...]
    children: tuple[int, ...]
    is_merged: bool = False
    is_start_kept: bool = True
    progress: int | None = None

    @property
    def is_serving(self) -> bool:
        """Whether the region currently serves its key range.

        This is False in the states "pending" (not started yet) and "sealed" (closed to writes
        because it was replaced or its space was dropped).
        """
        return self.state not in ("pending", "sealed")

    @property
    def is_settled(self) -> bool:
        """Whether the region is active, has a leader, and has only running voters as replicas."""
        are_voters = all(peer.state == "voter" for peer in self.peers)
        return self.state == "active" and self.leader != 0 and are_voters


def copy_milestones(regions: Iterable[RegionInfo]) -> list[Hashable]:
    """Return how far the copies of these regions have come, for a `ProgressWait`."""
    return [
        (region.id, frozenset(peer.node for peer in region.peers), region.progress)
        for region in regions
        if region.progress is not None
    ]


def is_current(region: RegionInfo) -> bool:
    """Return whether a region is responsible for its key range. Lists omit the others by default.

    The first region of a new space is responsible even before it serves.
    """
    is_first = region.state == "pending" and not (region.parents or region.children)
    return region.is_serving or is_first


def holds_key(region: RegionInfo, space: bytes, key: bytes) -> bool:
    """Return whether a key of a space is in a region's range."""
    is_in_range = region.start <= key and (not region.end or key < region.end)
    return is_in_range and region.space == space.decode(errors="replace")


def is_running(peer: PeerInfo) -> bool:
    """Return whether a replica takes part in its Raft group."""
    return peer.state not in ("down", "damaged")


def quorum(peers: Iterable[PeerInfo]) -> int:
    """Return how many of a region's replicas a write needs.

    A replica that is down is assumed to be a voter, because its role cannot be queried.
    """
    return sum(peer.votes or not is_running(peer) for peer in peers) // 2 + 1


def has_quorum(region: RegionInfo, among: Collection[int] | None = None) -> bool:
    """Return whether a majority of a region's voters is running.

    If `among` is given, only replicas on those nodes count as running.
    """
    running = sum(peer.votes and (among is None or peer.node in among) for peer in region.peers)
    return running >= quorum(region.peers)


def is_short_of_replicas(region: RegionInfo, stores: int) -> bool:
    """Return whether a region has fewer running voters than it should on `stores` nodes."""
    return sum(peer.votes for peer in region.peers) < replica_goal(region.replicas, stores)


def describe_regions(
    spaces: Mapping[bytes, ShardedSpace],
    records: Iterable[RegionRecord],
    reports: Mapping[int, PeerReport],
) -> list[RegionInfo]:
    """Apply `describe_region` to each record, and order the results by space and key."""
    regions = (describe_region(record, spaces[record.space], reports) for record in records)
    return sorted(regions, key=lambda region: (region.space, region.start, region.id))


def describe_region(
    record: RegionRecord, space: ShardedSpace, reports: Mapping[int, PeerReport]
) -> RegionInfo:
    """Build a region's status from its stored metadata (`record`) and its replicas' reports.

    `reports` maps replica IDs to their status reports.
    """
    health = RegionHealth(record, reports)
    leader = health.leader
    flags = (leader or health.most_current).flags
    percentages = [each.progress for each in health.reports.values() if each.flags & COPYING]
    is_merging = record.merge_lag and record.state is RegionState.SPLITTING
    return RegionInfo(
        record.id,
        record.space.decode(errors="replace"),
        record.start,
        record.end,
        "merging" if is_merging else record.state.name.lower(),
        leader.leader if leader else 0,
        record.preferred_leader,
        tuple(_describe_peer(peer, health) for peer in record.peers),
        space.replicas,
        health.most_current.size,
        health.most_current.keys,
        health.load,
        bool(flags & HOT),
        bool(flags & INDIVISIBLE),
        record.parents,
        record.children,
        record.merge_lag is not None,
        record.boundary is Boundary.CHOSEN,
        min(percentages, default=None),
    )


def describe_unlisted(
    known: Iterable[PeerReport], reports: Mapping[int, PeerReport]
) -> list[RegionInfo]:
    """Build region statuses for a user who lacks the permission to list the regions.

    Only the status reports of the replicas are used, so keyspace names and key ranges are left
    empty. The replication factor is estimated by counting the voting and the damaged replicas.

    Args:
        known: The latest report of each replica, even if its node no longer responds.
        reports: The reports from the nodes that still respond, by replica ID.
    """
    by_region: defaultdict[int, list[PeerReport]] = defaultdict(list)
    for report in known:
        by_region[report.region].append(report)
    regions = []
    for region, own in by_region.items():
        if region and any(each.peer in reports for each in own):
            is_sealed = any(each.flags & SEALED for each in own)
            state = RegionState.SEALED if is_sealed else RegionState.ACTIVE
            peers = tuple(RegionPeer(each.peer, 0) for each in own)
            replicas = sum(bool(each.flags & (VOTES | DAMAGED)) for each in own)
            if replicas > 2 and replicas % 2 == 0:
                replicas -= 1  # one is most likely being replaced, or has been
            record = RegionRecord(region, b"", b"", b"", state, peers=peers)
            space = ShardedSpace(b"", 0, 0, Sharding(b""), replicas)
            regions.append(describe_region(record, space, reports))
    return regions


def _describe_peer(peer: RegionPeer, health: RegionHealth) -> PeerInfo:
    report = health.reports.get(peer.id)
    if report is None:
        return PeerInfo(peer.node, "down")
    if health.is_damaged(peer):
        return PeerInfo(peer.node, "damaged")
    votes = health.votes(peer)
    state: PeerState = "leaving" if peer.is_leaving else "voter" if votes else "joining"
    return PeerInfo(peer.node, state, report.term, report.applied_index, votes)
