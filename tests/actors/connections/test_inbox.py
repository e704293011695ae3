"""A node expels an abusive connection and keeps serving the others."""

import socket
import time
from contextlib import ExitStack, closing, suppress
from itertools import count
from pathlib import Path

import pytest
import zmq

from kvorum.actors.connections import inbox
from kvorum.actors.connections.inbox import HOLD_S, MALFORMED_BYTES_MAX, Inbox
from kvorum.actors.connections.listener import Listener
from kvorum.actors.connections.zap import ZapActor
from kvorum.config import SOCKETS
from kvorum.host.logging import EventLog
from kvorum.net.local import short_name
from kvorum.net.sockets import CLIENT_DOMAIN, FIRST_THREAD, IO_THREADS, PEER_DOMAIN, SECOND_THREAD
from tests.cluster.harness.flooder import GREETING, READY, encode_frame
from tests.support.needs import needs_socket_counters
from tests.support.waiting import DEADLINE_S

FRAME_BYTES_MAX = 1_000


class Port:
    """A node's client port, which the test polls in place of an event loop."""

    def __init__(self, resources: ExitStack, local: Path | None) -> None:
        self._resources, self.local = resources, local
        context = zmq.Context()
        resources.callback(context.destroy, linger=0)
        self._zap = ZapActor(context, EventLog("node1", "error", "human"))
        self.listener = Listener(
            context, "127.0.0.1", 0, FRAME_BYTES_MAX, CLIENT_DOMAIN, None, local
        )
        self.inbox = Inbox(self.listener)
        for resource in (self._zap, self.listener, self.inbox):
            resources.enter_context(closing(resource))
        self.senders: dict[bytes, bytes] = {}  # the routing ID for each received frame

    def until(self, condition):
        """Poll the port until the condition holds."""
        ((requests, handle),) = self._zap.sockets().items()
        deadline = time.monotonic() + DEADLINE_S
        while not condition():
            assert time.monotonic() < deadline
            if requests.poll(1):
                handle(requests.recv_multipart())
            self.senders.update({frame: client for client, frame in self.inbox.receive()})

    def connect(self) -> socket.socket:
        client = socket.socket(socket.AF_UNIX if self.local else socket.AF_INET)
        self._resources.enter_context(client)
        if self.local:
            with short_name(self.local) as name:
                client.connect(name)
        else:
            client.connect(("127.0.0.1", self.listener.port))
        client.sendall(GREETING + bytes([4, len(READY)]) + READY)
        received = bytearray()

        def is_ready():
            with suppress(BlockingIOError):
                received.extend(client.recv(1_000, socket.MSG_DONTWAIT))
            return b"READY" in received

        self.until(is_ready)
        return client

    def deliver(self, client: socket.socket, frame: bytes) -> bytes:
        """Send a frame, wait until it is handled, and return the connection's routing ID."""
        client.sendall(encode_frame(frame, is_last=True))
        self.until(lambda: frame in self.senders)
        return self.senders[frame]


@pytest.fixture
def port(request, tmp_path):
    is_local = getattr(request, "param", "tcp") == "unix"
    with ExitStack() as resources:
        yield Port(resources, tmp_path / SOCKETS / "node1.ipc" if is_local else None)


def is_closed(client: socket.socket) -> bool:
    try:
        return not client.recv(1, socket.MSG_DONTWAIT)
    except BlockingIOError:
        return False
    except ConnectionError:
        return True


@pytest.mark.parametrize("has_statistics", [True, False])
def test_malformed_frames_expel_only_their_connection(port, monkeypatch, has_statistics):
    if not has_statistics:
        monkeypatch.delattr(socket, "TCP_INFO", raising=False)
    trims = []
    monkeypatch.setattr(inbox, "trim_heap", lambda: trims.append(True))
    abuser, other = port.connect(), port.connect()
    routing_id = port.deliver(abuser, b"garbage")
    port.inbox.on_malformed(routing_id, 7)
    port.deliver(abuser, b"one mistake is tolerated")

    port.inbox.on_malformed(routing_id, MALFORMED_BYTES_MAX)

    abuser.sendall(encode_frame(b"ignored", is_last=True))
    port.deliver(other, b"served")
    assert b"ignored" not in port.senders
    assert not is_closed(abuser), "it would reconnect at once"
    port.inbox.tick(time.monotonic() + HOLD_S)
    port.until(lambda: is_closed(abuser))
    assert (port.inbox.expelled, port.listener.floods, trims) == (1, 0, [True])


@needs_socket_counters
@pytest.mark.parametrize("has_spoken", [True, False])
def test_a_connection_that_inherits_a_descriptor_is_not_expelled(port, has_spoken):
    abuser, heir = port.connect(), port.connect()
    routing_id = port.deliver(abuser, bytes(FRAME_BYTES_MAX))
    heir_id = port.deliver(heir, b"x" * FRAME_BYTES_MAX if has_spoken else b"x")
    connections = port.inbox._connections  # the kernel chooses descriptors
    descriptor = connections[routing_id].descriptor = connections[heir_id].descriptor
    if not has_spoken:
        port.inbox._latest[descriptor] = routing_id

    port.inbox.on_malformed(routing_id, MALFORMED_BYTES_MAX)

    assert port.inbox.expelled == 0
    port.deliver(heir, b"served")


