"""The read-only view of the cluster from which the placement policies decide.

observer.py builds one for each run of the controller. Nothing here reads a clock or changes state.
"""

from collections import Counter
from collections.abc import Collection, Iterable, Mapping
from enum import Enum, auto
from itertools import pairwise
from typing import NamedTuple

from ...messages.hello import node_of
from ...messages.regions import (
    SERVING,
    VOTES,
    WAITING,
    PeerReport,
    RegionCatalog,
    RegionRecord,
    RegionState,
)
from . import balance
from .settings import PlacementSettings
from .sizing import SpaceShape

DOWN_REPORTS = 4
"""A store counts as down after this many missed reports, and gets no new replicas or leaders."""

DISK_FACTOR = 2
"""A region is assumed to take this multiple of the size of its keys and values on disk."""


class Cluster(NamedTuple):
    """The placement controller's input: the catalog of regions, the nodes and their limits."""

    catalog: RegionCatalog
    servers: Collection[int]  # the members of the system region
    draining: Collection[int] = ()  # the nodes that are being removed
    hosts: Mapping[int, str] = {}  # by node; a node that is missing has a host of its own
    history_ms: int = 0  # how long sealed regions stay readable
    space_bytes_max: int = 0  # 0 for no quota
    reserved: Collection[int] = ()  # the servers that are about to be restarted or wiped
    is_restoring: bool = False  # empty regions are about to be filled from a backup
    zones: Mapping[int, str] = {}  # by node; a node that is missing counts its host as its zone
    sealed_bytes_max: int | None = None  # the disk space that sealed regions may keep on a node

    def location(self, node: int) -> balance.Location:
        host = self.hosts.get(node) or f"node {node}"
        return balance.Location(self.zones.get(node) or host, host)

    def crowding(self, nodes: Iterable[int]) -> balance.Crowding:
        """Return how crowded a region with replicas on these nodes would be."""
        return balance.crowding([self.location(node) for node in nodes])

    @property
    def staying_nodes(self) -> set[int]:
        """The members that are not being removed, whether they are up or down."""
        return set(map(node_of, self.servers)).difference(self.draining)


class ObservedPeer(NamedTuple):
    """A replica in the catalog, and what is known about it and its store."""

    id: int
    node: int
    is_leaving: bool = False  # a move has begun to replace it
    flags: int | None = None  # None without a recent report
    is_up: bool = True  # its store has reported recently
    is_disk_full: bool = False
    is_gone: bool = False  # it is damaged, or its store is no longer a member
    must_leave: bool = False  # it is gone, or its store has timed out or is being removed

    def has(self, flag: int) -> bool:
        """Return whether the replica has recently reported a flag."""
        return self.flags is not None and bool(self.flags & flag)


class ObservedRegion(NamedTuple):
    """A region's record in the catalog, and what its replicas report."""

    record: RegionRecord
    peers: tuple[ObservedPeer, ...]
    leader: PeerReport | None = None  # of the latest term that any replica reports
    size: int = 0  # according to its most up-to-date replica
    load: int = 0
    departed: tuple[int, ...] = ()  # replicas that Raft has removed, but the catalog still lists
    has_committed: bool = True  # its own Raft group has committed an entry

    @property
    def id(self) -> int:
        return self.record.id

    @property
    def state(self) -> RegionState:
        return self.record.state

    @property
    def is_unplaced(self) -> bool:
        """Whether it is the first region of a new space, and has no replicas yet."""
        return self.state is RegionState.PENDING and not (self.peers or self.record.parents)

    @property
    def disk_bytes(self) -> int:
        return DISK_FACTOR * self.size

    @property
    def nodes(self) -> set[int]:
        return {peer.node for peer in self.peers}

    @property
    def desired_peers(self) -> list[ObservedPeer]:
        return [peer for peer in self.peers if not peer.is_leaving]


class CopyPhase(Enum):
    """What a split or a merge that has begun is waiting for."""

    COPYING = auto()  # a majority has not caught up yet, or another store is still advancing
    NO_ROOM = auto()  # a store that is needed has no room for the copy
    STRAGGLING = auto()  # a majority has caught up, and the other stores are not advancing
    PREPARED = auto()  # every store that is worth waiting for has caught up
    CLOSING = auto()  # the parents are finishing their transactions
    BROKEN = auto()  # a replica must be replaced, which is impossible during a copy


