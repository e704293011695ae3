"""§8 and thesis §6.4: linearizable reads without log entries."""

import pytest

from kvorum.messages.peer import AppendEntries, Heartbeat, ReadIndex, ReadIndexReply
from kvorum.raft.core import propose, read
from kvorum.raft.state.record import ReadState, Refusal, Role
from tests.support.network import PAPER, Server, trio


def test_read_waits_for_the_terms_first_commit():
    """§8: a leader learns what is committed by committing the no-op entry of its own term."""
    leader = Server(1, log=(1, 1)).lead()
    leader.call(read, 7)

    leader.confirmed_by(2, 3)
    reads_before = list(leader.reads)
    assert leader.sent(Heartbeat) == []
    leader.acked_by(2)
    leader.confirmed_by(2)

    assert reads_before == []
    assert leader.reads == [ReadState(7, 3)]


def test_read_waits_until_a_majority_confirms_the_leader():
    """§8: a leader must check whether it has been deposed before it answers a read."""
    leader = Server(1, voters=(1, 2, 3, 4, 5)).lead().acked_by(2, 3)

    leader.call(read, 7)
    leader.confirmed_by(2)
    reads_before = list(leader.reads)
    leader.confirmed_by(3)

    assert reads_before == []
    assert leader.reads == [ReadState(7, 1)]


def test_read_starts_a_heartbeat_round_immediately():
    """Thesis §6.4: the leader does not wait for the next regular heartbeat."""
    leader = Server(1).lead().acked_by(2, 3)
    leader.sent(Heartbeat)

    leader.call(read, 7)

    assert [(heartbeat.target, heartbeat.read_round) for heartbeat in leader.sent(Heartbeat)] == [
        (2, leader.raft.round_number),
        (3, leader.raft.round_number),
    ]


def test_reply_to_an_earlier_round_confirms_nothing():
    """Thesis §6.4: only a heartbeat sent after the read arrived proves leadership."""
    leader = Server(1).lead().acked_by(2, 3)
    earlier = leader.raft.round_number

    leader.call(read, 7)
    leader.confirmed_by(2, read_round=earlier)
    leader.confirmed_by(3, read_round=earlier)

    assert leader.reads == []


def test_reply_to_a_future_round_confirms_nothing():
    """Thesis §6.4: otherwise it would confirm reads that arrive later."""
    leader = Server(1).lead().acked_by(2, 3)

    leader.confirmed_by(2, read_round=leader.raft.round_number + 1)
    leader.call(read, 7)

    assert leader.reads == []


def test_read_during_a_round_waits_for_the_next():
    """Thesis §6.4: replies to the current round may predate the read."""
    leader = Server(1).lead().acked_by(2, 3)
    leader.call(read, 7)
    first_round = leader.raft.round_number
    leader.call(read, 8)

    leader.confirmed_by(2, read_round=first_round)

    assert leader.reads == [ReadState(7, 1)]
    assert leader.confirmed_by(3).reads == [ReadState(7, 1), ReadState(8, 1)]


def test_reply_to_a_later_round_confirms_earlier_rounds():
    """Thesis §6.4: a leader confirmed in a later round was also leader earlier in the term."""
    leader = Server(1).lead().acked_by(2, 3)
    leader.call(read, 7)
    leader.call(read, 8)

    leader.confirmed_by(2)

    assert leader.reads == [ReadState(7, 1), ReadState(8, 1)]


def test_one_round_serves_all_queued_reads():
    """Thesis §6.4: the leader can amortize the cost over any number of accumulated reads."""
    leader = Server(1).lead()
    for context in (7, 8, 9):
        leader.call(read, context)
    rounds_before = leader.raft.round_number

    leader.acked_by(2)
    leader.confirmed_by(2)

    assert leader.raft.round_number == rounds_before + 1
    assert [state.context for state in leader.reads] == [7, 8, 9]


def test_read_index_is_the_commit_index_on_arrival():
    """Thesis §6.4: the commit index is saved as readIndex before the round begins."""
    leader = Server(1).lead().acked_by(2, 3)
    leader.call(propose, [b"x"])

    leader.call(read, 7)
    leader.acked_by(2)
    leader.confirmed_by(2)
    leader.call(read, 8)
    leader.confirmed_by(2)

    assert leader.reads == [ReadState(7, 1), ReadState(8, 2)]


def test_learners_cannot_confirm_a_read():
    """Thesis §6.4, §4.2.1: a majority of the voters must reply."""
    leader = Server(1, learners=(4, 5)).lead().acked_by(2, 3)

    leader.call(read, 7)
    leader.confirmed_by(4, 5)

    assert leader.reads == []


def test_deposed_leader_fails_pending_reads():
    """§8: a newer leader may have committed entries that this one does not have."""
    leader = Server(1).lead().acked_by(2, 3)
    leader.call(read, 7)

    leader.receive(AppendEntries, 2, term=5)

    assert leader.reads == [ReadState(7, None)]


