"""Gives each region the replicas that it should have: its first ones, and their replacements."""

from collections.abc import Collection

from ...messages.hello import node_of
from ...messages.region_waits import Wait
from ...messages.regions import SEALED, STORE_PEERS_MAX, VOTES, RegionState
from ..commands.command import Command
from ..commands.regions import CancelMove, DropPeer, MovePeer, PlaceRegion, SetRegionLeader
from .balance import best_store
from .capacity import Capacity
from .health import replica_goal
from .view import DOWN_REPORTS, ObservedPeer, ObservedRegion, View


def repair(
    view: View, region: ObservedRegion, capacity: Capacity, repairs_max: int
) -> list[Command]:
    """Return the commands that place a region, or that replace its failed replicas or leader."""
    if region.id in view.unplaced_for_ms:
        return _place(view, region, capacity)
    if region.state is RegionState.ACTIVE:
        return _repair_group(view, region, capacity, repairs_max)
    if region.state is not RegionState.SEALED:
        _note_wait(view, region, capacity, Wait.SPLIT_OR_MERGE_RUNNING)
        return []  # the replicas of a split or a merge cannot change
    if any(peer.is_gone for peer in region.peers):
        return [DropPeer(region.id, peer.id) for peer in region.peers if peer.is_gone]
    if region.id in view.stranded_for_ms:
        return _abandon(view, region)
    if view.is_needed_by_children(region):
        _note_wait(view, region, capacity, Wait.SPLIT_OR_MERGE_RUNNING)
        return []
    return _repair_group(view, region, capacity, repairs_max)


def _replicas(view: View, region: ObservedRegion) -> int:
    space = view.cluster.catalog.spaces[region.record.space]
    return replica_goal(space.replicas, len(view.cluster.staying_nodes))


def _note_wait(view: View, region: ObservedRegion, capacity: Capacity, reason: Wait) -> None:
    """Record why a region is not being repaired, unless it needs no repair."""
    desired = region.desired_peers
    has_failed_peer = any(peer.must_leave or not peer.is_up for peer in desired)
    if has_failed_peer or 0 < len(desired) < _replicas(view, region):
        capacity.note_wait([region], "repair", reason)


def _best_node(
    view: View,
    region: ObservedRegion,
    capacity: Capacity,
    others: Collection[int],
    occupied: Collection[int] = (),
) -> int | Wait:
    """Choose the node for a new replica, given the nodes of the `others` that the region will have.

    Returns the reason instead if no node can take it.
    """
    spare = [
        store
        for node, store in capacity.stores.items()
        if node not in others and node not in occupied
    ]
    if not spare:
        return Wait.NO_SPARE_NODE
    with_room = [store for store in spare if store.free_bytes > region.size]
    if not with_room:
        return Wait.NO_DISK_SPACE
    candidates = [store for store in with_room if store.peers < STORE_PEERS_MAX]
    best = best_store(candidates, [view.cluster.location(node) for node in others])
    return best.node if best else Wait.TOO_MANY_PEERS


def _place(view: View, region: ObservedRegion, capacity: Capacity) -> list[Command]:
    replicas = _replicas(view, region)
    nodes: list[int] = []
    while len(nodes) < replicas:
        node = _best_node(view, region, capacity, nodes)
        if isinstance(node, Wait):
            break
        capacity.add_peer(region, node)
        nodes.append(node)
    # Without a replica to spare, a store that died after its last report would cost the quorum.
    if len(nodes) < replicas:
        unplaced_ms = view.unplaced_for_ms[region.id]
        nodes = [node for node in nodes if view.report_age_ms[node] < unplaced_ms]
    # With fewer replicas, the region would acknowledge writes that a minority of stores can lose.
    if 2 * len(nodes) > replicas:
        leaders = view.leader_counts(view.serving())
        return [PlaceRegion(region.id, tuple(sorted(nodes, key=leaders.__getitem__)))]
    return []


