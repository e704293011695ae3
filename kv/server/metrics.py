"""The server's timing counters, which break down the latency of a write into stages.

All counters grow from zero at startup, so rates are differences between two readings. The caller
supplies the timestamps, in nanoseconds, and reads its clock only a few times per turn.
"""

from collections.abc import Callable, Iterable
from typing import NamedTuple

from ...messages.client import CounterList, Durations
from ...messages.peer import SYSTEM_REGION
from ..region.read_latency import ReadLatency
from ..region.region import Region

SAMPLE_MS = 1_000
SAMPLES_MAX = 600
"""A node keeps ten minutes of samples, so that an operator can look back after an incident."""


class ProcessProbe(NamedTuple):
    """Callbacks that report process metrics, such as memory and disk usage."""

    counters: Callable[[], CounterList] = tuple
    memory_and_disk_bytes: Callable[[], tuple[int, int]] = lambda: (0, 0)


class _TimedBatch(NamedTuple):
    at: int  # when it was proposed or, later, applied
    has_requests: bool  # False if the entry only advances the clock
    oldest_at: int  # when its first frame was received
    region: int = SYSTEM_REGION


class ServerMetrics:
    """Measures how long write batches take from arrival to response, one batch at a time.

    Attributes:
        latency: The time from receiving a batch's first request to sending its responses.
        reads: The same for read requests.
        busy_ns: For how long the server has had work since it started.
    """

    def __init__(self) -> None:
        self.latency = Durations()
        self.reads = ReadLatency()
        self.busy_ns = 0
        self.expelled_connections = 0
        self._turn_started_at = 0  # 0 until something happens in this turn
        self._has_requests = False  # some have arrived in this turn, or are left from the last
        self._oldest_at = 0  # when the first of them was received
        self._in_flight: _TimedBatch | None = None
        self._applied: _TimedBatch | None = None
        self._turns = 0
        self._frames = 0
        self._waits = Durations()
        self._batches = Durations()
        self._applies = Durations()
        self._replies = Durations()

    @property
    def timed_region(self) -> int | None:
        """The ID of the region whose write latency is being measured, or None.

        The node measures only one batch of writes at a time.
        """
        return None if self._in_flight is None else self._in_flight.region

    def counters(self) -> CounterList:
        """Return the name and value of every counter."""
        return (
            ("kvserver_turns", self._turns),
            ("kvserver_busy_ns", self.busy_ns),
            ("expelled_connections", self.expelled_connections),
            ("frames", self._frames),
            *self._waits.counters("batch_waits"),
            *self._batches.counters("batches"),
            *self._applies.counters("batch_applies"),
            *self._replies.counters("batch_replies"),
            *self.latency.counters("batch_answers"),
            *self.reads.durations.counters("read_answers"),
        )

    def on_local_message(self, now: int) -> None:
        """Record the arrival time of a message from another thread of this node, such as Raft's."""
        self._turn_started_at = self._turn_started_at or now

    def on_frames(self, count: int, first_at: int) -> None:
        """Record how many client messages this turn has handled, and since when."""
        self._turn_started_at = self._turn_started_at or first_at
        self._frames += count
        if not self._has_requests:
            self._has_requests = True
            self._oldest_at = first_at

    def on_proposed(self, now: int, region: int = SYSTEM_REGION) -> None:
        """Start measuring the latency of the write batch that was just proposed to Raft.

        Only one batch is measured at a time, so this batch is skipped if another is being measured.
        """
        if self._in_flight is None:
            self._in_flight = _TimedBatch(now, self._has_requests, self._oldest_at, region)
        self._oldest_at = now  # for the requests that did not fit into the batch

    def on_applied(self, committed_at: int, now: int) -> None:
        """Record the commit latency and the apply latency of the write batch that is being timed.

        The batch was committed at time `committed_at`, and was fully applied at time `now`.
        """
        assert self._in_flight is not None
        proposed_at, has_requests, oldest_at, _ = self._in_flight
        self._in_flight = None
        if not has_requests:
            return
        self._waits.add(proposed_at - oldest_at)
        self._batches.add(committed_at - proposed_at)
        self._applies.add(now - committed_at)
        self._applied = _TimedBatch(now, has_requests, oldest_at)

    def discard_batch(self, region: int = SYSTEM_REGION) -> None:
        """Stop measuring the latency of a region's batch of writes, which may never commit."""
        if region == self.timed_region:
            self._in_flight = None

    def on_turn_end(self, now: int, queued_writes: int = 0, *, has_backlog: bool = False) -> None:
        """Record that this turn's responses have been sent, and how many writes still wait.

        With `has_backlog`, some work did not fit in this turn, so the server stays busy.
        """
        self.reads.on_responses_sent(now)
        if self._applied is not None:
            applied_at, _, oldest_at, _ = self._applied
            self._replies.add(now - applied_at)
            self.latency.add(now - oldest_at)
            self._applied = None
        self._has_requests = queued_writes > 0
        if self._turn_started_at:
            self._turns += 1
            self.busy_ns += now - self._turn_started_at
        self._turn_started_at = now if has_backlog else 0


class OperationTotals:
    """Counts the operations of all regions, in totals that never decrease.

    A region's own counts vanish with its replica, and restart when it installs a snapshot.
    Prometheus would treat a lower sum as a counter reset, and report a false spike.

    Attributes:
        writes: The writes that this node has applied.
        leader_writes: The writes that it has applied as the leader of their region.
        reads: The reads that it has served.
    """

    def __init__(self) -> None:
        self.writes = self.leader_writes = self.reads = 0
        self._counted: dict[int, tuple[int, int]] = {}  # writes and reads, by region

    def update(self, regions: Iterable[Region]) -> None:
        """Add the regions' reads and writes since the last call to the totals."""
        for region in regions:
            writes = region.machine.executed.operations
            reads = region.reads.operations_served
            counted_writes, counted_reads = self._counted.get(region.id, (0, 0))
            self._counted[region.id] = writes, reads
            new_writes = writes - counted_writes if writes >= counted_writes else writes
            self.writes += new_writes
            self.leader_writes += new_writes * region.replica.is_leader
            self.reads += reads - counted_reads

    def forget(self, region: int) -> None:
        """Stop tracking the metrics of a region whose replica has been removed from this node."""
        self._counted.pop(region, None)
