"""TinyKV, part 2C of test_raftstore: snapshots and log truncation."""

from kvorum import Clerk
from tests.cluster.harness.clients import ACKNOWLEDGED, assert_agreed, get, put
from tests.cluster.harness.cluster import until
from tests.cluster.harness.generic import SNAPSHOTS, assert_log_is_short, generic
from tests.cluster.harness.lagging import INSTALLED


def test_one_snapshot_2c(make_cluster):
    """An isolated store catches up from a snapshot, which survives a restart."""
    cluster = make_cluster(3, **SNAPSHOTS)
    leader, (lagging, other) = cluster.leader(), cluster.followers()
    rest = [leader, other]
    assert put(cluster, b"k1", b"v1") == ACKNOWLEDGED
    assert put(cluster, b"gone", b"there") == ACKNOWLEDGED
    assert_agreed(cluster, b"k1", b"v1")
    cluster.isolate(lagging)
    last_index = cluster.statuses([lagging])[lagging].last_index
    with Clerk(cluster.endpoints(rest), timeout=30) as clerk:
        for number in range(500):
            clerk.put(f"{number % 50}", f"{number}")
        clerk.put("k1", "v2")
        clerk.put("gone", "")
    until(
        lambda: (
            min(status.truncated_index for status in cluster.statuses(rest).values()) > last_index
        )
    )

    cluster.heal()
    assert_agreed(cluster, b"k1", b"v2")
    assert_agreed(cluster, b"gone", b"")
    assert_agreed(cluster, b"49", b"499")
    assert cluster.has_logged(lagging, INSTALLED)

    cluster.restart(lagging)
    assert_agreed(cluster, b"k1", b"v2")
    assert_log_is_short(cluster)
    assert get(cluster, b"k1") == b"v2"


def test_snapshot_recover_2c(make_cluster):
    generic(make_cluster, clients=1, crash=True, snapshots=True, rounds=2)


def test_snapshot_recover_many_clients_2c(make_cluster):
    generic(make_cluster, clients=20, crash=True, snapshots=True, rounds=2, writes=200)


def test_snapshot_unreliable_2c(make_cluster):
    generic(make_cluster, clients=5, unreliable=True, snapshots=True, rounds=2)


def test_snapshot_unreliable_recover_2c(make_cluster):
    generic(make_cluster, clients=5, unreliable=True, crash=True, snapshots=True, rounds=2)


def test_snapshot_unreliable_recover_concurrent_partition_2c(make_cluster):
    generic(
        make_cluster,
        clients=5,
        unreliable=True,
        crash=True,
        partitions=True,
        snapshots=True,
        rounds=2,
    )
