"""The replicas of sharded spaces: how they start, follow the catalog, suspend and stop."""

from collections import Counter

import pytest

from kvorum.messages.client import RaftView, RaftViewRequest
from kvorum.messages.hello import NODE_IDS, node_of
from kvorum.messages.local import (
    Applied,
    ChunkRead,
    ChunkStaged,
    Committed,
    DesiredMembers,
    DesiredPeers,
    InstallState,
    LogStatusRequest,
    LogWritten,
    PeerStopped,
    Propose,
    ReadChunk,
    ReadIndexRequest,
    StageChunk,
    StartPeer,
    StateInstalled,
    StopPeer,
    ToRaft,
)
from kvorum.messages.peer import (
    SYSTEM_REGION,
    HardState,
    Heartbeat,
    HeartbeatReply,
    Membership,
    PeerAddress,
    PeerMessage,
    PreVote,
    PreVoteReply,
    Snapshot,
    StoreHeartbeat,
    StoreRemoved,
)
from kvorum.messages.regions import peer_id
from kvorum.raft import core, reads, transfer
from kvorum.raft.state.progress import ProgressState
from kvorum.raft.state.record import CANDIDATE, LEADER, PersistentState, RaftConfig
from kvorum.raftstore.idle import IDLE_HEARTBEATS, SLOWDOWN_MAX
from kvorum.raftstore.reconcile import change_peers
from kvorum.raftstore.store import ANNOUNCE_TICKS
from kvorum.raftstore.trace import WATCHED_TICKS
from kvorum.sim.wiring import empty_log, start_store

REGION, NODES = 7, (1, 2, 3, 4)
CONFIG = RaftConfig(lease_reads=True)
TIMEOUT = CONFIG.election_ticks_max
IDLE_TICKS = (IDLE_HEARTBEATS + 2) * CONFIG.heartbeat_ticks
A, B, C, D = (peer_id(node, node) for node in NODES)
INITIAL, EMPTY = Snapshot(1, 1, Membership((A, B, C))), Snapshot(0, 0, Membership())


class Stores:
    """Four stores on a perfect network, with disks and KVServers that respond at once."""

    def __init__(self, config: RaftConfig = CONFIG) -> None:
        self.stores = {node: start_store(node, empty_log(NODES), config) for node in NODES}
        self.down = set[int]()
        self.stalled = set[int]()  # the nodes whose KVServer does not respond
        self.undelivered = list[PeerMessage]()  # the messages to nodes that are down
        self.sent = Counter[type]()  # of the region's messages, by type

    def raft(self, node):
        return self.stores[node].peers[REGION].raft

    def leaders(self):
        hosts = [node for node, store in self.stores.items() if REGION in store.peers]
        return [node for node in hosts if node not in self.down and self.raft(node).role is LEADER]

    def deliver(self, *messages: ToRaft, nodes=NODES):
        for node in nodes:
            self.stores[node].on_local(messages)

    def run(self, ticks):
        for _ in range(ticks):
            for node in self.stores.keys() - self.down:
                self.stores[node].tick()
            self.exchange_messages()

    def pause(self, node, ticks):
        """Pause a node, which then handles its overdue ticks, followed by its queued messages."""
        self.down.add(node)
        self.run(ticks)
        self.down.remove(node)
        for _ in range(ticks):
            self.stores[node].tick()
        self.stores[node].on_remote(self.undelivered)
        self.exchange_messages()

    def exchange_messages(self):
        while any([self._turn(node) for node in self.stores.keys() - self.down]):  # noqa: C419
            pass

    def _turn(self, node):
        store = self.stores[node]
        to_peers, to_server, to_writer, *_ = store.turn()
        for message in to_peers:
            self.sent[type(message)] += message.group == REGION
            if node_of(message.target) in self.down:
                self.undelivered.append(message)
            else:
                self.stores[node_of(message.target)].on_remote([message])
        store.on_local([LogWritten(write.region, write.number) for write in to_writer])
        if node not in self.stalled:
            store.on_local([response for each in to_server for response in respond(each)])
        return bool(to_peers or to_server or to_writer)


