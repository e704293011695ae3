"""The stored state of a scheduled job, and the rules that change it. This module does no I/O.

Each job has one state, which every process changes by compare-and-swap. That is why an attempt has
one claimant, whatever the clocks say.
"""

import math
from collections.abc import Callable, Container, Iterable
from contextlib import suppress
from datetime import datetime
from typing import Literal, NamedTuple

from msgspec import Struct, field, json
from msgspec.structs import replace

from ...client.functions import check_not_generator, signature_of
from ...kv.clerk.op import Duration, Item
from ...kv.clerk.op.values import to_seconds
from .schedules import CLOCK_ERROR_MS, NEVER_MS, Schedule, to_datetime

Outcome = Literal["running", "succeeded", "failed", "lost"]


class Attempt(Struct, frozen=True):
    """The record of one attempt at one firing of a scheduled job. Times are in UTC.

    Attributes:
        number: Counts the attempts of the job, over all of its firings.
        scheduled_at: When the firing was due.
        attempt: 1 for the firing's first attempt.
        coalesced: How many missed firings before `scheduled_at` this one stands for as well.
        is_manual: Whether the firing comes from `Scheduler.trigger`.
        holder: The process that claimed the attempt, as `host:pid`.
        started_at: When it was claimed.
        outcome: "running", "succeeded", "failed" if the function raised an exception or exceeded
            its time limit, or "lost" if the holder died or lost its lease.
        finished_at: When the outcome was recorded.
        error: Why the attempt has failed.
    """

    number: int
    scheduled_at: datetime
    attempt: int
    coalesced: int
    is_manual: bool
    holder: str
    started_at: datetime
    outcome: Outcome = "running"
    finished_at: datetime | None = None
    error: str = ""


class ScheduledJob(NamedTuple):
    """The status of a scheduled job.

    Attributes:
        name: The job's name.
        schedule: Its schedule, as text.
        next_at: Its next firing. This is in the past if no process has been able to claim it.
        last: The attempt that started last, if any.
        running: The attempts that hold their claims.
    """

    name: str
    schedule: str
    next_at: datetime
    last: Attempt | None
    running: list[Attempt]


class Success(NamedTuple):
    """The number and the end of an attempt that has succeeded."""

    number: int
    finished_at: datetime


class Options(NamedTuple):
    """The options of a job; see `Scheduler.cron`."""

    max_attempts: int | None
    overlap: bool
    coalesce: bool
    time_limit: Duration | None
    processes: bool = False


class Definition(NamedTuple):
    """A job as one process defines it."""

    name: str
    function: Callable[..., object]
    takes_run: bool
    schedule: Schedule
    options: Options

    @property
    def time_limit_s(self) -> float:
        limit = self.options.time_limit
        return math.inf if limit is None else to_seconds(limit, "time_limit")

    def may_retry(self, attempt: int) -> bool:
        """Return whether a firing is repeated if this attempt at it is lost."""
        return attempt < (self.options.max_attempts or math.inf)


class Firing(NamedTuple):
    """The fields of an `Attempt` that say what it runs."""

    scheduled_at: datetime
    attempt: int = 1
    coalesced: int = 0
    is_manual: bool = False


class OpenAttempt(Struct, frozen=True):
    """An attempt that has no outcome yet."""

    attempt: Attempt
    may_retry: bool  # its holder decides, because other processes may define the job differently


