"""Thesis §3.10: leadership transfer: stop proposals, update the target, let it campaign."""

import pytest

from kvorum.messages.peer import (
    NOBODY,
    AppendEntries,
    RequestVote,
    RequestVoteReply,
    TimeoutNow,
    TransferLeader,
)
from kvorum.raft.core import Action, Change, propose, propose_membership, read, transfer_leader
from kvorum.raft.state.record import RaftConfig, Refusal, Role
from tests.support.network import PAPER, Server, trio


def test_leader_transfers_leadership_within_a_round_trip():
    """Thesis §3.10: the target campaigns at once and very likely wins."""
    leader, target, voter = network = trio(RaftConfig())
    network.elect(leader).call(propose, [b"x"])
    network.deliver()

    leader.call(transfer_leader, 2)
    network.deliver()

    assert (leader.raft.role, target.raft.role) == (Role.FOLLOWER, Role.LEADER)
    assert (target.raft.current_term, voter.raft.leader_id) == (2, 2)


def test_target_is_brought_up_to_date_before_it_campaigns():
    """Thesis §3.10: the prior leader fully updates the target's log to match its own."""
    leader = Server(1).lead().acked_by(2, 3)
    leader.call(propose, [b"x"])

    leader.call(transfer_leader, 2)
    sent_before = leader.sent(TimeoutNow)
    leader.acked_by(3)
    leader.acked_by(2)

    assert sent_before == []
    assert [message.target for message in leader.sent(TimeoutNow)] == [2]


def test_leader_refuses_proposals_during_a_transfer():
    """Thesis §3.10: the prior leader stops accepting new client requests."""
    leader = Server(1).lead().acked_by(2, 3)

    leader.call(transfer_leader, 2)

    assert leader.call(propose, [b"x"]) is Refusal.TRANSFERRING
    change = [Change(Action.ADD_LEARNER, 4)]
    assert leader.call(propose_membership, change) is Refusal.TRANSFERRING


def test_proposals_resume_when_a_transfer_times_out():
    """Thesis §3.10: a transfer is aborted after about an election timeout."""
    leader = Server(1).lead().acked_by(2, 3)
    leader.call(transfer_leader, 2)

    leader.tick(PAPER.transfer_ticks_max - 1)
    refused = leader.call(propose, [b"x"])
    leader.tick()
    accepted = leader.call(propose, [b"x"])

    assert refused is Refusal.TRANSFERRING
    assert not isinstance(accepted, Refusal)
    assert leader.raft.transferee == NOBODY


def test_lost_timeout_now_is_retransmitted():
    """Thesis §3.10: otherwise the target would wait until the transfer is aborted."""
    leader = Server(1).lead().acked_by(2, 3)
    leader.call(transfer_leader, 2)
    leader.sent(TimeoutNow)

    leader.tick(PAPER.heartbeat_ticks)

    assert [message.target for message in leader.sent(TimeoutNow)] == [2]


def test_repeated_request_does_not_extend_the_deadline():
    """Thesis §3.10: otherwise repeated requests could block proposals indefinitely."""
    leader = Server(1).lead().acked_by(2, 3)

    for _ in range(PAPER.transfer_ticks_max):
        assert leader.call(transfer_leader, 2) is None
        leader.tick()

    assert not isinstance(leader.call(propose, [b"x"]), Refusal)


@pytest.mark.parametrize("target", [1, 4, 9, NOBODY, -1])
def test_transferee_must_be_another_voter(target):
    """Thesis §3.10: the leader itself, a learner and a non-member are all refused."""
    leader = Server(1, learners=(4,)).lead().acked_by(2, 3, 4)

    refused = leader.call(transfer_leader, target)

    assert refused is Refusal.NOT_A_VOTER
    assert not isinstance(leader.call(propose, [b"x"]), Refusal)


def test_voter_with_active_leader_votes_for_the_transferee():
    """Thesis §3.10, §4.2.3: a flag in the request shows that the leader wants this election."""
    voter = Server(2, term=1, config=RaftConfig())
    voter.receive(AppendEntries, 1)

    voter.receive(RequestVote, 3, term=2, leadership_transfer=True)

    assert [reply.vote_granted for reply in voter.sent(RequestVoteReply)] == [True]
    assert (voter.raft.current_term, voter.raft.voted_for) == (2, 3)


def test_target_campaigns_without_a_pre_vote():
    """Thesis §3.10, §9.6: the target starts a real election, marked as a leadership transfer."""
    target = Server(2, term=1, config=RaftConfig())
    target.receive(AppendEntries, 1)

    target.receive(TimeoutNow, 1)

    assert target.raft.role is Role.CANDIDATE
    requests = target.sent(RequestVote)
    assert [(request.target, request.leadership_transfer) for request in requests] == [
        (1, True),
        (3, True),
    ]


def test_timeout_now_from_a_non_leader_is_ignored():
    """Thesis §3.10: otherwise any server could disrupt a healthy leader."""
    follower = Server(2, term=1)
    follower.receive(AppendEntries, 1)

    follower.receive(TimeoutNow, 3)

    assert (follower.raft.role, follower.raft.current_term) == (Role.FOLLOWER, 1)


def test_follower_forwards_a_transfer_request_to_its_leader():
    """Thesis §3.10: a transfer can be requested at any server."""
    leader, follower, target = network = trio()
    network.elect(leader)

    assert follower.call(transfer_leader, 3) is None
    network.deliver()

    assert [request.transferee for request in follower.sent(TransferLeader)] == [3]
    assert target.raft.role is Role.LEADER


def test_reads_continue_during_a_transfer():
    """Thesis §3.10: the old leader remains leader until it is replaced."""
    leader = Server(1).lead().acked_by(2, 3)
    leader.call(transfer_leader, 2)

    leader.call(read, 7)
    leader.confirmed_by(3)

    assert [state.read_index for state in leader.reads] == [1]
