"""Validates a client's calls, and routes each to the region (Raft group) that serves it.

    submit ──> write, read ──────────────────────────> send_write, send_read ──> RegionSession
       │            └── in a named space: ShardedCalls ──┘
       └─────> request, for one node ──────────────────────────────────────────> NodeCalls

Each call has a *token*, which comes back with its outcome. A layer that has more to do with an
outcome wraps the token on the way down: `ShardedCalls` in a `RoutedCall`, and this module in a
`FollowedCall`. `take_completed` hands each outcome to the layer that owns its outermost token.
"""

from collections.abc import Iterable
from functools import lru_cache
from random import Random
from typing import NamedTuple

from ...messages.access import Credentials
from ...messages.client import (
    LINEARIZABLE,
    RENEW,
    WAIT,
    Busy,
    ClientReply,
    ErrorResponse,
    ListedMember,
    MemberList,
    Operation,
    Sealed,
    WatchEvents,
    Welcome,
    WriteResponse,
)
from ...messages.client_codec import REQUEST_HEADER_BYTES, request_bytes_max
from ...messages.codec import CodecError
from ...messages.errors import ErrorCode
from ...messages.peer import SYSTEM_REGION
from ..commands import OPCODE, OPCODES, SPACE, TWO_PHASE_OPCODES, encode, is_write
from ..commands.pins import ListPinned
from ..commands.validate import SizeLimits, Validator
from .addresses import AddressBook, Origin, Outgoing
from .admin import NodeCalls, NodeRequest
from .follow_up import PARTIAL_OPCODES, FollowedCall, PartialCall, PartialRequest
from .lineage import Lineage
from .login import Authenticator, Forwarding
from .op import Request
from .op.values import to_seconds
from .outcomes import NEVER, Completion, Failed, Ok, Outcome, Token
from .reads import ReadCall
from .session import Observer, RegionSession, SharedState
from .sharded.calls import ROUTED_TOKENS, ShardedCalls
from .sharded.routes import RoutedCall
from .sharded.shard_keys import named_space
from .sharded.two_phase_commit import Send
from .stream import Stream
from .subscriptions import CHECK_INTERVAL_S

ID_BITS = 41
"""Each session has its own range of 2**ID_BITS request IDs.

The upper bits of a response's ID therefore identify the session. The range after the last region's
is for requests to a specific node, and the one after that for those of the `AddressBook`.
"""

NODE_CALLS_RANGE = 2**20
ADDRESSES_RANGE = NODE_CALLS_RANGE + 1

_WRITE_REPLIES = WriteResponse, Sealed
_CLUSTER_REPLIES = Welcome, MemberList
_ADDRESS_REPLIES = frozenset({Welcome, MemberList, ErrorResponse})
_OWN_TOKENS = frozenset({FollowedCall, PartialCall, *ROUTED_TOKENS})
_NOT_FOLLOWED = frozenset({FollowedCall, PartialCall})


class SessionKey(NamedTuple):
    """Names one of a client's sessions.

    A region's two-phase commands have a session of their own. In the ordinary one, the command that
    releases a lock could be stuck behind a write that waits for one. The system region has no
    locks, and so needs only one session.
    """

    region: int
    is_two_phase: bool = False


_SYSTEM = SessionKey(SYSTEM_REGION)
_cached_key = lru_cache(maxsize=4_096)(SessionKey)  # faster than calling the class for each call


