"""Unmaps the pages of an LMDB file that this process has read, to keep resident memory low.

The kernel could reclaim the pages under memory pressure. However, a flush reads pages all over the
file, and the kernel maps 15 neighboring pages with each one, so a node would appear to need as much
memory as it has data. Nothing is unmapped on a system without /proc/self/maps.
"""

import ctypes
from mmap import MADV_DONTNEED
from pathlib import Path

MAPS = Path("/proc/self/maps")


class Mapping:
    """The memory addresses at which an open LMDB file is mapped.

    The addresses never change, because the map has a fixed size.
    """

    def __init__(self, file: Path) -> None:
        self._start, self._end = _address_range(file)
        self._madvise = ctypes.CDLL(None, use_errno=True).madvise
        self._madvise.argtypes = (ctypes.c_void_p, ctypes.c_size_t, ctypes.c_int)

    def unmap(self, size: int) -> None:
        """Drop the file's first `size` bytes from this process's resident memory.

        The addresses stay valid: the kernel maps a page again when it is next read.
        """
        length = min(size, self._end - self._start)
        if length and self._madvise(self._start, length, MADV_DONTNEED):
            raise OSError(ctypes.get_errno(), "madvise failed to unmap the database pages")


def _address_range(file: Path) -> tuple[int, int]:
    """Return the range of memory addresses at which this process has mapped `file`.

    The mapping is found by inode, because the kernel may list the file under a different path.
    """
    inode = file.stat().st_ino
    if MAPS.exists():
        for line in MAPS.read_text(errors="replace").splitlines():
            addresses, _, _, _, mapped_inode, *path = line.split(maxsplit=5)
            if int(mapped_inode) == inode and path and path[0].endswith(file.name):
                start, end = addresses.split("-")
                return int(start, 16), int(end, 16)
    return 0, 0
