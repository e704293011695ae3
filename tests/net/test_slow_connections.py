"""Connecting over a link whose round trip is a second, because other traffic fills its buffer."""

import socket
import sys
from contextlib import ExitStack, suppress

import pytest
import zmq

from kvorum.net.sockets import PEER_DOMAIN, connect, local_monitor, tcp_dealer, tcp_router
from tests.support.waiting import DEADLINE_S, stays

pytestmark = pytest.mark.slow


@pytest.fixture
def context():
    context = zmq.Context()
    yield context
    context.destroy(linger=0)


@pytest.mark.skipif(sys.platform != "linux", reason="needs a full backlog to drop connections")
def test_a_tcp_connection_may_take_over_a_second(context):
    with socket.create_server(("127.0.0.1", 0), backlog=0) as port, ExitStack() as stack:
        with suppress(TimeoutError):
            while True:
                stack.enter_context(socket.create_connection(port.getsockname(), timeout=0.2))
        dealer = stack.enter_context(tcp_dealer(context, "", 4_096, None))
        events = stack.enter_context(local_monitor(dealer, zmq.EVENT_CLOSED))
        stack.callback(dealer.disable_monitor)

        connect(dealer, f"127.0.0.1:{port.getsockname()[1]}")

        stays(lambda: not events.poll(0), 1.1)


def test_both_ends_of_a_peer_connection_wait_several_seconds_for_the_handshake(context):
    with (
        socket.create_server(("127.0.0.1", 0)) as far_port,
        socket.create_server(("127.0.0.1", 0)) as own_port,
        tcp_dealer(context, f"127.0.0.1:{far_port.getsockname()[1]}", 4_096, None),
        tcp_router(context, own_port, 4_096, PEER_DOMAIN, None),
        far_port.accept()[0] as from_dealer,
        socket.create_connection(own_port.getsockname(), DEADLINE_S) as to_router,
    ):
        stays(lambda: is_open(from_dealer) and is_open(to_router), 4)


def is_open(connection: socket.socket) -> bool:
    connection.settimeout(0)
    try:
        return bool(connection.recv(4_096))
    except BlockingIOError:
        return True
