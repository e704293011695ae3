"""Nodes of two versions in one cluster, and an older version on data of a newer one."""

from functools import partial

import pytest

from kvorum import Clerk, OutcomeUnknown, WrongVersion, op
from tests.cluster.harness.clients import (
    ACKNOWLEDGED,
    Crowd,
    append_to_own_key,
    assert_nothing_lost,
    get,
    put,
)
from tests.cluster.harness.cluster import ONE_NODE, Cluster, until
from tests.cluster.harness.newer_node import NEWER

NEWER_NODE = "tests.cluster.harness.newer_node"
REFUSED_CODE = 2


def test_new_operations_work_when_all_nodes_are_upgraded(make_cluster):
    """S2: nodes restart one by one; until the last one has, a leader of the new version refuses."""
    cluster = make_cluster(3)
    crowd = Crowd(cluster.endpoints(), 2, append_to_own_key)
    crowd.wait_for(20)
    cluster.module = NEWER_NODE
    last, upgraded = cluster.leader(), cluster.followers()
    for at in upgraded:
        cluster.stop(at)
        cluster.start(at)
        until(partial(follows, cluster, at), what=f"node{at} follows the leader")
        crowd.wait_for(20)
    with Clerk(cluster.endpoints(), timeout=30) as clerk:
        clerk.call(op.transfer_leadership(upgraded[0]))
        until(lambda: cluster.leader() == upgraded[0], what="an upgraded node leads")
        assert not can_increment(clerk)

        cluster.stop(last)
        cluster.start(last)
        until(lambda: can_increment(clerk), what="the new operation works")
    crowd.wait_for(20)
    crowd.stop()
    assert_nothing_lost(cluster, crowd)


def follows(cluster: Cluster, at: int) -> bool:
    """Whether this node is back."""
    found = cluster.statuses([at]).get(at)
    return found is not None and found.leader > 0


def can_increment(clerk: Clerk) -> bool:
    """Whether the cluster takes the operation of the newer version.

    Where two leaders have got it, the first may have accepted it for all that the clerk knows (C1).
    """
    try:
        return clerk.increment("number") > 0
    except (WrongVersion, OutcomeUnknown):
        return False


@pytest.mark.nodes_may_fail
@pytest.mark.parametrize("is_flushed", [False, True])
def test_an_older_version_refuses_data_of_a_newer_one(make_cluster, is_flushed):
    """K5: it names the level that the data needs, whether that is in the log or in the state."""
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
    what = "state" if is_flushed else "log"
    assert f" refused reason=the {what} needs feature level {NEWER}, and this program" in last

    cluster.module = NEWER_NODE
    cluster.start()
    assert get(cluster, b"key") == b"value"
