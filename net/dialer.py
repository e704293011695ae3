"""An outgoing connection to a server whose key may be any of several, as during a rotation."""

import math
import sys
import time
from collections.abc import Callable, Sequence
from contextlib import suppress

import zmq

from .sockets import DOWN_S_MAX, Socket, connect, get_option, local_monitor

_ESTABLISHED, _LOST = zmq.EVENT_HANDSHAKE_SUCCEEDED, zmq.EVENT_DISCONNECTED


class _Connection:
    """A socket, and a monitor that tells whether it is connected.

    The socket itself cannot tell: it is unwritable both without a connection, and while a slow link
    keeps its send queue full.
    """

    def __init__(self, socket: Socket, address: str) -> None:
        self.socket = socket
        self._is_established = False
        try:
            self._events = local_monitor(socket, _ESTABLISHED | _LOST)
        except zmq.ZMQError:  # the monitor needs two more descriptors
            socket.close()
            raise
        if address:  # it is empty until the host name has been resolved
            connect(socket, address)

    def is_up(self) -> bool:
        while self._events.poll(0):
            event, _address = self._events.recv_multipart()
            self._is_established = int.from_bytes(event[:2], sys.byteorder) == _ESTABLISHED
        # Reading EVENTS also makes an idle socket free the queue of a connection that it has lost.
        is_writable = bool(get_option(self.socket, zmq.EVENTS) & zmq.POLLOUT)
        return is_writable or self._is_established

    def close(self) -> None:
        self.socket.disable_monitor()
        self._events.close()
        self.socket.close()


class Dialer:
    """Tries all trusted server keys at once, and keeps the socket that connects.

    If none connects for `DOWN_S_MAX`, the sockets are replaced. An established connection is kept,
    even if its send queue is full.

    Args:
        create_socket: Returns an unconnected socket, given the server's public key.
        address: Where to connect.
        server_keys: The trusted keys.

    Attributes:
        socket: The socket to use. `redial` may replace it.
    """

    socket: Socket

    def __init__(
        self, create_socket: Callable[[bytes], Socket], address: str, server_keys: Sequence[bytes]
    ) -> None:
        self._create_socket = create_socket
        self._address = address
        self._connections: dict[bytes, _Connection] = {}
        self._down_since = math.inf
        try:
            self.redial(server_keys)
        except zmq.ZMQError:  # no descriptor is free, perhaps only for the second key
            self.close()
            raise

    def redial(self, server_keys: Sequence[bytes]) -> bool:
        """Return whether `socket` is connected with one of these keys. If not, try all of them."""
        connected = [key for key in server_keys if self._is_connected(key)]
        wanted = connected[:1] or server_keys
        for key in self._connections.keys() - wanted:
            self._connections.pop(key).close()
        for key in wanted - self._connections.keys():
            self._connections[key] = self._connect(key)
        if connected:
            self._down_since = math.inf
        else:
            self._replace_if_down_too_long()
        self.socket = self._connections[wanted[0]].socket
        return bool(connected)

    def close(self) -> None:
        """Close the connection."""
        while self._connections:
            self._connections.popitem()[1].close()

    def _connect(self, key: bytes) -> _Connection:
        return _Connection(self._create_socket(key), self._address)

    def _replace_if_down_too_long(self) -> None:
        now = time.monotonic()
        self._down_since = min(self._down_since, now)
        if now - self._down_since < DOWN_S_MAX:
            return
        with suppress(zmq.ZMQError):  # out of descriptors, so the next call tries again
            for key, old in list(self._connections.items()):
                self._connections[key] = self._connect(key)
                old.close()
            self._down_since = now

    def _is_connected(self, key: bytes) -> bool:
        return key in self._connections and self._connections[key].is_up()
