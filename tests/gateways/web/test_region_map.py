"""Building the region map from the catalog and the nodes' reports."""

from kvorum.gateways.web.model.regions import CATALOG_MS, PROBLEM_MS, RegionMap
from kvorum.messages.regions import (
    LEADS,
    SEALED,
    VOTES,
    Lag,
    PeerReport,
    RegionPeer,
    RegionRecord,
    RegionState,
    ShardedSpace,
    Sharding,
    peer_id,
)

NODES = (1, 2, 3, 4)
SPACE = ShardedSpace(b"orders", 0, 0, Sharding(b"/"), 3)


def record(region, nodes=(1, 2, 3), leaving=0, state=RegionState.ACTIVE, children=()):
    peers = tuple(RegionPeer(peer_id(node, region), node, node == leaving) for node in nodes)
    return RegionRecord(region, b"orders", b"", b"", state, peers=peers, children=children)


def report(region, node, leader=1, flags=VOTES, generation=1):
    flags |= LEADS * (node == leader)
    return PeerReport(region, peer_id(node, region), flags, generation, 2, leader)


def new_map(*records: RegionRecord):
    """Return a map in which node1 leads region 1, with followers on node2 and node3."""
    regions = RegionMap({node: f"node{node}" for node in NODES})
    set_catalog(regions, *records)
    for node in (1, 2, 3):
        regions.on_reports(node, [report(1, node)])
    return regions


def set_catalog(regions, *records: RegionRecord):
    regions.on_catalog(({SPACE.name: SPACE}, records), 1, 0)


def problem(regions, up, now, members=4):
    return regions.update(up, members, now)["items"][0]["problem"]


def changes(regions):
    listed = regions.update(NODES, 4, 0)["changes"]
    return [f"{change['region']} {change['text']}" for change in reversed(listed)]


def test_a_problem_is_shown_only_if_it_lasts():
    regions = new_map(record(1))

    assert problem(regions, (2, 3), 0) is None
    assert problem(regions, (2, 3), PROBLEM_MS) == "no leader"
    assert problem(regions, (1, 2), PROBLEM_MS) is None
    assert problem(regions, (1, 2), 2 * PROBLEM_MS) == "short of replicas"
    assert problem(regions, NODES, 2 * PROBLEM_MS) is None


def test_a_cluster_with_fewer_nodes_than_replicas_is_not_short_of_them():
    regions = new_map(record(1, nodes=(1, 2)))

    assert [problem(regions, (1, 2), now, members=2) for now in (0, PROBLEM_MS)] == [None, None]


def test_the_steps_of_a_move_are_shown_and_listed():
    regions = new_map(record(1))
    assert changes(regions) == []

    set_catalog(regions, record(1, nodes=NODES, leaving=1))
    (region,) = regions.update(NODES, 4, 0)["items"]
    assert [peer["state"] for peer in region["peers"]] == ["leaving", "voter", "voter", "starting"]
    assert region["quorum"] == 2
    set_catalog(regions, record(1, nodes=(2, 3, 4)))
    regions.update(NODES, 4, 0)
    regions.on_reports(4, [report(1, 4, leader=4)])

    assert changes(regions) == [
        "1 is adding a replica on node4",
        "1 removed its replica on node1",
        "1 is now led by node4",
    ]


def test_the_steps_of_a_split_are_listed():
    regions = new_map(record(1))
    splitting = record(1, state=RegionState.SPLITTING, children=(2, 3))
    sealing, sealed = (splitting._replace(state=state) for state in list(RegionState)[-2:])
    for step in (record(1), splitting, record(1), splitting, sealing, sealed):
        set_catalog(regions, step)
        regions.update(NODES, 4, 0)

    assert changes(regions) == [
        "1 is splitting into 2 and 3",
        "1 abandoned its split",
        "1 is splitting into 2 and 3",
        "1 split into 2 and 3",
    ]


def test_the_keys_of_a_region_are_unknown_until_a_replica_with_data_has_reported():
    regions = new_map(record(2), record(3), record(4))
    with_data = report(2, 1)._replace(applied_index=1, keys=5, size=50)
    regions.on_reports(1, [with_data, report(3, 1)])

    items = regions.update(NODES, 4, 0)["items"]

    assert [(each["keys"], each["size"]) for each in items] == [(5, 50), (None, None), (None, None)]


def test_the_steps_of_a_merge_are_listed():
    regions = new_map(record(1))
    merging = record(1, state=RegionState.SPLITTING, children=(3,))._replace(merge_lag=Lag())
    for step in (record(1), merging, record(1), merging._replace(state=RegionState.SEALED)):
        set_catalog(regions, step)
        regions.update(NODES, 4, 0)

    assert changes(regions) == ["1 is merging into 3", "1 abandoned its merge", "1 merged into 3"]


def test_the_catalog_is_read_only_when_it_may_have_changed():
    regions = new_map(record(1))

    assert not regions.needs_catalog(1, CATALOG_MS - 1)
    assert regions.needs_catalog(1, CATALOG_MS)
    assert regions.needs_catalog(2, 0)
    regions.on_reports(2, [report(1, 2, generation=2)])
    assert regions.needs_catalog(1, 0)


def test_without_the_catalog_the_map_has_problems_but_no_bounds():
    regions = new_map(record(1)._replace(start=b"secret"))
    regions.on_reports(1, [report(1, 1), report(2, 1, flags=VOTES | SEALED)])
    regions.update(NODES, 4, 0)
    regions.on_catalog(None, 1, 0)
    regions.update((1, 2), 4, 0)

    shown = regions.update((1, 2), 4, PROBLEM_MS)

    assert shown["restricted"]
    assert [(each["space"], each["start"], each["state"]) for each in shown["items"]] == [
        ("", "", "active"),
        ("", "", "sealed"),
    ]
    assert [each["problem"] for each in shown["items"]] == ["short of replicas", None]
