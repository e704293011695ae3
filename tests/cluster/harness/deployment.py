"""A cluster that is started and operated with the `kvorum` command, as an operator would."""

import json
import subprocess
import sys
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, chdir, contextmanager, redirect_stderr, redirect_stdout
from io import StringIO
from pathlib import Path

import yaml

from kvorum import Clerk
from kvorum.cli.kvorum import main as launcher
from tests.support.ports import reserve_base_port
from tests.support.waiting import until

COMMAND_S = 120.0


class Deployment:
    """A directory with a config.yaml, in which `kvorum` commands are run."""

    def __init__(self, directory: Path, nodes_max: int = 5) -> None:
        self.directory = directory
        self.base_port = reserve_base_port(nodes_max)

    def host(self, _node: int) -> str:
        return "127.0.0.1"

    def endpoint(self, node: int) -> str:
        return f"{self.host(node)}:{self.base_port + node}"

    def page_url(self, node: int) -> str:
        return f"http://{self.host(node)}:{self.base_port + 200 + node}/"

    def clerk(self, timeout: float = COMMAND_S) -> Clerk:
        return Clerk([self.endpoint(node) for node in (1, 2, 3)], timeout=timeout)

    def configure(self, *nodes: int, **sections: object) -> None:
        """Write a config.yaml that lists these nodes, and has these other sections."""
        lines = [
            {
                "name": f"node{node}",
                "id": node,
                "host": self.host(node),
                "client_port": self.base_port + node,
                "peer_port": self.base_port + 100 + node,
            }
            for node in nodes
        ]
        (self.directory / "config.yaml").write_text(yaml.safe_dump({"nodes": lines, **sections}))

    def up(self, nodes: int = 3, **sections: object) -> None:
        """Configure this many nodes, and start them under the supervisor."""
        self.configure(*range(1, nodes + 1), **sections)
        self.run("up", "--detach")

    @contextmanager
    def unsupervised(self, names: Iterable[str], *options: str) -> Iterator[None]:
        """Run nodes as a service manager on their own host would, and kill them afterwards."""
        with ExitStack() as stack:
            for name in names:
                words = "node", "run", name, "--config", "config.yaml", *options
                command = [sys.executable, "-m", "kvorum.launcher", *words]
                process = stack.enter_context(subprocess.Popen(command, cwd=self.directory))
                stack.callback(process.kill)
            yield

    def close(self) -> None:
        """Stop the supervised nodes, including those of a recovered cluster."""
        self.run("down")
        if (self.directory / "data-recovered/cluster.key").exists():
            self.run("down", "--data", "data-recovered")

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
