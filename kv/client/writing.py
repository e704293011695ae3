"""A clerk's writes: the session that numbers them, how many are asked at a time, how they end."""

from collections.abc import Callable, Sequence
from random import Random

from ...messages.client import (
    ClientRequest,
    ErrorResponse,
    OpenSession,
    SessionOpened,
    WriteRequest,
    WriteResponse,
)
from ...messages.errors import ErrorCode
from .flow_control import FlowControl
from .outcomes import NEVER, Settled
from .write_queue import Bounds, WriteQueue

SESSION_FRESH_S = 1_800.0
"""A session unused for half the time that servers keep it is not used again."""

SESSION_BITS = 63
"""A session's number is drawn at random, so that no other client can write in its name (K3)."""

ACKNOWLEDGE_S, ACKNOWLEDGE_S_MAX = 1.0, 64.0
"""An idle clerk tells the servers after so long which results have arrived, so that these need not
be kept; a busy one tells it with its next writes. Where no answer comes it waits twice as long."""

CERTAIN = {
    ErrorCode.NOT_LEADER,
    ErrorCode.OVERLOADED,
    ErrorCode.DISK_FULL,
    ErrorCode.TOO_LARGE,
    ErrorCode.SESSION_EXPIRED,
    ErrorCode.UNSUPPORTED,
    ErrorCode.UNACKNOWLEDGED,
    ErrorCode.UNAUTHENTICATED,
    ErrorCode.PERMISSION_DENIED,
}
"""Refusals of what is in no log, was overwritten there, or changed nothing. UNSEATED is none: the
next leader may yet commit what that one has proposed (C1)."""

GIVEN_UP: dict[int, ErrorCode] = {
    ErrorCode.TOO_LARGE: ErrorCode.TOO_LARGE,
    ErrorCode.UNSUPPORTED: ErrorCode.UNSUPPORTED,
    ErrorCode.PERMISSION_DENIED: ErrorCode.PERMISSION_DENIED,
}
"""Refusals of one operation, which would be refused again."""


