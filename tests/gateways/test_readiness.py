"""Liveness and readiness checks."""

import pytest

from kvorum.gateways.readiness import UNAPPLIED_MAX, health_problem, readiness_problem
from kvorum.messages.client import Status
from kvorum.messages.health import NOT_REPORTED, health_of

FOLLOWER = Status(1, "kvorum", 1, "node1", "follower", 2, 3, 5_000, 5_000, 5_000, 0, 0, 4711)

UNREADY = {
    "bootstrapping": (FOLLOWER._replace(reason="node2 is missing"), "node2"),
    "no leader": (FOLLOWER._replace(leader=0), "no leader"),
    "catching up": (FOLLOWER._replace(applied_index=1_000), "4,000 committed entries"),
}


@pytest.mark.parametrize(("status", "reason"), UNREADY.values(), ids=UNREADY)
def test_an_unready_node_gives_a_reason_and_stays_healthy(status, reason):
    assert reason in readiness_problem(status, NOT_REPORTED)
    assert health_problem(status) == ""


def test_an_unresponsive_node_is_neither_healthy_nor_ready():
    assert health_problem(None) == readiness_problem(None, NOT_REPORTED) != ""


def test_only_the_excluded_checks_are_ignored():
    assert "hung" in readiness_problem(FOLLOWER, health_of({"disk_hung": 1}), excluded=["etcd"])
    assert readiness_problem(FOLLOWER, health_of({"disk_hung": 1}), excluded=["disk"]) == ""


def test_a_slightly_lagging_follower_is_ready():
    assert readiness_problem(FOLLOWER, NOT_REPORTED) == ""
    assert (
        readiness_problem(FOLLOWER._replace(applied_index=5_000 - UNAPPLIED_MAX), NOT_REPORTED)
        == ""
    )


def test_an_exhausted_disk_makes_only_a_follower_unready():
    exhausted = health_of({"disk_full": 1, "disk_exhausted": 1})
    leader = FOLLOWER._replace(role="leader", leader=FOLLOWER.node)

    assert "cannot store" in readiness_problem(FOLLOWER, exhausted)
    assert readiness_problem(FOLLOWER, exhausted, excluded=["disk"]) == ""
    assert readiness_problem(leader, exhausted) == ""
    assert "hung" in readiness_problem(leader, health_of({"disk_exhausted": 1, "disk_hung": 1}))
    assert readiness_problem(FOLLOWER, health_of({"disk_full": 1, "disk_exhausted": 0})) == ""
