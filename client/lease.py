"""Leases that the clerk renews in the background until they are revoked."""

import asyncio
import math
import threading
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, NamedTuple, Self
from weakref import WeakSet, ref

from ..actors.clerk.aio import AsyncTransport
from ..actors.clerk.calls import ObservedCall
from ..actors.clerk.threaded import Transport
from ..concurrency.forks import Process, current_process
from ..concurrency.relay import logger
from ..concurrency.tasks import start_task
from ..concurrency.threads import Domain, current_domain, new_wakeups, start_thread, wait_for_wakeup
from ..kv.clerk import op
from ..kv.clerk.op.values import to_milliseconds
from ..platforms.clocks import continuous_time
from .errors import KvorumError, LeaseExpired
from .hints import ProcessLocal
from .opening import Opening

RENEWALS_PER_TTL = 3
"""How often a lease is renewed within its TTL, so that one lost renewal does not end it."""

RENEWAL_BATCH_MAX = 1_000

BLOCKED_WARNING = (
    "lease %d was not renewed in time, because this process was blocked for at least %.1f s."
    " Unless the machine was suspended,"
    " the likely cause is code that holds the GIL or blocks the event loop."
    " Run such jobs with processes=True, or use a longer ttl than %g s"
)

DROPPED_WARNING = (
    "lease %d was garbage-collected while it was held, and expires within %g s."
    " Keep a reference to the lease, or to its lock or job, until you release it"
)


def limit_in_seconds(time_limit: op.Duration | None) -> float:
    """Check a `time_limit` argument, and convert it. None is an infinite limit."""
    return math.inf if time_limit is None else to_milliseconds(time_limit, "time_limit") / 1000


class Terms(NamedTuple):
    """A lease's TTL, and the times on the continuous clock between which it is renewed."""

    ttl: float
    requested_at: float
    last_renewal_at: float

    @classmethod
    def starting_now(cls, ttl: op.Duration, time_limit: op.Duration | None) -> Self:
        """Stop renewing one TTL before the time limit, so that the cluster enforces it."""
        limit = limit_in_seconds(time_limit)
        now = continuous_time()
        ttl_s = min(to_milliseconds(ttl) / 1000, limit)
        return cls(ttl_s, requested_at=now, last_renewal_at=now + (limit - ttl_s))


class RenewalState:
    """Tracks for how long a client can rely on a lease.

    The application reads it through its `Lease`, and the `RenewalSchedule` reports renewals to it.
    No method takes a lock, so any thread or signal handler may call them.

    At first, a lease is held only for as long as something refers to its `Lease`. It therefore
    expires if an exception interrupts the code that would have revoked it.
    """

    def __init__(self, handle: BaseLease, terms: Terms) -> None:
        self.id = handle.id
        self.ttl = terms.ttl
        self.process = current_process()
        self.valid_until = terms.requested_at + terms.ttl
        self.last_renewal_at = terms.last_renewal_at
        self.was_reported_lost = False
        self.is_forgotten = False  # whether its renewer has been told to stop
        self._is_revoking = False  # stays set if the request fails, so that it can be retried
        self._is_invalidated = False
        self._handle = ref(handle)
        self._needs_handle = True

    def terms(self, time_limit: float = math.inf) -> Terms:
        """Return the terms for holding this lease again, with a time limit that starts now."""
        return Terms(
            self.ttl,
            requested_at=self.valid_until - self.ttl,
            last_renewal_at=continuous_time() + time_limit - self.ttl,
        )

    @property
    def is_held(self) -> bool:
        """Whether the lease belongs to this process, which has not given it up."""
        return not (self._is_invalidated or self.is_dropped) and self.process.is_current

    @property
    def is_dropped(self) -> bool:
        """Whether the lease was given up only because its handle was garbage-collected."""
        return self._needs_handle and self._handle() is None and not self._is_invalidated

    @property
    def is_valid(self) -> bool:
        """Whether the lease is held, and was granted or renewed within its TTL."""
        return self.is_held and continuous_time() < self.valid_until

    def describe(self) -> str:
        """Return "held" or "lost", without giving up a lease that may still be renewed."""
        return "held" if self.is_valid and not self.was_reported_lost else "lost"

    def hold_until_revoked(self) -> None:
        """Keep holding the lease when its handle is garbage-collected."""
        self._needs_handle = False

    def hold_while_referenced(self) -> None:
        """Undo `hold_until_revoked`."""
        self._needs_handle = True

    def report_if_lost(self) -> bool:
        """Return whether the lease is lost. Once the application has been told, it stays lost."""
        if not self.is_valid:
            self.was_reported_lost = True
        return self.was_reported_lost

    def on_renewed(self, requested_at: float) -> None:
        """Extend the lease by a TTL from when the renewal was sent, up to its time limit."""
        renewed_at = min(requested_at, self.last_renewal_at)
        self.valid_until = max(self.valid_until, renewed_at + self.ttl)

    def invalidate(self) -> None:
        """Give up the lease."""
        self._is_invalidated = True

    def begin_revocation(self) -> bool:
        """Give up the lease, and return whether this process has to revoke it."""
        if self.is_held:
            self._is_revoking = True
            self._is_invalidated = True
        return self._is_revoking and self.process.is_current

    def on_forgotten(self) -> None:
        self.is_forgotten = True

    def on_revoked(self) -> None:
        self._is_revoking = False


