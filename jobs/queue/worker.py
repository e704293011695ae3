"""Runs a handler for each job of a queue.

The `Dispatcher` owns the state of the claims and makes the decisions. The loops here do the
waiting and the I/O, and hold one lock whenever they change its state:

- The *claim loop* claims jobs whenever a runner is free, and ends attempts in the same write. It
  also makes the surveys, so none of them can overtake the response to a claim.
- A *run loop* for each runner passes one job at a time to the handler.
- The *send loop* ends the attempts that cannot wait for the next claim.
- The *timer loop* enforces the time limit and the grace period, replaces the runners that it has
  aborted, and shuts the worker down.

Handlers that hang can use up the process's threads. Once the loops have started, only running a job
may therefore depend on a new thread.
"""

import asyncio
import logging
import math
import threading
from collections.abc import Callable, Sequence
from contextvars import ContextVar
from functools import partial
from typing import Any, NamedTuple, Self

from ...client.clerk import AsyncClerk
from ...client.errors import ClerkClosed, KvorumError, OutcomeUnknown, Overloaded, Unavailable
from ...client.functions import is_coroutine_function
from ...client.hints import ProcessLocal
from ...client.recipes.common import deadline_after
from ...concurrency.forks import current_process
from ...concurrency.groups import AsyncGroup
from ...kv.clerk import op
from ...kv.clerk.op.values import to_seconds
from ...platforms.clocks import monotonic
from ..runners.calls import (
    SAW_LOSS,
    Call,
    Failure,
    JobArgument,
    NoThread,
    UnusableFunction,
    check_not_importing,
)
from ..runners.inline import AsyncInlineRunner
from ..runners.process import AsyncProcessRunner, AsyncRunner
from ..runners.signals import can_handle_signals, stopping_on_signals
from ..wakeups import AsyncWakeups
from .attempt import AsyncJobAttempt
from .claimer import AsyncClaimer
from .claims import ClaimedJob, ClaimOptions, Ending
from .dispatcher import RETRY_S, Dispatcher, WorkOptions
from .job import AsyncJob
from .keys import JobChange
from .mixed import LoopAttempt, MixedJob

logger = logging.getLogger("kvorum")

LEAVE_S = 5.0
"""How long a worker waits for the cluster after its grace period."""

_TEMPORARY = OutcomeUnknown, Overloaded, Unavailable, ClerkClosed
"""The errors that are not caused by a write's contents, so the same write may succeed later."""

_running_for = ContextVar[object]("kvorum_worker", default=None)
"""In a handler, the loops that have called it."""


class AsyncWorker(ProcessLocal):
    """Runs the jobs of a queue in the background; see `AsyncQueue.work`.

    Leaving its `async with` block calls `stop`.
    """

    def __init__(self, loops: AsyncWorkerLoops) -> None:
        self._loops = loops

    @property
    def is_running(self) -> bool:
        """Whether the worker claims jobs in this process."""
        return self._loops.is_running

    async def stop(self, *, grace: op.Duration | None = None) -> None:
        """Claim no more jobs, return those that have not started, and wait for the running ones.

        Jobs that still run after `grace`, by default that of `work`, go back to the queue.
        """
        seconds = self._loops.options.grace if grace is None else to_seconds(grace, "grace")
        self._loops.stop_within(seconds)
        if _running_for.get() is not self._loops:  # a handler would wait for itself
            await self.wait()

    async def wait(self, *, timeout: op.Duration | None = None) -> bool:
        """Wait until the worker has stopped. Return False if `timeout` seconds pass first."""
        return await self._loops.join(deadline_after(timeout))

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.stop()

    def __repr__(self) -> str:
        return repr(self._loops)


class _Running(NamedTuple):
    claim: ClaimedJob
    attempt: AsyncJobAttempt
    runner: AsyncRunner


