"""A probe tells whether a port accepts new connections, however its host is named."""

import asyncio
import socket
import threading

import pytest

from kvorum.config import join_endpoint
from kvorum.net import resolver
from kvorum.net.addresses import bind, is_local
from kvorum.net.port_probe import PortProbe

TIMEOUT_S = 30
NAME = "leader.invalid"


@pytest.fixture(autouse=True)
def _isolate_lookups(monkeypatch):
    def refuse(*arguments: object):
        pytest.fail(f"asyncio has used a thread for {arguments}")

    monkeypatch.setattr(resolver, "_names", {})
    monkeypatch.setattr(asyncio.BaseEventLoop, "getaddrinfo", refuse)


def endpoint_of(server, host):
    return join_endpoint(host, server.getsockname()[1])


@pytest.mark.parametrize(
    ("host", "address"), [("127.0.0.1", "127.0.0.1"), ("localhost", "127.0.0.1"), ("::1", "::1")]
)
async def test_each_test_opens_a_new_connection_and_sends_nothing(host, address):
    if not is_local(address):
        pytest.skip("needs IPv6")
    probe = PortProbe()
    with bind(address, 0) as server:
        endpoint = endpoint_of(server, host)
        server.listen()
        assert await probe.accepts(endpoint, TIMEOUT_S)
        with server.accept()[0] as connection:
            connection.settimeout(TIMEOUT_S)
            assert connection.recv(1) == b""

    assert not await probe.accepts(endpoint, TIMEOUT_S)


async def test_the_next_address_of_a_name_is_tried_after_a_failure_and_then_kept(monkeypatch):
    monkeypatch.setattr(resolver, "look_up", lambda _: ("::1", "127.0.0.1"))
    probe = PortProbe()
    with socket.create_server(("127.0.0.1", 0)) as server:
        results = [await probe.accepts(endpoint_of(server, NAME), TIMEOUT_S) for _ in range(3)]

    assert results == [False, True, True]


async def test_a_slow_lookup_is_awaited_until_the_timeout(monkeypatch):
    def look_up(_):
        may_answer.wait(TIMEOUT_S)
        return ("127.0.0.1",)

    may_answer = threading.Event()
    monkeypatch.setattr(resolver, "look_up", look_up)
    probe = PortProbe()
    with socket.create_server(("127.0.0.1", 0)) as server:
        assert not await probe.accepts(endpoint_of(server, NAME), 0.05)

        asyncio.get_running_loop().call_soon(may_answer.set)
        assert await probe.accepts(endpoint_of(server, NAME), TIMEOUT_S)


async def test_a_connection_that_times_out_is_closed(monkeypatch):
    async def never_connect(connection, _):
        connections.append(connection)
        await asyncio.Event().wait()

    connections: list[socket.socket] = []
    monkeypatch.setattr(asyncio.get_running_loop(), "sock_connect", never_connect)

    assert not await PortProbe().accepts("127.0.0.1:1", 0.01)
    assert [each.fileno() for each in connections] == [-1]
