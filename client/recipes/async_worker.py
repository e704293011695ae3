"""Runs a handler for each job of a queue.

One task claims jobs whenever a runner is free, and ends the finished attempts in the same write.
The runners call the handler. A supervisor sends what has waited too long, and stops the worker.
"""

import asyncio
import logging
import math
import time
from collections.abc import Callable
from functools import partial
from typing import Any, Self

from ...actors.clerk.forks import current_process
from ...kv.clerk import op
from ...kv.clerk.op.values import to_seconds
from ..errors import ClerkClosed, KvorumError
from ..hints import ProcessLocal
from .async_base import AsyncClerkLike
from .async_claimer import AsyncClaimer
from .async_job import AsyncJob
from .attempts import HOLD_OFF_POLL_S, RETRY_S, Workload
from .background import AsyncGroup, stopping_on_signals
from .claims import SURVEY_S, Ending
from .common import deadline_after

logger = logging.getLogger("kvorum")


class AsyncWorker(ProcessLocal):
    """Runs the jobs of a queue in the background; see `AsyncQueue.work`.

    Leaving its `async with` block calls `stop`.
    """

    def __init__(
        self,
        clerk: AsyncClerkLike[Any],
        claimer: AsyncClaimer,
        load: Workload,
        handler: Callable[[AsyncJob[Any]], object],
        grace: float,
    ) -> None:
        self._clerk = clerk
        self._claimer = claimer
        self._load = load
        self._handler = handler
        self._grace = grace
        self._process = current_process()
        self._main, self._requests, self._runners = AsyncGroup(), AsyncGroup(), AsyncGroup()

    @property
    def is_running(self) -> bool:
        """Whether the worker claims jobs in this process."""
        return not self._load.is_stopping and self._process.is_current

    async def stop(self, *, grace: op.Duration | None = None) -> None:
        """Claim no more jobs, return those that have not started, and wait for the running ones.

        Jobs that still run after `grace`, by default that of `work`, go back to the queue.
        """
        self._load.stop_within(self._grace if grace is None else to_seconds(grace, "grace"))
        if not self._runners.has_caller:  # a handler would wait for itself
            await self.wait()

    async def wait(self, *, timeout: float | None = None) -> bool:
        """Wait until the worker has stopped. Return False if `timeout` seconds pass first."""
        return not self._process.is_current or await self._main.join(deadline_after(timeout))

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.stop()

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self._claimer.tickets.root!r} jobs={len(self._load.held)}>"

    def _start(self) -> None:
        for _ in range(self._load.concurrency):
            self._add_runner()
        self._requests.spawn(self._claim_jobs, "kvorum-worker")
        self._main.spawn(self._supervise, "kvorum-worker")

    def _add_runner(self) -> None:
        self._runners.spawn(self._run_jobs, "kvorum-job")

    async def _run_until_signal(self) -> None:
        with stopping_on_signals(partial(self._load.on_signal, self._grace)):
            try:
                self._start()
                await self.wait()
            finally:
                await self.stop(grace=0)

    async def _claim_jobs(self) -> None:
        while self.is_running:
            try:
                await self._claim_or_wait()
            except Exception as error:  # noqa: BLE001 - a worker must outlast any outage
                self._claimer.forget_head()  # or other workers would keep making way for it
                self._on_error("claim", error)
                await self._claimer.leave()
                await self._load.for_claims.wait(RETRY_S)
        await self._claimer.leave()

    async def _claim_or_wait(self) -> None:
        claimer, load = self._claimer, self._load
        suspect = ticket if (ticket := claimer.look.next) and ticket.is_solo else None
        if (is_held_off := load.is_held_off) or not load.free:
            await claimer.leave()
            await load.for_claims.wait(HOLD_OFF_POLL_S if is_held_off else None)
        elif suspect and not load.reserve_for(suspect):
            await claimer.leave()
            await load.for_claims.wait(SURVEY_S)
            await claimer.survey()  # another worker may have taken it
        else:
            limit, endings = 1 if suspect else load.limit, load.take_unsent()
            try:
                free = min(load.free, limit)
                claims = await claimer.claim(limit, free, endings, is_shared=load.is_shared)
            except BaseException:
                load.send_later(endings, RETRY_S)
                raise
            load.on_sent(endings)
            if returned := load.accept(claims):
                await self._send(returned)
                await claimer.survey()
            elif claimer.may_sleep and load.free:
                await claimer.sleep(math.inf)

    async def _run_jobs(self) -> None:
        load = self._load
        while self.is_running:
            if (claim := load.next_claim()) is None:
                await load.for_runners.wait()
                continue
            if claim.ticket.is_solo:  # a crash must not count against one that is only passing by
                await self._send([claim.mark()])
            job = AsyncJob(self._clerk, self._claimer, claim, load.time_limit)
            if load.start(job) and not await self._run(job):
                return
            # async-only: begin
            await asyncio.sleep(0)  # a handler that never waits would starve the supervisor
            # async-only: end

    async def _run(self, job: AsyncJob[Any]) -> bool:
        started_at, error = time.monotonic(), None
        try:
            await self._runners.call(partial(self._handler, job))
        except BaseException as failure:
            # async-only: begin
            if isinstance(failure, asyncio.CancelledError) or not self._process.is_current:
                raise  # which also lets a forked child leave the event loop
            # async-only: end
            if self._process.is_current:
                logger.exception("job %r has failed in attempt %d", job.id, job.attempt)
            error = failure
        return self._load.on_handled(job, error, time.monotonic() - started_at)

    async def _supervise(self) -> None:
        load, claimer = self._load, self._claimer
        try:
            while not load.is_stopping:
                await load.for_supervisor.wait(load.tend(self._send_soon, self._add_runner))
            claimer.interrupt()
            while load.held and time.monotonic() < load.stop_at:
                await load.for_supervisor.wait(load.tend(self._send_soon, self._add_runner))
            load.give_up()
            self._runners.cancel()
            await self._requests.join(math.inf)
            while endings := load.take_last():
                await claimer.finish(endings)
                load.on_sent(endings)
            await claimer.revoke()
        except KvorumError as error:
            if load.held:
                logger.warning("%r has stopped, and its claims will expire: %s", self, error)
        finally:
            claimer.close(is_reusable=False)
            load.close()

    def _send_soon(self, endings: list[Ending]) -> None:
        if endings:
            self._requests.spawn(partial(self._send, endings), "kvorum-worker")

    async def _send(self, endings: list[Ending]) -> None:
        try:
            await self._claimer.finish(endings)
        except KvorumError as error:
            self._load.send_later(endings, RETRY_S)
            self._on_error("finish", error)
        else:
            self._load.on_sent(endings)
            self._load.for_claims.wake()

    def _on_error(self, action: str, error: Exception) -> None:
        if isinstance(error, ClerkClosed):
            self._load.stop_within(0)
        else:
            logger.warning("%r cannot %s jobs, and will retry: %s", self, action, error)
