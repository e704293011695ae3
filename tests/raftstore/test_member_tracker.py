"""A replica admits members, and unknown servers only if it may have missed their addition."""

from random import Random

from kvorum.messages.codec import encode_membership
from kvorum.messages.peer import (
    MEMBERSHIP,
    AppendEntries,
    Entry,
    HardState,
    Heartbeat,
    HeartbeatReply,
    Membership,
    RequestVoteReply,
    Snapshot,
)
from kvorum.raft.core import start
from kvorum.raft.state.record import LEADER, PersistentState, RaftConfig
from kvorum.raftstore.member_tracker import SILENT_TIMEOUTS
from kvorum.raftstore.peer import Peer
from tests.raftstore.log_writer import settle

CONFIG = RaftConfig(check_quorum=False, pre_vote=False)
LONG_TICKS = SILENT_TIMEOUTS * CONFIG.election_ticks_max
LEARNER, REMOVED, UNKNOWN = 4, 5, 6
MEMBERS = Membership((1, 2, 3), learners=(LEARNER,), removed=(REMOVED,))


def new_peer(membership: Membership) -> Peer:
    """Start server 1 with this membership."""
    saved = PersistentState(HardState(0, 0, 0), Snapshot(0, 0, membership), (), 0)
    return Peer(start(0, 1, CONFIG, Random(1), saved), 10)


def follows(peer: Peer, server: int) -> bool:
    """Return whether the replica accepts a heartbeat with a later term from this server."""
    term = peer.raft.current_term + 1
    peer.on_remote(Heartbeat(0, server, 1, term, 0, 0))
    return peer.raft.current_term == term


def test_only_members_are_admitted():
    """The cluster key alone must not let a process raise terms or lead."""
    follower = new_peer(MEMBERS)

    assert [server for server in (UNKNOWN, 2, REMOVED, UNKNOWN) if follows(follower, server)] == [2]
    assert follower.member_tracker.refused == 3
    assert follows(follower, LEARNER)  # it may have been promoted


def test_a_server_without_a_leader_admits_unknown_servers():
    """Thesis §4.1: the leader may have been added while this server was down."""
    follower = new_peer(MEMBERS)
    for _ in range(LONG_TICKS):
        follower.tick()

    assert not follows(follower, REMOVED)
    assert follows(follower, UNKNOWN)
    follower.tick()
    assert follows(follower, UNKNOWN)
    assert not follows(follower, UNKNOWN + 1)


def test_a_joining_server_admits_the_first_leader():
    joining = new_peer(Membership())

    assert follows(joining, 2)
    assert not follows(joining, UNKNOWN)


def test_a_server_is_admitted_until_its_removal_commits():
    """A later leader may undo the removal, and that leader may be the removed server."""
    follower = new_peer(Membership((1, 2, 3)))
    removal = Entry(1, MEMBERSHIP, encode_membership(Membership((1, 2), removed=(3,))))
    follower.on_remote(AppendEntries(0, 2, 1, 1, 0, 0, 0, (removal,)))
    assert follower.member_tracker.admit(3)

    follower.on_remote(Heartbeat(0, 2, 1, 1, 1, 0))
    assert not follower.member_tracker.admit(3)


def elected() -> Peer:
    """Start server 1 and elect it."""
    peer = new_peer(MEMBERS)
    while peer.raft.role is not LEADER:
        peer.tick()
        settle(peer)
        peer.on_remote(RequestVoteReply(0, 2, 1, peer.raft.current_term, vote_granted=True))
    settle(peer)
    return peer


def test_a_responding_follower_is_never_silent():
    """A silent follower may be replaced by another process that claims to be the same node."""
    leader = elected()
    for tick in range(2 * LONG_TICKS):
        leader.tick()
        assert 2 not in leader.member_tracker.silent()
        if tick % CONFIG.election_ticks_max == 0:
            leader.on_remote(HeartbeatReply(0, 2, 1, leader.raft.current_term, 0))

    assert leader.member_tracker.silent() == {3, LEARNER}
    assert not follows(leader, UNKNOWN)


def test_a_leader_without_a_quorum_admits_unknown_servers():
    """Its successor may have been added during a partition."""
    leader = elected()
    for _ in range(LONG_TICKS):
        leader.tick()

    assert leader.raft.role is LEADER
    assert follows(leader, UNKNOWN)
