"""The status and the counters of nodes, as they answer at their client ports."""

import time
from collections.abc import Iterable, Mapping
from types import MappingProxyType
from typing import NamedTuple

import zmq

from ..actors.loop import send
from ..actors.net.curve import WITHOUT_KEY, Encryption
from ..actors.net.sockets import Context, Socket, tcp_dealer
from ..config import NodeAddress
from ..kv.commands import encode as encode_operation
from ..kv.commands.command import Key
from ..kv.commands.get import Get
from ..messages.client import (
    LINEARIZABLE,
    ClientRequest,
    Counters,
    CountersRequest,
    ErrorResponse,
    ListedMember,
    Login,
    MemberList,
    MembersRequest,
    ReadRequest,
    ReadResponse,
    Status,
    StatusRequest,
)
from ..messages.client_codec import REPLY_BYTES_MAX, decode_reply, encode
from ..messages.codec import CodecError

UNANSWERED_S = 1.5
"""After so long without an answer a node counts as dead, and is asked over a new connection."""

REPLIES_PER_TURN_MAX = 64

ANY_KEY = encode_operation(Get(Key(b"-")))

NEVER = float("-inf")

COUNTERS_S = 1.0
"""How often to ask for counters: they take a node longer than its status."""

SMOOTHING = 0.3
"""The weight of the latest interval in the rate of writes."""


class Answer(NamedTuple):
    """The status of a node, the rate of its writes, and what it counts, if that was asked."""

    status: Status
    heard_at: float
    writes_per_s: float | None  # None in the first answer
    members: tuple[ListedMember, ...] = ()  # as that node knows them; none if it is an older one
    counters: Mapping[str, int] = MappingProxyType({})


class Leadership(NamedTuple):
    """The name of the leader, if it is known, and the latest known term."""

    leader: str | None
    term: int


class StatusPoller:
    """Asks nodes for their status again and again, and keeps the latest answer of each."""

    def __init__(
        self,
        endpoints: Mapping[str, str],
        interval_s: float,
        encryption: Encryption = WITHOUT_KEY,
        operator_secret: bytes = b"",
        *,
        with_counters: bool = False,
    ) -> None:
        """Endpoints are host:port of the nodes' client ports, by the nodes' names.

        Only has_majority() needs the secret, and only if access to the cluster is limited.
        """
        self._context: Context = zmq.Context()
        self._interval_s = interval_s
        self._encryption = encryption
        self._operator_secret = operator_secret
        self._with_counters = with_counters
        self._connections: dict[str, _Connection] = {}
        self.find(endpoints)

    def find(self, endpoints: Mapping[str, str]) -> None:
        """Ask these nodes from now on, and no others."""
        before, self._connections = self._connections, {}
        for name, endpoint in endpoints.items():
            connection = before.pop(name, None)
            if connection and connection.endpoint != endpoint:
                connection.socket.close(linger=0)
                connection = None
            self._connections[name] = connection or _Connection(
                self._context,
                endpoint,
                self._interval_s,
                self._encryption,
                self._operator_secret,
                with_counters=self._with_counters,
            )
        for connection in before.values():
            connection.socket.close(linger=0)

    def turn(self, wait_s: float = 0) -> None:
        """Ask the nodes that are due, wait at most so long for an answer, and receive all."""
        for connection in self._connections.values():
            connection.ask_if_due()
        if wait_s > 0:
            poller = zmq.Poller()
            for connection in self._connections.values():
                poller.register(
                    connection.socket, zmq.POLLOUT if connection.is_due() else zmq.POLLIN
                )
            poller.poll(int(wait_s * 1000) + 1)
        for connection in self._connections.values():
            connection.receive()

    def answer(self, name: str) -> Answer | None:
        """The latest answer of a node, unless it is too old."""
        answer = self._connections[name].answer
        fresh = answer is not None and time.monotonic() - answer.heard_at < UNANSWERED_S
        return answer if fresh else None

    def answers(self) -> dict[str, Answer]:
        """The latest answers that are not too old, by node."""
        found = {name: self.answer(name) for name in self._connections}
        return {name: answer for name, answer in found.items() if answer}

    def has_majority(self, name: str) -> bool:
        """Whether this node has answered a linearizable read: only a leader that can write does.

        The first call sends the read, so ask again later.
        """
        return self._connections[name].has_majority()

    def close(self) -> None:
        """Close all connections."""
        self._context.destroy(linger=0)


def ask_all(
    endpoints: Mapping[str, str], timeout_s: float, encryption: Encryption = WITHOUT_KEY
) -> dict[str, Answer]:
    """The answers that arrive within the timeout, by node."""
    interval_s = timeout_s / 4
    poller = StatusPoller(endpoints, interval_s, encryption)
    deadline = time.monotonic() + timeout_s
    try:
        while len(poller.answers()) < len(endpoints) and time.monotonic() < deadline:
            poller.turn(wait_s=interval_s)
        return poller.answers()
    finally:
        poller.close()


def ask_status(
    endpoint: str, timeout_s: float, encryption: Encryption = WITHOUT_KEY
) -> Status | None:
    """The status of the node at host:port; None if it does not answer in time."""
    answer = ask_all({"": endpoint}, timeout_s, encryption).get("")
    return answer.status if answer else None


def ask_counters(
    endpoint: str, timeout_s: float, encryption: Encryption = WITHOUT_KEY
) -> dict[str, int] | None:
    """The counters of the node at host:port; None if it does not answer in time."""
    context: Context = zmq.Context()
    try:
        socket = tcp_dealer(context, endpoint, REPLY_BYTES_MAX, encryption.keys_for(endpoint))
        deadline = time.monotonic() + timeout_s
        # With IMMEDIATE, nothing can be sent before the connection is open.
        if not socket.poll(int(timeout_s * 1000), zmq.POLLOUT):
            return None
        send(socket, [encode(CountersRequest(1))])
        if not socket.poll(max(0, int((deadline - time.monotonic()) * 1000))):
            return None
        reply = decode_reply(socket.recv())
        return dict(reply.counters) if isinstance(reply, Counters) else None
    except CodecError:
        return None  # it is not a node that listens there
    finally:
        context.destroy(linger=0)


