# Generated from jobs/queue/job.py by `make generate`. Do not edit.
"""A job of a queue, as the application sees it."""

from collections.abc import Sequence
from typing import Any, Protocol, Self

from ....client.errors import LeaseExpired
from ....client.hints import ProcessLocal
from ....kv.clerk import op
from ....kv.clerk.interruptions import is_interruption
from ....kv.clerk.op import Request
from ....kv.clerk.op.values import Codec, decode_value
from ....kv.commands.transaction import Compare
from ...error_text import describe_failure
from ..claims import ClaimedJob
from ..keys import delay_ms


class AttemptLike(Protocol):
    """An `JobAttempt`, or its proxy in a child process."""

    def state(self) -> str: ...
    def peek_state(self) -> str: ...
    def fence(self) -> Compare: ...
    def done(self, writes: Sequence[Request[Any]]) -> None: ...
    def requeue(self, wait_ms: int) -> None: ...
    def fail(self, error: str) -> None: ...
    def leave_block(self, error: str | None, *, is_interrupt: bool) -> None: ...


class Job[V = bytes](ProcessLocal):
    """A job that this worker has claimed from a queue.

    Use it in a `with` block. The job is completed if the block ends normally. The attempt
    has failed if the block raises an exception, or its own call of `done` has failed. After a
    cancellation or Ctrl-C, the job is requeued, even after a loss. The handler of `work` needs no
    such block.

    If `is_lost` has reported a loss, the attempt ends as lost instead of completing or failing. The
    block then raises `LeaseExpired`, unless it is already raising an exception.

    Attributes:
        id: The job's ID, which is the same in all attempts.
        attempt: 1, plus the number of attempts that have failed.
    """

    _instead = "pass its `value`, and its `fence` to guard writes"

    def __init__(self, codec: Codec[V], claim: ClaimedJob, attempt: AttemptLike) -> None:
        self.id = claim.ticket.id.decode()
        self.attempt = claim.ticket.failures + 1
        self._codec = codec
        self._claim = claim
        self._attempt = attempt

    @property
    def value(self) -> V:
        """The job's value, decoded by the clerk's codec."""
        advice = "It belongs to a job, so give the queue's producers and workers the same codec"
        return decode_value(self._codec, self._claim.ticket.id, self._claim.value, advice)

    @property
    def is_lost(self) -> bool:
        """Whether this attempt has ended, or another worker may have claimed the job.

        Once this has reported a loss, the attempt ends as lost, whether the handler then returns,
        raises or is cancelled. A `done`, `fail` or `requeue` that succeeds still counts. A
        worker's time limit still fails the attempt, and the end of its grace period still requeues
        the job.
        """
        return self._attempt.state() != "claimed"

    def check(self) -> None:
        """Raise `LeaseExpired` if `is_lost`.

        The claim can still expire right after this check. To guard a write, use `fence` instead.
        """
        if self.is_lost:
            raise LeaseExpired(f"the claim on job {self.id!r} has ended")

    @property
    def fence(self) -> Compare:
        """A transaction condition that fails before another attempt of this job can begin.

        Add it to the `when` list of a transaction, which may use any space.
        """
        return self._attempt.fence()

    def done(self, *writes: Request[Any]) -> None:
        """Remove the job from the queue, and apply `writes` in the same transaction.

        The writes therefore happen exactly once per job, however many workers attempt it. They may
        include a follow-up job from `put_request`.

        While the cluster is unavailable, this keeps trying for as long as the claim lasts.

        Raises:
            LeaseExpired: The claim was lost, so nothing was written and the attempt has failed.
            Unavailable: The outage has outlasted the claim, and nothing was written.
            OutcomeUnknown: This call, or an earlier one, may have completed the job. It is safe to
                call `done` again.
            UsageError: The job was already completed or requeued.
        """
        self._attempt.done(writes)

    def requeue(self, *, delay: op.Duration = 0) -> None:
        """Return the job to the queue without counting this attempt.

        Any worker can take it after `delay`, in seconds or as a timedelta. If the claim has
        expired, this does nothing. After an outage, it can work although `is_lost` is true.

        Raises:
            UsageError: The job was already completed or requeued.
        """
        self._attempt.requeue(delay_ms(delay))

    def fail(self, error: Exception | str = "") -> None:
        """End this attempt. The job is retried after the backoff, or becomes a dead letter.

        Raises:
            UsageError: The job was already completed or requeued.
        """
        self._attempt.fail(describe_failure(error))

    def __enter__(self) -> Self:
        return self

    def __exit__(self, _type: object, error: BaseException | None, *_: object) -> None:
        try:
            self._leave_block(error)
        except BaseException as second_error:
            if is_interruption(second_error):  # it may have come before the attempt was ended
                self._leave_block(error or second_error)
            raise

    def _leave_block(self, error: BaseException | None) -> None:
        text = None if error is None else describe_failure(error)
        is_interrupt = not isinstance(error, Exception | SystemExit | None)
        self._attempt.leave_block(text, is_interrupt=is_interrupt)

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.id!r} {self._attempt.peek_state()}>"
