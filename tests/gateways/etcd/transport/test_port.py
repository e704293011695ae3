"""gateways/etcd/transport over real connections: calls, what ends them, and what bounds them."""

import asyncio
import socket
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Coroutine
from contextlib import asynccontextmanager, suppress
from typing import Any

import ngh2
from google.protobuf.message import Message
from google.protobuf.wrappers_pb2 import BytesValue, Int64Value

from kvorum.gateways.etcd.calls import (
    CallFailed,
    Context,
    Method,
    StatusCode,
    StreamMethod,
    UnaryMethod,
)
from kvorum.gateways.etcd.transport.connection import UNSENT_BYTES_MAX, GrpcConnection
from kvorum.gateways.etcd.transport.grpc import framed
from kvorum.gateways.etcd.transport.port import Port

WITHIN_S = 20


class Service:
    """Methods that do what their message says, and remember what was ended."""

    def __init__(self) -> None:
        self.ended = asyncio.Event()
        self.sent = 0
        self.methods: list[Method] = [
            UnaryMethod("/test.Test/Call", "/v3/call", BytesValue, self.call),
            StreamMethod("/test.Test/Count", "/v3/count", Int64Value, self.count),
        ]

    async def call(self, request: Message, context: Context) -> Message:
        """Answer the same; but wait, fail or break if it says so."""
        assert isinstance(request, BytesValue)
        if request.value == b"wait":
            try:
                await asyncio.Event().wait()
            finally:
                self.ended.set()
        if request.value == b"fail":
            raise CallFailed(StatusCode.NOT_FOUND, "é: not found")
        if request.value == b"context":
            return BytesValue(value=context.metadata["hasleader"].encode())
        return request

    async def count(
        self, requests: AsyncIterator[Message], _: Context
    ) -> AsyncGenerator[Message, None]:
        """Count up to each number that comes."""
        try:
            async for request in requests:
                assert isinstance(request, Int64Value)
                if request.value < 0:
                    raise CallFailed(StatusCode.OUT_OF_RANGE, "negative")
                for number in range(request.value):
                    self.sent += 1
                    yield Int64Value(value=number)
        finally:
            self.ended.set()


