"""Redis: one node that syncs every write, with its own benchmark as the load."""

import csv
import shutil
import socket
from functools import partial

from ...config import NodeAddress
from ..tally import LoadResult
from .systems import Command, Load, System, SystemFailed, output_of, until

INSTALL = "redis is left out: apt-get install redis-server"
PROGRAMS = ("redis-server", "redis-benchmark")
FASTEST_PER_S = 50_000
PER_CLIENT_PER_S = 5_000
"""A guess of its speed: redis-benchmark takes a number of operations, not a duration."""


class Redis(System):
    """The upper limit: one durable node without replication."""

    name = "redis"

    def __init__(self) -> None:
        super().__init__(1)

    @staticmethod
    def install_hint() -> str:
        """How to install it; empty if it is installed."""
        return "" if all(map(shutil.which, PROGRAMS)) else INSTALL

    @staticmethod
    def version() -> str:
        """Name and version."""
        version = output_of("redis-server", "--version").partition("v=")[2].split()[0]
        return f"redis {version}, one node, not replicated"

    def command(self, node: NodeAddress) -> Command:
        """Only its append-only file is on disk."""
        options = {
            "port": node.client_port,
            "dir": self.data_directory(node),
            "save": "",
            "appendonly": "yes",
            "appendfsync": "always",
        }
        words = (str(word) for name, value in options.items() for word in (f"--{name}", value))
        return ["redis-server", *words]

    def load_command(self, load: Load, *, nodes_fail: bool = False) -> Command:
        """Each client has a connection of its own; redis-benchmark offers nothing else."""
        if nodes_fail or load.op not in {"put", "get"}:
            raise SystemFailed(f"redis cannot run {load}")
        options = {
            "-p": self.nodes[0].client_port,
            "-t": {"put": "set", "get": "get"}[load.op],
            "-n": _operations(load),
            "-c": load.clients,
            "-d": load.value_bytes,
            "-r": load.keys,
        }
        words = [str(word) for option, value in options.items() for word in (option, value)]
        return ["redis-benchmark", "--csv", "--precision", "3", *words]

    def parse_result(self, output: str, load: Load) -> LoadResult:
        """The single row of its table."""
        row = next(csv.DictReader(output.splitlines()), None)
        if row is None:
            raise SystemFailed(f"the load of redis failed; {self.last_log_line()}")
        result = {
            f"{which}_ms": float(row[f"{which}_latency_ms"]) for which in ("p50", "p99", "max")
        }
        return result | {"ops": _operations(load), "per_s": float(row["rps"]), "failed": 0}

    def leader(self) -> str:
        """The only node."""
        return self.names[0]

    def wait_until_ready(self) -> None:
        """Return when it accepts connections."""
        until(partial(_listens, self.nodes[0]), "redis accepts connections")


def _operations(load: Load) -> int:
    per_s = min(FASTEST_PER_S, PER_CLIENT_PER_S * load.clients)
    return load.total or int(load.seconds * per_s)


def _listens(node: NodeAddress) -> bool:
    try:
        socket.create_connection((node.host, node.client_port), 1.0).close()
    except OSError:
        return False
    return True
