"""How often an idle leader logs the replicated clock."""

import pytest

from kvorum import op
from kvorum.messages.local import RoleChanged
from kvorum.messages.peer import SYSTEM_REGION
from tests.kv.direct import DirectCluster


def idle(cluster: DirectCluster, seconds: int) -> None:
    cluster.turn_ms = 250
    for _ in range(4 * seconds):
        cluster.turn()


def test_leader_changes_do_not_keep_a_key_alive_in_an_idle_region():
    cluster = DirectCluster()
    cluster.call(op.put("key", "", ttl=30))
    region = cluster.node.region
    leading = region.replica.role

    for _ in range(4):
        idle(cluster, 10)
        region.on_raft(RoleChanged(SYSTEM_REGION, "follower", 0, leading.term))
        region.on_raft(leading)

    assert cluster.call(op.count()) == 0


@pytest.mark.parametrize("ttl", [None, 86_400])
def test_an_idle_region_without_a_short_ttl_stays_idle(ttl):
    cluster = DirectCluster()
    cluster.call(op.put("key", "", ttl=ttl))
    entries = len(cluster.log)

    idle(cluster, 30)

    assert len(cluster.log) == entries
