"""The job definitions and the state that the blocking and the asyncio scheduler have in common."""

import math
from collections.abc import Callable, Mapping
from datetime import tzinfo
from typing import Generic, TypeVar

from ...client.hints import ProcessLocal
from ...client.recipes.common import L, LeaseHolder, key_prefix
from ...client.watch import BaseWatch
from ...concurrency.forks import current_process
from ...kv.clerk import op
from ...kv.clerk.op import Text
from ...kv.clerk.op.values import to_milliseconds
from ...kv.commands.transaction import Compare
from ...platforms.clocks import monotonic
from ..common import check_limits, process_name
from ..runners.calls import RunArgument, UnusableFunction
from ..wakeups import AsyncWakeups, Wakeups
from .firings import Definition, Options, takes_run
from .keys import JobStore
from .schedules import Cron, Interval, Schedule

F = TypeVar("F", bound=Callable[..., object])
R = TypeVar("R", bound="BaseRunner")


class BaseRunner:
    """The state of a scheduler from one `start` until the next `stop`."""

    def __init__(self, store: JobStore, jobs: Mapping[str, Definition], ttl: op.Duration) -> None:
        self.process = current_process()
        self.is_stopping = False
        self._store = store
        self._jobs = jobs
        self._ttl = ttl
        self._holder = process_name()
        self._since_ms: dict[str, int] = {}  # when this process registered each job
        self._watch: BaseWatch | None = None
        self._abort_at = math.inf  # when the grace period ends, on the monotonic clock
        self._supervisors: set[AsyncWakeups | Wakeups] = set()  # one for each run in progress

    def wake(self) -> None:
        """Look for new definitions."""
        if self._watch is not None:
            self._watch.request_progress()

    def stop(self, grace: float = math.inf) -> None:
        """Claim no more firings, and abort the runs that are in progress after `grace` seconds."""
        self._abort_at = min(self._abort_at, monotonic() + grace)
        for supervisor in self._supervisors.copy():
            supervisor.wake()
        self.is_stopping = True
        if self._watch is not None:
            self._watch.close()


class BaseScheduler(ProcessLocal, Generic[R]):
    """The jobs that a process has defined, and the runner that claims their firings."""

    def __init__(self, name: Text, ttl: op.Duration) -> None:
        to_milliseconds(ttl)
        self._name = name
        self._ttl = ttl
        self._jobs: dict[str, Definition] = {}
        self._store = JobStore(name)
        self._latest_runner: R | None = None

    @property
    def is_running(self) -> bool:
        """Whether the scheduler claims firings in this process."""
        return self._runner is not None and not self._runner.is_stopping

    def cron(  # noqa: PLR0913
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

        The function takes either no argument or a `Run` (an `AsyncRun` in an `AsyncScheduler`), and
        may be a coroutine function. If it raises an exception, that is logged and recorded, and the
        firing is not retried.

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
                The function may then hold the GIL or crash.

        Raises:
            ValueError: An argument is invalid, or this scheduler already has a job of that name.
            TypeError: The function needs more than one argument, or cannot be sent to a child.
        """
        attempts = 1 if at_most_once else max_attempts
        options = Options(attempts, overlap, coalesce, time_limit, processes)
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
        processes: bool = False,
    ) -> Callable[[F], F]:
        """Return a decorator that runs a function once per interval, in seconds or as a timedelta.

        The job fires at the multiples of the interval since 1970, so `every(3600)` fires on the
        hour. The other arguments and the exceptions are those of `cron`.
        """
        attempts = 1 if at_most_once else max_attempts
        options = Options(attempts, overlap, coalesce, time_limit, processes)
        return self._decorator(name, Interval(interval), options)

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self._name!r} jobs={len(self._jobs)}>"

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
            # Pickling must wait, because a decorated function is not in its module yet.
            if options.processes and "<" in getattr(function, "__qualname__", ""):
                raise UnusableFunction(function, "it is a lambda or a local function")
            self._jobs[job] = Definition(job, function, takes_run(function), schedule, options)
            if runner := self._runner:
                runner.wake()
            return function

        return define

    @property
    def _runner(self) -> R | None:
        runner = self._latest_runner
        return runner if runner and runner.process.is_current else None


class BaseRun(LeaseHolder[L]):
    """One attempt of a scheduled job."""

    def __init__(self, argument: RunArgument, lease: L) -> None:
        super().__init__(clerk=None, lease=lease)
        self.name = argument.name
        self.scheduled_at = argument.scheduled_at
        self.attempt = argument.attempt
        self.coalesced = argument.coalesced
        self.is_manual = argument.is_manual
        self.token = argument.token
        self._fence = argument.fence

    @property
    def fence(self) -> Compare:
        """A transaction condition that holds only while this attempt has its claim.

        Add it to the `when` list of a transaction, which may use any space.
        """
        return self._fence

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.name!r} {self.scheduled_at} attempt={self.attempt}>"
