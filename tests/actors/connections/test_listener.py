"""What a node does when its connections use too much memory."""

import time

import pytest
import zmq

from kvorum.actors.connections import listener
from kvorum.actors.connections.listener import GROWTH_BYTES_MAX, Listener
from kvorum.actors.connections.zap import ZapActor
from kvorum.host.logging import EventLog
from kvorum.net.sockets import CLIENT_DOMAIN
from tests.support.waiting import DEADLINE_S

RESEND_MS = 50


class Connection:
    """A port with its ZAP handler, and a client that reconnects automatically."""

    def __init__(self) -> None:
        self.context = zmq.Context()
        self.zap = ZapActor(self.context, EventLog("node1", "info", "human"))
        self.listener = Listener(self.context, "127.0.0.1", 0, 100, CLIENT_DOMAIN, None)
        self.routing_id = b""  # the routing ID of the last message
        self.connect()

    def connect(self, routing_id=b""):
        """Open a connection that requests this routing ID."""
        self._client = self.context.socket(zmq.DEALER)
        if routing_id:
            self._client.setsockopt(zmq.ROUTING_ID, routing_id)
        self._client.setsockopt(zmq.RECONNECT_IVL, 10)
        self._client.connect(self.listener.router.getsockopt_string(zmq.LAST_ENDPOINT))

    def disconnect(self):
        """Close the client's connection."""
        self._client.close(linger=0)

    def deliver(self, message):
        """Send a message until the node receives one, and return what it received."""
        (requests, handle), *_ = self.zap.sockets().items()
        poller = zmq.Poller()
        for socket in (requests, self.listener.router):
            poller.register(socket, zmq.POLLIN)
        deadline = time.monotonic() + DEADLINE_S
        while time.monotonic() < deadline:
            self._client.send(message)
            ready = dict(poller.poll(RESEND_MS))
            if requests in ready:
                handle(requests.recv_multipart())
            if self.listener.router in ready:
                self.routing_id, received = self.listener.router.recv_multipart()
                return received
        raise AssertionError("nothing arrived")

    def close(self):
        """Close all sockets."""
        self.listener.close()
        self.zap.close()
        self.context.destroy(linger=0)


@pytest.fixture
def connection():
    """A client connected to a port."""
    created = Connection()
    yield created
    created.close()


def test_memory_growth_disconnects_all_clients(connection, monkeypatch):
    """Only memory use reveals the parts of an incomplete message, which libzmq buffers."""
    monkeypatch.setattr(listener, "allocated_bytes", lambda: 0)
    port = listener.Listener(connection.context, "127.0.0.1", 0, 100, CLIENT_DOMAIN, None)
    sizes = [GROWTH_BYTES_MAX - 1, GROWTH_BYTES_MAX, 2 * GROWTH_BYTES_MAX - 1, 5, GROWTH_BYTES_MAX]
    disconnects = []
    for size in sizes:
        monkeypatch.setattr(listener, "allocated_bytes", lambda size=size: size)
        disconnects.append(port.enforce_limits())
    port.close()
    assert disconnects == [False, True, False, False, False]


def test_clients_can_reconnect_after_being_disconnected(connection):
    first = connection.listener.router
    connection.deliver(b"much")

    connection.listener.disconnect_all()

    assert first.closed and connection.listener.floods == 1
    while connection.deliver(b"again") != b"again":
        pass  # a duplicate of the first message


def test_a_client_cannot_choose_its_routing_id(connection):
    """Otherwise it could take over a logged-in client's ID, because the IDs are sequential.

    Claiming an ID that libzmq has yet to assign would make libzmq abort later.
    """
    connection.deliver(b"first")
    chosen = (int.from_bytes(connection.routing_id) + 100).to_bytes(len(connection.routing_id))
    connection.disconnect()

    connection.connect(chosen)
    while connection.deliver(b"second") != b"second":
        pass  # a duplicate of the first message

    assert connection.routing_id != chosen
