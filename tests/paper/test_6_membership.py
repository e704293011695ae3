"""§6, thesis §4.1 and §4.2: single-server changes, which take effect when appended."""

import pytest

from kvorum.messages.peer import (
    AppendEntries,
    InstallSnapshot,
    Membership,
    PreVote,
    RequestVote,
    RequestVoteReply,
)
from kvorum.raft.core import Action, Change, propose, propose_membership
from kvorum.raft.election import campaign
from kvorum.raft.state.record import ProposedAt, RaftConfig, Refusal, Role
from tests.support.network import PAPER, Network, Server, commands, membership_entry, trio

FOUR = Membership(voters=(1, 2, 3, 4))


def test_membership_takes_effect_when_appended():
    """§6: a server always uses the latest configuration in its log, committed or not."""
    leader = Server(1, learners=(4,)).lead().acked_by(2, 3, 4)
    leader.call(propose_membership, [Change(Action.PROMOTE, 4)])
    current = leader.raft.membership.voters

    leader.acked_by(2)
    commit_with_two_of_four = leader.raft.commit_index
    leader.acked_by(3)

    assert current == (1, 2, 3, 4)
    assert (commit_with_two_of_four, leader.raft.commit_index) == (1, 2)


def test_follower_uses_uncommitted_membership():
    """§6: its campaign includes a voter that was added by an uncommitted entry."""
    follower = Server(2)
    follower.receive(AppendEntries, 1, term=1, entries=[membership_entry(1, FOUR)])

    follower.tick(PAPER.election_ticks_max)

    assert [request.target for request in follower.sent(RequestVote)] == [1, 3, 4]


def test_membership_is_rolled_back_with_its_entry():
    """Thesis §4.1: if the entry is removed, the server falls back to the previous configuration."""
    follower = Server(2)
    follower.receive(AppendEntries, 1, term=1, entries=[membership_entry(1, FOUR)])

    follower.receive(AppendEntries, 3, term=2, entries=commands(2))

    assert follower.raft.membership == Membership(voters=(1, 2, 3))


def test_membership_survives_a_crash():
    """§6: the membership is recovered from the log."""
    follower = Server(2)
    follower.receive(AppendEntries, 1, term=1, entries=[membership_entry(1, FOUR), *commands(1)])

    follower.restart()

    assert follower.raft.membership == FOUR


def test_membership_survives_compaction_and_crash():
    """§7: a snapshot includes the latest configuration as of its last included index."""
    config = PAPER._replace(log_trailing_entries=0)
    leader = Server(1, config=config).lead().acked_by(2, 3)
    leader.call(propose_membership, [Change(Action.ADD_LEARNER, 4)])
    leader.acked_by(2, 3, 4)

    leader.save()
    leader.restart()

    assert leader.raft.log.truncated_index == 2
    assert leader.raft.membership == Membership(voters=(1, 2, 3), learners=(4,))


def test_snapshot_records_membership_as_of_its_index():
    """§7: a later membership may still be rolled back, even after a crash."""
    follower = Server(2, log=(1, 1), commit=2, config=PAPER._replace(log_trailing_entries=0))
    fields = {"prev_log_index": 2, "prev_log_term": 1}
    follower.receive(AppendEntries, 1, **fields, entries=[membership_entry(1, FOUR)])
    follower.save()

    follower.restart()
    current = follower.raft.membership
    follower.receive(AppendEntries, 3, term=2, **fields, entries=commands(2))

    assert follower.raft.log.truncated_index == 2
    assert current == FOUR
    assert follower.raft.membership == Membership(voters=(1, 2, 3))


def test_membership_can_be_rolled_back_after_compaction():
    """§7: the server falls back to the membership as of the compaction point."""
    follower = Server(2, log=(1, 1), commit=2, config=PAPER._replace(log_trailing_entries=0))
    fields = {"prev_log_index": 2, "prev_log_term": 1}
    follower.receive(AppendEntries, 1, **fields, entries=[membership_entry(1, FOUR)])

    follower.save()
    follower.receive(AppendEntries, 3, term=2, **fields, entries=commands(2))

    assert follower.raft.membership == Membership(voters=(1, 2, 3))


