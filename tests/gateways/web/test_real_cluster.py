"""The web gateway with a real supervisor and real nodes."""

import json
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

import pytest

from kvorum import Clerk
from kvorum.config import local_nodes
from tests import ROOT
from tests.gateways.web.page import Page
from tests.ports import reserve_base_port
from tests.waiting import until

pytestmark = pytest.mark.slow

NODES = 3
DETECTION_S = 1.0
"""The time within which a viewer must learn that the leader was killed."""

ATTEMPTS = 3
"""Only one attempt must be fast enough, because a busy machine can stall."""


def run(*arguments: str) -> str:
    """Run the launcher and return its output."""
    command = [sys.executable, str(ROOT / "launcher.py"), *arguments]
    return subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True).stdout


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[Path, int]]:
    """A supervised cluster: its data directory and base port."""
    tmp_path = tmp_path_factory.mktemp("cluster")
    base = reserve_base_port()
    options = ("--nodes", str(NODES), "--base-port", str(base), "--data", str(tmp_path))
    try:
        assert f"http://127.0.0.1:{base + 201}/" in run("up", "--detach", *options)
        yield tmp_path, base
    finally:
        run("down", "--data", str(tmp_path))


def test_monitoring_needs_no_token_and_explains_unreadiness(cluster):
    """A node without a quorum is healthy but not ready."""
    data, base = cluster

    def request(path: str) -> tuple[int, str]:
        with closing(HTTPConnection("127.0.0.1", base + 201, timeout=30)) as connection:
            connection.request("GET", path, headers={"Host": "node1.example"})
            response = connection.getresponse()
            return response.status, response.read().decode()

    until(lambda: request("/readyz") == request("/livez") == (200, "ok\n"), what="node1 is ready")
    assert "\nkvorum_disk_used_bytes " in request("/metrics")[1]
    assert request("/")[0] == 403

    for name in ("node2", "node3"):
        run("fault", "pause", name, "--data", str(data))
    until(lambda: request("/readyz")[0] == 503, what="node1 knows no leader")
    assert "no leader" in request("/readyz")[1]
    assert request("/livez") == (200, "ok\n")
    assert "\nkvorum_ready 0.0\n" in request("/metrics")[1]
    for name in ("node2", "node3"):
        run("fault", "resume", name, "--data", str(data))
    until(lambda: request("/readyz")[0] == 200, what="node1 is ready again")


def test_frames_match_status_and_show_a_failover(cluster):
    data, base = cluster
    with Clerk([node.client for node in local_nodes(base, NODES)]) as clerk:
        clerk.put("greeting", "hello")
    status = json.loads(run("status", "--json", "--data", str(data)))
    pages = {node["name"]: Page(base + 200 + node["id"]) for node in status["nodes"]}
    frames = pages["node1"].frames()
    expected = {node["name"]: node for node in status["nodes"]}

    def matches_status(frame: dict[str, Any]) -> bool:
        return all(
            (node["pid"], node["role"], node["term"]) == (now["pid"], now["role"], now["term"])
            and node["log"]["commit"] == now["commit"]
            for node in frame["nodes"]
            if (now := expected[node["name"]])
        )

    assert any(matches_status(frame) for _, frame in zip(range(300), frames, strict=False))
    assert any(frame["messages"] for _, frame in zip(range(100), frames, strict=False))

    delays = []
    for _ in range(ATTEMPTS):
        delays.append(kill_leader(pages))
        if delays[-1] < DETECTION_S:
            return
    pytest.fail(f"a dead leader was detected after {delays} s")


def kill_leader(pages: dict[str, Page]) -> float:
    """Kill and restart the leader, and return how long the kill took to appear."""
    frame = next(frame for frame in pages["node1"].frames() if leader_in(frame))
    leader = leader_in(frame)
    watcher = next(name for name in pages if name != leader)
    frames = pages[watcher].frames()
    next(frame for frame in frames if leader_in(frame) == leader)
    pages[watcher].request("POST", f"/api/nodes/{leader}/kill")
    killed = time.monotonic()
    events: list[str] = []
    for frame in frames:
        events += [event["text"] for event in frame["events"]]
        if f"{leader} was killed" in events:
            break
    delay = time.monotonic() - killed
    until(lambda: leader_in(next(frames)) not in ("", leader), what="there is a successor")
    pages[watcher].request("POST", f"/api/nodes/{leader}/start")
    until(lambda: all(node["state"] == "up" for node in next(frames)["nodes"]))
    return delay


def leader_in(frame: dict[str, Any]) -> str:
    """Return the leader shown in a frame, or an empty string."""
    up = [node for node in frame["nodes"] if node["state"] == "up"]
    return next((node["name"] for node in up if node["role"] == "leader"), "")