class BaseLease(ProcessLocal):
    """An application's handle on a lease. Pass the lease itself wherever a lease ID is expected.

    Attributes:
        id: The lease ID.
        ttl: The time to live, in seconds.
    """

    _instead = "pass its `id`, which works wherever a lease is expected"

    def __init__(self, lease_id: int, terms: Terms) -> None:
        self.id = lease_id
        self.ttl = terms.ttl
        self._state = RenewalState(self, terms)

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

    def __index__(self) -> int:
        return self.id

    def __repr__(self) -> str:
        return f"<{type(self).__name__} id={self.id} ttl={self.ttl:g} {self._state.describe()}>"


def state_of(lease: BaseLease) -> RenewalState:
    """Return the state behind a lease, for the keepers and the recipes."""
    return lease._state  # noqa: SLF001 - not for applications


class RenewalSchedule:
    """Tracks when each of a client's leases is due for its next keep-alive request.

    A renewal does not wait for the response to the previous one, which may have been lost.
    """

    def __init__(self) -> None:
        self._renew_at: dict[RenewalState, float] = {}  # infinite after a lease's last renewal
        self._explained = WeakSet[RenewalState]()

    def __bool__(self) -> bool:
        return bool(self._renew_at)

    def add(self, lease: RenewalState, requested_at: float, granted_at: float) -> None:
        """Schedule a lease's first renewal, counted from when its grant was sent."""
        if requested_at < lease.last_renewal_at:
            due_at = min(requested_at + lease.ttl / RENEWALS_PER_TTL, lease.last_renewal_at)
            # After a slow grant, an earlier time would look as if this process was blocked.
            self._renew_at[lease] = max(due_at, granted_at)

    def remove(self, lease: RenewalState) -> None:
        """Stop renewing a lease, and make it count as lost."""
        self._warn_if_blocked(lease)
        lease.invalidate()
        self._renew_at.pop(lease, None)

    def delay(self) -> float:
        """Return the seconds until the next lease is due for renewal."""
        return max(0.0, min(self._renew_at.values(), default=math.inf) - continuous_time())

    def due(self, now: float) -> tuple[list[RenewalState], op.Request[list[bool]]]:
        """Return the leases to renew now, and the request that renews them."""
        due = [lease for lease, at in self._renew_at.items() if at <= now]
        leases = []
        for lease in due[:RENEWAL_BATCH_MAX]:
            self._warn_if_blocked(lease)
            if not self._is_renewing(lease):
                continue
            leases.append(lease)
            if now < lease.last_renewal_at:
                self._plan(lease, now + lease.ttl / RENEWALS_PER_TTL)
            else:
                self._renew_at[lease] = math.inf
        ttl = min((lease.ttl for lease in leases), default=0.0)
        timeout = ttl - ttl / RENEWALS_PER_TTL  # a late response helps until the lease runs out
        lease_ids = [lease.id for lease in leases]
        return leases, op.keep_alive(*lease_ids, timeout=timeout)

    def on_renewed(
        self, leases: Sequence[RenewalState], alive: Sequence[bool], requested_at: float
    ) -> None:
        """Handle a keep-alive response: extend the renewed leases, and stop renewing lost ones.

        `alive` says for each lease whether it still existed. `requested_at` is when the request was
        sent.
        """
        for lease, is_alive in zip(leases, alive, strict=True):
            self._warn_if_blocked(lease)
            if not self._is_renewing(lease):
                continue
            if not is_alive:
                self.remove(lease)
                logger.warning("lease %d is lost: it has expired or was revoked", lease.id)
            elif lease.was_reported_lost:
                logger.warning("lease %d is lost: it was not renewed in time", lease.id)
                del self._renew_at[lease]
            else:
                lease.on_renewed(requested_at)
                if requested_at >= lease.last_renewal_at:
                    del self._renew_at[lease]

    def on_failed(
        self, leases: Sequence[RenewalState], error: BaseException, requested_at: float
    ) -> None:
        """Bring each lease's next renewal forward, after a keep-alive request failed.

        A lease whose `is_lost` has already returned True is not retried, because the application no
        longer relies on it.
        """
        for lease in leases:
            self._warn_if_blocked(lease)
            if not self._is_renewing(lease):
                continue
            # A new leader renews all leases, so keep trying unless the application has given up.
            if lease.was_reported_lost:
                logger.warning("lease %d is lost: it could not be renewed: %s", lease.id, error)
                del self._renew_at[lease]
            elif requested_at >= lease.last_renewal_at:
                del self._renew_at[lease]
            elif self._renew_at[lease] < math.inf:
                self._plan(lease, min(self._renew_at[lease], continuous_time() + lease.ttl / 10))

    def _is_renewing(self, lease: RenewalState) -> bool:
        """Return whether a lease is still renewed. Forget one that was given up meanwhile."""
        if lease in self._renew_at and not lease.is_held:
            del self._renew_at[lease]
            if lease.is_dropped:
                logger.warning(DROPPED_WARNING, lease.id, lease.ttl)
        return lease in self._renew_at

    def _warn_if_blocked(self, lease: RenewalState) -> None:
        """Warn once about a lease that has expired because this process was blocked."""
        now = continuous_time()
        blocked_s = now - self._renew_at.get(lease, math.inf)
        is_to_blame = blocked_s >= lease.ttl / RENEWALS_PER_TTL and now >= lease.valid_until
        if is_to_blame and lease not in self._explained:
            self._explained.add(lease)
            logger.warning(BLOCKED_WARNING, lease.id, blocked_s, lease.ttl)

    def _plan(self, lease: RenewalState, at: float) -> None:
        self._renew_at[lease] = min(at, lease.last_renewal_at)


