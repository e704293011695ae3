"""Runs the production LogWriter and StateWriter over simulated disks.

This module adds only what a real thread and disk would: each job takes time, and a job that is
interrupted by a crash has either happened completely or not at all.
"""

from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from typing import Any

from ...messages.history import CorruptRecord
from ...messages.local import (
    ChunkRead,
    CopyProgress,
    FlushFailed,
    FlushState,
    InstallState,
    LogWritten,
    SnapshotUnavailable,
    StageChunk,
    StagingFailed,
    StateCreated,
    StateDamaged,
    StateDeleted,
    StateFlushed,
    StateInstalled,
    ToStateWriter,
    WriteLog,
)
from ...messages.meta import ALL_DATABASES, SHARD_DATABASES
from ...messages.peer import COMMAND, SYSTEM_REGION, HardState, Snapshot
from ...storage.errors import OutOfSpace
from ...storage.log import LogWrite
from ...storage.log_writer import LogResponse, LogWriter
from ...storage.mvcc.keyspaces import Databases, Verifier
from ...storage.snapshot import SnapshotCorrupt, UnknownOffset
from ...storage.state_writer import StateWriter
from .disk import EMPTY_BASE, LogDisk, NodeDisk
from .process import Process
from .store import Durable, SimulatedStore, as_bytes, from_bytes

Respond = Callable[[list[Any]], None]

UNITS_PER_S = 100_000

CHUNKS_MAX = 32
"""The approximate maximum number of chunks per snapshot. Larger snapshots use larger chunks.

On a network that reorders messages, each chunk can take a retry timeout to arrive, and one recovery
can need several transfers in a row. With more chunks, the liveness checks would time out.
"""

VERIFY_INTERVAL_S, VERIFY_STEP_BYTES = 2.0, 500

RESPONSE_STATS = {
    StateFlushed: "flushes",
    FlushFailed: "flushes that found the disk full",
    ChunkRead: "chunks sent",
    SnapshotUnavailable: "snapshots abandoned",
    StagingFailed: "snapshots refused",
    StateInstalled: "snapshots installed",
    CopyProgress: "reports on copies",
    StateCreated: "peers created",
    StateDeleted: "peers deleted or set aside",
    StateDamaged: "damaged states detected",
}
"""Maps each type of `StateWriter` response to the name of the statistic that counts it."""

CRASH_SHARES = {StateInstalled: 1.0, StateDeleted: 0.5, StateCreated: 0.2, StateDamaged: 0.5}
"""The chance of a crash just before each StateWriter response type is delivered.

Each value is multiplied by `Swarm.crash_installing`.
"""


class SimulatedLog:
    """An in-memory replacement for `LogStore`, the on-disk Raft log.

    While the simulated disk is full, appending client commands fails.
    """

    def __init__(self, process: Process, disk: NodeDisk) -> None:
        self._stats = process.timeline.stats
        self._disk = disk

    def write_all(self, writes: Sequence[LogWrite]) -> None:
        """Store Raft log writes on the simulated disk.

        Asserts that compaction removes only entries that the state machine has already flushed.
        """
        has_commands = any(entry.kind == COMMAND for write in writes for entry in write.entries)
        if self._disk.is_full and has_commands:
            self._stats["writes that found the disk full"] += 1
            raise OutOfSpace
        for write in writes:
            if write.base is not None:
                durable = self._disk.states[write.region].durable.snapshot.last_included_index
                base = write.base.last_included_index
                assert base <= durable, f"compaction: log base {base}, durable state at {durable}"
                self._stats["log compactions"] += 1
            self._disk.logs.setdefault(write.region, LogDisk()).write(write)
        self._stats["writes"] += 1
        self._stats["writes shared by two regions"] += len(writes) > 1

    def reset(self, region: int, hard_state: HardState, snapshot: Snapshot) -> None:
        """Discard a region's log entries, because the installed `snapshot` replaces them.

        If `snapshot` is `EMPTY_BASE`, the region's stored term and vote are deleted too.
        """
        if snapshot == EMPTY_BASE:
            self._disk.logs.pop(region, None)
        else:
            self._disk.logs.setdefault(region, LogDisk()).reset(region, hard_state, snapshot)
        self._stats["writes"] += 1

    def delete_compacted(self) -> None:
        """Do nothing: compaction deletes entries immediately."""

    def unused_bytes(self) -> int:
        """Return 0, because the simulated disk does not track sizes."""
        return 0

    def unmap_pages(self) -> None:
        """Do nothing: the simulated disk has no pages."""


