"""Authenticates incoming connections, as the handler of ZeroMQ's ZAP protocol (RFC 27).

On the peer port, libzmq closes every connection that does not know the port's public key, which is
derived from cluster.key. For each remaining connection, this handler hashes the peer's own key to
get its incarnation (the ID of its data directory), and sets that as the connection's user ID.
peers.py then drops messages that claim another incarnation.

A peer cannot forge its user ID with a "User-Id" handshake property, because the handler's value
takes precedence. The socket option ZAP_ENFORCE_DOMAIN refuses connections while no handler is
running, when a forged value would otherwise be used.

The client port accepts any ZMTP 3 peer that uses the same mechanism, encrypted or plain (decision
0019). It still needs the handler, because without one libzmq delivers arbitrary bytes as messages
(93,725 messages from 1,500 garbage connections in one test). Clients are refused when file
descriptors run low, so that other nodes can always connect.
"""

from ...host.logging import EventLog
from ...net.sockets import CLIENT_DOMAIN, PEER_DOMAIN, ZAP_ENDPOINT, Context, Socket, local_router
from ...platforms.descriptors import has_descriptors_for_clients
from ..loop import IDLE_TICK_MS, Actor, Handler, send
from .member_key import derive_incarnation

VERSION = b"1.0"
OK, REFUSED = b"200", b"400"


class ZapActor(Actor):
    """Answers libzmq's authentication request for each new connection."""

    def __init__(self, context: Context, log: EventLog) -> None:
        super().__init__(IDLE_TICK_MS)
        self._log = log
        self._unauthenticated = 0
        self._refused_clients = 0
        self._socket = local_router(context, ZAP_ENDPOINT)

    def sockets(self) -> dict[Socket, Handler]:
        """Return the socket on which libzmq sends authentication requests."""
        return {self._socket: self._on_request}

    def tick(self) -> None:
        """Log a warning, at most once a minute per cause, if more connections have been refused."""
        self._log.report_growth("too_many_clients", {"clients": self._refused_clients})
        self._log.report_growth("authentication_failed", {"connections": self._unauthenticated})

    def _on_request(self, frames: list[bytes]) -> None:
        """Accept or refuse a new connection, as a ZeroMQ authentication (ZAP, RFC 27) handler.

        The frames are: version, request ID, domain, address, identity, mechanism, credentials.
        """
        source, _, version, request_id, domain, _, _, *credentials = frames
        incarnation = self._authenticate(credentials) if domain == PEER_DOMAIN else 0
        is_allowed = version == VERSION and (incarnation > 0 or domain == CLIENT_DOMAIN)
        self._unauthenticated += not is_allowed
        if is_allowed and domain == CLIENT_DOMAIN and not has_descriptors_for_clients():
            self._refused_clients += 1
            is_allowed = False
        code = OK if is_allowed else REFUSED
        reply = [source, b"", VERSION, request_id, code, b"", b"%d" % incarnation, b""]
        send(self._socket, reply)  # lost if the connection closed during its handshake

    def _authenticate(self, credentials: list[bytes]) -> int:
        """Identify a peer by a hash of its CURVE public key. Return 0 if it presented no key."""
        match credentials:
            case [b"CURVE", public]:
                return derive_incarnation(public)
        return 0
