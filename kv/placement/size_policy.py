"""Starts splits and merges, and marks the spaces that exceed their quota.

A `Wait` says why a split or a merge has not begun. Once it has, `CopyPhase` says what it waits for.
"""

from collections.abc import Iterable
from itertools import product

from ...messages.hello import node_of
from ...messages.region_waits import Wait
from ...messages.regions import DIVIDES_LOAD, HOT, STORE_PEERS_MAX, Boundary, RegionState
from ..commands.command import Command, Key, Name, Signed
from ..commands.regions import MovePeer, SetSpaceFull, SplitRegion, StartMerge
from .capacity import SPLIT_PEERS_MAX, Capacity
from .sizing import REGIONS_PER_NODE_MAX, SpaceShape
from .view import ObservedRegion, View

SEALED_PEERS_MAX = 16
"""Beyond SPLIT_PEERS_MAX, merges pause while a store has this many sealed replicas."""

Pair = tuple[ObservedRegion, ObservedRegion]


def why_not_split(
    view: View, region: ObservedRegion, shape: SpaceShape, capacity: Capacity, copies_max: int
) -> Wait | None:
    """Return the first reason for which a region does not split, or None if it should now."""
    if region.leader is None or not view.is_settled(region):
        return Wait.UNHEALTHY_OR_CHANGING
    if not region.leader.split_key:
        return Wait.NO_SPLIT_KEY
    if reason := _why_not_due(view, region, shape, capacity):
        return reason
    if not view.can_drain(region):
        return Wait.TRANSACTION_STUCK
    if capacity.is_repairing(region.nodes):
        return Wait.REPAIR_RUNNING
    if not capacity.can_copy(region.nodes, copies_max):
        return Wait.OTHER_COPIES
    if capacity.find_without_room([region], region.nodes):
        return Wait.NO_DISK_SPACE
    if capacity.has_too_many_peers(region.nodes):
        return Wait.TOO_MANY_PEERS
    return None


def _why_not_due(
    view: View, region: ObservedRegion, shape: SpaceShape, capacity: Capacity
) -> Wait | None:
    assert region.leader is not None
    if region.leader.flags & DIVIDES_LOAD:  # the split key halves the requests, not the bytes
        return None if _can_share_load(view, region, capacity) else Wait.NO_NODE_TO_SHARE_LOAD
    if region.leader.size > shape.bounds.highest:
        return None  # too large for any cluster, whereas `size_limit` depends on the nodes
    if region.leader.size <= shape.size_limit:
        return Wait.SMALL_ENOUGH
    return _why_not_reshape(view, region.record.space)


def _why_not_reshape(view: View, space: bytes) -> Wait | None:
    """Return why the number of a space's regions should not follow the number of nodes yet."""
    if view.expects_repairs:
        return Wait.NODE_DOWN  # its replacement would look like an additional node
    if view.cluster.is_restoring:
        return Wait.RESTORE_RUNNING  # the region that is filled first would look too large
    if not all(each.leader for each in view.serving() if each.record.space == space):
        return Wait.SPACE_SIZE_UNKNOWN
    return None


def _can_share_load(view: View, region: ObservedRegion, capacity: Capacity) -> bool:
    """Return whether another node is free to lead half of a hot region."""
    if not view.settings.balance or capacity.has_copies:
        return False  # a change in progress may be about to give that node work
    busy_counts = view.leader_counts(view.regions[each] for each in view.busy)
    if busy_counts.get(region.record.preferred_leader) != 1:
        return False  # its leader has other busy regions, so a transfer comes first
    return region.id in view.busy and len(view.busy) < len(view.stores)


def split(
    view: View, regions: Iterable[ObservedRegion], capacity: Capacity, copies_max: int
) -> list[Command]:
    """Return the commands that split those of `regions` that need not wait, largest first."""
    shapes = dict(view.shapes)
    commands: list[Command] = []
    for region in sorted(regions, key=lambda each: -each.size):
        space = region.record.space
        reason = why_not_split(view, region, shapes[space], capacity, copies_max)
        if reason and _needs_split(view, region, shapes[space]):
            capacity.note_wait([region], "split", reason)
        if reason is Wait.NO_DISK_SPACE:
            capacity.note_without_room([region], capacity.find_without_room([region], region.nodes))
        elif reason is None:
            assert region.leader is not None
            capacity.add_copy(region.nodes)
            shapes[space] = shapes[space]._replace(regions=shapes[space].regions + 1)
            key = Key(region.leader.split_key)
            commands.append(SplitRegion(Name(space), key, region.record.generation, is_automatic=1))
    return commands


def _needs_split(view: View, region: ObservedRegion, shape: SpaceShape) -> bool:
    """Return whether a region is too large or too busy, whatever keeps it from splitting."""
    sharding = view.cluster.catalog.spaces[region.record.space].sharding
    if region.state is not RegionState.ACTIVE or not sharding.splittable:
        return False
    if region.leader is None:
        return region.size > shape.size_limit
    return region.leader.size > shape.size_limit or bool(region.leader.flags & HOT)


def pairs_to_merge(view: View, capacity: Capacity) -> list[Pair]:
    """Return the neighbors that should merge next. No region is in two pairs."""
    # The oldest go first, or one region would be copied again for each of its neighbors.
    neighbors = sorted(view.neighbors(), key=lambda pair: max(each.id for each in pair))
    wanted = _requested_or_idle_pairs(view, neighbors, capacity)
    wanted += _surplus_pairs(view, neighbors, capacity)
    pairs = []
    taken: set[int] = set()
    for pair in wanted:
        free = [each for each in pair if each.state is RegionState.ACTIVE and each.id not in taken]
        if len(free) == len(pair):
            taken.update(each.id for each in pair)
            pairs.append(pair)
        else:
            capacity.note_wait(free, "merge", Wait.NEIGHBOR_CHANGING)
    return pairs


