"""Leases that the clerk renews in the background until they are revoked."""

import asyncio
import logging
import math
import threading
import time
from collections.abc import Sequence
from contextlib import suppress
from typing import NamedTuple, Self
from weakref import WeakSet

from ..actors.clerk.aio import AsyncTransport
from ..actors.clerk.forks import Process, current_process
from ..actors.clerk.threaded import Transport
from ..actors.clerk.threads import Domain, current_domain, daemon
from ..kv.clerk import op
from ..kv.clerk.op.values import to_milliseconds
from .errors import KvorumError, LeaseExpired
from .hints import LEASE_METHODS, AttributeHints, ProcessLocal
from .opening import Opening

logger = logging.getLogger("kvorum")

RENEWALS_PER_TTL = 3
"""How often a lease is renewed within its TTL, so that one slow renewal does not lose it."""

RENEWAL_BATCH_MAX = 1_000

BLOCKED_WARNING = (
    "lease %d was not renewed in time, because this process was blocked for at least %.1f s."
    " The likely cause is code that holds the GIL or blocks the event loop."
    " Run such jobs with processes=True, or use a longer ttl than %g s"
)


class Terms(NamedTuple):
    """A lease's TTL, and the times on the monotonic clock between which it is renewed."""

    ttl: float
    requested_at: float
    last_renewal_at: float

    @classmethod
    def starting_now(cls, ttl: op.Duration, time_limit: op.Duration | None) -> Self:
        """Stop renewing one TTL before the time limit, so that the cluster enforces it."""
        limit = math.inf if time_limit is None else to_milliseconds(time_limit, "time_limit") / 1000
        now = time.monotonic()
        ttl_s = min(to_milliseconds(ttl) / 1000, limit)
        return cls(ttl_s, requested_at=now, last_renewal_at=now + (limit - ttl_s))


class RenewalState:
    """Tracks for how long a client can rely on a lease.

    The application reads it through its `Lease`, and the `RenewalSchedule` reports renewals to it.
    """

    def __init__(self, lease_id: int, terms: Terms) -> None:
        self.id = lease_id
        self.ttl = terms.ttl
        self.process = current_process()
        self.valid_until = terms.requested_at + terms.ttl
        self.last_renewal_at = terms.last_renewal_at
        self.was_reported_lost = False
        self._is_invalidated = False

    @property
    def terms(self) -> Terms:
        """The terms under which a keeper can hold this lease again, without a time limit."""
        return Terms(self.ttl, requested_at=self.valid_until - self.ttl, last_renewal_at=math.inf)

    @property
    def is_held(self) -> bool:
        """Whether the lease belongs to this process, which has not given it up."""
        return not self._is_invalidated and self.process.is_current

    @property
    def is_valid(self) -> bool:
        """Whether the lease is held, and was granted or renewed within its TTL."""
        return self.is_held and time.monotonic() < self.valid_until

    def report_if_lost(self) -> bool:
        """Return whether the lease is lost. Once the application has been told, it stays lost."""
        if not self.is_valid:
            self.was_reported_lost = True
        return self.was_reported_lost

    def on_renewed(self, requested_at: float) -> None:
        """Extend the lease by a TTL from when the renewal was sent, up to its time limit."""
        self.valid_until = min(requested_at, self.last_renewal_at) + self.ttl

    def invalidate(self) -> None:
        """Give up the lease. This takes no lock, so a finalizer or any thread may call it."""
        self._is_invalidated = True


class BaseLease(AttributeHints, ProcessLocal):
    """An application's handle on a lease. Pass the lease itself wherever a lease ID is expected.

    Attributes:
        id: The lease ID.
        ttl: The time to live, in seconds.
    """

    _hints = LEASE_METHODS
    _instead = "pass its `id`, which works wherever a lease is expected"

    def __init__(self, lease_id: int, terms: Terms) -> None:
        self.id = lease_id
        self.ttl = terms.ttl
        self._state = RenewalState(lease_id, terms)
        self._is_revoking = False  # stays set if the request fails, so that it can be retried

    @property
    def is_lost(self) -> bool:
        """Whether this client can no longer rely on the lease.

        This is True once the lease has been revoked or has expired, or when no renewal has
        succeeded for a whole TTL. It is always True in a forked child, because the lease belongs to
        the parent process.

        Once this has been True, the lease is no longer renewed and stays lost.
        """
        return self._state.report_if_lost()

    def check(self) -> None:
        """Check that the lease is still held. Call it before work that depends on the lease.

        Raises:
            LeaseExpired: The lease is lost.
        """
        if self.is_lost:
            raise LeaseExpired(f"lease {self.id} has expired or could not be renewed in time")

    @property
    def _is_revocable(self) -> bool:
        return self._state.is_held or (self._is_revoking and self._state.process.is_current)

    def __index__(self) -> int:
        return self.id

    def __repr__(self) -> str:
        state = "held" if self._state.is_valid and not self._state.was_reported_lost else "lost"
        return f"<{type(self).__name__} id={self.id} ttl={self.ttl:g} {state}>"


