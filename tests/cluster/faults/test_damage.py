"""A node with damaged data repairs itself, or waits without losing anything."""

import io
import os
from contextlib import closing

import pytest

from kvorum import Clerk, op
from kvorum.backup.create import Backup
from kvorum.messages.hello import DAMAGED_ROLE
from kvorum.messages.meta import SHARD_DATABASES
from kvorum.net.keys import read_key
from kvorum.storage.directory import open_node
from kvorum.storage.identity import Identity
from kvorum.storage.mvcc.tables import Tables
from kvorum.storage.peers import PeerDirectory
from kvorum.storage.saved import read_slot
from kvorum.storage.state import LAYOUT, LmdbDatabase, StateStore
from tests.cluster.harness.clients import TIMEOUT_S, get, put
from tests.storage import fakes
from tests.storage.pages import PAGE_BYTES, hide_rows
from tests.support.waiting import DEADLINE_S, until

pytestmark = pytest.mark.exhaustive

REFUSED_CODE = 2
VALUES = {b"key%04d" % number: b"value%d" % number for number in range(600)}


def write_values(cluster):
    """Write `VALUES`, wait until all nodes have applied them, and return the log index."""
    with Clerk(cluster.target(), timeout=TIMEOUT_S) as clerk:
        clerk.txn(then=[op.put(key, value) for key, value in VALUES.items()])
    return cluster.caught_up()


def filled(make_cluster, nodes=3):
    """Start a cluster, write `VALUES`, and compact those writes out of the Raft logs."""
    cluster = make_cluster(nodes, flush_ms=100, log_trailing_entries=1)
    index = write_values(cluster)
    with Clerk(cluster.target(), timeout=TIMEOUT_S) as clerk:

        def is_compacted():
            clerk.delete("missing")
            return min(each.truncated_index for each in cluster.statuses().values()) > index

        until(is_compacted)
    cluster.caught_up()  # the snapshot of a lagging node would be too old for a repair
    return cluster


def assert_serves_everything(cluster, node_id):
    def is_active():
        status = cluster.statuses([node_id]).get(node_id)
        return status and status.leader and not status.reason

    until(is_active, what=f"node {node_id} is a voter again")
    cluster.caught_up(*cluster.alive())
    with Clerk(cluster.target([node_id]), timeout=TIMEOUT_S) as clerk:
        items = clerk.scan(b"key", consistency="stale")
        assert {item.key: item.value for item in items} == VALUES


def waiting_reason(cluster, node_id):
    status = cluster.statuses([node_id]).get(node_id)
    return status.reason if status and status.role == DAMAGED_ROLE else ""


def hide_keys(cluster, node_id):
    """Make some of a node's keys unreachable by clearing one bit in an LMDB page header."""
    hide_rows(cluster.data(node_id) / "state" / "data.mdb", b"kkey0300")


def test_hidden_keys_are_found_at_startup_and_repaired_from_a_single_peer(make_cluster):
    cluster = filled(make_cluster)
    member = (cluster.data(1) / "member").read_bytes()
    cluster.stop()
    hide_keys(cluster, 1)

    cluster.start(1)
    until(lambda: "no other node has sent a recent snapshot" in waiting_reason(cluster, 1))
    cluster.restart(1)
    until(lambda: waiting_reason(cluster, 1))
    assert not (cluster.data(1) / "state.damaged").exists()
    cluster.start(2)

    assert_serves_everything(cluster, 1)
    assert (cluster.data(1) / "state.damaged" / "damaged").exists()
    assert (cluster.data(1) / "member").read_bytes() == member, "it is still the same voter"


def test_a_backup_from_damaged_followers_omits_no_key(make_cluster):
    cluster = filled(make_cluster)
    followers = cluster.followers()
    for follower in followers:
        hide_keys(cluster, follower)

    with Clerk(cluster.target(), timeout=TIMEOUT_S) as clerk:
        summary = Backup(clerk, fast=True).write(io.BytesIO(), lambda _: None)

    assert summary.keys == len(VALUES)
    assert any(cluster.has_logged(follower, "repaired part=state") for follower in followers)


@pytest.mark.nodes_may_fail
def test_a_node_that_crashes_inside_lmdb_repairs_itself_after_a_restart(make_cluster):
    cluster = make_cluster(3, flush_ms=3_600_000, verify_interval_ms=100)  # a flush would refill it
    write_values(cluster)
    os.truncate(cluster.data(1) / "state" / "data.mdb", 2 * PAGE_BYTES)
    assert cluster.nodes[1].wait() < 0

    cluster.start(1)

    assert_serves_everything(cluster, 1)
    assert cluster.has_logged(1, "part=state reason=it crashed the process inside LMDB")


def fill_sharded(cluster, replicas):
    """Write `VALUES` to a sharded space, and return the directory of its replica on some node."""
    with Clerk(cluster.target(), timeout=DEADLINE_S) as clerk:
        clerk.create_space("orders", sharded=True, replicas=replicas)
        clerk.space("orders").batch(op.put(key, value) for key, value in VALUES.items())
        node = clerk.admin.regions()[0].leader
    (directory,) = cluster.data(node).glob("regions/*")
    return node, directory