class ClerkCore:
    """Tracks a client's pending calls and decides which messages to send to which server.

    It does no I/O and reads no clock. The caller submits calls, passes in responses and the
    monotonic time, and then calls `turn()` to get the messages to send and the completed calls.

    Attributes:
        limits: The cluster's size limits. Until a server reports them, these are the largest values
            that the protocol allows.
        addresses: Tells at which endpoint each node is reached.
        lineage: Tells which servers are outdated copies.
        shards: Finds the region for each call outside the default keyspace.
    """

    def __init__(  # noqa: PLR0913 - most are optional
        self,
        endpoints: Iterable[str],
        random: Random,
        now: float,
        credentials: Credentials | None = None,
        *,
        forwarding: Forwarding | None = None,
        observer: Observer | None = None,
        watch_check_s: float = CHECK_INTERVAL_S,
        nodes_min: int = 0,
        restore_fingerprint: int = 0,
        origin: Origin | None = None,
    ) -> None:
        self.lineage = Lineage(nodes_min)
        self._set_limits(SizeLimits())
        self._initial_endpoints = tuple(endpoints)
        self.addresses = AddressBook(self._initial_endpoints, origin, ADDRESSES_RANGE << ID_BITS)
        self._random = random
        self._now = now
        self._completed: list[Completion] = []
        self.shards = ShardedCalls(self, random)
        self._members_listed_at = -NEVER
        self._shared = SharedState(
            Authenticator(credentials, forwarding),
            observer or Observer(),
            watch_check_s,
            self.shards.tables.check_route,
            lambda: self._members_listed_at,
            self.addresses.translate,
            restore_fingerprint,
        )
        self._has_unsent_follow_ups = False
        self._sessions: dict[SessionKey, RegionSession] = {}
        self._id_ranges: dict[int, RegionSession] = {}
        self._next_id_range = 0
        self._active: dict[SessionKey, RegionSession] = {}  # those with calls or timers
        self._retired: set[SessionKey] = set()
        self._members: tuple[ListedMember, ...] = ()
        if self._initial_endpoints:
            self.session(SYSTEM_REGION)
        self._node_calls = NodeCalls(NODE_CALLS_RANGE << ID_BITS, self.addresses)

    def session(self, region: int = SYSTEM_REGION) -> RegionSession:
        """Return this client's session with a region, creating it on first use."""
        return self._activate(SessionKey(region))

    def _activate(self, key: SessionKey) -> RegionSession:
        session = self._sessions.get(key)
        if session is None:
            session = self._sessions[key] = self._new_session(key.region)
        self._active[key] = session
        return session

    @property
    def has_work(self) -> bool:
        """Whether any call is pending."""
        for session in self._active.values():
            if session.has_work:
                return True
        return bool(
            self._node_calls.pending
            or self.shards.tables.stalled
            or self.shards.coordinator.is_busy
        )

    @property
    def has_completed(self) -> bool:
        """Whether any call has completed and is waiting to be collected by `take_completed`."""
        return bool(self._completed)

    @property
    def revision(self) -> int:
        """The highest revision that this client has seen from the system region."""
        return (self._sessions.get(_SYSTEM) or self.session()).revision

    @property
    def secret(self) -> bytes:
        """The secret that the client logs in with.

        A secret that is derived from a password is empty until a server has sent the salt.
        """
        return self._shared.authenticator.secret

    @property
    def is_operator(self) -> bool:
        """Whether the client logs in with cluster.key, rather than as a user."""
        return self._shared.authenticator.is_operator

    @property
    def endpoints(self) -> tuple[str, ...]:
        """The configured endpoints, plus those learned from the cluster."""
        return self._id_ranges[0].endpoints if 0 in self._id_ranges else self._initial_endpoints

    # Submitting calls

    def submit[T](
        self,
        token: Token,
        request: Request[T] | NodeRequest[T],
        now: float,
        timeout_s: float,
        stream: Stream | None = None,
    ) -> ReadCall | None:
        """Submit a request of any kind. For a read, return what `cancel` and `resume` take.

        Args:
            token: An opaque value that is returned with the outcome.
            request: The request. If it has a timeout, that is a strict deadline.
            now: When the application made the request.
            timeout_s: The clerk's timeout, which restarts whenever a server reports progress.
            stream: For a watch, where its events go. A watch has no deadline.
        """
        if request.timeout is None:
            deadline = now + timeout_s
            idle_timeout_s = timeout_s
        else:
            deadline = now + to_seconds(request.timeout, "timeout")
            idle_timeout_s = 0
        if isinstance(request, NodeRequest):
            self.request(token, request, deadline)
            return None
        operation = encode(request.command)
        if type(request) is PartialRequest:
            token = PartialCall(token)
        if request.consistency is None:
            self.write(token, operation, deadline, SYSTEM_REGION, idle_timeout_s)
            return None
        if stream is None:
            call = ReadCall(token, operation, deadline, idle_timeout_s)
            self.read(request.consistency, call)
        else:
            call = ReadCall(token, operation, NEVER, stream=stream)
            self.read(WAIT, call)
        return call

    def write(
        self,
        token: Token,
        operation: Operation,
        deadline: float,
        region: int = SYSTEM_REGION,
        idle_timeout_s: float = 0,
    ) -> None:
        """Submit a write. Writes to the same region apply in submission order.

        If `idle_timeout_s` is set, the deadline moves to that many seconds from now whenever the
        server reports progress.
        """
        if failure := _validate(self._write_validator, operation):
            self._completed.append((token, failure))
        elif operation[SPACE] is not None and not region and (space := named_space(operation)):
            self.shards.submit(RoutedCall(token, operation, None, deadline, idle_timeout_s, space))
        else:
            self.send_write(token, operation, deadline, region, idle_timeout_s)

    def send_write(
        self,
        token: Token,
        operation: Operation,
        deadline: float,
        region: int,
        idle_timeout_s: float,
    ) -> None:
        """Submit a validated write to one region."""
        is_two_phase = region != SYSTEM_REGION and operation[OPCODE] in TWO_PHASE_OPCODES
        key = _cached_key(region, is_two_phase)
        session = self._active.get(key) or self._activate(key)
        if operation[OPCODE] in PARTIAL_OPCODES and type(token) not in _NOT_FOLLOWED:
            token = FollowedCall(token, operation, LINEARIZABLE, deadline, idle_timeout_s, region)
        if not session.writes.submit(token, operation, deadline, idle_timeout_s):
            self.complete(token, Failed(ErrorCode.QUEUE_FULL))

    def send_to_region(self, token: Token, send: Send) -> None:
        """Submit a request of a transaction across regions."""
        region, operation = send.region, encode(send.command)
        if not is_write(operation):
            self.send_read(LINEARIZABLE, ReadCall(token, operation, send.deadline), region)
        elif failure := _validate(self._write_validator, operation):
            self.complete(token, failure)
        else:
            self.send_write(token, operation, send.deadline, region, 0)

    def read(self, consistency: int, call: ReadCall, region: int = SYSTEM_REGION) -> None:
        """Submit a read. It may overtake writes that were submitted earlier."""
        validator = self._write_validator if consistency == RENEW else self._read_validator
        operation = call.operation
        if failure := _validate(validator, operation):
            self._completed.append((call.token, failure))
            call.token = None
        elif operation[SPACE] is not None and not region and (space := named_space(operation)):
            call.token = RoutedCall(
                call.token,
                operation,
                consistency,
                call.deadline,
                call.idle_timeout_s,
                space,
                call.stream,
            )
            self.shards.submit(call.token)
        else:
            self.send_read(consistency, call, region)

    def send_read(self, consistency: int, call: ReadCall, region: int) -> None:
        """Submit a validated read to one region."""
        key = _cached_key(region)
        session = self._active.get(key) or self._activate(key)
        if call.operation[OPCODE] in PARTIAL_OPCODES and type(call.token) not in _NOT_FOLLOWED:
            call.token = FollowedCall(
                call.token,
                call.operation,
                consistency,
                call.deadline,
                call.idle_timeout_s,
                region,
                is_read=True,
            )
        if consistency == WAIT:
            is_queued = session.watches.submit(call)
        else:
            is_queued = session.reads.submit(consistency, call)
        if not is_queued:
            self.complete(call.token, Failed(ErrorCode.QUEUE_FULL))
            call.token = None

    def cancel(self, call: ReadCall, region: int = SYSTEM_REGION) -> None:
        """Cancel a watch. It produces no result, and its server is told to drop it."""
        if type(call.token) is RoutedCall:
            self.shards.cancel(call.token)
            call.token = None
        elif call.token is not None:
            self.session(region).watches.cancel(call)

    def resume(self, call: ReadCall) -> None:
        """Give a watch credit for the events that were consumed; see `Stream.needs_resume`."""
        if type(call.token) is not RoutedCall:
            self.session().watches.resume(call)
        elif call.token.read is not None:
            self.session(call.token.region).watches.resume(call.token.read)

    def complete(self, token: Token, outcome: Outcome) -> None:
        """Record a call's outcome, for `take_completed` to return."""
        self._completed.append((token, outcome))

    def abandon(self, region: int) -> None:
        """End the pending calls to a region that does not exist."""
        for key in self._session_keys(region):
            self._completed += self._sessions[key].fail_all(ErrorCode.REGION_GONE)

    def on_region_sealed(self, region: int, *, keep_reads: bool) -> None:
        """Fail the pending calls that can safely be resent to a sealed region's children."""
        for key in self._session_keys(region):
            self._completed += self._sessions[key].on_region_sealed(keep_reads=keep_reads)

    def retire(self, region: int) -> None:
        """Discard the session with a split or dropped region, once it has no pending calls."""
        for key in self._session_keys(region) if region != SYSTEM_REGION else ():
            self._retired.add(key)
            self._activate(key)

    def _session_keys(self, region: int) -> list[SessionKey]:
        keys = SessionKey(region), SessionKey(region, is_two_phase=True)
        return [key for key in keys if key in self._sessions]

    def request[T](self, token: Token, request: NodeRequest[T], deadline: float) -> None:
        """Submit a request for one specific node."""
        self._node_calls.submit(token, request, deadline)

    def forget_node(self, endpoint: str, code: ErrorCode = ErrorCode.CLOSED) -> None:
        """Fail all pending admin requests, such as status requests, to `endpoint`."""
        self._completed += self._node_calls.fail(code, endpoint)

    # Events from the connections

    def on_reply(self, endpoint: str, reply: ClientReply, now: float) -> None:
        """Handle a message from a server."""
        self._now = now
        may_be_ignored = self.lineage.outdated or endpoint in self.addresses.unconfirmed
        if (may_be_ignored or type(reply) is Welcome) and self._is_ignored(endpoint, reply):
            return
        if type(reply) in _ADDRESS_REPLIES and endpoint not in self.lineage.outdated:
            reply = self.addresses.on_reply(endpoint, reply)
        if isinstance(reply, _WRITE_REPLIES) or (
            isinstance(reply, ErrorResponse) and reply.session
        ):
            self._on_write_reply(endpoint, reply, now)
        elif isinstance(reply, Busy):
            self._on_busy(endpoint, reply, now)
        elif isinstance(reply, WatchEvents):
            if session := self._sessions.get(_cached_key(reply.region)):
                self._completed += session.on_reply(endpoint, reply, now)
        else:
            request_id = reply.number if isinstance(reply, ErrorResponse) else reply.request_id
            id_range = request_id >> ID_BITS
            if id_range == NODE_CALLS_RANGE:
                self._completed += self._node_calls.on_reply(endpoint, request_id, reply, now)
            elif id_range in self._id_ranges:
                if isinstance(reply, _CLUSTER_REPLIES):
                    self._on_cluster_reply(reply)
                self._completed += self._id_ranges[id_range].on_reply(endpoint, reply, now)

    def on_unreachable(self, endpoint: str, now: float) -> None:
        """Handle a failed or lost connection. No response to earlier requests will arrive."""
        self._now = now
        self.addresses.on_closed(endpoint)
        self._leave(endpoint, now)

    def _leave(self, endpoint: str, now: float) -> None:
        self.addresses.on_failed(endpoint, now)
        self._node_calls.on_unreachable(endpoint, now)
        for session in self._id_ranges.values():
            session.on_unreachable(endpoint, now)

    def on_no_descriptor(self, endpoint: str, now: float) -> None:
        """Handle a connection that failed because the process is out of file descriptors."""
        self._completed += self._node_calls.fail(ErrorCode.NO_DESCRIPTOR, endpoint)
        for session in self._id_ranges.values():
            if endpoint == session.endpoint:  # another server would not help
                self._completed += session.fail_all(ErrorCode.NO_DESCRIPTOR)
            else:
                session.on_unreachable(endpoint, now)

    # Turns and outcomes

    def turn(self, now: float) -> tuple[list[Outgoing], list[Completion]]:
        """Advance the client to time `now`, once per turn.

        Returns the messages to send, in order, and the calls that have completed.
        """
        self._now = now
        completed = self.take_completed() if self._completed else []  # may queue follow-up reads
        if self.shards.tables.stalled:
            self.shards.tables.turn(now)
        if self.shards.coordinator.is_busy:
            self.shards.coordinator.turn(now)
        self._has_unsent_follow_ups = False
        if self.addresses.needs_turn:
            for address in self.addresses.unconfirmable(now):
                self._leave(address, now)
        messages: list[Outgoing] = []
        for session in self._active.values():
            requests, expired = session.turn(now)
            messages += requests
            self._completed += expired
        if len(self._active) > 1:
            self._deactivate_idle_sessions(now)
        if self._node_calls.pending:
            requests, expired = self._node_calls.turn(now)
            messages += requests
            self._completed += expired
        if self.addresses.needs_turn:
            messages = self.addresses.screen(messages, now)
        if self._completed:
            completed += self.take_completed()
        return messages, completed

    def take_completed(self) -> list[Completion]:
        """Remove and return the calls that have completed."""
        completed: list[Completion] = []
        for completion in self._completed:  # a follow-up read that fails at once extends the list
            if type(completion[0]) not in _OWN_TOKENS:
                completed.append(completion)
            elif finished := self._on_own_call(*completion):
                completed.append(finished)
        self._completed.clear()
        return completed

    def _on_own_call(self, token: Token, outcome: Outcome) -> Completion | None:
        """Unwrap a token. Return the application's completion, unless more remains to be done."""
        if type(token) is PartialCall:
            token = token.token
        elif type(token) is FollowedCall:
            following = token.on_outcome(outcome, self._now)
            if isinstance(following, ReadCall):
                self._send_follow_up(token, following)
                return None
            token = token.token
            outcome = following
        if type(token) not in ROUTED_TOKENS:
            return token, outcome
        self.shards.on_completed(token, outcome, self._now)
        is_final = type(token) is RoutedCall and isinstance(outcome, Ok)
        if not is_final:  # `ShardedCalls` may have sent another request
            self._has_unsent_follow_ups = True
        return None

    def _send_follow_up(self, call: FollowedCall, read: ReadCall) -> None:
        self._has_unsent_follow_ups = True
        if read.operation[OPCODE] == OPCODES[ListPinned]:  # its keys are in other regions
            self.read(call.consistency, read)
        else:
            self.send_read(call.consistency, read, call.region)

    def _deactivate_idle_sessions(self, now: float) -> None:
        for key, session in list(self._active.items()):
            if key == _SYSTEM or session.has_work:
                continue
            if key in self._retired:
                self._retired.remove(key)
                del self._active[key], self._sessions[key]
                self._id_ranges = {
                    n: each for n, each in self._id_ranges.items() if each is not session
                }
            elif session.due(now) == NEVER:
                del self._active[key]

    def take_unresponsive(self) -> set[str]:
        """Return the endpoints whose connections seem dead, so that the caller can reconnect.

        An endpoint is included if an admin request to it has timed out since this method last ran.
        Endpoints with pending reads or writes are left out.
        """
        in_use = {session.endpoint for session in self._active.values() if session.has_work}
        return self._node_calls.take_timed_out() - in_use

    def due(self, now: float) -> float:
        """Return when the caller must next call `turn()`, which handles timeouts and retries."""
        if self._has_unsent_follow_ups:
            return now
        due = self._node_calls.due(now) if self._node_calls.pending else NEVER
        if self.shards.tables.stalled:
            due = min(due, self.shards.tables.due(now))
        if self.shards.coordinator.is_busy:
            due = min(due, self.shards.coordinator.due(now))
        for session in self._active.values():
            if (session_due := session.due(now)) < due:  # faster than `min`
                due = session_due
        return due

    def time_out_all(self) -> None:
        """End all pending reads and writes, as if their deadlines had passed."""
        for session in self._id_ranges.values():
            self._completed += session.time_out_all()
        self.shards.fail_all(ErrorCode.UNAVAILABLE)

    def close(self) -> list[Completion]:
        """Fail all pending calls, and return their results.

        A write that a server may have executed is reported as having an unknown outcome.
        """
        completed = self.take_completed()  # may queue follow-up reads, which must fail too
        self._completed += self._node_calls.fail(ErrorCode.CLOSED)
        for session in self._id_ranges.values():
            self._completed += session.fail_all(ErrorCode.CLOSED)
        self.shards.fail_all(ErrorCode.CLOSED)
        return completed + self.take_completed()

    # Sessions, and what they share

    def _new_session(self, region: int) -> RegionSession:
        while self._next_id_range in self._id_ranges:
            self._next_id_range = (self._next_id_range + 1) % NODE_CALLS_RANGE
        id_base = self._next_id_range << ID_BITS
        session = RegionSession(
            region, self.endpoints, self._shared, self._random, self._now, id_base
        )
        self._id_ranges[self._next_id_range] = session
        self._next_id_range = (self._next_id_range + 1) % NODE_CALLS_RANGE
        return session

    def _on_write_reply(
        self, endpoint: str, reply: WriteResponse | Sealed | ErrorResponse, now: float
    ) -> None:
        # An idle session also needs the responses to writes that have timed out. Without them, it
        # could not tell which attempt a later error refers to, and would report an unknown outcome.
        for key, session in self._sessions.items():
            if session.writes.session == reply.session:
                self._active[key] = session
                self._completed += session.on_reply(endpoint, reply, now)
                return
        # A response for an expired session still shows that the server is up.
        if 0 in self._id_ranges:
            self._completed += self._id_ranges[0].on_reply(endpoint, reply, now)

    def _on_busy(self, endpoint: str, reply: Busy, now: float) -> None:
        for key in self._session_keys(reply.region):
            self._completed += self._sessions[key].on_reply(endpoint, reply, now)

    def _is_ignored(self, endpoint: str, reply: ClientReply) -> bool:
        """Leave a server that is outdated, and believe only what it says about itself.

        Believe nothing from an address that may lead to another cluster.
        """
        request_id = getattr(reply, "request_id", getattr(reply, "number", 0))
        if not self.addresses.admits(endpoint, reply):
            self._node_calls.discard_reply(endpoint, request_id, self._now)
            return True
        if type(reply) is Welcome and self.lineage.on_welcome(endpoint, reply):
            for key, session in self._sessions.items():
                if key != _SYSTEM:  # its ID may now be that of another region
                    session.forget_revision()
        if endpoint not in self.lineage.outdated or request_id >> ID_BITS == NODE_CALLS_RANGE:
            return False
        if type(reply) is Welcome:
            for session in self._id_ranges.values():
                session.on_unreachable(endpoint, self._now)
        return True

    def _on_cluster_reply(self, reply: Welcome | MemberList) -> None:
        if isinstance(reply, Welcome):
            self._on_welcome(reply)
        elif reply.members:
            self._on_members(reply)

    def _on_members(self, reply: MemberList) -> None:
        self._members_listed_at = self._now
        if reply.members != self._members:
            # Only busy sessions ask for the members. The others would be left with no running
            # server once all the nodes that they know have been replaced.
            self._members = reply.members
            for session in self._id_ranges.values():
                session.learn(reply.members)

    def _on_welcome(self, reply: Welcome) -> None:
        limits = SizeLimits(reply.key_bytes_max, reply.value_bytes_max)
        if limits != self.limits:
            self._set_limits(limits)
            # A server closes the connection of an oversized request instead of responding.
            size_max = request_bytes_max(limits.value_bytes_max) - REQUEST_HEADER_BYTES
            for session in self._id_ranges.values():
                self._completed += session.writes.abandon_larger_than(size_max)

    def _set_limits(self, limits: SizeLimits) -> None:
        self.limits = limits
        self._write_validator = Validator(limits)
        self._read_validator = Validator(limits, reads=True)


def _validate(validator: Validator, operation: Operation) -> Failed | None:
    """Check an operation before it is sent. Return a failure if it is invalid, or else None."""
    try:
        is_too_large = validator.first_too_large((operation,)) is not None
    except CodecError:
        return Failed(ErrorCode.BAD_REQUEST)
    return Failed(ErrorCode.TOO_LARGE) if is_too_large else None
