"""Tests for raft/snapshot.py that go beyond Figure 13."""

import pytest

from kvorum.messages.codec import encode_membership
from kvorum.messages.peer import (
    MEMBERSHIP,
    SNAPSHOT_PROBE_MIN,
    AppendEntries,
    AppendEntriesReply,
    Entry,
    HeartbeatReply,
    InstallSnapshot,
    InstallSnapshotReply,
    Membership,
    Snapshot,
)
from kvorum.raft import core
from kvorum.raft.state.log import ENTRY_OVERHEAD_BYTES
from kvorum.raft.state.progress import OutgoingSnapshot
from kvorum.raft.state.record import RaftConfig
from tests.support.network import PAPER, Server, commands

SHORT_LOG = PAPER._replace(log_trailing_entries=0, log_behind_bytes_max=0, snapshot_retry_ticks=5)


# Compacting the log.


def test_log_is_compacted_only_up_to_a_saved_state():
    """A restart has to replay all later entries."""
    server = leader_with_entries(entries=4)
    server.call(core.state_saved, 3)

    assert (server.raft.saved_index, server.raft.log.truncated_index) == (3, 3)
    assert server.disk.base == Snapshot(3, 1, Membership((1, 2, 3)))


def test_stale_state_saved_report_is_ignored():
    server = leader_with_entries(entries=4)
    server.call(core.state_saved, 3)

    server.call(core.state_saved, 2)

    assert (server.raft.saved_index, server.raft.log.truncated_index) == (3, 3)


def test_state_cannot_be_saved_before_it_is_applied():
    server = leader_with_entries(entries=1)

    with pytest.raises(AssertionError):
        server.call(core.state_saved, 3)


def test_trailing_entries_are_kept():
    """§7: a follower that lags slightly then needs no snapshot."""
    server = leader_with_entries(entries=9, config=PAPER._replace(log_trailing_entries=4))

    server.save()

    assert (server.raft.last_applied, server.raft.log.truncated_index) == (10, 6)


def test_trailing_entries_are_bounded_in_bytes():
    """Ten thousand large entries might not fit in memory."""
    entry_size = 1 + ENTRY_OVERHEAD_BYTES
    server = leader_with_entries(
        entries=9, config=PAPER._replace(log_trailing_bytes=4 * entry_size)
    )

    server.save()

    assert (server.raft.last_applied, server.raft.log.truncated_index) == (10, 6)


def test_entries_needed_by_an_active_follower_are_kept():
    """§7: the larger limit, log_behind_bytes_max, applies to an active follower."""
    config = PAPER._replace(log_trailing_bytes=0)
    server = Server(1, config=config).lead().acked_by(2, 3)
    for _ in range(9):
        server.call(core.propose, (b"x",))
    server.acked_by(2)

    server.save()

    assert (server.raft.last_applied, server.raft.log.truncated_index) == (10, 1)


def test_entries_kept_for_an_active_follower_are_bounded():
    """One slow follower must not make the log grow without limit."""
    entry_size = 1 + ENTRY_OVERHEAD_BYTES
    config = SHORT_LOG._replace(log_behind_bytes_max=8 * entry_size)
    server = Server(1, config=config).lead().acked_by(2, 3)
    for _ in range(10):
        server.call(core.propose, (b"x",))
    server.acked_by(2)

    server.save()
    assert server.raft.log.truncated_index == 3, "only the last eight entries are kept"


def test_log_is_not_kept_for_an_inactive_follower():
    """§7: it gets a snapshot when it comes back."""
    server = leader_with_entries(entries=4, config=PAPER._replace(log_trailing_entries=0))

    server.save()

    assert server.raft.log.truncated_index == 5


@pytest.mark.parametrize(("silent_timeouts", "truncated_index"), [(1, 1), (2, 1), (3, 5)])
def test_a_quorum_check_does_not_make_a_follower_inactive(silent_timeouts, truncated_index):
    """It clears `recent_active`, and a flush may come before the follower's next reply."""
    server = leader_with_entries(entries=4, config=PAPER._replace(log_trailing_entries=0))
    server.acked_by(3, index=1).receive(HeartbeatReply, 3)
    for _ in range(silent_timeouts):
        server.acked_by(2).tick(PAPER.election_ticks_max)
    assert not server.raft.progress[3].recent_active

    server.acked_by(2).save()

    assert server.raft.log.truncated_index == truncated_index


