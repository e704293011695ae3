"""Carries out the flushes of one region. kv/server/flush.py decides when."""

from ...messages.local import FlushReason, FlushState, StateSaved
from .compaction import AutoCompaction
from .replica import Replica


class Flushes:
    """Starts flushes, one at a time, and handles their results.

    Attributes:
        unflushed_log_bytes: The size of the entries that a restart would have to replay.
        is_running: Whether the StateWriter has yet to respond. Unlike `state.is_flushing`, a
            snapshot does not reset it.
    """

    def __init__(self, replica: Replica, compaction: AutoCompaction) -> None:
        self.unflushed_log_bytes = 0
        self.is_running = False
        self._replica = replica
        self._state = replica.state
        self._compaction = compaction

    def on_applied(self, size: int) -> None:
        """Record that an entry of `size` bytes has been applied."""
        self.unflushed_log_bytes += size

    def is_behind(self, index: int) -> bool:
        """Return whether flushes have yet to write the entry at `index`, or to delete history."""
        return self._state.applied_index < index or self._state.has_garbage

    def start(self, reason: FlushReason) -> None:
        """Start writing the applied changes to disk, unless a flush is running or none is needed.

        No log entry may be partly applied.
        """
        machine = self._replica.machine
        state = self._state
        # A request writes whichever memtables are frozen, so two could write the same ones twice.
        is_busy = state.is_flushing or self.is_running
        if self.is_behind(machine.applied_index) and not is_busy:
            self.unflushed_log_bytes = 0
            self.is_running = True
            meta = machine.meta(self._compaction.dump())
            state.freeze(meta, machine.applied, machine.retention.by_database())
            machine.retention.on_flush_started()
            self._replica.outbox.to_state_writer.append(FlushState(self._replica.id, reason))

    def on_flushed(self) -> None:
        """Drop the memtables that were written to disk, and let Raft compact its log."""
        self.is_running = False
        was_flushing = self._state.is_flushing
        self._state.release()
        # `release` does nothing if the leader's snapshot was installed during the flush. Raft must
        # then reset its log to that snapshot (Figure 13) before it may compact the log.
        if was_flushing and not self._state.is_flushing:
            self._replica.outbox.to_raft.append(
                StateSaved(self._replica.id, self._state.applied_index)
            )

    def on_failed(self) -> None:
        """Handle a flush that failed on a full disk, by keeping its data in memory for a retry."""
        self.is_running = False
        self._state.thaw()
