"""Each policy, against a table of views. No clock runs here: durations are part of a view."""

import pytest

from kvorum.kv.commands.regions import (
    AdvanceRegion,
    MovePeer,
    SetRegionLeader,
    SplitRegion,
    StartMerge,
)
from kvorum.kv.placement.balance import StoreLoad
from kvorum.kv.placement.balance_policy import rebalance
from kvorum.kv.placement.capacity import Capacity
from kvorum.kv.placement.change_policy import advance
from kvorum.kv.placement.controller import make_plan
from kvorum.kv.placement.repair_policy import repair
from kvorum.kv.placement.settings import PlacementSettings
from kvorum.kv.placement.size_policy import why_not_split
from kvorum.kv.placement.sizing import SizeBounds, SpaceShape
from kvorum.kv.placement.view import Cluster, Copy, CopyPhase, ObservedPeer, ObservedRegion, View
from kvorum.messages.region_waits import Wait
from kvorum.messages.regions import (
    DIVIDES_LOAD,
    DRAINED,
    HOT,
    LEADS,
    VOTES,
    WAITING,
    PeerReport,
    RegionCatalog,
    RegionRecord,
    RegionState,
    ShardedSpace,
    Sharding,
)

GIB = 2**30
SPACE = b"orders"
NODES = range(1, 7)


def region(*peers: int | ObservedPeer, state=RegionState.ACTIVE, size=GIB, flags=0, key=b"m"):
    """Return a region that its first replica leads. A number is a healthy voter on that node."""
    observed = tuple(voter(each) if isinstance(each, int) else each for each in peers or (1, 2, 3))
    record = RegionRecord(0, SPACE, b"", b"", state, preferred_leader=observed[0].node)
    leader = PeerReport(0, observed[0].id, LEADS | flags, 1, size=size, split_key=key)
    return ObservedRegion(record, observed, leader, size)


def voter(node):
    return ObservedPeer(node, node, flags=VOTES)


def learner(node):
    return ObservedPeer(node, node, flags=0)


def lost(node):
    return ObservedPeer(node, node, is_gone=True, must_leave=True)


