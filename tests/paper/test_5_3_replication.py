"""§5.3: followers copy the leader's log after a consistency check, and a majority commits."""

from itertools import product

import pytest

from kvorum.messages.peer import AppendEntries, AppendEntriesReply, Heartbeat, HeartbeatReply
from kvorum.raft.core import applied, propose
from kvorum.raft.replication import LogRegressionError
from tests.support.network import PAPER, Network, Server, commands, trio

FIGURE_7_LEADER = (1, 1, 1, 4, 4, 5, 5, 6, 6, 6)
FIGURE_7_FOLLOWERS = {
    "a: missing one entry": (1, 1, 1, 4, 4, 5, 5, 6, 6),
    "b: missing six entries": (1, 1, 1, 4),
    "c: one extra entry": (1, 1, 1, 4, 4, 5, 5, 6, 6, 6, 6),
    "d: two extra entries from a later term": (1, 1, 1, 4, 4, 5, 5, 6, 6, 6, 7, 7),
    "e: missing and conflicting entries": (1, 1, 1, 4, 4, 4, 4),
    "f: two whole conflicting terms": (1, 1, 1, 2, 2, 2, 3, 3, 3, 3, 3),
}


def test_leader_appends_a_command_and_replicates_it_in_parallel():
    """§5.3: it appends the command to its log, then issues AppendEntries to each other server."""
    leader = Server(1).lead().acked_by(2, 3)
    leader.sent(AppendEntries)

    leader.call(propose, [b"x"])

    assert leader.raft.log.entry_at(2).payload == b"x"
    assert [
        (append.target, append.prev_log_index, append.prev_log_term, len(append.entries))
        for append in leader.sent(AppendEntries)
    ] == [(2, 1, 1, 1), (3, 1, 1, 1)]


def test_leader_applies_a_committed_entry_and_sends_the_commit_index():
    """§5.3: once safely replicated it is applied, and later messages carry the commit index."""
    leader = Server(1).lead().acked_by(2, 3)
    leader.call(propose, [b"x"])
    state_before = leader.state
    leader.sent_messages.clear()

    leader.acked_by(2)
    heartbeats = leader.sent(Heartbeat)
    leader.call(propose, [b"y"])

    assert (state_before, leader.state) == (b"", b"x")
    assert [(heartbeat.target, heartbeat.leader_commit) for heartbeat in heartbeats] == [(2, 2)]
    assert {append.leader_commit for append in leader.sent(AppendEntries)} == {2}


@pytest.mark.parametrize(
    ("voters", "acking", "committed"),
    [
        (1, "", True),
        (3, "", False),
        (3, "2", True),
        (3, "23", True),
        (4, "2", False),
        (4, "23", True),
        (5, "", False),
        (5, "2", False),
        (5, "23", True),
        (5, "234", True),
        (5, "2345", True),
    ],
)
def test_entry_commits_once_stored_on_a_majority(voters, acking, committed):
    """§5.3: an entry is committed once the leader has replicated it on a majority."""
    server_ids = tuple(range(1, voters + 1))
    leader = Server(1, voters=server_ids).lead().acked_by(*server_ids[1:])
    leader.call(propose, [b"x"])

    leader.acked_by(*map(int, acking))

    assert (leader.raft.commit_index == 2) is committed
    assert leader.state == (b"x" if committed else b"")


@pytest.mark.parametrize("earlier", [(), (2,), (1, 2), (1,)])
def test_committing_an_entry_commits_all_preceding_ones(earlier):
    """§5.3: this also commits all preceding entries, including those of previous leaders."""
    leader = Server(1, log=earlier, term=2).lead()
    leader.call(propose, [b"x"])

    leader.acked_by(2)

    assert leader.raft.commit_index == len(earlier) + 2
    assert leader.state == b"".join(b"%d" % term for term in earlier) + b"x"


@pytest.mark.parametrize(
    ("kind", "commit"),
    [*product([AppendEntries, Heartbeat], range(5)), (AppendEntries, 9)],
)
def test_follower_applies_committed_entries_in_order(kind, commit):
    """§5.3: once a follower learns that an entry is committed, it applies it (in log order)."""
    follower = Server(2, log=(1, 2, 3, 4))
    prev = {"prev_log_index": 4, "prev_log_term": 4} if kind is AppendEntries else {}

    follower.receive(kind, 1, leader_commit=commit, **prev)

    assert follower.raft.commit_index == follower.raft.last_applied == min(commit, 4)
    assert follower.state == b"1234"[:commit]


