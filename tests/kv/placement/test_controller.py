"""The controller and the catalog, against stores that carry out every decision at once.

A comment names the case of TinyKV's project 3C that a test corresponds to. TinyKV's scheduler
learns its regions from heartbeats and orders them by epoch. Here the catalog is authoritative, so
the corresponding property is that no report, however outdated, can corrupt it.
"""

from collections import Counter

import pytest

from kvorum.kv.commands.command import Key, Name, Rejected
from kvorum.kv.commands.regions import (
    AdvanceRegion,
    CancelMove,
    DropPeer,
    MovePeer,
    RecoverRegion,
    SetRegionLeader,
    SplitRegion,
)
from kvorum.kv.placement.balance import Move, Placed, leader_moves
from kvorum.kv.placement.controller import CHANGES_PER_STORE_MAX, Controller
from kvorum.kv.state.sharded.region_catalog import RECOVERY_REVISIONS
from kvorum.messages.errors import ErrorCode
from kvorum.messages.hello import NODE_IDS, node_of
from kvorum.messages.regions import (
    DAMAGED,
    GAINING,
    NO_ROOM,
    SCANNED,
    SEALED,
    VOTES,
    WATCHED,
    PeerReport,
    RegionState,
    ShardedSpace,
    Sharding,
    StoreStatus,
)
from tests.kv.placement.stores import HISTORY_MS, MIB, SETTINGS, SPACE, Stores


def error_of(action):
    with pytest.raises(Rejected) as raised:
        action()
    return raised.value.code


@pytest.mark.slow
@pytest.mark.parametrize(("nodes", "replicas"), [(4, 1), (6, 3), (7, 5)])
def test_peers_and_leaders_are_spread_evenly_and_then_stay(nodes, replicas):
    # TestReplicas13C, TestReplicas33C, TestReplicas53C, TestRegionCounts3C
    stores = Stores(nodes, replicas).split(20)

    peers, leaders = (
        stores.peer_counts(),
        Counter(each.preferred_leader for each in stores.serving()),
    )
    assert len(peers) == len(leaders) == nodes and peers.total() == 20 * replicas
    assert max(peers.values()) - min(peers.values()) <= 1
    assert max(leaders.values()) - min(leaders.values()) <= 1
    assert stores.run(100) == []


def test_balance_follows_the_reported_sizes():
    # TestRegionChangeApproximateSize3C
    stores = Stores(2, 1).split(6)
    large = stores.serving()[0]

    stores.sizes[large.id] = 50 * MIB
    stores.run(60)

    assert sorted(stores.peer_counts().values()) == [1, 5]


def test_a_new_store_gets_peers_unless_its_disk_is_full():
    # TestRegionGetStores3C, TestRegionGetStoresInfo3C
    stores = Stores().split(8)
    stores.servers += [4, 5]
    stores.full.add(5)

    stores.run(100)

    assert stores.peer_counts() == {1: 6, 2: 6, 3: 6, 4: 6}


def test_a_store_that_is_about_to_be_wiped_is_not_chosen_for_a_repair():
    stores = Stores()
    stores.servers += [4, 5]
    stores.reserved.add(4)
    stores.draining.add(3)

    stores.run()

    assert stores.nodes() == [1, 2, 5]


def test_a_region_is_spread_over_hosts_even_at_the_cost_of_balance():
    stores = Stores(3, hosts={1: "a", 2: "a", 3: "a", 4: "b", 5: "c"}).split(4)
    stores.servers += [4, 5]

    stores.run(100)

    assert all(stores.nodes(index)[1:] == [4, 5] for index in range(4))


def test_a_space_gets_its_replicas_once_the_cluster_has_enough_nodes():
    # TestRegionAddBackPeers3C
    stores = Stores(1)
    assert stores.nodes() == [1]

    stores.servers += [2, 3, 4]
    stores.run()

    assert len(stores.nodes()) == 3


