"""TinyKV, part 2B of test_raftstore: a cluster of five stores without snapshots.

TinyKV's generic client verifies its writes with a scan. Here it reads its own key.
"""

from kvorum import Clerk
from tests.cluster.harness.clients import ACKNOWLEDGED, assert_agreed, get, put
from tests.cluster.harness.cluster import Cluster, stays
from tests.cluster.harness.generic import generic


def test_basic_2b(make_cluster):
    generic(make_cluster, clients=1, rounds=1)


def test_concurrent_2b(make_cluster):
    generic(make_cluster, clients=5, rounds=1, writes=200)


def test_unreliable_2b(make_cluster):
    generic(make_cluster, clients=5, unreliable=True, rounds=2)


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


def test_many_partitions_one_client_2b(make_cluster):
    generic(make_cluster, clients=1, partitions=True, rounds=2)


def test_many_partitions_many_clients_2b(make_cluster):
    generic(make_cluster, clients=5, partitions=True, rounds=2)


def test_persist_one_client_2b(make_cluster):
    generic(make_cluster, clients=1, crash=True, rounds=2)


def test_persist_concurrent_2b(make_cluster):
    generic(make_cluster, clients=5, crash=True, rounds=2)


def test_persist_concurrent_unreliable_2b(make_cluster):
    generic(make_cluster, clients=5, crash=True, unreliable=True, rounds=2)


def test_persist_partition_2b(make_cluster):
    generic(make_cluster, clients=5, crash=True, partitions=True, rounds=2)


def test_persist_partition_unreliable_2b(make_cluster):
    generic(make_cluster, clients=5, crash=True, partitions=True, unreliable=True, rounds=2)


def stale_reads(cluster: Cluster, key: bytes, *ids: int) -> dict[int, bytes | None]:
    """Return the result of a stale read on each of these nodes."""
    values: dict[int, bytes | None] = {}
    for node_id in ids:
        with Clerk([cluster.nodes[node_id].endpoint], timeout=30) as clerk:
            values[node_id] = clerk.get(key, None, consistency="stale")
    return values
