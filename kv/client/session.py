"""A client's conversation with one region: finding the leader, retrying and backing off.

A session talks to one server at a time, the one it believes to be the leader. Any request can be
resent to any server: reads change nothing, and servers deduplicate writes by session ID and
sequence number.
"""

from collections.abc import Callable, Iterable, Sequence
from enum import Enum, auto
from random import Random
from typing import Any, ClassVar, NamedTuple

from ...messages.client import (
    STALE,
    VERSION,
    WAIT,
    Busy,
    ClientReply,
    ClientRequest,
    ErrorResponse,
    Hello,
    ListedMember,
    LoginResponse,
    MemberList,
    MembersRequest,
    OpenSession,
    Operation,
    ReadResponse,
    Sealed,
    SessionOpened,
    WatchEvents,
    Welcome,
    WriteRequest,
    WriteResponse,
)
from ...messages.client_codec import REQUEST_HEADER_BYTES
from ...messages.errors import ErrorCode
from .login import Authenticator
from .outcomes import NEVER, Completion, Failed, Token
from .reads import ReadCall, ReadQueue
from .subscriptions import RETRIED, Subscriptions
from .write_queue import Bounds, WriteQueue

CALLS_MAX = 65_536
"""A session's limit on pending calls. It applies separately to writes, reads and watches."""

BOUNDS = Bounds(
    calls_max=CALLS_MAX,
    bytes_max=256 * 1024 * 1024,
    window_bytes=1024 * 1024,  # a server disconnects all clients once 128 MiB are queued
)

SILENCE_S = 0.3
"""How long a client waits for a result before it asks other servers who the leader is.

After twice as long without any message, the client switches servers.
"""

SILENCE_S_MAX = 10.0
"""The upper limit for the timeout after which a client leaves an unresponsive server.

The timeout doubles with each such switch. Otherwise a response that takes long to transfer, such as
a large value on a slow link, would never arrive.
"""

CHECK_S = 0.1
"""How often a client checks whether its server has stopped responding."""

RESEND_S = 2.0
"""How long a client waits for a result from a responsive server before resending its requests.

The timeout doubles with each attempt.
"""

RESEND_BYTES_PER_S = 524_288
"""The resend timeout grows by one second for every RESEND_BYTES_PER_S bytes in flight.

Large writes wait longest in a server's queue, and duplicates would only make that queue longer.
"""

UPLOAD_BYTES_PER_S = 4_194_304
"""The assumed upload speed, which extends how long the client waits for a silent server.

A server cannot answer a probe that is queued behind a large write, and switching to another server
would only upload that write again.
"""

SWITCH_DELAY_S = 0.02
"""Roughly how long to wait before trying the next server when the leader is unknown."""

AVOID_UNREACHABLE_S, AVOID_SILENT_S = 0.05, 2.0
"""How long to prefer other servers over one that was unreachable, or connected but silent."""

REDIRECTS_MAX = 4
"""Two servers may briefly redirect to each other, so pause after this many redirects in a row."""

ROUTE_CHECK_S = 1.0
"""How long a client tries servers without a result before it checks that the region still serves.

Normally a region's peers report that it has been split, but they may all be down.
"""

ENDPOINTS_MAX = 128

MEMBERS_S = 5.0
"""How often a client with pending calls refreshes its list of cluster members.

Otherwise the client would lose the cluster once all the nodes it knows have been replaced.
"""

WINDOW_INITIAL, WINDOW_MAX = 64, 8_192
"""The initial and the maximum size of the send window, which limits the calls in flight.

The window doubles with each result, and halves when the server is overloaded.
"""

BACKOFF_S_MIN, BACKOFF_S_MAX = 0.005, 0.2

BACKOFF_BYTES = 131_072
"""A refused request adds one backoff period for every BACKOFF_BYTES of its size.

Large requests back off longer because a server has to receive a whole request to refuse it.
"""

SESSION_IDLE_S = 1_800.0
"""A client opens a new session if it has not used its current one for this long.

Servers expire an idle session only after twice this time.
"""

SESSION_BITS = 63
"""The number of random bits in a session ID, so that other clients cannot guess the ID."""

ACKNOWLEDGE_S, ACKNOWLEDGE_S_MAX = 1.0, 64.0
"""The initial and the maximum delay before an idle client sends or retries an acknowledgement.

Acknowledging results lets servers discard them. A busy client does so with its next write.
"""

REDIRECTS = {
    ErrorCode.NOT_LEADER,
    ErrorCode.LEADERSHIP_LOST,
    ErrorCode.STOPPING,
    ErrorCode.REGION_NOT_FOUND,
}
"""Errors that mean "try another server". After any other error, the same server is retried."""

FATAL = {ErrorCode.BAD_VERSION, ErrorCode.INVALID_CREDENTIALS}
"""Errors that fail all pending calls, because every server would give the same response."""

