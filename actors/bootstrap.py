"""The Founding actor: runs while a node may not take part in its cluster, and says why it waits.

It connects raftstore/bootstrap.py, which decides, with the other nodes. It drops Raft's messages:
an empty node votes for nobody and acknowledges nothing (K1).
"""

import os
import time
from collections.abc import Callable, Collection, Iterable, Mapping
from zlib import crc32

from ..client.status import StatusPoller, latest_members
from ..config import Config, NodeAddress, is_loopback, member_address
from ..messages.client import (
    ClientReply,
    ClientRequest,
    ErrorResponse,
    Status,
    StatusRequest,
    WriteRequest,
)
from ..messages.client_codec import REQUEST_BYTES_MAX, decode_request, encode
from ..messages.codec import CodecError
from ..messages.errors import ErrorCode
from ..messages.hello import MemberStage, MemberState
from ..raftstore.bootstrap import Bootstrap
from .host.logging import EventLog
from .loop import Actor, Handler, send
from .net.curve import Encryption, FirstContact, port_keys
from .net.keys import ClusterKey, client_port_keys
from .net.listener import Listener
from .net.peers import PeerTransport
from .net.sockets import CLIENT_DOMAIN, Context, Socket

ASK_S = 0.1
"""How often to ask all other nodes; also this actor's tick."""

REASON_TICKS = 10
"""A reason to wait is logged only if it lasts this long: mostly all nodes have met by then."""

LISTEN_TICKS, LISTEN_TICKS_ON_LOOPBACK = 30, 5
"""A node that is alone in its configuration listens this long before it begins a cluster: members
that were added later may call it. Across a network they need longer to connect again."""

STATUS_INTERVAL_S = 1.0
"""How often to ask the other nodes, at their client ports, to which cluster they belong."""


class BootstrapActor(Actor):
    """Serves both ports until the node may take part; clients are told to ask another node."""

    def __init__(
        self,
        context: Context,
        config: Config,
        address: NodeAddress,
        key: ClusterKey,
        bootstrap: Bootstrap,
        peers: PeerTransport,
        save: Callable[[MemberState], None],
        log: EventLog,
    ) -> None:
        """`save` makes a decision durable before it returns."""
        self._config = config
        self._address = address
        self._key = key
        self._founding = bootstrap
        self._peers = peers
        self._save = save
        self._log = log
        bind = (address.host, address.client_port)
        keys = port_keys(config, address, key)
        self._listener = Listener(context, *bind, REQUEST_BYTES_MAX, CLIENT_DOMAIN, keys)
        self._names = {node.node_id: node.name for node in config.nodes}
        others = {node.name: node.client for node in config.nodes if node is not address}
        encryption = Encryption(config.security.client_encryption, client_port_keys(key).public)
        self._status_poller = StatusPoller(others, STATUS_INTERVAL_S, encryption)
        self._others = {at: name for name, at in others.items() if encryption.covers(at)}
        self._first_contact = FirstContact(context, encryption)
        self._reason = self._logged_reason = ""
        self._reason_ticks = 0
        ticks = LISTEN_TICKS_ON_LOOPBACK if is_loopback(address.host) else LISTEN_TICKS
        self._listen_ticks = 0 if others else ticks

    def sockets(self) -> dict[Socket, Handler]:
        """The ports for nodes and for clients."""
        return {
            self._peers.listener.router: self._on_peer,
            self._listener.router: self._on_client,
        }

    def tick(self) -> None:
        """Ask the other nodes again, and log why this node waits."""
        for listener in (self._listener, self._peers.listener):
            if listener.end_flood():
                self.has_new_sockets = True
        self._status_poller.turn()
        if self._others:  # their ports are encrypted: a wrong key gets no answer at all
            self._first_contact.look(tuple(self._others), time.monotonic())
        told = {name: at.status for name, at in self._status_poller.answers().items()}
        strangers = {name for name, at in told.items() if at.cluster_id != self._key.cluster}
        members = {name for name, at in told.items() if at.leader}
        reason = why_waiting(self._founding, self._address.node_id, self._names, strangers, members)
        if reason and not strangers and self._first_contact.faults:
            refusing = self._others[min(self._first_contact.faults)]
            reason = f"{refusing} hangs up on this node: if it runs, its cluster.key is another one"
        self._reason_ticks = self._reason_ticks + 1 if reason == self._reason else 0
        self._reason = reason
        if self._reason_ticks >= REASON_TICKS and reason != self._logged_reason:
            self._logged_reason = reason
            if reason:
                self._log.event("waiting", "warning", reason=reason)
        self._listen_ticks -= 1
        self._peers.set_endpoints({})
        self._peers.send_hellos(self._founding.requests())
        self._log.report_growth("refused_from_peers", self._peers.refused)

    def flush(self) -> None:
        """Make a decision durable before any other node hears of it."""
        if self._founding.decision and self._listen_ticks <= 0:
            self._save(self._founding.decision)
            self._founding.on_saved(self._founding.decision)

    def close(self) -> None:
        """Close both ports and all connections."""
        self._peers.close()
        self._listener.close()
        self._status_poller.close()
        self._first_contact.close()

    def _on_peer(self, frames: list[bytes]) -> None:
        self._peers.receive(frames)

    def _on_client(self, frames: list[bytes]) -> None:
        try:
            request = decode_request(frames[-1])
        except CodecError:
            return
        send(self._listener.router, [frames[0], encode(self._reply(request))])

    def _reply(self, request: ClientRequest) -> ClientReply:
        if isinstance(request, StatusRequest):
            return self._status(request.request_id)
        if isinstance(request, WriteRequest):
            return ErrorResponse(request.session, request.first_sequence, ErrorCode.NOT_LEADER, "")
        return ErrorResponse(0, request.request_id, ErrorCode.NOT_LEADER, "")

    def _status(self, request_id: int) -> Status:
        return Status(
            request_id=request_id,
            cluster=self._config.cluster,
            node=self._address.node_id,
            name=self._address.name,
            role=self._founding.state.stage,
            leader=0,
            term=0,
            commit_index=0,
            applied_index=0,
            last_index=0,
            truncated_index=0,
            writes=0,
            pid=os.getpid(),
            cluster_id=self._key.cluster,
            reason=self._logged_reason,
        )


