"""Tests for raft/invariants.py: violate each invariant, and expect the check to fail."""

import pytest

from kvorum.messages.peer import RequestVote
from kvorum.raft import core
from kvorum.raft.invariants import check
from kvorum.raft.state.progress import Progress
from kvorum.raft.state.record import Raft, ReadRound, Role
from tests.support.network import PAPER, Server, commands


@pytest.mark.parametrize(
    ("field", "value", "message"),
    [
        ("saved_index", 1, "compacted past the saved state"),
        ("saved_index", 4, "compacted past the saved state"),
        ("last_applied", 5, "applied past the commit"),
        ("applying_index", 2, "applied past the commit"),
        ("applying_index", 6, "applied past the commit"),
        ("commit_index", 3, "applied past the commit"),
        ("commit_index", 9, "commit index past the end"),
    ],
)
def test_indexes_must_be_ordered(field, value, message):
    """The order is truncated <= saved <= applied <= applying <= commit <= last."""
    raft = valid_follower()

    setattr(raft, field, value)

    with pytest.raises(AssertionError, match=message):
        check(raft)


@pytest.mark.parametrize(
    ("stable", "message"),
    [(1, "stable index outside"), (9, "stable index outside"), (3, "not durable")],
)
def test_only_durable_entries_are_applied(stable, message):
    """Otherwise a crash could leave the saved state ahead of the log."""
    raft = valid_follower()

    raft.log.stable_index = stable

    with pytest.raises(AssertionError, match=message):
        check(raft)


@pytest.mark.parametrize(
    ("changes", "message"),
    [
        ({"current_term": 2}, "term decreased"),
        ({"commit_index": 4}, "commit index decreased"),
        ({"last_applied": 2, "saved_index": 2}, "applied index decreased"),
        ({"voted_for": 3}, "voted twice"),
        ({"voted_for": 0}, "voted twice"),
    ],
)
def test_term_vote_and_indexes_cannot_regress(changes, message):
    raft = valid_follower()

    for name, value in changes.items():
        setattr(raft, name, value)

    with pytest.raises(AssertionError, match=message):
        check(raft)


def test_vote_may_change_with_the_term():
    """§5.2: a server may cast one vote in each term."""
    raft = valid_follower()
    raft.current_term, raft.voted_for = 4, 3
    check(raft)
    raft.current_term, raft.voted_for = 5, 0
    check(raft)
    raft.voted_for = 2
    check(raft)


@pytest.mark.parametrize(
    "changes",
    [
        {"progress": {2: Progress(1)}},
        {"read_rounds": [ReadRound(1, 0, ())]},
        {"transferee": 2},
        {"leader_id": 1},
        {"role": Role.CANDIDATE},
        {"role": Role.LEADER, "leader_id": 1},
    ],
    ids=str,
)
def test_state_must_match_the_role(changes):
    """§5.2: a follower has no leader state, and a candidate has voted for itself."""
    raft = valid_follower()

    for name, value in changes.items():
        setattr(raft, name, value)

    with pytest.raises(AssertionError):
        check(raft)


@pytest.mark.parametrize("changes", [{"leader_id": 2}, {"durable_vote": 2}, {"durable_term": 0}])
def test_leader_must_name_itself_and_have_a_durable_vote(changes):
    raft = Server(1).lead().raft
    check(raft)

    for name, value in changes.items():
        setattr(raft, name, value)

    with pytest.raises(AssertionError):
        check(raft)


@pytest.mark.parametrize(
    "call", [core.ready, lambda raft: core.step(raft, RequestVote(0, 3, 1, 4, 9, 3, True))]
)
def test_a_violation_stops_output_and_votes(call):
    raft = valid_follower()
    raft.last_applied = 1

    with pytest.raises(AssertionError, match="compacted past the saved state"):
        call(raft)


def valid_follower() -> Raft:
    """Return a follower with truncated=2, saved=applied=3, applying=4, commit=5 and last=6."""
    server = Server(1, log=(1, 1, 3, 3, 3), term=3, voted_for=2, commit=3)
    server.config = PAPER._replace(log_trailing_entries=1)
    raft = server.raft
    raft.config = server.config
    server.save()
    assert raft.log.truncated_index == 2
    raft.log.append(commands(3))
    raft.applying_index, raft.commit_index, raft.log.stable_index = 4, 5, 5
    check(raft)
    return raft
