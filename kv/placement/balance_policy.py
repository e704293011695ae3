"""Spreads the leaders and the replicas of healthy regions. balance.py finds the best move."""

from collections.abc import Container, Iterable, Mapping

from ..commands.command import Command
from ..commands.regions import MovePeer, SetRegionLeader
from .balance import (
    LeaderGroup,
    Move,
    Placed,
    StoreLoad,
    leader_moves,
    move_for_leadership,
    peer_move,
)
from .capacity import SPLIT_PEERS_MAX, Capacity
from .view import ObservedRegion, View


def rebalance(
    view: View, merging: Container[int], capacity: Capacity, copies_max: int
) -> list[Command]:
    """Even out the leaders, or else move one replica. The regions in `merging` are left alone."""
    if not view.settings.balance or view.awaits_reports:
        return []
    movable = [
        _placed(view, region)
        for region in view.regions.values()
        if view.is_settled(region) and region.id not in merging and region.id not in view.held
    ]
    # The busy regions' leaders are spread first. The others then even out the total numbers.
    busy = LeaderGroup(
        _writable_leader_counts(view, (view.regions[each] for each in view.busy)),
        [region for region in movable if region.id in view.busy],
    )
    others = LeaderGroup(
        _writable_leader_counts(view, view.serving()),
        [region for region in movable if region.id not in view.busy],
    )
    if transfers := leader_moves(*busy) or leader_moves(*others):
        return [
            SetRegionLeader(each.region, _generation(view, each), each.target) for each in transfers
        ]
    if view.expects_repairs:
        return []  # the replacement of a node that is down would look like an additional node
    if capacity.is_repairing(view.stores):
        return []
    move = _best_move(view, _targets(capacity, copies_max), movable, busy, others)
    if move is None:
        return []
    return [MovePeer(move.region, _generation(view, move), move.source, move.target)]


def _placed(view: View, region: ObservedRegion) -> Placed:
    nodes = tuple(peer.node for peer in region.peers)
    weight = view.settings.weight(region.size)
    return Placed(region.id, weight, nodes, region.record.preferred_leader)


def _generation(view: View, move: Move) -> int:
    return view.regions[move.region].record.generation


def _writable_leader_counts(view: View, regions: Iterable[ObservedRegion]) -> dict[int, int]:
    counts = view.leader_counts(regions)
    return {node: count for node, count in counts.items() if view.stores[node].free_bytes}


def _targets(capacity: Capacity, copies_max: int) -> dict[int, StoreLoad]:
    """Return the stores, each with the free space that balancing may use."""
    stores = {}
    for node, store in capacity.stores.items():
        is_available = capacity.can_copy([node], copies_max) and store.peers < SPLIT_PEERS_MAX
        stores[node] = store if is_available else store._replace(free_bytes=0)
    return stores


def _best_move(
    view: View,
    stores: Mapping[int, StoreLoad],
    movable: list[Placed],
    busy: LeaderGroup,
    others: LeaderGroup,
) -> Move | None:
    keeps_leader = {*busy.sole_leaderships(), *others.sole_leaderships()}
    move = peer_move(stores, movable, keeps_leader)
    if move or not all(map(view.is_settled, view.serving())):
        return move  # once all have settled, a transfer may be enough to give a node work
    # Only a heavy load is worth copying a region for, such as the larger half of a hot one.
    full_load = view.settings.full_load
    heavy = [each for each in busy.regions if 2 * view.regions[each.id].load > full_load]
    move = move_for_leadership(stores, busy._replace(regions=heavy))
    # A node's only busy region would not be transferred afterwards.
    spare = [each for each in movable if each.id not in keeps_leader]
    return move or move_for_leadership(stores, others._replace(regions=spare))
