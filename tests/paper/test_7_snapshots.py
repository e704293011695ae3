"""§7: a saved state replaces the log before it, and snapshots are sent as in Figure 13."""

import pytest

from kvorum.messages.peer import (
    AppendEntries,
    AppendEntriesReply,
    Heartbeat,
    InstallSnapshot,
    InstallSnapshotReply,
    Membership,
)
from kvorum.raft.core import propose, state_saved, step
from kvorum.raft.state.record import Refusal
from tests.support.network import PAPER, Server, commands, trio

SHORT_LOG = PAPER._replace(log_trailing_entries=0, log_behind_bytes_max=0)

RESEND_TICKS = 3 * SHORT_LOG.snapshot_retry_ticks
"""One timeout before the probe, and a doubled one after its answer."""
"""Settings that compact the whole log up to each saved state."""

MEMBERS = Membership(voters=(1, 2, 3, 4))
SNAPSHOT = {"last_included_index": 5, "last_included_term": 2, "membership": MEMBERS}


def test_first_chunk_starts_a_snapshot():
    """Figure 13, steps 2 and 4: create it at offset 0, reply, and wait for more chunks."""
    follower = Server(3, log=(1, 1), term=2)

    follower.receive(InstallSnapshot, 1, **SNAPSHOT, data=b"ab")

    assert [reply.next_offset for reply in follower.sent(InstallSnapshotReply)] == [2]
    assert (follower.raft.commit_index, follower.terms()) == (0, (1, 1))


def test_chunks_are_written_at_their_offset_and_in_order():
    """Figure 13, step 3: data is written at the given offset, with no duplicates or gaps."""
    follower = Server(3, term=2)

    for offset, data in [(0, b"ab"), (4, b"ef"), (2, b"cd"), (0, b"ab"), (2, b"cd")]:
        follower.receive(InstallSnapshot, 1, **SNAPSHOT, offset=offset, data=data)

    replies = follower.sent(InstallSnapshotReply)
    assert [reply.next_offset for reply in replies] == [2, 2, 4, 4, 4]
    assert follower.staged == b"abcd"


def test_snapshot_must_start_at_offset_zero():
    """Figure 13, step 2: a follower that missed the first chunk asks for offset 0."""
    follower = Server(3, term=2)

    follower.receive(InstallSnapshot, 1, **SNAPSHOT, offset=4, data=b"ef", done=True)

    assert [reply.next_offset for reply in follower.sent(InstallSnapshotReply)] == [0]
    assert follower.raft.commit_index == 0


def test_newer_snapshot_replaces_a_partial_one():
    """Figure 13, step 5: discard any existing or partial snapshot with a smaller index."""
    follower = Server(3, term=2)
    follower.receive(InstallSnapshot, 1, **SNAPSHOT, data=b"old")

    newer = {**SNAPSHOT, "last_included_index": 8}
    follower.receive(InstallSnapshot, 1, **newer, data=b"new", done=True)

    assert (follower.state, follower.raft.commit_index) == (b"new", 8)


def test_snapshot_from_a_new_leader_restarts_at_offset_zero():
    """Figure 13, step 2: another leader's snapshot at the same index may have different bytes."""
    follower = Server(3, term=2)
    follower.receive(InstallSnapshot, 1, **SNAPSHOT, data=b"ab")

    follower.receive(InstallSnapshot, 2, term=3, **SNAPSHOT, offset=2, data=b"cd", done=True)
    state_before = follower.state
    follower.receive(InstallSnapshot, 2, term=3, **SNAPSHOT, data=b"xyz", done=True)

    assert (state_before, follower.state) == (b"", b"xyz")


def test_log_entries_after_a_matching_snapshot_are_kept():
    """Figure 13, step 6: if a log entry has its index and term, retain what follows it."""
    follower = Server(3, log=(1, 1, 2, 2, 2, 2, 2))

    follower.receive(InstallSnapshot, 1, **SNAPSHOT, data=b"state", done=True)

    assert follower.terms() == (1, 1, 2, 2, 2, 2, 2)
    assert (follower.raft.commit_index, follower.state) == (5, b"11222")
    assert [reply.match_index for reply in follower.sent(AppendEntriesReply)] == [5]


def test_snapshot_below_commit_index_is_ignored():
    """§7: the follower has already committed those entries, and replies accordingly."""
    follower = Server(3, log=(1, 1, 1, 1, 1, 1), term=2, commit=6)

    follower.receive(InstallSnapshot, 1, **SNAPSHOT, data=b"state", done=True)

    assert (follower.raft.commit_index, follower.state) == (6, b"111111")
    assert [reply.match_index for reply in follower.sent(AppendEntriesReply)] == [6]


