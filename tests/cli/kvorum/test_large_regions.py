"""Commands wait for a long copy, and say what to do if it lacks room."""

from itertools import count
from unittest.mock import Mock

import pytest

from kvorum import OutcomeUnknown
from kvorum.cli.kvorum.region import _check_has_room
from kvorum.client.admin import region_admin
from kvorum.cluster.doctor.checks import diagnose
from kvorum.cluster.doctor.survey import NodeFacts, Survey
from kvorum.cluster.status.regions import wait_for_regions
from kvorum.config import ConfigError, NodeAddress
from kvorum.messages.health import health_of
from tests.cli.kvorum.statuses import cluster_with, region

MOVING = region("leaving", "voter", "voter", "joining")


def copy_that_keeps_starting_over(clock):
    """Advance by one percent in two minutes, up to 49% at 5,880 s."""
    for now in count(0, 30):
        clock.return_value = now
        yield MOVING._replace(progress=now // 120 % 50)


def test_a_member_command_waits_as_long_as_a_copy_advances(monkeypatch):
    clock = Mock(return_value=0)
    monkeypatch.setattr("kvorum.client.admin.progress.monotonic", clock)
    maps = map(cluster_with, copy_that_keeps_starting_over(clock))
    on_progress = Mock()

    obstacle = wait_for_regions(maps, "node1", lambda each: each.held_by(1), on_progress)

    assert "no progress" in obstacle
    assert clock() == 5_880 + 600
    on_progress.assert_any_call("node1: 0 of 1 regions (region 7: 49% copied)", 0, 1)


@pytest.mark.parametrize(("timeout", "ends_at"), [(None, 5_880 + 600), (900, 900)])
def test_a_call_without_a_timeout_waits_as_long_as_a_copy_advances(monkeypatch, timeout, ends_at):
    clock = Mock(return_value=0)
    monkeypatch.setattr("kvorum.client.admin.progress.monotonic", clock)
    monkeypatch.setattr(region_admin, "monotonic", clock)
    change = region_admin._Change("the move", timeout, lambda each: each.id == 7)
    current = [MOVING]

    def list_all(**_: object):
        yield
        return current

    def keep_waiting():
        for info in copy_that_keeps_starting_over(clock):
            current[0] = info
            list(change.pause())

    monkeypatch.setattr(region_admin, "list_all", list_all)
    with pytest.raises(OutcomeUnknown):
        keep_waiting()

    assert clock() == ends_at


def test_a_move_to_a_node_without_room_is_refused():
    clerk = Mock()
    clerk.admin.counters.return_value = {"disk_free_bytes": 2**30}

    with pytest.raises(ConfigError, match="choose another node"):
        _check_has_room(clerk, Mock(), MOVING._replace(size=2**31), 5)


@pytest.mark.parametrize(
    ("counter", "fix"),
    [
        ("snapshots_without_room", "enlarge the disk"),
        ("repairs_without_room", "Add a node"),
        ("disk_unreturned_bytes", "restart the node"),
    ],
)
def test_doctor_says_what_to_do_about_disk_space(counter, fix):
    node = NodeFacts(NodeAddress("node1", 1, "127.0.0.1", 1, 2), health=health_of({counter: 1}))

    findings = diagnose(Survey([node], leader=node), 60)

    assert [each.result for each in findings if fix in each.fix] == ["warning"]
