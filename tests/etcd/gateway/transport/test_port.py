"""gRPC calls over real connections: responses, cancellation, backpressure and shutdown."""

import asyncio
import gc
import gzip
import socket
from contextlib import AsyncExitStack, suppress
from typing import Any

import ngh2
import pytest
from google.protobuf.wrappers_pb2 import BytesValue, Int64Value

from kvorum.gateways.connections import ConnectionTracker
from kvorum.gateways.etcd.transport import connection as grpc_connection
from kvorum.gateways.etcd.transport.call_metrics import CallMetrics
from kvorum.gateways.etcd.transport.connection import UNSENT_BYTES_MAX, GrpcConnection
from kvorum.gateways.etcd.transport.grpc import framed
from kvorum.gateways.etcd.transport.port import Port
from tests.etcd.gateway.large_response import large_txn_response
from tests.etcd.gateway.transport.grpc_scenario import (
    TIMEOUT_S,
    GrpcClient,
    Service,
    connected,
    run_scenario,
)


def test_concurrent_calls_each_get_their_own_response_and_status():

    async def scenario(_: Service, __: Port, client: GrpcClient) -> None:
        many = [client.start_call("Call", BytesValue(value=b"%d" % n)) for n in range(200)]
        long = client.start_call("Call", BytesValue(value=bytes(2_000_000)))
        context = client.start_call("Call", BytesValue(value=b"context"), hasleader="true")
        failed = client.start_call("Call", BytesValue(value=b"fail"))
        empty = client.start_call("Call")
        unknown = client.start_call("Nothing", BytesValue())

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

    run_scenario(scenario)


def test_a_stream_delivers_its_responses_before_its_error():

    async def scenario(_: Service, __: Port, client: GrpcClient) -> None:
        stream = client.start_call("Count", Int64Value(value=2), is_last=False)
        responses = framed(Int64Value(value=0)) + framed(Int64Value(value=1))
        await client.until(lambda: client.bodies.get(stream) == responses)
        client.http2.send_data(stream, framed(Int64Value(value=-1)))
        client.flush()
        assert await client.result(stream) == (responses, b"11", b"negative")

    run_scenario(scenario)


def test_a_burst_of_responses_is_written_before_its_handler_waits(monkeypatch):
    count, sent_at_writes = grpc_connection.EARLY_WRITE_BYTES // 2, set()

    async def scenario(service: Service, _: Port, client: GrpcClient) -> None:
        monkeypatch.setattr(CallMetrics, "on_sent", lambda *_: sent_at_writes.add(service.sent))
        await client.result(client.start_call("Count", Int64Value(value=count)))

    run_scenario(scenario)

    assert 0 < len(sent_at_writes - {0, count}) < 10


def test_a_handler_is_cancelled_on_deadline_reset_and_disconnect():

    async def scenario(service: Service, _: Port, client: GrpcClient) -> None:
        client.start_call("Call", BytesValue(value=b"wait"), grpc_timeout="1M")
        late = client.start_call("Call", BytesValue(value=b"wait"), grpc_timeout="50m")
        assert (await client.result(late))[1] == b"4"
        await ended(service)

        cancelled = client.start_call("Call", BytesValue(value=b"wait"))
        await client.result(client.start_call("Call", BytesValue()))
        client.http2.reset_stream(cancelled)
        client.flush()
        await ended(service)

        stream = client.start_call("Count", Int64Value(value=1), is_last=False)
        await client.until(lambda: stream in client.bodies)
        client.writer.close()
        await ended(service)

    run_scenario(scenario)


def test_a_handler_that_fails_after_its_cancellation_is_not_logged_as_a_bug():
    async def scenario(service: Service, _: Port, client: GrpcClient) -> None:
        logged: list[dict[str, Any]] = []
        asyncio.get_running_loop().set_exception_handler(lambda _, error: logged.append(error))
        wait = BytesValue(value=b"wait")
        await client.result(client.start_call("Lock", wait, grpc_timeout="200m", cleanup_fails="1"))
        await service.ended.wait()
        await client.result(client.start_call("Call", BytesValue()))
        gc.collect()
        assert not logged

    run_scenario(scenario)


def test_a_slow_reader_pauses_its_handler_without_blocking_other_clients():

    async def scenario(service: Service, _: Port, slow: GrpcClient) -> None:
        stream = slow.start_call("Count", Int64Value(value=10**9))
        async with connected(slow.address) as other:
            await other.result(other.start_call("Call", BytesValue()))
        assert 0 < service.sent < UNSENT_BYTES_MAX
        sent = service.sent
        await slow.until(lambda: service.sent > sent + 10_000)
        slow.http2.reset_stream(stream)
        slow.flush()
        await ended(service)

    run_scenario(scenario)


def test_a_spooled_response_may_exceed_the_memory_budget():
    async def scenario(service: Service, port: Port, client: GrpcClient) -> None:
        stream = client.start_call("Large", BytesValue())
        assert await client.result(stream) == (framed(large_txn_response()), b"0", b"")
        assert not (port.connections.dropped or service.spool.memory_bytes)

    run_scenario(scenario, ConnectionTracker(10, buffered_bytes_max=1_000_000))


