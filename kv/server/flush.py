"""When the state is written to disk: the KVServer between Raft and the StateWriter.

The KVServer itself freezes, releases and adopts, which is done at once. Flushing, reading chunks,
staging and installing take long, so the StateWriter does them on a thread of its own. A simulated
node runs the same code over a simulated store.
"""

from collections.abc import Callable, Mapping
from typing import NamedTuple, Protocol

from ...messages.client import ClientReply
from ...messages.local import (
    ChunkRead,
    ChunkStaged,
    Committed,
    FlushFailed,
    FlushState,
    InstallState,
    ReadChunk,
    SnapshotUnavailable,
    StageChunk,
    StagingFailed,
    StateFlushed,
    StateInstalled,
    StateSaved,
    ToRaft,
    ToServer,
    TransferLeadership,
)
from ...messages.peer import SYSTEM_REGION, Snapshot
from ..state.machine import StateMachine
from ..state.stores import Stores
from .server import Server

FromStateWriter = (
    StateFlushed
    | FlushFailed
    | StateInstalled
    | ChunkRead
    | SnapshotUnavailable
    | ChunkStaged
    | StagingFailed
)
ToStateWriter = FlushState | InstallState | ReadChunk | StageChunk
FOR_STATE_WRITER = (ReadChunk, StageChunk, InstallState)

FULL_DISK_S = 1.0
"""The time between flushes on a full disk: deletions make room only when they are flushed."""

UNFLUSHED_BYTES_MAX = 134_217_728
"""Beyond this, and twice the size of a flush, a leader's writes wait for the next flush."""

SHARED_BY = 4
"""A flush is due when the disk could take what is in memory only so many times: several nodes may
share it, and what was accepted must fit."""


class FlushAt(NamedTuple):
    """The memtable is flushed when it is that large, or when so long passed since the last time."""

    bytes_max: int
    keys_max: int
    age_s_max: float


class DurableStore(Protocol):
    """Keys in memory over what is on disk (storage/state.py)."""

    @property
    def keyspaces(self) -> Stores:
        """What the state machine reads and writes; others after adopt()."""

    @property
    def last_included(self) -> Snapshot:
        """Where in the log the state on disk stands."""

    @property
    def applied_index(self) -> int:
        """Its index there."""

    @property
    def memtable_bytes(self) -> int:
        """What a flush would write."""

    @property
    def memtable_keys(self) -> int:
        """And how many keys."""

    @property
    def is_flushing(self) -> bool:
        """Whether something frozen is neither released nor superseded."""

    def load(self) -> tuple[int, bytes]:
        """The applied index and the machine's own bytes, as on disk."""

    def freeze(
        self, meta: bytes, snapshot: Snapshot, revision: int, compacted: Mapping[int, int]
    ) -> None:
        """Give the memtables, complete up to snapshot, to the StateWriter, and begin others."""

    def has_space(self, times: int = 1) -> bool:
        """Whether the disk takes so many times what is in memory, and has some space left then."""

    def thaw(self) -> None:
        """Unfreeze the memtable after its flush found no room."""

    def release(self) -> None:
        """Read from the disk what was flushed, if it was."""

    def adopt(self) -> None:
        """Go on from the snapshot that was installed."""


class ServerTurn(NamedTuple):
    """What one turn sends, in this order."""

    to_raft: list[ToRaft]
    to_state_writer: list[ToStateWriter]
    replies: list[tuple[bytes, ClientReply]]


def load_machine(
    make: Callable[[Stores, Snapshot, bytes], StateMachine], store: DurableStore, base: Snapshot
) -> StateMachine:
    """The state as it is on disk; where nothing was flushed yet, as the log says it began."""
    applied_index, meta = store.load()
    return make(store.keyspaces, store.last_included if applied_index else base, meta)