def respond(message):
    match message:
        case Committed(region, first, entries):
            yield Applied(region, first + len(entries) - 1)
        case ReadChunk(region, chunk):
            yield ChunkRead(region, chunk._replace(data=b"x", done=True), 0)
        case StageChunk(region, chunk):
            yield ChunkStaged(region, chunk.source, chunk.last_included_index, 1)
        case InstallState(region, snapshot):
            yield StateInstalled(region, snapshot.last_included_index)


@pytest.fixture
def config():
    return CONFIG


@pytest.fixture
def cluster(config):
    """A region on nodes 1 to 3, whose preferred leader started first and won without a timeout."""
    cluster = Stores(config)
    for peer in (A, B, C):
        start = StartPeer(REGION, peer, INITIAL, campaigns=peer == A)
        cluster.deliver(start, DesiredPeers(REGION, (A, B, C), (), 1), nodes=[node_of(peer)])
        cluster.run(1)
    assert cluster.leaders() == [1]
    cluster.run(TIMEOUT)
    return cluster


@pytest.fixture
def idle(cluster):
    cluster.run(IDLE_TICKS)
    cluster.sent.clear()
    return cluster


def move_to_node_4(cluster, source, leader):
    voters = tuple(peer for peer in (A, B, C, D) if peer != source)
    cluster.deliver(StartPeer(REGION, D, EMPTY, campaigns=False), nodes=[4])
    cluster.deliver(DesiredPeers(REGION, voters, (source,), leader))
    cluster.run(10 * TIMEOUT)


def stop_unnoticed(cluster, peer):
    """Stop a follower while another region keeps its store in contact with the leader's."""
    other = Snapshot(1, 1, Membership((peer_id(1, 5), peer_id(node_of(peer), 6))))
    for each in other.membership.voters:
        cluster.deliver(StartPeer(REGION + 1, each, other, campaigns=False), nodes=[node_of(each)])
    cluster.run(2 * TIMEOUT)
    cluster.deliver(StopPeer(REGION, peer, deletes_log=False), nodes=[node_of(peer)])
    cluster.run(2 * TIMEOUT)


def test_a_new_peer_writes_its_log_at_once():
    store = Stores().stores[2]

    store.on_local([StartPeer(REGION, B, INITIAL, campaigns=False)])

    (write,) = store.turn().to_writer
    assert (write.region, write.base, write.hard_state) == (B, INITIAL, HardState(1, 0, 1))


@pytest.mark.parametrize(("source", "leader"), [(C, 1), (A, 4)], ids=["follower", "leader"])
def test_a_move_replaces_a_voter_and_installs_the_preferred_leader(idle, source, leader):
    move_to_node_4(idle, source, leader)

    assert idle.leaders() == [leader]
    voters = tuple(peer for peer in (A, B, C, D) if peer != source)
    assert idle.raft(leader).membership == Membership(voters, removed=(source,))


def test_a_follower_that_missed_a_move_accepts_the_new_peer_as_its_leader_at_once(cluster):
    """Otherwise it is served only while an old replica leads, perhaps too briefly to catch up."""
    (follower, *_) = {1, 2, 3} - set(cluster.leaders())
    raft = cluster.raft(follower)
    heartbeat = Heartbeat(REGION, D, raft.server_id, raft.current_term + 1, 0, 0)
    cluster.stores[follower].on_remote([heartbeat])
    assert raft.leader_id != D

    cluster.deliver(DesiredPeers(REGION, (A, B, C, D), (), 4), nodes=[follower])
    cluster.stores[follower].on_remote([heartbeat])
    assert raft.leader_id == D


def test_a_region_is_not_suspended_before_the_catalog_says_that_it_is_settled():
    cluster = Stores()
    cluster.deliver(
        StartPeer(REGION, A, Snapshot(1, 1, Membership((A,))), campaigns=True), nodes=[1]
    )
    cluster.deliver(Propose(9, 1, b"for a region that has been stopped"), nodes=[1])
    cluster.run(2 * IDLE_TICKS)
    clock = cluster.raft(1).clock

    cluster.deliver(DesiredPeers(REGION, (A, B), (), 1), nodes=[1])
    cluster.run(2 * IDLE_TICKS)

    assert cluster.raft(1).clock == clock + 2 * IDLE_TICKS, "B has not been promoted yet"


