"""Which connection a node uses for which messages, and whose messages it accepts."""

import errno
import math
import socket
import time
from contextlib import ExitStack, closing
from random import Random
from tempfile import TemporaryDirectory
from threading import Event

import pytest
import zmq

from kvorum.actors.connections import peers
from kvorum.actors.connections.peers import PeerTransport
from kvorum.actors.loop import send
from kvorum.messages.envelope import pack_hello, pack_messages, unpack_envelope, unpack_messages
from kvorum.messages.hello import NODE_IDS, MemberStage, MemberState, PeerHello
from kvorum.messages.peer import (
    AppendEntries,
    Heartbeat,
    InstallSnapshot,
    Membership,
    PeerMessage,
    Ping,
)
from kvorum.net import dialer
from kvorum.net.keys import make_key, peer_port_keys
from kvorum.net.sockets import Context, tcp_dealer
from kvorum.raftstore.bootstrap import Bootstrap
from tests.support.needs import needs_loopback_range
from tests.support.relay import Relay
from tests.support.waiting import DEADLINE_S, stays, until

CHUNK = InstallSnapshot(0, 1, 2, 3, 9, 2, Membership((1, 2)), 0, b"chunk", done=True)
APPEND = AppendEntries(0, 1, 2, 3, 0, 0, 0, ())
HEARTBEAT = Heartbeat(0, 1, 2, 3, 4, 5)


@pytest.mark.parametrize(
    "host", ["127.0.0.1", pytest.param("first-address-is-dead.test", marks=needs_loopback_range)]
)
def test_heartbeats_do_not_share_a_connection_with_entries_or_snapshot_chunks(
    tmp_path, monkeypatch, host
):
    records = [(0, 0, 0, "", (address, 0)) for address in ("127.0.0.9", "127.0.0.1")]
    monkeypatch.setattr(socket, "getaddrinfo", lambda *_: records)
    key = make_key(tmp_path)
    keys = peer_port_keys(key)
    bootstrap = Bootstrap(
        1, {2}, 0, MemberState(1, MemberStage.INITIAL, ((1, 1), (2, 2))), Random(1)
    )
    with zmq.Context() as context, context.socket(zmq.ROUTER) as other:
        other.setsockopt(zmq.CURVE_SERVER, 1)
        other.setsockopt(zmq.CURVE_SECRETKEY, keys.secret)
        port = other.bind_to_random_port("tcp://127.0.0.1")
        endpoints = {2: f"{host}:{port}"}
        transport = PeerTransport(
            context, key, keys, 1, ("127.0.0.1", 0), endpoints, bootstrap, Event()
        )
        connections: dict[bytes, list[PeerMessage]] = {}
        deadline = time.monotonic() + DEADLINE_S
        while len(connections) < 2 and time.monotonic() < deadline:
            transport.follow_addresses()
            transport.send([CHUNK, APPEND, HEARTBEAT])  # lost until both connections are open
            while other.poll(10):
                connection, frame = other.recv_multipart()
                connections[connection] = unpack_messages(unpack_envelope(frame))
        transport.close()

    assert sorted(connections.values(), key=len) == [[HEARTBEAT], [CHUNK, APPEND]]


@pytest.fixture
def transports(tmp_path):
    """The cluster ID, and a factory for node 1's transport. Node 2 is its only peer."""
    key = make_key(tmp_path)
    keys = peer_port_keys(key)
    with zmq.Context() as context:
        created = []

        def make(member_state: MemberState, partitioned: Event | None = None) -> PeerTransport:
            bootstrap, endpoints = Bootstrap(1, {2}, 0, member_state, Random(1)), {2: "127.0.0.1:1"}
            bind, partitioned = ("127.0.0.1", 0), partitioned or Event()
            created.append(
                PeerTransport(context, key, keys, 1, bind, endpoints, bootstrap, partitioned)
            )
            return created[-1]

        yield key.cluster, make
        for transport in created:
            transport.close()


