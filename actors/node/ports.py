"""Opens a node's peer port, and answers status requests while the node cannot serve clients yet."""

import hmac
import os
import random
import time
from zlib import crc32

from ...config import Config
from ...host.audit import AuditLog
from ...host.internal_errors import InternalErrorLog
from ...host.members_file import read_members_file
from ...kv.audit.auditor import Auditor
from ...kv.audit.records import Action
from ...kv.containment import Containment
from ...kv.timers import Timers
from ...messages.access import OPERATOR, operator_secret
from ...messages.client import (
    BootstrapRequest,
    ClientReply,
    ClientRequest,
    Counters,
    CountersRequest,
    ErrorResponse,
    Introduction,
    Status,
    StatusRequest,
    WriteRequest,
)
from ...messages.client_codec import REQUEST_BYTES_MIN, decode_request, encode
from ...messages.codec import CodecError
from ...messages.errors import ErrorCode
from ...messages.hello import MemberState
from ...net.curve import port_keys
from ...net.keys import CurveKeys
from ...net.local import served_socket
from ...net.sockets import CLIENT_DOMAIN, Socket
from ...raftstore.bootstrap import Bootstrap
from ..connections.listener import Listener
from ..connections.peers import PeerTransport
from ..loop import Actor, Handler, send
from .process import NodeProcess
from .reported_settings import VERSION_COUNTERS

REASON_TICKS = 10
"""A node reports why it is waiting only after this many ticks, because most waits are shorter."""

PERMIT_S = 1.0
"""How long a `BootstrapRequest` is valid, so that it expires if the command is interrupted."""


class StandbyPort:
    """The client port of a node that cannot serve yet, because it is bootstrapping or repairing.

    It answers status requests, and redirects all other requests to other nodes.

    Attributes:
        reason: Why the node cannot serve yet, as reported in its status.
        starts_closed: Whether the latest permission to bootstrap was for a closed cluster.
    """

    def __init__(self, process: NodeProcess, timers: Timers, role: str, reason: str = "") -> None:
        self._role = role
        self.reason = self._latest_reason = reason
        address = process.address
        bind = process.config.listen_address(address, "client")
        self._key = process.key
        keys = port_keys(process.config, address, self._key)
        local = served_socket(process.config, address)
        self.listener = Listener(
            process.context, *bind, REQUEST_BYTES_MIN, CLIENT_DOMAIN, keys, local
        )
        self._process = process
        self._reason_ticks = 0
        self._permitted_until = 0.0
        self.starts_closed = False
        self._auditor = Auditor(
            timers, time.time, Containment(InternalErrorLog(process.log).report)
        )
        bytes_max = process.config.logging.file_bytes_max
        self._audit = AuditLog(
            process.path.parent, address.name, bytes_max, process.log, self._auditor
        )

    @property
    def is_bootstrap_permitted(self) -> bool:
        """Whether the operator is asking this node to create a cluster."""
        return time.monotonic() < self._permitted_until

    def tick(self) -> bool:
        """Follow a rotation and enforce the port's limits. Return True if the socket is new."""
        self._audit.write(self._auditor.take())
        process = self._process
        previous, self._key = self._key, process.key
        if self._key.secret == previous.secret:
            return self.listener.enforce_limits()
        self.listener.reopen(port_keys(process.config, process.address, self._key))
        return True

    def set_role(self, role: str) -> None:
        """Set the role that status responses report, and clear the node's reason for waiting."""
        self._role, self.reason = role, ""

    def explain(self, reason: str) -> None:
        """Record why the node cannot serve clients yet. Call this on every timer tick.

        Once the reason has been the same for `REASON_TICKS` calls, it is logged and reported in the
        node's status.
        """
        self._reason_ticks = self._reason_ticks + 1 if reason == self._latest_reason else 0
        self._latest_reason = reason
        if self._reason_ticks >= REASON_TICKS and reason != self.reason:
            self.reason = reason
            if reason:
                self._process.log.event("waiting", "warning", reason=reason)

    def on_client(self, frames: list[bytes]) -> None:
        """Respond to a message from a client."""
        try:
            request = decode_request(frames[-1])
        except CodecError:
            return
        if not isinstance(request, Introduction):
            send(self.listener.router, [frames[0], encode(self._reply(request))])

    def close(self) -> None:
        """Write the last audit records, and close the port."""
        self._auditor.finish()
        self._audit.write(self._auditor.take())
        self.listener.close()

    def _reply(self, request: ClientRequest) -> ClientReply:
        if isinstance(request, StatusRequest):
            return self._status(request.request_id)
        if isinstance(request, CountersRequest) and not request.request_id:
            return Counters(0, VERSION_COUNTERS)  # a client wants only the version
        if isinstance(request, BootstrapRequest):
            secret = operator_secret(self._key.secret).hex().encode()
            offered = request.secret.encode().split(b",", 1)  # two during a key rotation
            if not any(hmac.compare_digest(each, secret) for each in offered):
                action: Action = "cluster.bootstrap", {}
                self._auditor.on_attempt(b"", OPERATOR, action, ErrorCode.INVALID_CREDENTIALS)
                self._audit.write(self._auditor.take())
                return ErrorResponse(0, request.request_id, ErrorCode.UNAUTHENTICATED, "")
            self._permitted_until = time.monotonic() + PERMIT_S
            self.starts_closed = request.starts_closed
            return self._status(request.request_id)
        if isinstance(request, WriteRequest):
            return ErrorResponse(request.session, request.first_sequence, ErrorCode.NOT_LEADER, "")
        return ErrorResponse(0, request.request_id, ErrorCode.NOT_LEADER, "")

    def _status(self, request_id: int) -> Status:
        process = self._process
        return Status(
            request_id=request_id,
            cluster=process.config.cluster,
            node=process.address.node_id,
            name=process.address.name,
            role=self._role,
            leader=0,
            term=0,
            commit_index=0,
            applied_index=0,
            last_index=0,
            truncated_index=0,
            writes=0,
            pid=os.getpid(),
            cluster_id=process.key.cluster,
            reason=self.reason,
            key_generation=self._key.generation,
            key_fingerprint=self._key.fingerprint,
        )


