"""Runs etcd, with or without encrypted peer traffic, and its load generators."""

import json
import shutil
import subprocess
import sys
from functools import cache
from http.client import HTTPConnection, HTTPException
from pathlib import Path

from ....config import NodeAddress
from ..processes import CHECKOUT, Command, SystemFailed, run_command, until
from .base import Load, System

SOURCE = Path(__file__).parent / "etcdload"
GO_MODULE = CHECKOUT / "tests/etcd/reference"
PROGRAMS = CHECKOUT / "build/reference"
INSTALL = "etcd is built from source, which needs a checkout of Kvorum and Go: https://go.dev/dl"
AETCD_LOAD = [sys.executable, "-m", "kvorum.bench.support.systems.aetcd_load"]
QUOTA_BYTES = 8 * 1024**3


class Etcd(System):
    """A local etcd cluster with fsync enabled. Benchmark requests go directly to the leader."""

    name = "etcd"
    needs_retries = True
    peer_scheme = "https"  # because Kvorum always encrypts peer traffic

    @staticmethod
    def server() -> str:
        """Return the path of the server program."""
        return build_server()

    @staticmethod
    def install_hint() -> str:
        """Return what is missing to build etcd, or an empty string."""
        return "" if shutil.which("go") and GO_MODULE.is_dir() else INSTALL

    @classmethod
    def version(cls) -> str:
        """Return etcd's version, as text for the benchmark report."""
        first_line = run_command(cls.server(), "--version").splitlines()[0]
        return first_line.replace("etcd Version: ", "etcd ")

    def identity(self, node: NodeAddress) -> Command:
        """Return the options that identify a member and its cluster."""
        members = (f"{each.name}={self.peer_scheme}://{each.peer}" for each in self.nodes)
        return [
            f"--name={node.name}",
            f"--data-dir={self.data_directory(node)}",
            f"--initial-advertise-peer-urls={self.peer_scheme}://{node.peer}",
            f"--initial-cluster={','.join(members)}",
        ]

    def command(self, node: NodeAddress) -> Command:
        """Return the command that bootstraps or restarts a member."""
        return [
            self.server(),
            *self.identity(node),
            f"--listen-client-urls=http://{node.client}",
            f"--advertise-client-urls=http://{node.client}",
            f"--listen-peer-urls={self.peer_scheme}://{node.peer}",
            f"--peer-auto-tls={self.peer_scheme == 'https'}",
            f"--quota-backend-bytes={QUOTA_BYTES}",  # the default of 2 GiB would end a long run
            "--log-level=error",
        ]

    def load_command(self, load: Load, *, nodes_fail: bool = False) -> Command:
        """Return the command line for etcdload, which uses etcd's Go client, or for `aetcd`.

        If the benchmark will kill nodes (`nodes_fail`), connections are spread over all nodes.
        """
        leader = [node for node in self.nodes if not nodes_fail and node.name == self.leader()]
        program = AETCD_LOAD if load.is_python else [build_load()]
        return [*program, *load.arguments(node.client for node in leader or self.nodes)]

    def client_urls(self) -> list[str]:
        """Return the URLs at which the members serve the etcd API."""
        return [f"http://{node.client}" for node in self.nodes]

    def leader(self) -> str:
        """Wait until a node reports that it is the leader, and return its name."""
        return until(
            lambda: next((node.name for node in self.nodes if _is_leader(node)), ""),
            "etcd elects a leader",
        )


class PlainEtcd(Etcd):
    """etcd as it runs by default, without TLS between its members."""

    name = "etcd-plain"
    peer_scheme = "http"


class InstalledEtcd(PlainEtcd):
    """Whichever etcd this machine has, with a Python client, so that nothing has to be built."""

    @staticmethod
    def server() -> str:
        """Return the path of the server program, or an empty string if there is none."""
        return shutil.which("etcd") or shutil.which("etcd", path=PROGRAMS) or ""

    def load_command(self, load: Load, *, nodes_fail: bool = False) -> Command:
        """Return the command line for the `aetcd` load generator."""
        return super().load_command(load._replace(is_python=True), nodes_fail=nodes_fail)


def build_tool(name: str) -> str:
    """Build `etcdctl` or `etcdutl`, and return the program's path."""
    return _build(name, f"go.etcd.io/etcd/{name}/v3")


def build_server() -> str:
    """Build etcd, which takes minutes the first time, and return the program's path."""
    return _build("etcd", "go.etcd.io/etcd/server/v3")


def build_load() -> str:
    """Build the Go load generator, and return the program's path."""
    return _build("etcdload", *sorted(map(str, SOURCE.glob("*.go"))))


@cache
def _build(name: str, *sources: str) -> str:
    program = PROGRAMS / name
    if not program.exists():
        print(f"building {name} with Go", flush=True)
    command = ["go", "build", "-o", str(program), *sources]
    if subprocess.call(command, cwd=GO_MODULE.resolve()):  # noqa: S603 - the sources are fixed
        raise SystemFailed(f"Go could not build {name}")
    return str(program)


def _is_leader(node: NodeAddress) -> bool:
    connection = HTTPConnection(node.host, node.client_port, timeout=1.0)
    try:
        connection.request("POST", "/v3/maintenance/status", "{}")
        status = json.loads(connection.getresponse().read())
    except OSError, HTTPException, ValueError:
        return False
    finally:
        connection.close()
    return bool(status.get("leader")) and status["leader"] == status["header"]["member_id"]