def test_a_new_space_does_not_depend_on_a_store_that_has_just_died():
    stores = Stores(4)
    stores.down = {2, 4}
    stores.run()
    stores.down.add(1)
    with stores.edit_regions() as catalog:
        catalog.create_space(ShardedSpace(b"new", 9, 9, Sharding(b"/"), 3), 0)
    stores.catalog = stores.catalog._replace(regions={2: stores.catalog.regions[2]})
    assert stores.run() == []

    stores.down.remove(2)
    stores.run()

    assert stores.nodes() == [2, 3]


def test_a_silent_store_loses_its_leaders_soon_and_its_peers_after_the_timeout():
    # TestRegionChangeLeader3C
    stores = Stores(4)
    before, leader = stores.nodes(), stores.serving()[0].preferred_leader
    stores.down.add(leader)

    stores.run(50)
    assert stores.nodes() == before and stores.serving()[0].preferred_leader != leader
    stores.run(20)

    assert stores.nodes() == sorted({1, 2, 3, 4} - {leader})


def test_a_new_controller_restarts_the_store_timeout():
    stores = Stores(4)
    stores.down.add(3)
    stores.run(50)

    stores.controller = Controller(SETTINGS)
    stores.run(50)

    assert 3 in stores.nodes()


@pytest.mark.parametrize("cause", ["wiped", "damaged"])
def test_a_lost_peer_is_replaced_on_the_same_node_under_a_new_id(cause):
    stores = Stores()
    lost = stores.serving()[0].peers[2]
    if cause == "wiped":
        stores.servers[stores.servers.index(lost.store)] += NODE_IDS
    else:
        stores.flags[lost.id] = DAMAGED

    stores.run()

    assert stores.nodes() == [1, 2, 3] and stores.catalog.has_dropped(1, lost.id)


@pytest.mark.parametrize(("nodes", "expected"), [(4, [2, 3, 4]), (3, [2, 3])])
def test_a_draining_store_loses_all_peers_including_sealed_ones(nodes, expected):
    # TestRegionRemovePeers3C
    stores = Stores(nodes)
    stores.apply(SplitRegion(SPACE, Key(b"m")))
    stores.run(3)

    stores.draining.add(1)
    stores.run()

    assert 1 not in stores.catalog.nodes() and stores.nodes() == stores.nodes(1) == expected


def test_a_recovered_region_is_replicated_again_once_it_is_sealed():
    stores = Stores()
    with stores.edit_regions() as catalog:
        catalog.recover(1, 2, is_empty=False)

    stores.run()

    sealed = stores.catalog.regions[1]
    assert len(sealed.peers) == 3 and not sealed.is_recovering


def test_the_old_peer_stays_until_its_raft_group_has_removed_it():
    # TestRegionAddPendingPeer3C, TestRegionRemovePendingPeer3C
    stores = Stores(4)
    stores.is_frozen = True
    stores.apply(MovePeer(1, 0, 3, 4))
    assert stores.run() == [] and stores.nodes() == [1, 2, 3, 4]

    stores.is_frozen = False
    stores.run()

    assert stores.nodes() == [1, 2, 4]


def test_a_new_peer_that_never_catches_up_is_replaced():
    # TestReplacePendingRegion3C
    stores = Stores(5)
    stores.is_frozen = True
    stores.apply(MovePeer(1, 0, 3, 4))
    stores.down.add(4)

    stores.run(70)

    assert [peer.node for peer in stores.serving()[0].desired_peers] == [1, 2, 5]


@pytest.mark.parametrize(
    ("down", "draining", "nodes"),
    [
        ({4}, set(), {1, 2, 3}),
        ({2}, set(), {1, 3, 4}),
        ({2, 4}, set(), {1, 2, 3}),
        ({4}, {2}, {1, 2, 3}),
        ({4}, {3}, {1, 2, 3}),
        (set(), {4}, {1, 2, 3}),
    ],
    ids=str,
)
def test_a_leaving_peer_replaces_a_failed_one_if_no_other_store_has_space(down, draining, nodes):
    stores = Stores(5)
    stores.is_frozen, stores.full = True, {5}
    stores.apply(MovePeer(1, 0, 3, 4))
    stores.down, stores.draining = down, draining

    commands = stores.run(70)

    assert {peer.node for peer in stores.serving()[0].desired_peers} == nodes
    assert [type(each) for each in commands] == [CancelMove]


