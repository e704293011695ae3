"""Simulated applications that watch the sharded space through the production `WatchLoop`."""

from ...kv.clerk.op.results import Event
from ...kv.clerk.outcomes import Failed
from ...kv.clerk.watch import WatchCall, WatchLoop
from ...messages.errors import ErrorCode
from ..invariants.keys import SPACE
from ..invariants.shards import CatalogInvariants
from ..nodes.watchers import WatchDriver
from ..swarm import units_until
from .clerks import ShardClerk, Workload

PROGRESS_CHANCE, RESUME_CHANCE = 0.1, 0.05
"""The chances per step that a watcher requests progress, and that it resumes from its cursor."""


class ShardWatcher:
    """Watches a random range, and checks that each key's changes arrive once and in order.

    Some watchers are slow on purpose, so that regions split several times before they catch up. If
    the events that a watcher needs were compacted, it starts a new watch.
    """

    def __init__(
        self, invariants: CatalogInvariants, workload: Workload, clerk: ShardClerk
    ) -> None:
        self.is_done = False
        self._invariants = invariants
        self._history = invariants.history
        self._timeline = invariants.timeline
        self._workload = workload
        self._clerk = clerk
        self._turn_ticks = self._timeline.random.choice((3, 10, 60))
        self._is_finishing = False
        self._turns = 0

    def start(self) -> None:
        """Start watching."""
        self._start_watch()
        self._schedule(0)

    def finish(self) -> None:
        """Start winding down the watcher at the end of the simulation.

        The watcher requests a final progress notification, and sets `is_done` when that arrives.
        """
        self._is_finishing = True
        self._schedule(0)

    def _start_watch(self) -> None:
        self._keys = self._workload.draw_range()
        self._started = self._history.time
        self._delivered: dict[bytes, int] = {}  # by key: the index of its last delivered version
        self._open(None)

    def _open(self, cursor: str | None) -> None:
        self._loop = WatchLoop(start=self._keys[0], end=self._keys[1])
        self._loop.divide()
        if cursor is not None:
            self._loop.resume(cursor, SPACE)
        self._driver = WatchDriver(self._loop, self._clerk)
        self._has_started = cursor is not None
        self._progress_time: int | None = None  # of the request for a notification
        self._is_last_progress = False

    def _schedule(self, units: int) -> None:
        self._turns += 1
        self._timeline.after(units, self._turn, self._turns)

    def _turn(self, number: int) -> None:
        if self.is_done or number != self._turns:
            return
        random = self._timeline.random
        if self._loop.has_started and not self._has_started:
            self._has_started = True
            self._on_started()
        if self._has_started and not self._is_finishing and random.random() < RESUME_CHANCE:
            self._driver.close()
            self._open(self._loop.cursor(SPACE))
        if self._progress_time is None and (
            self._is_finishing or random.random() < PROGRESS_CHANCE
        ):
            self._progress_time, self._is_last_progress = self._history.time, self._is_finishing
            self._loop.request_progress()
        for event in self._driver.poll():
            self._check(event)
        if self._driver.failure:
            self._on_failure(*self._driver.failure)
        is_hurried = self._is_finishing or not self._loop.has_started
        self._schedule(units_until(random, 1 if is_hurried else self._turn_ticks))

    def _on_failure(self, call: WatchCall, outcome: Failed) -> None:
        if outcome.code is ErrorCode.COMPACTED:
            segment = call.segment
            is_lost = self._invariants.has_lost_history((segment.start, segment.end), segment.after)
            assert is_lost, f"watch: {segment} failed, but its history exists"
            self._timeline.stats["watches ended by compaction"] += 1
        else:
            assert outcome.code is ErrorCode.SPACE_NOT_FOUND, f"watch: unexpected {outcome}"
        self._driver.close()
        self._start_watch()

    def _on_started(self) -> None:
        for start, end, after in self._loop.positions:
            for key in self._history.keys_in((start, end)):
                versions = self._history.versions[key]
                self._delivered[key] = sum(version.revision <= after for version in versions) - 1
        self._check_caught_up(self._started, "it started")

    def _check_caught_up(self, time: int, what: str) -> None:
        for key, index in self._delivered.items():
            missed = [
                each for each in self._history.versions[key][index + 1 :] if each.applied <= time
            ]
            assert not missed, f"watch: {what} before {missed[0]} of {key!r}"

    def _check(self, event: Event) -> None:
        self._timeline.stats["watch progress" if event.is_progress else "watch events"] += 1
        if event.is_progress:
            assert self._progress_time is not None, "watch: progress that nobody requested"
            self._check_caught_up(self._progress_time, "it reported progress")
            self._progress_time, self.is_done = None, self._is_last_progress
            return
        assert event.key in self._delivered, f"watch: {event} is outside {self._keys}"
        index = self._delivered[event.key] = self._delivered[event.key] + 1
        versions = self._history.versions[event.key][index : index + 1]
        expected = [
            (revision, record.value if record else None)
            for _, revision, record, is_event, _ in versions
            if is_event
        ]
        assert expected == [(event.revision, event.value)], f"watch: got {event}, not {versions}"
