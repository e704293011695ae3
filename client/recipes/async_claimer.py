"""Claims a queue's jobs under one lease, waits for more, and recovers those of dead workers."""

import asyncio
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any

from ...kv.clerk import op
from ...kv.clerk.op import Request
from ...kv.clerk.op.values import key_range
from ..errors import Compacted, DiskFull, KvorumError, NotApplied, TooLarge
from ..lease import Terms
from ..watch import AsyncWatch
from .async_base import AsyncClerkLike, is_sharded, read_clock, read_together
from .claims import FALSE_ALARM_S, SURVEY_S, BaseClaimer, Claim, Ending
from .common import random_lease_id
from .tickets import TIMER_MS, Step, Tickets


class AsyncClaimer(BaseClaimer):
    """Sends a worker's requests, through a clerk with the bytes codec.

    Any task may call `finish` and `interrupt`. The other methods are for one task at a time.
    """

    def __init__(self, clerk: AsyncClerkLike[bytes], tickets: Tickets, ttl: float) -> None:
        super().__init__(clerk._link.lease_keeper, clerk.target.space, tickets, ttl)  # noqa: SLF001
        self._clerk = clerk
        self._watch: AsyncWatch | None = None
        self._is_interrupted = False

    async def claim(
        self,
        limit: int,
        free: int,
        endings: Sequence[Ending] = (),
        *,
        is_shared: Callable[[], bool] = bool,
    ) -> list[Claim]:
        """End attempts and claim up to `limit` jobs, in one write.

        If fewer than `free` jobs are available, this worker becomes the newest idle one. After an
        error, the next call of `claim` or `leave` returns any jobs that were claimed. `is_shared`
        says whether other workers run in this process.
        """
        self.may_sleep = False
        if time.monotonic() >= self._surveyed_at + SURVEY_S:
            await self.survey()
        terms = Terms.starting_now(self._ttl, None)
        lease, first = await self._find_lease()
        build = partial(self._claim, endings=endings, now_ms=await self._now_for(endings))
        offer, self._idle_since = self._offer(limit, free, lease, first, is_shared=is_shared()), 0
        try:
            revision, (taken, _, ended, look), is_full = await self._write(partial(build, offer))
            self._unconfirmed = [offer.prefix] if taken.succeeded else []
        except BaseException as error:
            if isinstance(error, TooLarge) and endings:
                await self.finish(endings)
                return await self.claim(limit, free, is_shared=is_shared)
            if not isinstance(error, NotApplied):
                self._on_uncertain(offer)
            raise
        self._on_ended(ended)
        self._on_look(offer.idle_key, revision, look.results)
        if not taken.succeeded:  # the lease has ended, so the next call begins a new one
            self.close(is_reusable=False)
            return await self.claim(limit, free, is_shared=is_shared)
        if first:
            self._lease = self._keeper.hold(lease, terms)
        claims = await self._read_claims(taken.results[-1])
        if self.look.is_timer_late and not is_full:  # large values have cut the batch short
            await self._write(partial(self.tickets.wake, 1))
        self._unconfirmed = []
        is_covered = is_full or (self._idle_since > 0 and self._is_timer_set(offer))
        self.may_sleep = is_covered and not self.look.next
        self._uses_alarm |= bool(claims)
        return claims

    async def finish(self, endings: Sequence[Ending]) -> None:
        """End attempts. Repeating this does no harm."""
        build = partial(self._end, now_ms=await self._now_for(endings))
        for ended in await self._write_all(build, endings):
            self._on_ended(ended)

    async def apply(self, steps: Sequence[Step]) -> list[bool]:
        """Take steps with any jobs. Return whether each job was still there."""
        results = await self._write_all(self._apply, steps)
        return [result.succeeded for result in results if isinstance(result, op.TxnResult)]

    async def leave(self) -> None:
        """Stop being idle, and return the jobs that a failed `claim` may have taken."""
        if cleanup := self._cleanup():
            with suppress(KvorumError):  # the lease and the idle key expire instead
                await self._clerk.txn(then=cleanup)
                self._idle_key, self._unconfirmed = b"", []

    async def revoke(self) -> None:
        """Revoke the lease, so that other workers recover whatever it still holds."""
        if lease := self._lease:
            self.close(is_reusable=False)
            await self._clerk.call(op.revoke(lease))

    async def sleep(self, deadline: float) -> None:
        """After a claim that has set `may_sleep`, wait until another claim is worthwhile."""
        if not self._idle_since:  # the store is too full for an idle key
            await self._wait(min(deadline, time.monotonic() + TIMER_MS / 1000))
        while self._idle_since and not self.look.next:
            alarm_at = self._alarm_at()
            woken_by = await self._wait(min(deadline, alarm_at, self._survey_at()))
            if self._idle_key in woken_by or self._is_interrupted or time.monotonic() >= deadline:
                return
            # Only the worker that gets a delayed job sets an alarm for the next one.
            self._uses_alarm = bool(woken_by) or (self._uses_alarm and time.monotonic() < alarm_at)
            if time.monotonic() >= alarm_at:
                return
            await self.survey()
            if woken_by == {self.tickets.timer} and self._idle_since and not self.look.next:
                await asyncio.sleep(FALSE_ALARM_S)

    def interrupt(self) -> None:
        """End `sleep`, now and in future."""
        self._is_interrupted = True
        if watch := self._watch:
            watch.close()

    async def survey(self) -> None:
        """Look at the queue, and repair what dead workers and a wrong clock have left."""
        tickets = self.tickets
        reads = [*tickets.read_taken(), op.sort(tickets.starts, limit=1, reverse=True)]
        reads += self._look_at(self._idle_key or tickets.idle)
        while True:
            try:
                revision, results = await read_together(self._clerk, *reads)
            except Compacted:  # writes can overtake a long read, but not a log entry
                revision, results, _ = await self._write(lambda **_: reads)
            taken, workers, latest, *look = results
            self._on_look(self._idle_key, revision, look)
            start, end = tickets.future_starts(self.look.wall_ms)
            if orphans := tickets.orphans(taken, workers):
                for jobs in orphans:
                    await self.apply(tickets.recover(jobs))
            elif latest and latest[0].key >= start:
                read = op.sort(start=start, end=end, limit=tickets.batch_max)
                starts = await self._clerk.call(read)
                await self.apply([tickets.restart(item, self.look.wall_ms) for item in starts])
                # The steps do nothing for jobs that are taken.
                await self._clerk.txn(then=[op.delete(item.key) for item in starts])
            else:
                self._surveyed_at = self.look.seen_at
                return

    async def _find_lease(self) -> tuple[int, list[Request[Any]]]:
        """Return a lease, and the requests with which a write must begin if it is a new one."""
        if self._lease and not self._lease.is_lost:
            return self._lease.id, []
        self.close(is_reusable=False)
        lease = random_lease_id()
        grant = op.grant(self._ttl, lease=lease)
        put = op.put(self.tickets.worker_key(lease), b"", lease=lease)
        if not is_sharded(self._clerk):
            return lease, [grant, put]
        await self._clerk.call(grant)  # leases are in another region
        return lease, [put]

    async def _read_claims(self, moved: Sequence[tuple[bytes, bytes | None]]) -> list[Claim]:
        claims, early = list[Claim](), list[Step]()
        for key, returned in moved:
            if step := self._too_early(key):
                early.append(step)
                continue
            value = await self._clerk.call(op.get(key, None)) if returned is None else returned
            if value is not None and self._lease:  # or it was recovered during a pause
                claims.append(Claim(key, self.tickets.ticket_of(key), value, self._lease))
        if early:
            await self.apply(early)
            await self.survey()
        return claims

    async def _now_for(self, endings: Sequence[Ending]) -> int:
        """Return the time at which backoffs begin. An estimate could shorten them."""
        if any(step.wait_ms for _, step in endings):
            return (await read_clock(self._clerk, self.tickets.timer))[1]
        return 0

    async def _write(self, build: Callable[..., list[Request[Any]]]) -> tuple[int, list[Any], bool]:
        """Send a transaction, or else its form for a full store, and also return which it was."""
        try:
            response = await self._clerk.call(op.with_revision(op.txn(then=build(is_full=False))))
        except (DiskFull, TooLarge):
            response = await self._clerk.call(op.with_revision(op.txn(then=build(is_full=True))))
            return response[0], response[1].results, True
        return response[0], response[1].results, False

    async def _write_all(self, build: Callable[..., Any], jobs: Sequence[object]) -> list[Any]:
        """Change jobs in one write, or in several if their values are too large for one."""
        try:
            return (await self._write(partial(build, jobs)))[1]
        except TooLarge:
            if not (half := len(jobs) // 2):  # the last part has several jobs, as `recover` needs
                raise
        return await self._write_all(build, jobs[:half]) + await self._write_all(build, jobs[half:])

    async def _wait(self, deadline: float) -> set[bytes]:
        """Wait until the idle key, the timer or a worker's key is deleted, and return which."""
        tickets, own, after = self.tickets, self._idle_key, self._idle_since or None
        _, end = key_range(tickets.workers)
        async with self._clerk.watch(
            start=own or tickets.timer, end=end, after=after, puts=False
        ) as self._watch:
            try:
                while not self._is_interrupted and (seconds := deadline - time.monotonic()) > 0:
                    keys = {event.key for event in await self._watch.poll_batch(seconds)}
                    if keys := {key for key in keys if key == own or key >= tickets.timer}:
                        return keys
            except Compacted:
                return {tickets.timer}
        return set()