@pytest.mark.parametrize("log", [(), (1, 1), (1, 1, 1, 1, 1, 1, 1)])
def test_snapshot_replaces_log_state_and_membership(log):
    """Figure 13, steps 7 and 8: discard the entire log, reset the state, load the membership."""
    follower = Server(3, log=log, term=2, commit=len(log[:2]))

    follower.receive(InstallSnapshot, 1, **SNAPSHOT, data=b"state", done=True)

    assert (follower.terms(), follower.state) == ((), b"state")
    assert follower.raft.commit_index == follower.raft.last_applied == 5
    assert follower.raft.membership == MEMBERS
    assert [reply.match_index for reply in follower.sent(AppendEntriesReply)] == [5]


def test_server_restarts_from_installed_snapshot():
    """Figure 13, step 5: the snapshot is saved, and later entries follow it."""
    follower = Server(3, term=2)
    follower.receive(InstallSnapshot, 1, **SNAPSHOT, data=b"state-", done=True)
    prev = {"prev_log_index": 5, "prev_log_term": 2}
    follower.receive(AppendEntries, 1, **prev, entries=commands(2), leader_commit=6)

    follower.restart()

    assert (follower.state, follower.terms()) == (b"state-2", (2,))
    assert follower.raft.membership == MEMBERS


def test_snapshot_is_acknowledged_only_once_durable():
    """Figure 13, step 5: the follower saves the snapshot before it replies."""
    follower = Server(3, term=2)
    follower.disk_paused = True

    follower.receive(InstallSnapshot, 1, **SNAPSHOT, data=b"state", done=True)
    indexes_before = (follower.raft.commit_index, follower.raft.last_applied)
    replies_before = follower.sent(AppendEntriesReply)
    follower.finish_write()

    assert (indexes_before, replies_before) == ((0, 0), [])
    assert [reply.match_index for reply in follower.sent(AppendEntriesReply)] == [5]


def test_stale_heartbeat_during_an_install_applies_nothing():
    """§7: the state that the entries would apply to is being replaced."""
    follower = Server(3, log=(1, 1, 1), term=2)
    follower.disk_paused = True
    follower.receive(InstallSnapshot, 1, **SNAPSHOT, data=b"state", done=True)

    follower.receive(Heartbeat, 1, leader_commit=2)
    applied_before = (follower.raft.last_applied, follower.state)
    follower.finish_write()

    assert applied_before == (0, b"")
    assert (follower.raft.commit_index, follower.state) == (5, b"state")


def test_appends_are_ignored_during_an_install():
    """§7: their entries would be discarded, so they must not be acknowledged."""
    follower = Server(3, term=2)
    follower.disk_paused = True
    follower.receive(InstallSnapshot, 1, **SNAPSHOT, data=b"state", done=True)

    follower.receive(AppendEntries, 1, entries=commands(1, 1))
    follower.finish_write()

    assert [reply.match_index for reply in follower.sent(AppendEntriesReply)] == [5]
    assert follower.terms() == ()


def test_snapshot_is_dropped_if_the_log_catches_up():
    """Figure 13, step 6: entries may arrive while the driver is verifying the snapshot."""
    follower = Server(3, term=2)
    install = InstallSnapshot(0, 1, 3, 2, 5, 2, MEMBERS, 0, b"state", True)

    step(follower.raft, install)
    follower.receive(AppendEntries, 1, entries=commands(1, 1, 2, 2, 2, 2), leader_commit=5)

    assert follower.terms() == (1, 1, 2, 2, 2, 2)
    assert follower.state == b"11222"


def test_second_snapshot_waits_while_one_is_being_installed():
    """§7: the newer one is received afterwards, and both are installed."""
    follower = Server(3, term=2)
    follower.disk_paused = True
    newer = {**SNAPSHOT, "last_included_index": 8}
    follower.receive(InstallSnapshot, 1, **SNAPSHOT, data=b"state", done=True)

    follower.receive(InstallSnapshot, 1, **newer, data=b"newer", done=True)
    follower.finish_write()
    state_between = follower.state
    follower.disk_paused = False
    follower.receive(InstallSnapshot, 1, **newer, data=b"newer", done=True)

    assert state_between == b"state"
    assert (follower.state, follower.raft.commit_index) == (b"newer", 8)


def test_server_does_not_campaign_during_an_install():
    """§7: its log and membership would change during the election."""
    follower = Server(3, term=2)
    follower.disk_paused = True
    follower.receive(InstallSnapshot, 1, **SNAPSHOT, data=b"state", done=True)

    follower.tick(4 * PAPER.election_ticks_max)

    assert follower.raft.current_term == 2


def test_log_is_compacted_only_after_the_state_is_durable():
    """§7: entries are discarded once the snapshot has been written, not before."""
    leader = Server(1, config=SHORT_LOG).lead().acked_by(2, 3)
    leader.call(propose, [b"x"])
    leader.acked_by(2, 3)

    truncated_before = leader.raft.log.truncated_index
    leader.save()
    leader.restart()

    assert (truncated_before, leader.raft.log.truncated_index) == (0, 2)
    assert leader.state == b"x"