def test_a_new_peer_does_not_abandon_its_election_to_campaign_again():
    store = Stores().stores[1]
    store.on_local([StartPeer(REGION, A, INITIAL, True), DesiredPeers(REGION, (A, B, C), (), 1)])
    store.on_remote([PreVoteReply(REGION, B, A, 1, vote_granted=True)])

    store.tick()

    assert store.peers[REGION].raft.role is CANDIDATE


def test_an_outdated_catalog_cannot_undo_a_move(cluster):
    move_to_node_4(cluster, C, 1)

    cluster.deliver(DesiredPeers(REGION, (A, B, C), (), 1))
    cluster.run(10 * TIMEOUT)

    assert cluster.raft(1).membership == Membership((A, B, D), removed=(C,))


@pytest.mark.parametrize(("kept", "removed"), [(C, D), (D, C)], ids=["cancelled", "finished"])
def test_a_move_and_its_cancellation_do_not_both_remove_a_peer(cluster, kept, removed):
    move_to_node_4(cluster, removed, 1)

    cluster.deliver(DesiredPeers(REGION, (A, B, removed), (kept,), 1))
    cluster.run(10 * TIMEOUT)

    assert cluster.raft(1).membership == Membership((A, B, kept), removed=(removed,))


def test_a_peer_that_leaves_before_it_has_joined_can_never_join(cluster):
    cluster.deliver(DesiredPeers(REGION, (A, B, C), (D,), 1))
    cluster.run(TIMEOUT)

    assert cluster.raft(1).membership == Membership((A, B, C), removed=(D,))


def test_a_voter_is_not_removed_if_the_others_would_have_no_quorum(cluster):
    cluster.down.add(2)
    cluster.run(2 * TIMEOUT)

    cluster.deliver(DesiredPeers(REGION, (A, B), (C,), 1))
    cluster.run(2 * TIMEOUT)

    assert cluster.raft(1).membership.voters == (A, B, C)


def test_a_voter_that_stopped_during_a_suspension_does_not_count_for_a_removal(idle):
    stop_unnoticed(idle, B)

    idle.deliver(DesiredPeers(REGION, (A, B), (C,), 1), nodes=[1, 3])
    idle.run(2 * TIMEOUT)

    assert idle.raft(1).membership.voters == (A, B, C)


def test_leadership_is_not_transferred_to_a_voter_that_stopped_during_a_suspension(idle):
    stop_unnoticed(idle, B)

    idle.deliver(DesiredPeers(REGION, (A, B, C), (), 2), nodes=[1])
    idle.run(2 * CONFIG.heartbeat_ticks)

    assert not idle.raft(1).transferee


@pytest.mark.parametrize("stopped", [0, B], ids=["all healthy", "one stopped"])
def test_a_suspended_leader_knows_which_follower_can_succeed_it(idle, stopped):
    if stopped:
        idle.deliver(StopPeer(REGION, stopped, deletes_log=False), nodes=[node_of(stopped)])

    for busy_ticks in range(1, 2 * TIMEOUT):  # suspends at every phase of CheckQuorum
        for context in range(busy_ticks):
            idle.deliver(ReadIndexRequest(REGION, context, lease=False), nodes=[1])
            idle.run(1)
        idle.run(3 * TIMEOUT)

        assert transfer.best_successor(idle.raft(1)) == (C if stopped else B)


def test_leadership_returns_to_the_preferred_leader_only_once_it_is_back(idle):
    idle.down.add(1)
    idle.run(IDLE_TICKS + 2 * TIMEOUT)
    (successor,) = idle.leaders()
    assert not idle.raft(successor).transferee

    idle.down.clear()
    idle.run(10 * TIMEOUT)

    assert idle.leaders() == [1]


