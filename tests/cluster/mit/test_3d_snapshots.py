"""MIT 6.5840, lab 3D: log truncation, and snapshots for nodes that need truncated entries."""

from random import Random

import pytest

from tests.cluster.harness.clients import assert_agreed, replicas
from tests.cluster.harness.generic import SNAPSHOTS, assert_log_is_short
from tests.cluster.harness.lagging import INSTALLED, WRITES, Writer, write_until_truncated
from tests.cluster.harness.links import UNRELIABLE

pytestmark = pytest.mark.exhaustive


def test_snapshot_basic_3d(make_cluster):
    """The log is truncated up to the flushed state without losing data."""
    cluster = make_cluster(3, **SNAPSHOTS)
    with Writer(cluster) as writer:
        writer.write(5 * WRITES)
        assert_log_is_short(cluster)
        cluster.restart()
        writer.write(1)
        assert_agreed(cluster, b"log", writer.value)


def catch_up_by_snapshot(make_cluster, *, unreliable=False, crash=False):
    """Three times, take a node offline until it needs a snapshot, then bring it back."""
    cluster = make_cluster(3, **SNAPSHOTS)
    if unreliable:
        cluster.unreliable(**UNRELIABLE)
    rng = Random(3)
    with Writer(cluster) as writer:
        writer.write()
        for step in range(3):
            lagging = cluster.leader() if step % 2 else rng.choice(cluster.followers())
            last_index = cluster.status(lagging).last_index
            if crash:
                cluster.kill(lagging)
            else:
                cluster.isolate(lagging)
            write_until_truncated(cluster, writer, lagging, last_index)
            if crash:
                cluster.start(lagging)
            else:
                cluster.heal()
            writer.write(1)
            cluster.caught_up()
        cluster.unreliable()
        assert_agreed(cluster, b"log", writer.value)
    assert any(cluster.has_logged(node_id, INSTALLED) for node_id in cluster.ids)


def test_snapshot_install_3d(make_cluster):
    """An isolated node catches up from a snapshot."""
    catch_up_by_snapshot(make_cluster)


def test_snapshot_install_unreliable_3d(make_cluster):
    """An isolated node catches up from a snapshot over an unreliable network."""
    catch_up_by_snapshot(make_cluster, unreliable=True)


def test_snapshot_install_crash_3d(make_cluster):
    """A crashed node catches up from a snapshot."""
    catch_up_by_snapshot(make_cluster, crash=True)


def test_snapshot_install_un_crash_3d(make_cluster):
    """A crashed node catches up from a snapshot over an unreliable network."""
    catch_up_by_snapshot(make_cluster, unreliable=True, crash=True)


def test_snapshot_all_crash_3d(make_cluster):
    """All nodes crash repeatedly, and their commit indexes do not go backward."""
    cluster = make_cluster(3, **SNAPSHOTS)
    with Writer(cluster) as writer:
        for _ in range(3):
            writer.write()
            cluster.caught_up()
            before = {
                node_id: status.commit_index for node_id, status in cluster.statuses().items()
            }
            cluster.restart()
            cluster.caught_up()
            after = cluster.statuses()
            assert all(after[node_id].commit_index >= commit for node_id, commit in before.items())
        assert_agreed(cluster, b"log", writer.value)


def test_snapshot_init_3d(make_cluster):
    """The state survives back-to-back restarts with no writes in between."""
    cluster = make_cluster(3, **SNAPSHOTS)
    with Writer(cluster) as writer:
        writer.write()
        assert_log_is_short(cluster)
        cluster.restart()
        cluster.leader()
        cluster.restart()
        writer.write(1)
        cluster.restart()
        cluster.leader()
        assert len(set(replicas(cluster, b"log").values())) == 1
        assert_agreed(cluster, b"log", writer.value)
