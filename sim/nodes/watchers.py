"""Simulated applications that watch keys through the production `WatchLoop`."""

from functools import partial

from ...kv.client.op import Event, Request, WatchResponse, make_events
from ...kv.client.outcomes import Failed, Ok, Outcome
from ...kv.client.reads import ReadCall
from ...kv.client.watch import WatchLoop
from ...messages.client import WAIT
from ...messages.errors import ErrorCode
from ..invariants.watches import WatchReport, check_watch
from ..swarm import units_until
from ..timeline import Timeline
from .clerks import Workload

PROGRESS_CHANCE = 0.2
"""The chance that a watcher requests a progress notification each time it runs."""

CANCEL_CHANCE = 0.03
"""The chance that a watcher cancels its watch and starts a new one each time it runs."""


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
        self._waiting_read: ReadCall | None = None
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
        self._progress_floor: int | None = None  # the acknowledged revision at request_progress
        self._is_final_progress = False

    def _turn(self, _: object) -> None:
        if self.is_done:
            return
        random = self._timeline.random
        # After a compaction, a watch may start at a revision that does not exist yet.
        can_check = self._loop.revision <= self._calls.model.revision and not self._is_finishing
        if self._waiting_read and can_check and random.random() < CANCEL_CHANCE:
            self._clerk.cancel(self._waiting_read)
            self._waiting_read = None
            self._check()
            self._start_watch(self._loop.revision)
        if self._progress_floor is None and (
            self._is_finishing or random.random() < PROGRESS_CHANCE
        ):
            self._progress_floor = self._calls.acknowledged_revision
            self._is_final_progress = self._is_finishing
            self._loop.request_progress()
        for request in self._loop.requests(0.0):
            call = self._clerk.poll(request, partial(self._on_outcome, self._loop, request))
            if request.consistency == WAIT:
                self._waiting_read = call
        ticks = 1 if self._is_finishing else self._turn_ticks
        self._timeline.after(units_until(random, ticks), self._turn)

    def _on_outcome(
        self, loop: WatchLoop, request: Request[WatchResponse], outcome: Outcome
    ) -> None:
        if loop is not self._loop or self.is_done:
            return
        if request.consistency == WAIT:
            self._waiting_read = None
        if isinstance(outcome, Ok):
            loop.on_response(request, request.returns(*outcome))
            self._on_events([loop.events.popleft() for _ in range(len(loop.events))])
            return
        is_compacted = isinstance(outcome, Failed) and outcome.code is ErrorCode.COMPACTED
        assert isinstance(outcome, Failed) and is_compacted, f"watch: unexpected {outcome}"
        if not loop.on_compacted(request, outcome.limit):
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
        written = make_events(rows, previous)
        check_watch(self._report, written, self._loop.revision)