class JobState(Struct):
    """What all processes know about a job. Times are Unix milliseconds.

    The stored schedule is that of the running process that started last. A process stores its own
    when it starts, and when it claims a firing, because the others may have stopped. If one that
    started later is still running, it then stores its own again, in `adopt_again`.

    In the methods, `since_ms` is when the calling process registered the job. For `due_ms` and
    `start`, it is the result of `share_waiting`, which is earlier if firings were waiting then.
    """

    schedule: str = ""
    next_ms: int = 0  # according to `schedule`
    fired_ms: int = 0  # no firing up to this time is claimed again, under any schedule
    planned_ms: int = 0  # the `since_ms` of the process that has stored `schedule`
    reached_ms: int = 0  # what `fired_ms` was before the clock last went back
    triggered_ms: int = 0
    claims: dict[str, OpenAttempt] = field(default_factory=dict)  # by the name of their leased key
    retries: list[Firing] = field(default_factory=list)
    last: Attempt | None = None

    def adopt(self, schedule: Schedule, now_ms: int) -> None:
        """Switch to a schedule from now on. A firing that is already overdue stays due."""
        if not self.schedule:  # if the job was removed, its earlier firings may have run
            self.fired_ms = now_ms
            self._plan(schedule, now_ms)
        elif self.schedule != str(schedule):
            previous_ms = self.next_ms
            self._plan(schedule, now_ms)
            if previous_ms <= now_ms:
                self.next_ms = previous_ms

    def adopt_again(self, schedule: Schedule, since_ms: int, now_ms: int) -> None:
        """Store a running process's schedule, if the job was removed or has an older process's."""
        if not self.schedule:
            self.fired_ms = now_ms
            self._plan(schedule, since_ms)
        elif self.schedule != str(schedule) and self.planned_ms < since_ms:
            self._plan(schedule, since_ms)

    def share_waiting(self, schedule: Schedule, since_ms: int) -> int:
        """Move `next_ms` back to the earliest firing that the caller knows to be waiting.

        A process that starts while another schedule is stored plans only from its own start. An
        older process with the same schedule restores the skipped firings here. The new process then
        remembers them through the result, in case the other schedule is stored again.

        Returns:
            The time after which the caller must consider firings. Pass it as `since_ms` to
            `due_ms`, to `start`, and to the next call of this method.
        """
        if self.schedule != str(schedule):
            return since_ms
        after_ms = max(self.fired_ms, since_ms)
        if after_ms < self.planned_ms:
            self.next_ms = min(self.next_ms, schedule.after(after_ms))
        if self.next_ms == NEVER_MS:
            return since_ms
        just_before_ms = self.next_ms - 1
        # `adopt` may have kept an overdue firing of another schedule.
        is_own_firing = schedule.after(just_before_ms) == self.next_ms
        return min(since_ms, just_before_ms) if is_own_firing else since_ms

    def is_ahead(self, now_ms: int) -> bool:
        """Return whether the next firing was chosen at a time that has not come yet."""
        return max(self.planned_ms, self.fired_ms) > now_ms + CLOCK_ERROR_MS

    def follow_clock(self, schedule: Schedule, since_ms: int, now_ms: int) -> None:
        """Continue from now if the clock has gone back, and skip ahead if it then returns."""
        if self.is_ahead(now_ms):
            self.reached_ms = self.fired_ms
            self.fired_ms = min(self.fired_ms, now_ms)
            self._plan(schedule, since_ms)
        elif self.fired_ms < self.reached_ms <= now_ms:
            self._advance(schedule, since_ms, self.reached_ms)

    def expire(self, live: Container[str], now_ms: int) -> list[Attempt]:
        """End the attempts whose claims are not in `live`, and return them."""
        lost = {name: claim for name, claim in self.claims.items() if name not in live}
        for old in (claim.attempt for claim in lost.values() if claim.may_retry):
            self.retries.append(
                Firing(old.scheduled_at, old.attempt + 1, old.coalesced, old.is_manual)
            )
        return [self.finish(name, "lost", now_ms) for name in lost]

    def due_ms(self, job: Definition, since_ms: int) -> float:
        """Return when a process that has defined `job` since `since_ms` may start an attempt."""
        if self.claims and not job.options.overlap:
            return math.inf
        return 0 if self.retries or self.triggered_ms else self._next_firing(job, since_ms)

    def start(
        self, job: Definition, since_ms: int, now_ms: int, claim: str, holder: str
    ) -> Attempt:
        """Claim the attempt that is due."""
        firing = self._take_firing(job, since_ms, now_ms)
        number = self.last.number + 1 if self.last else 1
        self.last = Attempt(number, *firing, holder, to_datetime(now_ms))
        self.claims[claim] = OpenAttempt(self.last, job.may_retry(firing.attempt))
        return self.last

    def finish(self, claim: str, outcome: Outcome, now_ms: int, error: str = "") -> Attempt:
        """End a claim, and return its attempt with the outcome."""
        attempt = self.claims.pop(claim).attempt
        attempt = replace(attempt, outcome=outcome, finished_at=to_datetime(now_ms), error=error)
        if self.last and self.last.number == attempt.number:
            self.last = attempt
        return attempt

    def status(self, name: str) -> ScheduledJob:
        next_at = to_datetime(min(self.next_ms, self.triggered_ms or self.next_ms))
        running = [claim.attempt for claim in self.claims.values()]
        return ScheduledJob(name, self.schedule, next_at, self.last, running)

    def _plan(self, schedule: Schedule, since_ms: int) -> None:
        self.schedule = str(schedule)
        self.planned_ms = since_ms
        self.next_ms = schedule.after(max(since_ms, self.fired_ms))

    def _advance(self, schedule: Schedule, since_ms: int, fired_ms: int) -> None:
        """Continue after a firing. Later ones stay due, even if the process started after them."""
        self.schedule = str(schedule)
        self.planned_ms = since_ms
        self.fired_ms = fired_ms
        self.next_ms = schedule.after(fired_ms)

    def _next_firing(self, job: Definition, since_ms: int) -> int:
        if self.schedule == str(job.schedule):
            return self.next_ms
        return job.schedule.after(max(self.fired_ms, since_ms))

    def _take_firing(self, job: Definition, since_ms: int, now_ms: int) -> Firing:
        if self.retries:
            return self.retries.pop(0)
        due_ms = self._next_firing(job, since_ms)
        if self.triggered_ms and (due_ms > now_ms or due_ms > self.triggered_ms):
            triggered_ms, self.triggered_ms = self.triggered_ms, 0
            return Firing(to_datetime(triggered_ms), is_manual=True)
        coalesced, fired_ms = job.schedule.catch_up(
            due_ms, now_ms if job.options.coalesce else due_ms
        )
        self._advance(job.schedule, since_ms, fired_ms)
        return Firing(to_datetime(fired_ms), coalesced=coalesced)


