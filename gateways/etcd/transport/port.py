"""Serves gRPC and JSON over HTTP/1.1 on one port, detecting the protocol from the first bytes."""

import asyncio
import socket
import ssl
from asyncio import StreamReader, StreamReaderProtocol, Transport
from collections.abc import Callable
from contextlib import suppress
from enum import Enum, auto
from functools import partial
from typing import cast

from ....platforms.sockets import keep_alive
from ...connections import MALFORMED, ConnectionTracker, TrackedConnection, connection_limit
from ...http import HttpRequest, HttpResponse, HttpServer
from ..calls import Api
from .call_metrics import CallMetrics
from .connection import GrpcConnection
from .fairness import PENALTY_S, FairShare, MalformedCount
from .handshakes import ACCEPT_BATCH, HANDSHAKE_TIMEOUT_S, TlsServer
from .http2 import PREFACE
from .json_api import JsonApi, MalformedRequestResponse
from .long_calls import LongCalls
from .metrics import GatewayMetrics

MESSAGE_OVERHEAD_BYTES = 524_288
"""As in etcd, a gRPC message may be this much larger than the size limit for write requests."""

JSON_EXPANSION = 2
"""A JSON request may be this many times as large as a gRPC message, because it uses base64."""

SHUTDOWN_GRACE_S = 1.0
"""How long in-flight gRPC calls may continue after the port is closed."""

KEEPALIVE_IDLE_S, KEEPALIVE_INTERVAL_S, KEEPALIVE_PROBES = 30, 10, 3
"""These disconnect a client that is unreachable or stops reading for a minute."""

MONITORING_PATHS = ("/metrics", "/health", "/livez", "/readyz")


class Access(Enum):
    """What the clients of a listening socket can do."""

    FULL = auto()
    NO_CERTIFICATE_LOGIN = auto()  # a certificate admits a client, but does not identify a user
    MONITORING = auto()  # only metrics and health checks


class Port:
    """Serves etcd API methods over gRPC and JSON, and the gateway's `/metrics`, on one port.

    Args:
        api: The methods and metrics to serve.
        connections: Tracks and limits the open gRPC and JSON connections. By default, their maximum
            number is derived from the file descriptor limit.
    """

    def __init__(self, api: Api, connections: ConnectionTracker | None = None) -> None:
        self.connections = connections or ConnectionTracker(connection_limit())
        self._api = api
        self._methods = {method.path: method for method in api.methods}
        self._metrics = CallMetrics(api.methods)
        self._json_api = JsonApi(api.methods, self._metrics, self._json_bytes_max)
        self._fair_share = FairShare()
        self._long_calls = LongCalls(self.connections.buffered_bytes_max)
        self._servers: list[asyncio.Server | TlsServer] = []

    async def open(
        self,
        listener: socket.socket,
        tls: ssl.SSLContext | None = None,
        access: Access = Access.FULL,
    ) -> None:
        """Start accepting connections on a bound socket. Several sockets share the limits."""
        protocol_for = partial(self._protocol_for, access)
        detector = partial(ProtocolDetector, self.connections, protocol_for)
        if tls is not None:
            self._servers.append(TlsServer(listener, tls, self.connections, detector))
            return
        # uvloop accepts only one connection per socket and iteration, so use several duplicates.
        loop = asyncio.get_running_loop()
        self._servers += [
            await loop.create_server(detector, sock=duplicate, backlog=socket.SOMAXCONN)
            for duplicate in [listener, *(listener.dup() for _ in range(ACCEPT_BATCH - 1))]
        ]

    async def close(self) -> None:
        """Stop accepting connections, and close the open ones after a short grace period."""
        for server in self._servers:
            server.close()
        for connection in self.connections:
            connection.shutdown()
        with suppress(TimeoutError):
            async with asyncio.timeout(SHUTDOWN_GRACE_S):
                await self.connections.is_empty.wait()
        for connection in self.connections:
            connection.abort()

    async def _handle_http(
        self, access: Access, malformed: MalformedCount, request: HttpRequest
    ) -> HttpResponse:
        if access is Access.MONITORING and not request.path.startswith(MONITORING_PATHS):
            return HttpResponse(404, "text/plain", b"Not Found\n")
        if request.path == "/metrics":
            others = [*await self._api.node_metrics(), *self._metrics.collect()]
            return GatewayMetrics(self.connections, others).respond(request)
        if request.method == "POST":  # health checks are no reason to limit other connections
            self._fair_share.on_call(self._json_api)
        response = await self._json_api.handle(request)
        if isinstance(response, MalformedRequestResponse):
            await asyncio.sleep(PENALTY_S)  # the connection's next request waits for this response
            if malformed.add():
                self.connections.count_drop(MALFORMED)
                return response._replace(headers=(("Connection", "close"),))
        return response

    def _protocol_for(self, access: Access, first_bytes: bytes) -> asyncio.Protocol:
        if first_bytes.startswith(PREFACE) and access is not Access.MONITORING:
            return GrpcConnection(
                self._methods,
                self.connections,
                self._fair_share,
                self._message_bytes_max,
                self._metrics,
                long_calls=self._long_calls,
                has_certificate_login=access is Access.FULL,
            )
        handle = partial(self._handle_http, access, MalformedCount())
        server = HttpServer(handle, self._json_bytes_max(), self.connections)
        return StreamReaderProtocol(StreamReader(), server.serve)

    def _message_bytes_max(self) -> int:
        return self._api.request_bytes_max() + MESSAGE_OVERHEAD_BYTES

    def _json_bytes_max(self) -> int:
        return JSON_EXPANSION * self._message_bytes_max()


class ProtocolDetector(asyncio.Protocol):
    """Handles a new connection until its first bytes show whether it uses HTTP/2 or HTTP/1.1.

    For a TLS connection, it takes the place of `handshake` in the tracker.
    """

    def __init__(
        self,
        tracker: ConnectionTracker,
        protocol_for: Callable[[bytes], asyncio.Protocol],
        handshake: TrackedConnection | None = None,
    ) -> None:
        self._handshake = handshake
        self._tracker, self._protocol_for = tracker, protocol_for
        self._received = b""
        self._loop = asyncio.get_running_loop()
        self.idle_since: float | None = self._loop.time()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Configure the socket and apply the connection limit."""
        self._transport = cast("Transport", transport)
        self._timer = self._loop.call_later(HANDSHAKE_TIMEOUT_S, self.abort)
        _set_tcp_options(transport.get_extra_info("socket"))
        if self._handshake is not None:
            self._tracker.remove(self._handshake)
        self._tracker.admit(self)

    def data_received(self, data: bytes) -> None:
        """Hand the connection to the right protocol once enough bytes have arrived."""
        self._received += data
        if len(self._received) < len(PREFACE) and PREFACE.startswith(self._received):
            return
        self.connection_lost(None)
        protocol = self._protocol_for(self._received)
        self._transport.set_protocol(protocol)
        protocol.connection_made(self._transport)
        protocol.data_received(self._received)

    def connection_lost(self, _: Exception | None) -> None:
        """Cancel the timeout and stop tracking the connection."""
        self._timer.cancel()
        self._tracker.remove(self)

    def abort(self) -> None:
        """Close the connection immediately."""
        self._transport.abort()

    shutdown = abort


def _set_tcp_options(connection: socket.socket) -> None:
    with suppress(OSError):  # macOS rejects options once the client has reset the connection
        # asyncio does not always set TCP_NODELAY. Without it, a response may wait 40 ms for an ACK.
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        keep_alive(connection, KEEPALIVE_IDLE_S, KEEPALIVE_INTERVAL_S, KEEPALIVE_PROBES)
