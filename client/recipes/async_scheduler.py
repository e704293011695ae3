"""Runs each firing of a job in one of many processes."""

import logging
from collections.abc import Callable
from datetime import tzinfo
from typing import Any, Self, TypeVar

from ...kv.clerk import op
from ...kv.clerk.op import Text
from ...kv.clerk.op.values import to_milliseconds
from ..errors import KeyNotFound, OutcomeUnknown, Overloaded, Unavailable, UsageError
from ..hints import ProcessLocal
from .async_base import AsyncClerkLike, check_clerk
from .async_job_runner import AsyncJobRunner
from .async_job_store import AsyncJobStore
from .common import check_limits, key_prefix
from .firings import Attempt, Definition, Options, ScheduledJob, takes_run
from .schedules import Cron, Interval, Schedule

logger = logging.getLogger("kvorum")

F = TypeVar("F", bound=Callable[..., object])


class AsyncScheduler(ProcessLocal):
    """Runs functions on a schedule, each firing in one process; see `AsyncClerk.scheduler`.

    An `async with` block calls `start` and `stop`. Jobs may be defined before or after the start.
    """

    def __init__(
        self, clerk: AsyncClerkLike[Any], name: Text = "scheduler", *, ttl: op.Duration = 10.0
    ) -> None:
        check_clerk(clerk, "scheduler")
        to_milliseconds(ttl)
        self._store = AsyncJobStore(clerk, name)
        self._name = name
        self._ttl = ttl
        self._jobs: dict[str, Definition] = {}
        self._latest_runner: AsyncJobRunner | None = None

    def cron(
        self,
        expression: str,
        *,
        timezone: str | tzinfo = "UTC",
        name: str | None = None,
        at_most_once: bool = False,
        max_attempts: int | None = 10,
        overlap: bool = False,
        coalesce: bool = True,
        time_limit: op.Duration | None = None,
    ) -> Callable[[F], F]:
        """Return a decorator that runs a function at the times of a cron expression.

        The function takes either no argument or an `AsyncRun`, and may be a coroutine function. If
        it raises an exception, that is logged and recorded, and the firing is not retried.

        Args:
            expression: Five fields as in a crontab, six with seconds first, or a nickname such as
                `@daily`.
            timezone: The time zone of the expression, such as "Europe/Berlin".
            name: What identifies the job in all processes. The default is the function's name.
            at_most_once: Never retry a firing. This is the same as `max_attempts=1`.
            max_attempts: Give up a firing when this many attempts have been lost, because their
                processes died or lost their leases. None never gives up.
            overlap: Start a firing even while an earlier one is running.
            coalesce: Run missed firings as one. If False, each of them runs, oldest first.
            time_limit: An attempt is lost when it has run this long. The function is not
                interrupted, but its fence fails.

        Raises:
            ValueError: An argument is invalid, or this scheduler already has a job of that name.
            TypeError: The function needs more than one argument.
        """
        options = Options(1 if at_most_once else max_attempts, overlap, coalesce, time_limit)
        return self._decorator(name, Cron(expression, timezone), options)

    def every(
        self,
        interval: op.Duration,
        *,
        name: str | None = None,
        at_most_once: bool = False,
        max_attempts: int | None = 10,
        overlap: bool = False,
        coalesce: bool = True,
        time_limit: op.Duration | None = None,
    ) -> Callable[[F], F]:
        """Return a decorator that runs a function once per interval, in seconds or as a timedelta.

        The job fires at the multiples of the interval since 1970, so `every(3600)` fires on the
        hour. The other arguments and the exceptions are those of `cron`.
        """
        options = Options(1 if at_most_once else max_attempts, overlap, coalesce, time_limit)
        return self._decorator(name, Interval(interval), options)

    async def start(self) -> None:
        """Register the jobs, and start running them in the background.

        If the cluster is unavailable, this logs a warning, and the jobs start when it returns. A
        forked child runs no jobs until it calls `start` itself.

        Raises:
            UsageError: The scheduler is already running in this process.
            PermissionDenied: The user cannot read and write the scheduler's keys.
        """
        if self.is_running:
            raise UsageError(f"{self!r} is already running")
        runner = self._latest_runner = AsyncJobRunner(self._store, self._jobs, self._ttl)
        try:
            for job in list(self._jobs.values()):
                await runner.register(job)
        except (OutcomeUnknown, Overloaded, Unavailable) as error:
            logger.warning("the scheduler is waiting for the cluster: %s", error)
        except BaseException:
            runner.stop()
            raise
        runner.start()

    async def stop(self, *, timeout: float | None = None) -> bool:
        """Claim no more firings, and wait for the running ones.

        Returns:
            False if some still run after `timeout` seconds. They keep their claims until they
            finish, the clerk is closed or the process exits.
        """
        if runner := self._runner:
            runner.stop()
        return await self.wait(timeout=timeout)

    async def wait(self, *, timeout: float | None = None) -> bool:
        """Wait until the scheduler has stopped, in a process that does nothing but run jobs.

        Returns:
            False if it is still running after `timeout` seconds.
        """
        runner = self._runner
        return runner is None or await runner.join(timeout)

    @property
    def is_running(self) -> bool:
        """Whether the scheduler claims firings in this process."""
        return self._runner is not None and not self._runner.is_stopping

    async def jobs(self) -> list[ScheduledJob]:
        """List the jobs that any process has registered."""
        drafts = await self._store.load_all()
        return [draft.state.status(draft.name) for draft in drafts if draft.stored]

    async def history(self, name: str) -> list[Attempt]:
        """Return the last 1,000 attempts of a job, oldest first."""
        return await self._store.history(name)

    async def trigger(self, name: str) -> None:
        """Add a firing of a job, which some process that defines the job runs as soon as it can.

        This does not wait for the run. If a triggered firing is still waiting, it does nothing.

        Raises:
            KeyNotFound: No process has registered the job.
        """
        while True:
            draft = await self._store.load(name)
            if draft.stored is None:
                raise KeyNotFound(f"scheduler {self._name!r} has no job named {name!r}")
            draft.state.triggered_ms = draft.state.triggered_ms or draft.now_ms
            if await self._store.save(draft):
                return

    async def remove(self, name: str) -> bool:
        """Delete the state and the history of a job. Return whether it existed.

        A running attempt loses its claim. Any process that still defines the job, including this
        one, registers it again.
        """
        return await self._store.remove(name)

    async def __aenter__(self) -> Self:
        await self.start()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.stop()

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self._name!r} jobs={len(self._jobs)}>"

    @property
    def _runner(self) -> AsyncJobRunner | None:
        runner = self._latest_runner
        return runner if runner and runner.process.is_current else None

    def _decorator(
        self, name: str | None, schedule: Schedule, options: Options
    ) -> Callable[[F], F]:
        check_limits(self._ttl, options.max_attempts, options.time_limit)

        def define(function: F) -> F:
            job = name or getattr(function, "__name__", "<lambda>")
            if job == "<lambda>" or not isinstance(job, str):
                raise ValueError(f'{function!r} needs a job name; pass name="..."')
            if job in self._jobs:
                raise ValueError(f'{self!r} already has a job named {job!r}; pass name="..."')
            key_prefix(job, b"")  # checks the name
            self._jobs[job] = Definition(job, function, takes_run(function), schedule, options)
            if runner := self._runner:
                runner.wake()
            return function

        return define