def test_log_after_a_snapshot_in_flight_is_kept():
    """§7: otherwise the follower would need one snapshot after another."""
    server = leader_with_entries(entries=4, config=PAPER._replace(log_trailing_entries=0))
    server.save()
    reconnect_s3(server)
    assert transfer_to_s3(server).snapshot.last_included_index == 5
    server.call(core.propose, (b"x",))
    server.acked_by(2)

    server.save()

    assert (server.raft.saved_index, server.raft.log.truncated_index) == (6, 5)


def test_log_is_not_kept_for_a_follower_that_died_during_its_snapshot():
    """The follower may never return. If it does, it gets a new snapshot."""
    leader = sending_leader(snapshot_window_bytes=4)
    leader.tick(2 * PAPER.election_ticks_max)

    leader.call(core.propose, (b"x",))
    leader.acked_by(2)
    leader.save()

    assert leader.raft.log.truncated_index == 6


# Sending.


def test_snapshot_is_sent_only_to_an_active_follower():
    leader = leader_with_entries(entries=4)
    leader.save()
    leader.tick(10)
    assert leader.sent(InstallSnapshot) == []

    reconnect_s3(leader)

    assert len(leader.sent(InstallSnapshot)) == 1


def test_chunks_fill_a_window_and_wait_for_replies():
    leader = sending_leader(snapshot_window_bytes=4)
    assert offsets(leader) == [0, 2]

    ack_chunks(leader, 2)
    assert offsets(leader) == [4]
    ack_chunks(leader, 2)
    assert offsets(leader) == []


def test_transfer_resumes_after_lost_replies():
    """Figure 13: after a loss, the leader resumes from the follower's last known offset."""
    leader = sending_leader(snapshot_window_bytes=4)
    ack_chunks(leader, 2)
    leader.sent(InstallSnapshot)

    confirm_loss(leader)

    assert offsets(leader) == [2, 4]


def test_timeouts_send_probes_with_backoff_and_no_chunks():
    """On a slow link, the chunks are still queued, and so are the probes."""
    leader = sending_leader(snapshot_window_bytes=2)
    leader.sent(InstallSnapshot)

    probed_at = []
    for tick in range(1, 60):
        tick_while_s3_is_active(leader)
        assert InstallSnapshot not in map(type, leader.sent_messages)
        probed_at += [tick for _ in probes(leader)]

    assert probed_at == [5, 15, 35, 55]


def test_answer_to_a_probe_that_preceded_a_chunk_causes_no_resend():
    leader = sending_leader(snapshot_window_bytes=4)
    early_probe = next_probe(leader)
    ack_chunks(leader, 2)
    assert offsets(leader) == [4]
    late_probe = next_probe(leader)

    answer(leader, early_probe)
    assert offsets_after_a_timeout(leader) == []

    answer(leader, late_probe)
    assert offsets_after_a_timeout(leader) == [2, 4]


def test_chunks_that_wait_for_the_followers_disk_are_not_resent():
    """A follower answers a probe at once, but acknowledges a chunk only when it is on disk."""
    leader = sending_leader(snapshot_window_bytes=100)
    probe = next_probe(leader)
    leader.tick(SHORT_LOG.snapshot_retry_ticks)

    answer(leader, probe)
    leader.tick(SHORT_LOG.snapshot_retry_ticks)
    ack_chunks(leader, 2)

    assert offsets_after_a_timeout(leader) == []


def test_answer_to_a_probe_after_the_install_does_not_resend_entries():
    leader = sending_leader(snapshot_window_bytes=100)
    leader.call(core.propose, (b"more",))
    probe = next_probe(leader)
    leader.acked_by(3, index=5)
    leader.sent(AppendEntries)

    answer(leader, probe)

    assert leader.sent(AppendEntries) == []


