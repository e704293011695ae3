"""`kvorum top`, the log and the doctor name the client that loads a real cluster."""

import json
import os
import pty
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing, contextmanager
from io import StringIO
from urllib.request import ProxyHandler, build_opener

import pytest

import kvorum
from kvorum import Clerk
from kvorum.cluster.handle import LAUNCHER
from tests import ROOT
from tests.cluster.harness.deployment import Deployment
from tests.support.waiting import DEADLINE_S, until

pytestmark = pytest.mark.slow

POLL_S = 0.3


def url(cluster: Deployment, user: str) -> str:
    return f"kvorum://{user}:secret@{cluster.endpoint(1)},{cluster.endpoint(2)}"


def etcd_port(cluster: Deployment) -> int:
    return cluster.base_port + 301


@contextmanager
def running(load: str, address: str) -> Iterator[int]:
    command = [sys.executable, "-m", "tests.cluster.operations.loads", load, address]
    with subprocess.Popen(command, cwd=ROOT) as process:
        try:
            yield process.pid
        finally:
            process.kill()


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Deployment]:
    with closing(Deployment(tmp_path_factory.mktemp("top"))) as cluster:
        cluster.up(etcd={"port": etcd_port(cluster)})
        with cluster.clerk() as clerk:
            clerk.put_many({f"bulk/{number:04}": bytes(100) for number in range(1_000)})
            clerk.admin.grant_permission("all", "read", "")
            clerk.admin.grant_permission("all", "write", "")
            for user in "shop", "reporter":
                clerk.admin.add_user(user, "secret", roles=["all"])
        cluster.run("auth", "enable")
        yield cluster


def top(cluster: Deployment, *options: str):
    return json.loads(cluster.run("top", "--json", *options))


@pytest.mark.parametrize(
    ("load", "operation", "keys"),
    [
        ("scan", "scan", "bulk/"),
        ("put_many", "put_many", "load/"),
        ("get", "get", "*"),
        ("etcd", "scan", "bulk/"),
    ],
)
def test_the_first_row_names_the_culprit_among_modest_clients(cluster, load, operation, keys):
    address = f"127.0.0.1:{etcd_port(cluster)}" if load == "etcd" else url(cluster, "reporter")
    with running("modest", url(cluster, "shop")) as shop, running(load, address) as culprit:
        client = "etcd gateway[" if load == "etcd" else f"loads.py[{culprit}] on 127.0.0.1"

        def names_the_culprit() -> bool:
            rows = top(cluster)["rows"]
            modest = {row["client"] for row in rows if f"[{shop}]" in row["client"]}
            if len(modest) < 5:
                return False
            first = rows[0]
            is_named = first["client"].startswith(client) and first["user"] == "reporter"
            return is_named and (first["operation"], first["keys"]) == (operation, keys)

        until(names_the_culprit, interval_s=POLL_S)


def test_the_log_and_the_doctor_name_the_client_of_a_saturated_node(tmp_path):
    cluster = Deployment(tmp_path)

    def load_check(*options: str) -> dict[str, str]:
        checks = json.loads(cluster.run("doctor", "--json", *options))["checks"]
        return dict(next(check for check in checks if check["check"] == "load"))

    def logged() -> list[str]:
        return [line for line in cluster.run("logs").splitlines() if " saturated " in line]

    with closing(cluster):
        cluster.up(nodes=1)
        with Clerk(cluster.endpoint(1), timeout=DEADLINE_S) as clerk:
            for block in range(20):
                clerk.put_many({f"bulk/{block}/{number}": "" for number in range(1_000)})
            clerk.admin.grant_permission("all", "read", "")
            clerk.admin.add_user("reporter", "secret", roles=["all"])
        cluster.run("auth", "enable")

        with running("search", f"kvorum://reporter:secret@{cluster.endpoint(1)}") as pid:
            (line, *_) = until(logged, interval_s=POLL_S)
            until(lambda: "scan of bulk/" in load_check()["detail"], interval_s=POLL_S)
            until(lambda: load_check("--endpoints", cluster.endpoint(1))["fix"], interval_s=POLL_S)
            anonymous = load_check("--endpoints", cluster.endpoint(1))["detail"]
            metrics = build_opener(ProxyHandler({})).open(f"{cluster.page_url(1)}metrics").read()

        assert f"client=loads.py[{pid}] on 127.0.0.1 user=reporter operation=scan" in line
        assert line.endswith("keys=bulk/")
        assert len(logged()) <= 3
        assert anonymous.endswith("% busy")
        assert b"kvorum_read_seconds_count 0.0" not in metrics
        assert not any(text in metrics for text in (b"bulk", b"reporter", b"loads.py"))


def test_only_an_administrator_sees_the_table(cluster):
    for address in cluster.endpoint(1), url(cluster, "shop"):
        assert "permission" in cluster.run("top", "--endpoints", address, code=1)


def test_the_config_can_come_from_standard_input(cluster, tmp_path, monkeypatch):
    config = (cluster.directory / "config.yaml").read_text()
    monkeypatch.setattr("sys.stdin", StringIO(f"{config}data_directory: {cluster.directory}/data"))

    assert "% busy" in Deployment(tmp_path).run("top", "--config", "-")


def test_a_command_is_named_and_a_silent_node_is_reported(cluster, tmp_path):
    cluster.run("backup", "create", str(tmp_path / "backup"))
    assert "kvorum backup create[" in cluster.run("top", "--by", "client")

    cluster.run("fault", "pause", "node3")
    try:
        assert "node3 is not answering" in cluster.run("top", "--timeout", "2")
    finally:
        cluster.run("fault", "resume", "node3")


def test_a_terminal_shows_an_embedded_node_until_ctrl_c(tmp_path):
    terminal, end = pty.openpty()
    command = [sys.executable, str(LAUNCHER), "top", "--data", str(tmp_path)]
    with kvorum.open(tmp_path, timeout=DEADLINE_S) as db:
        process = subprocess.Popen(command, stdout=end, env=os.environ | {"TERM": "xterm"})
        os.close(end)
        shown = bytearray()

        def shows(text: bytes) -> bool:
            db.put("[red]\x1b[9Z/key", "1")
            shown.extend(os.read(terminal, 65_536))
            return text in shown

        try:
            until(lambda: shows(rb"[red]\x1b[9Z/"))
            shown.clear()
            until(lambda: shows(b"% busy"), what="a refresh")
            process.send_signal(signal.SIGINT)
            assert process.wait(DEADLINE_S) == 130
        finally:
            process.kill()
            os.close(terminal)


def test_a_clerk_keeps_its_name_when_its_node_restarts(make_cluster, monkeypatch):
    monkeypatch.setattr("kvorum.actors.clerk.connections.INTRODUCTION_S", 0.1)
    cluster = make_cluster(1)
    deployment = Deployment(cluster.directory)
    with Clerk(cluster.endpoints(), name="billing", timeout=DEADLINE_S) as clerk:
        clerk.get("a")
        cluster.restart(1)

        def is_named() -> bool:
            clerk.get("a")
            return f"billing[{os.getpid()}]" in deployment.run("top", *options)

        options = "--endpoints", *cluster.endpoints()
        until(is_named)
