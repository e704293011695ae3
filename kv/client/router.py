"""The Clerk's brain: which server to ask, when to ask again, and how each call ends.

It asks one server at a time, the one that it takes for the leader. Writes are safe to send again to
any server, because their session makes each take effect once; reads change nothing.
"""

from collections.abc import Callable, Iterable
from random import Random
from typing import Any

from ...messages.client import (
    STALE,
    VERSION,
    WAIT,
    ClientReply,
    ClientRequest,
    Counters,
    ErrorResponse,
    Hello,
    LoginResponse,
    MemberList,
    MembersRequest,
    Operation,
    ReadRequest,
    ReadResponse,
    SessionOpened,
    Status,
    Welcome,
    WriteResponse,
)
from ...messages.codec import CodecError
from ...messages.errors import ErrorCode
from ..commands.validate import SizeLimits, Validator
from .flow_control import FlowControl
from .outcomes import Failed, Settled, Token
from .read_calls import ReadCall, ReadCalls
from .server_choice import Alarm, Credentials, LoginSteps, ServerChoice
from .write_queue import Bounds
from .writing import Writing

CALLS_MAX = 65_536
"""Writes, and as many reads, that wait in one clerk; more are refused: QUEUE_FULL."""

BOUNDS = Bounds(
    calls_max=CALLS_MAX,
    bytes_max=256 * 1024 * 1024,
    window_bytes=1024 * 1024,  # of every clerk at a time: at 128 MiB a server disconnects them all
)

PROBE_S = 5.0
"""Where only reads wait that may take long, the server is asked so often whether it is there."""

WATCH_LOST_S = 65.0
"""A server answers a waiting read within a minute. Without an answer the read is lost, for example
with a connection that broke and came back while this process was busy."""

MEMBERS_S = 5.0
"""How often a busy clerk asks for the members: all nodes that it knows may be replaced.
A clerk that knows only one node asks with its first call."""

ELSEWHERE = {ErrorCode.NOT_LEADER, ErrorCode.LEADERSHIP_LOST, ErrorCode.STOPPING}
"""Refusals that mean: ask another server. After any other, the same one is asked again later."""

FINAL: dict[int, ErrorCode] = {
    ErrorCode.BAD_VERSION: ErrorCode.BAD_VERSION,
    ErrorCode.INVALID_CREDENTIALS: ErrorCode.INVALID_CREDENTIALS,
}
"""Refusals that end all calls."""

Request = tuple[str, ClientRequest]
"""A message and the endpoint, host:port, of the server it is for."""


