"""The core of a worker: how many jobs to claim, which to start, and when to report their ends.

It has no clock, threads or requests. worker.py tells it what has happened and what time it
is, and does what it returns. A *runner* is a thread, task or child process that runs one job at a
time. An *ending* is the write that completes a job, fails it or gives it back.

Each claimed job is in one `ClaimState`:

    WAITING ──> RUNNING ──> STOPPED ──> ENDED <──> SENDING ──> (forgotten)
       │                       │          ^          ^
       │                  (forgotten)     │          v
       └──────────────────────────────────┘       REJECTED
"""

import math
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from enum import IntEnum, auto
from itertools import islice
from typing import Any, NamedTuple

from .claims import ClaimedJob, ClaimOptions, Ending
from .keys import JobChange

BATCH_S = 0.07
"""A worker claims ahead for this long, and a completion waits this long to share that write."""

HOARD_S = 0.2
"""Claimed jobs that have not started after this long go back to the queue."""

RETRY_S = 1.0
"""The pause after a failed request."""

GRACE_S = 25.0
"""The default grace period. It fits into the 30 seconds that Kubernetes allows a pod to stop."""


class WorkOptions(NamedTuple):
    """The arguments of `Queue.work`. Durations are in seconds."""

    handler: Callable[[Any], object]
    concurrency: int
    grace: float
    time_limit: float
    processes: bool
    max_jobs_per_child: int | None


class ClaimState(IntEnum):
    """Where a claimed job is on its way through the worker."""

    WAITING = auto()  # for a runner
    RUNNING = auto()
    STOPPED = auto()  # its handler has returned or is being aborted, and `end` follows
    ENDED = auto()  # its ending waits for a write
    SENDING = auto()  # its ending is in a write
    REJECTED = auto()  # that write was rejected, so its ending waits for a write of its own


@dataclass(slots=True)
class _Held:
    job: ClaimedJob
    state: ClaimState
    since: float  # when it was claimed, started or rejected, depending on its state
    change: JobChange | None = None  # how it ends