class Copy(NamedTuple):
    """A split or a merge whose parents still serve."""

    phase: CopyPhase
    phase_ms: int = 0  # how long it has been in that phase
    nodes_without_room: tuple[int, ...] = ()


class View(NamedTuple):
    """Everything that a decision depends on.

    A field whose name ends in `_for_ms` lists the regions or spaces for which a condition holds,
    each with the time for which it has held without interruption.
    """

    cluster: Cluster
    settings: PlacementSettings
    regions: Mapping[int, ObservedRegion]
    stores: Mapping[int, balance.StoreLoad]  # by node; those that are up and may take new replicas
    shapes: Mapping[bytes, SpaceShape]  # by space
    report_age_ms: Mapping[int, int]  # by node, for those that are up
    awaits_reports: bool = False  # a store has not reported to this controller yet, but soon may
    expects_repairs: bool = False  # a serving region has a leader, and a replica on a silent store
    busy: Collection[int] = ()  # the regions with enough load to deserve a leader of their own
    held: Collection[int] = ()  # the regions that an operator has recently placed by hand
    excess_history: Collection[int] = ()  # the oldest sealed regions beyond `sealed_bytes_max`
    copies: Mapping[int, Copy] = {}  # by the parent that `acts_for_partners`
    unplaced_for_ms: Mapping[int, int] = {}  # new spaces' regions that are ready to get replicas
    sealed_for_ms: Mapping[int, int] = {}
    stranded_for_ms: Mapping[int, int] = {}  # sealed, leaderless and not needed by their children
    idle_for_ms: Mapping[int, int] = {}  # small and idle together with their left neighbor
    too_many_regions_for_ms: Mapping[bytes, int] = {}

    def serving(self) -> list[ObservedRegion]:
        """Return the regions that own their keys."""
        return [region for region in self.regions.values() if region.state in SERVING]

    def sealed(self) -> list[ObservedRegion]:
        """Return the regions that serve only their history."""
        return [region for region in self.regions.values() if region.state is RegionState.SEALED]

    def neighbors(self) -> list[tuple[ObservedRegion, ObservedRegion]]:
        """Return each pair of adjacent regions, except in spaces that are being dropped."""
        serving = sorted(self.serving(), key=lambda each: (each.record.space, each.record.start))
        return [
            (left, right)
            for left, right in pairwise(serving)
            if left.record.space == right.record.space and not self.is_dropping(left)
        ]

    def partners(self, region: ObservedRegion) -> list[ObservedRegion]:
        """Return both parents of a region's merge, or else only the region itself."""
        return [self.regions[each.id] for each in self.cluster.catalog.partners(region.record)]

    def acts_for_partners(self, region: ObservedRegion) -> bool:
        """Return False for one parent of a merge, because a single command advances both."""
        return region.id == min(each.id for each in self.partners(region))

    def is_dropping(self, region: ObservedRegion) -> bool:
        """Return whether a region's space is being dropped."""
        return self.cluster.catalog.spaces[region.record.space].is_dropping

    def is_settled(self, region: ObservedRegion) -> bool:
        """Return whether a region is healthy, and no change is in progress."""
        if region.leader is None or region.leader.generation != region.record.generation:
            return False
        return region.state is RegionState.ACTIVE and all(
            peer.has(VOTES) and not peer.is_leaving and peer.node in self.stores
            for peer in region.peers
        )

    def can_drain(self, region: ObservedRegion) -> bool:
        """Return whether a region, and its partner in a merge, can finish their transactions."""
        leaders = (each.leader for each in self.partners(region))
        return all(leader and not leader.flags & WAITING for leader in leaders)

    def is_needed_by_children(self, region: ObservedRegion) -> bool:
        """Return whether a sealed region may have the only copy of a child's keys."""
        children = filter(None, map(self.regions.get, region.record.children))
        return not all(each.has_committed or each.state is RegionState.SEALED for each in children)

    def leader_counts(self, regions: Iterable[ObservedRegion]) -> dict[int, int]:
        """Return how many of `regions` each of the `stores` is meant to lead."""
        counts = Counter(region.record.preferred_leader for region in regions)
        return {node: counts[node] for node in self.stores}