class Draft:
    """A job's state as it was read, which the caller may change and then save.

    Attributes:
        state: The state, in which the attempts whose claims have expired are already lost.
        attempts: The attempts whose records in the history are to be written.
        revision: The revision at which it was read.
        leases: The lease of each live claim, by the claim's name.
        stored: The state's key as it was read, or None if the job is unknown.
        success: The value of the job's `success` key, if it has one.
    """

    def __init__(self, name: str, items: list[Item[bytes]], now_ms: int, revision: int = 0) -> None:
        by_suffix: dict[str, Item[bytes]] = {}
        for item in items:
            _, _, suffix = item.key.rpartition(b"/")
            by_suffix[suffix.decode()] = item
        self.name = name
        self.now_ms = now_ms
        self.revision = revision
        self.stored = by_suffix.pop("state", None)
        success = by_suffix.pop("success", None)
        self.leases = {claim: item.lease for claim, item in by_suffix.items()}
        self.state = json.decode(self.stored.value, type=JobState) if self.stored else JobState()
        self.attempts = self.state.expire(by_suffix, now_ms)
        self.success = json.decode(success.value, type=Success) if success else None


def latest_success(attempts: Iterable[Attempt], known: Success | None) -> Success | None:
    """Return the latest success among some attempts and one that is already known."""
    successes = [
        Success(each.number, each.finished_at)
        for each in attempts
        if each.outcome == "succeeded" and each.finished_at
    ]
    if known:
        successes.append(known)
    return max(successes, default=None)


def takes_run(function: Callable[..., object]) -> bool:
    """Return whether a job's function has a required parameter, or a first one named `run`."""
    check_not_generator(function, "a job")
    try:
        signature = signature_of(function)
    except ValueError:  # some built-in functions have none
        return False
    with suppress(TypeError):
        signature.bind()
        return next(iter(signature.parameters), "") == "run"
    with suppress(TypeError):
        signature.bind(None)
        return True
    raise TypeError(f"a job takes either no argument or the run, but {function!r} has {signature}")