class _Renewer:
    """Sends the renewals of a schedule, from a thread or task that exits when no leases remain.

    Only that thread or task uses the schedule. Others post their changes to its inbox.
    """

    def __init__(self, transport: Transport | AsyncTransport) -> None:
        self._transport = transport
        self._schedule = RenewalSchedule()
        self._inbox = deque[Callable[[], None]]()

    def add(self, lease: RenewalState, requested_at: float) -> None:
        """Start renewing a lease whose grant was sent at `requested_at`."""
        try:
            self._post(partial(self._schedule.add, lease, requested_at, continuous_time()))
            self._ensure_running()
        except BaseException:  # the caller never receives the lease, so it must expire
            lease.invalidate()
            raise

    def forget(self, lease: RenewalState) -> None:
        """Stop renewing a lease without revoking it."""
        lease.invalidate()
        # After its last lease, the thread or task exits, and repeated messages would pile up.
        if lease.process.is_current and not lease.is_forgotten:
            self._post(partial(self._schedule.remove, lease))
            lease.on_forgotten()

    def revoke(self, lease: RenewalState) -> Any:  # noqa: ANN401 - a bool, or its future
        """Stop renewing a lease and revoke it. The result says whether it still existed."""
        self.forget(lease)
        return self._transport.call(op.revoke(lease.id))

    def _post(self, change: Callable[[], None]) -> None:
        self._inbox.append(change)
        self._wake()

    def _turn(self) -> bool:
        """Apply the changes, and send a renewal if one is due. Return whether to go on."""
        while self._inbox:
            change = self._inbox.popleft()
            change()
        if self._transport.is_closed:
            return False
        now = continuous_time()
        leases, request = self._schedule.due(now)
        if leases:
            try:
                future = self._transport.observe(request)
            except (KvorumError, RuntimeError) as error:  # closed meanwhile, or out of threads
                self._schedule.on_failed(leases, error, now)
            else:
                future.add_done_callback(partial(self._on_response, leases, now))
        return bool(self._schedule)

    def _on_response(
        self,
        leases: list[RenewalState],
        requested_at: float,
        future: ObservedCall[list[bool]] | asyncio.Future[list[bool]],
    ) -> None:
        if error := future.exception():
            self._post(partial(self._schedule.on_failed, leases, error, requested_at))
        else:
            self._post(partial(self._schedule.on_renewed, leases, future.result(), requested_at))

    def _ensure_running(self) -> None:
        raise NotImplementedError

    def _wake(self) -> None:
        raise NotImplementedError


