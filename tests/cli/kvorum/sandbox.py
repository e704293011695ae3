"""A data directory and ports for a cluster of fake nodes."""

import fcntl
import json
import subprocess
import sys
from pathlib import Path

from kvorum.cli.kvorum import main as launcher
from kvorum.messages.client import ListedMember
from tests.support.ports import reserve_base_port

FAKE = Path(__file__).with_name("fake_launcher.py")


class Sandbox:
    """Runs `kvorum` commands against one cluster."""

    def __init__(self, data: Path, pid_directory: Path) -> None:
        self.data = data
        self.pid_directory = pid_directory
        self.base_port = reserve_base_port()
        self.up_arguments = ("--data", str(data), "--base-port", str(self.base_port))

    def run(self, *arguments: str) -> int:
        """Run a command in this process and return its exit code."""
        return launcher.main([*arguments, "--data", str(self.data)])

    def up(self, *arguments: str, nodes: int = 1) -> int:
        """Start the cluster in the background; one node is enough for most tests."""
        count = ("--nodes", str(nodes))
        return launcher.main(["up", "--detach", *self.up_arguments, *count, *arguments])

    def spawn(self, *arguments: str) -> subprocess.Popen[str]:
        """Run a command in a subprocess."""
        command = [sys.executable, str(FAKE), *arguments]
        pipe = subprocess.PIPE
        return subprocess.Popen(command, stdout=pipe, stderr=pipe, text=True)

    def set_behaviour(self, name: str, behaviour: str) -> None:
        """Set what a fake node does when it starts. See fake_node.py."""
        self.data.mkdir(exist_ok=True)
        (self.data / f"{name}.behaviour").write_text(behaviour)

    def log(self, name: str = "launcher") -> str:
        """Return the log of a node or of the supervisor."""
        file = self.data / f"{name}.log"
        return file.read_text() if file.exists() else ""

    def processes(self) -> list[int]:
        """Return the IDs of the supervisors and nodes that are running."""
        return [int(file.name) for file in self.pid_directory.iterdir() if _is_locked(file)]


def _is_locked(file: Path) -> bool:
    with file.open() as stream:
        try:
            fcntl.flock(stream, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except BlockingIOError:
            return True
    return False


def status(sandbox, capsys):
    """Return the output of `status --json`."""
    capsys.readouterr()
    sandbox.run("status", "--json")
    return json.loads(capsys.readouterr().out)


def set_members(sandbox: Sandbox, *members: ListedMember) -> None:
    """Make all fake nodes list these members."""
    (sandbox.data / "new.json").write_text(json.dumps(members))
    (sandbox.data / "new.json").replace(sandbox.data / "listed.json")
