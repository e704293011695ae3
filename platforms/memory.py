"""The size of this process's memory, and the tuning of its heap."""

import ctypes
import gc
import mmap
import os
import resource
import struct
from contextlib import suppress

from .system import PROC, libc

RETAINED_HEAP_BYTES = 16_777_216

ADDRESS_SPACE_BYTES_MAX = 1 << 47
"""The address space of a process on x86-64, and on most other 64-bit systems."""

_M_TRIM_THRESHOLD, _M_MMAP_THRESHOLD = -1, -3
_PROC_PIDTASKINFO = 4
_RESIDENT_SIZE = struct.Struct("8xQ80x")  # proc_taskinfo.pti_resident_size
_SIZE_IN_USE = struct.Struct("8xQ16x")  # malloc_statistics_t.size_in_use

GC_ALLOCATIONS = 20_000
"""The number of net allocations that triggers a garbage collection of the youngest generation.

At Python's default of 2,000, the objects of a batch of requests survive several collections and are
promoted to the older generations.
"""


class _Mallinfo(ctypes.Structure):
    """glibc's struct mallinfo2."""

    _fields_ = tuple(
        (name, ctypes.c_size_t)
        for name in (
            *("arena", "ordblks", "smblks", "hblks", "hblkhd"),
            *("usmblks", "fsmblks", "uordblks", "fordblks", "keepcost"),
        )
    )


def resident_bytes() -> int:
    """Return this process's resident memory, including mapped files, or else its peak so far."""
    with suppress(OSError):
        return int((PROC / "self/statm").read_text().split()[1]) * mmap.PAGESIZE
    if pidinfo := libc("proc_pidinfo"):
        info = ctypes.create_string_buffer(_RESIDENT_SIZE.size)
        pidinfo(os.getpid(), _PROC_PIDTASKINFO, ctypes.c_uint64(0), info, len(info))
        return int(_RESIDENT_SIZE.unpack(info.raw)[0])
    # The unit is KiB everywhere but on macOS, which has proc_pidinfo.
    return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * 1_024


def allocated_bytes() -> int:
    """Return how many bytes malloc has allocated, including libzmq's buffers, or 0 if unknown.

    Unlike the resident set size, this excludes LMDB's mapped pages and memory that has been freed.
    """
    if mallinfo := libc("mallinfo2", _Mallinfo):
        info = mallinfo()
        return int(info.uordblks + info.hblkhd)
    if zone_statistics := libc("malloc_zone_statistics"):
        statistics = ctypes.create_string_buffer(_SIZE_IN_USE.size)
        zone_statistics(None, statistics)  # None selects all zones
        return int(_SIZE_IN_USE.unpack(statistics.raw)[0])
    return 0


def trim_heap() -> None:
    """Return the heap's free pages to the operating system, which glibc rarely does by itself."""
    if malloc_trim := libc("malloc_trim"):
        malloc_trim(ctypes.c_size_t(0))


def retain_heap() -> None:
    """Make glibc keep a few megabytes of freed memory for reuse.

    By default, glibc returns that memory to the operating system after each large response, so the
    next large response causes page faults.
    """
    if mallopt := libc("mallopt"):
        mallopt(_M_MMAP_THRESHOLD, RETAINED_HEAP_BYTES // 4)
        mallopt(_M_TRIM_THRESHOLD, RETAINED_HEAP_BYTES)


def address_space_bytes() -> int:
    """Return the size of this process's address space, including the part that is in use."""
    limit, _ = resource.getrlimit(resource.RLIMIT_AS)
    if 0 <= limit < ADDRESS_SPACE_BYTES_MAX:  # no limit is -1 on Linux, and huge on macOS
        return limit
    size = ADDRESS_SPACE_BYTES_MAX
    # The program lies in the middle of its address space, so only half of that is in one piece.
    while not _can_reserve(size // 2):
        size //= 2
    return size


def _can_reserve(size: int) -> bool:
    try:
        mmap.mmap(-1, size, mmap.MAP_PRIVATE, prot=0).close()  # without access, it takes no memory
    except OSError:
        return False
    return True


def tune_garbage_collector() -> None:
    """Make Python's garbage collections rare and cheap. Call this after importing all modules."""
    gc.freeze()
    gc.set_threshold(GC_ALLOCATIONS)
