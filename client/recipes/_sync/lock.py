# Generated from client/recipes/lock.py by `make generate`. Do not edit.
"""A fair distributed lock with fencing tokens, and a semaphore.

Each client creates a key attached to its lease, and the oldest key holds the lock. The key's create
revision is both the client's position in the queue and its fencing token. A waiter watches only the
key before its own, so a release wakes one client instead of all of them.

One write grants the lease and creates the key, and another revokes the lease. Waiters only read.
A waiter holds nothing, so one that loses its place in the queue takes a new one at the end.

A client that cannot wait reads first, and joins only if the lock is free. Otherwise the keys of
overlapping attempts would be in each other's way, and a free lock could stay unused.
"""

import math
import time
from contextlib import suppress
from functools import partial
from typing import Any, Self

from ....kv.clerk import op
from ....kv.clerk.op import Item, Request, Text
from ...errors import (
    Compacted,
    KvorumError,
    LeaseExpired,
    LockTimeout,
    NotApplied,
    OutcomeUnknown,
    Overloaded,
    Unavailable,
    UsageError,
)
from ...lease import RENEWALS_PER_TTL, Lease, Terms, state_of
from ..common import check_count, key_prefix, random_lease_id, together
from ..deadline import LEAVE_S, RETRY_S, Deadline
from ..lock_state import BaseLock, Place, Stage
from .base import ClerkLike, check_clerk, clean_up, is_sharded, renew_if_overdue

_TEMPORARY = OutcomeUnknown, Overloaded, Unavailable

_PLACE_LOST = "this client has lost its place in the queue of waiters"

_Place = Place[Lease]