@pytest.mark.parametrize(
    ("incarnations", "accepted"), [((22, 11), True), ((22, 9), False), ((9, 11), False)]
)
def test_only_nodes_from_the_same_bootstrap_are_accepted(transports, incarnations, accepted):
    """Empty directories may have bootstrapped a second cluster with the same key."""
    cluster, make = transports
    transport = make(MemberState(11, MemberStage.INITIAL, ((1, 11), (2, 22))))
    message = HEARTBEAT._replace(source=2, target=1)
    (frame,) = pack_messages(cluster, 2, 1, incarnations, [message])

    assert transport.receive([b"%d" % incarnations[0], frame])[0] == ([message] if accepted else [])
    assert transport.refused == (
        {} if accepted else {"peer was bootstrapped as a separate cluster": 1}
    )
    assert transport.foreign == (set() if accepted else {2})


def test_a_join_request_must_match_the_senders_key(transports):
    cluster, make = transports
    initial_members = ((1, 11), (2, 22))
    transport = make(MemberState(11, MemberStage.INITIAL, initial_members))
    frame = pack_hello(cluster, PeerHello(0, 2, 1, 7, False, 33, MemberStage.NEW, initial_members))

    assert transport.receive([b"44", frame]) == ([], 0)
    assert transport.refused == {"peer is impersonating another node": 1}
    assert transport.receive([b"33", frame]) == ([], 2 + 33 * NODE_IDS)


def test_a_partitioned_node_silently_drops_all_traffic(transports):
    cluster, make = transports
    partitioned = Event()
    transport = make(MemberState(11, MemberStage.INITIAL, ((1, 11), (2, 22))), partitioned)
    message = HEARTBEAT._replace(source=2, target=1)
    (frame,) = pack_messages(cluster, 2, 1, (22, 11), [message])
    assert transport.send([HEARTBEAT]) == {2}  # nobody listens there

    partitioned.set()
    assert transport.receive([b"22", frame])[0] == []
    assert transport.send([HEARTBEAT]) == set()
    partitioned.clear()
    assert transport.receive([b"22", frame])[0] == [message]


def test_a_full_queue_is_not_reported_as_a_lost_connection(transports, monkeypatch):
    """Raft would resend the entries that are still queued."""
    _, make = transports
    transport = make(MemberState(11, MemberStage.INITIAL, ((1, 11), (2, 22))))
    monkeypatch.setattr(dialer.Dialer, "redial", lambda *_: True)

    assert transport.send([APPEND]) == set()
    assert dict(transport.counters())["peer_send_failures_2"] == 1


def test_a_waiting_node_ignores_raft_messages(transports):
    cluster, make = transports
    transport = make(MemberState(11, MemberStage.WAITING, ()))
    (frame,) = pack_messages(cluster, 2, 1, (22, 11), [HEARTBEAT._replace(source=2, target=1)])

    assert transport.receive([b"22", frame])[0] == []
    assert not transport.refused


def test_a_silence_counts_only_the_time_in_which_two_voters_could_have_talked(
    transports, monkeypatch
):
    now = 1_000.0

    def silence_after(seconds: float, voters=(1, 2)) -> int | None:
        nonlocal now
        now += seconds
        transport.measure_silences(voters, interval_s=1)
        return dict(transport.counters()).get("peer_silence_s_2")

    monkeypatch.setattr(time, "monotonic", lambda: now)
    cluster, make = transports
    transport = make(MemberState(11, MemberStage.INITIAL, ((1, 11), (2, 22))))
    reply = Ping(0, 2, 1, is_reply=True, sent_at=0, write_ticks=0, pause_ticks=0)
    (frame,) = pack_messages(cluster, 2, 1, (22, 11), [reply])

    assert [silence_after(1) for _ in range(3)] == [0, 1, 2]
    assert silence_after(600) == 3, "this process was paused"
    assert transport.receive([b"22", frame], lambda _: True)[0] == [reply]
    assert [silence_after(1) for _ in range(2)] == [1, 2]
    assert silence_after(1, voters=[1]) is None
    assert silence_after(1, voters=[2]) is None
    assert silence_after(1) == 0


