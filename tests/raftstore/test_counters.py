"""raftstore/counters.py: how long turns, writes and commits take."""

import pytest

from kvorum.raftstore.counters import RaftCounters


@pytest.fixture
def counters():
    """The counters of a node that has just started."""
    return RaftCounters()


def counted(counters):
    """All counters that are not 0, without the lengths of single durations."""
    return {name: count for name, count in counters.counted() if count and "_ns_" not in name}


def test_a_turn_lasts_from_its_first_message_to_its_end(counters):
    """A turn without messages does not count."""
    counters.on_message(100)
    counters.on_message(150)
    counters.on_end(180, 0, 0)
    counters.on_end(300, 0, 0)

    assert counted(counters) == {"raft_turns": 1, "raft_busy_ns": 80}


def test_a_write_lasts_until_the_log_writer_reports_it(counters):
    """A write of only a term or a vote does not count."""
    counters.on_write(100, 3)
    counters.on_written(900, 500)
    counters.on_write(1_000, 0)
    counters.on_written(9_000, 5_000)

    assert counted(counters) == {
        "writes": 1,
        "entries": 3,
        "writes_ns": 800,
        "syncs": 1,
        "syncs_ns": 500,
    }


def test_a_commit_lasts_from_the_append_to_its_last_entry(counters):
    """Entries appended meanwhile are not timed; the next ones are."""
    counters.on_end(100, 7, 4)
    counters.on_end(200, 9, 6)
    counters.on_end(300, 9, 7)
    counters.on_end(400, 9, 9)
    counters.on_end(500, 11, 9)
    counters.on_end(540, 11, 11)

    assert counted(counters) == {"commits": 2, "commits_ns": 200 + 40}


def test_commits_of_another_leader_are_not_timed(counters):
    """A server that loses leadership stops the clock."""
    counters.on_end(100, 7, 4)
    counters.on_end(200, 0, 4)
    counters.on_end(300, 0, 7)

    assert counted(counters) == {}
