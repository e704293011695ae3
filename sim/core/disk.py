"""A simulated disk, which survives crashes. Each transaction is atomic.

As in production, the log and the state are separate databases, so a snapshot install takes two
transactions: first the state, then the log.
"""

from ...messages.peer import NOBODY, Entry, HardState, Snapshot
from ...raft.state.record import PersistentState, Write
from .machine import SimulatedState


class SimulatedDisk:
    """A simulated server's disk: its term and vote, its Raft log and its saved state machine.

    `base` is the point up to which the log is compacted, and `entries` holds the entries after it.
    """

    __slots__ = ("base", "entries", "hard_state", "installing", "state")

    def __init__(self, base: Snapshot) -> None:
        self.hard_state = HardState(0, NOBODY, 0)
        self.base = base
        self.entries: list[Entry] = []
        self.state = SimulatedState()
        self.installing: Snapshot | None = None  # set between the two transactions of an install

    @property
    def last_index(self) -> int:
        """The index of the last durable entry."""
        return self.base.last_included_index + len(self.entries)

    def term_at(self, index: int) -> int | None:
        """Return the term of the entry at `index`, or None if it is compacted or not stored."""
        offset = index - self.base.last_included_index
        if offset == 0:
            return self.base.last_included_term
        return self.entries[offset - 1].term if 0 < offset <= len(self.entries) else None

    def holds(self, index: int, term: int) -> bool:
        """Return whether the entry with this index and term is in the log or the snapshot."""
        return index <= self.base.last_included_index or self.term_at(index) == term

    def install(self, snapshot: Snapshot, state: SimulatedState) -> None:
        """Replace the saved state machine with a snapshot's state.

        This is the first step of installing a snapshot. `store` then resets the log, and a
        simulated crash may occur between the two steps.
        """
        self.state = state
        self.installing = snapshot

    def store(self, write: Write) -> None:
        """Store a `Write` from Raft: its term and vote, new log entries and compaction point.

        If the write includes a snapshot, the caller must already have passed that to `install`.
        """
        if write.snapshot is not None:
            assert self.installing == write.snapshot
            self._restart_log_after(write.snapshot)
        if write.entries:
            del self.entries[write.first_index - self.base.last_included_index - 1 :]
            self.entries += write.entries
        if write.base is not None:
            del self.entries[: write.base.last_included_index - self.base.last_included_index]
            self.base = write.base
        self.hard_state = write.hard_state

    def load(self) -> PersistentState:
        """Return the persistent state that a restarting server loads.

        If a crash interrupted a snapshot installation, the installation is completed first.
        """
        if self.installing is not None:
            index, term, _ = self.installing
            current_term, voted_for, _ = self.hard_state
            if term > current_term:
                # A vote is persisted together with its term. The snapshot's term never reached
                # the disk, so the server has sent no vote in it, and may start it without one.
                current_term, voted_for = term, NOBODY
            self.hard_state = HardState(current_term, voted_for, index)
            self._restart_log_after(self.installing)
        return PersistentState(
            self.hard_state, self.base, tuple(self.entries), self.state.last_applied
        )

    def _restart_log_after(self, snapshot: Snapshot) -> None:
        self.base, self.entries, self.installing = snapshot, [], None
