"""Real clusters for tests: subprocesses with LMDB and sockets, signals, and faulty links.

Each node has its own configuration, with the ports of its links to the other nodes. Nothing here
waits a fixed time, and nothing outlives its test. A node ends with the thread that started it, so
start nodes from the test's own thread.
"""

import os
import shutil
import signal
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Collection, Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from random import Random
from typing import Any, TypeVar

import yaml

from kvorum.actors.net.curve import Encryption
from kvorum.actors.net.keys import client_port_keys, make_key
from kvorum.client import Target
from kvorum.client.status import poll_once
from kvorum.config import SECTION_BY_SETTING
from kvorum.messages.client import Status
from tests import ROOT
from tests.cluster.harness.links import Links, client_link, peer_link

HOST = "127.0.0.1"
DEADLINE_S = 60.0
"""For anything that should take a moment: a busy machine must not fail a test."""

SLOW_ELECTIONS = {"election_timeout_ms_min": 1000, "election_timeout_ms_max": 2000}
"""For tests that need a stable leader: on a busy machine, the default timeouts cause elections."""

CHECK_S = 0.01
TRACE_LINES = 40
ASK_S = 1.0

PORTS = range(10_000, 19_900, 32)
"""Blocks of ports, below the kernel's ports for outgoing connections."""

ONE_NODE = "tests.cluster.harness.one_node"

Found = TypeVar("Found")


def until(
    condition: Callable[[], Found], seconds: float = DEADLINE_S, what: str = "", *, ok: bool = False
) -> Found:
    """Wait for a true value and return it; after the deadline fail, or return it if `ok` is set."""
    deadline = time.monotonic() + seconds
    while not (found := condition()):
        if time.monotonic() > deadline:
            assert ok, f"not within {seconds:g} s: {what or condition}"
            return found
        pause(CHECK_S)
    return found


def stays(condition: Callable[[], object], seconds: float, what: str = "") -> None:
    """Check that a condition is true and stays true for so long."""
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
        assert condition(), f"no longer: {what or condition}"
        pause(CHECK_S)


def pause(seconds: float) -> None:
    """Wait between two checks."""
    threading.Event().wait(seconds)


class Ports:
    """A block of ports, reserved for this process by listening at the first one."""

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
        raise AssertionError("no port is free")

    def take(self) -> int:
        """A port at which no process listens."""
        for port in self._free:
            with socket.socket() as probe:
                probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                with suppress(OSError):
                    probe.bind((HOST, port))
                    return port
        raise AssertionError("the block is used up")

    def close(self) -> None:
        """Release the block."""
        self._guard.close()


class Node:
    """One node: its ports, and its present process."""

    def __init__(self, node_id: int, ports: Ports) -> None:
        self.node_id = node_id
        self.name = f"node{node_id}"
        self.client_port = ports.take()
        self.peer_port = ports.take()
        self.process: subprocess.Popen[bytes] | None = None
        self.is_paused = False

    @property
    def endpoint(self) -> str:
        """Its client port, without a link in between."""
        return f"{HOST}:{self.client_port}"

    @property
    def pid(self) -> int:
        """The pid of its process, which must exist."""
        assert self.process is not None
        return self.process.pid

    def is_running(self) -> bool:
        """Whether its process runs, paused or not."""
        return self.process is not None and self.process.poll() is None

    def send_signal(self, number: signal.Signals) -> None:
        """Send a signal to its process."""
        assert self.process is not None
        self.process.send_signal(number)
        if number in (signal.SIGSTOP, signal.SIGCONT):
            self.is_paused = number == signal.SIGSTOP

    def wait(self, seconds: float = DEADLINE_S) -> int:
        """Wait until it ends; returns the exit code."""
        assert self.process is not None
        return self.process.wait(seconds)


