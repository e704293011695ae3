"""Thesis §6.4.1: lease reads, which assume bounded clock drift."""

import pytest

from kvorum.messages.peer import AppendEntries, Heartbeat, RequestVote, RequestVoteReply, TimeoutNow
from kvorum.raft.core import (
    Action,
    Change,
    forget_leader,
    propose_membership,
    read,
    transfer_leader,
)
from kvorum.raft.election import campaign
from kvorum.raft.state.record import RaftConfig, ReadState, Refusal, Role
from tests.support.network import Server

LEASES = RaftConfig(lease_reads=True)


@pytest.fixture
def leader():
    """A leader whose lease has just begun."""
    return past_startup_wait(1).lead().acked_by(2, 3).confirmed_by(2, 3)


def test_lease_read_needs_no_round(leader):
    """Thesis §6.4.1: within the lease no other server can be elected."""
    rounds_before = leader.raft.round_number

    leader.sent(Heartbeat)
    leader.call(read, 7, lease=True)

    assert leader.reads == [ReadState(7, 1)]
    assert leader.raft.round_number == rounds_before
    assert leader.sent(Heartbeat) == []


def test_lease_reads_are_opt_in():
    """Thesis §6.4.1: both the configuration and the individual read must enable them."""
    disabled = Server(1, config=RaftConfig()).lead().acked_by(2, 3).confirmed_by(2, 3)
    enabled = past_startup_wait(1).lead().acked_by(2, 3).confirmed_by(2, 3)

    disabled.call(read, 7, lease=True)
    enabled.call(read, 8)

    assert not RaftConfig().lease_reads
    assert disabled.reads == enabled.reads == []


def test_lease_expires_before_another_server_can_be_elected(leader):
    """Thesis §6.4.1: the lease lasts until start + election timeout / clock drift bound."""
    ticks = LEASES.lease_ticks()

    leader.tick(ticks - 1)
    leader.call(read, 7, lease=True)
    leader.tick()
    leader.call(read, 8, lease=True)

    assert ticks * (100 + LEASES.lease_drift_percent) < 100 * (LEASES.election_ticks_min - 1)
    assert leader.reads == [ReadState(7, 1)]


def test_lease_starts_when_the_heartbeat_is_sent(leader):
    """Thesis §6.4.1: the follower's timer starts before its reply, which may be delayed."""
    leader.tick(LEASES.heartbeat_ticks)
    sent_at = leader.raft.clock

    leader.tick(LEASES.heartbeat_ticks - 1)
    leader.confirmed_by(2)

    assert leader.raft.lease_until == sent_at + LEASES.lease_ticks()


def test_no_lease_before_the_terms_first_commit():
    """§8: a new leader does not yet know which entries its predecessors committed."""
    leader = past_startup_wait(1).lead().confirmed_by(2, 3)

    leader.call(read, 7, lease=True)

    assert leader.raft.lease_until > leader.raft.clock
    assert leader.reads == []


def test_transfer_revokes_the_lease(leader):
    """Thesis §6.4.1: the new leader may be elected before the old leader's lease expires."""
    leader.call(transfer_leader, 2)

    leader.call(read, 7, lease=True)
    reads_at_once = list(leader.reads)
    leader.tick(LEASES.transfer_ticks_max + LEASES.heartbeat_ticks)
    reads_by_round = [state.context for state in leader.confirmed_by(2, 3).reads]
    leader.call(read, 8, lease=True)

    assert reads_at_once == []
    assert reads_by_round == [7]
    assert [state.context for state in leader.reads] == [7]


@pytest.mark.parametrize("change", [Change(Action.REMOVE, 3), Change(Action.ADD_LEARNER, 4)])
def test_membership_change_revokes_the_lease(leader, change):
    """The new majority could elect a leader without the servers that granted the lease."""
    leader.call(propose_membership, [change])

    leader.call(read, 7, lease=True)

    assert leader.reads == []


def test_voter_with_active_leader_does_not_vote():
    """Thesis §6.4.1: the safety of the lease depends on this."""
    voter = Server(2, term=1, config=LEASES)
    voter.receive(Heartbeat, 1)
    voter.tick(LEASES.election_ticks_min - 1)

    voter.receive(RequestVote, 3, term=2, last_log_index=9, last_log_term=9)

    assert voter.sent(RequestVoteReply) == []
    assert voter.raft.current_term == 1


def test_no_vote_period_starts_when_the_heartbeat_is_processed():
    """After a pause, the driver delivers the missed ticks before the queued messages."""
    voter = past_startup_wait(2)
    voter.receive(Heartbeat, 1)
    missed_ticks = LEASES.election_ticks_min + 1

    voter.tick(missed_ticks)
    voter.receive(Heartbeat, 1)
    voter.tick(LEASES.election_ticks_min - 1)
    voter.call(campaign)
    voter.receive(RequestVote, 3, term=9, last_log_index=9, last_log_term=9)

    assert voter.sent(RequestVoteReply) == []
    assert voter.raft.role is Role.FOLLOWER


def test_restarted_voter_does_not_vote_for_the_minimum_timeout():
    """It may have granted a lease before the restart, and has no record of it."""
    voter = Server(2, term=1, config=LEASES)
    voter.receive(Heartbeat, 1)
    voter.restart()

    voter.tick(LEASES.election_ticks_min - 1)
    voter.receive(RequestVote, 3, term=2, last_log_index=9, last_log_term=9)
    votes_before = voter.sent(RequestVoteReply)
    voter.tick()
    voter.receive(RequestVote, 3, term=2, last_log_index=9, last_log_term=9)

    assert votes_before == []
    assert [reply.vote_granted for reply in voter.sent(RequestVoteReply)] == [True]


def test_voter_honors_lease_after_forgetting_the_leader():
    """A higher term in a reply clears the known leader, whose lease is still valid."""
    voter = Server(2, term=1, config=LEASES)
    voter.receive(Heartbeat, 1)
    voter.receive(RequestVoteReply, 3, term=2)

    voter.receive(RequestVote, 3, term=3, last_log_index=9, last_log_term=9)

    assert voter.sent(RequestVoteReply) == []


def test_voter_does_not_campaign_while_a_leader_may_hold_a_lease():
    """Thesis §6.4.1: the lease also forbids a vote for itself, except in a leadership transfer."""
    voter = past_startup_wait(2)
    voter.receive(Heartbeat, 1)

    voter.receive(RequestVoteReply, 3, term=2)
    voter.call(campaign)
    role_during_lease = voter.raft.role
    voter.receive(Heartbeat, 1)
    voter.receive(TimeoutNow, 1)

    assert role_during_lease is Role.FOLLOWER
    assert voter.raft.role is Role.CANDIDATE


def test_forget_leader_is_refused_with_lease_reads():
    """The leader may still be alive and serving reads under its lease."""
    voter = Server(2, term=1, config=LEASES)
    voter.receive(AppendEntries, 1)

    refused = voter.call(forget_leader)

    assert refused is Refusal.LEASE_READS
    assert voter.raft.leader_id == 1


def past_startup_wait(server_id):
    """Return a server that has been up long enough to vote with lease reads enabled."""
    server = Server(server_id, config=LEASES)
    server.tick(LEASES.election_ticks_min)
    return server
