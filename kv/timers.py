"""The timer queue of an actor, which sleeps until the earliest deadline."""

from collections.abc import Callable
from heapq import heappop, heappush
from itertools import count

NEVER_MS = 2**62

Callback = Callable[[], None]


class Timers:
    """Runs callbacks at their deadlines. Each callback has at most one deadline.

    Attributes:
        now_ms: The time of the current or latest turn.
        due_ms: No callback is due before this time.
        wall_clock: Returns the Unix time. No deadline depends on it.
    """

    def __init__(self, wall_clock: Callable[[], float] = float) -> None:
        self.wall_clock = wall_clock
        self.now_ms = 0
        self.due_ms = NEVER_MS
        self._deadlines: dict[Callback, int] = {}
        self._heap: list[tuple[int, int, Callback]] = []  # also has superseded deadlines
        self._tickets = count()

    def call_within(self, delay_ms: int, callback: Callback) -> None:
        """Run `callback` once after `delay_ms`, unless it is already due earlier."""
        at_ms = self.now_ms + delay_ms
        if at_ms < self._deadlines.get(callback, NEVER_MS):
            self._deadlines[callback] = at_ms
            heappush(self._heap, (at_ms, next(self._tickets), callback))
            self.due_ms = min(self.due_ms, at_ms)

    def advance(self, now_ms: int) -> None:
        """Set the time, and run the callbacks that are due."""
        self.now_ms = now_ms
        while self.due_ms <= now_ms:
            at_ms, _, callback = heappop(self._heap)
            self.due_ms = self._heap[0][0] if self._heap else NEVER_MS
            if self._deadlines.get(callback) == at_ms:
                del self._deadlines[callback]
                callback()
