"""Rolling upgrades, and downgrades onto data written by a newer version."""

from functools import partial

import pytest

from kvorum import Clerk, OutcomeUnknown, WrongVersion, op
from tests.cluster.harness.clients import (
    ACKNOWLEDGED,
    Workload,
    append_to_own_key,
    assert_nothing_lost,
    get,
    put,
)
from tests.cluster.harness.cluster import ONE_NODE, Cluster, until
from tests.cluster.harness.newer_node import NEWER

NEWER_NODE = "tests.cluster.harness.newer_node"
REFUSED_CODE = 2


def test_new_commands_work_only_after_all_nodes_are_upgraded(make_cluster):
    cluster = make_cluster(3)
    workload = Workload(cluster.endpoints(), 2, append_to_own_key)
    workload.wait_for(20)
    cluster.module = NEWER_NODE
    last, upgraded = cluster.leader(), cluster.followers()
    for node_id in upgraded:
        cluster.stop(node_id)
        cluster.start(node_id)
        until(partial(follows, cluster, node_id), what=f"node{node_id} follows the leader")
        workload.wait_for(20)
    with Clerk(cluster.endpoints(), timeout=30) as clerk:
        clerk.call(op.transfer_leadership(upgraded[0]))
        until(lambda: cluster.leader() == upgraded[0], what="an upgraded node is the leader")
        assert not can_increment(clerk)

        cluster.stop(last)
        cluster.start(last)
        until(lambda: can_increment(clerk), what="the new operation works")
    workload.wait_for(20)
    workload.stop()
    assert_nothing_lost(cluster, workload)


def follows(cluster: Cluster, node_id: int) -> bool:
    """Return whether the node responds and knows the leader."""
    status = cluster.statuses([node_id]).get(node_id)
    return status is not None and status.leader > 0


def can_increment(clerk: Clerk) -> bool:
    """Return whether the cluster accepts `increment`, which only the newer version supports."""
    try:
        return clerk.increment("number") > 0
    except (WrongVersion, OutcomeUnknown):  # the outcome is unknown if only a retry was refused
        return False


@pytest.mark.nodes_may_fail
@pytest.mark.parametrize("is_flushed", [False, True])
def test_an_older_version_refuses_newer_data(make_cluster, is_flushed):
    """The error names the required feature level, whether it is in the log or in the state."""
    cluster = make_cluster(1, module=NEWER_NODE, flush_ms=3_600_000)
    assert put(cluster, b"key", b"value") == ACKNOWLEDGED
    if is_flushed:
        cluster.stop()
    else:
        cluster.kill()
    cluster.module = ONE_NODE
    cluster.start()

    assert cluster.nodes[1].wait() == REFUSED_CODE
    last = cluster.log_file(1).read_text().splitlines()[-1]
    source = "stored state" if is_flushed else "log"
    assert f" refused reason=the {source} requires feature level {NEWER}, but this version" in last

    cluster.module = NEWER_NODE
    cluster.start()
    assert get(cluster, b"key") == b"value"
