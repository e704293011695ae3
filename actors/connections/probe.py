"""Polls the client ports of other nodes, for a node that is not a member of its cluster yet.

The Raft and Bootstrap actors must never block, so they cannot use the regular client.
"""

import time
from collections.abc import Mapping

import zmq

from ...messages.client import ListedMember, MemberList, MembersRequest, Status, StatusRequest
from ...messages.client_codec import REPLY_BYTES_MAX, decode_reply, encode
from ...messages.codec import CodecError
from ...net.curve import Encryption, connection_keys
from ...net.dialer import Dialer
from ...net.resolver import resolve
from ...net.sockets import CLIENT_HANDSHAKE_MS, Context, Socket, tcp_dealer
from ..loop import send

POLL_INTERVAL_S = 1.0

RECONNECT_S = 1.5
"""A node that has stopped responding for this long counts as down, and gets a new connection."""

HANDSHAKE_S = CLIENT_HANDSHAKE_MS / 1000
"""Added to `RECONNECT_S` until a connection's first status, which takes five round trips.

A host name with several addresses still moves on to the next one after `RECONNECT_S`.
"""

REPLIES_PER_POLL_MAX = 64


class NodeProbe:
    """Keeps asking one node for its status and its member list.

    Attributes:
        status: The node's latest status, or None if it has not responded recently.
        members: The latest member list that the node reported.
    """

    def __init__(self, context: Context, name: str, endpoint: str, encryption: Encryption) -> None:
        self.status: Status | None = None
        self.members: tuple[ListedMember, ...] = ()
        self._context = context
        self._name = name
        self._endpoint = endpoint
        self._encryption = encryption
        self._address = resolve(endpoint)
        self._dialer = Dialer(self._create_socket, self._address, encryption.server_keys(endpoint))
        self._active_at = time.monotonic()
        self._request_due = 0.0

    def poll(self) -> None:
        """Read the waiting responses and send a request if one is due, without blocking."""
        now, server_keys = time.monotonic(), self._encryption.server_keys(self._endpoint)
        self._dialer.redial(server_keys)
        for _ in range(REPLIES_PER_POLL_MAX):
            try:
                frames = self._dialer.socket.recv_multipart(zmq.NOBLOCK)
            except zmq.Again:
                break
            self._on_reply(frames[0], now)
        previous = self._address
        silence_s = now - self._active_at
        is_silent = silence_s >= RECONNECT_S
        is_connecting = self.status is None and silence_s < RECONNECT_S + HANDSHAKE_S
        is_answering = not is_silent and self.status is not None and self.status.name == self._name
        self._address = resolve(
            self._endpoint, previous, has_failed=is_silent, is_answering=is_answering
        )
        if self._address != previous or (is_silent and not is_connecting):
            # libzmq never retries a failed handshake, and would queue requests for a paused node.
            self._dialer.close()
            self._dialer = Dialer(self._create_socket, self._address, server_keys)
            self._active_at, self.status = now, None
        if now >= self._request_due and send(self._dialer.socket, [encode(MembersRequest(1))]):
            send(self._dialer.socket, [encode(StatusRequest(2))])
            self._request_due = now + POLL_INTERVAL_S

    def close(self) -> None:
        """Close the connection."""
        self._dialer.close()

    def _create_socket(self, server_key: bytes) -> Socket:
        keys = connection_keys(server_key)
        return tcp_dealer(self._context, "", REPLY_BYTES_MAX, keys)

    def _on_reply(self, frame: bytes, now: float) -> None:
        try:
            reply = decode_reply(frame)
        except CodecError:
            return  # something other than a node is listening there
        if isinstance(reply, MemberList):
            self.members = reply.members
        elif isinstance(reply, Status):
            self.status, self._active_at = reply, now


class ClusterProbe:
    """Polls several nodes for their status and their member lists.

    Connections are opened on first use, and reopened if the probe is used after `close`.

    Args:
        context: The ZeroMQ context.
        endpoints: A mapping from node name to client address.
        encryption: Which of the connections to encrypt.
    """

    def __init__(
        self, context: Context, endpoints: Mapping[str, str], encryption: Encryption
    ) -> None:
        self._context = context
        self._endpoints = endpoints
        self._encryption = encryption
        self._probes: dict[str, NodeProbe] = {}

    def statuses(self) -> dict[str, Status]:
        """Poll without blocking, and return a dict from node name to latest status.

        Nodes that have not responded recently are omitted.
        """
        if not self._probes:
            for name, endpoint in self._endpoints.items():
                self._probes[name] = NodeProbe(self._context, name, endpoint, self._encryption)
        for probe in self._probes.values():
            probe.poll()
        return {name: probe.status for name, probe in self._probes.items() if probe.status}

    def members(self, cluster_id: str) -> tuple[ListedMember, ...]:
        """Poll the nodes without blocking, and return the most up-to-date member list they report.

        Nodes whose cluster ID is not `cluster_id` are ignored.
        """
        lists = [
            (status.applied_index, self._probes[name].members)
            for name, status in self.statuses().items()
            if status.cluster_id == cluster_id and self._probes[name].members
        ]
        return max(lists, default=(0, ()))[1]

    def close(self) -> None:
        """Close all connections."""
        while self._probes:
            self._probes.popitem()[1].close()
