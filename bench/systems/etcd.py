"""Runs Debian's etcd with encrypted peer traffic, like Kvorum's, and a load generator in Go."""

import json
import os
import shutil
import subprocess
import sys
from http.client import HTTPConnection, HTTPException
from pathlib import Path

from ...config import NodeAddress
from .base import ALL_OPS, Command, Load, System, run_command, until

SOURCE = Path(__file__).parent / "etcdload"
LIBRARIES = Path("/usr/share/gocode")
CLIENT = LIBRARIES / "src/go.etcd.io/etcd/clientv3"
INSTALL = "etcd is not installed; run: apt-get install etcd-server golang-etcd-server-dev golang-go"
AETCD_LOAD = [sys.executable, "-m", "kvorum.bench.systems.aetcd_load"]
QUOTA_BYTES = 8 * 1024**3


class Etcd(System):
    """A local etcd cluster with fsync enabled. Benchmark requests go directly to the leader."""

    name = "etcd"
    ops = ALL_OPS
    needs_retries = True

    def __init__(self, count: int = 3) -> None:
        super().__init__(count)
        self._load = self.directory / "etcdload"
        build_load(self._load)

    @staticmethod
    def install_hint() -> str:
        """Return how to install etcd and Go, or an empty string if they are installed."""
        is_installed = all(map(shutil.which, ("etcd", "go"))) and CLIENT.is_dir()
        return "" if is_installed and SOURCE.is_dir() else INSTALL

    @staticmethod
    def version() -> str:
        """Return the installed etcd version, as text for the benchmark report."""
        return run_command("etcd", "--version").splitlines()[0].replace("etcd Version: ", "etcd ")

    def command(self, node: NodeAddress) -> Command:
        """Return the command that bootstraps or restarts a member."""
        members = (f"{each.name}=https://{each.peer}" for each in self.nodes)
        options = {
            "name": node.name,
            "data-dir": self.data_directory(node),
            "listen-client-urls": f"http://{node.client}",
            "advertise-client-urls": f"http://{node.client}",
            "listen-peer-urls": f"https://{node.peer}",
            "initial-advertise-peer-urls": f"https://{node.peer}",
            "initial-cluster": ",".join(members),
            "peer-auto-tls": "true",
            "quota-backend-bytes": QUOTA_BYTES,  # the default of 2 GiB would end a long run
            "log-level": "error",
        }
        return ["etcd", *(f"--{name}={value}" for name, value in options.items())]

    def load_command(self, load: Load, *, nodes_fail: bool = False) -> Command:
        """Return the command line for etcdload, which uses etcd's Go client, or for `aetcd`.

        If the benchmark will kill nodes (`nodes_fail`), connections are spread over all nodes.
        """
        leader = [node for node in self.nodes if not nodes_fail and node.name == self.leader()]
        program = AETCD_LOAD if load.is_python else [str(self._load)]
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


def build_load(program: Path) -> None:
    """Compile the Go load generator to the path `program`, using Debian's Go libraries."""
    environment = os.environ | {"GO111MODULE": "off", "GOPATH": str(LIBRARIES), "GOFLAGS": ""}
    subprocess.run(  # noqa: S603 - the installed go builds our own source
        ["go", "build", "-o", str(program), "."],  # noqa: S607
        cwd=SOURCE,
        env=environment,
        check=True,
    )


def _is_leader(node: NodeAddress) -> bool:
    connection = HTTPConnection(node.host, node.client_port, timeout=1.0)
    try:
        connection.request("POST", "/v3/maintenance/status", "{}")
        status = json.loads(connection.getresponse().read())
    except (OSError, HTTPException, ValueError):
        return False
    finally:
        connection.close()
    return bool(status.get("leader")) and status["leader"] == status["header"]["member_id"]
