"""PySyncObj, a Raft library for Python: three nodes, with the load inside the leader."""

import importlib.util
import json
import sys
from importlib.metadata import version

from ...config import NodeAddress
from . import pysync_node
from .systems import Command, Load, System, until

INSTALL = "pysyncobj is left out: pip install pysyncobj"
NODE = [sys.executable, "-m", pysync_node.__name__]


class PySyncObj(System):
    """It never syncs its journal; its reads are local, so only puts are compared."""

    name = "pysyncobj"
    ops = ("put",)

    @staticmethod
    def install_hint() -> str:
        """How to install it; empty if it is installed."""
        return "" if importlib.util.find_spec("pysyncobj") else INSTALL

    @staticmethod
    def version() -> str:
        """Name and version."""
        return f"pysyncobj {version('pysyncobj')}, which never syncs its journal"

    def command(self, node: NodeAddress) -> Command:
        """A node that can run the load itself, as the library's users do."""
        peers = [other.peer for other in self.nodes if other is not node]
        journal = str(self.data_directory(node) / "journal")
        return [*NODE, str(node.client_port), journal, node.peer, *peers]

    def load_command(self, load: Load, *, nodes_fail: bool = False) -> Command:  # noqa: ARG002
        """Ask the leader to run the load."""
        port = next(node.client_port for node in self.nodes if node.name == self.leader())
        return [*NODE, str(port), json.dumps({"load": load._asdict()})]

    def leader(self) -> str:
        """The node that reports itself as leader."""
        return until(self._find_leader, "PySyncObj elects a leader")

    def wait_until_ready(self) -> None:
        """Return when there is a leader."""
        self.leader()

    def _find_leader(self) -> str:
        answers = {
            node.name: pysync_node.ask(node.client_port, {"leads": True}) for node in self.nodes
        }
        return next((name for name, answer in answers.items() if answer.get("leads")), "")
