"""The page's server with a real launcher and real nodes."""

import json
import re
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import closing
from http.client import HTTPConnection, HTTPResponse
from pathlib import Path
from typing import Any

import pytest

from kvorum import Clerk
from kvorum.cluster.testing import free_base_port
from kvorum.config import local_nodes
from tests import ROOT
from tests.cluster.harness.cluster import until

NODES = 3
SEEN_S = 1.0
"""After so long everybody who looks knows that a leader is dead."""

ATTEMPTS = 3
"""Of which one must be that quick: a busy machine may stand still for longer."""


class Page:
    """What a browser does with the page of one node."""

    def __init__(self, port: int) -> None:
        self._port = port
        found = re.search(r'name="kvorum-token" content="(\w+)"', self.ask("GET", "/").decode())
        assert found
        self._headers = {"X-Kvorum-Token": found[1]}

    def ask(self, method: str, path: str) -> bytes:
        """The body of an answer."""
        with closing(HTTPConnection("127.0.0.1", self._port, timeout=30)) as connection:
            connection.request(method, path, headers=getattr(self, "_headers", {}))
            response = connection.getresponse()
            assert response.status == 200, response.read()
            return response.read()

    def frames(self) -> Iterator[dict[str, Any]]:
        """The frames of /api/live."""
        connection = HTTPConnection("127.0.0.1", self._port, timeout=30)
        with closing(connection):
            connection.request("GET", "/api/live", headers=self._headers)
            response: HTTPResponse = connection.getresponse()
            while line := response.readline():
                if line.startswith(b"data: "):
                    yield json.loads(line[6:])


def run(*arguments: str) -> str:
    """The output of the launcher."""
    command = [sys.executable, str(ROOT / "launcher.py"), *arguments]
    return subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True).stdout


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[Path, int]]:
    """A cluster under a launcher: its data, and its base port."""
    tmp_path = tmp_path_factory.mktemp("cluster")
    base = free_base_port(NODES)
    options = ("--nodes", str(NODES), "--base-port", str(base), "--data", str(tmp_path))
    try:
        assert f"http://127.0.0.1:{base + 201}/" in run("up", "--detach", *options)
        yield tmp_path, base
    finally:
        run("down", "--data", str(tmp_path))


def test_monitoring_needs_no_token_and_tells_why_a_node_is_not_ready(cluster):
    """Prometheus calls the port by any name; a node without a majority lives, and is not ready."""
    data, base = cluster

    def ask(path: str) -> tuple[int, str]:
        with closing(HTTPConnection("127.0.0.1", base + 201, timeout=30)) as connection:
            connection.request("GET", path, headers={"Host": "node1.example"})
            response = connection.getresponse()
            return response.status, response.read().decode()

    until(lambda: ask("/ready") == ask("/health") == (200, "ok\n"), what="node1 is ready")
    assert "\nkvorum_disk_used_bytes " in ask("/metrics")[1]
    assert ask("/")[0] == 403

    for name in ("node2", "node3"):
        run("fault", "pause", name, "--data", str(data))
    until(lambda: ask("/ready")[0] == 503, what="node1 knows no leader")
    assert "no leader" in ask("/ready")[1]
    assert ask("/health") == (200, "ok\n")
    assert "\nkvorum_ready 0.0\n" in ask("/metrics")[1]
    for name in ("node2", "node3"):
        run("fault", "resume", name, "--data", str(data))
    until(lambda: ask("/ready")[0] == 200, what="node1 is ready again")


def test_the_page_knows_what_status_knows_and_sees_a_leader_die(cluster):
    """Frames are as `status --json`; the button kills the leader, and a successor is shown."""
    data, base = cluster
    with Clerk([node.client for node in local_nodes(base, NODES)]) as clerk:
        clerk.put("greeting", "hello")
    status = json.loads(run("status", "--json", "--data", str(data)))
    pages = {node["name"]: Page(base + 200 + node["id"]) for node in status["nodes"]}
    frames = pages["node1"].frames()
    known = {node["name"]: node for node in status["nodes"]}

    def is_as_status(frame: dict[str, Any]) -> bool:
        return all(
            (node["pid"], node["role"], node["term"]) == (now["pid"], now["role"], now["term"])
            and node["log"]["commit"] == now["commit"]
            for node in frame["nodes"]
            if (now := known[node["name"]])
        )

    assert any(is_as_status(frame) for _, frame in zip(range(300), frames, strict=False))
    assert any(frame["said"] for _, frame in zip(range(100), frames, strict=False))

    took = []
    for _ in range(ATTEMPTS):
        took.append(kill_leader(pages))
        if took[-1] < SEEN_S:
            return
    pytest.fail(f"a dead leader was seen after {took} s")


def kill_leader(pages: dict[str, Page]) -> float:
    """Press the button, wait for the successor, start it again; returns when its death was seen."""
    frame = next(frame for frame in pages["node1"].frames() if leader_in(frame))
    leader = leader_in(frame)
    watcher = next(name for name in pages if name != leader)
    frames = pages[watcher].frames()
    next(frame for frame in frames if leader_in(frame) == leader)
    pages[watcher].ask("POST", f"/api/nodes/{leader}/kill")
    killed = time.monotonic()
    events: list[str] = []
    for frame in frames:
        events += [event["text"] for event in frame["events"]]
        if f"{leader} was killed" in events:
            break
    took = time.monotonic() - killed
    until(lambda: leader_in(next(frames)) not in ("", leader), what="there is a successor")
    pages[watcher].ask("POST", f"/api/nodes/{leader}/start")
    until(lambda: all(node["state"] == "answers" for node in next(frames)["nodes"]))
    return took


def leader_in(frame: dict[str, Any]) -> str:
    """The leader whom a frame shows, or nothing."""
    up = [node for node in frame["nodes"] if node["state"] == "answers"]
    return next((node["name"] for node in up if node["role"] == "leader"), "")