def state_of(lease: BaseLease) -> RenewalState:
    """Return the state behind a lease, for the keepers and the recipes."""
    return lease._state  # noqa: SLF001 - not for applications


class RenewalSchedule:
    """Tracks when each of a client's leases is due for its next keep-alive request."""

    def __init__(self) -> None:
        self._renew_at: dict[RenewalState, float] = {}
        self._busy_until = 0.0  # when the last request ended, or will time out
        self._explained = WeakSet[RenewalState]()

    def __bool__(self) -> bool:
        return bool(self._renew_at)

    def add(self, lease: RenewalState, requested_at: float) -> None:
        """Schedule a lease's next renewal, counted from when its grant or renewal was sent."""
        self._plan(lease, requested_at, lease.ttl / RENEWALS_PER_TTL)

    def remove(self, lease: RenewalState) -> None:
        """Stop renewing a lease, and make it count as lost."""
        self._warn_if_blocked([lease])
        lease.invalidate()
        self._renew_at.pop(lease, None)

    def delay(self) -> float:
        """Return the seconds until the next lease is due for renewal."""
        return max(0.0, min(self._renew_at.values(), default=math.inf) - time.monotonic())

    def due(self, now: float) -> tuple[list[RenewalState], op.Request[list[bool]]]:
        """Return the leases to renew now, and the request that renews them."""
        leases = [lease for lease, at in self._renew_at.items() if at <= now][:RENEWAL_BATCH_MAX]
        self._warn_if_blocked(leases)
        for lease in [each for each in leases if not each.is_held]:
            leases.remove(lease)  # a finalizer has invalidated it, and could not take the lock
            del self._renew_at[lease]
        ttl = min((lease.ttl for lease in leases), default=0.0)
        timeout = ttl - ttl / RENEWALS_PER_TTL  # a late response helps until the lease runs out
        self._busy_until = now + timeout
        lease_ids = [lease.id for lease in leases]
        return leases, op.keep_alive(*lease_ids, timeout=timeout)

    def on_renewed(
        self, leases: Sequence[RenewalState], alive: Sequence[bool], requested_at: float
    ) -> None:
        """Handle a keep-alive response: extend the renewed leases, and stop renewing lost ones.

        `alive` says for each lease whether it still existed. `requested_at` is when the request was
        sent.
        """
        self._on_request_ended(leases)
        for lease, is_alive in zip(leases, alive, strict=True):
            if lease not in self._renew_at or not lease.is_held:
                continue  # revoked in the meantime
            if is_alive and lease.was_reported_lost:
                logger.warning("lease %d is lost: it was not renewed in time", lease.id)
                del self._renew_at[lease]
            elif is_alive:
                lease.on_renewed(requested_at)
                self.add(lease, requested_at)
            else:
                logger.warning("lease %d is lost: it has expired or was revoked", lease.id)
                self.remove(lease)

    def on_failed(self, leases: Sequence[RenewalState], error: KvorumError) -> None:
        """Schedule another renewal attempt for each lease, after a keep-alive request failed.

        A lease whose `is_lost` has already returned True is not retried, because the application no
        longer relies on it.
        """
        self._on_request_ended(leases)
        for lease in leases:
            if lease not in self._renew_at or not lease.is_held:
                continue
            # A new leader renews all leases, so keep trying unless the application has given up.
            if lease.was_reported_lost:
                logger.warning("lease %d is lost: it could not be renewed: %s", lease.id, error)
                del self._renew_at[lease]
            else:
                self._plan(lease, time.monotonic(), lease.ttl / 10)

    def _on_request_ended(self, leases: Sequence[RenewalState]) -> None:
        self._warn_if_blocked(leases)
        self._busy_until = min(self._busy_until, time.monotonic())

    def _warn_if_blocked(self, leases: Sequence[RenewalState]) -> None:
        """Warn once about each lease that has expired because this process was blocked."""
        now = time.monotonic()
        for lease in leases:
            planned_at = max(self._renew_at.get(lease, math.inf), self._busy_until)
            blocked_s = now - planned_at
            if blocked_s < lease.ttl / RENEWALS_PER_TTL or lease in self._explained:
                continue
            if now >= lease.valid_until:
                self._explained.add(lease)
                logger.warning(BLOCKED_WARNING, lease.id, blocked_s, lease.ttl)

    def _plan(self, lease: RenewalState, now: float, delay: float) -> None:
        last = lease.last_renewal_at
        if now < last:
            # After a slow response, a time in the past would look as if this process was blocked.
            self._renew_at[lease] = max(min(now + delay, last), time.monotonic())
        else:
            self._renew_at.pop(lease, None)


