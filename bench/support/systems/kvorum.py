"""Runs Kvorum from this checkout or from another one."""

import json
import os
import sys
from collections.abc import Mapping
from pathlib import Path
from subprocess import CalledProcessError

from ....cluster.launch.bootstrap import bootstrap_new_nodes
from ....config import NodeAddress, load
from ....net.keys import make_key
from ..processes import CHECKOUT, ENVIRONMENT, START_S, Command, run_command, until
from .base import Load, System

PROCESS_CLIENTS = 32
"""The number of clients per load generator process. At most one process runs per core.

The load is split because a Python process uses only one core, while etcd's Go load generator uses
all of them.
"""


class Kvorum(System):
    """A Kvorum cluster in its default configuration.

    Args:
        tree: The Git checkout whose code runs the nodes and the load generator.
        name: The label for this system in the result tables.
    """

    name = "kvorum"
    background_s = 6.0  # by default, the state is flushed within 5 s

    def __init__(self, tree: Path = CHECKOUT, name: str = "kvorum") -> None:
        self.name = name
        self._tree = tree
        super().__init__()
        make_key(self.directory)
        self._config = self.directory / "bench.yaml"
        self._config.touch()
        self._import_path = self.directory / "import"  # a checkout need not be named kvorum
        self._import_path.mkdir()
        (self._import_path / "kvorum").symlink_to(tree.resolve())

    @property
    def environment(self) -> Mapping[str, str]:
        """The environment variables that make `import kvorum` load the benchmarked checkout."""
        return ENVIRONMENT | {"PYTHONPATH": str(self._import_path)}

    def start_all(self) -> None:
        """Start every node, and bootstrap the cluster if it is new."""
        is_restart = bool(self._processes)
        super().start_all()
        if is_restart:
            return
        config = load(self._config, data=self.directory).with_nodes(self.nodes)
        processes = self._processes.values()
        bootstrap_new_nodes(config, START_S, lambda: all(each.poll() is None for each in processes))

    def command(self, node: NodeAddress) -> Command:
        """Return the command line that runs a node. The node exits when this process does."""
        return [*self._launcher("node", "run", node.name), "--supervisor", str(os.getpid())]

    def _launcher(self, *words: str) -> Command:
        command = [sys.executable, str(self._tree / "launcher.py"), *words]
        command += ["--nodes", str(len(self.nodes)), "--data", str(self.directory)]
        return [
            *command,
            "--config",
            str(self._config),
            "--base-port",
            str(self.nodes[0].client_port - 1),
        ]

    def load_command(self, load: Load, *, nodes_fail: bool = False) -> Command:  # noqa: ARG002
        """Return the command line that runs the checkout's own load generator.

        `nodes_fail` is ignored, because Kvorum's clients always fail over to another node.
        """
        endpoints = (node.client for node in self.nodes)
        processes = max(1, min(load.clients // PROCESS_CLIENTS, load.conns, os.cpu_count() or 1))
        program = [str(self._tree / "launcher.py"), "bench"]
        if (self._tree / "bench" / "load.py").exists():  # a checkout from before `kvorum bench`
            program = ["-m", "kvorum.bench.load"]
        options = "--processes", str(processes), "--keep", *load.arguments(endpoints)
        return [sys.executable, *program, *options]

    def leader(self) -> str:
        """Wait until the nodes agree on a leader, and return its name."""

        def poll() -> str | None:
            # Use the checkout's own CLI, because its wire format may differ from this process's.
            try:
                output = run_command(*self._launcher("status", "--json"), env=self.environment)
            except CalledProcessError:
                return None
            return str(json.loads(output)["leader"])

        return until(poll, "Kvorum elects a leader")
