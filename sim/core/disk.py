"""A server's disk, which survives crashes; a transaction is durable as a whole or not at all.

Log and state are two LMDB environments, so a snapshot is installed in two transactions: first the
state, then the log.
"""

from ...messages.peer import NOBODY, Entry, HardState, Snapshot
from ...raft.state.record import PersistentState, Write
from .machine import SimulatedState


class SimulatedDisk:
    """What a server finds after a crash; the entries follow base."""

    __slots__ = ("base", "entries", "hard_state", "installing", "state")

    def __init__(self, base: Snapshot) -> None:
        self.hard_state = HardState(0, NOBODY, 0)
        self.base = base
        self.entries: list[Entry] = []
        self.state = SimulatedState()
        self.installing: Snapshot | None = None  # its state is durable, the log after it not yet

    @property
    def last_index(self) -> int:
        """The index of the last durable entry."""
        return self.base.last_included_index + len(self.entries)

    def term_at(self, index: int) -> int | None:
        """The term of the durable entry at index; None if there is none, or it is compacted."""
        place = index - self.base.last_included_index
        if place == 0:
            return self.base.last_included_term
        return self.entries[place - 1].term if 0 < place <= len(self.entries) else None

    def holds(self, index: int, term: int) -> bool:
        """Whether this entry is durable here, in the log or in the state before it."""
        return index <= self.base.last_included_index or self.term_at(index) == term

    def install(self, snapshot: Snapshot, state: SimulatedState) -> None:
        """The first transaction of an install: the state; a crash may come before the log."""
        self.state = state
        self.installing = snapshot

    def store(self, write: Write) -> None:
        """Make a write durable in one transaction; install() has stored its snapshot's state."""
        if write.snapshot is not None:
            assert self.installing == write.snapshot
            self._start_log_behind(write.snapshot)
        if write.entries:
            del self.entries[write.first_index - self.base.last_included_index - 1 :]
            self.entries += write.entries
        if write.base is not None:
            del self.entries[: write.base.last_included_index - self.base.last_included_index]
            self.base = write.base
        self.hard_state = write.hard_state

    def load(self) -> PersistentState:
        """What a server finds when it starts; an interrupted install is finished first.

        This loses no vote: if the server had voted in the snapshot's term, that term would be
        durable.
        """
        if self.installing is not None:
            index, term, _ = self.installing
            current_term, voted_for, _ = self.hard_state
            if term > current_term:
                current_term, voted_for = term, NOBODY
            self.hard_state = HardState(current_term, voted_for, index)
            self._start_log_behind(self.installing)
        return PersistentState(
            self.hard_state, self.base, tuple(self.entries), self.state.last_applied
        )

    def _start_log_behind(self, snapshot: Snapshot) -> None:
        self.base, self.entries, self.installing = snapshot, [], None