class Lease(BaseLease):
    """A lease that is renewed in the background. Leaving its `with` block revokes it."""

    def __init__(self, keeper: "_ThreadRenewer", lease_id: int, terms: Terms) -> None:
        super().__init__(lease_id, terms)
        self._keeper = keeper

    def revoke(self) -> bool:
        """Revoke the lease and delete its keys. Return whether the lease was still alive.

        If the request fails, the lease is no longer renewed, and the call can be repeated.

        In a forked child process, this does nothing and returns False, because the lease belongs to
        the parent process.
        """
        if not self._is_revocable:
            return False
        self._is_revoking = True
        was_alive = self._keeper.revoke(self._state)
        self._is_revoking = False
        return was_alive

    def forget(self) -> None:
        """Stop renewing the lease, without revoking it.

        Use this to let the lease expire, or after a transaction has already revoked the lease.
        """
        if self._state.process.is_current:  # a forked child must not wait for its parent's lock
            self._keeper.forget(self._state)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, error_type: type[BaseException] | None, *_: object) -> None:
        try:
            self.revoke()
        except KvorumError:
            if error_type is None:  # otherwise keep the block's own exception
                raise


class LeaseKeeper:
    """Renews a Clerk's leases, using one background thread per process that has leases."""

    def __init__(self, transport: Transport) -> None:
        self._transport = transport
        self._renewers: dict[Domain, _ThreadRenewer] = {}

    def grant(self, ttl: op.Duration, time_limit: op.Duration | None) -> Lease:
        """Grant a lease for `ttl` (seconds or a timedelta), and start renewing it."""
        terms = Terms.starting_now(ttl, time_limit)
        return self.hold(self._transport.call(op.grant(terms.ttl)), terms)

    def hold(self, lease_id: int, terms: Terms) -> Lease:
        """Start renewing a lease that has been granted."""
        domain = current_domain()
        if domain not in self._renewers:
            self._renewers.setdefault(domain, _ThreadRenewer(self._transport))
        lease = Lease(self._renewers[domain], lease_id, terms)
        self._renewers[domain].add(state_of(lease), terms.requested_at)
        return lease


class _ThreadRenewer:
    def __init__(self, transport: Transport) -> None:
        self._transport = transport
        self._schedule = RenewalSchedule()
        self._changed = threading.Condition()
        self._is_running = False

    def add(self, lease: RenewalState, requested_at: float) -> None:
        """Start renewing a lease. The thread exits when no leases remain."""
        with self._changed:
            # This may raise for lack of threads. The lease must then expire, because the caller
            # never receives it, and the next lease must try again.
            if not self._is_running:
                daemon(self._run, "kvorum-leases").start()
                self._is_running = True
            self._schedule.add(lease, requested_at)
            self._changed.notify()

    def forget(self, lease: RenewalState) -> None:
        """Stop renewing a lease without revoking it."""
        with self._changed:
            self._schedule.remove(lease)
            self._changed.notify()

    def revoke(self, lease: RenewalState) -> bool:
        """Stop renewing a lease and revoke it. Return whether it still existed."""
        self.forget(lease)
        return self._transport.call(op.revoke(lease.id))

    def _run(self) -> None:
        while True:
            with self._changed:
                if not self._schedule or self._transport.is_closed:
                    self._is_running = False
                    return
                self._changed.wait(self._schedule.delay())
                requested_at = time.monotonic()
                leases, request = self._schedule.due(requested_at)
            if not leases:
                continue
            try:
                alive = self._transport.call(request)
            except KvorumError as error:
                with self._changed:
                    self._schedule.on_failed(leases, error)
            else:
                with self._changed:
                    self._schedule.on_renewed(leases, alive, requested_at)


