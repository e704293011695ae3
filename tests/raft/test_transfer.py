"""Tests for raft/transfer.py: choosing, starting and ending a leadership transfer."""

import pytest

from kvorum.messages.peer import NOBODY, Heartbeat, RequestVote, TimeoutNow, TransferLeader
from kvorum.raft import core
from kvorum.raft.core import Action, Change
from kvorum.raft.state.record import ProposedAt, RaftConfig, Refusal, Role
from tests.support.network import PAPER, Server, trio


def test_up_to_date_transferee_gets_timeout_now_immediately():
    leader = leader_acked_by(2)

    assert leader.call(core.transfer_leader, 2) is None

    assert [message.target for message in leader.sent(TimeoutNow)] == [2]


def test_slow_transferee_is_brought_up_to_date_first():
    """Thesis §3.10: otherwise it would lose, and leave the cluster without a leader."""
    leader = leader_acked_by(3)
    leader.call(core.transfer_leader, 2)
    assert leader.sent(TimeoutNow) == []

    leader.acked_by(2)

    assert [message.target for message in leader.sent(TimeoutNow)] == [2]


def test_proposals_resume_when_a_transfer_times_out():
    leader = leader_acked_by(3)
    leader.call(core.transfer_leader, 2)
    leader.tick(PAPER.transfer_ticks_max - 1)
    assert leader.call(core.propose, (b"x",)) is Refusal.TRANSFERRING

    leader.tick()

    assert leader.raft.transferee == NOBODY
    assert isinstance(leader.call(core.propose, (b"x",)), ProposedAt)


def test_repeated_request_does_not_extend_the_deadline():
    """Otherwise repeated requests could block proposals indefinitely."""
    leader = leader_acked_by(3)
    leader.call(core.transfer_leader, 2)
    leader.tick(PAPER.transfer_ticks_max - 1)

    assert leader.call(core.transfer_leader, 2) is None
    leader.tick()

    assert leader.raft.transferee == NOBODY


def test_another_transferee_replaces_the_first():
    """Thesis §3.10: the latest request wins, and gets a new deadline."""
    leader = leader_acked_by(3)
    leader.call(core.transfer_leader, 2)
    leader.tick(PAPER.transfer_ticks_max - 1)

    leader.call(core.transfer_leader, 3)
    leader.tick()

    assert leader.raft.transferee == 3
    assert {message.target for message in leader.sent(TimeoutNow)} == {3}


def test_joint_consensus_ends_after_a_failed_transfer():
    """Thesis §3.10, §4.3: appending C_new during the transfer would leave the transferee behind."""
    leader = Server(1, voters=(1, 2, 3, 4)).lead().acked_by(2, 3)
    changes = [Change(Action.DEMOTE, 3), Change(Action.DEMOTE, 4)]
    leader.call(core.propose_membership, changes)
    leader.call(core.transfer_leader, 2)
    leader.acked_by(2, 3)
    assert leader.raft.membership.outgoing

    leader.tick(PAPER.transfer_ticks_max)

    assert not leader.raft.membership.outgoing


def test_higher_term_ends_the_transfer():
    leader = leader_acked_by(2)
    leader.call(core.transfer_leader, 2)

    leader.receive(
        RequestVote, 2, term=2, last_log_index=1, last_log_term=1, leadership_transfer=True
    )

    assert (leader.raft.role, leader.raft.transferee) == (Role.FOLLOWER, NOBODY)


@pytest.mark.parametrize("config", [PAPER, RaftConfig()])
def test_transfer_completes_without_any_tick(config):
    """Thesis §3.10: PreVote and CheckQuorum must not delay it."""
    network = trio(config)
    leader = network.elect(network.servers[1])

    leader.call(core.transfer_leader, 3)
    network.deliver()

    successor = network.servers[3].raft
    assert (successor.role, successor.current_term, successor.clock) == (Role.LEADER, 2, 0)


def test_transfer_without_a_known_leader_is_refused():
    """Thesis §3.10: there is no server to forward it to."""
    assert Server(1).call(core.transfer_leader, 2) is Refusal.NOT_LEADER


def test_follower_does_not_forward_a_forwarded_transfer():
    """Two servers that each think the other is leader would forward it forever."""
    follower = Server(1)
    follower.receive(Heartbeat, 2, term=1)

    follower.receive(TransferLeader, 3, transferee=3)

    assert follower.sent(TransferLeader) == []


def leader_acked_by(*followers: int) -> Server:
    """Return the term 1 leader of three servers, with its no-op acked by `followers`."""
    return Server(1).lead().acked_by(*followers)