class FlushControl:
    """A server's brain and the store that its machine writes to."""

    def __init__(
        self,
        server: Server,
        store: DurableStore,
        load: Callable[[], StateMachine],
        flush_at: FlushAt,
        now: float,
    ) -> None:
        """`load` gives the machine as it is on disk; `now`, here and below, is in seconds."""
        self.server = server
        self._store = store
        self._load = load
        self._flush_at = flush_at
        self._flushed_at = now
        self._log_bytes = 0  # of entries applied and not frozen yet: a restart replays them
        self._found_no_room = False  # the last flush
        self._to_raft: list[ToRaft] = []
        self._to_state_writer: list[ToStateWriter] = []

    @property
    def is_safe(self) -> bool:
        """Whether leadership and the state are in safe hands."""
        return not self.server.is_leader and not self._store.is_flushing

    def on_raft(self, message: ToServer) -> None:
        """Raft reaches the StateWriter through here, so its messages come after what was frozen."""
        if isinstance(message, FOR_STATE_WRITER):
            self._to_state_writer.append(message)
            return
        if isinstance(message, Committed):
            for entry in message.entries:
                self._log_bytes += len(entry.payload)
        self.server.on_local(message)

    def on_state_writer(self, message: FromStateWriter) -> None:
        """Something is done; Raft is told of everything but flushes as it is."""
        if isinstance(message, StateFlushed | FlushFailed):
            self._found_no_room = isinstance(message, FlushFailed)
            if self._found_no_room:
                self._store.thaw()
            else:
                self._on_flushed()
            return
        if isinstance(message, StateInstalled):
            self._found_no_room = False
            self._store.adopt()
            self.server.machine = self._load()
        self._to_raft.append(message)

    def freeze_if_due(self, now: float) -> None:
        """Hand the memtable over; while the last one is being flushed this one goes on growing.

        The log counts too: of a key that is overwritten again and again it holds every value.
        """
        store, (bytes_max, keys_max, age_s_max) = self._store, self._flush_at
        has_room = store.has_space() and not self._found_no_room
        self.server.room.state_has_room = has_room
        if not has_room:
            age_s_max = min(FULL_DISK_S, age_s_max)
        heavier = max(store.memtable_bytes, self._log_bytes)
        is_large = heavier >= bytes_max or store.memtable_keys >= keys_max
        is_large = is_large or (has_room and not store.has_space(SHARED_BY))
        is_large = is_large and not self._found_no_room  # else it would be tried all the time
        if is_large or now - self._flushed_at >= age_s_max:
            self._flushed_at = now
            self._freeze()

    def stop(self) -> None:
        """Bring leadership and the state into safe hands."""
        self._to_raft.append(TransferLeadership(SYSTEM_REGION, 0, "it stops"))
        self._freeze()

    def turn(self, now_ms: int) -> ServerTurn:
        """Everything to be sent now; call it after all that waited was handed in."""
        bytes_max = max(UNFLUSHED_BYTES_MAX, 2 * self._flush_at.bytes_max)
        is_behind = self._store.keyspaces.memtable_bytes > bytes_max
        # On a full disk no flush may come, and deletions must go on.
        self.server.waits_for_flush = is_behind and not self._found_no_room
        replies, to_raft = self.server.turn(now_ms)
        turn = ServerTurn(to_raft + self._to_raft, self._to_state_writer, replies)
        self._to_raft, self._to_state_writer = [], []
        return turn

    def _on_flushed(self) -> None:
        """Tell Raft what is durable; of a snapshot it hears by StateInstalled, and only so.

        One that was installed meanwhile is in the state, but not yet in the log (Figure 13).
        """
        was_flushing = self._store.is_flushing
        self._store.release()
        if was_flushing and not self._store.is_flushing:
            self._to_raft.append(StateSaved(SYSTEM_REGION, self._store.applied_index))

    def _freeze(self) -> None:
        machine = self.server.machine
        if machine.applied_index > self._store.applied_index and not self._store.is_flushing:
            self._log_bytes = 0
            place, oldest = machine.applied, machine.oldest_by_place()
            self._store.freeze(machine.meta(), place, machine.revision, oldest)
            self._to_state_writer.append(FlushState(SYSTEM_REGION))
