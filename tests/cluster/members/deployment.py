"""A cluster whose members are changed with the `kvorum` command."""

import json
from contextlib import chdir, redirect_stderr, redirect_stdout
from io import StringIO
from pathlib import Path

import yaml

from kvorum import Clerk
from kvorum.cli.kvorum import main as launcher
from tests.ports import reserve_base_port
from tests.waiting import until

COMMAND_S = 120.0


class Deployment:
    """A directory with a config.yaml, in which `kvorum` commands are run."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.base_port = reserve_base_port()

    def configure(self, *nodes: int) -> None:
        """Write a config.yaml that lists these nodes."""
        lines = [
            {
                "name": f"node{node}",
                "id": node,
                "host": "127.0.0.1",
                "client_port": self.base_port + node,
                "peer_port": self.base_port + 100 + node,
            }
            for node in nodes
        ]
        (self.directory / "config.yaml").write_text(yaml.safe_dump({"nodes": lines}))

    def set_zones(self, *zones: str) -> None:
        """Give the first nodes in config.yaml these zones."""
        file = self.directory / "config.yaml"
        config = yaml.safe_load(file.read_text())
        for node, zone in zip(config["nodes"], zones, strict=False):
            node["zone"] = zone
        file.write_text(yaml.safe_dump(config))

    def zones(self, *options: str) -> list[str | None]:
        members = json.loads(self.run("member", "list", "--json", *options))["members"]
        return [member["zone"] for member in members]

    def run(self, *words: str, code: int = 0) -> str:
        """Run a command in this process, check its exit code and return its output."""
        out, error = StringIO(), StringIO()
        with chdir(self.directory), redirect_stdout(out), redirect_stderr(error):
            exit_code = launcher.main(words)
        assert exit_code == code, f"{words}: {out.getvalue()}{error.getvalue()}"
        return error.getvalue() if code and "--json" not in words else out.getvalue()

    def clerk(self, timeout: float = COMMAND_S) -> Clerk:
        return Clerk([f"127.0.0.1:{self.base_port + node}" for node in (1, 2, 3)], timeout=timeout)

    def members(self, *options: str) -> dict[str, str]:
        """Return each member's role by name."""
        members = json.loads(self.run("member", "list", "--json", *options))["members"]
        return {member["name"]: member["role"] for member in members}

    def wait_for_voters(self, count: int, *options: str) -> None:
        until(
            lambda: sorted(self.members(*options).values()) == ["leader", *["voter"] * (count - 1)],
            COMMAND_S,
            f"there are {count} voters",
        )
