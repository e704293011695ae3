"""Detection of a replica whose state differs from the majority's."""

import pytest

from kvorum.kv.region.hash_check import CHECK_INTERVAL_MS, HashCheck, StateMismatch
from kvorum.kv.state.machine import StateMachine
from kvorum.messages.peer import NOOP, Entry, Membership, Snapshot, StateHashReply, StateHashRequest
from tests.kv.conftest import make_keyspaces

OTHER = 4711
"""A hash that differs from ours."""


class Replica:
    """Node 1 with a state machine that has applied one entry."""

    def __init__(self, membership) -> None:
        self.machine = StateMachine(make_keyspaces(), Snapshot(0, 0, membership), b"")
        self.check = HashCheck(0, 1)
        self.now_ms = 0
        self.apply()

    def apply(self):
        self.machine.apply(self.machine.applied_index + 1, Entry(1, NOOP, b""))

    def turn(self, pass_ms=0):
        """Advance the clock and return the messages to send."""
        self.now_ms += pass_ms
        return self.check.turn(self.now_ms, self.machine)

    def receive(self, source, value=None, index=1):
        """Deliver another node's hash; by default the same as ours."""
        own = self.machine.hash_at(index)
        assert own is not None
        message = StateHashReply(0, source, 1, index, own if value is None else value)
        self.check.on_reply(message, self.machine)


@pytest.fixture
def node():
    return Replica(Membership((1, 2, 3)))


def requests(index, *nodes: int):
    return [StateHashRequest(0, 1, node, index) for node in nodes]


def test_a_replica_asks_all_other_voters_once_per_interval(node):
    assert node.turn() == requests(1, 2, 3)
    node.apply()
    assert node.turn(CHECK_INTERVAL_MS - 1) == []
    assert node.turn(1) == requests(2, 2, 3)


def test_an_idle_cluster_is_silent(node):
    node.turn()
    assert node.turn(CHECK_INTERVAL_MS) == requests(1, 2, 3), "no reply has arrived"
    node.receive(2)
    assert node.turn(CHECK_INTERVAL_MS) == []

    node.apply()
    assert node.turn() == requests(2, 2, 3)


def test_a_replica_that_the_majority_contradicts_stops(node):
    node.turn()
    node.receive(2, OTHER)

    with pytest.raises(StateMismatch, match=r"index 1 differs .*nodes 2 and 3"):
        node.receive(3, OTHER)


def test_a_duplicated_reply_does_not_make_a_majority(node):
    node.turn()
    node.receive(2, OTHER)
    node.receive(2, OTHER)


def test_a_correct_replica_continues_next_to_a_diverged_one(node):
    node.turn()
    node.receive(2, OTHER)
    node.receive(3)

    assert node.turn(CHECK_INTERVAL_MS) == []
    assert node.check.disagreement == ""


def test_a_disagreement_without_a_majority_is_reported(node):
    node.turn()
    node.receive(2, OTHER)
    node.turn(CHECK_INTERVAL_MS)
    expected = "nodes 1 and 2 have different states at index 1, and no majority agrees"
    assert node.check.disagreement == expected

    node.receive(2, OTHER)
    node.receive(3, OTHER + 1)
    assert node.check.disagreement == expected
    node.receive(2)
    assert node.check.disagreement == ""


def test_a_joint_configuration_needs_both_majorities():
    node = Replica(Membership((1, 2, 3), (1, 4, 5)))
    assert node.turn() == requests(1, 2, 3, 4, 5)
    for other in (2, 3, 4):
        node.receive(other, OTHER)

    with pytest.raises(StateMismatch):
        node.receive(5, OTHER)


def test_a_learner_is_checked_but_does_not_count():
    node = Replica(Membership((2, 3), learners=(1,)))
    assert node.turn() == requests(1, 2, 3)
    node.receive(2)
    assert node.turn(CHECK_INTERVAL_MS) == requests(1, 2, 3)

    node.receive(2, OTHER)
    with pytest.raises(StateMismatch):
        node.receive(3, OTHER)


def test_a_late_reply_is_dropped(node):
    node.turn()
    node.apply()
    node.turn(CHECK_INTERVAL_MS)
    node.receive(2, OTHER)
    node.receive(3, OTHER)


def test_a_reply_waits_until_the_entry_is_applied(node):
    node.turn()
    for index in (2, 3):
        node.check.on_request(StateHashRequest(0, 2, 1, index))
    node.apply()
    assert node.turn() == []

    node.apply()
    own = node.machine.hash_at(3)
    assert node.turn() == [StateHashReply(0, 1, 2, 3, own)]
    assert node.turn() == []


def test_a_request_for_a_discarded_hash_gets_no_reply(node):
    node.turn()
    node.check.on_request(StateHashRequest(0, 2, 1, 0))
    restarted = StateMachine(node.machine.keyspaces, node.machine.applied, node.machine.meta())

    assert node.check.turn(0, restarted) == []
