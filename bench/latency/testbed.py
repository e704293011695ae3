"""Emulates slow disks and a slow network. Use it only in private network and mount namespaces."""

import socket
import subprocess
from contextlib import ExitStack
from pathlib import Path
from tempfile import TemporaryDirectory

from ..support.processes import END_WITH_PARENT, ENVIRONMENT, run_command, until
from ..support.turns import Turns

REMOTE_HOST = "10.99.0.2"
"""An address that leads back to this machine through the slow link."""

_LOCAL_ADDRESS = "10.99.0.1/24"
_DEVICE = "slow"
_SOURCES = Path(__file__).parent


class Testbed:
    """Owns the disks, the link and the processes of one profile, until `cleanup` is closed."""

    def __init__(self, cleanup: ExitStack) -> None:
        self.cleanup = cleanup
        self.turns = Turns()
        self.directory = Path(cleanup.enter_context(TemporaryDirectory(prefix="bench-latency-")))
        fuse_options = run_command("pkg-config", "--cflags", "--libs", "fuse3").split()
        self._disk_program = self._compile("disk", *fuse_options)
        self._link_program = self._compile("link")

    def add_link(self, round_trip_ms: float) -> None:
        """Make `REMOTE_HOST` reachable with this round-trip time."""
        self._emulate(self._link_program, round_trip_ms / 2, _DEVICE)
        until(lambda: _DEVICE in dict(socket.if_nameindex()).values(), "the link exists")
        run_command("ip", "link", "set", "lo", "up")
        run_command("ip", "address", "add", _LOCAL_ADDRESS, "dev", _DEVICE)
        run_command("ip", "link", "set", _DEVICE, "up", "mtu", "65000", "qlen", "10000")

    def add_disk(self, name: str, flush_ms: float) -> Path:
        """Mount a new ext4 disk whose cache flushes take this long, and return its directory."""
        image = self.directory / f"{name}.image"
        image.touch()
        self._emulate(self._disk_program, flush_ms, str(image))
        until(lambda: image.stat().st_size, "the disk image exists")
        self.cleanup.callback(run_command, "umount", "--lazy", str(image))

        disk = self.directory / name
        disk.mkdir()
        run_command("mkfs.ext4", "-qF", "-E", "nodiscard", str(image))
        # Initializing the inode tables in the background would disturb the measurements.
        run_command("mount", "-o", "loop,noinit_itable", str(image), str(disk))
        self.cleanup.callback(run_command, "umount", "--lazy", str(disk))
        return disk

    def start(self, *command: str) -> int:
        """Run a program in the background, and return its process ID."""
        with (self.directory / "log").open("ab") as log:
            process = subprocess.Popen(  # noqa: S603 - a trusted command
                [*END_WITH_PARENT, *command],
                cwd=self.directory,
                env=ENVIRONMENT,
                stdout=log,
                stderr=log,
                process_group=0,  # after Ctrl-C, a disk must outlive its users
            )
        self.cleanup.callback(process.wait)
        self.cleanup.callback(process.kill)
        return process.pid

    def last_log_lines(self) -> str:
        """Return the latest output of the background programs."""
        lines = (self.directory / "log").read_text(errors="replace").splitlines()
        return "\n".join(lines[-10:])

    def _emulate(self, program: str, delay_ms: float, target: str) -> None:
        # Real hardware does not wait for a CPU, so its emulation gets a high priority.
        self.start("nice", "-n", "-15", program, str(round(delay_ms * 1000)), target)

    def _compile(self, name: str, *options: str) -> str:
        program = str(self.directory / name)
        source = str(_SOURCES / f"{name}.c")
        run_command("gcc", "-std=c23", "-O2", "-o", program, source, *options)
        return program
