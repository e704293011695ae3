"""Tracks the flushes of one region. kv/server/flush.py decides when they are due."""

from ...messages.local import FlushState, StateSaved
from .applier import Applier
from .fullness import Fullness
from .host import Host
from .replica import Replica

RESERVE_SHARE = 32
"""A full region flushes once its unflushed changes reach this fraction of the disk's reserve."""


class Flushes:
    """Starts flushes between log entries, one at a time, and handles their results.

    Attributes:
        unflushed_log_bytes: The size of the entries that a restart would have to replay.
    """

    def __init__(self, replica: Replica, host: Host, applier: Applier, fullness: Fullness) -> None:
        self.unflushed_log_bytes = 0
        self._replica = replica
        self._state = replica.state
        self._host = host
        self._applier = applier
        self._fullness = fullness
        self._has_failed = False
        self._is_wanted = False  # at the end of the entry that is being applied
        self._is_requested = False  # unlike `state.is_flushing`, a snapshot does not reset it
        self._had_alarm = replica.machine.catalog.is_out_of_space
        self._quota_index = 0  # if set, the quota cannot be checked until this index is flushed

    def on_applied(self, index: int, size: int) -> None:
        """Record that the entry at `index`, of `size` bytes, has been applied."""
        self.unflushed_log_bytes += size
        if self._host.limits.quota_bytes:
            has_alarm = self._replica.machine.catalog.is_out_of_space
            if self._had_alarm and not has_alarm:
                self._quota_index = index
            self._had_alarm = has_alarm
        if self._is_wanted or (self._fullness.is_reclaiming and self._strains_reserve()):
            self.start()

    def blocks_writes(self) -> bool:
        """Return whether writes have to wait for a flush, for memory, disk space or the quota."""
        if self._fullness.is_reclaiming and self._strains_reserve():
            self.start()
            return self._is_requested
        if self._quota_index and self._flush_for_quota():
            return True
        return self._host.write_budget.total > 0 and self._host.is_flush_behind(self._replica.id)

    def is_behind(self, index: int) -> bool:
        """Return whether flushes have yet to write the entry at `index`, or to delete old history.

        The result is False after a flush has found the disk full, because waiting may not help.
        """
        has_work = self._state.applied_index < index or self._state.has_garbage
        return has_work and not self._has_failed

    def start(self) -> None:
        """Start writing the applied changes to disk, unless a flush is running or none is needed.

        If a log entry is only partly applied, the flush is postponed until that entry is finished.
        """
        machine = self._replica.machine
        state = self._state
        self._is_wanted = self._applier.is_mid_entry
        is_needed = machine.applied_index > state.applied_index or state.has_garbage
        # A request writes whichever memtables are frozen, so two could write the same ones twice.
        is_busy = state.is_flushing or self._is_requested
        if is_needed and not is_busy and not self._is_wanted:
            self.unflushed_log_bytes = 0
            self._is_requested = True
            state.freeze(machine.meta(), machine.applied, machine.retention.by_database())
            machine.retention.on_flush_started()
            self._host.outbox.to_state_writer.append(FlushState(self._replica.id))

    def on_flushed(self) -> None:
        """Drop the memtables that were written to disk, and let Raft compact its log."""
        self._is_requested = self._has_failed = False
        was_flushing = self._state.is_flushing
        self._state.release()
        # `release` does nothing if the leader's snapshot was installed during the flush. Raft must
        # then reset its log to that snapshot (Figure 13) before it may compact the log.
        if was_flushing and not self._state.is_flushing:
            self._host.outbox.to_raft.append(
                StateSaved(self._replica.id, self._state.applied_index)
            )

    def on_failed(self) -> None:
        """Handle a flush that failed on a full disk, by keeping its data in memory for a retry."""
        self._is_requested = False
        self._has_failed = True
        self._state.thaw()

    def _strains_reserve(self) -> bool:
        """Return whether a full region must flush, so that its log and history can be deleted."""
        size = max(self._state.memtable_bytes, self.unflushed_log_bytes)
        # After a failure, no flush may succeed until deletions get through.
        return size >= self._host.limits.reserve_bytes // RESERVE_SHARE and not self._has_failed

    def _flush_for_quota(self) -> bool:
        """Start a flush if compacted history is still on disk. Return whether writes must wait.

        This runs after a NOSPACE alarm is disarmed. Compacted history counts against the storage
        quota until a flush deletes it from disk.
        """
        is_flushed = self._state.applied_index >= self._quota_index
        if (is_flushed and not self._state.has_garbage) or not self._host.disk.has_space:
            self._quota_index = 0
            return False
        self.start()
        return True
