"""The pages of a mapped file: which are in memory, and how to load or drop them."""

import ctypes
import mmap
import resource
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import Any

from .system import PROC, libc

_MADV_POPULATE_READ = 22


def mapped_addresses(file: Path) -> range:
    """Return the addresses at which this process has mapped `file`. It is empty if unknown.

    The mapping is found by inode, because the kernel may list the file under a different path.
    """
    inode = file.stat().st_ino
    with suppress(OSError):
        for line in (PROC / "self/maps").read_text(errors="replace").splitlines():
            addresses, _, _, _, mapped_inode, *path = line.split(maxsplit=5)
            if int(mapped_inode) == inode and path and path[0].endswith(file.name):
                start, end = addresses.split("-")
                return range(int(start, 16), int(end, 16))
    return range(0)


def unmap(addresses: range) -> None:
    """Drop pages of a mapped file from this process's resident memory, if the system allows that.

    The addresses stay valid: the kernel maps a page again when it is next read.
    """
    madvise = libc("madvise")
    if addresses and madvise and hasattr(mmap, "MADV_DONTNEED"):
        start, length = ctypes.c_void_p(addresses.start), ctypes.c_size_t(len(addresses))
        if madvise(start, length, mmap.MADV_DONTNEED):
            raise OSError(ctypes.get_errno(), "madvise failed to unmap the database pages")


def major_faults(*, this_thread: bool = False) -> int:
    """Return how often this process, or this thread, has waited for the disk to read a page."""
    who = resource.RUSAGE_SELF
    if this_thread:
        who = getattr(resource, "RUSAGE_THREAD", who)
    return resource.getrusage(who).ru_majflt


def can_check_pages() -> bool:
    """Return whether `is_in_memory` works. A sandbox may forbid its system call."""
    answer = ctypes.c_char()
    address = ctypes.addressof(answer)  # any mapped address will do
    start, size = _from_page_start(range(address, address + 1))
    has_failed = _mincore()(start, size, address)
    return not has_failed


def is_in_memory(addresses: range) -> bool:
    """Return whether these mapped pages can be read without the disk.

    The result is False if that is unknown, because the addresses may not be mapped at all.
    """
    start, size = _from_page_start(addresses)
    pages = (ctypes.c_char * -(-size // mmap.PAGESIZE))()
    has_failed = _mincore()(start, size, pages)
    return not has_failed and 0 not in pages.raw


def read_memory(addresses: range) -> bytes:
    """Return a copy of this process's memory at these addresses, which must be mapped."""
    return ctypes.string_at(addresses.start, len(addresses))


def start_reading(addresses: range) -> None:
    """Ask the kernel to read exactly these mapped pages from the disk, in the background."""
    _advise(addresses, mmap.MADV_WILLNEED)


def wait_for_reading(addresses: range) -> None:
    """Wait until these mapped pages are in memory. Before Linux 5.14, return at once."""
    _advise(addresses, _MADV_POPULATE_READ)


def _advise(addresses: range, advice: int) -> None:
    if madvise := libc("madvise"):
        start, size = _from_page_start(addresses)
        madvise(ctypes.c_void_p(start), ctypes.c_size_t(size), advice)


def _from_page_start(addresses: range) -> tuple[int, int]:
    """Return an aligned start and a size. LMDB's pages may be smaller than the kernel's."""
    offset = addresses.start % mmap.PAGESIZE
    return addresses.start - offset, offset + len(addresses)


@cache
def _mincore() -> Any:  # noqa: ANN401 - C functions are untyped
    # PyDLL keeps the GIL. Getting that back would take much longer than this call does.
    function = ctypes.PyDLL(None).mincore
    function.argtypes = ctypes.c_void_p, ctypes.c_size_t, ctypes.c_void_p
    return function
