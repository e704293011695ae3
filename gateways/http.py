"""A small HTTP/1.1 server for the gateways, built on h11 and asyncio."""

import asyncio
from asyncio import StreamReader, StreamWriter
from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping
from contextlib import aclosing, suppress
from typing import NamedTuple
from urllib.parse import parse_qs, urlsplit

import h11

from ..config import join_endpoint, normalize_host
from .connections import ConnectionTracker

HEAD_BYTES_MAX = 16_384
"""The maximum size of the request line and headers. Larger requests get status 431."""

CONNECTIONS_MAX = 256
"""The connection limit of a server that is not given its own `ConnectionTracker`."""

IDLE_S = 75.0
"""How long a client may take to send a complete request, or to read pending response data."""

LINGER_S = 2.0
"""How long to keep reading from a client after rejecting its request, so that it gets the error."""

AHEAD_BYTES_MAX = 262_144
"""A client is disconnected if it pipelines more bytes than this while awaiting a response."""

READ_BYTES = 65_536


class HttpRequest(NamedTuple):
    """A request with its complete body.

    Header names are lowercase. The values of a repeated query parameter are joined with commas.
    """

    method: str
    path: str
    query: Mapping[str, str]
    headers: Mapping[str, str]
    body: bytes
    peer: str = ""  # the client's host:port


class HttpResponse(NamedTuple):
    """A response. If the body is a generator, it is streamed with backpressure."""

    status: int
    content_type: str
    body: bytes | AsyncGenerator[bytes]
    headers: tuple[tuple[str, str], ...] = ()


HttpHandler = Callable[[HttpRequest], Awaitable[HttpResponse]]


class HttpServer:
    """Serves HTTP/1.1 connections with one handler. Pipelined requests are handled in order.

    Args:
        handler: Produces the response to a request. It is cancelled if the client disconnects.
        body_bytes_max: The largest request body. Larger requests get status 413.
        tracker: Enforces connection limits, which may be shared with other protocols on the port.
    """

    def __init__(
        self, handler: HttpHandler, body_bytes_max: int, tracker: ConnectionTracker | None = None
    ) -> None:
        self._handler = handler
        self._body_bytes_max = body_bytes_max
        self._tracker = tracker or ConnectionTracker(CONNECTIONS_MAX)

    async def serve(self, reader: StreamReader, writer: StreamWriter) -> None:
        """Serve one connection until it closes. Pass this to `asyncio.start_server`."""
        connection = HttpConnection(reader, writer, self._tracker)
        try:
            # The client may disconnect, stall or violate the protocol.
            with suppress(OSError, TimeoutError, h11.ProtocolError):
                if self._tracker.admit(connection):
                    await self._serve(connection)
            await connection.close()
        finally:
            self._tracker.remove(connection)
            writer.close()

    async def _serve(self, connection: HttpConnection) -> None:
        while True:
            try:
                async with asyncio.timeout(IDLE_S):
                    request = await connection.read_request(self._body_bytes_max)
            except h11.RemoteProtocolError as error:
                body = f"{error}\n".encode()
                await connection.reject(HttpResponse(error.error_status_hint, "text/plain", body))
                return
            if request is None or not await connection.respond(self._handler(request)):
                return
            del request  # an idle connection must not keep a large body alive


