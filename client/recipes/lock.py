"""A fair distributed lock with fencing tokens, and a semaphore.

Each client creates a key attached to its lease, and the oldest key holds the lock. The key's create
revision is both the client's position in the queue and its fencing token. A waiter watches only the
key before its own, so a release wakes one client instead of all of them.

One write grants the lease and creates the key, and another revokes the lease. Waiters only read.
"""

import secrets
import time
from contextlib import suppress
from typing import Any, NamedTuple, Self

from ...kv.clerk import op
from ...kv.clerk.op import Item, Request, Text
from ..errors import Compacted, KvorumError, LeaseExpired, NotApplied, UsageError
from ..lease import AsyncLease, Terms
from .base import AsyncClerkLike, check_clerk, is_sharded, read_together, wait_for_change
from .common import BaseLock, check_count, deadline_after, key_prefix, random_lease_id


class _Release(NamedTuple):
    key: bytes
    lease: AsyncLease
    was_lost: bool  # when `release` was first called


class AsyncLock(BaseLock[AsyncLease]):
    """A lock that is granted in order of arrival; see `AsyncClerk.lock`.

    It is not reentrant. Create one instance for each concurrent holder.

    Attributes:
        token: The fencing token. It is greater than that of every earlier holder, so an external
            resource can reject writes with an older one. It is 0 before the first `acquire`.
    """

    _clerk: AsyncClerkLike[Any]

    def __init__(
        self,
        clerk: AsyncClerkLike[Any],
        name: Text,
        *,
        ttl: op.Duration = 10.0,
        timeout: float | None = None,
    ) -> None:
        check_clerk(clerk, "lock")
        super().__init__(clerk.with_codec("bytes"), name, ttl, timeout)
        self._failed_release: _Release | None = None

    async def acquire(self, *, blocking: bool = True, timeout: float | None = None) -> int:
        """Wait for the lock, and return the fencing token.

        Args:
            blocking: If False, return 0 at once when another client holds the lock. A token is
                never 0, so `if lock.acquire(blocking=False):` works as with `threading.Lock`.
            timeout: Seconds to wait, or 0 to try once. Defaults to the timeout set on the lock.

        Raises:
            TimeoutError: Another client held the lock for the whole timeout.
            LeaseExpired: This client lost its place in the queue, for example while it was paused.
            UsageError: This instance already holds the lock or is waiting for it.
            QuotaExceeded: The user owns too many leases.
            DiskFull: The store is full, and this clerk has used its share of the headroom.
            ValueError: Both `blocking=False` and a timeout were given.
        """
        if not blocking and timeout is not None:
            raise ValueError("pass either blocking=False or a timeout, not both")
        if not self._in_use.acquire(blocking=False):
            raise UsageError(f"{self!r} is already in use; create one lock for each holder")
        timeout = self._timeout if timeout is None else timeout
        deadline = deadline_after(timeout if blocking else 0)
        token = 0
        # The time keeps a semaphore's waiters in order, so that each watches a narrow range.
        key = self._prefix + b"%016x%s" % (time.time_ns(), secrets.token_hex(8).encode())
        leases: list[AsyncLease] = []
        try:
            revision, queue = await self._join(key, leases)
            token = await self._wait_for_turn(key, leases[0], revision, queue, deadline)
        finally:
            if not token:
                self._in_use.release()
                if leases:
                    with suppress(KvorumError):  # the lease then expires
                        await self._leave(key, leases[0])
        if token:
            self.token = token
            self._key = key
            self._lease = leases[0]
            self._is_held = True
            self._failed_release = None
        elif blocking:
            raise TimeoutError(f"could not acquire {self._name!r} before the timeout")
        return token

    async def release(self) -> None:
        """Release the lock to the next waiter.

        If the request fails, as with `Unavailable` or `OutcomeUnknown`, it is safe to repeat the
        call. Otherwise the lock expires after its TTL, because it is no longer renewed.

        Raises:
            LeaseExpired: The lock had already been lost, so others may have held it meanwhile.
            UsageError: This instance does not hold the lock.
        """
        release = self._failed_release
        is_repeated = release is not None
        if release is None:
            if not self._is_held:
                raise UsageError(f"cannot release {self!r}, because it is not held")
            release = _Release(self._key, self.lease, self.is_lost)
            self._is_held = False
            self._in_use.release()
        self._failed_release = None
        try:
            was_alive = await self._leave(release.key, release.lease)
        except BaseException:
            if not self._is_held:  # unless this instance has been acquired again meanwhile
                self._failed_release = release
            raise
        # A repeated call may find the lease ended by the first one, which is not a loss.
        if not was_alive and (release.was_lost or not is_repeated):
            raise LeaseExpired("the lock was lost before it was released", key=release.key)

    async def locked(self) -> bool:
        """Return whether a new `acquire` would have to wait, for this client or any other."""
        return await self._clerk.call(op.count(self._prefix)) >= self._holders_max

    async def __aenter__(self) -> Self:
        await self.acquire()
        return self

    async def __aexit__(self, error_type: type[BaseException] | None, *_: object) -> None:
        if not self._is_held and self._failed_release is None:  # released inside the block
            return
        try:
            await self.release()
        except KvorumError:
            if error_type is None:  # otherwise keep the block's own exception
                raise

    async def _leave(self, key: bytes, lease: AsyncLease) -> bool:
        """Leave the queue of waiters, and return whether the lease was still alive."""
        was_alive = await lease.revoke()
        if was_alive and is_sharded(self._clerk):
            with suppress(KvorumError):  # its region deletes the key too, but only a little later
                await self._clerk.call(op.delete(key))
        return was_alive

    async def _join(self, key: bytes, leases: list[AsyncLease]) -> tuple[int, list[Item]]:
        """Join the queue of waiters with a new lease, and return the result of `_enqueue`.

        The lease is added to `leases` if it may have been granted, even if this call fails.
        """
        link = self._clerk._link  # noqa: SLF001 - not for applications
        space = self._clerk.target.space
        router = link.transport.router
        if space and not (router and router.shards.has_used(space)):
            await self._clerk.call(op.contains(key))  # reveals whether the space is sharded
        if not is_sharded(self._clerk):
            lease_id = random_lease_id()
            terms = Terms.starting_now(self._ttl, None)
            may_exist = True
            try:
                return await self._enqueue(key, lease_id, op.grant(terms.ttl, lease=lease_id))
            except NotApplied:
                may_exist = False
                if not is_sharded(self._clerk):  # it may have been recreated as a sharded space
                    raise
            finally:
                if may_exist:
                    leases.append(link.lease_keeper.hold(lease_id, terms))
        leases.append(await self._clerk.lease(self._ttl))  # leases are in another region
        return await self._enqueue(key, leases[0].id)

    async def _enqueue(
        self, key: bytes, lease_id: int, *first: Request[Any]
    ) -> tuple[int, list[Item]]:
        """Run the requests `first` and create this client's key, in one transaction.

        Return the revision, and the newest keys in the queue of waiters, starting with this one.
        """
        steps = [*first, op.put(key, self._value, lease=lease_id), self._newest()]
        transaction = await self._clerk.txn(then=steps)
        *_, revision, queue = transaction.results
        return revision, queue

    async def _wait_for_turn(
        self, key: bytes, lease: AsyncLease, revision: int, queue: list[Item], deadline: float
    ) -> int:
        """Return the fencing token once this client holds the lock, or 0 at the deadline."""
        has_waited = False
        while len(queue) > self._holders_max:
            own, *older = queue
            keys = [item.key for item in older]  # one of them must go, whatever older ones do
            predecessors = min(keys), max(keys) + b"\0"
            if not await wait_for_change(self._clerk, predecessors, revision, deadline, puts=False):
                return 0
            with suppress(Compacted):  # a slow read has outlasted the history
                newest = self._newest(own.create_revision)
                revision, (queue,) = await read_together(self._clerk, newest)
            has_waited = True
            # Join the queue again if the key is gone, or if a restore has attached it to another
            # lease. Joining fails if this client's lease has ended.
            if not queue or (queue[0].key, queue[0].lease) != (key, lease.id):
                revision, queue = await self._enqueue(key, lease.id, op.delete(key))
        # In a sharded space, a key is deleted a moment after its lease ends, so finding the key
        # does not prove that the lease still exists.
        must_check = has_waited and is_sharded(self._clerk)
        if must_check and not await self._clerk.call(op.time_to_live(lease, keys=False)):
            raise LeaseExpired("the lease ended while this client waited for the lock", key=key)
        return int(queue[0].create_revision)


class AsyncSemaphore(AsyncLock):
    """A lock with up to `limit` holders at a time; see `AsyncClerk.semaphore`.

    One instance holds one permit. Tokens increase in order of arrival, and several are valid at
    once.
    """

    def __init__(
        self,
        clerk: AsyncClerkLike[Any],
        name: Text,
        limit: int,
        *,
        ttl: op.Duration = 10.0,
        timeout: float | None = None,
    ) -> None:
        check_clerk(clerk, "semaphore")
        super().__init__(clerk, name, ttl=ttl, timeout=timeout)
        self._prefix = key_prefix(name, b"semaphore")
        self._holders_max = check_count(limit, "limit")
