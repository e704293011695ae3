"""Connections to the other nodes: one port receives from all, and two sockets send to each.

Only a process with the cluster's key can connect, and it can speak only as the node whose own key
it has (K7). A reply never goes back over the connection that its request came from.
"""

from collections import Counter
from collections.abc import Iterable, Mapping
from functools import partial
from threading import Event

from ...messages.codec import MEMBERS_MAX, CodecError
from ...messages.envelope import (
    ENVELOPE_BYTES_MAX,
    Envelope,
    pack_hello,
    pack_messages,
    unpack_envelope,
    unpack_hello,
    unpack_messages,
)
from ...messages.hello import MemberStage, PeerHello, incarnation_of, node_of, server_of
from ...messages.meta import ENDPOINT
from ...messages.peer import NOBODY, InstallSnapshot, PeerAddress, PeerMessage
from ...raftstore.bootstrap import Bootstrap
from ..loop import send
from .keys import ClusterKey, CurveKeys, peer_port_keys
from .listener import Listener
from .sockets import PEER_DOMAIN, Context, Socket, tcp_dealer

RECEIVED_BYTES_MAX = 4_096
"""A connection that only sends receives nothing longer than ZMTP's own handshake."""


class Peers:
    """Sends to the other nodes of the cluster, and receives from them."""

    def __init__(
        self,
        context: Context,
        key: ClusterKey,
        own_keys: CurveKeys,
        node: int,
        bind: tuple[str, int],
        endpoints: Mapping[int, str],
        bootstrap: Bootstrap,
        cut_off: Event,
    ) -> None:
        """`bind` is the host and port to listen at, `endpoints` has the other nodes by id.

        While cut_off is set, everything is lost, as by a broken network.
        """
        self._cut_off = cut_off
        keys = peer_port_keys(key)
        self.listener = Listener(context, *bind, ENVELOPE_BYTES_MAX, PEER_DOMAIN, keys)
        self.refused: Counter[str] = Counter()
        self.newcomers: list[int] = []  # servers that wanted to join since somebody looked
        self._cluster = key.cluster
        self._has_member_keys = key.has_member_keys
        self._node = node
        self._founding = bootstrap
        self._life = bootstrap.member_state
        self._server = server_of(node, bootstrap.member_state)
        self.foreign: set[int] = set()  # nodes that sent messages of another founding

        self._connect = partial(
            tcp_dealer, context, message_bytes_max=RECEIVED_BYTES_MAX, keys=own_keys
        )
        self._endpoints: dict[int, str] = {}
        self._connections: dict[int, Socket] = {}
        # Chunks of snapshots have their own connection: heartbeats must not wait behind them (O4).
        self._snapshot_connections: dict[int, Socket] = {}
        self._configured = dict(endpoints)
        self.set_endpoints({})

    def set_endpoints(self, endpoints: Mapping[int, str]) -> None:
        """Use these addresses from now on, and the configured ones for all other nodes."""
        wanted = {**self._configured, **endpoints}
        wanted.pop(self._node, None)
        for connections in (self._connections, self._snapshot_connections):
            for peer, _ in self._endpoints.items() - wanted.items():
                connections.pop(peer).close()
            for peer, endpoint in wanted.items() - self._endpoints.items():
                connections[peer] = self._connect(endpoint)
        self._endpoints = wanted

    def learn(self, endpoints: Mapping[int, str]) -> None:
        """The next set_endpoints() takes these addresses as if the configuration had them."""
        self._configured.update(endpoints)

    def receive(self, frames: list[bytes]) -> list[PeerMessage]:
        """Raft's messages in this frame; a frame that does not belong here is counted and dropped.

        The first of `frames` is the birth number of the connection's key (actors/net/zap.py).
        A PeerHello, from a node that does not take part yet, is answered at once.
        """
        if self._cut_off.is_set():
            return []
        try:
            envelope = unpack_envelope(frames[-1])
            fault = self._fault(frames, envelope)
            if not fault:
                hello = unpack_hello(envelope)
                self._check_sender(
                    frames[0], hello.incarnation if hello else envelope.incarnations[0]
                )
                if hello is None:
                    return self._opened(envelope)
                self._on_hello(hello)
                return []
        except CodecError as error:
            fault = str(error)
        self.refused[fault] += 1
        return []

    def send(self, messages: Iterable[PeerMessage]) -> set[int]:
        """Send each to its target, in order; returns the peers to which a message was lost."""
        if self._cut_off.is_set():
            return set()
        by_connection: dict[tuple[bool, int], list[PeerMessage]] = {}
        for message in messages:
            is_chunk = type(message) is InstallSnapshot
            by_connection.setdefault((is_chunk, message.target), []).append(message)
        lost = set()
        for (is_chunk, peer), batch in by_connection.items():
            connections = self._snapshot_connections if is_chunk else self._connections
            connection = connections.get(node_of(peer))
            incarnation = incarnation_of(peer, self._life.initial_members)
            if connection is None or incarnation is None:
                continue  # this node's configuration does not have that peer
            initial_members = (self._life.incarnation, incarnation)
            for frame in pack_messages(self._cluster, self._server, peer, initial_members, batch):
                if not send(connection, [frame]):
                    lost.add(peer)
        return lost

    def send_hellos(self, hellos: Iterable[PeerHello]) -> None:
        """Send them or lose them; each is repeated until it is answered."""
        for hello in hellos if not self._cut_off.is_set() else ():
            if connection := self._connections.get(hello.target):
                send(connection, [pack_hello(self._cluster, hello)])

    def ask_to_join(self) -> None:
        """Tell all other nodes that this one wants to join: the leader adds it."""
        self.send_hellos(self._founding.questions(self._connections))

    def _fault(self, frames: list[bytes], envelope: Envelope) -> str:
        """Why this envelope does not belong here (D12); empty if it does."""
        if len(frames) != 2:
            return "not one frame"
        if envelope.cluster != self._cluster:
            return "another cluster"
        if node_of(envelope.target) != self._node or node_of(envelope.source) == self._node:
            return "not from another node to this one"
        return ""

    def _check_sender(self, proved: bytes, claimed: int) -> None:
        """The birth number that a frame claims must be that of its connection's key."""
        if self._has_member_keys and int(proved) != claimed:
            raise CodecError("not the key of its sender")

    def _on_hello(self, hello: PeerHello) -> None:
        if hello.source not in self._connections:
            raise CodecError("not from a node of ours")
        self.send_hellos(self._founding.on_hello(hello))
        if self._founding.newcomer:
            self.newcomers.append(self._founding.newcomer)
            self._founding.newcomer = NOBODY

    def _opened(self, envelope: Envelope) -> list[PeerMessage]:
        """Its messages, if both nodes are of one founding, and know each other as such.

        Empty directories can found a second cluster with the same key. If a directory of the first
        one came back, its node would replace writes that the second one has acknowledged. What is
        for an earlier life of this node is lost, as its disk is.
        """
        if self._life.stage is MemberStage.WAITING or envelope.target != self._server:
            self._note_member(envelope)
            return []
        initial_members = (
            incarnation_of(envelope.source, self._life.initial_members),
            self._life.incarnation,
        )
        if envelope.incarnations != initial_members:
            self.foreign |= {node_of(envelope.source)} & self._connections.keys()
            raise CodecError("another founding")
        return unpack_messages(envelope)

    def _note_member(self, envelope: Envelope) -> None:
        """A node without data learns of added members from what they send to its earlier life."""
        node = node_of(envelope.source)
        is_unknown = node not in self._connections and len(self._configured) < MEMBERS_MAX
        if is_unknown and self._life.stage is not MemberStage.INITIAL:
            self._founding.on_member(node)
            for message in unpack_messages(envelope):
                if type(message) is PeerAddress:
                    endpoint = message.endpoint.decode(errors="replace")
                    if ENDPOINT.fullmatch(endpoint):
                        self.learn({node: endpoint})

    def close(self) -> None:
        """Close the port and all connections."""
        self.listener.close()
        for socket in [*self._connections.values(), *self._snapshot_connections.values()]:
            socket.close()
