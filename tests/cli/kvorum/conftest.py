"""A fixture for tests of the launcher, which checks that no process is left."""

import os
import signal
from collections.abc import Iterator

import pytest

from kvorum.cli.kvorum import main as launcher
from tests.cli.kvorum.sandbox import FAKE, Sandbox


@pytest.fixture
def sandbox(tmp_path, monkeypatch) -> Iterator[Sandbox]:
    """A directory and ports for a cluster; a process that is left fails the test."""
    monkeypatch.setattr(launcher, "SELF", FAKE)
    monkeypatch.chdir(tmp_path)
    made = Sandbox(tmp_path / "data")
    yield made
    made.run("down")
    left = made.processes()
    for pid in left:
        os.kill(pid, signal.SIGKILL)
    assert left == [], "these processes went on"
