"""The controller spreads each region over zones, then hosts, and keeps it so through changes."""

import pytest

from kvorum.kv.commands.regions import MergeRegions, MovePeer
from tests.kv.placement.stores import Stores


def in_zones(layout, regions=12, hosts=None):
    """Return stores in the zones that the letters of `layout` name."""
    zones = dict(enumerate(layout, 1))
    return Stores(len(layout), zones=zones, hosts=hosts).split(regions)


def layouts(stores):
    """Return the zones of each region's replicas, such as "aab", without repetitions."""
    return {
        "".join(sorted(stores.zones[peer.node] for peer in record.desired_peers))
        for record in stores.serving()
    }


def run_in_three_zones(stores, seconds):
    """Run the controller, and check the placement after each of its decisions."""
    commands = []
    for _ in range(seconds):
        commands += stores.run(1)
        assert layouts(stores) == {"abc"}
    return commands


@pytest.mark.parametrize("layout", ["aabbcc", "abcabcabc", "aaaabc"])
def test_regions_span_the_zones_and_are_even_within_each(layout):
    stores = in_zones(layout)

    assert run_in_three_zones(stores, 50) == []
    shares = {node: 12 // layout.count(zone) for node, zone in stores.zones.items()}
    assert stores.peer_counts() == shares


def test_replicas_that_must_share_a_zone_do_not_share_a_host():
    hosts = dict(enumerate("ppqrrs", 1))
    stores = in_zones("aaabbb", hosts=hosts)

    assert layouts(stores) <= {"aab", "abb"}
    assert all(len({hosts[peer.node] for peer in each.peers}) == 3 for each in stores.serving())


def test_regions_spread_when_a_running_cluster_gets_zones():
    stores = Stores(6).split(12)
    stores.zones = dict(enumerate("aaaabc", 1))
    assert layouts(stores) != {"abc"}

    stores.run(100)

    assert layouts(stores) == {"abc"}


def test_no_move_before_a_merge_crowds_a_zone():
    stores = in_zones("abccab", regions=2)
    left, right = stores.serving()

    stores.apply(MergeRegions(left.id, right.id))
    commands = run_in_three_zones(stores, 50)

    assert len(stores.serving()) == 1
    assert sum(isinstance(command, MovePeer) for command in commands) == 3


@pytest.mark.parametrize("state", ["down", "draining"])
def test_a_node_is_replaced_within_its_zone(state):
    stores = in_zones("aabbcc")

    getattr(stores, state).add(3)
    run_in_three_zones(stores, 150)

    assert stores.peer_counts()[4] == 12


@pytest.mark.slow
def test_regions_keep_three_replicas_without_a_zone_and_spread_when_it_returns():
    stores = in_zones("aabbcc")

    stores.down = {5, 6}
    stores.run(150)
    assert layouts(stores) <= {"aab", "abb"}

    stores.down = set()
    stores.run(100)
    assert layouts(stores) == {"abc"}
