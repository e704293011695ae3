"""Keeps one busy or misbehaving connection from delaying the others on a port.

All connections share the same request queues, so one connection could fill them. A connection is
therefore throttled while it is much busier than another recently active one. It is not throttled if
it is alone, or about as busy as the others.
"""

import asyncio
import math
from collections import Counter, OrderedDict, defaultdict, deque
from time import monotonic

WINDOW_S, WINDOWS = 0.25, 4
"""The length of one usage measurement window, and the number of windows that are kept.

After each window, the connections' limits are recomputed from all windows that are kept.
"""

IMBALANCE_MAX = 4
"""How many times busier than the least busy connection another may be before it is throttled.

This applies separately to concurrent calls and to the time spent processing input.
"""

RUNNING_MIN = 32
"""The lowest value to which throttling can reduce a connection's limit on concurrent calls."""

BYTES_PER_CALL = 16_384
"""Toward the concurrency limit, a call counts as one extra call per this many request bytes."""

HUGE_WEIGHT_MIN, COOLDOWN_FACTOR = 24, 4
"""The cooldown after a very large call on a connection that is at its concurrency limit.

If the call's weight is at least `HUGE_WEIGHT_MIN`, it keeps counting toward the limit after it
finishes, for `COOLDOWN_FACTOR` times its duration (at most `PENALTY_S`).
"""

READING_S_MIN = 0.1
"""The input processing time below which a connection's reading is never throttled.

The time is summed over the last `WINDOWS` measurement windows.
"""

QUANTUM_S, PAUSE_FACTOR = 0.0005, 3
"""How a throttled connection alternates between processing its input and pausing.

After `QUANTUM_S` of processing, it pauses for `PAUSE_FACTOR` times the processing time.
"""

PENALTY_S = 0.25
"""How long a connection is paused after a malformed message. It also caps throttling pauses."""

MALFORMED_MAX, MALFORMED_RESET_S = 8, 10.0
"""A connection is closed after MALFORMED_MAX malformed messages. The count resets after
MALFORMED_RESET_S without one."""


class Usage:
    """A connection's peak concurrent calls and input processing time in one measurement window."""

    __slots__ = ("calls", "reading_s")

    def __init__(self) -> None:
        self.calls = 0  # the most that were running or waiting at once
        self.reading_s = 0.0


class Scheduler:
    """Throttles connections that have recently been much busier than others on the same port.

    Attributes:
        running_max: How many calls a connection may run at once.
        lightest: The connection with the fewest concurrent calls, exempt from `running_max`.
        paced: The connections whose input has taken much more processing time than that of others.
            They must pause after processing input.
    """

    def __init__(self) -> None:
        self.running_max = math.inf
        self.lightest: Share | None = None
        self.paced: set[Share] = set()
        self._windows = deque[defaultdict[Share, Usage]](maxlen=WINDOWS)

    def usage(self, share: "Share") -> Usage:
        """Return a connection's concurrent calls and processing time in the current window."""
        if not self._windows:
            self._start_window()
        return self._windows[-1][share]

    def _start_window(self) -> None:
        self._windows.append(defaultdict(Usage))
        asyncio.get_running_loop().call_later(WINDOW_S, self._end_window)

    def _end_window(self) -> None:
        calls, reading_s = Counter[Share](), defaultdict[Share, float](float)
        for window in self._windows:
            for share, usage in window.items():
                reading_s[share] += usage.reading_s
                if usage.calls > calls[share]:
                    calls[share] = usage.calls
        self.lightest = min(calls, key=calls.__getitem__, default=None)
        self.running_max = max(RUNNING_MIN, IMBALANCE_MAX * min(calls.values(), default=math.inf))
        least_s = min((reading_s[share] for share in calls), default=math.inf)
        reading_s_max = max(READING_S_MIN, IMBALANCE_MAX * least_s)
        self.paced = {share for share, used_s in reading_s.items() if used_s > reading_s_max}
        if not reading_s:
            self._windows.clear()  # an idle port needs no timer
            return
        self._start_window()
        for share in calls:
            share.on_limits_changed()


