"""Runs a single Redis node that syncs every write, with redis-benchmark as the load generator."""

import csv
import shutil
import socket
from functools import partial

from ...config import NodeAddress
from ..measurements import LoadResult
from .base import Command, Load, System, SystemFailed, run_command, until

INSTALL = "redis is not installed; run: apt-get install redis-server"
PROGRAMS = ("redis-server", "redis-benchmark")
FASTEST_PER_S = 50_000
PER_CLIENT_PER_S = 5_000
"""The estimated operations per second of one client.

redis-benchmark takes an operation count, not a duration, so the count has to be estimated.
"""


class Redis(System):
    """A single Redis server that fsyncs every write: a durable but unreplicated baseline."""

    name = "redis"

    def __init__(self) -> None:
        super().__init__(1)

    @staticmethod
    def install_hint() -> str:
        """Return how to install Redis, or an empty string if it is installed."""
        return "" if all(map(shutil.which, PROGRAMS)) else INSTALL

    @staticmethod
    def version() -> str:
        """Return the installed Redis version, as text for the benchmark report."""
        version = run_command("redis-server", "--version").partition("v=")[2].split()[0]
        return f"redis {version}, one node, not replicated"

    def command(self, node: NodeAddress) -> Command:
        """Return the server's command, with the append-only file on and RDB snapshots off."""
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
        """Return the redis-benchmark command. It always uses one connection per client."""
        if nodes_fail or load.op not in {"put", "get"}:
            raise SystemFailed(
                f"Redis is benchmarked only with puts and gets, and no faults: {load}"
            )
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
        """Parse redis-benchmark's CSV output."""
        row = next(csv.DictReader(output.splitlines()), None)
        if row is None:
            raise SystemFailed(f"the redis load failed; {self.last_log_line()}")
        result = {
            f"{which}_ms": float(row[f"{which}_latency_ms"]) for which in ("p50", "p99", "max")
        }
        return result | {"ops": _operations(load), "per_s": float(row["rps"]), "failed": 0}

    def leader(self) -> str:
        """Return the name of the only node."""
        return self.names[0]

    def wait_until_ready(self) -> None:
        """Wait until the server accepts connections."""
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