def test_leadership_is_not_transferred_to_a_preferred_leader_that_is_down(cluster):
    cluster.down.add(2)
    cluster.run(2 * TIMEOUT)

    cluster.deliver(DesiredPeers(REGION, (A, B, C), (), 2))
    cluster.run(2 * CONFIG.heartbeat_ticks)

    assert cluster.leaders() == [1] and not cluster.raft(1).transferee


def test_the_heartbeats_of_all_regions_leave_at_the_same_tick(cluster):
    store = cluster.stores[1]
    cluster.deliver(DesiredPeers(REGION, (A, B, C), (), 1), nodes=[1])  # which resumes the leader
    cluster.raft(1).heartbeat_elapsed = (cluster.raft(1).heartbeat_elapsed + 2) % 5
    cluster.run(CONFIG.heartbeat_ticks)

    sent = []
    for _ in range(CONFIG.heartbeat_ticks):
        store.tick()
        sent.append({type(message) for message in store.turn().to_peers})

    assert list(filter(None, sent)) == [{Heartbeat, StoreHeartbeat}]


def test_a_survivor_that_is_told_to_recover_commits_alone(cluster):
    cluster.down |= {1, 3}

    cluster.deliver(DesiredPeers(REGION, (B,), (), 2, is_recovering=True), nodes=[2])
    cluster.run(2 * TIMEOUT)

    raft = cluster.raft(2)
    assert raft.role is LEADER and raft.commit_index == raft.log.last_index
    assert raft.membership == Membership((B,), removed=(A, C))


def test_the_source_of_a_move_recovers_with_every_entry_if_the_target_dies_at_the_handover():
    cluster, alone = Stores(), Snapshot(1, 1, Membership((A,)))
    cluster.deliver(StartPeer(REGION, A, alone, campaigns=True), nodes=[1])
    cluster.deliver(StartPeer(REGION, B, EMPTY, campaigns=False), nodes=[2])
    cluster.run(TIMEOUT)
    raft = cluster.raft(1)
    core.propose_membership(raft, [core.Change(core.Action.ADD_LEARNER, B)])
    cluster.run(TIMEOUT)
    committed = raft.commit_index

    cluster.down.add(2)
    change_peers(raft, DesiredPeers(REGION, (B,), (A,), 2))
    cluster.run(3 * TIMEOUT)
    assert raft.membership.outgoing and not cluster.leaders()

    cluster.deliver(DesiredPeers(REGION, (A,), (), 1, is_recovering=True), nodes=[1])
    cluster.run(SLOWDOWN_MAX * 2 * TIMEOUT)
    assert cluster.leaders() == [1] and raft.commit_index == raft.log.last_index > committed


def test_the_members_are_the_system_regions_voters_and_learners():
    members = Membership((1, 2), learners=(3,), removed=(4,))
    saved = PersistentState(HardState(1, 0, 1), Snapshot(1, 1, members), (), 1)
    store = start_store(1, saved, CONFIG)

    assert [server for server in range(1, 6) if store.is_member(server)] == [1, 2, 3]


def test_a_removed_store_is_told_so_at_the_address_that_it_announces():
    members = Membership((1, 2), removed=(3, 4))
    saved = PersistentState(HardState(1, 0, 1), Snapshot(1, 1, members), (), 1)
    store = start_store(1, saved, CONFIG)
    store.on_local([DesiredMembers(SYSTEM_REGION, ((4, "added-again:1"),), (3,))])

    for server in (2, 3, 4, 5):
        store.on_remote([PeerAddress(SYSTEM_REGION, server, 1, 0, b"announced:1")])
    store.on_remote([StoreHeartbeat(SYSTEM_REGION, server, 1, b"") for server in (2, 3)])
    assert store.turn().to_peers == [StoreRemoved(SYSTEM_REGION, 1, 3)]
    for _ in range(ANNOUNCE_TICKS):
        store.tick()

    assert store.turn().endpoints == {3: "announced:1", 4: "added-again:1"}


def test_a_store_without_a_system_leader_sends_heartbeats_to_all_members():
    store = Stores().stores[1]
    store.on_local([StartPeer(REGION, A, Snapshot(1, 1, Membership((A,))), campaigns=False)])

    store.tick()

    heartbeats = [each for each in store.turn().to_peers if type(each) is StoreHeartbeat]
    assert [each.target for each in heartbeats] == [2, 3, 4]