class MemberSearch:
    """Asks the configured nodes for those that were added or moved: one of these may lead.

    A node that joins must ask the leader, and has no state yet that could tell its address.
    """

    def __init__(self, config: Config, key: ClusterKey) -> None:
        self._endpoints = {node.name: node.client for node in config.nodes}
        self._encryption = Encryption(
            config.security.client_encryption, client_port_keys(key).public
        )
        self._cluster_id = key.cluster
        self._poller: StatusPoller | None = None

    def poll(self) -> dict[int, str]:
        """Poll without blocking; return the peer endpoints reported so far, by node id."""
        if self._poller is None:
            self._poller = StatusPoller(self._endpoints, STATUS_INTERVAL_S, self._encryption)
        self._poller.turn()
        answers = self._poller.answers().values()
        _, members = latest_members(
            at for at in answers if at.status.cluster_id == self._cluster_id
        )
        return {node.node_id: node.peer for node in map(member_address, members) if node}

    def close(self) -> None:
        """Ask no more."""
        if self._poller:
            self._poller.close()
            self._poller = None


def why_waiting(
    bootstrap: Bootstrap,
    node: int,
    names: Mapping[int, str],
    strangers: Collection[str] = (),
    members: Collection[str] = (),
) -> str:
    """One sentence for people, empty if all is well; first the reasons that they can remove.

    Strangers belong to another cluster; members have a leader.
    """
    me = names[node]
    if strangers:
        return f"{min(strangers)} has another cluster.key: copy one file to every host"
    if bootstrap.unlisted:
        return f"the cluster exists: {me} asks its member with the id {min(bootstrap.unlisted)}"
    if bootstrap.mismatched:
        other = names[min(bootstrap.mismatched)]
        return (
            f"{other} has other nodes in its config.yaml than {me}: give every host the same file"
        )
    if bootstrap.silent and bootstrap.state.stage is MemberStage.WAITING:
        if any(names[other] in members for other in bootstrap.silent):
            return f"the cluster runs without {me}: `kvorum member add {me}` lets it join"
        silent = listed(names[other] for other in sorted(bootstrap.silent))
        verb = "does" if len(bootstrap.silent) == 1 else "do"
        return f"a new cluster begins when all its nodes have met: {silent} {verb} not answer yet"
    return ""


def listed(names: Iterable[str]) -> str:
    """The names as a phrase: node1, node2 and node3."""
    *others, last = names
    return f"{', '.join(others)} and {last}" if others else last


def digest_of(config: Config) -> int:
    """Equal for configurations with the same nodes, wherever these are found."""
    nodes = sorted((node.node_id, node.name) for node in config.nodes)
    return crc32("".join(f"{node_id} {name}\n" for node_id, name in nodes).encode())
