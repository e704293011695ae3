"""Tests for raft/core.py: starting a server, receiving messages and proposing commands."""

from random import Random

import pytest

from kvorum.messages.codec import ENTRY_BYTES_MAX
from kvorum.messages.peer import (
    COMMAND,
    AppendEntries,
    AppendEntriesReply,
    HardState,
    Heartbeat,
    HeartbeatReply,
    Membership,
    PreVote,
    PreVoteReply,
    RequestVote,
    RequestVoteReply,
    Snapshot,
)
from kvorum.raft import core
from kvorum.raft.core import Action, Change
from kvorum.raft.state.log import ENTRY_OVERHEAD_BYTES
from kvorum.raft.state.progress import ProgressState
from kvorum.raft.state.record import PersistentState, ProposedAt, RaftConfig, Refusal, Role
from tests.support.network import PAPER, Server, commands

TRIO = Membership((1, 2, 3))
SNAPSHOT = Snapshot(4, 2, TRIO)


# Starting a server.


def test_start_restores_persistent_state():
    """Figure 2: term, vote and log are persistent; every server starts as a follower (§5.2)."""
    raft = start(HardState(7, 3, 5), SNAPSHOT, (2, 3), last_applied=4)

    assert (raft.role, raft.current_term, raft.voted_for) == (Role.FOLLOWER, 7, 3)
    assert (raft.log.truncated_index, raft.log.stable_index, raft.log.last_index) == (4, 6, 6)
    assert (raft.commit_index, raft.last_applied, raft.membership) == (5, 4, TRIO)
    assert raft.hard_state_is_durable


def test_start_raises_commit_index_to_applied_index():
    """The persisted commit index may lag, but every applied entry was committed."""
    raft = start(HardState(7, 0, 0), SNAPSHOT, (2, 3), last_applied=6)

    assert (raft.commit_index, raft.applying_index, raft.saved_index) == (6, 6, 6)


@pytest.mark.parametrize(
    ("hard_state", "last_applied", "message"),
    [
        (HardState(3, 0, 0), 3, "gap"),  # entry 4 is compacted but not applied
        (HardState(3, 0, 0), 7, "gap"),  # the state is ahead of the log
        (HardState(3, 0, 7), 4, "gap"),  # a committed entry is missing
        (HardState(2, 0, 0), 4, "term"),  # an entry of a term that this server never reached
    ],
)
def test_start_fails_on_inconsistent_persistent_state(hard_state, last_applied, message):
    """Continuing could turn a missing file into silent data loss."""
    with pytest.raises(AssertionError, match=message):
        start(hard_state, SNAPSHOT, (2, 3), last_applied)


def test_restarted_server_uses_new_read_ids():
    """A reply to a request from before the restart must not match a new read."""
    incarnations = [start(HardState(2, 0, 0), SNAPSHOT, (), 4, seed) for seed in (1, 2)]

    assert incarnations[0].read_number != incarnations[1].read_number


# Receiving messages.


@pytest.mark.parametrize("overrides", [{"group": 9}, {"target": 9}, {"source": 1}])
def test_misaddressed_or_self_sent_message_is_ignored(overrides):
    follower = Server(1, term=1)

    follower.call(core.step, Heartbeat(0, 2, 1, 5, 0, 1)._replace(**overrides))

    assert (follower.raft.current_term, follower.raft.leader_id) == (1, 0)
    assert follower.sent(HeartbeatReply) == []


def test_leader_ignores_acks_that_claim_its_own_id():
    """The leader's own copy counts only once it is durable."""
    leader = Server(1, voters=(1, 2)).lead()
    leader.disk_paused = True
    leader.acked_by(2)
    leader.call(core.propose, (b"x",))

    leader.receive(AppendEntriesReply, 1, success=True, match_index=2)
    leader.acked_by(2)

    assert leader.raft.commit_index == 1