def test_connections_are_replaced_only_while_pings_go_unanswered(tmp_path, monkeypatch):
    monkeypatch.setattr(peers, "STUCK_S", 0)
    key = make_key(tmp_path)
    keys = peer_port_keys(key)
    member_state = MemberState(11, MemberStage.INITIAL, ((1, 11), (2, 22)))
    bootstrap = Bootstrap(1, {2}, 0, member_state, Random(1))
    ping = Ping(0, 1, 2, is_reply=False, sent_at=0, write_ticks=0, pause_ticks=0)
    reply = ping._replace(source=2, target=1, is_reply=True)
    (reply_frame,) = pack_messages(key.cluster, 2, 1, (22, 11), [reply])
    seen: set[bytes] = set()  # the connections on which the other node has received a message

    def connections_used() -> int:
        transport.replace_stuck_connections()
        transport.send([CHUNK, HEARTBEAT])
        while other.poll(10):
            seen.add(other.recv_multipart()[0])
        return len(seen)

    with zmq.Context() as context, context.socket(zmq.ROUTER) as other:
        other.setsockopt(zmq.CURVE_SERVER, 1)
        other.setsockopt(zmq.CURVE_SECRETKEY, keys.secret)
        endpoints = {2: f"127.0.0.1:{other.bind_to_random_port('tcp://127.0.0.1')}"}
        bind = "127.0.0.1", 0
        with closing(
            PeerTransport(context, key, keys, 1, bind, endpoints, bootstrap, Event())
        ) as transport:
            until(lambda: connections_used() == 2)
            transport.send([ping])
            transport.replace_stuck_connections()
            transport.receive([b"22", reply_frame], lambda _: True)
            stays(lambda: connections_used() == 2, 0.3)

            transport.send([ping])
            until(lambda: connections_used() == 4)
            stays(lambda: connections_used() == 4, 0.3)


@pytest.mark.parametrize("is_replacement", [False, True])
def test_a_failed_handshake_is_retried(tmp_path, monkeypatch, is_replacement):
    monkeypatch.setattr(peers, "STUCK_S", 0)
    key = make_key(tmp_path)
    keys = peer_port_keys(key)
    member_state = MemberState(11, MemberStage.INITIAL, ((1, 11), (2, 22)))
    bootstrap = Bootstrap(1, {2}, 0, member_state, Random(1))

    def receive_on_both_connections() -> bool:
        transport.replace_stuck_connections()
        transport.send([CHUNK, HEARTBEAT])
        senders = set()
        while other.poll(10):
            senders.add(other.recv_multipart()[0])
        return len(senders) == 2

    with zmq.Context() as context, context.socket(zmq.ROUTER) as other, ExitStack() as stack:
        other.setsockopt(zmq.CURVE_SERVER, 1)
        other.setsockopt(zmq.CURVE_SECRETKEY, keys.secret)
        port = other.bind_to_random_port("tcp://127.0.0.1")
        proxy = stack.enter_context(Relay(f"127.0.0.1:{port}"))
        proxy.has_route = is_replacement
        bind, endpoints = ("127.0.0.1", 0), {2: proxy.endpoint}
        transport = PeerTransport(context, key, keys, 1, bind, endpoints, bootstrap, Event())
        stack.callback(transport.close)
        if is_replacement:
            until(receive_on_both_connections)
            proxy.get_stuck()
            proxy.has_route = False
            while other.poll(10):
                other.recv_multipart()
            transport.send([Ping(0, 1, 2, is_reply=False, sent_at=0, write_ticks=0, pause_ticks=0)])
            transport.replace_stuck_connections()
        until(lambda: proxy.accepted >= (4 if is_replacement else 2))
        proxy.has_route = True
        stays(lambda: not receive_on_both_connections(), 0.2)

        monkeypatch.setattr(dialer, "DOWN_S_MAX", 0.5)
        until(receive_on_both_connections)


