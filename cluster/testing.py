"""A temporary local cluster for tests."""

import os
import random
import shutil
import socket
import tempfile
import time
import weakref
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Self

from ..client import Target, poll_once
from ..client._sync.clerk import Clerk
from ..client.admin.status import leadership
from ..client.clerk import AsyncClerk
from ..client.errors import KvorumError, PermissionDenied
from ..client.target import TIMEOUT_S
from ..concurrency.threads import check_uwsgi_allows_threads
from ..config import Config, ConfigError
from ..kv.clerk.op.values import Duration, to_seconds
from ..messages.supervisor import ChildState
from ..net.addresses import is_free
from ..net.curve import configured_encryption
from ..net.keys import make_key
from ..platforms import check_platform, check_zstd
from .files.logs import last_reason, log_path
from .handle import Selector, environment_without_settings
from .launch.bootstrap import bootstrap_new_nodes
from .launch.child import NEVER_RESTART, Child

PORT_BLOCK = 10
PORTS = range(20_000, 32_000, PORT_BLOCK)  # below the ephemeral port range
PORT_OFFSETS = (0, 100, 200, 300)  # the client, peer and web ports, and room for an etcd gateway
ATTEMPTS_MAX = 10


class ClusterFailed(Exception):  # noqa: N818 - a public name
    """A test cluster did not start, or did not elect a leader in time."""


