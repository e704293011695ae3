"""When the Raft actor ticks."""

from contextlib import closing
from unittest.mock import Mock

import pytest
import zmq

from kvorum.actors.raft import LATE_TICKS_MAX, RaftActor


@pytest.mark.parametrize(("elapsed", "delivered"), [(5, 5), (1_000_000, LATE_TICKS_MAX + 1)])
def test_a_turn_begins_with_the_ticks_that_passed_during_a_pause(monkeypatch, elapsed, delivered):
    clock, store = Mock(), Mock()
    clock.clock_gettime_ns.side_effect = [0, elapsed * 10_000_000]
    monkeypatch.setattr("kvorum.actors.raft.time", clock)
    monkeypatch.setattr(RaftActor, "tick", lambda _: None)

    with (
        zmq.Context() as context,
        closing(RaftActor(context, store, Mock(), Mock(), 10, Mock(), Mock())) as actor,
    ):
        actor.begin_turn(has_messages=True)

    assert store.tick.call_count == delivered