def test_a_client_that_stops_reading_a_spooled_response_loses_only_that_call(monkeypatch):
    monkeypatch.setattr(grpc_connection, "STALLED_S", 0.01)

    async def scenario(service: Service, _: Port, client: GrpcClient) -> None:
        stream = client.start_call("Large", BytesValue())
        events: list[ngh2.Event] = []
        async with asyncio.timeout(TIMEOUT_S):
            while not any(isinstance(event, ngh2.StreamClosed) for event in events):
                client.http2.receive_data(await client.reader.read(65_536))  # sends no credit
                events += client.http2.events()
        assert stream not in client.trailers
        assert (await client.result(client.start_call("Call", BytesValue())))[1] == b"0"
        assert not service.spool.memory_bytes

    run_scenario(scenario)


def test_only_the_client_that_exceeds_the_memory_budget_is_disconnected():

    async def scenario(_: Service, port: Port, other: GrpcClient) -> None:
        async with connected(other.address) as greedy:
            await greedy.result(greedy.start_call("Call", BytesValue()))
            for _number in range(10):
                greedy.start_call("Call", BytesValue(value=bytes(2_000_000)))
            with suppress(ConnectionError):
                while await greedy.reader.read(65_536):
                    pass
        assert (await other.result(other.start_call("Call", BytesValue())))[1] == b"0"
        assert port.connections.dropped == {"connections_closed_over_memory_budget": 1}

    run_scenario(scenario, ConnectionTracker(10, buffered_bytes_max=10_000_000))


LONG_REQUESTS = {"Count": Int64Value(), "Lock": BytesValue(value=b"wait")}


async def open_until_refused(client, method):
    """Return the streams of the calls that were admitted."""
    streams: list[int] = []
    while True:
        stream = client.start_call(method, LONG_REQUESTS[method], is_last=False)
        assert (await client.result(client.start_call("Call", BytesValue())))[1] == b"0"
        if stream in client.trailers:
            assert client.trailers[stream][b"grpc-status"] == b"8"
            return streams
        streams.append(stream)


@pytest.mark.parametrize(("method", "other_method"), [("Count", "Lock"), ("Lock", "Count")])
def test_long_calls_are_refused_before_they_fill_the_memory_budget(method, other_method):
    async def scenario(_: Service, port: Port, client: GrpcClient) -> None:
        established = await open_until_refused(client, method)
        async with connected(client.address) as newcomer:
            assert not await open_until_refused(newcomer, method)
            assert await open_until_refused(newcomer, other_method)
            for _number in range(100):  # the client leaves the refused streams open
                assert not await open_until_refused(newcomer, method)
            assert 450_000 <= port.connections.buffered_bytes < 475_000
            assert not client.trailers.keys() & set(established)

            for stream in established:
                client.http2.reset_stream(stream)
            assert len(await open_until_refused(client, method)) == len(established)
        assert not port.connections.dropped

    run_scenario(scenario, ConnectionTracker(10, buffered_bytes_max=500_000))


@pytest.mark.slow
def test_an_open_stream_survives_when_other_clients_exhaust_the_memory_budget():
    """The stalled clients are dropped, although each uses less memory than the healthy one."""

    async def scenario(_: Service, port: Port, healthy: GrpcClient) -> None:
        stream = healthy.start_call("Count", Int64Value(value=1), is_last=False)
        await healthy.until(lambda: stream in healthy.bodies)
        message = BytesValue(value=bytes(400_000))
        async with AsyncExitStack() as stack, asyncio.timeout(TIMEOUT_S):
            while not port.connections.dropped:
                if port.connections.buffered_bytes < 2_200_000:
                    _reader, stalled = await asyncio.open_connection(*healthy.address)
                    stack.callback(stalled.close)
                    stalled.write(b"POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 300000\r\n\r\n")
                    stalled.write(bytes(200_000))
                call = healthy.start_call("Call", message)
                assert await healthy.result(call) == (framed(message), b"0", b"")
                del healthy.bodies[call]
        healthy.http2.end_stream(stream)
        healthy.flush()
        assert (await healthy.result(stream))[1] == b"0"

    run_scenario(scenario, ConnectionTracker(100, buffered_bytes_max=2_000_000))


@pytest.mark.parametrize(
    ("method", "value", "padding"),
    [
        pytest.param("Call", None, 3_000, id="only headers"),
        pytest.param("Nothing", None, 3_000, id="refused but left open"),
        pytest.param("Count", None, 0, id="silent streams"),
        pytest.param("Lock", b"wait", 0, id="blocked calls"),
    ],
)
def test_open_calls_count_toward_the_memory_budget_until_they_end(method, value, padding):
    async def scenario(_: Service, port: Port, client: GrpcClient) -> None:
        messages = [] if value is None else [BytesValue(value=value)]
        streams = [
            client.start_call(method, *messages, is_last=False, padding="x" * padding)
            for _number in range(100)
        ]
        await client.result(client.start_call("Call", BytesValue()))
        assert port.connections.buffered_bytes > 100 * 4_000
        for stream in streams:
            client.http2.reset_stream(stream)
        await client.result(client.start_call("Call", BytesValue()))
        assert port.connections.buffered_bytes == 0

    run_scenario(scenario)


