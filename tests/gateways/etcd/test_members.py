"""Members that etcd's clients add by their address alone, on a real cluster."""

import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
import yaml

from kvorum import Cluster
from tests import ROOT
from tests.cluster.harness.cluster import until
from tests.gateways.etcd.test_gateway import call, free_port

ETCD_PORT = free_port()


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    """One node with a gateway."""
    config = tmp_path / "config.yaml"
    config.write_text(f"etcd:\n  port: {ETCD_PORT}\n")
    with Cluster(nodes=1, config=config) as cluster:
        yield cluster


def listed() -> list[tuple[str, bool, int]]:
    """The name of each member, whether it learns, and how many URLs it has for clients."""
    found = call(ETCD_PORT, "/v3/cluster/member/list").get("members", [])
    return [
        (member.get("name", ""), member.get("isLearner", False), len(member.get("clientURLs", [])))
        for member in found
    ]


def test_a_member_has_no_name_until_it_comes(cluster: Cluster, tmp_path: Path):
    """It is added as a learner, started under the id of the answer, promoted and removed."""
    until(listed, what="there is a gateway")
    port = int(cluster.endpoints[0].rpartition(":")[2])
    nodes = [
        {"name": f"node{node}", "id": node, "host": "127.0.0.1"}
        | {"client_port": port + node - 1, "peer_port": port + 99 + node}
        for node in (1, 2)
    ]
    peer = f"http://127.0.0.1:{nodes[1]['peer_port']}"
    request = {"peerURLs": [peer], "isLearner": True}
    added = call(ETCD_PORT, "/v3/cluster/member/add", **request)
    assert added["member"]["ID"] == "2"
    assert listed() == [("node1", False, 1), ("", True, 0)]
    assert "exists" in call(ETCD_PORT, "/v3/cluster/member/add", **request)["error"]
    assert "in sync" in call(ETCD_PORT, "/v3/cluster/member/promote", ID="2")["error"]

    config = tmp_path / "both.yaml"
    config.write_text(yaml.safe_dump({"nodes": nodes, "etcd": {"port": ETCD_PORT}}))
    command = [sys.executable, str(ROOT / "launcher.py"), "node", "run", "node2"]
    command += ["--config", str(config), "--data", str(cluster.directory)]
    with subprocess.Popen(command) as process:
        try:
            until(lambda: listed() == [("node1", False, 1), ("node2", True, 1)], what="it tells")
            until(lambda: "members" in call(ETCD_PORT, "/v3/cluster/member/promote", ID="2"))
            assert listed() == [("node1", False, 1), ("node2", False, 1)]
            assert "members" in call(ETCD_PORT, "/v3/cluster/member/remove", ID="2")
            assert listed() == [("node1", False, 1)]
        finally:
            process.kill()
