"""When the Raft actor wakes the KVServer."""

from types import SimpleNamespace
from typing import Any

from kvorum.actors.raft import ServerQueue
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