class Lock(BaseLock[Lease]):
    """A lock that is granted in order of arrival; see `Clerk.lock`.

    It is not reentrant. Create one instance for each concurrent holder.

    Attributes:
        token: The fencing token. It is greater than that of every earlier holder, so an external
            resource can reject writes with an older one. It is 0 before the first `acquire`.
    """

    _clerk: ClerkLike[Any]

    def __init__(
        self,
        clerk: ClerkLike[Any],
        name: Text,
        *,
        ttl: op.Duration = 10.0,
        timeout: op.Duration | None = None,
        time_limit: op.Duration | None = None,
    ) -> None:
        check_clerk(clerk, "Lock")
        super().__init__(clerk.with_codec("bytes"), name, ttl, timeout, time_limit)

    def acquire(self, *, blocking: bool = True, timeout: op.Duration | None = None) -> int:
        """Wait for the lock, and return the fencing token.

        Args:
            blocking: If False, return 0 at once when another client holds the lock. A token is
                never 0, so `if lock.acquire(blocking=False):` works as with `threading.Lock`.
            timeout: How long to wait for other holders. Defaults to the timeout set on the lock.
                Each request gets at least two seconds, so an outage can overrun it by that much.
                0 tries once, and None waits forever; with those, the first request has the clerk's
                timeout.

        Raises:
            LockTimeout: Another client held the lock for the whole timeout. If the cluster did not
                respond, or was slower than the TTL, the error is `Unavailable` or `OutcomeUnknown`
                instead.
            UsageError: This instance already holds the lock or is waiting for it.
            QuotaExceeded: The user owns too many leases.
            DiskFull: The store is full, and this clerk has used its share of the headroom.
            ValueError: Both `blocking=False` and a timeout were given.
        """
        if not blocking and timeout is not None:
            raise ValueError("pass either blocking=False or a timeout, not both")
        if not blocking:
            return self._try_acquire(Deadline(0), is_in_block=False)
        return self._acquire(self._timeout if timeout is None else timeout, is_in_block=False)

    def release(self) -> None:
        """Release the lock to the next waiter.

        If the request fails, as with `Unavailable` or `OutcomeUnknown`, it is safe to repeat the
        call. Otherwise the lock expires after its TTL, because it is no longer renewed.

        Raises:
            LeaseExpired: The lock had already been lost, so others may have held it meanwhile.
            UsageError: This instance does not hold the lock.
        """
        place = self._place
        if place is None or place.stage is Stage.GONE:
            raise UsageError(f"cannot release {self!r}, because it is not held")
        try:
            place.begin_leaving()
        except BaseException:  # an interruption must not leave the lease to be renewed forever
            place.begin_leaving()
            raise
        was_alive = self._leave(place)
        if not place.on_left(was_alive=was_alive):
            raise LeaseExpired("the lock was lost before it was released", key=place.key)

    def locked(self) -> bool:
        """Return whether a new `acquire` would have to wait, for this client or any other."""
        return self._is_taken(Deadline(None))

    def __enter__(self) -> Self:
        self._acquire(self._timeout, is_in_block=True)
        return self

    def __exit__(self, error_type: type[BaseException] | None, *_: object) -> None:
        place = self._place
        try:
            self.release()
        except UsageError:  # it was released inside the block
            return
        except KvorumError:
            if error_type is None:  # otherwise keep the block's own exception
                raise
        except BaseException:  # an interruption, which may have come before the release began
            if place:
                place.begin_leaving()
            raise

    def _acquire(self, timeout: op.Duration | None, *, is_in_block: bool) -> int:
        token = self._try_acquire(Deadline(timeout), is_in_block=is_in_block)
        if not token:
            raise LockTimeout(f"could not acquire {self._name!r} before the timeout")
        return token

    def _try_acquire(self, deadline: Deadline, *, is_in_block: bool) -> int:
        """Return the fencing token once this client holds the lock, or 0 at the deadline."""
        # Unlike with a threading.Lock, no signal can come between this claim and its `finally`.
        try:
            if self._calls.setdefault("acquire", deadline) is not deadline or self._is_held:
                raise UsageError(f"{self!r} is already in use; create one lock for each holder")
            return self._queue(deadline, is_in_block=is_in_block)
        finally:
            if self._calls and self._calls["acquire"] is deadline:
                del self._calls["acquire"]

    def _queue(self, deadline: Deadline, *, is_in_block: bool) -> int:
        is_last_try = False
        while True:
            try:
                if not deadline.seconds_left and self._is_taken(deadline):
                    return 0
                return self._queue_once(deadline, is_in_block=is_in_block)
            except LeaseExpired:  # which does not show that another client has the lock
                if is_last_try:
                    raise Unavailable(
                        f"could not acquire {self._name!r}, because its lease of {self._ttl:g} s"
                        " kept expiring before the cluster responded; retry, or raise the TTL"
                    ) from None
                is_last_try = not deadline.seconds_left
            except _TEMPORARY:
                if not deadline.may_retry:
                    raise
            time.sleep(RETRY_S)

    def _is_taken(self, deadline: Deadline) -> bool:
        return self._clerk.call(deadline.limit(op.count(self._prefix))) >= self._holders_max

    def _queue_once(self, deadline: Deadline, *, is_in_block: bool) -> int:
        """Like `_try_acquire`, but raise `LeaseExpired` if this client loses its place."""
        place: _Place = Place(self._prefix)
        try:
            revision, queue = self._join(place, deadline)
            token = self._wait_for_turn(place, revision, queue, deadline)
            if token:
                if self._time_limit < math.inf:
                    self._start_time_limit(place)
                self._on_acquired(place, token, is_in_block=is_in_block)
            else:
                self._give_up(place, deadline, deadline.leave_s)
        except BaseException as error:
            self._give_up(place, deadline, LEAVE_S, was_lost=isinstance(error, LeaseExpired))
            raise
        return token

    def _join(self, place: _Place, deadline: Deadline) -> tuple[int, list[Item]]:
        """Join the queue of waiters with a new lease, and return the result of `_enqueue`."""
        link = self._clerk._link  # noqa: SLF001 - not for applications
        space = self._clerk.target.space
        core = link.transport.core
        if space and not (core and core.shards.tables.has_used(space)):
            # This reveals whether the space is sharded.
            self._clerk.call(deadline.limit(op.contains(place.key)))
        terms = Terms.starting_now(self._ttl, None)
        if not is_sharded(self._clerk):
            lease_id = random_lease_id()
            grant = op.grant(terms.ttl, lease=lease_id)
            may_exist = True
            try:
                return self._enqueue(place.key, lease_id, deadline, grant)
            except NotApplied:
                may_exist = False
                if not is_sharded(self._clerk):  # it may have been recreated as a sharded space
                    raise
            finally:
                if may_exist:
                    place.attach(link.lease_keeper.hold(lease_id, terms))
        # Leases are in another region, so the grant needs a write of its own.
        lease_id = self._clerk.call(deadline.limit(op.grant(terms.ttl)))
        place.attach(link.lease_keeper.hold(lease_id, terms))
        return self._enqueue(place.key, lease_id, deadline)

    def _enqueue(
        self, key: bytes, lease_id: int, deadline: Deadline, *first: Request[Any]
    ) -> tuple[int, list[Item]]:
        """Run the requests `first` and create this client's key, in one transaction.

        Return the revision, and the newest keys in the queue of waiters, starting with this one.
        """
        commands = [*first, op.put(key, self._value, lease=lease_id), self._newest()]
        transaction = self._clerk.call(deadline.limit(op.txn(then=commands)))
        *_, revision, queue = transaction.results
        return revision, queue

    def _wait_for_turn(
        self, place: _Place, revision: int, queue: list[Item], deadline: Deadline
    ) -> int:
        """Return the fencing token once no other key is in the way, or 0 at the deadline."""
        lease = place.lease
        assert lease is not None
        has_waited = False
        while len(queue) > self._holders_max:
            if not deadline.seconds_left:
                return 0
            own, *older = queue
            self._wait_for_deletion(older, revision, lease, deadline)
            has_waited = True
            # Read even at the deadline, because a watch is also silent during an outage.
            with suppress(Compacted):  # a slow read has outlasted the history
                read = together(self._newest(own.create_revision))
                response = self._clerk.call(deadline.limit(read))
                revision = response.revision
                (queue,) = response.result.results
            # The key may have been deleted, or a restore may have attached it to another lease.
            if not queue or (queue[0].key, queue[0].lease) != (place.key, lease.id):
                raise LeaseExpired(_PLACE_LOST)
        # In a sharded space, a key is deleted a moment after its lease ends, so finding the key
        # does not prove that the lease still exists.
        if has_waited and is_sharded(self._clerk):
            look_up = op.time_to_live(lease, keys=False)
            if not self._clerk.call(deadline.limit(look_up)):
                raise LeaseExpired(_PLACE_LOST)
        renew_if_overdue(self._clerk, lease, deadline)
        return int(queue[0].create_revision)

    def _wait_for_deletion(
        self, older: list[Item], after: int, lease: Lease, deadline: Deadline
    ) -> None:
        """Wait until one of these keys may have been deleted, or until the deadline."""
        deadline.on_waiting()
        keys = [item.key for item in older]
        end = max(keys) + b"\0"
        with self._clerk.watch(start=min(keys), end=end, after=after, puts=False) as watch:
            while seconds := min(deadline.seconds_left, lease.ttl / RENEWALS_PER_TTL):
                try:
                    if watch.poll(seconds) is not None:
                        return
                except Compacted:
                    return
                if not state_of(lease).is_held:  # a renewal has found that it has ended
                    raise LeaseExpired(_PLACE_LOST)

    def _start_time_limit(self, place: _Place) -> None:
        unlimited = place.lease
        assert unlimited is not None
        keeper = self._clerk._link.lease_keeper  # noqa: SLF001 - not for applications
        place.attach(keeper.hold(unlimited.id, state_of(unlimited).terms(self._time_limit)))
        unlimited.forget()

    def _give_up(
        self, place: _Place, deadline: Deadline, wait_s: float, *, was_lost: bool = False
    ) -> None:
        """Leave the queue in the background, and wait a limited time for that."""

        def leave(lease: Lease) -> None:
            with suppress(KvorumError):  # the lease then expires
                self._revoke_patiently(lease, deadline)
                if was_lost or is_sharded(self._clerk):  # the key may outlive this lease
                    self._clerk.call(op.delete(place.key))

        place.begin_leaving()
        if place.lease is not None:
            clean_up(partial(leave, place.lease), wait_s)

    def _revoke_patiently(self, lease: Lease, deadline: Deadline) -> None:
        """Keep trying until the deadline, because the grant may be applied as late as that."""
        while True:
            try:
                lease.revoke()
            except _TEMPORARY:
                if not deadline.may_retry:
                    raise
                time.sleep(RETRY_S)
            else:
                return

    def _leave(self, place: _Place) -> bool:
        """Leave the queue of waiters, and return whether the lease was still alive."""
        assert place.lease is not None
        was_alive = place.lease.revoke()
        if was_alive and is_sharded(self._clerk):
            with suppress(KvorumError):  # its region deletes the key too, but only a little later
                self._clerk.call(op.delete(place.key))
        return was_alive


class Semaphore(Lock):
    """A lock with up to `limit` holders at a time; see `Clerk.semaphore`.

    One instance holds one permit. Tokens increase in order of arrival, and several are valid at
    once.
    """

    def __init__(
        self,
        clerk: ClerkLike[Any],
        name: Text,
        limit: int,
        *,
        ttl: op.Duration = 10.0,
        timeout: op.Duration | None = None,
        time_limit: op.Duration | None = None,
    ) -> None:
        check_clerk(clerk, "Semaphore")
        super().__init__(clerk, name, ttl=ttl, timeout=timeout, time_limit=time_limit)
        self._prefix = key_prefix(name, b"semaphore")
        self._holders_max = check_count(limit, "limit")
