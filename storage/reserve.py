"""Reserves disk space so that a node can keep writing its Raft log when the disk is full.

Entries that were accepted before the disk filled up must still be written, or they would block
later writes of the Raft term and vote.

Half of the reserve is simply left free. The other half is a preallocated file, which the node
truncates if other processes use up the free half, or if its states need room to be defragmented.
"""

import os
from contextlib import suppress
from pathlib import Path

from ..platforms.files import allocate, exists
from .lmdb_env import free_bytes


class Reserve:
    """Reserves `size` bytes of disk space, so that a node with a full disk can still delete data.

    Deletions need space because they are written to the Raft log. Half of the reserve is
    preallocated as `file`, and the other half is left free.
    """

    def __init__(self, file: Path, size: int) -> None:
        self._file = file
        self._size = size
        self._was_released = False
        self._file_bytes = (
            size // 2 if exists(file) and file.stat().st_blocks * 512 >= size // 2 else 0
        )

    def has_space(self, unused: int = 0) -> bool:
        """Return whether there is enough free disk space to accept client writes.

        `unused` is the number of bytes in the Raft log's file that are free for reuse.
        """
        free, eighth = self._free_bytes, self._size // 8
        if self._was_released:
            # The reserve file was freed in an emergency. Resume only with plenty of free space, or
            # two nodes on one disk would each use up the space that the other freed. Less is enough
            # if the space is inside the log file, where no other process can take it.
            return free >= 2 * self._size or (unused >= 2 * eighth and free >= eighth)
        return free + unused >= 5 * eighth  # `free` includes the reserve file

    def has_spare_space(self, unused: int = 0) -> bool:
        """Return whether the log may keep old entries. On a full disk, its file cannot shrink."""
        # Large entries need consecutive pages, so much of the unused space may not fit them.
        return self._free_bytes + unused // 4 >= self._size + self._size // 8

    def has_space_for_deletions(self, unused: int = 0) -> bool:
        """Return whether there is enough free disk space to accept commands that delete data.

        Deletions need space too, because they are written to the Raft log. `unused` is the number
        of reusable bytes inside the log file, which count as free.
        """
        return self._free_bytes + unused >= self._size // 4

    def refill(self, unused: int = 0) -> None:
        """Recreate the file that reserves disk space for emergencies, if there is room for it.

        `unused` is the number of reusable bytes inside the log file. While they can replace the
        file, it waits for plenty of space, so that it does not take back what the states needed.
        """
        can_wait = self._was_released or self._can_log_replace_file(unused)
        required = 2 * self._size if can_wait else self._size
        if self._file_bytes or self._free_bytes < required:
            return
        # Another process may take the space first.
        with suppress(OSError), self._file.open("wb") as file:
            allocate(file.fileno(), 0, self._size // 2)
            self._file_bytes = self._size // 2
            self._was_released = False

    @property
    def _free_bytes(self) -> int:
        return self._file_bytes + free_bytes(self._file.parent)

    def release(self) -> bool:
        """Truncate the reserve file to free its space. Return False if it was already empty."""
        if not self._file_bytes:
            return False
        self._truncate()
        self._was_released = True
        return True

    def release_for_states(self, unused: int, awaited: int) -> None:
        """Free the file's space if a state's copy then fits, and the log can do without it.

        The file is kept while a quarter of the reserve is free, which is room for a small copy.
        Unlike `release`, this is no emergency, so it does not make `has_space` stricter.

        Args:
            unused: The number of reusable bytes inside the log file.
            awaited: The free disk space that the copy needs.
        """
        if not self._file_bytes or not self._can_log_replace_file(unused):
            return
        free = free_bytes(self._file.parent)
        if free < self._size // 4 and awaited <= free + self._file_bytes:
            self._truncate()

    def _can_log_replace_file(self, unused: int) -> bool:
        return unused >= self._size // 2

    def _truncate(self) -> None:
        os.truncate(self._file, 0)
        self._file_bytes = 0
