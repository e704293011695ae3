"""Sends any bytes as a call over gRPC or JSON, each on a new connection, and discards the reply."""

import asyncio
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager, suppress
from typing import NamedTuple

import ngh2

from kvorum.gateways.etcd.calls import Method, UnaryMethod

READ_BYTES = 262_144

SILENCE_S = 0.1
"""A call that may never end, such as a watch, is abandoned after this long without a response."""

TIMEOUT_S = 900.0
"""Any other call fails the run after this long without a response. Counting slows it down a lot."""


class Call(NamedTuple):
    """A request, as it is sent."""

    method: Method
    headers: Mapping[str, str]
    body: bytes


Address = tuple[str, int]


async def call_grpc(address: Address, call: Call) -> int:
    """Make a gRPC call, and return the number of bytes that were received."""
    http2 = ngh2.Connection(ngh2.Role.CLIENT)
    http2.initiate_connection()
    http2.set_local_window_size(2**30)
    headers = {":method": "POST", ":scheme": "http", ":authority": "x", ":path": call.method.path}
    headers |= {"content-type": "application/grpc", **call.headers}
    stream = http2.send_request([(name.encode(), text.encode()) for name, text in headers.items()])
    http2.send_data(stream, call.body, end_stream=True)
    received = 0
    async with _connected(address) as (reader, writer):
        writer.write(http2.data_to_send())
        while data := await _read(reader, call.method):
            received += len(data)
            http2.receive_data(data)
            if any(map(_is_end, http2.events())):
                break
            writer.write(http2.data_to_send())
    return received


async def call_json(address: Address, call: Call) -> int:
    """Make a JSON call, and return the number of bytes that were received."""
    headers = {"host": "x", "connection": "close", "content-length": len(call.body), **call.headers}
    lines = [f"POST {call.method.json_path} HTTP/1.1"]
    lines += [f"{name}: {text}" for name, text in headers.items()]
    received = 0
    async with _connected(address) as (reader, writer):
        writer.write("\r\n".join(lines).encode() + b"\r\n\r\n" + call.body)
        while data := await _read(reader, call.method):
            received += len(data)
    return received


def _is_end(event: ngh2.Event) -> bool:
    if isinstance(event, ngh2.ResponseReceived):
        return event.end_stream
    return isinstance(event, ngh2.TrailersReceived | ngh2.StreamClosed)


@asynccontextmanager
async def _connected(
    address: Address,
) -> AsyncIterator[tuple[asyncio.StreamReader, asyncio.StreamWriter]]:
    reader, writer = await asyncio.open_connection(*address)
    try:
        with suppress(ConnectionError):  # the gateway may hang up on an abusive client
            yield reader, writer
    finally:
        writer.transport.abort()


async def _read(reader: asyncio.StreamReader, method: Method) -> bytes:
    if isinstance(method, UnaryMethod) and not method.may_block:
        return await asyncio.wait_for(reader.read(READ_BYTES), TIMEOUT_S)
    with suppress(TimeoutError):
        return await asyncio.wait_for(reader.read(READ_BYTES), SILENCE_S)
    return b""
