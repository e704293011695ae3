"""S6 with real processes: a node whose disk returns another value stops; the cluster goes on."""

import shutil

import pytest

from kvorum.messages.history import decode_record, encode_record
from kvorum.messages.meta import DEFAULT_SPACE
from kvorum.storage.identity import Identity
from kvorum.storage.lmdb_env import open_environment
from kvorum.storage.mvcc.rows import RECORD
from kvorum.storage.saved import read_header
from kvorum.storage.state import StateStore
from tests.cluster.harness.clients import ACKNOWLEDGED, get, put
from tests.cluster.harness.cluster import until

REFUSED_CODE = 2


@pytest.mark.nodes_may_fail
def test_a_node_whose_state_is_wrong_stops(make_cluster):
    """Its checksums are right, and nobody writes to that key again."""
    cluster = make_cluster(3, flush_ms=100)
    assert put(cluster, b"cold", b"value") == ACKNOWLEDGED
    cluster.caught_up()
    victim, *others = cluster.ids
    cluster.stop(victim)  # in order: all of its state is on the disk
    change_value(cluster, victim, b"cold", b"valuf")
    cluster.start(victim)

    until(lambda: write_until_ended(cluster, victim), what=f"node {victim} stops")

    assert cluster.nodes[victim].wait() == REFUSED_CODE
    names = " and ".join(map(str, others))
    assert cluster.has_logged(
        victim, f"is not that of the majority, nodes {names}: `kvorum member rebuild`"
    )
    assert "Traceback" not in cluster.log_file(victim).read_text()
    assert all(cluster.nodes[at].is_running() for at in others)
    assert get(cluster, b"cold", others) == b"value"

    cluster.start(victim)
    assert cluster.nodes[victim].wait() == REFUSED_CODE
    assert cluster.has_logged(victim, "is quarantined: its state at index")

    shutil.rmtree(cluster.data(victim))
    cluster.start(victim)
    cluster.caught_up()
    assert get(cluster, b"cold", [victim]) == b"value"


def write_until_ended(cluster, victim):
    """One more write to another key; whether the node has ended."""
    assert put(cluster, b"warm", b"value", [at for at in cluster.ids if at != victim])
    return not cluster.nodes[victim].is_running()


def change_value(cluster, at, key, value):
    """Let a stopped node's disk return another value, with the right checksum."""
    identity = Identity(cluster.key.cluster, at)
    environment = open_environment(cluster.data(at) / "state", identity, must_exist=True)
    state = StateStore(environment)
    with state.disk.transaction() as txn:
        keys = state.slots[read_header(txn).slot][DEFAULT_SPACE.database]
        raw = txn.get(RECORD + key, db=keys)
        assert raw is not None
        record = decode_record(key, raw)
        txn.put(RECORD + key, encode_record(key, record._replace(value=value)), db=keys)
    state.close()
    environment.close()
