"""The processes that serve etcd's API, beside a node and apart, with a real cluster."""

import json
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from http.client import HTTPConnection, HTTPException
from typing import Any

import pytest

from kvorum import Cluster
from tests import ROOT
from tests.cluster.harness.cluster import until


def free_port() -> int:
    """A port at which nobody listens now."""
    with socket.create_server(("127.0.0.1", 0)) as probe:
        port: int = probe.getsockname()[1]
        return port


def ask(port: int, path: str, **fields: object) -> dict[str, Any]:
    """What the gateway answers; nothing while there is none."""
    connection = HTTPConnection("127.0.0.1", port, timeout=10)
    try:
        connection.request("POST" if path.startswith("/v3/") else "GET", path, json.dumps(fields))
        answer: dict[str, Any] = json.loads(connection.getresponse().read())
    except (OSError, HTTPException):
        return {}
    finally:
        connection.close()
    return answer


PORT = free_port()


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """One node with a gateway."""
    config = tmp_path_factory.mktemp("gateway") / "config.yaml"
    config.write_text(f"etcd:\n  port: {PORT}\n")
    with Cluster(nodes=1, config=config) as cluster:
        yield cluster


def test_a_gateway_lives_with_its_node(cluster: Cluster):
    """It takes clients as soon as the node runs, ends with it, and comes back with it."""
    assert "header" in ask(PORT, "/v3/kv/put", key="YQ==", value="Yg==")
    cluster.kill("node1")
    until(lambda: not ask(PORT, "/version"), what="the gateway ends")
    cluster.start("node1")
    found = until(lambda: ask(PORT, "/v3/kv/range", key="YQ=="), what="it is back")
    assert found["count"] == "1"


@contextmanager
def apart(*options: str) -> Iterator[subprocess.Popen[str]]:
    """A gateway of its own, when it listens."""
    command = [sys.executable, str(ROOT / "launcher.py"), "etcd-gateway", *options]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        assert process.stdout
        assert "is served at" in process.stdout.readline()
        try:
            yield process
        finally:
            process.kill()


def test_a_gateway_may_stand_apart(cluster: Cluster):
    """Its clients are told of it, and not of the nodes; a signal ends it."""
    port = free_port()
    url = f"http://127.0.0.1:{port}"
    with apart("--endpoints", cluster.endpoints[0], "--listen", f"127.0.0.1:{port}") as process:
        found = ask(port, "/v3/cluster/member/list")
        assert [member["clientURLs"] for member in found["members"]] == [[url]]
        process.send_signal(signal.SIGTERM)
        assert process.wait(20) == 0
