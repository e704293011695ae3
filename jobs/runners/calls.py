"""What a runner is asked to do, and what it reports."""

import logging
import sys
from collections.abc import Callable, Sequence
from contextvars import ContextVar
from datetime import datetime
from traceback import format_list
from typing import NamedTuple, Self

from ...client.errors import UsageError
from ...client.tracebacks import log_error
from ...kv.commands.transaction import Compare
from ..error_text import describe_error, describe_failure
from ..queue.claims import ClaimedJob, ClaimTime
from ..queue.keys import Ticket
from .stacks import Frame

logger = logging.getLogger("kvorum")

is_importing = ContextVar("kvorum_is_importing", default=False)
"""True while a child process imports the module of its function."""


class UnusableFunction(TypeError):
    """A function cannot be sent to a child process, or the child cannot load it."""

    def __init__(self, function: object, reason: object) -> None:
        super().__init__(
            f"cannot run {function!r} in a child process. With processes=True, the function and any"
            " custom codec must be defined at the top level of an importable module, other than"
            f" a package's __main__.py: {reason}"
        )


class JobArgument(NamedTuple):
    """What a child process needs to build a `Job`."""

    key: bytes
    ticket: Ticket
    value: bytes
    time: ClaimTime
    lease: int
    ttl: float

    @classmethod
    def of(cls, claim: ClaimedJob) -> Self:
        lease = claim.lease
        return cls(claim.key, claim.ticket, claim.value, claim.time, lease.id, lease.ttl)


class RunArgument(NamedTuple):
    """What any process needs to build a `Run`."""

    name: str
    scheduled_at: datetime
    attempt: int
    coalesced: int
    is_manual: bool
    token: int
    fence: Compare
    lease: int
    ttl: float


class Call(NamedTuple):
    """One call of a runner's function."""

    arguments: tuple[object, ...]  # for a call in this process
    describe: Callable[[], JobArgument | RunArgument]  # for a call in a child process
    target: object  # answers the child's questions: the attempt of a job, or the lease of a run


class Failure(NamedTuple):
    """Why a call has failed."""

    summary: str
    details: str  # with the traceback
    exception: BaseException | None = None
    is_clean_exit: bool = False  # the function has exited with code 0

    @classmethod
    def of(cls, error: BaseException | str) -> Self:
        exception = None if isinstance(error, str) else error
        is_clean_exit = isinstance(error, SystemExit) and error.code in (None, 0)
        return cls(describe_error(error), describe_failure(error), exception, is_clean_exit)

    @classmethod
    def overdue(cls, time_limit: float, stack: Sequence[Frame] = ()) -> Self:
        """Describe a call that has exceeded its time limit, and where it was if that is known."""
        reason = f"it exceeded its time limit of {time_limit:g} s"
        if not stack:
            return cls.of(reason)
        summary = f"{reason} in {' > '.join(map(str, stack))}"
        lines = format_list([(frame.file, frame.line, frame.function, None) for frame in stack])
        details = "".join(["Stack (most recent call last):\n", *lines, reason])
        return cls(describe_error(summary), describe_failure(details))

    def log(self, attempt: str, event: str) -> None:
        """Log an error that begins with `attempt` and `event`.

        Error trackers group records without an exception by their template. The template therefore
        has the event and the reason, but not `attempt`, which differs every time.
        """
        template = "%s " + event.replace("%", "%%")
        if self.exception is not None:
            log_error(logger, self.exception, template, attempt)
            return
        stack, newline, reason = self.details.rpartition("\n")
        template += ": " + reason.replace("%", "%%") + "%s"
        logger.error(template, attempt, newline + stack)


class NoThread(Failure):
    """The function was not called, because its thread could not be started."""


CANCELLED = Failure.of("its task was cancelled")

SAW_LOSS = Failure.of("`is_lost` was true, so its work may be unfinished")
"""The reason that is logged for a lost attempt whose function has raised no exception."""


def check_can_start_children() -> None:
    """Raise ValueError if `sys.executable` is the application, which would start itself forever."""
    if getattr(sys, "frozen", False):
        raise ValueError(
            "a frozen application, such as a PyInstaller build, has no Python with which to start"
            " child processes: omit processes=True, or run the jobs with an installed Python"
        )


def check_not_importing(method: str) -> None:
    """Raise UsageError in a child process that would otherwise start children without end."""
    if is_importing.get():
        raise UsageError(
            f"the module calls {method}() when a child process imports it; put that call under"
            ' `if __name__ == "__main__":`, or move the function to another module'
        )
