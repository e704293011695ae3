"""Clusters elect and keep a leader on slow disks, links and processors, with default settings."""

from collections import defaultdict
from random import Random
from typing import Any

import pytest

from kvorum.messages.hello import node_of
from kvorum.messages.local import (
    Applied,
    Committed,
    DesiredPeers,
    DiskSpace,
    LogStatus,
    LogStatusRequest,
    LogWritten,
    Propose,
    ReadIndexRequest,
    ReadIndexResponse,
    StartPeer,
    StateFull,
    StateSaved,
)
from kvorum.messages.peer import SYSTEM_REGION, Membership, Ping, Snapshot
from kvorum.messages.regions import peer_id
from kvorum.raft import core
from kvorum.raft.state.record import LEADER, NO_DELAYS
from kvorum.raftstore.delay_monitor import PERIOD_TICKS, PERIODS
from kvorum.raftstore.store import STATE_FULL_TICKS
from kvorum.sim.wiring import empty_log, start_store

SECOND = 100  # in ticks
WINDOW = (PERIODS + 2) * PERIOD_TICKS
REGION = 7
SEEDS = 0, *(pytest.param(seed, marks=pytest.mark.exhaustive) for seed in (1, 2))


class Cluster:
    """Stores whose disks, links and processors take a given number of ticks.

    Attributes:
        write_ticks: By node.
        pause_ticks: By node: it runs in bursts that are up to this far apart.
        link_ticks: The delay of each message.
        far: By node: a further delay of its messages.
        cut: The nodes that neither send nor receive.
        cut_links: The pairs of nodes that cannot reach each other.
    """

    def __init__(self, seed: int, size: int = 3) -> None:
        self.nodes = tuple(range(1, size + 1))
        self.random = Random(seed)
        saved = empty_log(self.nodes)
        self.stores = {node: start_store(node, saved, random=self.random) for node in self.nodes}
        self.write_ticks, self.pause_ticks = defaultdict[int, int](int), defaultdict[int, int](int)
        self.read_indexes: list[int | None] = []
        self.far: dict[int, int] = {}
        self.link_ticks = self.now = self.pings = 0
        self._inbox = {node: list[Any]() for node in self.nodes}  # (arrival, handler, messages)
        self.cut, self.cut_links = set[int](), list[set[int]]()
        self._ran_at, self._runs_at = dict.fromkeys(self.nodes, 0), dict.fromkeys(self.nodes, 0)

    def add_region(self, preferred_leader):
        peers = tuple(peer_id(node, node) for node in self.nodes)
        for node, peer in zip(self.nodes, peers, strict=True):
            start = StartPeer(REGION, peer, Snapshot(1, 1, Membership(peers)), campaigns=False)
            self.stores[node].on_local([start, DesiredPeers(REGION, peers, (), preferred_leader)])

    def leader(self, region=SYSTEM_REGION):
        """Return the connected node that leads and has committed in its term, or 0."""
        for node in set(self.nodes) - self.cut:
            raft = self.stores[node].peers[region].raft
            if raft.role is LEADER and raft.log.term_at(raft.commit_index) == raft.current_term:
                return node
        return 0

    def term(self, region=SYSTEM_REGION):
        return max(store.peers[region].raft.current_term for store in self.stores.values())

    def elect(self, region=SYSTEM_REGION):
        """Return how long it takes until there is a leader."""
        started = self.now
        while not self.leader(region):
            assert self.now - started < 60 * SECOND, "no leader"
            self.run(1)
        return self.now - started

    def fail_over(self):
        self.cut.add(self.leader())
        return self.elect()

    def serve(self, ticks, region=SYSTEM_REGION):
        """Propose five entries per second."""
        for _ in range(ticks // 20):
            if leader := self.leader(region):
                self.stores[leader].on_local([Propose(region, 1, b"x")])
            self.run(20)

    def slowness(self, node):
        self.stores[node].on_local([LogStatusRequest(SYSTEM_REGION)])
        (status,) = (each for each in self._turn(node) if isinstance(each, LogStatus))
        return {name: ms for name, ms in status.counters if name.startswith("slow_") and ms}

    def run(self, ticks):
        for _ in range(ticks):
            self.now += 1
            running = [node for node in self.nodes if self._runs_at[node] <= self.now]
            for node in running:
                for _ in range(self.now - self._ran_at[node]):
                    self.stores[node].tick()
                self._ran_at[node] = self.now
                self._runs_at[node] = self.now + self.random.randint(0, self.pause_ticks[node])
                self._turn(node)
            while due := [node for node in running if self._arrived(node)]:
                for node in due:
                    self._turn(node)

    def _arrived(self, node):
        return [each for each in self._inbox[node] if each[0] <= self.now]

    def _turn(self, node):
        store, arrived = self.stores[node], self._arrived(node)
        self._inbox[node] = [each for each in self._inbox[node] if each[0] > self.now]
        for _, handle, messages in arrived:
            handle(messages)
        to_peers, to_server, to_writer, *_ = store.turn()
        for message in to_peers:
            self.pings += isinstance(message, Ping)
            link = {node, target := node_of(message.target)}
            if not self.cut & link and link not in self.cut_links:
                arrival = self.now + self.link_ticks + sum(self.far.get(each, 0) for each in link)
                self._inbox[target].append((arrival, self.stores[target].on_remote, [message]))
        for write in to_writer:
            written = [LogWritten(write.region, write.number, self.write_ticks[node] * 10**7)]
            self._inbox[node].append((self.now + self.write_ticks[node], store.on_local, written))
        for each in to_server:
            if isinstance(each, ReadIndexResponse):
                self.read_indexes.append(each.read_index)
            if isinstance(each, Committed):
                store.on_local([Applied(each.region, each.first_index + len(each.entries) - 1)])
        return to_server


def slow_down(cluster, *, write=0, link=0, pause=0):
    cluster.link_ticks = link
    for node in cluster.nodes:
        cluster.write_ticks[node], cluster.pause_ticks[node] = write, pause


CONDITIONS = {
    "disks of 200 ms": ({"write": 20}, "slow_disk_ms"),
    "disks of 1 s": ({"write": 100}, "slow_disk_ms"),
    "disks of 2 s": ({"write": 200}, "slow_disk_ms"),
    "round trips of 300 ms": ({"link": 15}, "slow_network_ms"),
    "pauses of 500 ms": ({"pause": 50}, "slow_cpu_ms"),
}


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize(("condition", "cause"), CONDITIONS.values(), ids=CONDITIONS)
def test_a_slow_cluster_elects_a_leader_keeps_it_and_replaces_it(seed, condition, cause):
    cluster = Cluster(seed)
    slow_down(cluster, **condition)
    assert cluster.elect() < 20 * SECOND
    cluster.serve(5 * SECOND)
    cluster.elect()
    term = cluster.term()

    cluster.serve(2 * WINDOW)

    assert cluster.term() == term
    assert cause in cluster.slowness(cluster.leader())
    assert cluster.fail_over() < 20 * SECOND


@pytest.mark.parametrize("write", [20, 100, 200])
def test_a_leader_stays_when_all_disks_become_slow(write):
    cluster = Cluster(0)
    cluster.elect()
    term = cluster.term()

    slow_down(cluster, write=write)
    cluster.serve(WINDOW)

    assert cluster.term() == term


def test_slow_disks_do_not_delay_the_detection_of_a_failure():
    """An election and the first commit take three writes, if the vote is not split."""
    times = []
    for seed in range(5):
        cluster = Cluster(seed)
        slow_down(cluster, write=SECOND)
        cluster.elect()
        cluster.serve(5 * SECOND)
        cluster.run(3 * SECOND)
        times.append(cluster.fail_over())

    assert sorted(times)[2] < 3.5 * SECOND


def test_a_starved_node_does_not_blame_its_disk():
    cluster = Cluster(0)
    slow_down(cluster, write=20, pause=15)

    cluster.serve(5 * SECOND)

    assert cluster.slowness(1).keys() & {"slow_cpu_ms", "slow_disk_ms"} == {"slow_cpu_ms"}


@pytest.mark.parametrize(("pause", "link", "causes"), [(4, 3, set()), (10, 11, {"slow_cpu_ms"})])
def test_delays_of_a_few_pauses_are_not_blamed_on_the_disk_or_the_network(pause, link, causes):
    """On overloaded processors, every thread that handles a write or a message has to wait."""
    cluster = Cluster(0)
    slow_down(cluster, write=2 * pause, link=link, pause=pause)

    cluster.serve(10 * SECOND)

    assert cluster.slowness(1).keys() == causes


def test_timeouts_return_to_the_configured_ones():
    cluster = Cluster(0)
    slow_down(cluster, write=100, link=15, pause=20)
    cluster.serve(WINDOW)

    slow_down(cluster)
    cluster.run(WINDOW + 5 * SECOND)

    assert all(store.system.raft.delays is NO_DELAYS for store in cluster.stores.values())
    assert not any(map(cluster.slowness, cluster.nodes))
    cluster.pings = 0
    cluster.run(10 * SECOND)
    assert cluster.pings == 5 * 12, "every two seconds, each of six directions and its reply"


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("outage", ["partition", "pause", "frozen disks"])
def test_a_long_outage_does_not_count_as_slowness(seed, outage):
    cluster = Cluster(seed)
    cluster.elect()
    if outage == "partition":
        cluster.cut = set(cluster.nodes)
        cluster.run(60 * SECOND)
        cluster.cut = set()
    elif outage == "pause":
        cluster.now += 8 * SECOND
    else:
        slow_down(cluster, write=8 * SECOND)
        cluster.serve(SECOND)
        slow_down(cluster)
        cluster.run(7 * SECOND)
    cluster.run(1)

    assert cluster.elect() < 2 * SECOND
    assert cluster.fail_over() < 2 * SECOND


@pytest.mark.parametrize("seed", SEEDS)
def test_a_slow_minority_neither_leads_nor_slows_the_failover(seed):
    cluster = Cluster(seed, size=5)
    cluster.elect()
    slow = cluster.leader()
    cluster.write_ticks[slow] = 2 * SECOND

    cluster.serve(10 * SECOND)

    assert cluster.leader() not in {0, slow}
    assert cluster.fail_over() < SECOND
    assert cluster.leader() != slow


@pytest.mark.parametrize("seed", SEEDS)
def test_a_fast_node_waits_for_a_slow_one_that_it_needs(seed):
    cluster = Cluster(seed)
    cluster.cut, cluster.write_ticks[2] = {3}, SECOND

    assert cluster.elect() < 10 * SECOND


def test_the_backoff_of_a_leaderless_region_does_not_multiply_a_lengthened_timeout():
    cluster = Cluster(0)
    slow_down(cluster, write=SECOND)
    cluster.add_region(preferred_leader=0)
    cluster.cut = {1, 2, 3}
    cluster.run(10 * SECOND)
    cluster.cut, raft = {3}, cluster.stores[1].peers[REGION].raft
    while not raft.awaits_election or not raft.delays.own_write:
        cluster.run(1)
    cluster.cut = {1, 2, 3}

    cluster.run(6 * SECOND)

    assert not raft.awaits_election, "the interrupted election has timed out"


def test_a_region_does_not_return_to_a_preferred_leader_with_a_slow_disk():
    cluster = Cluster(0)
    cluster.add_region(preferred_leader=1)
    cluster.serve(5 * SECOND, REGION)
    assert cluster.leader(REGION) == 1

    cluster.write_ticks[1] = 2 * SECOND
    cluster.serve(10 * SECOND, REGION)
    term = cluster.term(REGION)
    cluster.serve(WINDOW, REGION)
    assert cluster.leader(REGION) in {2, 3} and cluster.term(REGION) == term

    cluster.write_ticks[1] = 0
    cluster.serve(2 * WINDOW, REGION)
    assert cluster.leader(REGION) == 1


def test_a_ping_from_a_stranger_is_ignored():
    store = Cluster(0).stores[1]

    store.on_remote([Ping(SYSTEM_REGION, 9, 1, False, 0, 500, 500)])

    assert store.turn().to_peers == []


def with_region():
    """Return a cluster whose region prefers, and has, another leader than the system region."""
    cluster = Cluster(0)
    cluster.elect()
    preferred = cluster.leader() % 3 + 1
    cluster.add_region(preferred)
    cluster.serve(5 * SECOND, REGION)
    assert cluster.leader(REGION) == preferred
    return cluster, preferred


def assert_moved_for_good(cluster, unfit):
    cluster.serve(7 * SECOND, REGION)
    term = cluster.term(REGION)
    cluster.serve(10 * SECOND, REGION)
    assert cluster.leader(REGION) not in {0, unfit} and cluster.term(REGION) == term


def test_a_leader_with_a_full_disk_hands_over_until_it_has_space():
    cluster, preferred = with_region()

    cluster.stores[preferred].on_local([DiskSpace(has_space=False)])
    assert_moved_for_good(cluster, preferred)

    cluster.stores[preferred].on_local([DiskSpace(has_space=True)])
    cluster.serve(5 * SECOND, REGION)
    assert cluster.leader(REGION) == preferred


def refuse_data(cluster, nodes, seconds):
    """Let time pass while these nodes lack the space for a flush, though not for their logs."""
    for _ in range(seconds):
        for node in nodes:
            cluster.stores[node].on_local([StateFull()])
        cluster.serve(SECOND, REGION)


def test_a_leader_that_refuses_data_hands_over_until_it_accepts_data_again():
    cluster, preferred = with_region()

    refuse_data(cluster, [preferred], seconds=7)
    term = cluster.term(REGION)
    refuse_data(cluster, [preferred], seconds=15)
    assert cluster.leader(REGION) not in {0, preferred} and cluster.term(REGION) == term

    cluster.serve(STATE_FULL_TICKS + 5 * SECOND, REGION)
    assert cluster.leader(REGION) == preferred


def test_an_idle_region_returns_to_its_preferred_leader_once_that_has_space():
    cluster, preferred = with_region()
    cluster.stores[preferred].on_local([DiskSpace(has_space=False)])
    cluster.run(10 * SECOND)
    assert cluster.leader(REGION) not in {0, preferred}

    cluster.stores[preferred].on_local([DiskSpace(has_space=True)])
    cluster.run(5 * SECOND)

    assert cluster.leader(REGION) == preferred


def test_a_leader_that_refuses_data_only_now_and_then_hands_over():
    cluster, preferred = with_region()

    for _ in range(4):
        refuse_data(cluster, [preferred], seconds=1)
        refuse_data(cluster, [], seconds=1)

    assert cluster.leader(REGION) not in {0, preferred}


def test_the_leaders_stay_while_full_nodes_take_turns_at_having_a_little_space():
    cluster, _ = with_region()
    terms = cluster.term(), cluster.term(REGION)

    refuse_data(cluster, cluster.nodes, seconds=5)
    for with_space in cluster.nodes:
        refuse_data(cluster, set(cluster.nodes) - {with_space}, seconds=7)

    assert (cluster.term(), cluster.term(REGION)) == terms


def test_a_leader_that_is_cut_off_from_the_system_region_hands_over():
    cluster, preferred = with_region()

    cluster.cut_links.append({preferred, cluster.leader()})

    assert_moved_for_good(cluster, preferred)


def test_a_leader_that_cannot_reach_a_follower_hands_over_to_a_node_that_reaches_all():
    cluster, preferred = with_region()
    system_leader = cluster.leader()
    (third,) = set(cluster.nodes) - {preferred, system_leader}

    cluster.cut_links.append({preferred, third})

    assert_moved_for_good(cluster, preferred)
    assert cluster.leader(REGION) == system_leader


def test_a_region_does_not_go_to_a_preferred_leader_behind_slow_links():
    cluster = Cluster(0)
    cluster.far = {1: 15}
    cluster.run(5 * SECOND)
    cluster.add_region(preferred_leader=1)

    assert_moved_for_good(cluster, 1)


@pytest.mark.parametrize("trouble", ["full", "stalled"])
def test_a_leader_stays_if_no_node_is_better_off(trouble):
    cluster = Cluster(0)
    cluster.serve(5 * SECOND)
    leader, term = cluster.leader(), cluster.term()

    for node in cluster.nodes:
        cluster.stores[node].on_local([DiskSpace(has_space=trouble != "full")])
        cluster.write_ticks[node] = 100 * SECOND * (trouble == "stalled" and node != leader)
    cluster.serve(15 * SECOND)

    assert (cluster.leader(), cluster.term()) == (leader, term)


def test_a_leader_hands_over_if_its_quorum_depends_on_a_stalled_disk():
    cluster = Cluster(0, size=5)
    cluster.serve(5 * SECOND)
    leader = cluster.leader()
    bad, _, *unreachable = set(cluster.nodes) - {leader}

    cluster.write_ticks[bad] = 100 * SECOND
    cluster.cut_links += [{leader, node} for node in unreachable]
    cluster.serve(10 * SECOND)

    assert cluster.leader() not in {0, leader}


def test_a_stalled_disk_does_not_count_toward_the_fastest_quorum():
    cluster = Cluster(0)
    cluster.write_ticks[2], cluster.far = 1_000 * SECOND, {3: 20}
    cluster.serve(20 * SECOND)

    assert cluster.stores[1].system.raft.delays.round_trip >= 40


def test_a_stalled_leader_steps_down_if_its_only_follower_cannot_catch_up():
    """The follower needs a snapshot that the leader cannot read, but reaches the third node."""
    cluster = Cluster(0)
    cluster.serve(5 * SECOND)
    leader = cluster.leader()
    behind, third = set(cluster.nodes) - {leader}
    cluster.cut = {behind}
    cluster.serve(SECOND)
    store = cluster.stores[leader]
    core.set_log_trailing_bytes(store.system.raft, 0)
    store.on_local([StateSaved(SYSTEM_REGION, store.system.raft.last_applied)])

    cluster.cut, cluster.cut_links = set(), [{leader, third}]
    cluster.write_ticks[leader] = 100 * SECOND
    cluster.serve(12 * SECOND)

    assert cluster.leader() == third


def test_a_follower_waits_for_a_leader_whose_quorum_needs_a_slower_link_than_its_own():
    cluster = Cluster(0, size=5)
    cluster.serve(5 * SECOND)
    leader = cluster.leader()
    follower, far, near, down = set(cluster.nodes) - {leader}
    cluster.cut, cluster.far = {down}, {far: 5}
    cluster.cut_links = [{leader, near}, {follower, far}]  # so that no node would lead better
    for delay in (10, 20):  # gradually, so that the leader stays
        cluster.serve(5 * SECOND)
        cluster.far[far] = delay
    cluster.serve(5 * SECOND)

    for context in range(3):
        cluster.stores[follower].on_local([ReadIndexRequest(SYSTEM_REGION, context, lease=False)])
        cluster.run(SECOND)

    assert cluster.leader() == leader
    assert [index is not None for index in cluster.read_indexes] == [False, True, True]
