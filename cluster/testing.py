"""A temporary cluster for tests: in a temporary directory, on free ports, removed at the end."""

import os
import random
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
import weakref
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import Self

from ..actors.net.curve import encryption_of
from ..actors.net.keys import make_key
from ..client.arguments import TIMEOUT_S, Target
from ..client.async_clerk import AsyncClerk
from ..client.clerk import Clerk
from ..client.errors import KvorumError
from ..client.status import ask_all, leadership
from ..config import ConfigError, load, local_nodes
from .child import REFUSED_CODE
from .logs import log_of

LAUNCHER = Path(__file__).parent.parent / "launcher.py"
PORTS = range(20_000, 32_000, 10)  # below the ports of outgoing connections
ATTEMPTS_MAX = 10
END_S = 10.0


class ClusterFailed(Exception):  # noqa: N818 - named as StorageUnusable is
    """The cluster did not start in time; the message ends with the last line of a node's log."""


class Cluster:
    """Nodes as subprocesses of this process; stop() ends them and removes their data.

    A killed node stays dead until start(); only the launcher starts nodes again by itself.
    """

    def __init__(
        self, nodes: int = 3, *, config: Path | None = None, timeout: float = 30.0
    ) -> None:
        """Start that many nodes with the settings in `config`; wait `timeout` seconds for them."""
        self._count = nodes
        self._config = config
        self._processes: dict[str, subprocess.Popen[bytes]] = {}
        self.directory = Path(tempfile.mkdtemp(prefix="kvorum-"))
        make_key(self.directory)
        # The kernel ends a node together with the thread that started it, so one thread starts all.
        self._starter = ThreadPoolExecutor(1, "cluster")
        self._end = weakref.finalize(
            self, _end, os.getpid(), self._processes, self._starter, self.directory
        )
        try:
            self._start_all(time.monotonic() + timeout)
        except BaseException:
            self.stop()
            raise

    @property
    def names(self) -> tuple[str, ...]:
        """The names of the nodes: node1, node2, ..."""
        return tuple(self._processes)

    @property
    def endpoints(self) -> list[str]:
        """The client ports of the nodes, host:port."""
        return [node.client for node in local_nodes(self._base_port, self._count)]

    @property
    def _target(self) -> Target:
        """The nodes, for a clerk that is no user."""
        try:
            config = load(self._config, data=self.directory)
        except ConfigError as error:
            raise ClusterFailed(f"the nodes refused to start: {error}") from None
        return Target(self.endpoints, None, encryption_of(config))

    def clerk(self, timeout: float = TIMEOUT_S) -> Clerk:
        """A new clerk; close it."""
        return Clerk(self._target, timeout)

    def async_clerk(self, timeout: float = TIMEOUT_S) -> AsyncClerk:
        """A new clerk for asyncio; close it."""
        return AsyncClerk(self._target, timeout)

    def leader(self, timeout: float = 10.0) -> str:
        """The name of the leader, when there is one; ClusterFailed if there is none in time."""
        deadline = time.monotonic() + timeout
        named = dict(zip(self.names, self.endpoints, strict=True))
        while time.monotonic() < deadline:
            answers = ask_all(named, 0.2, self._target.encryption)
            found = leadership(answer.status for answer in answers.values()).leader
            if found:
                return found
        raise ClusterFailed(f"nobody leads within {timeout:g} s")

    def start(self, name: str) -> None:
        """Start a node that was killed or stopped."""
        self._check(name)
        if self._processes[name].poll() is not None:
            self._spawn(name)

    def stop_node(self, name: str) -> int:
        """Stop a node by SIGTERM; returns its exit code."""
        self._signal(name, signal.SIGCONT)
        self._signal(name, signal.SIGTERM)
        return self._processes[name].wait(END_S)

    def kill(self, name: str) -> None:
        """Kill a node, as a crash would."""
        self._signal(name, signal.SIGKILL)
        self._processes[name].wait(END_S)

    def pause(self, name: str) -> None:
        """Let a node hang; ValueError if it has ended."""
        self._signal(name, signal.SIGSTOP)
        if self._processes[name].poll() is not None:
            raise ValueError(f"{name} does not run: it cannot hang")
        os.waitid(os.P_PID, self._processes[name].pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)

    def resume(self, name: str) -> None:
        """Let a paused node continue."""
        self._signal(name, signal.SIGCONT)

    def log(self, name: str) -> str:
        """The log of a node."""
        self._check(name)
        return log_of(self.directory, name).read_text(errors="replace")

    def stop(self) -> None:
        """Kill all nodes and remove their data; calling it again does nothing."""
        self._end()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    def _start_all(self, deadline: float) -> None:
        """Start all nodes on free ports; retry if another process takes one of them meanwhile."""
        for _ in range(ATTEMPTS_MAX):
            self._base_port = free_base_port(self._count)
            names = [node.name for node in local_nodes(self._base_port, self._count)]
            for name in names:
                self._spawn(name)
            if self._serves(deadline):
                return
            for name in names:
                self.kill(name)
        raise ClusterFailed("no ports could be had")

    def _serves(self, deadline: float) -> bool:
        """Wait until the cluster answers; False if a port of a node was taken."""
        with self.clerk(timeout=1.0) as clerk:
            while True:
                ended = [name for name, process in self._processes.items() if process.poll()]
                if any(self._processes[name].poll() == REFUSED_CODE for name in ended):
                    if all("cannot listen" not in self.log(name) for name in ended):
                        raise ClusterFailed(f"{ended[0]} refused to start: {self._last(ended[0])}")
                    return False
                if ended:
                    raise ClusterFailed(f"{ended[0]} ended: {self._last(ended[0])}")
                with suppress(KvorumError):
                    clerk.get("ready?")
                    return True
                if time.monotonic() >= deadline:
                    raise ClusterFailed(f"it does not serve in time: {self._last('node1')}")

    def _spawn(self, name: str) -> None:
        command = [sys.executable, str(LAUNCHER), "node", name]
        command += ["--nodes", str(self._count), "--base-port", str(self._base_port)]
        command += ["--data", str(self.directory), "--supervisor", str(os.getpid())]
        command += ["--config", str(self._config)] if self._config else []
        self._processes[name] = self._starter.submit(
            _start, command, log_of(self.directory, name)
        ).result()

    def _signal(self, name: str, number: signal.Signals) -> None:
        self._check(name)
        self._processes[name].send_signal(number)

    def _check(self, name: str) -> None:
        if name not in self._processes:
            raise ValueError(f"no node is called {name}: there are {', '.join(self.names)}")

    def _last(self, name: str) -> str:
        lines = self.log(name).strip().splitlines()
        return lines[-1].removeprefix("kvorum: ") if lines else "it said nothing"


def _start(command: list[str], log: Path) -> subprocess.Popen[bytes]:
    with log.open("ab") as output:
        return subprocess.Popen(  # noqa: S603 - it is our own command
            command, stdin=subprocess.DEVNULL, stdout=output, stderr=output, start_new_session=True
        )


def _end(
    process: int,
    processes: dict[str, subprocess.Popen[bytes]],
    starter: ThreadPoolExecutor,
    directory: Path,
) -> None:
    if process != os.getpid():
        return  # this is a fork; the cluster belongs to its parent
    for child in processes.values():
        child.kill()
    for child in processes.values():
        child.wait()
    starter.shutdown()
    shutil.rmtree(directory, ignore_errors=True)


def free_base_port(count: int) -> int:
    """A random base port for which the ports of all nodes are free."""
    bases = random.SystemRandom().sample(PORTS, 100)
    for base in bases:
        nodes = local_nodes(base, count)
        if all(is_free(port) for node in nodes for port in (node.client_port, node.peer_port)):
            return base
    raise ClusterFailed("no ports could be had")


def is_free(port: int, host: str = "127.0.0.1") -> bool:
    """Whether nobody listens there."""
    with socket.socket() as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind((host, port))
        except OSError:
            return False
    return True
