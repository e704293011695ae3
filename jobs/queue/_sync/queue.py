# Generated from jobs/queue/queue.py by `make generate`. Do not edit.
"""A durable job queue with at-least-once delivery. keys.py describes its keys."""

import logging
import math
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Any, Literal, Self, TypedDict, Unpack, overload

from ....client._sync.clerk import Clerk
from ....client._sync.txn import Transaction
from ....client.errors import DecodeError, LeaseExpired, OutcomeUnknown, Overloaded, Unavailable
from ....client.functions import check_not_generator, signature_of
from ....client.recipes._sync.base import check_clerk, clean_up, renew_if_overdue
from ....client.recipes.common import check_count, key_prefix
from ....client.recipes.deadline import LEAVE_S, RETRY_S, Deadline
from ....kv.clerk import op
from ....kv.clerk.op import Item, Request, Text
from ....kv.clerk.op.values import decode_value, key_range, to_milliseconds, to_seconds
from ....kv.commands.command import Bound
from ....kv.commands.sequences import DeleteFirst
from ..._sync.reads import read_clock, read_together
from ...common import check_limits
from ...runners.calls import check_can_start_children
from ..backoff import Backoff, default_backoff
from ..claims import ClaimOptions
from ..dispatcher import GRACE_S, WorkOptions
from ..errors import QueueTimeout
from ..job_ids import new_job_id
from ..keys import DeadLetter, JobChange, QueueCounts, Ticket, Tickets, delay_ms, encode_id
from .attempt import JobAttempt
from .claimer import Claimer
from .job import Job
from .worker import Worker, WorkerLoops

logger = logging.getLogger("kvorum")


class _WorkArguments(TypedDict, total=False):
    """What the overloads of `work` have in common; see client/options.py."""

    concurrency: int
    grace: op.Duration
    processes: bool
    max_jobs_per_child: int | None


