"""Connections between nodes. A node receives on one port, and has two outgoing sockets per peer.

The two sockets keep bulk transfers from delaying other messages. Only a process that has the shared
cluster key can connect, and each node also proves its identity with its own private key.
Connections are one-way: a response is sent on the responder's own outgoing socket.
"""

import time
from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterable, Mapping
from errno import EMFILE, ENFILE
from threading import Event

import zmq

from ...messages.client import CounterList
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
from ...messages.peer import (
    NOBODY,
    SYSTEM_REGION,
    AppendEntries,
    CommitNotice,
    InstallSnapshot,
    PeerAddress,
    PeerMessage,
    StateChunk,
    TimeoutNow,
)
from ...net.curve import ALWAYS, ConnectionProbe, Encryption
from ...net.dialer import Dialer
from ...net.keys import ClusterKey, CurveKeys, peer_port_keys, trusted_peer_keys
from ...net.resolver import resolve
from ...net.sockets import PEER_DOMAIN, Context, Socket, tcp_dealer
from ...raftstore.bootstrap import Bootstrap
from ..loop import send
from .listener import Listener
from .traffic import PeerTraffic

CONNECT_S = 2.0
"""How long a node may be unreachable at one address of its host name before the next is tried."""

ANSWER_S = 3.0
"""How long an address is kept against DNS without an answer. Members ping each other every 2 s."""

STUCK_S = 15.0
"""How long a node may answer no ping before the connections to it are replaced.

A proxy answers TCP's keepalives itself, even if it has lost its own connection to the node.
"""

RECEIVED_BYTES_MAX = 4_096
"""The message size limit of an outgoing connection, which only ever receives the ZMTP handshake."""

BULK_MESSAGES = frozenset({AppendEntries, InstallSnapshot, StateChunk, TimeoutNow, CommitNotice})
"""The message types sent on a second connection, so that they never delay heartbeats or votes.

TimeoutNow is included so that it arrives after the leader's last entries. Otherwise the target of a
leadership transfer would start its election without those entries. CommitNotice is included so that
a removed node is not reported as unreachable.
"""