class SimulatedReserve:
    """Simulates the disk space that a node sets aside for use when its disk is full.

    Only injected faults fill or free the simulated disk; writes do not.
    """

    def __init__(self, disk: NodeDisk) -> None:
        self._disk = disk

    def has_space(self, _unused: int) -> bool:
        """Return whether the disk has free space besides that reserved for emergencies."""
        return self._disk.has_space

    def has_spare_space(self, _unused: int) -> bool:
        """Return True, so that `has_space` alone decides how much of the log is kept."""
        return True

    def has_space_for_deletions(self, _unused: int) -> bool:
        """Return whether the simulated disk has space to log commands that delete data."""
        return not self._disk.is_full

    def release(self) -> bool:
        """Return False: a simulated full disk has no emergency space left to free."""
        return False

    def release_for_states(self, _unused: int, _awaited: int) -> None:
        """Do nothing: simulated states are never defragmented."""

    def refill(self, _unused: int) -> None:
        """Do nothing: the fault injector restores the emergency disk space itself."""


class LogWriterThread:
    """Runs a `LogWriter`. Writes that arrive during a sync form the next batch."""

    def __init__(self, process: Process, disk: NodeDisk, respond: Respond) -> None:
        self._process = process
        self._disk = disk
        self._respond = respond
        log, reserve = SimulatedLog(process, disk), SimulatedReserve(disk)
        self._writer = LogWriter(log, reserve, lambda: 0.0, _ignore_event)
        self._batch: list[WriteLog] = []
        self._job: Callable[[], list[LogResponse]] | None = None  # the sync in progress
        self._in_flight: dict[int, WriteLog] = {}  # keyed by region

    def handle(self, writes: list[WriteLog]) -> None:
        """Queue writes from Raft."""
        for write in writes:
            assert write.region not in self._in_flight, "two writes in flight"
            self._in_flight[write.region] = write
        self._batch += writes
        self._start_batch()

    def tick(self) -> None:
        """Run the log writer's periodic work, such as retrying writes after the disk was full."""
        if not self._writer.has_held_writes:
            self._deliver(self._writer.tick())
        elif self._job is None:
            self._start(self._writer.tick)

    def crash(self) -> None:
        """Simulate a crash: the sync in progress either completes or is lost."""
        if self._job is not None and self._process.timeline.random.random() < 0.5:
            self._job()

    def _start_batch(self) -> None:
        if self._job is None and self._batch:
            batch, self._batch = self._batch, []
            self._start(lambda: self._writer.write(batch))

    def _start(self, job: Callable[[], list[LogResponse]]) -> None:
        self._job = job
        self._process.after(write_units(self._process, self._disk), self._finish)

    def _finish(self, _: object) -> None:
        if self._process.crashes_now():
            return
        assert self._job is not None
        job, self._job = self._job, None
        self._deliver(job())
        if self._process.is_alive:
            self._start_batch()

    def _deliver(self, responses: list[LogResponse]) -> None:
        for response in responses:
            if isinstance(response, LogWritten):
                write = self._in_flight.pop(response.region)
                self._process.timeline.note(self._process.number, "has written", write)
        if responses:
            self._respond(responses)


class SimulatedState(SimulatedStore):
    """One replica's state store on a simulated disk, which may be full or damaged."""

    def __init__(self, disk: NodeDisk, peer: int) -> None:
        self.disk = disk
        self.stored = disk.states[peer]
        self._peer = peer
        super().__init__(self.stored)

    def flush(self) -> None:
        """Write the changes set aside for this flush. Raise OutOfSpace if the disk is full."""
        self.check_intact()
        if self.disk.is_full:
            raise OutOfSpace
        super().flush()

    @contextmanager
    def read_flushed(self) -> Iterator[Databases]:
        """Yield a view of the flushed keys. Raise CorruptRecord if the store is marked damaged."""
        self.check_intact()
        yield self.stored.durable.database

    def new_verifier(self) -> Verifier:
        """Start checking all stored rows for damage."""
        numbers = ALL_DATABASES if self._peer == SYSTEM_REGION else SHARD_DATABASES
        return Verifier(numbers, self.layout)

    def verify(self, verifier: Verifier, _size: int) -> None:
        """Check the next few stored rows for corruption.

        `_size` is ignored. Each call checks only `VERIFY_STEP_BYTES`, so that verification takes
        many steps and the simulation can run flushes between them.
        """
        self.check_intact()
        verifier.step(self.stored.durable.database, VERIFY_STEP_BYTES)

    def check_intact(self) -> None:
        """Raise CorruptRecord if the state is damaged."""
        assert self.disk.states.get(self._peer) is self.stored, "peers: a deleted state was used"
        if self._peer in self.disk.damaged:
            raise CorruptRecord(f"the state of peer {self._peer} is damaged")


