"""Tests for raft/ready.py: each work item is returned once, and each report counts once."""

import pytest
from msgspec.structs import replace

from kvorum.messages.peer import (
    AppendEntries,
    AppendEntriesReply,
    Heartbeat,
    HeartbeatReply,
    InstallSnapshot,
    Membership,
    Snapshot,
)
from kvorum.raft import core
from kvorum.raft.election import campaign
from kvorum.raft.state.log import ENTRY_OVERHEAD_BYTES
from kvorum.raft.state.record import CommittedEntries, Ready, Role, SoftState
from tests.support.network import PAPER, Server, commands

NOTHING = Ready(None, (), None, (), (), None, ())
SNAPSHOT = Snapshot(5, 1, Membership((1, 2, 3)))


def test_work_is_returned_only_once():
    raft = Server(1).lead().acked_by(2).raft
    core.propose(raft, (b"x",))
    core.read(raft, 1)

    ready = core.ready(raft)

    assert ready.write is not None and ready.messages
    assert core.ready(raft) == NOTHING


def test_new_leader_or_role_is_reported_once():
    raft = Server(1).raft
    campaign(raft)
    assert core.ready(raft).soft_state == SoftState(Role.CANDIDATE, 0, 1)

    core.tick(raft)
    assert core.ready(raft).soft_state is None

    core.step(raft, Heartbeat(0, 2, 1, 1, 0, 0))
    assert core.ready(raft).soft_state == SoftState(Role.FOLLOWER, 2, 1)


# Writes.


def test_entries_queued_behind_a_write_are_batched():
    leader = Server(1).lead().acked_by(2)
    leader.disk_paused = True
    for payload in (b"a", b"b", b"c"):
        leader.call(core.propose, (payload,))
    first = leader.writing
    assert first is not None and (first.first_index, first.last_index) == (2, 2)

    leader.finish_write()

    second = leader.writing
    assert second is not None and (second.first_index, second.last_index) == (3, 4)
    assert second.number == first.number + 1


def test_only_the_write_in_flight_can_be_reported():
    """Counting any other write as durable would acknowledge entries that a crash could lose."""
    leader = Server(1).lead().acked_by(2)
    leader.disk_paused = True
    leader.call(core.propose, (b"a",))
    write = leader.writing
    assert write is not None

    with pytest.raises(AssertionError):
        core.persisted(leader.raft, replace(write, number=write.number + 1))
    leader.finish_write()
    with pytest.raises(AssertionError):
        core.persisted(leader.raft, write)


def test_commit_index_alone_triggers_no_write():
    """Figure 2: commitIndex is volatile; it is saved only with other changes."""
    follower = Server(1, log=(1, 1))

    follower.receive(Heartbeat, 2, leader_commit=2)
    assert (follower.raft.last_applied, follower.disk.hard_state.commit_index) == (2, 0)

    follower.receive(AppendEntries, 2, prev_log_index=2, prev_log_term=1, entries=commands(1))
    assert follower.disk.hard_state.commit_index == 2


def test_overwritten_entries_do_not_become_stable():
    """The completed write covered that index, but held an entry from another term."""
    follower = Server(1, term=1)
    follower.disk_paused = True
    follower.receive(AppendEntries, 2, entries=commands(1, 1, 1))
    after = {"prev_log_index": 1, "prev_log_term": 1}
    follower.receive(AppendEntries, 3, term=2, **after, entries=commands(2, 2))

    follower.finish_write()

    assert (follower.raft.log.stable_index, follower.terms()) == (1, (1, 2, 2))
    assert follower.writing is not None and follower.writing.first_index == 2


def test_held_reply_about_durable_entries_needs_no_extra_write():
    follower = Server(1, term=1)
    follower.disk_paused = True
    follower.receive(AppendEntries, 2, entries=commands(1))
    follower.receive(AppendEntries, 2, entries=commands(1))  # a duplicate, whose reply also waits

    follower.finish_write()

    assert [reply.match_index for reply in follower.sent(AppendEntriesReply)] == [1, 1]
    assert follower.writing is None


