"""When the controller merges regions, and what the catalog allows around a merge."""

from collections import Counter
from contextlib import suppress
from random import Random

import pytest

from kvorum.kv.commands.command import Key, Rejected
from kvorum.kv.commands.regions import MergeRegions, RecoverRegion, SplitRegion
from kvorum.messages.errors import ErrorCode
from kvorum.messages.regions import SCANNED, SEALED, STORE_PEERS_MAX, RegionState
from tests.kv.placement.stores import MIB, SETTINGS, SPACE, Stores

IDLE_S = SETTINGS.merge_idle_ms // 1_000


def split_automatically(stores, count):
    for number in range(1, count):
        region = stores.serving()[-1].id
        with stores.edit_regions() as catalog:
            catalog.split(SPACE, b"%03d/" % number, 0, is_automatic=1)
            catalog.advance(region, 0, RegionState.SEALING)
            catalog.advance(region, 0, RegionState.SEALED)
            catalog.drop_region(region)
    return stores


@pytest.mark.parametrize(
    ("nodes", "count"), [pytest.param(3, 130, marks=pytest.mark.exhaustive), (6, 12)]
)
def test_empty_regions_merge_in_minutes_and_leave_room_for_repairs(monkeypatch, nodes, count):
    monkeypatch.setattr(Stores, "history_ms", 3_600_000)
    stores = split_automatically(Stores(nodes), count)
    stores.sizes = dict.fromkeys(range(1_000), 0)

    while len(stores.serving()) > 1:
        stores.run(10)
        peers = Counter(p.node for each in stores.catalog.regions.values() for p in each.peers)
        assert max(peers.values()) < STORE_PEERS_MAX - 32
        assert stores.now_ms < 600_000


@pytest.mark.parametrize("obstacle", ["size", "load", "operator", "node"])
def test_only_small_idle_and_healthy_regions_merge_unless_an_operator_split_them(obstacle):
    stores = split_automatically(Stores(), 2)
    stores.run(IDLE_S - 5)
    stores.sizes[2] = 60 * MIB * (obstacle == "size")
    stores.load = 100 * (obstacle == "load")
    stores.down = {3} if obstacle == "node" else set()
    stores.apply(SplitRegion(SPACE, Key(b"001/"), is_automatic=obstacle != "operator"))

    stores.run(2 * IDLE_S)
    assert len(stores.serving()) == 2

    stores.down.clear()
    stores.apply(MergeRegions(2, 3))
    stores.run()
    assert len(stores.serving()) == 1


def test_a_region_that_was_recovered_empty_waits_for_its_keys():
    stores = split_automatically(Stores(), 3)
    stores.apply(RecoverRegion(4, 1, is_empty=1))

    stores.run(2 * IDLE_S)

    assert len(stores.serving()) == 3


def test_both_parents_outlive_their_history_while_a_backup_reads_one():
    stores = split_automatically(Stores(), 2)
    stores.apply(MergeRegions(2, 3))
    stores.run()
    stores.flags[stores.catalog.regions[3].peers[-1].id] = SEALED | SCANNED

    stores.run(100)
    assert list(stores.catalog.regions) == [2, 3, 4]

    stores.flags.clear()
    stores.run()
    assert list(stores.catalog.regions) == [4]


def test_a_merge_gives_way_to_the_removal_of_a_node_and_then_resumes():
    stores = split_automatically(Stores(4, settings=SETTINGS._replace(balance=False)), 2)
    stores.apply(MergeRegions(2, 3))
    stores.run(1)
    node = stores.catalog.regions[4].peers[0].node

    stores.draining.add(node)
    stores.run()

    assert [each.id for each in stores.serving()] == [5]
    assert node not in stores.catalog.nodes()


@pytest.mark.parametrize("pair", [(2, 5), (4, 4)])
def test_only_neighbors_can_merge(pair):
    with pytest.raises(Rejected) as raised:
        split_automatically(Stores(), 3).apply(MergeRegions(*pair))
    assert raised.value.code == ErrorCode.NOT_ADJACENT


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(10))
def test_the_regions_cover_each_key_once_whichever_step_a_recovery_interrupts(seed):
    stores, random = Stores(), Random(seed)
    for _ in range(120):
        serving = [each.id for each in stores.serving()]
        commands = (
            SplitRegion(SPACE, Key(b"%d/" % random.randrange(5))),
            MergeRegions(random.choice(serving), random.choice(serving)),
            RecoverRegion(random.choice(list(stores.catalog.regions)), 1, random.random() < 0.2),
        )
        with suppress(Rejected):
            stores.apply(*random.choices(commands, (2, 6, 1)))
        stores.run(1)  # checks the ranges

    with stores.edit_regions() as catalog:
        catalog.drop_space(SPACE)
    stores.run(60)
    assert not stores.catalog.regions