class Cluster:
    """Runs real nodes as subprocesses, on free ports and in a temporary directory.

    Use it as a context manager, or call `stop`. Unlike under `kvorum up`, a node that is killed
    stays down until you call `start`. KVORUM_* variables have no effect on the nodes, so a test
    behaves the same in every shell.
    """

    def __init__(
        self, nodes: int = 3, *, config: Path | None = None, timeout: Duration = 30.0
    ) -> None:
        """Start a cluster and wait until it serves requests.

        Args:
            nodes: The number of nodes.
            config: A config file. Its `nodes` and `data_directory` are ignored.
            timeout: How many seconds to wait for the cluster to start.

        Raises:
            ClusterFailed: A node failed to start, or the timeout expired.
            UnsupportedPlatform: This is Windows, or Python was built without zstd.
        """
        check_platform()
        check_zstd()
        check_uwsgi_allows_threads()
        self._processes: dict[str, Child] = {}
        self.directory = Path(tempfile.mkdtemp(prefix="kvorum-"))
        make_key(self.directory)
        resources = ExitStack()
        resources.callback(shutil.rmtree, self.directory, ignore_errors=True)
        self._ports = resources.enter_context(ExitStack())
        # The kernel kills a node when the thread that started it exits, so use a long-lived thread.
        self._starter = resources.enter_context(ThreadPoolExecutor(1, "cluster"))
        self._cleanup = weakref.finalize(self, _cleanup, os.getpid(), self._processes, resources)
        try:
            deadline = time.monotonic() + to_seconds(timeout, "timeout")
            self._start_all(Selector(config, self.directory, nodes), deadline)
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
        return [node.client for node in self._config.nodes]

    @property
    def _target(self) -> Target:
        """The connection settings for a client that does not log in."""
        return Target(self.endpoints, None, configured_encryption(self._config))

    def clerk(self, timeout: Duration = TIMEOUT_S) -> Clerk:
        """Create a client whose requests time out after `timeout` seconds.

        The caller must close it.
        """
        return Clerk(self._target, timeout=timeout)

    def async_clerk(self, timeout: Duration = TIMEOUT_S) -> AsyncClerk:
        """Create an asyncio client, which the caller must close."""
        return AsyncClerk(self._target, timeout=timeout)

    def leader(self, timeout: Duration = 10.0) -> str:
        """Wait for a leader and return its name. Raises `ClusterFailed` after `timeout` seconds."""
        seconds = to_seconds(timeout, "timeout")
        deadline = time.monotonic() + seconds
        endpoints = dict(zip(self.names, self.endpoints, strict=True))
        while time.monotonic() < deadline:
            reports = poll_once(endpoints, 0.2, self._target.encryption).values()
            if leader := leadership(report.status for report in reports).leader:
                return leader
        raise ClusterFailed(f"no leader was elected within {seconds:g} s")

    def start(self, name: str) -> None:
        """Start a node that was killed or stopped. Does nothing if the node is running."""
        node = self._node(name)
        if not node.is_alive():
            self._starter.submit(node.start, time.monotonic()).result()

    def stop_node(self, name: str) -> int:
        """Stop a node gracefully and return its exit code."""
        self._node(name).stop(time.monotonic())
        return self._node(name).wait()

    def kill(self, name: str) -> None:
        """Kill a node with SIGKILL."""
        self._node(name).crash()
        self._node(name).wait()

    def pause(self, name: str) -> None:
        """Freeze a node with SIGSTOP. Raises `ValueError` if it is not running."""
        node = self._node(name)
        if node.state is ChildState.RUNNING:
            node.pause()
            node.wait_until_paused()
        if not node.is_alive():
            raise ValueError(f"cannot pause {name}: it is not running")

    def resume(self, name: str) -> None:
        """Unfreeze a paused node."""
        if self._node(name).allows("resume"):
            self._node(name).resume()

    def log(self, name: str) -> str:
        """Return everything that a node has logged."""
        return log_path(self.directory, self._node(name).name).read_text(errors="replace")

    def stop(self) -> None:
        """Kill all nodes and delete their data. Safe to call more than once."""
        self._cleanup()

    def __repr__(self) -> str:
        return f"<Cluster {','.join(self.endpoints)} in {self.directory}>"

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    def _start_all(self, selector: Selector, deadline: float) -> None:
        """Start all nodes on free ports, retrying if another process takes one of them first."""
        nodes = self._processes
        environment = environment_without_settings()
        for _ in range(ATTEMPTS_MAX):
            selector = selector._replace(base_port=reserve_ports(selector.nodes or 0, self._ports))
            self._config = _load(selector)
            for name in [node.name for node in self._config.nodes]:
                command = selector.node_command(name)
                log = log_path(self.directory, name)
                nodes[name] = Child(name, command, log, NEVER_RESTART, env=environment)
                self.start(name)
            if self._wait_until_serving(deadline):
                return
            exited = [node for node in nodes.values() if not node.is_alive()]
            if not exited:
                reason = last_reason(log_path(self.directory, "node1")) or "its log is empty"
                raise ClusterFailed(f"the cluster did not start in time: {reason}")
            if not any("cannot listen" in node.reason for node in exited):
                node = exited[0]
                outcome = "refused to start" if node.state is ChildState.REFUSED else "exited"
                reason = (node.error or node.reason).removeprefix("kvorum: ")
                raise ClusterFailed(f"{node.name} {outcome}: {reason}")
            for name in nodes:
                self.kill(name)
            self._ports.close()
        raise ClusterFailed("could not find free ports")

    def _wait_until_serving(self, deadline: float) -> bool:
        def is_running() -> bool:
            return all(node.is_alive() for node in self._processes.values())

        with self.clerk(timeout=1.0) as clerk:
            while bootstrap_new_nodes(self._config, deadline - time.monotonic(), is_running):
                with suppress(KvorumError):
                    with suppress(PermissionDenied):  # the config has security.initial_admin
                        clerk.get("ready?")
                    return True
        return False

    def _node(self, name: str) -> Child:
        if name not in self._processes:
            raise ValueError(f"unknown node {name}: the nodes are {', '.join(self.names)}")
        return self._processes[name]


def _load(selector: Selector) -> Config:
    try:
        return selector.load({})
    except ConfigError as error:
        raise ClusterFailed(f"the nodes refused to start: {error}") from None


def _cleanup(process: int, processes: dict[str, Child], resources: ExitStack) -> None:
    if process != os.getpid():
        return  # this is a forked child, and the cluster belongs to the parent
    for child in processes.values():
        child.crash()
    for child in processes.values():
        child.wait()
    resources.close()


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
