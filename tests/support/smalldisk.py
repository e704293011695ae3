"""A small private file system that a test can fill up."""

import errno
import os
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from kvorum.storage.lmdb_env import free_bytes
from tests.support.needs import HAS_PROC

RESERVE_BYTES = 16 << 20
SMALL_DISK = {
    "disk_reserve_bytes": RESERVE_BYTES,
    "flush_ms": 100,
    "flush_bytes": 65_536,
    "election_timeout_ms_min": 500,
    "election_timeout_ms_max": 1000,
}
"""The settings of a cluster on such a disk."""


@contextmanager
def mounted(disk: Path, size: int) -> Iterator[Path]:
    """Mount a tmpfs of `size` bytes, or skip the test if mounting is not permitted."""
    if not HAS_PROC:
        pytest.skip("mounting a small disk needs Linux")
    disk.mkdir()
    mount = ["mount", "-t", "tmpfs", "-o", f"size={size}", "kvorum-test", str(disk)]
    try:
        subprocess.run(mount, check=True, capture_output=True)
    except OSError, subprocess.CalledProcessError:
        pytest.skip("mounting a small disk needs root")
    try:
        yield disk
    finally:
        subprocess.run(["umount", "--lazy", str(disk)], check=True)


def fill(ballast: Path, left_bytes: int) -> None:
    """Fill the disk until only `left_bytes` are free.

    A single allocation is used, so that it cannot take the reserved space that a node then frees.
    """
    size = shutil.disk_usage(ballast.parent).free - left_bytes
    with ballast.open("wb") as file:
        while size > 0:
            try:
                os.posix_fallocate(file.fileno(), 0, size)
            except OSError as error:
                if error.errno != errno.ENOSPC:
                    raise
                size -= 65_536  # the nodes have written more in the meantime
            else:
                return


def fill_disk(disk: Path) -> None:
    """Write until the disk is completely full."""
    with (disk / "ballast").open("wb", buffering=0) as ballast:
        try:
            while ballast.write(bytes(1 << 16)):
                pass
        except OSError:
            assert free_bytes(disk) < 1 << 16
