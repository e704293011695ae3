"""Real clusters for tests: node processes connected through fault-injecting links.

Each node has its own config, in which the other nodes' ports are those of the links.
"""

import os
import shutil
import signal
import socket
import time
from collections.abc import Collection, Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from random import Random
from typing import Any

import pytest
import yaml

from kvorum.actors.clerk.poller import poll_once
from kvorum.client import Target
from kvorum.config.settings import SECTION_BY_SETTING
from kvorum.messages.client import Status
from kvorum.net.curve import Encryption
from kvorum.net.keys import KeySource, make_key
from tests.cluster.harness.forked import ForkedProcess
from tests.cluster.harness.links import Links, client_link, peer_link
from tests.support.needs import HAS_PROC
from tests.support.waiting import DEADLINE_S, until

HOST = "127.0.0.1"

SLOW_ELECTIONS = {"election_timeout_ms_min": 1000, "election_timeout_ms_max": 2000}
"""For tests that need a stable leader: on a busy machine, the default timeouts cause elections."""

TRACE_LINES = 40
STATUS_TIMEOUT_S = 1.0

PORTS = range(10_000, 19_900, 32)
"""The first port of each block. All are below the kernel's ephemeral range."""

ONE_NODE = "tests.cluster.harness.one_node"


class Ports:
    """A block of ports, reserved for this process by listening on the first one."""

    def __init__(self) -> None:
        blocks = list(PORTS)
        Random(os.getpid() ^ time.monotonic_ns()).shuffle(blocks)
        for base in blocks:
            self._guard = socket.socket()
            try:
                self._guard.bind((HOST, base))
                self._guard.listen()
            except OSError:
                self._guard.close()
                continue
            self._free = iter(range(base + 1, base + PORTS.step))
            return
        raise AssertionError("no block of ports is free")

    def take(self) -> int:
        """Return the next unused port in the block."""
        for port in self._free:
            with socket.socket() as probe:
                probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                with suppress(OSError):
                    probe.bind((HOST, port))
                    return port
        raise AssertionError("no free port is left in the block")

    def close(self) -> None:
        """Release the block."""
        self._guard.close()


class Node:
    """A node's ports and its current process."""

    def __init__(self, node_id: int, ports: Ports) -> None:
        self.node_id = node_id
        self.name = f"node{node_id}"
        self.client_port = ports.take()
        self.peer_port = ports.take()
        self.process: ForkedProcess | None = None
        self.is_paused = False

    @property
    def endpoint(self) -> str:
        """The node's client address, bypassing the proxy."""
        return f"{HOST}:{self.client_port}"

    @property
    def pid(self) -> int:
        assert self.process is not None
        return self.process.pid

    def is_running(self) -> bool:
        """Return whether the process is running, even if paused."""
        return self.process is not None and self.process.poll() is None

    def send_signal(self, number: signal.Signals) -> None:
        assert self.process is not None
        self.process.send_signal(number)
        if number in (signal.SIGSTOP, signal.SIGCONT):
            self.is_paused = number == signal.SIGSTOP

    def wait(self, seconds: float = DEADLINE_S) -> int:
        """Wait for the process to exit and return its exit code."""
        assert self.process is not None
        return self.process.wait(seconds)


