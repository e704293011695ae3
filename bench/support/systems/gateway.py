"""Runs Kvorum behind its etcd gateway, with the same Go load generator as etcd."""

from pathlib import Path

from ....config import NodeAddress
from ..processes import Command
from .base import Load
from .etcd import Etcd, build_load
from .kvorum import Kvorum

PORT_OFFSET = 300
"""Added to a node's client port to get the port of its gateway."""


class EtcdGateway(Kvorum):
    """A Kvorum cluster that is benchmarked through its etcd-compatible gateway.

    Requests go to the gateway on the leader, just as the etcd benchmark sends them to the leader.
    """

    name = "gateway"

    def __init__(self) -> None:
        self._load = build_load()
        super().__init__(name=self.name)

    @staticmethod
    def install_hint() -> str:
        """Return how to install the Go client, or an empty string if it is installed."""
        return Etcd.install_hint().replace(Etcd.name, "the gateway's client", 1)

    @staticmethod
    def version() -> str:
        """Return the text that identifies this system in the benchmark report."""
        return "gateway: Kvorum through etcd's Go client"

    def supports(self, load: Load) -> bool:
        """Return whether a workload is one for etcd's Go client."""
        return not load.is_python

    def command(self, node: NodeAddress) -> Command:
        """Return the command for a node with an etcd gateway."""
        return [*super().command(node), "--etcd", str(self.nodes[0].client_port + PORT_OFFSET)]

    def load_command(self, load: Load, *, nodes_fail: bool = False) -> Command:
        """Return the command line for etcdload, the load generator that uses etcd's Go client.

        If the benchmark will kill nodes (`nodes_fail`), it connects to every node's gateway.
        """
        names = self.names if nodes_fail else (self.leader(),)
        nodes = (node for node in self.nodes if node.name in names)
        endpoints = (f"{node.host}:{node.client_port + PORT_OFFSET}" for node in nodes)
        return [self._load, *load.arguments(endpoints)]

    def client_urls(self) -> list[str]:
        """Return the URLs at which the gateways serve the etcd API."""
        return [f"http://{node.host}:{node.client_port + PORT_OFFSET}" for node in self.nodes]

    def pids(self) -> list[int]:
        """Return the process IDs of the nodes and of their etcd gateways."""
        return [pid for parent in super().pids() for pid in (parent, *_children(parent))]


def _children(pid: int) -> list[int]:
    files = Path(f"/proc/{pid}/task").glob("*/children")
    return [int(child) for children in files for child in children.read_text().split()]
