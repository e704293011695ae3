"""A simulated log writer, with random latency, stalls and crash outcomes."""

from collections.abc import Callable

from ...raft.state.record import Write
from ..invariants.core import Invariants
from ..timeline import Timeline
from .disk import SimulatedDisk
from .machine import SimulatedState


class SimulatedWriter:
    """Runs one write at a time, and calls `on_durable` when it completes."""

    def __init__(
        self,
        timeline: Timeline,
        invariants: Invariants,
        server_id: int,
        disk: SimulatedDisk,
        on_durable: Callable[[Write], None],
    ) -> None:
        self.stalled_until = 0
        self.staged = SimulatedState()  # the state that the next snapshot write installs
        self._timeline = timeline
        self._invariants = invariants
        self._server_id = server_id
        self._disk = disk
        self._notify = on_durable
        self._writing: Write | None = None

    def start(self, write: Write) -> int:
        """Start a write, and return how many simulated time units it will take."""
        assert self._writing is None, "a second write while one is in flight"
        self._writing = write
        swarm = self._timeline.swarm
        units = swarm.write_units
        units += int(self._timeline.random.random() * swarm.write_spread_units)
        units += max(0, self.stalled_until - self._timeline.now)
        self._timeline.after(units, self._on_durable, write)
        return units

    def is_writing(self, write: Write) -> bool:
        """Return whether `write` is still in flight."""
        return self._writing is write

    def heal(self) -> None:
        """End any simulated disk stall, so that the write in progress completes immediately."""
        self.stalled_until = 0
        if self._writing is not None:
            self._timeline.after(1, self._on_durable, self._writing)

    def on_crash(self) -> None:
        """Choose at random what a crash does to the disk write in progress.

        The write may complete or be lost. If it contains a snapshot, it may also stop halfway, with
        the snapshot installed but the log unchanged.
        """
        write, self._writing = self._writing, None
        if write is None:
            return
        chance = self._timeline.random.random()
        if chance < 0.4:
            self._store(write)
        elif chance < 0.8 and write.snapshot is not None:
            self._invariants.on_write(self._server_id, write, self.staged)
            self._disk.install(write.snapshot, self.staged)
            self._timeline.stats["installs interrupted"] += 1

    def _on_durable(self, write: Write) -> None:
        if self._writing is write:
            self._writing = None
            self._store(write)
            self._notify(write)

    def _store(self, write: Write) -> None:
        self._invariants.on_write(self._server_id, write, self.staged)
        if write.snapshot is not None:
            self._disk.install(write.snapshot, self.staged)
        self._disk.store(write)
        self._timeline.stats["writes"] += 1
        self._timeline.stats["snapshots installed"] += write.snapshot is not None
        self._timeline.stats["log compactions"] += write.base is not None