def test_an_idle_region_sends_nothing_and_keeps_its_leader_but_not_its_lease(idle):
    idle.deliver(LogStatusRequest(REGION))
    idle.stores[1].on_remote([HeartbeatReply(REGION, B, A, idle.raft(1).current_term, 1)])
    idle.run(10 * TIMEOUT)

    assert idle.sent.total() == 0
    assert idle.leaders() == [1] and not reads.has_lease(idle.raft(1))


def test_a_region_with_one_write_per_second_is_idle_for_most_of_that_time(idle):
    idle.deliver(Propose(REGION, 1, b"x"), nodes=[1])
    idle.run(20)
    idle.sent.clear()

    idle.run(80)

    assert idle.sent.total() == 0


def test_an_idle_store_sends_its_heartbeats_with_its_replies_to_the_system_leader(idle):
    idle.run(2 * TIMEOUT)
    store = next(idle.stores[n] for n in (1, 2, 3) if idle.stores[n].system.raft.role is not LEADER)
    raft = store.system.raft
    heartbeat = Heartbeat(SYSTEM_REGION, raft.leader_id, raft.server_id, raft.current_term, 0, 1)

    def sent_after(ticks, *messages: Heartbeat):
        for _ in range(ticks):
            store.tick()
        store.on_remote(messages)
        return {type(message) for message in store.turn().to_peers}

    sent_after(CONFIG.heartbeat_ticks, heartbeat)
    assert sent_after(CONFIG.heartbeat_ticks + 1) == set()
    assert sent_after(0, heartbeat) == {HeartbeatReply, StoreHeartbeat}
    assert sent_after(1, heartbeat) == {HeartbeatReply}  # an extra heartbeat, to confirm a read
    assert sent_after(CONFIG.heartbeat_ticks + 1) == {StoreHeartbeat}  # the leader is silent


def test_a_follower_stays_idle_when_another_region_of_its_leaders_store_becomes_idle(idle):
    other = Snapshot(1, 1, Membership((peer_id(1, 5), peer_id(2, 6))))
    for node, peer in enumerate(other.membership.voters, 1):
        idle.deliver(StartPeer(REGION + 1, peer, other, campaigns=node == 1), nodes=[node])
    clock = idle.raft(2).clock

    idle.run(2 * TIMEOUT)

    assert idle.stores[2].peers[REGION + 1].raft.leader_id and idle.raft(2).clock == clock


@pytest.mark.parametrize("config", [CONFIG._replace(majority_first=False)], ids=["no batching"])
@pytest.mark.parametrize("phase", range(CONFIG.heartbeat_ticks))
def test_a_leader_that_is_suspended_by_a_burst_of_late_ticks_causes_no_election(idle, phase):
    """Its followers then never see a list without the region, and must be suspended anyway."""
    idle.run(phase)
    idle.deliver(Propose(REGION, 1, b"x"), nodes=[1])
    idle.exchange_messages()

    idle.pause(1, IDLE_HEARTBEATS * CONFIG.heartbeat_ticks + 1)
    idle.run(2 * TIMEOUT)

    assert idle.sent[PreVote] == 0


def test_a_write_resumes_an_idle_region(idle):
    index = idle.raft(1).commit_index

    idle.deliver(Propose(REGION, 1, b"x"), nodes=[1])
    idle.run(TIMEOUT)

    assert [idle.raft(node).commit_index for node in (1, 2, 3)] == [index + 1] * 3


def test_an_idle_region_fails_over_as_fast_as_a_busy_one(idle):
    idle.down.add(1)

    idle.run(TIMEOUT + 2 * CONFIG.heartbeat_ticks)

    assert len(idle.leaders()) == 1


def test_an_idle_leader_steps_down_when_it_loses_its_quorum(idle):
    idle.down |= {2, 3}

    idle.run(3 * TIMEOUT)

    assert idle.leaders() == []


