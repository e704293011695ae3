"""Simulated applications that watch keys through the production `WatchLoop`."""

from functools import partial

from ...kv.clerk.op.results import Event, make_events
from ...kv.clerk.outcomes import Failed, Ok, Outcome
from ...kv.clerk.reads import ReadCall
from ...kv.clerk.stream import Stream
from ...kv.clerk.watch import WatchCall, WatchLoop
from ...messages.errors import ErrorCode
from ..invariants.watches import WatchReport, check_watch
from ..swarm import units_until
from ..timeline import Timeline
from .clerks import Workload
from .client import ClientProcess

PROGRESS_CHANCE = 0.2
"""The chance that a watcher requests a progress notification each time it runs."""

CANCEL_CHANCE = 0.03
"""The chance that a watcher cancels its watch and starts a new one each time it runs."""


class WatchDriver:
    """Does the I/O of one watch, like client/watch.py.

    Attributes:
        failure: The call that ended the watch, and its outcome.
    """

    def __init__(self, loop: WatchLoop, clerk: ClientProcess) -> None:
        self.loop = loop
        self.failure: tuple[WatchCall, Failed] | None = None
        self._clerk = clerk
        self._reads: dict[Stream, ReadCall] = {}

    def poll(self) -> list[Event]:
        """Consume the events that have arrived, and send the calls that are due."""
        for stream in self.loop.receive(0.0):
            self._clerk.resume_watch(self._reads[stream])
        for call in self.loop.calls(bool):
            read = self._clerk.watch(call, partial(self._on_outcome, call))
            if call.stream:
                self._reads[call.stream] = read
        return [self.loop.events.popleft() for _ in range(len(self.loop.events))]

    def close(self) -> None:
        """Close the watch's streams."""
        for read in self._reads.values():
            self._clerk.cancel(read)

    def _on_outcome(self, call: WatchCall, outcome: Outcome) -> None:
        if not isinstance(outcome, Ok):
            assert isinstance(outcome, Failed), f"watch: unexpected {outcome}"
            self.failure = call, outcome
        elif unneeded := self.loop.on_response(call, call.request.returns(*outcome)):
            self._clerk.cancel(self._reads[unneeded])


class SimulatedWatcher:
    """A simulated client that watches random key ranges and verifies the events it receives.

    When a watch is cancelled, or its revision is compacted, the client starts a new watch.
    """

    def __init__(self, timeline: Timeline, workload: Workload, keys: list[bytes]) -> None:
        self.is_done = False
        self._calls = workload.calls
        self._clerk = workload.watch_clerk
        self._timeline = timeline
        self._keys = keys
        self._turn_ticks = timeline.random.choice((3, 10, 40))
        self._is_finishing = False
        self._start_watch(1)
        self._turn(None)

    def finish(self) -> None:
        """Start winding down the watcher at the end of the simulation.

        The watcher requests a final progress notification. When that arrives, the watcher compares
        the events it received with the reference model's history, and sets `is_done`.
        """
        self._is_finishing = True

    def _start_watch(self, after: int) -> None:
        random = self._timeline.random
        key = random.choice(self._keys)
        start, end = random.choice(((b"", b""), (key, b""), (key, key + b"\0")))
        previous, puts, deletes = (random.random() < 0.8 for _ in range(3))
        self._report = WatchReport(start, end, after, previous, puts, deletes)
        self._loop = WatchLoop(
            start=start, end=end, after=after, previous=previous, puts=puts, deletes=deletes
        )
        self._driver = WatchDriver(self._loop, self._clerk)
        self._progress_floor: int | None = None  # the acknowledged revision at request_progress
        self._is_final_progress = False

    def _turn(self, _: object) -> None:
        if self.is_done:
            return
        random = self._timeline.random
        # After a compaction, a watch may start at a revision that does not exist yet.
        can_check = self._loop.revision <= self._calls.model.revision and not self._is_finishing
        if can_check and random.random() < CANCEL_CHANCE:
            self._driver.close()
            self._check()
            self._start_watch(self._loop.revision)
        if self._progress_floor is None and (
            self._is_finishing or random.random() < PROGRESS_CHANCE
        ):
            self._progress_floor = self._calls.acknowledged_revision
            self._is_final_progress = self._is_finishing
            self._loop.request_progress()
        self._on_events(self._driver.poll())
        if self._driver.failure and not self.is_done:
            self._on_failure(self._driver.failure[1])
        ticks = 1 if self._is_finishing else self._turn_ticks
        self._timeline.after(units_until(random, ticks), self._turn)

    def _on_failure(self, outcome: Failed) -> None:
        assert outcome.code is ErrorCode.COMPACTED, f"watch: unexpected {outcome}"
        assert outcome.limit > self._loop.revision + 1, f"watch: {outcome}, but nothing is missing"
        self._timeline.stats["watches ended by compaction"] += 1
        self._check()
        self._start_watch(outcome.limit - 1)  # `limit` is the first available revision

    def _on_events(self, events: list[Event]) -> None:
        self._report.responses.append(events)
        for event in events:
            self._timeline.stats["watch progress" if event.is_progress else "watch events"] += 1
            if event.is_progress:
                is_fresh = (
                    self._progress_floor is not None and event.revision >= self._progress_floor
                )
                assert is_fresh, (
                    f"watch progress: {event}, but {self._progress_floor} was acknowledged"
                )
                self._progress_floor, self.is_done = None, self._is_final_progress
        if self.is_done:
            self._check()

    def _check(self) -> None:
        keys = self._calls.model.at(self._loop.revision).keys()
        rows, previous, _, _ = keys.events((b"", b""), self._report.after, 0, previous=True)
        written = make_events(zip(rows, previous, strict=True))
        check_watch(self._report, written, self._loop.revision)
