"""The Raft actor times its turns, log writes and commits."""

import pytest

from kvorum.raftstore.trace import RaftCounters


@pytest.fixture
def counters():
    return RaftCounters()


def nonzero(counters):
    """Return the nonzero counters, without histogram buckets."""
    return {name: count for name, count in counters.counters() if count and "_ns_" not in name}


def test_turns_are_counted_and_timed(counters):
    counters.on_turn(50)
    counters.on_turn(30)

    assert nonzero(counters) == {"raft_turns": 2, "raft_busy_ns": 80}


def test_only_writes_with_entries_are_timed(counters):
    counters.on_write(100, 7, 3)
    counters.on_write(200, 0, 0)
    counters.on_written(300, 0, 50)
    counters.on_written(900, 7, 500)
    counters.on_write(1_000, 7, 0)
    counters.on_written(9_000, 7, 5_000)

    assert nonzero(counters) == {
        "writes": 1,
        "entries": 3,
        "writes_ns": 800,
        "syncs": 1,
        "syncs_ns": 500,
    }


def test_one_commit_is_timed_at_a_time(counters):
    counters.on_progress(100, 7, 4)
    counters.on_progress(200, 9, 6)
    counters.on_progress(300, 9, 7)
    counters.on_progress(400, 9, 9)
    counters.on_progress(500, 11, 9)
    counters.on_progress(540, 11, 11)

    assert nonzero(counters) == {"commits": 2, "commits_ns": 200 + 40}


def test_losing_leadership_abandons_the_commit_timer(counters):
    counters.on_progress(100, 7, 4)
    counters.on_progress(200, 0, 4)
    counters.on_progress(300, 0, 7)

    assert nonzero(counters) == {}
