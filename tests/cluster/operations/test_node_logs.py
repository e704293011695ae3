"""The events in the logs of real nodes."""

import os
import re
import socket
from contextlib import ExitStack

import pytest

from kvorum.net.sockets import PortUnavailable, listen
from tests.cluster.harness.clients import ACKNOWLEDGED, put
from tests.cluster.harness.cluster import HOST
from tests.support.waiting import until

pytestmark = pytest.mark.exhaustive

REFUSED_CODE = 2


@pytest.mark.slow
def test_a_node_logs_its_startup_and_shutdown(make_cluster):
    cluster = make_cluster(1)
    assert put(cluster, b"key", b"value") == ACKNOWLEDGED
    node = cluster.nodes[1]
    pid = node.pid
    cluster.stop()
    first, *middle, last = cluster.log_file(1).read_text().splitlines()

    addresses = f"client={HOST}:{node.client_port} peer={HOST}:{node.peer_port}"
    assert f"starting {addresses} data={cluster.data(1)} pid={pid} applied=0 last=0" in first
    assert any("became role=leader leader=1 term=" in line for line in middle)
    assert not any("leader=0" in line for line in middle)
    assert last.endswith("node1 stopped")

    cluster.start()
    cluster.leader()
    lines = cluster.log_file(1).read_text().splitlines()
    restart_line = [line for line in lines if "node1 starting" in line][-1]
    match = re.search(r"applied=(\d+) last=(\d+)", restart_line)
    assert match is not None
    applied, last_index = map(int, match.groups())
    assert 0 < applied <= last_index, "a clean shutdown flushes the applied state"


def test_each_change_in_peer_reachability_is_logged_once(make_cluster):
    """The test checks the leader, because only the leader sends to every peer."""
    cluster = make_cluster(3)
    leader = cluster.leader()
    lagging = cluster.followers()[0]
    cluster.caught_up()
    until(
        lambda: reachability_events(cluster, leader, lagging)[-1:] != ["unreachable"],
        what="the peer is reachable",
    )
    before = len(reachability_events(cluster, leader, lagging))

    cluster.kill(lagging)
    assert put(cluster, b"key", b"value") == ACKNOWLEDGED
    until(
        lambda: len(reachability_events(cluster, leader, lagging)) == before + 1,
        what="the leader logs the peer as unreachable",
    )
    cluster.start(lagging)
    cluster.caught_up()
    until(
        lambda: len(reachability_events(cluster, leader, lagging)) == before + 2,
        what="the leader logs the peer as reachable",
    )
    assert reachability_events(cluster, leader, lagging)[before:] == ["unreachable", "reachable"]


@pytest.mark.nodes_may_fail
def test_one_reason_is_logged_if_both_ports_are_in_use(make_cluster):
    """It must be on the last line, where the supervisor looks for it."""
    cluster = make_cluster(1, start=False)
    with ExitStack() as blockers:
        for port in (cluster.nodes[1].client_port, cluster.nodes[1].peer_port):
            blockers.enter_context(socket.create_server((HOST, port)))
        cluster.start()
        assert cluster.nodes[1].wait() == REFUSED_CODE
    lines = cluster.log_file(1).read_text().splitlines()
    assert [line for line in lines if " refused " in line] == lines[-1:]
    assert re.search(r"reason=cannot listen at \S+: Address already in use$", lines[-1])


def test_a_listen_error_names_the_address_and_the_cause():
    with socket.create_server((HOST, 0)) as blocker:
        port = blocker.getsockname()[1]
        with pytest.raises(PortUnavailable) as taken:
            listen(HOST, port)
    assert str(taken.value) == f"cannot listen at {HOST}:{port}: Address already in use"
    with pytest.raises(
        PortUnavailable, match=r"^cannot listen at no.such.invalid:1: [A-Z][a-z ]+; check the host"
    ):
        listen("no.such.invalid", 1)
    if os.geteuid():
        with pytest.raises(PortUnavailable, match="Permission denied"):
            listen(HOST, 1)


def reachability_events(cluster, node_id, peer):
    """Return the reachability events that a node has logged for a peer, in order."""
    return re.findall(
        rf"peer ((?:un)?reachable) peer={peer}\n", cluster.log_file(node_id).read_text()
    )
