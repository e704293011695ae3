"""Controls the fault-injecting links of a cluster under test."""

import json
import subprocess
import sys
from collections.abc import Iterable, Mapping
from itertools import permutations
from typing import Any, NamedTuple

UNRELIABLE: dict[str, Any] = {
    "drop": 0.1,
    "duplicate": 0.05,
    "delay_s_max": 0.01,
    "reorder": 0.1,
    "reorder_s": 0.05,
}
"""The unreliable network of the MIT labs, plus duplicated messages."""


class Traffic(NamedTuple):
    """The traffic that a link has received, excluding handshakes."""

    messages: int
    bytes: int


def peer_link(source: int, target: int) -> str:
    """The name of the link from one node to another."""
    return f"{source}>{target}"


def client_link(node: int) -> str:
    """The name of the link between clerks and a node."""
    return f"clerks>{node}"


class Links:
    """Runs the proxy that carries all messages of a cluster (harness/proxy.py)."""

    def __init__(self, peer_ports: Mapping[int, int], client_ports: Mapping[int, int]) -> None:
        pairs = list(permutations(peer_ports, 2))
        targets = [(peer_link(*pair), peer_ports[pair[1]]) for pair in pairs]
        targets += [(client_link(node), port) for node, port in client_ports.items()]
        self._nodes = tuple(peer_ports)
        self._process = subprocess.Popen(
            [sys.executable, "-m", "tests.cluster.harness.proxy", json.dumps(targets)],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )
        self.ports: dict[str, int] = json.loads(self._read())

    def set(self, names: Iterable[str], **fault: object) -> None:
        """Replace the fault on these links. Without fault options, clear it."""
        self._command(names, fault)

    def carried(self, names: Iterable[str]) -> dict[str, Traffic]:
        """Return the traffic on each of these links so far."""
        return {name: Traffic(*counts) for name, counts in self._command(names, None).items()}

    def among(self, nodes: Iterable[int]) -> list[str]:
        """Return the links between these nodes, in both directions."""
        return [peer_link(*pair) for pair in permutations(nodes, 2)]

    def peers(self) -> list[str]:
        """Every link between nodes."""
        return self.among(self._nodes)

    def clients(self) -> list[str]:
        """Every link from clerks."""
        return [client_link(node) for node in self._nodes]

    def close(self) -> None:
        """Stop the proxy."""
        self._process.kill()
        self._process.wait()
        for pipe in (self._process.stdin, self._process.stdout):
            if pipe is not None:
                pipe.close()

    def _command(
        self, names: Iterable[str], fault: dict[str, object] | None
    ) -> dict[str, tuple[int, int]]:
        assert self._process.stdin is not None
        command = {"links": list(names), "fault": fault}
        self._process.stdin.write(json.dumps(command) + "\n")
        self._process.stdin.flush()
        counts: dict[str, tuple[int, int]] = json.loads(self._read())
        return counts

    def _read(self) -> str:
        assert self._process.stdout is not None
        return self._process.stdout.readline()
