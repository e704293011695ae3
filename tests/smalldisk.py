"""A small private file system that a test can fill up."""

import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.needs import HAS_PROC


@contextmanager
def mounted(disk: Path, size: int) -> Iterator[Path]:
    """Mount a tmpfs of `size` bytes, or skip the test if mounting is not permitted."""
    if not HAS_PROC:
        pytest.skip("mounting a small disk needs Linux")
    disk.mkdir()
    mount = ["mount", "-t", "tmpfs", "-o", f"size={size}", "kvorum-test", str(disk)]
    try:
        subprocess.run(mount, check=True, capture_output=True)
    except (OSError, subprocess.CalledProcessError):
        pytest.skip("mounting a small disk needs root")
    try:
        yield disk
    finally:
        subprocess.run(["umount", "--lazy", str(disk)], check=True)
