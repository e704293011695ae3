"""What all parts of one world share: simulated time, random numbers, and counts of events."""

from collections import Counter
from collections.abc import Callable
from heapq import heappop, heappush
from random import Random
from typing import Any

from .swarm import Swarm
from .transcript import Transcript

EVENTS_MAX = 500_000
"""A world with more events than this has an endless loop."""


class Timeline:
    """A queue of events, by time; events of the same time happen in the order of after()."""

    def __init__(self, random: Random, swarm: Swarm, transcript: Transcript) -> None:
        self.now = 0
        self.random = random
        self.swarm = swarm
        self.facts: Counter[str] = Counter()
        self._transcript = transcript
        self._events: list[tuple[int, int, Callable[[Any], None], Any]] = []
        self._number = 0

    def after(self, units: int, action: Callable[[Any], None], argument: object = None) -> None:
        """Schedule an action."""
        self._number += 1
        assert self._number < EVENTS_MAX, "the world does not come to rest"
        heappush(self._events, (self.now + units, self._number, action, argument))

    def run(self, units: int) -> None:
        """Let so much time pass."""
        events = self._events
        end = self.now + units
        while events and events[0][0] <= end:
            self.now, _, action, argument = heappop(events)
            action(argument)
        self.now = end

    def note(self, server: int, what: str, detail: object = None) -> None:
        """Add a line to the transcript."""
        self._transcript.note(self.now, server, what, detail)