def test_log_is_not_compacted_past_the_saved_state():
    """§7: later changes to the state are only in memory, so a restart must replay them."""
    leader = Server(1, config=SHORT_LOG).lead()
    leader.call(propose, [b"x", b"y"])
    leader.acked_by(2, 3)

    leader.call(state_saved, 1)

    assert leader.raft.last_applied == 3
    assert leader.raft.log.truncated_index == 1


def test_consistency_check_works_at_the_compaction_point():
    """§7: last included index and term support the AppendEntries consistency check."""
    leader = Server(1, config=SHORT_LOG).lead().acked_by(2, 3)
    leader.save()

    leader.call(propose, [b"x"])

    (append, _) = leader.sent(AppendEntries)[-2:]
    assert (append.prev_log_index, append.prev_log_term) == (1, 1)


def test_log_is_retained_for_a_slightly_lagging_follower():
    """§7: sending a few entries is much cheaper than sending a snapshot."""
    leader = Server(1, config=PAPER._replace(log_trailing_entries=0)).lead().acked_by(2, 3)
    leader.call(propose, [b"x", b"y"])
    leader.acked_by(2)

    leader.save()

    assert leader.raft.log.truncated_index == leader.raft.progress[3].match_index == 1


@pytest.fixture
def network():
    """A cluster whose leader has compacted entries that server 3 still needs."""
    leader, _, lagging = network = trio(SHORT_LOG)
    network.elect(leader)
    network.partition({3})
    leader.call(propose, [b"a", b"b", b"c", b"d", b"e"])
    network.deliver()
    leader.save()
    leader.chunk_bytes = 2
    network.heal()
    assert lagging.terms() == (1,)
    return network


def test_leader_sends_snapshot_when_next_entry_is_compacted(network):
    """§7: the leader has already discarded the next entry that the follower needs."""
    leader, _, lagging = network

    network.tick(PAPER.heartbeat_ticks)

    assert [(chunk.offset, chunk.done) for chunk in leader.sent(InstallSnapshot)] == [
        (0, False),
        (2, False),
        (4, True),
    ]
    assert (lagging.state, lagging.raft.log.truncated_index) == (b"abcde", 6)


def test_entries_follow_an_installed_snapshot(network):
    """§7: after the install, AppendEntries keeps the follower up to date."""
    leader, _, lagging = network

    leader.call(propose, [b"f"])
    network.tick(PAPER.heartbeat_ticks)
    leader.call(propose, [b"g"])
    network.deliver()
    network.tick(PAPER.heartbeat_ticks)

    assert lagging.state == leader.state == b"abcdefg"
    assert lagging.terms() == (1, 1)


def test_lost_chunk_is_retransmitted(network):
    """§5.3, §7: if followers crash or packets are lost, the leader retries indefinitely."""
    leader, _, lagging = network
    leader.tick(PAPER.heartbeat_ticks)
    network.deliver(until=lambda: any(chunk.target == 3 for chunk in chunks(leader)))
    leader.outbox.clear()

    network.tick(RESEND_TICKS + PAPER.heartbeat_ticks)

    assert lagging.state == b"abcde"


def test_follower_that_crashed_during_a_snapshot_starts_over(network):
    """§7, Figure 13: the staged chunks are lost, so the transfer restarts at offset 0."""
    leader, _, lagging = network
    leader.tick(PAPER.heartbeat_ticks)
    network.deliver(until=lambda: lagging.staged == b"ab")

    lagging.restart()
    network.tick(2 * SHORT_LOG.snapshot_retry_ticks)

    assert lagging.state == b"abcde"


def test_corrupt_snapshot_is_fetched_again(network):
    """§7: a snapshot that fails verification is never installed."""
    leader, _, lagging = network
    lagging.snapshot_is_valid = False
    leader.tick(PAPER.heartbeat_ticks)
    network.deliver(until=lambda: lagging.staged == b"abcde")
    commit_while_corrupt = lagging.raft.commit_index

    lagging.snapshot_is_valid = True
    network.tick(RESEND_TICKS + PAPER.heartbeat_ticks)

    assert commit_while_corrupt == 1
    assert lagging.state == b"abcde"


def test_superseded_snapshot_is_replaced_by_a_newer_one(network):
    """§7: the leader saves a newer state while it is still sending the older one."""
    leader, _, lagging = network
    leader.tick(PAPER.heartbeat_ticks)
    network.deliver(until=lambda: lagging.staged == b"ab")
    refused = leader.call(propose, [b"f"])
    leader.acked_by(2)

    leader.save()
    network.tick(2 * SHORT_LOG.snapshot_retry_ticks)

    assert not isinstance(refused, Refusal)
    assert lagging.state == leader.state == b"abcdef"


def chunks(server):
    """Return the snapshot chunks in the server's outbox."""
    return [message for message in server.outbox if isinstance(message, InstallSnapshot)]
