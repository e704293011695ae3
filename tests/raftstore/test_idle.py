"""How many ticks the Raft actor may sleep through."""

import pytest

from kvorum.messages.peer import Heartbeat, ReadIndex, ReadIndexReply
from kvorum.raft import core, snapshot
from kvorum.raft.state.record import RaftConfig, Role
from kvorum.raftstore.store import idle_ticks
from tests.support.network import PAPER, Server

QUORUM = PAPER._replace(check_quorum=True)


def leader(config: RaftConfig = PAPER) -> Server:
    """Return a leader whose followers have its whole log."""
    return Server(1, config=config).lead().acked_by(2, 3)


def after_ticks(raft, ticks):
    """Tick the core this many times."""
    for _ in range(ticks):
        core.tick(raft)
    return raft


def test_a_leader_sleeps_until_its_heartbeat():
    raft = leader().raft
    after_ticks(raft, 5 - raft.heartbeat_elapsed)

    assert idle_ticks(raft) == 4
    assert idle_ticks(after_ticks(raft, 3)) == 1
    assert idle_ticks(after_ticks(raft, 1)) == 0
    assert idle_ticks(after_ticks(raft, 1)) == 4


def test_a_leader_sleeps_through_its_heartbeats_only_if_it_is_alone():
    alone = Server(1, voters=(1,)).lead()
    with_learner = Server(1, voters=(1,), learners=(2,)).lead()

    assert idle_ticks(with_learner.raft) < PAPER.heartbeat_ticks < idle_ticks(alone.raft)


def test_a_leader_wakes_to_check_its_quorum():
    """Thesis §6.2: the quorum check may be due before the next heartbeat."""
    raft = leader(QUORUM._replace(heartbeat_ticks=14)).raft
    raft.heartbeat_elapsed = 0
    raft.election_elapsed = raft.config.election_ticks_max - 3

    assert idle_ticks(raft) == 2


def test_a_follower_sleeps_until_just_before_it_would_campaign():
    server = Server(1)
    raft = server.raft
    core.step(raft, Heartbeat(0, 2, 1, 0, 0, 0))
    assert idle_ticks(raft) == raft.election_timeout - 2

    after_ticks(raft, raft.election_timeout - 1)
    assert (idle_ticks(raft), raft.role) == (0, Role.FOLLOWER)
    assert after_ticks(raft, 1).role is not Role.FOLLOWER


def propose(raft):
    """Append an entry that is not committed yet."""
    core.propose(raft, (b"x",))


def read(raft):
    """Request a read that needs a heartbeat round."""
    core.read(raft, 1)


def begin_round(raft):
    """Start a round that no follower has answered."""
    core.read(raft, 1)
    core.ready(raft)


def start_transfer(raft):
    """Start a leadership transfer to a follower that is behind."""
    core.propose(raft, (b"x",))
    raft.commit_index = raft.log.last_index
    core.transfer_leader(raft, 2)


def send_snapshot(raft):
    """Start sending a snapshot, whose chunks may need to be resent."""
    raft.progress[2].become_snapshot(snapshot.base(raft))


@pytest.mark.parametrize("wait", [propose, read, begin_round, start_transfer, send_snapshot])
def test_a_leader_that_waits_for_followers_does_not_sleep(wait):
    raft = leader().raft
    after_ticks(raft, 5 - raft.heartbeat_elapsed)
    assert idle_ticks(raft) > 0

    wait(raft)

    assert idle_ticks(raft) == 0


def test_a_follower_with_forwarded_reads_does_not_sleep():
    """A tick may time them out."""
    raft = Server(1).raft
    core.step(raft, Heartbeat(0, 2, 1, 0, 0, 0))
    core.read(raft, 1)
    assert idle_ticks(raft) == 0
    (request,) = [
        message for message in core.ready(raft).messages if isinstance(message, ReadIndex)
    ]
    assert idle_ticks(raft) == 0

    core.step(raft, ReadIndexReply(0, 2, 1, 0, request.read_id, 0))
    core.ready(raft)

    assert idle_ticks(raft) > 0


def test_a_server_that_waits_for_its_disk_does_not_sleep():
    """Ticks measure how long the write takes."""
    server = Server(1)
    server.disk_paused = True
    core.step(server.raft, Heartbeat(0, 2, 1, 5, 0, 0))
    assert core.ready(server.raft).write is not None

    assert idle_ticks(server.raft) == 0


def test_a_candidate_does_not_sleep():
    raft = Server(1).raft
    after_ticks(raft, raft.election_timeout)

    assert (raft.role, idle_ticks(raft)) == (Role.CANDIDATE, 0)
