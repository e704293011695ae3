"""kv/state/feature_level.py: the level rises when all members know a higher one."""

import pytest

from kvorum.kv.state.feature_level import TELL_MS, VALID_MS, FeatureLevel
from kvorum.kv.state.machine import INITIAL_FEATURE_LEVEL, StateMachine
from kvorum.messages.peer import Membership, Snapshot, SupportedLevel
from tests.kv.conftest import stores_of

NEXT = INITIAL_FEATURE_LEVEL + 1


@pytest.fixture
def machine():
    """The state of a cluster of three nodes; this one has a newer program."""
    machine = StateMachine(stores_of(), Snapshot(0, 0, Membership((1, 2, 3))), b"")
    machine.supported_level = NEXT + 1
    return machine


def test_the_level_is_what_all_members_know(machine):
    """S2: the oldest program decides."""
    level = FeatureLevel(1)
    level.on_told(SupportedLevel(0, 2, 1, NEXT), now_ms=0)
    assert level.next_level(0, machine) == INITIAL_FEATURE_LEVEL

    level.on_told(SupportedLevel(0, 3, 1, NEXT + 1), now_ms=0)
    assert level.next_level(0, machine) == NEXT

    machine.level = NEXT
    machine.supported_level = INITIAL_FEATURE_LEVEL
    assert level.next_level(0, machine) == NEXT, "it never falls"


def test_a_node_that_is_silent_may_be_an_old_one_again(machine):
    """An upgrade may be taken back as long as the level has not risen."""
    level = FeatureLevel(1)
    level.on_told(SupportedLevel(0, 2, 1, NEXT), now_ms=0)
    level.on_told(SupportedLevel(0, 3, 1, NEXT), now_ms=VALID_MS)

    assert level.next_level(VALID_MS, machine) == INITIAL_FEATURE_LEVEL


def test_a_node_tells_each_leader_until_the_level_has_risen(machine):
    """An older program could do nothing with it, so there is nothing to say in most clusters."""
    level = FeatureLevel(1)
    assert level.turn(0, machine, leader=0) == []
    assert level.turn(0, machine, leader=1) == []
    assert level.turn(0, machine, leader=2) == [SupportedLevel(0, 1, 2, NEXT + 1)]
    assert level.turn(TELL_MS - 1, machine, leader=2) == []
    assert level.turn(TELL_MS - 1, machine, leader=3) == [SupportedLevel(0, 1, 3, NEXT + 1)]
    assert level.turn(2 * TELL_MS, machine, leader=3) == [SupportedLevel(0, 1, 3, NEXT + 1)]

    machine.level = machine.supported_level
    assert level.turn(9 * TELL_MS, machine, leader=3) == []
