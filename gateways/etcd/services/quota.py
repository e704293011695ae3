"""etcd's quota: how many bytes all keys may have together."""

from ....client.async_clerk import AsyncClerk
from ..protobuf.etcdserverpb_pb2 import NOSPACE, AlarmMember
from .alarms import Alarms
from .errors import NO_SPACE, failed


class Quota:
    """Refuses to set keys when there is no space for them, or an alarm says so.

    It adds up what is written through this gateway. Only when that comes to the quota, it reads all
    keys to know how much is there; if that is too much, it raises the alarm.
    """

    def __init__(self, clerk: AsyncClerk, alarms: Alarms, bytes_max: int) -> None:
        """With bytes_max 0 there is no quota: only alarms and full disks refuse writes."""
        self._clerk = clerk
        self._alarms = alarms
        self._bytes_max = bytes_max
        self._bytes = 0

    async def take(self, size: int) -> None:
        """A client wants to write so many bytes; CallFailed, if it may not."""
        self._alarms.check_space()
        if not self._bytes_max:
            return
        self._bytes += size
        if self._bytes <= self._bytes_max:
            return
        self._bytes = size
        async for item in self._clerk.scan():
            self._bytes += len(item.key) + len(item.value)
        if self._bytes > self._bytes_max:
            await self._alarms.change(self._clerk, AlarmMember(alarm=NOSPACE), is_active=True)
            raise failed(NO_SPACE)