def leadership(statuses: Iterable[Status]) -> Leadership:
    """The leader of the latest term: a partitioned one may still claim to lead an older term."""
    known = list(statuses)
    term = max((status.term for status in known), default=0)
    leaders = [status.name for status in known if status.role == "leader" and status.term == term]
    return Leadership(leaders[0] if leaders else None, term)


def latest_members(answers: Iterable[Answer]) -> tuple[int, tuple[ListedMember, ...]]:
    """Return the applied index and the member list of the most up-to-date node."""
    lists = [(answer.status.applied_index, answer.members) for answer in answers if answer.members]
    return max(lists, key=lambda entry: entry[0], default=(0, ()))


def is_from(status: Status, cluster: str, cluster_id: str, node: NodeAddress) -> bool:
    """Whether this node sent the status; the id is empty where the cluster's key is unknown."""
    is_ours = cluster_id in ("", status.cluster_id)
    return is_ours and (status.cluster, status.name, status.node) == (cluster, *node[:2])


def facts(status: Status | None) -> dict[str, object]:
    """A node in `status --json`; what is unknown, as it did not answer, is null."""
    return {
        "alive": status is not None,
        "pid": status.pid if status else None,
        "role": status.role if status else None,
        "term": status.term if status else None,
        "commit": status.commit_index if status else None,
        "applied": status.applied_index if status else None,
        "last": status.last_index if status else None,
        "reason": (status.reason or None) if status else None,
    }


class _Connection:
    """Asks one node."""

    def __init__(
        self,
        context: Context,
        endpoint: str,
        interval_s: float,
        encryption: Encryption,
        operator_secret: bytes,
        *,
        with_counters: bool,
    ) -> None:
        self.answer: Answer | None = None
        self.endpoint = endpoint
        self._members: tuple[ListedMember, ...] = ()
        self._counters: Mapping[str, int] = {}
        self._with_counters = with_counters
        self._counters_asked_at = NEVER
        self._context = context
        self._interval_s = interval_s
        self._encryption = encryption
        self._operator_secret = operator_secret
        self._number = 0
        self._asked_at = NEVER
        self._read_asked_at = NEVER
        self._has_read = False
        self._connect()

    def is_due(self) -> bool:
        """Whether it is time to ask again."""
        return time.monotonic() - self._asked_at >= self._interval_s

    def ask_if_due(self) -> None:
        """Ask once an interval, and reconnect if there was no answer for long.

        ZeroMQ would keep a connection for ever whose handshake failed, and to a paused node it
        would queue request after request.
        """
        if time.monotonic() - self._heard_at >= UNANSWERED_S:
            self.socket.close(linger=0)
            self._connect()
        if self.is_due() and self._send(MembersRequest(self._number + 1)):
            self._send(StatusRequest(self._number + 1))  # answered later: then both are there
            self._asked_at = now = time.monotonic()
            if self._with_counters and now - self._counters_asked_at >= COUNTERS_S:
                self._counters_asked_at = now
                self._send(CountersRequest(self._number + 1))

    def receive(self) -> None:
        """Receive the answers that have arrived, up to a bound."""
        for _ in range(REPLIES_PER_TURN_MAX):
            try:
                frames = self.socket.recv_multipart(zmq.NOBLOCK)
            except zmq.Again:
                return
            self._on_reply(frames[0])

    def has_majority(self) -> bool:
        """Whether a linearizable read was answered over this connection; sends one if it is due."""
        now = time.monotonic()
        is_due = now - self._read_asked_at >= UNANSWERED_S
        if is_due and self._operator_secret:
            self._send(Login(self._number + 1, "", self._operator_secret.hex()))
        if is_due and self._send(ReadRequest(self._number + 1, LINEARIZABLE, (ANY_KEY,))):
            self._read_asked_at = now
        return self._has_read

    def _connect(self) -> None:
        keys = self._encryption.keys_for(self.endpoint)
        self.socket: Socket = tcp_dealer(self._context, self.endpoint, REPLY_BYTES_MAX, keys)
        self._heard_at = time.monotonic()

    def _send(self, request: ClientRequest) -> bool:
        self._number += 1
        return send(self.socket, [encode(request)])

    def _on_reply(self, frame: bytes) -> None:
        try:
            reply = decode_reply(frame)
        except CodecError:
            return  # it is not a node that listens there
        if isinstance(reply, ReadResponse):
            self._has_read = True
        elif isinstance(reply, ErrorResponse):
            self._read_asked_at = NEVER  # it may lead in a moment
        elif isinstance(reply, MemberList):
            self._members = reply.members
        elif isinstance(reply, Counters):
            self._counters = dict(reply.counters)
        elif isinstance(reply, Status):
            self._heard_at = time.monotonic()
            self.answer = _with_rate(reply, self.answer)._replace(
                members=self._members, counters=self._counters
            )


def _with_rate(status: Status, before: Answer | None) -> Answer:
    """The rate begins anew with each process."""
    now = time.monotonic()
    if before is None or before.status.pid != status.pid or now <= before.heard_at:
        return Answer(status, now, None)
    latest = max(0, status.writes - before.status.writes) / (now - before.heard_at)
    rate = latest if before.writes_per_s is None else before.writes_per_s
    return Answer(status, now, rate + SMOOTHING * (latest - rate))
