"""Non-blocking status polling, for callers that run their own loop, such as the supervisor."""

import math
import select
from collections import deque
from collections.abc import Callable, Container, Iterable, Mapping
from contextlib import closing
from functools import partial
from types import MappingProxyType
from typing import Any, NamedTuple

from ...kv.clerk import op
from ...kv.clerk.addresses import Origin
from ...kv.clerk.admin import UNREACHABLE_S, NodeRequest
from ...kv.clerk.outcomes import NEVER, Completion, Failed, Ok, Outcome
from ...kv.commands import encode
from ...messages.access import Credentials
from ...messages.client import (
    LINEARIZABLE,
    BootstrapRequest,
    ClientRequest,
    HealthRequest,
    HealthResponse,
    ListedMember,
    Login,
    MemberList,
    MembersRequest,
    ReadRequest,
    ReadResponse,
    Status,
    StatusRequest,
)
from ...messages.errors import ErrorCode
from ...messages.health import NOT_REPORTED, NodeHealth, health_of
from ...net.curve import WITHOUT_KEY, Encryption
from ...platforms.clocks import monotonic
from .connections import Connections, Target

STALE_S = 1.5
"""How long a node's status stays valid, and how soon an unanswered poll is repeated."""

SILENCE_S_MIN = 0.5
"""With adaptive timeouts, a node that is not known to be slow counts as down after this long."""

SLOW_FACTOR = 3
"""A slow node may be silent for this many times its longest recent silence."""

SLOW_MEMORY_S = 30.0
"""For how long a silence counts as recent."""

SLOW_S_MAX = 5.0
"""A longer silence was an outage, and does not count as slowness."""

COUNTERS_INTERVAL_S = 1.0
"""The interval between polls of a node's counters, which cost more to produce than its status."""

_ANY_READ = (encode(op.get("-").command),)


class Rates(NamedTuple):
    """A node's throughput and write latency. None means unknown."""

    writes_per_s: float | None = None
    reads_per_s: float | None = None
    write_ms: float | None = None  # only the leader measures this


NO_RATES = Rates()


def rates_between(before: Mapping[str, int], after: Mapping[str, int], seconds: float) -> Rates:
    """Compute a node's throughput and write latency from two readings of its counters.

    Return `NO_RATES` if the node restarted between the readings. In a sharded cluster, a write is
    counted only on the node that leads its region, not on the followers.
    """

    def delta(name: str) -> int:
        return after.get(name, 0) - before.get(name, 0)

    if not before or delta("operations") < 0 or delta("kvserver_turns") < 0:
        return NO_RATES
    batches = delta("batch_answers")
    write_ms = delta("batch_answers_ns") / batches / 1e6 if batches > 0 else None
    writes = delta("leader_operations" if "leader_operations" in before else "operations")
    return Rates(max(0, writes) / seconds, delta("reads") / seconds, write_ms)


class NodeReport(NamedTuple):
    """A node's latest status, member list, metrics and health, as collected by polling."""

    status: Status
    received_at: float
    members: tuple[ListedMember, ...] = ()  # empty while the node is bootstrapping
    counters: Mapping[str, int] = MappingProxyType({})
    rates: Rates = NO_RATES  # between the last two readings of `counters`
    health: NodeHealth = NOT_REPORTED  # converted from `counters`


class _Silence(NamedTuple):
    ended_at: float
    length_s: float


class FailureDetector:
    """Tells a slow node from one that is down, by how long it has recently been silent."""

    def __init__(self) -> None:
        self._silent_since = NEVER
        self._silences: deque[_Silence] = deque()  # only the long ones

    def on_request(self, silent_since: float) -> None:
        """Start timing a silence, unless an earlier request is still unanswered."""
        self._silent_since = min(self._silent_since, silent_since)

    def on_response(self, now: float) -> None:
        """End the silence."""
        silence = now - self._silent_since
        self._silent_since = NEVER
        if SILENCE_S_MIN / SLOW_FACTOR < silence <= SLOW_S_MAX:
            self._silences.append(_Silence(ended_at=now, length_s=silence))
        while self._silences and self._silences[0].ended_at < now - SLOW_MEMORY_S:
            self._silences.popleft()

    def is_down(self, now: float) -> bool:
        """Return whether the node has been silent for much longer than is usual for it."""
        allowed = (SLOW_FACTOR * silence.length_s for silence in self._silences)
        return now - self._silent_since >= max(allowed, default=SILENCE_S_MIN)