class StandbyActor(Actor):
    """An actor that talks to the other nodes while its own cannot serve clients yet."""

    def __init__(
        self, process: NodeProcess, transport: PeerTransport, role: str, reason: str = ""
    ) -> None:
        super().__init__()
        self._process = process
        self._transport = transport
        self._port = StandbyPort(process, self.timers, role, reason)

    def sockets(self) -> dict[Socket, Handler]:
        """Return the sockets of the peer port and the client port, with their message handlers."""
        return {
            self._transport.listener.router: self._on_peer,
            self._port.listener.router: self._port.on_client,
        }

    def tick(self) -> None:
        """Follow a key rotation, and enforce the limits of both ports."""
        self.has_new_sockets |= self._transport.set_key(self._process.key)
        self.has_new_sockets |= self._transport.listener.enforce_limits()
        self.has_new_sockets |= self._port.tick()

    def close(self) -> None:
        """Close the client port, the peer port and all connections."""
        self._transport.close()
        self._port.close()

    def _on_peer(self, frames: list[bytes]) -> None:
        self._transport.receive(frames)


def new_bootstrap(process: NodeProcess, member_state: MemberState) -> Bootstrap:
    """Create the state machine for the handshake with which nodes form or join a cluster.

    Established members need one too, to answer the handshakes of new nodes.
    """
    node = process.address.node_id
    others = {other.node_id for other in process.config.nodes} - {node}
    digest, admin = config_digest(process.config), process.config.security.initial_admin or ""
    return Bootstrap(node, others, digest, member_state, random.SystemRandom(), admin)


def open_peer_port(process: NodeProcess, keys: CurveKeys, bootstrap: Bootstrap) -> PeerTransport:
    """Listen for the other nodes, and connect to them at their configured addresses."""
    address, partitioned = process.address, process.partitioned
    others = {node.node_id: node.peer for node in process.config.nodes if node is not address}
    # If the cluster began with one node, an old copy of that node's data could elect itself. Keep
    # connecting to its address even after its removal, so that such a copy is told to stop.
    initial = [node for node, _ in bootstrap.state.initial_members]
    removed = read_members_file(process.path.parent).removed
    others |= {node.node_id: node.peer for node in removed if [node.node_id] == initial}
    bind = process.config.listen_address(address, "peer")
    return PeerTransport(
        process.context, process.key, keys, address.node_id, bind, others, bootstrap, partitioned
    )


def config_digest(config: Config) -> int:
    """Hash the settings on which all initial members must agree.

    These are the node IDs, the node names and `security.initial_admin`. Addresses are left out
    because they may differ between hosts.
    """
    nodes = sorted((node.node_id, node.name) for node in config.nodes)
    lines = "".join(f"{node_id} {name}\n" for node_id, name in nodes)
    return crc32((lines + (config.security.initial_admin or "")).encode())
