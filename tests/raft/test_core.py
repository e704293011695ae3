"""raft/core.py: starting a server, receiving messages, and proposing commands."""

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
    InstallSnapshot,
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
from tests.network import PAPER, Server, commands

TRIO = Membership((1, 2, 3))
MARK = Snapshot(4, 2, TRIO)


# Starting a server.


def test_a_server_remembers_what_its_disk_does():
    """Figure 2: term, vote and log are persistent; every server starts as a follower (§5.2)."""
    raft = start(HardState(7, 3, 5), MARK, (2, 3), last_applied=4)

    assert (raft.role, raft.current_term, raft.voted_for) == (Role.FOLLOWER, 7, 3)
    assert (raft.log.truncated_index, raft.log.stable_index, raft.log.last_index) == (4, 6, 6)
    assert (raft.commit_index, raft.last_applied, raft.membership) == (5, 4, TRIO)
    assert raft.hard_state_is_durable


def test_a_state_ahead_of_the_saved_commit_index_raises_it():
    """D3: commit_index on disk may be old; everything that was applied was committed."""
    raft = start(HardState(7, 0, 0), MARK, (2, 3), last_applied=6)

    assert (raft.commit_index, raft.applying_index, raft.saved_index) == (6, 6, 6)


@pytest.mark.parametrize(
    ("hard_state", "last_applied", "fault"),
    [
        (HardState(3, 0, 0), 3, "gap"),  # entry 4 is compacted, the state does not hold it
        (HardState(3, 0, 0), 7, "gap"),  # the state is ahead of the log
        (HardState(3, 0, 7), 4, "gap"),  # a committed entry is missing
        (HardState(2, 0, 0), 4, "future"),  # an entry of a term that this server never reached
    ],
)
def test_a_disk_that_contradicts_itself_stops_the_server(hard_state, last_applied, fault):
    """D10: going on would turn a lost file into lost data."""
    with pytest.raises(AssertionError, match=fault):
        start(hard_state, MARK, (2, 3), last_applied)


def test_a_restarted_server_uses_new_read_ids():
    """R1: a reply to a request from before the restart must not answer a new read."""
    lives = [start(HardState(2, 0, 0), MARK, (), 4, seed) for seed in (1, 2)]

    assert lives[0].read_number != lives[1].read_number


# Receiving messages.


@pytest.mark.parametrize("wrong", [{"group": 9}, {"target": 9}, {"source": 1}])
def test_a_message_for_another_server_or_with_our_own_id_changes_nothing(wrong):
    """D12: of another group, for another server, or from a server that claims our id."""
    follower = Server(1, term=1)

    follower.do(core.step, Heartbeat(0, 2, 1, 5, 0, 1)._replace(**wrong))

    assert (follower.raft.current_term, follower.raft.leader_id) == (1, 0)
    assert follower.sent(HeartbeatReply) == []


def test_no_message_acknowledges_the_leaders_own_entries():
    """D2: the leader's own copy counts only when its disk holds it."""
    leader = Server(1, voters=(1, 2)).lead()
    leader.disk_held = True
    leader.acknowledged(2)
    leader.do(core.propose, (b"x",))

    leader.hear(AppendEntriesReply, 1, success=True, match_index=2)
    leader.acknowledged(2)

    assert leader.raft.commit_index == 1


def test_an_answer_of_a_later_term_ends_a_leadership():
    """§5.1: a server that finds its term out of date becomes a follower at once."""
    leader = Server(1).lead()

    leader.hear(AppendEntriesReply, 2, term=9)

    assert (leader.raft.role, leader.raft.current_term) == (Role.FOLLOWER, 9)


def test_a_leader_or_candidate_of_an_old_term_is_told():
    """§5.1: else a server that is alone in a later term could never rejoin."""
    server = Server(1, term=5)
    for kind in (AppendEntries, Heartbeat):
        server.hear(kind, 2, term=4)
        (reply,) = server.sent(AppendEntriesReply)
        assert (reply.target, reply.term, reply.success) == (2, 5, False)

    server.hear(RequestVote, 2, term=4, last_log_index=9, last_log_term=4)
    assert [reply.vote_granted for reply in server.sent(RequestVoteReply)] == [False]
    server.hear(PreVote, 2, term=4, last_log_index=9, last_log_term=4)
    assert [reply.vote_granted for reply in server.sent(PreVoteReply)] == [False]