def test_follower_that_reports_no_install_gets_the_snapshot_again():
    """Figure 13: it may have crashed. A follower that is still installing ignores the chunks."""
    leader = sending_leader(snapshot_window_bytes=100)
    ack_chunks(leader, 10)
    leader.sent(InstallSnapshot)

    confirm_loss(leader)

    assert offsets(leader) == [0, 2, 4, 6, 8]


def test_follower_that_lost_its_chunks_gets_them_after_a_timeout():
    """Figure 13: it restarted, and the staged chunks are gone."""
    leader = sending_leader(snapshot_window_bytes=4)
    ack_chunks(leader, 4)
    ack_chunks(leader, 0)
    assert offsets(leader) == [0, 2, 4, 6]

    confirm_loss(leader)

    assert offsets(leader) == [0, 2]


def test_delayed_replies_cause_no_retransmission():
    """Rewinding immediately would resend a whole window for each delayed reply."""
    leader = sending_leader(snapshot_window_bytes=4)
    ack_chunks(leader, 4)
    leader.sent(InstallSnapshot)

    for _ in range(100):
        ack_chunks(leader, 2)

    assert offsets(leader) == []


def test_leader_skips_ahead_to_the_followers_offset():
    """Figure 13: after a rewind, the follower may turn out to have more than was resent."""
    leader = sending_leader(snapshot_window_bytes=4)
    ack_chunks(leader, 4)
    ack_chunks(leader, 0)
    confirm_loss(leader)
    leader.sent(InstallSnapshot)

    ack_chunks(leader, 8)
    confirm_loss(leader)

    assert min(offsets(leader)) == 8


def test_reply_about_another_snapshot_is_ignored():
    """Figure 13: offsets of different snapshots are unrelated."""
    leader = sending_leader(snapshot_window_bytes=4)
    leader.sent(InstallSnapshot)

    ack_chunks(leader, 2, index=4)
    leader.receive(InstallSnapshotReply, 2, last_included_index=5, next_offset=2)

    assert offsets(leader) == []
    assert transfer_to_s3(leader).acked_offset == 0


@pytest.mark.parametrize(
    "other",
    [
        {"target": 2},
        {"target": 9},
        {"term": 0},
        {"last_included_index": 4},
        {"offset": 2},
    ],
    ids=str,
)
def test_report_about_another_chunk_is_ignored(other):
    """Figure 13: the driver may report a chunk that was requested earlier."""
    leader = sending_leader(snapshot_window_bytes=4)
    install = transfer_to_s3(leader)
    install.resume()
    (chunk,) = core.ready(leader.raft).chunks_to_send

    core.snapshot_sent(leader.raft, chunk._replace(data=b"ab", **other))
    assert (install.sent_offset, install.chunk_requested) == (0, True)

    core.snapshot_sent(leader.raft, chunk._replace(data=b"ab"))
    assert (install.sent_offset, install.chunk_requested) == (2, False)


def test_snapshot_that_cannot_be_read_is_replaced_by_a_newer_one():
    """§7: the driver has since saved a newer state, so the leader probes and starts over."""
    leader = sending_leader(snapshot_window_bytes=4)
    leader.sent(InstallSnapshot)

    leader.call(core.snapshot_failed, 3)

    assert offsets(leader) == [0, 2]


def test_snapshot_failed_without_a_transfer_is_ignored():
    """Server 2 is not being sent a snapshot, and server 9 is not a member."""
    leader = sending_leader(snapshot_window_bytes=4)
    leader.sent(InstallSnapshot)
    before = [progress.state for progress in leader.raft.progress.values()]

    for peer in (2, 9):
        leader.call(core.snapshot_failed, peer)

    assert [progress.state for progress in leader.raft.progress.values()] == before
    assert offsets(leader) == []


def test_snapshot_that_was_installed_is_followed_by_entries():
    leader = sending_leader(snapshot_window_bytes=100)
    leader.call(core.propose, (b"more",))
    leader.sent(AppendEntries)

    leader.receive(AppendEntriesReply, 3, success=True, match_index=5)

    appends = [append for append in leader.sent(AppendEntries) if append.target == 3]
    assert [(append.prev_log_index, len(append.entries)) for append in appends] == [(5, 1)]


