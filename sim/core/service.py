"""A server's state machine at work: it applies committed entries and answers reads."""

from collections import deque

from ...raft.state.record import CommittedEntries
from ..invariants.core import Laws
from ..timeline import Timeline
from .machine import SimulatedState, apply


class Service:
    """The state in memory, entries waiting to be applied, and reads waiting for those."""

    def __init__(self, timeline: Timeline, laws: Laws, state: SimulatedState) -> None:
        self.state = state
        self.answers: dict[int, int] = {}  # by read: the applied index that answered it
        self._timeline = timeline
        self._laws = laws
        self._applying: deque[CommittedEntries] = deque()
        self._floors: dict[int, int] = {}  # by read: the last committed index when it was asked
        self._reads: list[tuple[int, int]] = []  # (read index, context)

    def queue(self, committed: CommittedEntries) -> None:
        """Apply these entries after all that were queued before."""
        self._applying.append(committed)

    def apply_next(self) -> bool:
        """Apply the oldest queued entries; False if a snapshot has replaced them meanwhile."""
        if not self._applying:
            return False
        committed = self._applying.popleft()
        self._laws.on_apply(self.state, committed)
        self.state = apply(self.state, committed.entries)
        self._laws.check_state(self.state)
        self._timeline.facts["applied entries"] += len(committed.entries)
        self._answer_reads()
        return True

    def install(self, state: SimulatedState) -> None:
        """A snapshot replaces the state and all queued entries."""
        self.state = state
        self._applying.clear()

    def expect(self, context: int) -> None:
        """A read begins: its answer must include everything that is committed by now."""
        self._floors[context] = self._laws.history.last_index

    def forget(self, context: int) -> None:
        """The read was refused."""
        del self._floors[context]

    def is_waiting(self, context: int) -> bool:
        """Whether a read has no answer yet, and may still get one."""
        return context in self._floors or any(context == at for _, at in self._reads)

    def on_read_state(self, context: int, read_index: int | None) -> None:
        """The core names the index that a read waits for, or None if it gave the read up."""
        floor = self._floors.pop(context)
        if read_index is None:
            self._timeline.facts["reads given up"] += 1
            return
        self._laws.on_read(read_index, floor)
        self._reads.append((read_index, context))
        self._answer_reads()

    def _answer_reads(self) -> None:
        index = self.state.last_applied
        for read_index, context in self._reads:
            if read_index <= index:
                self.answers[context] = index
                self._timeline.facts["reads answered"] += 1
        self._reads = [waiting for waiting in self._reads if waiting[0] > index]
