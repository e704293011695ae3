"""Runs each firing of a job in one of many processes."""

import asyncio
import logging
from collections.abc import Callable
from functools import partial
from typing import Any, Self

from ...client.clerk import AsyncClerk
from ...client.errors import KeyNotFound, OutcomeUnknown, Overloaded, Unavailable, UsageError
from ...client.link import drive
from ...client.recipes.base import check_clerk
from ...kv.clerk import op
from ...kv.clerk.op import Text
from ..queue.dispatcher import GRACE_S
from ..queue.keys import delay_ms
from ..runners.calls import check_not_importing
from ..runners.signals import stopping_on_signals
from .definitions import BaseScheduler
from .firings import Attempt, ScheduledJob
from .runs import AsyncJobRunner

logger = logging.getLogger("kvorum")


class AsyncScheduler(BaseScheduler[AsyncJobRunner]):
    """Runs functions on a schedule, each firing in one of the processes that define the job.

    An `async with` block calls `start` and `stop`. Jobs may be defined before or after the start.

    Example:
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
        super().__init__(name, ttl)
        self._clerk = clerk.with_codec("bytes")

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
        `grace` seconds to finish, after which their attempts are lost. A second signal ends the
        grace period.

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