def test_a_late_reply_of_an_old_term_is_dropped():
    """§5.1: it answers an earlier leadership, even if the same server leads again."""
    leader = Server(1, term=4).lead()

    leader.hear(AppendEntriesReply, 2, term=4, success=True, match_index=1)

    assert (leader.raft.role, leader.raft.commit_index, leader.said) == (Role.LEADER, 0, [])


def test_two_leaders_in_a_term_stop_the_server():
    """§5.2: election safety is violated; going on would create two histories."""
    leader = Server(1).lead()

    with pytest.raises(AssertionError, match="two leaders"):
        leader.hear(Heartbeat, 2)


def test_replies_to_a_follower_or_from_a_stranger_do_not_count():
    """§5.2: only a leader counts them, and only those of members."""
    follower = Server(1, log=(1,))
    follower.hear(AppendEntriesReply, 2, success=True, match_index=1)
    assert follower.raft.commit_index == 0

    leader = Server(1).lead()
    for stranger in (8, 9):
        leader.hear(AppendEntriesReply, stranger, success=True, match_index=1)
    assert (leader.raft.commit_index, set(leader.raft.progress)) == (0, {1, 2, 3})


# Ignoring disruptive campaigns.


@pytest.mark.parametrize("kind", [RequestVote, PreVote])
def test_a_campaign_is_ignored_while_a_leader_is_heard(kind):
    """§6, M2: a server that was cut off does not depose a leader that works."""
    follower = Server(1, term=1, config=RaftConfig())
    follower.hear(Heartbeat, 2)
    follower.tick(RaftConfig().election_ticks_min - 1)

    follower.hear(kind, 3, term=9, last_log_index=9, last_log_term=9)
    assert follower.raft.current_term == 1

    follower.tick()
    follower.hear(kind, 3, term=9, last_log_index=9, last_log_term=9)
    assert follower.raft.current_term == 9


def test_a_leader_ignores_campaigns():
    """M2: only check_quorum makes it step down, when a majority is silent."""
    leader = Server(1, config=RaftConfig()).lead()
    leader.hear(RequestVote, 3, term=9, last_log_index=9, last_log_term=9)
    assert leader.raft.role is Role.LEADER

    trusting = Server(1, config=PAPER).lead()
    trusting.hear(RequestVote, 3, term=9, last_log_index=9, last_log_term=9)
    assert (trusting.raft.role, trusting.raft.voted_for) == (Role.FOLLOWER, 3)


def test_a_campaign_of_the_transferee_is_answered():
    """Thesis §4.2.3: the leader asked for it, so it is no disruption."""
    follower = Server(1, term=1, config=RaftConfig())
    follower.hear(Heartbeat, 2)

    follower.hear(RequestVote, 3, term=2, leadership_transfer=True)

    assert (follower.raft.current_term, follower.raft.voted_for) == (2, 3)


def test_a_removed_server_raises_no_term():
    """M7: without a leader it campaigns forever; after its removal is committed, all ignore it."""
    leader = Server(1).lead().acknowledged(2, 3)
    leader.do(core.propose_membership, [Change(Action.REMOVE, 3)])
    leader.acknowledged(2)

    leader.hear(RequestVote, 3, term=9, last_log_index=9, last_log_term=9, leadership_transfer=True)

    assert leader.raft.current_term == 1


# Proposing commands.


def test_a_leader_says_where_proposals_will_be():
    """Figure 2: an index and a term name an entry, if it survives."""
    leader = Server(1, log=(1, 1)).lead()

    assert leader.do(core.propose, (b"a", b"b")) == ProposedAt(2, 4, 5)
    assert [entry.payload for entry in leader.raft.log.between(4, 5)] == [b"a", b"b"]
    assert leader.raft.log.entry_at(5).kind == COMMAND


def test_only_a_leader_takes_proposals():
    """§5.1: the driver knows the leader and sends clients there."""
    follower = Server(1)
    follower.hear(Heartbeat, 2, term=1)

    assert follower.do(core.propose, (b"x",)) is Refusal.NOT_LEADER


def test_proposals_are_refused_during_a_transfer():
    """Thesis §3.10: the leader accepts them again when the transfer is over (M9)."""
    leader = Server(1).lead().acknowledged(2)
    leader.do(core.transfer_leader, 3)
    assert leader.do(core.propose, (b"x",)) is Refusal.TRANSFERRING

    leader.tick(PAPER.transfer_ticks_max)
    assert isinstance(leader.do(core.propose, (b"x",)), ProposedAt)