def test_outdated_snapshot_is_followed_by_another():
    """§7: the log was compacted past the first snapshot, so the entry after it is gone."""
    leader = sending_leader(snapshot_window_bytes=100)
    leader.call(core.propose, (b"x",))
    leader.acked_by(2)
    leader.save()
    assert leader.raft.log.truncated_index == 6

    leader.receive(AppendEntriesReply, 3, success=True, match_index=5)

    assert transfer_to_s3(leader).snapshot.last_included_index == 6


def test_state_without_voters_is_not_sent():
    """§6: a server that joined later may save its state before it applies any membership entry."""
    first_membership = Entry(1, MEMBERSHIP, encode_membership(Membership((1, 2, 3))))
    successor = Server(1, voters=(), term=1, config=SHORT_LOG)
    successor.receive(
        AppendEntries, 2, entries=(*commands(1, 1), first_membership), leader_commit=2
    )
    successor.save()
    successor.lead()

    reconnect_s3(successor)
    assert (successor.raft.log.truncated_index, successor.sent(InstallSnapshot)) == (2, [])

    successor.acked_by(2)
    successor.save()
    assert [chunk.membership.voters for chunk in successor.sent(InstallSnapshot)] == [(1, 2, 3)]


def leader_with_entries(*, entries: int, config: RaftConfig = SHORT_LOG) -> Server:
    """Return the leader of three servers. Server 2 is up to date; server 3 never responded."""
    leader = Server(1, config=config).lead().acked_by(2)
    for _ in range(entries):
        leader.call(core.propose, (b"x",))
    return leader.acked_by(2)


def sending_leader(snapshot_window_bytes: int) -> Server:
    """Return a leader that is sending server 3 a 10-byte snapshot at index 5, in 2-byte chunks."""
    config = SHORT_LOG._replace(snapshot_window_bytes=snapshot_window_bytes)
    leader = Server(1, config=config).lead().acked_by(2)
    leader.chunk_bytes = 2
    leader.call(core.propose, (b"abc", b"def", b"ghi", b"j"))
    leader.acked_by(2)
    leader.save()
    reconnect_s3(leader)
    return leader


def reconnect_s3(leader: Server) -> None:
    """Make server 3 reply to a heartbeat, then reject the probe because it is far behind."""
    leader.receive(HeartbeatReply, 3, read_round=1)
    prev_log_index = leader.raft.progress[3].next_index - 1
    leader.receive(AppendEntriesReply, 3, success=False, prev_log_index=prev_log_index)


def transfer_to_s3(leader: Server) -> OutgoingSnapshot:
    install = leader.raft.progress[3].install
    assert install is not None
    return install


def ack_chunks(leader: Server, next_offset: int, index: int = 5) -> None:
    """Make server 3 acknowledge the snapshot at `index` up to `next_offset`."""
    leader.receive(InstallSnapshotReply, 3, last_included_index=index, next_offset=next_offset)


def tick_while_s3_is_active(leader: Server) -> None:
    leader.tick()
    leader.receive(HeartbeatReply, 3, read_round=1)


def probes(leader: Server) -> list[AppendEntries]:
    """Return the probes sent since the previous call."""
    appends = leader.sent(AppendEntries)
    return [append for append in appends if append.prev_log_index >= SNAPSHOT_PROBE_MIN]


def next_probe(leader: Server) -> AppendEntries:
    """Let a timeout pass, and return the probe that it causes."""
    wait_for_timeout(leader)
    (probe,) = probes(leader)
    return probe


def answer(leader: Server, probe: AppendEntries) -> None:
    leader.receive(AppendEntriesReply, 3, success=False, prev_log_index=probe.prev_log_index)


def confirm_loss(leader: Server) -> None:
    """Answer the next probe, and let the timeout after it pass."""
    answer(leader, next_probe(leader))
    wait_for_timeout(leader)


def wait_for_timeout(leader: Server) -> None:
    install = transfer_to_s3(leader)
    for _ in range(install.backoff * SHORT_LOG.snapshot_retry_ticks - install.idle_ticks):
        tick_while_s3_is_active(leader)


def offsets_after_a_timeout(leader: Server) -> list[int]:
    wait_for_timeout(leader)
    return offsets(leader)


