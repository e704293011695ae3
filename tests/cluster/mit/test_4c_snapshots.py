"""MIT 6.5840, lab 4C: the key-value service with frequent log truncation."""

import time

import pytest

from kvorum import Clerk, op
from tests.cluster.harness.clients import assert_agreed
from tests.cluster.harness.generic import SNAPSHOTS, assert_log_is_short, generic
from tests.cluster.harness.lagging import INSTALLED, Writer, write_until_truncated

pytestmark = pytest.mark.exhaustive


@pytest.mark.slow
def test_snapshot_rpc_4c(make_cluster):
    """A lagging node gets a snapshot once the majority has truncated the entries it needs."""
    cluster = make_cluster(3, **SNAPSHOTS)
    with Writer(cluster) as writer:
        writer.write(50)
        lagging = cluster.followers()[0]
        rest = [node_id for node_id in cluster.ids if node_id != lagging]
        cluster.isolate(lagging)
        write_until_truncated(cluster, writer, lagging, cluster.status(lagging).last_index)
        assert_agreed(cluster, b"log", writer.value, *rest)
        cluster.partition([lagging, rest[0]])
        writer.write(1)
        assert cluster.has_logged(lagging, INSTALLED)
        cluster.partition([lagging, rest[0]], [rest[1]])
        writer.write(20)
        cluster.heal()
        assert_agreed(cluster, b"log", writer.value)


def test_snapshot_size_4c(make_cluster):
    """With MVCC history disabled, overwriting keys does not increase disk usage."""
    # Sending a snapshot would keep LMDB from reusing pages, so keep enough log to avoid one.
    no_snapshots = {"log_behind_bytes_max": 2**30}
    cluster = make_cluster(3, history_ms=0, history_bytes=0, **SNAPSHOTS | no_snapshots)
    sizes = []
    with Clerk(cluster.endpoints(), timeout=30) as clerk:
        for rounds in (750, 150):  # the first phase lets LMDB's files reach their steady size
            for _ in range(rounds):
                with clerk.pipeline() as pipeline:
                    for number in range(20):
                        pipeline.submit(op.put(f"key{number % 2}", bytes(10_000)))
            assert_log_is_short(cluster)
            sizes.append([disk_bytes(cluster.data(node_id)) for node_id in cluster.ids])
    grown = [late - early for early, late in zip(*sizes, strict=True)]
    print("bytes kept:", *sizes, "grown by:", grown)
    assert max(grown) < 30_000_000 / 10, "disk usage grew with the 30 MB of overwrites"


@pytest.mark.serial
def test_speed_4c(make_cluster):
    """Writes stay faster than a heartbeat despite frequent flushes and truncation."""
    cluster = make_cluster(3, **SNAPSHOTS)
    with Clerk(cluster.endpoints(), timeout=30) as clerk:
        clerk.put("key", "")
        started = time.monotonic()
        for number in range(300):
            clerk.put("key", str(number))
        each_s = (time.monotonic() - started) / 300
    print(f"{each_s * 1000:.2f} ms per put")
    assert each_s < 0.1 / 3


def test_snapshot_recover_4c(make_cluster):
    """Also covers TinyKV's TestSnapshotRecover2C."""
    generic(make_cluster, clients=1, nodes=3, crash=True, snapshots=True)


def test_snapshot_recover_many_clients_4c(make_cluster):
    """Also covers TinyKV's TestSnapshotRecoverManyClients2C."""
    generic(make_cluster, clients=20, nodes=3, crash=True, snapshots=True, writes=200, rounds=2)


def test_snapshot_unreliable_4c(make_cluster):
    """Also covers TinyKV's TestSnapshotUnreliable2C."""
    generic(make_cluster, clients=5, unreliable=True, snapshots=True, rounds=2)


def test_snapshot_unreliable_recover_4c(make_cluster):
    """Also covers TinyKV's TestSnapshotUnreliableRecover2C."""
    generic(make_cluster, clients=5, nodes=3, unreliable=True, crash=True, snapshots=True, rounds=2)


def test_snapshot_unreliable_recover_concurrent_partition_4c(make_cluster):
    """Also covers TinyKV's TestSnapshotUnreliableRecoverConcurrentPartition2C."""
    generic(
        make_cluster,
        clients=5,
        unreliable=True,
        crash=True,
        partitions=True,
        snapshots=True,
        rounds=2,
    )


def test_snapshot_unreliable_recover_concurrent_partition_linearizable_4c(make_cluster):
    generic(
        make_cluster,
        clients=15,
        unreliable=True,
        crash=True,
        partitions=True,
        snapshots=True,
        shared_keys=True,
        rounds=2,
        writes=100,
    )


def disk_bytes(directory) -> int:
    """Return the disk space used by a directory's files, excluding holes."""
    return sum(file.stat().st_blocks * 512 for file in directory.rglob("*") if file.is_file())
