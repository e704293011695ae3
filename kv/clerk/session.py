"""A client's conversation with one region: sending its requests, and handling the responses.

A session talks to one server at a time, the one it believes to be the leader. Any request can be
resent to any server: reads change nothing, and servers deduplicate writes by session ID and
sequence number. The session reports what happens to its selector, which decides where requests go
and when they are sent again. `_apply` carries out those decisions.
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
from .addresses import Outgoing
from .decisions import BackOff, Decision, GiveUp, Greet, Probe, Reason, Resend, Switch
from .flow_control import FlowControl
from .handshake import Handshake, Phase
from .login import Authenticator
from .outcomes import NEVER, Completion
from .reactions import Reaction, rule_for
from .reads import ReadQueue
from .selector import CHECK_S, ServerSelector
from .servers import ServerList
from .subscriptions import REFUSALS, Subscriptions
from .waits import Wait
from .writer import CALLS_MAX, Writer

MEMBERS_S = 5.0
"""How often a client with pending calls refreshes its list of cluster members.

Otherwise the client would lose the cluster once all the nodes it knows have been replaced.
"""

_DUE, _GREETING, _LOGGING_IN = Phase.DUE, Phase.GREETING, Phase.LOGGING_IN  # faster to look up

_REGION_REACTIONS = Reaction.FIND_REGION, Reaction.REROUTE_WRITES, Reaction.REROUTE_ALL

_SEALED = ErrorCode.REGION_SEALED, 0
"""The result with which a sealed region refuses a read.