def assert_serves_sharded(cluster):
    with Clerk(cluster.target(), timeout=DEADLINE_S) as clerk:
        until(lambda: clerk.admin.regions()[0].is_settled)
        assert {item.key: item.value for item in clerk.space("orders").scan()} == VALUES


@pytest.mark.nodes_may_fail
def test_a_crash_inside_the_state_of_a_peer_replaces_only_that_peer(make_cluster):
    cluster = make_cluster(3, flush_ms=3_600_000, verify_interval_ms=100)
    node, directory = fill_sharded(cluster, replicas=3)
    os.truncate(directory / "data.mdb", 2 * PAGE_BYTES)
    assert cluster.nodes[node].wait() < 0

    def is_replaced():
        if node not in cluster.alive():  # the search for the damaged state may crash too
            cluster.start(node)
        return cluster.has_logged(node, "peer deleted")

    until(is_replaced)
    assert_serves_sharded(cluster)
    assert not cluster.has_logged(node, "part=state")


def test_a_node_keeps_its_peers_when_it_replaces_the_system_state(make_cluster):
    """The rebuilt state starts with an empty catalog, and the replica is the region's only one."""
    cluster = make_cluster(1)
    node, directory = fill_sharded(cluster, replicas=1)
    cluster.stop()
    (cluster.data(node) / "state" / "data.mdb").unlink()

    cluster.start()

    assert_serves_sharded(cluster)
    assert directory.exists()


def test_a_peer_whose_keys_do_not_match_its_metadata_does_not_stop_the_node(make_cluster):
    cluster = make_cluster(1)
    node, directory = fill_sharded(cluster, replicas=1)
    cluster.stop()
    identity = Identity(read_key(directory.parents[2]).cluster, node)
    with closing(PeerDirectory(cluster.data(node), identity, 0)) as peers:
        state = peers.open(*map(int, directory.name.split("-")))
        fakes.put(state, 10**6, {b"key": b"from the future"})
        state.freeze(state.load()[1], state.last_included, dict.fromkeys(SHARD_DATABASES, 0))
        state.flush()

    cluster.start()

    put(cluster, b"key", b"value")
    assert directory.with_suffix(".damaged").exists()
    assert not cluster.has_logged(node, "part=state")


def test_a_node_with_a_damaged_log_rejoins_once_the_others_have_a_quorum(make_cluster):
    cluster = filled(make_cluster)
    cluster.stop(1, 3)
    os.truncate(cluster.data(1) / "log" / "data.mdb", 2 * PAGE_BYTES + 1)
    old_data = cluster.data(1).with_suffix(".damaged")

    cluster.start(1)
    until(lambda: "only once the others have a quorum" in waiting_reason(cluster, 1))
    assert not old_data.exists()
    cluster.start(3)

    assert_serves_everything(cluster, 1)
    assert (old_data / "member.key").read_bytes() != (cluster.data(1) / "member.key").read_bytes()


@pytest.mark.nodes_may_fail
def test_the_only_node_keeps_its_damaged_data_and_refuses_to_start(make_cluster):
    cluster = filled(make_cluster, 1)
    cluster.stop()
    file = cluster.data(1) / "state" / "data.mdb"
    intact = file.read_bytes()
    hide_keys(cluster, 1)

    cluster.start()
    assert cluster.nodes[1].wait() == REFUSED_CODE
    assert cluster.has_logged(1, "no other node has a copy: check")

    file.write_bytes(intact)
    cluster.start()
    assert_serves_everything(cluster, 1)


def test_a_node_whose_log_is_complete_rebuilds_its_state_alone(make_cluster):
    cluster = make_cluster(1)
    put(cluster, b"key", b"value")
    cluster.stop()
    (cluster.data(1) / "state" / "data.mdb").unlink()

    cluster.start()

    assert get(cluster, b"key") == b"value"


@pytest.mark.slow
def test_a_node_with_diverged_state_replaces_it(make_cluster):
    """The altered value has valid checksums, and no later write replaces it."""
    cluster = make_cluster(3, flush_ms=100)
    write_values(cluster)
    cluster.stop(1)
    alter_value(cluster, 1, b"key0000", b"wrong0")
    cluster.start(1)

    def is_repaired():
        put(cluster, b"warm", b"value", [2, 3])  # advances the clock, which drives the scrub
        return cluster.has_logged(1, "repaired part=state")

    until(is_repaired)
    assert cluster.has_logged(1, "differs from the majority's (nodes 2 and 3)")
    assert not any(cluster.has_logged(other, " damaged ") for other in (2, 3))
    assert_serves_everything(cluster, 1)


def alter_value(cluster, node_id, key, value):
    """Overwrite a value in a stopped node's state, as a bug would."""
    node = open_node(cluster.data(node_id), Identity(cluster.key.cluster, node_id))
    with closing(node), closing(StateStore(node.state)) as state, state.disk.transaction() as txn:
        database = LmdbDatabase(txn, state.slots[read_slot(txn)][0])
        tables = Tables(database, LAYOUT)
        head, body = tables.head(tables.live, key), tables.live.get(key)
        assert head is not None and body is not None
        assert isinstance(head.value, bytes), "reads take a short value from the key's head"
        assert len(head.value) == len(value)
        tables.live.put([key], [body.removesuffix(head.value) + value])
