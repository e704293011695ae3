"""Leases that a program holds: they are renewed in the background until it lets them go."""

import asyncio
import threading
import time
from contextlib import suppress
from typing import TYPE_CHECKING, Self

from ..kv.client.kept_leases import KeptLease, KeptLeases
from .errors import KvorumError, LeaseExpired

if TYPE_CHECKING:
    from .async_clerk import AsyncClerk
    from .clerk import Clerk


class HeldLease(KeptLease):
    """What leases of all clerks have in common."""

    @property
    def is_lost(self) -> bool:
        """Whether it has ended, or may have: no answer came for as long as it lasts."""
        return self.is_lost_at(time.monotonic())

    def check(self) -> None:
        """Raise LeaseExpired if it is lost: then stop the work that needs it."""
        if self.is_lost:
            raise LeaseExpired(b"", f"lease {self.number} has ended, or may have")


class Lease(HeldLease):
    """A lease of a Clerk; the end of its `with` block revokes it."""

    def __init__(self, renewals: "Renewals", number: int, ttl: float, asked_at: float) -> None:
        super().__init__(number, ttl, asked_at)
        self._renewals = renewals

    def revoke(self) -> bool:
        """End it now, and its keys with it; returns whether it had lived until then."""
        return not self.has_ended and self._renewals.revoke(self)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.revoke()


class Renewals:
    """Renews the leases of a Clerk, on a thread that lives as long as there are any."""

    def __init__(self, clerk: "Clerk") -> None:
        self._clerk = clerk
        self._kept = KeptLeases()
        self._changed = threading.Condition()
        self._is_running = False

    def grant(self, ttl: float) -> Lease:
        """Another one."""
        asked_at = time.monotonic()
        lease = Lease(self, self._clerk.grant(ttl), ttl, asked_at)
        with self._changed:
            self._kept.all[lease.number] = lease
            if not self._is_running:
                self._is_running = True
                threading.Thread(target=self._run, name="leases", daemon=True).start()
            self._changed.notify()
        return lease

    def revoke(self, lease: Lease) -> bool:
        """One less; returns whether it was alive."""
        with self._changed:
            lease.has_ended = True
            self._kept.all.pop(lease.number, None)
            self._changed.notify()
        return self._clerk.revoke(lease)

    def _run(self) -> None:
        while True:
            with self._changed:
                if not self._kept.all:
                    self._is_running = False
                    return
                self._changed.wait(max(0.0, self._kept.next_at - time.monotonic()))
                asked_at = time.monotonic()
                due, timeout = self._kept.due(asked_at)
            if not due:
                continue
            try:
                are_alive = self._clerk.keep_alive(*due, timeout=timeout)
            except KvorumError:
                with self._changed:
                    self._kept.on_failed(due, time.monotonic())
            else:
                with self._changed:
                    self._kept.on_renewed(due, are_alive, asked_at)


class AsyncLease(HeldLease):
    """A lease of an AsyncClerk; the end of its `async with` block revokes it."""

    def __init__(self, renewals: "AsyncRenewals", number: int, ttl: float, asked_at: float) -> None:
        super().__init__(number, ttl, asked_at)
        self._renewals = renewals

    async def revoke(self) -> bool:
        """End it now, and its keys with it; returns whether it had lived until then."""
        return not self.has_ended and await self._renewals.revoke(self)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.revoke()


class AsyncRenewals:
    """Renews the leases of an AsyncClerk, by a task that lives as long as there are any."""

    def __init__(self, clerk: "AsyncClerk") -> None:
        self._clerk = clerk
        self._kept = KeptLeases()
        self._changed = asyncio.Event()
        self._task: asyncio.Task[None] | None = None

    async def grant(self, ttl: float) -> AsyncLease:
        """Another one."""
        asked_at = time.monotonic()
        lease = AsyncLease(self, await self._clerk.grant(ttl), ttl, asked_at)
        self._kept.all[lease.number] = lease
        self._changed.set()
        if self._task is None or self._task.done():
            self._task = asyncio.create_task(self._run())
        return lease

    async def revoke(self, lease: AsyncLease) -> bool:
        """One less; returns whether it was alive."""
        lease.has_ended = True
        self._kept.all.pop(lease.number, None)
        self._changed.set()
        return await self._clerk.revoke(lease)

    async def _run(self) -> None:
        while self._kept.all:
            self._changed.clear()
            wait_s = max(0.0, self._kept.next_at - time.monotonic())
            with suppress(TimeoutError):
                await asyncio.wait_for(self._changed.wait(), wait_s)
            asked_at = time.monotonic()
            due, timeout = self._kept.due(asked_at)
            if not due:
                continue
            try:
                are_alive = await self._clerk.keep_alive(*due, timeout=timeout)
            except KvorumError:
                self._kept.on_failed(due, time.monotonic())
            else:
                self._kept.on_renewed(due, are_alive, asked_at)
