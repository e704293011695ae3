"""Accepts TLS connections, and counts each toward the port's limit from its first moment.

An asyncio server reveals a TLS connection only after its handshake. Clients that never finish one
could therefore take every file descriptor.
"""

import asyncio
import socket
import ssl
from collections.abc import Callable
from contextlib import suppress

from ...connections import ConnectionTracker, TrackedConnection

HANDSHAKE_TIMEOUT_S = 10.0
"""How long a client has for the TLS handshake, and then again to send its first bytes."""

ACCEPT_BATCH = 8
"""The most connections accepted in one pass of the asyncio loop.

A new connection uses a file descriptor for a few iterations before it can be refused, so a large
batch would exhaust the reserved descriptors.
"""

ACCEPT_RETRY_S = 0.1


class Handshake:
    """A connection whose TLS handshake has not finished. It counts as idle."""

    def __init__(self, client: socket.socket) -> None:
        self._client = client
        self.idle_since: float | None = asyncio.get_running_loop().time()

    def abort(self) -> None:
        """Make the handshake fail, which closes the connection."""
        with suppress(OSError):  # it has just failed by itself
            self._client.shutdown(socket.SHUT_RDWR)

    shutdown = abort


class TlsServer:
    """Serves a bound socket until it is closed.

    Args:
        listener: The socket.
        tls: The server's TLS settings.
        tracker: Enforces the port's limits.
        protocol_after: Returns the protocol for a connection, given its handshake. Once it is
            connected, the protocol must take the handshake's place in the tracker.
    """

    def __init__(
        self,
        listener: socket.socket,
        tls: ssl.SSLContext,
        tracker: ConnectionTracker,
        protocol_after: Callable[[TrackedConnection], asyncio.Protocol],
    ) -> None:
        self._listener = listener
        self._tls = tls
        self._tracker = tracker
        self._protocol_after = protocol_after
        self._loop = asyncio.get_running_loop()
        self._tasks: set[asyncio.Task[None]] = set()  # the event loop keeps only weak references
        self._retry: asyncio.TimerHandle | None = None
        listener.setblocking(False)  # noqa: FBT003
        listener.listen(socket.SOMAXCONN)
        self._start_accepting()

    def close(self) -> None:
        """Stop accepting connections."""
        if self._retry is not None:
            self._retry.cancel()
        self._loop.remove_reader(self._listener.fileno())
        self._listener.close()

    def _start_accepting(self) -> None:
        self._loop.add_reader(self._listener.fileno(), self._accept)

    def _accept(self) -> None:
        for _ in range(ACCEPT_BATCH):
            try:
                client, _ = self._listener.accept()
            except BlockingIOError, ConnectionAbortedError:
                return
            except OSError:  # without a free descriptor, the listener would stay readable
                self._loop.remove_reader(self._listener.fileno())
                self._retry = self._loop.call_later(ACCEPT_RETRY_S, self._start_accepting)
                return
            handshake = Handshake(client)
            if self._tracker.admit(handshake):
                task = self._loop.create_task(self._shake_hands(client, handshake))
                self._tasks.add(task)
                task.add_done_callback(self._tasks.remove)
            else:
                client.close()

    async def _shake_hands(self, client: socket.socket, handshake: Handshake) -> None:
        try:
            with suppress(OSError):  # the event loop has closed the connection
                await self._loop.connect_accepted_socket(
                    lambda: self._protocol_after(handshake),
                    client,
                    ssl=self._tls,
                    ssl_handshake_timeout=HANDSHAKE_TIMEOUT_S,
                )
        finally:
            self._tracker.remove(handshake)
