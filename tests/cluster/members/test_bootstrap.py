"""Bootstrapping a cluster, and keeping out nodes whose data is lost, stale or foreign."""

import shutil
from contextlib import suppress
from functools import partial

import pytest
import yaml

from kvorum.kv.server.admin import JOINING_NO_LEADER
from kvorum.net.keys import DIFFERENT_KEY_ADVICE, FILE, make_key
from tests.cluster.harness.clients import ACKNOWLEDGED, assert_agreed, get, put
from tests.cluster.harness.cluster import HOST, SLOW_ELECTIONS
from tests.support.waiting import stays, until

pytestmark = pytest.mark.exhaustive

REFUSED_CODE = 2
OBSERVE_S = 2.0
"""Several election timeouts."""


def reason(cluster, node_id):
    """Return the reason that a node's status gives for not participating."""
    statuses = cluster.statuses([node_id])
    return statuses[node_id].reason if node_id in statuses else None


def is_active(cluster, node_id):
    """Return whether the node considers itself an active member."""
    status = cluster.statuses([node_id]).get(node_id)
    return status is not None and (status.role, status.reason) in {("follower", ""), ("leader", "")}


def wait_for_reason(cluster, node_id, message):
    """Wait until a node reports this reason in both its status and its log."""
    until(lambda: reason(cluster, node_id) == message, what=message)
    assert cluster.has_logged(node_id, f"waiting reason={message}")


def lose_disk(cluster, node_id):
    shutil.rmtree(cluster.data(node_id))


@pytest.mark.slow
def test_an_acknowledged_write_survives_a_lost_disk(make_cluster):
    """A node that lost the write and one that never had it must not form a majority."""
    cluster = make_cluster(3)
    cluster.caught_up()
    cluster.stop(3)
    assert put(cluster, b"key", b"value") == ACKNOWLEDGED
    cluster.stop(2)
    lose_disk(cluster, 2)
    cluster.stop(1)

    cluster.start(3, 2)
    until(lambda: reason(cluster, 2) == JOINING_NO_LEADER, what=JOINING_NO_LEADER)
    stays(lambda: not cluster.has_leader([2, 3]), OBSERVE_S, "there is no leader")

    cluster.start(1)
    assert cluster.leader() == 1
    assert get(cluster, b"key") == b"value"
    assert put(cluster, b"key", b"later") == ACKNOWLEDGED


def test_every_disk_can_be_lost_in_turn(make_cluster):
    """Each wiped node resyncs from the other nodes and then counts toward the quorum again."""
    cluster = make_cluster(3)
    for node_id in (1, 2, 3, 1):
        value = b"%d" % node_id
        assert put(cluster, b"key", value) == ACKNOWLEDGED
        cluster.kill(node_id)
        lose_disk(cluster, node_id)
        cluster.start(node_id)
        until(partial(is_active, cluster, node_id), what=f"node{node_id} rejoins")

        (other, *_) = [each for each in cluster.ids if each != node_id]
        cluster.kill(other)
        assert get(cluster, b"key") == value
        assert put(cluster, b"key", b"without one") == ACKNOWLEDGED
        cluster.start(other)
        cluster.caught_up()


def test_a_node_restored_from_a_stale_copy_rejoins_as_new(make_cluster):
    """The leader's first heartbeat reveals that the node has lost entries it acknowledged."""
    cluster = make_cluster(3)
    cluster.leader()
    (node_id, other), copy = cluster.followers(), cluster.directory / "copy"
    cluster.stop(node_id)
    shutil.copytree(cluster.data(node_id), copy)
    cluster.start(node_id)
    assert put(cluster, b"key", b"value") == ACKNOWLEDGED
    cluster.caught_up()
    cluster.kill(node_id)
    lose_disk(cluster, node_id)
    copy.rename(cluster.data(node_id))

    cluster.start(node_id)
    until(lambda: cluster.has_logged(node_id, "stale data"), what="the stale data is detected")
    until(partial(is_active, cluster, node_id), what=f"node{node_id} rejoins")

    cluster.kill(other)
    assert get(cluster, b"key") == b"value"
    assert put(cluster, b"key", b"later") == ACKNOWLEDGED
    assert cluster.data(node_id).with_name(f"{cluster.data(node_id).name}.older").exists()


def test_bootstrap_waits_for_all_initial_members(make_cluster):
    """Later restarts need only a majority."""
    cluster = make_cluster(3, start=False)
    cluster.start(2, 1)
    message = "bootstrapping a new cluster requires all nodes: waiting for node3"
    wait_for_reason(cluster, 1, message)
    wait_for_reason(cluster, 2, message)
    assert not cluster.has_leader()

    cluster.start(3)
    assert put(cluster, b"key", b"value") == ACKNOWLEDGED
    until(
        lambda: cluster.has_logged(3, f"bootstrapped cluster={cluster.key.cluster} members=node1, ")
    )
    cluster.stop()
    cluster.start(3, 2)
    assert get(cluster, b"key") == b"value"


STAGES = {
    "all waiting": lambda members: len(members) == 3,
    "one bootstrapped": lambda members: any('"stage": "initial"' in member for member in members),
    "two bootstrapped": lambda members: (
        sum('"stage": "initial"' in member for member in members) >= 2
    ),
}