def test_one_membership_change_is_committed_before_the_next_begins():
    """Thesis §4.1: otherwise majorities might not overlap, and two leaders could be elected."""
    leader = Server(1).lead().acked_by(2, 3)
    leader.call(propose_membership, [Change(Action.ADD_LEARNER, 4)])

    refused = leader.call(propose_membership, [Change(Action.ADD_LEARNER, 5)])
    leader.acked_by(2)
    accepted = leader.call(propose_membership, [Change(Action.ADD_LEARNER, 5)])

    assert refused is Refusal.CHANGE_PENDING
    assert isinstance(accepted, ProposedAt)


def test_no_membership_change_before_the_terms_first_commit():
    """Ongaro 2015: a single-server change could race with one started by an earlier leader."""
    leader = Server(1, learners=(4,)).lead()

    refused = leader.call(propose_membership, [Change(Action.REMOVE, 3)])
    leader.acked_by(2)
    accepted = leader.call(propose_membership, [Change(Action.REMOVE, 3)])

    assert refused is Refusal.NOT_READY
    assert isinstance(accepted, ProposedAt)


def test_server_does_not_campaign_before_it_has_applied_a_membership():
    """Beyond the thesis: a server must apply the committed membership before it may lead."""
    follower = Server(2, term=1)
    follower.disk_paused = True
    follower.receive(AppendEntries, 1, entries=[membership_entry(1, FOUR)], leader_commit=1)

    follower.call(campaign)
    role_before = follower.raft.role
    follower.finish_write()
    follower.call(campaign)

    assert (role_before, follower.raft.role) == (Role.FOLLOWER, Role.CANDIDATE)


def test_new_server_joins_as_learner_outside_the_quorum():
    """§6: new servers join as non-voting members that are not considered for majorities."""
    leader = Server(1).lead().acked_by(2, 3)
    leader.call(propose_membership, [Change(Action.ADD_LEARNER, 4)])

    leader.acked_by(4)

    assert leader.raft.membership == Membership(voters=(1, 2, 3), learners=(4,))
    assert 4 in leader.raft.progress
    assert leader.raft.commit_index == 1


def test_non_member_cannot_be_promoted():
    """Thesis §4.2.1: a new server must first catch up as a learner."""
    leader = Server(1).lead().acked_by(2, 3)

    refused = leader.call(propose_membership, [Change(Action.PROMOTE, 4)])

    assert refused is Refusal.UNKNOWN_SERVER


def test_learner_is_promoted_only_when_it_has_caught_up():
    """Thesis §4.2.1: a voter that is far behind would delay commits."""
    config = PAPER._replace(promote_lag_entries_max=2)
    leader = Server(1, learners=(4,), config=config).lead()
    leader.call(propose, [b"x"] * 9)
    leader.acked_by(2, 3)
    promotion = [Change(Action.PROMOTE, 4)]

    leader.acked_by(4, index=7)
    refused = leader.call(propose_membership, promotion)
    leader.acked_by(4, index=8)
    accepted = leader.call(propose_membership, promotion)

    assert refused is Refusal.NOT_CAUGHT_UP
    assert isinstance(accepted, ProposedAt)


def test_learner_that_never_responded_is_not_promoted():
    """Thesis §4.2.1: in an idle cluster, even a dead server is only a few entries behind."""
    leader = Server(1, learners=(4,)).lead().acked_by(2, 3)

    refused = leader.call(propose_membership, [Change(Action.PROMOTE, 4)])

    assert refused is Refusal.NOT_CAUGHT_UP


