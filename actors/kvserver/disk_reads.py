"""Notices when a node reads its data from the disk, and measures how long requests wait."""

import math
import time

from ...messages.client import CounterList
from ...platforms.pages import major_faults
from ...storage.page_cache import PageCache

COLD_S = 60.0
"""For how long reads are checked after one has missed a page."""

SUSPECT_S = 2.0
"""For how long they are checked after a page fault, which may have been for a library's code."""

AVERAGE_S = 10.0
"""The period over which the share of waiting time is averaged."""


class DiskReadMeter:
    """Decides whether the KVServer's `PageCache` is cold. Only that thread may use it."""

    def __init__(self) -> None:
        self.cache = PageCache()
        self._ticked_at = time.monotonic()
        self._cold_until = 0.0
        self._faults = major_faults()
        self._misses = 0
        self._turn_began: tuple[float, int, int] | None = None
        self._blocked_s = 0.0
        self._waited_s = 0.0
        self._waiting_share = 0.0

    def counters(self) -> CounterList:
        return (("disk_read_wait_percent", round(100 * self._waiting_share)),)

    def tick(self, queue_waited_ms: int) -> None:
        """Update the cache and the metric, given the total waiting time of the `DiskQueue`."""
        now = time.monotonic()
        faults = major_faults()
        if self.cache.misses > self._misses:
            self._cold_until = now + COLD_S
        elif faults > self._faults:
            self._cold_until = max(self._cold_until, now + SUSPECT_S)
        self._faults = faults
        self._misses = self.cache.misses
        self.cache.set_cold(is_cold=now < self._cold_until)

        elapsed_s = now - self._ticked_at
        waited_s = self._blocked_s + queue_waited_ms / 1000
        if elapsed_s > 0:
            share = min(1.0, (waited_s - self._waited_s) / elapsed_s)
            weight = 1 - math.exp(-elapsed_s / AVERAGE_S)
            self._waiting_share += weight * (share - self._waiting_share)
        self._ticked_at = now
        self._waited_s = waited_s

    def begin_turn(self) -> None:
        self._turn_began = _off_cpu_s(), major_faults(this_thread=True), self.cache.waits

    def end_turn(self) -> None:
        """Count the time for which the thread has slept in this turn, if it has read the disk."""
        if self._turn_began is None:
            return
        off_cpu_s, faults, waits = self._turn_began
        self._turn_began = None
        new_faults = major_faults(this_thread=True) - faults
        self.cache.on_disk_reads(new_faults)
        if new_faults or self.cache.waits > waits:
            self._blocked_s += max(0.0, _off_cpu_s() - off_cpu_s)


def _off_cpu_s() -> float:
    return time.monotonic() - time.thread_time()
