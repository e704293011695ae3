"""Runs child processes, waits for them, and measures what they use."""

import os
import shutil
import subprocess
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from pathlib import Path

CHECKOUT = Path(__file__).resolve().parents[2]

STOP_S = 10.0
START_S = 30.0
EXTRA_S = 60.0
POLL_S = 0.02
TICK_S = 1 / os.sysconf("SC_CLK_TCK")

END_WITH_PARENT = ["setpriv", "--pdeathsig", "KILL", "--"] if shutil.which("setpriv") else []
"""A command prefix that makes the kernel kill the child process when this process exits."""

ENVIRONMENT = {name: os.environ[name] for name in os.environ if name != "PYTHONDONTWRITEBYTECODE"}
"""The environment of child processes. Bytecode caching is enabled, as it is for users."""

Command = list[str]


class SystemFailed(SystemExit):
    """A benchmarked system or its load generator failed.

    If the exception is not caught, the program prints the message and exits.
    """


def run_command(*command: str, env: Mapping[str, str] | None = None) -> str:
    """Run a command and return its standard output."""
    process = subprocess.run(  # noqa: S603 - our own command
        command, capture_output=True, text=True, check=True, env=env
    )
    return process.stdout.strip()


def cpu_seconds(pid: int) -> float:
    """Return a process's CPU time, excluding its children, or 0 if it has exited."""
    try:
        stat = Path(f"/proc/{pid}/stat").read_text()
    except OSError:
        return 0.0
    fields = stat.rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) * TICK_S


def resident_bytes(pid: int) -> int:
    """Return a process's resident memory, including mapped files, or 0 if it has exited."""
    try:
        pages = int(Path(f"/proc/{pid}/statm").read_text().split()[1])
    except OSError:
        return 0
    return pages * os.sysconf("SC_PAGE_SIZE")


def disk_bytes(directory: Path) -> int:
    """Return the space allocated to the files under a directory."""
    blocks = 0
    for path in directory.rglob("*"):
        with suppress(FileNotFoundError):  # it was removed meanwhile
            blocks += path.stat().st_blocks
    return blocks * 512


def until[T](
    poll: Callable[[], T | None], what: str, timeout_s: float = START_S, poll_s: float = POLL_S
) -> T:
    """Call `poll` until it returns a true value, and return that value.

    Raises:
        SystemFailed: The timeout expired. `what` describes the awaited condition.
    """
    deadline = time.monotonic() + timeout_s
    while not (result := poll()):
        if time.monotonic() > deadline:
            raise SystemFailed(f"timed out after {timeout_s:g} s waiting until {what}")
        time.sleep(poll_s)
    return result
