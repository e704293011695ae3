"""Tests for raft/reads.py: heartbeat rounds, follower reads, leases and failed reads."""

import pytest

from kvorum.messages.peer import Heartbeat, HeartbeatReply, ReadIndex, ReadIndexReply
from kvorum.raft import core
from kvorum.raft.reads import has_lease
from kvorum.raft.state.record import RaftConfig, ReadState, Refusal
from tests.support.network import PAPER, Network, Server

LEASES = RaftConfig(lease_reads=True)


# Rounds of heartbeats.


def test_one_round_serves_all_queued_reads():
    """Thesis §6.4: heartbeats are sent once for any number of reads."""
    leader = ready_leader()
    for context in (1, 2, 3):
        core.read(leader.raft, context)
    leader.call(core.read, 4)
    rounds = {heartbeat.read_round for heartbeat in leader.sent(Heartbeat)}
    assert len(rounds) == 1

    leader.receive(HeartbeatReply, 2, read_round=max(rounds))

    assert leader.reads == [ReadState(context, 1) for context in (1, 2, 3, 4)]


def test_duplicate_replies_count_once():
    """Thesis §6.4: a majority of distinct voters must acknowledge this round."""
    leader = ready_leader(voters=(1, 2, 3, 4, 5))
    leader.call(core.read, 1)
    number = leader.raft.round_number

    for source, read_round in ((2, number), (2, number), (3, number + 1), (9, number)):
        leader.receive(HeartbeatReply, source, read_round=read_round)
    assert leader.reads == []

    leader.receive(HeartbeatReply, 3, read_round=number)
    assert leader.reads == [ReadState(1, 1)]


def test_single_voter_confirms_its_own_reads():
    """Thesis §6.4: no other server can be elected, so each round is confirmed immediately."""
    server = Server(1, voters=(1,), config=LEASES)
    server.tick(LEASES.election_ticks_min)
    server.lead().call(core.read, 1)
    assert server.reads == [ReadState(1, 1)]

    server.tick(500)
    assert not server.raft.rounds_sent, "confirmed rounds must not accumulate"
    assert has_lease(server.raft)


def test_unanswered_rounds_without_reads_are_not_stored():
    """Without CheckQuorum a leader can stay partitioned forever, so they would pile up."""
    leader = ready_leader()

    leader.tick(1_000)

    assert not leader.raft.rounds_sent


def test_reads_are_bounded():
    """At the limit, a leader refuses local reads and drops forwarded ones."""
    leader = ready_leader(config=PAPER._replace(reads_max=2))
    assert leader.call(core.read, 1) is None
    leader.receive(ReadIndex, 2, read_id=7)

    assert leader.call(core.read, 2) is Refusal.OVERLOADED
    leader.receive(ReadIndex, 3, read_id=8)
    leader.receive(HeartbeatReply, 2, read_round=leader.raft.round_number)

    assert leader.reads == [ReadState(1, 1)]
    assert [(reply.target, reply.read_id) for reply in leader.sent(ReadIndexReply)] == [(2, 7)]
    assert leader.call(core.read, 2) is None


def test_deposed_leader_fails_pending_reads():
    """Its commit index may be stale, so clients must retry with the next leader."""
    leader = ready_leader()
    leader.call(core.read, 1)
    leader.receive(ReadIndex, 2, read_id=7)
    leader.call(core.read, 3)

    leader.receive(Heartbeat, 3, term=2)

    assert leader.reads == [ReadState(1, None), ReadState(3, None)]
    assert leader.sent(ReadIndexReply) == []


def test_deposed_leader_fails_reads_that_have_no_round_yet():
    leader = Server(1).lead()
    leader.call(core.read, 1)

    leader.receive(Heartbeat, 3, term=2)

    assert leader.reads == [ReadState(1, None)]


# Reads at followers.


def test_each_read_index_request_has_its_own_id():
    """A delayed reply to an earlier request must not match the next one (etcd #20418)."""
    follower = follower_of(2)
    follower.call(core.read, 1)
    (first,) = follower.sent(ReadIndex)
    follower.tick(PAPER.election_ticks_min - 1)
    follower.receive(Heartbeat, 2)
    follower.tick(PAPER.election_ticks_min - 1)
    follower.receive(Heartbeat, 2)
    follower.tick(2)
    assert follower.reads == [ReadState(1, None)], "timed out"

    follower.call(core.read, 1)
    (second,) = follower.sent(ReadIndex)
    assert second.read_id != first.read_id
    follower.receive(ReadIndexReply, 2, read_id=first.read_id, read_index=9)

    assert follower.reads == [ReadState(1, None)]