class Cluster:
    """Nodes and the links between them. Most methods that take node IDs default to all nodes."""

    def __init__(
        self, directory: Path, nodes: int = 3, module: str = ONE_NODE, **settings: object
    ) -> None:
        """Write the configs without starting any node.

        `module` is the program that runs a node. Settings are named without their config section.
        """
        self.directory = directory
        self.key = make_key(directory)
        self.data_directories: dict[int, Path] = {}  # overrides `directory` for some nodes
        self.module = module  # may be changed between starts
        self._settings = settings
        self._ports = Ports()
        self.nodes = {node_id: Node(node_id, self._ports) for node_id in range(1, nodes + 1)}
        self.ids = tuple(self.nodes)
        self.fault: dict[str, object] = {}
        self.links = Links(
            {node_id: node.peer_port for node_id, node in self.nodes.items()},
            {node_id: node.client_port for node_id, node in self.nodes.items()},
        )
        for node_id in self.ids:
            self.config_file(node_id).write_text(yaml.safe_dump(self._config(node_id)))

    def target(self, ids: Iterable[int] | None = None) -> Target:
        """Return a connection target for these nodes that includes the cluster's public key."""
        mode = str(self._settings.get("client_encryption", "auto"))
        encryption = Encryption(mode, KeySource(self.key, self.directory))
        return Target(self.endpoints(ids), None, encryption)

    def config_file(self, node_id: int) -> Path:
        return self.directory / f"{self.nodes[node_id].name}.yaml"

    def log_file(self, node_id: int) -> Path:
        """Return the path of a node's log, which spans all its restarts."""
        return self.directory / f"{self.nodes[node_id].name}.log"

    def data(self, node_id: int) -> Path:
        """Return a node's data directory."""
        return self.data_directories.get(node_id, self.directory) / self.nodes[node_id].name

    def start(self, *ids: int) -> None:
        """Start the nodes that are not already running."""
        for node_id in ids or self.ids:
            node = self.nodes[node_id]
            if node.is_running():
                continue
            arguments = [node.name, str(self.config_file(node_id)), str(self.data(node_id).parent)]
            node.process = ForkedProcess(self.module, arguments, self.log_file(node_id))
            node.is_paused = False

    def kill(self, *ids: int) -> None:
        """Kill nodes with SIGKILL and wait for them to exit."""
        running = [
            self.nodes[node_id] for node_id in ids or self.ids if self.nodes[node_id].is_running()
        ]
        for node in running:
            node.send_signal(signal.SIGKILL)
        for node in running:
            node.wait()

    def restart(self, *ids: int) -> None:
        """Kill nodes and start them again."""
        self.kill(*ids)
        self.start(*ids)

    def stop(self, *ids: int) -> list[int]:
        """Stop nodes with SIGTERM and return their exit codes."""
        running = [
            self.nodes[node_id] for node_id in ids or self.ids if self.nodes[node_id].is_running()
        ]
        for node in running:
            node.send_signal(signal.SIGTERM)
        return [node.wait() for node in running]

    def pause(self, node_id: int) -> None:
        """Pause a node with SIGSTOP."""
        self.nodes[node_id].send_signal(signal.SIGSTOP)

    def resume(self, node_id: int) -> None:
        """Resume a paused node."""
        self.nodes[node_id].send_signal(signal.SIGCONT)

    def alive(self) -> list[int]:
        """Return the nodes that are running and not paused."""
        return [
            node_id
            for node_id, node in self.nodes.items()
            if node.is_running() and not node.is_paused
        ]

    def statuses(self, ids: Iterable[int] | None = None) -> dict[int, Status]:
        """Return each node's status by ID, omitting nodes that do not respond."""
        names = {
            self.nodes[node_id].name: node_id for node_id in (self.alive() if ids is None else ids)
        }
        endpoints = {name: self.nodes[node_id].endpoint for name, node_id in names.items()}
        reports = poll_once(endpoints, STATUS_TIMEOUT_S, self.target().encryption)
        return {names[name]: report.status for name, report in reports.items()}

    def status(self, node_id: int) -> Status:
        """Wait until a node responds, and return its status."""
        statuses = until(lambda: self.statuses([node_id]), what=f"node {node_id} responds")
        return statuses[node_id]

    def leader(self, among: Iterable[int] | None = None, *, not_term: int = -1) -> int:
        """Wait until one of these nodes is the leader in the latest term, and return its ID.

        A leader in term `not_term` is ignored.
        """
        return until(lambda: self._leader_now(among, not_term), what="a leader is elected")

    def has_leader(self, among: Iterable[int] | None = None) -> bool:
        """Return whether one of these nodes is currently the leader."""
        return self._leader_now(among, -1) != 0

    def _leader_now(self, among: Iterable[int] | None, not_term: int) -> int:
        assert not self.crashed(), self.failures()
        statuses = self.statuses(among)
        term = max((status.term for status in statuses.values()), default=0)
        for node_id, status in statuses.items():
            if status.role == "leader" and status.term == term != not_term:
                return node_id
        return 0

    def followers(self) -> list[int]:
        """Wait for a leader and return the other nodes."""
        leader = self.leader()
        return [node_id for node_id in self.ids if node_id != leader]

    def term(self) -> int:
        """Return the highest term of any node."""
        return max(status.term for status in until(self.statuses).values())

    def caught_up(self, *ids: int) -> int:
        """Wait until the nodes have applied the whole log, and return its last index."""

        def index() -> int:
            assert not self.crashed(), self.failures()
            statuses = self.statuses(ids or None)
            indexes = {status.last_index for status in statuses.values()}
            indexes |= {status.applied_index for status in statuses.values()}
            return (
                indexes.pop() if len(indexes) == 1 and len(statuses) == len(ids or self.ids) else 0
            )

        return until(index, what=f"caught up: {self.statuses(ids or None)}")

    def partition(self, *groups: Collection[int]) -> None:
        """Drop all messages between the groups. A node in no group is isolated."""
        open_links = {name for group in groups for name in self.links.among(group)}
        self.links.set(set(self.links.peers()) - open_links, state="lossy")
        self.links.set(open_links, **self.fault)

    def isolate(self, *ids: int) -> None:
        """Isolate each of these nodes from all others."""
        self.partition([node_id for node_id in self.ids if node_id not in ids])

    def partition_at_random(self, rng: Random) -> list[int]:
        """Split the cluster into two random groups and return the larger one."""
        shuffled = rng.sample(self.ids, len(self.ids))
        split = rng.randrange(len(shuffled) // 2 + 1)
        self.partition(shuffled[:split], shuffled[split:])
        return shuffled[split:]

    def drop_one_way(self, source: int, target: int) -> None:
        """Drop all messages from source to target."""
        self.links.set([peer_link(source, target)], state="lossy")

    def heal(self) -> None:
        """Remove all partitions. The fault set by unreliable() stays in effect."""
        self.links.set(self.links.peers(), **self.fault)

    def unreliable(self, **fault: object) -> None:
        """Apply a fault to all peer links and heal them. Without arguments, clear the fault."""
        self.fault = fault
        self.heal()

    def endpoints(self, ids: Iterable[int] | None = None) -> list[str]:
        """Return the nodes' client addresses through the proxy."""
        chosen = self.ids if ids is None else ids
        return [f"{HOST}:{self.links.ports[client_link(node_id)]}" for node_id in chosen]

    def has_logged(self, node_id: int, text: str) -> bool:
        """Return whether a node's log contains this text."""
        return text in self.log_file(node_id).read_text()

    def crashed(self) -> list[str]:
        """Describe the nodes that exited with an error, other than by SIGKILL."""
        return [
            f"{node.name} exited with {node.process.poll()}"
            for node in self.nodes.values()
            if node.process and node.process.poll() not in (None, 0, -signal.SIGKILL)
        ]

    def failures(self) -> list[str]:
        """Describe the crashed nodes, and the actor and startup failures in their logs."""
        logs = [self.log_file(node_id) for node_id in self.ids if self.log_file(node_id).exists()]
        return self.crashed() + [
            traceback for log in logs for traceback in tracebacks(log.read_text())
        ]

    def close(self) -> None:
        """Kill all nodes and stop the proxy."""
        self.kill(*self.nodes)
        self.links.close()
        self._ports.close()

    def remove_data(self) -> None:
        """Remove the data of all nodes."""
        for node_id in self.ids:
            shutil.rmtree(self.data(node_id), ignore_errors=True)

    def _config(self, node_id: int) -> dict[str, object]:
        nodes = [
            {
                "name": node.name,
                "id": other,
                "host": HOST,
                "client_port": self._seen_from(
                    node_id, other, client_link(other), node.client_port
                ),
                "peer_port": self._seen_from(
                    node_id, other, peer_link(node_id, other), node.peer_port
                ),
            }
            for other, node in self.nodes.items()
        ]
        config: dict[str, Any] = {"nodes": nodes, "web": {"access": "none"}}
        for key, value in self._settings.items():
            section = SECTION_BY_SETTING.get(key)
            (config.setdefault(section, {}) if section else config)[key] = value
        return config

    def _seen_from(self, node_id: int, other: int, link: str, port: int) -> int:
        return port if node_id == other else self.links.ports[link]


def resident_bytes(pid: int) -> int:
    """Return a process's resident memory, excluding mapped files."""
    if not HAS_PROC:
        pytest.skip("measuring a node's memory needs Linux's /proc")
    lines = Path(f"/proc/{pid}/status").read_text().splitlines()
    return next(int(line.split()[1]) << 10 for line in lines if line.startswith("RssAnon"))


def tracebacks(log: str) -> Iterator[str]:
    """Yield the tracebacks in a node's log that come from a bug, an actor or a failed startup."""
    lines = log.splitlines()
    for position, line in enumerate(lines):
        if (
            "actor failed" in line
            or "internal error" in line
            or (position == 0 and "Traceback" in line)
        ):
            yield "\n".join(lines[position : position + TRACE_LINES])
