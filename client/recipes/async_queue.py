"""A durable job queue with at-least-once delivery.

Each job is a key, and keys sort in the order of `put`. A worker claims a job by creating a second
key right after it, attached to the worker's lease. If the worker dies, the claim expires.
"""

import random
import secrets
import time
from contextlib import suppress
from itertools import pairwise
from typing import Any, Generic, Self

from ...kv.clerk import op
from ...kv.clerk.op import Request, Text, V
from ..errors import Compacted, LeaseExpired, NotApplied, OutcomeUnknown, UsageError
from ..hints import AttributeHints
from ..lease import AsyncLease
from .async_base import (
    AsyncClerkLike,
    AsyncLeaseHolder,
    AsyncSpaceCheck,
    abandon,
    check_clerk,
    deadline_after,
    key_prefix,
    wait_for_change,
)

CLAIM_SUFFIX = b"/taken"

PAGE_KEYS = 100
"""How many keys to read at once when looking for an unclaimed job."""

CLAIMING_S_MIN = 0.25
"""How long `take` competes for jobs even if its timeout is shorter.

Otherwise `take(timeout=0)` would give up on a full queue after losing one claim.
"""

QUEUE_METHODS = {
    **dict.fromkeys(("get", "pop"), "use take(), read job.value, and then call job.done()"),
    "get_nowait": "use take(timeout=0)",
    **dict.fromkeys(("put_nowait", "push", "enqueue"), "use put(value)"),
    "task_done": "call done() on the job that take() returned",
}
"""Maps method names from other queue libraries to the hint shown in the `AttributeError`."""


class AsyncJob(AsyncLeaseHolder, Generic[V]):
    """A job that this worker has claimed from a queue.

    Use it in an `async with` block. The job is completed if the block ends normally, and requeued
    if the block raises an exception or its own call of `done` has failed.
    """

    def __init__(
        self, clerk: AsyncClerkLike[V], key: bytes, value: bytes, lease: AsyncLease
    ) -> None:
        super().__init__(clerk, key + CLAIM_SUFFIX, lease)
        self._codec = clerk.codec
        self._job_key = key
        self._value = value
        self._is_finished = False
        self._was_done_called = False
        self._unconfirmed_completions = 0

    @property
    def value(self) -> V:
        """The job's value, decoded by the clerk's codec."""
        return op.decode_value(self._codec, self._job_key, self._value)

    async def done(self, *writes: Request[Any]) -> None:
        """Remove the job from the queue, and apply `writes` in the same transaction.

        The writes therefore happen exactly once per job, however many workers attempt it.

        Raises:
            LeaseExpired: The claim was lost, so nothing was written. The job will be redelivered.
            OutcomeUnknown: This call, or an earlier one, may have completed the job. It is safe to
                call `done` again.
            UsageError: The job was already completed or requeued.
        """
        self._check_unfinished()
        finish = [op.delete(self._job_key), op.revoke(self.lease)]
        self._was_done_called = True
        self._unconfirmed_completions += 1
        try:
            result = await self._clerk.txn(when=[self.fence], then=[*writes, *finish])
        except NotApplied:
            self._unconfirmed_completions -= 1
            raise
        self._unconfirmed_completions -= 1
        if not result.succeeded and self._unconfirmed_completions:
            raise OutcomeUnknown("an earlier call may have completed the job", key=self._job_key)
        if not result.succeeded:
            raise LeaseExpired("the claim on the job has expired", key=self._job_key)
        self._is_finished = True
        self.lease.forget()

    async def requeue(self) -> None:
        """Release the claim, so that any worker can take the job immediately.

        Raises:
            UsageError: The job was already completed or requeued.
        """
        self._check_unfinished()
        self._is_finished = True
        await self.lease.revoke()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, error_type: type[BaseException] | None, *_: object) -> None:
        try:
            # After a failed `done`, completing the job here would lose that call's writes.
            if error_type is None and not (self._is_finished or self._was_done_called):
                await self.done()
        finally:
            if not self._is_finished:
                self._is_finished = True
                await abandon(self.lease)

    def __repr__(self) -> str:
        state = "finished" if self._is_finished else "lost" if self.is_lost else "claimed"
        return f"<{type(self).__name__} {self._job_key!r} {state}>"

    def _check_unfinished(self) -> None:
        if self._is_finished:
            raise UsageError(f"{self!r} was already completed or requeued")


