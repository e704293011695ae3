"""Tests for raft/election.py that go beyond the paper tests."""

import pytest

from kvorum.messages.peer import (
    NOBODY,
    AppendEntries,
    Entry,
    Membership,
    PreVote,
    PreVoteReply,
    RequestVote,
    RequestVoteReply,
)
from kvorum.raft.election import campaign
from kvorum.raft.state.record import RaftConfig, Role
from tests.support.network import PAPER, Network, Server, membership_entry

DEFAULTS = RaftConfig()


# Campaigns.


@pytest.mark.parametrize("config", [PAPER, DEFAULTS])
def test_single_voter_elects_itself(config):
    """§5.2: its own vote, once durable, is a majority."""
    server = Server(1, voters=(1,), config=config)
    server.disk_paused = True
    server.call(campaign)
    assert (server.raft.role, server.sent(RequestVote)) == (Role.CANDIDATE, [])

    server.finish_write()

    assert (server.raft.role, server.raft.current_term) == (Role.LEADER, 1)


def test_higher_term_does_not_reset_the_election_timer():
    """§5.2: otherwise a candidate that cannot win could stop all others from campaigning."""
    follower = Server(1, log=(1, 1))
    follower.tick(5)
    timeout = follower.raft.election_timeout

    follower.receive(RequestVote, 2, term=9, last_log_index=1, last_log_term=1)

    assert (follower.raft.current_term, follower.raft.voted_for) == (9, NOBODY)
    assert (follower.raft.election_elapsed, follower.raft.election_timeout) == (5, timeout)


def test_server_with_an_unapplied_membership_does_not_campaign():
    """Thesis §4.1: it might otherwise lead with an outdated membership. etcd has the same check."""
    follower = Server(1, term=1)
    with_learner = Membership((1, 2, 3), learners=(4,))
    follower.disk_paused = True
    follower.receive(
        AppendEntries, 2, entries=(membership_entry(1, with_learner),), leader_commit=1
    )
    assert (follower.raft.commit_index, follower.raft.last_applied) == (1, 0)

    follower.tick(PAPER.election_ticks_max)
    assert follower.raft.current_term == 1

    follower.finish_write()
    follower.tick(PAPER.election_ticks_max)
    assert follower.raft.role is Role.CANDIDATE


def test_server_with_a_stalled_disk_does_not_campaign():
    follower = Server(1, term=1, config=PAPER._replace(disk_stall_ticks_max=10))
    follower.disk_paused = True
    follower.receive(AppendEntries, 2, entries=(Entry(1, 0, b"x"),))

    follower.tick(2 * PAPER.election_ticks_max)
    assert follower.raft.current_term == 1

    follower.finish_write()
    follower.tick(PAPER.election_ticks_max)
    assert follower.raft.role is Role.CANDIDATE


@pytest.mark.parametrize("config", [PAPER, DEFAULTS])
def test_leader_does_not_campaign(config):
    """Figure 4: a leader can only become a follower."""
    leader = Server(1, config=config).lead()

    leader.call(campaign)

    assert (leader.raft.role, leader.raft.current_term) == (Role.LEADER, 1)


@pytest.mark.parametrize("config", [PAPER, DEFAULTS])
def test_unanswered_campaign_is_retried(config):
    """§5.2: it retries after each timeout, and with PreVote it does so without raising the term."""
    isolated = Server(1, config=config)

    isolated.tick(4 * config.election_ticks_max)

    campaigns = isolated.sent(PreVote if config.pre_vote else RequestVote)
    assert len(campaigns) >= 6, "at least three requests to each peer"
    assert (isolated.raft.current_term == 0) == config.pre_vote


# Pre-votes.