PERMANENT = {
    ErrorCode.TOO_LARGE,
    ErrorCode.UNSUPPORTED,
    ErrorCode.PERMISSION_DENIED,
    ErrorCode.QUOTA_EXCEEDED,
    ErrorCode.SPACE_QUOTA_EXCEEDED,
    ErrorCode.WRONG_REGION,
    ErrorCode.CROSS_SHARD,
    ErrorCode.LEASE_UNSUPPORTED,
}
"""Errors for a single write that a retry would only repeat."""

NOT_EXECUTED = {
    *PERMANENT,
    ErrorCode.REGION_GONE,
    ErrorCode.NOT_LEADER,
    ErrorCode.REGION_NOT_FOUND,
    ErrorCode.OVERLOADED,
    ErrorCode.DISK_FULL,
    ErrorCode.SESSION_EXPIRED,
    ErrorCode.UNACKNOWLEDGED,
    ErrorCode.UNAUTHENTICATED,
}
"""Errors that prove a request had no effect. LEADERSHIP_LOST does not: the next leader may still
commit what the old one proposed."""

_SEALED = ErrorCode.REGION_SEALED, 0
"""The result with which a sealed region refuses a read.

After a region recovery, its revision may be lower than one that the client has seen.
"""

Outgoing = tuple[str, ClientRequest]
"""A message and the host:port to send it to."""


class Observer:
    """Receives events that are worth logging. This base class ignores them."""

    def on_retry(self, endpoint: str, cause: str) -> None:
        """Log that the requests sent to `endpoint` are being retried, and why."""

    def on_server_change(self, old: str, new: str) -> None:
        """Log that results now come from a different server, usually a new leader."""


class SharedState(NamedTuple):
    """The state that all sessions of one client share."""

    authenticator: Authenticator
    completed: list[Completion]  # sessions append, the router drains
    observer: Observer
    watch_check_s: float
    check_route: Callable[[int, float], None]  # takes the region and the time


