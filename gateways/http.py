"""An HTTP/1.1 server for gateways: h11 reads the protocol, asyncio moves the bytes."""

import asyncio
import socket
from asyncio import StreamReader, StreamWriter
from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping
from contextlib import aclosing, suppress
from typing import NamedTuple
from urllib.parse import parse_qsl, urlsplit

import h11

HEAD_BYTES_MAX = 16_384
"""The most bytes of a request's first line and headers: 431 beyond."""

CONNECTIONS_MAX = 256
"""The most connections of a server; a new one closes the one whose last request is the oldest."""

IDLE_S = 75.0
"""A connection that sends no whole request for so long, or reads no answer, is closed."""

LINGER_S = 2.0
"""How long to read what follows a refused request."""

AHEAD_BYTES_MAX = 262_144
"""A connection that sends more while it waits for an answer is closed."""

READ_BYTES = 65_536


class HttpRequest(NamedTuple):
    """A request with its whole body; names of headers are in lower case."""

    method: str
    path: str
    query: Mapping[str, str]
    headers: Mapping[str, str]
    body: bytes


class HttpResponse(NamedTuple):
    """An answer; a body that is a generator is sent in pieces, while somebody reads."""

    status: int
    content_type: str
    body: bytes | AsyncGenerator[bytes, None]
    headers: tuple[tuple[str, str], ...] = ()


HttpHandler = Callable[[HttpRequest], Awaitable[HttpResponse]]


class HttpServer:
    """Answers the requests of many connections with one handler, those of one in their order."""

    def __init__(self, handler: HttpHandler, body_bytes_max: int) -> None:
        self._handler = handler
        self._body_bytes_max = body_bytes_max
        self._connections: dict[StreamWriter, None] = {}  # in the order of their last requests

    async def serve(self, reader: StreamReader, writer: StreamWriter) -> None:
        """Serve one connection until either side ends it; for asyncio.start_server."""
        if len(self._connections) >= CONNECTIONS_MAX:
            oldest = next(iter(self._connections))
            del self._connections[oldest]
            oldest.transport.abort()
        try:
            await self._serve(HttpConnection(reader, writer), writer)
        except (OSError, TimeoutError, h11.ProtocolError):
            pass  # the client has gone, or speaks something else
        finally:
            self._connections.pop(writer, None)
            writer.close()

    async def _serve(self, connection: "HttpConnection", writer: StreamWriter) -> None:
        while True:
            self._connections.pop(writer, None)
            self._connections[writer] = None
            try:
                async with asyncio.timeout(IDLE_S):
                    request = await connection.request(self._body_bytes_max)
            except h11.RemoteProtocolError as error:
                sentence = f"{error}\n".encode()
                await connection.refuse(
                    HttpResponse(error.error_status_hint, "text/plain", sentence)
                )
                return
            if request is None:
                return
            if not await connection.answer_unless_gone(self._handler(request)):
                return


async def serve_until(
    stopping: socket.socket, listener: socket.socket, handler: HttpHandler, body_bytes_max: int
) -> None:
    """Serve a port until `stopping` becomes readable; for actors/host/sidecars.py."""
    stopped = asyncio.Event()
    asyncio.get_running_loop().add_reader(stopping, stopped.set)
    server = HttpServer(handler, body_bytes_max)
    await asyncio.start_server(server.serve, sock=listener)
    await stopped.wait()


class HttpConnection:
    """One connection, between the bytes and its requests."""

    def __init__(self, reader: StreamReader, writer: StreamWriter) -> None:
        self._reader, self._writer = reader, writer
        self._protocol = h11.Connection(h11.SERVER, max_incomplete_event_size=HEAD_BYTES_MAX)
        self._has_no_body = False  # the answer to a HEAD

    async def request(self, body_bytes_max: int) -> HttpRequest | None:
        """The next request; None if the client has closed the connection."""
        head = await self._event()
        if not isinstance(head, h11.Request):
            return None
        self._has_no_body = head.method == b"HEAD"
        if self._protocol.they_are_waiting_for_100_continue:
            await self._send(h11.InformationalResponse(status_code=100, headers=[]))
        body = bytearray()
        while isinstance(event := await self._event(), h11.Data):
            body += event.data
            if len(body) > body_bytes_max:
                sentence = f"a body has at most {body_bytes_max} bytes here"
                raise h11.RemoteProtocolError(sentence, error_status_hint=413)
        try:
            target = urlsplit(head.target.decode("latin-1"))
        except ValueError as error:
            raise h11.RemoteProtocolError(str(error)) from None
        headers = {name.decode(): value.decode("latin-1") for name, value in head.headers}
        query = dict(parse_qsl(target.query, keep_blank_values=True))
        return HttpRequest(head.method.decode(), target.path, query, headers, bytes(body))

    async def answer_unless_gone(self, response: Awaitable[HttpResponse]) -> bool:
        """Answer, but stop as soon as the client has gone; returns whether it may ask again."""
        answering = asyncio.ensure_future(self._answer_when_ready(response))
        leaving = asyncio.ensure_future(self._read_ahead())
        try:
            await asyncio.wait({answering, leaving}, return_when=asyncio.FIRST_COMPLETED)
            if answering.done():
                answering.result()
        finally:
            for task in (answering, leaving):
                task.cancel()
                with suppress(asyncio.CancelledError, OSError):
                    await task
        return answering.done() and not answering.cancelled() and self._is_reusable()

    async def answer(self, response: HttpResponse) -> None:
        """Send one answer."""
        status, content_type, body, more = response
        headers = [("Content-Type", content_type), *more]
        if isinstance(body, bytes):
            headers.append(("Content-Length", str(len(body))))
        await self._send(h11.Response(status_code=status, headers=headers))
        if isinstance(body, bytes):
            await self._send(h11.Data(data=b"" if self._has_no_body else body))
        else:
            async with aclosing(body):
                async for piece in body:
                    await self._send(h11.Data(data=piece))
        await self._send(h11.EndOfMessage())

    async def refuse(self, response: HttpResponse) -> None:
        """Answer, and read on for a moment: closing at once could take the answer back."""
        await self.answer(response)
        self._writer.write_eof()
        async with asyncio.timeout(LINGER_S):
            while await self._reader.read(READ_BYTES):
                pass

    async def _read_ahead(self) -> None:
        """Keep the client's next requests; returns when it has gone, or has sent too many."""
        ahead = len(self._protocol.trailing_data[0])
        while ahead <= AHEAD_BYTES_MAX and (data := await self._reader.read(READ_BYTES)):
            self._protocol.receive_data(data)
            ahead += len(data)

    async def _answer_when_ready(self, response: Awaitable[HttpResponse]) -> None:
        await self.answer(await response)

    def _is_reusable(self) -> bool:
        if self._protocol.our_state is not h11.DONE or self._protocol.their_state is not h11.DONE:
            return False
        self._protocol.start_next_cycle()
        return True

    async def _event(self) -> object:
        while (event := self._protocol.next_event()) is h11.NEED_DATA:
            self._protocol.receive_data(await self._reader.read(READ_BYTES))
        return event

    async def _send(self, event: h11.Event) -> None:
        if data := self._protocol.send(event):
            self._writer.write(data)
            async with asyncio.timeout(IDLE_S):
                await self._writer.drain()
