"""An outgoing connection to a port that has one of several keys, as it does during a rotation."""

from collections.abc import Callable, Sequence

import zmq

from .sockets import Socket, get_option


class Dialer:
    """Tries all trusted server keys at once, and keeps the socket that connects.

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
        self.socket = self._sockets[wanted[0]]
        return bool(connected)

    def close(self) -> None:
        """Close the connection."""
        for socket in self._sockets.values():
            socket.close()

    def _is_connected(self, key: bytes) -> bool:
        socket = self._sockets.get(key)
        return socket is not None and bool(get_option(socket, zmq.EVENTS) & zmq.POLLOUT)
