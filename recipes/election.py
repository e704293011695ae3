"""An election: candidates wait for a lock, and its holder proclaims something to everybody."""

import math
from typing import Self

from ..client.errors import LeaseExpired
from ..kv.client import op
from ..kv.client.op import Text, key_range, to_bytes
from .both_clerks import AnyClerk, Recipe, Steps, for_both_clerks
from .lock import Lock


class Election(Lock[AnyClerk]):
    """One leader at a time: from campaign() to resign(), or for a `with` block."""

    campaign = Lock.acquire
    resign = Lock.release

    def __init__(
        self,
        clerk: AnyClerk,
        name: Text,
        value: Text = "",
        *,
        ttl: float = 10.0,
        timeout: float = math.inf,
    ) -> None:
        """The value is what others learn of this candidate when it leads, such as its address."""
        super().__init__(clerk, name, ttl=ttl, timeout=timeout)
        self._value = to_bytes(value)

    @for_both_clerks
    def proclaim(self, value: Text) -> Steps[None]:
        """Tell everybody another value; LeaseExpired, if this candidate does not lead any more."""
        telling = op.put(self.key, value, keep_lease=True)
        if not (yield self.clerk.txn(when=[self.fence], then=[telling])).succeeded:
            raise LeaseExpired("another candidate may lead", key=self.key)

    @for_both_clerks
    def leader(self) -> Steps[bytes | None]:
        """What the leader proclaims; None if there is none."""
        found = yield self.clerk.sort(self._line, by="create_revision", limit=1)
        return found[0].value if found else None

    def observe(self) -> "Leaders[AnyClerk]":
        """What is proclaimed, from now on: for `for` or `async for`, without an end."""
        return Leaders(self.clerk, self._line)


class Leaders(Recipe[AnyClerk]):
    """An iterator that waits for the next proclamation; what was replaced meanwhile is left out."""

    def __init__(self, clerk: AnyClerk, line: bytes) -> None:
        super().__init__(clerk)
        self._line = key_range(line)
        self._told = 0, b""

    @for_both_clerks
    def __next__(self) -> Steps[bytes]:
        while True:
            revision, _ = yield self.clerk.call(op.changes())  # what comes after it wakes us
            for leader in (
                yield self.clerk.sort(
                    start=self._line[0], end=self._line[1], by="create_revision", limit=1
                )
            ):
                if self._told != (leader.create_revision, leader.value):
                    self._told = leader.create_revision, leader.value
                    return self._told[1]
            yield from self._wait_for_change(*self._line, revision)

    __anext__ = __next__

    def __iter__(self) -> Self:
        return self

    __aiter__ = __iter__
