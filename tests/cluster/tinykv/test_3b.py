"""TinyKV, part 3B of test_raftstore: membership changes of the system region."""

import pytest

from tests.cluster.harness.clients import ACKNOWLEDGED, assert_agreed, get, put
from tests.cluster.harness.generic import MemberChanges, generic
from tests.support.waiting import until

pytestmark = pytest.mark.exhaustive


@pytest.mark.slow
def test_transfer_leader_3b(make_cluster):
    """Leadership is transferred to each of five stores in turn."""
    cluster = make_cluster(5)
    for node_id in cluster.ids:
        MemberChanges(cluster).lead(node_id)
        assert put(cluster, b"k", b"%d" % node_id) == ACKNOWLEDGED
        assert get(cluster, b"k") == b"%d" % node_id


def test_basic_conf_change_3b(make_cluster):
    """Five stores shrink to one and grow back, and the new members receive all the data."""
    cluster = make_cluster(5)
    changes = MemberChanges(cluster)
    assert put(cluster, b"k1", b"v1") == ACKNOWLEDGED
    for node_id in (2, 3, 4, 5):
        changes.remove(node_id)
        assert put(cluster, b"k%d" % node_id, b"alone") == ACKNOWLEDGED
    assert changes.voters() == {1}
    for node_id in (5, 4, 3, 2):
        changes.add(node_id)
    assert changes.voters() == set(cluster.ids)
    for key, value in ((b"k1", b"v1"), (b"k2", b"alone"), (b"k5", b"alone")):
        assert_agreed(cluster, key, value)


def test_conf_change_remove_leader_3b(make_cluster):
    """The leader can be removed, even from a pair, and can rejoin and lead again."""
    cluster = make_cluster(3)
    changes = MemberChanges(cluster)
    first = cluster.leader()
    changes.remove(first)
    second = until(lambda: next(iter({cluster.leader()} - {first}), 0))
    assert put(cluster, b"k", b"v1") == ACKNOWLEDGED
    changes.remove(second)
    (last,) = changes.voters()
    for node_id in (first, second):
        changes.add(node_id)
    changes.lead(first)
    assert put(cluster, b"k", b"v2") == ACKNOWLEDGED
    assert_agreed(cluster, b"k", b"v2")
    assert last in changes.voters()


def test_conf_change_recover_3b(make_cluster):
    generic(make_cluster, clients=1, crash=True, members=True, rounds=1)


def test_conf_change_recover_many_clients_3b(make_cluster):
    generic(make_cluster, clients=20, crash=True, members=True, rounds=1, writes=100)


def test_conf_change_unreliable_3b(make_cluster):
    generic(make_cluster, clients=5, unreliable=True, members=True, rounds=1)


def test_conf_change_unreliable_recover_3b(make_cluster):
    generic(make_cluster, clients=5, unreliable=True, crash=True, members=True, rounds=1)


# These two keep almost no log. On a busy machine, the clients write more than that during each
# snapshot, so the new member never catches up.
@pytest.mark.serial
def test_conf_change_snapshot_unreliable_recover_3b(make_cluster):
    generic(
        make_cluster,
        clients=5,
        unreliable=True,
        crash=True,
        snapshots=True,
        members=True,
        rounds=1,
    )


@pytest.mark.serial
def test_conf_change_snapshot_unreliable_recover_concurrent_partition_3b(make_cluster):
    generic(
        make_cluster,
        clients=5,
        unreliable=True,
        crash=True,
        partitions=True,
        snapshots=True,
        members=True,
        rounds=1,
    )
