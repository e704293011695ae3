"""What a Raft actor counts: turns, writes and commits, and how long they take.

All counters start from 0 with the node and only grow, as in kv/server/metrics.py. Times are in
nanoseconds; the caller passes the current time.
"""

from ..messages.client import Counted, Durations


class RaftCounters:
    """Counters of one node; commits are sampled: one append at a time is timed."""

    def __init__(self) -> None:
        self._turn_began = 0  # 0: no message has arrived in this turn
        self._turns = self._busy_ns = 0
        self._write_began = 0  # 0: no write with entries is in flight
        self._entries = 0
        self._writes, self._syncs, self._commits = Durations(), Durations(), Durations()
        self._append_began = 0
        self._append_last = 0  # the last entry of the append that is timed; 0: none
        self._last_index = 0
        self._snapshot_bytes = 0

    def counted(self) -> Counted:
        """All counters by name."""
        return (
            ("raft_turns", self._turns),
            ("raft_busy_ns", self._busy_ns),
            ("entries", self._entries),
            *self._writes.counted("writes"),
            *self._syncs.counted("syncs"),
            *self._commits.counted("commits"),
            ("snapshot_bytes", self._snapshot_bytes),
        )

    def on_message(self, now: int) -> None:
        """A message arrived, from a peer or an actor."""
        if not self._turn_began:
            self._turn_began = now

    def on_chunk(self, size: int) -> None:
        """A part of the leader's state arrived."""
        self._snapshot_bytes += size

    def on_write(self, now: int, entries: int) -> None:
        """The LogWriter gets a write with so many entries."""
        if entries:
            self._write_began = now
            self._entries += entries

    def on_written(self, now: int, took_ns: int) -> None:
        """The write is durable; the LogWriter spent took_ns on it."""
        if self._write_began:
            self._writes.add(now - self._write_began)
            self._syncs.add(took_ns)
            self._write_began = 0

    def on_end(self, now: int, last_index: int, applying_index: int) -> None:
        """The turn is over; last_index is the end of the leader's log, or 0 on a follower."""
        if self._turn_began:
            self._turns += 1
            self._busy_ns += now - self._turn_began
            self._turn_began = 0
        if self._append_last and applying_index >= self._append_last:
            self._commits.add(now - self._append_began)
            self._append_last = 0
        if last_index > self._last_index and not self._append_last:
            self._append_last, self._append_began = last_index, now
        elif not last_index:
            self._append_last = 0
        self._last_index = last_index
