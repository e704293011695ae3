"""The leader's view of a follower: nextIndex, matchIndex and flow control.

The leader keeps each follower in one of three states:

PROBE      Send one append at a time, until the leader finds where the logs match.
REPLICATE  Pipeline appends, limited by message count and bytes in flight.
SNAPSHOT   Send snapshot chunks, because the entries that the follower needs are compacted.
"""

from collections import deque
from dataclasses import dataclass, field
from enum import Enum

from ...messages.peer import Snapshot

BACKOFF_MAX = 4
"""The longest timeout of a snapshot transfer, in units of snapshot_retry_ticks.

It is small because a follower's restart costs two rounds of probing and resending: one to learn
that the follower has lost its chunks, and one to send them from the start.
"""


class ProgressState(Enum):
    """How the leader is replicating to a follower."""

    PROBE = "probe"
    REPLICATE = "replicate"
    SNAPSHOT = "snapshot"


REPLICATE = ProgressState.REPLICATE
"""A module-level alias, which saves a 60 ns enum lookup on the hot path."""


@dataclass(slots=True)
class OutgoingSnapshot:
    """The progress of a snapshot transfer to one follower."""

    snapshot: Snapshot
    next_offset: int = 0  # from the follower's most recent reply, which may be stale
    acked_offset: int = 0
    sent_offset: int = 0
    chunk_requested: bool = False  # the driver has been asked for the chunk at sent_offset
    all_sent: bool = False
    total_bytes: int = 0  # known once the last chunk has been sent
    expected_bytes: int = 0  # the driver's estimate of total_bytes, for display only
    idle_ticks: int = 0  # since the timer was last restarted
    backoff: int = 1  # the timeout, in units of snapshot_retry_ticks
    first_probe: int | None = None  # the first snapshot probe since the latest chunk or ack
    resend_due: bool = False  # that probe or a later one was answered

    def on_sent(self, size: int, *, done: bool) -> None:
        """Record that the chunk at `sent_offset` was sent."""
        self.sent_offset += size
        self.all_sent = done
        self.chunk_requested = False
        if done:
            self.total_bytes = self.sent_offset
        self._forget_probes()

    def on_acknowledged(self, next_offset: int) -> None:
        """Record that the follower has stored all snapshot bytes before `next_offset`."""
        self.acked_offset = next_offset
        self.idle_ticks = 0
        self._forget_probes()

    def on_timeout(self) -> None:
        """Restart the timer, and double the timeout."""
        self.idle_ticks = 0
        self.backoff = min(2 * self.backoff, BACKOFF_MAX)

    def on_probe_sent(self, probe: int) -> None:
        """Record the number of a snapshot probe. Later probes have higher numbers."""
        if self.first_probe is None:
            self.first_probe = probe

    def on_probe_answered(self, probe: int) -> None:
        """Schedule a resend if this answer shows that no chunk is still on its way.

        The chunks may be waiting for the follower's disk, so the resend waits for a whole timeout.
        """
        if self.first_probe is not None and probe >= self.first_probe and not self.resend_due:
            self.resend_due = True
            self.idle_ticks = 0

    def resume(self) -> None:
        """Prepare to resend the unacknowledged chunks."""
        if self.next_offset == self.total_bytes:
            # The follower has every chunk but never reported the installation. It may have crashed.
            self.next_offset = 0
        self.acked_offset = self.sent_offset = self.next_offset
        self.chunk_requested = self.all_sent = False
        self._forget_probes()

    def _forget_probes(self) -> None:
        self.first_probe = None
        self.resend_due = False


@dataclass(slots=True)
class Progress:
    """One follower's matchIndex and nextIndex (Figure 2), and its flow control state."""

    next_index: int
    match_index: int = 0
    state: ProgressState = ProgressState.PROBE
    probe_due: bool = True  # send an append even if it has no new entries
    recent_active: bool = False  # the follower has responded since the last quorum check
    commit_sent: int = 0  # the highest commit index that the follower was sent
    read_round: int = 0  # the latest heartbeat round that the follower has acknowledged
    heartbeat_reply_at: int = -1  # the leader's clock at the follower's last heartbeat reply, or -1
    inflight: deque[tuple[int, int]] = field(default_factory=deque)  # (last index, bytes)
    inflight_bytes: int = 0
    install: OutgoingSnapshot | None = None  # set in the SNAPSHOT state

    def become_probe(self) -> None:
        """Enter the PROBE state, starting from the last index known to match."""
        self.next_index = self.match_index + 1
        self._become(ProgressState.PROBE)
        self.probe_due = True

    def become_replicate(self) -> None:
        """Enter the REPLICATE state, streaming entries after `match_index`."""
        self.next_index = self.match_index + 1
        self._become(ProgressState.REPLICATE)

    def become_snapshot(self, snapshot: Snapshot) -> None:
        """Enter the SNAPSHOT state, until the snapshot is installed or fails."""
        self._become(ProgressState.SNAPSHOT)
        self.install = OutgoingSnapshot(snapshot)

    def is_paused(self, messages_max: int, bytes_max: int) -> bool:
        """Return whether flow control forbids sending another append."""
        if self.state is REPLICATE:
            return len(self.inflight) >= messages_max or self.inflight_bytes >= bytes_max
        return self.state is ProgressState.SNAPSHOT or not self.probe_due

    def on_sent(self, last: int, size: int) -> None:
        """Record that an append of `size` bytes, ending at index `last`, was sent."""
        self.probe_due = False
        if self.state is REPLICATE and last >= self.next_index:
            self.next_index = last + 1
            self.inflight.append((last, size))
            self.inflight_bytes += size

    def on_match(self, index: int) -> bool:
        """Record that the follower's log matches the leader's log up to `index`.

        Returns True if `match_index` increased.
        """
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
