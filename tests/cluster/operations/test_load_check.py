"""Whom `kvorum doctor` blames for a node's load."""

import pytest

from kvorum.client import Target
from kvorum.cluster.doctor import load
from kvorum.cluster.doctor.survey import NodeFacts, Survey
from kvorum.config import local_nodes
from kvorum.messages.client import Workload, WorkSample
from kvorum.messages.health import health_of
from kvorum.messages.workload import NO_CULPRIT

BYSTANDER = WorkSample(b"bystander", 0, "", None, "get", b"", b"k", steps=35, calls=1, size=4)


@pytest.mark.parametrize(
    ("busy_percent", "may_read", "detail"),
    [
        (90, True, f"90% busy; {NO_CULPRIT}"),
        (90, False, "90% busy"),
        (3, True, "at most 3% busy"),
    ],
)
def test_a_client_with_almost_no_work_is_not_named(monkeypatch, busy_percent, may_read, detail):
    (address,) = local_nodes(7100, 1)
    node = NodeFacts(address, health=health_of({"busy_percent": busy_percent}))
    workloads = {node.endpoint: Workload(0, 5_000, busy_percent, (BYSTANDER,))} if may_read else {}
    monkeypatch.setattr(load, "_read_if_allowed", lambda _: workloads)

    (finding,) = load.check_load(Survey([node]), Target([]))

    assert finding.detail == detail
