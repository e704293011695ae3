"""What a node's process uses of its machine: memory, CPU time, files and disk."""

import ctypes
import os
import resource
import time
from contextlib import suppress
from pathlib import Path

from ...messages.client import CounterList

PAGE_BYTES = os.sysconf("SC_PAGE_SIZE")
BLOCK_BYTES = 512
"""The unit of st_blocks, on every file system."""

DESCRIPTORS_RESERVED = 256
"""Clients may not use the last descriptors: the node needs them for its peers and its disk."""


class _Mallinfo(ctypes.Structure):
    """glibc's struct mallinfo2."""

    _fields_ = tuple(
        (name, ctypes.c_size_t)
        for name in (
            *("arena", "ordblks", "smblks", "hblks", "hblkhd"),
            *("usmblks", "fsmblks", "uordblks", "fordblks", "keepcost"),
        )
    )


_mallinfo = getattr(ctypes.CDLL(None), "mallinfo2", None)
if _mallinfo is not None:
    _mallinfo.restype = _Mallinfo


def allocated_bytes() -> int:
    """Memory that C's malloc has handed out, as to libzmq; 0 where the C library does not tell.

    The size of the process would not do: it has pages of LMDB's files, and memory that was freed.
    """
    if _mallinfo is None:
        return 0
    found = _mallinfo()
    return int(found.uordblks + found.hblkhd)


def raise_descriptor_limit() -> None:
    """Raise the soft limit on open files, usually 1,024, as far as this process may."""
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))


def has_descriptors_for_clients(reserved: int = DESCRIPTORS_RESERVED) -> bool:
    """Whether enough descriptors are free: a newly opened file gets the lowest free number."""
    try:
        lowest = os.open(os.devnull, os.O_RDONLY)
    except OSError:
        return False
    os.close(lowest)
    return lowest < resource.getrlimit(resource.RLIMIT_NOFILE)[0] - reserved


def measure(data: Path, started_s: int) -> CounterList:
    """Look at this process, which started at that time and keeps its data in that directory.

    Returns nothing while no descriptor is free: the node must not fail because of that.
    """
    with suppress(OSError):
        return _measure(data, started_s)
    return ()


def _measure(data: Path, started_s: int) -> CounterList:
    disk = os.statvfs(data)
    return (
        ("started_s", started_s),
        ("memory_bytes", _memory_bytes()),
        ("cpu_ns", time.process_time_ns()),
        ("open_files", len(list(Path("/proc/self/fd").iterdir()))),
        ("disk_bytes", _disk_bytes(data)),
        ("disk_free_bytes", disk.f_bavail * disk.f_frsize),
        ("disk_size_bytes", disk.f_blocks * disk.f_frsize),
    )


def sizes(data: Path) -> tuple[int, int]:
    """The bytes of this process in memory, and of its data on the disk; takes 50 us.

    Zeros while no descriptor is left.
    """
    with suppress(OSError):
        return _memory_bytes(), _disk_bytes(data)
    return 0, 0


def _memory_bytes() -> int:
    """Pages in memory: also those of LMDB's files that the system could take back at any time."""
    resident = Path("/proc/self/statm").read_text().split()[1]
    return int(resident) * PAGE_BYTES


def _disk_bytes(data: Path) -> int:
    """The space that the directory's files really take: LMDB's files are sparse."""
    used = 0
    for folder in (data, data / "log", data / "state"):
        for file in os.scandir(folder):
            with suppress(FileNotFoundError):  # it was removed meanwhile
                used += file.stat().st_blocks * BLOCK_BYTES
    return used
