"""A temporary local cluster for tests."""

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
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Self

from ..client import Target
from ..client.async_clerk import AsyncClerk
from ..client.clerk import Clerk
from ..client.errors import KvorumError, PermissionDenied
from ..client.status import NodeReport, leadership, poll_once
from ..client.target import TIMEOUT_S
from ..config import PREFIX, ConfigError, load, local_nodes
from ..net.addresses import is_free
from ..net.curve import configured_encryption
from ..net.keys import make_key, read_cluster_id
from ..platforms import check_platform, child_options
from .launch.bootstrap import bootstrap_new_nodes
from .local.child import REFUSED_CODE
from .local.logs import log_path

LAUNCHER = Path(__file__).parent.parent / "launcher.py"
PORT_BLOCK = 10
PORTS = range(20_000, 32_000, PORT_BLOCK)  # below the ephemeral port range
PORT_OFFSETS = (0, 100, 200, 300)  # the client, peer and web ports, and room for an etcd gateway
ATTEMPTS_MAX = 10
EXIT_TIMEOUT_S = 10.0


class ClusterFailed(Exception):  # noqa: N818 - a public name
    """A test cluster did not start, or did not elect a leader in time."""


class Cluster:
    """Runs real nodes as subprocesses, on free ports and in a temporary directory.

    Use it as a context manager, or call `stop`. Unlike under `kvorum up`, a node that is killed
    stays down until you call `start`. KVORUM_* variables have no effect on the nodes, so a test
    behaves the same in every shell.
    """

    def __init__(
        self, nodes: int = 3, *, config: Path | None = None, timeout: float = 30.0
    ) -> None:
        """Start a cluster and wait until it serves requests.

        Args:
            nodes: The number of nodes.
            config: A config file. Its `nodes` and `data_directory` are ignored.
            timeout: How many seconds to wait for the cluster to start.

        Raises:
            ClusterFailed: A node failed to start, or the timeout expired.
            UnsupportedPlatform: This is Windows.
        """
        check_platform()
        self._count = nodes
        self._config = config
        self._processes: dict[str, subprocess.Popen[bytes]] = {}
        self._paused: set[subprocess.Popen[bytes]] = set()
        self.directory = Path(tempfile.mkdtemp(prefix="kvorum-"))
        make_key(self.directory)
        # The kernel kills a node when the thread that started it exits, so use a long-lived thread.
        self._starter = ThreadPoolExecutor(1, "cluster")
        self._ports = ExitStack()
        self._cleanup = weakref.finalize(
            self, _cleanup, os.getpid(), self._processes, self._starter, self._ports, self.directory
        )
        try:
            self._start_all(time.monotonic() + timeout)
        except BaseException:
            self.stop()
            raise

    @property
    def names(self) -> tuple[str, ...]:
        """The node names: node1, node2, ..."""
        return tuple(self._processes)

    @property
    def endpoints(self) -> list[str]:
        """The `host:port` client address of each node."""
        return [node.client for node in local_nodes(self._base_port, self._count)]

    @property
    def _target(self) -> Target:
        """The connection settings for a client that does not log in."""
        try:
            config = load(self._config, data=self.directory, environment={})
        except ConfigError as error:
            raise ClusterFailed(f"the nodes refused to start: {error}") from None
        return Target(self.endpoints, None, configured_encryption(config))

    def clerk(self, timeout: float = TIMEOUT_S) -> Clerk:
        """Create a client whose requests time out after `timeout` seconds.

        The caller must close it.
        """
        return Clerk(self._target, timeout=timeout)

    def async_clerk(self, timeout: float = TIMEOUT_S) -> AsyncClerk:
        """Create an asyncio client, which the caller must close."""
        return AsyncClerk(self._target, timeout=timeout)

    def leader(self, timeout: float = 10.0) -> str:
        """Wait for a leader and return its name. Raises `ClusterFailed` after `timeout` seconds."""
        deadline = time.monotonic() + timeout
        while time.monotonic() < deadline:
            leader = leadership(report.status for report in self._reports(0.2)).leader
            if leader:
                return leader
        raise ClusterFailed(f"no leader was elected within {timeout:g} s")

    def start(self, name: str) -> None:
        """Start a node that was killed or stopped. Does nothing if the node is running."""
        self._check_name(name)
        if self._processes[name].poll() is not None:
            self._spawn(name)

    def stop_node(self, name: str) -> int:
        """Stop a node gracefully and return its exit code."""
        self._signal(name, signal.SIGCONT)
        self._signal(name, signal.SIGTERM)
        return self._processes[name].wait(EXIT_TIMEOUT_S)

    def kill(self, name: str) -> None:
        """Kill a node with SIGKILL."""
        self._signal(name, signal.SIGKILL)
        self._processes[name].wait(EXIT_TIMEOUT_S)

    def pause(self, name: str) -> None:
        """Freeze a node with SIGSTOP. Raises `ValueError` if it is not running."""
        self._signal(name, signal.SIGSTOP)
        process = self._processes[name]
        if process.poll() is None and process not in self._paused:  # a stop is reported only once
            _, status = os.waitpid(process.pid, os.WUNTRACED)
            if not os.WIFSTOPPED(status):
                process.returncode = os.waitstatus_to_exitcode(status)
        if process.returncode is not None:
            raise ValueError(f"cannot pause {name}: it is not running")
        self._paused.add(process)

    def resume(self, name: str) -> None:
        """Unfreeze a paused node."""
        self._signal(name, signal.SIGCONT)
        self._paused.discard(self._processes[name])

    def log(self, name: str) -> str:
        """Return everything that a node has logged."""
        self._check_name(name)
        return log_path(self.directory, name).read_text(errors="replace")

    def stop(self) -> None:
        """Kill all nodes and delete their data. Safe to call more than once."""
        self._cleanup()

    def __repr__(self) -> str:
        return f"<Cluster {','.join(self.endpoints)} in {self.directory}>"

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    def _start_all(self, deadline: float) -> None:
        """Start all nodes on free ports, retrying if another process takes one of them first."""
        for _ in range(ATTEMPTS_MAX):
            self._base_port = reserve_ports(self._count, self._ports)
            names = [node.name for node in local_nodes(self._base_port, self._count)]
            for name in names:
                self._spawn(name)
            self._bootstrap(deadline)
            if self._wait_until_serving(deadline):
                return
            for name in names:
                self.kill(name)
            self._ports.close()
        raise ClusterFailed("could not find free ports")

    def _bootstrap(self, deadline: float) -> None:
        with suppress(ConfigError):  # the nodes refuse an invalid config, and say why
            config = load(self._config, data=self.directory, environment={})
            bootstrap_new_nodes(
                config.with_nodes(local_nodes(self._base_port, self._count)),
                deadline - time.monotonic(),
                lambda: all(process.poll() is None for process in self._processes.values()),
            )

    def _reports(self, timeout_s: float) -> list[NodeReport]:
        """Request the status of every node, ignoring responses from other clusters."""
        endpoints = dict(zip(self.names, self.endpoints, strict=True))
        reports = poll_once(endpoints, timeout_s, self._target.encryption).values()
        cluster_id = read_cluster_id(self.directory)
        return [report for report in reports if report.status.cluster_id == cluster_id]

    def _wait_until_serving(self, deadline: float) -> bool:
        """Wait until the cluster serves a read. Return False if a node's port was in use."""
        with self.clerk(timeout=1.0) as clerk:
            while True:
                exited = [name for name, process in self._processes.items() if process.poll()]
                if any(self._processes[name].poll() == REFUSED_CODE for name in exited):
                    if all("cannot listen" not in self.log(name) for name in exited):
                        raise ClusterFailed(
                            f"{exited[0]} refused to start: {self._last_log_line(exited[0])}"
                        )
                    return False
                if exited:
                    raise ClusterFailed(f"{exited[0]} exited: {self._last_log_line(exited[0])}")
                # Check the cluster ID first: another cluster on these ports would also serve reads.
                if len(self._reports(1.0)) == self._count:
                    with suppress(KvorumError):
                        with suppress(PermissionDenied):  # the config has security.initial_admin
                            clerk.get("ready?")
                        return True
                if time.monotonic() >= deadline:
                    raise ClusterFailed(
                        f"the cluster did not start in time: {self._last_log_line('node1')}"
                    )

    def _spawn(self, name: str) -> None:
        command = [sys.executable, str(LAUNCHER), "node", "run", name]
        command += ["--nodes", str(self._count), "--base-port", str(self._base_port)]
        command += ["--data", str(self.directory), "--supervisor", str(os.getpid())]
        command += ["--config", str(self._config)] if self._config else []
        self._processes[name] = self._starter.submit(
            _start, command, log_path(self.directory, name)
        ).result()

    def _signal(self, name: str, number: signal.Signals) -> None:
        self._check_name(name)
        self._processes[name].send_signal(number)

    def _check_name(self, name: str) -> None:
        if name not in self._processes:
            raise ValueError(f"unknown node {name}: the nodes are {', '.join(self.names)}")

    def _last_log_line(self, name: str) -> str:
        lines = self.log(name).strip().splitlines()
        return lines[-1].removeprefix("kvorum: ") if lines else "its log is empty"


