"""actors/net/listener.py: what a node does when its connections take too much memory."""

import time
from pathlib import Path

import pytest
import zmq

from kvorum.actors.host.logging import EventLog
from kvorum.actors.net import listener
from kvorum.actors.net.keys import make_key
from kvorum.actors.net.listener import GROWTH_BYTES_MAX, Listener
from kvorum.actors.net.sockets import CLIENT_DOMAIN
from kvorum.actors.net.zap import ZapActor

DEADLINE_S = 30.0
ASK_AGAIN_MS = 50


class Connection:
    """A port, its authentication, and a client that reconnects when it is disconnected."""

    def __init__(self, directory: Path) -> None:
        self.context = zmq.Context()
        self.zap = ZapActor(self.context, make_key(directory), EventLog("node1", "info", "human"))
        self.listener = Listener(self.context, "127.0.0.1", 0, 100, CLIENT_DOMAIN, None)
        self.name = b""  # of the connection that has delivered last
        self.connect()

    def connect(self, name=b""):
        """Open a connection that asks for that name."""
        self._client = self.context.socket(zmq.DEALER)
        if name:
            self._client.setsockopt(zmq.ROUTING_ID, name)
        self._client.setsockopt(zmq.RECONNECT_IVL, 10)
        self._client.connect(self.listener.router.getsockopt_string(zmq.LAST_ENDPOINT))

    def disconnect(self):
        """Close the client's connection."""
        self._client.close(linger=0)

    def deliver(self, message):
        """Send a message until the node receives one; returns that one."""
        (requests, answer), *_ = self.zap.sockets().items()
        poller = zmq.Poller()
        for socket in (requests, self.listener.router):
            poller.register(socket, zmq.POLLIN)
        deadline = time.monotonic() + DEADLINE_S
        while time.monotonic() < deadline:
            self._client.send(message)
            ready = dict(poller.poll(ASK_AGAIN_MS))
            if requests in ready:
                answer(requests.recv_multipart())
            if self.listener.router in ready:
                self.name, received = self.listener.router.recv_multipart()
                return received
        raise AssertionError("nothing arrived")

    def close(self):
        """Close all sockets."""
        self.listener.close()
        self.zap.close()
        self.context.destroy(linger=0)


@pytest.fixture
def connection(tmp_path):
    """A client that is connected to a port."""
    made = Connection(tmp_path)
    yield made
    made.close()


def test_a_client_cannot_fill_the_memory_with_parts_of_a_message(connection, monkeypatch):
    """O3: libzmq keeps them until the last one arrives, which no socket shows."""
    monkeypatch.setattr(listener, "allocated_bytes", lambda: 0)
    opened = listener.Listener(connection.context, "127.0.0.1", 0, 100, CLIENT_DOMAIN, None)
    sizes = [GROWTH_BYTES_MAX - 1, GROWTH_BYTES_MAX, 2 * GROWTH_BYTES_MAX - 1, 5, GROWTH_BYTES_MAX]
    disconnects = []
    for size in sizes:
        monkeypatch.setattr(listener, "allocated_bytes", lambda size=size: size)
        disconnects.append(opened.end_flood())
    opened.close()
    assert disconnects == [False, True, False, False, False]


def test_clients_can_reconnect_after_the_node_has_disconnected_all(connection):
    """O3: the messages that waited in libzmq are gone, and the port is still open."""
    first = connection.listener.router
    connection.deliver(b"much")

    connection.listener.disconnect_all()

    assert first.closed and connection.listener.floods == 1
    while connection.deliver(b"again") != b"again":
        pass  # a first message that was sent twice


def test_a_client_cannot_choose_the_name_of_its_connection(connection):
    """K3: libzmq counts names up. An earlier one may be logged in; a later one aborts libzmq."""
    connection.deliver(b"first")
    chosen = (int.from_bytes(connection.name) + 100).to_bytes(len(connection.name))
    connection.disconnect()

    connection.connect(chosen)
    while connection.deliver(b"second") != b"second":
        pass  # a first message that was sent twice

    assert connection.name != chosen
