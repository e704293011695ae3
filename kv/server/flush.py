"""Decides when to flush each region's memtables to disk. Every flush starts here.

The KVServer only freezes a memtable, which is instant. The StateWriter then writes it on its own
thread, while new changes go into a fresh memtable.
"""

from collections import defaultdict
from collections.abc import Mapping
from typing import NamedTuple

from ...messages.local import FlushReason
from ...messages.peer import SYSTEM_REGION
from ..region.region import Region
from ..region.shared import DiskStatus, Limits
from ..shares import Shares

FULL_DISK_INTERVAL_S = 1.0
"""The time between flushes on a full disk. Deletions free space only once they are flushed."""

RESERVE_SHARE = 32
"""The step of two rules, as a fraction of the disk's reserve.

A region checks the free space whenever it has added that much to its memtables, because a burst
could use up the reserve between two ticks. A full region flushes once it has that much to flush.
"""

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
    """Decides when to flush a node's memtables, and when writes have to wait for that.

    Most reasons are checked in `tick`. Those of a full region cannot wait that long, so they are
    checked after each log entry and before each proposal. An operation that needs a region's data
    on disk calls `request`.

    Args:
        regions: The running regions, by ID.
        disk: Is told which regions lack the space for a flush.
        write_budget: The memory of the pending writes.
        node_limits: The disk's reserve.
        limits: The thresholds for flushing.
        now_s: The current time on the clock that is passed to `tick`.
    """

    def __init__(
        self,
        regions: Mapping[int, Region],
        disk: DiskStatus,
        write_budget: Shares,
        node_limits: Limits,
        limits: FlushLimits,
        now_s: float,
    ) -> None:
        self.is_measured = False  # reset in each turn, in which hundreds of regions may ask
        self._memtable_bytes = 0
        self._is_cold = False
        self._regions = regions
        self._disk = disk
        self._write_budget = write_budget
        self._node_limits = node_limits
        self._limits = limits
        self._started_s = now_s
        self._flushed_at_s: dict[int, float] = {}
        self._unchecked_bytes = defaultdict[int, int](int)  # by region, since `_check_space`
        self._unflushed: dict[int, Region] = {}  # the regions that may have changes to flush
        self._failed: set[int] = set()  # the regions whose last flush found the disk full
        self._postponed: dict[int, FlushReason] = {}  # until the end of the region's current entry
        self._had_alarm = False  # the system region's NOSPACE alarm, before the current entry
        self._quota_index = 0  # if set, the quota cannot be checked until this index is flushed

    # Starting flushes

    def request(self, region_id: int, reason: FlushReason) -> None:
        """Start a flush, unless one is running or none is needed.

        If a log entry is only partly applied, the flush is postponed until that entry is finished.
        """
        region = self._regions[region_id]
        if region.applier.is_mid_entry:
            self._postponed[region_id] = reason
        else:
            region.flushes.start(reason)

    def tick(self, now_s: float, *, is_cold: bool) -> None:
        """Update the disk status and start the flushes that are due."""
        self._is_cold = is_cold
        was_full = self._disk.full_states
        regions = [r for r in self._unflushed.values() if _may_need_flush(r) or r.id in was_full]
        self._unflushed = {region.id: region for region in regions}
        full = self._failed | {region.id for region in regions if not region.state.has_space()}
        self._disk.on_state_status(full)
        largest = self._largest_if_over_limits()
        for region in regions:
            region.storage.update()
            if reason := largest.get(region.id) or self._reason_for(region, now_s):
                self._flushed_at_s[region.id] = now_s
                self.request(region.id, reason)

    def on_applied(self, region_id: int, stored_bytes: int) -> None:
        """Check the space or start a flush, if due after an entry that stored `stored_bytes`."""
        region = self._regions[region_id]
        self._unchecked_bytes[region_id] += stored_bytes
        if self._unchecked_bytes[region_id] >= self._node_limits.reserve_bytes // RESERVE_SHARE:
            self._check_space(region)
        if region.storage.has_quota:
            has_alarm = region.machine.catalog.is_out_of_space
            if self._had_alarm and not has_alarm:
                self._quota_index = region.machine.applied_index
            self._had_alarm = has_alarm
        if region_id in self._postponed:
            self.request(region_id, self._postponed.pop(region_id))
        elif region.storage.is_reclaiming and self._strains_reserve(region):
            self.request(region_id, FlushReason.FULL)

    def _check_space(self, region: Region) -> None:
        """Notice that a burst has filled the disk. Only `tick` notices that it has space again."""
        self._unchecked_bytes[region.id] = 0
        if not region.state.has_space():
            self._disk.on_state_status({*self._disk.full_states, region.id})
            region.storage.update()

    def _largest_if_over_limits(self) -> dict[int, FlushReason]:
        """Return the region to flush, if any, because all of them together have too much."""
        regions = [region for region in self._unflushed.values() if region.id not in self._failed]
        if not regions:
            return {}
        if sum(map(_unflushed_bytes, regions)) >= self._limits.bytes_max:
            return {max(regions, key=_unflushed_bytes).id: FlushReason.BYTES}
        if sum(map(_unflushed_keys, regions)) >= self._limits.keys_max:
            return {max(regions, key=_unflushed_keys).id: FlushReason.KEYS}
        return {}

    def _reason_for(self, region: Region, now_s: float) -> FlushReason | None:
        age_s = now_s - self._flushed_at_s.get(region.id, self._started_s)
        if age_s >= self._limits.age_s_max:
            return FlushReason.AGE
        if region.storage.is_reclaiming and age_s >= FULL_DISK_INTERVAL_S:
            return FlushReason.FULL
        if region.id in self._failed:  # the other reasons would repeat it on every tick
            return None
        if region.id not in self._disk.full_states and not region.state.has_space(DISK_SHARERS):
            return FlushReason.TIGHT_DISK
        if self._exceeds_its_share(region):
            return FlushReason.REGION_BYTES
        return FlushReason.GARBAGE if region.state.has_garbage else None

    def _exceeds_its_share(self, region: Region) -> bool:
        share = max(REGION_BYTES_MAX, self._limits.bytes_max // 4)
        is_one_of_many = region.replica.is_sharded
        return is_one_of_many and region.machine.keyspaces.memtable_bytes >= share

    def _strains_reserve(self, region: Region) -> bool:
        """Return whether a full region must flush, so that its log and history can be deleted."""
        if region.id in self._failed:  # no flush may succeed until deletions get through
            return False
        return _unflushed_bytes(region) >= self._node_limits.reserve_bytes // RESERVE_SHARE

    # Making writes wait

    def blocks_writes(self, region_id: int) -> bool:
        """Return whether writes have to wait for a flush, for memory, disk space or the quota."""
        region = self._regions[region_id]
        if region.storage.is_reclaiming and self._strains_reserve(region):
            self.request(region_id, FlushReason.FULL)
            return region.flushes.is_running
        if self._quota_index and region.storage.has_quota:
            # A NOSPACE alarm was disarmed. Compacted history counts against the quota until a flush
            # deletes it from disk.
            if region.flushes.is_behind(self._quota_index) and self._disk.has_space:
                self.request(region_id, FlushReason.QUOTA)
                return True
            self._quota_index = 0
        return self._write_budget.total > 0 and self.is_behind(region_id)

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

    # Following the regions

    def on_system_loaded(self, system: Region) -> None:
        """Start following the system region."""
        self._had_alarm = system.machine.catalog.is_out_of_space
        self.on_turn(system)

    def on_turn(self, region: Region) -> None:
        """Note that the event loop has processed `region`, which may therefore need a flush."""
        self._unflushed[region.id] = region

    def on_result(self, region: Region, *, has_failed: bool) -> None:
        """Record the result of a region's flush. `has_failed` means that the disk was full."""
        if has_failed:
            self._failed.add(region.id)
        else:
            self._failed.discard(region.id)

    def has_failed(self, region: int) -> bool:
        """Return whether a region's last flush found the disk full."""
        return region in self._failed

    def forget(self, region: int) -> None:
        """Stop flushing a region that has been removed from the node."""
        self._failed.discard(region)
        self._flushed_at_s.pop(region, None)
        self._unchecked_bytes.pop(region, None)
        self._unflushed.pop(region, None)
        self._postponed.pop(region, None)


def _may_need_flush(region: Region) -> bool:
    is_changed = region.machine.applied_index > region.state.applied_index
    is_always_followed = region.id == SYSTEM_REGION  # which saves `on_turn` in most turns
    return is_always_followed or is_changed or region.state.has_garbage


def _unflushed_bytes(region: Region) -> int:
    """Return the bytes awaiting a flush, including log entries that a restart would replay."""
    return max(region.state.memtable_bytes, region.flushes.unflushed_log_bytes)


def _unflushed_keys(region: Region) -> int:
    return region.state.memtable_keys
