"""Which nodes may be stopped while some cannot store the leader's entries."""

import pytest

from kvorum.cluster.operations import safety
from kvorum.messages.health import health_of
from tests.cli.kvorum.statuses import cluster_with, region, snapshot

REMEDY = "node2 cannot store writes, so make space on its disk first"


def fill_disks(view, exhausted):
    """Make all nodes refuse new data, and those in `exhausted` store nothing."""
    for node in view.nodes:
        if node.report:
            counters = {"disk_full": 1, "disk_exhausted": int(node.id in exhausted)}
            node.report = node.report._replace(health=health_of(counters))
    return view


@pytest.mark.parametrize(
    ("exhausted", "is_safe"), [((), True), ((1,), True), ((1, 2, 3), True), ((2,), False)]
)
def test_a_node_may_stop_unless_writes_need_it_in_place_of_an_exhausted_one(exhausted, is_safe):
    regions = cluster_with(region("voter", "voter", "voter"))
    fill_disks(regions.members, exhausted)

    for risk in (
        safety.restart_risk(fill_disks(snapshot(3, 1, 2, 3), exhausted), 1, "node1"),
        safety.region_stop_risk(regions, 1, "node1"),
    ):
        assert risk == "" if is_safe else REMEDY in risk


def test_an_exhausted_node_must_keep_running_while_reads_need_it():
    view = fill_disks(snapshot(3, 1, 2), exhausted=[1, 2])
    assert "start the other voters first" in safety.restart_risk(view, 1, "node1")


@pytest.mark.parametrize(("exhausted", "is_safe"), [((1,), True), ((2,), False), ((1, 2), False)])
def test_a_rebuild_needs_a_quorum_that_can_store_writes(exhausted, is_safe):
    regions = cluster_with(region("voter", "voter", "voter"))
    fill_disks(regions.members, exhausted)

    risk = safety.region_rebuild_risk(regions, 1, "node1")

    assert risk == "" if is_safe else REMEDY in risk