class StatusPoller:
    """Polls nodes for their status, and remembers each node's latest response.

    The poller has no thread of its own. Call its `turn` method in a loop to do the polling.

    Args:
        endpoints: A mapping from node name to client address.
        interval_s: How often to poll each node.
        encryption: Which connections to encrypt, and with which key.
        operator: The operator's login, for `has_majority` and `permit_bootstrap`.
        with_counters: Whether reports include the nodes' counters.
        timeout_s: How long a node that accepts the connection may take to respond. Its previous
            status stays valid meanwhile. With 0, it is treated like an unreachable node.
        origin: The user's endpoints, if the nodes' own addresses may not work from here.

    Attributes:
        is_adaptive: Whether a `FailureDetector` replaces `STALE_S`. That suits a live display, but
            not a decision, because a dead node may count as up for long.

    Raises:
        NoPublicKey: An endpoint requires encryption, and the public key is unknown.
    """

    def __init__(
        self,
        endpoints: Mapping[str, str],
        interval_s: float,
        encryption: Encryption = WITHOUT_KEY,
        operator: Credentials | None = None,
        *,
        with_counters: bool = False,
        timeout_s: float = 0,
        origin: Origin | None = None,
    ) -> None:
        self.timeout_s = timeout_s
        self.interval_s = interval_s
        self.is_adaptive = False
        self._encryption = encryption
        self._operator_secret = operator.secret if operator else b""
        self.with_counters = with_counters
        self._nodes: dict[str, _PolledNode] = {}
        self.set_endpoints(endpoints)
        poll = self._poll = select.poll()
        self._connections = Connections(
            Target([], operator, encryption, name="kvorum monitor", origin=origin),
            lambda descriptor: poll.register(descriptor, select.POLLIN),
            poll.unregister,
            diagnose=False,
            tracks_acceptance=timeout_s > 0,
        )
        self._is_closed = False

    @property
    def origin(self) -> Origin:
        """What a clerk inherits if it starts at one of the polled nodes."""
        return self._connections.core.addresses.origin

    def set_endpoints(self, endpoints: Mapping[str, str]) -> None:
        """Replace the nodes to poll. A node's last status is kept if its address is unchanged."""
        for endpoint in endpoints.values():
            self._encryption.check(endpoint)
        old, self._nodes = self._nodes, {}
        for name, endpoint in endpoints.items():
            is_known = name in old and old[name].endpoint == endpoint
            self._nodes[name] = old.pop(name) if is_known else _PolledNode(endpoint)
        for endpoint in {node.endpoint for node in old.values()} - set(endpoints.values()):
            self._connections.core.forget_node(endpoint)
            self._connections.disconnect(endpoint)

    def discard_responses(self) -> None:
        """Forget all statuses, including those on their way, but keep the connections."""
        for name, node in self._nodes.items():
            self._connections.core.forget_node(node.endpoint)
            self._nodes[name] = _PolledNode(node.endpoint)

    def turn(self, wait_s: float = 0, only: Container[str] | None = None) -> None:
        """Send the status requests that are due, and wait up to `wait_s` for a response.

        If `only` is given, no requests are sent to nodes with other names.
        """
        deadline = monotonic() + wait_s
        for name, node in self._nodes.items():
            if only is None or name in only:
                self._poll_if_due(node)
        while not self._exchange() and (now := monotonic()) < deadline:
            until = min(deadline, self._connections.due())
            self._poll.poll(max(0, math.ceil((until - now) * 1000)))

    def report(self, name: str) -> NodeReport | None:
        """Return a node's latest status and metrics, or None if it has not responded recently."""
        node = self._nodes[name]
        now = monotonic()
        if self._connections.is_protocol_in_doubt(node.endpoint):
            return None  # it would look healthy, but refuse every client
        if self.is_adaptive:
            return None if node.detector.is_down(now) else node.report
        valid_s = max(STALE_S, self.timeout_s) if node.is_reachable else STALE_S
        return node.report if node.report and now - node.report.received_at < valid_s else None

    def is_reachable(self, name: str) -> bool:
        """Return whether a node accepts connections. Without `timeout_s`, this is always False."""
        return name in self._nodes and self._nodes[name].is_reachable

    def has_internal_error(self, name: str) -> bool:
        """Return whether a bug keeps a node from answering a part of the poll."""
        return name in self._nodes and bool(self._nodes[name].failing)

    def is_overdue(self, name: str) -> bool:
        """Return whether a node has had enough time to respond to its oldest unanswered poll."""
        node = self._nodes[name]
        limit_s = self.timeout_s if node.is_reachable else UNREACHABLE_S
        return monotonic() - node.asked_at >= limit_s

    def reports(self) -> dict[str, NodeReport]:
        """Return a dict from node name to latest status, for nodes that responded recently."""
        return {name: report for name in self._nodes if (report := self.report(name))}

    def incompatibilities(self) -> dict[str, str]:
        """Return a dict from node name to both versions, for nodes whose status is unreadable."""
        found = {}
        for name, node in self._nodes.items():
            if self.report(name):
                continue
            if text := self._connections.incompatibility(node.endpoint):
                found[name] = text
        return found

    def has_majority(self, name: str) -> bool:
        """Return whether a node has served a linearizable read, which proves it has a quorum.

        This does not block. The first call sends the read and returns False. Call `turn` to receive
        the response, then call this method again.
        """
        node = self._nodes[name]
        if not node.has_served_read and "read" not in node.in_flight:
            if secret := self._operator_secret.hex():
                self._send(node, "login", partial(Login, user="", secret=secret))
            self._send(node, "read", lambda number: ReadRequest(number, LINEARIZABLE, _ANY_READ))
        return node.has_served_read

    def permit_bootstrap(self, name: str, *, closed: bool = False) -> bool:
        """Tell a node that is waiting to bootstrap that it may create a new cluster.

        This does not block. The permission soon expires, so call this repeatedly. Returns False if
        the node has rejected the operator's secret, which authenticates the request. A `closed`
        cluster serves no keys until a backup has been restored.
        """
        node = self._nodes[name]
        if "bootstrap" not in node.in_flight and node.permitted_at != node.polled_at:
            node.permitted_at = node.polled_at  # once per poll
            secret = self._operator_secret.hex()
            request = partial(BootstrapRequest, secret=secret, starts_closed=closed)
            self._send(node, "bootstrap", request)
        return not node.has_rejected_secret

    def close(self) -> None:
        """Close all connections."""
        if not self._is_closed:
            self._is_closed = True
            self._connections.close()

    def _poll_if_due(self, node: _PolledNode) -> None:
        now = monotonic()
        interval_s = STALE_S if "status" in node.in_flight else self.interval_s
        if now - node.polled_at < interval_s:
            return
        node.polled_at = now
        node.asked_at = min(node.asked_at, now)
        # The silence counts from one interval ago. If the last poll was earlier than that, the
        # poller itself was late, and the node is not to blame.
        node.detector.on_request(now - self.interval_s)
        self._send(node, "members", MembersRequest)
        if self.with_counters and now - node.counted_at >= COUNTERS_INTERVAL_S:
            node.counted_at = now
            self._send(node, "counters", HealthRequest)
        self._send(node, "status", StatusRequest)  # last, so that its report includes the others

    def _send(self, node: _PolledNode, kind: str, build: Callable[[int], ClientRequest]) -> None:
        node.in_flight.add(kind)
        request: NodeRequest[Any] = NodeRequest(node.endpoint, build)
        timeout_s = STALE_S if kind in ("read", "bootstrap") else max(SLOW_S_MAX, self.timeout_s)
        self._connections.core.request((node, kind), request, monotonic() + timeout_s)

    def _exchange(self) -> bool:
        """Send queued status requests and read responses, without blocking.

        Returns whether any request has completed.
        """
        connections = self._connections
        completed: list[Completion] = connections.receive(None)
        needs_turn = True
        while needs_turn:
            completed += connections.step()
            connections.flush()
            needs_turn = connections.recheck()
        for (node, kind), outcome in completed:
            node.on_outcome(kind, outcome)
        for node in self._nodes.values():
            node.on_connection(is_accepted=connections.is_accepted(node.endpoint))
        return bool(completed)


