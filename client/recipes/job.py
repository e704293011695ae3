# Generated from client/recipes/async_job.py by `python -m tests.unasync`. Do not edit.
"""One attempt at a job of a queue."""

import time
from contextlib import suppress
from typing import Any, Self

from ...kv.clerk import op
from ...kv.clerk.op import Request
from ...kv.clerk.op.values import V
from ..errors import KvorumError, LeaseExpired, NotApplied, OutcomeUnknown
from .attempts import BaseJob
from .base import ClerkLike
from .claimer import Claimer
from .claims import Claim, Ending
from .tickets import Step, delay_ms


class Job(BaseJob[V]):
    """A job that this worker has claimed from a queue.

    Use it in a `with` block. The job is completed if the block ends normally. The attempt
    has failed if the block raises an exception, or its own call of `done` has failed. After a
    cancellation or Ctrl-C, the job is requeued. The handler of `work` needs no such block.

    Attributes:
        id: The job's ID, which is the same in all attempts.
        attempt: 1, plus the number of attempts that have failed.
    """

    _claimer: Claimer

    def __init__(
        self, clerk: ClerkLike[V], claimer: Claimer, claim: Claim, time_limit: float
    ) -> None:
        super().__init__(clerk.codec, claimer, claim, time_limit)
        self._clerk = clerk
        self._unconfirmed_completions = 0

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
        if not self._process.is_current:  # a forked child is exiting, and its parent has the job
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

    def _release(self, step: Step) -> None:
        self._check_unfinished()
        self._is_finished, self._unconfirmed_step = True, step
        try:
            self._claimer.finish([Ending(self._claim.lease.id, step)])
            self._unconfirmed_step = None
        finally:
            self._on_ended()
