"""The two slow actors of a simulated node: LogWriter and StateWriter.

Both do one job after the other, as in actors/node/. A job that a crash interrupts has either
happened as a whole, or not at all.
"""

from collections import deque
from collections.abc import Callable
from typing import Any, NamedTuple

from ...messages.hello import MemberState
from ...messages.local import (
    ChunkRead,
    ChunkStaged,
    DiskSpace,
    FlushFailed,
    FlushState,
    InstallState,
    LogWritten,
    ReadChunk,
    SnapshotUnavailable,
    StageChunk,
    StagingFailed,
    StateFlushed,
    StateInstalled,
    WriteLog,
)
from ...messages.peer import SYSTEM_REGION, HardState, Membership, Snapshot
from .log import LogDisk, needs_space
from .process import Process
from .store import SimulatedStore, Staging, StateDisk, as_bytes

Answer = Callable[[Any], None]


class NodeDisk:
    """What a crash keeps of a node."""

    def __init__(self, member_state: MemberState) -> None:
        self.member_state = member_state  # in the file `member`
        self.log = LogDisk(Snapshot(0, 0, Membership()))
        self.state = StateDisk()
        self.is_full = False  # else only the reserve is left, if the state has no room
        self.stalled_until = 0
        self.is_given_up = False  # its node has found its own state to be wrong (S6)
        self.forgotten: HardState | None = None  # what was there before an old copy was put back
        self.is_older = False  # the node has noticed it

    @property
    def is_forgetful(self) -> bool:
        """Whether its node lacks anything that it has acknowledged, or a term that it has seen."""
        forgotten, log = self.forgotten, self.log
        return forgotten is not None and (
            log.hard_state.current_term < forgotten.current_term
            or log.last_index < forgotten.commit_index
        )

    def put_back(self, older: "NodeDisk") -> None:
        """Reset the disk to that copy."""
        self.forgotten = self.log.hard_state._replace(commit_index=self.log.last_index)
        self.log, self.state = older.log, older.state


class LogWriter:
    """One write at a time; a write with commands waits while the disk is full."""

    def __init__(self, process: Process, disk: NodeDisk, answer: Answer) -> None:
        self._process = process
        self._disk = disk
        self._answer = answer
        self._writing: WriteLog | None = None
        self._unwritten: WriteLog | None = None
        self._told_space = DiskSpace(has_space=True)

    def handle(self, messages: list[WriteLog]) -> None:
        """Raft's requests."""
        for message in messages:
            assert self._writing is None and self._unwritten is None, "two writes in flight"
            self._begin(message)

    def tick(self) -> None:
        """Report whether there is space, and retry the write that waits for it (O1)."""
        self._tell_space(DiskSpace(self._disk.state.has_space, not self._disk.is_full))
        if self._unwritten is not None:
            message, self._unwritten = self._unwritten, None
            self._begin(message)

    def crash(self) -> None:
        """The write in progress is durable, or it is not."""
        if self._writing is not None and self._process.timeline.random.random() < 0.5:
            self._store(self._writing)

    def _begin(self, message: WriteLog) -> None:
        self._writing = message
        self._process.after(write_units(self._process, self._disk), self._finish, message)

    def _finish(self, message: WriteLog) -> None:
        if self._process.crashes_now():
            return
        self._writing = None
        if self._disk.is_full and needs_space(message):
            self._unwritten = message
            self._process.timeline.facts["writes that found the disk full"] += 1
            self._tell_space(DiskSpace(has_space=False, has_space_for_deletions=False))
            return
        self._store(message)
        self._process.timeline.note(self._process.number, "has written", message)
        self._answer(LogWritten(SYSTEM_REGION, message.number))

    def _store(self, message: WriteLog) -> None:
        if message.base is not None:
            durable = self._disk.state.durable.snapshot.last_included_index
            cut = message.base.last_included_index
            assert cut <= durable, f"compaction: the log is cut at {cut}, the state at {durable}"
            self._process.timeline.facts["logs cut"] += 1
        self._disk.log.write(message)
        self._process.timeline.facts["writes"] += 1

    def _tell_space(self, space: DiskSpace) -> None:
        if space != self._told_space:
            self._told_space = space
            self._answer(space)


class SnapshotStream(NamedTuple):
    """A snapshot that is being sent to one follower: its index, and its bytes."""

    last_included_index: int
    data: bytes