def _start(command: list[str], log: Path) -> subprocess.Popen[bytes]:
    environment = {name: value for name, value in os.environ.items() if not name.startswith(PREFIX)}
    with log.open("ab") as output:
        return subprocess.Popen(  # noqa: S603 - our own command
            command,
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
            env=environment,
            **child_options(),
        )


def _cleanup(
    process: int,
    processes: dict[str, subprocess.Popen[bytes]],
    starter: ThreadPoolExecutor,
    ports: ExitStack,
    directory: Path,
) -> None:
    if process != os.getpid():
        return  # this is a forked child, and the cluster belongs to the parent
    for child in processes.values():
        child.kill()
    for child in processes.values():
        child.wait()
    starter.shutdown()
    ports.close()
    shutil.rmtree(directory, ignore_errors=True)


def reserve_ports(count: int, stack: ExitStack) -> int:
    """Reserve free ports for `count` nodes until `stack` is closed, and return their base port.

    Checking that a port is free is not enough when tests run in parallel: it is also free before
    its node has started, and while its node is down. Each block of ports is therefore locked by
    binding its first port for UDP. That does not conflict with the nodes, which use TCP, and the
    kernel releases the lock if the process dies.
    """
    for base in random.SystemRandom().sample(PORTS, len(PORTS)):
        ports = [base + offset + node for offset in PORT_OFFSETS for node in range(count + 1)]
        with ExitStack() as locks, suppress(OSError):
            for port in ports:
                if port % PORT_BLOCK == 0:
                    lock = locks.enter_context(socket.socket(socket.AF_INET, socket.SOCK_DGRAM))
                    lock.bind(("127.0.0.1", port))
            if all(map(is_free, ports)):
                stack.push(locks.pop_all())
                return base
    raise ClusterFailed("could not find free ports")