def test_reads_are_forwarded_only_when_the_term_is_durable():
    """Only the latest message of each type is held for the disk, so earlier reads would be lost."""
    follower = Server(1)
    follower.disk_paused = True
    follower.receive(Heartbeat, 2, term=1)
    follower.call(core.read, 1)
    follower.call(core.read, 2)
    assert follower.sent(ReadIndex) == []

    follower.finish_write()
    (request,) = follower.sent(ReadIndex)
    follower.receive(ReadIndexReply, 2, read_id=request.read_id, read_index=9)

    assert follower.reads == [ReadState(1, 9), ReadState(2, 9)]


def test_unforwarded_reads_fail_when_the_term_changes():
    follower = Server(1)
    follower.disk_paused = True
    follower.receive(Heartbeat, 2, term=1)
    follower.call(core.read, 1)

    follower.receive(Heartbeat, 3, term=2)

    assert follower.reads == [ReadState(1, None)]


def test_read_without_a_known_leader_is_refused():
    assert Server(1).call(core.read, 1) is Refusal.NOT_LEADER


def test_only_a_leader_answers_read_index_requests():
    follower = follower_of(2)

    follower.receive(ReadIndex, 3, read_id=7)

    assert follower.sent(ReadIndexReply) == []


# Leases.


@pytest.mark.parametrize("config", [PAPER, RaftConfig()])
def test_lease_reads_are_opt_in(config):
    leader = ready_leader(config=config)
    leader.receive(HeartbeatReply, 2, read_round=leader.raft.round_number)

    leader.call(core.read, 1, lease=True)

    assert (leader.reads, len(leader.sent(Heartbeat))) == ([], 2)


def test_reply_to_an_expired_round_grants_no_lease():
    """The lease is measured from when the heartbeat was sent, however late the reply is."""
    leader = leader_with_lease()
    leader.tick(LEASES.lease_ticks() - 1)
    late = leader.raft.round_number
    leader.tick(LEASES.lease_ticks())

    leader.receive(HeartbeatReply, 2, read_round=late)

    assert not has_lease(leader.raft)


def test_transfer_disables_leases_for_the_term():
    """The transferee can be elected even while voters are in contact with the old leader."""
    leader = leader_with_lease()

    leader.call(core.transfer_leader, 2)
    leader.tick(LEASES.transfer_ticks_max // 2)
    leader.receive(HeartbeatReply, 2, read_round=leader.raft.round_number)

    assert not has_lease(leader.raft)


def test_heartbeats_renew_the_lease():
    network = Network(*(Server(server_id, config=LEASES) for server_id in (1, 2, 3)))
    for server in network:
        server.tick(LEASES.election_ticks_min - 1)
    network.tick(LEASES.election_ticks_max)
    (leader,) = [server for server in network if server.raft.progress]

    for _ in range(50):
        network.tick()
        assert has_lease(leader.raft)


def ready_leader(
    *,
    voters: tuple[int, ...] = (1, 2, 3),
    learners: tuple[int, ...] = (),
    config: RaftConfig = PAPER,
) -> Server:
    """Return a leader whose no-op is committed, with its sent messages cleared."""
    leader = Server(1, voters=voters, learners=learners, config=config).lead()
    leader.acked_by(*voters[1:])
    leader.sent_messages.clear()
    return leader


def leader_without_lease() -> Server:
    """Return a newly elected leader with lease reads enabled."""
    leader = Server(1, config=LEASES)
    leader.tick(LEASES.election_ticks_min)
    return leader.lead()


def leader_with_lease() -> Server:
    """Return a leader whose lease started in the current tick."""
    leader = leader_without_lease().acked_by(2)
    leader.receive(HeartbeatReply, 2, read_round=leader.raft.round_number)
    assert has_lease(leader.raft)
    leader.sent_messages.clear()
    return leader


def follower_of(leader: int) -> Server:
    follower = Server(1)
    follower.receive(Heartbeat, leader, term=1)
    return follower
