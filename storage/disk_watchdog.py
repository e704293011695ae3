"""Notices that a thread is stuck in a disk operation, which that thread cannot report itself."""

import threading
import time

from .progress import set_progress_listener

LOG_HUNG_S = 10.0
"""A disk counts as hung once an operation on the Raft log has made no progress for this long."""

STATE_HUNG_S = 40.0
"""The same limit for the state, whose flushes are much larger than the writes to the log."""


class DiskWatchdog:
    """A context manager around each disk operation of one thread. Any thread may query it."""

    def __init__(self, limit_s: float) -> None:
        self._limit_s = limit_s
        self._lock = threading.Lock()
        self._deadline: float | None = None  # None between operations

    def __enter__(self) -> None:
        set_progress_listener(self.on_progress)
        self.on_progress()

    def on_progress(self) -> None:
        """Restart the time limit of the current operation, because a part of it has finished."""
        with self._lock:
            self._deadline = time.monotonic() + self._limit_s

    def __exit__(self, *_: object) -> None:
        set_progress_listener(None)
        with self._lock:
            self._deadline = None

    def is_hung(self) -> bool:
        """Return whether an operation is in progress, and has exceeded the limit."""
        with self._lock:
            return self._deadline is not None and time.monotonic() >= self._deadline
