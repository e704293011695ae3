# Generated from jobs/queue/claimer.py by `make generate`. Do not edit.
"""Claims a queue's jobs under one lease, waits for more, and recovers those of dead workers."""

import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, NamedTuple

from ....client._sync.clerk import Clerk
from ....client.errors import Compacted, DiskFull, KvorumError, NotApplied, TooLarge
from ....client.lease import Terms
from ....client.recipes._sync.base import is_sharded
from ....client.recipes.common import random_lease_id, together
from ....client.recipes.deadline import Deadline
from ....client.watch import Watch
from ....kv.clerk import op
from ....kv.clerk.op import Request
from ....kv.clerk.op.values import key_range
from ....kv.commands.sequences import MovedKey
from ....platforms.clocks import monotonic
from ..._sync.reads import read_clock
from ..claims import (
    FALSE_ALARM_S,
    BaseClaimer,
    ClaimedJob,
    ClaimLease,
    ClaimOptions,
    ClaimPlan,
    Ending,
)
from ..idleness import Cause, State, Wakeup
from ..keys import TIMER_MS, JobChange, Tickets
from ..surveys import Listing


class _Written(NamedTuple):
    revision: int
    results: list[Any]
    is_full: bool  # the write was sent in its form for a full store


class Claimer(BaseClaimer):
    """Sends a worker's requests, through a clerk with the bytes codec.

    Any task may call `finish` and `interrupt`. The other methods are for one task at a time.
    Until the caller has received a job, `deadline` decides when the requests time out.
    """

    def __init__(
        self,
        clerk: Clerk[bytes],
        tickets: Tickets,
        ttl: float,
        deadline: Deadline | None = None,
    ) -> None:
        keeper = clerk._link.lease_keeper  # noqa: SLF001 - not for applications
        super().__init__(keeper, clerk.target.space, tickets, ttl)
        self._clerk = clerk
        self._deadline = deadline
        self._watch: Watch | None = None
        self._is_interrupted = False

    def claim(self, options: ClaimOptions) -> list[ClaimedJob]:
        """End attempts and claim jobs, in one write.

        Until the caller confirms the jobs with `on_jobs_received`, as after an error, the next call
        of `claim` or `leave` returns them to the queue.
        """
        if self._surveys.is_due:
            self.survey()
        terms = Terms.starting_now(self._ttl, None)
        plan = self._plan(options, self._find_lease())
        try:
            written = self._send_claim(plan)
        except TooLarge:
            if not options.endings:
                raise
            self.finish(options.endings)
            return self.claim(options._replace(endings=()))

        taken, _, ended, head, *turn = written.results
        self._unconfirmed = [plan.prefix] if taken.succeeded else []
        self._on_ended(ended)
        self._on_head(plan.idle_key, written.revision, head.results)
        if not taken.succeeded:  # the lease has ended, so begin a new one
            self.close(is_reusable=False)
            return self.claim(options._replace(endings=()))
        if plan.lease.is_new:
            self._lease = self._keeper.hold(plan.lease.id, terms)
        self._noted = plan.time

        claims = self._accept(plan, moved=taken.results[-1])
        if turn and turn[0].succeeded:
            self.survey()
        # If large values have cut the batch short, the claim has postponed the timer although
        # jobs are still due. Another worker must then be woken for them.
        if self.head.is_timer_late and not written.is_full:
            self._write(partial(self.tickets.wake, 1))
        if claims:
            self._idleness.on_jobs_claimed()
        else:
            self._unconfirmed = []
        if not self.head.next:
            is_timer_set = self._is_timer_set(plan)
            self._idleness.on_drained(is_timer_set=is_timer_set, is_full=written.is_full)
        return claims

    def on_jobs_received(self) -> None:
        self._deadline = None
        self._unconfirmed = []

    def finish(self, endings: Sequence[Ending]) -> None:
        """End attempts. Repeating this does no harm."""
        build = partial(self._end, now_ms=self._now_for(endings))
        for ended in self._write_all(build, endings):
            self._on_ended(ended)

    def apply(self, changes: Sequence[JobChange]) -> list[bool]:
        """Change jobs, whoever has claimed them. Return whether each was still under its key."""
        results = self._write_all(self._apply, changes)
        return [result.succeeded for result in results if isinstance(result, op.TxnResult)]

    def leave(self) -> None:
        """Stop being idle, and return the jobs that a failed `claim` may have taken."""
        if cleanup := self._cleanup():
            request = op.txn(then=cleanup)
            if self._deadline and self._deadline.may_retry:
                # It must outlast the claim that it undoes, which may wait until the deadline.
                timeout_s = self._clerk._link.transport.timeout  # noqa: SLF001 - not for applications
                request = request._replace(timeout=self._deadline.seconds_left + timeout_s)
            with suppress(KvorumError):  # the lease and the idle key expire instead
                self._clerk.call(request)
                self._idleness.on_key_gone()
                self._unconfirmed = []

    def revoke(self) -> None:
        """Revoke the lease, so that other workers recover whatever it still holds."""
        if lease := self._lease:
            self.close(is_reusable=False)
            self._call(op.revoke(lease))

    def sleep(self, deadline: float) -> None:
        """After a claim that has set `may_sleep`, wait until another claim is worthwhile."""
        if self._idleness.state is State.POLLING:
            self._wait(min(deadline, monotonic() + TIMER_MS / 1000))
        while self._is_idle:
            alarm_at = self._alarm_at()
            cause, revision = self._wait(min(deadline, alarm_at, self._survey_at()))
            now = monotonic()
            if cause in (Cause.CHOSEN, Cause.INTERRUPTED) or now >= deadline:
                return
            self._idleness.on_wakeup(cause, is_alarm_due=now >= alarm_at)
            if now >= alarm_at:
                return
            if cause is Cause.WORKERS_ENDED:
                self._on_workers_ended(revision)
            else:
                self.survey()
            if cause is Cause.TIMER and self._is_idle:
                time.sleep(FALSE_ALARM_S)

    def interrupt(self) -> None:
        """Make the current call of `sleep`, and all later ones, return at once."""
        self._is_interrupted = True
        if watch := self._watch:
            watch.close()

    def survey(self) -> None:
        """Update `head`, free the stranded claims, and restart delays set by a wrong clock."""
        tickets = self.tickets
        self._surveys.begin()
        while True:
            held = self._held_keys()  # first, or a job that ends during the read would look unknown
            revision, (workers, latest_start, *head) = self._read(
                self._surveys.read(self._own_prefix),
                op.sort(tickets.starts, limit=1, reverse=True),
                *self._head_reads(self._idleness.key or tickets.idle),
            )
            self._on_head(self._idleness.key, revision, head)
            listing = self._surveys.on_read(workers)
            future_start, _ = tickets.future_starts(self.head.wall_ms)
            if listing is None:
                continue
            if repairs := self._repairs(listing, held):
                self._apply_in_batches(repairs)
            elif latest_start and latest_start[0].key >= future_start:
                self._restart_delays()
            else:
                self._end_survey(listing, revision)
                return

    @property
    def _is_idle(self) -> bool:
        return self._idleness.state is State.IDLE and not self.head.next

    def _apply_in_batches(self, changes: list[JobChange]) -> None:
        size = self.tickets.batch_max
        for start in range(0, len(changes), size):
            self.apply(changes[start : start + size])

    def _restart_delays(self) -> None:
        """Restart one batch of the delays that began while the clock was ahead."""
        tickets = self.tickets
        start, end = tickets.future_starts(self.head.wall_ms)
        starts = self._call(op.sort(start=start, end=end, limit=tickets.batch_max))
        changes = [tickets.restart(item, self.head.wall_ms) for item in starts]
        self.apply(changes)
        # The changes skip jobs that a worker has claimed, so their `start/` keys are deleted here,
        # unless the jobs have just returned to the queue.
        deletions = [
            op.txn([op.missing(change.key)], [op.delete(item.key)])
            for item, change in zip(starts, changes, strict=True)
        ]
        self._call(op.txn(then=deletions))

    def _end_survey(self, listing: Listing, revision: int) -> None:
        if record_census := self._surveys.end(listing, revision):
            with suppress(DiskFull):  # the next survey then lists the claims again
                self._call(record_census)

    def _on_workers_ended(self, revision: int) -> None:
        """Make sure that one of the idle workers, which have all been woken, surveys the queue."""
        if self._surveys.is_crowded:
            # A write that raises an error may still have taken the turn, so the survey stays due.
            self._surveys.begin()
            written = self._write(partial(self._surveys.take_turn, revision))
            (turn,) = written.results
            if not turn.succeeded:
                self._surveys.skip()
                self._idleness.on_key_found(self._idleness.key, revision)
                return
        self.survey()

    def _find_lease(self) -> ClaimLease:
        if self._lease and not self._lease.is_lost:
            return ClaimLease(self._lease.id, is_new=False, needs_grant=False)
        self.close(is_reusable=False)
        lease = random_lease_id()
        if not is_sharded(self._clerk):
            return ClaimLease(lease, is_new=True, needs_grant=True)
        self._call(op.grant(self._ttl, lease=lease))  # leases are in another region
        return ClaimLease(lease, is_new=True, needs_grant=False)

    def _send_claim(self, plan: ClaimPlan) -> _Written:
        ended_at_ms = self._now_for(plan.options.endings)
        self._idleness.on_claim_sent()
        try:
            return self._write(partial(self._claim, plan, ended_at_ms))
        except NotApplied:
            raise
        except BaseException:
            self._on_uncertain(plan)
            raise

    def _accept(self, plan: ClaimPlan, moved: Sequence[MovedKey]) -> list[ClaimedJob]:
        """Return the jobs that a claim has moved, after putting back those it must not keep."""
        # `take(timeout=0)` can run one job, but reports no free runner to avoid becoming idle.
        runners = max(plan.options.free, 1)
        claims: list[ClaimedJob] = []
        unwanted: list[JobChange] = []
        for job in moved:
            key = job.key
            ticket = self.tickets.ticket_of(key)
            if change := self._put_back(key, ticket, has_runner=len(claims) < runners):
                unwanted.append(change)
                continue
            value = job.value
            if value is None:
                value = self._call(op.get(key, None))
            # The value is missing if another worker recovered the job while this one was paused.
            if value is not None and self._lease:
                claims.append(ClaimedJob(key, ticket, value, self._lease, plan.time))
        if unwanted:
            self.apply(unwanted)
            self.survey()
        return claims

    def _now_for(self, endings: Sequence[Ending]) -> int:
        """Return the time at which backoffs begin. An estimate could shorten them."""
        if any(change.wait_ms for _, change in endings):
            _revision, now_ms = read_clock(self._clerk, self.tickets.timer)
            return now_ms
        return 0

    def _read(self, *reads: Request[Any]) -> tuple[int, list[Any]]:
        try:
            revision, transaction = self._call(together(*reads))
        except Compacted:
            # The revision of a long read can be compacted before the read ends. That cannot
            # happen to reads that go through the Raft log, so send them as a write.
            written = self._write(lambda **_: list(reads))
            return written.revision, written.results
        return revision, transaction.results

    def _call[T](self, request: Request[T]) -> T:
        return self._clerk.call(self._deadline.limit(request) if self._deadline else request)

    def _write(self, build: Callable[..., list[Request[Any]]]) -> _Written:
        """Send the requests that `build(is_full=False)` returns, as one transaction.

        If the store is full or the transaction is too large, send those of `build(is_full=True)`,
        which leave out the writes that a queue can do without.
        """

        def send(*, is_full: bool) -> _Written:
            request = op.with_revision(op.txn(then=build(is_full=is_full)))
            revision, transaction = self._call(request)
            return _Written(revision, transaction.results, is_full)

        try:
            return send(is_full=False)
        except DiskFull, TooLarge:
            return send(is_full=True)

    def _write_all(self, build: Callable[..., Any], jobs: Sequence[object]) -> list[Any]:
        """Change jobs in one write, or in several if their values are too large for one."""
        try:
            return (self._write(partial(build, jobs))).results
        except TooLarge:
            if len(jobs) <= 1:
                raise
        half = len(jobs) // 2
        first_results = self._write_all(build, jobs[:half])
        second_results = self._write_all(build, jobs[half:])
        return first_results + second_results

    def _wait(self, deadline: float) -> Wakeup:
        """Wait until this worker's idle key, the timer or any worker's key is deleted."""
        timer, idle_key = self.tickets.timer, self._idleness.key
        _, end = key_range(self.tickets.workers)
        with self._clerk.watch(
            start=idle_key or timer, end=end, after=self._idleness.revision or None, puts=False
        ) as self._watch:
            while not self._is_interrupted:
                seconds = deadline - monotonic()
                if seconds <= 0:
                    return Wakeup(Cause.TIMEOUT)
                try:
                    deletions = self._watch.poll_batch(seconds)
                except Compacted:
                    return Wakeup(Cause.TIMER)
                keys = {event.key for event in deletions}
                if idle_key in keys:
                    return Wakeup(Cause.CHOSEN)
                if timer in keys:
                    return Wakeup(Cause.TIMER)
                # The idle keys of other workers sort before the timer, and the workers after it.
                if revisions := [event.revision for event in deletions if event.key > timer]:
                    return Wakeup(Cause.WORKERS_ENDED, max(revisions))
        return Wakeup(Cause.INTERRUPTED)