class _RenewedLease(BaseLease):
    def __init__(self, keeper: _Renewer, lease_id: int, terms: Terms) -> None:
        super().__init__(lease_id, terms)
        self._keeper = keeper

    def forget(self) -> None:
        """Stop renewing the lease, without revoking it.

        Use this to let the lease expire, or after a transaction has already revoked the lease.
        """
        self._keeper.forget(self._state)


class Lease(_RenewedLease):
    """A lease that is renewed in the background. Leaving its `with` block revokes it."""

    def revoke(self) -> bool:
        """Revoke the lease and delete its keys. Return whether the lease was still alive.

        If the request fails, the lease is no longer renewed, and the call can be repeated.

        In a forked child process, this does nothing and returns False, because the lease belongs to
        the parent process.
        """
        if not self._state.begin_revocation():
            return False
        was_alive: bool = self._keeper.revoke(self._state)
        self._state.on_revoked()
        return was_alive

    def __enter__(self) -> Self:
        self._state.hold_while_referenced()
        return self

    def __exit__(self, error_type: type[BaseException] | None, *_: object) -> None:
        try:
            self.revoke()
        except KvorumError:
            if error_type is None:  # otherwise keep the block's own exception
                raise
        except BaseException:  # an interruption, which may have come before the revocation began
            self._state.begin_revocation()
            raise


class LeaseKeeper:
    """Renews a Clerk's leases, using one background thread per process that has leases."""

    def __init__(self, transport: Transport) -> None:
        self._transport = transport
        self._renewers: dict[Domain, _ThreadRenewer] = {}

    def grant(self, ttl: op.Duration, time_limit: op.Duration | None) -> Lease:
        """Grant a lease for `ttl` (seconds or a timedelta), and start renewing it."""
        terms = Terms.starting_now(ttl, time_limit)
        lease = self.hold(self._transport.call(op.grant(terms.ttl)), terms)
        state_of(lease).hold_until_revoked()
        return lease

    def hold(self, lease_id: int, terms: Terms) -> Lease:
        """Renew a lease that has been granted, for as long as something refers to the result."""
        domain = current_domain()
        if domain not in self._renewers:
            self._renewers.setdefault(domain, _ThreadRenewer(self._transport))
        lease = Lease(self._renewers[domain], lease_id, terms)
        self._renewers[domain].add(state_of(lease), terms.requested_at)
        return lease


