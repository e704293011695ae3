# Generated from jobs/queue/attempt.py by `make generate`. Do not edit.
"""One attempt at a job of a queue, in the process that holds its claim."""

import time
from collections.abc import Sequence
from contextlib import suppress
from typing import Any

from ....client._sync.clerk import Clerk
from ....client.errors import (
    KvorumError,
    LeaseExpired,
    NotApplied,
    OutcomeUnknown,
    Overloaded,
    Unavailable,
    UsageError,
)
from ....client.lease import state_of
from ....concurrency.forks import current_process
from ....kv.clerk import op
from ....kv.clerk.op import Request
from ....kv.clerk.op.compares import AllOf
from ....kv.commands.transaction import Compare
from ....platforms.clocks import monotonic
from ...runners.calls import Failure
from ..claims import ClaimedJob, Ending
from ..keys import JobChange
from .claimer import Claimer

COMPLETION_FAILED = "its completion failed"

RETRY_S = 0.1
"""The pause before `done` repeats its request."""


class JobAttempt:
    """Sends the requests of an `Job`, and remembers what they have achieved.

    Attributes:
        failing_change: The change that counts this attempt as failed, once there is one.
        loss_change: The change that counts this attempt as lost, once there is one.
    """

    def __init__(
        self,
        clerk: Clerk[Any],
        claimer: Claimer,
        claim: ClaimedJob,
        time_limit: float,
    ) -> None:
        self.failing_change: JobChange | None = None
        self.loss_change: JobChange | None = None
        self._clerk = clerk
        self._claimer = claimer
        self._tickets = claimer.tickets
        self._claim = claim
        self._process = current_process()
        self._time_limit = time_limit
        self._deadline = monotonic() + time_limit
        self._is_finished = False
        self._is_aborted = False
        self._is_ending_expected = False
        self._was_reported_lost = False
        self._was_block_interrupted = False
        self._unconfirmed_completions = 0
        # The change that `fail` or `requeue` has sent, until the cluster confirms it.
        self._unconfirmed_change: JobChange | None = None
        self._owns_lease = False

    # For the job

    def state(self) -> str:
        """Return "claimed", "finished" or "lost", and remember a loss that it has reported."""
        if self._is_finished:
            return "finished"
        if self._is_overdue or self._claim.lease.is_lost:
            self._was_reported_lost = True
        return "lost" if self._was_reported_lost else "claimed"

    def peek_state(self) -> str:
        """Like `state`, but without giving up the attempt, or a lease that may still be renewed."""
        if self._is_finished:
            return "finished"
        return "claimed" if self._is_claimed else "lost"

    def fence(self) -> Compare:
        is_taken = op.in_space(self._claimer.space, op.exists(self._claim.key))
        return AllOf.of(is_taken, self._claimer.guard(self._claim.lease.id))

    def done(self, writes: Sequence[Request[Any]]) -> None:
        self._check_unfinished()
        self._is_ending_expected = True
        request = op.txn([self.fence()], [*self._tickets.remove(self._claim.key), *writes])
        self._unconfirmed_completions += 1
        try:
            is_done = not self._is_overdue and self._complete(request)
        except NotApplied:
            self._unconfirmed_completions -= 1
            raise
        self._unconfirmed_completions -= 1
        if not is_done and self._unconfirmed_completions:
            raise OutcomeUnknown(f"an earlier call may have completed job {self._id!r}")
        if not is_done:
            raise LeaseExpired(f"the claim on job {self._id!r} has expired")
        self._is_finished = True
        self._free_lease()

    def expect_ending(self) -> None:
        """Note that the handler is ending the attempt, so that its return will not complete it.

        The handler's call may never arrive, as when its writes are invalid or it gets no thread.
        """
        self._is_ending_expected = True

    def requeue(self, wait_ms: int) -> None:
        self._release(self._tickets.requeue(self._claim.key, wait_ms))

    def fail(self, error: str) -> None:
        self._release(self._tickets.fail(self._claim.key, error))

    def leave_block(self, error: str | None, *, is_interrupt: bool) -> None:
        """End the attempt after the job's block, which has raised `error` unless that is None."""
        # A forked child must not end an attempt that belongs to its parent.
        if not self._process.is_current:
            return
        self._was_block_interrupted |= is_interrupt
        if self._must_end_as_lost:
            self._leave_as_lost(is_raising=error is not None)
            return
        if self._is_finished:
            return
        try:
            if self._has_succeeded(error):
                self.done(())
        finally:
            if not self._is_finished:
                with suppress(KvorumError):  # the claim expires instead
                    if is_interrupt:
                        self.requeue(0)
                    else:
                        self.fail(error or COMPLETION_FAILED)

    # For `take` and `work`

    def own_lease(self) -> None:
        """Make this attempt responsible for its claim's lease, which `take` does not supervise.

        The lease is no longer renewed once the attempt ends or is garbage-collected.
        """
        self._owns_lease = True

    def conclude(self, failure: Failure | None) -> JobChange | None:
        """Return the change that ends the attempt after its handler has returned or failed.

        The result is None if the handler has already ended the attempt itself.
        """
        if self._must_end_as_lost:
            self._is_finished = True
            return self._count_as_lost()
        if self._is_finished:
            return self.abort(None)
        if self._is_overdue:
            return self.abort(Failure.overdue(self._time_limit).details)
        self._is_finished = True
        error = failure.details if failure else None
        if self._has_succeeded(error):
            return JobChange(self._claim.key, None)
        return self._count_as_failed(error or COMPLETION_FAILED)

    def abort(self, error: str | None) -> JobChange | None:
        """Take the job from its handler. Return the change that ends the attempt, if it needs one.

        With an error, the attempt fails. Without one, it does not count.

        A handler on a thread may be ending the job at this moment. That is harmless, because only
        the first of the two writes finds the job.
        """
        self._is_aborted = True
        if self._is_finished:
            return self._unconfirmed_change
        if error is not None:
            return self._count_as_failed(error)
        return self._tickets.requeue(self._claim.key)

    @property
    def makes_dead_letter(self) -> bool:
        """Whether this was the last attempt, and its end still decides what happens next."""
        if self._unconfirmed_completions:
            return False
        if self.loss_change:  # if the lease has expired, a survey makes the same change
            return self.loss_change.is_dead
        if not state_of(self._claim.lease).is_valid:
            return False
        return self.failing_change is not None and self.failing_change.is_dead

    @property
    def _id(self) -> str:
        return self._claim.ticket.id.decode()

    @property
    def _is_overdue(self) -> bool:
        return self._is_aborted or monotonic() >= self._deadline

    @property
    def _must_end_as_lost(self) -> bool:
        """Whether the handler may have left its work unfinished, because it has seen the loss.

        The claim may still exist, because a new leader renews all leases. Completing the job would
        then drop that work.
        """
        if self._was_block_interrupted:  # which returns the job without counting the attempt
            return False
        # A worker ends an overdue attempt itself. For a job from `take`, the time limit lets the
        # claim expire, which is a loss.
        is_ended_by_worker = self._is_overdue and not self._owns_lease
        return self._was_reported_lost and not (is_ended_by_worker or self._has_ended)

    @property
    def _has_ended(self) -> bool:
        """Whether the attempt is finished, and no `fail` or `requeue` of it is unconfirmed."""
        return self._is_finished and self._unconfirmed_change is None

    @property
    def _is_claimed(self) -> bool:
        # Asking `lease.is_lost` would give up a lease that the next leader may still renew.
        is_valid = state_of(self._claim.lease).is_valid
        return is_valid and not self._is_overdue and not self._is_finished

    def _complete(self, request: Request[op.TxnResult]) -> bool:
        """Send a completion until the cluster responds, and return whether it was applied.

        The fence lets at most one of the requests succeed.
        """
        unknown: OutcomeUnknown | None = None
        while True:
            try:
                if (self._clerk.call(request)).succeeded:
                    return True
                if unknown is None:
                    return False
                if self._was_removed_by_this_call():
                    return True
                break
            except OutcomeUnknown as error:
                unknown = error
                if not self._is_claimed:
                    raise
            except NotApplied as error:
                is_temporary = isinstance(error, Overloaded | Unavailable)
                if not (is_temporary and self._is_claimed):
                    if unknown is None:
                        raise
                    raise unknown from error
            time.sleep(RETRY_S)
        raise unknown

    def _was_removed_by_this_call(self) -> bool:
        """Return whether only this call of `done` can have made the fence fail.

        No other worker moves the job while the lease of its claim exists.
        """
        guard = self._claimer.guard(self._claim.lease.id)
        lease_check = self._clerk.call(op.txn([guard], consistency="linearizable"))
        has_rival = self._is_aborted or self._is_finished or self._unconfirmed_completions > 1
        return lease_check.succeeded and not has_rival

    def _leave_as_lost(self, *, is_raising: bool) -> None:
        # Without a confirmed write, the claim expires instead, which is a loss too.
        if not self._is_finished:
            with suppress(KvorumError):
                self._release(self._count_as_lost())
        if not is_raising:
            raise LeaseExpired(f"the claim on job {self._id!r} was lost")

    def _count_as_failed(self, error: str) -> JobChange:
        self.failing_change = self._tickets.fail(self._claim.key, error)
        return self.failing_change

    def _count_as_lost(self) -> JobChange:
        self.loss_change = self._tickets.recover(self._claim.key)
        return self.loss_change

    def _has_succeeded(self, error: str | None) -> bool:
        # After a failed `done`, completing the job would lose that call's writes.
        return error is None and not self._is_ending_expected

    def _check_unfinished(self) -> None:
        if self._is_finished:
            raise UsageError(f"job {self._id!r} was already completed or requeued")

    def _release(self, change: JobChange) -> None:
        self._check_unfinished()
        # The worker ends an aborted attempt. Without this check, a cancelled handler that leaves
        # the job's block would requeue an overdue job, whose attempt must count as failed.
        if self._is_aborted:
            return
        if change.error is not None:
            self.failing_change = change
        self._unconfirmed_change = change
        self._is_finished = True
        try:
            self._claimer.finish([Ending(self._claim.lease.id, change)])
            self._unconfirmed_change = None
        finally:
            self._free_lease()

    def _free_lease(self) -> None:
        if self._owns_lease:
            self._claimer.close(is_reusable=self._has_ended)
