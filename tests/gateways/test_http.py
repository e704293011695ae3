"""gateways/http.py over real connections."""

import asyncio
from collections.abc import AsyncGenerator
from contextlib import suppress

import pytest

from kvorum.gateways import http
from kvorum.gateways.http import HEAD_BYTES_MAX, HttpRequest, HttpResponse, HttpServer

BODY_BYTES_MAX = 1000


async def echo(request: HttpRequest) -> HttpResponse:
    """Tell what was asked."""
    told = f"{request.method} {request.path} {dict(request.query)} {len(request.body)}"
    return HttpResponse(200, "text/plain", told.encode())


async def exchange(sent: bytes, handler=echo) -> bytes:
    """All that a server answers to these bytes, until it closes the connection."""
    server = HttpServer(handler, BODY_BYTES_MAX)
    listening = await asyncio.start_server(server.serve, "127.0.0.1", 0)
    async with listening:
        reader, writer = await asyncio.open_connection(*listening.sockets[0].getsockname())
        writer.write(sent)
        received = await reader.read()
        writer.close()
    return received


LAST = b"GET /last HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n"


@pytest.mark.parametrize(
    ("sent", "expected"),
    [
        pytest.param(b"", [b"GET /last {} 0"], id="one"),
        pytest.param(
            b"POST /a?b=%20c&d HTTP/1.1\r\nHost: x\r\nContent-Length: 3\r\n\r\nabc",
            [b"POST /a {'b': ' c', 'd': ''} 3", b"GET /last"],
            id="query and body, then another request",
        ),
        pytest.param(b"HEAD /a HTTP/1.1\r\nHost: x\r\n\r\n", [b"200", b"/last"], id="no body"),
        pytest.param(
            b"POST / HTTP/1.1\r\nHost: x\r\nExpect: 100-continue\r\nContent-Length: 1\r\n\r\na",
            [b"HTTP/1.1 100", b"POST / {} 1"],
            id="a client that asks before it sends",
        ),
        pytest.param(
            b"POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 1001\r\n\r\n" + b"a" * 1001,
            [b"HTTP/1.1 413", b"at most 1000 bytes"],
            id="a long body",
        ),
        pytest.param(
            b"GET / HTTP/1.1\r\nHost: x\r\nA: " + b"a" * 20 * HEAD_BYTES_MAX,
            [b"HTTP/1.1 431"],
            id="head",
        ),
        pytest.param(b"\x00garbage\r\n\r\n", [b"HTTP/1.1 400"], id="not HTTP"),
        pytest.param(b"GET //[ HTTP/1.1\r\nHost: x\r\n\r\n", [b"HTTP/1.1 400"], id="not a URL"),
    ],
)
def test_answers(sent: bytes, expected: list[bytes]):
    """Requests of one connection are answered in order; what is refused ends the connection."""
    received = asyncio.run(exchange(sent + LAST))
    places = [received.find(part) for part in expected]
    assert -1 not in places
    assert places == sorted(places)


@pytest.mark.parametrize("behind", [b"", LAST], ids=["alone", "with a request behind it"])
def test_a_stream_ends_with_its_reader(behind):
    """The handler's generator is closed as soon as nobody reads."""

    async def run() -> None:
        ended = asyncio.Event()

        async def pieces() -> AsyncGenerator[bytes, None]:
            try:
                yield b"first"
                await asyncio.Event().wait()
            finally:
                ended.set()

        async def stream(_: HttpRequest) -> HttpResponse:
            return HttpResponse(200, "text/plain", pieces())

        server = HttpServer(stream, BODY_BYTES_MAX)
        async with await asyncio.start_server(server.serve, "127.0.0.1", 0) as listening:
            reader, writer = await asyncio.open_connection(*listening.sockets[0].getsockname())
            writer.write(LAST)
            assert await reader.readuntil(b"first")
            writer.write(behind)
            writer.close()
            async with asyncio.timeout(10):
                await ended.wait()

    asyncio.run(run())


def test_requests_behind_a_slow_answer_have_a_bound():
    """O3: the server closes the connection."""

    async def never(_: HttpRequest) -> HttpResponse:
        return await asyncio.Future()

    flood = exchange(LAST + bytes(http.AHEAD_BYTES_MAX + 1), never)
    assert asyncio.run(asyncio.wait_for(flood, 10)) == b""


def test_silent_strangers_keep_nobody_out(monkeypatch):
    """O3: for one connection too many, the one goes whose last request is the oldest."""
    monkeypatch.setattr(http, "CONNECTIONS_MAX", 3)
    ask = LAST.replace(b"close", b"keep-alive")

    async def run() -> None:
        server = HttpServer(echo, BODY_BYTES_MAX)
        async with await asyncio.start_server(server.serve, "127.0.0.1", 0) as listening:
            address = listening.sockets[0].getsockname()
            silent = [await asyncio.open_connection(*address) for _ in range(3)]
            for number, (reader, writer) in enumerate([silent[0], *silent]):
                writer.write(ask)
                assert await reader.readuntil(b"/last {} 0"), number
            reader, writer = await asyncio.open_connection(*address)
            writer.write(ask)
            async with asyncio.timeout(10):
                assert await reader.readuntil(b"/last {} 0")
                with suppress(ConnectionError):
                    assert await silent[0][0].read() == b""
            for _, each in [*silent, (reader, writer)]:
                each.close()

    asyncio.run(run())
