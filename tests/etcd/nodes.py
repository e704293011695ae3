"""Starts the nodes of `cluster` by forking, which skips most of a second of imports each."""

import argparse
import os
import shutil
import signal
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path

import kvorum.actors.node.wiring
from kvorum.cli.kvorum import main as launcher
from kvorum.cluster.files.logs import log_path
from kvorum.cluster.launch.bootstrap import bootstrap_new_nodes
from kvorum.config import NodeAddress, load, local_nodes
from kvorum.messages.access import Credentials, operator_secret
from kvorum.net.keys import make_key
from tests.etcd import gateways
from tests.etcd.gateways import Flags
from tests.support.ports import reserve_base_port

assert kvorum.actors.node.wiring, "imported once here, so that forked nodes start quickly"


class Nodes:
    """The nodes of a cluster in a temporary directory."""

    def __init__(self, size: int, quota_bytes: int, request_bytes_max: int) -> None:
        self._directory = Path(tempfile.mkdtemp(prefix="kvorum-etcd-"))
        key = make_key(self._directory)
        self.operator = Credentials(secret=operator_secret(key.secret))
        self._config = self._directory / "config.yaml"
        self._config.write_text(
            f"storage: {{quota_bytes: {quota_bytes}}}\n"
            f"limits: {{value_bytes_max: {request_bytes_max}}}\n"
        )
        self._base_port = reserve_base_port(size)
        self.addresses: tuple[NodeAddress, ...] = local_nodes(self._base_port, size)
        self._running: dict[int, int] = {}

    def start(self, index: int) -> None:
        name = self.addresses[index].name
        options = ["--nodes", len(self.addresses), "--base-port", self._base_port]
        options += ["--data", self._directory, "--config", self._config]
        options += ["--supervisor", os.getpid()]
        command = ["node", "run", name, *map(str, options)]
        log = os.open(
            log_path(self._directory, name), os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600
        )
        devnull = os.open(os.devnull, os.O_RDONLY)
        self._running[index] = fork(lambda: launcher.main(command), devnull, log, log)
        os.close(log)
        os.close(devnull)

    def bootstrap(self) -> None:
        """Form a cluster from the new nodes. A child does it, because ZeroMQ is not fork-safe."""
        config = load(self._config, data=self._directory).with_nodes(self.addresses)
        os.waitpid(fork(lambda: bootstrap_new_nodes(config, 60, lambda: True)), 0)

    def kill(self, index: int) -> None:
        process = self._running.pop(index)
        os.kill(process, signal.SIGKILL)
        os.waitpid(process, 0)

    def remove(self) -> None:
        """Kill all nodes and delete the directory."""
        for index in list(self._running):
            self.kill(index)
        shutil.rmtree(self._directory, ignore_errors=True)


def fork(run: Callable[[], int | None], *stdio: int) -> int:
    """Call a function in a child process with the given stdin, stdout and stderr."""
    process = os.fork()
    if process:
        return process
    code = 1
    try:
        for number, descriptor in enumerate(stdio):
            os.dup2(descriptor, number)
        code = run() or 0
    finally:
        sys.stdout.flush()
        os._exit(code)


def main() -> None:
    """Start the nodes and gateways, and follow the commands on standard input until EOF."""
    options = argparse.ArgumentParser()
    options.add_argument("size", type=int)
    options.add_argument("--max-txn-ops", type=int, default=Flags().txn_ops_max)
    options.add_argument("--experimental-watch-progress-notify-interval", default="")
    options.add_argument("--quota-backend-bytes", type=int, default=0)
    options.add_argument("--max-request-bytes", type=int, default=1_572_864)
    args, _ = options.parse_known_args()
    interval = args.experimental_watch_progress_notify_interval
    flags = Flags(args.max_txn_ops, parse_duration(interval))
    nodes = Nodes(args.size, args.quota_backend_bytes, args.max_request_bytes)
    try:
        for index in range(args.size):
            nodes.start(index)
        nodes.bootstrap()
        read_end, write_end = os.pipe()
        serving = fork(lambda: _serve(nodes, flags, write_end), read_end)
        os.close(read_end)
        for line in sys.stdin:
            command, number = line.split()
            (nodes.kill if command == "stop" else nodes.start)(int(number))
            os.write(write_end, line.encode())  # the gateway process replies
    finally:
        nodes.remove()  # the nodes inherited the pipe's write end
    os.close(write_end)
    os.waitpid(serving, 0)


def _serve(nodes: Nodes, flags: Flags, write_end: int) -> None:
    os.close(write_end)  # otherwise this process's stdin would never reach EOF
    sys.stdin = os.fdopen(0)
    gateways.run(nodes.addresses, nodes.operator, flags)


def parse_duration(duration: str) -> float:
    """Convert a Go duration such as 1m30s to seconds. An empty one yields the default."""
    units = {"ms": 0.001, "s": 1.0, "m": 60.0, "h": 3600.0}
    total, number, unit = 0.0, "", ""
    for char in f"{duration}0":
        if unit and not char.isalpha():
            total += float(number) * units[unit]
            number, unit = "", ""
        if char.isalpha():
            unit += char
        else:
            number += char
    return total or Flags().progress_s
