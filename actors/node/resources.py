"""Measures the node process's use of memory, CPU time, file descriptors and disk."""

import os
import time
from contextlib import suppress
from pathlib import Path

from ...messages.client import CounterList
from ...platforms.descriptors import descriptor_limit, open_descriptors
from ...platforms.memory import resident_bytes

BLOCK_BYTES = 512
"""The unit of st_blocks, on every file system."""


def measure(data: Path, started_s: int) -> CounterList:
    """Return this process's resource metrics, or `()` if it is out of file descriptors.

    Args:
        data: The node's data directory.
        started_s: The Unix time at which the process started.
    """
    with suppress(OSError):
        disk = os.statvfs(data)
        return (
            ("started_s", started_s),
            ("memory_bytes", resident_bytes()),
            ("cpu_ns", time.process_time_ns()),
            ("open_files", len(open_descriptors())),
            ("open_files_max", descriptor_limit()),
            ("disk_bytes", _disk_bytes(data)),
            ("disk_free_bytes", disk.f_bavail * disk.f_frsize),
            ("disk_size_bytes", disk.f_blocks * disk.f_frsize),
        )
    return ()


def sizes(data: Path) -> tuple[int, int]:
    """Return the process's resident memory and the data directory's disk usage, in bytes.

    Both values are 0 if the process is out of file descriptors.
    """
    with suppress(OSError):
        return resident_bytes(), _disk_bytes(data)  # takes about 50 microseconds
    return 0, 0


def _disk_bytes(data: Path) -> int:
    """Return the disk space that a node's files use. They are sparse, so this counts blocks."""
    used = 0
    for folder in (data, data / "log", data / "state"):
        for file in os.scandir(folder):
            with suppress(FileNotFoundError):  # deleted since it was listed
                used += file.stat().st_blocks * BLOCK_BYTES
    # Measure only each replica's data.mdb: a node has hundreds, and other files are tiny.
    with suppress(FileNotFoundError), os.scandir(data / "regions") as peers:
        for peer in peers:
            with suppress(FileNotFoundError, NotADirectoryError):
                used += Path(peer.path, "data.mdb").stat().st_blocks * BLOCK_BYTES
    return used