@pytest.mark.parametrize("stage", STAGES)
def test_bootstrap_survives_kills_at_any_stage(make_cluster, stage):
    cluster = make_cluster(3, start=False)

    def members():
        contents = []
        for node_id in cluster.ids:
            with suppress(OSError):
                contents.append((cluster.data(node_id) / "member").read_text())
        return [member for member in contents if member]

    for _ in range(3):
        cluster.start()
        until(lambda: STAGES[stage](members()), what=stage)
        cluster.kill()
    cluster.start()
    assert put(cluster, b"key", b"value") == ACKNOWLEDGED
    assert_agreed(cluster, b"key", b"value")
    assert {status.role for status in cluster.statuses().values()} == {"leader", "follower"}


def test_nodes_with_different_keys_do_not_bootstrap(make_cluster, tmp_path):
    cluster = make_cluster(3, start=False)
    cluster.data_directories[3] = tmp_path / "elsewhere"
    cluster.data_directories[3].mkdir()
    make_key(cluster.data_directories[3])
    cluster.start()
    wait_for_reason(cluster, 1, f"node3 has a different cluster.key: {DIFFERENT_KEY_ADVICE}")
    wait_for_reason(cluster, 3, f"node1 has a different cluster.key: {DIFFERENT_KEY_ADVICE}")

    cluster.stop(3)
    lose_disk(cluster, 3)
    shutil.copy(cluster.directory / FILE, cluster.data_directories[3])
    cluster.start(3)
    assert put(cluster, b"key", b"value") == ACKNOWLEDGED
    assert_agreed(cluster, b"key", b"value")


def test_nodes_with_different_node_lists_do_not_bootstrap(make_cluster):
    """They would disagree on what a majority is."""
    cluster = make_cluster(3, start=False)
    file = cluster.config_file(3)
    config = yaml.safe_load(file.read_text())
    fourth = {"name": "node4", "id": 4, "host": HOST, "client_port": 1, "peer_port": 2}
    file.write_text(yaml.safe_dump(config | {"nodes": [*config["nodes"], fourth]}))
    cluster.start()
    hint = "use the same file everywhere"
    wait_for_reason(cluster, 1, f"node3 and node1 list different nodes in config.yaml: {hint}")
    wait_for_reason(cluster, 3, f"node1 and node3 list different nodes in config.yaml: {hint}")

    cluster.stop(3)
    file.write_text(yaml.safe_dump(config))
    cluster.start(3)
    assert put(cluster, b"key", b"value") == ACKNOWLEDGED


@pytest.mark.nodes_may_fail
def test_data_of_another_cluster_is_refused(make_cluster):
    """The two clusters use the same cluster name, node names and node IDs."""
    ours, theirs = make_cluster(1), make_cluster(1)
    assert put(theirs, b"key", b"theirs") == ACKNOWLEDGED
    assert put(ours, b"key", b"ours") == ACKNOWLEDGED
    theirs.stop()
    ours.stop()
    lose_disk(ours, 1)
    shutil.copytree(theirs.data(1), ours.data(1))

    ours.start()
    assert ours.nodes[1].wait() == REFUSED_CODE
    reason_text = f"belongs to cluster {theirs.key.cluster}, not to {ours.key.cluster}"
    assert ours.has_logged(1, f"refused reason={ours.data(1)} {reason_text}")


@pytest.mark.parametrize(
    ("encryption", "message"),
    [
        ("auto", f"has a different cluster.key: {DIFFERENT_KEY_ADVICE}"),
        ("always", "rejects the handshake: it may have a different cluster.key"),
    ],
)
def test_a_node_of_another_cluster_has_no_effect(make_cluster, tmp_path, encryption, message):
    """The impostor has the name, ID, ports and config of a real member."""
    cluster = make_cluster(3, client_encryption=encryption, **SLOW_ELECTIONS)
    assert put(cluster, b"key", b"value") == ACKNOWLEDGED
    leader = cluster.leader()
    term = cluster.term()
    impostor = cluster.followers()[0]
    cluster.stop(impostor)

    directory = tmp_path / "elsewhere"
    directory.mkdir()
    make_key(directory)
    cluster.data_directories[impostor] = directory
    cluster.start(impostor)
    others = [node_id for node_id in cluster.ids if node_id != impostor]
    until(lambda: cluster.has_logged(impostor, message), what="the impostor logs why it is waiting")
    assert put(cluster, b"key", b"later") == ACKNOWLEDGED
    assert (cluster.leader(others), cluster.term()) == (leader, term)

    cluster.stop(impostor)
    del cluster.data_directories[impostor]
    cluster.start(impostor)
    assert_agreed(cluster, b"key", b"later")


def test_two_bootstraps_with_the_same_key_stay_separate(make_cluster, tmp_path):
    """The nodes lose their data but keep cluster.key, and bootstrap a second cluster.

    One node then gets its old data back, and must not be accepted into the second cluster.
    """
    cluster = make_cluster(3)
    for value in (b"old", b"older", b"oldest"):
        assert put(cluster, b"key", value) == ACKNOWLEDGED
    cluster.caught_up()
    cluster.stop()
    shutil.move(cluster.data(1), tmp_path / "unmounted")
    lose_disk(cluster, 2)
    lose_disk(cluster, 3)

    cluster.start()
    assert put(cluster, b"key", b"new") == ACKNOWLEDGED
    cluster.stop()
    lose_disk(cluster, 1)
    shutil.move(tmp_path / "unmounted", cluster.data(1))

    cluster.start()
    assert cluster.leader([2, 3])
    assert get(cluster, b"key") == b"new"
    assert put(cluster, b"key", b"newer") == ACKNOWLEDGED
    assert_agreed(cluster, b"key", b"newer", 2, 3)
    until(lambda: cluster.has_logged(1, "foreign peer peer="), what="node1 logs a foreign peer")
