"""The StateWriter actor: does the slow work on the state, so that no clerk waits for it (O6).

It flushes the memtable that the KVServer froze, reads chunks of snapshots for followers, and
stages, verifies and installs a snapshot from the leader.
"""

from collections.abc import Callable
from typing import Any

from ..messages import local_codec
from ..messages.local import (
    ChunkRead,
    ChunkStaged,
    FlushFailed,
    FlushState,
    InstallState,
    ReadChunk,
    SnapshotUnavailable,
    StageChunk,
    StagingFailed,
    StateFlushed,
    StateInstalled,
)
from ..messages.peer import SYSTEM_REGION, InstallSnapshot, Snapshot
from ..storage.errors import OutOfSpace
from ..storage.snapshot import SnapshotCorrupt, SnapshotReader, SnapshotWriter, UnknownOffset
from ..storage.state import StateStore
from .host.logging import EventLog
from .loop import Actor, Handler, send_local
from .net.sockets import INPROC_STATEWRITER, Context, Socket, local_router

SNAPSHOT_IDLE_S_MAX = 10.0
"""An open snapshot pins its pages on the disk (O2), so it is closed when it was not read for so
long: its follower has it, or is dead. One that only lost chunks asks for them much sooner."""


class StateWriterActor(Actor):
    """The second thread that uses the state; storage/state.py says what each of them may touch."""

    def __init__(
        self, context: Context, state: StateStore, clock: Callable[[], float], log: EventLog
    ) -> None:
        self._state = state
        self._clock = clock
        self._log = log
        self._socket = local_router(context, INPROC_STATEWRITER)
        self._server = b""
        self._readers: dict[int, SnapshotReader] = {}
        self._read_at: dict[int, float] = {}  # when each of them was last read
        self._writer: SnapshotWriter | None = None
        self._delayed_install: InstallState | None = None  # until the disk has space

    def sockets(self) -> dict[Socket, Handler]:
        """Requests of the KVServer, some of them forwarded from Raft."""
        return {self._socket: self._on_frames}

    def tick(self) -> None:
        """Retry what a full disk delayed, and close snapshots that nobody reads any more."""
        if self._delayed_install is not None:
            self._on_install(self._delayed_install)
        for peer in list(self._readers):
            if self._read_at[peer] + SNAPSHOT_IDLE_S_MAX < self._clock():
                self._close_reader(peer)

    def close(self) -> None:
        """Close the open snapshots too."""
        for reader in self._readers.values():
            reader.close()
        super().close()

    def _on_frames(self, frames: list[bytes]) -> None:
        self._server = frames[0]
        for message in local_codec.decode(frames[-1]):
            HANDLERS[type(message)](self, message)

    def _reply(self, message: Any) -> None:  # noqa: ANN401 any of messages/local.py
        send_local(self._socket, [self._server, local_codec.encode([message])])

    def _on_flush(self, _: FlushState) -> None:
        began = self._clock()
        try:
            self._state.flush()
        except OutOfSpace:
            self._reply(FlushFailed(SYSTEM_REGION))
            return
        self._log.event("state_flushed", "debug", flush_ms=round((self._clock() - began) * 1000))
        self._reply(StateFlushed(SYSTEM_REGION))

    def _on_read_chunk(self, message: ReadChunk) -> None:
        chunk = message.chunk
        reader = self._reader_for(chunk)
        self._read_at[chunk.target] = self._clock()
        try:
            found = reader.chunk(chunk.offset) if reader else None
        except UnknownOffset:
            found = None
        if found is None:
            self._close_reader(chunk.target)
            self._reply(SnapshotUnavailable(SYSTEM_REGION, chunk.target))
        else:
            data, done = found
            expected = reader.expected_bytes(chunk.offset + len(data)) if reader and not done else 0
            self._reply(ChunkRead(SYSTEM_REGION, chunk._replace(data=data, done=done), expected))

    def _reader_for(self, chunk: InstallSnapshot) -> SnapshotReader | None:
        """The snapshot that this follower receives; its first chunk opens the latest state."""
        index = chunk.last_included_index
        reader = self._readers.get(chunk.target)
        if reader is None or reader.index != index:
            self._close_reader(chunk.target)
            reader = SnapshotReader(self._state)
            self._readers[chunk.target] = reader
            self._log.event("snapshot_begins", peer=chunk.target, index=reader.index)
        return reader if reader.index == index else None

    def _close_reader(self, peer: int) -> None:
        reader = self._readers.pop(peer, None)
        if reader is not None:
            reader.close()

    def _on_stage_chunk(self, message: StageChunk) -> None:
        chunk = message.chunk
        index, term, membership = chunk[4:7]
        snapshot = Snapshot(index, term, membership)
        if self._writer is None or self._writer.snapshot != snapshot:
            self._writer = SnapshotWriter(self._state, snapshot)
        try:
            self._writer.stage(chunk.offset, chunk.data, chunk.done)
        except (SnapshotCorrupt, OutOfSpace) as error:
            self._log.event("snapshot_refused", "warning", peer=chunk.source, reason=error)
            self._reply(StagingFailed(SYSTEM_REGION, chunk.source, index))
        else:
            self._reply(
                ChunkStaged(SYSTEM_REGION, chunk.source, index, chunk.offset + len(chunk.data))
            )

    def _on_install(self, message: InstallState) -> None:
        writer = self._writer
        assert writer is not None and writer.snapshot == message.snapshot
        try:
            writer.install()
        except OutOfSpace:
            self._delayed_install = message
            return
        self._writer = self._delayed_install = None
        self._log.event("snapshot_installed", index=message.snapshot.last_included_index)
        self._reply(StateInstalled(SYSTEM_REGION, message.snapshot.last_included_index))


HANDLERS: dict[type, Callable[[StateWriterActor, Any], None]] = {
    FlushState: StateWriterActor._on_flush,  # noqa: SLF001 a table of its own class
    ReadChunk: StateWriterActor._on_read_chunk,  # noqa: SLF001
    StageChunk: StateWriterActor._on_stage_chunk,  # noqa: SLF001
    InstallState: StateWriterActor._on_install,  # noqa: SLF001
}
