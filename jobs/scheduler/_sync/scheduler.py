# Generated from jobs/scheduler/scheduler.py by `make generate`. Do not edit.
"""Runs each firing of a job in one of many processes."""

import logging
from collections.abc import Callable
from typing import Any, Self

from ....client._sync.clerk import Clerk
from ....client._sync.link import drive
from ....client.errors import KeyNotFound, OutcomeUnknown, Overloaded, Unavailable, UsageError
from ....client.recipes._sync.base import check_clerk
from ....kv.clerk import op
from ....kv.clerk.op import Text
from ...queue.dispatcher import GRACE_S
from ...queue.keys import delay_ms
from ...runners.calls import check_not_importing
from ...runners.signals import stopping_on_signals
from ..definitions import BaseScheduler
from ..firings import Attempt, ScheduledJob
from .runs import JobRunner

logger = logging.getLogger("kvorum")


class Scheduler(BaseScheduler[JobRunner]):
    """Runs functions on a schedule, each firing in one of the processes that define the job.

    A `with` block calls `start` and `stop`. Jobs may be defined before or after the start.

    Example:
        >>> scheduler = Scheduler(db)
        >>> @scheduler.cron("0 3 * * *", timezone="Europe/Berlin")
        ... def nightly_report(run): ...
        >>> with scheduler:
        ...     serve()

    Args:
        clerk: The `Clerk` whose connections and space the scheduler uses.
        name: Schedulers with the same name share their jobs, under the prefix `name//`.
        ttl: How long a claim outlives a process that has died, in seconds or as a timedelta.

    Raises:
        TypeError: `clerk` is not an instance of `Clerk`.
        ValueError: `ttl` is out of range, or the name contains `//` or ends with `/`.
    """

    def __init__(
        self, clerk: Clerk[Any], name: Text = "scheduler", *, ttl: op.Duration = 10.0
    ) -> None:
        check_clerk(clerk, "Scheduler")
        super().__init__(name, ttl)
        self._clerk = clerk.with_codec("bytes")

    def start(self) -> None:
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
        runner = self._latest_runner = JobRunner(self._clerk, self._store, self._jobs, self._ttl)
        try:
            runner.check_functions()
            for job in list(self._jobs.values()):
                runner.register(job)
        except (OutcomeUnknown, Overloaded, Unavailable) as error:
            logger.warning("the scheduler is waiting for the cluster: %s", error)
        except BaseException:
            runner.stop()
            raise
        runner.start()

    def stop(self, *, timeout: op.Duration | None = None) -> bool:
        """Claim no more firings, and wait for the running ones.

        Returns:
            False if some still run after `timeout` seconds. They keep their claims until they
            finish, the clerk is closed or the process exits.
        """
        runner = self._runner
        if runner is None:
            return True
        runner.stop()
        return runner.join(timeout)

    def wait(self, *, timeout: op.Duration | None = None, grace: op.Duration = GRACE_S) -> bool:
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
        with stopping_on_signals(stop_within, grace_s):
            return runner.join(timeout)

    def jobs(self) -> list[ScheduledJob]:
        """List the jobs that any process has registered."""
        return drive(self._store.jobs(), self._clerk.call)

    def history(self, name: str) -> list[Attempt]:
        """Return the last 1,000 attempts of a job, oldest first."""
        return drive(self._store.history(name), self._clerk.call)

    def trigger(self, name: str) -> None:
        """Add a firing of a job, which some process that defines the job runs as soon as it can.

        This does not wait for the run. If a triggered firing is still waiting, it does nothing.

        Raises:
            KeyNotFound: No process has registered the job.
        """
        if not drive(self._store.trigger(name), self._clerk.call):
            raise KeyNotFound(f"scheduler {self._name!r} has no job named {name!r}")

    def remove(self, name: str) -> bool:
        """Delete the state and the history of a job. Return whether it existed.

        A running attempt loses its claim. Any process that still defines the job, including this
        one, registers it again.
        """
        return drive(self._store.remove(name), self._clerk.call)

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()
