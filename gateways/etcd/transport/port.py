"""One port for gRPC and for JSON over HTTP/1.1: the first bytes of a connection tell them apart."""

import asyncio
import socket
from asyncio import StreamReader, StreamReaderProtocol, Transport
from collections.abc import Iterable
from contextlib import suppress
from ssl import SSLContext
from typing import cast

from ...http import HttpServer
from ..calls import Method
from .bounds import CONNECTIONS_MAX, ConnectionBounds
from .connection import GrpcConnection
from .http2 import PREFACE
from .json_api import JsonApi

FIRST_BYTES_S = 10.0
"""A connection that does not say by then what it speaks is closed."""

JSON_BYTES_MAX = 4_194_304
"""Of one request: in base64 it is a third longer than in gRPC."""

LEAVE_S = 1.0
"""What calls have to end when the port is closed; then they are cut off."""

TCP_OPTIONS = {
    "TCP_KEEPIDLE": 30,
    "TCP_KEEPINTVL": 10,
    "TCP_KEEPCNT": 3,
    "TCP_USER_TIMEOUT": 60_000,
}
"""A client is forgotten when its machine is gone, or when it reads nothing, for a minute."""


class Port:
    """Serves these methods to every client that connects."""

    def __init__(self, methods: Iterable[Method]) -> None:
        methods = list(methods)
        self._methods = {method.path: method for method in methods}
        self._http = HttpServer(JsonApi(methods).answer, JSON_BYTES_MAX)
        self.bounds = ConnectionBounds()

    async def open(self, listener: socket.socket, tls: SSLContext | None = None) -> None:
        """Accept connections from now on."""
        self._server = await asyncio.get_running_loop().create_server(
            lambda: FirstBytes(self),
            sock=listener,
            backlog=CONNECTIONS_MAX,
            ssl=tls,
            ssl_handshake_timeout=FIRST_BYTES_S if tls else None,
        )

    async def close(self) -> None:
        """Accept no more, and send the clients elsewhere."""
        self._server.close()
        for connection in self.bounds:
            connection.leave()
        with suppress(TimeoutError):
            async with asyncio.timeout(LEAVE_S):
                await self.bounds.is_empty.wait()
        for connection in self.bounds:
            connection.abort()

    def protocol_for(self, first: bytes) -> asyncio.Protocol:
        """The protocol that serves a connection that begins like this."""
        if first.startswith(PREFACE):
            return GrpcConnection(self._methods, self.bounds)
        return StreamReaderProtocol(StreamReader(), self._http.serve)


class FirstBytes(asyncio.Protocol):
    """A connection that has not said yet what it speaks."""

    def __init__(self, port: Port) -> None:
        self._port = port
        self._received = b""
        self._loop = asyncio.get_running_loop()
        self.idle_since: float | None = self._loop.time()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """A client is there."""
        self._transport = cast("Transport", transport)
        self._timer = self._loop.call_later(FIRST_BYTES_S, self.abort)
        _set_options(transport.get_extra_info("socket"))
        self._port.bounds.enter(self)

    def data_received(self, data: bytes) -> None:
        """Hand the connection over, as soon as its protocol is clear."""
        self._received += data
        if len(self._received) < len(PREFACE) and PREFACE.startswith(self._received):
            return
        self.connection_lost(None)
        protocol = self._port.protocol_for(self._received)
        self._transport.set_protocol(protocol)
        protocol.connection_made(self._transport)
        protocol.data_received(self._received)

    def connection_lost(self, _: Exception | None) -> None:
        """It is no longer one of these."""
        self._timer.cancel()
        self._port.bounds.leave(self)

    def abort(self) -> None:
        """Close it at once."""
        self._transport.abort()

    leave = abort


def _set_options(connection: socket.socket) -> None:
    # asyncio sets this only for some listeners; without it an answer may wait 40 ms for an ACK.
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    for name, value in TCP_OPTIONS.items():
        if option := getattr(socket, name, None):  # not every system has them all
            connection.setsockopt(socket.IPPROTO_TCP, option, value)