def test_an_entry_too_large_to_decode_is_refused():
    """docs/wire.md, bounds: the leader would send it in vain forever."""
    leader = Server(1).lead()

    assert leader.do(core.propose, (b"x", bytes(ENTRY_BYTES_MAX + 1))) is Refusal.TOO_LARGE
    assert leader.terms() == (1,), "all or none"
    assert isinstance(leader.do(core.propose, (bytes(ENTRY_BYTES_MAX),)), ProposedAt)


def test_uncommitted_entries_are_bounded():
    """O3: a leader without a majority refuses proposals before its memory is full."""
    bound = 2 * (10 + ENTRY_OVERHEAD_BYTES)
    leader = Server(1, config=PAPER._replace(unapplied_bytes_max=bound)).lead().acknowledged(2)
    ten = (bytes(10),)
    assert isinstance(leader.do(core.propose, ten), ProposedAt)
    assert isinstance(leader.do(core.propose, ten), ProposedAt)

    assert leader.do(core.propose, ten) is Refusal.OVERLOADED

    leader.acknowledged(2)
    assert isinstance(leader.do(core.propose, ten), ProposedAt)


def test_committed_but_unapplied_entries_count_too():
    """O3: a fast majority must not flood the leader's own disk or state machine."""
    leader = Server(1, config=PAPER._replace(unapplied_bytes_max=30)).lead().acknowledged(2, 3)
    leader.disk_held = True
    leader.do(core.propose, (bytes(10),))
    leader.acknowledged(2, 3)
    assert (leader.raft.commit_index, leader.raft.last_applied) == (2, 1)

    assert leader.do(core.propose, (bytes(10),)) is Refusal.OVERLOADED

    leader.finish_write()
    assert isinstance(leader.do(core.propose, (bytes(10),)), ProposedAt)


def test_proposals_are_refused_while_the_state_machine_lags():
    """O3: committed entries that are not applied are in memory too, and cannot be compacted."""
    bound = 2 * (10 + ENTRY_OVERHEAD_BYTES)
    leader = Server(1, config=PAPER._replace(unapplied_bytes_max=bound)).lead().acknowledged(2)
    leader.disk_held = True  # and what it does not hold durably is not applied
    leader.do(core.propose, (bytes(10), bytes(10)))
    leader.acknowledged(2, 3)
    assert leader.raft.commit_index == leader.raft.log.last_index

    refused = leader.do(core.propose, (b"x",))
    leader.finish_write()

    assert refused is Refusal.OVERLOADED
    assert isinstance(leader.do(core.propose, (b"x",)), ProposedAt)


def test_one_batch_is_always_accepted():
    """O3: whatever the bound, a cluster that keeps up makes progress."""
    leader = Server(1, config=PAPER._replace(unapplied_bytes_max=1)).lead().acknowledged(2)

    assert isinstance(leader.do(core.propose, (bytes(10), bytes(10))), ProposedAt)


# Losing connections.


def test_a_lost_connection_makes_the_leader_probe():
    """Messages in flight are probably lost: the leader goes back to the last acknowledgement."""
    leader = Server(1).lead().acknowledged(2)
    leader.do(core.propose, (b"x",))
    leader.sent(AppendEntries)

    leader.do(core.unreachable, 2)

    assert leader.raft.progress[2].state is ProgressState.PROBE
    assert [append.prev_log_index for append in leader.sent(AppendEntries)] == [1]


def test_a_lost_connection_without_a_pipeline_changes_nothing():
    """A stranger and a probed follower have no appends in flight."""
    leader = Server(1).lead()
    leader.sent(AppendEntries)

    leader.do(core.unreachable, 9)
    leader.do(core.unreachable, 2)

    assert leader.sent(AppendEntries) == []


def test_a_chunk_of_an_old_term_is_refused():
    """§5.1: an old leader's snapshot could be older than the log."""
    follower = Server(1, term=5)

    follower.hear(InstallSnapshot, 2, term=4, last_included_index=9, last_included_term=4)

    assert [reply.term for reply in follower.sent(AppendEntriesReply)] == [5]
    assert follower.raft.receiving is None


def start(hard_state, base, terms, last_applied, seed=0):
    """Start server 1 with this on its disk."""
    saved = PersistentState(hard_state, base, commands(*terms), last_applied)
    return core.start(0, 1, RaftConfig(), Random(seed), saved)
