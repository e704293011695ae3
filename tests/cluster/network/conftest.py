"""Real nodes that listen on other ports than they advertise."""

import json
import os
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.cluster.harness.deployment import COMMAND_S
from tests.support.ports import reserve_base_port

KVORUM = "kvorum.launcher"
CLERK = "kvorum.cli.clerk.main"
PEER_OFFSET = 100


class ForwardedCluster:
    """A cluster whose nodes advertise the ports after one base, and listen after another.

    Attributes:
        advertised: The client addresses that the nodes name.
        published: The client addresses at which they listen.
        peers: The peer addresses at which they listen.
        processes: The nodes' processes, by node ID.
    """

    def __init__(self, stack: ExitStack, directory: Path, count: int, base: int) -> None:
        self.directory = directory
        self._stack = stack
        self._ids = range(1, count + 1)
        self._base = base
        self._bound = reserve_base_port(count)
        self.advertised = [f"127.0.0.1:{base + node}" for node in self._ids]
        self.published = [f"127.0.0.1:{self._bound + node}" for node in self._ids]
        self.peers = [f"127.0.0.1:{self._bound + PEER_OFFSET + node}" for node in self._ids]
        self.processes: dict[int, subprocess.Popen[bytes]] = {}

    def start(self, *, advertised_peer_base: int = 0) -> None:
        self._peer_base = advertised_peer_base or self._bound
        self._operate("key", "create")
        for node in self._ids:
            environment = self._environment(self._base) | {
                "KVORUM_HOST_LISTEN_CLIENT_PORT": str(self._bound + node),
                "KVORUM_HOST_LISTEN_PEER_PORT": str(self._bound + PEER_OFFSET + node),
            }
            command = [sys.executable, "-m", KVORUM, "node", "run", f"node{node}"]
            process = subprocess.Popen(command, cwd=self.directory, env=environment)
            self.processes[node] = self._stack.enter_context(process)
            self._stack.callback(process.kill)
        self._operate("bootstrap", "--timeout", str(COMMAND_S))

    def run(self, program: str, *words: str, endpoints: list[str] | None = None) -> str:
        """Run a command that knows nothing but the published endpoints, and return its output."""
        options = "--endpoints", ",".join(endpoints or self.published)
        return self._run(program, [*words, *options], dict(os.environ))

    def _operate(self, *words: str) -> None:
        self._run(KVORUM, list(words), self._environment(self._bound))

    def _run(self, program: str, words: list[str], environment: dict[str, str]) -> str:
        done = subprocess.run(
            [sys.executable, "-m", program, *words],
            cwd=self.directory,
            env=environment,
            capture_output=True,
            text=True,
            timeout=2 * COMMAND_S,
            check=False,
        )
        assert done.returncode == 0, f"{words}: {done.stdout}{done.stderr}"
        return done.stdout

    def _environment(self, client_base: int) -> dict[str, str]:
        nodes = [
            {
                "name": f"node{node}",
                "id": node,
                "host": "127.0.0.1",
                "client_port": client_base + node,
                "peer_port": self._peer_base + PEER_OFFSET + node,
            }
            for node in self._ids
        ]
        return os.environ | {
            "KVORUM_NODES": json.dumps(nodes),
            "KVORUM_DATA": str(self.directory / "nodes"),
            "KVORUM_WEB_ACCESS": "none",
        }


MakeCluster = Callable[..., ForwardedCluster]


@pytest.fixture
def forwarded(tmp_path_factory: pytest.TempPathFactory) -> Iterator[MakeCluster]:
    """Return a function that prepares a cluster, which advertises the ports after `base`."""
    with ExitStack() as stack:

        def make(count: int, base: int = 0) -> ForwardedCluster:
            directory = tmp_path_factory.mktemp("cluster")
            return ForwardedCluster(stack, directory, count, base or reserve_base_port(count))

        yield make
