"""Tests for raft/state/record.py: settings, and holding messages until state is durable."""

import pytest
from msgspec.structs import replace

from kvorum.messages.codec import FRAME_BYTES_MAX
from kvorum.messages.peer import (
    AppendEntries,
    HardState,
    Heartbeat,
    HeartbeatReply,
    RequestVote,
    RequestVoteReply,
)
from kvorum.raft.state.record import RaftConfig, Write
from tests.support.network import Server, commands


@pytest.mark.parametrize(
    "overrides",
    [
        {"heartbeat_ticks": 0},
        {"heartbeat_ticks": 15},
        {"election_ticks_min": 30},
        {"election_ticks_max": 15},
        {"lease_drift_percent": -1},
        {"append_bytes_max": 0},
        {"append_bytes_max": FRAME_BYTES_MAX},
        {"inflight_messages_max": 0},
        {"inflight_bytes_max": 0},
        {"unapplied_bytes_max": 0},
        {"apply_bytes_max": 0},
        {"snapshot_window_bytes": 0},
        {"snapshot_retry_ticks": 0},
        {"transfer_ticks_max": 0},
        {"disk_stall_ticks_max": 0},
        {"lease_drift_percent": 100},
        {"lease_reads": True, "check_quorum": False},
    ],
    ids=str,
)
def test_inconsistent_settings_are_rejected_at_start(overrides):
    with pytest.raises(AssertionError):
        Server(1, config=RaftConfig()._replace(**overrides))


@pytest.mark.parametrize(("drift_percent", "ticks"), [(0, 13), (10, 11), (50, 6), (99, 0)])
def test_lease_is_shorter_than_the_no_vote_period(drift_percent, ticks):
    """It is reduced by two ticks for tick granularity, and then by the allowed drift."""
    config = RaftConfig(election_ticks_min=15, lease_drift_percent=drift_percent)

    assert config.lease_ticks() == ticks


def test_last_index_of_a_write():
    write = Write(1, HardState(1, 0, 0), None, None, 5, commands(1, 1), ())

    assert write.last_index == 6
    assert replace(write, entries=()).last_index == 4, "an empty write ends just before first_index"


def test_reply_waits_until_its_term_is_durable():
    """Otherwise a crash could make the server forget a term that it has revealed."""
    follower = Server(1)
    follower.disk_paused = True

    follower.receive(Heartbeat, 2, term=1, read_round=3)
    assert follower.sent(HeartbeatReply) == []

    follower.finish_write()
    assert [reply.read_round for reply in follower.sent(HeartbeatReply)] == [3]


def test_reply_in_a_durable_term_is_sent_immediately():
    """A follower's slow disk must not cost the leader its quorum."""
    follower = Server(1, term=1)
    follower.disk_paused = True
    follower.receive(AppendEntries, 2, entries=commands(1))
    assert follower.writing is not None

    follower.receive(Heartbeat, 2, read_round=3)

    assert [reply.read_round for reply in follower.sent(HeartbeatReply)] == [3]


def test_only_the_latest_held_reply_of_each_type_is_kept():
    """This bounds the backlog behind a slow disk."""
    follower = Server(1)
    follower.disk_paused = True
    follower.receive(Heartbeat, 2, term=1)
    for number in range(5):
        follower.receive(Heartbeat, 2, read_round=number + 1)
    follower.receive(RequestVote, 3)
    assert len(follower.raft.after_write) == 2

    follower.finish_write()

    assert [
        reply.read_round for reply in follower.sent_messages if type(reply) is HeartbeatReply
    ] == [5]
    assert [reply.target for reply in follower.sent(RequestVoteReply)] == [3]