def view_of(*regions: ObservedRegion, nodes=NODES, free=100 * GIB, peers=0, is_restoring=False):
    """Return a view of one space, whose regions are numbered from 1."""
    numbered = {
        number: each._replace(record=each.record._replace(id=number, start=b"%d" % number))
        for number, each in enumerate(regions, 1)
    }
    spaces = {SPACE: ShardedSpace(SPACE, 9, 9, Sharding(b"/"), 3)}
    catalog = RegionCatalog(spaces, {each.id: each.record for each in numbered.values()})
    cluster = Cluster(catalog, nodes, is_restoring=is_restoring)
    stores = {}
    for node in nodes:
        size = sum(each.size for each in regions if node in each.nodes)
        stores[node] = StoreLoad(node, cluster.location(node), size, peers, free)
    size = sum(each.size for each in regions)
    shape = SpaceShape(size, len(regions), len(nodes), SizeBounds(GIB // 32, 5 * GIB))
    return View(
        cluster, PlacementSettings(), numbered, stores, {SPACE: shape}, dict.fromkeys(nodes, 0)
    )


SPLITTING = region(state=RegionState.SPLITTING)
MOVING_TO_3 = region(1, 2, voter(4)._replace(is_leaving=True), learner(3))
REPAIRING_ON_3 = region(1, 2, lost(4)._replace(is_leaving=True), learner(3))


@pytest.mark.parametrize(
    ("view", "reason"),
    [
        (view_of(region()), None),
        (view_of(MOVING_TO_3), Wait.UNHEALTHY_OR_CHANGING),
        (view_of(region(key=b"")), Wait.NO_SPLIT_KEY),
        (view_of(region(), region(size=5 * GIB)), Wait.SMALL_ENOUGH),
        (view_of(region(flags=DIVIDES_LOAD)), Wait.NO_NODE_TO_SHARE_LOAD),
        (view_of(region(flags=DIVIDES_LOAD))._replace(busy={1}), None),
        (view_of(region())._replace(expects_repairs=True), Wait.NODE_DOWN),
        (view_of(region(size=6 * GIB))._replace(expects_repairs=True), None),
        (view_of(region(), is_restoring=True), Wait.RESTORE_RUNNING),
        (view_of(region(), region()._replace(leader=None)), Wait.SPACE_SIZE_UNKNOWN),
        (view_of(region(flags=WAITING)), Wait.TRANSACTION_STUCK),
        (view_of(region(3, 5, 6), REPAIRING_ON_3), Wait.REPAIR_RUNNING),
        (view_of(region(1, 5, 6), REPAIRING_ON_3), Wait.REPAIR_RUNNING),
        (view_of(region(2, 5, 6), REPAIRING_ON_3), None),
        (view_of(region(), MOVING_TO_3), None),
        (view_of(region(), MOVING_TO_3, SPLITTING), Wait.OTHER_COPIES),
        (view_of(region(), free=2 * GIB), Wait.NO_DISK_SPACE),
        (view_of(region(), peers=191), Wait.TOO_MANY_PEERS),
    ],
)
def test_a_split_that_waits_has_a_reason(view, reason):
    assert why_not_split(view, view.regions[1], view.shapes[SPACE], Capacity(view), 2) is reason


SMALL = region(size=0)
BROKEN = region(1, 2, lost(3), size=1)
DOWN = ObservedPeer(3, 3, is_up=False)


def idle(*regions: ObservedRegion, **options: int):
    """Return a view in which the first two regions are due to merge."""
    return view_of(*regions, **options)._replace(idle_for_ms={2: 120_000})


@pytest.mark.parametrize(
    ("view", "waits"),
    [
        (view_of(region()), {}),
        (view_of(SMALL, free=0), {}),
        (view_of(SPLITTING), {}),
        (view_of(region(), free=GIB), {"split": Wait.NO_DISK_SPACE}),
        (view_of(region(size=0, flags=HOT)), {"split": Wait.SMALL_ENOUGH}),
        (view_of(MOVING_TO_3), {"split": Wait.UNHEALTHY_OR_CHANGING}),
        (idle(SMALL, SMALL), {}),
        (idle(SPLITTING, SPLITTING), {}),
        (idle(SMALL, SPLITTING), {"merge": Wait.NEIGHBOR_CHANGING}),
        (idle(SMALL, SMALL)._replace(held={2}), {"merge": Wait.PLACED_BY_HAND}),
        (idle(SMALL, MOVING_TO_3), {"merge": Wait.UNHEALTHY_OR_CHANGING}),
        (idle(SMALL, region(flags=WAITING)), {"merge": Wait.TRANSACTION_STUCK}),
        (idle(SMALL, SMALL, free=0), {"merge": Wait.NO_DISK_SPACE}),
        (idle(SMALL, SMALL, REPAIRING_ON_3), {"merge": Wait.REPAIR_RUNNING}),
        (idle(SMALL, SMALL, SPLITTING, SPLITTING), {"merge": Wait.OTHER_COPIES}),
        (idle(SMALL, SMALL, peers=256), {"merge": Wait.TOO_MANY_PEERS}),
        (view_of(BROKEN), {}),
        (view_of(region(1, 2, DOWN, size=0)), {"repair": Wait.NOT_TIMED_OUT}),
        (view_of(BROKEN._replace(leader=None)), {"repair": Wait.NO_LEADER}),
        (view_of(BROKEN)._replace(awaits_reports=True), {"repair": Wait.REPORTS_MISSING}),
        (view_of(region(1, DOWN, state=SPLITTING.state)), {"repair": Wait.SPLIT_OR_MERGE_RUNNING}),
        (view_of(BROKEN)._replace(stores={}), {"repair": Wait.NO_SPARE_NODE}),
        (view_of(BROKEN, free=0), {"repair": Wait.NO_DISK_SPACE}),
        (view_of(BROKEN, peers=256), {"repair": Wait.TOO_MANY_PEERS}),
    ],
)
def test_the_plan_explains_only_the_changes_that_are_due_and_do_not_begin(view, waits):
    noted = make_plan(view).waits

    assert {change: reason for (number, change), reason in noted.items() if number == 1} == waits


@pytest.mark.parametrize(
    ("others", "starts"),
    [
        ([SPLITTING, SPLITTING], True),
        ([MOVING_TO_3, MOVING_TO_3, REPAIRING_ON_3], True),
        ([REPAIRING_ON_3, REPAIRING_ON_3], False),
        ([REPAIRING_ON_3, region(1, 2, learner(3))], False),
        ([REPAIRING_ON_3, REPAIRING_ON_3._replace(leader=None)], True),
    ],
)
def test_a_repair_waits_only_for_other_repairs(others, starts):
    view = view_of(region(1, 2, lost(3)), *others, nodes=(1, 2, 3))

    commands = repair(view, view.regions[1], Capacity(view), 2)

    assert commands == ([MovePeer(1, 1, 3, 3)] if starts else [])


@pytest.mark.parametrize(
    ("copy", "flags", "step"),
    [
        (Copy(CopyPhase.COPYING, 3_600_000), 0, None),
        (Copy(CopyPhase.BROKEN), 0, (RegionState.ACTIVE, 0)),
        (Copy(CopyPhase.NO_ROOM, 59_999), 0, None),
        (Copy(CopyPhase.NO_ROOM, 60_000), 0, (RegionState.ACTIVE, 0)),
        (Copy(CopyPhase.STRAGGLING, 59_999), 0, None),
        (Copy(CopyPhase.STRAGGLING, 60_000), 0, (RegionState.SPLITTING, 1)),
        (Copy(CopyPhase.PREPARED), 0, (RegionState.SPLITTING, 1)),
        (Copy(CopyPhase.PREPARED), WAITING, None),
        (Copy(CopyPhase.CLOSING), 0, None),
        (Copy(CopyPhase.CLOSING), WAITING, (RegionState.SPLITTING, 0)),
        (Copy(CopyPhase.CLOSING), DRAINED, (RegionState.SEALING, 0)),
    ],
)
def test_the_next_step_of_a_split_follows_from_its_phase(copy, flags, step):
    view = view_of(region(state=RegionState.SPLITTING, flags=flags))._replace(copies={1: copy})

    commands = advance(view, view.regions[1], Capacity(view))

    assert commands == ([AdvanceRegion(1, 1, *step)] if step else [])


UNEVEN = region(2, 1, 3), region(3, 1, 2)


@pytest.mark.parametrize(
    ("view", "kinds"),
    [
        (view_of(region(), region()), [SetRegionLeader]),
        (view_of(*UNEVEN, MOVING_TO_3), [MovePeer]),
        (view_of(*UNEVEN)._replace(held={1, 2}), []),
        (view_of(*UNEVEN)._replace(expects_repairs=True), []),
        (view_of(*UNEVEN, REPAIRING_ON_3), []),
        (view_of(*UNEVEN, REPAIRING_ON_3._replace(size=200 * GIB)), [MovePeer]),
    ],
)
def test_balancing_waits_for_repairs_unless_they_lack_room(view, kinds):
    assert list(map(type, rebalance(view, (), Capacity(view), 1))) == kinds


@pytest.mark.parametrize(
    ("third", "kinds"), [(3, [StartMerge, SplitRegion]), (lost(3), [MovePeer])]
)
def test_a_repair_takes_its_nodes_before_a_merge_or_a_split_can(third, kinds):
    plan = make_plan(idle(SMALL, SMALL, region(), region(1, 2, third, size=0)))

    assert list(map(type, plan.commands)) == kinds
