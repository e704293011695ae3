"""Kvorum as etcd's clients see it: the same load in Go as for etcd, over the nodes' gateways."""

from pathlib import Path

from ...config import NodeAddress
from .etcd import Etcd, build_load
from .ours import Kvorum
from .systems import Command, Load, cpu_seconds

PORT_OFFSET = 300
"""Added to a node's client port to get the port of its gateway."""


class GatewayForEtcd(Kvorum):
    """All requests go to the leader's gateway, as etcd's go to its leader."""

    name = "gateway"

    def __init__(self, count: int = 3) -> None:
        super().__init__(count, name=self.name)
        self._load = self.directory / "etcdload"
        build_load(self._load)

    @staticmethod
    def install_hint() -> str:
        """How to install the client; empty if it is installed."""
        return Etcd.install_hint().replace(Etcd.name, "gateway", 1)

    @staticmethod
    def version() -> str:
        """The name of the system and of its client."""
        return "gateway: Kvorum, by etcd's client in Go"

    def command(self, node: NodeAddress) -> Command:
        """A node with a gateway."""
        return [*super().command(node), "--etcd", str(self.nodes[0].client_port + PORT_OFFSET)]

    def load_command(self, load: Load, *, nodes_fail: bool = False) -> Command:
        """If nodes fail, each connection keeps to one gateway and retries."""
        names = self.names if nodes_fail else (self.leader(),)
        nodes = (node for node in self.nodes if node.name in names)
        endpoints = (f"{node.host}:{node.client_port + PORT_OFFSET}" for node in nodes)
        return [str(self._load), *load.arguments(endpoints)]

    def cpu_s(self) -> float:
        """The CPU time of all nodes and their gateways so far."""
        pids = [process.pid for process in self._processes.values()]
        return sum(cpu_seconds(pid) for parent in pids for pid in (parent, *_children(parent)))


def _children(pid: int) -> list[int]:
    """The processes that a process has started."""
    found = Path(f"/proc/{pid}/task").glob("*/children")
    return [int(child) for children in found for child in children.read_text().split()]
