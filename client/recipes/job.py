# Generated from client/recipes/async_job.py by `python -m tests.unasync`. Do not edit.
"""One attempt at a job of a queue."""

import os
import time
import weakref
from contextlib import suppress
from typing import Any, Generic, Self

from ...kv.clerk import op
from ...kv.clerk.op import Request, V
from ...kv.clerk.op.compares import AllOf
from ...kv.commands.transaction import Compare
from ..errors import KvorumError, LeaseExpired, NotApplied, OutcomeUnknown, UsageError
from ..hints import ProcessLocal
from .base import ClerkLike
from .claimer import Claim, Claimer, Ending
from .tickets import Step, delay_ms, describe_failure


class Job(ProcessLocal, Generic[V]):
    """A job that this worker has claimed from a queue.

    Use it in a `with` block. The job is completed if the block ends normally. The attempt
    has failed if the block raises an exception, or its own call of `done` has failed. After a
    cancellation or Ctrl-C, the job is requeued. The handler of `work` needs no such block.

    Attributes:
        id: The job's ID, which is the same in all attempts.
        attempt: 1, plus the number of attempts that have failed.
    """

    _instead = "pass its `value`, and its `fence` to guard writes"

    def __init__(
        self,
        clerk: ClerkLike[V],
        claimer: Claimer,
        claim: Claim,
        time_limit: float,
        *,
        owns_lease: bool,
    ) -> None:
        self.id = claim.ticket.id.decode()
        self.attempt = claim.ticket.failures + 1
        self._clerk = clerk
        self._claimer = claimer
        self._claim = claim
        self._process = os.getpid()
        self._deadline = time.monotonic() + time_limit  # on the monotonic clock
        self._is_finished = False
        self._was_done_called = False
        self._unconfirmed_completions = 0
        self._unconfirmed_step: Step | None = None
        # A job that the application has dropped must not stay claimed for as long as it runs.
        self._on_dropped = owns_lease and weakref.finalize(self, claim.lease._invalidate)  # noqa: SLF001
        if self._on_dropped:
            self._on_dropped.atexit = False

    @property
    def value(self) -> V:
        """The job's value, decoded by the clerk's codec."""
        return op.decode_value(self._clerk.codec, self._claim.ticket.id, self._claim.value)

    @property
    def is_lost(self) -> bool:
        """Whether this attempt has ended, or another worker may have claimed the job."""
        return self._is_finished or time.monotonic() >= self._deadline or self._claim.lease.is_lost

    def check(self) -> None:
        """Raise `LeaseExpired` if `is_lost`.

        The claim can still expire right after this check. To guard a write, use `fence` instead.
        """
        if self.is_lost:
            raise LeaseExpired(f"the claim on job {self.id!r} has ended")

    @property
    def fence(self) -> Compare:
        """A transaction condition that holds only during this attempt.

        Add it to the `when` list of a transaction, which may use any space.
        """
        is_taken = op.in_space(self._clerk.target.space, op.exists(self._claim.key))
        return AllOf.of(is_taken, self._claimer.guard(self._claim.lease.id))

    def done(self, *writes: Request[Any]) -> None:
        """Remove the job from the queue, and apply `writes` in the same transaction.

        The writes therefore happen exactly once per job, however many workers attempt it. They may
        include a follow-up job from `put_request`.

        Raises:
            LeaseExpired: The claim was lost, so nothing was written and the attempt has failed.
            OutcomeUnknown: This call, or an earlier one, may have completed the job. It is safe to
                call `done` again.
            UsageError: The job was already completed or requeued.
        """
        self._check_unfinished()
        self._was_done_called = True
        request = op.txn([self.fence], [*self._claimer.tickets.remove(self._claim.key), *writes])
        self._unconfirmed_completions += 1
        try:
            is_in_time = time.monotonic() < self._deadline
            is_done = is_in_time and (self._clerk.call(request)).succeeded
        except NotApplied:
            self._unconfirmed_completions -= 1
            raise
        self._unconfirmed_completions -= 1
        if not is_done and self._unconfirmed_completions:
            raise OutcomeUnknown(f"an earlier call may have completed job {self.id!r}")
        if not is_done:
            raise LeaseExpired(f"the claim on job {self.id!r} has expired")
        self._is_finished = True
        self._on_ended()

    def requeue(self, *, delay: op.Duration = 0) -> None:
        """Return the job to the queue without counting this attempt.

        Any worker can take it after `delay`, in seconds or as a timedelta. If the claim has been
        lost, this does nothing.

        Raises:
            UsageError: The job was already completed or requeued.
        """
        self._release(self._claimer.tickets.requeue(self._claim.key, delay_ms(delay)))

    def fail(self, error: Exception | str = "") -> None:
        """End this attempt. The job is retried after the backoff, or becomes a dead letter.

        Raises:
            UsageError: The job was already completed or requeued.
        """
        self._release(self._failure(error))

    def __enter__(self) -> Self:
        return self

    def __exit__(self, _type: object, error: BaseException | None, *_: object) -> None:
        if self._process != os.getpid():  # a forked child is exiting, and its parent has the job
            return
        try:
            # After a failed `done`, completing the job here would lose that call's writes.
            if error is None and not (self._is_finished or self._was_done_called):
                self.done()
        finally:
            if not self._is_finished:
                with suppress(KvorumError):  # the claim expires instead
                    if error is None or isinstance(error, Exception | SystemExit):
                        self._release(self._failure(error))
                    else:
                        self.requeue()

    def __repr__(self) -> str:
        state = "finished" if self._is_finished else "lost" if self.is_lost else "claimed"
        return f"<{type(self).__name__} {self.id!r} {state}>"

    def _step_after(self, error: BaseException | None) -> Step | None:
        """Return what is left to do once the handler of `work` has returned or raised `error`."""
        if self._is_finished:
            return self._unconfirmed_step
        self._is_finished = True
        if error is None and not self._was_done_called:
            return Step(self._claim.key, None)
        return self._failure(error)

    def _failure(self, error: BaseException | str | None) -> Step:
        text = describe_failure("its completion failed" if error is None else error)
        return self._claimer.tickets.fail(self._claim.key, text)

    def _release(self, step: Step) -> None:
        self._check_unfinished()
        self._is_finished, self._unconfirmed_step = True, step
        try:
            self._claimer.finish([Ending(self._claim.lease.id, step)])
            self._unconfirmed_step = None
        finally:
            self._on_ended()

    def _on_ended(self) -> None:
        if self._on_dropped and self._on_dropped.detach():
            self._claimer.close(is_reusable=self._unconfirmed_step is None)

    def _check_unfinished(self) -> None:
        if self._is_finished:
            raise UsageError(f"{self!r} was already completed or requeued")
