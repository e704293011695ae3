"""A listening port that limits how much memory its connections can consume.

libzmq accepts all incoming data, and buffers a multipart message until its last frame arrives. Its
own limit, RCVHWM, is unusable because a remote client could then trigger a crash in libzmq
(decision 0003). So when the node's memory has grown too much, the node closes the ROUTER socket,
which frees its buffers, and opens a new one. The TCP port stays open throughout.

This disconnects every client; well-behaved ones reconnect and retry. It is a last resort against
many abusive connections at once. inbox.py disconnects a single abusive client much earlier.
"""

import errno
import math
import socket
import time
from contextlib import ExitStack
from pathlib import Path

import zmq

from ...net.keys import CurveKeys
from ...net.local import SocketFile, listen_locally
from ...net.sockets import PEER_DOMAIN, Context, Socket, listen, tcp_router
from ...platforms.descriptors import DESCRIPTORS_RESERVED, has_descriptors_for_clients
from ...platforms.memory import allocated_bytes, trim_heap

GROWTH_BYTES_MAX = 536_870_912
"""All clients are disconnected each time the node's memory use grows by this many bytes."""

PEERS_GROWTH_BYTES_MAX = 2 * GROWTH_BYTES_MAX
"""Connections from other nodes are dropped when memory use grows by this many bytes.

This exceeds `GROWTH_BYTES_MAX`, so that clients are disconnected before nodes are.
"""


DESCRIPTORS_LEFT_MIN = DESCRIPTORS_RESERVED // 2
"""All clients are disconnected when fewer file descriptors than this are free.

Refusing new clients is not enough, because a stalled handshake holds its descriptor for 5 s.
"""

PEERS_DESCRIPTORS_LEFT_MIN = DESCRIPTORS_LEFT_MIN // 4

TRIM_DELAY_S = 1.0
"""How long libzmq gets to free a closed socket's buffers before the heap is trimmed."""

OPEN_S_MAX = 5.0
"""How long to retry reopening the socket while libzmq is still releasing the old descriptors."""


class Listener:
    """The port on which a node listens for clients, or the one for other nodes.

    It drops all connections if the process is running out of memory or file descriptors.

    Attributes:
        router: The port's ZeroMQ ROUTER socket. Dropping all connections replaces it with a new
            one.
        local_name: The name of the Unix socket, or None if there is none.
    """

    def __init__(
        self,
        context: Context,
        host: str,
        port: int,
        message_bytes_max: int,
        domain: bytes,
        keys: CurveKeys | None,
        local: Path | None = None,
    ) -> None:
        """Open the port, encrypted if `keys` are given, or raise `PortUnavailable`.

        There is no TCP port if `host` is empty. `local` is a Unix socket to listen on as well.
        """
        self.floods = 0  # how many times all connections were closed
        self._context = context
        self.message_bytes_max = message_bytes_max
        self._domain = domain
        self._keys = keys
        is_for_peers = domain == PEER_DOMAIN
        self._growth_bytes_max = PEERS_GROWTH_BYTES_MAX if is_for_peers else GROWTH_BYTES_MAX
        minimum = PEERS_DESCRIPTORS_LEFT_MIN if is_for_peers else DESCRIPTORS_LEFT_MIN
        self._descriptors_left_min = minimum
        self._baseline_bytes = allocated_bytes()
        with ExitStack() as stack:
            self._port = stack.enter_context(listen(host, port)) if host else None
            self._local_stack = stack.enter_context(ExitStack())
            self._local = self._local_stack.enter_context(listen_locally(local)) if local else None
            self._local_file = SocketFile(local, data=local.parent.parent) if local else None
            self._sockets = stack.pop_all()
        self._trim_at = math.inf
        self.port: int = self._port.getsockname()[1] if self._port else 0
        self.local_name: str | None = self._local.getsockname() if self._local else None
        self.is_encrypted = keys is not None
        self.router = self._open()

    def has_name_of(self, connection: socket.socket) -> bool:
        """Return whether a socket is bound to this listener's TCP port or Unix socket.

        A descriptor of either kind may be wrapped as AF_UNIX, whose address buffer fits both.
        """
        name = connection.getsockname()
        if isinstance(name, tuple):
            _host, port, *_ = name
            return bool(port == self.port)
        return bool(name == self.local_name)

    def enforce_limits(self) -> bool:
        """Drop all connections if the process is running out of memory or file descriptors.

        This protects the node against a flood of connections or messages.

        Returns:
            True if the connections were dropped. That replaces the port's ZeroMQ socket, so the
            caller must poll the new one.
        """
        size = allocated_bytes()
        if time.monotonic() >= self._trim_at:
            self._trim_at = math.inf
            trim_heap()
        self._baseline_bytes = min(self._baseline_bytes, size)
        is_small = size - self._baseline_bytes < self._growth_bytes_max
        if is_small and has_descriptors_for_clients(self._descriptors_left_min):
            return False
        self._baseline_bytes = size  # the baseline falls again as memory is freed
        self.disconnect_all()
        return True

    def restore_local_socket(self) -> bool:
        """Listen on the Unix socket again if its file was deleted, or raise `PortUnavailable`.

        Returns:
            True if it was deleted. All connections are then closed, and `router` is replaced.
        """
        if not (self._local_file and self._local_file.needs_recreating()):
            return False
        self._local_stack.close()
        self._local = self._local_stack.enter_context(listen_locally(self._local_file.path))
        self.local_name = self._local.getsockname()
        self.reopen(self._keys)
        return True

    def disconnect_all(self) -> None:
        """Close all connections, and drop their queued messages."""
        self.floods += 1
        self._trim_at = min(self._trim_at, time.monotonic() + TRIM_DELAY_S)
        self.reopen(self._keys)

    def reopen(self, keys: CurveKeys | None) -> None:
        """Close all connections, and accept new ones with these keys. This replaces `router`."""
        self._keys = keys
        self.router.close()
        deadline = time.monotonic() + OPEN_S_MAX
        while True:
            try:
                self.router = self._open()
            except (OSError, zmq.ZMQError) as error:
                if error.errno != errno.EMFILE or time.monotonic() > deadline:
                    raise
                time.sleep(0.01)
            else:
                return

    def close(self) -> None:
        """Close the port and all connections."""
        self.router.close()
        self._sockets.close()

    def _open(self) -> Socket:
        size = self.message_bytes_max
        return tcp_router(self._context, self._port, size, self._domain, self._keys, self._local)
