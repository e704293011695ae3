"""Which regions `kvorum recover` keeps, if the node was stopped in the middle of a change."""

import pytest

from kvorum.cluster.recovery.salvage import plan_regions
from kvorum.kv.commands.command import Rejected
from kvorum.kv.commands.regions import AdvanceRegion, DropPeer, RecoverRegion
from kvorum.kv.state.sharded.region_catalog import CatalogEditor
from kvorum.messages.peer import Membership
from kvorum.messages.regions import (
    NO_REGIONS,
    STORE_PEERS_MAX,
    Lag,
    RegionState,
    ShardedSpace,
    Sharding,
)


def new_catalog(spaces: int = 1) -> CatalogEditor:
    editor = CatalogEditor(NO_REGIONS, Membership((1, 2, 3)))
    for region in range(1, spaces + 1):
        editor.create_space(ShardedSpace(b"%d" % region, 0, 0, Sharding(b"/"), 3), 0)
        editor.place(region, (1, 2, 3))
    return editor


def plan_for(editor: CatalogEditor, *held: int):
    """Plan a recovery from node 1, whose newest replicas of the regions `held` are intact."""
    records = map(editor.catalog.regions.__getitem__, held)
    intact = {max(peer.id for peer in record.peers if peer.node == 1) for record in records}
    return plan_regions(editor.catalog, 1, intact)


@pytest.mark.parametrize(
    ("held", "commands", "lost"),
    [
        ((1,), [RecoverRegion(1, 1, 0, 1)], []),
        ((1, 2), [RecoverRegion(1, 1, 0, 1)], []),
        (
            (1, 2, 3),
            [AdvanceRegion(1, 0, 4), RecoverRegion(2, 1, 0, 1), RecoverRegion(3, 1, 0, 1)],
            [],
        ),
        ((), [], [1]),
    ],
)
def test_split_is_completed_only_if_both_children_have_started(held, commands, lost):
    editor = new_catalog()
    editor.split(b"1", b"m/", 0)
    editor.advance(1, 0, RegionState.SEALING)

    plan = plan_for(editor, *held)

    assert (plan.commands, [record.id for record in plan.lost]) == (commands, lost)


def test_split_is_undone_if_the_node_has_only_the_sealed_parent():
    editor = new_catalog()
    for parent, key in ((1, b"m/"), (3, b"t/")):
        editor.split(b"1", key, 0)
        editor.advance(parent, 0, RegionState.SEALING)
        editor.advance(parent, 0, RegionState.SEALED)

    assert plan_for(editor, 1).commands == [RecoverRegion(1, 1, 0, 1)]
    assert plan_for(editor, 1).lost == []
    assert plan_for(editor, 1, 2, 3).commands == [
        RecoverRegion(2, 1, 0, 1),
        RecoverRegion(3, 1, 0, 1),
    ]
    assert [record.id for record in plan_for(editor, 1, 2).lost] == [4, 5]
    with pytest.raises(Rejected):  # it would discard the children and keep nothing
        editor.recover(1, 1, is_empty=True)


@pytest.mark.parametrize("state", list(RegionState)[2:], ids=lambda state: state.name)
@pytest.mark.parametrize("held", [{2}, {3}, {2, 3}], ids=str)
def test_merge_is_undone_if_the_node_lacks_the_child(state, held):
    editor = new_catalog()
    editor.split(b"1", b"m/", 0)
    editor.advance(1, 0, RegionState.SEALING)
    editor.advance(1, 0, RegionState.SEALED)
    editor.merge((2, 0, Lag(revisions=10**12)), (3, 0, Lag()))
    for step in range(RegionState.SEALING, state + 1):
        editor.advance(2, 0, step)

    plan = plan_for(editor, *held)

    assert {record.id for record in plan.kept} == held
    assert {record.id for record in plan.lost} == {2, 3} - held
    editor.recover(3, 1, is_empty=False)
    successor = editor.recover(2, 1, is_empty=False)
    may_have_served = state >= RegionState.SEALING
    assert (editor.catalog.regions[successor].revision_offset > 10**12) == may_have_served


def test_revisions_increase_through_any_sequence_of_recoveries():
    editor = new_catalog()
    editor.split(b"1", b"m/", 0)
    editor.advance(1, 0, RegionState.SEALING)
    editor.advance(1, 0, RegionState.SEALED)
    offsets = []

    for region, is_empty in ((2, True), (3, True), (1, False), (1, False), (1, True)):
        successor = editor.recover(region, 1, is_empty=is_empty)
        offsets.append(editor.catalog.regions[successor].revision_offset)

    assert offsets == sorted(set(offsets))


def test_replacement_of_a_damaged_peer_is_the_one_that_is_kept():
    editor = new_catalog()
    record = editor.catalog.regions[1]
    editor.move(1, record.generation, 1, 1)

    assert plan_for(editor, 1).commands == [
        DropPeer(1, record.peers[0].id),
        RecoverRegion(1, 1, 0, 1),
    ]


def test_regions_beyond_the_limit_on_peers_are_kept_for_later():
    count = STORE_PEERS_MAX // 2 + 2

    plan = plan_for(new_catalog(count), *range(1, count + 1))

    assert (len(plan.peers), len(plan.deferred), plan.lost) == (count, 2, [])