def test_majority_of_pre_votes_starts_the_election():
    """Thesis §9.6: only a server that could win raises the term."""
    server = Server(1, voters=(1, 2, 3, 4, 5), config=DEFAULTS)
    server.call(campaign)
    server.receive(PreVoteReply, 2, vote_granted=True)
    server.receive(PreVoteReply, 2, vote_granted=True)
    assert (server.raft.role, server.raft.current_term) == (Role.PRE_CANDIDATE, 0)

    server.receive(PreVoteReply, 3, vote_granted=True)

    assert (server.raft.role, server.raft.current_term) == (Role.CANDIDATE, 1)
    assert {request.target for request in server.sent(RequestVote)} == {2, 3, 4, 5}


@pytest.mark.parametrize(
    ("last", "granted"), [((3, 2), True), ((9, 1), False), ((2, 2), False), ((1, 3), True)]
)
def test_pre_vote_needs_an_up_to_date_log(last, granted):
    """§5.4.1: the later last term wins, then the longer log."""
    voter = Server(1, log=(1, 2, 2))

    voter.receive(PreVote, 2, last_log_index=last[0], last_log_term=last[1])

    assert [reply.vote_granted for reply in voter.sent(PreVoteReply)] == [granted]
    assert (voter.raft.voted_for, voter.raft.current_term) == (NOBODY, 2), "no state changed"


def test_server_without_pre_vote_wins_among_servers_with_it():
    """Thesis §9.6: this allows the setting to be changed one server at a time."""
    mixed = Network(Server(1), Server(2, config=DEFAULTS), Server(3, config=DEFAULTS))

    assert mixed.elect(mixed.servers[1]).raft.current_term == 1


# Votes.


def test_repeated_vote_request_gets_the_same_vote():
    """§5.2: first come, first served; the first reply may have been lost."""
    voter = Server(1)
    for candidate in (2, 3, 2):
        voter.receive(RequestVote, candidate, term=1)

    granted = [(reply.target, reply.vote_granted) for reply in voter.sent(RequestVoteReply)]
    assert granted == [(2, True), (3, False), (2, True)]


def test_own_vote_counts_only_once_durable():
    """Otherwise a crash could let the server vote twice in the same term."""
    candidate = Server(1, voters=(1, 2, 3, 4, 5))
    candidate.disk_paused = True
    candidate.call(campaign)
    candidate.finish_write()
    candidate.receive(RequestVoteReply, 2, vote_granted=True)
    assert candidate.raft.role is Role.CANDIDATE

    candidate.restart()
    candidate.call(campaign)
    candidate.receive(RequestVoteReply, 2, vote_granted=True)
    candidate.receive(RequestVoteReply, 3, vote_granted=True)
    candidate.receive(RequestVoteReply, 4, vote_granted=True)

    assert (candidate.raft.role, candidate.raft.current_term) == (Role.CANDIDATE, 2)
    candidate.finish_write()
    assert candidate.raft.votes == {} and candidate.raft.leader_id == 1


def test_own_vote_is_not_counted_after_the_election_is_lost():
    """The write that persists the vote can complete after the campaign has ended."""
    candidate = Server(1)
    candidate.disk_paused = True
    candidate.call(campaign)
    candidate.receive(RequestVoteReply, 2, vote_granted=False)
    candidate.receive(RequestVoteReply, 3, vote_granted=False)
    assert candidate.raft.role is Role.FOLLOWER

    candidate.finish_write()

    assert (candidate.raft.role, candidate.raft.votes) == (Role.FOLLOWER, {})


def test_first_reply_from_each_voter_is_final():
    candidate = Server(1, voters=(1, 2, 3, 4, 5))
    candidate.call(campaign)
    for granted in (False, True, True):
        candidate.receive(RequestVoteReply, 2, vote_granted=granted)

    candidate.receive(RequestVoteReply, 3, vote_granted=True)

    assert candidate.raft.role is Role.CANDIDATE


def test_removed_server_can_campaign_until_removal_commits():
    """Thesis §4.2.2: it may hold the only copy of the entry that removes it."""
    server = Server(1, log=())
    server.receive(
        AppendEntries, 2, term=1, entries=(membership_entry(1, Membership((2, 3), removed=(1,))),)
    )

    server.call(campaign)

    assert server.raft.role is Role.CANDIDATE
    assert server.raft.memberships[-1][1].removed == (1,)
