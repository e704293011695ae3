"""The LogWriter actor: one synced transaction for all that Raft collected during the last one."""

from collections.abc import Callable
from contextlib import suppress

from ..messages import local_codec
from ..messages.local import DiskSpace, LogWritten, WriteLog
from ..messages.peer import SYSTEM_REGION
from ..storage.errors import OutOfSpace
from ..storage.log import LogStore
from ..storage.reserve import Reserve
from .host.logging import EventLog
from .loop import Actor, Handler, send_local
from .net.sockets import INPROC_LOGWRITER, Context, Socket, local_router

GROUP = 0
SLOW_NS = 100_000_000
"""A write that takes longer is logged."""


class LogWriterActor(Actor):
    """Writes Raft's log; a failed write ends this actor, and with it the node (D5)."""

    def __init__(
        self,
        context: Context,
        store: LogStore,
        reserve: Reserve,
        clock: Callable[[], float],
        log: EventLog,
    ) -> None:
        self._store = store
        self._reserve = reserve
        self._clock = clock
        self._log = log
        self._socket = local_router(context, INPROC_LOGWRITER)
        self._raft = b""
        self._delayed: WriteLog | None = None  # until the disk has space
        self._space = DiskSpace(has_space=True)

    def sockets(self) -> dict[Socket, Handler]:
        """The writes that Raft asks for."""
        return {self._socket: self._on_frames}

    def tick(self) -> None:
        """Check the free space, retry a write that had none (O1), and release memory."""
        unused, reserve = self._store.unused_bytes(), self._reserve
        self._tell_space(
            DiskSpace(reserve.has_space(unused), reserve.has_space_for_deletions(unused))
        )
        self._store.unmap_pages()
        if not self._space.has_space:
            with suppress(OutOfSpace):
                self._store.delete_compacted()
        if self._delayed is not None:
            self._write(self._delayed)
        else:
            self._reserve.refill()

    def _on_frames(self, frames: list[bytes]) -> None:
        self._raft = frames[0]
        for message in local_codec.decode(frames[-1]):
            self._write(message)

    def _write(self, message: WriteLog) -> None:
        began = self._clock()
        self._delayed = None
        try:
            self._execute(message)
        except OutOfSpace:
            # Nothing was written, so this is not the retry of a failed sync that D5 forbids.
            was_released = self._reserve.release()
            self._tell_space(DiskSpace(has_space=False, has_space_for_deletions=was_released))
            if was_released:
                self._write(message)
            else:
                self._delayed = message
            return
        written = LogWritten(SYSTEM_REGION, message.number, int((self._clock() - began) * 1e9))
        if written.duration_ns > SLOW_NS:
            self._log.event("slow_disk", "warning", write_ms=written.duration_ns // 1_000_000)
        send_local(self._socket, [self._raft, local_codec.encode([written])])

    def _execute(self, message: WriteLog) -> None:
        _, _, hard_state, snapshot, base, first_index, entries = message
        if snapshot is not None:
            self._store.reset(GROUP, hard_state, snapshot)
        else:
            self._store.write(GROUP, hard_state, base, first_index, entries)

    def _tell_space(self, space: DiskSpace) -> None:
        if space != self._space and self._raft:
            self._space = space
            send_local(self._socket, [self._raft, local_codec.encode([space])])
