"""A directory and ports for a cluster of fake nodes, and the launcher's command line for it."""

import os
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from itertools import count
from pathlib import Path

from kvorum.cli.kvorum import main as launcher

FAKE = Path(__file__).with_name("fake_launcher.py")
DEADLINE_S = 20.0
OFFSETS = (*range(1, 6), *range(101, 106))

_bases = count(20_000 + 1_000 * int(os.environ.get("PYTEST_XDIST_WORKER", "gw0")[2:]), 10)


def until(condition: Callable[[], object], what: str) -> None:
    """Wait for a condition; fail after the deadline."""
    deadline = time.monotonic() + DEADLINE_S
    while not condition():
        assert time.monotonic() < deadline, f"not within {DEADLINE_S:g} s: {what}"
        threading.Event().wait(0.02)


def free_base_port() -> int:
    """A base port for which the ports of five nodes are free."""
    return next(base for base in _bases if all(is_free(base + offset) for offset in OFFSETS))


def is_free(port: int) -> bool:
    """Whether the port is free."""
    with socket.socket() as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind(("127.0.0.1", port))
        except OSError:
            return False
    return True


class Sandbox:
    """The data and ports of one cluster, and the launcher's verbs for it."""

    def __init__(self, data: Path) -> None:
        self.data = data
        self.base_port = free_base_port()
        self.up_arguments = ("--data", str(data), "--base-port", str(self.base_port))

    def run(self, verb: str, *arguments: str) -> int:
        """Run a verb in this process, which is quick."""
        return launcher.main([verb, *arguments, "--data", str(self.data)])

    def up(self, *arguments: str, nodes: int = 1) -> int:
        """Start the cluster in the background; one node is enough for most tests."""
        count = ("--nodes", str(nodes))
        return launcher.main(["up", "--detach", *self.up_arguments, *count, *arguments])

    def spawn(self, *arguments: str) -> subprocess.Popen[str]:
        """Run the launcher in its own process."""
        command = [sys.executable, str(FAKE), *arguments]
        pipe = subprocess.PIPE
        return subprocess.Popen(command, stdout=pipe, stderr=pipe, text=True)

    def set_behaviour(self, name: str, does: str) -> None:
        """Set what a fake node does when it starts."""
        self.data.mkdir(exist_ok=True)
        (self.data / f"{name}.does").write_text(does)

    def log(self, name: str = "launcher") -> str:
        """The log of a node or of the launcher."""
        file = self.data / f"{name}.log"
        return file.read_text() if file.exists() else ""

    def processes(self) -> list[int]:
        """All processes with this data directory in their command line, without zombies."""
        return [
            int(process.name)
            for process in Path("/proc").iterdir()
            if process.name.isdigit() and str(self.data) in command_line(process)
        ]


def command_line(process: Path) -> str:
    """The command line of a process; empty if it has ended."""
    try:
        return (process / "cmdline").read_bytes().replace(b"\0", b" ").decode(errors="replace")
    except OSError:
        return ""