def test_a_gzip_request_is_served_and_counts_with_its_full_size():
    async def scenario(service: Service, port: Port, client: GrpcClient) -> None:
        def start(method: str, message: bytes) -> int:
            stream = client.start_call(method, is_last=False, grpc_encoding="gzip")
            data = gzip.compress(message)
            client.http2.send_data(stream, b"\1" + len(data).to_bytes(4) + data, end_stream=True)
            client.flush()
            return stream

        large = BytesValue(value=bytes(1_000_000))
        # The last value of a field wins.
        start("Lock", large.SerializeToString() + BytesValue(value=b"wait").SerializeToString())
        echo = start("Call", large.SerializeToString())
        assert await client.result(echo) == (framed(large), b"0", b"")
        assert service.waiting == 1
        assert port.connections.buffered_bytes > 1_000_000

    run_scenario(scenario)


def test_a_backlog_of_stream_messages_does_not_block_other_tasks():
    async def run() -> None:
        backlog = [b""] * 100_000
        requests = grpc_connection.RequestStream(backlog.pop, BytesValue)
        other = asyncio.create_task(asyncio.sleep(0))
        while not other.done():
            await anext(requests)
        assert len(backlog) > 90_000

    asyncio.run(run())


def test_refused_connections_are_counted_in_the_metrics():

    async def scenario(_: Service, port: Port, client: GrpcClient) -> None:
        stream = client.start_call("Count", Int64Value(value=1), is_last=False)
        await client.until(lambda: stream in client.bodies)
        async with connected(client.address) as refused:
            assert await refused.reader.read() == b""
        client.writer.close()
        await port.connections.is_empty.wait()

        reader, writer = await asyncio.open_connection(*client.address)
        writer.write(b"GET /metrics HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n")
        lines = (await reader.read()).decode().splitlines()
        writer.close()
        assert 'kvorum_etcd_connections_dropped_total{reason="refused"} 1.0' in lines
        assert 'kvorum_etcd_connections_dropped_total{reason="memory"} 0.0' in lines
        assert "kvorum_etcd_connections 1.0" in lines

    run_scenario(scenario, ConnectionTracker(1))


def test_a_connection_with_a_partly_sent_response_is_not_evicted():
    """The handler has returned, but the stream stays open until the client has read it all."""

    async def scenario(_: Service, port: Port, client: GrpcClient) -> None:
        message = BytesValue(value=bytes(2_000_000))
        stream = client.start_call("Call", message)
        await client.until(lambda: stream in client.bodies)
        async with connected(client.address) as refused:
            assert await refused.reader.read() == b""
        assert port.connections.dropped == {"connections_refused_at_limit": 1}
        assert await client.result(stream) == (framed(message), b"0", b"")

    run_scenario(scenario, ConnectionTracker(1))


def test_closing_the_port_fails_streams_and_sends_goaway():

    async def scenario(_: Service, port: Port, client: GrpcClient) -> None:
        stream = client.start_call("Count", Int64Value(value=1), is_last=False)
        await client.until(lambda: stream in client.bodies)
        closing = asyncio.ensure_future(port.close())
        assert (await client.result(stream))[1:] == (b"14", b"etcdserver: server stopped")
        assert not client.http2.can_send_request
        client.http2.end_stream(stream)
        client.flush()
        await closing
        assert await client.reader.read() == b""

    run_scenario(scenario)


def test_http1_is_detected_even_if_the_request_arrives_slowly():

    async def scenario(_: Service, __: Port, client: GrpcClient) -> None:
        reader, writer = await asyncio.open_connection(*client.address)
        for part in (
            b"P",
            b"OST /v3/call HTTP/1.1\r\nHost: x\r\nConnection: close\r\n",
            b'Content-Length: 16\r\n\r\n{"value":"YQ=="}',
        ):
            writer.write(part)
            await client.result(client.start_call("Call", BytesValue()))
        response = await reader.read()
        writer.close()
        assert response.startswith(b"HTTP/1.1 200")
        assert response.endswith(b'"YQ=="\n')

    run_scenario(scenario)


async def ended(service: Service) -> None:
    """Wait for a handler to end, and reset the signal."""
    async with asyncio.timeout(TIMEOUT_S):
        await service.ended.wait()
    service.ended.clear()


def test_nagles_algorithm_is_disabled():
    """Otherwise a client that creates watches one at a time waits 40 ms for each."""

    async def scenario(_: Service, port: Port, client: GrpcClient) -> None:
        await client.result(client.start_call("Call", BytesValue()))

        (connection,) = port.connections
        assert isinstance(connection, GrpcConnection)
        accepted = connection._transport.get_extra_info("socket")
        assert accepted.getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY)

    run_scenario(scenario)
