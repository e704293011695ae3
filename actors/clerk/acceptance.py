"""Tells a server that accepts connections from one that cannot be reached."""

import sys

import zmq

from ...kv.clerk.outcomes import NEVER
from ...net.sockets import Socket, local_monitor

OPEN_S_MIN = 0.2
"""How long a connection must stay open. A proxy for a dead server accepts it, and closes it."""


class AcceptanceMonitor:
    """Follows the TCP connection of a socket that has not been connected yet.

    The socket itself is writable only after the handshake, which a paused or starved server does
    not complete, although its kernel has accepted the connection.
    """

    def __init__(self, socket: Socket) -> None:
        self._socket = socket
        self._events = local_monitor(socket, zmq.EVENT_CONNECTED | zmq.EVENT_DISCONNECTED)
        self._open_since = NEVER

    def is_accepted(self, now: float) -> bool:
        """Return whether the server has accepted the connection, and has kept it open."""
        while self._events.poll(0):
            event, _address = self._events.recv_multipart()
            is_open = int.from_bytes(event[:2], sys.byteorder) == zmq.EVENT_CONNECTED
            self._open_since = now if is_open else NEVER
        return now - self._open_since >= OPEN_S_MIN

    def close(self) -> None:
        """Stop monitoring. Call this before closing the socket."""
        self._socket.disable_monitor()
        self._events.close()