def _is_merge_due(view: View, lasted_ms: int) -> bool:
    return 0 < view.settings.merge_idle_ms <= lasted_ms


def _are_active(pair: Pair) -> bool:
    return all(each.state is RegionState.ACTIVE for each in pair)


def _requested_or_idle_pairs(view: View, neighbors: list[Pair], capacity: Capacity) -> list[Pair]:
    pairs = []
    for pair in neighbors:
        left, right = pair
        is_idle = _is_merge_due(view, view.idle_for_ms.get(right.id, 0))
        is_held = left.id in view.held or right.id in view.held
        if right.record.boundary is Boundary.UNWANTED or (is_idle and not is_held):
            pairs.append(pair)
        elif is_idle and _are_active(pair):
            capacity.note_wait(pair, "merge", Wait.PLACED_BY_HAND)
    return pairs


def _surplus_pairs(view: View, neighbors: list[Pair], capacity: Capacity) -> list[Pair]:
    """Return one pair for each space that has had too many regions for long enough."""
    pairs = []
    for space, lasted_ms in view.too_many_regions_for_ms.items():
        if not _is_merge_due(view, lasted_ms):
            continue
        own = [pair for pair in neighbors if pair[0].record.space == space and _are_active(pair)]
        surplus = next((pair for pair in own if _is_surplus(view, *pair)), None)
        if surplus is None:
            continue
        if reason := _why_not_reshape(view, space):
            capacity.note_wait(surplus, "merge", reason)
        else:
            pairs.append(surplus)
    return pairs


def _is_surplus(view: View, left: ObservedRegion, right: ObservedRegion) -> bool:
    """Return whether a space with too many regions can do without the boundary between two."""
    is_held = left.id in view.held or right.id in view.held
    if is_held or right.record.boundary is not Boundary.AUTOMATIC:
        return False
    shape = view.shapes[left.record.space]
    are_busy = left.id in view.busy and right.id in view.busy
    if are_busy and len(view.busy) <= REGIONS_PER_NODE_MAX * shape.nodes:
        return False  # a node could be left without load, and the region would split again
    return shape.allows_merge(left.size + right.size)


def merge(view: View, pairs: Iterable[Pair], capacity: Capacity, copies_max: int) -> list[Command]:
    """Return the commands that start merges, or that first bring a pair onto the same stores."""
    commands = []
    for pair in pairs:
        step = _merge_step(view, pair, capacity, copies_max)
        if isinstance(step, Wait):
            capacity.note_wait(pair, "merge", step)
        else:
            commands.append(step)
    return commands


def _merge_step(view: View, pair: Pair, capacity: Capacity, copies_max: int) -> Command | Wait:
    crowding = view.cluster.crowding
    # The region that is spread better stays where it is, or else the larger one.
    staying, moving = sorted(pair, key=lambda each: (crowding(each.nodes), -each.size))
    sources = moving.nodes
    targets = staying.nodes
    if not all(map(view.is_settled, pair)) or len(sources) != len(targets):
        return Wait.UNHEALTHY_OR_CHANGING
    if not all(map(view.can_drain, pair)):
        return Wait.TRANSACTION_STUCK
    if without_room := capacity.find_without_room(pair, targets):
        capacity.note_without_room(pair, without_room)
        return Wait.NO_DISK_SPACE
    if capacity.is_repairing(sources | targets):
        return Wait.REPAIR_RUNNING
    if not capacity.can_copy(targets, copies_max):
        return Wait.OTHER_COPIES
    if not all(_can_hold_merged_peer(view, capacity, node) for node in targets):
        return Wait.TOO_MANY_PEERS
    if sources == targets:
        capacity.add_copy(targets)
        return _start_merge(view, *pair)
    # An arbitrary move could put two replicas into one zone until the next move.
    _, source, target = min(
        (crowding((sources - {source}) | {target}), source, target)
        for source, target in product(sources - targets, targets - sources)
    )
    capacity.add_copy([target])
    return MovePeer(moving.id, moving.record.generation, source, target)


def _can_hold_merged_peer(view: View, capacity: Capacity, node: int) -> bool:
    # A merge adds a replica until its parents are dropped, but a crowded store needs it most.
    sealed = sum(peer.node == node for region in view.sealed() for peer in region.peers)
    peers_max = STORE_PEERS_MAX if sealed < SEALED_PEERS_MAX else SPLIT_PEERS_MAX
    return capacity.stores[node].peers < peers_max


def _start_merge(view: View, left: ObservedRegion, right: ObservedRegion) -> Command:
    left_revision, left_ms = _estimate_revision_and_clock(view, left)
    right_revision, right_ms = _estimate_revision_and_clock(view, right)
    lead = Signed(left_revision - right_revision), Signed(left_ms - right_ms)
    return StartMerge(left.id, left.record.generation, right.id, right.record.generation, *lead)


def _estimate_revision_and_clock(view: View, region: ObservedRegion) -> tuple[int, int]:
    leader = region.leader
    assert leader is not None
    return leader.revision, leader.clock_ms + view.report_age_ms[node_of(leader.peer)]


def check_quotas(view: View) -> list[Command]:
    """Return the commands that mark spaces as full, or as no longer full."""
    commands: list[Command] = []
    for name, space in view.cluster.catalog.spaces.items():
        is_full = 0 < view.cluster.space_bytes_max < view.shapes[name].size
        if is_full != space.is_full and (is_full or not view.awaits_reports):
            commands.append(SetSpaceFull(Name(name), int(is_full)))
    return commands
