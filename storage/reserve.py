"""Disk space that a node keeps for a full disk: half of it free, half of it in a file.

Entries that were accepted before the disk was full must still be written, because votes and terms
wait behind them (O1). Other processes may fill the free half; then the node empties the file.

The log's own file has room as well: LMDB reuses the pages of deleted entries. A long entry needs
pages that follow each other, so it may still need some bytes of the disk.
"""

import os
from contextlib import suppress
from pathlib import Path

from .environment import free_bytes


class Reserve:
    """A reserve of `size` bytes on the disk that holds `file`."""

    def __init__(self, file: Path, size: int) -> None:
        self._file = file
        self._size = size
        self._was_released = False
        self._file_bytes = (
            size // 2 if file.exists() and file.stat().st_blocks * 512 >= size // 2 else 0
        )

    def has_space(self, unused: int = 0) -> bool:
        """Whether clients may write: five eighths of the reserve are left, the file included.

        After a release, twice the reserve must be free: else, of two nodes on one disk, each would
        take the space that the other released. A quarter is enough if it is `unused` inside the
        log's file, where nobody else can take it.
        """
        free, eighth = self._free_bytes, self._size // 8
        if self._was_released:
            return free >= 2 * self._size or (unused >= 2 * eighth and free >= eighth)
        return free + unused >= 5 * eighth

    def has_space_for_deletions(self, unused: int = 0) -> bool:
        """Whether a quarter of the reserve is left: requests that make room may use the rest."""
        return self._free_bytes + unused >= self._size // 4

    def refill(self) -> None:
        """Fill the file again once the whole reserve is free."""
        wanted = 2 * self._size if self._was_released else self._size
        if self._file_bytes or self._free_bytes < wanted:
            return
        with (
            suppress(OSError),
            self._file.open("ab") as file,
        ):  # another process may take the space first
            os.posix_fallocate(file.fileno(), 0, self._size // 2)
            self._file_bytes = self._size // 2
            self._was_released = False

    @property
    def _free_bytes(self) -> int:
        return self._file_bytes + free_bytes(self._file.parent)

    def release(self) -> bool:
        """Empty the file to make space for the next write; False if it was empty already."""
        if not self._file_bytes:
            return False
        os.truncate(self._file, 0)
        self._file_bytes = 0
        self._was_released = True
        return True
