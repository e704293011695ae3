"""Runs each firing of a job in one of many processes."""

import asyncio
import logging
from collections.abc import Callable
from datetime import tzinfo
from functools import partial
from typing import Any, Self

from ...client.clerk import AsyncClerk
from ...client.errors import KeyNotFound, OutcomeUnknown, Overloaded, Unavailable, UsageError
from ...client.hints import ProcessLocal
from ...client.link import drive
from ...client.recipes.base import check_clerk
from ...client.recipes.common import key_prefix
from ...concurrency.threads import check_uwsgi_allows_threads
from ...kv.clerk import op
from ...kv.clerk.op import Text
from ...kv.clerk.op.values import to_milliseconds
from ..common import check_limits
from ..queue.dispatcher import GRACE_S
from ..queue.keys import delay_ms
from ..runners.calls import UnusableFunction, check_can_start_children, check_not_importing
from ..runners.signals import stopping_on_signals
from .firings import Attempt, Definition, Options, ScheduledJob, takes_run
from .keys import JobStore
from .runs import AsyncJobRunner
from .schedules import Cron, Interval, Schedule

logger = logging.getLogger("kvorum")


class AsyncScheduler(ProcessLocal):
    """Runs functions on a schedule, each firing in one of the processes that define the job.

    An `async with` block calls `start` and `stop`. Jobs may be defined before or after the start.

    Examples:
        >>> scheduler = AsyncScheduler(db)
        >>> @scheduler.cron("0 3 * * *", timezone="Europe/Berlin")
        ... async def nightly_report(run): ...
        >>> async with scheduler:
        ...     await serve()

    Args:
        clerk: The `AsyncClerk` whose connections and space the scheduler uses.
        name: Schedulers with the same name share their jobs, under the prefix `name//`.
        ttl: How long a claim outlives a process that has died, in seconds or as a timedelta.

    Raises:
        TypeError: `clerk` is not an instance of `AsyncClerk`.
        ValueError: `ttl` is out of range, or the name contains `//` or ends with `/`.
    """

    def __init__(
        self, clerk: AsyncClerk[Any], name: Text = "scheduler", *, ttl: op.Duration = 10.0
    ) -> None:
        check_clerk(clerk, "AsyncScheduler")
        to_milliseconds(ttl)
        self._clerk = clerk.with_codec("bytes")
        self._name = name
        self._ttl = ttl
        self._jobs: dict[str, Definition] = {}
        self._store = JobStore(name)
        self._latest_runner: AsyncJobRunner | None = None

    @property
    def is_running(self) -> bool:
        """Whether the scheduler claims firings in this process."""
        return self._runner is not None and not self._runner.is_stopping

    def cron[F: Callable[..., object]](  # noqa: PLR0913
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
        processes: bool = False,
    ) -> Callable[[F], F]:
        """Return a decorator that runs a function at the times of a cron expression.

        The function takes either no argument or the `AsyncRun`, and may be a coroutine function. If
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
            time_limit: A firing fails when its attempt has run this long, and is not retried. A
                child process is then killed, and a coroutine is cancelled. A thread continues, but
                its fence fails.
            processes: Run each attempt in a child process, which imports the function's module.
                The function may then hold the GIL or crash. A frozen application cannot use this.

        Raises:
            ValueError: An argument is invalid, or this scheduler already has a job of that name.
            TypeError: The function needs more than one argument, or cannot be sent to a child.
        """
        attempts = 1 if at_most_once else max_attempts
        options = Options(attempts, overlap, coalesce, time_limit, processes)
        return self._decorator(name, Cron(expression, timezone), options)

    def every[F: Callable[..., object]](
        self,
        interval: op.Duration,
        *,
        name: str | None = None,
        at_most_once: bool = False,
        max_attempts: int | None = 10,
        overlap: bool = False,
        coalesce: bool = True,
        time_limit: op.Duration | None = None,
        processes: bool = False,
    ) -> Callable[[F], F]:
        """Return a decorator that runs a function once per interval, in seconds or as a timedelta.

        The job fires at the multiples of the interval since 1970, so `every(3600)` fires on the
        hour. The other arguments and the exceptions are those of `cron`.
        """
        attempts = 1 if at_most_once else max_attempts
        options = Options(attempts, overlap, coalesce, time_limit, processes)
        return self._decorator(name, Interval(interval), options)

    async def start(self) -> None:
        """Register the jobs, and start running them in the background.

        If the cluster is unavailable, this logs a warning, and the jobs start when it returns. A
        forked child runs no jobs until it calls `start` itself.

        Raises:
            UsageError: The scheduler is already running in this process.
            PermissionDenied: The user cannot read and write the scheduler's keys.
            TypeError: A child process cannot load a job that has `processes=True`.
        """
        check_not_importing("start")
        check_uwsgi_allows_threads()
        if self.is_running:
            raise UsageError(f"{self!r} is already running")
        runner = self._latest_runner = AsyncJobRunner(
            self._clerk, self._store, self._jobs, self._ttl
        )
        try:
            await runner.check_functions()
            for job in list(self._jobs.values()):
                await runner.register(job)
        except (OutcomeUnknown, Overloaded, Unavailable) as error:
            logger.warning("the scheduler is waiting for the cluster: %s", error)
        except BaseException:
            runner.stop()
            raise
        runner.start()

    async def stop(self, *, timeout: op.Duration | None = None) -> bool:
        """Claim no more firings, and wait for the running ones.

        Returns:
            False if some still run after `timeout` seconds. They keep their claims until they
            finish, the clerk is closed or the process exits.
        """
        runner = self._runner
        if runner is None:
            return True
        runner.stop()
        return await runner.join(timeout)

    async def wait(
        self, *, timeout: op.Duration | None = None, grace: op.Duration = GRACE_S
    ) -> bool:
        """Wait until the scheduler has stopped, in a process that does nothing but run jobs.

        On the main thread, SIGTERM and Ctrl-C stop the scheduler. The runs in progress then get
        `grace` seconds to finish, after which their attempts are lost. A second signal, at least
        one second later, ends the grace period.

        Returns:
            False if it is still running after `timeout` seconds.
        """
        grace_s = delay_ms(grace, "grace") / 1000
        runner = self._runner
        if runner is None:
            return True
        stop_within: Callable[[float], object] = runner.stop
        # async-only: begin
        # A signal handler may interrupt the event loop anywhere.
        stop_within = partial(asyncio.get_running_loop().call_soon_threadsafe, runner.stop)
        # async-only: end
        with stopping_on_signals(stop_within, grace_s):
            return await runner.join(timeout)

    async def jobs(self) -> list[ScheduledJob]:
        """List the jobs that any process has registered."""
        return await drive(self._store.jobs(), self._clerk.call)

    async def history(self, name: str) -> list[Attempt]:
        """Return the last 1,000 attempts of a job, oldest first."""
        return await drive(self._store.history(name), self._clerk.call)

    async def trigger(self, name: str) -> None:
        """Add a firing of a job, which some process that defines the job runs as soon as it can.

        This does not wait for the run. If a triggered firing is still waiting, it does nothing.

        Raises:
            KeyNotFound: No process has registered the job.
        """
        if not await drive(self._store.trigger(name), self._clerk.call):
            raise KeyNotFound(f"scheduler {self._name!r} has no job named {name!r}")

    async def remove(self, name: str) -> bool:
        """Delete the state and the history of a job. Return whether it existed.

        A running attempt loses its claim. Any process that still defines the job, including this
        one, registers it again.
        """
        return await drive(self._store.remove(name), self._clerk.call)

    async def __aenter__(self) -> Self:
        await self.start()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.stop()

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self._name!r} jobs={len(self._jobs)}>"

    def _decorator[F: Callable[..., object]](
        self, name: str | None, schedule: Schedule, options: Options
    ) -> Callable[[F], F]:
        check_limits(self._ttl, options.max_attempts, options.time_limit)
        if options.processes:
            check_can_start_children()

        def define(function: F) -> F:
            job = name or getattr(function, "__name__", "<lambda>")
            if job == "<lambda>" or not isinstance(job, str):
                raise ValueError(f'{function!r} needs a job name; pass name="..."')
            if job in self._jobs:
                raise ValueError(f'{self!r} already has a job named {job!r}; pass name="..."')
            key_prefix(job, b"")  # checks the name
            # Pickling must wait, because a decorated function is not in its module yet.
            if options.processes and "<" in getattr(function, "__qualname__", ""):
                raise UnusableFunction(function, "it is a lambda or a local function")
            self._jobs[job] = Definition(job, function, takes_run(function), schedule, options)
            if runner := self._runner:
                runner.wake()
            return function

        return define

    @property
    def _runner(self) -> AsyncJobRunner | None:
        runner = self._latest_runner
        return runner if runner and runner.process.is_current else None
