"""What a worker knows about its queue, and which requests follow. This module sends none."""

import logging
import math
import secrets
import time
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from itertools import count, groupby
from operator import attrgetter
from typing import Any, NamedTuple
from weakref import WeakKeyDictionary

from ...actors.clerk.forks import current_process
from ...kv.clerk import op
from ...kv.clerk.op import Request
from ...kv.clerk.op.values import key_range
from ...kv.commands.command import Bound, Key
from ...kv.commands.sequences import MoveFirst
from ...kv.commands.transaction import COUNT, Compare
from ..lease import AsyncLease, AsyncLeaseKeeper, Lease, LeaseKeeper, Terms
from .common import CLOCK_CHECK_S
from .tickets import IDLE_S, TIMER_MS, Step, Ticket, Tickets, together

logger = logging.getLogger("kvorum")

SURVEY_S = 1.0
"""How often a busy worker looks for the jobs of dead ones."""

FALSE_ALARM_S = 0.1
"""An idle worker's pause after it was woken in vain. Without history, every write wakes it."""

TIMER_ERROR_MS = 300
"""How much later than intended the timer may expire, because workers estimate the time."""

_claim_numbers = count()


class Claim(NamedTuple):
    """A job that a worker has taken."""

    key: bytes
    ticket: Ticket
    value: bytes
    lease: Lease | AsyncLease

    def mark(self) -> "Ending":
        """Record that a job which must run alone starts, or that another job is no longer alone."""
        return Ending(self.lease.id, Step(self.key, None, is_mark=True))


class Ending(NamedTuple):
    """How an attempt ends, provided that the lease of its claim still exists."""

    lease: int
    step: Step


class Offer(NamedTuple):
    """What one write offers to claim."""

    limit: int
    free: int  # if fewer jobs are available, the worker becomes idle
    lease: int
    first: list[Request[Any]]  # what sets up the lease, if it is new
    prefix: bytes
    idle_key: bytes
    now_ms: int
    due_ms: float  # no further job was known to become due before this


class Look(NamedTuple):
    """The head of a queue, as a request has reported it."""

    wall_ms: int = 0
    seen_at: float = -math.inf  # on the monotonic clock
    ready: Ticket | None = None
    delayed: tuple[Ticket, ...] = ()  # the first two
    timer_ms: float = -math.inf  # when the timer expires

    @property
    def now_ms(self) -> int:
        """The cluster's time, or a little less."""
        return self.wall_ms + int(1000 * (time.monotonic() - self.seen_at))

    @property
    def next(self) -> Ticket | None:
        """The job that has been due the longest."""
        due = [each for each in self.delayed[:1] if each.due_ms < self.now_ms]
        is_first = due and not (self.ready and self.ready.since_ms < due[0].due_ms)
        return due[0] if is_first else self.ready

    @property
    def is_timer_late(self) -> bool:
        """Whether a job is due, and the timer would not wake the idle workers in time."""
        return self.next is not None and self.timer_ms > self.now_ms + TIMER_MS + TIMER_ERROR_MS

    def next_due_ms(self, now_ms: int) -> float:
        """Return a time before which no further job becomes due."""
        unknown = now_ms if self.delayed[1:] else math.inf
        return next((each.due_ms for each in self.delayed if each.due_ms >= now_ms), unknown)


class _Spare(NamedTuple):
    lease: int
    terms: Terms
    look: Look
    surveyed_at: float

    @property
    def is_usable(self) -> bool:
        return time.monotonic() < self.terms.requested_at + self.terms.ttl / 2


_spares = WeakKeyDictionary[object, dict[object, list[_Spare]]]()
"""For each lease keeper, the leases that hold no claim and are left to expire unless reused."""