def test_follower_commits_only_entries_verified_against_the_leader():
    """Figure 2, step 5: commitIndex = min(leaderCommit, index of last new entry)."""
    follower = Server(2, log=(1, 1, 1))

    follower.receive(AppendEntries, 1, term=2, prev_log_index=1, prev_log_term=1, leader_commit=3)

    assert follower.raft.commit_index == 1


def test_stale_commit_index_is_ignored():
    """Figure 2: commitIndex and lastApplied increase monotonically."""
    follower = Server(2, log=(1, 1, 1), commit=2)

    follower.receive(Heartbeat, 1, leader_commit=1)
    follower.receive(AppendEntries, 1, prev_log_index=3, prev_log_term=1, leader_commit=1)

    assert follower.raft.commit_index == follower.raft.last_applied == 2


def test_follower_detects_loss_of_acknowledged_entries():
    """A heartbeat commits only acknowledged entries, so a shorter log must have lost some."""
    follower = Server(2, log=(1, 1), commit=1)
    follower.receive(Heartbeat, 1, leader_commit=2)
    assert follower.raft.commit_index == 2

    with pytest.raises(LogRegressionError, match="ends at index 2, but index 3 was acknowledged"):
        follower.receive(Heartbeat, 1, leader_commit=3)


@pytest.mark.parametrize(
    ("prev_log_index", "prev_log_term", "success"),
    [(0, 0, True), (1, 1, True), (2, 2, True), (1, 2, False), (2, 1, False), (3, 3, False)],
)
def test_follower_rejects_append_that_fails_consistency_check(
    prev_log_index, prev_log_term, success
):
    """§5.3: a follower without an entry of the same index and term rejects the new entries."""
    follower = Server(2, log=(1, 2), term=3)

    follower.receive(AppendEntries, 1, prev_log_index=prev_log_index, prev_log_term=prev_log_term)

    (reply,) = follower.sent(AppendEntriesReply)
    assert (reply.success, reply.prev_log_index) == (success, prev_log_index)
    assert follower.terms() == (1, 2)


@pytest.mark.parametrize(
    ("prev", "sent", "log"),
    [
        ((2, 2), (3,), (1, 2, 3)),
        ((1, 1), (3, 4), (1, 3, 4)),
        ((0, 0), (1,), (1, 2)),
        ((0, 0), (3,), (3,)),
        ((0, 0), (1, 2, 3), (1, 2, 3)),
    ],
)
def test_follower_keeps_matching_entries_and_replaces_conflicting_ones(prev, sent, log):
    """§5.3, Figure 2: delete an existing entry that conflicts, and all that follow it."""
    follower = Server(2, log=(1, 2), term=4)

    follower.receive(
        AppendEntries, 1, prev_log_index=prev[0], prev_log_term=prev[1], entries=commands(*sent)
    )

    assert follower.terms() == log
    assert tuple(follower.disk.entries) == commands(*log)


@pytest.mark.parametrize(
    "follower_log", FIGURE_7_FOLLOWERS.values(), ids=[name[0] for name in FIGURE_7_FOLLOWERS]
)
def test_leader_repairs_each_log_of_figure_7(follower_log):
    """§5.3, Figure 7: the leader resolves inconsistencies by making followers copy its log."""
    leader, follower, voter = Server(1, log=FIGURE_7_LEADER, term=7), Server(2, log=follower_log), 3
    network = Network(leader, follower, Server(voter))

    network.elect(leader)

    assert leader.terms() == (*FIGURE_7_LEADER, 8)
    assert follower.raft.log.between(1, 11) == leader.raft.log.between(1, 11)
    assert follower.raft.commit_index == 11


@pytest.mark.parametrize(
    ("leader_log", "follower_log"),
    [((1, *[4] * 60), (1, *[2] * 30, *[3] * 30)), ((1, *[2] * 30, *[3] * 30), (1, *[4] * 60))],
    ids=["leader skips", "follower skips"],
)
def test_rejection_skips_whole_terms(leader_log, follower_log):
    """§5.3: one AppendEntries RPC for each term with conflicting entries, not one per entry."""
    leader, follower = Server(1, log=leader_log, term=4), Server(2, log=follower_log, term=4)

    Network(leader, follower, Server(3)).elect(leader)

    replies = follower.sent(AppendEntriesReply)
    assert {reply.prev_log_index for reply in replies if not reply.success} == {61}
    assert follower.terms() == leader.terms()