class Writing:
    """The side of a clerk that changes something; time in seconds is handed in."""

    def __init__(self, bounds: Bounds, random: Random, now: float, settled: list[Settled]) -> None:
        self.flow_control = FlowControl(random)
        self.queue = WriteQueue(bounds)
        self.opening: int | None = None  # the id of the request for a session that is on its way
        self.open_before_ms: int | None = None  # as a server told it
        self._random = random
        self._settled = settled  # calls that end are put here
        self._drawn = 0  # the number of the session that is being opened
        self._resent_from = 0  # the number that was last said to be missing
        self._session_used_at = now
        self._acknowledge_at = now
        self._acknowledge_s = ACKNOWLEDGE_S

    @property
    def is_waiting(self) -> bool:
        """Whether an answer is due: to writes, or to the request for a session."""
        return bool(self.queue.on_way or self.opening)

    @property
    def needs_welcome(self) -> bool:
        """Whether writes wait for a Welcome, which says until when a session may be opened."""
        return bool(self.queue.live) and not self.queue.session and self.open_before_ms is None

    @property
    def acknowledges_at(self) -> float:
        """When to tell the servers of results that have arrived, unless more is asked before."""
        return self._acknowledge_at if self.queue.has_unacknowledged else NEVER

    def acknowledge(self, now: float) -> WriteRequest:
        """Tell them; once more, and later, if they do not answer."""
        self._acknowledge_s = min(2 * self._acknowledge_s, ACKNOWLEDGE_S_MAX)
        self._acknowledge_at = now + self._acknowledge_s
        return self.queue.acknowledgement()

    def requests(
        self, endpoint: str, next_id: Callable[[], int], now: float
    ) -> Sequence[ClientRequest]:
        """The next writes, of which there are some, or first the request for a session."""
        if self.opening is not None or now < self.flow_control.not_before:
            return ()
        if not self.queue.on_way and now - self._session_used_at > SESSION_FRESH_S:
            self._restart(0)
            if not self.queue.live:
                return ()  # what waited may have been executed long ago, and ended with its session
        if self.queue.session:
            self._session_used_at = now
            return self.queue.frames(endpoint, self.flow_control.window)
        if self.open_before_ms is None:
            return ()
        self.opening = next_id()
        self._drawn = self._drawn or self._random.getrandbits(SESSION_BITS) or 1
        return (OpenSession(self.opening, self._drawn, self.open_before_ms),)

    def ask_all_again(self) -> None:
        """The server that is asked next hears all writes, or the request for a session."""
        self.opening = None
        self._resent_from = 0
        self.queue.send_all_again()

    def give_up_all(self, code: ErrorCode) -> None:
        """Settle every call."""
        self._settled += self.queue.give_up_all(code)

    def on_opened(self, reply: SessionOpened, now: float) -> bool:
        """Whether it is the session that we lack."""
        if not self._drawn or reply.session != self._drawn:
            return False
        self._session_used_at = now
        self._restart(reply.session)
        return True

    def on_wrote(self, reply: WriteResponse, now: float) -> bool:
        """Everything of our session up to a number is done; whether it is of our session."""
        if reply.session != self.queue.session:
            return False
        self._resent_from = 0
        self._acknowledge_s = ACKNOWLEDGE_S
        self._acknowledge_at = now + ACKNOWLEDGE_S
        self._settled += self.queue.on_wrote(reply.through, reply.batches)
        return True

    def concerns(self, reply: ErrorResponse) -> bool:
        """Whether a write was refused, or the request for a session."""
        return reply.session != 0 or reply.number == self.opening

    def on_refused(self, endpoint: str, reply: ErrorResponse, *, in_use: bool) -> bool:
        """Settle what is certain; whether the server in use refused what it was asked last.

        Only then is there anything to do about that server: a late refusal of what was asked
        before the last move is news of a request that is on its way again already.
        """
        if not reply.session:
            self.opening = None
            if reply.code == ErrorCode.SESSION_EXPIRED:
                self.open_before_ms = None  # too much time has passed since it was told
                return False
            return True
        if reply.session != self.queue.session:
            return False  # of a session that is over
        if reply.code == ErrorCode.OUT_OF_ORDER:
            if in_use:
                self._on_out_of_order(endpoint, reply.number)
            return False
        is_news = self._on_transmission_refused(endpoint, reply)
        if in_use and reply.code in GIVEN_UP:
            self.queue.resend()  # that operation was settled, its number does nothing from now on
            return False
        if in_use and reply.code == ErrorCode.SESSION_EXPIRED:
            self._restart(0)
            return False
        return in_use and is_news

    def back_off(self, reply: ErrorResponse, now: float) -> None:
        """The server in use does not take more now."""
        is_full = reply.code == ErrorCode.DISK_FULL
        if is_full and not reply.session:  # without one, nothing was sent that could be in doubt
            self.give_up_all(ErrorCode.DISK_FULL)
        size = self.queue.sent_bytes if reply.code == ErrorCode.OVERLOADED else 0
        self.flow_control.back_off(
            now, ErrorCode.DISK_FULL if is_full else ErrorCode.OVERLOADED, size
        )
        if reply.session:
            # The session may be full of results of earlier calls whose answers were lost.
            has_results = reply.code == ErrorCode.UNACKNOWLEDGED
            self.queue.resend(0 if has_results else reply.number)

    def _on_transmission_refused(self, endpoint: str, reply: ErrorResponse) -> bool:
        """Of a certain refusal: nothing of it was executed, and some of it never will be."""
        is_certain = reply.code in CERTAIN
        refusal = self.queue.on_refused(endpoint, reply.number, is_certain=is_certain)
        if reply.code == ErrorCode.DISK_FULL:
            certain = [call for call in refusal.cleared if not call.doubts]
            self._settled += self.queue.give_up(certain, ErrorCode.DISK_FULL)
        elif reply.code in GIVEN_UP:
            call = self.queue.call_of(reply.number)
            self._settled += self.queue.give_up([call] if call else [], GIVEN_UP[reply.code])
        return refusal.is_news

    def _on_out_of_order(self, endpoint: str, number: int) -> None:
        """An earlier request did not arrive; every later one says so, and one is enough."""
        if number != self._resent_from:
            self._resent_from = number
            self.queue.write_off(endpoint)
            self.queue.resend(number)

    def _restart(self, session: int) -> None:
        self.opening = None
        self._drawn = 0
        self._settled += self.queue.restart(session, ErrorCode.SESSION_EXPIRED)
