"""A node's simulated disk, which survives crashes. It has a log and a state for each replica."""

from ...messages.hello import MemberState
from ...messages.peer import NOBODY, SYSTEM_REGION, Entry, HardState, Membership, Snapshot
from ...storage.log import LoadedLog, LogWrite
from .store import StateDisk

EMPTY_BASE = Snapshot(0, 0, Membership())
EMPTY_HARD_STATE = HardState(0, NOBODY, 0)


class LogDisk:
    """The simulated on-disk Raft log of one Raft group. Each write is atomic."""

    def __init__(self) -> None:
        self.hard_state = EMPTY_HARD_STATE
        self.base = EMPTY_BASE
        self.entries: list[Entry] = []

    @property
    def last_index(self) -> int:
        """The index of the last durable entry."""
        return self.base.last_included_index + len(self.entries)

    @property
    def last_term(self) -> int:
        """The term of the last durable entry."""
        return self.entries[-1].term if self.entries else self.base.last_included_term

    def load(self, _region: int) -> LoadedLog:
        """Return the durable log."""
        return LoadedLog(self.hard_state, self.base, tuple(self.entries))

    def reset(self, _region: int, hard_state: HardState, snapshot: Snapshot) -> None:
        """Empty the log because `snapshot` was installed. New entries follow the snapshot."""
        self.hard_state, self.base, self.entries = hard_state, snapshot, []

    def write(self, write: LogWrite) -> None:
        """Store one region's log write: its hard state, new entries and compaction point."""
        _, hard_state, base, first_index, entries = write
        self.hard_state = hard_state
        if base is not None and (self.base, self.entries) == (EMPTY_BASE, []):
            self.base = base  # the first write of a new replica
        assert first_index <= self.last_index + 1, "log: a write would leave a gap"
        del self.entries[first_index - self.base.last_included_index - 1 :]
        self.entries += entries
        if base is not None:
            del self.entries[: base.last_included_index - self.base.last_included_index]
            self.base = base


class NodeDisk:
    """A simulated node's data directory.

    Attributes:
        logs: The Raft logs, by replica ID. The system region uses the ID 0.
        states: The stored state machines, by replica ID.
        regions: The region ID of each stored state, by replica ID.
        damaged: The replicas whose states cannot be read.
        has_space: Whether there is free space, not counting the emergency reserve.
        is_full: Whether the disk is completely full, including the emergency reserve.
        stalled_until: No write completes before this time.
        sync_units: How much longer than usual every sync takes.
        is_corrupt: Whether the node has detected a corrupt state, and so must not restart.
        needs_reset: Whether the data is known to be stale, and will be discarded.
    """

    def __init__(self, member_state: MemberState) -> None:
        self.member_state = member_state
        self.logs = {SYSTEM_REGION: LogDisk()}
        self.states = {SYSTEM_REGION: StateDisk()}
        self.regions = {SYSTEM_REGION: SYSTEM_REGION}
        self.damaged: set[int] = set()
        self.has_space = True
        self.is_full = False
        self.stalled_until = 0
        self.sync_units = 0
        self.is_corrupt = False
        self.needs_reset = False
        self._before_restore = 0, 0  # the system log's term and last index

    @property
    def is_stale(self) -> bool:
        """Whether this disk was restored from an old backup and has not caught up yet.

        The log is behind if its term or its last index is lower than before the restore.
        """
        (term, last_index), log = self._before_restore, self.logs[SYSTEM_REGION]
        if log.hard_state.current_term < term or log.last_index < last_index:
            return True
        self._before_restore = 0, 0  # a leader may shorten the log later, which loses no data
        return False

    def restore(self, backup: NodeDisk) -> None:
        """Replace this disk's Raft logs and key-value data with those of an older copy."""
        log = self.logs[SYSTEM_REGION]
        self._before_restore = log.hard_state.current_term, log.last_index
        self.logs, self.states, self.regions = backup.logs, backup.states, backup.regions
        self._set_space(has_space=self.has_space)

    def bootstrap(self) -> None:
        """Write the initial membership to the system region's log, if the log is still empty."""
        voters = tuple(node for node, _ in self.member_state.initial_members)
        log = self.logs[SYSTEM_REGION]
        if log.base == EMPTY_BASE and log.hard_state == EMPTY_HARD_STATE:
            log.reset(SYSTEM_REGION, log.hard_state, Snapshot(0, 0, Membership(voters)))

    def create_state(self, region: int, peer: int) -> None:
        """Create empty key-value storage for replica `peer` of `region`."""
        assert peer not in self.states, f"peers: the state of peer {peer} was created twice"
        self.states[peer], self.regions[peer] = StateDisk(), region
        self.states[peer].has_space = self.has_space

    def delete_state(self, peer: int) -> None:
        """Delete a replica's state, if it exists."""
        self.states.pop(peer, None)
        self.regions.pop(peer, None)
        self.damaged.discard(peer)

    def damage(self, peer: int) -> None:
        """Corrupt a replica's stored data. A running node notices at its next disk access."""
        self.damaged.add(peer)

    def save_member_state(self, member_state: MemberState) -> None:
        """Store the outcome of the bootstrap handshake."""
        self.member_state = member_state

    def fill(self, *, including_reserve: bool) -> None:
        """Make the simulated disk full, optionally including the space reserved for emergencies."""
        self.is_full = including_reserve
        self._set_space(has_space=False)

    def free_space(self) -> None:
        """Make a simulated full disk have free space again."""
        self.is_full = False
        self._set_space(has_space=True)

    def stall(self, until: int) -> None:
        """Delay all writes until the given time."""
        self.stalled_until = until

    def slow_down(self, sync_units: int) -> None:
        """Make every sync take this much longer."""
        self.sync_units = sync_units

    def mark_corrupt(self) -> None:
        """Mark the disk as corrupt, which prevents the node from restarting."""
        self.is_corrupt = True

    def mark_for_reset(self) -> None:
        """Mark the disk to be wiped the next time that the node stops."""
        self.needs_reset = True

    def _set_space(self, *, has_space: bool) -> None:
        self.has_space = has_space
        for state in self.states.values():
            state.has_space = has_space