class _ThreadRenewer(_Renewer):
    def __init__(self, transport: Transport) -> None:
        super().__init__(transport)
        self._running = threading.Lock()  # held by the thread; others only look at it
        self._wakeups = new_wakeups()

    def _ensure_running(self) -> None:
        if not self._running.locked():
            start_thread(self._run, "kvorum-leases")

    def _wake(self) -> None:
        self._wakeups.put(None)

    def _run(self) -> None:
        # A lease that is added while this thread exits starts no other, so look at the inbox again.
        while self._inbox and self._running.acquire(blocking=False):
            try:
                while self._turn():
                    self._sleep()
            finally:
                self._running.release()

    def _sleep(self) -> None:
        # After gevent's patch, the old kind of queue would block the greenlet that sends requests.
        self._wakeups = new_wakeups()
        if not self._inbox:
            delay = self._schedule.delay()
            wait_for_wakeup(self._wakeups, None if delay == math.inf else delay)


class AsyncLease(_RenewedLease):
    """A lease that is renewed in the background. Leaving its `async with` block revokes it.

    It is renewed by the event loop that granted it, for as long as that loop runs.
    """

    async def revoke(self) -> bool:
        """Revoke the lease and delete its keys. Return whether it was still alive.

        If the request fails, the lease is no longer renewed, and the call can be repeated.

        In a forked child it does nothing and returns False.
        """
        if not self._state.begin_revocation():
            return False
        was_alive: bool = await self._keeper.revoke(self._state)
        self._state.on_revoked()
        return was_alive

    async def __aenter__(self) -> Self:
        self._state.hold_while_referenced()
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
        self._renewers: dict[tuple[Process, asyncio.AbstractEventLoop], _TaskRenewer] = {}

    def grant(self, ttl: op.Duration, time_limit: op.Duration | None) -> Opening[AsyncLease]:
        """Grant a lease for `ttl` (seconds or a timedelta), and start renewing it."""
        return Opening(self._grant(ttl, time_limit))

    async def _grant(self, ttl: op.Duration, time_limit: op.Duration | None) -> AsyncLease:
        terms = Terms.starting_now(ttl, time_limit)
        lease = self.hold(await self._transport.call(op.grant(terms.ttl)), terms)
        state_of(lease).hold_until_revoked()
        return lease

    def hold(self, lease_id: int, terms: Terms) -> AsyncLease:
        """Renew a lease that has been granted, for as long as something refers to the result."""
        owner = current_process(), asyncio.get_running_loop()
        # Change a copy, because the event loops of other threads may be doing the same.
        renewers = {key: each for key, each in self._renewers.items() if each.is_running}
        if owner not in renewers:
            renewers[owner] = _TaskRenewer(self._transport)
        self._renewers = renewers
        lease = AsyncLease(renewers[owner], lease_id, terms)
        renewers[owner].add(state_of(lease), terms.requested_at)
        return lease


class _TaskRenewer(_Renewer):
    def __init__(self, transport: AsyncTransport) -> None:
        super().__init__(transport)
        self._loop = asyncio.get_running_loop()
        self._changed = asyncio.Event()
        self._task: asyncio.Task[None] | None = None

    @property
    def is_running(self) -> bool:
        return self._task is not None and not self._task.done()

    def _ensure_running(self) -> None:
        if not self.is_running:
            self._task = start_task(self._run, "kvorum-leases")

    def _wake(self) -> None:
        with suppress(RuntimeError):  # the event loop is closed, and renews nothing
            self._loop.call_soon_threadsafe(self._changed.set)

    async def _run(self) -> None:
        while self._turn():
            self._changed.clear()
            delay = self._schedule.delay()
            with suppress(TimeoutError):
                async with asyncio.timeout(None if delay == math.inf else delay):
                    await self._changed.wait()
