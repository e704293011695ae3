"""Tests for when a leader steps down, and when followers may stop following it."""

import pytest

from kvorum.messages.peer import (
    NOBODY,
    AppendEntries,
    Heartbeat,
    HeartbeatReply,
    Membership,
    RequestVote,
    TimeoutNow,
)
from kvorum.raft import core
from kvorum.raft.core import Action, Change
from kvorum.raft.election import campaign
from kvorum.raft.state.record import Delays, RaftConfig, Refusal, Role
from tests.support.network import PAPER, Network, Server, membership_entry

DEFAULTS = RaftConfig()
LEASES = RaftConfig(lease_reads=True)


# Quorum checks.


def test_leader_steps_down_without_a_quorum():
    """Thesis §6.2: there may be a newer leader, and clients should look for it."""
    leader = Server(1, config=DEFAULTS).lead().acked_by(2)

    leader.tick(DEFAULTS.election_ticks_max)
    assert leader.raft.leader_id == 1, "server 2 responded in this period"

    leader.tick(DEFAULTS.election_ticks_max)
    assert (leader.raft.role, leader.raft.current_term) == (Role.FOLLOWER, 1)


def test_leader_with_an_active_quorum_does_not_step_down():
    leader = Server(1, config=DEFAULTS).lead()

    for _ in range(10):
        leader.tick(DEFAULTS.election_ticks_max // 2)
        leader.receive(HeartbeatReply, 3, read_round=1)

    assert leader.raft.role is Role.LEADER


def test_learner_replies_do_not_count_toward_the_quorum():
    leader = Server(1, learners=(4, 5), config=DEFAULTS).lead()

    for _ in range(4):
        leader.tick(DEFAULTS.election_ticks_max // 2)
        for learner in (4, 5):
            leader.receive(HeartbeatReply, learner, read_round=1)

    assert leader.raft.leader_id == NOBODY


def test_inactive_follower_is_detected_without_check_quorum():
    """The leader must not retain entries or read chunks for a dead follower."""
    leader = Server(1, config=PAPER).lead().acked_by(2, 3)

    leader.tick(PAPER.election_ticks_max)
    leader.confirmed_by(2)

    assert leader.raft.progress[2].recent_active
    assert not leader.raft.progress[3].recent_active


def test_leader_does_not_step_down_without_check_quorum():
    """§5.2: in the paper, a leader steps down only when it sees a higher term."""
    leader = Server(1, config=PAPER).lead()

    leader.tick(10 * PAPER.election_ticks_max)

    assert leader.raft.role is Role.LEADER


def test_candidate_with_a_higher_term_can_rejoin():
    """The candidate's rejection reveals its higher term to the leader, forcing a new election."""
    config = DEFAULTS._replace(pre_vote=False)
    network = Network(*(Server(server_id, config=config) for server_id in (1, 2, 3)))
    network.elect(network.servers[1])
    network.partition({3}, {1, 2})
    stuck = network.servers[3]
    stuck.tick(100)
    stuck.outbox.clear()
    stuck_term = stuck.raft.current_term
    network.heal()

    network.tick(5 * config.election_ticks_max)

    assert all(server.raft.current_term > stuck_term for server in network)
    assert [server.raft.role for server in network].count(Role.LEADER) == 1


def test_rejoining_server_does_not_disrupt_the_leader_with_pre_vote():
    """Thesis §9.6: a partitioned server cannot win a pre-vote, so it never raises its term."""
    network = Network(*(Server(server_id, config=DEFAULTS) for server_id in (1, 2, 3)))
    leader = network.elect(network.servers[1])
    network.partition({3}, {1, 2})
    network.tick(5 * DEFAULTS.election_ticks_max)
    network.heal()

    network.tick(5 * DEFAULTS.election_ticks_max)

    assert leader.raft.role is Role.LEADER
    assert {server.raft.current_term for server in network} == {1}


# Stalled disks.


def stalled_leader(*acknowledging: int, voters=(1, 2, 3)):
    """Return a leader whose own write of an entry hangs, while some followers have stored it."""
    leader = Server(1, voters=voters).lead().acked_by(*voters[1:])
    leader.disk_paused = True
    leader.call(core.propose, (b"x",))
    return leader.acked_by(*acknowledging)


def test_transfer_from_a_stalled_leader_does_not_restart_at_every_tick():
    leader = stalled_leader(2, 3)

    for _ in range(PAPER.disk_stall_ticks_max + 1):
        leader.confirmed_by(2).tick()

    assert (leader.raft.transferee, leader.raft.transfer_elapsed) == (2, 1)


@pytest.mark.parametrize("voters", [(1,), (1, 2, 3)])
def test_stalled_leader_stays_while_no_other_disk_works(voters):
    """It can still serve reads, and nobody could be elected."""
    leader = stalled_leader(voters=voters)

    leader.tick(2 * PAPER.delay_ticks_max)

    assert leader.raft.role is Role.LEADER and not leader.sent(TimeoutNow)


def test_stalled_leader_stays_if_its_followers_were_hardly_faster():
    leader = stalled_leader()
    leader.tick(PAPER.disk_stall_ticks_max - 10)

    leader.acked_by(2, 3).tick(40)

    assert not leader.sent(TimeoutNow)


def test_stalled_leader_stays_if_the_other_disks_are_known_to_be_as_slow():
    """Under load, the followers may have started the same write much earlier."""
    leader = stalled_leader(2, 3)
    leader.call(core.set_delays, Delays(0, 150, 150))

    leader.tick(250)

    assert not leader.sent(TimeoutNow)


def test_only_a_leader_steps_down_on_request():
    leader, follower = Server(1).lead(), Server(2)
    follower.receive(Heartbeat, 1, term=1)

    leader.call(core.step_down)
    follower.call(core.step_down)

    assert (leader.raft.role, leader.raft.leader_id) == (Role.FOLLOWER, NOBODY)
    assert follower.raft.leader_id == 1


# TimeoutNow, forget_leader and leases.


def test_only_the_current_leader_may_send_timeout_now():
    """Thesis §3.10: a TimeoutNow from any other server would disrupt a healthy cluster."""
    follower = Server(1, config=DEFAULTS)
    follower.receive(Heartbeat, 2, term=1)

    follower.receive(TimeoutNow, 3)
    assert follower.raft.role is Role.FOLLOWER

    follower.receive(TimeoutNow, 2)
    (request, _) = follower.sent(RequestVote)
    assert (request.term, request.leadership_transfer) == (2, True), "PreVote is skipped"


def test_follower_votes_immediately_after_forget_leader():
    """If the driver knows that the leader has exited, voters need not wait for the timeout."""
    follower = Server(1, config=DEFAULTS)
    follower.receive(Heartbeat, 2, term=1)

    assert follower.call(core.forget_leader) is None
    follower.receive(RequestVote, 3, term=2)

    assert follower.raft.voted_for == 3


def test_forget_leader_has_no_effect_on_a_leader():
    leader = Server(1, config=DEFAULTS).lead()

    assert leader.call(core.forget_leader) is None

    assert leader.raft.role is Role.LEADER


def test_forget_leader_is_refused_with_lease_reads():
    """A leader's lease depends on its followers not voting."""
    follower = Server(1, config=LEASES)
    follower.receive(Heartbeat, 2, term=1)

    assert follower.call(core.forget_leader) is Refusal.LEASE_READS
    assert follower.raft.leader_id == 2


def test_restarted_server_waits_for_any_lease_to_expire():
    """A server may have granted a lease before it restarted, so it neither votes nor campaigns."""
    restarted = Server(1, config=LEASES)
    restarted.receive(RequestVote, 2, term=1)
    restarted.call(campaign)
    assert (restarted.raft.voted_for, restarted.raft.role) == (NOBODY, Role.FOLLOWER)

    restarted.tick(LEASES.election_ticks_min)
    restarted.receive(RequestVote, 2, term=1)

    assert restarted.raft.voted_for == 2


def test_uncommitted_change_does_not_prevent_a_campaign():
    """Thesis §4.1: only a committed but unapplied membership change prevents a campaign."""
    follower = Server(1)
    with_learner = Membership((1, 2, 3), learners=(4,))
    follower.receive(AppendEntries, 2, term=1, entries=(membership_entry(1, with_learner),))

    follower.call(campaign)

    assert follower.raft.role is Role.CANDIDATE


def test_cluster_keeps_its_leader_after_a_removal():
    """Thesis §4.2.2: the removed server stops getting heartbeats, but cannot disrupt the rest."""
    network = Network(*(Server(server_id, config=DEFAULTS) for server_id in (1, 2, 3)))
    leader = network.elect(network.servers[1])
    leader.call(core.propose_membership, [Change(Action.REMOVE, 3)])
    network.deliver()
    term = leader.raft.current_term

    network.tick(10 * DEFAULTS.election_ticks_max)

    assert (leader.raft.role, leader.raft.current_term) == (Role.LEADER, term)
