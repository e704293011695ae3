"""Decides when to flush each region's memtables to disk.

The KVServer only freezes a memtable, which is instant. The StateWriter then writes it on its own
thread, while new changes go into a fresh memtable.
"""

from typing import NamedTuple

from ...messages.peer import SYSTEM_REGION
from ..region.host import DiskStatus
from ..region.region import Region

FULL_DISK_INTERVAL_S = 1.0
"""The time between flushes on a full disk. Deletions free space only once they are flushed."""

UNFLUSHED_BYTES_MAX = 134_217_728
"""The limit for a node's memtables, unless twice `FlushLimits.bytes_max` is more.

Beyond it, the regions with a backlog wait for a flush. On a node whose data is not all in memory,
they wait at half of that.
"""

REGION_BYTES_MAX = 16_777_216
"""A sharded region is flushed at this size, or at a quarter of `FlushLimits.bytes_max` if higher.

LMDB keeps the page buffers of a file's largest flush. Small flushes let a node's regions stay
within `BUFFER_BYTES_MAX` in storage/defragmentation.py, without reopening their files all the time.
"""

DISK_SHARERS = 4
"""A region is flushed early if the free disk space is below this multiple of its unflushed data.

The margin is needed because several nodes may share the disk, and every accepted write must fit.
"""


class FlushLimits(NamedTuple):
    """The thresholds for flushing memtables to disk. Reaching any one of them starts a flush."""

    bytes_max: int  # in all regions together
    keys_max: int  # in all regions together
    age_s_max: float  # since the region's last flush


class FlushPolicy:
    """Decides when to flush a node's memtables, and checks that the disk has space for them."""

    def __init__(self, disk: DiskStatus, limits: FlushLimits, now_s: float) -> None:
        self.is_measured = False  # reset in each turn, in which hundreds of regions may ask
        self._memtable_bytes = 0
        self._is_cold = False
        self._disk = disk
        self._limits = limits
        self._started_s = now_s
        self._flushed_at_s: dict[int, float] = {}
        self._unflushed: dict[int, Region] = {}  # the regions that may have changes to flush
        self._failed: set[int] = set()  # the regions whose last flush found the disk full

    def is_behind(self, region_id: int) -> bool:
        """Return whether a region's writes have to wait until a flush frees memory.

        While the node is over its limit, the regions that have little to flush go on. They share
        half as much memory again, in equal parts.
        """
        if self._failed:  # no flush may succeed until deletions get through
            return False
        if not self.is_measured:
            self.is_measured = True
            self._memtable_bytes = sum(map(self._weigh, self._unflushed.values()))
        limit = max(UNFLUSHED_BYTES_MAX, 2 * self._limits.bytes_max)
        if self._memtable_bytes <= limit:
            return False
        allowance = limit // 2 // len(self._unflushed)
        return self._weigh(self._unflushed[region_id]) > allowance

    def _weigh(self, region: Region) -> int:
        if self._is_cold:
            # A cold node has no memory to spare, and its flushes are slow. It also counts the
            # pages that they will copy, which can be several times the size of the memtables.
            return 2 * region.state.memtable_bytes
        return region.replica.machine.keyspaces.memtable_bytes

    def on_turn(self, region: Region) -> None:
        """Note that the event loop has processed `region`, which may therefore need a flush."""
        self._unflushed[region.id] = region

    def on_result(self, region: Region, *, has_failed: bool) -> None:
        """Record the result of a region's flush. `has_failed` means that the disk was full."""
        if has_failed:
            self._failed.add(region.id)
        else:
            self._failed.discard(region.id)

    def forget(self, region: int) -> None:
        """Stop flushing a region that has been removed from the node."""
        self._failed.discard(region)
        self._flushed_at_s.pop(region, None)
        self._unflushed.pop(region, None)

    def tick(self, now_s: float, *, is_cold: bool) -> None:
        """Update the disk status and start the flushes that are due."""
        self._is_cold = is_cold
        was_full = self._disk.full_states
        regions = [r for r in self._unflushed.values() if _may_need_flush(r) or r.id in was_full]
        self._unflushed = {region.id: region for region in regions}
        full = self._failed | {region.id for region in regions if not region.state.has_space()}
        self._disk.on_state_status(full)
        largest = self._largest_if_over_budget()
        for region in regions:
            region.fullness.update()
            has_space = region.id not in full
            age_s_max = self._limits.age_s_max
            if region.fullness.is_reclaiming:
                age_s_max = min(FULL_DISK_INTERVAL_S, age_s_max)
            is_old = now_s - self._flushed_at_s.get(region.id, self._started_s) >= age_s_max
            is_disk_tight = has_space and not region.state.has_space(DISK_SHARERS)
            has_garbage = region.state.has_garbage and region.id not in self._failed
            is_large = region is largest or self._exceeds_its_share(region)
            if is_old or is_disk_tight or is_large or has_garbage:
                self._flushed_at_s[region.id] = now_s
                region.flushes.start()

    def _exceeds_its_share(self, region: Region) -> bool:
        if region.id == SYSTEM_REGION or region.id in self._failed:
            return False
        share = max(REGION_BYTES_MAX, self._limits.bytes_max // 4)
        return region.machine.keyspaces.memtable_bytes >= share

    def _largest_if_over_budget(self) -> Region | None:
        # A failed flush is retried only by age, or it would be retried on every tick.
        regions = [region for region in self._unflushed.values() if region.id not in self._failed]
        if sum(map(_unflushed_bytes, regions)) >= self._limits.bytes_max:
            return max(regions, key=_unflushed_bytes, default=None)
        if sum(region.state.memtable_keys for region in regions) >= self._limits.keys_max:
            return max(regions, key=lambda region: region.state.memtable_keys, default=None)
        return None


def _may_need_flush(region: Region) -> bool:
    is_changed = region.machine.applied_index > region.state.applied_index
    return region.id == SYSTEM_REGION or is_changed or region.state.has_garbage


def _unflushed_bytes(region: Region) -> int:
    """Return the bytes awaiting a flush, including log entries that a restart would replay."""
    return max(region.state.memtable_bytes, region.flushes.unflushed_log_bytes)
