"""Kills the leader with SIGKILL twenty times under write load.

No acknowledged write may be lost or duplicated, and writes must resume quickly. The bound here
allows for a busy machine; `make bench` measures the actual downtime.
"""

import time

import pytest

from tests.cluster.harness.clients import (
    Workload,
    append_in_pipelines,
    append_to_own_key,
    assert_nothing_lost,
    replicas,
)
from tests.support.waiting import until

pytestmark = pytest.mark.exhaustive

KILLS = 20
CLIENTS = 3
GAP_S_MAX = 10.0


def test_repeated_leader_kills_lose_and_duplicate_nothing(make_cluster):
    cluster = make_cluster(3)
    workload = Workload(cluster.endpoints(), CLIENTS, append_to_own_key)
    pipelines = Workload(cluster.endpoints(), 1, append_in_pipelines)
    workload.wait_for(50)
    gaps = []
    for _ in range(KILLS):
        leader = cluster.leader()
        killed_at = time.monotonic()
        cluster.kill(leader)
        workload.wait_for(10 * CLIENTS)
        gaps.append(workload.longest_gap_s(killed_at))
        cluster.start(leader)
        until(lambda: all(cluster.statuses().get(node_id) for node_id in cluster.ids))
        workload.wait_for(5 * CLIENTS)
    workload.stop()
    pipelines.stop()
    print("longest gaps, ms:", *(round(gap * 1000) for gap in gaps))
    assert_nothing_lost(cluster, workload)
    assert_nothing_lost(cluster, pipelines)
    for number in range(CLIENTS):
        assert len(set(replicas(cluster, b"own/%d" % number).values())) == 1
    assert max(gaps) < GAP_S_MAX