class StateWriter:
    """Flushes the frozen state, reads chunks for followers, stages and installs snapshots."""

    def __init__(
        self,
        process: Process,
        disk: NodeDisk,
        store: SimulatedStore,
        chunk_bytes: int,
        answer: Answer,
    ) -> None:
        self._process = process
        self._disk = disk
        self._store = store
        self._chunk_bytes = chunk_bytes
        self._answer = answer
        self._jobs: deque[Any] = deque()
        self._doing: Any = None
        self._readers: dict[int, SnapshotStream] = {}
        self._staging: Staging | None = None

    def handle(self, messages: list[Any]) -> None:
        """The KVServer's requests, some of them forwarded from Raft."""
        self._jobs += messages
        self._go_on()

    def abort(self) -> None:
        """End all snapshots that are being read, and lose one that is only partly staged."""
        self._readers.clear()
        self._staging = None if self._staging and not self._staging.arrived else self._staging

    def crash(self) -> None:
        """The job in progress is done, or it is not."""
        if self._process.timeline.random.random() < 0.5:
            if isinstance(self._doing, FlushState) and not self._disk.is_full:
                self._store.flush()
            elif isinstance(self._doing, InstallState):
                self._install(self._doing)

    def _go_on(self) -> None:
        if self._doing is None and self._jobs:
            self._doing = self._jobs.popleft()
            self._process.after(self._units(self._doing), self._finish)

    def _units(self, job: object) -> int:
        """How long this job takes."""
        swarm = self._process.timeline.swarm
        if isinstance(job, FlushState):
            return swarm.save_units
        if isinstance(job, InstallState):
            return write_units(self._process, self._disk)
        return swarm.stage_units if isinstance(job, StageChunk) else 1

    def _finish(self, _: object) -> None:
        if self._process.crashes_now():
            return
        job, self._doing = self._doing, None
        WORK[type(job)](self, job)
        if self._process.is_alive:
            self._go_on()

    def _on_flush(self, _: FlushState) -> None:
        if self._disk.is_full:
            self._process.timeline.facts["flushes that found the disk full"] += 1
            self._answer(FlushFailed(SYSTEM_REGION))
            return
        self._store.flush()
        self._process.timeline.facts["flushes"] += 1
        self._answer(StateFlushed(SYSTEM_REGION))

    def _on_read_chunk(self, message: ReadChunk) -> None:
        """The first chunk opens the latest state; the follower may want an earlier one."""
        chunk = message.chunk
        index, offset = chunk.last_included_index, chunk.offset
        reader = self._readers.get(chunk.target)
        if reader is None or reader.last_included_index != index:
            durable = self._disk.state.durable
            reader = SnapshotStream(durable.snapshot.last_included_index, as_bytes(durable))
            self._readers[chunk.target] = reader
        if reader.last_included_index != index or offset >= len(reader.data):
            del self._readers[chunk.target]
            self._process.timeline.facts["snapshots given up"] += 1
            self._answer(SnapshotUnavailable(SYSTEM_REGION, chunk.target))
            return
        end = min(offset + self._chunk_bytes, len(reader.data))
        data, done = reader.data[offset:end], end == len(reader.data)
        self._process.timeline.facts["chunks sent"] += 1
        self._answer(ChunkRead(SYSTEM_REGION, chunk._replace(data=data, done=done)))

    def _on_stage_chunk(self, message: StageChunk) -> None:
        chunk = message.chunk
        snapshot = Snapshot(*chunk[4:7])
        if self._staging is None or self._staging.snapshot != snapshot:
            self._staging = Staging(snapshot)
        if self._disk.is_full or not self._staging.stage(chunk):
            self._process.timeline.facts["snapshots refused"] += 1
            self._answer(StagingFailed(SYSTEM_REGION, chunk.source, chunk.last_included_index))
        else:
            end = chunk.offset + len(chunk.data)
            self._answer(ChunkStaged(SYSTEM_REGION, chunk.source, chunk.last_included_index, end))

    def _on_install(self, message: InstallState) -> None:
        self._install(message)
        timeline = self._process.timeline
        timeline.facts["snapshots installed"] += 1
        if timeline.random.random() < timeline.swarm.crash_installing:
            timeline.facts["installs cut off"] += 1
            self._process.crash()
        self._answer(StateInstalled(SYSTEM_REGION, message.snapshot.last_included_index))

    def _install(self, message: InstallState) -> None:
        staging = self._staging
        assert staging is not None and staging.snapshot == message.snapshot
        assert staging.arrived is not None, "installs what has not arrived"
        self._disk.state.install(staging.arrived)


WORK: dict[type, Callable[[StateWriter, Any], None]] = {
    FlushState: StateWriter._on_flush,  # noqa: SLF001 - a table of its own class
    ReadChunk: StateWriter._on_read_chunk,  # noqa: SLF001
    StageChunk: StateWriter._on_stage_chunk,  # noqa: SLF001
    InstallState: StateWriter._on_install,  # noqa: SLF001
}


def write_units(process: Process, disk: NodeDisk) -> int:
    """How long a synced transaction takes."""
    swarm, timeline = process.timeline.swarm, process.timeline
    units = swarm.write_units + int(timeline.random.random() * swarm.write_spread_units)
    return units + max(0, disk.stalled_until - timeline.now)