def test_a_move_whose_target_is_dead_waits_for_a_store_that_is_only_busy():
    stores = Stores(settings=SETTINGS._replace(balance=False)).split(3)
    stores.servers += [4, 5]
    stores.is_frozen, stores.down = True, {4}
    for record, target in zip(stores.serving(), (4, 5, 5), strict=True):
        stores.apply(MovePeer(record.id, 0, 1, target))

    assert CancelMove not in map(type, stores.run(70))


def test_a_dead_target_does_not_block_the_replacement_of_a_damaged_peer():
    stores = Stores(7, replicas=5)
    stores.is_frozen, stores.full = True, {7}
    stores.apply(MovePeer(1, 0, 5, 6))
    stores.flags[next(peer.id for peer in stores.serving()[0].peers if peer.node == 4)] = DAMAGED
    stores.down |= {5, 6}

    stores.run(70)

    assert {peer.node for peer in stores.serving()[0].desired_peers} == {1, 2, 3, 4}


def test_a_delayed_command_cannot_drop_the_peer_that_a_recovery_copies():
    stores = Stores()
    stores.apply(RecoverRegion(1, 2))
    (survivor,) = stores.catalog.regions[1].peers

    assert error_of(lambda: stores.apply(DropPeer(1, survivor.id))) == ErrorCode.REGION_BUSY


def test_a_store_receives_only_a_few_peers_at_a_time():
    stores = Stores(3).split(8)
    stores.servers.append(4)
    stores.is_frozen = True

    stores.draining.add(1)
    stores.run()

    assert stores.peer_counts()[4] == CHANGES_PER_STORE_MAX


def test_an_unchanged_report_changes_nothing():
    # TestRegionNotUpdate3C
    stores = Stores()
    catalog = stores.catalog

    assert not stores.controller.on_report(1, stores.status(1), stores.now_ms)
    assert stores.run() == [] and stores.catalog is catalog