def test_delayed_shorter_append_erases_nothing():
    """§5.3: only a conflict deletes entries, and the delayed message has none."""
    follower = Server(2, log=(1, 1, 1, 1))

    follower.receive(AppendEntries, 1, prev_log_index=1, prev_log_term=1, entries=commands(1))

    assert follower.terms() == (1, 1, 1, 1)
    assert [reply.match_index for reply in follower.sent(AppendEntriesReply)] == [2]


def test_append_below_commit_index_is_acknowledged_but_not_merged():
    """§5.3: committed entries never change, whatever a delayed message contains."""
    follower = Server(2, log=(1, 1, 1), term=2, commit=3)

    follower.receive(AppendEntries, 1, prev_log_index=1, prev_log_term=1, entries=commands(2, 2))

    (reply,) = follower.sent(AppendEntriesReply)
    assert (reply.success, reply.match_index) == (True, 3)
    assert follower.terms() == (1, 1, 1)


def test_stale_apply_report_does_not_lower_applied_index():
    """Figure 2: lastApplied increases monotonically."""
    leader = Server(1).lead()
    leader.call(propose, [b"x"])
    leader.acked_by(2)

    leader.call(applied, 1)

    assert leader.raft.last_applied == 2


def test_stale_ack_does_not_lower_match_index():
    """Figure 2: matchIndex increases monotonically."""
    leader = Server(1).lead()
    leader.call(propose, [b"x", b"y"])
    leader.acked_by(2)

    leader.acked_by(2, index=1)

    assert leader.raft.progress[2].match_index == leader.raft.commit_index == 3
    assert leader.raft.progress[2].next_index == 4


def test_stale_rejection_does_not_lower_next_index():
    """§5.3: nextIndex backs up only once for each rejected append."""
    leader = Server(1).lead().acked_by(2)
    leader.call(propose, [b"x"])
    leader.acked_by(2)
    leader.sent(AppendEntries)

    leader.receive(AppendEntriesReply, 2, success=False, prev_log_index=1)

    assert leader.raft.progress[2].next_index == 3
    assert leader.sent(AppendEntries) == []


def test_ack_beyond_the_leaders_log_commits_nothing():
    """§5.3: no follower can hold entries that were never sent."""
    leader = Server(1).lead()

    leader.acked_by(2, index=9)

    assert leader.raft.commit_index == 0


def test_lost_append_is_retransmitted():
    """§5.3: the leader retries AppendEntries until all followers store all entries."""
    leader, slow, _ = network = trio()
    network.elect(leader)
    leader.call(propose, [b"x"])
    leader.outbox.clear()

    network.tick(20)

    assert slow.terms() == leader.terms() == (1, 1)
    assert slow.state == b"x"


def test_heartbeat_commit_index_is_capped_at_match_index():
    """§5.3: the follower may have another leader's entry at that index."""
    leader = Server(1).lead().acked_by(2)
    leader.sent(Heartbeat)

    leader.tick(PAPER.heartbeat_ticks)

    assert leader.raft.commit_index == 1
    heartbeats = leader.sent(Heartbeat)
    assert [(heartbeat.target, heartbeat.leader_commit) for heartbeat in heartbeats] == [
        (2, 1),
        (3, 0),
    ]


def test_lagging_follower_is_probed_on_heartbeat_reply():
    """§5.3: the follower is alive but behind, so an append may have been lost."""
    leader = Server(1).lead().acked_by(2)
    leader.call(propose, [b"x"])
    leader.sent(AppendEntries)

    leader.receive(HeartbeatReply, 2, read_round=1)

    appends = [append for append in leader.sent(AppendEntries) if append.target == 2]
    assert [append.prev_log_index for append in appends] == [2]


def test_follower_acknowledges_only_durable_entries():
    """Figure 2: log[] is updated on stable storage before responding to RPCs."""
    follower = Server(2, term=1)
    follower.disk_paused = True

    follower.receive(AppendEntries, 1, entries=commands(1))
    replies_before = follower.sent(AppendEntriesReply)
    follower.finish_write()

    assert replies_before == []
    assert [reply.match_index for reply in follower.sent(AppendEntriesReply)] == [1]
    assert tuple(follower.disk.entries) == commands(1)


def test_duplicate_append_is_not_acknowledged_before_it_is_durable():
    """Figure 2: the duplicate finds its entries in memory, but they are not on disk yet."""
    follower = Server(2, term=1)
    follower.disk_paused = True

    follower.receive(AppendEntries, 1, entries=commands(1))
    follower.receive(AppendEntries, 1, entries=commands(1))

    assert follower.sent(AppendEntriesReply) == []
