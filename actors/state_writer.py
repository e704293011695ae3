"""The StateWriter actor: runs storage/state_writer.py on its own thread."""

from ..messages import local_codec
from ..messages.local import FromStateWriter
from ..storage.state import StateStore
from ..storage.state_writer import StateWriter
from .loop import Actor, Handler, send_local
from .net.sockets import INPROC_STATEWRITER, Context, Socket, local_router


class StateWriterActor(Actor):
    """The thread that writes the state machine's changes to disk, and handles Raft snapshots."""

    def __init__(self, context: Context, writer: StateWriter[StateStore]) -> None:
        self._writer = writer
        self._socket = local_router(context, INPROC_STATEWRITER)
        self._kvserver = b""  # the KVServer's address, known from its first frame

    def sockets(self) -> dict[Socket, Handler]:
        """Return the socket on which the KVServer sends requests."""
        return {self._socket: self._on_kvserver}

    def tick(self) -> None:
        """Close idle snapshots, and retry snapshot installations that a full disk has delayed."""
        self._respond(self._writer.tick())

    def close(self) -> None:
        """Close the open snapshots and the socket."""
        self._writer.close_readers()
        super().close()

    def _on_kvserver(self, frames: list[bytes]) -> None:
        self._kvserver = frames[0]
        for request in local_codec.decode(frames[-1]):
            self._respond(self._writer.handle(request))

    def _respond(self, responses: list[FromStateWriter]) -> None:
        if responses:
            send_local(self._socket, [self._kvserver, local_codec.encode(responses)])
