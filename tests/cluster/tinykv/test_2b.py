"""TinyKV, part 2B of test_raftstore: a cluster of five stores without snapshots.

The other tests of this part inject the same faults as MIT's lab 4B, so they are in
tests/cluster/mit/test_4b_clients.py. TinyKV's generic client verifies its writes with a scan,
whereas ours reads its own key.
"""

import pytest

from kvorum import Clerk
from tests.cluster.harness.clients import ACKNOWLEDGED, assert_agreed, get, put
from tests.cluster.harness.cluster import Cluster
from tests.support.waiting import stays

pytestmark = pytest.mark.exhaustive


def test_one_partition_2b(make_cluster):
    """Only the majority makes progress, wherever the leader is. All nodes agree after healing."""
    cluster = make_cluster(5)
    assert put(cluster, b"k1", b"v0") == ACKNOWLEDGED
    leader, followers = cluster.leader(), cluster.followers()
    majority, minority = [leader, *followers[:2]], followers[2:]
    assert_agreed(cluster, b"k1", b"v0")
    cluster.partition(majority, minority)
    assert put(cluster, b"k1", b"v1", majority) == ACKNOWLEDGED
    assert get(cluster, b"k1", majority) == b"v1"
    stays(lambda: not cluster.has_leader(minority), 0.5)
    assert set(stale_reads(cluster, b"k1", *minority).values()) == {b"v0"}

    cluster.heal()
    assert_agreed(cluster, b"k1", b"v1")

    leader, followers = cluster.leader(), cluster.followers()
    minority, majority = [leader, followers[0]], followers[1:]
    cluster.partition(minority, majority)
    cluster.leader(among=majority)
    assert put(cluster, b"k1", b"v2", majority) == ACKNOWLEDGED
    assert set(stale_reads(cluster, b"k1", *minority).values()) == {b"v1"}

    cluster.heal()
    assert get(cluster, b"k1") == b"v2"
    assert_agreed(cluster, b"k1", b"v2")


def stale_reads(cluster: Cluster, key: bytes, *ids: int) -> dict[int, bytes | None]:
    """Return the result of a stale read on each of these nodes."""
    values: dict[int, bytes | None] = {}
    for node_id in ids:
        with Clerk([cluster.nodes[node_id].endpoint], timeout=30) as clerk:
            values[node_id] = clerk.get(key, None, consistency="stale")
    return values
