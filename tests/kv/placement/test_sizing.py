"""The number of regions follows the number of nodes, and only slowly the amount of data."""

from collections import Counter

import pytest

from kvorum.kv.commands.command import Key
from kvorum.kv.commands.regions import SplitRegion, StartMerge
from kvorum.kv.placement.controller import Controller
from kvorum.kv.placement.sizing import size_bounds
from kvorum.messages.regions import DIVIDES_LOAD
from tests.kv.placement.stores import MIB, SETTINGS, SPACE, Stores

GIB = 1024 * MIB
KEYS = 2**20
QUICK_MERGES = SETTINGS._replace(merge_idle_ms=10_000)


def key(number):
    return Key(b"%07d/" % number)


def overlap(record, keys):
    start = int(record.start[:-1] or 0)
    end = int(record.end[:-1] or KEYS)
    return range(max(start, keys.start), min(end, keys.stop))


class Space(Stores):
    """A space with `size` bytes spread over `stored_keys`, and `load` over `used_keys`."""

    size = 0
    stored_keys = used_keys = range(KEYS)

    def __init__(self, nodes, settings=QUICK_MERGES) -> None:
        super().__init__(nodes, settings=settings)

    def _report(self, record, peer):
        stored = overlap(record, self.stored_keys)
        used = overlap(record, self.used_keys)
        report = super()._report(record, peer)
        report = report._replace(
            size=self.size * len(stored) // len(self.stored_keys),
            load=self.load * len(used) // len(self.used_keys),
        )
        settings = self.controller.settings
        if report.load > settings.region_load_max and len(used) > 1:
            flags = report.flags | DIVIDES_LOAD
            return report._replace(split_key=key(used[len(used) // 2]), flags=flags)
        if report.size > size_bounds(settings).lowest:
            return report._replace(split_key=key(stored[len(stored) // 2]))
        return report

    def come_to_rest(self):
        """Run until nothing changes any more, and return how often each command was issued."""
        commands = Counter[type]()
        issued = []
        for _ in range(50):
            issued = self.run(20)
            if not issued:
                return commands
            commands.update(map(type, issued))
        raise AssertionError(f"the controller keeps issuing {issued}")

    def leaders(self):
        return {each.preferred_leader for each in self.serving() if overlap(each, self.used_keys)}


@pytest.mark.parametrize("nodes", [1, 3, 4, 6, 9])
def test_a_growing_space_splits_until_every_node_leads_a_part(nodes):
    space = Space(nodes)
    space.size = 30 * MIB
    assert not space.come_to_rest()

    for space.size in (300 * MIB, 4 * GIB):
        space.come_to_rest()
        assert len(space.serving()) == len(space.leaders()) == nodes


@pytest.mark.parametrize("is_appending", [False, True])
@pytest.mark.slow
def test_25_gib_on_three_nodes_need_at_most_a_dozen_regions(is_appending):
    space = Space(3)
    for step in range(1, 101):
        space.size = step * GIB // 4
        if is_appending:
            space.stored_keys = range(step * KEYS // 100)
        space.run(8)
    space.come_to_rest()

    assert 5 <= len(space.serving()) <= 12


def test_added_nodes_get_their_share_and_removing_them_merges_nothing():
    space = Space(3)
    space.size = 3 * GIB
    space.come_to_rest()

    space.servers += [4, 5, 6]
    space.come_to_rest()
    assert space.leaders() == {1, 2, 3, 4, 5, 6}

    space.draining = {4, 5, 6}
    assert StartMerge not in space.come_to_rest()


@pytest.mark.parametrize("nodes", [1, 3, 6, 9])
def test_a_hot_space_splits_only_while_another_node_can_take_load(nodes):
    space = Space(nodes)
    space.load = 1_000_000

    space.come_to_rest()

    assert len(space.serving()) == len(space.leaders()) == nodes


@pytest.mark.parametrize("nodes", [3, 6])
def test_a_hot_range_in_a_large_space_spreads_over_all_nodes(nodes):
    space = Space(nodes)
    space.size = 25 * GIB
    space.come_to_rest()

    space.load, space.used_keys = 100_000, range(1_000)

    assert space.come_to_rest()[SplitRegion] == nodes - 1
    assert len(space.leaders()) == nodes


def test_short_bursts_move_nothing():
    space = Space(6)
    space.size = 25 * GIB
    space.come_to_rest()

    space.load = 3_000
    for quarter in [0, 1, 2, 3] * 3:
        space.used_keys = range(quarter * KEYS // 4, (quarter + 1) * KEYS // 4)
        assert space.run(3) == []


def test_a_single_hot_key_splits_nothing():
    space = Space(3)
    space.size = GIB
    space.come_to_rest()

    space.load, space.used_keys = 50_000, range(1)

    assert not space.come_to_rest()


@pytest.mark.parametrize("load", [0, 50_000])
@pytest.mark.slow
def test_a_space_merges_down_once_its_size_is_automatic_but_keeps_an_operators_split(load):
    space = Space(3, QUICK_MERGES._replace(region_bytes_max=256 * MIB))
    space.apply(SplitRegion(SPACE, key(5)))
    space.size = 7 * GIB
    space.come_to_rest()
    assert len(space.serving()) == 33

    space.controller = Controller(QUICK_MERGES)
    space.load = load

    assert SplitRegion not in space.come_to_rest()
    assert 6 <= len(space.serving()) <= 7
    assert space.serving()[1].start == key(5)


@pytest.mark.parametrize(("limit", "regions"), [(100 * MIB, 16), (2 * GIB, 1)])
def test_a_configured_size_is_obeyed(limit, regions):
    space = Space(3, QUICK_MERGES._replace(region_bytes_max=limit))
    space.size = GIB

    space.come_to_rest()

    assert len(space.serving()) == regions


def test_a_region_of_unknown_size_does_not_make_the_others_look_too_large():
    space = Space(6)
    space.size = 6 * GIB
    space.come_to_rest()

    for record in space.serving()[1:]:
        space.flags |= {peer.id: 0 for peer in record.peers}
    space.stored_keys = overlap(space.serving()[0], range(KEYS))
    space.size = GIB

    assert SplitRegion not in space.come_to_rest()


def test_the_replacement_of_a_dead_node_starts_with_nothing_but_repairs():
    space = Space(4)
    space.size = 4 * GIB
    space.come_to_rest()
    space.down.add(1)
    space.run()

    space.servers.append(5)  # `kvorum member replace` adds the new node first
    assert space.run() == []

    space.draining.add(1)
    assert SplitRegion not in space.come_to_rest()
    assert space.peer_counts().keys() == {2, 3, 4, 5}
