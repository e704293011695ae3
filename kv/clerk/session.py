"""A client's conversation with one region: finding the leader, retrying and backing off.

A session talks to one server at a time, the one it believes to be the leader. Any request can be
resent to any server: reads change nothing, and servers deduplicate writes by session ID and
sequence number.
"""

from collections.abc import Callable, Iterable
from itertools import repeat
from random import Random
from typing import Any, ClassVar, NamedTuple

from ...messages.client import (
    VERSION,
    Busy,
    ClientReply,
    ClientRequest,
    ErrorResponse,
    Hello,
    ListedMember,
    LoginResponse,
    MemberList,
    MembersRequest,
    ReadResponse,
    Sealed,
    SessionOpened,
    WatchEvents,
    Welcome,
    WriteResponse,
)
from ...messages.errors import ErrorCode
from .flow_control import FlowControl
from .login import Authenticator
from .outcomes import NEVER, Completion
from .reads import ReadQueue
from .selector import AVOID_UNREACHABLE_S, CHECK_S, Action, ServerSelector
from .subscriptions import REFUSALS, Subscriptions
from .writer import CALLS_MAX, Writer

MEMBERS_S = 5.0
"""How often a client with pending calls refreshes its list of cluster members.

Otherwise the client would lose the cluster once all the nodes it knows have been replaced.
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
    observer: Observer
    watch_check_s: float
    check_route: Callable[[int, float], None]  # takes the region and the time
    members_listed_at: Callable[[], float]  # when any session last received the list of members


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


class RegionSession:
    """Tracks one client's pending requests to one region, and retries them.

    The methods that can end calls return their outcomes.

    Attributes:
        writes: The queue for new writes.
        reads: The queue for new reads.
        watches: The open watches.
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
        self._completed: list[Completion] = []  # until the current method returns
        self._selector = ServerSelector(endpoints, random, now)
        self._handshake = Handshake()
        self._handshake_ids = range(0)  # of the requests of the latest handshake
        self._writer = Writer(region, random, now)
        self.writes = self._writer.queue
        self.reads = ReadQueue(CALLS_MAX, region)
        self.watches = Subscriptions(region, shared.watch_check_s)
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
        return self.writes.session

    @property
    def has_work(self) -> bool:
        """Whether any call is pending."""
        return self.writes.pending > 0 or self.reads.pending > 0 or self.watches.pending > 0

    @property
    def endpoint(self) -> str:
        """The server that receives this session's requests."""
        return self._selector.endpoint

    @property
    def endpoints(self) -> tuple[str, ...]:
        """All known servers."""
        return tuple(self._selector.endpoints)

    def fail_all(self, code: ErrorCode) -> list[Completion]:
        """Complete every pending call with this error."""
        return (
            self.writes.abandon_all(code) + self.reads.fail_all(code) + self.watches.fail_all(code)
        )

    def time_out_all(self) -> list[Completion]:
        """Complete every pending read and write, as if its deadline had passed."""
        self._expire(NEVER)
        return self._take_completed()

    def on_region_sealed(self, *, keep_reads: bool) -> list[Completion]:
        """Fail calls with REGION_SEALED, so that they are sent to the region's children.

        The writes of an open session keep waiting, because only a peer knows if they were executed.
        """
        self._fail_writes_without_session()
        self._completed += self.watches.fail_all(ErrorCode.REGION_SEALED)
        if not keep_reads:
            self._completed += self.reads.fail_all(ErrorCode.REGION_SEALED)
        return self._take_completed()

    def on_reply(self, endpoint: str, reply: ClientReply, now: float) -> list[Completion]:
        self._now = now
        self._selector.on_message(endpoint, now)
        if self._handshake.is_unanswered and endpoint == self._selector.endpoint:
            self._handshake.on_message()
        if handler := self._HANDLERS.get(type(reply)):
            handler(self, endpoint, reply)
        return self._take_completed()

    def forget_revision(self) -> None:
        """Accept reads at any revision again."""
        self.revision = 0

    def learn(self, members: Iterable[ListedMember]) -> None:
        """Update the known servers from a list of the cluster's members."""
        current = (member for member in members if member.kind != "removed")
        self._selector.learn(member.client for member in current if member.client)

    def on_unreachable(self, endpoint: str, now: float) -> None:
        self._now = now
        self._selector.avoid(endpoint, now + AVOID_UNREACHABLE_S)
        self.writes.write_off(endpoint)
        if endpoint == self._selector.endpoint:
            self.reads.resend_lost()
            self._switch("unreachable")
            self._outbox.clear()
        else:
            self._keep_searching()

    def turn(self, now: float) -> tuple[list[Outgoing], list[Completion]]:
        """Return the messages to send, and the calls that have timed out."""
        self._now = now
        watches = self.watches
        if now >= self.writes.due or now >= self.reads.due:
            self._expire(now)
        messages, self._outbox = self._outbox, []
        if watches.closes:
            messages += self._closes()
        if self.has_work and now >= self._selector.not_before:
            messages += self._requests()
        if now >= self._writer.acknowledge_at and not self.writes.pending:
            messages.append((self.endpoint, self._writer.acknowledge(now)))
        return messages, self._take_completed() if self._completed or self._writer.completed else []

    def due(self, now: float) -> float:
        """Return the time of the next timeout or retry, when the caller must call `turn()`."""
        writes, reads, watches = self.writes, self.reads, self.watches
        ack_at = NEVER if writes.pending else self._writer.acknowledge_at
        if not self.has_work:
            return now if watches.closes else ack_at
        if writes.pending or reads.pending or self._handshake.is_unanswered or watches.has_unsent:
            due = self._selector.due(now)
        else:
            due = watches.check_at if watches.check_at > now else now + CHECK_S
        due = min(due, ack_at, writes.due, reads.due)
        for resume_at in (self._writer.flow_control.not_before, self._read_flow_control.not_before):
            if now < resume_at < due:
                due = resume_at
        return due

    @property
    def _needs_leader(self) -> bool:
        return bool(self.writes.pending or self.watches.pending or not self.reads.all_stale)

    @property
    def _is_server_silent(self) -> bool:
        return self.has_work and self._selector.is_silent(self._now, self.writes.bytes_in_flight)

    def _take_completed(self) -> list[Completion]:
        completed, self._completed = self._completed, []
        return completed + self._writer.take_completed() if self._writer.completed else completed

    def _expire(self, now: float) -> None:
        self._completed += self.writes.expire(now, self._writer.flow_control.code)
        self._completed += self.reads.expire(now, self._read_flow_control.code)

    def _closes(self) -> list[Outgoing]:
        return [(self.endpoint, each) for each in self.watches.take_closes()]

    def _requests(self) -> list[Outgoing]:
        messages: list[Outgoing] = []
        selector, handshake, now = self._selector, self._handshake, self._now
        awaits_result = self.reads.in_flight or self.writes.in_flight
        awaits_result = awaits_result or (
            self.writes.pending and handshake.is_sent and self._writer.is_opening
        )
        if awaits_result or handshake.is_unanswered or handshake.is_logging_in:
            action = selector.check_timeouts(now, self.writes.bytes_in_flight)
            if action is Action.FIND_LEADER:
                messages = self._find_leader()
            elif action is Action.RESEND:
                self._on_resend_timeout()
        else:
            selector.reset_timers(now)

        requests: list[ClientRequest] = []
        if not handshake.is_sent or (self._is_at_follower and self._needs_leader):
            self._is_at_follower = False  # the Welcome will name the leader
            first_id = self._request_id + 1
            requests += self._start_handshake()
            self._handshake_ids = range(first_id, self._request_id + 1)
        if not handshake.is_logging_in:
            if self.writes.pending:
                requests += self._writer.requests(selector.endpoint, self._next_id, now)
            has_reads = self.reads.pending or self.watches.pending
            if has_reads and now >= self._read_flow_control.not_before:
                requests += self._read_requests()
            if now >= self._members_at:
                requests += self._members_request()
        forwarding = self._shared.authenticator.forwarding
        if forwarding and forwarding.source and requests:  # ZeroMQ may have reconnected silently
            requests.insert(0, forwarding.request(self._next_id()))
        messages += zip(repeat(selector.endpoint), requests)
        return messages

    def _members_request(self) -> list[ClientRequest]:
        """Ask for the members, unless the client has a recent list, which all sessions share."""
        self._members_at = self._shared.members_listed_at() + MEMBERS_S
        if self._now < self._members_at:
            return []
        self._members_at = self._now + MEMBERS_S
        return [MembersRequest(self._next_id())]

    def _start_handshake(self) -> list[ClientRequest]:
        authenticator = self._shared.authenticator
        self._handshake.on_sent(with_login=authenticator.is_required)
        requests: list[ClientRequest] = [Hello(self._next_id(), VERSION, self._region)]
        if forwarding := authenticator.forwarding:
            requests.append(forwarding.request(self._next_id()))
        if authenticator.is_required:
            return [*requests, authenticator.request(self._next_id())]
        self._handshake.on_login_ended()  # another region's session may have given up on the login
        return requests

    def _read_requests(self) -> list[ClientRequest]:
        requests: list[ClientRequest] = []
        if self.reads.pending:
            window = self._read_flow_control.window
            requests += self.reads.requests(self._request_id + 1, window, self.revision)
            self._request_id += len(requests)
        if self.watches.pending:
            requests += self.watches.requests(self._next_id, self._now)
            if self._now >= self.watches.check_at:
                self._handshake.on_sent(with_login=False)  # the Welcome reveals a new leader
                hello = Hello(self._next_id(), VERSION, self._region)
                requests += hello, self.watches.check(self._next_id(), self._now)
        return requests

    def _find_leader(self) -> list[Outgoing]:
        if self._is_server_silent:
            self._check_route()
        hello = Hello(self._next_id(), VERSION, self._region)
        return [(target, hello) for target in self._selector.search_targets(self._now)]

    def _keep_searching(self, hint: str = "") -> None:
        if self._is_server_silent:
            self._selector.ask_again(self._now, hint)

    def _check_route(self) -> None:
        if self._region and self._selector.record_search(self._now):
            self._shared.check_route(self._region, self._now)

    def _on_resend_timeout(self) -> None:
        self._shared.observer.on_retry(self.endpoint, "no result yet")
        self._selector.on_resend(self._now)
        if self._handshake.is_logging_in:
            self._handshake.repeat()
        self.writes.write_off(self.endpoint)
        self._resend_all()

    def _next_id(self) -> int:
        self._request_id += 1
        return self._request_id

    def _on_welcome(self, endpoint: str, reply: Welcome) -> None:
        self._writer.on_welcome(reply)
        if self._is_server_silent:
            self._on_other_server_found(endpoint, reply.leader)
            return
        is_current = endpoint == self.endpoint and reply.request_id >= self._first_id
        if reply.leader in ("", self.endpoint):
            return
        if (is_current and self._needs_leader) or self._selector.is_overdue(self._now):
            self._switch("not the leader", reply.leader)
        elif is_current:
            self._is_at_follower = True

    def _on_other_server_found(self, endpoint: str, leader: str) -> None:
        """Leave a silent server for one that responds, unless that would only redirect back."""
        if leader == self.endpoint and self._needs_leader:
            self._keep_searching()
            return
        self._selector.on_silence(self._now)
        self._switch("not responding", endpoint if leader in ("", self.endpoint) else leader)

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
        request = self.reads.find(reply.request_id)
        if request is None:
            return
        if reply.revision >= self.revision:
            self.revision = reply.revision
        elif self.reads.is_stale(reply, self.revision) and _SEALED not in reply.values:
            # Accepting it would let this client see time go backwards.
            self.reads.resend(reply.request_id)
            if reply.revision < request.revision:  # otherwise a newer response has overtaken it
                self.stale_responses += 1
                if endpoint == self.endpoint:
                    self._switch("stale response")
            return
        completed = self.reads.on_response(reply)
        self._completed += completed
        if completed:
            self._on_result(endpoint, self._read_flow_control)
        else:
            self._selector.on_result(self._now)  # a partial response must not widen the window

    def _on_watch_events(self, endpoint: str, reply: WatchEvents) -> None:
        if endpoint != self.endpoint:
            return
        self.revision = max(self.revision, reply.revision)
        self._completed += self.watches.on_events(reply, self._now)
        refused = [update for update in reply.updates if update.code in REFUSALS]
        for update in refused:
            for watch_id in update.watches:  # this ignores the watches that have ended
                self._on_error(endpoint, ErrorResponse(0, watch_id, update.code, ""))
        # Events must not postpone the resending of a lost request.
        is_waiting = self.writes.pending or self.reads.pending or self._handshake.is_logging_in
        if not (refused or is_waiting):
            self._selector.on_result(self._now)

    def _on_sealed(self, _: str, reply: Sealed) -> None:
        self._writer.on_sealed(reply)

    def _on_busy(self, endpoint: str, reply: Busy) -> None:
        if endpoint != self.endpoint:
            return
        self._selector.on_result(self._now)  # resending would only add to the server's work
        self.reads.extend(self._now, reply.request_id)
        if not reply.request_id:
            self.writes.extend(self._now)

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
        if is_write and reply.code == ErrorCode.SESSION_EXPIRED:
            self._handshake.repeat()  # for a new OpenSession deadline, and to check the cluster
        if is_write:
            is_latest = self._writer.on_error(endpoint, reply, is_current=is_current)
        else:
            is_latest = self._on_request_refused(reply)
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

    def _on_request_refused(self, reply: ErrorResponse) -> bool:
        """Handle the refusal of anything but a write. Return whether it will be sent again."""
        if reply.code != ErrorCode.INTERNAL:
            return self.reads.resend(reply.number) or self.watches.reopen(reply.number)
        self._completed += self.reads.fail(reply.number, ErrorCode.INTERNAL)
        self._completed += self.watches.fail(reply.number, ErrorCode.INTERNAL)
        if reply.number in self._handshake_ids:  # all calls depend on the handshake
            self._completed += self.fail_all(ErrorCode.INTERNAL)
            self._handshake.repeat()
        return False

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
                else:
                    self._handshake.repeat()  # or later calls would skip the check of the version
                self._completed += self.fail_all(code)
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
            self._completed += self.reads.fail_all(ErrorCode.REGION_GONE)
            self._completed += self.watches.fail_all(ErrorCode.REGION_GONE)
            self._writer.on_region_gone(endpoint, reply)
        elif reply.code == ErrorCode.REGION_SEALED:  # it refuses to open a session
            self._fail_writes_without_session()
        elif reply.code == ErrorCode.REGION_NOT_FOUND and not reply.session:
            if endpoint == self.endpoint and reply.number >= self._first_id:
                self._switch("the region is not on this node", reply.leader)
            else:
                self._keep_searching(reply.leader)
        else:
            return False
        return True

    def _fail_writes_without_session(self) -> None:
        if not self.writes.session:
            self._writer.fail_all(ErrorCode.REGION_SEALED)
            self._writer.resend_all()  # forgets the OpenSession in flight

    def _log_in(self, endpoint: str) -> None:
        if self._shared.authenticator.require():
            self._switch("login required", endpoint)
        else:
            self._completed += self.fail_all(ErrorCode.UNAUTHENTICATED)
            if forwarding := self._shared.authenticator.forwarding:  # the connection may be new
                self._outbox.append((endpoint, forwarding.request(self._next_id())))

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
            self._check_route()
        self.watches.reopen_all()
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
        self.reads.resend_all()

    _HANDLERS: ClassVar[dict[type, Callable[["RegionSession", str, Any], None]]] = {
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