class Queue[V = bytes]:
    """A durable job queue, first in, first out. Its options matter only where jobs are taken.

    Iterating over the queue claims one job at a time, and waits whenever none is available.

    Examples:
        >>> mails = Queue(db, "mails", max_attempts=3)
        >>> mails.put("to Ann")
        >>> mails.work(send_mail, concurrency=8)

    Args:
        clerk: The `Clerk` whose connections, space and codec the queue uses.
        name: The queue's name. The queue stores its keys under the prefix `name//`, so do not name
            it after a prefix of your own keys.
        ttl: How long a claim outlives a worker that has died, in seconds or as a timedelta.
        max_attempts: A job becomes a dead letter when it has failed this often. None retries
            forever. The first time that a job loses its worker does not count.
        backoff: The pause after the first failure, which then doubles up to an hour; or a function
            from the number of failures to the pause. By default the pauses are 0, 1, 2, 4 and more
            seconds.
        time_limit: An attempt fails when it has run this long. `work` then kills a child process,
            and cancels a coroutine. A thread continues, but cannot complete the job.

    Raises:
        TypeError: `clerk` is not an instance of `Clerk`.
        ValueError: An option is out of range, or the name contains `//` or ends with `/`.
    """

    def __init__(
        self,
        clerk: Clerk[V],
        name: Text,
        *,
        ttl: op.Duration = 30.0,
        max_attempts: int | None = 10,
        backoff: Backoff = default_backoff,
        time_limit: op.Duration | None = None,
    ) -> None:
        check_clerk(clerk, "Queue")
        check_limits(ttl, max_attempts, time_limit)
        self._clerk = clerk
        self._raw_clerk = clerk.with_codec("bytes")
        self._name = name
        self._tickets = Tickets(key_prefix(name, b"queue"), max_attempts, backoff)
        self._time_limit = math.inf if time_limit is None else to_seconds(time_limit, "")
        self._ttl = to_milliseconds(ttl) / 1000

    def put(
        self,
        value: V | Text,
        *,
        delay: op.Duration = 0,
        id: str | None = None,  # noqa: A002 - as in `job.id`
        txn: Transaction[Any] | None = None,
    ) -> str:
        """Add a job after all jobs that were added before this call, and return its ID.

        Args:
            value: What the worker gets as `job.value`.
            delay: No worker gets the job before this has passed, in seconds or as a timedelta.
            id: The job's ID, of up to 200 bytes. The call does nothing while a job with this ID is
                waiting, running or a dead letter. Repeating it after an error is therefore safe,
                but only until the job has been completed.
            txn: Add the job only if and when this transaction commits.

        Raises:
            TooLarge: The value exceeds the cluster's limit.
        """
        (job_id,), request = self._add([value], delay, id)
        self._send(request, txn)
        return job_id

    def put_many(
        self,
        values: Iterable[V | Text],
        *,
        delay: op.Duration = 0,
        txn: Transaction[Any] | None = None,
    ) -> list[str]:
        """Add a job for each value, all or none, and return their IDs. See `put`.

        Raises:
            TooLarge: The request exceeds its size limit, by default 2 MiB. Each job takes about
                250 bytes more than its value, so add up to a few thousand at a time.
        """
        if isinstance(values, str | bytes | Mapping):
            raise TypeError(f"put_many takes a list of values, not {type(values).__name__}")
        ids, request = self._add(list(values), delay, None)
        if ids:
            self._send(request, txn)
        return ids

    def put_request(
        self,
        value: V | Text,
        *,
        delay: op.Duration = 0,
        id: str | None = None,  # noqa: A002 - as in `job.id`
    ) -> Request[str]:
        """Build the request that `put` would send, for `txn` or `job.done`. Its result is the ID.

        Examples:
            >>> db.txn(then=[op.put("user/7", "Ann"), queue.put_request("welcome 7")])
        """
        (job_id,), request = self._add([value], delay, id)
        return Request(request.command, parse=lambda *_: job_id)

    def take(self, *, timeout: op.Duration | None = None) -> Job[V]:
        """Wait for an available job, and claim the oldest one.

        By default it waits forever. Finish the returned job with `done`, `fail` or `requeue`.

        Raises:
            QueueTimeout: No job became available within `timeout` seconds.
            Unavailable: The cluster did not respond. The error may also be `OutcomeUnknown`.
            QuotaExceeded: The user owns too many leases.
            DiskFull: The store is full, and this clerk has used its share of the headroom.
        """
        deadline = Deadline(timeout)
        # Nothing supervises the caller, so the expiry of its lease enforces the time limit.
        ttl = min(self._ttl, self._time_limit)
        claimer = Claimer(self._raw_clerk, self._tickets, ttl, deadline)
        try:
            claimer.reuse_lease()
            job = self._wait_for_job(claimer, deadline)
        except BaseException:
            self._give_up(claimer, LEAVE_S)
            raise
        if job is None:
            self._give_up(claimer, deadline.leave_s)
            raise QueueTimeout(
                f"could not claim a job from {self._name!r} within {deadline.seconds:g} s"
            )
        return job

    @overload
    def work(
        self,
        handler: Callable[[Job[V]], object],
        *,
        background: Literal[False] = False,
        **options: Unpack[_WorkArguments],
    ) -> None: ...
    @overload
    def work(
        self,
        handler: Callable[[Job[V]], object],
        *,
        background: Literal[True],
        **options: Unpack[_WorkArguments],
    ) -> Worker: ...
    def work(
        self,
        handler: Callable[[Any], object],
        *,
        concurrency: int = 1,
        grace: op.Duration = GRACE_S,
        background: bool = False,
        processes: bool = False,
        max_jobs_per_child: int | None = None,
    ) -> Worker | None:
        """Call `handler(job)` for each job, until SIGTERM or Ctrl-C, or until the clerk is closed.

        A job is completed when the handler returns, unless it has called `done`, `fail` or
        `requeue` itself. An exception is logged, and fails the attempt. If `job.is_lost` has
        reported a loss, the attempt is lost instead. While the cluster is unavailable, the worker
        logs warnings and keeps trying. So does a running worker that cannot start a thread or a
        child process. After any other error of its own, the worker shuts down, and this call raises
        that error unless `background` is set.

        Args:
            handler: A function or a coroutine function. A blocking one runs on another thread,
                and gets a blocking `Job`.
            concurrency: How many jobs may run at the same time.
            grace: After a signal, running jobs get this long to finish, and then go back to the
                queue. A second signal, at least one second later, ends the grace period.
            background: Return the running worker at once, and leave the signals alone. Use this
                outside the main thread, which alone can handle them.
            processes: Run the handler in `concurrency` child processes, one job at a time in each.
                It may then hold the GIL or crash, and the time limit kills it. Each child imports
                the handler's module.
            max_jobs_per_child: Replace a child process after this many attempts, whatever their
                outcome, to free the memory that the handler leaks. None keeps it.

        Raises:
            TypeError: The handler does not take a job, or cannot be sent to a child process.
            ValueError: A count is not positive, `max_jobs_per_child` lacks `processes=True`, or a
                frozen application, such as a PyInstaller build, passes `processes=True`.
            PermissionDenied: The user cannot read and write the queue's keys.
        """
        check_count(concurrency, "concurrency")
        if max_jobs_per_child is not None:
            check_count(max_jobs_per_child, "max_jobs_per_child")
            if not processes:
                raise ValueError("max_jobs_per_child needs child processes; pass processes=True")
        if processes:
            check_can_start_children()
        check_not_generator(handler, "a handler")
        with suppress(ValueError):  # some built-in functions have no signature
            signature_of(handler).bind(None)
        grace_s = delay_ms(grace, "grace") / 1000
        options = WorkOptions(
            handler, concurrency, grace_s, self._time_limit, processes, max_jobs_per_child
        )
        self._check_permissions()
        loops = WorkerLoops(self._clerk, self._claimer(), options)
        if not background:
            loops.run_until_signal()
            return None
        try:
            loops.start()
            return Worker(loops)
        except BaseException:  # the interrupted caller has no means to stop the worker
            loops.stop_within(0)
            raise

    def length(self) -> int:
        """Return how many jobs are waiting, including delayed ones. See also `counts`."""
        counts = self.counts()
        return counts.ready + counts.delayed

    def counts(self) -> QueueCounts:
        """Return the number of jobs in each state, all at one revision."""
        tickets = self._tickets
        _, now_ms = read_clock(self._clerk, tickets.timer)
        _, (due, waiting, dead, taken, workers) = read_together(
            self._raw_clerk,
            op.count(start=tickets.waiting, end=tickets.due_before(now_ms)),
            *map(op.count, (tickets.waiting, tickets.dead)),
            *tickets.read_taken(),
        )
        lost = len(tickets.orphans(taken, workers))
        return QueueCounts(
            ready=due + lost, delayed=waiting - due, running=len(taken) - lost, dead=dead
        )

    def cancel(self, job_id: str) -> bool:
        """Delete a waiting job. Return False if it is running, dead or does not exist.

        As in `counts`, a job is waiting again once the claim of its dead worker has expired.
        """
        return self._change(job_id, self._try_cancel)

    def purge(self) -> int:
        """Delete the waiting jobs and the dead letters, and return how many there were.

        That includes the jobs whose claims have expired, but not those of a live worker. This is
        not atomic, and spares jobs that are added meanwhile.
        """
        revision, _ = read_clock(self._clerk, self._tickets.timer)
        count = self._delete(self._orphans())
        count += self._delete_all(self._tickets.waiting, revision)
        count += self._delete_all(self._tickets.dead, revision)
        return count

    def dead_letters(self) -> Iterator[DeadLetter[V]]:
        """Iterate over the jobs that have used up their attempts, in the order of `put`."""
        tickets = self._tickets
        for items in self._pages(tickets.dead):
            errors = self._raw_clerk.batch(tickets.read_error(item.key) for item in items)
            for item, error in zip(items, errors, strict=True):
                ticket = tickets.ticket_of(item.key)
                value: Any = item.value
                with suppress(DecodeError):  # which may be why the job has failed
                    value = decode_value(self._clerk.codec, ticket.id, value)
                text = error.decode(errors="ignore").rstrip()
                yield DeadLetter(ticket.id.decode(), value, ticket.failures, text)

    def retry(self, job_id: str) -> bool:
        """Return a dead letter to the queue with new attempts. Return False if there is none."""
        return self._change(job_id, self._try_retry)

    def discard(self, job_id: str) -> bool:
        """Delete a dead letter. Return False if there is none with this ID."""
        return self._change(job_id, self._try_discard)

    def discard_all(self) -> int:
        """Delete the dead letters, and return how many there were.

        Other jobs are not affected. This is not atomic, and spares jobs that die meanwhile.
        """
        revision, _ = read_clock(self._clerk, self._tickets.timer)
        return self._delete_all(self._tickets.dead, revision)

    def __len__(self) -> int:
        return self.length()

    def __bool__(self) -> bool:
        return True  # as for `queue.Queue`, and without a request

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Job[V]:
        return self.take()

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self._name!r}>"

    def _claimer(self) -> Claimer:
        return Claimer(self._raw_clerk, self._tickets, self._ttl)

    def _add(
        self, values: Sequence[object], delay: op.Duration, job_id: str | None
    ) -> tuple[list[str], Request[Any]]:
        ids = [new_job_id() for _ in values] if job_id is None else [job_id]
        encode: Callable[[Any], bytes] = self._clerk.codec.encode
        jobs = list(zip(map(encode_id, ids), map(encode, values), strict=True))
        requests = self._tickets.add(jobs, delay_ms(delay), is_unique=job_id is not None)
        transaction = op.in_space(self._clerk.target.space, op.txn(then=requests))
        return ids, Request(transaction.command)

    def _check_permissions(self) -> None:
        start, end = key_range(self._tickets.root)
        delete_nothing = Request[int](DeleteFirst(Bound(start), Bound(end), limit=0))
        read_nothing = op.sort(start=start, end=end, limit=0)
        try:
            self._clerk.txn(then=[delete_nothing, read_nothing])
        except (OutcomeUnknown, Overloaded, Unavailable) as error:
            logger.warning("the worker is waiting for the cluster: %s", error)

    def _send(self, request: Request[Any], txn: Transaction[Any] | None) -> None:
        if txn is None:
            self._clerk.call(request)
        elif isinstance(txn, Transaction):
            txn._include(request)  # noqa: SLF001 - not for applications
        else:
            raise TypeError(f"txn must be of type Transaction, not {type(txn).__name__}")

    def _wait_for_job(self, claimer: Claimer, deadline: Deadline) -> Job[V] | None:
        while deadline.seconds_left:
            try:
                if job := self._claim(claimer, deadline, is_waiting=True):
                    return job
                if claimer.may_sleep:
                    deadline.on_waiting()
                    claimer.sleep(deadline.at)
            except OutcomeUnknown, Overloaded, Unavailable:
                if not deadline.may_retry:
                    raise
                time.sleep(RETRY_S)
        claimer.survey()
        return self._claim(claimer, deadline, is_waiting=False) if claimer.head.next else None

    def _give_up(self, claimer: Claimer, wait_s: float) -> None:
        try:
            clean_up(claimer.leave, wait_s)
        finally:
            claimer.close(is_reusable=True)

    def _claim(self, claimer: Claimer, deadline: Deadline, *, is_waiting: bool) -> Job[V] | None:
        # In a sharded space, the lease is granted before the claim. It can expire in between if
        # this process is paused.
        try:
            claims = claimer.claim(ClaimOptions(limit=1, free=int(is_waiting)))
            if not claims:
                return None
            renew_if_overdue(self._clerk, claims[0].lease, deadline)
        except LeaseExpired:
            return None
        claim = claimer.limit(claims[0], self._time_limit)
        attempt = JobAttempt(self._clerk, claimer, claim, self._time_limit)
        attempt.own_lease()
        job = Job(self._clerk.codec, claim, attempt)
        claimer.on_jobs_received()  # last, so that an interrupted `take` returns the job
        return job

    def _change(self, job_id: str, try_change: Callable[[bytes], bool]) -> bool:
        """Find the job with an ID, and call `try_change` with the name of its ticket."""
        encoded_id = encode_id(job_id)
        id_prefix = self._tickets.id_prefix(encoded_id)
        tried_name = b""
        while found := self._raw_clerk.call(op.sort(id_prefix, limit=1, keys_only=True)):
            name = found[0].key.removeprefix(id_prefix) + encoded_id
            # A change fails if the job has just got a new ticket, or is in another state. Only a
            # new ticket is a reason to try again.
            if name == tried_name:
                break
            tried_name = name
            if try_change(name):
                return True
        return False

    def _try_cancel(self, name: bytes) -> bool:
        if self._delete([self._tickets.waiting + name]):
            return True
        ticket = Ticket.parse(name)
        orphans = [key for key in self._orphans() if self._tickets.ticket_of(key) == ticket]
        return self._delete(orphans) > 0

    def _try_retry(self, name: bytes) -> bool:
        ticket = Ticket.parse(name)._replace(failures=0, was_lost=False)
        return all(self._claimer().apply([JobChange(self._tickets.dead + name, ticket)]))

    def _try_discard(self, name: bytes) -> bool:
        return self._delete([self._tickets.dead + name]) > 0

    def _orphans(self) -> list[bytes]:
        """Return the keys of the jobs whose workers are gone, and which nobody has recovered."""
        _, (taken, workers) = read_together(self._raw_clerk, *self._tickets.read_taken())
        return self._tickets.orphans(taken, workers)

    def _pages(self, prefix: bytes, *, keys_only: bool = False) -> Iterator[list[Item]]:
        rest: tuple[bytes, bytes] | None = key_range(prefix)
        while rest is not None:
            page = op.page(*rest, limit=self._tickets.batch_max, keys_only=keys_only)
            _, items, rest, _ = self._raw_clerk.call(page)
            if items:
                yield items

    def _delete_all(self, prefix: bytes, revision: int) -> int:
        """Delete the jobs that have been under a prefix since a revision."""
        count = 0
        for items in self._pages(prefix, keys_only=True):
            old = [item.key for item in items if item.mod_revision <= revision]
            count += self._delete(old)
        return count

    def _delete(self, keys: Sequence[bytes]) -> int:
        """Delete the jobs that are still under these keys, and return how many there were."""
        count = 0
        size = self._tickets.batch_max
        for start in range(0, len(keys), size):
            removals = [JobChange(key, new=None) for key in keys[start : start + size]]
            count += sum(self._claimer().apply(removals))
        return count
