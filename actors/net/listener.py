"""A port that clients or nodes connect to, and its limit on memory.

libzmq's thread receives whatever arrives, and keeps the parts of a message until the last one is
there. Its own limit, RCVHWM, is unusable, since it lets a peer abort this process
(docs/decisions/0003-sockets.md). So when the process has grown too much, the node closes the ROUTER
with all that it holds, and opens another one on the same port, which stays open meanwhile.

A client that follows the protocol never reaches this limit. If it is disconnected together with
others, it reconnects and retries.
"""

import errno
import time

import zmq

from ..host.resources import DESCRIPTORS_RESERVED, allocated_bytes, has_descriptors_for_clients
from .keys import CurveKeys
from .sockets import PEER_DOMAIN, Context, Socket, listen, tcp_router

GROWTH_BYTES_MAX = 536_870_912
"""A node disconnects its clients each time that its memory has grown by this much."""

PEERS_GROWTH_BYTES_MAX = 2 * GROWTH_BYTES_MAX
"""A node disconnects its peers only if disconnecting the clients did not help."""


DESCRIPTORS_LEFT_MIN = DESCRIPTORS_RESERVED // 2
"""With fewer free descriptors all clients are disconnected: a silent one holds its own for 2 s."""

PEERS_DESCRIPTORS_LEFT_MIN = DESCRIPTORS_LEFT_MIN // 4

OPEN_S_MAX = 5.0
"""How long to try reopening: libzmq frees the descriptors of connections in the background."""


class Listener:
    """One port of a node."""

    def __init__(
        self,
        context: Context,
        host: str,
        port: int,
        message_bytes_max: int,
        domain: bytes,
        keys: CurveKeys | None,
    ) -> None:
        """With keys all connections are encrypted; PortUnavailable if the port cannot be opened."""
        self.floods = 0  # how often all connections were closed
        self._context = context
        self._message_bytes_max = message_bytes_max
        self._domain = domain
        self._keys = keys
        is_for_peers = domain == PEER_DOMAIN
        self._growth_bytes_max = PEERS_GROWTH_BYTES_MAX if is_for_peers else GROWTH_BYTES_MAX
        least = PEERS_DESCRIPTORS_LEFT_MIN if is_for_peers else DESCRIPTORS_LEFT_MIN
        self._descriptors_left_min = least
        self._least_bytes = allocated_bytes()
        self._port = listen(host, port)
        self.router = self._open()

    def end_flood(self) -> bool:
        """Disconnect all if this process has grown too much, or has hardly a descriptor left.

        Returns whether it has done so.
        """
        size = allocated_bytes()
        self._least_bytes = min(self._least_bytes, size)
        is_small = size - self._least_bytes < self._growth_bytes_max
        if is_small and has_descriptors_for_clients(self._descriptors_left_min):
            return False
        self._least_bytes = size  # falls again as memory is freed
        self.disconnect_all()
        return True

    def disconnect_all(self) -> None:
        """Close all connections, and drop the messages that wait."""
        self.floods += 1
        self.router.close()
        until = time.monotonic() + OPEN_S_MAX
        while True:
            try:
                self.router = self._open()
            except (OSError, zmq.ZMQError) as error:
                if error.errno != errno.EMFILE or time.monotonic() > until:
                    raise
                time.sleep(0.01)
            else:
                return

    def close(self) -> None:
        """Close the port and all connections."""
        self.router.close()
        self._port.close()

    def _open(self) -> Socket:
        size = self._message_bytes_max
        return tcp_router(self._context, self._port, size, self._domain, self._keys)
