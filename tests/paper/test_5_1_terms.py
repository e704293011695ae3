"""§5.1: terms are Raft's logical clock, and the term and vote survive a crash."""

import pytest

from kvorum.messages.peer import (
    NOBODY,
    AppendEntries,
    AppendEntriesReply,
    Heartbeat,
    HeartbeatReply,
    InstallSnapshot,
    PreVote,
    PreVoteReply,
    ReadIndex,
    ReadIndexReply,
    RequestVote,
    RequestVoteReply,
    TimeoutNow,
    TransferLeader,
)
from kvorum.raft.core import propose
from kvorum.raft.election import campaign
from kvorum.raft.state.record import Role
from tests.support.network import Server, commands


def test_follower_adopts_a_higher_term():
    """§5.1: a server whose term is smaller than another's updates to the larger value."""
    follower = Server(1, term=1)

    follower.receive(AppendEntries, 2, term=2)

    assert follower.raft.current_term == follower.disk.hard_state.current_term == 2
    assert follower.raft.role is Role.FOLLOWER


def test_candidate_steps_down_on_higher_term():
    """§5.1: a candidate that discovers that its term is out of date reverts to follower."""
    candidate = Server(1, term=1)
    candidate.call(campaign)

    candidate.receive(AppendEntries, 2, term=3)

    assert candidate.raft.current_term == 3
    assert (candidate.raft.role, candidate.raft.leader_id) == (Role.FOLLOWER, 2)


def test_leader_steps_down_on_higher_term():
    """§5.1: a leader that discovers that its term is out of date reverts to follower."""
    leader = Server(1, term=1).lead()

    leader.receive(AppendEntries, 2, term=3)

    assert leader.raft.current_term == 3
    assert (leader.raft.role, leader.raft.leader_id) == (Role.FOLLOWER, 2)


@pytest.mark.parametrize("kind", [AppendEntriesReply, HeartbeatReply, RequestVoteReply])
def test_leader_steps_down_on_reply_with_higher_term(kind):
    """§5.1: terms are exchanged whenever servers communicate, including in replies."""
    leader = Server(1, term=1).lead()

    leader.receive(kind, 2, term=5)

    assert (leader.raft.current_term, leader.raft.voted_for) == (5, NOBODY)
    assert leader.raft.role is Role.FOLLOWER


@pytest.mark.parametrize(
    ("kind", "fields"),
    [
        (AppendEntries, {"prev_log_index": 2, "prev_log_term": 2, "entries": commands(2)}),
        (AppendEntries, {"prev_log_index": 2, "prev_log_term": 2, "leader_commit": 2}),
        (AppendEntriesReply, {"success": True, "match_index": 3}),
        (Heartbeat, {"leader_commit": 2}),
        (HeartbeatReply, {"read_round": 1}),
        (RequestVote, {"last_log_index": 9, "last_log_term": 9}),
        (PreVote, {"last_log_index": 9, "last_log_term": 9}),
        (RequestVoteReply, {"vote_granted": True}),
        (PreVoteReply, {"vote_granted": True}),
        (InstallSnapshot, {"last_included_index": 9, "last_included_term": 2, "done": True}),
        (TimeoutNow, {}),
        (TransferLeader, {"transferee": 3}),
        (ReadIndex, {"read_id": 1}),
        (ReadIndexReply, {"read_id": 1, "read_index": 9}),
    ],
)
@pytest.mark.parametrize("role", [Role.FOLLOWER, Role.CANDIDATE, Role.LEADER])
def test_message_with_stale_term_is_ignored(role, kind, fields):
    """§5.1: a server that receives a request with a stale term number rejects it."""
    server = in_role(role, Server(1, log=(1, 2), term=3))
    before = observable_state(server)

    server.receive(kind, 2, term=2, **fields)

    assert observable_state(server) == before


@pytest.mark.parametrize(
    ("kind", "reply"),
    [
        (AppendEntries, AppendEntriesReply),
        (Heartbeat, AppendEntriesReply),
        (InstallSnapshot, AppendEntriesReply),
        (RequestVote, RequestVoteReply),
        (PreVote, PreVoteReply),
    ],
)
def test_stale_leader_or_candidate_is_sent_current_term(kind, reply):
    """Figure 2: replies carry the current term, so that a stale sender can update itself."""
    server = Server(1, term=3)

    server.receive(kind, 2, term=2)

    assert [(sent.target, sent.term) for sent in server.sent(reply)] == [(2, 3)]


@pytest.mark.parametrize("other", [{"group": 7}, {"target": 2}])
def test_message_for_another_server_or_group_is_ignored(other):
    """Beyond the paper: several groups share a connection, and each has its own term."""
    server = Server(1, term=3)

    server.receive(AppendEntries, 2, **{"term": 9, **other})

    assert server.raft.current_term == 3


