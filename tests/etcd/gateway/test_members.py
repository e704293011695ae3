"""Membership changes through the etcd API, on a real cluster."""

import asyncio
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
import yaml

from kvorum import Cluster
from kvorum.client import ListedMember
from kvorum.config import PEER_PORT_OFFSET, local_nodes
from kvorum.gateways.etcd.services.cluster import register_node
from tests import ROOT
from tests.etcd.gateway.in_process import Gateway, with_gateway
from tests.etcd.gateway.process import call, free_port
from tests.support.waiting import until

pytestmark = pytest.mark.slow

ETCD_PORT = free_port()


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    """Start one node with a gateway."""
    config = tmp_path / "config.yaml"
    config.write_text(f"etcd:\n  port: {ETCD_PORT}\n")
    with Cluster(nodes=1, config=config) as cluster:
        yield cluster


def list_members() -> list[tuple[str, bool, int]]:
    """Return each member's name, learner flag and number of client URLs."""
    members = call(ETCD_PORT, "/v3/cluster/member/list").get("members", [])
    return [
        (member.get("name", ""), member.get("isLearner", False), len(member.get("clientURLs", [])))
        for member in members
    ]


def test_learner_is_added_by_peer_url_then_started_promoted_and_removed(
    cluster: Cluster, tmp_path: Path
):
    until(list_members, what="the gateway is up")
    port = int(cluster.endpoints[0].rpartition(":")[2])
    nodes = [
        {"name": "node1", "id": 1, "client_port": port, "peer_port": port + PEER_PORT_OFFSET},
        {"name": "node2", "id": 2, "client_port": free_port(), "peer_port": free_port()},
    ]
    nodes = [node | {"host": "127.0.0.1"} for node in nodes]
    peer = f"http://127.0.0.1:{nodes[1]['peer_port']}"
    request = {"peerURLs": [peer], "isLearner": True}
    added = call(ETCD_PORT, "/v3/cluster/member/add", **request)
    assert added["member"]["ID"] == "2"
    assert list_members() == [("node1", False, 1), ("", True, 0)]
    assert "exists" in call(ETCD_PORT, "/v3/cluster/member/add", **request)["error"]
    assert "in sync" in call(ETCD_PORT, "/v3/cluster/member/promote", ID="2")["error"]

    config = tmp_path / "both.yaml"
    etcd = {"port": ETCD_PORT, "node_ports": {"node2": free_port()}}
    config.write_text(yaml.safe_dump({"nodes": nodes, "etcd": etcd, "web": {"access": "none"}}))
    command = [sys.executable, str(ROOT / "launcher.py"), "node", "run", "node2"]
    command += ["--config", str(config), "--data", str(cluster.directory)]
    with subprocess.Popen(command) as process:
        try:
            until(
                lambda: list_members() == [("node1", False, 1), ("node2", True, 1)],
                what="node2 registers",
            )
            until(lambda: "members" in call(ETCD_PORT, "/v3/cluster/member/promote", ID="2"))
            assert list_members() == [("node1", False, 1), ("node2", False, 1)]
            assert "members" in call(ETCD_PORT, "/v3/cluster/member/remove", ID="2")
            assert list_members() == [("node1", False, 1)]
            assert "not enough" in call(ETCD_PORT, "/v3/cluster/member/remove", ID="1")["error"]
        finally:
            process.kill()


class StaleView:
    """Reports one old record, and ends the registration when that waits for its effect."""

    def __init__(self, record: ListedMember) -> None:
        self.record = lambda _: record

    async def until(self, condition, _timeout_s=None):
        if not condition():
            raise asyncio.CancelledError
        return True


@with_gateway
async def test_registering_does_not_undo_a_change_that_the_gateway_has_not_seen(gateway: Gateway):
    admin, (_, *nodes) = gateway.clerk.admin, local_nodes(1, 4)
    promoted, moved, removed = nodes
    for node in nodes:
        await admin.set_member(node.node_id, "", "", node.peer, learner=True, new=True)
    _, *stale = await admin.members()
    await admin.set_member(promoted.node_id, "", "", promoted.peer)
    await admin.set_member(moved.node_id, "", "", "127.0.0.1:1", learner=True)
    await admin.remove_member(removed.node_id)

    for node, record in zip(nodes, stale, strict=True):
        with pytest.raises(asyncio.CancelledError):
            await register_node(gateway.clerk, StaleView(record), node)  # type: ignore[arg-type]

    assert (await admin.members())[1:] == [
        ListedMember(2, "joining", promoted.name, promoted.client, promoted.peer),
        ListedMember(3, "learner", moved.name, moved.client, "127.0.0.1:1"),
    ]
