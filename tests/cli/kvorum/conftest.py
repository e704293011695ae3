"""Fixtures for tests of the `kvorum` command."""

import os
import signal
from collections.abc import Iterator

import pytest

from kvorum.cluster import handle
from kvorum.cluster.files.data_directory import has_supervisor
from tests.cli.kvorum.sandbox import FAKE, Sandbox
from tests.support.waiting import DEADLINE_S, until


@pytest.fixture
def sandbox(tmp_path, tmp_path_factory, monkeypatch) -> Iterator[Sandbox]:
    """A directory and ports for a cluster of fake nodes. A leaked process fails the test."""
    monkeypatch.setattr(handle, "LAUNCHER", FAKE)
    monkeypatch.chdir(tmp_path)
    created = Sandbox(tmp_path / "data", tmp_path_factory.mktemp("pids"))
    monkeypatch.setenv("SANDBOX_PID_DIRECTORY", str(created.pid_directory))
    # Commands use the default nodes until `kvorum up` has recorded its options.
    for module in ("settings", "loading"):
        monkeypatch.setattr(f"kvorum.config.{module}.BASE_PORT", created.base_port)
    yield created
    if has_supervisor(created.data):
        created.run("down")
    until(lambda: not created.processes(), ok=True)  # a supervisor unlocks just before it exits
    left = created.processes()
    for pid in left:
        os.kill(pid, signal.SIGKILL)
    assert left == [], "these processes are still running"


@pytest.fixture
def up_waits_for_all_nodes(monkeypatch) -> None:
    """Makes `up` return only once every node has responded or exited, however busy the machine."""
    monkeypatch.setenv("SANDBOX_STRAGGLER_WAIT_S", str(DEADLINE_S))
