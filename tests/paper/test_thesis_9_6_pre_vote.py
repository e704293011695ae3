"""Thesis §9.6: a server increments its term only after a majority says that it could win."""

import pytest

from kvorum.messages.peer import AppendEntries, PreVote, PreVoteReply, RequestVote, RequestVoteReply
from kvorum.raft.core import forget_leader
from kvorum.raft.election import campaign
from kvorum.raft.state.record import RaftConfig, Role
from tests.support.network import Network, Server, trio

CONFIG = RaftConfig()


def test_pre_vote_changes_neither_term_nor_vote():
    """Thesis §9.6: a candidate increments its term only if it first learns that it could win."""
    candidate = Server(1, term=1, config=CONFIG)

    candidate.tick(CONFIG.election_ticks_max)

    assert (candidate.raft.role, candidate.raft.current_term) == (Role.PRE_CANDIDATE, 1)
    assert candidate.raft.voted_for == 0
    assert [(request.target, request.term) for request in candidate.sent(PreVote)] == [
        (2, 1),
        (3, 1),
    ]
    assert candidate.sent(RequestVote) == []


@pytest.mark.parametrize(
    ("granted", "refused", "role"),
    [
        ((), (), Role.PRE_CANDIDATE),
        ((2,), (), Role.PRE_CANDIDATE),
        ((2,), (3,), Role.PRE_CANDIDATE),
        ((2, 3), (), Role.CANDIDATE),
        ((2, 3), (4, 5), Role.CANDIDATE),
        ((), (2, 3, 4), Role.FOLLOWER),
    ],
)
def test_election_starts_once_a_majority_grants_pre_votes(granted, refused, role):
    """Thesis §9.6: only then does the server increment its term and request votes."""
    candidate = Server(1, voters=(1, 2, 3, 4, 5), config=CONFIG)
    candidate.call(campaign)

    for voter in (*refused, *granted):
        candidate.receive(PreVoteReply, voter, vote_granted=voter in granted)

    assert candidate.raft.role is role
    assert candidate.raft.current_term == (1 if role is Role.CANDIDATE else 0)


def test_pre_votes_do_not_count_as_votes():
    """Thesis §9.6: a server that granted a pre-vote has not voted yet."""
    candidate = Server(1, config=CONFIG)
    candidate.call(campaign)
    candidate.receive(PreVoteReply, 2, vote_granted=True)

    candidate.receive(PreVoteReply, 3, vote_granted=True)
    role_with_pre_votes = candidate.raft.role
    assert candidate.raft.votes == {1: True}
    candidate.receive(RequestVoteReply, 3, vote_granted=True)

    assert role_with_pre_votes is Role.CANDIDATE
    assert candidate.raft.role is Role.LEADER


def test_granting_a_pre_vote_changes_no_state():
    """Thesis §9.6: a server may grant several, and none resets its election timer."""
    voter = Server(3, term=1, config=CONFIG)
    voter.tick(5)

    voter.receive(PreVote, 1)
    voter.receive(PreVote, 2)

    assert [reply.vote_granted for reply in voter.sent(PreVoteReply)] == [True, True]
    assert (voter.raft.voted_for, voter.raft.current_term) == (0, 1)
    assert voter.raft.election_elapsed == 5


@pytest.mark.parametrize(
    ("last_log_term", "last_log_index", "granted"), [(2, 2, True), (2, 1, False), (1, 9, False)]
)
def test_pre_vote_is_denied_to_an_outdated_log(last_log_term, last_log_index, granted):
    """Thesis §9.6: the candidate's log must be up to date, as for a real vote."""
    voter = Server(3, log=(1, 2), config=CONFIG)

    voter.receive(PreVote, 1, last_log_term=last_log_term, last_log_index=last_log_index)

    assert [reply.vote_granted for reply in voter.sent(PreVoteReply)] == [granted]


def test_pre_vote_is_denied_while_leader_is_active():
    """Thesis §9.6: a voter grants one only after the minimum timeout without a heartbeat."""
    voter = Server(3, term=1, config=CONFIG)
    voter.receive(AppendEntries, 2)
    voter.tick(CONFIG.election_ticks_min - 1)

    voter.receive(PreVote, 1)
    granted_with_active_leader = [reply for reply in voter.sent(PreVoteReply) if reply.vote_granted]
    voter.tick()
    voter.receive(PreVote, 1)

    assert granted_with_active_leader == []
    assert [reply.vote_granted for reply in voter.sent(PreVoteReply)] == [True]


@pytest.mark.parametrize("pre_vote", [False, True])
def test_leader_grants_no_pre_vote(pre_vote):
    """Thesis §9.6: a leader is itself proof that the cluster has one."""
    leader = Server(1, config=RaftConfig(pre_vote=pre_vote, check_quorum=False)).lead()

    leader.receive(PreVote, 2, last_log_index=9, last_log_term=9)

    assert [reply.vote_granted for reply in leader.sent(PreVoteReply)] == [False]


def test_partitioned_server_does_not_raise_its_term():
    """Thesis §9.6: without PreVote, it would rejoin with a higher term and depose the leader."""
    isolated = Server(3, config=CONFIG)
    network = Network(Server(1, config=CONFIG), Server(2, config=CONFIG), isolated)
    network.partition({3})

    network.tick(5 * CONFIG.election_ticks_max)

    assert isolated.raft.current_term == 0
    assert isolated.raft.role is Role.PRE_CANDIDATE


def test_failed_leader_is_replaced():
    """Thesis §9.6: pre-vote does not prevent an election that a majority wants."""
    leader, *others = network = trio(CONFIG)
    network.elect(leader)
    network.partition({1})

    network.tick(4 * CONFIG.election_ticks_max)

    assert sorted(other.raft.role.value for other in others) == ["follower", "leader"]


def test_voter_votes_immediately_after_forget_leader():
    """If the driver knows that the leader has exited, voters need not wait for the timeout."""
    leader, candidate, voter = network = trio(CONFIG)
    network.elect(leader)
    network.partition({1})
    voter.call(forget_leader)

    candidate.call(campaign)
    network.deliver()

    assert candidate.raft.role is Role.LEADER
