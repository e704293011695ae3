"""A node whose state differs from the majority's stops, and the cluster keeps working."""

import shutil

import pytest

from kvorum.messages.meta import DEFAULT_SPACE
from kvorum.sim.nodes.store import alter_value
from kvorum.storage.identity import Identity
from kvorum.storage.lmdb_env import open_environment
from kvorum.storage.saved import read_header
from kvorum.storage.state import LAYOUT, LmdbDatabase, StateStore
from tests.cluster.harness.clients import ACKNOWLEDGED, get, put
from tests.cluster.harness.cluster import until

REFUSED_CODE = 2


@pytest.mark.nodes_may_fail
def test_a_node_with_diverged_state_stops(make_cluster):
    """The corrupted record has a valid checksum and is never written again."""
    cluster = make_cluster(3, flush_ms=100)
    assert put(cluster, b"cold", b"value") == ACKNOWLEDGED
    cluster.caught_up()
    victim, *others = cluster.ids
    cluster.stop(victim)  # a clean shutdown flushes all state to disk
    corrupt_value(cluster, victim, b"cold")
    cluster.start(victim)

    until(lambda: write_and_check_exited(cluster, victim), what=f"node {victim} stops")

    assert cluster.nodes[victim].wait() == REFUSED_CODE
    names = " and ".join(map(str, others))
    assert cluster.has_logged(
        victim, f"differs from the majority's (nodes {names}); run `kvorum member rebuild`"
    )
    assert "Traceback" not in cluster.log_file(victim).read_text()
    assert all(cluster.nodes[node_id].is_running() for node_id in others)
    assert get(cluster, b"cold", others) == b"value"

    cluster.start(victim)
    assert cluster.nodes[victim].wait() == REFUSED_CODE
    assert cluster.has_logged(victim, "is quarantined: this node's state at index")

    shutil.rmtree(cluster.data(victim))
    cluster.start(victim)
    cluster.caught_up()
    assert get(cluster, b"cold", [victim]) == b"value"


def write_and_check_exited(cluster, victim):
    """Write to an unrelated key, and return whether the victim has exited."""
    assert put(
        cluster, b"warm", b"value", [node_id for node_id in cluster.ids if node_id != victim]
    )
    return not cluster.nodes[victim].is_running()


def corrupt_value(cluster, node_id, key):
    """Change a value in a stopped node's state, keeping the checksum valid."""
    identity = Identity(cluster.key.cluster, node_id)
    environment = open_environment(cluster.data(node_id) / "state", identity, must_exist=True)
    state = StateStore(environment)
    with state.disk.transaction() as txn:
        keys = state.slots[read_header(txn).slot][DEFAULT_SPACE.database]
        assert alter_value(LmdbDatabase(txn, keys), LAYOUT, key)
    state.close()
    environment.close()