def test_a_leader_is_not_suspended_just_after_it_has_lost_its_quorum(idle):
    idle.down.add(3)  # which resumes the leader
    idle.run(CONFIG.election_ticks_min + (IDLE_HEARTBEATS - 1) * CONFIG.heartbeat_ticks)
    idle.down.add(2)

    idle.run(3 * TIMEOUT)

    assert idle.leaders() == []


def test_an_idle_leader_steps_down_when_one_follower_has_stopped_and_the_other_is_down(idle):
    stop_unnoticed(idle, B)
    idle.down.add(3)

    idle.run(4 * TIMEOUT)

    assert idle.raft(1).role is not LEADER


def test_followers_that_apply_slowly_do_not_depose_an_idle_leader(idle):
    idle.stalled |= {2, 3}
    for number in range(3):
        idle.deliver(Propose(REGION, number, bytes(CONFIG.apply_bytes_max)), nodes=[1])
        idle.run(CONFIG.heartbeat_ticks)

    idle.run(3 * TIMEOUT)

    assert idle.raft(2).applying_index < idle.raft(2).commit_index
    assert idle.sent[PreVote] == 0


@pytest.mark.parametrize("phase", range(SLOWDOWN_MAX))
def test_the_election_backoff_does_not_extend_the_lease_of_the_winner(idle, phase):
    idle.down |= {2, 3}
    idle.run(50 * TIMEOUT + phase)
    raft, store = idle.raft(1), idle.stores[1]
    idle.down.clear()
    core.campaign(raft, leadership_transfer=True)
    idle.exchange_messages()
    idle.deliver(ReadIndexRequest(REGION, 1, lease=False), nodes=[1])
    idle.exchange_messages()
    assert reads.has_lease(raft)

    for _ in range(CONFIG.lease_ticks()):
        store.tick()

    assert not reads.has_lease(raft)


def test_a_store_that_is_behind_keeps_its_leaders_but_not_their_leases(idle, monkeypatch):
    monkeypatch.setattr("kvorum.raftstore.store.TURN_TICKS_MAX", 1)
    idle.deliver(ReadIndexRequest(REGION, 1, lease=False), nodes=[1])
    idle.exchange_messages()
    assert reads.has_lease(idle.raft(1))

    for _ in range(3 * TIMEOUT):
        idle.stores[1].tick()

    assert idle.leaders() == [1] and not reads.has_lease(idle.raft(1))


def test_a_region_without_a_quorum_campaigns_less_often_and_still_recovers(idle):
    idle.down |= {1, 2}
    idle.run(10 * TIMEOUT)
    early = idle.sent.pop(PreVote)
    idle.run(50 * TIMEOUT)
    idle.sent.clear()

    idle.run(10 * TIMEOUT)
    assert 0 < idle.sent[PreVote] < early / 2
    idle.down.remove(2)
    idle.run(2 * SLOWDOWN_MAX * TIMEOUT)

    assert len(idle.leaders()) == 1


def test_a_follower_that_returns_catches_up_with_an_idle_leader(idle):
    idle.down.add(3)
    idle.deliver(Propose(REGION, 1, b"x"), nodes=[1])
    idle.run(2 * IDLE_TICKS)
    idle.sent.clear()
    idle.run(TIMEOUT)
    assert idle.sent.total() == 0

    idle.down.clear()
    idle.run(TIMEOUT)

    assert idle.raft(3).commit_index == idle.raft(1).commit_index


def test_a_follower_that_missed_the_move_of_its_leader_catches_up(idle):
    idle.down.add(3)
    move_to_node_4(idle, A, 4)
    idle.deliver(StopPeer(REGION, A, deletes_log=True), nodes=[1])
    idle.run(2 * TIMEOUT)

    idle.down.clear()
    idle.run(2 * TIMEOUT)

    assert idle.raft(3).commit_index == idle.raft(4).commit_index


def test_the_dashboard_does_not_report_the_followers_of_an_idle_leader_as_lost(idle):
    store = idle.stores[1]
    store.on_local([RaftViewRequest(1, 0, 1, REGION)])
    store.tick()

    store.on_local([RaftViewRequest(2, 0, 1, REGION)])

    *_, view = store.turn().to_server
    assert not view.lost_at


