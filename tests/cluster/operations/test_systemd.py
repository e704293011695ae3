"""A node's notifications to systemd."""

import os
import socket
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path
from uuid import uuid4

import pytest

from kvorum.cli.kvorum import main as launcher
from kvorum.cluster.handle import LAUNCHER
from kvorum.cluster.testing import Cluster
from kvorum.host.logging import EventLog
from kvorum.net.keys import make_key
from kvorum.platforms.systemd import Notifier
from tests.support.ports import reserve_base_port
from tests.support.waiting import DEADLINE_S

pytestmark = pytest.mark.slow


@pytest.fixture
def manager(tmp_path_factory, monkeypatch):
    """The socket of a service manager, which NOTIFY_SOCKET points to."""
    path = str(tmp_path_factory.mktemp("systemd") / "notify")
    monkeypatch.setenv("NOTIFY_SOCKET", path)
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(path)
        manager.settimeout(DEADLINE_S)
        yield manager


def run_node(stack: ExitStack, data: Path, base_port: int) -> subprocess.Popen[bytes]:
    make_key(data)
    options = ["--data", str(data), "--base-port", str(base_port)]
    command = [sys.executable, str(LAUNCHER), "node", "run", "node1", *options]
    node = stack.enter_context(subprocess.Popen(command))
    stack.callback(node.kill)
    return node


def test_node_is_ready_without_its_peers_and_reports_why_it_waits(tmp_path, manager, monkeypatch):
    monkeypatch.setenv("KVORUM_LOGGING_LEVEL", "error")  # the status does not depend on the level
    base_port = reserve_base_port(3)
    with ExitStack() as stack:
        node = run_node(stack, tmp_path, base_port)
        assert [manager.recv(1_000) for _ in range(2)] == [b"STATUS=starting", b"READY=1"]
        socket.create_connection(("127.0.0.1", base_port + 1)).close()
        assert manager.recv(1_000).startswith(b"STATUS=waiting: ")
        node.terminate()
        assert node.wait(DEADLINE_S) == 0
    assert b"STOPPING=1\nSTATUS=stopping" in iter(lambda: manager.recv(1_000), None)


def test_node_that_cannot_listen_is_never_ready_and_asks_for_a_restart(tmp_path, manager):
    base_port = reserve_base_port(3)
    with ExitStack() as stack:
        stack.enter_context(socket.create_server(("127.0.0.1", base_port + 1)))
        assert run_node(stack, tmp_path, base_port).wait(DEADLINE_S) == 1
    assert manager.recv(1_000) == b"STATUS=starting"
    assert manager.recv(1_000).startswith(b"STATUS=refused: cannot listen at")


def test_node_without_its_address_asks_for_a_restart(tmp_path, monkeypatch):
    monkeypatch.setenv("KVORUM_HOST_LISTEN_ADDRESS", "203.0.113.9")
    with ExitStack() as stack:
        assert run_node(stack, tmp_path, reserve_base_port(3)).wait(DEADLINE_S) == 1


def test_only_the_journal_gets_priorities_instead_of_timestamps(capfd, monkeypatch):
    log = EventLog("node1", "info", "human")
    stream = os.fstat(sys.stderr.fileno())
    monkeypatch.setenv("JOURNAL_STREAM", f"{stream.st_dev}:{stream.st_ino}")
    log.event("failed", "error", trace="a\nb")
    assert capfd.readouterr().err == "<3>error   node1 failed trace=a\n<3>    b\n"

    monkeypatch.setenv("JOURNAL_STREAM", "1:1")
    log.event("failed", "error")
    assert capfd.readouterr().err[:4].isdigit()


def test_supervisor_is_ready_once_its_cluster_serves(tmp_path, manager):
    options = ["--data", str(tmp_path), "--base-port", str(reserve_base_port(1)), "--nodes", "1"]
    with ExitStack() as stack:
        up = stack.enter_context(subprocess.Popen([sys.executable, str(LAUNCHER), "up", *options]))
        stack.callback(up.kill)
        assert manager.recv(1_000) == b"READY=1"
        assert launcher.main(["status", "--data", str(tmp_path)]) == 0
        up.terminate()
        assert manager.recv(1_000).startswith(b"STOPPING=1")
        assert up.wait(DEADLINE_S) == 0


def test_test_cluster_ignores_the_environment_of_its_parent(manager, monkeypatch):
    monkeypatch.setenv("KVORUM_LIMITS_VALUE_BYTES_MAX", "1")
    monkeypatch.setenv("KVORUM_SECURITY_CLIENT_ENCRYPTION", "always")
    with Cluster(1) as cluster, cluster.clerk(DEADLINE_S) as clerk:
        clerk.put("key", "value")
    manager.settimeout(0)
    with pytest.raises(BlockingIOError):
        manager.recv(1_000)


@pytest.mark.skipif(sys.platform != "linux", reason="abstract sockets need Linux")
def test_abstract_socket_is_used_but_not_inherited(monkeypatch):
    name = uuid4().hex
    monkeypatch.setenv("NOTIFY_SOCKET", f"@{name}")
    notifier = Notifier.from_environment()
    assert "NOTIFY_SOCKET" not in os.environ
    notifier.ready()  # nobody is listening yet
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(f"\0{name}")
        notifier.on_event("became", {"role": "follower", "leader": 2, "term": 5})
        assert manager.recv(1_000) == b"STATUS=follower in term 5, the leader is node 2"