class _PolledNode:
    def __init__(self, endpoint: str) -> None:
        self.endpoint = endpoint
        self.report: NodeReport | None = None
        self.detector = FailureDetector()
        self.in_flight: set[str] = set()
        self.failing: set[str] = set()  # the kinds of request that last met an internal error
        self.polled_at = self.counted_at = self.permitted_at = -NEVER
        self.has_served_read = self.has_rejected_secret = False
        self.asked_at = NEVER  # of the oldest unanswered poll
        self.is_reachable = False
        self._lost_at = -NEVER
        self._members: tuple[ListedMember, ...] = ()
        self._counters: Mapping[str, int] = {}
        self._counters_at = -NEVER
        self._health = NOT_REPORTED
        self._rates = NO_RATES

    def on_connection(self, *, is_accepted: bool) -> None:
        now = monotonic()
        if is_accepted:
            self._lost_at = NEVER
        else:
            self._lost_at = min(self._lost_at, now)
        # A connection whose handshake times out is replaced, which leaves a short gap.
        self.is_reachable = now - self._lost_at < UNREACHABLE_S

    def on_outcome(self, kind: str, outcome: Outcome) -> None:
        self.in_flight.discard(kind)
        self.failing.discard(kind)
        if kind == "bootstrap":
            self.has_rejected_secret = outcome == Failed(ErrorCode.UNAUTHENTICATED)
        elif isinstance(outcome, Ok):
            self._on_response(outcome.value)
        elif outcome.code == ErrorCode.INTERNAL:
            self.failing.add(kind)

    def _on_response(self, response: object) -> None:
        now = monotonic()
        if isinstance(response, ReadResponse):
            self.has_served_read = True
        elif isinstance(response, MemberList):
            self._members = response.members
        elif isinstance(response, HealthResponse):
            before = self._counters
            self._counters = dict(response.counters)
            self._health = health_of(self._counters, response.placement)
            self._rates = rates_between(before, self._counters, now - self._counters_at)
            self._counters_at = now
            if self.report:
                self.report = self.report._replace(
                    counters=self._counters, rates=self._rates, health=self._health
                )
        elif isinstance(response, Status):
            self.asked_at = NEVER
            self.detector.on_response(now)
            self.report = NodeReport(
                response, now, self._members, self._counters, self._rates, self._health
            )


def poll_once(
    endpoints: Mapping[str, str],
    timeout_s: float,
    encryption: Encryption = WITHOUT_KEY,
) -> dict[str, NodeReport]:
    """Request each node's status once, and return a dict from node name to response.

    Nodes that do not respond within the timeout are omitted, as are incompatible ones.
    """
    interval_s = timeout_s / 4
    with closing(StatusPoller(endpoints, interval_s, encryption)) as poller:
        deadline = monotonic() + timeout_s
        while len(poller.reports()) < len(endpoints) and monotonic() < deadline:
            poller.turn(wait_s=interval_s)
        return poller.reports()


def latest_members(reports: Iterable[NodeReport]) -> tuple[int, tuple[ListedMember, ...]]:
    """Return the applied index and the member list of the most up-to-date node."""
    lists = [(report.status.applied_index, report.members) for report in reports if report.members]
    return max(lists, key=lambda entry: entry[0], default=(0, ()))