class BaseClaimer:
    """One worker's lease, its place among the idle workers, and its last look at the queue.

    Attributes:
        may_sleep: Whether the last claim has left nothing to do until this worker is woken.
    """

    def __init__(
        self, keeper: LeaseKeeper | AsyncLeaseKeeper, space: bytes, tickets: Tickets, ttl: float
    ) -> None:
        self.tickets = tickets
        self.look = Look()
        self.may_sleep = False
        self.space = space
        self._ttl = ttl
        self._keeper = keeper
        self._spare_key = current_process(), space, tickets.root, ttl
        self._lease: Lease | AsyncLease | None = None
        self._surveyed_at = -math.inf
        self._idle_key = b""  # set while it may exist
        self._idle_since = 0  # the revision at which it was last known to exist, or else 0
        self._unconfirmed: list[bytes] = []  # the prefixes of claims whose jobs nobody has received
        self._uses_alarm = True

    def reuse_lease(self) -> None:
        """Continue with the lease and the look of an earlier claimer, if one is spare."""
        with suppress(KeyError, IndexError):
            if (spare := _spares[self._keeper][self._spare_key].pop()).is_usable:
                self._lease = self._keeper.hold(spare.lease, spare.terms)
                self.look, self._surveyed_at = spare.look, spare.surveyed_at

    def guard(self, lease: int) -> Compare:
        """Return a compare that holds until a worker's lease ends."""
        return op.in_space(self.space, op.lease(self.tickets.worker_key(lease)) == lease)

    def limit(self, claim: Claim, seconds: float) -> Claim:
        """Let the lease of the only claim expire after a time limit."""
        if seconds == math.inf:
            return claim
        last_renewal_at = time.monotonic() + seconds - self._ttl
        terms = claim.lease._terms._replace(last_renewal_at=last_renewal_at)  # noqa: SLF001
        self._lease = self._keeper.hold(claim.lease.id, terms)
        claim.lease.forget()
        return claim._replace(lease=self._lease)

    def close(self, *, is_reusable: bool) -> None:
        """Stop renewing the lease. If it holds no claim, the next claimer may use it."""
        if lease := self._lease:
            self._lease, is_reusable = None, is_reusable and not lease.is_lost
            lease.forget()
            if is_reusable and not self._unconfirmed:
                spares = _spares.setdefault(self._keeper, {})
                for key, each in list(spares.items()):
                    if not any(spare.is_usable for spare in each[-1:]):
                        spares.pop(key, None)
                spare = _Spare(lease.id, lease._terms, self.look, self._surveyed_at)  # noqa: SLF001
                spares.setdefault(self._spare_key, []).append(spare)

    # Claiming

    def _offer(
        self, limit: int, free: int, lease: int, first: list[Request[Any]], *, is_shared: bool
    ) -> Offer:
        prefix = self.tickets.claim_prefix(lease, next(_claim_numbers), is_shared=is_shared)
        # The newest idle worker sorts first.
        name = b"%016x%s" % (2**64 - time.time_ns(), secrets.token_hex(4).encode())
        idle_key, now_ms = self.tickets.idle + name, self.look.now_ms
        due_ms = self.look.next_due_ms(now_ms)
        return Offer(limit, free, lease, first, prefix, idle_key, now_ms, due_ms)

    def _claim(
        self, offer: Offer, endings: Sequence[Ending], now_ms: int, *, is_full: bool
    ) -> list[Request[Any]]:
        """Return the four parts of a claim's write."""
        tickets, ready = self.tickets, self.look.ready
        start, end = tickets.waiting, tickets.due_before(offer.now_ms)
        take = list[Request[Any]]()
        if ready and self.look.next is not ready:  # delayed jobs sort last, but take their turn
            start, end = tickets.due_before(1), min(end, tickets.due_before(ready.since_ms + 1))
        elif not is_full:
            take.append(self._if_drained(offer))
        move = MoveFirst(Bound(start), Bound(end), Key(offer.prefix), offer.limit, with_values=1)
        when = [] if offer.first else [self.guard(offer.lease)]
        return [
            op.txn(when, [*offer.first, *take, Request(move)]),
            op.txn(then=self._cleanup()),
            *self._end(endings, now_ms, is_full=is_full),
            op.txn(then=self._look_at(offer.idle_key)),
        ]

    def _if_drained(self, offer: Offer) -> Request[Any]:
        """If a claim leaves no job that is due, postpone the timer, and perhaps become idle."""
        tickets = self.tickets
        start, end = tickets.waiting, tickets.due_before(offer.now_ms)

        def fewer_than(number: int) -> Compare:
            return (op.version(start=start, end=end) < number)._replace(target=COUNT)

        ttl = min((offer.due_ms - offer.now_ms + TIMER_MS) / 1000, IDLE_S)
        none_earlier = op.missing(start=end, end=tickets.due_before(offer.due_ms))
        postpone = op.txn([none_earlier], [op.put(tickets.timer, b"", ttl=ttl)])
        register = op.txn([fewer_than(offer.free)], [op.put(offer.idle_key, b"", ttl=IDLE_S)])
        return op.txn([fewer_than(offer.limit + 1)], [postpone, register])

    def _cleanup(self) -> list[Request[Any]]:
        """Stop being idle, and return the jobs that failed claims may have taken."""
        tickets = self.tickets
        requests: list[Request[Any]] = [op.delete(self._idle_key)] if self._idle_key else []
        for prefix in self._unconfirmed:
            start, end = map(Bound, key_range(prefix))
            requests.append(Request(MoveFirst(start, end, Key(tickets.waiting), tickets.batch_max)))
        if self._unconfirmed:
            requests += tickets.wake(tickets.batch_max, is_full=True)
        return list(together(requests))

    def _on_uncertain(self, offer: Offer) -> None:
        """Remember a claim that may have been applied, for `_cleanup`."""
        self._idle_key = offer.idle_key
        self._unconfirmed.append(offer.prefix)

    def _too_early(self, key: bytes) -> Step | None:
        """Return how to put back a claimed job, if a wrong clock has made it seem due."""
        ticket, now_ms = self.tickets.ticket_of(key), self.look.wall_ms
        if ticket.is_early(now_ms):
            return Step(key, ticket.delayed(ticket.asked_ms - ticket.wait_ms, ticket.wait_ms))
        return Step(key, ticket) if ticket.due_ms >= now_ms else None

    def _is_timer_set(self, offer: Offer) -> bool:
        """Return whether the timer covers the next delayed job after a claim."""
        due_ms = self.look.next_due_ms(offer.now_ms)
        is_in_time = due_ms <= self.look.timer_ms <= due_ms + TIMER_MS + TIMER_ERROR_MS
        return is_in_time or due_ms == offer.due_ms

    # Ending attempts

    def _end(self, endings: Sequence[Ending], now_ms: int, *, is_full: bool) -> list[Request[Any]]:
        tickets, groups = self.tickets, list[Request[Any]]()
        for lease, group in groupby(endings, attrgetter("lease")):
            requests: list[Request[Any]] = []
            for _, step in group:
                if step.new is None and not step.is_mark:  # only the lease's worker moves the job
                    requests += tickets.remove(step.key)
                else:
                    requests.append(tickets.apply(step, now_ms, is_full=is_full))
            groups.append(op.txn([self.guard(lease)], together(requests)))
        wake = tickets.wake_for([step for _, step in endings], is_full=is_full)
        return [op.txn(then=groups + wake)]

    def _on_ended(self, ended: op.TxnResult) -> None:
        if any(isinstance(each, op.TxnResult) and not each.succeeded for each in ended.results):
            logger.warning("a worker has lost its lease, so some of its jobs will run again")

    def _apply(self, steps: Sequence[Step], *, is_full: bool) -> list[Request[Any]]:
        now_ms = self.look.now_ms if any(step.wait_ms for step in steps) else 0
        requests = [self.tickets.apply(step, now_ms, is_full=is_full) for step in steps]
        return [*requests, *self.tickets.wake_for(steps, is_full=is_full)]

    # Looking and waiting

    def _look_at(self, idle_key: bytes) -> list[Request[Any]]:
        delayed, (ready, end) = self.tickets.due_before(1), key_range(self.tickets.waiting)
        head = partial(op.sort, keys_only=True)
        heads = head(start=ready, end=delayed, limit=1), head(start=delayed, end=end, limit=2)
        return [op.wall_clock(), op.ttl(self.tickets.timer), op.contains(idle_key), *heads]

    def _on_look(self, idle_key: bytes, revision: int, results: list[Any]) -> None:
        wall_ms, timer_s, is_idle, *heads = results
        ready, delayed = (tuple(self.tickets.ticket_of(i.key) for i in items) for items in heads)
        timer_ms = -math.inf if timer_s is None else wall_ms + 1000 * timer_s
        self.look = Look(wall_ms, time.monotonic(), next(iter(ready), None), delayed, timer_ms)
        self._idle_key, self._idle_since = (idle_key, revision) if is_idle else (b"", 0)

    def forget_head(self) -> None:
        """Know of no waiting job until the next look."""
        self.look = self.look._replace(ready=None, delayed=())

    def _alarm_at(self) -> float:
        """Return when an idle worker claims the next delayed job."""
        look = self.look
        if not (look.delayed and self._uses_alarm):
            return math.inf
        return look.seen_at + (look.delayed[0].due_ms + 1 - look.wall_ms) / 1000

    def _survey_at(self) -> float:
        """Return when an idle worker looks for what its watch misses.

        That is a worker that has died between the last survey and the watch, and a jumping clock.
        """
        if self._surveyed_at < self.look.seen_at:
            return self._surveyed_at + SURVEY_S
        return self._surveyed_at + (CLOCK_CHECK_S if self.look.delayed else math.inf)
