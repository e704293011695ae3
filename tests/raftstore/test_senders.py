"""raftstore/senders.py: a node listens to members, and to others only if it may be behind."""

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
from kvorum.raftstore.peer import Driver
from kvorum.raftstore.senders import SILENT_TIMEOUTS
from tests.raftstore.test_peer import written

CONFIG = RaftConfig(check_quorum=False, pre_vote=False)
LONG_TICKS = SILENT_TIMEOUTS * CONFIG.election_ticks_max
LEARNER, REMOVED, UNKNOWN = 4, 5, 6
MEMBERS = Membership((1, 2, 3), learners=(LEARNER,), removed=(REMOVED,))


def started(membership: Membership) -> Driver:
    """Server 1."""
    saved = PersistentState(HardState(0, 0, 0), Snapshot(0, 0, membership), (), 0)
    return Driver(start(0, 1, CONFIG, Random(1), saved))


def follows(driver: Driver, server: int) -> bool:
    """Whether it believes a heartbeat of that server, in a later term."""
    term = driver.raft.current_term + 1
    driver.on_peer(Heartbeat(0, server, 1, term, 0, 0))
    return driver.raft.current_term == term


def test_only_members_are_heard():
    """K7: the cluster's key alone does not let a process raise terms, or lead."""
    follower = started(MEMBERS)

    assert [server for server in (UNKNOWN, 2, REMOVED, UNKNOWN) if follows(follower, server)] == [2]
    assert follower.senders.refused == 3
    assert follows(follower, LEARNER)  # it may have been promoted


def test_a_node_without_a_leader_hears_unknown_servers():
    """Thesis §4.1: the leader may have been added while this node was away."""
    follower = started(MEMBERS)
    for _ in range(LONG_TICKS):
        follower.tick()

    assert not follows(follower, REMOVED)
    assert follows(follower, UNKNOWN)
    follower.tick()
    assert follows(follower, UNKNOWN)
    assert not follows(follower, UNKNOWN + 1)


def test_a_node_that_joins_hears_the_first_leader():
    """It knows no member yet."""
    newcomer = started(Membership())

    assert follows(newcomer, 2)
    assert not follows(newcomer, UNKNOWN)


def test_a_server_is_heard_until_its_removal_is_committed():
    """A later leader may undo the removal, and that leader may be this server."""
    follower = started(Membership((1, 2, 3)))
    removal = Entry(1, MEMBERSHIP, encode_membership(Membership((1, 2), removed=(3,))))
    follower.on_peer(AppendEntries(0, 2, 1, 1, 0, 0, 0, (removal,)))
    assert follower.senders.hear(3)

    follower.on_peer(Heartbeat(0, 2, 1, 1, 1, 0))
    assert not follower.senders.hear(3)


def elected() -> Driver:
    """Server 1 as the leader."""
    driver = started(MEMBERS)
    while driver.raft.role is not LEADER:
        driver.tick()
        written(driver)
        driver.on_peer(RequestVoteReply(0, 2, 1, driver.raft.current_term, vote_granted=True))
    written(driver)
    return driver


def test_a_follower_that_answers_is_never_silent():
    """Else a second process could take its place, in the moment after a check of the quorum."""
    leader = elected()
    for tick in range(2 * LONG_TICKS):
        leader.tick()
        assert 2 not in leader.senders.silent()
        if tick % CONFIG.election_ticks_max == 0:
            leader.on_peer(HeartbeatReply(0, 2, 1, leader.raft.current_term, 0))

    assert leader.senders.silent() == {3, LEARNER}
    assert not follows(leader, UNKNOWN)


def test_a_leader_without_a_majority_hears_unknown_servers():
    """Its successor may have been added while it was cut off."""
    leader = elected()
    for _ in range(LONG_TICKS):
        leader.tick()

    assert leader.raft.role is LEADER
    assert follows(leader, UNKNOWN)
