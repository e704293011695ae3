"""Runs a handler for each job of a queue.

One task claims jobs whenever a runner is free, and ends the finished attempts in the same write.
The runners call the handler. A supervisor sends what has waited too long, and stops the worker.
"""

import asyncio
import logging
import math
import os
import time
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any, Self

from ...kv.clerk import op
from ..errors import ClerkClosed, KvorumError
from ..hints import ProcessLocal
from .async_base import AsyncClerkLike, deadline_after
from .async_claimer import BATCH_MAX, CLAIM_EXPIRED, SURVEY_S, AsyncClaimer, Claim, Ending
from .async_job import AsyncJob
from .background import AsyncGroup, AsyncWakeups, stopping_on_signals
from .tickets import Step

logger = logging.getLogger("kvorum")

BATCH_S = 0.07
"""A runner claims ahead for this long, and a completion waits this long to share that write."""

HOARD_S = 0.2
"""Claimed jobs that have not started after this long go back to the queue."""

RETRY_S = 1.0
"""The pause after a failed request."""


class AsyncWorker(ProcessLocal):
    """Runs the jobs of a queue in the background; see `AsyncQueue.work`.

    Leaving its `async with` block calls `stop`.
    """

    def __init__(
        self,
        clerk: AsyncClerkLike[Any],
        claimer: AsyncClaimer,
        handler: Callable[[AsyncJob[Any]], object],
        *,
        concurrency: int,
        grace: float,
        time_limit: float,
    ) -> None:
        self._clerk = clerk
        self._claimer = claimer
        self._handler = handler
        self._concurrency = concurrency
        self._grace = grace
        self._time_limit = time_limit
        self._process = os.getpid()
        self._stop_at = math.inf  # when the grace period ends; infinite until it is told to stop
        self._is_stopping = False
        self._job_s = HOARD_S  # a moving average of the handler's duration
        self._claimed_at = 0.0
        self._solo: Claim | None = None  # the latest job that had to run alone
        # Threads share these without a lock. Whoever removes an item is responsible for it.
        self._unstarted = deque[Claim]()
        self._running: dict[bytes, AsyncJob[Any]] = {}
        self._unsent = deque[tuple[float, Ending]]()  # each with when it must be sent
        self._busy: set[bytes] = set()  # the jobs that have or await a runner
        self._held: set[bytes] = set()  # the jobs whose ending the cluster has not confirmed
        self._main, self._requests, self._runners = AsyncGroup(), AsyncGroup(), AsyncGroup()
        self._for_claims, self._for_runners = AsyncWakeups(), AsyncWakeups()
        self._for_supervisor = AsyncWakeups()

    @property
    def is_running(self) -> bool:
        """Whether the worker claims jobs in this process."""
        return not self._is_stopping and self._process == os.getpid()

    async def stop(self, *, grace: op.Duration | None = None) -> None:
        """Claim no more jobs, return those that have not started, and wait for the running ones.

        Jobs that still run after `grace`, by default that of `work`, go back to the queue.
        """
        self._stop_within(self._grace if grace is None else op.to_seconds(grace, "grace"))
        if not self._runners.has_caller:  # a handler would wait for itself
            await self.wait()

    async def wait(self, *, timeout: float | None = None) -> bool:
        """Wait until the worker has stopped. Return False if `timeout` seconds pass first."""
        return self._process != os.getpid() or await self._main.join(deadline_after(timeout))

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.stop()

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self._claimer.tickets.root!r} jobs={len(self._busy)}>"

    @property
    def _active(self) -> set[bytes]:
        return self._busy & self._held

    def _start(self) -> None:
        for _ in range(self._concurrency):
            self._runners.spawn(self._run_jobs, "kvorum-job")
        self._requests.spawn(self._claim_jobs, "kvorum-worker")
        self._main.spawn(self._supervise, "kvorum-worker")

    async def _run_until_signal(self) -> None:
        with stopping_on_signals(
            lambda: self._stop_within(0 if self._is_stopping else self._grace)
        ):
            self._start()
            try:
                await self.wait()
            finally:
                await self.stop(grace=0)

    def _stop_within(self, seconds: float) -> None:
        self._is_stopping, self._stop_at = True, min(self._stop_at, time.monotonic() + seconds)
        self._for_supervisor.wake()

    # Claiming

    async def _claim_jobs(self) -> None:
        while not self._is_stopping:
            try:
                await self._claim_or_wait()
            except ClerkClosed:
                self._stop_within(0)
            except Exception as error:  # noqa: BLE001 - a worker must outlast any outage
                logger.warning("%r cannot claim jobs, and will retry: %s", self, error)
                await self._claimer.leave()
                await self._for_claims.wait(RETRY_S)
        await self._claimer.leave()

    async def _claim_or_wait(self) -> None:
        claimer, free = self._claimer, self._concurrency - len(self._busy)
        is_solo = (ticket := claimer.look.next) is not None and ticket.is_solo
        if free <= 0 or (self._solo and self._solo.key in self._active):
            await claimer.leave()
            await self._for_claims.wait()
        elif is_solo and self._active:
            await claimer.leave()
            await self._for_claims.wait(SURVEY_S)
            await claimer.survey()  # another worker may have taken it
        else:
            ahead = self._concurrency * int(BATCH_S / max(self._job_s, BATCH_S / BATCH_MAX))
            limit = 1 if is_solo else min(free + ahead, BATCH_MAX)
            endings = self._take_unsent()
            try:
                claims = await claimer.claim(limit, min(free, limit), endings)
            except BaseException:
                self._send_later(endings, RETRY_S)
                raise
            self._on_sent(endings)
            await self._accept(claims)
            if claimer.may_sleep and not self._solo and len(self._busy) < self._concurrency:
                await claimer.sleep(math.inf)

    async def _accept(self, claims: list[Claim]) -> None:
        """Pass claims to the runners, up to the first job that must run alone and would not."""
        count = next((at for at, claim in enumerate(claims) if claim.ticket.is_solo), len(claims))
        self._solo = claims[0] if len(claims) == 1 and not (count or self._held) else None
        accepted, returned = (claims, []) if self._solo else (claims[:count], claims[count:])
        self._held.update([claim.key for claim in claims])
        self._busy.update([claim.key for claim in accepted])
        self._claimed_at = time.monotonic()
        self._unstarted += accepted
        self._for_runners.wake(min(len(accepted), self._concurrency))
        if accepted:
            self._for_supervisor.wake()
        if returned:
            await self._send([self._return(claim) for claim in returned])
            await self._claimer.survey()

    # Running

    async def _run_jobs(self) -> None:
        while not self._is_stopping and self._process == os.getpid():
            try:
                claim = self._unstarted.popleft()
            except IndexError:
                await self._for_runners.wait()
            else:
                await self._run(claim)
                # async-only: begin
                await asyncio.sleep(0)  # a handler that never waits would starve the supervisor
                # async-only: end

    async def _run(self, claim: Claim) -> None:
        job = AsyncJob(self._clerk, self._claimer, claim, self._time_limit, owns_lease=False)
        started_at, error = time.monotonic(), None
        self._running[claim.key] = job
        if self._is_stopping or job.is_lost:
            self._end(job, self._return(claim).step)
        else:
            try:
                await self._runners.call(partial(self._handler, job))
            # async-only: begin
            except asyncio.CancelledError:
                raise
            # async-only: end
            except BaseException as failure:
                if self._process == os.getpid():
                    logger.exception("job %r has failed in attempt %d", job.id, job.attempt)
                error = failure
            self._job_s += (time.monotonic() - started_at - self._job_s) / 4
            self._end_if_overdue(job)
            self._end(job, job._step_after(error))  # noqa: SLF001
        self._busy.discard(claim.key)
        if len(self._busy) < self._concurrency:
            self._for_claims.wake()

    def _end(self, job: AsyncJob[Any], step: Step | None) -> None:
        """End a running attempt, unless that has happened. A step of None has been taken."""
        claim, job._deadline = job._claim, 0  # noqa: SLF001
        if self._running.pop(claim.key, None) is None:
            return
        if step is None:
            self._held.discard(claim.key)
        else:
            self._send_later([Ending(claim.lease.id, step)], BATCH_S)
        if self._is_stopping:
            self._for_supervisor.wake()

    def _end_if_overdue(self, job: AsyncJob[Any]) -> None:
        if 0 < job._deadline <= time.monotonic() and not job._is_finished:  # noqa: SLF001
            logger.error("job %r has exceeded its time limit of %g s", job.id, self._time_limit)
            self._end(job, job._failure(CLAIM_EXPIRED))  # noqa: SLF001

    def _return(self, claim: Claim) -> Ending:
        return Ending(claim.lease.id, self._claimer.tickets.requeue(claim.key))

    # Supervising

    async def _supervise(self) -> None:
        while not self._is_stopping:
            await self._for_supervisor.wait(self._tend())
        self._claimer.interrupt()
        self._for_claims.wake()
        while self._active and (left := self._stop_at - time.monotonic()) > 0:
            await self._for_supervisor.wait(min(self._tend() or BATCH_S, left, BATCH_S))
        for job in list(self._running.values()):
            logger.warning("job %r is still running, and goes back to the queue", job.id)
            self._end(job, self._return(job._claim).step)  # noqa: SLF001
        self._for_runners.wake(self._concurrency)
        self._runners.cancel()
        await self._requests.join(math.inf)
        self._return_unstarted()
        with suppress(KvorumError):  # the jobs return when the lease expires
            while endings := self._take_unsent():
                await self._claimer.finish(endings)
            await self._claimer.revoke()
        self._claimer.close(is_reusable=False)

    def _tend(self) -> float | None:
        """Do what is due, and return the seconds until something else may be."""
        now, times = time.monotonic(), list[float]()
        if self._time_limit < math.inf and self._busy:
            for job in (jobs := list(self._running.values())):
                self._end_if_overdue(job)
            times += now + self._time_limit, *(job._deadline for job in jobs if job._deadline > now)  # noqa: SLF001
        if self._unstarted and (self._is_stopping or now >= self._claimed_at + HOARD_S):
            self._job_s = max(self._job_s, HOARD_S)
            self._return_unstarted()
        elif self._unstarted:
            times.append(self._claimed_at + HOARD_S)
        while (send_at := min([at for at, _ in self._unsent.copy()], default=math.inf)) <= now:
            self._requests.spawn(partial(self._send, self._take_unsent()), "kvorum-worker")
        until = min([*times, send_at])
        return None if until == math.inf else until - now

    def _return_unstarted(self) -> None:
        with suppress(IndexError):
            while True:
                claim = self._unstarted.pop()
                self._unsent.append((0, self._return(claim)))
                self._busy.discard(claim.key)
        self._for_claims.wake()

    def _take_unsent(self) -> list[Ending]:
        endings: list[Ending] = []
        with suppress(IndexError):
            while len(endings) < BATCH_MAX:
                endings.append(self._unsent.popleft()[1])
        return endings

    def _send_later(self, endings: list[Ending], seconds: float) -> None:
        send_at = time.monotonic() + seconds
        self._unsent += [(send_at, ending) for ending in endings]
        with suppress(IndexError):
            if self._unsent[0][0] >= send_at:  # or the supervisor already waits for an earlier time
                self._for_supervisor.wake()

    async def _send(self, endings: list[Ending]) -> None:
        try:
            if endings:
                await self._claimer.finish(endings)
        except KvorumError as error:
            logger.warning("%r cannot finish jobs, and will retry: %s", self, error)
            self._send_later(endings, RETRY_S)
        else:
            self._on_sent(endings)
            self._for_claims.wake()

    def _on_sent(self, endings: list[Ending]) -> None:
        self._held.difference_update([step.key for _, step in endings])
