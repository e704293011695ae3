"""Starts a cluster that speaks etcd's API, quickly: all processes are forks of this one.

A node needs most of a second to import its modules, and etcd's tests start hundreds of clusters.
"""

import argparse
import os
import shutil
import signal
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path

import kvorum.actors.node
from kvorum.actors.net.keys import make_key
from kvorum.cli.kvorum import main as launcher
from kvorum.cluster.logs import log_path
from kvorum.cluster.testing import free_base_port
from kvorum.config import NodeAddress, local_nodes
from kvorum.kv.client.login import Credentials
from kvorum.messages.access import operator_secret
from tests.etcd import gateways
from tests.etcd.gateways import Flags

assert kvorum.actors.node, "nodes find it imported"


class Nodes:
    """The nodes of a cluster in a directory of its own."""

    def __init__(self, size: int) -> None:
        self._directory = Path(tempfile.mkdtemp(prefix="kvorum-etcd-"))
        key = make_key(self._directory)
        self.operator = Credentials(secret=operator_secret(key.secret))
        self._config = self._directory / "config.yaml"
        self._config.write_text("host: {cpu_affinity: false}\n")  # other clusters run beside it
        self._base_port = free_base_port(size)
        self.addresses: tuple[NodeAddress, ...] = local_nodes(self._base_port, size)
        self._running: dict[int, int] = {}

    def start(self, place: int) -> None:
        """Run a node."""
        name = self.addresses[place].name
        options = ["--nodes", len(self.addresses), "--base-port", self._base_port]
        options += ["--data", self._directory, "--config", self._config]
        options += ["--supervisor", os.getpid()]
        command = ["node", "run", name, *map(str, options)]
        log = os.open(
            log_path(self._directory, name), os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600
        )
        nothing = os.open(os.devnull, os.O_RDONLY)
        self._running[place] = fork(lambda: launcher.main(command), nothing, log, log)
        os.close(log)
        os.close(nothing)

    def kill(self, place: int) -> None:
        """As a crash would."""
        process = self._running.pop(place)
        os.kill(process, signal.SIGKILL)
        os.waitpid(process, 0)

    def remove(self) -> None:
        """Leave nothing."""
        for place in list(self._running):
            self.kill(place)
        shutil.rmtree(self._directory, ignore_errors=True)


def fork(run: Callable[[], int | None], *standard: int) -> int:
    """Run this in a process with these descriptors as input, output and errors."""
    process = os.fork()
    if process:
        return process
    code = 1
    try:
        for number, descriptor in enumerate(standard):
            os.dup2(descriptor, number)
        code = run() or 0
    finally:
        sys.stdout.flush()
        os._exit(code)


def main() -> None:
    """Start nodes and gateways, obey the standard input, and end with it."""
    options = argparse.ArgumentParser()
    options.add_argument("size", type=int)
    options.add_argument("--max-txn-ops", type=int, default=Flags().txn_ops_max)
    options.add_argument("--experimental-watch-progress-notify-interval", default="")
    options.add_argument("--quota-backend-bytes", type=int, default=0)
    given, _ = options.parse_known_args()
    interval = given.experimental_watch_progress_notify_interval
    flags = Flags(given.max_txn_ops, seconds_of(interval), given.quota_backend_bytes)
    nodes = Nodes(given.size)
    try:
        for place in range(given.size):
            nodes.start(place)
        told, tell = os.pipe()
        serving = fork(lambda: _serve(nodes, flags, tell), told)
        os.close(told)
        for line in sys.stdin:
            verb, number = line.split()
            (nodes.kill if verb == "stop" else nodes.start)(int(number))
            os.write(tell, line.encode())  # the gateway's process answers
    finally:
        nodes.remove()  # they hold the other end of the gateways' input, too
    os.close(tell)
    os.waitpid(serving, 0)


def _serve(nodes: Nodes, flags: Flags, tell: int) -> None:
    os.close(tell)  # else it would never hear the end of its input
    sys.stdin = os.fdopen(0)
    gateways.run(nodes.addresses, nodes.operator, flags)


def seconds_of(duration: str) -> float:
    """One of Go's durations: 200ms, 1m30s; without one the gateway's default."""
    units = {"ms": 0.001, "s": 1.0, "m": 60.0, "h": 3600.0}
    total, number, unit = 0.0, "", ""
    for sign in f"{duration}0":
        if unit and not sign.isalpha():
            total += float(number) * units[unit]
            number, unit = "", ""
        if sign.isalpha():
            unit += sign
        else:
            number += sign
    return total or Flags().progress_s
