"""Thesis §10.2.1: a leader and its followers write in parallel; only durable entries count."""

import pytest

from kvorum.messages.peer import (
    AppendEntries,
    AppendEntriesReply,
    Heartbeat,
    RequestVote,
    TimeoutNow,
)
from kvorum.raft.core import propose
from kvorum.raft.state.record import Role
from tests.support.network import PAPER, Server, commands


@pytest.fixture
def leader():
    """A leader whose disk has not finished writing its second entry, the command `x`."""
    leader = Server(1).lead().acked_by(2, 3)
    leader.disk_paused = True
    leader.call(propose, [b"x"])
    return leader


def test_leader_replicates_in_parallel_with_its_own_write():
    """Thesis §10.2.1: the leader can write to its disk in parallel with replicating."""
    leader = Server(1).lead().acked_by(2, 3)
    leader.sent(AppendEntries)
    leader.disk_paused = True

    leader.call(propose, [b"x"])

    assert [append.target for append in leader.sent(AppendEntries)] == [2, 3]
    assert len(leader.disk.entries) == 1


def test_leader_does_not_count_itself_before_its_own_write_is_durable(leader):
    """Thesis §10.2.1: one follower plus the leader's memory is not a majority of three."""
    leader.acked_by(2)
    commit_before = leader.raft.commit_index
    leader.finish_write()

    assert commit_before == 1
    assert leader.raft.commit_index == 2
    assert leader.state == b"x"


def test_leader_counts_itself_only_up_to_the_completed_write(leader):
    """Thesis §10.2.1: entries appended after that write started are only in memory."""
    leader.call(propose, [b"y"])
    leader.acked_by(2)

    leader.finish_write()

    assert leader.raft.log.last_index == 3
    assert leader.raft.commit_index == 2


def test_single_voter_commits_only_durable_entries():
    """Thesis §10.2.1: it is a majority by itself, but only once the entry is on disk."""
    leader = Server(1, voters=(1,)).lead()
    leader.disk_paused = True

    leader.call(propose, [b"x"])
    commit_before = leader.raft.commit_index
    leader.finish_write()

    assert (commit_before, leader.raft.commit_index) == (1, 2)


def test_leader_may_commit_before_its_own_write_is_durable(leader):
    """Thesis §10.2.1: if a majority of followers have written it, the leader may even commit."""
    leader.acked_by(2, 3)

    assert leader.raft.commit_index == 2
    assert leader.raft.log.stable_index == 1


def test_entries_are_applied_only_once_locally_durable(leader):
    """Otherwise a crash could leave the saved state ahead of the log."""
    leader.acked_by(2, 3)
    state_before = leader.state
    leader.finish_write()

    assert (state_before, leader.state) == (b"", b"x")


def test_heartbeats_continue_during_a_write(leader):
    """Thesis §10.2.1: a slow disk does not silence a leader."""
    leader.sent(Heartbeat)

    leader.tick(PAPER.heartbeat_ticks)

    assert [heartbeat.target for heartbeat in leader.sent(Heartbeat)] == [2, 3]


def test_entries_queued_behind_a_write_are_batched():
    """Thesis §10.2.1: one write is in flight at a time, and the next has all later entries."""
    leader = Server(1).lead().acked_by(2, 3)
    leader.disk_paused = True
    for payload in (b"x", b"y", b"z"):
        leader.call(propose, [payload])

    leader.finish_write()
    written_after_first = len(leader.disk.entries)
    leader.finish_write()

    assert (written_after_first, len(leader.disk.entries)) == (2, 4)


def test_completed_write_does_not_count_for_replacement_entries():
    """The write of index 1 completes after a new leader has replaced that entry."""
    follower = Server(2, term=1)
    follower.disk_paused = True
    follower.receive(AppendEntries, 1, entries=commands(1, 1))
    follower.receive(AppendEntries, 3, term=2, entries=commands(2, 2))

    follower.finish_write()
    replies_after_first = follower.sent(AppendEntriesReply)
    stable_after_first = follower.raft.log.stable_index
    follower.finish_write()

    assert stable_after_first == 0
    assert [reply for reply in replies_after_first if reply.target == 3] == []
    (reply,) = follower.sent(AppendEntriesReply)
    assert (reply.target, reply.match_index) == (3, 2)
    assert tuple(follower.disk.entries) == commands(2, 2)


def test_pending_ack_is_dropped_when_its_entries_are_replaced():
    """§5.3: the ack was waiting for the disk, and would acknowledge deleted entries."""
    follower = Server(2, log=(1,), term=1)
    follower.disk_paused = True
    follower.receive(RequestVote, 3, term=2)  # keeps the disk busy
    follower.receive(
        AppendEntries, 1, term=3, prev_log_index=1, prev_log_term=1, entries=commands(3)
    )
    follower.receive(
        AppendEntries, 3, term=4, prev_log_index=1, prev_log_term=1, entries=commands(4)
    )

    follower.finish_write()
    follower.finish_write()

    acks = [reply for reply in follower.sent(AppendEntriesReply) if reply.success]
    assert [(reply.target, reply.term) for reply in acks] == [(3, 4)]


def test_leader_whose_disk_stalls_transfers_leadership(leader):
    """Its heartbeats prevent an election, so the leader has to give up leadership itself."""
    leader.acked_by(2, 3).call(propose, [b"y"])

    leader.tick(PAPER.disk_stall_ticks_max - 1)
    leader.acked_by(3)  # only server 3 is up to date
    sent_before = leader.sent(TimeoutNow)
    leader.tick()

    assert sent_before == []
    assert {message.target for message in leader.sent(TimeoutNow)} == {3}


def test_leader_whose_disk_stalls_steps_down_without_a_successor(leader):
    """The server does not campaign again until its disk recovers."""
    leader.acked_by(2, 3)

    leader.tick(PAPER.disk_stall_ticks_max + PAPER.transfer_ticks_max)
    role_after_timeout = leader.raft.role
    leader.tick(4 * PAPER.election_ticks_max)
    role_while_stalled = leader.raft.role
    leader.finish_write()
    leader.tick(PAPER.election_ticks_max)

    assert (role_after_timeout, role_while_stalled) == (Role.FOLLOWER, Role.FOLLOWER)
    assert leader.raft.role is Role.CANDIDATE