def test_failed_read_is_not_served_after_reelection():
    """§8: another server may have been leader between this server's two terms."""
    leader = Server(1).lead()
    leader.call(read, 7)
    leader.receive(AppendEntries, 2, term=5)

    leader.lead().acked_by(2, 3).confirmed_by(2, 3)

    assert leader.reads == [ReadState(7, None)]


def test_single_voter_reads_immediately():
    """Thesis §6.4: it is a majority by itself."""
    leader = Server(1, voters=(1,)).lead()

    leader.call(read, 7)

    assert leader.reads == [ReadState(7, 1)]


def test_restarted_server_serves_no_read_until_it_commits():
    """§8: its log may be ahead of its commit index, and a read must see all committed entries."""
    server = Server(1, voters=(1,)).lead()
    server.call(propose, [b"x"])
    server.restart()

    while_following = server.call(read, 7)
    server.lead()
    server.call(read, 8)

    assert while_following is Refusal.NOT_LEADER
    assert server.reads == [ReadState(8, 3)]
    assert server.state == b"x"


def test_follower_requests_read_index_from_leader():
    """Thesis §6.4: the follower then waits until it has applied that index."""
    leader, follower, _ = network = trio()
    network.elect(leader)
    network.partition({1, 3})
    leader.call(propose, [b"x"])
    network.deliver()
    network.heal()

    follower.call(read, 7)
    state_before = follower.state
    network.deliver()

    assert state_before == b""
    assert follower.reads == [ReadState(7, 2)]


def test_follower_read_waits_for_a_majority():
    """Thesis §6.4: the leader confirms its leadership first, as it does for its own reads."""
    leader = Server(1).lead().acked_by(2, 3)

    leader.receive(ReadIndex, 2, read_id=99)
    replies_before = leader.sent(ReadIndexReply)
    leader.confirmed_by(3)

    assert replies_before == []
    (reply,) = leader.sent(ReadIndexReply)
    assert (reply.target, reply.read_id, reply.read_index) == (2, 99, 1)


def test_follower_batches_forwarded_reads():
    """Thesis §6.4: one request and one reply serve all waiting reads."""
    follower = Server(2, term=1)
    follower.receive(Heartbeat, 1)

    read(follower.raft, 7)
    read(follower.raft, 8)
    follower.call(read, 9)

    (request,) = follower.sent(ReadIndex)
    follower.receive(ReadIndexReply, 1, read_id=request.read_id, read_index=5)
    assert request.target == 1
    assert follower.reads == [ReadState(7, 5), ReadState(8, 5), ReadState(9, 5)]


def test_retried_read_gets_a_new_id():
    """A delayed reply to the first request may predate the second read."""
    follower = Server(2, term=1)
    follower.receive(Heartbeat, 1)
    follower.call(read, 7)
    (first,) = follower.sent(ReadIndex)
    expire(follower)

    follower.call(read, 8)
    follower.receive(ReadIndexReply, 1, read_id=first.read_id, read_index=0)

    assert follower.reads == [ReadState(7, None)]


def test_read_id_is_not_reused_after_a_crash():
    """A reply to a request from before the crash may still arrive."""
    follower = Server(2, term=1)
    follower.receive(Heartbeat, 1)
    follower.call(read, 7)
    (first,) = follower.sent(ReadIndex)
    follower.restart()
    follower.receive(Heartbeat, 1)

    follower.call(read, 8)
    follower.receive(ReadIndexReply, 1, read_id=first.read_id, read_index=0)

    assert follower.reads == []


def test_duplicate_read_index_reply_is_ignored():
    follower = Server(2, term=1)
    follower.receive(Heartbeat, 1)
    follower.call(read, 7)
    (request,) = follower.sent(ReadIndex)

    for _ in range(2):
        follower.receive(ReadIndexReply, 1, read_id=request.read_id, read_index=0)

    assert follower.reads == [ReadState(7, 0)]


@pytest.mark.parametrize("kind", [Heartbeat, AppendEntries])
def test_follower_fails_pending_reads_when_leader_changes(kind):
    """Thesis §6.4: the old leader's reply would be stale, and the new leader has no request."""
    follower = Server(2, term=1)
    follower.receive(Heartbeat, 1)
    follower.call(read, 7)

    follower.receive(kind, 3, term=2)

    assert follower.reads == [ReadState(7, None)]


def test_partitioned_leader_serves_no_reads():
    """§8: it does not know what another leader has committed since."""
    old, new, other = network = trio()
    network.elect(old)
    network.partition({1})
    network.elect(new).call(propose, [b"x"])
    network.deliver()

    old.call(read, 7)
    network.deliver()

    assert (old.raft.role, other.state) == (Role.LEADER, b"x")
    assert old.reads == []


def expire(server):
    """Advance time until a forwarded read times out, while the leader stays in contact."""
    for _ in range(PAPER.election_ticks_max):
        server.tick()
        server.receive(Heartbeat, 1)