def test_learners_and_non_members_never_campaign():
    """Thesis §4.2.1: a server that is not part of its latest configuration starts no elections."""
    learner, non_member = Server(4, learners=(4,)), Server(9)

    learner.tick(4 * PAPER.election_ticks_max)
    non_member.tick(4 * PAPER.election_ticks_max)

    assert (learner.raft.role, learner.raft.current_term) == (Role.FOLLOWER, 0)
    assert (non_member.raft.role, non_member.raft.current_term) == (Role.FOLLOWER, 0)


def test_learner_responds_to_vote_requests():
    """Thesis §4.1: it may have been promoted without knowing it, and its vote may be needed."""
    learner = Server(4, learners=(4,))

    learner.receive(RequestVote, 1, term=1)

    assert [reply.vote_granted for reply in learner.sent(RequestVoteReply)] == [True]


def test_removed_leader_does_not_count_itself():
    """Thesis §4.2.2: it replicates log entries but does not count itself in majorities."""
    leader = Server(1).lead().acked_by(2, 3)
    leader.call(propose_membership, [Change(Action.REMOVE, 1)])

    leader.acked_by(2)

    assert leader.raft.role is Role.LEADER
    assert leader.raft.commit_index == 1


def test_removed_leader_steps_down_once_removal_commits():
    """Thesis §4.2.2: the leader steps down once C_new is committed, and another takes over."""
    leader, *others = network = trio()
    network.elect(leader)

    leader.call(propose_membership, [Change(Action.REMOVE, 1)])
    network.deliver()

    assert leader.raft.role is Role.FOLLOWER
    assert sorted(other.raft.role.value for other in others) == ["follower", "leader"]
    assert {other.raft.membership.voters for other in others} == {(2, 3)}


def test_removed_leader_can_campaign_until_removal_commits():
    """Thesis §4.2.2, Figure 4.6: it may be needed as leader, but its vote does not count."""
    leader = Server(1, voters=(1, 2)).lead().acked_by(2)
    leader.call(propose_membership, [Change(Action.REMOVE, 1)])
    leader.restart()

    leader.call(campaign)
    role_with_its_own_vote = leader.raft.role
    leader.receive(RequestVoteReply, 2, vote_granted=True)

    assert role_with_its_own_vote is Role.CANDIDATE
    assert leader.raft.role is Role.LEADER


def test_delayed_reply_from_removed_server_is_ignored():
    """Thesis §4.2: the reply was sent before the removal took effect."""
    leader = Server(1).lead().acked_by(2, 3)
    leader.call(propose_membership, [Change(Action.REMOVE, 3)])

    leader.acked_by(3)
    leader.confirmed_by(3)

    assert leader.raft.role is Role.LEADER
    assert leader.raft.commit_index == 1


def test_removed_server_id_cannot_be_reused():
    """Otherwise the old server's delayed messages and data would count for the new one."""
    leader = Server(1).lead().acked_by(2, 3)
    leader.call(propose_membership, [Change(Action.REMOVE, 3)])
    leader.acked_by(2)

    result = leader.call(propose_membership, [Change(Action.ADD_LEARNER, 3)])

    assert result is Refusal.REMOVED_ID


def test_removed_ids_are_part_of_a_snapshot():
    """A server that catches up by snapshot must also refuse to reuse them."""
    after_removal = Membership(voters=(1, 2), removed=(3,))
    server = Server(2)
    fields = {"last_included_index": 5, "last_included_term": 1, "membership": after_removal}

    server.receive(InstallSnapshot, 1, term=1, done=True, **fields)
    server.lead().acked_by(1)
    result = server.call(propose_membership, [Change(Action.ADD_LEARNER, 3)])

    assert result is Refusal.REMOVED_ID


