"""Does the slow disk work on key-value data in the background, so clients never wait for it.

The writer flushes memtables, reads snapshot chunks for followers, and stores and installs snapshots
from leaders. It also creates and deletes the data of region replicas. Between these tasks, it
copies the keys of regions that split or merge, and checks stored data for damage.

It uses no sockets, so the simulator can run the same code.
"""

import math
from collections.abc import Callable, Mapping
from typing import Protocol

from ..messages.client import Durations
from ..messages.history import CorruptRecord
from ..messages.local import (
    ChunkRead,
    ChunkStaged,
    CopyState,
    CreateState,
    DeleteState,
    FlushFailed,
    FlushReason,
    FlushState,
    FromStateWriter,
    InstallState,
    ReadChunk,
    SnapshotEnded,
    SnapshotUnavailable,
    StageChunk,
    StagingFailed,
    StateCreated,
    StateDamaged,
    StateDeleted,
    StateFlushed,
    StateInstalled,
    ToStateWriter,
)
from ..messages.peer import SYSTEM_REGION, InstallSnapshot, Snapshot, StateChunk, StateRequest
from .errors import Damaged, OutOfSpace
from .lmdb_env import ReadFailed
from .snapshot import SnapshotCorrupt, UnknownOffset
from .split import CopyableState, PeerStates, StateCopy, finish
from .verification import Verifiable, Verification

READER_IDLE_S_MAX = 10.0
"""The idle time after which a snapshot is closed that a damaged node was downloading.

That node has then finished, or turned to another peer. Raft's snapshots have no such limit.
"""

COPY_SHARE = 1 / 5
"""The share of the time that splits and merges get while a snapshot is being sent or received.

A snapshot may be a repair, so it goes first. The share is not zero, because a transfer that keeps
failing must not stop every split on its nodes.
"""

NO_ROOM_S = 300.0
"""How long a snapshot counts as lacking room, unless one succeeds. It outlasts an attempt."""

INVALID_CHUNK = b"\0"
"""An invalid snapshot chunk, sent on purpose to make a follower restart the transfer."""


DAMAGE_ERRORS = CorruptRecord, ReadFailed, Damaged


class State(Verifiable, CopyableState, Protocol):
    """The interface through which `StateWriter` flushes and verifies a key-value store."""


class Reader(Protocol):
    """The interface through which `StateWriter` reads a snapshot to send to a follower."""

    snapshot: Snapshot
    is_finished: bool  # its last chunk has been read

    def chunk(self, offset: int, /) -> tuple[bytes, bool]:
        """Return the snapshot chunk at byte `offset`, and whether it is the last one.

        Raises `UnknownOffset` if no chunk starts there.
        """

    def expected_bytes(self, offset: int, /) -> int:
        """Estimate the snapshot's size from its first `offset` bytes. Return 0 if unknown."""

    def is_filling_disk(self) -> bool:
        """Return whether the reader must be closed after a flush, so that pages can be reused."""

    def close(self) -> None:
        """Close the reader, and release its view of the stored state."""


class Stager(Protocol):
    """Receives a snapshot from the leader chunk by chunk, and then installs it."""

    snapshot: Snapshot

    def stage(self, offset: int, data: bytes, done: bool, /) -> None:  # noqa: FBT001 - Figure 13
        """Store a received snapshot chunk, or raise `SnapshotCorrupt` or `OutOfSpace`."""

    def install(self) -> None:
        """Replace the stored state with the snapshot that has been received.

        Raises:
            OutOfSpace: The disk is too full.
        """


