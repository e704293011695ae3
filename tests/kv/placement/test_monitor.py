"""The counters and the log messages that describe regions."""

import pytest

from kvorum.kv.placement.controller import Controller
from kvorum.kv.placement.exposure import Voters, exposure_of
from kvorum.kv.placement.monitor import ChangeLog, ClusterReports, store_gauges
from kvorum.kv.placement.settings import PlacementSettings
from kvorum.kv.placement.view import DOWN_REPORTS, Cluster
from kvorum.messages.regions import (
    DAMAGED,
    DIVIDES_LOAD,
    INDIVISIBLE,
    LEADS,
    SEALED,
    VOTES,
    PeerReport,
    RegionCatalog,
    RegionPeer,
    RegionRecord,
    RegionState,
    ShardedSpace,
    Sharding,
    StoreStatus,
    peer_id,
)

SETTINGS = PlacementSettings(region_bytes_max=1_000, store_timeout_ms=10_000, balance=False)
NODES = (1, 2, 3, 4)
PEERS = tuple(RegionPeer(peer_id(node, node), node) for node in (1, 2, 3))
RECORD = RegionRecord(7, b"orders", b"", b"", RegionState.ACTIVE, peers=PEERS, preferred_leader=1)
SPACES = {b"orders": ShardedSpace(b"orders", 0, 0, Sharding(b"/"), 3)}


class Observed:
    """A controller of one region that node 1 leads, and its log."""

    def __init__(self, record=RECORD, servers=NODES, draining=(), settings=SETTINGS) -> None:
        catalog = RegionCatalog(SPACES, {record.id: record})
        self.cluster = Cluster(catalog, servers, draining)
        self.controller = Controller(settings)
        self.lines: list[tuple[object, ...]] = []
        self.log = ChangeLog(lambda _, **fields: self.lines.append(tuple(fields.values())))

    def run(self, seconds, down=(), changes=None):
        """Report and decide once a second. `changes` alters the reports, by node."""
        for now_ms in range(0, 1_000 * seconds + 1, 1_000):
            for node in {*NODES} - {*down}:
                report = PeerReport(7, peer_id(node, node), VOTES | LEADS * (node == 1), 1, 2, 1)
                peers = (report._replace(**(changes or {}).get(node, {})),) if node < 4 else ()
                self.controller.on_report(node, StoreStatus(10**9, peers), now_ms)
            commands = self.controller.decide(self.cluster, now_ms)
            reports = ClusterReports(self.controller, self.cluster, now_ms)
            self.log.on_decision(commands, reports)
        return ClusterReports(self.controller, self.cluster, 1_000 * seconds)


MOVE = "move its replica from node 3 to node 4"
DECISIONS = {
    "dead": ({}, {"down": [3]}, MOVE, "node 3 is down"),
    "draining": ({"draining": [3]}, {}, MOVE, "node 3 is being removed"),
    "wiped": ({"servers": [1, 2, 4]}, {}, MOVE, "node 3 has lost its data"),
    "damaged": (
        {"servers": [1, 2, 3]},
        {"changes": {3: {"flags": DAMAGED}}},
        "replace its replica on node 3",
        "the replica on node 3 is damaged",
    ),
    "short": (
        {"record": RECORD._replace(peers=PEERS[:2]), "servers": [1, 2, 4]},
        {},
        "add a replica on node 4",
        "it is short of replicas",
    ),
    "large": (
        {},
        {"changes": {1: {"size": 2_000, "split_key": b"secret/"}}},
        "start a split",
        "its 2,000 bytes exceed regions.region_bytes_max",
    ),
    "abandoned": (
        {"record": RECORD._replace(state=RegionState.SPLITTING), "draining": [2]},
        {},
        "abandon the split",
        "node 2 is being removed",
    ),
}


@pytest.mark.parametrize(
    ("state", "reports", "change", "reason"), DECISIONS.values(), ids=DECISIONS
)
def test_a_repeated_decision_is_logged_once_with_its_reason(state, reports, change, reason):
    observed = Observed(**state)

    observed.run(15, **reports)

    assert observed.lines == [(7, change, reason)]


def test_a_split_by_load_is_logged_with_that_reason():
    observed = Observed(settings=SETTINGS._replace(balance=True, region_load_max=5_000))
    flags = VOTES | LEADS | DIVIDES_LOAD

    observed.run(60, changes={1: {"load": 9_000, "flags": flags, "split_key": b"secret/"}})

    assert (
        7,
        "start a split",
        "its 9,000 operations per second exceed the limit",
    ) in observed.lines


