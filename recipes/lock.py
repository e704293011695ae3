"""A lock: one holder at a time, in the order of arrival.

Each client that wants it has a key, which ends with its lease. The revision that created the key is
the client's place in the line, and later its fencing token: the client with the oldest key has the
lock. Each other one waits only for the key before its own, so a release wakes one client, not all.
"""

import math
import time
from functools import partial
from typing import Self

from ..client.errors import KvorumError, LeaseExpired
from ..kv.client import op
from ..kv.client.op import Text
from .both_clerks import AnyClerk, AnyLease, Steps, for_both_clerks
from .holding import Holding, prefix_of


class Lock(Holding[AnyClerk]):
    """One holder at a time, for `with` or `async with`; each of them makes its own Lock."""

    token = 0
    """Greater than that of every holder before, so what the lock protects can refuse those."""

    def __init__(
        self, clerk: AnyClerk, name: Text, *, ttl: float = 10.0, timeout: float = math.inf
    ) -> None:
        """Wait for it up to `timeout` seconds; `ttl` after a holder died, the next one has it."""
        super().__init__(clerk)
        self._line = prefix_of(name, b"lock")
        self._value = b""  # for an Election
        self._ttl = ttl
        self._timeout = timeout

    @for_both_clerks
    def acquire(self) -> Steps[int]:
        """Wait until it is free, and return the token; TimeoutError, if that takes too long."""
        deadline = time.monotonic() + self._timeout
        self.token = yield from self._with_lease(self._ttl, partial(self._wait_in_line, deadline))
        return self.token

    @for_both_clerks
    def release(self) -> Steps[None]:
        """Let the next one have it; LeaseExpired, if this one had lost it."""
        if not (yield self.lease.revoke()):
            raise LeaseExpired("the lock was lost before its release", key=self.key)

    @for_both_clerks
    def __enter__(self) -> Steps[Self]:
        yield self.acquire()
        return self

    @for_both_clerks
    def __exit__(self, kind: type[BaseException] | None, *_: object) -> Steps[None]:
        try:
            yield self.release()
        except KvorumError:
            if kind is None:  # else the first error tells more
                raise

    __aenter__, __aexit__ = __enter__, __exit__

    def _wait_in_line(self, deadline: float, lease: AnyLease) -> Steps[int]:
        """Until no key is older than ours; the same transaction shows that our lease lives (S5)."""
        key = self._line + b"%016x" % lease.id
        place = 0  # not known yet, but ours is the last one
        while True:
            done = yield self.clerk.txn(
                then=[
                    op.put(key, self._value, lease=lease),  # LeaseExpired, if it has
                    op.sort(
                        self._line,
                        by="create_revision",
                        max_create_revision=place,
                        reverse=True,
                        limit=2,
                    ),
                ]
            )
            revision, (ours, *before) = done.results
            place = int(ours.create_revision)
            if not before:
                self.key, self.lease = key, lease
                return place
            ahead = before[0].key
            yield from self._wait_for_change(ahead, ahead + b"\0", revision, deadline, puts=False)
