"""A queue of jobs: one worker does each of them, and it comes back if that worker dies.

A job is a key, and the jobs are in the order of their keys. The worker that has taken it holds
another key right behind it, which ends with the worker's lease.
"""

import math
import random
import secrets
import time
from contextlib import suppress
from functools import partial
from itertools import pairwise
from typing import Any, Self

from ..client.errors import KvorumError, LeaseExpired
from ..kv.client import op
from ..kv.client.op import Request, Text, key_range
from .both_clerks import AnyClerk, AnyLease, Recipe, Steps, for_both_clerks
from .holding import Holding, prefix_of

TAKEN = b"/taken"
"""What the key of a worker has behind that of its job."""

PAGE_KEYS = 100
"""So many keys are looked at together, in search of a job that is free."""


class Queue(Recipe[AnyClerk]):
    """Jobs in their order; `for job in queue` takes one after the other, without an end."""

    def __init__(
        self, clerk: AnyClerk, name: Text, *, ttl: float = 30.0, timeout: float = math.inf
    ) -> None:
        """Wait for a job up to `timeout` seconds; `ttl` after a worker died, its job is free."""
        super().__init__(clerk)
        self._prefix = prefix_of(name, b"job")
        self._ttl = ttl
        self._timeout = timeout

    @for_both_clerks
    def put(self, value: Text) -> Steps[None]:
        """Add a job, behind all that were added before this call."""
        revision, _ = yield self.clerk.call(op.changes())  # later than in the key of any of those
        key = self._prefix + b"%016x-%016x" % (revision, secrets.randbits(64))
        yield self.clerk.put(key, value)

    @for_both_clerks
    def take(self) -> Steps["Job[AnyClerk]"]:
        """The first job that nobody has, when there is one; TimeoutError after `timeout`."""
        deadline = time.monotonic() + self._timeout
        while True:
            revision, free = yield from self._free_jobs()
            if not free:
                yield from self._wait_for_change(*key_range(self._prefix), revision, deadline)
                continue
            with suppress(LeaseExpired):  # this process was paused
                if job := (yield from self._with_lease(self._ttl, partial(self._take_one, free))):
                    return job

    __next__ = __anext__ = take

    def __iter__(self) -> Self:
        return self

    __aiter__ = __iter__

    def _free_jobs(self) -> Steps[tuple[int, list[bytes]]]:
        """The keys of the first ones, and the revision at which they were free."""
        revision, rest = 0, key_range(self._prefix)
        keys: list[bytes] = []
        while True:
            revision, items, rest = yield self.clerk.call(
                op.page(*rest, revision=revision, limit=PAGE_KEYS, keys_only=True)
            )
            # The last key of a page waits for the next page: that may begin with its worker's key.
            keys = [*keys[-1:], *(item.key for item in items), *([] if rest else [b""])]
            free = [
                key
                for key, behind in pairwise(keys)
                if not key.endswith(TAKEN) and behind != key + TAKEN
            ]
            if free or not rest:
                return revision, free

    def _take_one(self, free: list[bytes], lease: AnyLease) -> Steps["Job[AnyClerk] | None"]:
        """The first one; if another worker is faster, any: all may be after the second one now."""
        first, *others = free
        for key in (first, *random.sample(others, len(others))):
            taken = yield self.clerk.txn(
                when=[op.exists(key), op.missing(key + TAKEN)],
                then=[op.put(key + TAKEN, b"", lease=lease)],
            )
            if taken.succeeded:
                value = yield self.clerk.get(key, None)
                if value is not None:  # else this process was paused, and another worker did it
                    return Job(self.clerk, key, value, lease)
        return None


class Job(Holding[AnyClerk]):
    """One job that this worker has; the end of `with` says that it is done, an error that not."""

    def __init__(self, clerk: AnyClerk, job: bytes, value: bytes, lease: AnyLease) -> None:
        super().__init__(clerk)
        self.value = value
        self.key = job + TAKEN
        self.lease = lease
        self._job = job
        self._is_over = False

    @for_both_clerks
    def done(self, *writes: Request[Any]) -> Steps[None]:
        """It does not come back, and these writes are made, once; else nothing is: LeaseExpired."""
        ending = [op.delete(self._job), op.revoke(self.lease)]
        if not (yield self.clerk.txn(when=[self.fence], then=[*writes, *ending])).succeeded:
            raise LeaseExpired("the job may be another worker's now", key=self._job)
        self._is_over = True

    @for_both_clerks
    def give_back(self) -> Steps[None]:
        """Another worker can take it at once."""
        self._is_over = True
        yield self.lease.revoke()

    def __enter__(self) -> Self:
        return self

    async def __aenter__(self) -> Self:
        return self

    @for_both_clerks
    def __exit__(self, kind: type[BaseException] | None, *_: object) -> Steps[None]:
        if self._is_over:
            return
        if kind is None:
            yield self.done()
        else:
            with suppress(KvorumError):  # the first error tells more
                yield self.give_back()

    __aexit__ = __exit__