class FlowControl:
    """Limits a client's calls in flight, and backs off exponentially when a server refuses them.

    A client has one for writes and one for reads, so that a server with a full disk slows down only
    the writes.

    Attributes:
        window: The maximum number of calls in flight.
        not_before: Nothing is sent before this time.
        code: The error to report if a call times out: the reason for the server's latest refusal,
            or UNAVAILABLE if there has been no refusal since the last result.
    """

    def __init__(self, random: Random) -> None:
        self._random = random
        self._backoff_s = BACKOFF_S_MIN
        self.reset()

    def reset(self) -> None:
        """Reset the send window to its small initial size after switching to another server.

        The new server may not be the leader, so sending it many requests could be wasteful.
        """
        self.window = WINDOW_INITIAL
        self.not_before = -NEVER
        self.code = ErrorCode.UNAVAILABLE

    def on_result(self) -> None:
        if self.window < WINDOW_MAX:
            self.window *= 2
        self.code = ErrorCode.UNAVAILABLE
        self._backoff_s = BACKOFF_S_MIN

    def shrink(self) -> None:
        """Halve the number of calls that may be in flight. Unlike `back_off`, do not pause."""
        self.window = max(1, self.window // 2)

    def back_off(self, now: float, code: ErrorCode, size: int = 0) -> None:
        """Pause sending and halve the send window, because a server refused a request.

        The pause grows with `size`, the request's size in bytes. Further refusals during the pause
        do not extend the pause.
        """
        self.code = code
        if now < self.not_before:
            return
        self.shrink()
        delay_s = self._backoff_s * (1 + size // BACKOFF_BYTES)
        self.not_before = now + delay_s * self._random.uniform(0.5, 1.0)
        self._backoff_s = min(2 * self._backoff_s, BACKOFF_S_MAX)


class Action(Enum):
    """What a client does next while it waits for responses.

    It keeps waiting, looks for the leader, resends its requests, or switches to another server.
    """

    WAIT = auto()
    FIND_LEADER = auto()
    RESEND = auto()
    SWITCH = auto()


class ServerSelector:
    """Chooses the server that a client sends its requests to.

    The client switches servers if the current one stops responding. It stays with a server that is
    merely slow, because resending the requests would only add load.

    Attributes:
        endpoint: The current server.
        not_before: Nothing is sent before this time.
    """

    def __init__(self, endpoints: Iterable[str], random: Random, now: float) -> None:
        self.endpoints = list(dict.fromkeys(endpoints))
        assert self.endpoints
        self.endpoint = random.choice(self.endpoints)
        self.not_before = now
        self._configured = tuple(self.endpoints)
        self._random = random
        self._cursor = self.endpoints.index(self.endpoint)
        self._resend_s, self._silence_s = RESEND_S, 2 * SILENCE_S
        self._redirects = 0
        self._route_check_at = NEVER
        self._avoid_until: dict[str, float] = {}
        self.reset_timers(now)

    def reset_timers(self, now: float) -> None:
        self._message_at = self._result_at = self._searched_at = now

    def on_message(self, endpoint: str, now: float) -> None:
        if endpoint in self._avoid_until:
            del self._avoid_until[endpoint]
        if endpoint == self.endpoint:
            self._message_at = now

    def on_result(self, now: float) -> None:
        self._result_at = now
        self._redirects = 0
        self._route_check_at = NEVER
        self._resend_s, self._silence_s = RESEND_S, 2 * SILENCE_S

    def record_switch(self, now: float) -> bool:
        """Record a switch to another server, and return whether a route check is due."""
        is_due = now >= self._route_check_at
        if is_due or self._route_check_at == NEVER:
            self._route_check_at = now + ROUTE_CHECK_S
        return is_due

    def on_silence(self, now: float) -> None:
        """Avoid the current server, which has stopped responding, and double the silence timeout.

        The longer timeout gives the next server more time to respond.
        """
        self.avoid(self.endpoint, now + AVOID_SILENT_S)
        self._silence_s = min(2 * self._silence_s, SILENCE_S_MAX)
        self._resend_s = max(self._resend_s, self._silence_s + RESEND_S)

    def on_resend(self, now: float) -> None:
        self._result_at = now
        self._resend_s *= 2

    def check_timeouts(self, now: float, bytes_in_flight: int) -> Action:
        if now - self._message_at >= self._silence_s + bytes_in_flight // UPLOAD_BYTES_PER_S:
            return Action.SWITCH
        if now - self._result_at >= self._resend_s + bytes_in_flight // RESEND_BYTES_PER_S:
            return Action.RESEND
        if self.is_overdue(now) and now - self._searched_at >= SILENCE_S:
            return Action.FIND_LEADER
        return Action.WAIT

    def is_overdue(self, now: float) -> bool:
        """Return whether the current server has returned no result for SILENCE_S seconds.

        The client then asks the other servers who the leader is, and follows their redirects.
        """
        return now - self._result_at >= SILENCE_S

    def due(self, now: float) -> float:
        return self.not_before if now < self.not_before else now + CHECK_S

    def search_targets(self, now: float) -> list[str]:
        """Return the servers to ask for the leader's address.

        These are the server that this session is using, and the next known server in round-robin
        order.
        """
        self._searched_at = now
        self._cursor = (self._cursor + 1) % len(self.endpoints)
        return list(dict.fromkeys([self.endpoint, self.endpoints[self._cursor]]))

    def learn(self, members: Iterable[str]) -> None:
        """Add the addresses of the cluster's members to the list of known servers.

        The configured addresses stay in the list, because they may be aliases for the same servers.
        """
        endpoints = dict.fromkeys([*self._configured, self.endpoint, *members])
        self.endpoints = list(endpoints)[:ENDPOINTS_MAX]
        self._cursor %= len(self.endpoints)

    def follow(self, leader: str, now: float) -> None:
        """Follow a redirect, or try the next server if the leader is unknown or unreachable."""
        self._redirects += 1
        if not leader or self._is_avoided(leader, now):
            self.try_next(now)
            return
        self._select(leader, now)
        if self._redirects > REDIRECTS_MAX:
            self._pause(now)

    def try_next(self, now: float) -> None:
        """Switch to the next server after a short pause, which gives an election time to end."""
        count = len(self.endpoints)
        order = [self.endpoints[(self._cursor + step) % count] for step in range(1, count + 1)]
        others = [endpoint for endpoint in order if endpoint != self.endpoint] or order
        preferred = [endpoint for endpoint in others if not self._is_avoided(endpoint, now)]
        endpoint = (preferred or others)[0]
        self._cursor = self.endpoints.index(endpoint)
        self._select(endpoint, now)
        self._pause(now)

    def avoid(self, endpoint: str, until: float) -> None:
        """Avoid choosing `endpoint` until the time `until`, or until a message arrives from it."""
        self._avoid_until[endpoint] = until

    def _select(self, endpoint: str, now: float) -> None:
        if endpoint not in self.endpoints and len(self.endpoints) < ENDPOINTS_MAX:
            self.endpoints.append(endpoint)
        self.endpoint = endpoint
        self.reset_timers(now)

    def _is_avoided(self, endpoint: str, now: float) -> bool:
        return now < self._avoid_until.get(endpoint, -NEVER)

    def _pause(self, now: float) -> None:
        self.not_before = now + SWITCH_DELAY_S * self._random.uniform(0.5, 1.0)


class Writer:
    """Sends a client's writes and handles their responses, opening a session first if needed."""

    def __init__(
        self, region: int, random: Random, now: float, completed: list[Completion]
    ) -> None:
        self.flow_control = FlowControl(random)
        self.queue = WriteQueue(BOUNDS, region)
        self._region = region
        self._random = random
        self._completed = completed
        self._open_request_id: int | None = None  # of the OpenSession in flight
        self._open_before_ms: int | None = None  # from the latest Welcome
        self._new_session_id = 0
        self._resent_from = 0  # the sequence number of the latest OUT_OF_ORDER
        self._used_at = now
        self._acknowledge_at = now
        self._acknowledge_s = ACKNOWLEDGE_S

    @property
    def awaits_response(self) -> bool:
        return bool(self.queue.in_flight or self._open_request_id)

    @property
    def needs_welcome(self) -> bool:
        """Whether writes are waiting for the server's handshake response (a Welcome message)."""
        # OpenSession must carry a deadline, which the client learns from the Welcome.
        return bool(self.queue.pending) and not self.queue.session and self._open_before_ms is None

    @property
    def acknowledge_at(self) -> float:
        return self._acknowledge_at if self.queue.has_unacknowledged else NEVER

    def acknowledge(self, now: float) -> WriteRequest:
        self._acknowledge_s = min(2 * self._acknowledge_s, ACKNOWLEDGE_S_MAX)
        self._acknowledge_at = now + self._acknowledge_s
        return self.queue.acknowledgement()

    def requests(
        self, endpoint: str, next_id: Callable[[], int], now: float
    ) -> Sequence[ClientRequest]:
        """Return write requests that are ready to send, or OpenSession if no session exists."""
        if self._open_request_id is not None or now < self.flow_control.not_before:
            return ()
        if not self.queue.in_flight and now - self._used_at > SESSION_IDLE_S:
            self._restart(0)
            if not self.queue.pending:
                return ()  # every write had an unknown outcome and ended with the old session
        if self.queue.session:
            self._used_at = now
            return self.queue.requests(endpoint, self.flow_control.window)
        if self._open_before_ms is None:
            return ()
        request_id = self._open_request_id = next_id()
        self._new_session_id = self._new_session_id or self._random.getrandbits(SESSION_BITS) or 1
        return (OpenSession(request_id, self._new_session_id, self._open_before_ms, self._region),)

    def resend_all(self) -> None:
        self._open_request_id = None
        self._resent_from = 0
        self.queue.resend_all()

    def fail_all(self, code: ErrorCode) -> None:
        self._completed += self.queue.abandon_all(code)

    def on_welcome(self, reply: Welcome) -> None:
        self._open_before_ms = reply.open_before_ms

    def on_session_opened(self, reply: SessionOpened, now: float) -> bool:
        """Start using the session that the server has opened.

        Return False, and ignore the reply, if the client is not waiting for that session.
        """
        if not self._new_session_id or reply.session != self._new_session_id:
            return False
        self._used_at = now
        self._restart(reply.session)
        return True

    def on_response(self, reply: WriteResponse, now: float) -> bool:
        """Complete the executed writes. Return False if the response is for another session."""
        if reply.session != self.queue.session:
            return False
        self._resent_from = 0
        self._acknowledge_s = ACKNOWLEDGE_S
        self._acknowledge_at = now + ACKNOWLEDGE_S
        self._completed += self.queue.on_executed(reply.through, reply.batches)
        return True

    def on_sealed(self, reply: Sealed) -> None:
        """Complete all pending writes, because the region is sealed (closed to writes).

        A region is sealed before it is split or deleted. Writes that it had already executed get
        their results from `reply`. The others fail with REGION_SEALED.
        """
        if reply.session == self.queue.session:
            self._completed += self.queue.on_sealed(reply.through, reply.batches)
            self._restart(0)

    def on_region_gone(self, endpoint: str, reply: ErrorResponse) -> None:
        """Fail all pending writes, because a server replied that the region no longer exists.

        This waits until the server at `endpoint` has rejected every request in flight. A rejection
        proves that the write was not executed, so it is safe to retry in another region. Without
        the rejection, the write's outcome would be unknown.
        """
        if reply.session and reply.session == self.queue.session:
            self.queue.on_refused(endpoint, reply.number, is_certain=True)
        if not self.queue.expects_refusal(endpoint):
            self.fail_all(ErrorCode.REGION_GONE)
            self._restart(0)

    def owns(self, reply: ErrorResponse) -> bool:
        """Return whether an error response belongs to a write or to the OpenSession request."""
        return reply.session != 0 or reply.number == self._open_request_id

    def on_error(self, endpoint: str, reply: ErrorResponse, *, is_current: bool) -> bool:
        """Handle a server's error response to a write.

        `is_current` says whether the client is still using the server that sent the error.

        Returns:
            True if the caller must also act on the error, by following a redirect or backing off.
        """
        if not reply.session:
            self._open_request_id = None
            if reply.code == ErrorCode.SESSION_EXPIRED:
                self._open_before_ms = None  # the deadline from the last Welcome has passed
                return False
            return True
        if reply.session != self.queue.session:
            return False
        if reply.code == ErrorCode.OUT_OF_ORDER:
            if is_current:
                self._on_out_of_order(endpoint, reply.number)
            return False
        is_latest = self._on_transmission_refused(endpoint, reply)
        if is_current and reply.code in PERMANENT:
            self.queue.resend()  # the refused write has become a no-op
            return False
        if is_current and reply.code == ErrorCode.SESSION_EXPIRED:
            self._restart(0)
            return False
        return is_current and is_latest

    def back_off(self, reply: ErrorResponse, now: float) -> None:
        is_full = reply.code == ErrorCode.DISK_FULL
        if is_full and not reply.session:  # without a session, no write can be in doubt
            self.fail_all(ErrorCode.DISK_FULL)
        size = self.queue.bytes_in_flight if reply.code == ErrorCode.OVERLOADED else 0
        code = ErrorCode.DISK_FULL if is_full else ErrorCode.OVERLOADED
        self.flow_control.back_off(now, code, size)
        if reply.session:
            # The session may be full of results whose responses were lost, so fetch them again.
            has_results = reply.code == ErrorCode.UNACKNOWLEDGED
            self.queue.resend(0 if has_results else reply.number)

    def _on_transmission_refused(self, endpoint: str, reply: ErrorResponse) -> bool:
        is_certain = reply.code in NOT_EXECUTED
        refusal = self.queue.on_refused(endpoint, reply.number, is_certain=is_certain)
        if reply.code == ErrorCode.DISK_FULL:
            not_executed = [call for call in refusal.cleared if not call.unresolved_sends]
            self._completed += self.queue.abandon(not_executed, ErrorCode.DISK_FULL)
        elif reply.code in PERMANENT:
            call = self.queue.find(reply.number)
            self._completed += self.queue.abandon([call] if call else [], ErrorCode(reply.code))
        return refusal.is_latest

    def _on_out_of_order(self, endpoint: str, sequence: int) -> None:
        # Every request after the lost one reports the same gap; resend only once.
        if sequence != self._resent_from:
            self._resent_from = sequence
            self.queue.write_off(endpoint)
            self.queue.resend(sequence)

    def _restart(self, session: int) -> None:
        self._open_request_id = None
        self._new_session_id = 0
        self._completed += self.queue.restart(session, ErrorCode.SESSION_EXPIRED)


class Handshake:
    """Tracks a client's handshake with a server, which starts with a Hello message.

    The client also repeats the Hello to check that a silent server is still alive.

    Attributes:
        is_sent: A Hello has been sent to the current server.
        is_unanswered: The server has sent nothing since the last Hello.
        is_logging_in: A Login request is in flight, and other requests must wait for it.
    """

    def __init__(self) -> None:
        self.is_sent = False
        self.is_unanswered = False
        self.is_logging_in = False

    def on_sent(self, *, with_login: bool) -> None:
        self.is_sent = self.is_unanswered = True
        self.is_logging_in |= with_login

    def on_message(self) -> None:
        self.is_unanswered = False

    def on_login_ended(self) -> None:
        self.is_logging_in = False

    def repeat(self) -> None:
        self.is_sent = False

    def on_server_changed(self) -> None:
        """Start over, so that the new server is not expected to answer the old one's requests."""
        self.is_sent = self.is_unanswered = self.is_logging_in = False


class Session:
    """Tracks one client's pending requests to one region, and retries them.

    Attributes:
        revision: The highest revision seen in any response.
        stale_responses: The number of read responses that were discarded because their revision
            went backwards. It stays 0 unless a server has a bug.
    """

    def __init__(
        self,
        region: int,
        endpoints: Iterable[str],
        shared: SharedState,
        random: Random,
        now: float,
        id_base: int,
    ) -> None:
        self.revision = 0
        self.stale_responses = 0
        self._region = region
        self._shared = shared
        self._completed = shared.completed
        self._selector = ServerSelector(endpoints, random, now)
        self._handshake = Handshake()
        self._writer = Writer(region, random, now, shared.completed)
        self._writes = self._writer.queue
        self._reads = ReadQueue(CALLS_MAX, region)
        self._watches = Subscriptions(CALLS_MAX, region, shared.watch_check_s)
        self._read_flow_control = FlowControl(random)
        self._outbox: list[Outgoing] = []  # for a previous server, to be sent in the next turn
        self._members_at = now + MEMBERS_S if len(self.endpoints) > 1 else now
        self._is_at_follower = False  # stayed there because all reads were stale reads
        self._result_from = ""
        self._now = now
        # A random start keeps responses meant for an earlier client from matching.
        self._request_id = id_base + random.getrandbits(40)
        self._first_id = self._request_id  # lower IDs were sent to the previous server

    @property
    def id(self) -> int:
        """The ID of the server-side session, or 0 if none is open."""
        return self._writes.session

    @property
    def has_work(self) -> bool:
        """Whether any call is pending."""
        return self._writes.pending > 0 or self._reads.pending > 0 or self._watches.pending > 0

    @property
    def endpoint(self) -> str:
        """The server that receives this session's requests."""
        return self._selector.endpoint

    @property
    def endpoints(self) -> tuple[str, ...]:
        """All known servers."""
        return tuple(self._selector.endpoints)

    def write(
        self, token: Token, operation: Operation, deadline: float, idle_timeout_s: float
    ) -> None:
        if not self._writes.submit(token, operation, deadline, idle_timeout_s):
            self._completed.append((token, Failed(ErrorCode.QUEUE_FULL)))

    def read(self, consistency: int, call: ReadCall) -> None:
        if self._is_at_follower and consistency != STALE:
            self._is_at_follower = False
            self._handshake.repeat()  # the Welcome will name the leader
        is_watch = consistency == WAIT
        if not (self._watches.submit(call) if is_watch else self._reads.submit(consistency, call)):
            self._completed.append((call.token, Failed(ErrorCode.QUEUE_FULL)))
            call.token = None

    def cancel(self, call: ReadCall) -> None:
        self._watches.cancel(call)

    def resume(self, call: ReadCall) -> None:
        self._watches.resume(call)

    def fail_oversized_writes(self, size: int) -> None:
        """Fail the pending writes that would not fit into a request of `size` bytes."""
        self._completed += self._writes.abandon_larger_than(size - REQUEST_HEADER_BYTES)

    def fail_all(self, code: ErrorCode) -> None:
        """Complete every pending call with this error."""
        self._writer.fail_all(code)
        self._completed += self._reads.fail_all(code) + self._watches.fail_all(code)

    def on_region_sealed(self, *, keep_reads: bool) -> None:
        """Fail calls with REGION_SEALED, so that they are sent to the region's children.

        The writes of an open session keep waiting, because only a peer knows if they were executed.
        """
        self._fail_writes_without_session()
        self._completed += self._watches.fail_all(ErrorCode.REGION_SEALED)
        if not keep_reads:
            self._completed += self._reads.fail_all(ErrorCode.REGION_SEALED)

    def on_reply(self, endpoint: str, reply: ClientReply, now: float) -> None:
        self._now = now
        self._selector.on_message(endpoint, now)
        if endpoint == self._selector.endpoint:
            self._handshake.on_message()
        if handler := self._HANDLERS.get(type(reply)):
            handler(self, endpoint, reply)

    def learn(self, members: Iterable[ListedMember]) -> None:
        """Update the known servers from a list of the cluster's members."""
        current = (member for member in members if member.kind != "removed")
        self._selector.learn(member.client for member in current if member.client)

    def on_unreachable(self, endpoint: str, now: float) -> None:
        self._now = now
        self._selector.avoid(endpoint, now + AVOID_UNREACHABLE_S)
        self._writes.write_off(endpoint)
        if endpoint == self._selector.endpoint:
            self._switch("unreachable")
            self._outbox.clear()

    def turn(self, now: float) -> list[Outgoing]:
        """Fail the requests whose deadline has passed, and return the messages to send."""
        self._now = now
        watches = self._watches
        if now >= self._writes.due or now >= self._reads.due or now >= watches.due:
            self._expire(now)
        messages, self._outbox = self._outbox, []
        if watches.closes:
            messages += self._closes()
        if self.has_work and now >= self._selector.not_before:
            messages += self._requests()
        if now >= self._writer.acknowledge_at:
            messages.append((self.endpoint, self._writer.acknowledge(now)))
        return messages

    def due(self, now: float) -> float:
        """Return the time of the next timeout or retry, when the caller must call `turn()`."""
        writes, reads, watches = self._writes, self._reads, self._watches
        ack_at = self._writer.acknowledge_at
        if not self.has_work:
            return now if watches.closes else ack_at
        if writes.pending or reads.pending or self._handshake.is_unanswered or watches.has_unsent:
            due = self._selector.due(now)
        else:
            due = watches.check_at if watches.check_at > now else now + CHECK_S
        due = min(due, ack_at, writes.due, reads.due, watches.due)
        for resume_at in (self._writer.flow_control.not_before, self._read_flow_control.not_before):
            if now < resume_at < due:
                due = resume_at
        return due

    def _expire(self, now: float) -> None:
        if now >= self._writes.due:
            self._completed += self._writes.expire(now, self._writer.flow_control.code)
        for queue in (self._reads, self._watches):
            self._completed += queue.expire(now, self._read_flow_control.code)

    def _closes(self) -> list[Outgoing]:
        return [(self.endpoint, each) for each in self._watches.take_closes()]

    def _requests(self) -> list[Outgoing]:
        messages: list[Outgoing] = []
        selector, handshake, now = self._selector, self._handshake, self._now
        awaits_welcome = handshake.is_sent and self._writer.needs_welcome
        awaits_result = self._reads.in_flight or self._writer.awaits_response
        if awaits_result or awaits_welcome or handshake.is_unanswered or handshake.is_logging_in:
            action = selector.check_timeouts(now, self._writes.bytes_in_flight)
            if action is not Action.WAIT:
                messages = self._on_timeout(action)
            if now < selector.not_before:
                return messages
        else:
            selector.reset_timers(now)

        requests: list[ClientRequest] = []
        if not handshake.is_sent:
            requests += self._start_handshake()
        if not handshake.is_logging_in:
            if self._writes.pending:
                requests += self._writer.requests(selector.endpoint, self._next_id, now)
            has_reads = self._reads.pending or self._watches.pending
            if has_reads and now >= self._read_flow_control.not_before:
                requests += self._read_requests()
            if now >= self._members_at:
                self._members_at = now + MEMBERS_S
                requests.append(MembersRequest(self._next_id()))
        for request in requests:
            messages.append((selector.endpoint, request))
        return messages

    def _start_handshake(self) -> list[ClientRequest]:
        authenticator = self._shared.authenticator
        self._handshake.on_sent(with_login=authenticator.is_required)
        hello = Hello(self._next_id(), VERSION, self._region)
        if authenticator.is_required:
            return [hello, authenticator.request(self._next_id())]
        self._handshake.on_login_ended()  # another region's session may have given up on the login
        return [hello]

    def _read_requests(self) -> list[ClientRequest]:
        requests: list[ClientRequest] = []
        if self._reads.pending:
            requests += self._reads.requests(self._request_id + 1, self._read_flow_control.window)
            self._request_id += len(requests)
        if self._watches.pending:
            requests += self._watches.requests(self._next_id, self._now)
            if self._now >= self._watches.check_at:
                self._handshake.on_sent(with_login=False)  # the Welcome reveals a new leader
                hello = Hello(self._next_id(), VERSION, self._region)
                requests += hello, self._watches.check(self._next_id(), self._now)
        return requests

    def _on_timeout(self, action: Action) -> list[Outgoing]:
        selector, now = self._selector, self._now
        if action is Action.FIND_LEADER:
            hello = Hello(self._next_id(), VERSION, self._region)
            return [(target, hello) for target in selector.search_targets(now)]
        if action is Action.SWITCH:
            selector.on_silence(now)
            self._switch("not responding")
        else:
            self._shared.observer.on_retry(selector.endpoint, "no result yet")
            selector.on_resend(now)
            if self._handshake.is_logging_in:
                self._handshake.repeat()
            self._writes.write_off(selector.endpoint)
            self._resend_all()
        messages, self._outbox = self._outbox, []
        return messages

    def _next_id(self) -> int:
        self._request_id += 1
        return self._request_id

    def _on_welcome(self, endpoint: str, reply: Welcome) -> None:
        self._writer.on_welcome(reply)
        is_current = endpoint == self.endpoint and reply.request_id >= self._first_id
        if reply.leader in ("", self.endpoint):
            return
        needs_leader = self._writes.pending or self._watches.pending or not self._reads.all_stale
        if (is_current and needs_leader) or self._selector.is_overdue(self._now):
            self._switch("not the leader", reply.leader)
        elif is_current:
            self._is_at_follower = True

    def _on_login_response(self, endpoint: str, reply: LoginResponse) -> None:
        if endpoint != self.endpoint:
            return
        if self._shared.authenticator.on_response(reply.salt):
            self._handshake.on_login_ended()
        else:
            self._log_in(endpoint)

    def _on_session_opened(self, endpoint: str, reply: SessionOpened) -> None:
        if self._writer.on_session_opened(reply, self._now):
            self._on_result(endpoint, self._writer.flow_control)

    def _on_write_response(self, endpoint: str, reply: WriteResponse) -> None:
        if self._writer.on_response(reply, self._now):
            self._on_result(endpoint, self._writer.flow_control)
            if reply.revision > self.revision:
                self.revision = reply.revision

    def _on_read_response(self, endpoint: str, reply: ReadResponse) -> None:
        if reply.revision >= self.revision:
            self.revision = reply.revision
        elif self._reads.is_stale(reply, self.revision) and _SEALED not in reply.values:
            # Accepting it would let this client see time go backwards.
            self.stale_responses += 1
            self._reads.resend(reply.request_id)
            if endpoint == self.endpoint:
                self._switch("stale response")
            return
        completed = self._reads.on_response(reply)
        self._completed += completed
        if completed:
            self._on_result(endpoint, self._read_flow_control)
        else:
            self._selector.on_result(self._now)  # a partial response must not widen the window

    def _on_watch_events(self, endpoint: str, reply: WatchEvents) -> None:
        if endpoint != self.endpoint:
            return
        self.revision = max(self.revision, reply.revision)
        self._completed += self._watches.on_events(reply, self._now)
        for update in reply.updates:
            if update.code and update.code in RETRIED:
                self._on_error(endpoint, ErrorResponse(0, update.watch, update.code, ""))

    def _on_sealed(self, _: str, reply: Sealed) -> None:
        self._writer.on_sealed(reply)

    def _on_busy(self, endpoint: str, reply: Busy) -> None:
        if endpoint != self.endpoint:
            return
        self._selector.on_result(self._now)  # resending would only add to the server's work
        self._reads.extend(self._now, reply.request_id)
        if not reply.request_id:
            self._writes.extend(self._now)

    def _on_members(self, _: str, reply: MemberList) -> None:
        self.learn(reply.members)

    def _on_error(self, endpoint: str, reply: ErrorResponse) -> None:
        """Handle an error response by following a redirect, logging in or backing off.

        Errors for requests that were already resent are ignored. Otherwise each of them would
        trigger another resend of all requests, causing a retry storm.
        """
        is_current = endpoint == self.endpoint
        if self._on_session_error(reply, is_current=is_current) or (
            self._region and self._on_region_error(endpoint, reply)
        ):
            return
        is_write = self._writer.owns(reply)
        if is_write and not reply.session and reply.code == ErrorCode.SESSION_EXPIRED:
            self._handshake.repeat()  # the Welcome carries a new deadline for OpenSession
        if is_write:
            is_latest = self._writer.on_error(endpoint, reply, is_current=is_current)
        else:
            is_latest = self._reads.resend(reply.number) or self._watches.reopen(reply.number)
        is_acknowledgement = is_write and not self.has_work
        if not is_current or not (is_latest or is_acknowledgement):
            return
        if reply.code == ErrorCode.UNAUTHENTICATED:
            self._log_in(endpoint)
        elif reply.code in REDIRECTS:
            self._switch("not the leader", reply.leader)
        elif is_write:
            self._shared.observer.on_retry(endpoint, "it cannot accept writes now")
            self._writer.back_off(reply, self._now)
        elif reply.code == ErrorCode.TOO_LARGE:
            self._read_flow_control.shrink()
        else:
            self._shared.observer.on_retry(endpoint, "overloaded")
            self._read_flow_control.back_off(self._now, ErrorCode.OVERLOADED)

    def _on_session_error(self, reply: ErrorResponse, *, is_current: bool) -> bool:
        """Handle an error that affects all pending requests, and return whether it was one.

        A protocol version mismatch or invalid credentials fail all requests, but only if
        `is_current`, which means that the reply came from the server now in use. A rate-limited
        login makes the client switch servers.
        """
        if reply.code in FATAL:
            if is_current:
                self._shared.authenticator.on_refused()
                self._handshake.on_login_ended()
                code = ErrorCode(reply.code)
                if code is ErrorCode.INVALID_CREDENTIALS:
                    code = self._shared.authenticator.refusal
                self.fail_all(code)
            return True
        if self._handshake.is_logging_in and reply.code == ErrorCode.OVERLOADED:
            self._switch("logins are rate limited")
            return True
        return False

    def _on_region_error(self, endpoint: str, reply: ErrorResponse) -> bool:
        """Handle an error that says that `endpoint` does not serve the region.

        The region is sealed (closed to writes for a split or a deletion), no longer exists, or is
        not on that node. Returns False if `reply` is some other error.
        """
        if reply.code == ErrorCode.REGION_NOT_FOUND and not reply.leader:
            self._shared.check_route(self._region, self._now)
        if reply.code == ErrorCode.REGION_GONE:
            self._completed += self._reads.fail_all(ErrorCode.REGION_GONE)
            self._completed += self._watches.fail_all(ErrorCode.REGION_GONE)
            self._writer.on_region_gone(endpoint, reply)
        elif reply.code == ErrorCode.REGION_SEALED:  # it refuses to open a session
            self._fail_writes_without_session()
        elif reply.code == ErrorCode.REGION_NOT_FOUND and not reply.session:
            if endpoint == self.endpoint and reply.number >= self._first_id:
                self._switch("the region is not on this node", reply.leader)
        else:
            return False
        return True

    def _fail_writes_without_session(self) -> None:
        if not self._writes.session:
            self._writer.fail_all(ErrorCode.REGION_SEALED)
            self._writer.resend_all()  # forgets the OpenSession in flight

    def _log_in(self, endpoint: str) -> None:
        if self._shared.authenticator.require():
            self._switch("login required", endpoint)
        else:
            self.fail_all(ErrorCode.UNAUTHENTICATED)

    def _on_result(self, endpoint: str, flow_control: FlowControl) -> None:
        self._selector.on_result(self._now)
        if endpoint != self._selector.endpoint:
            return
        flow_control.on_result()
        if endpoint != self._result_from:
            if self._result_from:
                self._shared.observer.on_server_change(self._result_from, endpoint)
            self._result_from = endpoint

    def _switch(self, cause: str, leader: str | None = None) -> None:
        """Switch to another server, and resend all pending calls to that server.

        The new server is `leader` if a redirect named one, and otherwise the next known server.
        """
        if self.has_work:
            self._shared.observer.on_retry(self.endpoint, cause)
            if self._region and self._selector.record_switch(self._now):
                self._shared.check_route(self._region, self._now)
        self._watches.reopen_all()
        self._outbox += self._closes()  # they count against the old server's limits
        if leader is None:
            self._selector.try_next(self._now)
        else:
            self._selector.follow(leader, self._now)
        self._handshake.on_server_changed()
        self._first_id = self._request_id + 1
        self._writer.flow_control.reset()
        self._read_flow_control.reset()
        self._resend_all()

    def _resend_all(self) -> None:
        self._writer.resend_all()
        self._reads.resend_all()

    _HANDLERS: ClassVar[dict[type, Callable[["Session", str, Any], None]]] = {
        Welcome: _on_welcome,
        LoginResponse: _on_login_response,
        SessionOpened: _on_session_opened,
        WriteResponse: _on_write_response,
        ReadResponse: _on_read_response,
        WatchEvents: _on_watch_events,
        Sealed: _on_sealed,
        Busy: _on_busy,
        MemberList: _on_members,
        ErrorResponse: _on_error,
    }
