"""Kvorum, from this source tree or from another one."""

import os
import sys
from collections.abc import Mapping
from pathlib import Path
from subprocess import CalledProcessError

from ...actors.net.curve import WITHOUT_KEY, Encryption
from ...actors.net.keys import client_port_keys, make_key, read_key
from ...client.status import leadership, poll_once
from ...config import NodeAddress
from ..tally import LoadResult
from .systems import ALL_OPS, ENVIRONMENT, Command, Load, System, output_of, until

HERE = Path(__file__).parents[2]

PROCESS_CLIENTS = 32
"""The load uses one process for so many clients, and at most one a core: a Python process runs on
one core at a time, while etcd's load in Go uses all."""


class Kvorum(System):
    """Nodes in their default configuration."""

    name = "kvorum"
    ops = ALL_OPS
    encryption = WITHOUT_KEY
    background_s = 6.0  # the state is flushed after 5 s (flush_ms) at the latest

    def __init__(self, count: int = 3, tree: Path = HERE, name: str = "kvorum") -> None:
        self.name = name
        self._tree = tree
        super().__init__(count)
        make_key(self.directory)
        self._import_path = self.directory / "import"  # a checkout need not be named kvorum
        self._import_path.mkdir()
        (self._import_path / "kvorum").symlink_to(tree.resolve())

    @property
    def environment(self) -> Mapping[str, str]:
        """Nodes and clients import the tree's own modules."""
        return ENVIRONMENT | {"PYTHONPATH": str(self._import_path)}

    def command(self, node: NodeAddress) -> Command:
        """A node that ends with this process."""
        return [*self._launcher("node", "run", node.name), "--supervisor", str(os.getpid())]

    def _launcher(self, *words: str) -> Command:
        command = [sys.executable, str(self._tree / "launcher.py"), *words]
        command += ["--nodes", str(len(self.nodes)), "--data", str(self.directory)]
        return [*command, "--base-port", str(self.nodes[0].client_port - 1)]

    def load_command(self, load: Load, *, nodes_fail: bool = False) -> Command:  # noqa: ARG002
        """Clerks find the leader by themselves, also after a failure."""
        endpoints = (node.client for node in self.nodes)
        processes = max(1, min(load.clients // PROCESS_CLIENTS, load.conns, os.cpu_count() or 1))
        command = [sys.executable, "-m", "kvorum.bench.load", "--processes", str(processes)]
        return [*command, *load.arguments(endpoints)]

    def leader(self) -> str:
        """The node that the others name."""
        endpoints = {node.name: node.client for node in self.nodes}

        def look() -> str | None:
            answers = poll_once(endpoints, 0.5, self.encryption)
            return leadership(answer.status for answer in answers.values()).leader

        return until(look, "Kvorum elects a leader")


class SecuredKvorum(Kvorum):
    """Kvorum whose clients encrypt, as between machines, and log in as a user with a role."""

    def __init__(self) -> None:
        super().__init__(name="secured")
        self._config = self.directory / "secured.yaml"
        self._login = self.directory / "load.key"
        self._config.write_text("security: {client_encryption: always}\n")
        self.encryption = Encryption("always", client_port_keys(read_key(self.directory)).public)

    def run(self, load: Load) -> LoadResult:
        """Before the first load, add its user and limit access."""
        if not self._login.exists():
            for words in (
                ("role", "grant-permission", "load", "read"),
                ("role", "grant-permission", "load", "write"),
                ("user", "add", "load", "--role", "load", "--key", str(self._login)),
                ("auth", "enable"),
            ):
                output_of(*self._launcher(*words), "--config", str(self._config))
        return super().run(load)

    def command(self, node: NodeAddress) -> Command:
        """A node that serves only clients that encrypt."""
        return [*super().command(node), "--config", str(self._config)]

    def load_command(self, load: Load, *, nodes_fail: bool = False) -> Command:
        """The command of a load whose clients encrypt and log in."""
        command = super().load_command(load, nodes_fail=nodes_fail)
        return [*command, "--login", str(self._login)]


def commit_of(tree: Path) -> str:
    """The git commit of a tree, marked if files were changed."""
    try:
        return output_of("git", "-C", str(tree), "describe", "--always", "--dirty", "--abbrev=12")
    except (OSError, CalledProcessError):
        return "of unknown commit"