class StateWriter[StateT: State]:
    """Does the state machines' disk I/O: flushes memtables, and reads and stores snapshots.

    It handles one request at a time. A "state" is the on-disk key-value store of one replica.

    Args:
        states: The state of each region, by region ID.
        open_reader: Opens a snapshot of a state as it is on disk now.
        open_stager: Starts receiving the given snapshot into a state.
        clock: Returns monotonic time in seconds.
        log_event: Records an event, given its name, level and fields.
        verify_interval_s: The pause between two checks of the stored data for corruption.
        peers: Creates and deletes the states of this node's replicas in sharded spaces.

    Attributes:
        verification: The background check for corruption. The caller should run its steps while no
            request is waiting.
        flushes: How long the flushes took.
        snapshots_without_room: The number of regions whose snapshot has recently been refused or
            abandoned for lack of disk space. Any thread may read it.
        unstored_snapshots: Those of these snapshots that this node was receiving, by region. The
            mapping is replaced instead of changed, so any thread may read it.
    """

    def __init__(
        self,
        states: Mapping[int, StateT],
        open_reader: Callable[[StateT], Reader],
        open_stager: Callable[[StateT, Snapshot], Stager],
        clock: Callable[[], float],
        log_event: Callable[..., None],
        verify_interval_s: float,
        peers: PeerStates[StateT],
    ) -> None:
        self._states = dict(states)
        self.verification = Verification(self._states, verify_interval_s, clock, log_event)
        self.flushes = Durations()
        self.snapshots_without_room = 0
        self.unstored_snapshots: Mapping[int, Snapshot] = {}
        self._no_room_until: dict[int, float] = {}  # by region
        self._unstored: dict[int, Snapshot] = {}  # see `unstored_snapshots`
        self._peers = peers
        self._copies: dict[int, StateCopy[StateT]] = {}  # by the first parent's region
        self._copy_share_at = 0.0  # from then on, another step stays within COPY_SHARE
        self._chunk_since_copy = False  # whether a snapshot has advanced since the last step
        self._held_creations: dict[int, CreateState] = {}  # by replica; they wait for disk space
        self._damaged: set[int] = set()  # damaged regions that the KVServer has yet to stop
        self._open_reader = open_reader
        self._open_stager = open_stager
        self._clock = clock
        self._log_event = log_event
        # Each reader with the time at which it expires, by (region, follower).
        self._readers: dict[tuple[int, int], tuple[Reader, float]] = {}
        self._stagers: dict[int, Stager] = {}  # by region
        self._held_installs: dict[int, InstallState] = {}  # by region; they wait for disk space

    def handle(self, request: ToStateWriter) -> list[FromStateWriter]:
        """Execute a request, and return a list of the responses that are ready.

        The list is empty if a snapshot install has to wait for disk space; `tick` returns that
        response later. The list is also empty if a peer that is repairing its state requests a
        snapshot that this node does not have.
        """
        if isinstance(request, DeleteState):
            return self._delete(request)
        if isinstance(request, CreateState):
            return self._create(request)
        self._chunk_since_copy |= isinstance(request, (ReadChunk, StageChunk, StateRequest))
        region = request.group if isinstance(request, StateRequest) else request.region
        return self._guarded(region, self._execute, request)

    @property
    def has_copies(self) -> bool:
        """Whether a region split has keys waiting to be copied by `copy_step`."""
        return any(copy.has_work for copy in self._copies.values())

    def copy_delay_s(self) -> float:
        """Return for how much longer `copy_step` does nothing, to give way to snapshots."""
        is_urgent = any(copy.is_final and copy.has_work for copy in self._copies.values())
        if is_urgent or not self._chunk_since_copy:
            return 0.0
        return max(0.0, self._copy_share_at - self._clock())

    def copy_step(self) -> list[FromStateWriter]:
        """Copy the next batch of keys for one region split, and return any resulting responses.

        A split in its final phase goes first, because its region's writes are paused until it ends.
        The others give way to snapshots, and take turns.
        """
        waiting = [copy for copy in self._copies.values() if copy.has_work]
        if not waiting or self.copy_delay_s():
            return []
        copy = max(waiting, key=lambda each: each.is_final)
        self._copies[copy.region] = self._copies.pop(copy.region)
        started = self._clock()
        responses = self._guarded(copy.next_parent, self._advance_copy, copy)
        self._copy_share_at = started + (self._clock() - started) / COPY_SHARE
        self._chunk_since_copy = False
        return responses

    def verify_step(self) -> list[FromStateWriter]:
        """Check a few more stored rows for damage, if a verification is due."""
        region = self.verification.due_region()
        return [] if region is None else self._guarded(region, self._verify, None)

    def _verify(self, _: None) -> list[FromStateWriter]:
        self.verification.step()
        return []

    def _guarded[T](
        self, region: int, action: Callable[[T], list[FromStateWriter]], argument: T
    ) -> list[FromStateWriter]:
        """Call `action(argument)`. Return `StateDamaged` if the region's state is corrupt.

        Corruption in the system region is raised instead, which stops the node.
        """
        if region in self._damaged:
            return []
        try:
            return action(argument)
        except DAMAGE_ERRORS as error:
            if region == SYSTEM_REGION:
                raise
            self._damaged.add(region)
            self._forget(region)
            return [StateDamaged(region, str(error))]

    def _execute(self, request: ToStateWriter) -> list[FromStateWriter]:
        match request:
            case FlushState():
                result = self._flush(*request)
                return [*(copy.progress() for copy in self._copies_from(request.region)), result]
            case ReadChunk():
                return [self._read_chunk(*request)]
            case SnapshotEnded():
                self._end_snapshot(request)
                return []
            case StageChunk():
                return [self._stage_chunk(*request)]
            case StateRequest():
                return self._read_for_repair(*request)
            case CopyState():
                return self._set_copy(request)
        assert isinstance(request, InstallState)
        return self._install(request)

    def _create(self, request: CreateState) -> list[FromStateWriter]:
        region, peer, initial = request
        try:
            state = self._peers.create(region, peer)
            if initial is not None:
                finish(state, initial)
        except OutOfSpace as error:
            self._peers.delete(region, peer)
            if peer not in self._held_creations:
                self._log_event("peer_postponed", "warning", region=region, reason=error)
            self._held_creations[peer] = request
            return []
        self._held_creations.pop(peer, None)
        self._add(region, state)
        return [StateCreated(region, peer)]

    def _add(self, region: int, state: StateT) -> None:
        self._states[region] = state
        self.verification.restart(region, is_new=True)

    def _delete(self, request: DeleteState) -> list[FromStateWriter]:
        region, peer, is_damaged = request
        self._held_creations.pop(peer, None)
        if self._peers.is_open(peer):
            self._forget(region)
            self._states.pop(region, None)
            self._damaged.discard(region)
        (self._peers.set_aside if is_damaged else self._peers.delete)(region, peer)
        return [StateDeleted(region, peer)]

    def _forget(self, region: int) -> None:
        """Abandon all work in progress on a region's state."""
        self.close_readers_of(region, "this node's replica has stopped")
        self._stagers.pop(region, None)
        self._no_room_until.pop(region, None)
        self._held_installs.pop(region, None)
        self.verification.forget(region)
        for copy in self._copies_from(region):
            self._copies.pop(copy.region).abandon()

    def _copies_from(self, region: int) -> list[StateCopy[StateT]]:
        return [copy for copy in self._copies.values() if region in dict(copy.parents)]

    def _set_copy(self, request: CopyState) -> list[FromStateWriter]:
        region, children, parents = request
        copy = self._copies.get(region)
        if copy and (copy.parents, copy.peers) != (parents, tuple(each.peer for each in children)):
            self._copies.pop(region).abandon()
        if any(parent.region in self._damaged for parent in parents):
            return []
        if children and region not in self._copies:
            self._copies[region] = StateCopy(parents, self._states, self._peers, children)
        elif children:
            self._copies[region].update(children)
        return []

    def _advance_copy(self, copy: StateCopy[StateT]) -> list[FromStateWriter]:
        responses = copy.step()
        if copy.is_done:
            del self._copies[copy.region]
            for region, state in copy.states.items():
                self._add(region, state)
        return responses

    def tick(self) -> list[FromStateWriter]:
        """Do the periodic work, and return the responses of any requests that have now finished.

        This closes the snapshots of idle downloads, and retries the work that found the disk full.
        """
        for key, (_, expires_at) in list(self._readers.items()):
            if expires_at < self._clock():
                self._close_reader(key)
        for copy in self._copies.values():
            copy.resume()
        self._report_lack_of_room()
        held: list[ToStateWriter] = [*self._held_installs.values(), *self._held_creations.values()]
        self._held_installs = {}
        return [response for request in held for response in self.handle(request)]

    def _report_lack_of_room(self) -> None:
        regions = [each for each, until in self._no_room_until.items() if until > self._clock()]
        self.snapshots_without_room = len(regions)
        self._unstored = {each: self._unstored[each] for each in regions if each in self._unstored}
        self.unstored_snapshots = dict(self._unstored)

    def intact_states(self) -> dict[int, StateT]:
        """Return the states that are not known to be damaged, by region."""
        return {key: state for key, state in self._states.items() if key not in self._damaged}

    def is_sending_snapshot(self, region: int) -> bool:
        """Return whether a snapshot of a region's state is open."""
        return any(each == region for each, _ in self._readers)

    def close_readers_of(self, region: int, reason: str) -> None:
        """Close the snapshots of one region that are being sent, and log the reason."""
        for _, follower in list(self._readers):
            self._interrupt(region, follower, reason)

    def close_readers(self) -> None:
        """Close all snapshots that are being sent."""
        for key in list(self._readers):
            self._close_reader(key)

    def _flush(self, region: int, reason: FlushReason) -> StateFlushed | FlushFailed:
        started = self._clock()
        for copy in self._copies_from(region):
            copy.before_flush(region)
        try:
            self._states[region].flush()
        except OutOfSpace:
            return FlushFailed(region)
        elapsed_s = self._clock() - started
        self.flushes.add(round(elapsed_s * 1e9))
        flush_ms = round(elapsed_s * 1000)
        self._log_event("state_flushed", "debug", flush_ms=flush_ms, region=region, because=reason)
        self._abandon_snapshots_without_room(region)
        return StateFlushed(region)

    def _abandon_snapshots_without_room(self, region: int) -> None:
        for (each, follower), (reader, _) in list(self._readers.items()):
            if each == region and reader.is_filling_disk():
                self._interrupt(region, follower, "keeping it open would fill this node's disk")
                if not reader.is_finished:
                    self._no_room_until[region] = self._clock() + NO_ROOM_S

    def _read_chunk(self, region: int, chunk: InstallSnapshot) -> ChunkRead | SnapshotUnavailable:
        try:
            reader = self._reader_for(region, chunk.target, chunk.last_included_index)
        except UnknownOffset:
            return SnapshotUnavailable(region, chunk.target, chunk.last_included_index)
        try:
            data, done = reader.chunk(chunk.offset)
        except UnknownOffset:
            # The follower has a part of other bytes at this index, such as those from before a
            # compaction. It would ask for this offset forever, unless a chunk fails its checks.
            data, done = INVALID_CHUNK, True
        if reader.is_finished:
            self._no_room_until.pop(region, None)
        expected_bytes = 0 if done else reader.expected_bytes(chunk.offset + len(data))
        return ChunkRead(region, chunk._replace(data=data, done=done), expected_bytes)

    def _end_snapshot(self, message: SnapshotEnded) -> None:
        region, peer, failure, is_repeated = message
        _, expires_at = self._readers.get((region, peer), (None, 0.0))
        if expires_at != math.inf:
            return  # it is closed already, or the peer is now downloading it for a repair
        if failure:
            self._log_interruption(region, peer, failure)
        if not is_repeated:
            self._close_reader((region, peer))

    def _interrupt(self, region: int, peer: int, reason: str) -> None:
        if (region, peer) in self._readers:
            self._log_interruption(region, peer, reason)
            self._close_reader((region, peer))

    def _log_interruption(self, region: int, peer: int, reason: str) -> None:
        self._log_event("snapshot_interrupted", "warning", peer=peer, region=region, reason=reason)

    def _read_for_repair(
        self, region: int, peer: int, server: int, index: int, offset: int
    ) -> list[FromStateWriter]:
        try:
            reader = self._reader_for(region, peer, index, or_later=not offset)
            data, done = reader.chunk(offset)
        except UnknownOffset:
            self._close_reader((region, peer))
            return []
        self._readers[region, peer] = reader, self._clock() + READER_IDLE_S_MAX
        return [StateChunk(region, server, peer, *reader.snapshot, offset, data, done)]

    def _reader_for(self, region: int, peer: int, index: int, *, or_later: bool = False) -> Reader:
        """Return a reader for the snapshot at log index `index`, to send that snapshot to `peer`.

        The reader is opened if necessary. With `or_later`, a newer snapshot is acceptable too.

        Raises:
            UnknownOffset: No reader has that snapshot, and the state on disk is at another index.
        """

        def is_suitable(reader: Reader) -> bool:
            stored = reader.snapshot.last_included_index
            return stored >= index if or_later else stored == index

        reader, _ = self._readers.get((region, peer), (None, 0.0))
        if reader is None or not is_suitable(reader):
            self._close_reader((region, peer))
            reader = self._open_reader(self._states[region])
            stored = reader.snapshot.last_included_index
            if not is_suitable(reader):
                reader.close()
                raise UnknownOffset(f"cannot read snapshot {index}: the disk holds index {stored}")
            self._log_event("snapshot_started", peer=peer, index=stored, region=region)
        self._readers[region, peer] = reader, math.inf
        return reader

    def _close_reader(self, key: tuple[int, int]) -> None:
        if key in self._readers:
            reader, _ = self._readers.pop(key)
            reader.close()

    def _stage_chunk(self, region: int, chunk: InstallSnapshot) -> ChunkStaged | StagingFailed:
        index = chunk.last_included_index
        snapshot = Snapshot(index, chunk.last_included_term, chunk.membership)
        stager = self._stagers.get(region)
        if stager is None or stager.snapshot != snapshot:
            stager = self._stagers[region] = self._open_stager(self._states[region], snapshot)
        try:
            stager.stage(chunk.offset, chunk.data, chunk.done)
        except (SnapshotCorrupt, OutOfSpace) as error:
            self._log_event(
                "snapshot_refused", "warning", peer=chunk.source, region=region, reason=error
            )
            if isinstance(error, OutOfSpace):
                self._on_no_room_to_receive(region, snapshot)
            return StagingFailed(region, chunk.source, index)
        return ChunkStaged(region, chunk.source, index, chunk.offset + len(chunk.data))

    def _install(self, request: InstallState) -> list[FromStateWriter]:
        region, snapshot = request
        stager = self._stagers[region]
        assert stager.snapshot == snapshot
        try:
            stager.install()
        except OutOfSpace:
            self._on_no_room_to_receive(region, snapshot)
            self._held_installs[region] = request
            return []
        del self._stagers[region]
        self._no_room_until.pop(region, None)
        self.verification.restart(region)
        for copy in self._copies_from(region):
            copy.restart()
        self._log_event("snapshot_installed", index=snapshot.last_included_index, region=region)
        return [StateInstalled(region, snapshot.last_included_index)]

    def _on_no_room_to_receive(self, region: int, snapshot: Snapshot) -> None:
        self._no_room_until[region] = self._clock() + NO_ROOM_S
        self._unstored[region] = snapshot
