"""Authentication of connections to this node: the handler of ZeroMQ's ZAP protocol (RFC 27).

At the port for nodes, libzmq closes each connection that does not know the port's key, which only
cluster.key tells. This handler gives all others the birth number of their own key as user id, and
actors/net/peers.py lets them speak only as the node with that number (K7). A peer may send a
"User-Id" property in its handshake, but libzmq keeps this handler's. While no handler runs,
ZAP_ENFORCE_DOMAIN closes each new connection; without that option the peer's property would count.

The port for clients accepts every ZMTP 3 peer that speaks as the port does, encrypted or in plain
text (decision 0035). It needs the handler all the same: without one, libzmq delivers any bytes as
messages (measured: 93,725 messages from 1,500 connections that sent garbage); with one, such
connections end in the handshake. Clients are refused while few descriptors are left, since other
nodes must always be able to connect.
"""

from ..host.logging import EventLog
from ..host.resources import has_descriptors_for_clients
from ..loop import Actor, Handler, send
from .keys import ClusterKey, peer_port_keys
from .member_key import incarnation_of_key
from .sockets import CLIENT_DOMAIN, PEER_DOMAIN, ZAP_ENDPOINT, Context, Socket, local_router

VERSION = b"1.0"
OK, REFUSED = b"200", b"400"


class ZapActor(Actor):
    """Answers libzmq's request for each new connection."""

    def __init__(self, context: Context, key: ClusterKey, log: EventLog) -> None:
        self._shared_key = None if key.has_member_keys else peer_port_keys(key).public
        self._log = log
        self._strangers = 0
        self._refused_clients = 0
        self._socket = local_router(context, ZAP_ENDPOINT)

    def sockets(self) -> dict[Socket, Handler]:
        """The requests of libzmq."""
        return {self._socket: self._on_request}

    def tick(self) -> None:
        """Log refused connections."""
        self._log.report_growth("too_many_clients", {"clients": self._refused_clients})
        self._log.report_growth("strangers_refused", {"strangers": self._strangers})

    def _on_request(self, frames: list[bytes]) -> None:
        """RFC 27: version, request id, domain, address, identity, mechanism, credentials."""
        source, _, version, request_id, domain, _, _, *credentials = frames
        incarnation = self._birth_of(credentials) if domain == PEER_DOMAIN else 0
        is_allowed = version == VERSION and (incarnation > 0 or domain == CLIENT_DOMAIN)
        self._strangers += not is_allowed
        if is_allowed and domain == CLIENT_DOMAIN and not has_descriptors_for_clients():
            self._refused_clients += 1
            is_allowed = False
        code = OK if is_allowed else REFUSED
        reply = [source, b"", VERSION, request_id, code, b"", b"%d" % incarnation, b""]
        send(self._socket, reply)  # lost if the connection was cut during its handshake

    def _birth_of(self, credentials: list[bytes]) -> int:
        """The birth number that a connection has proved; 0 for a stranger."""
        match credentials:
            case [b"CURVE", public] if self._shared_key in (None, public):
                return incarnation_of_key(public)
        return 0