class AsyncLease(BaseLease):
    """A lease that is renewed in the background. Leaving its `async with` block revokes it.

    It is renewed by the event loop that granted it, for as long as that loop runs.
    """

    def __init__(self, keeper: "_Renewer", lease_id: int, terms: Terms) -> None:
        super().__init__(lease_id, terms)
        self._keeper = keeper

    async def revoke(self) -> bool:
        """Revoke the lease and delete its keys. Return whether it was still alive.

        If the request fails, the lease is no longer renewed, and the call can be repeated.

        In a forked child it does nothing and returns False.
        """
        if not self._is_revocable:
            return False
        self._is_revoking = True
        was_alive = await self._keeper.revoke(self._state)
        self._is_revoking = False
        return was_alive

    def forget(self) -> None:
        """Stop renewing the lease, without revoking it.

        Use this to let the lease expire, or after a transaction has already revoked the lease.
        """
        self._keeper.forget(self._state)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, error_type: type[BaseException] | None, *_: object) -> None:
        try:
            await self.revoke()
        except KvorumError:
            if error_type is None:  # otherwise keep the block's own exception
                raise


class AsyncLeaseKeeper:
    """Renews an AsyncClerk's leases, using one background task per event loop that has leases."""

    def __init__(self, transport: AsyncTransport) -> None:
        self._transport = transport
        self._renewers: dict[tuple[Process, asyncio.AbstractEventLoop], _Renewer] = {}

    def grant(self, ttl: op.Duration, time_limit: op.Duration | None) -> Opening[AsyncLease]:
        """Grant a lease for `ttl` (seconds or a timedelta), and start renewing it."""
        return Opening(self._grant(ttl, time_limit))

    async def _grant(self, ttl: op.Duration, time_limit: op.Duration | None) -> AsyncLease:
        terms = Terms.starting_now(ttl, time_limit)
        return self.hold(await self._transport.call(op.grant(terms.ttl)), terms)

    def hold(self, lease_id: int, terms: Terms) -> AsyncLease:
        """Start renewing a lease that has been granted."""
        owner = current_process(), asyncio.get_running_loop()
        # Change a copy, because the event loops of other threads may be doing the same.
        renewers = {key: each for key, each in self._renewers.items() if each.is_running}
        if owner not in renewers:
            renewers[owner] = _Renewer(self._transport)
        self._renewers = renewers
        lease = AsyncLease(renewers[owner], lease_id, terms)
        renewers[owner].add(state_of(lease), terms.requested_at)
        return lease


class _Renewer:
    def __init__(self, transport: AsyncTransport) -> None:
        self._transport = transport
        self._schedule = RenewalSchedule()
        self._changed = asyncio.Event()
        self._task = asyncio.create_task(self._run(), name="kvorum-leases")

    @property
    def is_running(self) -> bool:
        """Whether the task that renews leases is alive.

        The task exits when no leases remain or the client is closed.
        """
        return not self._task.done()

    def add(self, lease: RenewalState, requested_at: float) -> None:
        """Start renewing a lease whose grant was sent at `requested_at`."""
        self._schedule.add(lease, requested_at)
        self._changed.set()

    def forget(self, lease: RenewalState) -> None:
        """Stop renewing a lease without revoking it. Any thread may call this."""
        lease.invalidate()
        with suppress(RuntimeError):  # the event loop is closed, and renews nothing
            self._task.get_loop().call_soon_threadsafe(self._remove, lease)

    async def revoke(self, lease: RenewalState) -> bool:
        """Stop renewing a lease and revoke it. Return whether it still existed."""
        self.forget(lease)
        return await self._transport.call(op.revoke(lease.id))

    def _remove(self, lease: RenewalState) -> None:
        self._schedule.remove(lease)
        self._changed.set()

    async def _run(self) -> None:
        while self._schedule and not self._transport.is_closed:
            self._changed.clear()
            with suppress(TimeoutError):
                async with asyncio.timeout(self._schedule.delay()):
                    await self._changed.wait()
            requested_at = time.monotonic()
            leases, request = self._schedule.due(requested_at)
            if not leases:
                continue
            try:
                alive = await self._transport.call(request)
            except KvorumError as error:
                self._schedule.on_failed(leases, error)
            else:
                self._schedule.on_renewed(leases, alive, requested_at)