class ScarceContext(zmq.Context[zmq.Socket[bytes]]):
    """A context that can create only `free` more sockets, as if descriptors had run out."""

    free = math.inf
    created: tuple[zmq.Socket[bytes], ...] = ()

    def socket(self, socket_type, socket_class=None, **options: object):
        if self.free < 1:
            raise zmq.ZMQError(errno.EMFILE)
        self.free -= 1
        self.created += (super().socket(socket_type, socket_class, **options),)
        return self.created[-1]

    def open_sockets(self) -> set[int]:
        return {id(each) for each in self.created if not each.closed}


@pytest.mark.parametrize(("reason", "needed"), [("stuck", 4), ("moved", 4), ("down", 2)])
def test_a_dial_is_repeated_later_if_it_lacks_a_descriptor(tmp_path, monkeypatch, reason, needed):
    """A dial opens two connections or one probe, and a monitor for each."""
    key = make_key(tmp_path)
    member_state = MemberState(11, MemberStage.INITIAL, ((1, 11), (2, 22)))
    bootstrap = Bootstrap(1, {2}, 0, member_state, Random(1))
    keys, bind, endpoints = peer_port_keys(key), ("127.0.0.1", 0), {2: "127.0.0.1:1"}
    with (
        ScarceContext() as context,
        closing(PeerTransport(context, key, keys, 1, bind, endpoints, bootstrap, Event())) as node,
    ):
        monkeypatch.setattr(peers, "STUCK_S", -math.inf)
        monkeypatch.setattr(peers, "resolve", lambda *_, **__: "127.0.0.1:2")
        dial = {
            "stuck": node.replace_stuck_connections,
            "moved": node.follow_addresses,
            "down": node.check_connections,
        }[reason]
        before = context.open_sockets()

        for free in range(needed):
            context.free = free
            dial()
            assert context.open_sockets() == before

        context.free = needed
        dial()
        assert len(context.open_sockets() - before) == needed


def plain_dialer(context: Context, address: str) -> dialer.Dialer:
    return dialer.Dialer(lambda _key: tcp_dealer(context, "", 4_096, None), address, [b""])


def test_a_socket_that_is_down_is_kept_until_a_descriptor_is_free(monkeypatch):
    with ScarceContext() as context, closing(plain_dialer(context, "127.0.0.1:1")) as connection:
        monkeypatch.setattr(dialer, "DOWN_S_MAX", 0)
        before = context.open_sockets()
        for free in range(2):
            context.free = free
            connection.redial([b""])
            assert context.open_sockets() == before

        context.free = 2
        connection.redial([b""])
        assert id(connection.socket) in context.open_sockets()
        assert context.open_sockets().isdisjoint(before)


def test_a_dial_leaves_no_socket_open_if_only_the_monitor_lacks_a_descriptor():
    """The monitor needs another socket inside libzmq."""
    with ScarceContext() as context:
        context.set(zmq.MAX_SOCKETS, 2)
        with pytest.raises(zmq.ZMQError):
            plain_dialer(context, "127.0.0.1:1")
        assert context.open_sockets() == set()


def test_a_connection_with_a_full_queue_is_kept_until_it_breaks(monkeypatch):
    """TCP would give up on a receiver that reads nothing, so this uses a Unix socket."""

    def is_full() -> bool:
        while send(busy, [bytes(1_000)]):
            pass
        return not busy.poll(100, zmq.POLLOUT)

    with (
        TemporaryDirectory() as directory,
        zmq.Context() as context,
        context.socket(zmq.ROUTER) as other,
        closing(plain_dialer(context, f"{directory}/port")) as connection,
    ):
        other.setsockopt(zmq.RCVHWM, 1)
        other.bind(f"ipc://{directory}/port")
        until(lambda: connection.redial([b""]) and connection.socket.poll(0, zmq.POLLOUT))
        busy = connection.socket
        until(is_full)

        monkeypatch.setattr(dialer, "DOWN_S_MAX", 0)
        stays(lambda: connection.redial([b""]) and connection.socket is busy, 0.2)

        other.close(linger=0)
        until(lambda: not connection.redial([b""]))
        assert busy.closed
