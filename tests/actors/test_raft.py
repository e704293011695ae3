"""When the Raft actor ticks, and when it wakes the KVServer."""

from contextlib import closing
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest
import zmq

from kvorum.actors.raft import LATE_TICKS_MAX, RaftActor, ServerQueue
from kvorum.messages.local import Committed, Proposed, ReadIndexResponse
from kvorum.raft.state.record import Role

PROPOSED, COMMITTED = Proposed(0, 1, 1, 1), Committed(0, 1, ())


def queue_of(role):
    store: Any = SimpleNamespace(peers={0: SimpleNamespace(raft=SimpleNamespace(role=role))})
    return ServerQueue(store)


def test_a_proposals_index_is_sent_together_with_its_commit():
    queue = queue_of(Role.LEADER)
    queue.add([PROPOSED])
    was_due = queue.is_due
    queue.add([COMMITTED])

    assert (was_due, queue.is_due) == (False, True)
    assert queue.take() == [PROPOSED, COMMITTED]


def test_a_followers_commits_wait_for_the_next_tick():
    queue = queue_of(Role.FOLLOWER)
    queue.add([COMMITTED])
    was_due = queue.is_due
    queue.tick()

    assert (was_due, queue.is_due) == (False, True)


def test_a_follower_that_serves_linearizable_reads_applies_at_once():
    queue = queue_of(Role.FOLLOWER)
    queue.add([ReadIndexResponse(0, 1, 1)])
    queue.take()
    queue.add([COMMITTED])

    assert queue.is_due


@pytest.mark.parametrize(("elapsed", "delivered"), [(5, 5), (1_000_000, LATE_TICKS_MAX + 1)])
def test_a_turn_begins_with_the_ticks_that_passed_during_a_pause(monkeypatch, elapsed, delivered):
    clock, store = Mock(), Mock()
    clock.clock_gettime_ns.side_effect = [0, elapsed * 10_000_000]
    monkeypatch.setattr("kvorum.actors.raft.time", clock)
    monkeypatch.setattr(RaftActor, "tick", lambda _: None)

    with (
        zmq.Context() as context,
        closing(RaftActor(context, store, Mock(), Mock(), 10, Mock())) as actor,
    ):
        actor.begin_turn(has_messages=True)

    assert store.tick.call_count == delivered
