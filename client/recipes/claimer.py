# Generated from client/recipes/async_claimer.py by `python -m tests.unasync`. Do not edit.
"""Claims a queue's jobs under one lease, waits for more, and recovers those of dead workers."""

import logging
import math
import os
import secrets
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from itertools import count, groupby
from operator import attrgetter
from typing import Any, NamedTuple
from weakref import WeakKeyDictionary

from ...kv.clerk import op
from ...kv.clerk.op import Item, Request
from ...kv.commands.command import Bound, Key
from ...kv.commands.sequences import MoveFirst
from ...kv.commands.transaction import COUNT, Compare
from ..errors import Compacted, DiskFull, KvorumError, NotApplied, TooLarge
from ..lease import Lease, Terms
from ..watch import Watch
from .base import (
    CLOCK_CHECK_S,
    ClerkLike,
    is_sharded,
    random_lease_id,
    read_clock,
    read_together,
)
from .tickets import TIMER_MS, Step, Ticket, Tickets, together

logger = logging.getLogger("kvorum")

BATCH_MAX = 256
"""The most jobs that one write claims, and the most that it finishes."""

SURVEY_S = 1.0
"""How often a busy worker looks for the jobs of dead ones."""

IDLE_S = 3_600
"""The TTL of an idle worker's key, and of the timer while no job waits."""

CLAIM_EXPIRED = "the worker died, lost its lease or exceeded the time limit"

_claim_numbers = count()


class Claim(NamedTuple):
    """A job that a worker has taken."""

    key: bytes
    ticket: Ticket
    value: bytes
    lease: Lease


class Ending(NamedTuple):
    """How an attempt ends, provided that the lease of its claim still exists."""

    lease: int
    step: Step


class Look(NamedTuple):
    """The head of a queue, as a request has reported it."""

    wall_ms: int = 0
    seen_at: float = -math.inf  # on the monotonic clock
    ready: Ticket | None = None
    delayed: tuple[Ticket, ...] = ()  # the first two
    surveyed_at: float = -math.inf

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

    def next_due_ms(self, now_ms: int) -> float:
        """Return a time before which no further job becomes due."""
        unknown = now_ms if self.delayed[1:] else math.inf
        return next((each.due_ms for each in self.delayed if each.due_ms >= now_ms), unknown)


class _Spare(NamedTuple):
    lease: int
    terms: Terms
    look: Look

    @property
    def is_usable(self) -> bool:
        return time.monotonic() < self.terms.requested_at + self.terms.ttl / 2


_spares = WeakKeyDictionary[object, dict[object, list[_Spare]]]()
"""For each lease keeper, the leases that hold no claim and are left to expire unless reused."""