class Cluster:
    """Some nodes and the links between them."""

    def __init__(
        self, directory: Path, nodes: int = 3, module: str = ONE_NODE, **settings: object
    ) -> None:
        """Start nothing yet; `module` runs a node. Settings are named without their section."""
        self.directory = directory
        self.key = make_key(directory)
        self.data_directories: dict[int, Path] = {}  # of nodes with a directory of their own
        self.module = module  # may be changed between starts
        self._settings = settings
        self._ports = Ports()
        self.nodes = {at: Node(at, self._ports) for at in range(1, nodes + 1)}
        self.ids = tuple(self.nodes)
        self.fault: dict[str, object] = {}
        self.links = Links(
            {at: node.peer_port for at, node in self.nodes.items()},
            {at: node.client_port for at, node in self.nodes.items()},
        )
        for at in self.ids:
            self.config_file(at).write_text(yaml.safe_dump(self._config(at)))

    def target(self, ids: Iterable[int] | None = None) -> Target:
        """These nodes, or all, for clerks that know the cluster's public key."""
        mode = str(self._settings.get("client_encryption", "auto"))
        encryption = Encryption(mode, client_port_keys(self.key).public)
        return Target(self.endpoints(ids), None, encryption)

    def config_file(self, at: int) -> Path:
        """The configuration of a node."""
        return self.directory / f"{self.nodes[at].name}.yaml"

    def log_file(self, at: int) -> Path:
        """The log of a node, over all its restarts."""
        return self.directory / f"{self.nodes[at].name}.log"

    def data(self, at: int) -> Path:
        """The directory with the data of a node."""
        return self.data_directories.get(at, self.directory) / self.nodes[at].name

    def start(self, *ids: int) -> None:
        """Start these nodes, or all; running nodes are left alone."""
        for at in ids or self.ids:
            node = self.nodes[at]
            if node.is_running():
                continue
            command = [sys.executable, "-m", self.module, node.name]
            command += [str(self.config_file(at)), str(self.data(at).parent), str(os.getpid())]
            with self.log_file(at).open("ab") as log:
                node.process = subprocess.Popen(
                    command, cwd=ROOT, stdin=subprocess.DEVNULL, stderr=log
                )
            node.is_paused = False

    def kill(self, *ids: int) -> None:
        """Kill these nodes, or all, and wait until they have ended."""
        running = [self.nodes[at] for at in ids or self.ids if self.nodes[at].is_running()]
        for node in running:
            node.send_signal(signal.SIGKILL)
        for node in running:
            node.wait()

    def restart(self, *ids: int) -> None:
        """Kill and start these nodes, or all."""
        self.kill(*ids)
        self.start(*ids)

    def stop(self, *ids: int) -> list[int]:
        """Stop these nodes, or all, by SIGTERM; returns their exit codes."""
        running = [self.nodes[at] for at in ids or self.ids if self.nodes[at].is_running()]
        for node in running:
            node.send_signal(signal.SIGTERM)
        return [node.wait() for node in running]

    def pause(self, at: int) -> None:
        """Pause a node by SIGSTOP."""
        self.nodes[at].send_signal(signal.SIGSTOP)

    def resume(self, at: int) -> None:
        """Let a paused node continue."""
        self.nodes[at].send_signal(signal.SIGCONT)

    def alive(self) -> list[int]:
        """The nodes that run and are not paused."""
        return [at for at, node in self.nodes.items() if node.is_running() and not node.is_paused]

    def statuses(self, ids: Iterable[int] | None = None) -> dict[int, Status]:
        """The status of these nodes, or all, by id; without nodes that do not answer."""
        names = {self.nodes[at].name: at for at in (self.alive() if ids is None else ids)}
        endpoints = {name: self.nodes[at].endpoint for name, at in names.items()}
        answers = poll_once(endpoints, ASK_S, self.target().encryption)
        return {names[name]: answer.status for name, answer in answers.items()}

    def leader(self, among: Iterable[int] | None = None, *, not_term: int = -1) -> int:
        """Wait until one of these nodes, or any, leads the latest term; returns its id."""
        return until(lambda: self._leader_now(among, not_term), what="there is a leader")

    def has_leader(self, among: Iterable[int] | None = None) -> bool:
        """Whether one of these nodes is the leader now."""
        return self._leader_now(among, -1) != 0

    def _leader_now(self, among: Iterable[int] | None, not_term: int) -> int:
        assert not self.ended(), self.failures()
        statuses = self.statuses(among)
        term = max((status.term for status in statuses.values()), default=0)
        for at, status in statuses.items():
            if status.role == "leader" and status.term == term != not_term:
                return at
        return 0

    def followers(self) -> list[int]:
        """All but the leader."""
        leader = self.leader()
        return [at for at in self.ids if at != leader]

    def term(self) -> int:
        """The latest term of any node."""
        return max(status.term for status in self.statuses().values())

    def caught_up(self, *ids: int) -> int:
        """Wait until these nodes, or all, have applied the whole log; returns the last index."""

        def index() -> int:
            assert not self.ended(), self.failures()
            statuses = self.statuses(ids or None)
            marks = {status.last_index for status in statuses.values()}
            marks |= {status.applied_index for status in statuses.values()}
            return marks.pop() if len(marks) == 1 and len(statuses) == len(ids or self.ids) else 0

        return until(index, what=f"caught up: {self.statuses(ids or None)}")

    def partition(self, *groups: Collection[int]) -> None:
        """Drop all messages between these groups; a node in no group is alone."""
        open_links = {name for group in groups for name in self.links.among(group)}
        self.links.set(set(self.links.peers()) - open_links, state="lossy")
        self.links.set(open_links, **self.fault)

    def cut_off(self, *ids: int) -> None:
        """Isolate each of these nodes from all others."""
        self.partition([at for at in self.ids if at not in ids])

    def partition_at_random(self, chance: Random) -> list[int]:
        """Split the cluster in two groups at random; returns the larger one."""
        shuffled = chance.sample(self.ids, len(self.ids))
        cut = chance.randrange(len(shuffled) // 2 + 1)
        self.partition(shuffled[:cut], shuffled[cut:])
        return shuffled[cut:]

    def cut_one_way(self, source: int, target: int) -> None:
        """Drop all messages from source to target."""
        self.links.set([peer_link(source, target)], state="lossy")

    def heal(self) -> None:
        """Open all links again; they keep the fault of unreliable()."""
        self.links.set(self.links.peers(), **self.fault)

    def unreliable(self, **fault: object) -> None:
        """Give all links between nodes this fault, and open them; no argument means no fault."""
        self.fault = fault
        self.heal()

    def endpoints(self, ids: Iterable[int] | None = None) -> list[str]:
        """The client ports of these nodes, or all, behind their links."""
        chosen = self.ids if ids is None else ids
        return [f"{HOST}:{self.links.ports[client_link(at)]}" for at in chosen]

    def has_logged(self, at: int, what: str) -> bool:
        """Whether the log of a node has this text."""
        return what in self.log_file(at).read_text()

    def ended(self) -> list[str]:
        """The nodes that ended with an error, and not by SIGKILL."""
        return [
            f"{node.name} ended with {node.process.returncode}"
            for node in self.nodes.values()
            if node.process and node.process.poll() not in (None, 0, -signal.SIGKILL)
        ]

    def failures(self) -> list[str]:
        """The nodes that ended with an error, and all tracebacks in the logs."""
        logs = [self.log_file(at) for at in self.ids if self.log_file(at).exists()]
        return self.ended() + [found for log in logs for found in traces(log.read_text())]

    def close(self) -> None:
        """Kill all nodes, and end the links."""
        for node in self.nodes.values():
            if node.process is not None:
                node.process.kill()
                node.process.wait()
        self.links.close()
        self._ports.close()

    def remove_data(self) -> None:
        """Remove the data of all nodes."""
        for at in self.ids:
            shutil.rmtree(self.data(at), ignore_errors=True)

    def _config(self, at: int) -> dict[str, object]:
        nodes = [
            {
                "name": node.name,
                "id": other,
                "host": HOST,
                "client_port": self._seen_from(at, other, client_link(other), node.client_port),
                "peer_port": self._seen_from(at, other, peer_link(at, other), node.peer_port),
            }
            for other, node in self.nodes.items()
        ]
        config: dict[str, Any] = {"nodes": nodes, "web": {"access": "none"}}
        for key, value in self._settings.items():
            section = SECTION_BY_SETTING.get(key)
            (config.setdefault(section, {}) if section else config)[key] = value
        return config

    def _seen_from(self, at: int, other: int, link: str, port: int) -> int:
        return port if at == other else self.links.ports[link]


def resident_bytes(pid: int) -> int:
    """The memory of a process, without mapped files."""
    lines = Path(f"/proc/{pid}/status").read_text().splitlines()
    return next(int(line.split()[1]) << 10 for line in lines if line.startswith("RssAnon"))


def traces(log: str) -> Iterator[str]:
    """The tracebacks in a log."""
    lines = log.splitlines()
    for place, line in enumerate(lines):
        if "actor failed" in line or (place == 0 and "Traceback" in line):
            yield "\n".join(lines[place : place + TRACE_LINES])
