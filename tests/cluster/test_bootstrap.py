"""How a cluster begins, and that nodes without their data, and strangers, cannot take part.

K1: only nodes that were there from the beginning vote. K2: a random id identifies each cluster.
D12: data belongs to one node.
"""

import shutil
from contextlib import suppress
from functools import partial

import pytest
import yaml

from kvorum.actors.net.keys import FILE, make_key
from kvorum.kv.server.admin import JOINING
from tests.cluster.harness.clients import ACKNOWLEDGED, assert_agreed, get, put
from tests.cluster.harness.cluster import HOST, SLOW_ELECTIONS, stays, until

REFUSED_CODE = 2
A_WHILE_S = 2.0
"""Several election timeouts."""


def reason(cluster, at):
    """The reason in the status of a node that does not take part."""
    statuses = cluster.statuses([at])
    return statuses[at].reason if at in statuses else None


def takes_part(cluster, at):
    """Whether the node is a member, as far as it knows."""
    status = cluster.statuses([at]).get(at)
    return status is not None and (status.role, status.reason) in {("follower", ""), ("leader", "")}


def wait_for_reason(cluster, at, sentence):
    """Wait until a node has this reason in its status and in its log."""
    until(lambda: reason(cluster, at) == sentence, what=sentence)
    assert cluster.has_logged(at, f"waiting reason={sentence}")


def lose_disk(cluster, at):
    """Remove the data of a node."""
    shutil.rmtree(cluster.data(at))


def test_an_acknowledged_write_outlives_a_lost_disk(make_cluster):
    """K1: a node that lost the write and one that never had it must not be a majority."""
    cluster = make_cluster(3)
    cluster.caught_up()
    cluster.stop(3)
    assert put(cluster, b"key", b"value") == ACKNOWLEDGED
    cluster.stop(2)
    lose_disk(cluster, 2)
    cluster.stop(1)

    cluster.start(3, 2)
    until(lambda: reason(cluster, 2) == JOINING, what=JOINING)
    stays(lambda: not cluster.has_leader([2, 3]), A_WHILE_S, "there is no leader")

    cluster.start(1)
    assert cluster.leader() == 1
    assert get(cluster, b"key") == b"value"
    assert put(cluster, b"key", b"later") == ACKNOWLEDGED


def test_every_disk_may_be_lost_one_after_the_other(make_cluster):
    """K1: each node takes the data over from the others, and then counts as any other."""
    cluster = make_cluster(3)
    for at in (1, 2, 3, 1):
        value = b"%d" % at
        assert put(cluster, b"key", value) == ACKNOWLEDGED
        cluster.kill(at)
        lose_disk(cluster, at)
        cluster.start(at)
        until(partial(takes_part, cluster, at), what=f"node{at} takes part again")

        (other, *_) = [each for each in cluster.ids if each != at]
        cluster.kill(other)
        assert get(cluster, b"key") == value
        assert put(cluster, b"key", b"without one") == ACKNOWLEDGED
        cluster.start(other)
        cluster.caught_up()


def test_an_older_copy_of_a_disk_joins_as_new(make_cluster):
    """D13: the leader's first heartbeat tells that the node has acknowledged more than it has."""
    cluster = make_cluster(3)
    cluster.leader()
    (at, other), copy = cluster.followers(), cluster.directory / "copy"
    cluster.stop(at)
    shutil.copytree(cluster.data(at), copy)
    cluster.start(at)
    assert put(cluster, b"key", b"value") == ACKNOWLEDGED
    cluster.caught_up()
    cluster.kill(at)
    lose_disk(cluster, at)
    copy.rename(cluster.data(at))

    cluster.start(at)
    until(lambda: cluster.has_logged(at, "stale data"), what="it is noticed")
    until(partial(takes_part, cluster, at), what=f"node{at} takes part again")

    cluster.kill(other)
    assert get(cluster, b"key") == b"value"
    assert put(cluster, b"key", b"later") == ACKNOWLEDGED
    assert cluster.data(at).with_name(f"{cluster.data(at).name}.older").exists()


def test_a_new_cluster_waits_for_all_its_nodes(make_cluster):
    """Later a majority is enough."""
    cluster = make_cluster(3, start=False)
    cluster.start(2, 1)
    sentence = "bootstrapping a new cluster requires all nodes: waiting for node3"
    wait_for_reason(cluster, 1, sentence)
    wait_for_reason(cluster, 2, sentence)
    assert not cluster.has_leader()

    cluster.start(3)
    assert put(cluster, b"key", b"value") == ACKNOWLEDGED
    until(
        lambda: cluster.has_logged(3, f"bootstrapped cluster={cluster.key.cluster} members=node1, ")
    )
    cluster.stop()
    cluster.start(3, 2)
    assert get(cluster, b"key") == b"value"


MOMENTS = {
    "all wait": lambda members: len(members) == 3,
    "one has begun": lambda members: any('"stage": "initial"' in member for member in members),
    "two have begun": lambda members: (
        sum('"stage": "initial"' in member for member in members) >= 2
    ),
}


