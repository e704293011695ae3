"""Bugs in real nodes: what clients and operators see, and the troubleshooting guide's steps."""

import json
import re
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path
from urllib.error import HTTPError
from urllib.request import urlopen

import pytest
import yaml

from kvorum import Clerk, InternalError, OutcomeUnknown
from kvorum.cluster.testing import PORT_OFFSETS, reserve_ports
from kvorum.config import local_nodes
from kvorum.net.keys import make_key
from tests.cluster.harness.buggy_node import FILE as BUGS
from tests.support.waiting import DEADLINE_S, until

pytestmark = pytest.mark.slow

PROGRAM = (sys.executable, "-m", "tests.cluster.harness.buggy_node")


class BuggyNode:
    """A cluster of one node in the working directory, and the commands of the same version."""

    def __init__(self, stack: ExitStack) -> None:
        self._stack = stack
        port = reserve_ports(1, stack)
        self._options = ("--nodes", "1", "--base-port", str(port))
        self._ports = {"web": port + PORT_OFFSETS[-2] + 1, "etcd": port + PORT_OFFSETS[-1] + 1}
        Path("config.yaml").write_text(yaml.safe_dump({"etcd": {"port": self._ports["etcd"]}}))
        BUGS.write_text("")
        Path("data").mkdir()
        make_key(Path("data"))
        self.start()
        self.run("bootstrap")
        (address,) = local_nodes(port, 1)
        self.clerk = stack.enter_context(Clerk([address.client], timeout=DEADLINE_S))
        self.clerk.create_space("sharded", sharded=True, replicas=1)
        self.clerk.space("sharded").put("k", "v")
        self.clerk.put("k", "v")

    def start(self, data: str = "data") -> None:
        command = [*PROGRAM, "node", "run", "node1", *self._options, "--data", data]
        with Path("log").open("a") as log:
            self.process = self._stack.enter_context(subprocess.Popen(command, stderr=log))
        self._stack.callback(self.process.terminate)

    def run(self, *arguments: str) -> str:
        command = [*PROGRAM, *arguments, *self._options]
        result = subprocess.run(command, capture_output=True, text=True, check=False)
        assert "Traceback" not in result.stderr, result.stderr
        return " ".join((result.stderr + result.stdout).split())

    def fetch(self, service: str, path: str, body: bytes | None = None) -> str:
        try:
            with urlopen(f"http://127.0.0.1:{self._ports[service]}{path}", body) as response:
                return str(response.read().decode())
        except HTTPError as error:
            with error:
                return error.read().decode()

    def internal_errors(self) -> float:
        metrics = self.fetch("web", "/metrics")
        return sum(map(float, re.findall(r"(?m)^kvorum_internal_errors_total (.+)", metrics)))


@pytest.fixture
def node(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with ExitStack() as stack:
        yield BuggyNode(stack)


@pytest.mark.exhaustive
def test_a_node_keeps_serving_and_reports_its_bugs(node, internal_errors):
    until(lambda: node.fetch("web", "/readyz") == "ok\n")
    assert "internal error" not in node.run("doctor")
    for bug in ("AdminService._counters", "AdminService._status"):
        BUGS.write_text(bug)
        until(node.internal_errors)
        until(lambda: node.fetch("web", "/livez").startswith("ok"))
        until(lambda: node.fetch("web", "/readyz").startswith("ok"))
        assert "internal error" in node.run("status")
        assert "internal error" in node.run("doctor")

    for bug in (
        *("Controller.decide", "Placement._report", "PeerMeter.report", "PinnedKeys.find_ended"),
        *("ServerMetrics.on_proposed", "RaftCounters.counters", "NodeMetrics.collect"),
    ):
        BUGS.write_text(bug)
        before = until(node.internal_errors)
        node.clerk.space("sharded").put("k", "v")
        until(lambda before=before: node.internal_errors() > before, what=bug)  # type: ignore[misc]

    BUGS.write_text("AuditLog._fields")
    node.clerk.create_space("unrecorded")
    assert "kvorum_audit_records_lost_total 1.0" in node.fetch("web", "/metrics")

    for bug in ("Get.apply", "Reads._execute"):
        BUGS.write_text(bug)
        with pytest.raises(InternalError):
            node.clerk.get("k")
    assert json.loads(node.fetch("etcd", "/v3/kv/range", b'{"key": "aw=="}'))["code"] == 13

    BUGS.write_text("")
    assert node.clerk.get("k") == b"v"
    lease = node.clerk.grant(600)
    node.clerk.space("sharded").put("leased", "v", lease=lease)
    BUGS.write_text("PinnedKeys.find_ended")
    before = node.internal_errors()
    node.clerk.revoke(lease)
    until(lambda: node.internal_errors() > before)
    BUGS.write_text("")
    until(lambda: not node.clerk.space("sharded").exists("leased"), what="the search resumes")
    assert "ZeroDivisionError" in Path("log").read_text()
    internal_errors.unlink()


@pytest.mark.exhaustive
@pytest.mark.parametrize(("space", "region"), [("", 0), ("sharded", 1)])
def test_both_ways_out_of_a_crash_loop(node, space, region):
    keys = node.clerk.space(space)
    node.process.terminate()  # which flushes
    node.process.wait(DEADLINE_S)
    node.start()
    keys.put("k", "unflushed")
    BUGS.write_text("Increment.apply")
    with pytest.raises(OutcomeUnknown):
        keys.increment("n", timeout=2)
    assert node.process.wait(DEADLINE_S) == 1
    node.start()
    assert node.process.wait(DEADLINE_S) == 1

    report = rf"applying entry \d+ of region {region} raised ZeroDivisionError: planted"
    status, doctor = node.run("status"), node.run("doctor")
    for text in (Path("log").read_text(), status, doctor, node.run("recover", "node1", "--yes")):
        assert re.search(report, text), text
    assert "Start " not in doctor

    recover = "recover", "node1", "--discard-from"
    (entry,) = re.findall(r"--discard-from ([\d:]+)", status)
    assert "already includes" in node.run(*recover, f"{region}:2")
    assert "log ends at" in node.run(*recover, f"{region}:1000")
    assert "no replica of region 9" in node.run(*recover, entry, "--discard-from", "9:5")
    warning = rf"\d entr\w+ of region {region} .* will be lost.* partly applied"
    assert re.search(f"{warning}.* Add --yes", node.run(*recover, entry))
    assert re.search(f"{warning}.* recovered the data", node.run(*recover, entry, "--yes"))
    node.start("data-recovered")
    assert (keys.get("k"), keys.get("n")) == (b"unflushed", b"")
    with Clerk(node.clerk.target, timeout=DEADLINE_S) as clerk:  # a recovery ends the sessions
        clerk.space(space).put("k", "recovered")
    node.process.terminate()
    assert node.process.wait(DEADLINE_S) == 0

    BUGS.write_text("")  # a fixed version, on the old data
    node.start()
    with Clerk(node.clerk.target, timeout=DEADLINE_S) as clerk:
        assert clerk.space(space).get("n") == b"1"
    assert "applying entry" not in node.run("status")
