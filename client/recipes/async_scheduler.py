"""Runs each firing of a job in one of many processes."""

import logging
from typing import Any, Self

from ...kv.clerk import op
from ...kv.clerk.op import Text
from ..async_link import drive
from ..errors import KeyNotFound, OutcomeUnknown, Overloaded, Unavailable, UsageError
from .async_base import AsyncClerkLike, check_clerk
from .async_job_runner import AsyncJobRunner
from .definitions import BaseScheduler
from .firings import Attempt, ScheduledJob

logger = logging.getLogger("kvorum")


class AsyncScheduler(BaseScheduler[AsyncJobRunner]):
    """Runs functions on a schedule, each firing in one process; see `AsyncClerk.scheduler`.

    An `async with` block calls `start` and `stop`. Jobs may be defined before or after the start.
    """

    def __init__(
        self, clerk: AsyncClerkLike[Any], name: Text = "scheduler", *, ttl: op.Duration = 10.0
    ) -> None:
        check_clerk(clerk, "scheduler")
        super().__init__(name, ttl)
        self._clerk = clerk.with_codec("bytes")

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
        runner = self._latest_runner = AsyncJobRunner(
            self._clerk, self._store, self._jobs, self._ttl
        )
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
