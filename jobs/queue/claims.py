"""Tracks what a worker knows about its queue, and builds its requests without sending them."""

import logging
import math
import secrets
import time
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from itertools import count, groupby
from operator import attrgetter
from typing import Any, NamedTuple
from weakref import WeakKeyDictionary

from msgspec import Struct, json

from ...client.lease import (
    RENEWALS_PER_TTL,
    AsyncLease,
    AsyncLeaseKeeper,
    Lease,
    LeaseKeeper,
    Terms,
    state_of,
)
from ...concurrency.forks import current_process
from ...kv.clerk import op
from ...kv.clerk.op import Request
from ...kv.clerk.op.values import key_range
from ...kv.commands.command import Bound, Key
from ...kv.commands.sequences import MoveFirst
from ...kv.commands.transaction import COUNT, Compare
from ...platforms.clocks import continuous_time, monotonic
from ..common import CLOCK_CHECK_S, process_name
from .idleness import Idleness, State
from .keys import CLAIM_NUMBERS, IDLE_S, TIMER_MS, JobChange, Ticket, Tickets, together
from .surveys import IDLE_SURVEY_S, Listing, Surveys

logger = logging.getLogger("kvorum")

FALSE_ALARM_S = 0.1
"""How long an idle worker pauses after it was woken and found no job.

In a space without history, every write wakes the worker, because its watch fails with `Compacted`.
"""

TIMER_ERROR_MS = 300
"""How much later than intended the timer may expire, because workers estimate the time."""

_claim_numbers = count()


class ClaimTime(NamedTuple):
    """The time of a worker's claims, from claim `first_number` until the next `ClaimTime`."""

    first_number: int
    unix_s: int


class WorkerNote(Struct, frozen=True):
    """The value of a worker's key, which tells monitoring tools who runs a job, and since when.

    A claim rewrites it at most once a second. The value is empty instead if the store is full.
    """

    holder: str  # host:pid
    times: list[ClaimTime]  # of all claims that the worker may still hold

    def claimed_at(self, number: int) -> int:
        """Return when the worker made the claim with this number, in Unix seconds."""
        latest = min(self.times, key=lambda each: (number - each.first_number) % CLAIM_NUMBERS)
        return latest.unix_s


class ClaimedJob(NamedTuple):
    """A job that a worker has taken."""

    key: bytes
    ticket: Ticket
    value: bytes
    lease: Lease | AsyncLease
    time: ClaimTime


class Ending(NamedTuple):
    """How an attempt ends, provided that the lease of its claim still exists."""

    lease: int
    change: JobChange


class ClaimOptions(NamedTuple):
    """What a worker asks of its next claim."""

    limit: int  # the most jobs to claim
    free: int  # how many could start at once; if fewer are available, the worker becomes idle
    endings: Sequence[Ending] = ()  # the attempts to end in the same write
    held: Collection[ClaimTime] = ()  # when the jobs that the worker still holds were claimed


class ClaimLease(NamedTuple):
    """The lease under which a write claims jobs."""

    id: int
    is_new: bool  # the write creates the worker's key
    needs_grant: bool  # the write also grants the lease


class ClaimPlan(NamedTuple):
    """Everything that determines a claim's write, so that it can be rebuilt for a full store."""

    options: ClaimOptions
    lease: ClaimLease
    time: ClaimTime
    prefix: bytes  # of the claimed jobs' new keys
    idle_key: bytes
    now_ms: int
    due_ms: float  # no further job was known to become due before this
    wants_turn: bool  # the write also tries to take the turn to survey the queue


class QueueHead(NamedTuple):
    """The head of a queue, as a request has reported it."""

    wall_ms: int = 0
    seen_at: float = -math.inf  # on the monotonic clock
    ready: Ticket | None = None
    delayed: tuple[Ticket, ...] = ()  # the first two
    timer_ms: float = -math.inf  # when the timer expires

    @property
    def now_ms(self) -> int:
        """The cluster's time, or a little less."""
        return self.wall_ms + int(1000 * (monotonic() - self.seen_at))

    @property
    def next(self) -> Ticket | None:
        """The job that has been due the longest."""
        if not self.delayed or self.delayed[0].due_ms >= self.now_ms:
            return self.ready
        if self.ready and self.ready.since_ms < self.delayed[0].due_ms:
            return self.ready
        return self.delayed[0]

    @property
    def is_timer_late(self) -> bool:
        """Whether a job is due, and the timer would not wake the idle workers in time."""
        return self.next is not None and self.timer_ms > self.now_ms + TIMER_MS + TIMER_ERROR_MS

    def next_due_ms(self, now_ms: int) -> float:
        """Return a time before which no further job becomes due."""
        # Only the first two delayed jobs were read. If both are due, a third may be due any time.
        may_have_more = len(self.delayed) > 1
        unknown = now_ms if may_have_more else math.inf
        return next((each.due_ms for each in self.delayed if each.due_ms >= now_ms), unknown)


