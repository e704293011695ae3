"""Real processes whose output nobody reads, as when a log collector has stalled."""

import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from urllib.request import urlopen

import pytest

from kvorum import Clerk
from kvorum.cli.kvorum import main as launcher
from tests.support.pipes import Pipe, buffered_environment
from tests.support.ports import reserve_base_port
from tests.support.waiting import DEADLINE_S, until

pytestmark = pytest.mark.slow


@contextmanager
def running_unread(directory: Path, *words: str) -> Iterator[None]:
    """Run a command whose output is blocked from the start. It must then stop on SIGTERM."""
    with Pipe() as pipe:
        pipe.fill()
        with subprocess.Popen(
            [sys.executable, "-m", "kvorum.launcher", *words],
            cwd=directory,
            env=buffered_environment(),
            stdout=pipe.writer,
            stderr=pipe.writer,
        ) as process:
            try:
                yield
                process.terminate()
                assert process.wait(DEADLINE_S) == 0
            finally:
                process.kill()


def wait_for_gateway(port: int) -> None:
    def is_healthy() -> bool:
        try:
            with urlopen(f"http://127.0.0.1:{port}/health", timeout=DEADLINE_S):
                return True
        except OSError:
            return False

    until(is_healthy)


def test_a_node_and_a_gateway_serve(tmp_path):
    base = reserve_base_port(2)
    data = "--data", str(tmp_path / "data")
    cluster = *data, "--nodes", "1", "--base-port", str(base)
    endpoint = f"127.0.0.1:{base + 1}"
    gateway = "--endpoints", endpoint, "--listen", f"127.0.0.1:{base + 2}"
    assert launcher.main(["key", "create", *data]) == 0

    with running_unread(tmp_path, "node", "run", "node1", *cluster):
        assert launcher.main(["bootstrap", "--timeout", str(DEADLINE_S), *cluster]) == 0
        with Clerk(endpoint, timeout=DEADLINE_S) as db:
            db.create_space("audited")
            db.put("key", "value")
        with running_unread(tmp_path, "etcd", "gateway", *gateway):
            wait_for_gateway(base + 2)


def test_the_replacement_for_etcd_serves(tmp_path):
    port = reserve_base_port(1) + 1
    with running_unread(tmp_path, "etcd", "serve", f"--listen-client-urls=http://127.0.0.1:{port}"):
        wait_for_gateway(port)


def test_kvorum_up_restarts_a_node(tmp_path):
    base = reserve_base_port(1)
    endpoint = f"127.0.0.1:{base + 1}"
    options = "--data", str(tmp_path / "data"), "--nodes", "1", "--base-port", str(base)
    with running_unread(tmp_path, "up", *options), Clerk(endpoint, timeout=DEADLINE_S) as db:
        db.put("key", "before")
        os.kill(db.admin.status(endpoint).pid, signal.SIGKILL)
        db.put("key", "after")
