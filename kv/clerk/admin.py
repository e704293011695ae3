"""Requests addressed to one specific node, such as status and counters.

They are not redirected to the leader, and they are idempotent, so they are resent freely.

A request for an advertised address may go to a given endpoint instead (addresses.py). That may be a
load balancer, and ZeroMQ may have reconnected unseen to another node. A Hello therefore precedes
such a request, and the answer is discarded unless the Welcome shows the right node.

A login holds only for its connection. If a request needs one, each attempt therefore sends a
Login just before it, to the same endpoint. A node without a leader delays its answer to a Login
that it cannot verify, and meanwhile denies the request. That denial is ignored.
"""

from collections.abc import Callable
from dataclasses import dataclass
from typing import NamedTuple, cast

from ...messages.client import (
    VERSION,
    ClientReply,
    ClientRequest,
    ErrorResponse,
    Hello,
    Login,
    LoginResponse,
    Welcome,
)
from ...messages.errors import ErrorCode
from .addresses import AddressBook, Outgoing
from .op.values import Duration
from .outcomes import NEVER, Completion, Failed, Ok, Token, rejected

RETRY_S = 0.05
"""How long to wait before resending to a node that was unreachable."""

UNREACHABLE_S = 1.5
"""A survey of several nodes waits only this long for one that cannot be connected to.

This allows for one lost SYN packet, which the kernel resends after a second.
"""

CHECK_S = 0.1
"""How often the transport checks its connections while a request is pending."""

LoginBuilder = Callable[[int], Login]
"""Builds a client's Login, given the request ID."""


class NodeRequest[T](NamedTuple):
    """A request that only the node at `endpoint` can answer, such as a status request."""

    endpoint: str
    build: Callable[[int], ClientRequest]  # takes the request ID
    timeout: Duration | None = None
    connect_s: float = NEVER  # after this long, it fails as soon as the node is unreachable
    login: LoginBuilder | None = None  # if the login is refused, the request fails with that error

    def returns(self, response: ClientReply, _revision: int = 0) -> T:
        return cast("T", response)


@dataclass(slots=True)
class _Call:
    token: Token
    endpoint: str
    message: ClientRequest
    login: Login | None
    deadline: float
    connect_s: float
    first_sent_at: float = NEVER
    send_at: float = -NEVER  # NEVER while it is in flight
    sent_to: str = ""  # the only endpoint whose answer counts
    needs_welcome: bool = False  # after a translation, until a Welcome has shown the right node
    awaits_login: bool = False  # until the attempt's Login has succeeded


class NodeCalls:
    """One client's pending requests that address a specific node, such as status requests."""

    def __init__(self, id_base: int, addresses: AddressBook) -> None:
        self.pending: dict[int, _Call] = {}  # by request ID
        self._request_id = id_base
        self._addresses = addresses
        self._timed_out: set[str] = set()

    def submit[T](self, token: Token, request: NodeRequest[T], deadline: float) -> None:
        self._request_id += 1
        message = request.build(self._request_id)
        login = request.login(self._request_id) if request.login else None
        self.pending[self._request_id] = _Call(
            token, request.endpoint, message, login, deadline, request.connect_s
        )

    def turn(self, now: float) -> tuple[list[Outgoing], list[Completion]]:
        """Return the messages to send, and the calls that have timed out."""
        messages, expired = list[Outgoing](), list[Completion]()
        for request_id, call in list(self.pending.items()):
            if now >= call.deadline:
                del self.pending[request_id]
                self._timed_out.add(call.sent_to or call.endpoint)
                expired.append((call.token, Failed(ErrorCode.UNAVAILABLE)))
            elif now >= call.send_at:
                messages += self._send(request_id, call, now)
        return messages, expired

    def _send(self, request_id: int, call: _Call, now: float) -> list[Outgoing]:
        call.send_at = NEVER
        call.first_sent_at = min(call.first_sent_at, now)
        endpoint = call.sent_to = self._addresses.translate(call.endpoint)
        call.needs_welcome = endpoint != call.endpoint
        call.awaits_login = call.login is not None
        messages: list[Outgoing] = []
        if call.needs_welcome:
            messages.append((endpoint, Hello(request_id, VERSION)))
        if call.login:
            messages.append((endpoint, call.login))
        messages.append((endpoint, call.message))
        return messages

    def due(self, now: float) -> float:
        calls = self.pending.values()
        return min(now + CHECK_S, *(min(call.deadline, call.send_at) for call in calls))

    def take_timed_out(self) -> set[str]:
        """Return the endpoints at which a request has timed out since this was last called."""
        timed_out, self._timed_out = self._timed_out, set()
        return timed_out

    def on_reply(
        self, endpoint: str, request_id: int, reply: ClientReply, now: float
    ) -> list[Completion]:
        call = self.pending.get(request_id)
        if call is None or endpoint != call.sent_to:
            return []
        if isinstance(reply, Welcome) and reply.node == self._addresses.node_at(call.endpoint):
            call.needs_welcome = False
            return []
        if isinstance(reply, Welcome) or call.needs_welcome:
            self.discard_reply(endpoint, request_id, now)
            return []
        if isinstance(reply, LoginResponse) and call.login:
            call.awaits_login = False
            return []
        is_denial = isinstance(reply, ErrorResponse) and reply.code == ErrorCode.PERMISSION_DENIED
        if is_denial and call.awaits_login:
            return []
        del self.pending[request_id]
        if isinstance(reply, ErrorResponse):
            return [(call.token, rejected(reply.code, 0))]
        return [(call.token, Ok(reply, 0))]

    def discard_reply(self, endpoint: str, request_id: int, now: float) -> None:
        """Send a request again, because its answer may have come from the wrong node."""
        call = self.pending.get(request_id)
        if call is not None and endpoint == call.sent_to:
            call.sent_to = ""
            call.send_at = now + RETRY_S

    def on_unreachable(self, endpoint: str, now: float) -> None:
        for call in self.pending.values():
            if endpoint == (call.sent_to or call.endpoint):
                call.send_at = now + RETRY_S
                if now - call.first_sent_at >= call.connect_s:
                    call.deadline = now

    def fail(self, code: ErrorCode, endpoint: str | None = None) -> list[Completion]:
        """Fail the pending calls to `endpoint` with `code`, or all calls if `endpoint` is None."""
        failed = [
            request_id
            for request_id, call in self.pending.items()
            if endpoint in (None, call.endpoint, call.sent_to)
        ]
        return [(self.pending.pop(each).token, Failed(code)) for each in failed]
