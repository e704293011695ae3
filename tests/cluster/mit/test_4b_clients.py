"""MIT 6.5840, lab 4B: the key-value service without snapshots.

The lab uses versioned puts to get exactly-once writes, which sessions provide here. These tests
append instead, so that a lost or duplicated write shows up in the value.
"""

import time

import pytest

from kvorum import Clerk, op
from tests.cluster.harness.clients import (
    ACKNOWLEDGED,
    REFUSED,
    UNKNOWN,
    Client,
    assert_agreed,
    get,
    put,
)
from tests.cluster.harness.generic import generic

pytestmark = pytest.mark.exhaustive


def test_basic_4b(make_cluster):
    """Also covers TinyKV's TestBasic2B."""
    generic(make_cluster, clients=1, nodes=3, rounds=1)


@pytest.mark.serial
def test_speed_4b(make_cluster):
    """A write takes well under a heartbeat interval, so nothing waits for a tick."""
    cluster = make_cluster(
        3, heartbeat_ms=100, election_timeout_ms_min=1000, election_timeout_ms_max=2000
    )
    with Clerk(cluster.endpoints()) as clerk:
        client = Client(clerk)
        assert client.put(b"speed", b"") == ACKNOWLEDGED
        started = time.monotonic()
        for _ in range(200):
            assert client.append(b"speed", b"x") == ACKNOWLEDGED
        each_s = (time.monotonic() - started) / 200
        assert client.get(b"speed") == b"x" * 200
    print(f"{each_s * 1000:.2f} ms per append")
    assert each_s < 0.1 / 3


@pytest.mark.slow
def test_concurrent_4b(make_cluster):
    """Also covers TinyKV's TestConcurrent2B."""
    generic(make_cluster, clients=5, nodes=3, rounds=1, writes=300, shared_keys=True)


def test_unreliable_4b(make_cluster):
    """Also covers TinyKV's TestUnreliable2B."""
    generic(make_cluster, clients=5, unreliable=True, rounds=2)


@pytest.mark.slow
def test_one_partition_4b(make_cluster):
    """A minority makes no progress, and its pending writes complete after the partition heals."""
    cluster = make_cluster(5)
    assert put(cluster, b"1", b"13") == ACKNOWLEDGED
    leader = cluster.leader()
    minority = [leader, cluster.followers()[0]]
    majority = [node_id for node_id in cluster.ids if node_id not in minority]
    cluster.partition(minority, majority)
    cluster.leader(majority)

    assert put(cluster, b"1", b"14", majority) == ACKNOWLEDGED
    with Clerk(cluster.endpoints(minority)) as clerk:
        lost = Client(clerk, timeout_s=1.0)
        assert lost.put(b"1", b"15") in (REFUSED, UNKNOWN)
        assert lost.get(b"1") is None
        assert get(cluster, b"1", majority) == b"14"
        waiting = clerk.submit(op.append(b"1", b"16", timeout=30))
        assert put(cluster, b"2", b"17", majority) == ACKNOWLEDGED
        assert not waiting.done()
        cluster.heal()
        waiting.result()
    assert get(cluster, b"1") in (b"1416", b"1516")
    assert_agreed(cluster, b"2", b"17")


def test_many_partitions_one_client_4b(make_cluster):
    """Also covers TinyKV's TestManyPartitionsOneClient2B."""
    generic(make_cluster, clients=1, partitions=True)


def test_many_partitions_many_clients_4b(make_cluster):
    """Also covers TinyKV's TestManyPartitionsManyClients2B."""
    generic(make_cluster, clients=5, partitions=True)


def test_persist_one_client_4b(make_cluster):
    """Also covers TinyKV's TestPersistOneClient2B."""
    generic(make_cluster, clients=1, nodes=3, crash=True)


def test_persist_concurrent_4b(make_cluster):
    """Also covers TinyKV's TestPersistConcurrent2B."""
    generic(make_cluster, clients=5, nodes=3, crash=True)


def test_persist_concurrent_unreliable_4b(make_cluster):
    """Also covers TinyKV's TestPersistConcurrentUnreliable2B."""
    generic(make_cluster, clients=5, nodes=3, crash=True, unreliable=True, rounds=2)


def test_persist_partition_4b(make_cluster):
    """Also covers TinyKV's TestPersistPartition2B."""
    generic(make_cluster, clients=5, crash=True, partitions=True, rounds=2)


@pytest.mark.exhaustive
def test_persist_partition_unreliable_4b(make_cluster):
    """Also covers TinyKV's TestPersistPartitionUnreliable2B."""
    generic(make_cluster, clients=5, crash=True, partitions=True, unreliable=True, rounds=2)


def test_persist_partition_unreliable_linearizable_4b(make_cluster):
    generic(
        make_cluster,
        clients=15,
        crash=True,
        partitions=True,
        unreliable=True,
        shared_keys=True,
        rounds=2,
        writes=100,
    )