def _repair_group(
    view: View, region: ObservedRegion, capacity: Capacity, repairs_max: int
) -> list[Command]:
    """Replace, add or remove one replica. Otherwise, replace a preferred leader that is down."""
    if region.leader is None or view.awaits_reports:
        reason = Wait.REPORTS_MISSING if view.awaits_reports else Wait.NO_LEADER
        _note_wait(view, region, capacity, reason)
        return []
    desired = region.desired_peers
    # Lost replicas come first, then those that may be learners, which hold up all other changes.
    failed = min(
        (peer for peer in desired if peer.must_leave),
        key=lambda peer: (not peer.is_gone, peer.has(VOTES), -peer.id),
        default=None,
    )
    step = _replace_peer(view, region, failed, capacity, repairs_max)
    if isinstance(step, Wait):
        capacity.note_wait([region], "repair", step)
    elif step is not None:
        return [step]
    leader = node_of(region.leader.peer)
    is_preferred_up = any(
        peer.node == region.record.preferred_leader and peer.is_up for peer in desired
    )
    if not is_preferred_up and any(peer.node == leader and peer != failed for peer in desired):
        return [SetRegionLeader(region.id, region.record.generation, leader)]
    return []


def _replace_peer(
    view: View,
    region: ObservedRegion,
    failed: ObservedPeer | None,
    capacity: Capacity,
    repairs_max: int,
) -> Command | Wait | None:
    """Return a command that replaces `failed` or adds a missing replica, or why that must wait.

    Returns None if the region needs neither.
    """
    generation = region.record.generation
    desired = region.desired_peers
    others = [peer.node for peer in desired if peer != failed]
    if len(others) >= _replicas(view, region):
        if failed is None:
            return None if all(peer.is_up for peer in desired) else Wait.NOT_TIMED_OUT
        return MovePeer(region.id, generation, failed.node, 0) if others else Wait.NO_SPARE_NODE
    # A store runs one replica per region, so a node can replace only a replica whose data is gone.
    occupied = {peer.node for peer in region.peers if not peer.is_gone}
    target = _best_node(view, region, capacity, others, occupied)
    if isinstance(target, Wait):
        unblocking = _unblock_move(view, region, failed) if failed else None
        return unblocking or target
    if not capacity.can_repair(target, repairs_max):
        return Wait.REPAIR_RUNNING
    capacity.add_peer(region, target)
    capacity.mark_as_repair(region, target)
    return MovePeer(region.id, generation, failed.node if failed else 0, target)


def _unblock_move(view: View, region: ObservedRegion, failed: ObservedPeer) -> Command | None:
    """Return a command that ends a move's wait for `failed`, which no store can replace.

    A move finishes only once all new replicas have caught up, which `failed` may never do.
    """
    if failed.has(VOTES):
        return None
    record = region.record
    retainable = {peer.id for peer in record.retainable_peers}
    for peer in region.peers:
        is_draining_voter = peer.node in view.cluster.draining and peer.has(VOTES)
        is_usable = not peer.is_gone and (peer.node in view.stores or is_draining_voter)
        if peer.id in retainable and is_usable:
            return CancelMove(record.id, record.generation, peer.node, failed.node)
    # The replacement of a lost replica cannot be cancelled, so it proceeds without `failed`.
    is_replacing = any(peer.is_leaving and peer.node in view.stores for peer in region.peers)
    is_down = not failed.is_up or failed.is_gone
    may_be_learner = failed.id not in record.initial_peers
    if is_replacing and is_down and may_be_learner and len(region.desired_peers) > 1:
        return MovePeer(record.id, record.generation, failed.node, 0)
    return None


def _abandon(view: View, region: ObservedRegion) -> list[Command]:
    """Drop the replicas that a sealed region cannot replace or update, for lack of a quorum."""
    # This may be only an election. Also, the reports that show the children's data may be from
    # stores that died with the leader, so a replica could be the last copy of the keys.
    if view.stranded_for_ms[region.id] < DOWN_REPORTS * view.settings.report_ms:
        return []
    commands: list[Command] = []
    for peer in region.peers:
        # An unsealed replica may never be sealed, which blocks its children.
        is_unsealed = peer.flags is not None and not peer.has(SEALED)
        if is_unsealed or peer.must_leave:
            commands.append(DropPeer(region.id, peer.id))
    return commands
