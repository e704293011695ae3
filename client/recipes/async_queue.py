"""A durable job queue with at-least-once delivery. tickets.py describes its keys."""

import math
import os
import secrets
import time
from collections.abc import AsyncIterator, Callable
from contextlib import suppress
from typing import Any, Generic, NamedTuple, Self

from msgspec.structs import replace

from ...kv.clerk import op
from ...kv.clerk.op import Request, Text, V
from ..errors import (
    Compacted,
    DecodeError,
    DiskFull,
    KvorumError,
    LeaseExpired,
    NotApplied,
    OutcomeUnknown,
    UsageError,
)
from ..hints import AttributeHints
from ..lease import AsyncLease
from .async_base import (
    AsyncClaim,
    AsyncClerkLike,
    abandon,
    check_clerk,
    check_limits,
    deadline_after,
    describe_error,
    key_prefix,
    read_clock,
    read_together,
    seconds_until,
    wait_for_change,
)
from .tickets import (
    Backoff,
    DeadLetter,
    Move,
    QueueCounts,
    Ticket,
    Tickets,
    default_backoff,
    delay_ms,
)

RECOVERED_MAX = 100
"""How many tickets one request repairs, after workers have died or the clock has gone back."""

CLAIM_EXPIRED = "the worker died, lost its lease or exceeded the time limit"

QUEUE_METHODS = {
    **dict.fromkeys(("get", "pop"), "use take(), read job.value, and then call job.done()"),
    **dict.fromkeys(("qsize", "size", "empty"), "use length()"),
    "get_nowait": "use take(timeout=0)",
    **dict.fromkeys(("put_nowait", "push", "enqueue"), "use put(value)"),
    "task_done": "call done() on the job that take() returned",
}
"""Maps method names from other queue libraries to the hint shown in the `AttributeError`."""


