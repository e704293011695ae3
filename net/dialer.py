"""An outgoing connection to a port that has one of several keys, as it does during a rotation."""

import math
import time
from collections.abc import Callable, Sequence
from contextlib import suppress

import zmq

from .sockets import DOWN_S_MAX, Socket, get_option


class Dialer:
    """Tries all trusted server keys at once, and keeps the socket that connects.

    If none connects for `DOWN_S_MAX`, the sockets are replaced. A socket whose send queue is full
    counts as not connected, so the caller must tolerate the loss of queued messages.

    Args:
        connect: Opens a socket, given the public key to expect from the server.
        server_keys: The trusted keys.

    Attributes:
        socket: The socket to use. `redial` may replace it.
    """

    socket: Socket

    def __init__(self, connect: Callable[[bytes], Socket], server_keys: Sequence[bytes]) -> None:
        self._connect = connect
        self._sockets: dict[bytes, Socket] = {}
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
        for key in self._sockets.keys() - wanted:
            self._sockets.pop(key).close()
        for key in wanted - self._sockets.keys():
            self._sockets[key] = self._connect(key)
        if connected:
            self._down_since = math.inf
        else:
            self._replace_if_down_too_long()
        self.socket = self._sockets[wanted[0]]
        return bool(connected)

    def close(self) -> None:
        """Close the connection."""
        for socket in self._sockets.values():
            socket.close()

    def _replace_if_down_too_long(self) -> None:
        now = time.monotonic()
        self._down_since = min(self._down_since, now)
        if now - self._down_since < DOWN_S_MAX:
            return
        with suppress(zmq.ZMQError):  # out of descriptors, so the next call tries again
            for key, old in list(self._sockets.items()):
                self._sockets[key] = self._connect(key)
                old.close()
            self._down_since = now

    def _is_connected(self, key: bytes) -> bool:
        socket = self._sockets.get(key)
        return socket is not None and bool(get_option(socket, zmq.EVENTS) & zmq.POLLOUT)
