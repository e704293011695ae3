"""Pure functions that choose which nodes hold each region's replicas, and which one leads.

One rule places replicas: spread them over zones, then over hosts, and then even out the sizes.
"""

from collections import deque
from collections.abc import Container, Iterable, Mapping, Sequence
from itertools import combinations
from typing import NamedTuple

GAIN_MIN = 1.5
"""A replica is moved only if the two stores' sizes differ by more than this multiple of its size.

With a value above 1, every move reduces the imbalance, so replicas never move back and forth.
"""

TOLERANCE = 0.05
"""Two stores are balanced if their sizes differ by less than this fraction of the larger size."""


class Location(NamedTuple):
    """Where a node runs. Nodes in the same zone, or on the same host, may fail together."""

    zone: str
    host: str


class Crowding(NamedTuple):
    """How many pairs of a region's replicas share a zone, and a host. Less is better."""

    zone_pairs: int
    host_pairs: int


class StoreLoad(NamedTuple):
    """A node that could hold another region replica, with its current load and free disk space."""

    node: int
    location: Location
    size: int  # the total bytes of its replicas
    peers: int
    free_bytes: int


class Placed(NamedTuple):
    """A region that the balancer may move: its size, and the nodes of its replicas and leader."""

    id: int
    size: int
    nodes: tuple[int, ...]
    leader: int


class Move(NamedTuple):
    """A move of a region's replica, or of its leadership, from node `source` to node `target`."""

    region: int
    source: int
    target: int


class LeaderGroup(NamedTuple):
    """Regions whose leaders should be spread evenly. See `leader_moves` for the fields."""

    counts: Mapping[int, int]
    regions: Sequence[Placed]

    def sole_leaderships(self) -> list[int]:
        """Return the regions whose leader's node leads no other."""
        return [region.id for region in self.regions if self.counts.get(region.leader) == 1]


def crowding(replicas: Sequence[Location]) -> Crowding:
    """Count the pairs of replicas that may fail together."""
    zone_pairs = host_pairs = 0
    for one, other in combinations(replicas, 2):
        zone_pairs += one.zone == other.zone
        host_pairs += one.host == other.host
    return Crowding(zone_pairs, host_pairs)


def best_store(stores: Iterable[StoreLoad], others: Sequence[Location]) -> StoreLoad | None:
    """Choose the node for a region's new replica, or return None if `stores` is empty.

    `others` has the locations of the region's other replicas.
    """
    return min(
        stores,
        key=lambda store: (crowding([*others, store.location]), store.size, store.peers),
        default=None,
    )


def peer_move(
    stores: Mapping[int, StoreLoad], regions: Sequence[Placed], keeps_leader: Container[int]
) -> Move | None:
    """Return the replica move that improves the placement most, or None if none does.

    Every replica of `regions` must be on one of `stores`. For the regions in `keeps_leader`, the
    leader is not moved merely to even out sizes, which could undo a `move_for_leadership`.
    """
    best: tuple[tuple[int, ...], Move] | None = None
    for region in regions:
        replicas = [stores[node] for node in region.nodes]
        before = crowding([store.location for store in replicas])
        targets = _targets(stores, region)
        for source in replicas:
            others = [store.location for store in replicas if store is not source]
            # A crowded region may gain from any move, and the others only from an emptier store.
            useful = (each for each in targets if any(before) or _evens_out(region, source, each))
            target = best_store(useful, others)
            if target is None:
                continue
            after = crowding([*others, target.location])
            must_stay = region.id in keeps_leader and source.node == region.leader
            is_worthwhile = _evens_out(region, source, target) and not must_stay
            if after > before or (after == before and not is_worthwhile):
                continue
            benefit = (
                before.zone_pairs - after.zone_pairs,
                before.host_pairs - after.host_pairs,
                # How much the move reduces the sum of the stores' squared sizes.
                region.size * (source.size - target.size - region.size),
            )
            if best is None or benefit > best[0]:
                best = benefit, Move(region.id, source.node, target.node)
    return best[1] if best else None


def move_for_leadership(stores: Mapping[int, StoreLoad], group: LeaderGroup) -> Move | None:
    """Return a move that gives a node that leads nothing a replica that it can lead, or None.

    Even sizes do not ensure that: three nodes may be filled by the same two large regions.
    """
    spare = [region for region in group.regions if group.counts.get(region.leader, 0) > 1]
    for region in sorted(spare, key=lambda each: each.size):
        replicas = [stores[node] for node in region.nodes]
        before = crowding([store.location for store in replicas])
        targets = [store for store in _targets(stores, region) if group.counts[store.node] == 0]
        for source in sorted(replicas, key=lambda store: -store.size):
            others = [store.location for store in replicas if store is not source]
            target = best_store(targets, others)
            if target and crowding([*others, target.location]) <= before:
                return Move(region.id, source.node, target.node)
    return None


def _targets(stores: Mapping[int, StoreLoad], region: Placed) -> list[StoreLoad]:
    return [
        store
        for store in stores.values()
        if store.node not in region.nodes and store.free_bytes >= 2 * region.size
    ]


def _evens_out(region: Placed, source: StoreLoad, target: StoreLoad) -> bool:
    return source.size - target.size > max(GAIN_MIN * region.size, TOLERANCE * source.size)


def leader_moves(counts: Mapping[int, int], regions: Sequence[Placed]) -> list[Move]:
    """Return leadership transfers that even out the number of leaders per node.

    Their net effect is to move one leadership from a node to another that leads at least two fewer
    regions. If the two nodes share no region, the transfers form a chain through others.

    Args:
        counts: The number of leaders on each node that can take one.
        regions: The regions whose leader may change.
    """
    for start in sorted(counts, key=lambda node: (-counts[node], node)):
        paths: dict[int, list[Move]] = {start: []}
        queue = deque([start])
        while queue:
            source = queue.popleft()
            if counts[source] <= counts[start] - 2:
                return paths[source]
            for region in regions:
                for target in region.nodes if region.leader == source else ():
                    if target in counts and target not in paths:
                        paths[target] = [*paths[source], Move(region.id, source, target)]
                        queue.append(target)
    return []
