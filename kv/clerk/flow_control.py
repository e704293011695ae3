"""The send window and the backoff of a client."""

from random import Random

from ...messages.errors import ErrorCode
from .outcomes import NEVER

WINDOW_INITIAL, WINDOW_MAX = 64, 8_192
"""The initial and the maximum size of the send window, which limits the calls in flight.

The window doubles with each result, and halves when the server is overloaded.
"""

BACKOFF_S_MIN, BACKOFF_S_MAX = 0.005, 0.2

BACKOFF_BYTES = 131_072
"""A refused request adds one backoff period for every BACKOFF_BYTES of its size.

Large requests back off longer because a server has to receive a whole request to refuse it.
"""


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
