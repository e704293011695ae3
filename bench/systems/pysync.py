"""Runs PySyncObj, a Raft library for Python, with the load generated inside the leader."""

import importlib.util
import json
import sys
from importlib.metadata import version

from ...config import NodeAddress
from . import pysync_node
from .base import Command, Load, System, until

INSTALL = "pysyncobj is not installed; run: pip install pysyncobj"
NODE = [sys.executable, "-m", pysync_node.__name__]


class PySyncObj(System):
    """A PySyncObj cluster, which never fsyncs.

    Only puts are benchmarked, because PySyncObj serves reads from local memory, without consensus.
    """

    name = "pysyncobj"
    ops = ("put",)

    @staticmethod
    def install_hint() -> str:
        """Return how to install PySyncObj, or an empty string if it is installed."""
        return "" if importlib.util.find_spec("pysyncobj") else INSTALL

    @staticmethod
    def version() -> str:
        """Return the installed PySyncObj version, as text for the benchmark report."""
        return f"pysyncobj {version('pysyncobj')}, which never syncs its journal"

    def command(self, node: NodeAddress) -> Command:
        """Return the command line for a PySyncObj node, which also contains the load generator."""
        peers = [other.peer for other in self.nodes if other is not node]
        journal = str(self.data_directory(node) / "journal")
        return [*NODE, str(node.client_port), journal, node.peer, *peers]

    def load_command(self, load: Load, *, nodes_fail: bool = False) -> Command:  # noqa: ARG002
        """Return a command line that asks the PySyncObj leader to generate `load`."""
        port = next(node.client_port for node in self.nodes if node.name == self.leader())
        return [*NODE, str(port), json.dumps({"load": load._asdict()})]

    def leader(self) -> str:
        """Wait until a node reports that it is the leader, and return its name."""
        return until(self._find_leader, "PySyncObj elects a leader")

    def wait_until_ready(self) -> None:
        """Wait until there is a leader."""
        self.leader()

    def _find_leader(self) -> str:
        responses = {
            node.name: pysync_node.send(node.client_port, {"is_leader": True})
            for node in self.nodes
        }
        return next((name for name, response in responses.items() if response.get("is_leader")), "")