class AsyncWorkerLoops:
    """The loops of one worker."""

    def __init__(self, clerk: AsyncClerk[Any], claimer: AsyncClaimer, options: WorkOptions) -> None:
        check_not_importing("work")
        self.options = options
        self._clerk = clerk
        self._claimer = claimer
        self._process = current_process()
        self._is_mixed = is_coroutine_function(options.handler) != is_coroutine_function(self.start)

        self._lock = threading.Lock()  # only the loops take it, and never the application's code
        self._dispatcher = Dispatcher(claimer.tickets.batch_max, options.time_limit)
        self._running: dict[bytes, _Running] = {}  # what the timer loop needs to abort each job
        self._error: Exception | None = None  # what has ended a loop, and so stopped the worker
        self._next_warning_at = -math.inf
        claimer.set_holder(self._held_keys)

        # Once the loops have started, only the timer loop changes these.
        self._runners: set[AsyncRunner] = set()
        self._is_shutting_down = False

        self._for_claims = AsyncWakeups()
        self._for_runners = AsyncWakeups()
        self._for_sends = AsyncWakeups()
        self._for_timers = AsyncWakeups()
        self._for_leaving = AsyncWakeups()
        self._request_loops = AsyncGroup()
        self._leaving = AsyncGroup()
        self._timers = AsyncGroup()

    @property
    def is_running(self) -> bool:
        return not self._dispatcher.is_stopping and self._process.is_current

    async def start(self) -> None:
        """Start the loops, once one runner has shown that it can run the handler."""
        first = self._new_runner()
        await first.prepare()
        self._add_runner(first)
        for _ in range(self.options.concurrency - 1):
            self._add_runner(self._new_runner())
        # The timer loop comes before the loops that it ends, in case this method is interrupted.
        self._spawn(self._timers, self._timer_loop, "kvorum-worker")
        self._spawn(self._leaving, self._send_last_requests, "kvorum-worker")
        self._spawn(self._request_loops, self._claim_loop, "kvorum-worker")
        self._spawn(self._request_loops, self._send_loop, "kvorum-worker")

    async def run_until_signal(self) -> None:
        if not can_handle_signals():
            logger.warning("only `work` in the main thread handles signals; use background=True")
        with stopping_on_signals(self.stop_within, self.options.grace):
            try:
                await self.start()
                await self.join(math.inf)
            finally:
                self.stop_within(0)
                await self.join(math.inf)
        if self._error is not None:
            raise self._error

    def stop_within(self, seconds: float) -> None:
        if not self._process.is_current:
            return
        self._dispatcher.stop(monotonic() + seconds)
        self._for_claims.wake()
        self._for_runners.wake(self.options.concurrency)
        self._for_timers.wake()

    async def join(self, deadline: float) -> bool:
        return not self._process.is_current or await self._timers.join(deadline)

    def __repr__(self) -> str:
        return f"<AsyncWorker {self._claimer.tickets.root!r} jobs={len(self._dispatcher)}>"

    def _spawn(self, group: AsyncGroup, loop: Callable[[], Any], name: str) -> None:
        async def run() -> None:
            try:
                await loop()
            except BaseException as error:  # such as a cancellation
                self._on_loop_ended(error)
                raise

        group.spawn(run, name)

    def _on_loop_ended(self, error: BaseException) -> None:
        """Stop the worker, because the other loops cannot go on alone."""
        is_expected = isinstance(error, ClerkClosed) or not self.is_running
        if isinstance(error, Exception) and not is_expected:
            with self._lock:
                self._error = self._error or error
        self.stop_within(0)

    async def _call_all(self, functions: Sequence[Callable[[], Any]]) -> None:
        """Call functions concurrently. Those that get no thread take turns on the caller's."""
        group = AsyncGroup()
        unstarted = []
        for function in functions:
            try:
                self._spawn(group, function, "kvorum-worker")
            except RuntimeError:
                unstarted.append(function)
        for function in unstarted:
            await function()
        await group.join(math.inf)

    # The claim loop

    async def _claim_loop(self) -> None:
        while self.is_running:
            with self._lock:
                options = self._dispatcher.next_claim()
            try:
                if options is None:
                    await self._wait_for_runner()
                else:
                    await self._claim(options)
            except Exception as error:  # noqa: BLE001 - a worker must outlast any outage
                self._on_error("claim", error)
                await self._claimer.leave()
                await self._for_claims.wait(RETRY_S)
        await self._claimer.leave()

    async def _wait_for_runner(self) -> None:
        seconds = self._claimer.periodic_survey_at - monotonic()
        if seconds > 0:
            await self._for_claims.wait(seconds)
        else:
            await self._claimer.survey()

    def _held_keys(self) -> set[bytes]:
        with self._lock:
            return self._dispatcher.held_keys()

    async def _claim(self, options: ClaimOptions) -> None:
        try:
            jobs = await self._claimer.claim(options)
        except Exception as error:
            self._on_written(options.endings, error)
            raise
        self._claimer.on_jobs_received()
        with self._lock:
            self._dispatcher.on_claimed(jobs, monotonic())
            is_idle = self._claimer.may_sleep and self._dispatcher.free > 0
            self._for_runners.wake(min(self._dispatcher.waiting, self.options.concurrency))
        self._on_written(options.endings, None)
        if is_idle:
            await self._claimer.sleep(math.inf)

    # The run loops

    def _new_runner(self) -> AsyncRunner:
        if self.options.processes:
            return AsyncProcessRunner(
                self.options.handler, self._clerk.codec, self.options.max_jobs_per_child
            )
        return AsyncInlineRunner(self.options.handler)

    def _add_runner(self, runner: AsyncRunner) -> None:
        self._spawn(AsyncGroup(), partial(self._run_loop, runner), "kvorum-job")
        self._runners.add(runner)

    async def _run_loop(self, runner: AsyncRunner) -> None:
        """Run jobs until the worker stops, or until the timer loop aborts this runner."""
        _running_for.set(self)
        while await self._prepare(runner):
            with self._lock:
                self._dispatcher.add_runner()
            self._for_claims.wake()
            while self.is_running and runner.is_ready:
                running = self._start_next(runner)
                if running is None:
                    await self._for_runners.wait()
                elif not await self._run(running):
                    return
            with self._lock:
                self._dispatcher.remove_runner()
            self._for_runners.wake()  # in case this runner was woken for a job
            # async-only: begin
            # This runner's job got no thread. If threads are merely scarce, `prepare` would succeed
            # at once, and the worker would claim and return jobs without a pause.
            if self.is_running and isinstance(runner, AsyncInlineRunner):
                await asyncio.sleep(RETRY_S)
            # async-only: end

    async def _prepare(self, runner: AsyncRunner) -> bool:
        """Wait until a runner can take a job. Return False if the worker stops."""
        while self.is_running and not runner.is_ready:
            try:
                await runner.prepare()
            except (UnusableFunction, OSError, RuntimeError) as error:
                if self.is_running:
                    self._log_cannot_run(error)
                    await asyncio.sleep(RETRY_S)
        return self.is_running

    def _log_cannot_run(self, reason: object) -> None:
        """Log one warning per `RETRY_S`, however many runners are affected."""
        now = monotonic()
        with self._lock:
            if now < self._next_warning_at:
                return
            self._next_warning_at = now + RETRY_S
        logger.warning("%r cannot run jobs, and will retry: %s", self, reason)

    def _start_next(self, runner: AsyncRunner) -> _Running | None:
        # The timer loop need not be woken. It has a tick planned for as long as any job waits.
        with self._lock:
            claim = self._dispatcher.start_next(monotonic())
            if claim is None:
                return None
            attempt = AsyncJobAttempt(self._clerk, self._claimer, claim, self.options.time_limit)
            running = self._running[claim.key] = _Running(claim, attempt, runner)
            return running

    async def _run(self, running: _Running) -> bool:
        """Run one job. Return False if it was aborted, or in a process that its handler forked."""
        claim, attempt, runner = running
        may_start = not claim.lease.is_lost
        failure = None
        if may_start:
            job = self._new_job(claim, attempt)
            failure = await runner.run(Call((job,), partial(JobArgument.of, claim), attempt))
        if not self._process.is_current:
            return False
        with self._lock:
            if not self._dispatcher.on_returned(claim.key, monotonic()):
                return False
        if not may_start or isinstance(failure, NoThread):
            self._end(claim, attempt.abort(None))
            if failure:
                self._log_cannot_run(failure.summary)
            return True
        change = attempt.conclude(failure)
        if failure is None and attempt.loss_change:
            failure = SAW_LOSS
        elif failure is None and change and change.error:  # for example, it has returned too late
            failure = Failure.of(change.error)
        try:  # log first, because a stopping worker may exit as soon as the job has ended
            if failure:
                self._log_failure(running, failure)
        finally:
            self._end(claim, change)
        return True

    def _new_job(self, claim: ClaimedJob, attempt: AsyncJobAttempt) -> object:
        if not self._is_mixed:
            return AsyncJob(self._clerk.codec, claim, attempt)
        # sync-only: return MixedJob(self._clerk.codec, claim, attempt)
        # async-only: begin
        forwarder: Any = LoopAttempt(attempt)
        return MixedJob(self._clerk.codec, claim, forwarder)
        # async-only: end

    def _log_failure(self, running: _Running, failure: Failure) -> None:
        claim, attempt, _ = running
        if attempt.loss_change:
            event = "was lost"
        elif attempt.failing_change:
            event = "has failed"
        elif failure.is_clean_exit:
            return
        else:
            event = "had already ended, but its handler did not return"
        if attempt.makes_dead_letter:
            event += ", and the job is now a dead letter"
        subject = f"attempt {claim.ticket.failures + 1} of job {claim.ticket.id.decode()!r}"
        failure.log(subject, f"in queue {self._claimer.tickets.queue_name!r} {event}")

    def _end(self, claim: ClaimedJob, change: JobChange | None) -> None:
        dispatcher = self._dispatcher
        with self._lock:
            del self._running[claim.key]
            send_at = dispatcher.send_at
            dispatcher.end(claim.key, change, monotonic())
            if dispatcher.free:
                self._for_claims.wake()
            if dispatcher.send_at < send_at:
                self._for_sends.wake()
            if dispatcher.is_stopping:
                self._for_timers.wake()

    # The send loop

    async def _send_loop(self) -> None:
        while not self._is_shutting_down:
            now = monotonic()
            with self._lock:
                endings = self._dispatcher.next_endings(now)
                send_at = self._dispatcher.send_at
            if endings:
                await self._send(endings)
            else:
                await self._for_sends.wait(send_at - now)

    async def _send(self, endings: Sequence[Ending]) -> None:
        try:
            await self._claimer.finish(endings)
        except Exception as error:  # noqa: BLE001 - a worker must outlast any outage
            self._on_error("finish", error)
            self._on_written(endings, error)
        else:
            self._on_written(endings, None)

    def _on_written(self, endings: Sequence[Ending], error: Exception | None) -> None:
        with self._lock:
            if error is None:
                self._dispatcher.on_sent(endings)
            elif isinstance(error, _TEMPORARY):
                self._dispatcher.on_unavailable(endings, monotonic())
            else:
                self._dispatcher.on_rejected(endings, monotonic())
        self._for_timers.wake()

    def _on_error(self, action: str, error: Exception) -> None:
        if isinstance(error, ClerkClosed):
            self.stop_within(0)
        else:
            logger.warning("%r cannot %s jobs, and will retry: %s", self, action, error)

    # The timer loop

    async def _timer_loop(self) -> None:
        try:
            while (seconds := await self._tick()) is not None:
                await self._for_timers.wait(seconds)
        except Exception as error:
            self._on_loop_ended(error)
            await self._leave_queue()
            raise
        else:
            await self._leave_queue()
        finally:
            self._claimer.close(is_reusable=False)
            if self._process.is_current:
                self._end_request_loops()
                await self._close_runners()

    async def _tick(self) -> float | None:
        """Do what is due. Return the seconds until the next tick, or None to shut down."""
        dispatcher = self._dispatcher
        now = monotonic()
        with self._lock:
            free = dispatcher.free
            overdue = [self._running[claim.key] for claim in dispatcher.tick(now)]
            if dispatcher.free > free:
                self._for_claims.wake()
            has_grace_ended = now >= dispatcher.stop_at
        if has_grace_ended:
            for running in overdue:
                self._give_back(running)
        elif overdue:
            await self._enforce_time_limit(overdue)
        retry_at = self._replace_runners()
        with self._lock:
            may_exit = dispatcher.may_exit(now)
            tick_at = min(dispatcher.tick_at, retry_at)
            if not has_grace_ended:
                tick_at = min(tick_at, dispatcher.stop_at)
            elif self._error is not None:  # the loop that has failed may never end its job
                give_up_at = dispatcher.stop_at + LEAVE_S
                may_exit |= now >= give_up_at
                tick_at = min(tick_at, give_up_at)
            if dispatcher.send_at < math.inf:
                self._for_sends.wake()
        if dispatcher.is_stopping:
            self._claimer.interrupt()
        return None if may_exit else tick_at - monotonic()

    def _give_back(self, running: _Running) -> None:
        claim, attempt, runner = running
        job_id = claim.ticket.id.decode()
        queue = self._claimer.tickets.queue_name
        logger.warning("job %r is still running, and goes back to the queue %r", job_id, queue)
        change = attempt.abort(None)
        runner.abort()
        self._end(claim, change)

    async def _enforce_time_limit(self, overdue: list[_Running]) -> None:
        # Each child process may take a moment to report its stack.
        await self._call_all([partial(self._fail_overdue, running) for running in overdue])
        if self.is_running:
            for running in overdue:
                self._runners.remove(running.runner)

    def _replace_runners(self) -> float:
        """Start the runners that are missing. Return when to try again."""
        while len(self._runners) < self.options.concurrency and self.is_running:
            try:
                self._add_runner(self._new_runner())
            except RuntimeError as error:
                self._log_cannot_run(error)
                return monotonic() + RETRY_S
        return math.inf

    async def _fail_overdue(self, running: _Running) -> None:
        claim, attempt, runner = running
        stack = []
        try:
            stack = await runner.stack()
        finally:
            failure = Failure.overdue(self.options.time_limit, stack)
            change = attempt.abort(failure.details)
            runner.abort()
            self._end(claim, change)
        self._log_failure(running, failure)

    def _end_request_loops(self) -> None:
        self._is_shutting_down = True
        self._for_sends.wake()
        self._for_leaving.wake()
        self._claimer.interrupt()

    async def _leave_queue(self) -> None:
        self._end_request_loops()
        deadline = max(self._dispatcher.stop_at, monotonic()) + LEAVE_S
        if not await self._leaving.join(deadline):
            logger.warning("%r has stopped without a response from the cluster", self)

    async def _send_last_requests(self) -> None:
        # This starts with the worker, because there may be no thread for it at the shutdown.
        await self._for_leaving.wait()
        try:
            await self._request_loops.join(math.inf)
            await self._send_remaining()
            await self._claimer.revoke()
        except KvorumError as error:
            if len(self._dispatcher):
                logger.warning("%r has stopped, and its claims will expire: %s", self, error)
        finally:
            self._claimer.close(is_reusable=False)

    async def _send_remaining(self) -> None:
        """Make one last try to end each claim, including those of a claim that was in flight."""
        with self._lock:
            self._dispatcher.tick(monotonic())
            writes = []
            while endings := self._dispatcher.next_endings(now=math.inf):
                writes.append(endings)
        for endings in writes:
            try:
                await self._claimer.finish(endings)
            except _TEMPORARY:
                raise
            except KvorumError as error:
                logger.warning("%r cannot finish a job, which will run again: %s", self, error)
            else:
                self._on_written(endings, None)

    async def _close_runners(self) -> None:
        with_children = [each for each in self._runners if isinstance(each, AsyncProcessRunner)]
        await self._call_all([runner.close for runner in with_children])
