"""The write half of a session: opening it, and handling the responses to its writes."""

from collections.abc import Callable, Sequence
from random import Random

from ...messages.client import (
    ClientRequest,
    ErrorResponse,
    OpenSession,
    Sealed,
    SessionOpened,
    Welcome,
    WriteRequest,
    WriteResponse,
)
from ...messages.errors import ErrorCode
from ...messages.meta import RESTORE_SESSION_BITS
from ..commands.when_full import fits_full_disk
from .flow_control import FlowControl
from .outcomes import NEVER, Completion
from .reactions import Reaction, rule_for
from .waits import Wait
from .write_queue import Bounds, RefusalOutcome, WriteQueue

CALLS_MAX = 65_536
"""A session's limit on pending calls. It applies separately to writes and reads."""

BOUNDS = Bounds(
    calls_max=CALLS_MAX,
    bytes_max=256 * 1024 * 1024,
    window_bytes=1024 * 1024,  # a server disconnects all clients once 128 MiB are queued
)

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

_FAILING = Reaction.FAIL_WRITE, Reaction.FAIL_OR_SPLIT, Reaction.FAIL_REQUEST


class Writer:
    """Sends a client's writes and handles their responses, opening a session first if needed."""

    def __init__(self, region: int, random: Random, now: float, restore_fingerprint: int) -> None:
        self.flow_control = FlowControl(random)
        self.queue = WriteQueue(BOUNDS, region)
        self._region = region
        self._random = random
        self._restore_fingerprint = restore_fingerprint
        self.completed: list[Completion] = []
        self._open_request_id: int | None = None  # of the OpenSession in flight
        self._open_before_ms: int | None = None  # from the latest Welcome
        self._new_session_id = 0
        self._resent_from = 0  # the sequence number of the latest OUT_OF_ORDER
        self._wait: Wait | None = None  # None until the next turn starts a new one
        self._resends = 0
        self._used_at = now
        self.acknowledge_at = NEVER  # applies only while no write is pending
        self._acknowledge_s = ACKNOWLEDGE_S

    @property
    def needs_welcome(self) -> bool:
        """Whether OpenSession lacks its deadline, which the client learns from a Welcome."""
        return not self.queue.session and self._open_before_ms is None

    @property
    def wait(self) -> Wait | None:
        """The timer of the oldest write in flight, or of the session that it waits for.

        One is enough, because no write is executed before the earlier ones.
        """
        if self._wait and (self.queue.in_flight or self._open_request_id or self.needs_welcome):
            return self._wait
        return None

    def take_completed(self) -> list[Completion]:
        completed, self.completed = self.completed, []
        return completed

    def acknowledge(self, now: float) -> WriteRequest:
        self._acknowledge_s = min(2 * self._acknowledge_s, ACKNOWLEDGE_S_MAX)
        self.acknowledge_at = now + self._acknowledge_s
        return self.queue.acknowledgement()

    def requests(
        self, endpoint: str, next_id: Callable[[], int], now: float
    ) -> Sequence[ClientRequest]:
        """Return write requests that are ready to send, or OpenSession if no session exists."""
        if self._open_request_id is not None or now < self.flow_control.not_before:
            return ()
        if self.wait is None:
            self._wait = Wait(now, now, self._resends)
        if not self.queue.in_flight and now - self._used_at > SESSION_IDLE_S:
            self._restart(0)
            if not self.queue.pending:
                return ()  # every write had an unknown outcome and ended with the old session
        if self.queue.session:
            self._used_at = now
            return self.queue.requests(endpoint, self.flow_control.window, now)
        if self._open_before_ms is None:
            return ()
        request_id = self._open_request_id = next_id()
        self._new_session_id = self._new_session_id or self._choose_session_id()
        return (OpenSession(request_id, self._new_session_id, self._open_before_ms, self._region),)

    def _choose_session_id(self) -> int:
        if not self._restore_fingerprint:
            return self._random.getrandbits(SESSION_BITS) or 1
        prefix = self._restore_fingerprint << RESTORE_SESSION_BITS
        return prefix | self._random.getrandbits(RESTORE_SESSION_BITS)

    def resend_all(self) -> None:
        self._open_request_id = None
        self._resent_from = 0
        self._wait = None
        self.queue.resend_all()

    def resend_overdue(self, endpoint: str) -> None:
        """Send all writes again, and treat the earlier requests to `endpoint` as lost."""
        self._resends += 1
        self.queue.write_off(endpoint)
        self.resend_all()

    def on_busy(self, now: float) -> None:
        self.queue.extend(now)
        if self._wait:
            self._wait.on_progress(now)

    def fail_all(self, code: ErrorCode) -> None:
        self.completed += self.queue.abandon_all(code)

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
        self._wait = None
        self._resends = 0
        self._acknowledge_s = ACKNOWLEDGE_S
        self.completed += self.queue.on_executed(reply.through, reply.batches)
        self.acknowledge_at = now + ACKNOWLEDGE_S if self.queue.has_unacknowledged else NEVER
        return True

    def on_sealed(self, reply: Sealed) -> None:
        """Complete all pending writes, because the region is sealed (closed to writes).

        A region is sealed before it is split or deleted. Writes that it had already executed get
        their results from `reply`. The others fail with REGION_SEALED.
        """
        if reply.session == self.queue.session:
            self.completed += self.queue.on_sealed(reply.through, reply.batches)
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
        reaction = rule_for(reply.code).reaction
        if not reply.session:
            self._open_request_id = None
            if reaction is Reaction.REOPEN_SESSION:
                self._open_before_ms = None  # the deadline from the last Welcome has passed
                return False
            if reaction is Reaction.FAIL_REQUEST:
                self.fail_all(ErrorCode(reply.code))
                return False
            return True
        if reply.session != self.queue.session:
            return False
        if reaction is Reaction.RESEND_MISSING:
            if is_current:
                self._on_out_of_order(endpoint, reply.number)
            return False
        refusal = self._on_transmission_refused(endpoint, reply)
        if is_current and reaction in (*_FAILING, Reaction.FAIL_IF_GROWING):
            self.queue.hold_after(endpoint, reply.number)
        if is_current and reaction in _FAILING:
            self.queue.resend(refusal.first_sequence)  # the refused write has become a no-op
            return False
        if is_current and reaction is Reaction.REOPEN_SESSION:
            self._restart(0)
            return False
        return is_current and refusal.is_latest

    def back_off(self, reply: ErrorResponse, now: float) -> None:
        is_full = reply.code == ErrorCode.DISK_FULL
        if is_full and not reply.session:  # without a session, no write can be in doubt
            self.fail_all(ErrorCode.DISK_FULL)
        size = self.queue.bytes_in_flight if reply.code == ErrorCode.OVERLOADED else 0
        is_specific = is_full or reply.code == ErrorCode.LOCKED
        code = ErrorCode(reply.code) if is_specific else ErrorCode.OVERLOADED
        self.flow_control.back_off(now, code, size)
        if reply.session:
            # The session may be full of results whose responses were lost, so fetch them again.
            has_results = reply.code == ErrorCode.UNACKNOWLEDGED
            self.queue.resend(0 if has_results else reply.number)

    def _on_transmission_refused(self, endpoint: str, reply: ErrorResponse) -> RefusalOutcome:
        reaction, is_certain = rule_for(reply.code)
        refusal = self.queue.on_refused(endpoint, reply.number, is_certain=is_certain)
        if reaction is Reaction.FAIL_IF_GROWING:
            # The others were refused only because they shared a request with these.
            refused = [call for call in refusal.cleared if not fits_full_disk(call.operation)]
            not_executed = [
                call for call in refused or refusal.cleared if not call.unresolved_sends
            ]
            self.completed += self.queue.abandon(not_executed, ErrorCode.DISK_FULL)
        elif reaction is Reaction.FAIL_REQUEST:
            self.completed += self.queue.abandon(refusal.calls, ErrorCode(reply.code))
        elif reaction in _FAILING:
            call = self.queue.find(reply.number)
            self.completed += self.queue.abandon([call] if call else [], ErrorCode(reply.code))
        return refusal

    def _on_out_of_order(self, endpoint: str, sequence: int) -> None:
        # Every request after the lost one reports the same gap; resend only once.
        if sequence != self._resent_from:
            self._resent_from = sequence
            self.queue.write_off(endpoint)
            self.queue.resend(sequence)

    def _restart(self, session: int) -> None:
        self._resends = 0
        self._open_request_id = None
        self._new_session_id, self.acknowledge_at = 0, NEVER
        self.completed += self.queue.restart(session, ErrorCode.SESSION_EXPIRED)