def test_a_split_seals_the_parent_and_drops_it_when_its_history_expires():
    # TestHeartbeatSplit3C, TestRegionUpdateVersion3C, TestRegionGetRegions3C
    stores = Stores()
    stores.split_keys[1] = b"user5/orders"
    stores.sizes[1] = 500 * MIB

    stores.run()
    assert [(each.id, each.start) for each in stores.serving()] == [(2, b""), (3, b"user5/")]
    assert stores.catalog.regions[1].state is RegionState.SEALED
    stores.run(HISTORY_MS // 1_000)

    assert list(stores.catalog.regions) == [2, 3]


def test_a_parent_is_kept_until_its_children_have_committed_an_entry():
    stores = Stores()
    stores.is_frozen = True
    stores.apply(SplitRegion(SPACE, Key(b"m")))

    stores.run(100)

    assert stores.catalog.regions[1].state is RegionState.SEALED


def test_a_split_is_abandoned_if_a_peer_fails_before_the_seal():
    stores = Stores()
    stores.apply(SplitRegion(SPACE, Key(b"m")))
    stores.flags[stores.serving()[0].peers[2].id] = DAMAGED

    stores.run()

    assert list(stores.catalog.regions) == [1] and not stores.serving()[0].is_changing


def test_a_region_does_not_split_onto_a_full_disk():
    stores = Stores()
    stores.full.add(2)
    stores.split_keys[1] = b"m"
    stores.sizes[1] = 500 * MIB

    assert not any(isinstance(command, SplitRegion) for command in stores.run())
    assert stores.controller.plan.without_room == {2: {1}}


def split_with_one_unprepared_follower(flag):
    stores = Stores()
    stores.flags[stores.serving()[0].peers[2].id] = VOTES | flag
    stores.split_keys[1] = b"m"
    stores.sizes[1] = 500 * MIB
    stores.apply(SplitRegion(SPACE, Key(b"m")))
    stores.run(200)
    return stores


@pytest.mark.parametrize(("flag", "serving"), [(GAINING, [1]), (0, [2, 3])])
def test_a_split_waits_for_a_slow_copy_only_while_that_makes_progress(flag, serving):
    assert [each.id for each in split_with_one_unprepared_follower(flag).serving()] == serving


def test_a_split_that_would_fill_one_disk_is_abandoned_and_not_repeated():
    stores = split_with_one_unprepared_follower(NO_ROOM)

    assert list(stores.catalog.regions) == [1] and stores.catalog.last_region == 3
    assert stores.controller.plan.without_room == {3: {1}}


@pytest.mark.parametrize(("flag", "kept"), [(0, [3]), (SCANNED, [1, 3]), (WATCHED, [1, 3])])
def test_sealed_regions_beyond_the_history_limit_go_after_a_minute_unless_they_are_read(flag, kept):
    def sealed():
        return [each.id for each in stores.catalog.regions.values() if each.children]

    stores = Stores()
    stores.history_ms, stores.sealed_bytes_max = 600_000, 30 * MIB
    for key in (b"a", b"b"):
        stores.apply(SplitRegion(SPACE, Key(key)))
        stores.run(25)
    assert sealed() == [1, 3]
    stores.flags[stores.catalog.regions[1].peers[2].id] = VOTES | SEALED | flag

    stores.run(100)

    assert sealed() == kept


@pytest.mark.parametrize("change", [SplitRegion(SPACE, Key(b"m")), MovePeer(1, 0, 3, 4)], ids=type)
def test_reports_from_before_a_change_cannot_undo_or_repeat_it(change):
    # TestRegionWithStaleVersion3C, TestRegionWithStaleConfVer3C
    stores = Stores(4, settings=SETTINGS._replace(balance=False))
    stores.split_keys[1] = b"x"
    old = {store: stores.status(store) for store in stores.servers}
    stores.split_keys.clear()
    stores.apply(change)
    stores.run()

    for store, status in old.items():
        stores.controller.on_report(store, status, stores.now_ms)

    assert stores.decide() == []


def test_of_two_decisions_based_on_one_generation_only_the_first_applies():
    # TestRegionUpdateVersionAndConfver3C, TestConcurrentHandleRegion3C
    stores = Stores(4)
    generation = stores.serving()[0].generation
    stores.apply(SetRegionLeader(1, generation, 2))

    for late in (
        MovePeer(1, generation, 3, 4),
        SplitRegion(SPACE, Key(b"m"), generation),
        AdvanceRegion(1, generation, RegionState.SEALING),
    ):
        assert error_of(lambda late=late: stores.apply(late)) == ErrorCode.REGION_BUSY


def test_a_store_cannot_report_for_another_nodes_peer():
    stores = Stores(4)
    victim = stores.serving()[0].peers[0]

    stores.controller.on_report(
        4, StoreStatus(9, (PeerReport(1, victim.id, DAMAGED),)), stores.now_ms
    )

    assert stores.decide() == []


def test_balancing_leaves_an_operators_choice_alone_for_a_while():
    stores = Stores().split(3)
    for record in stores.serving():
        stores.apply(SetRegionLeader(record.id, 0, 1))

    assert stores.run(80) == []
    stores.run(20)

    assert {record.preferred_leader for record in stores.serving()} == {1, 2, 3}


def test_leadership_passes_through_a_third_node_if_needed():
    regions = [Placed(1, 0, (1, 2), 1), Placed(2, 0, (2, 3), 2)]

    assert leader_moves({1: 3, 2: 2, 3: 1}, regions) == [Move(1, 1, 2), Move(2, 2, 3)]


def test_dropping_a_space_ends_with_an_empty_catalog_even_during_a_split():
    stores = Stores().split(2)
    stores.apply(SplitRegion(SPACE, Key(b"x")))
    with stores.edit_regions() as catalog:
        catalog.drop_space(SPACE)

    stores.run()

    assert (stores.catalog.spaces, stores.catalog.regions) == ({}, {})


def test_the_space_quota_counts_all_regions():
    stores = Stores().split(2)
    for quota, is_full in ((15 * MIB, True), (25 * MIB, False)):
        stores.quota = quota
        stores.run()
        assert stores.catalog.spaces[SPACE].is_full == is_full


@pytest.mark.parametrize(
    ("command", "code"),
    [
        (MovePeer(9, 0, 1, 4), ErrorCode.REGION_GONE),
        (MovePeer(1, 0, 4, 5), ErrorCode.INVALID_MOVE),
        (MovePeer(1, 0, 1, 2), ErrorCode.INVALID_MOVE),
        (MovePeer(1, 0, 1, 1), ErrorCode.INVALID_MOVE),
        (MovePeer(1, 0, 1, 99), ErrorCode.INVALID_MOVE),
        (CancelMove(1, 0, 1, 2), ErrorCode.INVALID_MOVE),
        (SetRegionLeader(1, 0, 4), ErrorCode.INVALID_MOVE),
        (SplitRegion(Name(b"missing"), Key(b"k")), ErrorCode.SPACE_NOT_FOUND),
        (AdvanceRegion(1, 0, RegionState.SEALED), ErrorCode.REGION_BUSY),
    ],
    ids=str,
)
def test_an_impossible_change_is_rejected(command, code):
    assert error_of(lambda: Stores(5).apply(command)) == code


def test_a_recovery_replaces_the_region_and_restores_its_replicas():
    stores = Stores(5)
    stores.down |= {1, 2}
    stores.run()
    stores.draining |= {1, 2}
    assert stores.run() == []

    with stores.edit_regions() as catalog:
        successor = catalog.recover(1, 3, is_empty=False)
    stores.run()

    (record,) = stores.serving()
    assert (record.id, record.revision_offset) == (successor, RECOVERY_REVISIONS)
    assert sorted(node_of(peer.store) for peer in record.peers) == [3, 4, 5]


def test_a_wiped_node_cannot_provide_the_keys_for_a_recovery():
    stores = Stores()
    stores.servers[0] += NODE_IDS

    assert error_of(lambda: stores.apply(RecoverRegion(1, 1))) == ErrorCode.INVALID_MOVE


def test_a_split_that_does_not_fit_on_the_disks_is_abandoned():
    stores = Stores()
    stores.full |= {1, 2, 3}
    stores.flags = {peer.id: VOTES for peer in stores.serving()[0].peers}
    stores.apply(SplitRegion(SPACE, Key(b"m")))

    stores.run(70)

    assert list(stores.catalog.regions) == [1]


def test_a_survivor_that_missed_a_split_keeps_its_copy_until_old_reports_expire(monkeypatch):
    stores = Stores()
    (parent,) = stores.serving()
    stores.apply(SplitRegion(SPACE, Key(b"m/")))
    stores.run(10)
    leader = parent.preferred_leader
    follower, survivor = sorted({1, 2, 3} - {leader})
    status = stores.status

    def without_children(store):
        reports = status(store).peers
        unsealed = tuple(each._replace(flags=VOTES) for each in reports if each.region == parent.id)
        return status(store)._replace(peers=unsealed if store == survivor else reports)

    monkeypatch.setattr(stores, "status", without_children)
    stores.run(1)
    stores.flags = {peer.id: VOTES | SEALED for peer in parent.peers if peer.node == follower}
    stores.down.add(leader)
    stores.run(1)  # the follower's last report is a second newer than the leader's
    stores.down.add(follower)
    stores.run(20)

    assert survivor in [peer.node for peer in stores.catalog.regions[parent.id].peers]