def offsets(leader: Server) -> list[int]:
    """Return the offsets of the chunks sent since the previous call."""
    return [chunk.offset for chunk in leader.sent(InstallSnapshot)]


SNAPSHOT = Snapshot(5, 1, Membership((1, 2, 3)))
CHUNK = {**SNAPSHOT._asdict(), "term": 1, "data": b"ab"}


def test_chunk_is_acknowledged_when_it_is_staged():
    """This makes the leader's window also bound the follower's disk queue."""
    follower = Server(1, term=1)
    for offset in (0, 2):
        core.step(follower.raft, InstallSnapshot(0, 2, 1, 1, *SNAPSHOT, offset, b"ab", done=False))
    ready = core.ready(follower.raft)
    assert ([chunk.offset for chunk in ready.chunks_received], ready.messages) == ([0, 2], ())

    follower.call(core.snapshot_staged, 2, 5, 2)
    follower.call(core.snapshot_staged, 2, 5, 4)

    assert [reply.next_offset for reply in follower.sent(InstallSnapshotReply)] == [2, 4]


def test_complete_snapshot_takes_no_more_chunks():
    """Figure 13, step 4: during verification, the follower just repeats its staged offset."""
    follower = unverified_follower()

    follower.receive(InstallSnapshot, 2, **CHUNK, offset=2, done=True)

    (reply,) = follower.sent(InstallSnapshotReply)
    assert (reply.next_offset, core.ready(follower.raft).chunks_received) == (0, ())


@pytest.mark.parametrize("other_snapshot", [(3, 5), (2, 4)])
def test_refusal_applies_only_to_the_current_snapshot(other_snapshot):
    """A different leader, or the same one, may have started another snapshot since."""
    follower = unverified_follower()

    follower.call(core.snapshot_refused, *other_snapshot)

    assert follower.raft.receiving is not None
    assert follower.sent_messages == []


def test_refused_snapshot_is_received_again():
    """The driver may refuse before the last chunk, for example when the disk is full."""
    follower = unverified_follower(done=False)

    follower.call(core.snapshot_refused, 2, 5)

    assert follower.raft.receiving is None
    assert [reply.next_offset for reply in follower.sent(InstallSnapshotReply)] == [0]


@pytest.mark.parametrize("report", [(2, 4, 2), (2, 6, 2), (3, 5, 2), (2, 5, 1), (2, 5, 3)], ids=str)
def test_mismatched_staged_report_installs_nothing(report):
    """A report with the wrong snapshot, leader or offset is stale."""
    follower = unverified_follower()

    follower.call(core.snapshot_staged, *report)

    assert follower.raft.last_applied == 0


def test_no_snapshot_is_installed_before_its_last_chunk():
    follower = Server(1, term=1)
    follower.call(core.snapshot_staged, 2, 5, 2)
    follower.receive(InstallSnapshot, 2, **CHUNK)

    follower.call(core.snapshot_staged, 2, 5, 2)

    assert (follower.raft.last_applied, follower.raft.log.truncated_index) == (0, 0)


def test_stale_report_does_not_lower_the_staged_offset():
    """Reports from another thread may arrive out of order."""
    follower = Server(1, term=1)
    follower.receive(InstallSnapshot, 2, **CHUNK)
    follower.receive(InstallSnapshot, 2, **CHUNK, offset=2)
    follower.sent(InstallSnapshotReply)

    follower.call(core.snapshot_staged, 2, 5, 2)

    assert follower.sent(InstallSnapshotReply) == []


def test_snapshot_that_the_log_caught_up_with_is_not_installed():
    """Figure 13, step 6: installing it would discard acknowledged entries."""
    follower = unverified_follower()
    follower.receive(AppendEntries, 2, entries=commands(1, 1, 1, 1, 1, 1))

    follower.call(core.snapshot_staged, 2, 5, 2)

    assert (follower.raft.receiving, follower.raft.log.truncated_index) == (None, 0)
    assert len(follower.terms()) == 6


