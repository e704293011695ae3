"""Simulated applications that watch the sharded space through the production `ShardedWatchLoop`."""

from functools import partial

from ...kv.client.op import Event
from ...kv.client.outcomes import Failed, Ok, Outcome
from ...kv.client.reads import ReadCall
from ...kv.client.sharded_watch import ShardedWatchLoop, decode_cursor, encode_cursor
from ...kv.client.watch import Position, WatchLoop, WatchRequest
from ...kv.commands.watch import Changes
from ...messages.client import WAIT
from ...messages.errors import ErrorCode
from ..invariants.keys import SPACE
from ..invariants.shards import CatalogInvariants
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
        self._reads: list[ReadCall] = []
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

    def _open(self, positions: list[Position] | None) -> None:
        for read in self._reads:
            self._clerk.cancel(read)
        self._reads = []
        self._loop = ShardedWatchLoop(WatchLoop(start=self._keys[0], end=self._keys[1]), positions)
        self._progress_time: int | None = None  # of the request for a notification
        self._is_last_progress = False

    def _schedule(self, units: int) -> None:
        self._turns += 1
        self._timeline.after(units, self._turn, self._turns)

    def _turn(self, number: int) -> None:
        if self.is_done or number != self._turns:
            return
        random = self._timeline.random
        if self._loop.has_started and not self._is_finishing and random.random() < RESUME_CHANCE:
            cursor = encode_cursor(SPACE, self._loop.positions)
            self._open(decode_cursor(cursor, SPACE, self._keys))
        if self._progress_time is None and (
            self._is_finishing or random.random() < PROGRESS_CHANCE
        ):
            self._progress_time, self._is_last_progress = self._history.time, self._is_finishing
            self._loop.request_progress()
        for request in self._loop.requests(0.0):
            on_outcome = partial(self._on_outcome, self._loop, request)
            read = self._clerk.poll(request, on_outcome)
            if request.consistency == WAIT:
                self._reads.append(read)
        is_hurried = self._is_finishing or not self._loop.has_started
        self._schedule(units_until(random, 1 if is_hurried else self._turn_ticks))

    def _on_outcome(self, loop: ShardedWatchLoop, request: WatchRequest, outcome: Outcome) -> None:
        if loop is not self._loop or self.is_done:
            return
        if isinstance(outcome, Ok):
            had_started = loop.has_started
            loop.on_response(request, request.returns(*outcome))
            if loop.has_started and not had_started:
                self._on_started()
            while loop.events:
                self._check(loop.events.popleft())
        elif outcome.code is ErrorCode.COMPACTED:
            command = request.command
            assert isinstance(command, Changes) and isinstance(outcome, Failed)
            is_lost = self._invariants.has_lost_history(command[:2], command.after)
            assert is_lost, f"watch: {command} failed, but its history exists"
            if not loop.on_compacted(request, outcome.limit):
                self._timeline.stats["watches ended by compaction"] += 1
                self._start_watch()
        else:
            assert outcome.code is ErrorCode.SPACE_NOT_FOUND, f"watch: unexpected {outcome}"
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
                each for each in self._history.versions[key][index + 1 :] if each.time <= time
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
            for _, revision, record, is_event in versions
            if is_event
        ]
        assert expected == [(event.revision, event.value)], f"watch: got {event}, not {versions}"