def test_compaction_is_written_once_with_the_membership_at_its_index():
    server = Server(1, log=(1, 1, 1), commit=3, config=PAPER._replace(log_trailing_entries=0))
    server.disk_paused = True

    core.state_saved(server.raft, 2)
    write = core.ready(server.raft).write

    assert write is not None and write.entries == ()
    assert write.base == Snapshot(2, 1, Membership((1, 2, 3)))
    core.persisted(server.raft, write)
    assert core.ready(server.raft).write is None


def test_snapshot_is_written_alone():
    """The snapshot replaces the log, so the old entries must not be written after it."""
    follower = Server(1, term=1)
    follower.disk_paused = True
    follower.receive(AppendEntries, 2, entries=commands(1, 1))
    follower.receive(InstallSnapshot, 2, **SNAPSHOT._asdict(), data=b"state", done=True)
    follower.finish_write()

    write = follower.writing
    assert write is not None
    assert (write.snapshot, write.entries, write.base) == (SNAPSHOT, (), None)
    follower.finish_write()
    assert (follower.state, follower.raft.log.truncated_index) == (b"state", 5)


# Entries to apply.


def test_entries_are_applied_only_once_locally_durable():
    """Otherwise a crash could leave the saved state ahead of the log."""
    follower = Server(1, term=1)
    follower.disk_paused = True
    follower.receive(AppendEntries, 2, entries=commands(1), leader_commit=1)
    assert (follower.raft.commit_index, follower.raft.applying_index) == (1, 0)

    follower.finish_write()

    assert (follower.raft.last_applied, follower.state) == (1, b"1")


def test_follower_postpones_apply_for_at_most_one_write():
    """Writes go first because the leader waits for them, but they must not starve applying."""
    raft = Server(1, term=1).raft
    write, apply_lag = None, []

    for index in range(6):
        core.step(raft, AppendEntries(0, 2, 1, 1, index, min(index, 1), index, commands(1)))
        if write is not None:
            core.persisted(raft, write)
        write = core.ready(raft).write
        assert write is not None
        apply_lag.append(raft.commit_index - raft.applying_index)

    assert apply_lag == [0, 1, 0, 1, 0, 1]


def test_entries_to_apply_are_bounded():
    """The limit protects a slow state machine from overload."""
    bound = 2 * (1 + ENTRY_OVERHEAD_BYTES)
    config = PAPER._replace(apply_bytes_max=bound)
    raft = Server(1, term=1, config=config).raft
    entries = commands(1, 1, 1, 1, 1)
    core.step(raft, AppendEntries(0, 2, 1, 1, 0, 0, 5, entries))
    write = core.ready(raft).write
    assert write is not None
    core.persisted(raft, write)

    assert core.ready(raft).committed == CommittedEntries(1, entries[:2])
    assert core.ready(raft).committed is None, "two entries are still being applied"
    core.applied(raft, 1)
    assert core.ready(raft).committed == CommittedEntries(3, entries[2:3])
    core.applied(raft, 3)
    assert core.ready(raft).committed == CommittedEntries(4, entries[3:])


def test_reporting_an_entry_that_was_not_returned_fails():
    server = Server(1, log=(1, 1), commit=1)

    with pytest.raises(AssertionError, match="no Ready contained"):
        core.applied(server.raft, 2)


def test_no_entries_are_applied_during_an_install():
    """The state that they would apply to is being replaced."""
    follower = Server(1, term=1)
    follower.receive(AppendEntries, 2, entries=commands(1))
    follower.disk_paused = True
    follower.receive(InstallSnapshot, 2, **SNAPSHOT._asdict(), data=b"state", done=True)

    follower.receive(Heartbeat, 2, leader_commit=1)
    assert (follower.raft.commit_index, follower.raft.applying_index) == (1, 0)

    follower.finish_write()
    assert (follower.raft.last_applied, follower.state) == (5, b"state")


# Messages.


def test_restart_drops_messages_held_for_the_disk():
    """The write never became durable, so they must never be sent."""
    follower = Server(1)
    follower.disk_paused = True
    follower.receive(AppendEntries, 2, term=1, entries=commands(1))
    follower.receive(Heartbeat, 2, read_round=1)

    follower.restart()

    assert (follower.raft.current_term, follower.terms()) == (0, ())
    assert follower.sent(AppendEntriesReply) + follower.sent(HeartbeatReply) == []
