"""A follower's progress as its leader sees it: nextIndex, matchIndex, and flow control.

PROBE      one append at a time, until the leader knows where the logs agree
REPLICATE  a pipeline of appends, bounded in messages and bytes
SNAPSHOT   the follower needs entries that were compacted away: chunks, bounded in bytes
"""

from collections import deque
from dataclasses import dataclass, field
from enum import Enum

from ...messages.peer import Snapshot

BACKOFF_MAX = 16
"""Chunks are sent again after at most this many times snapshot_retry_ticks without an answer."""


class ProgressState(Enum):
    """The three states of a follower's progress."""

    PROBE = "probe"
    REPLICATE = "replicate"
    SNAPSHOT = "snapshot"


REPLICATE = ProgressState.REPLICATE
"""An alias for speed: looking a member up in its enum takes 60 ns."""


@dataclass(slots=True)
class OutgoingSnapshot:
    """How much of one snapshot one follower has; acked_offset <= sent_offset."""

    snapshot: Snapshot
    next_offset: int = 0  # what the follower asked for in its last answer, even if that was late
    acked_offset: int = 0
    sent_offset: int = 0
    chunk_requested: bool = False  # the driver was asked for the chunk at sent_offset
    all_sent: bool = False
    total_bytes: int = 0  # of all chunks, once the last one was sent
    expected_bytes: int = 0  # the driver's estimate of total_bytes; only for display
    idle_ticks: int = 0  # since the last acknowledgement
    backoff: int = 1  # chunks are sent again after so many times snapshot_retry_ticks

    def on_acknowledged(self, next_offset: int) -> None:
        """The follower has all bytes before next_offset."""
        self.acked_offset = next_offset
        self.idle_ticks = 0
        self.backoff = 1

    def resume(self) -> None:
        """Send again from the follower's offset, and wait twice as long before the next time.

        A slow network may still carry the first chunks, and more copies would choke it. A follower
        that has every chunk and does not report the install may have crashed: it starts over.
        """
        if self.next_offset == self.total_bytes:
            self.next_offset = 0
        self.acked_offset = self.sent_offset = self.next_offset
        self.chunk_requested = self.all_sent = False
        self.idle_ticks = 0
        self.backoff = min(2 * self.backoff, BACKOFF_MAX)


@dataclass(slots=True)
class Progress:
    """matchIndex and nextIndex of Figure 2, and the flow control around them."""

    next_index: int
    match_index: int = 0
    state: ProgressState = ProgressState.PROBE
    probe_due: bool = True  # send an append even if it has no new entries
    recent_active: bool = False  # the server has answered since the last quorum check
    commit_sent: int = 0
    read_round: int = 0  # the latest round of heartbeats that it has answered (reads.py)
    inflight: deque[tuple[int, int]] = field(default_factory=deque)  # (last index, bytes)
    inflight_bytes: int = 0
    install: OutgoingSnapshot | None = None

    def become_probe(self) -> None:
        """Go back to the last index that is known to match, and ask from there."""
        self.next_index = self.match_index + 1
        self._become(ProgressState.PROBE)
        self.probe_due = True

    def become_replicate(self) -> None:
        """The logs agree at match_index: stream what follows."""
        self.next_index = self.match_index + 1
        self._become(ProgressState.REPLICATE)

    def become_snapshot(self, snapshot: Snapshot) -> None:
        """Send a snapshot instead of appends, until the follower has it or it fails."""
        self._become(ProgressState.SNAPSHOT)
        self.install = OutgoingSnapshot(snapshot)

    def is_paused(self, messages_max: int, bytes_max: int) -> bool:
        """Whether the leader must not send another append now."""
        if self.state is REPLICATE:
            return len(self.inflight) >= messages_max or self.inflight_bytes >= bytes_max
        return self.state is ProgressState.SNAPSHOT or not self.probe_due

    def on_sent(self, last: int, size: int) -> None:
        """An append with entries up to last was sent."""
        self.probe_due = False
        if self.state is REPLICATE and last >= self.next_index:
            self.next_index = last + 1
            self.inflight.append((last, size))
            self.inflight_bytes += size

    def on_match(self, index: int) -> bool:
        """The follower holds the leader's log up to index; return whether that is new."""
        while self.inflight and self.inflight[0][0] <= index:
            self.inflight_bytes -= self.inflight.popleft()[1]
        self.next_index = max(self.next_index, index + 1)
        if index <= self.match_index:
            return False
        self.match_index = index
        return True

    def _become(self, state: ProgressState) -> None:
        self.state = state
        self.probe_due = False
        self.inflight.clear()
        self.inflight_bytes = 0
        self.install = None
