"""Applies committed entries and serves reads for a simulated server."""

from collections import deque

from ...raft.state.record import CommittedEntries
from ..invariants.core import Invariants
from ..timeline import Timeline
from .machine import SimulatedState, apply


class Service:
    """A simulated server's state machine, with the entries and reads that are waiting for it."""

    def __init__(self, timeline: Timeline, invariants: Invariants, state: SimulatedState) -> None:
        self.state = state
        self.served: dict[int, int] = {}  # read context -> applied index when it was served
        self._timeline = timeline
        self._invariants = invariants
        self._applying: deque[CommittedEntries] = deque()
        self._floors: dict[int, int] = {}  # read context -> global commit index at its start
        self._reads: list[tuple[int, int]] = []  # (read index, context)

    def queue(self, committed: CommittedEntries) -> None:
        self._applying.append(committed)

    def apply_next(self) -> bool:
        """Apply the oldest queued batch of committed entries, and return whether there was one.

        The queue can be empty because installing a snapshot clears it.
        """
        if not self._applying:
            return False
        committed = self._applying.popleft()
        self._invariants.on_apply(self.state, committed)
        self.state = apply(self.state, committed.entries)
        self._invariants.check_state(self.state)
        self._timeline.stats["applied entries"] += len(committed.entries)
        self._serve_reads()
        return True

    def install(self, state: SimulatedState) -> None:
        """Replace the state with a snapshot's, and drop all queued entries."""
        self.state = state
        self._applying.clear()

    def expect(self, context: int) -> None:
        """Record the commit index at the start of a read, to check later that it is not stale.

        `context` is the read's ID.
        """
        self._floors[context] = self._invariants.history.last_index

    def forget(self, context: int) -> None:
        """Stop tracking a read request that Raft rejected."""
        del self._floors[context]

    def is_waiting(self, context: int) -> bool:
        """Return whether a read is still pending."""
        return context in self._floors or any(context == pending for _, pending in self._reads)

    def on_read_state(self, context: int, read_index: int | None) -> None:
        """Handle Raft's response to the read request with ID `context`.

        The read is served once `read_index` has been applied. If `read_index` is None, Raft could
        not confirm the read, and it is counted as failed.
        """
        floor = self._floors.pop(context)
        if read_index is None:
            self._timeline.stats["reads failed"] += 1
            return
        self._invariants.on_read(read_index, floor)
        self._reads.append((read_index, context))
        self._serve_reads()

    def _serve_reads(self) -> None:
        index = self.state.last_applied
        for read_index, context in self._reads:
            if read_index <= index:
                self.served[context] = index
                self._timeline.stats["reads answered"] += 1
        self._reads = [waiting for waiting in self._reads if waiting[0] > index]
