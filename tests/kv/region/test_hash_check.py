"""kv/region/hash_check.py: S6, a node that holds another state than a majority finds it out."""

import pytest

from kvorum.kv.region.hash_check import CHECK_MS, HashCheck, StateMismatch
from kvorum.kv.state.machine import StateMachine
from kvorum.messages.peer import NOOP, Entry, Membership, Snapshot, StateHashReply, StateHashRequest
from tests.kv.conftest import stores_of

OTHER = 4711
"""A hash that no state here has."""


class Checked:
    """Node 1 and its state machine, which has applied one entry."""

    def __init__(self, membership) -> None:
        self.machine = StateMachine(stores_of(), Snapshot(0, 0, membership), b"")
        self.check = HashCheck(1)
        self.now_ms = 0
        self.apply()

    def apply(self):
        """One more entry is committed."""
        self.machine.apply(self.machine.applied_index + 1, Entry(1, NOOP, b""))

    def turn(self, pass_ms=0):
        """What it sends after this time."""
        self.now_ms += pass_ms
        return self.check.turn(self.now_ms, self.machine)

    def hear(self, source, found=None, index=1):
        """A node tells its hash, without one the same as here."""
        own = self.machine.hash_at(index)
        assert own is not None
        message = StateHashReply(0, source, 1, index, own if found is None else found)
        self.check.on_answer(message, self.machine)


@pytest.fixture
def node():
    """In a cluster of three."""
    return Checked(Membership((1, 2, 3)))


def questions(index, *nodes: int):
    """What node 1 asks these."""
    return [StateHashRequest(0, 1, node, index) for node in nodes]


def test_a_node_asks_all_other_voters(node):
    """About the last entry that it has applied; one question at a time."""
    assert node.turn() == questions(1, 2, 3)
    node.apply()
    assert node.turn(CHECK_MS - 1) == []
    assert node.turn(1) == questions(2, 2, 3)


def test_an_idle_cluster_is_silent(node):
    """Once a majority agrees, nothing is asked until something is applied."""
    node.turn()
    assert node.turn(CHECK_MS) == questions(1, 2, 3), "nobody has answered"
    node.hear(2)
    assert node.turn(CHECK_MS) == []

    node.apply()
    assert node.turn() == questions(2, 2, 3)


def test_a_node_that_a_majority_contradicts_stops(node):
    """S6: it says which nodes, and what to do."""
    node.turn()
    node.hear(2, OTHER)

    with pytest.raises(StateMismatch, match="1 is not that of the majority, nodes 2 and 3: `kv"):
        node.hear(3, OTHER)


def test_one_answer_twice_is_no_majority(node):
    """Networks repeat messages."""
    node.turn()
    node.hear(2, OTHER)
    node.hear(2, OTHER)


def test_a_right_node_goes_on_beside_a_wrong_one(node):
    """That one finds out by itself."""
    node.turn()
    node.hear(2, OTHER)
    node.hear(3)

    assert node.turn(CHECK_MS) == []
    assert node.check.disagreement == ""


def test_nodes_that_differ_without_a_majority_are_named(node):
    """A missing answer decides nothing, and neither do three different ones."""
    node.turn()
    node.hear(2, OTHER)
    node.turn(CHECK_MS)
    expected = "at index 1 the states of nodes 1 and 2 differ, and no majority has the same"
    assert node.check.disagreement == expected

    node.hear(2, OTHER)
    node.hear(3, OTHER + 1)
    assert node.check.disagreement == expected
    node.hear(2)
    assert node.check.disagreement == ""


def test_while_the_membership_is_joint_both_majorities_count():
    """As in every decision (thesis §4.3)."""
    node = Checked(Membership((1, 2, 3), (1, 4, 5)))
    assert node.turn() == questions(1, 2, 3, 4, 5)
    for other in (2, 3, 4):
        node.hear(other, OTHER)

    with pytest.raises(StateMismatch):
        node.hear(5, OTHER)


def test_a_learner_is_checked_too():
    """It serves reads; its own hash is no vote."""
    node = Checked(Membership((2, 3), learners=(1,)))
    assert node.turn() == questions(1, 2, 3)
    node.hear(2)
    assert node.turn(CHECK_MS) == questions(1, 2, 3)

    node.hear(2, OTHER)
    with pytest.raises(StateMismatch):
        node.hear(3, OTHER)


def test_a_late_answer_is_dropped(node):
    """Only one question is open."""
    node.turn()
    node.apply()
    node.turn(CHECK_MS)
    node.hear(2, OTHER)
    node.hear(3, OTHER)


def test_an_answer_waits_until_the_entry_is_applied(node):
    """The node that asks may be ahead; of several questions the latest counts."""
    node.turn()
    for index in (2, 3):
        node.check.on_question(StateHashRequest(0, 2, 1, index))
    node.apply()
    assert node.turn() == []

    node.apply()
    own = node.machine.hash_at(3)
    assert node.turn() == [StateHashReply(0, 1, 2, 3, own)]
    assert node.turn() == []


def test_what_is_forgotten_is_not_answered(node):
    """The other node asks again about a later entry."""
    node.turn()
    node.check.on_question(StateHashRequest(0, 2, 1, 0))
    restarted = StateMachine(node.machine.stores, node.machine.applied, node.machine.meta())

    assert node.check.turn(0, restarted) == []