class _ReusableLease(NamedTuple):
    """The lease of a closed claimer, and what that claimer knew about the queue."""

    lease: int
    terms: Terms
    head: QueueHead
    surveys: Surveys
    noted: ClaimTime | None

    @property
    def is_usable(self) -> bool:
        return continuous_time() < self.terms.requested_at + self.terms.ttl / 2


_reusable_leases = WeakKeyDictionary[object, dict[object, list[_ReusableLease]]]()
"""For each lease keeper, the leases that hold no claim and are left to expire unless reused."""


class BaseClaimer:
    """One worker's lease, its place among the idle workers, and the queue's last known head."""

    def __init__(
        self, keeper: LeaseKeeper | AsyncLeaseKeeper, space: bytes, tickets: Tickets, ttl: float
    ) -> None:
        self.tickets = tickets
        self.head = QueueHead()
        self.space = space
        self._ttl = ttl
        self._keeper = keeper
        self._reuse_key = current_process(), space, tickets.root, ttl
        self._lease: Lease | AsyncLease | None = None
        self._surveys = Surveys(tickets, interval_s=min(ttl / RENEWALS_PER_TTL, CLOCK_CHECK_S))
        self._held_keys: Callable[[], Collection[bytes]] = tuple
        self._noted: ClaimTime | None = None  # the latest entry of the stored `WorkerNote`
        self._idleness = Idleness()
        self._unconfirmed: list[bytes] = []  # the prefixes of claims whose jobs nobody has received

    @property
    def may_sleep(self) -> bool:
        """Whether the last claim has left nothing to do until this worker is woken."""
        return self._idleness.state in (State.IDLE, State.POLLING)

    @property
    def periodic_survey_at(self) -> float:
        return self._surveys.periodic_at

    def set_holder(self, held_keys: Callable[[], Collection[bytes]]) -> None:
        """Set the function that lists the received jobs which a survey must not release."""
        self._held_keys = held_keys

    def reuse_lease(self) -> None:
        """Continue with the state of an earlier claimer, if its lease is reusable."""
        with suppress(KeyError, IndexError):
            reusable = _reusable_leases[self._keeper][self._reuse_key].pop()
            if reusable.is_usable:
                self._lease = self._keeper.hold(reusable.lease, reusable.terms)
                self.head = reusable.head
                self._surveys = reusable.surveys
                self._noted = reusable.noted

    def guard(self, lease: int) -> Compare:
        """Return a compare that holds until a worker's lease ends."""
        return op.in_space(self.space, op.lease(self.tickets.worker_key(lease)) == lease)

    def limit(self, claim: ClaimedJob, seconds: float) -> ClaimedJob:
        """Let the lease of the only claim expire after a time limit."""
        if seconds == math.inf:
            return claim
        self._lease = self._keeper.hold(claim.lease.id, state_of(claim.lease).terms(seconds))
        claim.lease.forget()
        return claim._replace(lease=self._lease)

    def close(self, *, is_reusable: bool) -> None:
        """Stop renewing the lease. If it holds no claim, the next claimer may use it."""
        lease = self._lease
        if lease is None:
            return
        self._lease = None
        may_reuse = is_reusable and not lease.is_lost and not self._unconfirmed
        lease.forget()
        if may_reuse:
            self._keep_for_reuse(lease)

    def _keep_for_reuse(self, lease: Lease | AsyncLease) -> None:
        by_queue = _reusable_leases.setdefault(self._keeper, {})
        for queue, leases in list(by_queue.items()):
            if not any(newest.is_usable for newest in leases[-1:]):
                by_queue.pop(queue, None)
        reusable = _ReusableLease(
            lease.id, state_of(lease).terms(), self.head, self._surveys, self._noted
        )
        by_queue.setdefault(self._reuse_key, []).append(reusable)

    # Claiming

    def _plan(self, options: ClaimOptions, lease: ClaimLease) -> ClaimPlan:
        first = self.head.next
        # If the next job has lost a worker, the jobs behind it probably have too. `_put_back`
        # returns such jobs unless they can start at once, so do not claim ahead.
        if first and first.was_lost:
            options = options._replace(limit=max(options.free, 1))
        number = next(_claim_numbers) % CLAIM_NUMBERS
        now_ms = self.head.now_ms
        claim_time = ClaimTime(number, now_ms // 1000)
        if self._noted and self._noted.unix_s == claim_time.unix_s:
            claim_time = self._noted
        # The newest idle worker sorts first.
        idle_name = b"%016x%s" % (2**64 - time.time_ns(), secrets.token_hex(4).encode())
        return ClaimPlan(
            options,
            lease,
            claim_time,
            prefix=self.tickets.claim_prefix(lease.id, number),
            idle_key=self.tickets.idle + idle_name,
            now_ms=now_ms,
            due_ms=self.head.next_due_ms(now_ms),
            wants_turn=self._surveys.wants_turn,
        )

    def _claim(self, plan: ClaimPlan, ended_at_ms: int, *, is_full: bool) -> list[Request[Any]]:
        """Return the parts of a claim's write."""
        parts = [
            self._take(plan, is_full=is_full),
            op.txn(then=self._cleanup()),
            *self._end(plan.options.endings, ended_at_ms, is_full=is_full),
            op.txn(then=self._head_reads(plan.idle_key)),
        ]
        if plan.wants_turn:
            parts += self._surveys.take_turn(is_full=is_full)
        return parts

    def _take(self, plan: ClaimPlan, *, is_full: bool) -> Request[Any]:
        """Move jobs to the claim's prefix. The last result lists them."""
        tickets = self.tickets
        requests = self._announce(plan, is_full=is_full)
        start = tickets.waiting
        end = tickets.due_before(plan.now_ms)
        ready = self.head.ready
        if ready and self.head.next is not ready:
            # Delayed jobs sort last, so skip the ready ones that have not waited as long.
            start = tickets.due_before(1)
            end = min(end, tickets.due_before(ready.since_ms + 1))
        elif not is_full:
            requests.append(self._if_drained(plan))
        limit = plan.options.limit
        move = MoveFirst(Bound(start), Bound(end), Key(plan.prefix), limit, with_values=1)
        when = [] if plan.lease.is_new else [self.guard(plan.lease.id)]
        return op.txn(when, [*requests, Request(move)])

    def _announce(self, plan: ClaimPlan, *, is_full: bool) -> list[Request[Any]]:
        """Create this worker's key, or bring its note up to date."""
        lease = plan.lease
        if not lease.is_new and plan.time == self._noted:
            return []
        key = self.tickets.worker_key(lease.id)
        times = sorted({*plan.options.held, plan.time})
        note = b"" if is_full else json.encode(WorkerNote(process_name(), times))
        if not lease.is_new:
            return [op.put(key, note, keep_lease=True)]
        grant = [op.grant(self._ttl, lease=lease.id)] if lease.needs_grant else []
        return [*grant, op.put(key, note, lease=lease.id), self._surveys.join()]

    def _if_drained(self, plan: ClaimPlan) -> Request[Any]:
        """If a claim leaves no job that is due, postpone the timer, and perhaps become idle."""
        tickets = self.tickets
        start = tickets.waiting
        end = tickets.due_before(plan.now_ms)

        def fewer_than(number: int) -> Compare:
            return (op.version(start=start, end=end) < number)._replace(target=COUNT)

        ttl = min((plan.due_ms - plan.now_ms + TIMER_MS) / 1000, IDLE_S)
        none_earlier = op.missing(start=end, end=tickets.due_before(plan.due_ms))
        postpone = op.txn([none_earlier], [op.put(tickets.timer, b"", ttl=ttl)])
        become_idle = op.put(plan.idle_key, b"", ttl=IDLE_S)
        register = op.txn([fewer_than(plan.options.free)], [become_idle])
        return op.txn([fewer_than(plan.options.limit + 1)], [postpone, register])

    def _cleanup(self) -> list[Request[Any]]:
        """Stop being idle, and return the jobs that failed claims may have taken."""
        tickets = self.tickets
        idle_key = self._idleness.key
        requests: list[Request[Any]] = [op.delete(idle_key)] if idle_key else []
        for prefix in self._unconfirmed:
            start, end = map(Bound, key_range(prefix))
            requests.append(Request(MoveFirst(start, end, Key(tickets.waiting), tickets.batch_max)))
        if self._unconfirmed:
            requests += tickets.wake(tickets.batch_max, is_full=True)
        return list(together(requests))

    def _on_uncertain(self, plan: ClaimPlan) -> None:
        """Remember a claim that may have been applied, for `_cleanup`."""
        self._idleness.on_claim_uncertain(plan.idle_key)
        self._unconfirmed.append(plan.prefix)

    def _put_back(self, key: bytes, ticket: Ticket, *, has_runner: bool) -> JobChange | None:
        """Return the change that puts a claimed job back, or None if the worker may keep it."""
        now_ms = self.head.wall_ms
        if ticket.is_early(now_ms):
            return JobChange(key, ticket.delayed(ticket.asked_ms - ticket.wait_ms, ticket.wait_ms))
        if ticket.due_ms >= now_ms:  # a wrong clock has made it seem due
            return JobChange(key, ticket)
        # A job's second lost worker counts as a failure. If this worker crashed while the job was
        # waiting for a runner, the job would use up an attempt without having run.
        if ticket.was_lost and not has_runner:
            return JobChange(key, ticket)
        return None

    def _is_timer_set(self, plan: ClaimPlan) -> bool:
        """Return whether the timer covers the next delayed job after a claim."""
        due_ms = self.head.next_due_ms(plan.now_ms)
        is_in_time = due_ms <= self.head.timer_ms <= due_ms + TIMER_MS + TIMER_ERROR_MS
        return is_in_time or due_ms == plan.due_ms

    # Ending attempts

    def _end(self, endings: Sequence[Ending], now_ms: int, *, is_full: bool) -> list[Request[Any]]:
        tickets = self.tickets
        groups: list[Request[Any]] = []
        for lease, group in groupby(endings, attrgetter("lease")):
            requests: list[Request[Any]] = []
            for _, change in group:
                # A removal need not check that the job is still there, because no other worker
                # moves the job while the lease exists.
                if change.new is None:
                    requests += tickets.remove(change.key)
                else:
                    requests.append(tickets.apply(change, now_ms, is_full=is_full))
            groups.append(op.txn([self.guard(lease)], together(requests)))
        wake = tickets.wake_for([change for _, change in endings], is_full=is_full)
        return [op.txn(then=groups + wake)]

    def _on_ended(self, ended: op.TxnResult) -> None:
        if any(isinstance(each, op.TxnResult) and not each.succeeded for each in ended.results):
            logger.warning("a worker has lost its lease, so some of its jobs will run again")

    def _apply(self, changes: Sequence[JobChange], *, is_full: bool) -> list[Request[Any]]:
        now_ms = self.head.now_ms if any(change.wait_ms for change in changes) else 0
        requests = [self.tickets.apply(change, now_ms, is_full=is_full) for change in changes]
        return [*requests, *self.tickets.wake_for(changes, is_full=is_full)]

    # Reading the head, and waiting

    def _head_reads(self, idle_key: bytes) -> list[Request[Any]]:
        ready, end = key_range(self.tickets.waiting)
        delayed = self.tickets.due_before(1)
        return [
            op.wall_clock(),
            op.ttl(self.tickets.timer),
            op.contains(idle_key),
            op.sort(start=ready, end=delayed, limit=1, keys_only=True),
            op.sort(start=delayed, end=end, limit=2, keys_only=True),
        ]

    def _on_head(self, idle_key: bytes, revision: int, results: list[Any]) -> None:
        wall_ms, timer_s, is_idle, ready, delayed = results
        self.head = QueueHead(
            wall_ms,
            seen_at=monotonic(),
            ready=self.tickets.ticket_of(ready[0].key) if ready else None,
            delayed=tuple(self.tickets.ticket_of(item.key) for item in delayed),
            timer_ms=-math.inf if timer_s is None else wall_ms + 1000 * timer_s,
        )
        if is_idle:
            self._idleness.on_key_found(idle_key, revision)
        else:
            self._idleness.on_key_gone()

    @property
    def _own_prefix(self) -> bytes:
        return self.tickets.taken_by(self._lease.id if self._lease else 0)

    def _repairs(self, listing: Listing, held: Collection[bytes]) -> list[JobChange]:
        """Return the changes that recover dead workers' jobs, or else release unknown claims."""
        if listing.orphans:
            return [self.tickets.recover(key) for key in listing.orphans]
        own_prefix = self._own_prefix
        own = [claim.key for claim in listing.claims if claim.key.startswith(own_prefix)]
        on_their_way = tuple(self._unconfirmed)
        unknown = [key for key in own if key not in held and not key.startswith(on_their_way)]
        return [self.tickets.requeue(key) for key in unknown]

    def _alarm_at(self) -> float:
        """Return when an idle worker claims the next delayed job."""
        head = self.head
        if not (head.delayed and self._idleness.has_alarm):
            return math.inf
        return head.seen_at + (head.delayed[0].due_ms + 1 - head.wall_ms) / 1000

    def _survey_at(self) -> float:
        """Return when an idle worker next surveys the queue.

        Its watch cannot report a worker that died between the last survey and the start of the
        watch, or a jump of the cluster's clock.
        """
        surveys = self._surveys
        if surveys.surveyed_at < self.head.seen_at:
            return min(self.head.seen_at + IDLE_SURVEY_S, surveys.periodic_at)
        return surveys.periodic_at