@pytest.mark.parametrize(("children", "splits"), [((8, 9), 1), ((8,), 0), ((), 0)])
def test_only_a_seal_with_two_children_counts_as_a_split(children, splits):
    observed = Observed(RECORD._replace(state=RegionState.SEALING, children=children))

    observed.run(2, changes={2: {"flags": VOTES | SEALED}})

    assert (len(observed.lines), observed.log.splits) == (1, splits)


@pytest.mark.parametrize(
    ("reports", "counts"),
    [
        ({}, [0, 0]),
        ({"down": [4]}, [0, 0]),
        ({"down": [3]}, [0, 1]),
        ({"down": [1]}, [1, 1]),
        ({"changes": {2: {"term": 3}}}, [1, 0]),
    ],
)
def test_the_leader_counts_regions_without_a_leader_and_short_of_replicas(reports, counts):
    gauges = Observed().run(DOWN_REPORTS, **reports).gauges()

    assert [count for _, count in gauges] == counts


@pytest.mark.parametrize(
    ("zones", "reports", "lost_with", "counts"),
    [
        ("abcc", {}, "", (0, 0)),
        ("aabc", {}, "a", (1, 0)),
        ("aabb", {}, "a", (1, 1)),
        ("abcc", {"down": [3]}, "ab", (1, 0)),
        ("abcc", {"down": [1, 2, 3]}, "", (1, 0)),
        ("abcc", {"changes": {3: {"flags": VOTES | DAMAGED}}}, "ab", (1, 0)),
        ("abcc", {"changes": {3: {"flags": 0}}}, "ab", (1, 0)),
    ],
)
def test_the_leader_counts_the_regions_that_depend_on_a_zone(zones, reports, lost_with, counts):
    observed = Observed()
    regions = observed.run(DOWN_REPORTS, **reports).voters()
    cluster = observed.cluster._replace(
        zones=dict(enumerate(zones, 1)), hosts=dict(enumerate("pqrs", 1))
    )

    exposure = exposure_of(cluster, Voters(frozenset(NODES)), regions)

    gauges = dict(exposure.gauges)
    assert [name for kind, name in exposure.fatal_domains if kind == "zone"] == list(lost_with)
    assert (gauges["regions_exposed"], gauges["regions_always_exposed"]) == counts


@pytest.mark.parametrize(("hosts", "count"), [("pqrs", 0), ("ppqr", 1), ("pppp", 0)])
def test_a_host_with_half_of_the_voters_is_fatal_unless_it_is_the_only_one(hosts, count):
    cluster = Observed().cluster._replace(hosts=dict(enumerate(hosts, 1)))

    assert ("fatal_domains", count) in exposure_of(cluster, Voters(frozenset(NODES)), ()).gauges


def test_the_target_of_a_move_does_not_count_as_a_voter_that_is_down():
    peers = *PEERS[:2], PEERS[2]._replace(is_leaving=True), RegionPeer(peer_id(4, 4), 4)

    (voters,) = Observed(RECORD._replace(peers=peers)).run(1).voters()

    assert voters == Voters(frozenset({1, 2, 3}), replicas=3)


def test_sealed_and_damaged_peers_count_only_as_peers():
    reports = [
        PeerReport(1, 1, LEADS | SEALED, leader=1, size=500, keys=50),
        PeerReport(2, 2, LEADS | INDIVISIBLE, leader=1, size=300, keys=30),
        PeerReport(3, 3, VOTES, size=200, keys=20),
        PeerReport(4, 4, DAMAGED),
    ]

    assert dict(store_gauges(reports)) == {
        "region_peers": 4,
        "region_leaders": 1,
        "region_peers_without_leader": 1,
        "region_peers_damaged": 1,
        "region_bytes": 500,
        "region_keys": 50,
        "regions_indivisible": 1,
    }


@pytest.mark.parametrize(
    ("run", "third"),
    [
        ({}, [VOTES]),
        ({"down": [3]}, []),
        ({"changes": {3: {"flags": DAMAGED}}}, [DAMAGED]),
        ({"changes": {3: {"flags": 0}}}, [0]),
    ],
    ids=["healthy", "down", "damaged", "learner"],
)
def test_the_health_of_peers_is_derived_from_the_reports(run, third):
    flags = dict(zip((peer.id for peer in PEERS), [VOTES, VOTES, *third], strict=False))
    assert dict(Observed().run(0, **run).peer_flags()) == flags


@pytest.mark.parametrize(
    ("down", "size", "count"), [([3], 2**31, 1), ([3], 9, 0), ([], 2**31, 0), ([3, 4], 2**31, 0)]
)
def test_a_repair_that_lacks_only_disk_space_is_counted(down, size, count):
    assert Observed().run(1, down, {1: {"size": size}}).repairs_without_room() == count