class PeerTransport:
    """Sends messages to the other nodes, and receives and authenticates theirs.

    Args:
        context: The ZeroMQ context.
        key: The cluster key.
        own_keys: The keys with which this node connects to others.
        node: This node's ID.
        bind: The host and port to listen on.
        endpoints: A mapping from node ID to configured address, for the other nodes.
        bootstrap: Answers other nodes' startup handshakes, and knows the initial members.
        partitioned: While this is set, all traffic is dropped, to simulate a network partition.
    """

    def __init__(
        self,
        context: Context,
        key: ClusterKey,
        own_keys: CurveKeys,
        node: int,
        bind: tuple[str, int],
        endpoints: Mapping[int, str],
        bootstrap: Bootstrap,
        partitioned: Event,
    ) -> None:
        self._partitioned = partitioned
        keys = peer_port_keys(key)
        self.listener = Listener(context, *bind, ENVELOPE_BYTES_MAX, PEER_DOMAIN, keys)
        self.refused: Counter[str] = Counter()  # counts dropped frames for each reason
        self._cluster = key.cluster
        self._node = node
        self._bootstrap = bootstrap
        self._state = bootstrap.state
        self._server = server_of(node, bootstrap.state)
        self.unreachable: set[int] = set()  # IDs of nodes whose last heartbeat or reply was lost
        self.foreign: set[int] = set()  # IDs of nodes from another cluster with the same key

        self.key = key  # any thread may read it
        self._context = context
        self._own_keys = own_keys
        self._server_keys = trusted_peer_keys(key)
        self._probe = ConnectionProbe(context, Encryption(ALWAYS, self._server_keys))
        self._endpoints: dict[int, str] = {}
        self._addresses: dict[int, str] = {}  # what the endpoints last resolved to
        self._connections: dict[int, Dialer] = {}
        self._opened_at: dict[int, float] = {}
        self._connected_at: dict[int, float] = {}  # when each was opened, or last seen connected
        self._bulk_connections: dict[int, Dialer] = {}
        self._replacements: dict[int, tuple[Dialer, Dialer]] = {}  # for both stuck connections
        self._seeds = dict(endpoints)
        self._traffic = defaultdict[int, PeerTraffic](PeerTraffic)  # by node ID
        self._silences_s: dict[int, float] = {}  # by server ID; replaced, and never changed
        self.set_endpoints({})

    def counters(self) -> CounterList:
        """Return the counters of the traffic with each node. Any thread may call this."""
        peers = self._traffic.copy().items()
        counters = [counter for node, traffic in peers for counter in traffic.counters(node)]
        for server, seconds in self._silences_s.items():
            counters.append((f"peer_silence_s_{node_of(server)}", int(seconds)))
        return tuple(counters)

    def measure_silences(self, voters: Collection[int], interval_s: float) -> None:
        """Note for how long each other voter has not answered. Call this every `interval_s`.

        A silence grows by at most one interval per call. It therefore leaves out the time before
        this node started, before both servers were voters, and while this process was paused.
        """
        now = time.monotonic()
        others = set(voters) - {self._server} if self._server in voters else set()
        silences = {}
        for server in others:
            previous = self._silences_s.get(server)
            observed_s = 0 if previous is None else previous + interval_s
            silences[server] = min(observed_s, now - self._traffic[node_of(server)].answered_at)
        self._silences_s = silences

    def set_key(self, key: ClusterKey) -> bool:
        """Follow a rotation. Return True if that replaced the listener's socket."""
        if key == self.key:
            return False
        is_replaced = peer_port_keys(key) != peer_port_keys(self.key)
        if is_replaced:
            self.listener.reopen(peer_port_keys(key))
        self._server_keys = trusted_peer_keys(key)
        self._probe.close()
        self._probe = ConnectionProbe(self._context, Encryption(ALWAYS, self._server_keys))
        self._redial()
        self.key = key
        return is_replaced

    def check_connections(self) -> set[int]:
        """Return the IDs of the nodes that reject all of our keys. Call this periodically."""
        down = {self._endpoints[peer]: peer for peer in self._redial()}
        if down:
            self._probe.poll(sorted(down), time.monotonic())
        else:
            self._probe.close()
            self._probe.faults.clear()
        return {down[endpoint] for endpoint in self._probe.rejecting if endpoint in down}

    def replace_stuck_connections(self) -> None:
        """Reconnect to the nodes that answer no ping. Call this periodically.

        The new connections take over only once they are up. A paused node completes no handshake,
        so the old connections stay, with the messages that are queued on them.
        """
        now = time.monotonic()
        for peer in self._redial():
            self._traffic[peer].on_disconnected()  # a connection that is down is not stuck
        for peer, address in self._addresses.items():
            if now - self._traffic[peer].pinged_at < STUCK_S:
                self._close_replacements(peer)
            elif peer in self._replacements:
                self._use_replacements_if_up(peer)
            elif replacements := self._try_to_dial(address):
                self._replacements[peer] = replacements

    def _use_replacements_if_up(self, peer: int) -> None:
        connection, bulk_connection = self._replacements[peer]
        is_up = connection.redial(self._server_keys)
        is_bulk_up = bulk_connection.redial(self._server_keys)
        if not (is_up and is_bulk_up):
            return
        del self._replacements[peer]
        self._connections[peer].close()
        self._bulk_connections[peer].close()
        self._connections[peer] = connection
        self._bulk_connections[peer] = bulk_connection
        self._traffic[peer].on_disconnected()

    def _close_replacements(self, peer: int) -> None:
        for connection in self._replacements.pop(peer, ()):
            connection.close()

    def _redial(self) -> set[int]:
        """Try all keys on the connections that are down, and return the unreachable nodes."""
        keys = self._server_keys
        for connection in self._bulk_connections.values():
            connection.redial(keys)
        return {peer for peer, each in self._connections.items() if not each.redial(keys)}

    def _dial(self, address: str) -> tuple[Dialer, Dialer]:
        """Open both connections to a node, or neither."""
        connection = Dialer(self._create_socket, address, self._server_keys)
        try:
            return connection, Dialer(self._create_socket, address, self._server_keys)
        except zmq.ZMQError:
            connection.close()
            raise

    def _try_to_dial(self, address: str) -> tuple[Dialer, Dialer] | None:
        """Return None if no descriptor is free. The caller keeps its connections, and retries."""
        try:
            return self._dial(address)
        except zmq.ZMQError as error:
            if error.errno not in (EMFILE, ENFILE):
                raise
            return None

    def _create_socket(self, server_key: bytes) -> Socket:
        keys = self._own_keys._replace(server=server_key)
        return tcp_dealer(self._context, "", RECEIVED_BYTES_MAX, keys)

    def set_endpoints(self, endpoints: Mapping[int, str]) -> None:
        """Update the addresses of the other nodes, and reconnect where an address has changed.

        `endpoints` maps node IDs to addresses. A node that is not in it is reached at the address
        from the config file.
        """
        previous = self._endpoints
        self._endpoints = {**self._seeds, **endpoints}
        self._endpoints.pop(self._node, None)
        for peer, _ in previous.items() - self._endpoints.items():
            self._close(peer)
        self.follow_addresses()

    def follow_addresses(self) -> None:
        """Reconnect to each node that has moved to a new address. Call this periodically."""
        now, down = time.monotonic(), self._redial()
        for peer, endpoint in self._endpoints.items():
            current = self._addresses.get(peer)
            if current is None:  # with no connection to keep, a failure to dial stops the node
                address = resolve(endpoint)
                self._adopt(peer, address, self._dial(address), now)
                continue
            if peer in down:
                has_failed = now - self._connected_at[peer] >= CONNECT_S
                address = resolve(endpoint, current, has_failed=has_failed)
            else:
                self._connected_at[peer] = now
                silence = now - max(self._opened_at[peer], self._traffic[peer].answered_at)
                address = resolve(endpoint, current, is_answering=silence < ANSWER_S)
            if address != current and (connections := self._try_to_dial(address)):
                self._close(peer)
                self._adopt(peer, address, connections, now)

    def _adopt(
        self, peer: int, address: str, connections: tuple[Dialer, Dialer], now: float
    ) -> None:
        self._connections[peer], self._bulk_connections[peer] = connections
        self._addresses[peer] = address
        self._opened_at[peer] = self._connected_at[peer] = now

    def _close(self, peer: int) -> None:
        self._connections.pop(peer).close()
        self._bulk_connections.pop(peer).close()
        self._close_replacements(peer)
        self._traffic[peer].on_disconnected()
        del self._addresses[peer], self._opened_at[peer], self._connected_at[peer]

    def add_seeds(self, endpoints: Mapping[int, str]) -> None:
        """Add fallback addresses, by node ID, for nodes that have none in the member list.

        They take effect at the next `set_endpoints` call.
        """
        self._seeds.update(endpoints)

    def receive(
        self, frames: list[bytes], is_member: Callable[[int], bool] = lambda _: False
    ) -> tuple[list[PeerMessage], int]:
        """Decode and authenticate a message from another node, dropping it if it is invalid.

        A startup handshake is answered immediately.

        Args:
            frames: The sender's authenticated identity, followed by the payload.
            is_member: Returns whether a server is a member of the system region. Only members may
                send messages to the other regions.

        Returns:
            The Raft messages in the payload, and the ID of a server that asks to join the cluster
            (`NOBODY` if there is no such request).
        """
        if self._partitioned.is_set():
            return [], NOBODY
        try:
            envelope = unpack_envelope(frames[-1])
            hello = unpack_hello(envelope)
            self._check_envelope(frames, envelope, hello)
            if hello is not None:
                return [], self._on_hello(hello)
            messages = self._unpack(envelope)
        except CodecError as error:
            self.refused[str(error)] += 1
            return [], NOBODY
        if is_member(envelope.source):
            self._traffic[node_of(envelope.source)].on_received(len(frames[-1]), messages)
        else:
            messages = self._drop_region_messages(messages)
        return messages, NOBODY

    def send(
        self, messages: Iterable[PeerMessage], servers: Callable[[], Mapping[int, int]] = dict
    ) -> set[int]:
        """Send Raft messages, and return the IDs of servers to which there is no connection.

        A full send queue drops messages too, but that is not reported, or Raft would resend the
        entries that are still queued. It finds the gap once the follower rejects a later append.
        Messages to a server with no known address are dropped without being reported.

        A node has a different server ID in each Raft group, but the transport addresses it by its
        ID in the system region. `servers` returns a dict from node ID to that ID.
        """
        if self._partitioned.is_set():
            for message in messages:
                self._traffic[node_of(message.target)].on_send_failed([message])
            return set()
        by_connection: dict[tuple[bool, int], list[PeerMessage]] = {}
        by_node: Mapping[int, int] = {}
        for message in messages:
            is_bulk, target = type(message) in BULK_MESSAGES, message.target
            if message.group != SYSTEM_REGION:
                by_node = by_node or servers()
                target = by_node.get(node_of(target), NOBODY)
            by_connection.setdefault((is_bulk, target), []).append(message)
        lost = set()
        for (is_bulk, peer), batch in by_connection.items():
            connections = self._bulk_connections if is_bulk else self._connections
            node = node_of(peer)
            connection = connections.get(node)
            incarnation = incarnation_of(peer, self._state.initial_members)
            if connection is None or incarnation is None:
                continue  # the peer's address or incarnation is unknown
            incarnations = (self._state.incarnation, incarnation)
            for frame in pack_messages(self._cluster, self._server, peer, incarnations, batch):
                if not self._send_frame(connection, node, frame, batch, is_bulk=is_bulk):
                    lost.add(peer)
        return lost

    def _send_frame(
        self,
        connection: Dialer,
        node: int,
        frame: bytes,
        batch: list[PeerMessage],
        *,
        is_bulk: bool,
    ) -> bool:
        """Send or drop a frame, and return whether the connection is up."""
        is_sent = send(connection.socket, [frame])
        is_up = is_sent or connection.redial(self._server_keys)
        if is_up and not is_sent:  # `redial` may have switched to the socket for another key
            is_sent = send(connection.socket, [frame])
        if is_sent:
            self._traffic[node].on_sent(len(frame), batch)
        else:
            self._traffic[node].on_send_failed(batch)
        if not is_bulk:
            (self.unreachable.discard if is_sent else self.unreachable.add)(node)
        return is_up

    def send_hellos(self, hellos: Iterable[PeerHello]) -> None:
        """Send the handshakes with which new nodes form or join a cluster. Losses are ignored."""
        for hello in hellos if not self._partitioned.is_set() else ():
            if connection := self._connections.get(hello.target):
                connection.redial(self._server_keys)
                send(connection.socket, [pack_hello(self._cluster, hello)])

    def request_join(self) -> None:
        """Send a request to join the cluster to every other node. Only the leader acts on it."""
        self.send_hellos(self._bootstrap.requests(self._connections))

    def _check_envelope(
        self, frames: list[bytes], envelope: Envelope, hello: PeerHello | None
    ) -> None:
        if len(frames) != 2:
            raise CodecError("peer message has more than one frame")
        if envelope.cluster != self._cluster:
            raise CodecError("peer message is from another cluster")
        if node_of(envelope.target) != self._node or node_of(envelope.source) == self._node:
            raise CodecError("peer message has the wrong source or target node")
        if int(frames[0]) != (hello.incarnation if hello else envelope.incarnations[0]):
            raise CodecError("peer is impersonating another node")

    def _on_hello(self, hello: PeerHello) -> int:
        if hello.source not in self._connections:
            raise CodecError("handshake is from an unknown node")
        if hello.is_response:
            self._traffic[hello.source].on_answer()
        self.send_hellos(self._bootstrap.on_hello(hello))
        return self._bootstrap.take_join_request()

    def _unpack(self, envelope: Envelope) -> list[PeerMessage]:
        """Return the Raft messages in an envelope, after checking that a member sent them.

        Returns [] if this node has yet to form or join a cluster, or if the envelope is addressed
        to this node's identity from before its data was wiped.
        """
        if self._state.stage is MemberStage.WAITING or envelope.target != self._server:
            self._note_member(envelope)
            return []
        # A shared cluster key is not enough, because wiped nodes can form a second cluster with the
        # same key. A node that returned with data from the first cluster could then overwrite
        # writes that the second cluster has acknowledged.
        incarnations = (
            incarnation_of(envelope.source, self._state.initial_members),
            self._state.incarnation,
        )
        if envelope.incarnations != incarnations:
            self.foreign |= {node_of(envelope.source)} & self._connections.keys()
            raise CodecError("peer was bootstrapped as a separate cluster")
        return unpack_messages(envelope)

    def _drop_region_messages(self, messages: list[PeerMessage]) -> list[PeerMessage]:
        # A replica's ID does not contain its node's incarnation, so its region cannot tell it from
        # an impostor with the same node ID. The system region checks its senders itself.
        kept = [message for message in messages if message.group == SYSTEM_REGION]
        if len(kept) < len(messages):
            self.refused["region message is from a non-member"] += 1
        return kept

    def _note_member(self, envelope: Envelope) -> None:
        """Learn the ID and address of a member that is missing from this node's config file."""
        # After this node is wiped, the other members keep sending to its old server ID. Those
        # messages are dropped, but they reveal who the members are.
        node = node_of(envelope.source)
        is_unknown = node not in self._connections and len(self._seeds) < MEMBERS_MAX
        if is_unknown and self._state.stage is not MemberStage.INITIAL:
            self._bootstrap.on_member(node)
            for message in unpack_messages(envelope):
                if type(message) is PeerAddress:
                    endpoint = message.endpoint.decode(errors="replace")
                    if ENDPOINT.fullmatch(endpoint):
                        self.add_seeds({node: endpoint})

    def close(self) -> None:
        """Close the port and all connections."""
        self.listener.close()
        self._probe.close()
        for connection in [*self._connections.values(), *self._bulk_connections.values()]:
            connection.close()
        for peer in list(self._replacements):
            self._close_replacements(peer)