def test_messages_are_ignored_while_a_snapshot_is_being_installed():
    """The leader retransmits them afterwards."""
    follower = unverified_follower()
    follower.receive(AppendEntries, 2, entries=commands(1, 1), leader_commit=1)
    follower.disk_paused = True
    follower.call(core.snapshot_staged, 2, 5, 2)
    follower.sent(AppendEntriesReply)

    follower.receive(AppendEntries, 2, entries=commands(1, 1, 1), leader_commit=2)
    follower.receive(InstallSnapshot, 2, **{**CHUNK, "last_included_index": 9})
    follower.call(core.snapshot_staged, 2, 5, 2)
    follower.call(core.snapshot_refused, 2, 5)
    assert (follower.sent_messages, follower.raft.last_applied) == ([], 1)

    follower.finish_write()
    assert (follower.raft.last_applied, follower.raft.commit_index) == (5, 5)
    assert [reply.match_index for reply in follower.sent(AppendEntriesReply)] == [5]


def test_install_without_a_leader_is_not_acknowledged():
    """§7: the next leader will probe this server."""
    follower = unverified_follower()
    follower.disk_paused = True
    follower.call(core.snapshot_staged, 2, 5, 2)
    follower.call(core.forget_leader)

    follower.finish_write()

    assert (follower.raft.last_applied, follower.sent(AppendEntriesReply)) == (5, [])


def test_corrupt_snapshot_is_requested_again_from_the_start():
    follower = Server(1, term=1)
    follower.snapshot_is_valid = False

    follower.receive(InstallSnapshot, 2, **CHUNK, done=True)

    assert [reply.next_offset for reply in follower.sent(InstallSnapshotReply)] == [0]
    assert (follower.raft.receiving, follower.raft.last_applied) == (None, 0)


def test_snapshot_from_a_new_leader_restarts_at_offset_zero():
    """Figure 13: its bytes and chunk boundaries may differ."""
    follower = Server(1, term=1)
    follower.receive(InstallSnapshot, 2, **CHUNK)
    follower.receive(InstallSnapshot, 3, **{**CHUNK, "term": 2}, offset=2)
    assert [reply.next_offset for reply in follower.sent(InstallSnapshotReply)] == [2, 0]

    follower.receive(InstallSnapshot, 3, **{**CHUNK, "term": 2})

    assert [reply.next_offset for reply in follower.sent(InstallSnapshotReply)] == [2]


def test_delayed_chunk_of_an_older_snapshot_is_ignored():
    """Figure 13: accepting it would discard every chunk received since."""
    follower = Server(1, term=1)
    follower.receive(InstallSnapshot, 2, **CHUNK)

    follower.receive(InstallSnapshot, 2, **{**CHUNK, "last_included_index": 4})

    assert follower.raft.receiving is not None
    assert follower.raft.receiving.snapshot.last_included_index == 5


def test_snapshot_of_committed_entries_is_acknowledged():
    """Figure 13, step 6: later entries stay, and a partial later snapshot continues."""
    follower = Server(1, log=(1, 1, 1, 1, 1, 1))
    follower.receive(InstallSnapshot, 2, **{**CHUNK, "last_included_index": 9})

    follower.receive(InstallSnapshot, 2, **CHUNK)

    assert [reply.match_index for reply in follower.sent(AppendEntriesReply)] == [5]
    assert (follower.raft.commit_index, len(follower.terms())) == (5, 6)
    assert follower.raft.receiving is not None


def test_partial_snapshot_before_the_commit_index_is_dropped():
    """Figure 13, step 5: no leader will finish it."""
    follower = Server(1, term=1)
    follower.receive(InstallSnapshot, 2, **CHUNK)
    follower.receive(AppendEntries, 2, entries=commands(1, 1, 1, 1, 1))

    follower.receive(InstallSnapshot, 2, **CHUNK, offset=2)

    assert follower.raft.receiving is None


def unverified_follower(*, done: bool = True) -> Server:
    """Return a follower whose driver has the chunks of a snapshot at index 5, unverified."""
    follower = Server(1, term=1)
    core.step(follower.raft, InstallSnapshot(0, 2, 1, 1, *SNAPSHOT, 0, b"ab", done))
    ready = core.ready(follower.raft)
    assert ready.chunks_received[-1].done is done
    follower.staged = b"ab"
    return follower