class Router:
    """All calls of one clerk; time in seconds is handed in and never goes back."""

    def __init__(
        self,
        endpoints: Iterable[str],
        random: Random,
        now: float,
        credentials: Credentials | None = None,
    ) -> None:
        self.limits = SizeLimits()  # until a server says less
        self.revision = 0  # of the latest state that an answer was of
        self.older_answers = 0  # R5; each would be a bug of a server
        self.watch_lost_s = WATCH_LOST_S
        self._choice = ServerChoice(endpoints, random, now)
        self._login = LoginSteps(credentials)
        self._writes = Validator(self.limits)
        self._queries = Validator(self.limits, reads=True)
        self._settled: list[Settled] = []
        self._writing = Writing(BOUNDS, random, now, self._settled)
        self._queue = self._writing.queue
        self._reads = ReadCalls(CALLS_MAX)
        self._watches = ReadCalls(CALLS_MAX)  # whose answers may come much later
        self._probe_at = now
        self._members_at = now + MEMBERS_S if len(self.endpoints) > 1 else now
        self._is_probing = False
        self._has_stayed = False  # at a follower, which is enough for stale reads
        self._read_flow_control = FlowControl(random)
        self._now = now
        self._request_id = random.getrandbits(40)  # so that no answer to another clerk fits
        self._first_id = self._request_id  # smaller ones were sent before the last change of server

    @property
    def has_work(self) -> bool:
        """Whether any call waits."""
        return self._queue.live > 0 or self._reads.live > 0 or self._watches.live > 0

    @property
    def has_settled(self) -> bool:
        """Whether a call ended that turn() or take_settled() has not told of."""
        return bool(self._settled)

    @property
    def session(self) -> int:
        """The session that numbers the writes; 0: none yet."""
        return self._queue.session

    @property
    def secret(self) -> bytes:
        """The secret of the login; empty until a server has sent the password's salt."""
        return self._login.secret

    @property
    def endpoints(self) -> tuple[str, ...]:
        """All servers known."""
        return tuple(self._choice.endpoints)

    def write(self, token: Token, operation: Operation, deadline: float) -> None:
        """Take a write; it takes effect after all writes taken before."""
        refused = _refused(self._writes, operation)
        if refused is not None:
            self._settled.append((token, refused))
        elif not self._queue.submit(token, operation, deadline):
            self._settled.append((token, Failed(ErrorCode.QUEUE_FULL)))

    def read(self, level: int, call: ReadCall) -> None:
        """Take a read; it may be answered before writes that were taken before."""
        if self._has_stayed and level != STALE:
            self._has_stayed = self._choice.is_greeted = False  # the next Welcome names the leader
        token = call.token
        refused = _refused(self._queries, call.operation)
        if refused is not None:
            self._settled.append((token, refused))
        elif not (self._watches if level == WAIT else self._reads).submit(level, call):
            self._settled.append((token, Failed(ErrorCode.QUEUE_FULL)))

    def on_reply(self, endpoint: str, reply: ClientReply, now: float) -> None:
        """A server said something; some replies count only from the server in use."""
        self._now = now
        self._choice.on_message(endpoint, now)
        if endpoint == self._choice.endpoint:
            self._is_probing = False
            self._probe_at = now + PROBE_S
        HANDLERS[type(reply)](self, endpoint, reply)

    def on_unreachable(self, endpoint: str, now: float) -> None:
        """There is no connection to that server now, and nothing that was on its way arrives."""
        self._now = now
        self._choice.shun(endpoint, now, silent=False)
        self._queue.write_off(endpoint)
        if endpoint == self._choice.endpoint:
            self._move(self._choice.look_elsewhere)

    def on_no_descriptor(self, endpoint: str, now: float) -> None:
        """This process has no descriptor left for a connection: another server is no help."""
        if endpoint == self._choice.endpoint:
            self._give_up_all(ErrorCode.NO_DESCRIPTOR)
        else:
            self.on_unreachable(endpoint, now)

    def turn(self, now: float) -> tuple[list[Request], list[Settled]]:
        """Everything to be sent now, in order, and every call that ended."""
        self._now = now
        queue, reads = self._queue, self._reads
        if now >= queue.due:
            self._settled += queue.expire(now, self._writing.flow_control.code)
        for waiting in (reads, self._watches):
            if now >= waiting.due:
                self._settled += waiting.expire(now, self._read_flow_control.code)
        if now >= self._watches.lost_at:
            self._watches.ask_lost_again(now)
        requests: list[Request] = []
        if self.has_work and now >= self._choice.not_before:
            requests = self._requests()
        if now >= self._writing.acknowledges_at:
            requests.append((self._choice.endpoint, self._writing.acknowledge(now)))
        return requests, self.take_settled()

    def take_settled(self) -> list[Settled]:
        """The calls that ended since the last time."""
        settled = self._settled.copy()
        self._settled.clear()
        return settled

    def due(self, now: float) -> float:
        """When the next turn must be, if nothing happens until then."""
        due = self._writing.acknowledges_at
        if not self.has_work:
            return due
        due = min(due, self._queue.due, self._reads.due, self._watches.due, self._watches.lost_at)
        if self._queue.live or self._reads.live or self._is_probing or self._watches.is_left:
            due = min(due, self._choice.due(now))
        else:
            due = min(due, self._probe_at)
        for at in (self._writing.flow_control.not_before, self._read_flow_control.not_before):
            if now < at < due:
                due = at
        return due

    def close(self) -> list[Settled]:
        """End every call as what is known of it."""
        self._give_up_all(ErrorCode.CLOSED)
        return self.take_settled()

    def _requests(self) -> list[Request]:
        requests: list[Request] = []
        choice = self._choice
        is_greeting = choice.is_greeted and self._writing.needs_welcome
        is_due = self._reads.on_way or self._writing.is_waiting or is_greeting
        if is_due or self._is_probing:
            requests = self._answer_alarm(choice.alarm(self._now, self._queue.sent_bytes))
            if self._now < choice.not_before:
                return requests
        else:
            choice.begin(self._now)

        found: list[ClientRequest] = []
        if not choice.is_greeted or (self._watches.on_way and self._now >= self._probe_at):
            choice.is_greeted = self._is_probing = True
            self._probe_at = self._now + PROBE_S
            found += [Hello(self._next_id(), VERSION), *self._login.requests(self._next_id)]
        if self._login.is_pending:
            return [*requests, *((choice.endpoint, request) for request in found)]
        if self._queue.live:
            found += self._writing.requests(choice.endpoint, self._next_id, self._now)
        if self._now >= self._read_flow_control.not_before:
            found += self._read_requests()
        if self._now >= self._members_at:
            self._members_at = self._now + MEMBERS_S
            found.append(MembersRequest(self._next_id()))
        for request in found:
            requests.append((choice.endpoint, request))
        return requests

    def _read_requests(self) -> list[ReadRequest]:
        found: list[ReadRequest] = []
        window, lost_at = self._read_flow_control.window, self._now + self.watch_lost_s
        for waiting, calls_max in ((self._reads, window), (self._watches, CALLS_MAX)):
            if waiting.live:
                found += waiting.requests(self._request_id + 1 + len(found), calls_max, lost_at)
        self._request_id += len(found)
        return found

    def _answer_alarm(self, alarm: Alarm) -> list[Request]:
        choice, now = self._choice, self._now
        if alarm is Alarm.LEAVE:
            choice.shun(choice.endpoint, now, silent=True)
            self._move(choice.look_elsewhere)
        elif alarm is Alarm.RESEND:
            choice.be_patient(now)
            choice.is_greeted = choice.is_greeted and not self._login.is_pending
            self._queue.write_off(choice.endpoint)
            self._ask_all_again()
        elif alarm is Alarm.ASK_AROUND:
            hello = Hello(self._next_id(), VERSION)
            return [(endpoint, hello) for endpoint in choice.ask_around(now)]
        return []

    def _next_id(self) -> int:
        self._request_id += 1
        return self._request_id

    def on_welcome(self, endpoint: str, reply: Welcome) -> None:
        """A server's limits are the cluster's; a follower names the leader without being asked."""
        self._writing.open_before_ms = reply.open_before_ms
        limits = SizeLimits(reply.key_bytes_max, reply.value_bytes_max)
        if limits != self.limits:
            self.limits = limits
            self._writes = Validator(limits)
            self._queries = Validator(limits, reads=True)
        choice = self._choice
        in_use = endpoint == choice.endpoint and reply.request_id >= self._first_id
        if reply.leader in ("", choice.endpoint):
            return
        needs_leader = self._queue.live or self._watches.live or not self._reads.are_stale
        if (in_use and needs_leader) or choice.is_overdue(self._now):
            self._move(lambda now: choice.follow(reply.leader, now))
        elif in_use:
            self._has_stayed = True

    def on_logged_in(self, endpoint: str, reply: LoginResponse) -> None:
        """Send the requests that waited, or the login itself if this answer brought the salt."""
        if endpoint == self._choice.endpoint and not self._login.on_logged_in(reply.salt):
            self._log_in(endpoint)

    def on_session_opened(self, endpoint: str, reply: SessionOpened) -> None:
        """Any server may have opened it: the session is the cluster's."""
        if self._writing.on_opened(reply, self._now):
            self._on_answer(endpoint, self._writing.flow_control)

    def on_wrote(self, endpoint: str, reply: WriteResponse) -> None:
        """Everything of our session up to a number is done."""
        if self._writing.on_wrote(reply, self._now):
            self._on_answer(endpoint, self._writing.flow_control)
            if reply.revision > self.revision:
                self.revision = reply.revision

    def on_values(self, endpoint: str, reply: ReadResponse) -> None:
        """Answers to reads; an older state than one we have seen is no answer (R5)."""
        if settled := self._watches.on_values(reply):
            self._settled += settled
            self.revision = max(self.revision, reply.revision)
            return
        if reply.revision >= self.revision:
            self.revision = reply.revision
        elif self._reads.is_older(reply, self.revision):
            self.older_answers += 1
            self._reads.ask_again(reply.request_id)
            if endpoint == self._choice.endpoint:
                self._move(self._choice.look_elsewhere)
            return
        settled = self._reads.on_values(reply)
        self._settled += settled
        if settled:
            self._on_answer(endpoint, self._read_flow_control)
        else:
            self._choice.on_answer(self._now)  # a part of a long answer is no sign to ask for more

    def on_members(self, _: str, reply: MemberList) -> None:
        """Learn the current members of the cluster."""
        present = [member for member in reply.members if member.kind != "removed"]
        self._choice.learn(member.client for member in present if member.client)

    def on_status(self, _: str, __: Status | Counters) -> None:
        """A Router asks for none."""

    def on_refused(self, endpoint: str, reply: ErrorResponse) -> None:
        """The server in use cannot or will not; the reason decides what to do.

        A refusal of a request that is on its way again already must not be acted on: each would
        have everything sent once more, and those requests would be refused in their turn.
        """
        in_use = endpoint == self._choice.endpoint
        if self._concerns_all(reply, in_use=in_use):
            return
        is_write = self._writing.concerns(reply)
        if is_write and not reply.session and reply.code == ErrorCode.SESSION_EXPIRED:
            self._choice.is_greeted = False  # the next Welcome tells anew until when it may open
        if is_write:
            is_news = self._writing.on_refused(endpoint, reply, in_use=in_use)
        else:
            is_news = self._reads.ask_again(reply.number) or self._watches.ask_again(reply.number)
        is_idle = is_write and not self.has_work  # then only an acknowledgement was refused
        if not in_use or not (is_news or is_idle):
            return
        if reply.code == ErrorCode.UNAUTHENTICATED:
            self._log_in(endpoint)
        elif reply.code in ELSEWHERE:
            self._move(lambda now: self._choice.follow(reply.leader, now))
        elif is_write:
            self._writing.back_off(reply, self._now)
        elif reply.code == ErrorCode.TOO_LARGE:
            self._read_flow_control.ask_for_less()
        else:
            self._read_flow_control.back_off(self._now, ErrorCode.OVERLOADED)

    def _concerns_all(self, reply: ErrorResponse, *, in_use: bool) -> bool:
        """Act on a refusal that is not about single calls; returns whether it was one."""
        if reply.code in FINAL:
            if in_use:  # no server of this cluster will say anything else
                self._login.on_refused()
                self._give_up_all(FINAL[reply.code])
            return True
        if self._login.is_pending and reply.code == ErrorCode.OVERLOADED:
            self._move(self._choice.look_elsewhere)  # somebody guesses passwords of this user
            return True
        return False

    def _log_in(self, endpoint: str) -> None:
        """Start over with that server, and log in first."""
        if self._login.begin():
            self._move(lambda now: self._choice.follow(endpoint, now))
        else:
            self._give_up_all(ErrorCode.UNAUTHENTICATED)

    def _on_answer(self, endpoint: str, flow_control: FlowControl) -> None:
        self._choice.on_answer(self._now)
        if endpoint == self._choice.endpoint:
            flow_control.on_answer()

    def _move(self, choose: Callable[[float], None]) -> None:
        """Ask another server, for everything that is not settled."""
        choose(self._now)
        self._first_id = self._request_id + 1
        self._writing.flow_control.begin()
        self._read_flow_control.begin()
        self._ask_all_again()

    def _ask_all_again(self) -> None:
        self._writing.ask_all_again()
        self._reads.ask_all_again()
        self._watches.ask_all_again()

    def _give_up_all(self, code: ErrorCode) -> None:
        self._writing.give_up_all(code)
        self._settled += self._reads.give_up_all(code) + self._watches.give_up_all(code)


def _refused(inspector: Validator, operation: Operation) -> Failed | None:
    """How a call ends that no server would take."""
    try:
        is_too_large = inspector.first_too_large((operation,)) is not None
    except CodecError:
        return Failed(ErrorCode.BAD_REQUEST)
    return Failed(ErrorCode.TOO_LARGE) if is_too_large else None


HANDLERS: dict[type, Callable[[Router, str, Any], None]] = {
    Welcome: Router.on_welcome,
    LoginResponse: Router.on_logged_in,
    SessionOpened: Router.on_session_opened,
    WriteResponse: Router.on_wrote,
    ReadResponse: Router.on_values,
    Status: Router.on_status,
    Counters: Router.on_status,
    MemberList: Router.on_members,
    ErrorResponse: Router.on_refused,
}
