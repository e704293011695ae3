"""Tests for raft/replication.py that go beyond the paper tests."""

import pytest

from kvorum.messages.codec import ENTRIES_MAX
from kvorum.messages.peer import (
    COMMAND,
    AppendEntries,
    AppendEntriesReply,
    Entry,
    Heartbeat,
    HeartbeatReply,
    InstallSnapshot,
)
from kvorum.raft import core
from kvorum.raft.replication import PROBE_BYTES_MAX
from kvorum.raft.state.log import ENTRY_OVERHEAD_BYTES
from kvorum.raft.state.progress import ProgressState
from kvorum.raft.state.record import RaftConfig
from tests.support.network import PAPER, Network, Server, commands, trio

SHORT_LOG = PAPER._replace(log_trailing_entries=0)


# Sending appends.


def test_proposals_of_one_turn_share_an_append():
    leader = leader_acked_by(2, 3)
    core.propose(leader.raft, (b"a", b"b"))
    core.propose(leader.raft, (b"c",))
    leader.tick()

    appends = leader.sent(AppendEntries)
    assert [(append.target, len(append.entries)) for append in appends] == [(2, 3), (3, 3)]


@pytest.mark.parametrize(
    ("bytes_max", "sizes"), [(1, [1, 1, 1, 1]), (2 * (10 + ENTRY_OVERHEAD_BYTES), [2, 2])]
)
def test_append_is_bounded_in_bytes(bytes_max, sizes):
    """At least one entry is always sent, however large it is."""
    leader = leader_acked_by(2, config=PAPER._replace(append_bytes_max=bytes_max))

    leader.call(core.propose, [bytes(10)] * 4)

    appends = [append for append in leader.sent(AppendEntries) if append.target == 2]
    assert [len(append.entries) for append in appends] == sizes
    assert [append.prev_log_index for append in appends][:2] == [1, 1 + sizes[0]]


def test_append_has_no_more_entries_than_a_peer_accepts():
    """Small entries reach ENTRIES_MAX before they reach any byte limit."""
    leader = leader_acked_by(2)

    leader.call(core.propose, [b""] * (ENTRIES_MAX + 1))

    appends = [append for append in leader.sent(AppendEntries) if append.target == 2]
    assert [len(append.entries) for append in appends] == [ENTRIES_MAX, 1]


def test_full_window_slides_with_acks():
    leader = leader_acked_by(2, config=PAPER._replace(inflight_messages_max=2))
    for _ in range(4):
        leader.call(core.propose, (b"x",))
    assert appends_to_s2(leader) == [(1, 1), (2, 1)]

    leader.acked_by(2, index=2)
    assert appends_to_s2(leader) == [(3, 2)], "queued entries are batched"

    leader.acked_by(2, index=2)
    assert appends_to_s2(leader) == [], "a duplicate ack frees no space"


def test_window_is_bounded_in_bytes():
    leader = leader_acked_by(2, config=PAPER._replace(inflight_bytes_max=100))

    for _ in range(4):
        leader.call(core.propose, (bytes(60),))

    assert appends_to_s2(leader) == [(1, 1), (2, 1)]


def test_leader_recovers_from_losing_a_full_window():
    """As in etcd, a heartbeat reply lets one empty append through a full window."""
    leader = leader_acked_by(2, config=PAPER._replace(inflight_messages_max=1))
    leader.call(core.propose, (b"lost",))
    leader.call(core.propose, (b"waiting",))
    leader.sent(AppendEntries)

    leader.receive(HeartbeatReply, 2, read_round=1)
    assert appends_to_s2(leader) == [(2, 0)]

    leader.receive(
        AppendEntriesReply, 2, success=False, prev_log_index=2, match_index=1, hint_term=1
    )
    assert appends_to_s2(leader) == [(1, 2)], "it resumes after match_index"