After a region recovery, its revision may be lower than one that the client has seen.
"""


class Observer:
    """Receives events that are worth logging. This base class ignores them."""

    def on_retry(self, old: str, new: str, reason: Reason) -> None:
        """Log that requests that were sent to `old` are sent to `new`, which may be the same."""

    def on_server_change(self, old: str, new: str, reason: Reason) -> None:
        """Log that results now come from a different server, and why the old one was left."""


class SharedState(NamedTuple):
    """The state that all sessions of one client share."""

    authenticator: Authenticator
    observer: Observer
    watch_check_s: float
    check_route: Callable[[int, float], None]  # takes the region and the time
    members_listed_at: Callable[[], float]  # when any session last received the list of members
    translate: Callable[[str], str]  # returns the endpoint to use for an address
    restore_fingerprint: int  # of the backup that this client restores, or 0


class RegionSession:
    """Tracks one client's pending requests to one region, and retries them.

    The methods that can end calls return their outcomes.

    Attributes:
        writes: The queue for new writes.
        reads: The queue for new reads.
        watches: The open watches.
        revision: The highest revision seen in any response.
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
        self._region = region
        self._shared = shared
        self._completed: list[Completion] = []  # until the current method returns
        servers = ServerList(endpoints, random, shared.translate)
        self._selector = ServerSelector(servers, self, random, now)
        self._handshake = Handshake(self._hello, shared.authenticator)
        self._writer = Writer(region, random, now, shared.restore_fingerprint)
        self.writes = self._writer.queue
        self.reads = ReadQueue(CALLS_MAX, region)
        self.watches = Subscriptions(region, shared.watch_check_s)
        self._read_flow_control = FlowControl(random)
        self._outbox: list[Outgoing] = []  # until the end of the next turn
        self._members_at = now + MEMBERS_S if len(self.endpoints) > 1 else now
        self._result_from = ""  # the server that has last returned a result
        self._left_because = Reason.NOT_LEADER  # why the session has left that server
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
    def needs_leader(self) -> bool:
        """Whether a follower is of no use for the pending calls."""
        return bool(self.writes.pending or self.watches.pending or not self.reads.all_stale)

    @property
    def bytes_in_flight(self) -> int:
        """The size of the writes that were sent and have no result yet."""
        return self.writes.bytes_in_flight

    @property
    def endpoint(self) -> str:
        """The server that receives this session's requests."""
        return self._selector.endpoint

    @property
    def endpoints(self) -> tuple[str, ...]:
        """All known servers."""
        return tuple(self._selector.servers.endpoints)

    def waits(self) -> list[Wait]:
        """Return the timers of the requests in flight."""
        write_wait = self._writer.wait if self.writes.pending else None
        return [*filter(None, (self._handshake.wait, write_wait)), *self.reads.waits()]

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

        The writes of an open session keep waiting, because only a replica knows if they were
        executed.
        """
        self._fail_writes_without_session()
        self._completed += self.watches.fail_all(ErrorCode.REGION_SEALED)
        if not keep_reads:
            self._completed += self.reads.fail_all(ErrorCode.REGION_SEALED)
        return self._take_completed()

    def on_reply(self, endpoint: str, reply: ClientReply, now: float) -> list[Completion]:
        self._now = now
        self._selector.on_message(endpoint, now)
        if self._handshake.phase is _GREETING and endpoint == self._selector.endpoint:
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
        self.writes.write_off(endpoint)
        is_current = endpoint == self.endpoint
        if is_current:
            self.reads.resend_lost()
        self._apply(self._selector.on_unreachable(endpoint, now))
        if is_current:
            self._outbox.clear()

    def turn(self, now: float) -> tuple[list[Outgoing], list[Completion]]:
        """Return the messages to send, and the calls that have timed out."""
        self._now = now
        if now >= self.writes.due or now >= self.reads.due:
            self._expire(now)
        if self.watches.closes:
            self._send_closes(self.endpoint)
        if self.has_work and now >= self._selector.not_before:
            self._report_turn()
            self._send_requests()
        if now >= self._writer.acknowledge_at and not self.writes.pending:
            self._outbox.append((self.endpoint, self._writer.acknowledge(now)))
        messages, self._outbox = self._outbox, []
        return messages, self._take_completed() if self._completed or self._writer.completed else []

    def due(self, now: float) -> float:
        """Return the time of the next timeout or retry, when the caller must call `turn()`."""
        writes, reads, watches = self.writes, self.reads, self.watches
        ack_at = NEVER if writes.pending else self._writer.acknowledge_at
        if not self.has_work:
            return now if watches.closes else ack_at
        is_greeting = self._handshake.phase in (_GREETING, _LOGGING_IN)
        if writes.pending or reads.pending or is_greeting or watches.has_unsent:
            due = self._selector.due(now)
        else:
            due = watches.check_at if watches.check_at > now else now + CHECK_S
        due = min(due, ack_at, writes.due, reads.due)
        for resume_at in (self._writer.flow_control.not_before, self._read_flow_control.not_before):
            if now < resume_at < due:
                due = resume_at
        return due

    def _take_completed(self) -> list[Completion]:
        completed, self._completed = self._completed, []
        return completed + self._writer.take_completed() if self._writer.completed else completed

    def _expire(self, now: float) -> None:
        expired = self.writes.expire(now, self._writer.flow_control.code)
        expired += self.reads.expire(now, self._read_flow_control.code)
        if expired:
            self._selector.on_timeout(self._now)
            self._completed += expired

    # Decisions

    def _report_turn(self) -> None:
        selector = self._selector
        is_waiting = bool(
            self.reads.in_flight
            or (self.writes.pending and self._writer.wait)
            or self._handshake.phase in (_GREETING, _LOGGING_IN)
        )
        if decision := selector.on_turn(self._now, is_waiting=is_waiting):
            self._apply(decision)
        if selector.is_at_follower:
            self._apply(selector.on_calls_at_follower())

    def _apply(self, decision: Decision | None) -> None:
        """Carry out a decision of the selector, and log it if requests are sent again."""
        log_retry = self._shared.observer.on_retry
        match decision:
            case Switch(reason, old, new, checks_route):
                if self.has_work:
                    log_retry(old, new, reason)
                if checks_route:
                    self._check_route()
                self._start_over(old, reason)
            case Resend(reason, lost):
                log_retry(self.endpoint, self.endpoint, reason)
                self._resend(lost)
            case BackOff(reason, refusal):
                log_retry(self.endpoint, self.endpoint, reason)
                if reason is Reason.WRITES_REFUSED:
                    self._writer.back_off(refusal, self._now)
                else:
                    self._read_flow_control.back_off(self._now, ErrorCode.OVERLOADED)
            case Probe(targets, checks_route):
                self._probe(targets, checks_route=checks_route)
            case Greet():
                self._handshake.repeat()
            case GiveUp():
                self._completed += self.fail_all(ErrorCode.INTERNAL)
                self._handshake.repeat()

    def _start_over(self, old: str, reason: Reason) -> None:
        """Leave the server `old`, and queue the handshake and all pending calls again."""
        if old == self._result_from:
            self._left_because = reason
        self.watches.reopen_all()
        self._send_closes(old)  # the watches count against that server's limits
        self._handshake.repeat()
        self._first_id = self._request_id + 1
        self._writer.flow_control.reset()
        self._read_flow_control.reset()
        self._writer.resend_all()
        self.reads.resend_all()

    def _resend(self, lost: set[Wait]) -> None:
        if self._handshake.wait in lost:
            self._handshake.on_login_lost()
        if self._writer.wait in lost:
            if self._writer.needs_welcome:
                self._handshake.repeat()
            self._writer.resend_overdue(self.endpoint)
        self.reads.resend_overdue(lost)

    def _probe(self, targets: list[str], *, checks_route: bool) -> None:
        if checks_route:
            self._check_route()
        hello = self._hello(self._next_id())
        self._outbox += [(target, hello) for target in targets]

    def _check_route(self) -> None:
        if self._region:
            self._shared.check_route(self._region, self._now)

    # Requests

    def _send_closes(self, endpoint: str) -> None:
        self._outbox += [(endpoint, each) for each in self.watches.take_closes()]

    def _send_requests(self) -> None:
        endpoint, handshake, now = self._selector.endpoint, self._handshake, self._now
        requests: list[ClientRequest] = []
        if handshake.phase is _DUE:
            requests += handshake.start(self._next_id, now)
        if handshake.phase is not _LOGGING_IN:
            if self.writes.pending:
                requests += self._writer.requests(endpoint, self._next_id, now)
            has_reads = self.reads.pending or self.watches.pending
            if has_reads and now >= self._read_flow_control.not_before:
                requests += self._read_requests()
            if now >= self._members_at:
                requests += self._members_request()
        forwarding = self._shared.authenticator.forwarding
        if forwarding and forwarding.source and requests:  # ZeroMQ may have reconnected silently
            requests.insert(0, forwarding.request(self._next_id()))
        self._outbox += zip(repeat(endpoint), requests)

    def _hello(self, request_id: int) -> Hello:
        return Hello(request_id, VERSION, self._region)

    def _members_request(self) -> list[ClientRequest]:
        """Ask for the members, unless the client has a recent list, which all sessions share."""
        self._members_at = self._shared.members_listed_at() + MEMBERS_S
        if self._now < self._members_at:
            return []
        self._members_at = self._now + MEMBERS_S
        return [MembersRequest(self._next_id())]

    def _read_requests(self) -> list[ClientRequest]:
        requests: list[ClientRequest] = []
        if self.reads.pending:
            window = self._read_flow_control.window
            requests += self.reads.requests(self._request_id + 1, window, self.revision, self._now)
            self._request_id += len(requests)
        if self.watches.pending:
            requests += self.watches.requests(self._next_id, self._now)
            if self._now >= self.watches.check_at:
                hello = self._handshake.greet(self._next_id())  # the Welcome reveals a new leader
                requests += hello, self.watches.check(self._next_id(), self._now)
        return requests

    def _next_id(self) -> int:
        self._request_id += 1
        return self._request_id

    # Responses

    def _is_current(self, endpoint: str, request_id: int) -> bool:
        """Return whether a request was sent to the current server, and since the last switch."""
        return endpoint == self.endpoint and request_id >= self._first_id

    def _on_welcome(self, endpoint: str, reply: Welcome) -> None:
        self._writer.on_welcome(reply)
        if self._handshake.holds_back(reply.request_id, reply):
            return
        is_current = self._is_current(endpoint, reply.request_id)
        self._apply(
            self._selector.on_welcome(endpoint, reply.leader, self._now, is_current=is_current)
        )

    def _on_login_response(self, endpoint: str, reply: LoginResponse) -> None:
        handshake, authenticator = self._handshake, self._shared.authenticator
        login = handshake.login_in_flight(reply.request_id)
        if login is None:
            return
        if login.secret:
            handshake.on_login_ended()
            if held := handshake.held_response:
                self._HANDLERS[type(held)](self, endpoint, held)
            return
        authenticator.on_salt(reply.salt)
        if authenticator.secret == handshake.refused_secret:
            self._give_up_login()
        else:
            self._log_in()

    def _on_session_opened(self, endpoint: str, reply: SessionOpened) -> None:
        if self._writer.on_session_opened(reply, self._now):
            self._on_result(endpoint, self._writer.flow_control)

    def _on_write_response(self, endpoint: str, reply: WriteResponse) -> None:
        sent_at = self.writes.oldest_sent_at
        if self._writer.on_response(reply, self._now):
            self._on_result(endpoint, self._writer.flow_control, sent_at)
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
                self._apply(self._selector.on_stale_response(endpoint, self._now))
            return
        completed = self.reads.on_response(reply)
        self._completed += completed
        if completed:
            self._on_result(endpoint, self._read_flow_control, request.wait.sent_at)
        else:
            # A partial response must not widen the window.
            request.wait.on_progress(self._now)
            self._selector.on_result(self._now, request.wait.sent_at)

    def _on_watch_events(self, endpoint: str, reply: WatchEvents) -> None:
        if endpoint != self.endpoint:
            return
        self.revision = max(self.revision, reply.revision)
        self._completed += self.watches.on_events(reply, self._now)
        refused = [update for update in reply.updates if update.code in REFUSALS]
        for update in refused:
            for watch_id in update.watches:  # this ignores the watches that have ended
                self._on_error(endpoint, ErrorResponse(0, watch_id, update.code, ""))
        if not refused:
            self._selector.on_result(self._now)

    def _on_sealed(self, _: str, reply: Sealed) -> None:
        self._writer.on_sealed(reply)

    def _on_busy(self, endpoint: str, reply: Busy) -> None:
        if endpoint != self.endpoint:
            return
        self._selector.on_result(self._now)
        self.reads.extend(self._now, reply.request_id)
        if not reply.request_id:
            self._writer.on_busy(self._now)

    def _on_members(self, _: str, reply: MemberList) -> None:
        self.learn(reply.members)

    def _on_result(self, endpoint: str, flow_control: FlowControl, sent_at: float = NEVER) -> None:
        self._selector.on_result(self._now, sent_at)
        if endpoint != self._selector.endpoint:
            return
        flow_control.on_result()
        if endpoint != self._result_from:
            if self._result_from:
                self._shared.observer.on_server_change(
                    self._result_from, endpoint, self._left_because
                )
            self._result_from = endpoint

    # Errors

    def _on_error(self, endpoint: str, reply: ErrorResponse) -> None:
        reaction = rule_for(reply.code).reaction
        is_closed_to_login = reply.code == ErrorCode.IMPORTING and self._handshake.owns(reply)
        if reaction is Reaction.FAIL_ALL or is_closed_to_login:
            if endpoint == self.endpoint:
                self._on_fatal_error(ErrorCode(reply.code))
        elif reaction is Reaction.CHECK_LOGIN:
            self._on_login_refused(reply)
        elif reaction is Reaction.BACK_OFF and self._handshake.owns(reply):
            self._apply(self._selector.on_login_refused(self._now))
        elif reaction is Reaction.FAIL_REQUEST and self._handshake.owns(reply):
            self._apply(self._selector.on_handshake_broken(self._now))
        elif self._region and reaction in _REGION_REACTIONS:
            self._on_region_error(endpoint, reply, reaction)
        else:
            self._on_call_refused(endpoint, reply, reaction)

    def _on_fatal_error(self, code: ErrorCode) -> None:
        if code is not ErrorCode.IMPORTING:  # that says nothing about the credentials
            self._shared.authenticator.on_refused()
        self._handshake.repeat()  # or later calls would skip the check of the version
        self._completed += self.fail_all(code)

    def _on_login_refused(self, reply: ErrorResponse) -> None:
        if self._handshake.login_in_flight(reply.number) is None:
            return
        if self._shared.authenticator.has_password:
            request = self._handshake.check_salt(self._next_id(), self._now)
            self._outbox.append((self.endpoint, request))
        else:
            self._give_up_login()

    def _give_up_login(self) -> None:
        authenticator = self._shared.authenticator
        authenticator.on_refused()
        self._handshake.on_login_ended()
        self._fail_for_lack_of_login(authenticator.refusal)

    def _fail_for_lack_of_login(self, code: ErrorCode) -> None:
        self._completed += self.fail_all(code)
        self.writes.hold_new_writes()
        self._writer.resend_all()  # the next write waits for the no-ops, so it must send them

    def _on_region_error(self, endpoint: str, reply: ErrorResponse, reaction: Reaction) -> None:
        """Handle an error that says that the region is gone, sealed or not on that node."""
        if reaction is Reaction.REROUTE_ALL:
            self._completed += self.reads.fail_all(ErrorCode.REGION_GONE)
            self._completed += self.watches.fail_all(ErrorCode.REGION_GONE)
            self._writer.on_region_gone(endpoint, reply)
            return
        if reaction is Reaction.REROUTE_WRITES:
            self._fail_writes_without_session()
            return
        if not reply.leader:
            self._check_route()
        if reply.session:
            self._on_call_refused(endpoint, reply, reaction)
        elif not self._handshake.holds_back(reply.number, reply):
            is_current = self._is_current(endpoint, reply.number)
            self._apply(
                self._selector.on_region_missing(reply.leader, self._now, is_current=is_current)
            )

    def _on_call_refused(self, endpoint: str, reply: ErrorResponse, reaction: Reaction) -> None:
        """Pass a refusal to the queue that sent the request, and report it to the selector.

        Errors for requests that were already resent are not reported. Otherwise each of them would
        trigger another resend of all requests, causing a retry storm.
        """
        is_current = endpoint == self.endpoint
        is_write = self._writer.owns(reply)
        if is_write and reaction is Reaction.REOPEN_SESSION:
            self._handshake.repeat()  # for a new OpenSession deadline, and to check the cluster
        if is_write:
            is_latest = self._writer.on_error(endpoint, reply, is_current=is_current)
        else:
            is_latest = self._on_read_refused(reply, reaction)
            # A node without a leader holds a read for a second, which may outlast its timeout.
            is_latest |= reaction is Reaction.REDIRECT and self._is_current(endpoint, reply.number)
        is_acknowledgement = is_write and not self.has_work
        if not is_current or not (is_latest or is_acknowledgement):
            return
        if reaction is Reaction.LOG_IN:
            self._log_in()
        elif reaction in (Reaction.REDIRECT, Reaction.FIND_REGION):
            self._apply(self._selector.on_redirect(reply.leader, self._now))
        elif reaction is Reaction.FAIL_OR_SPLIT and not is_write:
            self._read_flow_control.shrink()
        else:
            self._apply(self._selector.on_refused(reply, is_write=is_write))

    def _on_read_refused(self, reply: ErrorResponse, reaction: Reaction) -> bool:
        """Handle the refusal of a read or a watch. Return whether it will be sent again."""
        if reaction is not Reaction.FAIL_REQUEST:
            return self.reads.resend(reply.number) or self.watches.reopen(reply.number)
        self._completed += self.reads.fail(reply.number, ErrorCode(reply.code))
        self._completed += self.watches.fail(reply.number, ErrorCode(reply.code))
        return False

    def _fail_writes_without_session(self) -> None:
        if not self.writes.session:
            self._writer.fail_all(ErrorCode.REGION_SEALED)
            self._writer.resend_all()  # forgets the OpenSession in flight

    def _log_in(self) -> None:
        if self._shared.authenticator.require():
            self._apply(self._selector.on_login_required(self._now))
        else:
            self._fail_for_lack_of_login(ErrorCode.UNAUTHENTICATED)
            if forwarding := self._shared.authenticator.forwarding:  # the connection may be new
                self._outbox.append((self.endpoint, forwarding.request(self._next_id())))

    _HANDLERS: ClassVar[dict[type, Callable[[RegionSession, str, Any], None]]] = {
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
