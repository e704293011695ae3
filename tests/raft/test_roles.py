"""Tests for raft/roles.py: the transitions of Figure 4, and the state after each."""

import pytest

from kvorum.messages.peer import NOBODY, Heartbeat, RequestVoteReply
from kvorum.raft import core, roles
from kvorum.raft.election import campaign
from kvorum.raft.state.record import Raft, RaftConfig, Role
from tests.support.network import PAPER, Server

BECOME = {
    Role.FOLLOWER: lambda raft: roles.become_follower(raft, raft.current_term, NOBODY),
    Role.PRE_CANDIDATE: roles.become_pre_candidate,
    Role.CANDIDATE: roles.become_candidate,
    Role.LEADER: roles.become_leader,
}
LEGAL = {
    (Role.FOLLOWER, Role.FOLLOWER),
    (Role.FOLLOWER, Role.PRE_CANDIDATE),
    (Role.FOLLOWER, Role.CANDIDATE),
    (Role.PRE_CANDIDATE, Role.FOLLOWER),
    (Role.PRE_CANDIDATE, Role.PRE_CANDIDATE),
    (Role.PRE_CANDIDATE, Role.CANDIDATE),
    (Role.CANDIDATE, Role.FOLLOWER),
    (Role.CANDIDATE, Role.PRE_CANDIDATE),
    (Role.CANDIDATE, Role.CANDIDATE),
    (Role.CANDIDATE, Role.LEADER),
    (Role.LEADER, Role.FOLLOWER),
}


@pytest.mark.parametrize("to_role", Role)
@pytest.mark.parametrize("from_role", Role)
def test_only_legal_transitions_are_allowed(from_role, to_role):
    """The legal transitions are those of Figure 4, plus the pre-candidate of thesis §9.6."""
    raft = in_role(from_role)
    raft.durable_vote = raft.voted_for = raft.server_id  # the other preconditions of become_leader

    if (from_role, to_role) in LEGAL:
        BECOME[to_role](raft)
        assert raft.role is to_role
    else:
        with pytest.raises(AssertionError):
            BECOME[to_role](raft)
        assert raft.role is from_role


def test_candidate_cannot_become_leader_before_its_vote_is_durable():
    candidate = Server(1)
    candidate.disk_paused = True
    candidate.call(campaign)

    with pytest.raises(AssertionError):
        roles.become_leader(candidate.raft)


def test_term_cannot_decrease():
    raft = Server(1, term=5).raft

    with pytest.raises(AssertionError):
        roles.become_follower(raft, 4, NOBODY)


def test_vote_is_kept_within_its_term():
    """§5.2: a losing candidate keeps its vote when it follows the winner."""
    candidate = Server(1)
    candidate.call(campaign)

    candidate.receive(Heartbeat, 2)
    assert (candidate.raft.voted_for, candidate.raft.leader_id) == (1, 2)

    candidate.receive(Heartbeat, 2, term=2)
    assert (candidate.raft.voted_for, candidate.raft.current_term) == (NOBODY, 2)


def test_new_leader_initializes_follower_progress():
    """Figure 2: nextIndex starts just after the leader's last entry, and matchIndex at 0."""
    leader = Server(1, log=(1, 1), learners=(4,))
    leader.disk_paused = True
    leader.call(campaign)
    leader.finish_write()
    leader.receive(RequestVoteReply, 2, vote_granted=True)

    assert set(leader.raft.progress) == {1, 2, 3, 4}
    assert [progress.match_index for progress in leader.raft.progress.values()] == [2, 0, 0, 0]
    assert leader.raft.progress[2].next_index == 3


def test_leader_that_steps_down_clears_its_state():
    """Figure 2: a leader's volatile state is reinitialized after an election."""
    leader = Server(1).lead().acked_by(2)
    leader.call(core.read, 7)
    leader.call(core.transfer_leader, 3)

    leader.receive(Heartbeat, 2, term=9)

    raft = leader.raft
    assert (raft.progress, raft.votes, raft.transferee) == ({}, {}, NOBODY)
    assert (list(raft.read_rounds), raft.reads_waiting, raft.reads_in_rounds) == ([], [], 0)


def test_election_timeout_is_randomized_on_each_transition():
    """§5.2: random timeouts keep split votes from repeating indefinitely."""
    raft = Server(1).raft
    timeouts = set()

    for _ in range(200):
        roles.become_follower(raft, raft.current_term, NOBODY)
        timeouts.add(raft.election_timeout)

    assert timeouts == set(range(PAPER.election_ticks_min, PAPER.election_ticks_max))


def in_role(role: Role) -> Raft:
    """Return server 1 after driving it into `role`."""
    if role is Role.LEADER:
        return Server(1).lead().raft
    server = Server(1, config=RaftConfig(pre_vote=role is Role.PRE_CANDIDATE))
    if role is not Role.FOLLOWER:
        server.call(campaign)
    assert server.raft.role is role
    return server.raft