@pytest.mark.parametrize("moment", MOMENTS)
def test_a_founding_survives_kills(make_cluster, moment):
    """In the end all nodes take part, whenever they were killed."""
    cluster = make_cluster(3, start=False)

    def members():
        found = []
        for at in cluster.ids:
            with suppress(OSError):
                found.append((cluster.data(at) / "member").read_text())
        return [member for member in found if member]

    for _ in range(3):
        cluster.start()
        until(lambda: MOMENTS[moment](members()), what=moment)
        cluster.kill()
    cluster.start()
    assert put(cluster, b"key", b"value") == ACKNOWLEDGED
    assert_agreed(cluster, b"key", b"value")
    assert {status.role for status in cluster.statuses().values()} == {"leader", "follower"}


def test_nodes_with_different_keys_found_no_cluster(make_cluster, tmp_path):
    """K2: a second key was made on one host; with the right key it works."""
    cluster = make_cluster(3, start=False)
    cluster.data_directories[3] = tmp_path / "elsewhere"
    cluster.data_directories[3].mkdir()
    make_key(cluster.data_directories[3])
    cluster.start()
    wait_for_reason(
        cluster, 1, "node3 has a different cluster.key: copy the same file to every host"
    )
    wait_for_reason(
        cluster, 3, "node1 has a different cluster.key: copy the same file to every host"
    )

    cluster.stop(3)
    lose_disk(cluster, 3)
    shutil.copy(cluster.directory / FILE, cluster.data_directories[3])
    cluster.start(3)
    assert put(cluster, b"key", b"value") == ACKNOWLEDGED
    assert_agreed(cluster, b"key", b"value")


def test_nodes_with_different_configurations_found_no_cluster(make_cluster):
    """They would count majorities of different nodes."""
    cluster = make_cluster(3, start=False)
    file = cluster.config_file(3)
    config = yaml.safe_load(file.read_text())
    fourth = {"name": "node4", "id": 4, "host": HOST, "client_port": 1, "peer_port": 2}
    file.write_text(yaml.safe_dump(config | {"nodes": [*config["nodes"], fourth]}))
    cluster.start()
    ending = "use the same file everywhere"
    wait_for_reason(cluster, 1, f"node3 and node1 list different nodes in config.yaml: {ending}")
    wait_for_reason(cluster, 3, f"node1 and node3 list different nodes in config.yaml: {ending}")

    cluster.stop(3)
    file.write_text(yaml.safe_dump(config))
    cluster.start(3)
    assert put(cluster, b"key", b"value") == ACKNOWLEDGED


@pytest.mark.nodes_may_fail
def test_data_of_another_cluster_is_refused(make_cluster):
    """K2, D12: although both clusters, and their nodes, have the same names and ids."""
    ours, theirs = make_cluster(1), make_cluster(1)
    assert put(theirs, b"key", b"theirs") == ACKNOWLEDGED
    assert put(ours, b"key", b"ours") == ACKNOWLEDGED
    theirs.stop()
    ours.stop()
    lose_disk(ours, 1)
    shutil.copytree(theirs.data(1), ours.data(1))

    ours.start()
    assert ours.nodes[1].wait() == REFUSED_CODE
    belongs = f"belongs to cluster {theirs.key.cluster}, not to {ours.key.cluster}"
    assert ours.has_logged(1, f"refused reason={ours.data(1)} {belongs}")


@pytest.mark.parametrize(
    ("encryption", "told"),
    [
        ("auto", "has a different cluster.key: copy the same file to every host"),
        ("always", "rejects the handshake: it may have a different cluster.key"),
    ],
)
def test_a_node_of_another_cluster_changes_nothing(make_cluster, tmp_path, encryption, told):
    """K2: although it has the name, the id, the ports and the configuration of one of ours."""
    cluster = make_cluster(3, client_encryption=encryption, **SLOW_ELECTIONS)
    assert put(cluster, b"key", b"value") == ACKNOWLEDGED
    leader = cluster.leader()
    term = cluster.term()
    impostor = cluster.followers()[0]
    cluster.stop(impostor)

    home = tmp_path / "elsewhere"
    home.mkdir()
    make_key(home)
    cluster.data_directories[impostor] = home
    cluster.start(impostor)
    others = [at for at in cluster.ids if at != impostor]
    until(lambda: cluster.has_logged(impostor, told), what="it says why it waits")
    assert put(cluster, b"key", b"later") == ACKNOWLEDGED
    assert (cluster.leader(others), cluster.term()) == (leader, term)

    cluster.stop(impostor)
    del cluster.data_directories[impostor]
    cluster.start(impostor)
    assert_agreed(cluster, b"key", b"later")


def test_two_foundings_with_one_key_do_not_mix(make_cluster, tmp_path):
    """K2, D12: all volumes were unmounted for a while, cluster.key was not, and one is back."""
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
    until(lambda: cluster.has_logged(1, "foreign peer peer="), what="node1 says why it is alone")
