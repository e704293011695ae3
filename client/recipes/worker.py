# Generated from client/recipes/async_worker.py by `python -m tests.unasync`. Do not edit.
"""Runs a handler for each job of a queue.

One task claims jobs whenever a runner is free, and ends the finished attempts in the same write.
The runners call the handler. A supervisor sends what has waited too long, and stops the worker.
"""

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
from .attempts import HOLD_OFF_POLL_S, RETRY_S, Workload
from .background import Group, stopping_on_signals
from .base import ClerkLike
from .claimer import Claimer
from .claims import SURVEY_S, Ending
from .common import deadline_after
from .job import Job

logger = logging.getLogger("kvorum")


class Worker(ProcessLocal):
    """Runs the jobs of a queue in the background; see `Queue.work`.

    Leaving its `with` block calls `stop`.
    """

    def __init__(
        self,
        clerk: ClerkLike[Any],
        claimer: Claimer,
        load: Workload,
        handler: Callable[[Job[Any]], object],
        grace: float,
    ) -> None:
        self._clerk = clerk
        self._claimer = claimer
        self._load = load
        self._handler = handler
        self._grace = grace
        self._process = current_process()
        self._main, self._requests, self._runners = Group(), Group(), Group()

    @property
    def is_running(self) -> bool:
        """Whether the worker claims jobs in this process."""
        return not self._load.is_stopping and self._process.is_current

    def stop(self, *, grace: op.Duration | None = None) -> None:
        """Claim no more jobs, return those that have not started, and wait for the running ones.

        Jobs that still run after `grace`, by default that of `work`, go back to the queue.
        """
        self._load.stop_within(self._grace if grace is None else to_seconds(grace, "grace"))
        if not self._runners.has_caller:  # a handler would wait for itself
            self.wait()

    def wait(self, *, timeout: float | None = None) -> bool:
        """Wait until the worker has stopped. Return False if `timeout` seconds pass first."""
        return not self._process.is_current or self._main.join(deadline_after(timeout))

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self._claimer.tickets.root!r} jobs={len(self._load.held)}>"

    def _start(self) -> None:
        for _ in range(self._load.concurrency):
            self._add_runner()
        self._requests.spawn(self._claim_jobs, "kvorum-worker")
        self._main.spawn(self._supervise, "kvorum-worker")

    def _add_runner(self) -> None:
        self._runners.spawn(self._run_jobs, "kvorum-job")

    def _run_until_signal(self) -> None:
        with stopping_on_signals(partial(self._load.on_signal, self._grace)):
            try:
                self._start()
                self.wait()
            finally:
                self.stop(grace=0)

    def _claim_jobs(self) -> None:
        while self.is_running:
            try:
                self._claim_or_wait()
            except Exception as error:  # noqa: BLE001 - a worker must outlast any outage
                self._claimer.forget_head()  # or other workers would keep making way for it
                self._on_error("claim", error)
                self._claimer.leave()
                self._load.for_claims.wait(RETRY_S)
        self._claimer.leave()

    def _claim_or_wait(self) -> None:
        claimer, load = self._claimer, self._load
        suspect = ticket if (ticket := claimer.look.next) and ticket.is_solo else None
        if (is_held_off := load.is_held_off) or not load.free:
            claimer.leave()
            load.for_claims.wait(HOLD_OFF_POLL_S if is_held_off else None)
        elif suspect and not load.reserve_for(suspect):
            claimer.leave()
            load.for_claims.wait(SURVEY_S)
            claimer.survey()  # another worker may have taken it
        else:
            limit, endings = 1 if suspect else load.limit, load.take_unsent()
            try:
                free = min(load.free, limit)
                claims = claimer.claim(limit, free, endings, is_shared=load.is_shared)
            except BaseException:
                load.send_later(endings, RETRY_S)
                raise
            load.on_sent(endings)
            if returned := load.accept(claims):
                self._send(returned)
                claimer.survey()
            elif claimer.may_sleep and load.free:
                claimer.sleep(math.inf)

    def _run_jobs(self) -> None:
        load = self._load
        while self.is_running:
            if (claim := load.next_claim()) is None:
                load.for_runners.wait()
                continue
            if claim.ticket.is_solo:  # a crash must not count against one that is only passing by
                self._send([claim.mark()])
            job = Job(self._clerk, self._claimer, claim, load.time_limit)
            if load.start(job) and not self._run(job):
                return

    def _run(self, job: Job[Any]) -> bool:
        started_at, error = time.monotonic(), None
        try:
            self._runners.call(partial(self._handler, job))
        except BaseException as failure:
            if self._process.is_current:
                logger.exception("job %r has failed in attempt %d", job.id, job.attempt)
            error = failure
        return self._load.on_handled(job, error, time.monotonic() - started_at)

    def _supervise(self) -> None:
        load, claimer = self._load, self._claimer
        try:
            while not load.is_stopping:
                load.for_supervisor.wait(load.tend(self._send_soon, self._add_runner))
            claimer.interrupt()
            while load.held and time.monotonic() < load.stop_at:
                load.for_supervisor.wait(load.tend(self._send_soon, self._add_runner))
            load.give_up()
            self._runners.cancel()
            self._requests.join(math.inf)
            while endings := load.take_last():
                claimer.finish(endings)
                load.on_sent(endings)
            claimer.revoke()
        except KvorumError as error:
            if load.held:
                logger.warning("%r has stopped, and its claims will expire: %s", self, error)
        finally:
            claimer.close(is_reusable=False)
            load.close()

    def _send_soon(self, endings: list[Ending]) -> None:
        if endings:
            self._requests.spawn(partial(self._send, endings), "kvorum-worker")

    def _send(self, endings: list[Ending]) -> None:
        try:
            self._claimer.finish(endings)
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
