"""What a leader reports about entries that do not commit, or do not reach a voter."""

import pytest

from kvorum.messages.health import STALL_S, ReplicationReport, health_of
from kvorum.messages.hello import node_of
from kvorum.messages.local import (
    Applied,
    Committed,
    LogStatus,
    LogStatusRequest,
    LogWritten,
    Propose,
    StartPeer,
    StopPeer,
    TransferLeadership,
)
from kvorum.messages.peer import SYSTEM_REGION, AppendEntries, Membership, Snapshot
from kvorum.messages.regions import peer_id
from kvorum.raft.state.record import LEADER
from kvorum.sim.wiring import TICK_MS, empty_log, start_store

NODES, REGION = (1, 2, 3), 7
PEERS = {node: peer_id(node, node) for node in NODES}
SECOND = 1000 // TICK_MS
HEALTHY = ReplicationReport(stalled_regions=0, stalled_by={}, late={})


class Cluster:
    """Stores that node 1 leads. Those in `starved` receive everything but entries."""

    def __init__(self, nodes=NODES) -> None:
        self.stores = {node: start_store(node, empty_log(nodes)) for node in nodes}
        self.starved = set[int]()
        self.stores[1].system.campaign_early()
        self.run(1)
        assert self.stores[1].system.raft.role is LEADER

    def start_region(self, voters=NODES):
        learners = tuple(PEERS[node] for node in NODES if node not in voters)
        membership = Membership(tuple(PEERS[node] for node in voters), learners=learners)
        for node in reversed(NODES):
            start = StartPeer(REGION, PEERS[node], Snapshot(1, 1, membership), campaigns=node == 1)
            self.stores[node].on_local([start])
        self.run(1)
        assert self.stores[1].peers[REGION].raft.role is LEADER

    def write(self, region=SYSTEM_REGION):
        self.stores[1].on_local([Propose(region, 1, b"x")])

    def run(self, seconds):
        for _ in range(round(seconds * SECOND)):
            for store in self.stores.values():
                store.tick()
            while any([self._turn(store) for store in self.stores.values()]):  # noqa: C419
                pass

    def report(self, node=1, refusing=()):
        store = self.stores[node]
        store.on_local([LogStatusRequest(SYSTEM_REGION, refusing)])
        (status,) = (each for each in store.turn().to_server if type(each) is LogStatus)
        return health_of(dict(status.counters)).replication

    def _turn(self, store):
        to_peers, to_server, to_writer, *_ = store.turn()
        for message in to_peers:
            node = node_of(message.target)
            if not (node in self.starved and type(message) is AppendEntries and message.entries):
                self.stores[node].on_remote([message])
        store.on_local([LogWritten(write.region, write.number) for write in to_writer])
        for region, first, entries in (each for each in to_server if type(each) is Committed):
            store.on_local([Applied(region, first + len(entries) - 1)])
        return bool(to_peers or to_server or to_writer)


@pytest.mark.parametrize("region", [SYSTEM_REGION, REGION])
def test_an_uncommitted_entry_is_a_stall_from_ten_seconds_on_until_it_commits(region):
    cluster = Cluster()
    cluster.start_region()
    cluster.starved = {2, 3}
    cluster.write(region)

    cluster.run(STALL_S - 0.1)
    assert cluster.report() == HEALTHY
    cluster.run(1.2)
    assert cluster.report() == ReplicationReport(1, stalled_by={2: 1, 3: 1}, late={})
    assert cluster.report(2) == HEALTHY

    cluster.starved = {3}
    cluster.run(0.2)
    assert cluster.report() == ReplicationReport(0, stalled_by={}, late={3: 1})
    cluster.starved = set()
    cluster.run(0.2)
    assert cluster.report() == HEALTHY


def test_a_region_that_refuses_users_is_counted_once():
    cluster = Cluster()
    cluster.start_region()
    assert cluster.report(refusing=(REGION,)) == ReplicationReport(1, stalled_by={}, late={})

    cluster.starved = {2, 3}
    cluster.write(REGION)
    cluster.run(STALL_S + 2)
    assert cluster.report(refusing=(REGION,)).stalled_regions == 1


def test_an_idle_cluster_reports_nothing():
    cluster = Cluster()
    cluster.start_region()
    cluster.starved = {2, 3}
    cluster.run(2 * STALL_S)
    assert cluster.report() == HEALTHY


def test_a_log_that_always_has_uncommitted_entries_is_not_stalled():
    cluster = Cluster()
    for _ in range(3):
        cluster.starved = set()
        cluster.run(0.2)
        cluster.starved = {2, 3}
        cluster.write()
        cluster.run(STALL_S - 1)
        assert cluster.report() == HEALTHY


def test_a_learner_is_never_late():
    cluster = Cluster()
    cluster.start_region(voters=(1, 2))
    cluster.starved = {3}
    cluster.write(REGION)
    cluster.run(STALL_S + 2)
    assert cluster.report() == HEALTHY


def test_a_leader_starts_afresh_in_each_term():
    cluster = Cluster()
    cluster.starved = {3}
    cluster.write()
    cluster.run(STALL_S + 1.2)
    assert cluster.report().late == {3: 1}

    for old, new in (1, 2), (2, 1):  # both between two samples
        cluster.stores[old].on_local([TransferLeadership(SYSTEM_REGION, new)])
        cluster.run(0.1)
        assert cluster.stores[new].system.raft.role is LEADER
        assert cluster.report(old) == cluster.report(new) == HEALTHY


def test_a_pause_of_the_process_is_not_a_stall():
    cluster = Cluster(nodes=(1,))
    store = cluster.stores[1]
    cluster.run(STALL_S + 2)
    cluster.write()
    for _ in range(SECOND + 1):  # the entry is sampled, but its write does not finish
        store.tick()
        store.turn()

    for _ in range(3 * STALL_S * SECOND):
        store.tick()
    store.turn()

    assert store.system.raft.role is LEADER
    assert cluster.report() == HEALTHY


def test_a_replica_that_has_stopped_is_forgotten():
    cluster = Cluster()
    cluster.start_region()
    cluster.starved = {2, 3}
    cluster.write(REGION)
    cluster.run(STALL_S + 2)
    cluster.stores[1].on_local([StopPeer(REGION, PEERS[1], deletes_log=False)])
    assert cluster.report() == HEALTHY
