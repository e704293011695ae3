"""Alarms of etcd: while one says that there is no space, nobody may set keys.

Kvorum's nodes refuse changes by themselves when a disk is full: these alarms are raised by clients.
An alarm is stored as an empty space with its name: so it is replicated, and clients see no key.
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress

from ....client import Consistency
from ....client.async_clerk import AsyncClerk
from ....client.errors import KvorumError
from ..protobuf.etcdserverpb_pb2 import NOSPACE, AlarmMember, AlarmType
from .errors import NO_SPACE, failed

PREFIX = "etcd-alarm"

LOOK_S = 0.5
"""How often a gateway looks for alarms that were raised at another one."""


class Alarms:
    """The active alarms, as far as this gateway knows them."""

    def __init__(self, clerk: AsyncClerk) -> None:
        self._clerk = clerk
        self._active: list[AlarmMember] = []

    @asynccontextmanager
    async def following(self) -> AsyncIterator[None]:
        """Poll the alarms while the block runs."""
        following = asyncio.ensure_future(self._follow())
        try:
            yield
        finally:
            following.cancel()

    def check_space(self) -> None:
        """CallFailed, if no keys may be set."""
        if any(alarm.alarm == NOSPACE for alarm in self._active):
            raise failed(NO_SPACE)

    async def active(self) -> list[AlarmMember]:
        """Read the active alarms from the cluster."""
        await self._look("linearizable")
        return self._active

    async def change(self, clerk: AsyncClerk, alarm: AlarmMember, *, is_active: bool) -> bool:
        """Raise an alarm or end it, with that clerk's rights; returns when all gateways know it.

        Returns False if the alarm was in that state already.
        """
        name = f"{PREFIX}-{AlarmType.Name(alarm.alarm)}-{alarm.memberID}"
        if is_active:
            has_changed = await clerk.create_space(name, history=0)
        else:
            has_changed = await clerk.drop_space(name)
        await self._look("linearizable")
        if has_changed:
            await asyncio.sleep(2 * LOOK_S)
        return has_changed

    async def _follow(self) -> None:
        while True:
            with suppress(KvorumError):  # what was known stays true until a node answers
                await self._look("stale")
            await asyncio.sleep(LOOK_S)

    async def _look(self, level: Consistency) -> None:
        found = []
        for space in await self._clerk.spaces(consistency=level):
            if space.name.startswith(f"{PREFIX}-"):
                _, kind, member = space.name.rsplit("-", 2)
                found.append(AlarmMember(memberID=int(member), alarm=kind))
        self._active = found