def test_followers_elect_a_leader_when_theirs_is_stopped_on_a_running_store(idle):
    idle.deliver(StopPeer(REGION, A, deletes_log=False), nodes=[1])

    idle.run(2 * TIMEOUT)

    assert len(idle.leaders()) == 1


def test_a_non_member_cannot_keep_an_idle_region_from_replacing_its_leader(idle):
    idle.down.add(1)
    impostor = 1 + 777 * NODE_IDS

    for _ in range(3 * TIMEOUT):
        for node in (2, 3):
            idle.stores[node].on_remote([StoreHeartbeat(SYSTEM_REGION, impostor, node, b"x")])
        idle.run(1)

    assert len(idle.leaders()) == 1


def test_a_follower_with_a_write_in_flight_is_not_suspended(cluster):
    store, raft = cluster.stores[2], cluster.raft(2)
    row = b"".join(each.to_bytes(8) for each in (REGION, raft.current_term + 1, raft.commit_index))
    store.on_remote([Heartbeat(REGION, A, B, raft.current_term + 1, raft.commit_index, 0)])
    store.turn()
    clock = raft.clock

    store.on_remote([StoreHeartbeat(SYSTEM_REGION, 1, 2, row)])
    store.tick()

    assert raft.clock == clock + 1


def test_an_idle_store_still_wakes_up_for_its_heartbeats(idle):
    assert all(store.idle_ticks() < CONFIG.heartbeat_ticks for store in idle.stores.values())


def test_a_log_is_deleted_after_its_write_in_flight(cluster):
    store = cluster.stores[1]
    store.on_local([Propose(REGION, 1, b"x")])
    (write,) = store.turn().to_writer

    store.on_local([StopPeer(REGION, A, deletes_log=True)])
    assert store.turn()[:3] == ([], [], [])
    store.on_local([LogWritten(A, write.number)])
    (deletion,) = store.turn().to_writer
    store.on_local([LogWritten(A, deletion.number)])

    assert (deletion.region, deletion.snapshot) == (A, EMPTY)
    assert store.turn().to_server == [PeerStopped(REGION, A)]


def test_a_log_whose_region_is_unknown_is_deleted(cluster):
    """The replica has lost its state, and the catalog no longer lists it."""
    store, peer = cluster.stores[1], peer_id(1, 9)

    store.on_local([StopPeer(0, peer, deletes_log=True)])

    assert [(write.region, write.snapshot) for write in store.turn().to_writer] == [(peer, EMPTY)]


def test_stopping_an_earlier_peer_leaves_the_regions_current_peer_running(cluster):
    cluster.deliver(StopPeer(REGION, peer_id(1, 9), deletes_log=False), nodes=[1])

    assert cluster.leaders() == [1]


def test_a_message_for_an_earlier_peer_is_dropped(cluster):
    store = cluster.stores[2]
    dropped = store.dropped["unknown_region"]

    store.on_remote([Heartbeat(REGION, A, peer_id(2, 9), 99, 0, 0)])

    assert store.dropped["unknown_region"] == dropped + 1 and cluster.raft(2).current_term < 99


def test_a_lost_connection_affects_the_regions_peer_on_that_node(cluster):
    cluster.deliver(Propose(REGION, 1, b"x"), nodes=[1])  # which resumes the leader
    cluster.stores[1].on_unreachable(2)

    states = [cluster.raft(1).progress[peer].state for peer in (B, C)]
    assert states == [ProgressState.PROBE, ProgressState.REPLICATE]


def test_a_region_is_traced_only_while_it_is_being_viewed(idle):
    def view(node):
        idle.deliver(RaftViewRequest(1, 0, 1, REGION), nodes=[node])
        (response,) = [one for one in idle.stores[node].turn().to_server if type(one) is RaftView]
        return response

    view(1)
    idle.run(TIMEOUT)
    rows = view(1).trace
    assert len(rows) > 1 and view(4).state == ()

    idle.run(WATCHED_TICKS + IDLE_TICKS)
    assert len(view(1).trace) < len(rows)
