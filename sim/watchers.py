"""Programs that watch keys in a simulated world, with the real brain of a watch."""

from functools import partial

from ..kv.client.op import Event, Request, WatchResponse, make_event
from ..kv.client.outcomes import Failed, Ok, Outcome
from ..kv.client.watch import WatchLoop
from ..messages.errors import ErrorCode
from .invariants.watches import WatchReport, check_watch
from .nodes.clerks import SimulatedClerk
from .nodes.nodes import Nodes
from .swarm import units_until

MARKS = 0.2
"""The chance that a watcher asks for a progress mark in one of its turns."""


class SimulatedWatcher:
    """One watch after the other; a watch ends only if its revision is forgotten."""

    def __init__(self, nodes: Nodes, clerk: SimulatedClerk, keys: list[bytes]) -> None:
        self.is_done = False
        self._calls = nodes.calls
        self._timeline = nodes.timeline
        self._clerk = clerk
        self._keys = keys
        self._turn_ticks = nodes.timeline.random.choice((3, 10, 40))
        self._is_ending = False
        self._begin(1)
        self._turn(None)

    def end(self) -> None:
        """Hear all that was written, up to a last mark, and check it."""
        self._is_ending = True

    def _begin(self, after: int) -> None:
        random = self._timeline.random
        key = random.choice(self._keys)
        first, last = random.choice(((b"", b""), (key, b""), (key, key + b"\0")))
        previous, puts, deletes = (random.random() < 0.8 for _ in range(3))
        self._report = WatchReport(first, last, after, previous, puts, deletes)
        self._watching = WatchLoop(
            start=first, end=last, after=after, previous=previous, puts=puts, deletes=deletes
        )
        self._mark_min: int | None = None  # what was acknowledged when it asked for a mark
        self._is_last_mark = False

    def _turn(self, _: object) -> None:
        if self.is_done:
            return
        random = self._timeline.random
        if self._mark_min is None and (self._is_ending or random.random() < MARKS):
            self._mark_min, self._is_last_mark = self._calls.told_revision, self._is_ending
            self._watching.want_mark()
        for question in self._watching.requests(0.0):
            self._clerk.read(question, partial(self._on_outcome, self._watching, question))
        ticks = 1 if self._is_ending else self._turn_ticks
        self._timeline.after(units_until(random, ticks), self._turn)

    def _on_outcome(
        self, watching: WatchLoop, question: Request[WatchResponse], outcome: Outcome
    ) -> None:
        if watching is not self._watching or self.is_done:
            return
        if isinstance(outcome, Ok):
            watching.on_response(question, question.returns(*outcome))
            self._hear([watching.events.popleft() for _ in range(len(watching.events))])
            return
        assert isinstance(outcome, Failed) and outcome.code is ErrorCode.COMPACTED, (
            f"watch: {outcome}"
        )
        if not watching.on_compacted(question, outcome.limit):
            self._timeline.stats["watches ended by compaction"] += 1
            self._check()
            self._begin(outcome.limit)

    def _hear(self, events: list[Event]) -> None:
        self._report.answers.append(events)
        for event in events:
            self._timeline.stats["watch marks" if event.is_progress else "watch events"] += 1
            if event.is_progress:
                is_fresh = self._mark_min is not None and event.revision >= self._mark_min
                assert is_fresh, f"watch mark: {event}, though {self._mark_min} was acknowledged"
                self._mark_min, self.is_done = None, self._is_last_mark
        if self.is_done:
            self._check()

    def _check(self) -> None:
        model = self._calls.model.at(self._watching.revision)
        written = [
            make_event(revision, key, new, old)
            for revision, key, new, old in model.keys().transitions(b"", b"", self._report.after)
        ]
        check_watch(self._report, written, self._watching.revision)
