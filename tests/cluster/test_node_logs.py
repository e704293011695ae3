"""The events in the logs of real nodes."""

import os
import re
import socket
from contextlib import ExitStack

import pytest

from kvorum.actors.net.sockets import PortUnavailable, listen
from tests.cluster.harness.clients import ACKNOWLEDGED, put
from tests.cluster.harness.cluster import HOST, until

REFUSED_CODE = 2


def test_a_node_logs_its_start_and_its_end(make_cluster):
    """The first line has its addresses and the state of its data."""
    cluster = make_cluster(1)
    assert put(cluster, b"key", b"value") == ACKNOWLEDGED
    node = cluster.nodes[1]
    pid = node.pid
    cluster.stop()
    first, *between, last = cluster.log_file(1).read_text().splitlines()

    where = f"client={HOST}:{node.client_port} peer={HOST}:{node.peer_port}"
    assert f"starting {where} data={cluster.data(1)} pid={pid} applied=0 last=0" in first
    assert any("became role=leader leader=1 term=" in line for line in between)
    assert not any("leader=0" in line for line in between)
    assert last.endswith("node1 stopped")

    cluster.start()
    cluster.leader()
    lines = cluster.log_file(1).read_text().splitlines()
    again = [line for line in lines if "node1 starting" in line][-1]
    found = re.search(r"applied=(\d+) last=(\d+)", again)
    assert found is not None
    applied, in_log = map(int, found.groups())
    assert 0 < applied <= in_log, "a node that stopped has flushed what it applied"


def test_a_node_logs_once_that_a_peer_is_unreachable_or_reachable(make_cluster):
    """At least the leader does, which sends to all peers."""
    cluster = make_cluster(3)
    leader = cluster.leader()
    away = cluster.followers()[0]
    cluster.caught_up()
    until(
        lambda: reachability_of(cluster, leader, away)[-1:] != ["unreachable"],
        what="the peer is reachable",
    )
    before = len(reachability_of(cluster, leader, away))

    cluster.kill(away)
    assert put(cluster, b"key", b"value") == ACKNOWLEDGED
    until(
        lambda: len(reachability_of(cluster, leader, away)) == before + 1,
        what="the leader logs that it is unreachable",
    )
    cluster.start(away)
    cluster.caught_up()
    until(lambda: len(reachability_of(cluster, leader, away)) == before + 2, what="and reachable")
    assert reachability_of(cluster, leader, away)[before:] == ["unreachable", "reachable"]


@pytest.mark.nodes_may_fail
def test_a_node_logs_one_reason_if_both_ports_are_taken(make_cluster):
    """It is in the last line, where the supervisor reads it."""
    cluster = make_cluster(1, start=False)
    with ExitStack() as takers:
        for port in (cluster.nodes[1].client_port, cluster.nodes[1].peer_port):
            takers.enter_context(socket.create_server((HOST, port)))
        cluster.start()
        assert cluster.nodes[1].wait() == REFUSED_CODE
    lines = cluster.log_file(1).read_text().splitlines()
    assert [line for line in lines if " refused " in line] == lines[-1:]
    assert re.search(r"reason=cannot listen at \S+: Address already in use$", lines[-1])


def test_the_reason_for_a_refused_port_is_readable():
    """It has one address, and the error's text instead of its number."""
    with socket.create_server((HOST, 0)) as taker:
        port = taker.getsockname()[1]
        with pytest.raises(PortUnavailable) as taken:
            listen(HOST, port)
    assert str(taken.value) == f"cannot listen at {HOST}:{port}: Address already in use"
    with pytest.raises(
        PortUnavailable, match=r"^cannot listen at no.such.invalid:1: [A-Z][a-z ]+$"
    ):
        listen("no.such.invalid", 1)
    if os.geteuid():
        with pytest.raises(PortUnavailable, match="Permission denied"):
            listen(HOST, 1)


def reachability_of(cluster, at, peer):
    """What a node has logged about the connection to a peer, in order."""
    return re.findall(rf"peer ((?:un)?reachable) peer={peer}\n", cluster.log_file(at).read_text())
