"""Only `kvorum bootstrap`, or the first local `kvorum up`, creates a cluster."""

import shutil
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from kvorum import Clerk, PermissionDenied
from kvorum.actors.clerk.poller import StatusPoller
from kvorum.actors.node.bootstrap import AWAITING_BOOTSTRAP
from kvorum.cli.kvorum.main import main
from kvorum.host.audit import AuditReader
from kvorum.net.keys import FILE, KeySource, install_key
from tests.support.ports import reserve_base_port
from tests.support.waiting import until

pytestmark = pytest.mark.exhaustive

ORDINARY_NODE = "tests.cluster.harness.ordinary_node"


def bootstrap(cluster, *words: str, data=None):
    data = data or cluster.directory
    return main(["bootstrap", "--config", str(cluster.config_file(1)), "--data", str(data), *words])


def are_waiting(cluster, *ids: int):
    reasons = [status.reason for status in cluster.statuses(ids).values()]
    return reasons == [AWAITING_BOOTSTRAP] * len(ids)


@pytest.mark.slow
def test_bootstrap_is_explicit_and_happens_once(make_cluster, tmp_path, capsys):
    cluster = make_cluster(2, module=ORDINARY_NODE, start=False, initial_admin=64 * "a")
    elsewhere = tmp_path / "elsewhere"
    elsewhere.mkdir()
    shutil.copy(cluster.directory / FILE, elsewhere)

    def names_only_the_missing_node():
        """On a busy machine, node1 may not respond within a second either."""
        assert bootstrap(cluster, "--timeout", "1") == 1
        error = capsys.readouterr().err
        assert "node2 at" in error
        return "no response from node2" in error

    cluster.start(1)
    until(names_only_the_missing_node)
    cluster.start(2)
    until(lambda: are_waiting(cluster, 1, 2))
    assert cluster.has_logged(1, f"waiting reason={AWAITING_BOOTSTRAP}")

    with Clerk(cluster.endpoints(), timeout=60) as anonymous, ThreadPoolExecutor() as pool:
        early_write = pool.submit(anonymous.put, "key", "value")
        assert bootstrap(cluster) == 0
        with pytest.raises(PermissionDenied):
            early_write.result()

    assert bootstrap(cluster, data=elsewhere) == 2
    assert "already exists (node" in capsys.readouterr().err
    cluster.stop()
    assert bootstrap(cluster) == 2
    assert "holds data of that cluster" in capsys.readouterr().err


def test_a_single_node_needs_the_cluster_secret_to_bootstrap(make_cluster, tmp_path, capsys):
    """The cluster's ID is public, so it must not be enough."""
    cluster = make_cluster(1, module=ORDINARY_NODE)
    install_key(tmp_path, cluster.key._replace(secret=cluster.key.advanced().other))

    assert bootstrap(cluster, data=tmp_path) == 2
    assert "node1 has a different cluster.key" in capsys.readouterr().err
    assert are_waiting(cluster, 1)
    record, *_ = AuditReader(cluster.directory).new_records()
    assert (record["action"], record["outcome"]) == ("cluster.bootstrap", "invalid_credentials")


def test_an_interrupted_bootstrap_leaves_no_permission(make_cluster):
    cluster = make_cluster(2, module=ORDINARY_NODE, start=False)
    cluster.start(1)
    operator = KeySource(cluster.key).operator()
    poller = StatusPoller({"node1": cluster.endpoints()[0]}, 0.1, operator=operator)

    def is_permitted():
        poller.turn(0.1)
        poller.permit_bootstrap("node1")
        return cluster.has_logged(1, "requires all nodes: waiting for node2")

    with closing(poller):
        until(is_permitted)
    until(lambda: are_waiting(cluster, 1))
    cluster.start(2)
    until(lambda: are_waiting(cluster, 1, 2))


def test_up_does_not_bootstrap_a_directory_that_has_lost_its_nodes(tmp_path, capsys):
    data = ("--data", str(tmp_path))
    up = ["up", "--detach", "--nodes", "1", "--base-port", str(reserve_base_port(1)), *data]
    try:
        assert main(up) == main(["down", *data]) == 0
        shutil.rmtree(tmp_path / "node1")
        assert main(up) == 0
        assert AWAITING_BOOTSTRAP in capsys.readouterr().err
        assert main(["status", *data]) == 1
        assert main(["bootstrap", *data]) == 0
    finally:
        main(["down", *data])
