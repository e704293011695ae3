"""Leader election: a lock whose holder publishes a value."""

from collections.abc import AsyncIterator

from ...kv.clerk import op
from ...kv.clerk.op import Item, Text, WithRevision
from ...kv.clerk.op.values import decode_value, key_range
from ..errors import LeaseExpired
from .base import AsyncClerkLike, check_clerk, wait_for_change
from .lock import AsyncLock


class AsyncElection[V = bytes](AsyncLock):
    """Elects one leader at a time among its candidates; see `AsyncClerk.election`."""

    def __init__(
        self,
        clerk: AsyncClerkLike[V],
        name: Text,
        value: V | Text = "",
        *,
        ttl: op.Duration = 10.0,
        timeout: op.Duration | None = None,
    ) -> None:
        check_clerk(clerk, "AsyncElection")
        super().__init__(clerk, name, ttl=ttl, timeout=timeout)
        self._codec = clerk.codec
        self._value = self._encode(value)

    async def campaign(self) -> int:
        """Wait until this candidate is the leader, and return the fencing token, like `acquire`.

        Raises:
            LockTimeout: Another candidate led for the whole timeout that was set on the election.
            UsageError: This candidate already leads or is campaigning.
        """
        return await self.acquire()

    async def resign(self) -> None:
        """Give up the leadership to the next candidate, like `release`.

        Raises:
            LeaseExpired: The leadership had already been lost.
            UsageError: This candidate has not been elected, or has already resigned.
        """
        await self.release()

    async def proclaim(self, value: V | Text) -> None:
        """As the leader, publish a new value to observers without another election.

        Raises:
            LeaseExpired: This candidate is no longer the leader.
            UsageError: This candidate has never been elected.
        """
        fence, update = self.fence, op.put(self._key, self._encode(value), keep_lease=True)
        if not (await self._clerk.txn(when=[fence], then=[update])).succeeded:
            raise LeaseExpired("this candidate is no longer the leader", key=self._key)

    async def leader(self) -> V | None:
        """Return the current leader's value, or None if there is no leader."""
        _, leaders = await self._read_leader()
        return self._decode(leaders[0]) if leaders else None

    async def observe(self) -> AsyncIterator[V]:
        """Yield the current leader's value, and then the new value after every change.

        The iteration never ends. A slow consumer may miss intermediate values.
        """
        previous = None
        while True:
            revision, leaders = await self._read_leader()
            if leaders and (current := (leaders[0].create_revision, leaders[0].value)) != previous:
                previous = current
                yield self._decode(leaders[0])
            await wait_for_change(self._clerk, key_range(self._prefix), revision)

    async def _read_leader(self) -> WithRevision[list[Item]]:
        oldest = op.sort(self._prefix, by="create_revision", limit=1)
        return await self._clerk.call(op.with_revision(oldest))

    def _encode(self, value: V | Text) -> bytes:
        return self._codec.encode(value)  # type: ignore[arg-type]

    def _decode(self, leader: Item) -> V:
        advice = "It belongs to an election, so give all candidates and observers the same codec"
        return decode_value(self._codec, leader.key, leader.value, advice)