class SimulatedPeers:
    """An in-memory `PeerDirectory`, which holds the key-value store of each replica on a node.

    At startup, it deletes the stores of replicas that have no Raft log.

    Attributes:
        open: The open stores by replica ID, including that of the system region.
        damaged: The region ID (0 if unknown) of each replica that could not be loaded.
    """

    def __init__(self, disk: NodeDisk) -> None:
        self._disk = disk
        for peer in disk.states.keys() - disk.logs.keys():
            disk.delete_state(peer)
        intact = [peer for peer in disk.states if peer not in disk.damaged]
        self.open = {peer: SimulatedState(disk, peer) for peer in intact}
        self.damaged = {peer: disk.regions.get(peer, 0) for peer in disk.logs if peer not in intact}

    def create(self, region: int, peer: int) -> SimulatedState:
        """Create and open empty storage for a replica. Raise `OutOfSpace` if the disk is full."""
        if self._disk.is_full:
            raise OutOfSpace
        self._disk.create_state(region, peer)
        self.open[peer] = SimulatedState(self._disk, peer)
        return self.open[peer]

    def is_open(self, peer: int) -> bool:
        """Return whether the replica's state exists and is open."""
        return peer in self.open

    def delete(self, _region: int, peer: int) -> None:
        """Close and delete the stored state machine of the replica `peer`, if it exists."""
        self.open.pop(peer, None)
        self._disk.delete_state(peer)

    def set_aside(self, _region: int, peer: int) -> None:
        """Close a replica's damaged state store, and keep its data until `delete` is called."""
        if self.open.pop(peer, None):
            self._disk.damage(peer)


