"""Runs a test service and a minimal gRPC client over a real connection."""

import asyncio
import socket
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Coroutine
from contextlib import asynccontextmanager
from typing import Any

import ngh2
import uvloop
from google.protobuf.message import Message
from google.protobuf.wrappers_pb2 import BytesValue, Int64Value

from kvorum.gateways.connections import ConnectionTracker
from kvorum.gateways.etcd.calls import (
    Api,
    CallFailed,
    Context,
    Method,
    StatusCode,
    StreamMethod,
    UnaryMethod,
)
from kvorum.gateways.etcd.composite import Response
from kvorum.gateways.etcd.spool import Spool
from kvorum.gateways.etcd.transport.grpc import framed
from kvorum.gateways.etcd.transport.port import Port
from tests.etcd.gateway.large_response import large_txn_response

TIMEOUT_S = 20


class Service:
    """A test service that signals when one of its handlers is cancelled or finishes."""

    def __init__(self) -> None:
        self.ended = asyncio.Event()
        self.sent = self.waiting = 0
        self.spool = Spool()
        self.methods: list[Method] = [
            UnaryMethod("/test.Test/Call", "/v3/call", BytesValue, self.call),
            StreamMethod("/test.Test/Count", "/v3/count", Int64Value, self.count),
            UnaryMethod("/test.Test/Large", "", BytesValue, self.large),
            UnaryMethod("/test.Test/Lock", "", BytesValue, self.call, may_block=True),
        ]

    async def large(self, _: Message, __: Context) -> Response:
        """Return a response of several megabytes that is buffered in separate parts."""
        return large_txn_response(self.spool)

    async def call(self, request: Message, context: Context) -> Message:
        """Echo the request, unless its value is one of the commands "wait", "fail" or "context"."""
        assert isinstance(request, BytesValue)
        if request.value == b"wait":
            self.waiting += 1
            try:
                await asyncio.Event().wait()
            finally:
                self.ended.set()
                if b"cleanup-fails" in context.metadata:
                    raise CallFailed(StatusCode.UNAVAILABLE, "cannot release the lock")
        if request.value == b"fail":
            raise CallFailed(StatusCode.NOT_FOUND, "é: not found")
        if request.value == b"context":
            return BytesValue(value=context.metadata[b"hasleader"])
        return request

    async def count(self, requests: AsyncIterator[Message], _: Context) -> AsyncGenerator[Message]:
        """For each request, stream the integers from zero up to its value."""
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
    """A minimal gRPC client that exposes its HTTP/2 connection."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.reader, self.writer = reader, writer
        self.address: tuple[str, int] = writer.get_extra_info("peername")
        self.http2 = ngh2.Connection(ngh2.Role.CLIENT)
        self.http2.initiate_connection()
        self.bodies: dict[int, bytes] = {}
        self.trailers: dict[int, dict[bytes, bytes]] = {}

    def start_call(
        self, method: str, *messages: Message, is_last: bool = True, **metadata: str
    ) -> int:
        """Start a call and return its stream ID."""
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
        """Write pending frames to the socket."""
        self.writer.write(self.http2.data_to_send())

    async def until(self, condition: Callable[[], object]) -> None:
        """Process incoming frames until `condition` is true."""
        async with asyncio.timeout(TIMEOUT_S):
            while not condition():
                data = await self.reader.read(65_536)
                assert data, "the server has closed the connection"
                self.http2.receive_data(data)
                for event in self.http2.events():
                    self._handle_event(event)
                self.flush()

    async def result(self, stream: int) -> tuple[bytes, bytes, bytes]:
        """Wait for a call to finish and return its body, status code and error message."""
        await self.until(lambda: stream in self.trailers)
        trailers = self.trailers[stream]
        return self.bodies.get(stream, b""), trailers[b"grpc-status"], trailers[b"grpc-message"]

    def _handle_event(self, event: ngh2.Event) -> None:
        if isinstance(event, ngh2.DataReceived):
            self.bodies[event.stream_id] = self.bodies.get(event.stream_id, b"") + event.data
        elif isinstance(event, ngh2.TrailersReceived) or (
            isinstance(event, ngh2.ResponseReceived) and event.end_stream
        ):
            self.trailers[event.stream_id] = dict(event.headers)


Scenario = Callable[[Service, Port, GrpcClient], Coroutine[Any, Any, None]]


def run_scenario(scenario: Scenario, tracker: ConnectionTracker | None = None) -> None:
    """Start a server, connect a client and run `scenario` against them."""

    async def run() -> None:
        service = Service()
        port = Port(Api(service.methods, lambda: 1_572_864), tracker)
        listener = socket.create_server(("127.0.0.1", 0))
        await port.open(listener)
        try:
            async with connected(listener.getsockname()) as client:
                await scenario(service, port, client)
        finally:
            await port.close()

    uvloop.run(run())


@asynccontextmanager
async def connected(address: tuple[str, int]) -> AsyncIterator[GrpcClient]:
    reader, writer = await asyncio.open_connection(*address)
    try:
        yield GrpcClient(reader, writer)
    finally:
        writer.close()