def test_stale_leader_or_candidate_is_rejected():
    """§5.1: without a reply, a server that is alone in a higher term could never rejoin."""
    server = Server(1, term=5)
    for kind in (AppendEntries, Heartbeat):
        server.receive(kind, 2, term=4)
        (reply,) = server.sent(AppendEntriesReply)
        assert (reply.target, reply.term, reply.success) == (2, 5, False)

    server.receive(RequestVote, 2, term=4, last_log_index=9, last_log_term=4)
    assert [reply.vote_granted for reply in server.sent(RequestVoteReply)] == [False]
    server.receive(PreVote, 2, term=4, last_log_index=9, last_log_term=4)
    assert [reply.vote_granted for reply in server.sent(PreVoteReply)] == [False]


def test_reply_from_an_older_term_is_dropped():
    """§5.1: the reply is stale even if the same server has become leader again."""
    leader = Server(1, term=4).lead()

    leader.receive(AppendEntriesReply, 2, term=4, success=True, match_index=1)

    assert (leader.raft.role, leader.raft.commit_index, leader.sent_messages) == (
        Role.LEADER,
        0,
        [],
    )


def test_two_leaders_in_a_term_stop_the_server():
    """§5.2: Election Safety is already violated, and continuing would let the logs diverge."""
    leader = Server(1).lead()

    with pytest.raises(AssertionError, match="two leaders"):
        leader.receive(Heartbeat, 2)


def test_acks_count_only_on_the_leader_and_only_from_members():
    follower = Server(1, log=(1,))
    follower.receive(AppendEntriesReply, 2, success=True, match_index=1)
    assert follower.raft.commit_index == 0

    leader = Server(1).lead()
    for non_member in (8, 9):
        leader.receive(AppendEntriesReply, non_member, success=True, match_index=1)
    assert (leader.raft.commit_index, set(leader.raft.progress)) == (0, {1, 2, 3})


# Ignoring disruptive campaigns.


@pytest.mark.parametrize("kind", [RequestVote, PreVote])
def test_vote_request_is_ignored_while_leader_is_active(kind):
    """§6: a server that was partitioned must not depose a healthy leader."""
    follower = Server(1, term=1, config=RaftConfig())
    follower.receive(Heartbeat, 2)
    follower.tick(RaftConfig().election_ticks_min - 1)

    follower.receive(kind, 3, term=9, last_log_index=9, last_log_term=9)
    assert follower.raft.current_term == 1

    follower.tick()
    follower.receive(kind, 3, term=9, last_log_index=9, last_log_term=9)
    assert follower.raft.current_term == 9


def test_leader_ignores_vote_requests_only_with_check_quorum():
    leader = Server(1, config=RaftConfig()).lead()
    leader.receive(RequestVote, 3, term=9, last_log_index=9, last_log_term=9)
    assert leader.raft.role is Role.LEADER

    without_check_quorum = Server(1, config=PAPER).lead()
    without_check_quorum.receive(RequestVote, 3, term=9, last_log_index=9, last_log_term=9)
    assert (without_check_quorum.raft.role, without_check_quorum.raft.voted_for) == (
        Role.FOLLOWER,
        3,
    )


def test_removed_server_cannot_raise_the_term():
    """A removed server may campaign forever, so it is ignored once its removal commits."""
    leader = Server(1).lead().acked_by(2, 3)
    leader.call(core.propose_membership, [Change(Action.REMOVE, 3)])
    leader.acked_by(2)

    leader.receive(
        RequestVote, 3, term=9, last_log_index=9, last_log_term=9, leadership_transfer=True
    )

    assert leader.raft.current_term == 1


# Proposing commands.


def test_propose_returns_the_log_position():
    leader = Server(1, log=(1, 1)).lead()

    assert leader.call(core.propose, (b"a", b"b")) == ProposedAt(2, 4, 5)
    assert [entry.payload for entry in leader.raft.log.between(4, 5)] == [b"a", b"b"]
    assert leader.raft.log.entry_at(5).kind == COMMAND


