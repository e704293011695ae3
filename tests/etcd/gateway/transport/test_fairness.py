"""One busy or misbehaving connection is limited."""

import asyncio
from collections.abc import Callable
from contextlib import suppress

import pytest
from google.protobuf.wrappers_pb2 import BytesValue

from kvorum.gateways.connections import MALFORMED
from kvorum.gateways.etcd.transport import connection, fairness, port
from kvorum.gateways.etcd.transport.fairness import MALFORMED_MAX, RUNNING_MAX
from kvorum.gateways.etcd.transport.grpc import framed
from kvorum.gateways.etcd.transport.port import Port
from tests.etcd.gateway.transport.grpc_scenario import (
    TIMEOUT_S,
    GrpcClient,
    Service,
    connected,
    run_scenario,
)

WAIT = BytesValue(value=b"wait")


@pytest.fixture(autouse=True)
def short_delays(monkeypatch):
    monkeypatch.setattr(connection, "PENALTY_S", 0.001)
    monkeypatch.setattr(port, "PENALTY_S", 0.001)


async def call_until(client: GrpcClient, condition: Callable[[], object]) -> None:
    async with asyncio.timeout(TIMEOUT_S):
        while not condition():
            await client.result(client.start_call("Call", BytesValue()))


def test_a_flood_waits_only_while_another_connection_is_active(monkeypatch):
    monkeypatch.setattr(fairness, "ALONE_S", TIMEOUT_S)

    async def scenario(service: Service, _: Port, modest: GrpcClient) -> None:
        async with connected(modest.address) as greedy:
            await greedy.result(greedy.start_call("Call", BytesValue()))  # learns the stream limit
            for _number in range(2 * RUNNING_MAX):
                greedy.start_call("Call", WAIT)
            await call_until(modest, lambda: service.waiting >= RUNNING_MAX)
            await greedy.result(greedy.start_call("Lock", BytesValue()))
            assert service.waiting == RUNNING_MAX

            monkeypatch.setattr(fairness, "ALONE_S", 0)
            await greedy.result(greedy.start_call("Call", BytesValue()))
            assert service.waiting == 2 * RUNNING_MAX

    run_scenario(scenario)


def test_a_waiting_request_counts_as_buffered_memory_until_it_is_cancelled(monkeypatch):
    monkeypatch.setattr(fairness, "ALONE_S", TIMEOUT_S)
    monkeypatch.setattr(fairness, "RUNNING_MAX", 0)

    async def scenario(_: Service, server: Port, client: GrpcClient) -> None:
        sizes: list[int] = []
        monkeypatch.setattr(server.connections, "set_buffered", lambda _, size: sizes.append(size))
        stream = client.start_call("Call", BytesValue(value=bytes(10_000)))
        for _number in range(2):
            await client.result(client.start_call("Lock", BytesValue()))
        assert sizes[-1] >= 10_000

        client.http2.reset_stream(stream)
        await client.result(client.start_call("Lock", BytesValue()))
        assert sizes[-1] == 0

    run_scenario(scenario)


def test_input_that_takes_many_turns_arrives_whole(monkeypatch):
    monkeypatch.setattr(fairness, "TURN_S", 1e-9)
    message = BytesValue(value=bytes(range(256)) * 1_000)

    async def scenario(_: Service, __: Port, client: GrpcClient) -> None:
        result = await client.result(client.start_call("Call", message))
        assert result == (framed(message), b"0", b"")

    run_scenario(scenario)


@pytest.mark.parametrize("method", ["Call", "Count"])
def test_a_connection_that_keeps_sending_undecodable_messages_is_closed(method: str):
    async def scenario(_: Service, server: Port, client: GrpcClient) -> None:
        def send_junk() -> int:
            stream = client.start_call(method, is_last=False)
            client.http2.send_data(stream, b"\0\0\0\0\1\xff", end_stream=True)
            client.flush()
            return stream

        for _number in range(MALFORMED_MAX - 1):
            assert (await client.result(send_junk()))[1] == b"13"
        send_junk()
        with suppress(ConnectionError):
            await asyncio.wait_for(client.reader.read(), TIMEOUT_S)
        assert server.connections.dropped == {MALFORMED: 1}

    run_scenario(scenario)


def test_a_connection_that_exceeds_the_header_limit_is_closed():
    async def scenario(_: Service, server: Port, client: GrpcClient) -> None:
        await client.result(client.start_call("Call", BytesValue()))
        client.start_call("Call", BytesValue(), is_last=True, **{f"h{n}": "" for n in range(200)})
        with suppress(ConnectionError):
            await asyncio.wait_for(client.reader.read(), TIMEOUT_S)
        assert server.connections.dropped == {MALFORMED: 1}

    run_scenario(scenario)


def test_a_connection_that_keeps_sending_invalid_json_is_closed():
    async def scenario(_: Service, server: Port, client: GrpcClient) -> None:
        reader, writer = await asyncio.open_connection(*client.address)
        writer.write(b"POST /v3/call HTTP/1.1\r\nHost: x\r\nContent-Length: 1\r\n\r\n{" * 20)
        responses = await asyncio.wait_for(reader.read(), TIMEOUT_S)
        writer.close()
        assert responses.count(b"HTTP/1.1 400") == MALFORMED_MAX
        assert server.connections.dropped == {MALFORMED: 1}

    run_scenario(scenario)
