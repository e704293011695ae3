"""Pure functions that choose which nodes host each region's replicas, and which one leads."""

from collections import Counter, deque
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import NamedTuple

GAIN_MIN = 1.5
"""A peer is moved only if the two stores' sizes differ by more than this multiple of its size.

With a value above 1, every move reduces the imbalance, so peers never move back and forth.
"""

TOLERANCE = 0.05
"""Two stores are balanced if their sizes differ by less than this fraction of the larger size."""


class StoreLoad(NamedTuple):
    """A node that could host another region replica, with its current load and free disk space."""

    node: int
    host: str
    size: int  # the total bytes of its peers
    peers: int
    free_bytes: int


class Placed(NamedTuple):
    """A region that the balancer may move: its size, and the nodes of its replicas and leader."""

    id: int
    size: int
    nodes: tuple[int, ...]
    leader: int


class Move(NamedTuple):
    """A move of a region's peer, or of its leadership, from node `source` to node `target`."""

    region: int
    source: int
    target: int


def best_store(stores: Iterable[StoreLoad], hosts: Collection[str]) -> StoreLoad | None:
    """Choose the node for a region's new replica, or return None if `stores` is empty.

    `hosts` lists the machines of the region's other replicas. The machine with the fewest of them
    is preferred, and then the node with the least data.
    """
    used = Counter(hosts)
    return min(stores, key=lambda one: (used[one.host], one.size, one.peers), default=None)


def peer_move(stores: Mapping[int, StoreLoad], regions: Sequence[Placed]) -> Move | None:
    """Return the replica move that best balances the stores, or None if they are balanced.

    Spreading a region over more machines takes priority over evening out the stores' sizes. Every
    replica of `regions` must be on one of `stores`.
    """
    ascending = sorted(stores.values(), key=lambda store: (store.size, store.node))
    best: tuple[tuple[int, int], Move] | None = None
    for region in regions:
        hosts = Counter(stores[node].host for node in region.nodes)
        for source in map(stores.__getitem__, region.nodes):
            for target in ascending:
                if target.node in region.nodes or target.free_bytes < 2 * region.size:
                    continue
                crowding = hosts[target.host] - (target.host == source.host)
                spread = hosts[source.host] - 1 - crowding
                gap = source.size - target.size
                is_worthwhile = gap > max(GAIN_MIN * region.size, TOLERANCE * source.size)
                # The second number is how much the move reduces the sum of the squared sizes.
                benefit = spread, region.size * (gap - region.size)
                if (spread > 0 or (spread == 0 and is_worthwhile)) and (
                    best is None or benefit > best[0]
                ):
                    best = benefit, Move(region.id, source.node, target.node)
    return best[1] if best else None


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