class Share:
    """Enforces one connection's limits on concurrent calls and on input processing time."""

    def __init__(self, scheduler: Scheduler) -> None:
        self._scheduler = scheduler
        self._open = self._running = 0  # total weights; open calls are running or waiting
        self._waiting = OrderedDict[asyncio.Future[None], int]()
        self._busy_s = 0.0
        self._malformed, self._malformed_at = 0, -math.inf

    @property
    def is_paced(self) -> bool:
        """Whether the connection is throttled, so that its input is processed in small pieces."""
        return self in self._scheduler.paced

    @property
    def waiting_bytes(self) -> int:
        """The approximate total size of the requests queued behind the concurrency limit."""
        return (self._open - self._running - len(self._waiting)) * BYTES_PER_CALL

    def record_activity(self) -> None:
        """Mark this connection as recently active.

        A busy connection is throttled only while a much less busy one is active, so this call can
        cause other connections to be throttled.
        """
        usage = self._scheduler.usage(self)
        usage.calls = max(usage.calls, self._open, 1)

    def try_acquire(self, weight: int) -> bool:
        """Like `acquire`, but return False instead of waiting for the concurrency limit.

        Unlike `acquire`, this does not mark the connection as active. Call `record_activity` for
        that, once after a series of calls.
        """
        if self._waiting or not self._has_capacity():
            return False
        self._open += weight
        self._running += weight
        return True

    async def acquire(self, weight: int) -> None:
        """Wait until the connection's concurrency limit allows another call to run.

        The call occupies `weight` slots of the limit, more for a larger request. Call `release`
        when it has finished.
        """
        if self.try_acquire(weight):
            self.record_activity()
            return
        self._open += weight
        self.record_activity()
        turn = asyncio.get_running_loop().create_future()
        self._waiting[turn] = weight
        try:
            await turn
        except asyncio.CancelledError:
            if turn.cancelled():
                self._waiting.pop(turn, None)
                self._open -= weight
            else:
                self.release(weight)
            raise

    def release(self, weight: int) -> None:
        """Record that a call counting as `weight` calls has finished, and start waiting calls."""
        self._open -= weight
        self._running -= weight
        if self._waiting:
            self._start_waiting()

    def release_after(self, weight: int, duration_s: float) -> None:
        """Record that a call has finished, and free its `weight` slots of the concurrency limit.

        After a very large call on a connection that is at its limit, the slots are freed only after
        a delay that is proportional to `duration_s`, the call's duration.
        """
        if weight < HUGE_WEIGHT_MIN or self._has_capacity():
            self.release(weight)
        else:
            pause_s = min(PENALTY_S, COOLDOWN_FACTOR * duration_s)
            asyncio.get_running_loop().call_later(pause_s, self.release, weight)

    def on_limits_changed(self) -> None:
        """Start the waiting calls that the updated concurrency limit allows."""
        self._start_waiting()
        if self._waiting:
            self.record_activity()  # or the scheduler would forget a connection that only waits

    def charge(self, reading_s: float) -> float:
        """Record that processing this connection's input took `reading_s` seconds.

        Return how many seconds to pause before reading from the connection again. This is 0 unless
        the connection is being throttled for being much busier than another one.
        """
        self._scheduler.usage(self).reading_s += reading_s
        if not self.is_paced:
            return 0.0
        self._busy_s += reading_s
        if self._busy_s < QUANTUM_S:
            return 0.0
        pause_s, self._busy_s = PAUSE_FACTOR * self._busy_s, 0.0
        return min(pause_s, PENALTY_S)

    def record_malformed(self) -> bool:
        """Record a malformed message, and return whether the connection must be closed."""
        now = monotonic()
        self._malformed = 1 if now - self._malformed_at > MALFORMED_RESET_S else self._malformed + 1
        self._malformed_at = now
        return self._malformed >= MALFORMED_MAX

    def _has_capacity(self) -> bool:
        return self._running < self._scheduler.running_max or self is self._scheduler.lightest

    def _start_waiting(self) -> None:
        while self._waiting and self._has_capacity():
            turn, weight = self._waiting.popitem(last=False)
            if not turn.cancelled():
                self._running += weight
                turn.set_result(None)
