"""One busy or misbehaving connection is limited, and equally busy ones are not."""

import asyncio
import math
from collections.abc import Callable
from contextlib import suppress

import pytest
from google.protobuf.wrappers_pb2 import BytesValue

from kvorum.gateways.connections import MALFORMED
from kvorum.gateways.etcd.transport import connection, fairness, port
from kvorum.gateways.etcd.transport.fairness import MALFORMED_MAX, RUNNING_MIN, Scheduler, Share
from kvorum.gateways.etcd.transport.grpc import framed
from kvorum.gateways.etcd.transport.port import Port
from tests.gateways.etcd.transport.test_port import (
    TIMEOUT_S,
    GrpcClient,
    Service,
    connected,
    run_scenario,
)

WAIT = BytesValue(value=b"wait")


@pytest.fixture(autouse=True)
def short_delays(monkeypatch):
    monkeypatch.setattr(fairness, "WINDOW_S", 0.02)
    monkeypatch.setattr(connection, "PENALTY_S", 0.001)
    monkeypatch.setattr(port, "PENALTY_S", 0.001)


async def call_until(client: GrpcClient, condition: Callable[[], object]) -> None:
    async with asyncio.timeout(TIMEOUT_S):
        while not condition():
            await client.result(client.start_call("Call", BytesValue()))


def test_a_flood_waits_only_while_a_modest_connection_is_active(monkeypatch):
    monkeypatch.setattr(fairness, "WINDOW_S", 0.25)

    async def scenario(service: Service, server: Port, modest: GrpcClient) -> None:
        await call_until(modest, lambda: server._scheduler.lightest)
        async with connected(modest.address) as greedy:
            for _ in range(99):
                greedy.start_call("Call", WAIT)
            last = greedy.start_call("Call", BytesValue())
            await call_until(modest, lambda: service.waiting >= RUNNING_MIN)
            await greedy.result(greedy.start_call("Lock", BytesValue()))
            assert service.waiting == RUNNING_MIN

            await greedy.result(last)
            assert service.waiting == 99

    run_scenario(scenario)


@pytest.mark.parametrize("calls", [[1_000], [200, 250, 300, 250]])
def test_connections_that_are_alone_or_equally_busy_are_not_limited(calls: list[int]):
    async def scenario() -> None:
        scheduler = Scheduler()
        shares = {Share(scheduler): count for count in calls}
        for share, count in shares.items():
            await share.acquire(count)
            share.charge(count / 1_000)
        scheduler._end_window()
        assert scheduler.running_max > max(calls)
        assert not scheduler.paced

    asyncio.run(scenario())


@pytest.mark.parametrize("has_turn", [False, True])
def test_a_call_that_is_cancelled_while_it_waits_frees_its_slot(has_turn: bool):
    async def scenario() -> None:
        scheduler = Scheduler()
        scheduler.running_max, share = 1, Share(scheduler)
        await share.acquire(1)
        waiting = asyncio.create_task(share.acquire(1))
        await asyncio.sleep(0)
        steps: list[Callable[[], object]] = [waiting.cancel, lambda: share.release(1)]
        for step in reversed(steps) if has_turn else steps:
            step()
        await asyncio.wait([waiting])
        assert (share._open, share._running) == (0, 0)

    asyncio.run(scenario())


def test_a_paced_connection_rests_and_loses_no_input(monkeypatch):
    monkeypatch.setattr(fairness, "READING_S_MIN", 0)
    monkeypatch.setattr(fairness, "IMBALANCE_MAX", 0)
    monkeypatch.setattr(fairness, "QUANTUM_S", 0)
    monkeypatch.setattr(fairness, "RUNNING_MIN", math.inf)
    message = BytesValue(value=bytes(range(256)) * 1_000)

    async def scenario(_: Service, server: Port, client: GrpcClient) -> None:
        await call_until(client, lambda: server._scheduler.paced)
        assert await client.result(client.start_call("Call", message)) == (
            framed(message),
            b"0",
            b"",
        )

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


def test_waiting_requests_count_as_buffered_memory():
    async def scenario() -> None:
        scheduler = Scheduler()
        scheduler.running_max, share = 1, Share(scheduler)
        await share.acquire(5)
        waiting = asyncio.create_task(share.acquire(3))
        await asyncio.sleep(0)
        assert share.waiting_bytes == 2 * fairness.BYTES_PER_CALL

        share.release(5)
        await waiting
        assert share.waiting_bytes == 0

    asyncio.run(scenario())
