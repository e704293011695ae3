"""Imitates macOS on Linux, by hiding /proc and the system calls that only Linux has."""

import os
import shutil
import subprocess
from pathlib import Path

from tests.support.namespaces import UNSHARE

_HIDE_PROC = (
    *(*UNSHARE, "--mount", "sh", "-c"),
    *('mount -t tmpfs none /proc && mount -t tmpfs none /sys && exec "$@"', "sh"),
)


def without_proc() -> tuple[str, ...] | None:
    """Return the prefix that runs a command without /proc, or None if that is not possible."""
    if not Path("/proc/self").exists():
        return ()
    if not shutil.which("unshare"):
        return None
    trial = subprocess.run([*_HIDE_PROC, "true"], capture_output=True, check=False)
    return None if trial.returncode else _HIDE_PROC


def without_calls() -> dict[str, str]:
    """Return an environment in which Python lacks Linux's system calls."""
    search_path = [str(Path(__file__).parent), os.environ.get("PYTHONPATH")]
    return os.environ | {"PYTHONPATH": os.pathsep.join(filter(None, search_path))}