class SimulatedReader:
    """Simulates `SnapshotReader`, which reads a snapshot in chunks for sending to a follower."""

    def __init__(self, state: SimulatedState, chunk_bytes: int) -> None:
        state.check_intact()
        durable = state.stored.durable
        self.snapshot = durable.snapshot
        self.is_finished = False
        self._data = as_bytes(durable)
        self._chunk_bytes = max(chunk_bytes, len(self._data) // CHUNKS_MAX)

    def chunk(self, offset: int) -> tuple[bytes, bool]:
        """Return the chunk at this offset, and whether it is the last."""
        if offset >= len(self._data):
            raise UnknownOffset
        end = offset + self._chunk_bytes
        self.is_finished |= end >= len(self._data)
        return self._data[offset:end], end >= len(self._data)

    def is_filling_disk(self) -> bool:
        """Return False, because a simulated snapshot takes no disk space."""
        return False

    def expected_bytes(self, _offset: int) -> int:
        """Return 0, which means that the snapshot's total size is unknown."""
        return 0

    def close(self) -> None:
        """Do nothing: the snapshot is an in-memory copy, so there is nothing to release."""


class SimulatedStager:
    """Simulates `SnapshotWriter`, which stores and installs an incoming snapshot."""

    def __init__(self, state: SimulatedState, snapshot: Snapshot) -> None:
        self.snapshot = snapshot
        self._disk = state.disk
        self._stored = state.stored
        self._data = bytearray()
        self._verified: Durable | None = None

    def stage(self, offset: int, data: bytes, done: bool) -> None:  # noqa: FBT001 - Figure 13
        """Store the next chunk of an incoming snapshot. Offset 0 restarts the transfer."""
        if self._disk.is_full:
            raise OutOfSpace
        if offset == 0:
            self._data.clear()
            self._verified = None
        if self._verified is not None or offset != len(self._data):
            raise SnapshotCorrupt
        self._data += data
        if done:
            self._verified = from_bytes(bytes(self._data), self.snapshot)
            if self._verified is None:
                raise SnapshotCorrupt

    def install(self) -> None:
        """Install the received and verified snapshot as the state on the simulated disk."""
        assert self._verified is not None, "installs a snapshot that is not verified"
        self._stored.install(self._verified)

    def lose_chunks(self) -> None:
        """Discard the chunks received so far, to simulate a failed transfer."""
        self._data.clear()


class StateWriterThread:
    """Simulates the background thread that runs a `StateWriter`.

    It does one job at a time: either a request, or copying a batch of keys for a region split.
    """

    def __init__(
        self,
        process: Process,
        disk: NodeDisk,
        peers: SimulatedPeers,
        respond: Respond,
    ) -> None:
        self._process = process
        self._disk = disk
        self._respond = respond
        timeline = process.timeline
        self._writer = StateWriter(
            {disk.regions[peer]: state for peer, state in peers.open.items()},
            lambda state: SimulatedReader(state, timeline.swarm.chunk_bytes),
            self._open_stager,
            lambda: timeline.now / UNITS_PER_S,
            self._count_event,
            VERIFY_INTERVAL_S,
            peers,
        )
        self._stagers: dict[SimulatedState, SimulatedStager] = {}
        self._queue: deque[ToStateWriter] = deque()
        self._job: Callable[[], Sequence[Any]] | None = None

    def handle(self, requests: list[ToStateWriter]) -> None:
        """Queue requests from the KVServer."""
        self._queue += requests
        self._start_next()

    def tick(self) -> None:
        """Run the state writer's periodic work. If it is idle, check rows for corruption."""
        if self._job is None:
            self._deliver(self._writer.verify_step())
        if self._process.is_alive:
            self._deliver(self._writer.tick())
            self._start_next()

    def abort(self) -> None:
        """Abort all snapshot transfers, both outgoing and incoming."""
        self._writer.close_readers()
        for stager in self._stagers.values():
            stager.lose_chunks()

    def crash(self) -> None:
        """Simulate a crash: the request in progress either completes or is lost."""
        if self._process.timeline.random.random() < 0.5 and self._job is not None:
            self._job()

    def _count_event(self, name: str, *_args: object, **_fields: object) -> None:
        if name == "state_verified":
            self._process.timeline.stats["states verified"] += 1

    def _open_stager(self, state: SimulatedState, snapshot: Snapshot) -> SimulatedStager:
        self._stagers[state] = SimulatedStager(state, snapshot)
        return self._stagers[state]

    def _start_next(self) -> None:
        if self._job is not None:
            return
        # A real writer copies between two batches of requests, and the batches have any size.
        random = self._process.timeline.random
        if self._writer.has_copies and (not self._queue or random.random() < 0.5):
            self._job = self._writer.copy_step
            self._process.after(write_units(self._process, self._disk), self._finish)
        elif self._queue:
            request = self._queue.popleft()
            self._job = partial(self._writer.handle, request)
            self._process.after(self._duration(request), self._finish)

    def _duration(self, request: ToStateWriter) -> int:
        swarm = self._process.timeline.swarm
        if isinstance(request, FlushState):
            return swarm.save_units + self._disk.sync_units
        if isinstance(request, InstallState):
            return write_units(self._process, self._disk)
        return swarm.stage_units if isinstance(request, StageChunk) else 1

    def _finish(self, _: object) -> None:
        if self._process.crashes_now():
            return
        assert self._job is not None
        job, self._job = self._job, None
        self._deliver(job())
        if self._process.is_alive:
            self._start_next()

    def _deliver(self, responses: Sequence[Any]) -> None:
        timeline = self._process.timeline
        for response in responses:
            if counter := RESPONSE_STATS.get(type(response)):
                timeline.stats[counter] += 1
            share = CRASH_SHARES.get(type(response))
            if share and timeline.random.random() < share * timeline.swarm.crash_installing:
                timeline.stats[f"crashes before {type(response).__name__}"] += 1
                self._process.crash()
            self._respond([response])


def _ignore_event(*_args: object, **_fields: object) -> None:
    pass


def write_units(process: Process, disk: NodeDisk) -> int:
    """Return a random duration, in simulated time units, for a disk write and its fsync."""
    swarm, timeline = process.timeline.swarm, process.timeline
    units = swarm.write_units + int(timeline.random.random() * swarm.write_spread_units)
    return units + disk.sync_units + max(0, disk.stalled_until - timeline.now)
