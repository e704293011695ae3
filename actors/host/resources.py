"""Measures the node process's use of memory, CPU time, file descriptors and disk."""

import ctypes
import gc
import os
import resource
import time
from contextlib import suppress
from pathlib import Path

from ...messages.client import CounterList

PAGE_BYTES = os.sysconf("SC_PAGE_SIZE")
BLOCK_BYTES = 512
"""The unit of st_blocks, on every file system."""

RETAINED_HEAP_BYTES = 16_777_216
_M_TRIM_THRESHOLD, _M_MMAP_THRESHOLD = -1, -3

GC_ALLOCATIONS = 20_000
"""The number of net allocations that triggers a garbage collection of the youngest generation.

At Python's default of 700, the objects of a batch of requests survive several collections and are
promoted to the older generations.
"""

DESCRIPTORS_RESERVED = 256
"""The number of file descriptors reserved for peers and disk files. Clients cannot use them."""


class _Mallinfo(ctypes.Structure):
    """glibc's struct mallinfo2."""

    _fields_ = tuple(
        (name, ctypes.c_size_t)
        for name in (
            *("arena", "ordblks", "smblks", "hblks", "hblkhd"),
            *("usmblks", "fsmblks", "uordblks", "fordblks", "keepcost"),
        )
    )


_malloc_trim = getattr(ctypes.CDLL(None), "malloc_trim", None)
_mallinfo = getattr(ctypes.CDLL(None), "mallinfo2", None)
if _mallinfo is not None:
    _mallinfo.restype = _Mallinfo


def allocated_bytes() -> int:
    """Return how many bytes malloc has allocated, including libzmq's buffers, or 0 if unknown.

    Unlike the resident set size, this excludes LMDB's mapped pages and memory that has been freed.
    """
    if _mallinfo is None:
        return 0
    info = _mallinfo()
    return int(info.uordblks + info.hblkhd)


def trim_heap() -> None:
    """Return the heap's free pages to the operating system, which glibc rarely does by itself."""
    if _malloc_trim is not None:
        _malloc_trim(ctypes.c_size_t(0))


def raise_descriptor_limit() -> None:
    """Raise the soft limit on open files, usually 1,024, to the hard limit."""
    _, hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard_limit, hard_limit))


def tune_garbage_collector() -> None:
    """Make Python's garbage collections rare and cheap. Call this after importing all modules."""
    gc.freeze()
    gc.set_threshold(GC_ALLOCATIONS)


def retain_heap() -> None:
    """Make glibc keep a few megabytes of freed memory for reuse.

    By default, glibc returns that memory to the operating system after each large response, so the
    next large response causes page faults.
    """
    if mallopt := getattr(ctypes.CDLL(None), "mallopt", None):
        mallopt(_M_MMAP_THRESHOLD, RETAINED_HEAP_BYTES // 4)
        mallopt(_M_TRIM_THRESHOLD, RETAINED_HEAP_BYTES)


def has_descriptors_for_clients(reserved: int = DESCRIPTORS_RESERVED) -> bool:
    """Return whether this process has enough free file descriptors to accept more clients.

    More than `reserved` must be free. The kernel always assigns the lowest free descriptor, so the
    number of a newly opened one gives an estimate of how many are in use.
    """
    try:
        lowest = os.open(os.devnull, os.O_RDONLY)
    except OSError:
        return False
    os.close(lowest)
    return lowest < resource.getrlimit(resource.RLIMIT_NOFILE)[0] - reserved


def measure(data: Path, started_s: int) -> CounterList:
    """Return this process's resource metrics, or `()` if it is out of file descriptors.

    Args:
        data: The node's data directory.
        started_s: The Unix time at which the process started.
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
        ("open_files_max", resource.getrlimit(resource.RLIMIT_NOFILE)[0]),
        ("disk_bytes", _disk_bytes(data)),
        ("disk_free_bytes", disk.f_bavail * disk.f_frsize),
        ("disk_size_bytes", disk.f_blocks * disk.f_frsize),
    )


def sizes(data: Path) -> tuple[int, int]:
    """Return the process's resident memory and the data directory's disk usage, in bytes.

    Both values are 0 if the process is out of file descriptors.
    """
    with suppress(OSError):
        return _memory_bytes(), _disk_bytes(data)  # takes about 50 microseconds
    return 0, 0


def _memory_bytes() -> int:
    """Return this process's resident memory, including the mapped pages of its LMDB files."""
    resident = Path("/proc/self/statm").read_text().split()[1]
    return int(resident) * PAGE_BYTES


def _disk_bytes(data: Path) -> int:
    """Return the disk space that a node's files use. They are sparse, so this counts blocks."""
    used = 0
    for folder in (data, data / "log", data / "state"):
        for file in os.scandir(folder):
            with suppress(FileNotFoundError):  # deleted since it was listed
                used += file.stat().st_blocks * BLOCK_BYTES
    # Measure only each peer's data.mdb: a node has hundreds of peers, and other files are tiny.
    with suppress(FileNotFoundError), os.scandir(data / "regions") as peers:
        for peer in peers:
            with suppress(FileNotFoundError, NotADirectoryError):
                used += Path(peer.path, "data.mdb").stat().st_blocks * BLOCK_BYTES
    return used