@pytest.mark.parametrize("kind", [RequestVote, PreVote])
def test_removed_server_cannot_raise_the_term(kind):
    """§6: a removed server gets no heartbeats, so it times out and starts elections."""
    after_removal = Membership(voters=(1, 2), removed=(3,))
    server = Server(1)
    server.receive(
        AppendEntries, 2, term=1, entries=[membership_entry(1, after_removal)], leader_commit=1
    )
    server.tick(PAPER.election_ticks_max)
    term = server.raft.current_term

    server.receive(kind, 3, term=9, last_log_index=9, last_log_term=9)

    assert server.raft.current_term == term


def test_server_with_uncommitted_removal_can_get_votes():
    """§6: it may have to lead if the leader that removed it fails."""
    after_removal = Membership(voters=(1, 2), removed=(3,))
    server = Server(1, term=1)
    server.receive(AppendEntries, 2, entries=[membership_entry(1, after_removal)])

    server.receive(RequestVote, 3, term=2, last_log_index=9, last_log_term=1)

    assert [reply.vote_granted for reply in server.sent(RequestVoteReply)] == [True]


def test_voter_ignores_candidates_while_leader_is_active():
    """§6: within the minimum election timeout, it neither votes nor updates its term."""
    voter = Server(1, term=1, config=RaftConfig())
    voter.receive(AppendEntries, 2)
    voter.tick(RaftConfig().election_ticks_min - 1)

    voter.receive(RequestVote, 3, term=9, last_log_index=9, last_log_term=9)
    term_with_active_leader = voter.raft.current_term
    voter.tick()
    voter.receive(RequestVote, 3, term=9, last_log_index=9, last_log_term=9)

    assert (term_with_active_leader, voter.raft.current_term) == (1, 9)
    assert [reply.vote_granted for reply in voter.sent(RequestVoteReply)] == [True]


def test_leader_with_a_quorum_ignores_candidates():
    """§6: a campaign by a removed or partitioned server does not depose the leader."""
    leader = Server(1, config=RaftConfig()).lead()
    leader.tick(RaftConfig().election_ticks_min)

    leader.receive(RequestVote, 3, term=9, last_log_index=9, last_log_term=9)

    assert (leader.raft.role, leader.raft.current_term) == (Role.LEADER, 1)


def test_leader_steps_down_without_a_quorum():
    """Thesis §6.2: a leader steps down after an election timeout without majority contact."""
    leader = Server(1, config=RaftConfig()).lead().acked_by(2)

    leader.tick(RaftConfig().election_ticks_max)
    role_after_replies = leader.raft.role
    leader.tick(RaftConfig().election_ticks_max)

    assert (role_after_replies, leader.raft.role) == (Role.LEADER, Role.FOLLOWER)


def test_pre_vote_and_check_quorum_are_on_by_default():
    """Unless both are enabled, one faulty link can keep a cluster leaderless."""
    config = RaftConfig()

    assert config.pre_vote and config.check_quorum


def test_rejoining_server_does_not_disrupt_the_leader():
    """§6: the leader and term are unchanged after the partition heals."""
    leader, follower, isolated = network = trio(RaftConfig())
    network.elect(leader)
    network.partition({3})
    network.tick(5 * RaftConfig().election_ticks_max)

    network.heal()
    network.tick(RaftConfig().election_ticks_max)

    assert {server.raft.current_term for server in network} == {1}
    assert (leader.raft.role, isolated.raft.leader_id) == (Role.LEADER, 1)
    assert follower.raft.leader_id == 1


def test_new_server_catches_up_and_becomes_a_voter():
    """Thesis §4.2.1: it joins as a learner and is promoted while commands keep committing."""
    leader, *_, newcomer = network = Network(*map(Server, (1, 2, 3)), Server(4, voters=()))
    network.elect(leader).call(propose, [b"a"])

    for action in (Action.ADD_LEARNER, Action.PROMOTE):
        network.deliver()
        leader.call(propose_membership, [Change(action, 4)])
        leader.call(propose, [b"b"])
    network.deliver()

    assert newcomer.state == leader.state == b"abb"
    assert newcomer.raft.membership == FOUR
