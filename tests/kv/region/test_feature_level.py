"""Negotiation of the cluster's feature level."""

import pytest

from kvorum.kv.region.feature_level import (
    FIRST_REPORTS_MS_MAX,
    REPORT_INTERVAL_MS,
    REPORT_TTL_MS,
    FeatureLevelNegotiation,
)
from kvorum.kv.state.machine import INITIAL_FEATURE_LEVEL, StateMachine
from kvorum.messages.peer import Membership, Snapshot, SupportedLevel
from tests.kv.conftest import make_keyspaces

NEXT = INITIAL_FEATURE_LEVEL + 1


@pytest.fixture
def machine():
    """Return the state of a three-node cluster, on a node with a newer version."""
    machine = StateMachine(make_keyspaces(), Snapshot(0, 0, Membership((1, 2, 3))), b"")
    machine.supported_level = NEXT + 1
    return machine


def test_a_new_cluster_waits_briefly_for_the_report_of_every_member(machine):
    level = FeatureLevelNegotiation(0, 1, is_new_cluster=True)
    level.on_report(SupportedLevel(0, 2, 1, NEXT), now_ms=5)
    assert level.awaits_first_reports(5, machine)
    assert not level.awaits_first_reports(5 + FIRST_REPORTS_MS_MAX, machine)

    level.on_report(SupportedLevel(0, 3, 1, NEXT), now_ms=6)
    assert not level.awaits_first_reports(6, machine)


def test_the_agreed_level_is_the_lowest_that_any_member_supports(machine):
    level = FeatureLevelNegotiation(0, 1)
    level.on_report(SupportedLevel(0, 2, 1, NEXT), now_ms=0)
    assert level.agreed_level(0, machine) == INITIAL_FEATURE_LEVEL

    level.on_report(SupportedLevel(0, 3, 1, NEXT + 1), now_ms=0)
    assert level.agreed_level(0, machine) == NEXT

    machine.feature_level = NEXT
    machine.supported_level = INITIAL_FEATURE_LEVEL
    assert level.agreed_level(0, machine) == NEXT, "the agreed level never decreases"


def test_an_expired_report_does_not_count(machine):
    """Its sender may have been downgraded since."""
    level = FeatureLevelNegotiation(0, 1)
    level.on_report(SupportedLevel(0, 2, 1, NEXT), now_ms=0)
    level.on_report(SupportedLevel(0, 3, 1, NEXT), now_ms=REPORT_TTL_MS)

    assert level.agreed_level(REPORT_TTL_MS, machine) == INITIAL_FEATURE_LEVEL


def test_a_follower_reports_to_each_leader_until_the_level_has_risen(machine):
    level = FeatureLevelNegotiation(0, 1)
    assert level.turn(0, machine, leader=0) == []
    assert level.turn(0, machine, leader=1) == []
    assert level.turn(0, machine, leader=2) == [SupportedLevel(0, 1, 2, NEXT + 1)]
    assert level.turn(REPORT_INTERVAL_MS - 1, machine, leader=2) == []
    assert level.turn(REPORT_INTERVAL_MS - 1, machine, leader=3) == [
        SupportedLevel(0, 1, 3, NEXT + 1)
    ]
    assert level.turn(2 * REPORT_INTERVAL_MS, machine, leader=3) == [
        SupportedLevel(0, 1, 3, NEXT + 1)
    ]

    machine.feature_level = machine.supported_level
    assert level.turn(9 * REPORT_INTERVAL_MS, machine, leader=3) == []