def test_follower_refuses_proposals():
    follower = Server(1)
    follower.receive(Heartbeat, 2, term=1)

    assert follower.call(core.propose, (b"x",)) is Refusal.NOT_LEADER


def test_proposals_are_refused_during_a_transfer():
    """Thesis §3.10: the leader accepts them again once the transfer ends."""
    leader = Server(1).lead().acked_by(2)
    leader.call(core.transfer_leader, 3)
    assert leader.call(core.propose, (b"x",)) is Refusal.TRANSFERRING

    leader.tick(PAPER.transfer_ticks_max)
    assert isinstance(leader.call(core.propose, (b"x",)), ProposedAt)


def test_entry_too_large_to_decode_is_refused():
    """Peers would reject the entry, and the leader would resend it forever."""
    leader = Server(1).lead()

    assert leader.call(core.propose, (b"x", bytes(ENTRY_BYTES_MAX + 1))) is Refusal.TOO_LARGE
    assert leader.terms() == (1,), "no part of the batch was appended"
    assert isinstance(leader.call(core.propose, (bytes(ENTRY_BYTES_MAX),)), ProposedAt)


def test_uncommitted_entries_are_bounded():
    """A leader without a majority must refuse proposals before it runs out of memory."""
    bound = 2 * (10 + ENTRY_OVERHEAD_BYTES)
    leader = Server(1, config=PAPER._replace(unapplied_bytes_max=bound)).lead().acked_by(2)
    ten = (bytes(10),)
    assert isinstance(leader.call(core.propose, ten), ProposedAt)
    assert isinstance(leader.call(core.propose, ten), ProposedAt)

    assert leader.call(core.propose, ten) is Refusal.OVERLOADED

    leader.acked_by(2)
    assert isinstance(leader.call(core.propose, ten), ProposedAt)


def test_proposals_are_refused_while_the_state_machine_lags():
    """Unapplied entries stay in memory, because they cannot be compacted."""
    bound = 2 * (10 + ENTRY_OVERHEAD_BYTES)
    leader = Server(1, config=PAPER._replace(unapplied_bytes_max=bound)).lead().acked_by(2)
    leader.disk_paused = True  # entries are not applied until they are durable
    leader.call(core.propose, (bytes(10), bytes(10)))
    leader.acked_by(2, 3)
    assert leader.raft.commit_index == leader.raft.log.last_index

    refused = leader.call(core.propose, (b"x",))
    leader.finish_write()

    assert refused is Refusal.OVERLOADED
    assert isinstance(leader.call(core.propose, (b"x",)), ProposedAt)


def test_one_batch_is_always_accepted():
    """A batch larger than the limit must still make progress when nothing else is pending."""
    leader = Server(1, config=PAPER._replace(unapplied_bytes_max=1)).lead().acked_by(2)

    assert isinstance(leader.call(core.propose, (bytes(10), bytes(10))), ProposedAt)


# Losing connections.


def test_lost_connection_makes_the_leader_probe():
    """Appends in flight were probably lost, so the leader resumes from the last ack."""
    leader = Server(1).lead().acked_by(2)
    leader.call(core.propose, (b"x",))
    leader.sent(AppendEntries)

    leader.call(core.unreachable, 2)

    assert leader.raft.progress[2].state is ProgressState.PROBE
    assert [append.prev_log_index for append in leader.sent(AppendEntries)] == [1]


def test_lost_connection_without_a_pipeline_changes_nothing():
    """A non-member and a follower in the PROBE state have no pipelined appends."""
    leader = Server(1).lead()
    leader.sent(AppendEntries)

    leader.call(core.unreachable, 9)
    leader.call(core.unreachable, 2)

    assert leader.sent(AppendEntries) == []


def start(hard_state, base, terms, last_applied, seed=0):
    """Start server 1 from the given persistent state."""
    saved = PersistentState(hard_state, base, commands(*terms), last_applied)
    return core.start(0, 1, RaftConfig(), Random(seed), saved)