def test_term_and_the_vote_survive_a_crash():
    """Figure 2: both are updated on stable storage before responding to RPCs."""
    voter = Server(1, term=1)
    voter.receive(RequestVote, 2, term=4)

    voter.restart()
    voter.receive(RequestVote, 3, term=4)

    assert (voter.raft.current_term, voter.raft.voted_for) == (4, 2)
    assert [reply.vote_granted for reply in voter.sent(RequestVoteReply)] == [True, False]


def test_vote_is_not_sent_before_it_is_durable():
    """Figure 2: a vote that a crash could undo might be granted twice."""
    voter = Server(1, term=1)
    voter.disk_paused = True

    voter.receive(RequestVote, 2, term=2)
    replies_before = voter.sent(RequestVoteReply)
    voter.finish_write()

    assert replies_before == []
    assert [reply.vote_granted for reply in voter.sent(RequestVoteReply)] == [True]
    assert voter.disk.hard_state.voted_for == 2


def test_vote_is_not_released_by_an_earlier_write():
    """Figure 2: a write that started before the vote was cast does not persist it."""
    voter = Server(1, term=1)
    voter.disk_paused = True
    voter.receive(AppendEntries, 3, entries=commands(1))
    voter.receive(RequestVote, 2, term=2, last_log_index=1, last_log_term=1)

    voter.finish_write()
    replies_after_first = voter.sent(RequestVoteReply)
    voter.finish_write()

    assert replies_after_first == []
    assert [reply.vote_granted for reply in voter.sent(RequestVoteReply)] == [True]


@pytest.mark.parametrize(
    ("kind", "reply", "fields"),
    [
        (AppendEntries, AppendEntriesReply, {}),
        (Heartbeat, HeartbeatReply, {"read_round": 1}),
        (PreVote, PreVoteReply, {}),
        (InstallSnapshot, AppendEntriesReply, {}),
    ],
)
def test_no_reply_reveals_a_term_that_is_not_durable(kind, reply, fields):
    """Figure 2: currentTerm is updated on stable storage before responding to RPCs."""
    follower = Server(1, term=1)
    follower.disk_paused = True

    follower.receive(kind, 2, term=2, **fields)
    replies_before = follower.sent(reply)
    follower.finish_write()

    assert replies_before == []
    assert [sent.term for sent in follower.sent(reply)] == [2]


def test_candidate_requests_votes_only_once_own_vote_is_durable():
    """Figure 2: otherwise it could vote for another candidate in the same term after a crash."""
    candidate = Server(1, term=1)
    candidate.disk_paused = True

    candidate.call(campaign)
    requests_before = candidate.sent(RequestVote)
    candidate.finish_write()

    assert requests_before == []
    assert [request.target for request in candidate.sent(RequestVote)] == [2, 3]


def test_own_vote_counts_only_once_durable():
    """§5.2: two votes out of three are not enough while one of them is only in memory."""
    candidate = Server(1, term=1)
    candidate.disk_paused = True
    candidate.call(campaign)

    candidate.receive(RequestVoteReply, 2, vote_granted=True)
    role_before = candidate.raft.role
    candidate.finish_write()

    assert role_before is Role.CANDIDATE
    assert candidate.raft.role is Role.LEADER


def test_own_vote_is_not_counted_after_an_earlier_write():
    """§5.2: a write that started before the campaign does not persist the vote."""
    candidate = Server(1, term=1)
    candidate.disk_paused = True
    candidate.receive(AppendEntries, 2, entries=commands(1))
    candidate.call(campaign)
    candidate.receive(RequestVoteReply, 3, vote_granted=True)

    candidate.finish_write()
    role_after_first = candidate.raft.role
    candidate.finish_write()

    assert role_after_first is Role.CANDIDATE
    assert candidate.raft.role is Role.LEADER


def test_candidate_cannot_lead_until_own_vote_is_durable():
    """§5.2: this holds even with every other vote, because a crash could undo its own."""
    candidate = Server(1, term=1)
    candidate.disk_paused = True
    candidate.call(campaign)

    candidate.receive(RequestVoteReply, 2, vote_granted=True)
    candidate.receive(RequestVoteReply, 3, vote_granted=True)
    refused = candidate.call(propose, [b"x"])
    candidate.finish_write()

    assert refused is not None
    assert candidate.raft.role is Role.LEADER


def in_role(role, server):
    """Drive a follower into `role` and return it."""
    if role is not Role.FOLLOWER:
        server.call(campaign)
    if role is Role.LEADER:
        server.receive(RequestVoteReply, 2, vote_granted=True)
    assert server.raft.role is role
    return server


def observable_state(server):
    """Return all the state that a message could change."""
    raft = server.raft
    matches = {peer: progress.match_index for peer, progress in raft.progress.items()}
    progress = (raft.current_term, raft.voted_for, raft.commit_index, server.terms())
    pending = (raft.election_elapsed, raft.receiving, raft.reads_waiting, raft.transferee)
    return raft.role, raft.leader_id, progress, matches, dict(raft.votes), pending