class Claimer:
    """One worker's lease, its place among the idle workers, and its last look at the queue.

    Any task may call `finish` and `interrupt`. The other methods are for one task at a time.

    Attributes:
        clerk: A clerk with the bytes codec.
        may_sleep: Whether the last claim has left nothing to do until this worker is woken.
    """

    def __init__(self, clerk: ClerkLike[bytes], tickets: Tickets, ttl: float) -> None:
        self.clerk = clerk
        self.tickets = tickets
        self.look = Look()
        self.may_sleep = False
        self._ttl = ttl
        self._keeper = clerk._link.lease_keeper  # noqa: SLF001
        self._spare_key = os.getpid(), clerk.target.space, tickets.root, ttl
        self._lease: Lease | None = None
        self._idle_key = b""  # set while it may exist
        self._idle_since = 0  # the revision at which it was last known to exist, or else 0
        self._unconfirmed: list[bytes] = []  # the prefixes of claims whose jobs nobody has received
        self._uses_alarm = True
        self._watch: Watch | None = None
        self._is_interrupted = False
        with suppress(KeyError, IndexError):
            if (spare := _spares[self._keeper][self._spare_key].pop()).is_usable:
                self._lease, self.look = self._keeper.hold(spare.lease, spare.terms), spare.look

    def guard(self, lease: int) -> Compare:
        """Return a compare that holds until a worker's lease ends."""
        compare = op.lease(self.tickets.worker_key(lease)) == lease
        return op.in_space(self.clerk.target.space, compare)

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
                spare = _Spare(lease.id, lease._terms, self.look)  # noqa: SLF001
                spares.setdefault(self._spare_key, []).append(spare)

    def claim(self, limit: int, free: int, endings: Sequence[Ending] = ()) -> list[Claim]:
        """End attempts and claim up to `limit` jobs, in one write.

        If fewer than `free` jobs are available, this worker becomes the newest idle one. After an
        error, the next call of `claim` or `leave` returns any jobs that were claimed.
        """
        self.may_sleep = False
        if time.monotonic() >= self.look.surveyed_at + SURVEY_S:
            self.survey()
        lease_id, terms, first = self._find_lease()
        prefix = self.tickets.claim_prefix(lease_id, next(_claim_numbers))
        now_ms, cleanup = self._now_for(endings), self._cleanup()
        due_ms = self.look.next_due_ms(now_ms)
        # The newest idle worker sorts first.
        name = b"%016x%s" % (2**64 - time.time_ns(), secrets.token_hex(4).encode())
        idle_key = self.tickets.idle + name
        is_full = False

        def build(*, is_short: bool) -> list[Request[Any]]:
            nonlocal is_full
            is_full, when = is_short, [] if first else [self.guard(lease_id)]
            take = self._take(prefix, limit, now_ms)
            take += [] if is_full else self._if_drained(limit, free, idle_key, now_ms, due_ms)
            ends = self._end(endings, now_ms, is_full=is_full)
            look = op.txn(then=self._look_at(idle_key))
            return [op.txn(when, first + take), op.txn(then=cleanup), ends, look]

        returned, self._idle_since = len(self._unconfirmed), 0
        self._unconfirmed.append(prefix)
        try:
            revision, (taken, _, ended, look) = self._write(build)
        except NotApplied:
            self._unconfirmed.pop()
            raise
        except BaseException:
            self._idle_key = idle_key
            raise
        del self._unconfirmed[:returned]
        self._report(ended)
        self._idle_key = idle_key
        self._on_look(revision, look.results)
        if first:
            self._lease = self._keeper.hold(lease_id, terms)
        if not taken.succeeded:  # the lease has ended, so the next call begins a new one
            self._unconfirmed.remove(prefix)
            self.close(is_reusable=False)
            return self.claim(limit, free)
        claims = self._read_claims(taken.results[len(first)])
        self._unconfirmed.remove(prefix)
        is_timer_set = self._idle_since and self.look.next_due_ms(now_ms) == due_ms
        self.may_sleep = bool(is_timer_set or is_full) and not self.look.next
        self._uses_alarm |= bool(claims)
        return claims

    def finish(self, endings: Sequence[Ending]) -> None:
        """End attempts in one write. Repeating this does no harm."""
        now_ms = self._now_for(endings)
        _, (ended,) = self._write(
            lambda *, is_short: [self._end(endings, now_ms, is_full=is_short)]
        )
        self._report(ended)

    def leave(self) -> None:
        """Stop being idle, and return the jobs that a failed `claim` may have taken."""
        if cleanup := self._cleanup():
            with suppress(KvorumError):  # the lease and the idle key expire instead
                self.clerk.txn(then=cleanup)
                self._idle_key, self._unconfirmed = b"", []

    def revoke(self) -> None:
        """Revoke the lease, so that other workers recover whatever it still holds."""
        if lease := self._lease:
            self._lease = None
            with suppress(KvorumError):
                lease.revoke()

    def sleep(self, deadline: float) -> None:
        """After a claim that has set `may_sleep`, wait until another claim is worthwhile."""
        if not self._idle_since:  # the store is too full for an idle key
            self._wait(min(deadline, time.monotonic() + TIMER_MS / 1000))
            return
        while self._idle_since and not self.look.next:
            look, alarm_at = self.look, math.inf
            if look.delayed and self._uses_alarm:
                alarm_at = look.seen_at + (look.delayed[0].due_ms + 1 - look.wall_ms) / 1000
            # The watch misses a worker that has died since the last survey, and a jumping clock.
            survey_at = look.surveyed_at + (CLOCK_CHECK_S if look.delayed else math.inf)
            if look.surveyed_at < look.seen_at:
                survey_at = look.surveyed_at + SURVEY_S
            woken_by = self._wait(min(deadline, alarm_at, survey_at))
            if self._idle_key in woken_by or self._is_interrupted or time.monotonic() >= deadline:
                return
            # Only the worker that gets a delayed job sets an alarm for the next one.
            self._uses_alarm = bool(woken_by) or (self._uses_alarm and time.monotonic() < alarm_at)
            if time.monotonic() >= alarm_at:
                return
            self.survey()

    def interrupt(self) -> None:
        """End `sleep`, now and in future."""
        self._is_interrupted = True
        if watch := self._watch:
            watch.close()

    def survey(self) -> None:
        """Look at the queue, and repair what dead workers and a wrong clock have left."""
        tickets = self.tickets
        reads = [
            op.sort(tickets.taken, keys_only=True),
            op.sort(tickets.workers, keys_only=True),
            op.sort(tickets.starts, limit=1, reverse=True),
            *self._look_at(self._idle_key or tickets.idle),
        ]
        while True:
            try:
                revision, results = read_together(self.clerk, *reads)
            except Compacted:  # writes can overtake a long read, but not a log entry
                revision, results = self._write(lambda **_: reads)
            taken, workers, latest, *look = results
            self._on_look(revision, look)
            future = tickets.future_starts(self.look.wall_ms)
            if orphans := tickets.orphans(taken, workers):
                for keys in orphans:
                    self._recover(keys)
            elif latest and latest[0].key >= future[0]:
                self._restart_delays(*future)
            else:
                self.look = self.look._replace(surveyed_at=self.look.seen_at)
                return

    def apply(self, steps: Sequence[Step], *others: Request[Any]) -> list[bool]:
        """Take steps with any jobs, in one write. Return whether each job was still there."""

        def build(*, is_short: bool) -> list[Request[Any]]:
            now_ms = self.look.now_ms if any(step.wait_ms for step in steps) else 0
            requests = [self.tickets.apply(step, now_ms, is_full=is_short) for step in steps]
            return [*requests, *others, *self._wake_for(steps, is_full=is_short)]

        _, results = self._write(build)
        return [result.succeeded for result in results[: len(steps)]]

    def _recover(self, keys: list[bytes]) -> None:
        """Return the jobs of one dead worker. Others may be doing the same."""
        tickets = self.tickets
        steps = [Step(key, tickets.ticket_of(key)._replace(is_solo=True)) for key in keys]
        if len(keys) == 1:  # otherwise nobody knows which of them has killed the worker
            steps = [tickets.fail(keys[0], CLAIM_EXPIRED)]
        self.apply(steps[: len(steps) % BATCH_MAX or BATCH_MAX])  # never leaves just one

    def _restart_delays(self, start: bytes, end: bytes) -> None:
        tickets, now_ms = self.tickets, self.look.wall_ms
        starts = self.clerk.call(op.sort(start=start, end=end, limit=BATCH_MAX))
        steps = [
            Step(tickets.waiting + old.name, old.delayed(now_ms, old.wait_ms, old.due_ms))
            for old in map(tickets.listed_by, starts)
        ]
        self.apply(steps, *(op.delete(item.key) for item in starts))  # also of taken jobs

    def _find_lease(self) -> tuple[int, Terms, list[Request[Any]]]:
        """Return a lease, and the requests with which a write must begin if it is a new one."""
        terms = Terms.starting_now(self._ttl, None)
        if self._lease and not self._lease.is_lost:
            return self._lease.id, terms, []
        self.close(is_reusable=False)
        lease_id, first = random_lease_id(), list[Request[Any]]()
        if is_sharded(self.clerk):  # leases are in another region
            self.clerk.call(op.grant(self._ttl, lease=lease_id))
        else:
            first.append(op.grant(self._ttl, lease=lease_id))
        first.append(op.put(self.tickets.worker_key(lease_id), b"", lease=lease_id))
        return lease_id, terms, first

    def _take(self, prefix: bytes, limit: int, now_ms: int) -> list[Request[Any]]:
        tickets, ready, ticket = self.tickets, self.look.ready, self.look.next
        start, end = tickets.waiting, tickets.due_before(now_ms)
        if ready and ticket is not ready:  # delayed jobs sort last, but take their turn
            start, end = tickets.due_before(1), tickets.due_before(min(now_ms, ready.since_ms + 1))
        return [Request(MoveFirst(Bound(start), Bound(end), Key(prefix), limit, with_values=1))]

    def _if_drained(
        self, limit: int, free: int, idle_key: bytes, now_ms: int, due_ms: float
    ) -> list[Request[Any]]:
        """If a claim leaves no job that is due, postpone the timer, and perhaps become idle."""
        tickets, look = self.tickets, self.look
        if look.ready and look.next is not look.ready:
            return []
        start, end = tickets.waiting, tickets.due_before(now_ms)

        def fewer_than(number: int) -> Compare:
            return (op.version(start=start, end=end) < number)._replace(target=COUNT)

        ttl = min((due_ms - now_ms + TIMER_MS) / 1000, IDLE_S)
        none_earlier = op.missing(start=end, end=tickets.due_before(due_ms))
        postpone = op.txn([none_earlier], [op.put(tickets.timer, b"", ttl=ttl)])
        register = op.txn([fewer_than(free)], [op.put(idle_key, b"", ttl=IDLE_S)])
        return [op.txn([fewer_than(limit + 1)], [postpone, register])]

    def _end(self, endings: Sequence[Ending], now_ms: int, *, is_full: bool) -> Request[Any]:
        tickets, groups = self.tickets, list[Request[Any]]()
        for lease, group in groupby(endings, attrgetter("lease")):
            requests: list[Request[Any]] = []
            for _, step in group:
                if step.new is None:  # while the lease exists, only its worker moves the job
                    requests += tickets.remove(step.key)
                else:
                    requests.append(tickets.apply(step, now_ms, is_full=is_full))
            groups.append(op.txn([self.guard(lease)], together(requests)))
        return op.txn(then=groups + self._wake_for([step for _, step in endings], is_full=is_full))

    def _wake_for(self, steps: Sequence[Step], *, is_full: bool) -> list[Request[Any]]:
        waiting = sum(step.new is not None and not step.is_dead for step in steps)
        return self.tickets.wake(waiting, is_full=is_full) if waiting else []

    def _cleanup(self) -> list[Request[Any]]:
        requests: list[Request[Any]] = [op.delete(self._idle_key)] if self._idle_key else []
        for prefix in self._unconfirmed:
            start, end = map(Bound, op.key_range(prefix))
            requests.append(Request(MoveFirst(start, end, Key(self.tickets.waiting), BATCH_MAX)))
        if self._unconfirmed:
            requests += self.tickets.wake(BATCH_MAX, is_full=True)
        return list(together(requests))

    def _look_at(self, idle_key: bytes) -> list[Request[Any]]:
        delayed, (ready, end) = self.tickets.due_before(1), op.key_range(self.tickets.waiting)
        head = partial(op.sort, keys_only=True)
        heads = head(start=ready, end=delayed, limit=1), head(start=delayed, end=end, limit=2)
        return [op.wall_clock(), op.contains(idle_key), *heads]

    def _on_look(self, revision: int, results: list[Any]) -> None:
        wall_ms, is_idle, *heads = results
        ready, delayed = (self._tickets_of(items) for items in heads)
        surveyed_at = self.look.surveyed_at
        self.look = Look(wall_ms, time.monotonic(), next(iter(ready), None), delayed, surveyed_at)
        self._idle_key, self._idle_since = (self._idle_key, revision) if is_idle else (b"", 0)

    def _tickets_of(self, items: list[Item]) -> tuple[Ticket, ...]:
        return tuple(self.tickets.ticket_of(item.key) for item in items)

    def _read_claims(self, moved: Sequence[tuple[bytes, bytes | None]]) -> list[Claim]:
        claims, early, now_ms = list[Claim](), list[Step](), self.look.wall_ms
        for key, returned in moved:
            ticket = self.tickets.ticket_of(key)
            if ticket.is_early(now_ms):
                since_ms = ticket.asked_ms - ticket.wait_ms
                early.append(Step(key, ticket.delayed(since_ms, ticket.wait_ms)))
            elif ticket.due_ms >= now_ms:  # the clock has gone back since the previous look
                early.append(Step(key, ticket))
            else:
                value = self.clerk.call(op.get(key, None)) if returned is None else returned
                if value is not None and self._lease:  # or it was recovered during a pause
                    claims.append(Claim(key, ticket, value, self._lease))
        if early:
            self.apply(early)
            self.survey()
        return claims

    def _now_for(self, endings: Sequence[Ending]) -> int:
        if any(step.wait_ms for _, step in endings):  # an estimate could shorten the delay
            _, now_ms = read_clock(self.clerk, self.tickets.timer)
            return now_ms
        return self.look.now_ms

    def _write(self, build: Callable[..., list[Request[Any]]]) -> tuple[int, list[Any]]:
        """Send a transaction, or its short form if there is no room for it."""
        try:
            response = self.clerk.call(op.with_revision(op.txn(then=build(is_short=False))))
        except (DiskFull, TooLarge):
            response = self.clerk.call(op.with_revision(op.txn(then=build(is_short=True))))
        return response[0], response[1].results

    def _wait(self, deadline: float) -> set[bytes]:
        """Wait until the idle key, the timer or a worker's key is deleted, and return which."""
        tickets, own, after = self.tickets, self._idle_key, self._idle_since or None
        _, end = op.key_range(tickets.workers)
        with self.clerk.watch(
            start=own or tickets.timer, end=end, after=after, puts=False
        ) as self._watch:
            try:
                while not self._is_interrupted and (seconds := deadline - time.monotonic()) > 0:
                    keys = {event.key for event in self._watch.poll_batch(seconds)}
                    if keys := {key for key in keys if key == own or key >= tickets.timer}:
                        return keys
            except Compacted:
                return {tickets.timer}
        return set()

    def _report(self, ended: op.TxnResult) -> None:
        if any(isinstance(each, op.TxnResult) and not each.succeeded for each in ended.results):
            logger.warning("a worker has lost its lease, so some of its jobs will run again")
