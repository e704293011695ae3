"""A node's simulated log: what a crash keeps of hard state and entries, as storage/log.py does."""

from ...messages.peer import NOBODY, Entry, HardState, Snapshot
from ...storage.log import LoadedLog, LogWrite


class LogDisk:
    """One group's log; each write happens as a whole or does not happen."""

    def __init__(self, base: Snapshot) -> None:
        self.hard_state = HardState(0, NOBODY, 0)
        self.base = base
        self.entries: list[Entry] = []

    @property
    def last_index(self) -> int:
        """The index of the last entry that is durable here."""
        return self.base.last_included_index + len(self.entries)

    @property
    def last_term(self) -> int:
        """The term of the last entry."""
        return self.entries[-1].term if self.entries else self.base.last_included_term

    def load(self, _group: int) -> LoadedLog:
        """What was last written."""
        return LoadedLog(self.hard_state, self.base, tuple(self.entries))

    def reset(self, _group: int, hard_state: HardState, snapshot: Snapshot) -> None:
        """Start the log anew after an installed snapshot (Figure 13, step 7)."""
        self.hard_state, self.base, self.entries = hard_state, snapshot, []

    def write(self, write: LogWrite) -> None:
        """One synced transaction."""
        _, hard_state, base, first_index, entries = write
        self.hard_state = hard_state
        assert first_index <= self.last_index + 1, "a log with a gap"
        del self.entries[first_index - self.base.last_included_index - 1 :]
        self.entries += entries
        if base is not None:
            del self.entries[: base.last_included_index - self.base.last_included_index]
            self.base = base
