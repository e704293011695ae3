"""The web gateway with a real supervisor and real nodes."""

import json
import time
from collections.abc import Iterator
from contextlib import closing
from http.client import HTTPConnection
from typing import Any

import pytest

from tests.cluster.harness.deployment import Deployment
from tests.gateways.web.page import Page
from tests.support.waiting import until

pytestmark = pytest.mark.slow

NODES = 3
DETECTION_S = 1.0
"""The time within which a viewer must learn that the leader was killed."""

ATTEMPTS = 3
"""Only one attempt must be fast enough, because a busy machine can stall."""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Deployment]:
    with closing(Deployment(tmp_path_factory.mktemp("cluster"))) as cluster:
        options = "--nodes", str(NODES), "--base-port", str(cluster.base_port)
        assert cluster.page_url(1) in cluster.run("up", "--detach", *options)
        yield cluster


def test_monitoring_needs_no_token_and_explains_unreadiness(cluster):
    """A node without a quorum is healthy but not ready."""
    base = cluster.base_port

    def request(path: str) -> tuple[int, str]:
        with closing(HTTPConnection("127.0.0.1", base + 201, timeout=30)) as connection:
            connection.request("GET", path, headers={"Host": "node1.example"})
            response = connection.getresponse()
            return response.status, response.read().decode()

    until(lambda: request("/readyz") == request("/livez") == (200, "ok\n"), what="node1 is ready")
    assert "\nkvorum_disk_used_bytes " in request("/metrics")[1]
    assert request("/")[0] == 403

    for name in ("node2", "node3"):
        cluster.run("fault", "pause", name)
    until(lambda: request("/readyz")[0] == 503, what="node1 knows no leader")
    assert "no leader" in request("/readyz")[1]
    assert request("/livez") == (200, "ok\n")
    assert "\nkvorum_ready 0.0\n" in request("/metrics")[1]
    for name in ("node2", "node3"):
        cluster.run("fault", "resume", name)
    until(lambda: request("/readyz")[0] == 200, what="node1 is ready again")


def test_frames_match_status_and_show_a_failover(cluster):
    base = cluster.base_port
    with cluster.clerk() as clerk:
        clerk.put("greeting", "hello")
    status = json.loads(cluster.run("status", "--json"))
    pages = {node["name"]: Page(base + 200 + node["id"]) for node in status["nodes"]}
    frames = pages["node1"].frames()

    def matches_status(frame: dict[str, Any]) -> bool:
        # Ask again each time, because the nodes may still be committing the last entry.
        nodes = json.loads(cluster.run("status", "--json"))["nodes"]
        expected = {node["name"]: node for node in nodes}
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