class HttpConnection:
    """The server side of one HTTP/1.1 connection."""

    def __init__(
        self, reader: StreamReader, writer: StreamWriter, tracker: ConnectionTracker
    ) -> None:
        self._reader, self._writer, self._tracker = reader, writer, tracker
        self._protocol = h11.Connection(h11.SERVER, max_incomplete_event_size=HEAD_BYTES_MAX)
        host, port, *_ = writer.get_extra_info("peername") or ("", 0)  # None if disconnected
        self._peer = join_endpoint(normalize_host(host), port)
        self._is_head_request = False
        self._body_bytes = self._pipelined_bytes = 0
        self.idle_since: float | None = asyncio.get_running_loop().time()

    def abort(self) -> None:
        """Close the connection immediately, cancelling any request in progress."""
        self._writer.transport.abort()

    shutdown = abort

    async def close(self) -> None:
        """Close the connection, and wait until its file descriptor is free.

        A client can delay that by not reading, or by not confirming the end of a TLS session.
        """
        self.idle_since = asyncio.get_running_loop().time()
        self._writer.close()
        try:
            async with asyncio.timeout(IDLE_S):
                with suppress(OSError):
                    await self._writer.wait_closed()
        except TimeoutError:
            self.abort()

    async def read_request(self, body_bytes_max: int) -> HttpRequest | None:
        """Read the next request, or return None if the client has closed the connection.

        Raises:
            h11.RemoteProtocolError: The request is malformed or too large.
        """
        head = await self._next_event()
        if not isinstance(head, h11.Request):
            return None
        self._is_head_request = head.method == b"HEAD"
        if self._protocol.they_are_waiting_for_100_continue:
            await self._send(h11.InformationalResponse(status_code=100, headers=[]))
        body = bytearray()
        while isinstance(event := await self._next_event(), h11.Data):
            body += event.data
            self._body_bytes = len(body)
            self._report_buffered()
            if len(body) > body_bytes_max:
                message = f"request body is too large: send at most {body_bytes_max} bytes"
                raise h11.RemoteProtocolError(message, error_status_hint=413)
            if event.chunk_end:  # one read can hold thousands of chunks
                await asyncio.sleep(0)
        try:
            target = urlsplit(head.target.decode("latin-1"))
        except ValueError as error:
            raise h11.RemoteProtocolError(str(error)) from None
        headers = {name.decode(): value.decode("latin-1") for name, value in head.headers}
        parameters = parse_qs(target.query, keep_blank_values=True)
        query = {name: ",".join(values) for name, values in parameters.items()}
        return HttpRequest(
            head.method.decode(), target.path, query, headers, bytes(body), self._peer
        )

    async def respond(self, response: Awaitable[HttpResponse]) -> bool:
        """Await a response and send it, cancelling it if the client disconnects.

        Returns:
            Whether the connection can be reused for another request.
        """
        self.idle_since = None
        sender = asyncio.ensure_future(self._send_when_ready(response))
        reader = asyncio.ensure_future(self._read_ahead())
        try:
            await asyncio.wait({sender, reader}, return_when=asyncio.FIRST_COMPLETED)
            if sender.done():
                sender.result()
        finally:
            for task in (sender, reader):
                task.cancel()
                with suppress(asyncio.CancelledError, OSError):
                    await task
        return sender.done() and not sender.cancelled() and self._start_next_cycle()

    async def reject(self, response: HttpResponse) -> None:
        """Send an error response, then read and discard the rest of the client's request.

        Closing a socket with unread data sends a TCP reset, which could make the client lose the
        response.
        """
        await self._send_response(response)
        self._check_open()
        if self._writer.can_write_eof():  # TLS cannot
            self._writer.write_eof()
        async with asyncio.timeout(LINGER_S):
            while await self._reader.read(READ_BYTES):
                pass

    async def _read_ahead(self) -> None:
        """Buffer pipelined requests until the client disconnects or sends too much."""
        self._pipelined_bytes = len(self._protocol.trailing_data[0])
        while self._pipelined_bytes <= AHEAD_BYTES_MAX and (
            data := await self._reader.read(READ_BYTES)
        ):
            self._protocol.receive_data(data)
            self._pipelined_bytes += len(data)
            self._report_buffered()

    async def _send_when_ready(self, response: Awaitable[HttpResponse]) -> None:
        await self._send_response(await response)

    async def _send_response(self, response: HttpResponse) -> None:
        status, content_type, body, extra_headers = response
        headers = [("Content-Type", content_type), *extra_headers]
        if isinstance(body, bytes):
            headers.append(("Content-Length", str(len(body))))
        await self._send(h11.Response(status_code=status, headers=headers))
        if isinstance(body, bytes):
            await self._send(h11.Data(data=b"" if self._is_head_request else body))
        else:
            async with aclosing(body):
                async for chunk in body:
                    await self._send(h11.Data(data=chunk))
        await self._send(h11.EndOfMessage())

    def _start_next_cycle(self) -> bool:
        if self._protocol.our_state is not h11.DONE or self._protocol.their_state is not h11.DONE:
            return False
        self._protocol.start_next_cycle()
        self.idle_since = asyncio.get_running_loop().time()
        self._body_bytes = self._pipelined_bytes = 0
        self._report_buffered()
        return True

    async def _next_event(self) -> object:
        while (event := self._protocol.next_event()) is h11.NEED_DATA:
            self._protocol.receive_data(await self._reader.read(READ_BYTES))
        return event

    async def _send(self, event: h11.Event) -> None:
        if data := self._protocol.send(event):
            self._check_open()
            self._writer.write(data)
            self._report_buffered()
            async with asyncio.timeout(IDLE_S):
                await self._writer.drain()
            self._report_buffered()

    def _check_open(self) -> None:
        if self._writer.is_closing():  # uvloop would raise RuntimeError on the next write
            raise ConnectionResetError

    def _report_buffered(self) -> None:
        transport = self._writer.transport
        if not transport.is_closing():
            received_bytes = self._body_bytes + self._pipelined_bytes
            self._tracker.set_buffered(self, received_bytes + transport.get_write_buffer_size())