class AsyncJob(AsyncClaim, Generic[V]):
    """A job that this worker has claimed from a queue.

    Use it in an `async with` block. The job is completed if the block ends normally. The attempt
    has failed if the block raises an exception, or its own call of `done` has failed. After a
    cancellation or Ctrl-C, the job is requeued.

    Attributes:
        id: The job's ID, which is the same in all attempts.
        attempt: 1, plus the number of attempts that have failed.
    """

    def __init__(
        self,
        clerk: AsyncClerkLike[V],
        tickets: Tickets,
        ticket: Ticket,
        value: bytes,
        claim: bytes,
        lease: AsyncLease,
    ) -> None:
        super().__init__(clerk, claim, lease)
        self.id = ticket.id
        self.attempt = ticket.failures + 1
        self._tickets = tickets
        self._ticket = ticket
        self._codec = clerk.codec
        self._process = os.getpid()
        self._job_key = tickets.value_key(ticket.id)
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
            LeaseExpired: The claim was lost, so nothing was written and the attempt has failed.
            OutcomeUnknown: This call, or an earlier one, may have completed the job. It is safe to
                call `done` again.
            UsageError: The job was already completed or requeued.
        """
        self._check_unfinished()
        finish = [op.delete(self._job_key), *self._tickets.unlist(self._ticket), *self._end_claim()]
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
        await self._on_ended()

    async def requeue(self, *, delay: op.Duration = 0) -> None:
        """Return the job to the queue without counting this attempt.

        Any worker can take it after `delay`, in seconds or as a timedelta. If the claim has been
        lost, this does nothing.

        Raises:
            UsageError: The job was already completed or requeued.
        """
        wait_ms = delay_ms(delay)
        await self._release(lambda now_ms: self._tickets.enqueue(self._ticket, now_ms, wait_ms))

    async def fail(self, error: Exception | str = "") -> None:
        """End this attempt. The job is retried after the backoff, or becomes a dead letter.

        Raises:
            UsageError: The job was already completed or requeued.
        """
        reason = describe_error(error)
        await self._release(lambda now_ms: self._tickets.fail(self._ticket, now_ms, reason))

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, _type: object, error: BaseException | None, *_: object) -> None:
        if self._process != os.getpid():  # a forked child is exiting, and its parent has the job
            return
        try:
            # After a failed `done`, completing the job here would lose that call's writes.
            if error is None and not (self._is_finished or self._was_done_called):
                await self.done()
        finally:
            if not self._is_finished:
                with suppress(KvorumError):  # the claim expires instead
                    if error is None or isinstance(error, Exception | SystemExit):
                        await self.fail(describe_error(error or "its completion failed"))
                    else:
                        await self.requeue()

    def __repr__(self) -> str:
        state = "finished" if self._is_finished else "lost" if self.is_lost else "claimed"
        return f"<{type(self).__name__} {self._job_key!r} {state}>"

    async def _release(self, move_at: Callable[[int], Move]) -> None:
        self._check_unfinished()
        self._is_finished = True
        try:
            _, now_ms = await read_clock(self._clerk, self._key)
            move, end = move_at(now_ms), self._end_claim()
            try:
                await self._clerk.txn([self.fence], [*self._tickets.store(move), *end])
            except DiskFull:
                short = self._tickets.store(move, shortens_error=True)
                await self._clerk.txn([self.fence], [*short, *end])
            await self._on_ended()
        finally:
            self.lease.forget()

    def _end_claim(self) -> list[Request[Any]]:
        return [op.delete(self._tickets.taken_key(self._key)), self._end()]

    def _check_unfinished(self) -> None:
        if self._is_finished:
            raise UsageError(f"{self!r} was already completed or requeued")


class _Survey(NamedTuple):
    """What a worker can do with a queue at one revision."""

    revision: int
    now_ms: int
    has_orphans: bool  # some taken jobs have lost their claims
    has_future_starts: bool  # some jobs were delayed while the clock was ahead
    source: tuple[bytes, bytes] | None  # the range whose first ticket has been due the longest
    next_due_ms: float


class AsyncQueue(AttributeHints, Generic[V]):
    """A first-in, first-out job queue; see `AsyncClerk.queue`.

    Iterating over the queue claims one job at a time, and waits whenever none is available.
    """

    _hints = QUEUE_METHODS

    def __init__(
        self,
        clerk: AsyncClerkLike[V],
        name: Text,
        *,
        ttl: op.Duration = 30.0,
        max_attempts: int | None = 10,
        backoff: Backoff = default_backoff,
        time_limit: op.Duration | None = None,
    ) -> None:
        check_clerk(clerk, "queue")
        check_limits(ttl, max_attempts, time_limit)
        self._clerk = clerk
        self._raw_clerk = clerk.with_codec("bytes")
        self._is_sharded: bool | None = None
        self._name = name
        self._tickets = Tickets(key_prefix(name, b"queue"), max_attempts, backoff)
        self._ttl = ttl
        self._time_limit = time_limit

    async def put(self, value: V | Text, *, delay: op.Duration = 0) -> str:
        """Add a job after all jobs that were added before this call, and return its ID.

        No worker gets it before `delay` has passed, in seconds or as a timedelta.

        Raises:
            TooLarge: The value exceeds the cluster's limit.
        """
        tickets, wait_ms = self._tickets, delay_ms(delay)
        if self._is_sharded is None:
            self._is_sharded = await self._clerk.admin.is_sharded(self._clerk.target.space)
        if self._is_sharded:
            revision, now_ms = await read_clock(self._clerk, tickets.live)
        else:  # this needs no permission to read the queue
            revision, now_ms = await self._clerk.call(op.with_revision(op.wall_clock()))
        job = f"{revision:016x}-{secrets.token_hex(8)}"
        enqueue = tickets.store(tickets.enqueue(Ticket(job, now_ms), now_ms, wait_ms))
        await self._clerk.txn(then=[op.put(tickets.value_key(job), value), *enqueue])
        return job

    async def take(self, *, timeout: float | None = None) -> AsyncJob[V]:
        """Wait for an available job, and claim the oldest one.

        By default it waits forever. Finish the returned job with `done`, `fail` or `requeue`.

        Raises:
            TimeoutError: No job could be claimed within `timeout` seconds.
            QuotaExceeded: The user owns too many leases.
            DiskFull: The store is full, and this clerk has used its share of the headroom.
        """
        deadline, live = deadline_after(timeout), op.key_range(self._tickets.live)
        while True:
            survey = None
            with suppress(Compacted):  # a slow read has outlasted the history
                survey = await self._survey()
                if survey.has_future_starts:
                    await self._restart_delays(survey.now_ms)
                if survey.has_orphans:
                    await self._recover(survey.now_ms)
                    survey = await self._survey()
            if survey and survey.source:
                with suppress(LeaseExpired):  # this process was paused
                    if job := await self._claim(survey.source, survey.now_ms):
                        return job
            elif survey and not (survey.has_orphans or survey.has_future_starts):
                due = deadline_after(seconds_until(survey.next_due_ms, survey.now_ms))
                await wait_for_change(self._raw_clerk, live, survey.revision, min(due, deadline))
            if time.monotonic() >= deadline:
                raise TimeoutError(
                    f"could not claim a job from {self._name!r} within {timeout:g} s"
                )

    async def length(self) -> int:
        """Return how many jobs are waiting, including delayed ones. See also `counts`."""
        counts = await self.counts()
        return counts.ready + counts.delayed

    async def counts(self) -> QueueCounts:
        """Return the number of jobs in each state, all at one revision."""
        tickets = self._tickets
        _, now_ms = await read_clock(self._clerk, tickets.live)
        start, end = tickets.due_range(now_ms)
        prefixes = tickets.ready, tickets.delayed, tickets.taken, tickets.claims, tickets.dead
        _, counts = await read_together(
            self._raw_clerk, op.count(start=start, end=end), *map(op.count, prefixes)
        )
        due, ready, delayed, taken, claims, dead = counts
        return QueueCounts(ready + due + taken - claims, delayed - due, claims, dead)

    async def dead_letters(self) -> AsyncIterator[DeadLetter[V]]:
        """Iterate over the jobs that have used up their attempts, in the order of `put`."""
        rest: tuple[bytes, bytes] | None = op.key_range(self._tickets.dead)
        while rest is not None:
            _, items, rest, _ = await self._raw_clerk.call(op.page(*rest))
            for ticket in (Ticket.decode(item.value) for item in items):
                key = self._tickets.value_key(ticket.id)
                if (value := await self._raw_clerk.call(op.get(key, None))) is not None:
                    with suppress(DecodeError):  # which may be why the job has failed
                        value = op.decode_value(self._clerk.codec, key, value)
                    yield DeadLetter(ticket.id, value, ticket.failures, ticket.error)

    async def retry(self, job_id: str) -> bool:
        """Return a dead letter to the queue with new attempts. Return False if there is none."""
        move = self._tickets.enqueue(Ticket(job_id, due_ms=0))
        return await self._remove_dead(job_id, *self._tickets.store(move))

    async def discard(self, job_id: str) -> bool:
        """Delete a dead letter. Return False if there is none with this ID."""
        return await self._remove_dead(job_id, op.delete(self._tickets.value_key(job_id)))

    # sync-only: def __len__(self) -> int:
    # sync-only:     return self.length()

    # sync-only: def __bool__(self) -> bool:
    # sync-only:     return True  # as for `queue.Queue`, and without a request

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> AsyncJob[V]:
        return await self.take()

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self._name!r}>"

    async def _survey(self) -> _Survey:
        tickets = self._tickets
        revision, (now_ms, taken, claims, latest, *heads) = await read_together(
            self._raw_clerk,
            op.wall_clock(),
            op.count(tickets.taken),
            op.count(tickets.claims),
            op.sort(tickets.starts, limit=1, reverse=True),
            op.sort(tickets.ready, limit=1),
            op.sort(tickets.delayed, limit=1),
        )
        ready_ms, delayed_ms = (
            Ticket.decode(head[0].value).due_ms if head else math.inf for head in heads
        )
        if heads[1] and heads[1][0].key.startswith(tickets.delayed + b"-"):  # see `_claim`
            delayed_ms = -1
        future, _ = tickets.future_starts(now_ms)
        source = None
        if delayed_ms < min(now_ms, ready_ms):
            source = tickets.due_range(now_ms)
        elif ready_ms != math.inf:
            source = op.key_range(tickets.ready)
        has_future_starts = bool(latest) and latest[0].key >= future
        return _Survey(revision, now_ms, taken > claims, has_future_starts, source, delayed_ms)

    async def _restart_delays(self, now_ms: int) -> None:
        """Restart delays that begin in the future. Other workers may be doing the same."""
        tickets, (start, end) = self._tickets, self._tickets.future_starts(now_ms)
        starts = await self._raw_clerk.call(op.sort(start=start, end=end, limit=RECOVERED_MAX))
        keys = [tickets.listed_by(item.key) for item in starts]
        _, values = await read_together(
            self._raw_clerk, op.contains(start), *(op.get(key, None) for key in keys)
        )
        steps: list[Request[Any]] = []
        for item, key, value in zip(starts, keys, values[1:], strict=True):
            if value is None:  # the job has been claimed
                steps.append(op.delete(item.key))
            else:
                ticket = Ticket.decode(value)
                store = tickets.store(Move(ticket, ticket.restarted(now_ms)), shortens_error=True)
                steps.append(op.txn([op.value(key) == value], [op.delete(key), *store]))
        await self._raw_clerk.txn(then=steps)

    async def _recover(self, now_ms: int) -> None:
        """Fail the attempts whose claims have expired. Other workers may be doing the same."""
        tickets = self._tickets
        _, (taken, claims) = await read_together(
            self._raw_clerk, op.sort(tickets.taken), op.sort(tickets.claims)
        )
        claimed = {tickets.taken_key(claim.key) for claim in claims}
        orphans = [item for item in taken if item.key not in claimed]
        await self._raw_clerk.txn(
            then=[
                op.txn(
                    [op.mod_revision(item.key) == item.mod_revision],
                    [
                        op.delete(item.key),
                        *tickets.store(
                            tickets.fail(Ticket.decode(item.value), now_ms, CLAIM_EXPIRED)
                        ),
                    ],
                )
                for item in orphans[:RECOVERED_MAX]
            ]
        )

    async def _claim(self, source: tuple[bytes, bytes], now_ms: int) -> AsyncJob[V] | None:
        """Claim whichever job is first in a range by now. Return None if there is none left."""
        tickets, (start, end), job = self._tickets, source, None
        lease = await self._clerk.lease(self._ttl, time_limit=self._time_limit)
        name = tickets.claim_name(start, secrets.token_hex(8))
        taken, claim = tickets.taken + name, tickets.claims + name
        steps: list[Request[Any]] = [
            op.move_first(start, end, taken),
            op.put(claim, b"", lease=lease),
            op.get(taken),
        ]
        try:
            request = op.txn(when=[op.missing(start=start, end=end)], otherwise=steps)
            was_empty, results = await self._raw_clerk.call(request)
            if not was_empty:
                ticket = Ticket.decode(results[-1])
                value = await self._raw_clerk.call(op.get(tickets.value_key(ticket.id), None))
                if ticket.is_early(now_ms):
                    move = Move(ticket, replace(ticket, due_ms=ticket.asked_ms, asked_ms=0))
                    undo = [op.delete(taken), op.delete(claim), *tickets.store(move)]
                    await self._raw_clerk.txn([op.exists(taken)], undo)
                elif value is not None:  # or another worker completed it while this one was paused
                    job = AsyncJob(self._clerk, tickets, ticket, value, claim, lease)
        except BaseException:
            # The application never got the job, so this must not count as an attempt.
            first = (start + b"-" + name)[: len(taken)]  # it sorts first, and is no longer
            undo = [op.move_first(taken, taken + b"\0", first), op.delete(claim)]
            with suppress(KvorumError):
                await self._raw_clerk.txn(then=undo)
            raise
        finally:
            if job is None:
                await abandon(lease)
        return job

    async def _remove_dead(self, job_id: str, request: Request[Any]) -> bool:
        key = self._tickets.dead_key(job_id)
        result = await self._raw_clerk.txn(when=[op.exists(key)], then=[op.delete(key), request])
        return result.succeeded