class AsyncQueue(AttributeHints, Generic[V]):
    """A first-in, first-out job queue; see `AsyncClerk.queue`.

    Iterating over the queue claims one job at a time, and waits whenever none is available.
    """

    _hints = QUEUE_METHODS

    def __init__(self, clerk: AsyncClerkLike[V], name: Text, *, ttl: op.Duration = 30.0) -> None:
        check_clerk(clerk, "queue")
        self._clerk = clerk
        self._raw_clerk = clerk.with_codec("bytes")
        self._space_check = AsyncSpaceCheck(clerk, "queue")
        self._name = name
        self._prefix = key_prefix(name, b"job")
        self._ttl = ttl

    async def put(self, value: V | Text) -> None:
        """Add a job after all jobs that were added before this call.

        Raises:
            TooLarge: The value exceeds the cluster's limit.
        """
        await self._space_check.run()
        revision, _ = await self._clerk.call(op.changes())
        key = self._prefix + b"%016x-%016x" % (revision, secrets.randbits(64))
        await self._clerk.call(op.put(key, value))

    async def take(self, *, timeout: float | None = None) -> AsyncJob[V]:
        """Wait for an unclaimed job, and claim the oldest one.

        By default it waits forever. Finish the returned job with `done` or `requeue`.

        Raises:
            TimeoutError: No job could be claimed within `timeout` seconds.
            QuotaExceeded: The user owns too many leases, or a NOSPACE alarm is active.
        """
        deadline, key_range = deadline_after(timeout), op.key_range(self._prefix)
        await self._space_check.run()
        claim_until = max(deadline, deadline_after(CLAIMING_S_MIN))
        while True:
            try:
                revision, unclaimed = await self._find_unclaimed()
            except Compacted:
                pass  # the search outlasted the history
            else:
                if unclaimed:
                    if job := await self._claim_one(unclaimed, claim_until):
                        return job
                elif not await wait_for_change(self._raw_clerk, key_range, revision, deadline):
                    break
            if time.monotonic() >= claim_until:
                break
        raise TimeoutError(f"could not claim a job from {self._name!r} within {timeout:g} s")

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> AsyncJob[V]:
        return await self.take()

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self._name!r}>"

    async def _find_unclaimed(self) -> tuple[int, list[bytes]]:
        """Return the store's current revision, and the keys of the oldest unclaimed jobs."""
        revision, keys = 0, list[bytes]()
        rest: tuple[bytes, bytes] | None = op.key_range(self._prefix)
        unclaimed: list[bytes] = []
        while rest and not unclaimed:
            page = op.page(*rest, revision=revision, limit=PAGE_KEYS, keys_only=True)
            revision, items, rest, _ = await self._raw_clerk.call(page)
            # Carry over a page's last key, because the next page may start with its claim.
            keys = [*keys[-1:], *(item.key for item in items), *([] if rest else [b""])]
            unclaimed = [
                key
                for key, following in pairwise(keys)
                if not key.endswith(CLAIM_SUFFIX) and following != key + CLAIM_SUFFIX
            ]
        return revision, unclaimed

    async def _claim_one(self, keys: list[bytes], deadline: float) -> AsyncJob[V] | None:
        """Claim one of the jobs in `keys` and return it, or None if no claim succeeds in time.

        The oldest job is tried first, and then the others in random order. The random order keeps
        competing workers from all trying the same job.
        """
        oldest, *others = keys
        lease, job = await self._clerk.lease(self._ttl), None
        try:
            with suppress(LeaseExpired):  # this process was paused
                for key in (oldest, *random.sample(others, len(others))):
                    job = await self._claim(key, lease)
                    if job or time.monotonic() >= deadline:
                        break
        finally:
            if job is None:
                await abandon(lease)
        return job

    async def _claim(self, key: bytes, lease: AsyncLease) -> AsyncJob[V] | None:
        claim = key + CLAIM_SUFFIX
        result = await self._raw_clerk.txn(
            when=[op.exists(key), op.missing(claim)], then=[op.put(claim, b"", lease=lease)]
        )
        # The value is None if this process was paused and another worker has completed the job.
        value = await self._raw_clerk.call(op.get(key, None)) if result.succeeded else None
        return None if value is None else AsyncJob(self._clerk, key, value, lease)
