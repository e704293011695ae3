"""actors/net/peers.py: which connection a node uses for which messages, and whom it hears."""

import time
from random import Random
from threading import Event

import pytest
import zmq

from kvorum.actors.net.keys import make_key, peer_port_keys
from kvorum.actors.net.peers import Peers
from kvorum.messages.envelope import pack_hello, pack_messages, unpack_envelope, unpack_messages
from kvorum.messages.hello import NODE_IDS, MemberStage, MemberState, PeerHello
from kvorum.messages.peer import Heartbeat, InstallSnapshot, Membership, PeerMessage
from kvorum.raftstore.bootstrap import Bootstrap

CHUNK = InstallSnapshot(0, 1, 2, 3, 9, 2, Membership((1, 2)), 0, b"chunk", done=True)
HEARTBEAT = Heartbeat(0, 1, 2, 3, 4, 5)
DEADLINE_S = 30.0


def test_a_snapshot_has_a_connection_of_its_own(tmp_path):
    """O4: so a heartbeat does not wait behind chunks."""
    key = make_key(tmp_path)
    keys = peer_port_keys(key)
    bootstrap = Bootstrap(
        1, {2}, 0, MemberState(1, MemberStage.INITIAL, ((1, 1), (2, 2))), Random(1)
    )
    with zmq.Context() as context, context.socket(zmq.ROUTER) as other:
        other.setsockopt(zmq.CURVE_SERVER, 1)
        other.setsockopt(zmq.CURVE_SECRETKEY, keys.secret)
        port = other.bind_to_random_port("tcp://127.0.0.1")
        endpoints = {2: f"127.0.0.1:{port}"}
        peers = Peers(context, key, keys, 1, ("127.0.0.1", 0), endpoints, bootstrap, Event())
        connections: dict[bytes, list[PeerMessage]] = {}
        deadline = time.monotonic() + DEADLINE_S
        while len(connections) < 2 and time.monotonic() < deadline:
            peers.send([CHUNK, HEARTBEAT])  # lost until both connections are open
            while other.poll(10):
                connection, frame = other.recv_multipart()
                connections[connection] = unpack_messages(unpack_envelope(frame))
        peers.close()

    assert sorted(connections.values()) == [[HEARTBEAT], [CHUNK]]


@pytest.fixture
def peers_of(tmp_path):
    """Makes the Peers of node 1 with this life; node 2 is the only other one."""
    key = make_key(tmp_path)
    keys = peer_port_keys(key)
    with zmq.Context() as context:
        made = []

        def make(member_state: MemberState, cut_off: Event | None = None) -> Peers:
            bootstrap, endpoints = Bootstrap(1, {2}, 0, member_state, Random(1)), {2: "127.0.0.1:1"}
            bind, cut_off = ("127.0.0.1", 0), cut_off or Event()
            made.append(Peers(context, key, keys, 1, bind, endpoints, bootstrap, cut_off))
            return made[-1]

        yield key.cluster, make
        for peers in made:
            peers.close()


@pytest.mark.parametrize(
    ("initial_members", "is_heard"), [((22, 11), True), ((22, 9), False), ((9, 11), False)]
)
def test_only_founders_that_know_each_other_are_heard(peers_of, initial_members, is_heard):
    """K2: with one cluster.key, empty directories may have founded a second cluster."""
    cluster, make = peers_of
    peers = make(MemberState(11, MemberStage.INITIAL, ((1, 11), (2, 22))))
    message = HEARTBEAT._replace(source=2, target=1)
    (frame,) = pack_messages(cluster, 2, 1, initial_members, [message])

    assert peers.receive([b"%d" % initial_members[0], frame]) == ([message] if is_heard else [])
    assert peers.refused == ({} if is_heard else {"another founding": 1})
    assert peers.foreign == (set() if is_heard else {2})


def test_a_node_asks_to_join_only_with_its_own_key(peers_of):
    """K7: the leader adds the server whose birth number a hello names."""
    cluster, make = peers_of
    initial_members = ((1, 11), (2, 22))
    peers = make(MemberState(11, MemberStage.INITIAL, initial_members))
    frame = pack_hello(cluster, PeerHello(0, 2, 1, 7, False, 33, MemberStage.NEW, initial_members))

    peers.receive([b"44", frame])
    assert (peers.newcomers, peers.refused) == ([], {"not the key of its sender": 1})
    peers.receive([b"33", frame])
    assert peers.newcomers == [2 + 33 * NODE_IDS]


def test_a_node_that_is_cut_off_hears_and_says_nothing(peers_of):
    """As behind a broken network: it does not learn that its messages are lost."""
    cluster, make = peers_of
    cut_off = Event()
    peers = make(MemberState(11, MemberStage.INITIAL, ((1, 11), (2, 22))), cut_off)
    message = HEARTBEAT._replace(source=2, target=1)
    (frame,) = pack_messages(cluster, 2, 1, (22, 11), [message])
    assert peers.send([HEARTBEAT]) == {2}  # nobody listens there

    cut_off.set()
    assert peers.receive([b"22", frame]) == []
    assert peers.send([HEARTBEAT]) == set()
    cut_off.clear()
    assert peers.receive([b"22", frame]) == [message]


def test_a_node_that_waits_ignores_raft(peers_of):
    """K1: others may have begun already, which is no fault of theirs."""
    cluster, make = peers_of
    peers = make(MemberState(11, MemberStage.WAITING, ()))
    (frame,) = pack_messages(cluster, 2, 1, (22, 11), [HEARTBEAT._replace(source=2, target=1)])

    assert peers.receive([b"22", frame]) == []
    assert not peers.refused
