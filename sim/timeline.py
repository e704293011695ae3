"""The state shared by all parts of a simulation: time, randomness and event counts."""

from collections import Counter
from collections.abc import Callable
from heapq import heappop, heappush
from random import Random
from typing import Any

from .swarm import Swarm
from .transcript import Transcript

EVENTS_MAX = 1_500_000
"""A simulation that schedules more events than this is assumed to be looping.

On the slowest disks and links, the liveness check allows a run of about 46,000 ticks, and a cluster
with several regions schedules about 25 events in each.
"""


class Timeline:
    """An event queue ordered by simulated time, and then by order of scheduling."""

    def __init__(self, random: Random, swarm: Swarm, transcript: Transcript) -> None:
        self.now = 0
        self.random = random
        self.swarm = swarm
        self.stats: Counter[str] = Counter()
        self._transcript = transcript
        self._events: list[tuple[int, int, Callable[[Any], None], Any]] = []
        self._number = 0

    def after(self, units: int, action: Callable[[Any], None], argument: object = None) -> None:
        """Schedule `action(argument)` to run after `units` of simulated time."""
        self._number += 1
        assert self._number < EVENTS_MAX, "too many events; the simulation is looping"
        heappush(self._events, (self.now + units, self._number, action, argument))

    def run(self, units: int) -> None:
        """Advance simulated time by `units`, running the events that fall due.

        One Raft tick is 1,000 units.
        """
        events = self._events
        end = self.now + units
        while events and events[0][0] <= end:
            self.now, _, action, argument = heappop(events)
            action(argument)
        self.now = end

    def note(self, server: int, what: str, detail: object = None) -> None:
        """Log an event to the transcript. Pass 0 as `server` for events of the whole simulation."""
        self._transcript.note(self.now, server, what, detail)
