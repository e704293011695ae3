"""A cluster as an operator runs it, with its gateways, on disks that can hang or fill up."""

import io
import json
import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, redirect_stderr, redirect_stdout
from pathlib import Path

import yaml

from kvorum import Clerk
from kvorum.cli.kvorum import main as launcher
from kvorum.cluster.handle import Selector
from tests.cluster.harness.cluster import SLOW_ELECTIONS
from tests.etcd.certificates import server_pem
from tests.support.ports import reserve_base_port
from tests.support.smalldisk import mounted
from tests.support.waiting import DEADLINE_S, until

NODES = 3

DISK_BYTES = 4 * 2**30
"""Enough for `kvorum doctor` not to warn. The disk takes only as much memory as its files."""


class FragileCluster:
    """Three nodes under `kvorum up`. Each has a disk of its own below `directory`."""

    def __init__(self, directory: Path, **sections: object) -> None:
        self.directory = directory
        self.data = directory / "data"
        base_port = reserve_base_port()
        self.certificate = directory / "etcd.pem"  # shared by all gateways
        self.install_certificate(server_pem())
        etcd = {"port": base_port + 301, "cert": str(self.certificate)}
        settings = {"raft": SLOW_ELECTIONS, "etcd": etcd, **sections}
        config_file = directory / "config.yaml"
        config_file.write_text(yaml.safe_dump(settings))
        self._selector = Selector(config_file, self.data, NODES, base_port)
        self.config = self._selector.load({})
        self.names = [node.name for node in self.config.nodes]

    @contextmanager
    def running(self) -> Iterator[None]:
        library = self.directory / "hanging_disk.so"
        source = Path(__file__).with_name("hanging_disk.c")
        options = ["-std=c23", "-shared", "-fPIC"]
        subprocess.run(["gcc", *options, "-o", library, source], check=True)
        environment = os.environ | {"LD_PRELOAD": str(library)}
        self.data.mkdir()
        with ExitStack() as disks:
            # On a shared disk, one node would get the space that another frees from its reserve.
            for name in self.names:
                disks.enter_context(mounted(self.data / name, DISK_BYTES))
            try:
                subprocess.run(self._selector.command("up", "-d"), env=environment, check=True)
                yield
            finally:
                subprocess.run(self._selector.command("down"), check=True)

    def kvorum(self, *arguments: str) -> str:
        """Run a `kvorum` command and return what it printed, even if it failed."""
        output = io.StringIO()
        with redirect_stdout(output), redirect_stderr(output):
            launcher.main([*arguments, "--data", str(self.data)])
        return output.getvalue()

    def exit_code(self, *arguments: str) -> int:
        """Run a `kvorum` command and return its exit code."""
        return launcher.main([*arguments, "--data", str(self.data)])

    def clerk_command(self, *arguments: str) -> str:
        """Run a `clerk` command, which must succeed, and return what it printed."""
        command = [sys.executable, "-m", "kvorum.cli.clerk.main", *arguments]
        return subprocess.check_output([*command, "--data", str(self.data)], text=True)

    def clerk(self) -> Clerk:
        return Clerk([node.client for node in self.config.nodes], timeout=DEADLINE_S)

    def followers(self) -> list[str]:
        leader = until(lambda: json.loads(self.kvorum("status", "--json"))["leader"])
        return [name for name in self.names if name != leader]

    def web_url(self, name: str) -> str:
        return f"http://{self.config.page_address(self.config.node(name))}"

    def etcd_url(self, name: str) -> str:
        return self.config.etcd_url(self.config.node(name))

    def install_certificate(self, pem: str) -> None:
        self.certificate.touch(0o600)
        self.certificate.write_text(pem)

    def gateway_pid(self, name: str) -> int:
        nodes = json.loads(self.kvorum("status", "--json"))["nodes"]
        (parent,) = (node["pid"] for node in nodes if node["name"] == name)
        return int(subprocess.check_output(["pgrep", "-P", str(parent), "-f", "sidecar"]))

    def fill_disk(self, name: str, left_bytes: int = 2**20) -> None:
        self._resize_disk(name, shutil.disk_usage(self.data / name).used + left_bytes)

    def enlarge_disk(self, name: str) -> None:
        self._resize_disk(name, DISK_BYTES)

    def _resize_disk(self, name: str, size: int) -> None:
        subprocess.run(["mount", "-o", f"remount,size={size}", self.data / name], check=True)