@pytest.mark.parametrize("port", ["unix"], indirect=True)
def test_malformed_frames_expel_a_local_connection(port):
    abuser, other = port.connect(), port.connect()
    routing_id = port.deliver(abuser, b"garbage")
    assert port.inbox.address_of(routing_id) == "localhost"

    port.inbox.on_malformed(routing_id, MALFORMED_BYTES_MAX)

    with pytest.raises(BrokenPipeError):
        abuser.sendall(encode_frame(b"ignored", is_last=True))
    port.deliver(other, b"served")


@needs_socket_counters
@pytest.mark.parametrize("port", ["tcp", "unix"], indirect=True)
def test_a_message_that_never_ends_expels_only_its_connection(port, monkeypatch):
    monkeypatch.setattr(inbox, "INSPECTION_GROWTH_BYTES", -(2**40))
    abuser, busy = port.connect(), port.connect()
    port.inbox.tick(0)  # a Unix socket is counted from the first inspection
    for number in range(10):  # more than the backlog limit, but all of it is handled
        port.deliver(busy, bytes([number]) * FRAME_BYTES_MAX)

    abuser.sendall(encode_frame(bytes(FRAME_BYTES_MAX), is_last=False) * 10)

    port.until(lambda: port.inbox.tick(0) or port.inbox.expelled)
    assert port.inbox.expelled == 1
    port.deliver(busy, b"served")


@needs_socket_counters
def test_empty_frames_expel_their_connections_long_before_they_fill_the_heap(port, monkeypatch):
    heap = count(0, inbox.INSPECTION_GROWTH_BYTES)
    monkeypatch.setattr(inbox, "allocated_bytes", lambda: next(heap))
    monkeypatch.setattr(inbox, "BACKLOG_REQUESTS_MAX", 10**6)
    monkeypatch.setattr(inbox, "STALLED_BYTES_MIN", FRAME_BYTES_MAX)
    *abusers, other = [port.connect() for _ in range(4)]
    port.deliver(other, bytes(FRAME_BYTES_MAX))

    for abuser in abusers:
        abuser.sendall(b"\x01\x00" * FRAME_BYTES_MAX)

    port.until(lambda: port.inbox.tick(0) or port.inbox.expelled == len(abusers))
    port.deliver(other, b"served")
    assert (port.inbox.expelled, port.listener.floods) == (len(abusers), 0)


def test_clients_and_peers_have_separate_threads_in_libzmq():
    context = zmq.Context(IO_THREADS)
    with ExitStack() as resources:
        resources.callback(context.destroy, linger=0)
        clients, peers = (
            resources.enter_context(closing(Listener(context, "127.0.0.1", 0, 1, domain, None)))
            for domain in (CLIENT_DOMAIN, PEER_DOMAIN)
        )

        assert (clients.router.affinity, peers.router.affinity) == (SECOND_THREAD, FIRST_THREAD)


@pytest.mark.parametrize(("parts", "expelled"), [(2, 0), (1_500, 1), (600_000, 1)])
@pytest.mark.parametrize("waiting", [0, 3])
def test_a_multipart_message_harms_only_its_sender(port, parts, expelled, waiting):
    abuser, *others = [port.connect() for _ in range(5)]
    ids = [port.deliver(other, b"hello %d" % n) for n, other in enumerate(others)]
    abuser.sendall(b"\x01\x00" * parts + b"\x00\x00")
    assert port.listener.router.poll(DEADLINE_S * 1_000)

    for number in range(waiting):
        others[number].sendall(encode_frame(b"%d" % number, is_last=True))
    port.until(lambda: port.inbox.multipart_messages and len(port.senders) == len(ids) + waiting)

    assert [port.senders[b"%d" % number] for number in range(waiting)] == ids[:waiting]
    assert port.deliver(others[-1], b"served") == ids[-1]
    assert (port.inbox.expelled, port.listener.floods, b"" in port.senders) == (expelled, 0, False)


def test_a_flooding_connection_cannot_prolong_a_turn(port, monkeypatch):
    monkeypatch.setattr(inbox, "TURN_S", 0)
    port.connect().sendall(encode_frame(b"flood", is_last=True) * 100)

    assert port.listener.router.poll(DEADLINE_S * 1_000)
    assert 1 <= len(list(port.inbox.receive())) <= 2


def test_a_connection_is_expelled_once_its_slow_frames_have_used_up_its_budget(port):
    routing_id = port.deliver(port.connect(), bytes(100))
    for _ in range(10_000):
        port.inbox.on_decoded(routing_id, inbox.SLOW_FRAME_S / 2)
    port.inbox.on_decoded(routing_id, inbox.SLOW_MS_MAX / 2_000)
    assert port.inbox.expelled == 0

    port.inbox.on_decoded(routing_id, inbox.SLOW_MS_MAX / 1_000)

    assert port.inbox.expelled == 1