class Dispatcher:
    """Follows a worker's claims until the cluster has confirmed their end."""

    def __init__(self, batch_max: int, time_limit: float) -> None:
        self._stop_deadlines: list[float] = []
        self._batch_max = batch_max
        self._time_limit = time_limit
        self._runners = 0
        self._job_s = HOARD_S  # the handler's average duration; at first, too long to claim ahead
        self._flush_at = math.inf  # when the ENDED claims must be sent
        # The claims in each state by their keys, in the order in which they reached it.
        self._in: dict[ClaimState, dict[bytes, _Held]] = {state: {} for state in ClaimState}

    def __len__(self) -> int:
        return sum(map(len, self._in.values()))

    def held_keys(self) -> set[bytes]:
        return {key for claims in self._in.values() for key in claims}

    def stop(self, deadline: float) -> None:
        """Claim and start no more jobs, and abort those that still run at the deadline.

        This is a single append, so any thread or signal handler may call it without a lock.
        """
        self._stop_deadlines.append(deadline)

    @property
    def is_stopping(self) -> bool:
        return bool(self._stop_deadlines)

    @property
    def stop_at(self) -> float:
        """When the grace period ends. It is infinite until the worker is asked to stop."""
        return min(self._stop_deadlines, default=math.inf)

    def may_exit(self, now: float) -> bool:
        """Return whether a stopping worker has nothing left that is worth waiting for."""
        if not self.is_stopping:
            return False
        if self._in[ClaimState.RUNNING] or self._in[ClaimState.STOPPED]:
            return False
        return now >= self.stop_at or len(self) == len(self._in[ClaimState.REJECTED])

    # Claiming

    def add_runner(self) -> None:
        self._runners += 1

    def remove_runner(self) -> None:
        self._runners -= 1

    @property
    def free(self) -> int:
        """How many runners neither have a job nor are about to get one."""
        states = self._in
        busy = len(states[ClaimState.RUNNING]) + len(states[ClaimState.STOPPED])
        return max(0, self._runners - busy - self.waiting)

    def next_claim(self) -> ClaimOptions | None:
        """Return what to claim now, if anything, and mark the endings in it as SENDING."""
        if self.is_stopping or not self.free:
            return None
        jobs_per_runner = int(BATCH_S / max(self._job_s, BATCH_S / self._batch_max))
        limit = min(self.free + self._runners * jobs_per_runner, self._batch_max)
        times = {held.job.time for claims in self._in.values() for held in claims.values()}
        return ClaimOptions(
            limit, free=min(self.free, limit), endings=self._take_ended(), held=times
        )

    def on_claimed(self, jobs: Iterable[ClaimedJob], now: float) -> None:
        for job in jobs:
            self._in[ClaimState.WAITING][job.key] = _Held(job, ClaimState.WAITING, now)

    # Running

    @property
    def waiting(self) -> int:
        """How many claimed jobs have not started."""
        return len(self._in[ClaimState.WAITING])

    def start_next(self, now: float) -> ClaimedJob | None:
        """Return the job that a free runner starts now, if there is one."""
        held = self._oldest(ClaimState.WAITING)
        if held is None or self.is_stopping:
            return None
        held.since = now
        self._move(held, ClaimState.RUNNING)
        return held.job

    def on_returned(self, key: bytes, now: float) -> bool:
        """Record that a handler has returned. Return False if its job was aborted before."""
        held = self._in[ClaimState.RUNNING].get(key)
        if held is None:
            return False
        duration_s = now - held.since
        self._job_s += (duration_s - self._job_s) / 4  # an exponential moving average
        self._move(held, ClaimState.STOPPED)
        return True

    def end(self, key: bytes, change: JobChange | None, now: float) -> None:
        """Say how a stopped job ends. None means that its handler has already ended it."""
        held = self._in[ClaimState.STOPPED][key]
        if change is None:
            del self._in[ClaimState.STOPPED][key]
            return
        # A job's second lost worker counts as a failure. The ending of a job that has already lost
        # one is therefore sent at once, before another job can crash this process.
        is_urgent = held.job.ticket.was_lost or self.is_stopping
        self._end(held, change, send_at=now if is_urgent else now + BATCH_S)

    @property
    def tick_at(self) -> float:
        """When `tick` next has something to do."""
        return min(self._abort_at(), self._return_at())

    def tick(self, now: float) -> list[ClaimedJob]:
        """Give back the jobs that have waited too long, and return the running ones to abort.

        The runners of the aborted jobs no longer count, because they may never return.
        """
        if now >= self._return_at():
            self._job_s = max(self._job_s, HOARD_S)
            for held in list(self._in[ClaimState.WAITING].values()):
                self._end(held, JobChange(held.job.key, held.job.ticket), send_at=now)
        overdue: list[ClaimedJob] = []
        while running := self._oldest(ClaimState.RUNNING):
            if now < self._abort_at():
                break
            self._move(running, ClaimState.STOPPED)
            self.remove_runner()
            overdue.append(running.job)
        return overdue

    def _return_at(self) -> float:
        held = self._oldest(ClaimState.WAITING)
        if held is None:
            return math.inf
        return held.since if self.is_stopping else held.since + HOARD_S

    def _abort_at(self) -> float:
        held = self._oldest(ClaimState.RUNNING)
        return math.inf if held is None else min(held.since + self._time_limit, self.stop_at)

    # Sending endings

    @property
    def send_at(self) -> float:
        """When `next_endings` next returns something."""
        rejected = self._oldest(ClaimState.REJECTED)
        return self._flush_at if rejected is None else min(self._flush_at, rejected.since + RETRY_S)

    def next_endings(self, now: float) -> list[Ending]:
        """Return the endings that cannot wait for the next claim, and mark them as SENDING."""
        if self._in[ClaimState.ENDED] and now >= self._flush_at:
            return self._take_ended()
        rejected = self._oldest(ClaimState.REJECTED)
        if rejected and now >= rejected.since + RETRY_S:
            return [self._send(rejected)]
        return []

    def on_sent(self, endings: Sequence[Ending]) -> None:
        for ending in endings:
            del self._in[ClaimState.SENDING][ending.change.key]

    def on_unavailable(self, endings: Sequence[Ending], now: float) -> None:
        """Repeat the endings of a write that the cluster has not confirmed."""
        for ending in endings:
            held = self._in[ClaimState.SENDING][ending.change.key]
            self._end(held, ending.change, send_at=now + RETRY_S)

    def on_rejected(self, endings: Sequence[Ending], now: float) -> None:
        """Repeat each ending of a rejected write alone, so that a bad one holds up no other."""
        for ending in endings:
            held = self._in[ClaimState.SENDING][ending.change.key]
            held.since = now
            self._move(held, ClaimState.REJECTED)

    def _end(self, held: _Held, change: JobChange, send_at: float) -> None:
        held.change = change
        self._move(held, ClaimState.ENDED)
        self._flush_at = min(self._flush_at, send_at)

    def _take_ended(self) -> list[Ending]:
        ended = self._in[ClaimState.ENDED]
        batch = list(islice(ended.values(), self._batch_max))
        if len(batch) == len(ended):
            self._flush_at = math.inf
        return [self._send(held) for held in batch]

    def _send(self, held: _Held) -> Ending:
        assert held.change is not None
        self._move(held, ClaimState.SENDING)
        return Ending(held.job.lease.id, held.change)

    def _oldest(self, state: ClaimState) -> _Held | None:
        return next(iter(self._in[state].values()), None)

    def _move(self, held: _Held, state: ClaimState) -> None:
        del self._in[held.state][held.job.key]
        self._in[state][held.job.key] = held
        held.state = state