class GrpcClient:
    """The client's side of ngh2, over a socket."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.reader, self.writer = reader, writer
        self.address: tuple[str, int] = writer.get_extra_info("peername")
        self.http2 = ngh2.Connection(ngh2.Role.CLIENT)
        self.http2.initiate_connection()
        self.bodies: dict[int, bytes] = {}
        self.trailers: dict[int, dict[bytes, bytes]] = {}

    def ask(self, method: str, *messages: Message, is_last: bool = True, **metadata: str) -> int:
        """Begin a call; returns its stream."""
        headers = [(b":method", b"POST"), (b":scheme", b"http"), (b":authority", b"x")]
        headers += [
            (b":path", f"/test.Test/{method}".encode()),
            (b"content-type", b"application/grpc"),
        ]
        headers += [
            (name.replace("_", "-").encode(), value.encode()) for name, value in metadata.items()
        ]
        stream = self.http2.send_request(headers)
        self.http2.send_data(stream, b"".join(map(framed, messages)), end_stream=is_last)
        self.flush()
        return stream

    def flush(self) -> None:
        """Send all that the server takes."""
        self.writer.write(self.http2.data_to_send())

    async def until(self, condition: Callable[[], object]) -> None:
        """Read until it holds."""
        async with asyncio.timeout(WITHIN_S):
            while not condition():
                data = await self.reader.read(65_536)
                assert data, "the server has closed the connection"
                self.http2.receive_data(data)
                for event in self.http2.events():
                    self._take(event)
                self.flush()

    async def result(self, stream: int) -> tuple[bytes, bytes, bytes]:
        """Its body, code and sentence."""
        await self.until(lambda: stream in self.trailers)
        trailers = self.trailers[stream]
        return self.bodies.get(stream, b""), trailers[b"grpc-status"], trailers[b"grpc-message"]

    def _take(self, event: ngh2.Event) -> None:
        if isinstance(event, ngh2.DataReceived):
            self.bodies[event.stream_id] = self.bodies.get(event.stream_id, b"") + event.data
        elif isinstance(event, ngh2.TrailersReceived) or (
            isinstance(event, ngh2.ResponseReceived) and event.end_stream
        ):
            self.trailers[event.stream_id] = dict(event.headers)


Scene = Callable[[Service, Port, GrpcClient], Coroutine[Any, Any, None]]


def play(scene: Scene) -> None:
    """Run a scene with a connected client."""

    async def run() -> None:
        service = Service()
        port = Port(service.methods)
        listener = socket.create_server(("127.0.0.1", 0))
        await port.open(listener)
        try:
            async with connected(listener.getsockname()) as client:
                await scene(service, port, client)
        finally:
            await port.close()

    asyncio.run(run())


@asynccontextmanager
async def connected(address: tuple[str, int]) -> AsyncIterator[GrpcClient]:
    """One more client."""
    reader, writer = await asyncio.open_connection(*address)
    try:
        yield GrpcClient(reader, writer)
    finally:
        writer.close()


def test_calls_are_answered():
    """Each with its answer, its code and its sentence; also many at once."""

    async def scene(_: Service, __: Port, client: GrpcClient) -> None:
        many = [client.ask("Call", BytesValue(value=b"%d" % n)) for n in range(200)]
        long = client.ask("Call", BytesValue(value=bytes(2_000_000)))
        context = client.ask("Call", BytesValue(value=b"context"), hasleader="true")
        failed = client.ask("Call", BytesValue(value=b"fail"))
        empty = client.ask("Call")
        unknown = client.ask("Nothing", BytesValue())

        for number, stream in enumerate(many):
            assert await client.result(stream) == (
                framed(BytesValue(value=b"%d" % number)),
                b"0",
                b"",
            )
        assert await client.result(long) == (framed(BytesValue(value=bytes(2_000_000))), b"0", b"")
        assert await client.result(context) == (framed(BytesValue(value=b"true")), b"0", b"")
        assert await client.result(failed) == (b"", b"5", b"%C3%A9: not found")
        assert (await client.result(empty))[1] == b"13"
        assert (await client.result(unknown))[1] == b"12"

    play(scene)


def test_a_stream_answers_while_it_is_asked():
    """It ends with its method, whose failure comes after the answers."""

    async def scene(_: Service, __: Port, client: GrpcClient) -> None:
        stream = client.ask("Count", Int64Value(value=2), is_last=False)
        answers = framed(Int64Value(value=0)) + framed(Int64Value(value=1))
        await client.until(lambda: client.bodies.get(stream) == answers)
        client.http2.send_data(stream, framed(Int64Value(value=-1)))
        client.flush()
        assert await client.result(stream) == (answers, b"11", b"negative")

    play(scene)


def test_a_call_ends_with_its_client():
    """When it is given up, when its time is over, and when the connection is gone."""

    async def scene(service: Service, _: Port, client: GrpcClient) -> None:
        client.ask("Call", BytesValue(value=b"wait"), grpc_timeout="1M")
        late = client.ask("Call", BytesValue(value=b"wait"), grpc_timeout="50m")
        assert (await client.result(late))[1] == b"4"
        await ended(service)

        given_up = client.ask("Call", BytesValue(value=b"wait"))
        await client.result(client.ask("Call", BytesValue()))
        client.http2.reset_stream(given_up)
        client.flush()
        await ended(service)

        stream = client.ask("Count", Int64Value(value=1), is_last=False)
        await client.until(lambda: stream in client.bodies)
        client.writer.close()
        await ended(service)

    play(scene)


def test_a_method_waits_for_its_reader():
    """A client that asks for more than it reads costs a bounded amount, and no other client."""

    async def scene(service: Service, _: Port, slow: GrpcClient) -> None:
        stream = slow.ask("Count", Int64Value(value=10**9))
        async with connected(slow.address) as other:
            await other.result(other.ask("Call", BytesValue()))
        assert 0 < service.sent < UNSENT_BYTES_MAX
        sent = service.sent
        await slow.until(lambda: service.sent > sent + 10_000)
        slow.http2.reset_stream(stream)
        slow.flush()
        await ended(service)

    play(scene)


def test_a_client_that_reads_no_answers_is_cut_off():
    """The others go on."""

    async def scene(_: Service, port: Port, other: GrpcClient) -> None:
        port.bounds.held_bytes_max = 10_000_000
        async with connected(other.address) as greedy:
            await greedy.result(greedy.ask("Call", BytesValue()))
            for _number in range(10):
                greedy.ask("Call", BytesValue(value=bytes(2_000_000)))
            with suppress(ConnectionError):
                while await greedy.reader.read(65_536):
                    pass
        assert (await other.result(other.ask("Call", BytesValue())))[1] == b"0"

    play(scene)


def test_a_closed_port_sends_its_clients_elsewhere():
    """Streams end with a reason, other calls get their answers, then the connections end."""

    async def scene(_: Service, port: Port, client: GrpcClient) -> None:
        stream = client.ask("Count", Int64Value(value=1), is_last=False)
        await client.until(lambda: stream in client.bodies)
        closing = asyncio.ensure_future(port.close())
        assert (await client.result(stream))[1:] == (b"14", b"etcdserver: server stopped")
        assert not client.http2.can_send_request
        client.http2.end_stream(stream)
        client.flush()
        await closing
        assert await client.reader.read() == b""

    play(scene)


def test_http_shares_the_port():
    """Whoever does not begin as HTTP/2 does is answered by HTTP/1.1, however slowly it begins."""

    async def scene(_: Service, __: Port, client: GrpcClient) -> None:
        reader, writer = await asyncio.open_connection(*client.address)
        for part in (
            b"P",
            b"OST /v3/call HTTP/1.1\r\nHost: x\r\nConnection: close\r\n",
            b'Content-Length: 6\r\n\r\n"YQ=="',
        ):
            writer.write(part)
            await client.result(client.ask("Call", BytesValue()))
        response = await reader.read()
        writer.close()
        assert response.startswith(b"HTTP/1.1 200")
        assert response.endswith(b'"YQ=="\n')

    play(scene)


async def ended(service: Service) -> None:
    """A method has ended since the last time."""
    async with asyncio.timeout(WITHIN_S):
        await service.ended.wait()
    service.ended.clear()


def test_an_answer_does_not_wait_for_the_ack_of_the_last_one():
    """Else a client that begins watches one after the other needs 40 ms for each."""

    async def scene(_: Service, port: Port, client: GrpcClient) -> None:
        await client.result(client.ask("Call", BytesValue()))

        (connection,) = port.bounds
        assert isinstance(connection, GrpcConnection)
        accepted = connection._transport.get_extra_info("socket")
        assert accepted.getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY)

    play(scene)