def test_paused_follower_gets_a_snapshot_after_compaction():
    """§7: the follower was inactive with a full window, and the log was compacted past it."""
    leader = leader_acked_by(
        2, 3, config=SHORT_LOG._replace(inflight_messages_max=1, check_quorum=True)
    )
    for _ in range(3):
        leader.call(core.propose, (b"x",))
        leader.acked_by(2)
    for _ in range(4):
        leader.tick(PAPER.election_ticks_max // 2)
        leader.acked_by(2)
    leader.save()
    assert leader.raft.log.truncated_index > leader.raft.progress[3].next_index

    leader.receive(HeartbeatReply, 3, read_round=1)

    assert [chunk.target for chunk in leader.sent(InstallSnapshot)] == [3]


def test_new_commit_index_is_sent_immediately():
    """§5.3: it goes out once per commit, with the next entries or else in a heartbeat."""
    leader = leader_acked_by(2, 3)
    leader.call(core.propose, (b"x",))
    leader.sent(Heartbeat)

    leader.acked_by(2)
    assert [
        (heartbeat.target, heartbeat.leader_commit) for heartbeat in leader.sent(Heartbeat)
    ] == [(2, 2)]

    leader.acked_by(3)
    heartbeats = leader.sent(Heartbeat)
    assert [
        (heartbeat.target, heartbeat.leader_commit, heartbeat.read_round)
        for heartbeat in heartbeats
    ] == [(3, 2, 0)]


# Receiving appends.


def test_reordered_appends_produce_the_same_log():
    """§5.3: an append after a gap is rejected, and a duplicate has no effect."""
    follower = Server(1, term=1)
    follower.receive(AppendEntries, 2, prev_log_index=2, prev_log_term=1, entries=commands(1))
    follower.receive(AppendEntries, 2, entries=commands(1, 1))
    follower.receive(AppendEntries, 2, prev_log_index=2, prev_log_term=1, entries=commands(1))
    follower.receive(AppendEntries, 2, prev_log_index=1, prev_log_term=1, entries=commands(1))

    replies = [(reply.success, reply.match_index) for reply in follower.sent(AppendEntriesReply)]
    assert replies == [(False, 0), (True, 2), (True, 3), (True, 2)]
    assert follower.terms() == (1, 1, 1)


def test_append_below_commit_index_is_acknowledged_but_not_merged():
    """Committed entries cannot differ, so the append's contents are ignored."""
    follower = Server(1, log=(1, 1, 1), commit=3)

    follower.receive(
        AppendEntries, 2, term=2, prev_log_index=1, prev_log_term=9, entries=commands(2)
    )

    (reply,) = follower.sent(AppendEntriesReply)
    assert (reply.success, reply.match_index, follower.terms()) == (True, 3, (1, 1, 1))


@pytest.mark.parametrize(("leader_commit", "commit"), [(1, 1), (2, 2), (9, 2)])
def test_follower_commits_only_entries_verified_against_the_leader(leader_commit, commit):
    """Figure 2, AppendEntries 5: entries after the last new one may be another leader's."""
    follower = Server(1, log=(1, 1, 1))

    follower.receive(AppendEntries, 2, leader_commit=leader_commit, entries=commands(1, 1))

    assert follower.raft.commit_index == commit


def test_rejection_hints_at_the_last_possible_match():
    """§5.3: the hint skips all the follower's entries from higher terms."""
    follower = Server(1, log=(1, 1, 4, 4, 4))

    follower.receive(AppendEntries, 2, term=6, prev_log_index=5, prev_log_term=3)

    (rejection,) = follower.sent(AppendEntriesReply)
    assert (rejection.success, rejection.prev_log_index) == (False, 5)
    assert (rejection.match_index, rejection.hint_term) == (2, 1)


def test_ack_waits_for_the_disk():
    """Entries that are already durable are acknowledged immediately."""
    follower = Server(1, term=1)
    follower.disk_paused = True
    follower.receive(AppendEntries, 2, entries=commands(1))
    assert follower.sent(AppendEntriesReply) == []

    follower.finish_write()
    assert [reply.match_index for reply in follower.sent(AppendEntriesReply)] == [1]

    follower.receive(AppendEntries, 2, entries=commands(1))
    assert [reply.match_index for reply in follower.sent(AppendEntriesReply)] == [1]


def test_heartbeat_of_round_0_gets_no_reply():
    """Such a heartbeat only carries the commit index."""
    follower = Server(1, log=(1, 1))

    follower.receive(Heartbeat, 2, leader_commit=2)

    assert follower.raft.commit_index == 2
    assert follower.sent(HeartbeatReply) == []


# Handling replies.


def test_stale_rejection_does_not_stop_the_pipeline():
    """§5.3: the follower sent the rejection before its latest ack."""
    leader = leader_acked_by(2)
    leader.call(core.propose, (b"x",))
    leader.acked_by(2)

    leader.receive(AppendEntriesReply, 2, success=False, prev_log_index=2, match_index=0)

    assert leader.raft.progress[2].state is ProgressState.REPLICATE


def test_rejection_of_an_earlier_probe_is_ignored():
    """§5.3: only the reply to the probe in flight says where to continue."""
    leader = Server(1, log=(1, 1, 1)).lead()
    before = leader.raft.progress[2].next_index

    leader.receive(AppendEntriesReply, 2, success=False, prev_log_index=1, match_index=0)

    assert leader.raft.progress[2].next_index == before


def test_probing_never_goes_back_before_match_index():
    """A bogus hint costs at most one round trip."""
    leader = leader_acked_by(2)
    leader.call(core.propose, (b"x",))
    leader.acked_by(2)
    leader.call(core.unreachable, 2)

    leader.receive(
        AppendEntriesReply, 2, success=False, prev_log_index=2, match_index=0, hint_term=0
    )

    assert leader.raft.progress[2].next_index == 3


def test_ack_beyond_the_log_is_ignored():
    """Counting it would commit entries that were never sent."""
    leader = leader_acked_by(2, 3)

    leader.receive(AppendEntriesReply, 2, success=True, match_index=99)

    assert (leader.raft.progress[2].match_index, leader.raft.commit_index) == (1, 1)


def test_up_to_date_follower_gets_no_append():
    leader = leader_acked_by(2, 3)
    leader.sent(AppendEntries)

    leader.receive(HeartbeatReply, 2, read_round=1)

    assert leader.sent(AppendEntries) == []


def test_lost_probe_is_repeated_after_a_heartbeat():
    """§5.3: a follower that answers but lacks entries is probed again."""
    leader = Server(1, log=(1,)).lead()
    assert leader.raft.progress[2].is_paused(64, 10_000)

    leader.receive(HeartbeatReply, 2, read_round=1)

    assert len(appends_to_s2(leader)) == 1


def test_heartbeat_replies_cause_at_most_one_probe_per_tick():
    leader = Server(1, log=(1,)).lead()

    for read_round in (1, 1, 1):
        leader.receive(HeartbeatReply, 2, read_round=read_round)

    assert len(appends_to_s2(leader)) == 1


def test_a_large_entry_is_sent_once_the_logs_match_and_not_with_every_probe():
    leader = leader_acked_by(2, 3)
    core.unreachable(leader.raft, 2)
    core.propose(leader.raft, (bytes(PROBE_BYTES_MAX + 1),))
    leader.receive(HeartbeatReply, 2, read_round=1)
    assert set(appends_to_s2(leader)) == {(1, 0)}

    leader.receive(AppendEntriesReply, 2, success=True, match_index=1)

    assert appends_to_s2(leader)[-1] == (1, 1)


def test_follower_that_conflicts_before_the_log_gets_a_snapshot():
    """§7: the terms differ even at the start of the leader's log."""
    leader = Server(1, log=(2, 2, 2), commit=3, config=SHORT_LOG)
    leader.save()
    leader.lead().acked_by(3)

    leader.receive(
        AppendEntriesReply, 2, success=False, prev_log_index=3, match_index=3, hint_term=1
    )

    assert [chunk.target for chunk in leader.sent(InstallSnapshot)] == [2]


def test_overwritten_entries_of_a_deposed_leader_do_not_become_stable():
    """Their write completes after a new leader has replaced them in the log."""
    server = Server(1, voters=(1, 2, 3))
    server.lead().disk_paused = True
    server.call(core.propose, (b"mine",))
    server.receive(AppendEntries, 2, term=2, entries=commands(2, 2))

    server.finish_write()

    assert server.raft.log.stable_index == 0
    server.finish_write()
    assert (server.raft.log.stable_index, server.terms()) == (2, (2, 2))


def test_cluster_converges_from_conflicting_logs():
    """Figure 7: the leader's log wins, wherever the others diverge."""
    leader_log = (1, 1, 1, 4, 4, 5, 5, 6, 6, 6)
    others = [(1, 1, 1, 4), (1, 1, 1, 4, 4, 5, 5, 6, 6, 6, 6), (1, 1, 1, 2, 2, 2, 3, 3, 3, 3, 3)]
    network = Network(
        Server(1, voters=(1, 2, 3, 4), log=leader_log, term=7, config=PAPER),
        *(
            Server(server_id, voters=(1, 2, 3, 4), log=log)
            for server_id, log in enumerate(others, 2)
        ),
    )
    network.elect(network.servers[1])
    network.tick(2 * PAPER.heartbeat_ticks)

    assert {server.terms() for server in network} == {(*leader_log, 8)}
    assert {server.raft.commit_index for server in network} == {11}


@pytest.mark.parametrize("config", [PAPER, RaftConfig()])
def test_commands_reach_every_server_in_order(config):
    network = trio(config)
    leader = network.elect(network.servers[1])

    for batch in (b"abc", b"", b"d", b"ef"):
        leader.call(core.propose, [bytes([letter]) for letter in batch])
        network.deliver()

    assert {server.state for server in network} == {b"abcdef"}
    assert leader.raft.log.entry_at(2) == Entry(1, COMMAND, b"a")


def leader_acked_by(*followers: int, config: RaftConfig = PAPER) -> Server:
    """Return the term 1 leader of three servers, with its no-op acked by `followers`."""
    leader = Server(1, config=config).lead().acked_by(*followers)
    leader.sent_messages.clear()
    return leader


def appends_to_s2(leader: Server) -> list[tuple[int, int]]:
    """Return `(prev_log_index, entry count)` for each append sent to server 2."""
    appends = [append for append in leader.sent(AppendEntries) if append.target == 2]
    return [(append.prev_log_index, len(append.entries)) for append in appends]
