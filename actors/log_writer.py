"""The LogWriter actor: the thread that writes the Raft log to disk.

The logic is in storage/log_writer.py and storage/defragmentation.py.
"""

from collections.abc import Callable

from ..messages import local_codec
from ..messages.local import StateFull, WriteLog
from ..net.sockets import INPROC_LOGWRITER, Context, Socket, local_router
from ..storage.defragmentation import LogDefragmenter
from ..storage.disk_watchdog import DiskWatchdog
from ..storage.log_writer import LogResponse, LogWriter
from .loop import Actor, Handler, send_local

STATE_WRITER = b"statewriter"
"""The address of the StateWriter actor, which sends only `Defragment`."""


class LogWriterActor(Actor):
    """Writes the Raft log to disk. Writes that arrive during one fsync share the next one.

    `awaited_bytes` returns `StateDefragmenter.awaited_bytes`.
    """

    def __init__(
        self,
        context: Context,
        writer: LogWriter,
        defragmenter: LogDefragmenter,
        watchdog: DiskWatchdog,
        awaited_bytes: Callable[[], int],
    ) -> None:
        super().__init__()
        self._awaited_bytes = awaited_bytes
        self._writer = writer
        self._defragmenter = defragmenter
        self._watchdog = watchdog
        self._socket = local_router(context, INPROC_LOGWRITER)
        self._raft = b""  # the Raft actor's address, known from its first frame
        self._batch: list[WriteLog] = []

    def sockets(self) -> dict[Socket, Handler]:
        """Return the socket on which the Raft actor sends log writes."""
        return {self._socket: self._on_request}

    def tick(self) -> None:
        """Report free disk space to Raft, retry delayed writes, and defragment if that is due."""
        with self._watchdog:
            self._defragmenter.tick()
            if self._raft:
                self._respond(self._writer.tick())

    def is_idle(self) -> bool:
        """Return whether no write is waiting for disk space."""
        return not self._writer.has_held_writes

    def flush(self) -> None:
        """Persist the log writes received in this turn, and report the result to Raft."""
        if self._batch:
            batch, self._batch = self._batch, []
            with self._watchdog:
                self._respond(self._writer.write(batch))

    def _on_request(self, frames: list[bytes]) -> None:
        if frames[0] == STATE_WRITER:
            with self._watchdog:
                response = self._defragmenter.defragment()
            send_local(self._socket, [STATE_WRITER, local_codec.encode([response])])
            return
        self._raft = frames[0]
        for message in local_codec.decode(frames[-1]):
            if type(message) is StateFull:
                self._on_state_full()
            else:
                self._batch.append(message)

    def _on_state_full(self) -> None:
        with self._watchdog:
            self._writer.on_state_full(
                has_log_stayed_free=self._defragmenter.has_stayed_free,
                awaited_bytes=self._awaited_bytes(),
            )

    def _respond(self, responses: list[LogResponse]) -> None:
        if responses:
            send_local(self._socket, [self._raft, local_codec.encode(responses)])
