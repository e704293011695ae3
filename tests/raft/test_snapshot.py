"""raft/snapshot.py: details of log compaction and snapshots beyond Figure 13."""

import pytest

from kvorum.messages.codec import encode_membership
from kvorum.messages.peer import (
    MEMBERSHIP,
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
from tests.network import PAPER, Server, commands

SHORT_LOG = PAPER._replace(log_trailing_entries=0, log_behind_bytes_max=0, snapshot_retry_ticks=5)


# Compacting the log.


def test_the_log_is_compacted_only_up_to_a_saved_state():
    """D11: a restart needs all later entries."""
    server = leader_behind(entries=4)
    server.do(core.state_saved, 3)

    assert (server.raft.saved_index, server.raft.log.truncated_index) == (3, 3)
    assert server.disk.base == Snapshot(3, 1, Membership((1, 2, 3)))


def test_a_late_report_of_a_saved_state_changes_nothing():
    """D8: saved_index never falls."""
    server = leader_behind(entries=4)
    server.do(core.state_saved, 3)

    server.do(core.state_saved, 2)

    assert (server.raft.saved_index, server.raft.log.truncated_index) == (3, 3)


def test_a_state_cannot_be_saved_before_it_is_applied():
    """D3: driver and core would disagree about what happened."""
    server = leader_behind(entries=1)

    with pytest.raises(AssertionError):
        server.do(core.state_saved, 3)


def test_some_entries_are_kept_for_followers_a_little_late():
    """§7: they need no snapshot then."""
    server = leader_behind(entries=9, config=PAPER._replace(log_trailing_entries=4))

    server.save()

    assert (server.raft.last_applied, server.raft.log.truncated_index) == (10, 6)


def test_large_entries_are_kept_up_to_a_bound_in_bytes():
    """O3: ten thousand large entries may not fit in memory, even if no follower lags."""
    weight = 1 + ENTRY_OVERHEAD_BYTES
    server = leader_behind(entries=9, config=PAPER._replace(log_trailing_bytes=4 * weight))

    server.save()

    assert (server.raft.last_applied, server.raft.log.truncated_index) == (10, 6)


def test_entries_that_a_live_follower_lacks_are_kept():
    """§7: for a follower that answers, the larger bound log_behind_bytes_max applies."""
    config = PAPER._replace(log_trailing_bytes=0)
    server = Server(1, config=config).lead().acknowledged(2, 3)
    for _ in range(9):
        server.do(core.propose, (b"x",))
    server.acknowledged(2)

    server.save()

    assert (server.raft.last_applied, server.raft.log.truncated_index) == (10, 1)


def test_entries_that_a_live_follower_lacks_are_bounded():
    """O3: one slow follower must not let the log grow forever."""
    weight = 1 + ENTRY_OVERHEAD_BYTES
    keeping = SHORT_LOG._replace(log_behind_bytes_max=8 * weight)
    server = Server(1, config=keeping).lead().acknowledged(2, 3)
    for _ in range(10):
        server.do(core.propose, (b"x",))
    server.acknowledged(2)

    server.save()
    assert server.raft.log.truncated_index == 3, "server 3 needs from 2 on; eight are kept"


def test_the_log_is_not_kept_for_a_silent_follower():
    """§7: it gets a snapshot when it comes back."""
    server = leader_behind(entries=4, config=PAPER._replace(log_trailing_entries=0))

    server.save()

    assert server.raft.log.truncated_index == 5


def test_the_log_after_a_snapshot_in_flight_is_kept():
    """§7: else the follower would need another snapshot after it, and another."""
    server = leader_behind(entries=4, config=PAPER._replace(log_trailing_entries=0))
    server.save()
    hear_of_third(server)
    assert sending_to_third(server).snapshot.last_included_index == 5
    server.do(core.propose, (b"x",))
    server.acknowledged(2)

    server.save()

    assert (server.raft.saved_index, server.raft.log.truncated_index) == (6, 5)


def test_the_log_is_not_kept_for_a_follower_that_died_during_its_snapshot():
    """O2: it may never return; if it does, it gets another snapshot."""
    leader = sending_leader(snapshot_window_bytes=4)
    leader.tick(2 * PAPER.election_ticks_max)

    leader.do(core.propose, (b"x",))
    leader.acknowledged(2)
    leader.save()

    assert leader.raft.log.truncated_index == 6


# Sending.


def test_a_snapshot_is_sent_only_to_a_follower_that_answers():
    """§7: a dead server costs only probes."""
    leader = leader_behind(entries=4)
    leader.save()
    leader.tick(10)
    assert leader.sent(InstallSnapshot) == []

    hear_of_third(leader)

    assert len(leader.sent(InstallSnapshot)) == 1


def test_chunks_fill_a_window_and_wait_for_replies():
    """O3: the bytes in flight to one follower are bounded."""
    leader = sending_leader(snapshot_window_bytes=4)
    assert offsets(leader) == [0, 2]

    answer(leader, 2)
    assert offsets(leader) == [4]
    answer(leader, 2)
    assert offsets(leader) == []


def test_lost_replies_to_chunks_delay_a_snapshot_only():
    """Figure 13: without replies the leader goes on from the follower's last offset."""
    leader = sending_leader(snapshot_window_bytes=4)
    answer(leader, 2)
    leader.sent(InstallSnapshot)

    leader.tick(SHORT_LOG.snapshot_retry_ticks)

    assert offsets(leader) == [2, 4]


def test_chunks_are_sent_again_after_growing_pauses():
    """O3: a slow network may still carry the first copies, and more would choke it."""
    leader = sending_leader(snapshot_window_bytes=2)
    leader.sent(InstallSnapshot)

    sent_at = []
    for tick in range(150):
        leader.tick()
        leader.hear(HeartbeatReply, 3, read_round=1)
        sent_at += [tick + 1 for _ in offsets(leader)]
    answer(leader, 2)
    leader.sent(InstallSnapshot)
    leader.tick(SHORT_LOG.snapshot_retry_ticks)

    assert sent_at == [5, 15, 35, 75]
    assert offsets(leader) == [2], "backoff ends with news"


def test_a_follower_that_reports_no_install_gets_the_snapshot_again():
    """Figure 13: it may have crashed; a follower that is still installing ignores the chunks."""
    leader = sending_leader(snapshot_window_bytes=100)
    answer(leader, 10)
    leader.sent(InstallSnapshot)

    leader.tick(SHORT_LOG.snapshot_retry_ticks)

    assert offsets(leader) == [0, 2, 4, 6, 8]


def test_a_follower_that_lost_its_chunks_gets_them_after_a_pause():
    """Figure 13: it restarted, and the staged chunks are gone."""
    leader = sending_leader(snapshot_window_bytes=4)
    answer(leader, 4)
    answer(leader, 0)
    assert offsets(leader) == [0, 2, 4, 6]

    leader.tick(SHORT_LOG.snapshot_retry_ticks)

    assert offsets(leader) == [0, 2]


def test_late_replies_cause_no_resending():
    """Figure 13: going back at once would resend a whole window for each of them."""
    leader = sending_leader(snapshot_window_bytes=4)
    answer(leader, 4)
    leader.sent(InstallSnapshot)

    for _ in range(100):
        answer(leader, 2)

    assert offsets(leader) == []


def test_a_reply_ahead_of_the_sent_chunks_is_followed():
    """Figure 13: the leader goes to the follower's offset, even if it has not sent so much yet."""
    leader = sending_leader(snapshot_window_bytes=4)
    answer(leader, 4)
    answer(leader, 0)
    leader.tick(SHORT_LOG.snapshot_retry_ticks)
    leader.sent(InstallSnapshot)

    for _ in range(2):
        answer(leader, 8)
        leader.tick(SHORT_LOG.snapshot_retry_ticks)

    assert min(offsets(leader)) == 8


def test_a_reply_about_another_snapshot_changes_nothing():
    """Figure 13: offsets of different snapshots are unrelated."""
    leader = sending_leader(snapshot_window_bytes=4)
    leader.sent(InstallSnapshot)

    answer(leader, 2, index=4)
    leader.hear(InstallSnapshotReply, 2, last_included_index=5, next_offset=2)

    assert offsets(leader) == []
    assert sending_to_third(leader).acked_offset == 0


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
def test_a_report_of_another_chunk_changes_nothing(other):
    """Figure 13: the driver may report a chunk that was requested earlier."""
    leader = sending_leader(snapshot_window_bytes=4)
    install = sending_to_third(leader)
    install.resume()
    (wanted,) = core.ready(leader.raft).chunks_to_send

    core.snapshot_sent(leader.raft, wanted._replace(data=b"ab", **other))
    assert (install.sent_offset, install.chunk_requested) == (0, True)

    core.snapshot_sent(leader.raft, wanted._replace(data=b"ab"))
    assert (install.sent_offset, install.chunk_requested) == (2, False)


def test_a_snapshot_that_cannot_be_read_is_replaced_by_a_newer_one():
    """§7: the driver has saved another state meanwhile; the leader probes first."""
    leader = sending_leader(snapshot_window_bytes=4)
    leader.sent(InstallSnapshot)

    leader.do(core.snapshot_failed, 3)

    assert offsets(leader) == [0, 2]


def test_a_report_without_a_snapshot_changes_nothing():
    """§7: nothing is sent to server 2, nothing received from it, and 9 is no member."""
    leader = sending_leader(snapshot_window_bytes=4)
    leader.sent(InstallSnapshot)
    before = [progress.state for progress in leader.raft.progress.values()]

    for peer in (2, 9):
        leader.do(core.snapshot_failed, peer)

    assert [progress.state for progress in leader.raft.progress.values()] == before
    assert offsets(leader) == []


def test_a_snapshot_that_was_installed_is_followed_by_entries():
    """§7: the leader continues with the next entry."""
    leader = sending_leader(snapshot_window_bytes=100)
    leader.do(core.propose, (b"more",))
    leader.sent(AppendEntries)

    leader.hear(AppendEntriesReply, 3, success=True, match_index=5)

    appends = [append for append in leader.sent(AppendEntries) if append.target == 3]
    assert [(append.prev_log_index, len(append.entries)) for append in appends] == [(5, 1)]


def test_an_outdated_snapshot_is_followed_by_another():
    """§7: the log was compacted past it, so its next entry is gone."""
    leader = sending_leader(snapshot_window_bytes=100)
    leader.do(core.propose, (b"x",))
    leader.acknowledged(2)
    leader.save()
    assert leader.raft.log.truncated_index == 6

    leader.hear(AppendEntriesReply, 3, success=True, match_index=5)

    assert sending_to_third(leader).snapshot.last_included_index == 6


def test_a_state_without_voters_is_not_sent():
    """§6: a server that joined empty learned the voters from an entry after that state."""
    wider = Entry(1, MEMBERSHIP, encode_membership(Membership((1, 2, 3))))
    heir = Server(1, voters=(), term=1, config=SHORT_LOG)
    heir.hear(AppendEntries, 2, entries=(*commands(1, 1), wider), leader_commit=2)
    heir.save()
    heir.lead()

    hear_of_third(heir)
    assert (heir.raft.log.truncated_index, heir.sent(InstallSnapshot)) == (2, [])

    heir.acknowledged(2)
    heir.save()
    assert [chunk.membership.voters for chunk in heir.sent(InstallSnapshot)] == [(1, 2, 3)]


def leader_behind(*, entries: int, config: RaftConfig = SHORT_LOG) -> Server:
    """A leader of three; server 2 holds its entries, and server 3 has never answered."""
    leader = Server(1, config=config).lead().acknowledged(2)
    for _ in range(entries):
        leader.do(core.propose, (b"x",))
    return leader.acknowledged(2)


def sending_leader(snapshot_window_bytes: int) -> Server:
    """A leader that sends server 3 a snapshot at index 5 of ten bytes, in chunks of two."""
    config = SHORT_LOG._replace(snapshot_window_bytes=snapshot_window_bytes)
    leader = Server(1, config=config).lead().acknowledged(2)
    leader.chunk_bytes = 2
    leader.do(core.propose, (b"abc", b"def", b"ghi", b"j"))
    leader.acknowledged(2)
    leader.save()
    hear_of_third(leader)
    return leader


def hear_of_third(leader: Server) -> None:
    """Server 3 answers a heartbeat, and refuses the probe because it lags far behind."""
    leader.hear(HeartbeatReply, 3, read_round=1)
    near = leader.raft.progress[3].next_index - 1
    leader.hear(AppendEntriesReply, 3, success=False, prev_log_index=near)


def sending_to_third(leader: Server) -> OutgoingSnapshot:
    """The progress of the snapshot for server 3."""
    install = leader.raft.progress[3].install
    assert install is not None
    return install


def answer(leader: Server, next_offset: int, index: int = 5) -> None:
    """Server 3 acknowledges bytes of the snapshot at this index."""
    leader.hear(InstallSnapshotReply, 3, last_included_index=index, next_offset=next_offset)


def offsets(leader: Server) -> list[int]:
    """The offsets of the chunks sent since the last call."""
    return [chunk.offset for chunk in leader.sent(InstallSnapshot)]


MARK = Snapshot(5, 1, Membership((1, 2, 3)))
CHUNK = {**MARK._asdict(), "term": 1, "data": b"ab"}


def test_a_chunk_is_acknowledged_when_it_is_staged():
    """O3: so the leader's window also bounds what waits for this server's disk."""
    follower = Server(1, term=1)
    for offset in (0, 2):
        core.step(follower.raft, InstallSnapshot(0, 2, 1, 1, *MARK, offset, b"ab", done=False))
    duties = core.ready(follower.raft)
    assert ([chunk.offset for chunk in duties.chunks_received], duties.messages) == ([0, 2], ())

    follower.do(core.snapshot_staged, 2, 5, 2)
    follower.do(core.snapshot_staged, 2, 5, 4)

    assert [reply.next_offset for reply in follower.sent(InstallSnapshotReply)] == [2, 4]


def test_a_complete_snapshot_takes_no_more_chunks():
    """Figure 13, step 4: it is being verified; the leader is told the staged offset again."""
    follower = unverified()

    follower.hear(InstallSnapshot, 2, **CHUNK, offset=2, done=True)

    (reply,) = follower.sent(InstallSnapshotReply)
    assert (reply.next_offset, core.ready(follower.raft).chunks_received) == (0, ())


@pytest.mark.parametrize("of_another", [(3, 5), (2, 4)])
def test_only_the_snapshot_that_was_received_can_be_refused(of_another):
    """D10: another leader may have started its own meanwhile, or this one a later one."""
    follower = unverified()

    follower.do(core.snapshot_refused, *of_another)

    assert follower.raft.receiving is not None
    assert follower.sent(InstallSnapshotReply) == []


def test_a_refused_snapshot_is_received_again():
    """D10: also if the disk was full, and before the last chunk."""
    follower = unverified(done=False)

    follower.do(core.snapshot_refused, 2, 5)

    assert follower.raft.receiving is None
    assert [reply.next_offset for reply in follower.sent(InstallSnapshotReply)] == [0]


@pytest.mark.parametrize("report", [(2, 4, 2), (2, 6, 2), (3, 5, 2), (2, 5, 1), (2, 5, 3)], ids=str)
def test_only_a_complete_snapshot_of_this_leader_can_be_installed(report):
    """D10: a report about another snapshot or leader, or about too many bytes, is outdated."""
    follower = unverified()

    follower.do(core.snapshot_staged, *report)

    assert follower.raft.last_applied == 0


def test_no_snapshot_is_installed_before_its_last_chunk():
    """D10: an early or late report belongs to another snapshot."""
    follower = Server(1, term=1)
    follower.do(core.snapshot_staged, 2, 5, 2)
    follower.hear(InstallSnapshot, 2, **CHUNK)

    follower.do(core.snapshot_staged, 2, 5, 2)

    assert (follower.raft.last_applied, follower.raft.log.truncated_index) == (0, 0)


def test_a_late_report_lowers_no_staged_offset():
    """Figure 13: reports of another thread may arrive in another order."""
    follower = Server(1, term=1)
    follower.hear(InstallSnapshot, 2, **CHUNK)
    follower.hear(InstallSnapshot, 2, **CHUNK, offset=2)
    follower.sent(InstallSnapshotReply)

    follower.do(core.snapshot_staged, 2, 5, 2)

    assert follower.sent(InstallSnapshotReply) == []


def test_a_refusal_of_another_snapshot_changes_nothing():
    """D10: the snapshot that is being received may be valid."""
    follower = unverified()

    follower.do(core.snapshot_refused, 2, 4)
    follower.do(core.snapshot_refused, 3, 5)

    assert (follower.raft.receiving is not None, follower.said) == (True, [])


def test_a_snapshot_that_the_log_caught_up_with_is_not_installed():
    """Figure 13, step 6: it would remove entries that are acknowledged."""
    follower = unverified()
    follower.hear(AppendEntries, 2, entries=commands(1, 1, 1, 1, 1, 1))

    follower.do(core.snapshot_staged, 2, 5, 2)

    assert (follower.raft.receiving, follower.raft.log.truncated_index) == (None, 0)
    assert len(follower.terms()) == 6


def test_messages_are_ignored_while_a_snapshot_is_being_installed():
    """D11: the leader sends them again afterwards."""
    follower = unverified()
    follower.hear(AppendEntries, 2, entries=commands(1, 1), leader_commit=1)
    follower.disk_held = True
    follower.do(core.snapshot_staged, 2, 5, 2)
    follower.sent(AppendEntriesReply)

    follower.hear(AppendEntries, 2, entries=commands(1, 1, 1), leader_commit=2)
    follower.hear(InstallSnapshot, 2, **{**CHUNK, "last_included_index": 9})
    follower.do(core.snapshot_staged, 2, 5, 2)
    follower.do(core.snapshot_refused, 2, 5)
    assert (follower.said, follower.raft.last_applied) == ([], 1)

    follower.finish_write()
    assert (follower.raft.last_applied, follower.raft.commit_index) == (5, 5)
    assert [reply.match_index for reply in follower.sent(AppendEntriesReply)] == [5]


def test_an_install_without_a_leader_is_not_acknowledged():
    """§7: the next leader will probe this server."""
    follower = unverified()
    follower.disk_held = True
    follower.do(core.snapshot_staged, 2, 5, 2)
    follower.do(core.forget_leader)

    follower.finish_write()

    assert (follower.raft.last_applied, follower.sent(AppendEntriesReply)) == (5, [])


def test_a_damaged_snapshot_is_received_again_from_its_start():
    """D10: and never installed."""
    follower = Server(1, term=1)
    follower.staged_is_sound = False

    follower.hear(InstallSnapshot, 2, **CHUNK, done=True)

    assert [reply.next_offset for reply in follower.sent(InstallSnapshotReply)] == [0]
    assert (follower.raft.receiving, follower.raft.last_applied) == (None, 0)


def test_another_leader_sends_the_same_snapshot_from_its_start():
    """Figure 13: its bytes may differ, and so may its chunks."""
    follower = Server(1, term=1)
    follower.hear(InstallSnapshot, 2, **CHUNK)
    follower.hear(InstallSnapshot, 3, **{**CHUNK, "term": 2}, offset=2)
    assert [reply.next_offset for reply in follower.sent(InstallSnapshotReply)] == [2, 0]

    follower.hear(InstallSnapshot, 3, **{**CHUNK, "term": 2})

    assert [reply.next_offset for reply in follower.sent(InstallSnapshotReply)] == [2]


def test_a_late_chunk_of_an_older_snapshot_is_ignored():
    """Figure 13: it would discard all chunks that arrived since."""
    follower = Server(1, term=1)
    follower.hear(InstallSnapshot, 2, **CHUNK)

    follower.hear(InstallSnapshot, 2, **{**CHUNK, "last_included_index": 4})

    assert follower.raft.receiving is not None
    assert follower.raft.receiving.snapshot.last_included_index == 5


def test_a_snapshot_of_committed_entries_is_acknowledged():
    """Figure 13, step 6: later entries stay, and a partial later snapshot continues."""
    follower = Server(1, log=(1, 1, 1, 1, 1, 1))
    follower.hear(InstallSnapshot, 2, **{**CHUNK, "last_included_index": 9})

    follower.hear(InstallSnapshot, 2, **CHUNK)

    assert [reply.match_index for reply in follower.sent(AppendEntriesReply)] == [5]
    assert (follower.raft.commit_index, len(follower.terms())) == (5, 6)
    assert follower.raft.receiving is not None


def test_a_partial_snapshot_before_the_commit_index_is_dropped():
    """Figure 13, step 5: no leader will finish it."""
    follower = Server(1, term=1)
    follower.hear(InstallSnapshot, 2, **CHUNK)
    follower.hear(AppendEntries, 2, entries=commands(1, 1, 1, 1, 1))

    follower.hear(InstallSnapshot, 2, **CHUNK, offset=2)

    assert follower.raft.receiving is None


def unverified(*, done: bool = True) -> Server:
    """A follower that has all chunks of a snapshot at 5, while its driver still verifies them."""
    follower = Server(1, term=1)
    core.step(follower.raft, InstallSnapshot(0, 2, 1, 1, *MARK, 0, b"ab", done))
    duties = core.ready(follower.raft)
    assert duties.chunks_received[-1].done is done
    follower.staged = b"ab"
    return follower
