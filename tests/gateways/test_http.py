"""The HTTP/1.1 server, over real connections."""

import asyncio
from collections.abc import AsyncGenerator
from contextlib import suppress

import pytest

from kvorum.gateways import http
from kvorum.gateways.connections import ConnectionTracker
from kvorum.gateways.http import HEAD_BYTES_MAX, HttpRequest, HttpResponse, HttpServer

BODY_BYTES_MAX = 1000


async def echo(request: HttpRequest) -> HttpResponse:
    """Respond with a summary of the request."""
    summary = f"{request.method} {request.path} {dict(request.query)} {len(request.body)}"
    return HttpResponse(200, "text/plain", summary.encode())


async def exchange(sent: bytes, handler=echo, tracker: ConnectionTracker | None = None) -> bytes:
    """Send raw bytes to a new server and return all it sends before closing the connection."""
    server = HttpServer(handler, BODY_BYTES_MAX, tracker)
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
            b"POST /a?b=%20c&d&b=e HTTP/1.1\r\nHost: x\r\nContent-Length: 3\r\n\r\nabc",
            [b"POST /a {'b': ' c,e', 'd': ''} 3", b"GET /last"],
            id="query and body, then another request",
        ),
        pytest.param(b"HEAD /a HTTP/1.1\r\nHost: x\r\n\r\n", [b"200", b"/last"], id="no body"),
        pytest.param(
            b"POST / HTTP/1.1\r\nHost: x\r\nExpect: 100-continue\r\nContent-Length: 1\r\n\r\na",
            [b"HTTP/1.1 100", b"POST / {} 1"],
            id="100-continue",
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
def test_requests_are_served_in_order_until_one_is_rejected(sent: bytes, expected: list[bytes]):
    received = asyncio.run(exchange(sent + LAST))
    offsets = [received.find(part) for part in expected]
    assert -1 not in offsets
    assert offsets == sorted(offsets)


@pytest.mark.parametrize("pipelined", [b"", LAST], ids=["alone", "with a pipelined request"])
async def test_a_streaming_body_is_closed_when_the_client_disconnects(pipelined):
    ended = asyncio.Event()

    async def chunks() -> AsyncGenerator[bytes]:
        try:
            yield b"first"
            await asyncio.Event().wait()
        finally:
            ended.set()

    async def stream(_: HttpRequest) -> HttpResponse:
        return HttpResponse(200, "text/plain", chunks())

    server = HttpServer(stream, BODY_BYTES_MAX)
    async with await asyncio.start_server(server.serve, "127.0.0.1", 0) as listening:
        reader, writer = await asyncio.open_connection(*listening.sockets[0].getsockname())
        writer.write(LAST)
        assert await reader.readuntil(b"first")
        writer.write(pipelined)
        writer.close()
        async with asyncio.timeout(10):
            await ended.wait()


def test_too_much_pipelined_data_closes_the_connection():

    async def never(_: HttpRequest) -> HttpResponse:
        return await asyncio.Future()

    flood = exchange(LAST + bytes(http.AHEAD_BYTES_MAX + 1), never)
    assert asyncio.run(asyncio.wait_for(flood, 10)) == b""


async def test_a_full_server_evicts_the_connection_that_has_been_idle_longest(monkeypatch):
    monkeypatch.setattr(http, "CONNECTIONS_MAX", 3)
    request = LAST.replace(b"close", b"keep-alive")

    server = HttpServer(echo, BODY_BYTES_MAX)
    async with await asyncio.start_server(server.serve, "127.0.0.1", 0) as listening:
        address = listening.sockets[0].getsockname()
        idle = [await asyncio.open_connection(*address) for _ in range(3)]
        for number, (reader, writer) in enumerate([idle[0], *idle]):
            writer.write(request)
            assert await reader.readuntil(b"/last {} 0"), number
        reader, writer = await asyncio.open_connection(*address)
        writer.write(request)
        async with asyncio.timeout(10):
            assert await reader.readuntil(b"/last {} 0")
            with suppress(ConnectionError):
                assert await idle[0][0].read() == b""
        for _, each in [*idle, (reader, writer)]:
            each.close()


def test_request_bodies_count_towards_the_memory_budget():
    tracker = ConnectionTracker(1, buffered_bytes_max=100)
    request = b"POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 500\r\n\r\n" + bytes(101)
    assert asyncio.run(exchange(request, tracker=tracker)) == b""
    assert tracker.dropped == {"connections_closed_over_memory_budget": 1}
