"""Describes the machine and the commit that a benchmark runs on."""

import datetime as dt
import os
import platform
from pathlib import Path
from subprocess import CalledProcessError

from .processes import CHECKOUT, run_command


def describe_machine() -> list[str]:
    """Return two lines: the date and the hardware, then the OS and Python versions."""
    today = dt.datetime.now(tz=dt.UTC).date()
    memory = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") / 1e9
    return [
        f"{today.isoformat()}; {os.cpu_count()} cores of {_processor()}, {memory:.0f} GB of memory",
        f"{platform.system()} {platform.release()}, Python {platform.python_version()}",
    ]


def git_commit() -> str:
    """Return this checkout's commit hash, with "-dirty" if it has uncommitted changes."""
    try:
        return run_command(
            "git", "-C", str(CHECKOUT), "describe", "--always", "--dirty", "--abbrev=12"
        )
    except OSError, CalledProcessError:
        return "(unknown commit)"


def _processor() -> str:
    try:
        lines = Path("/proc/cpuinfo").read_text().splitlines()
    except OSError:
        return platform.machine()
    pairs = (line.partition(":") for line in lines)
    fields = {name.strip(): value.strip() for name, _, value in pairs}
    name = fields.get("model name", platform.machine())
    # In a virtual machine, several generations of processors may have the same name.
    return f"{name} (model {fields['model']})" if "model" in fields else name
