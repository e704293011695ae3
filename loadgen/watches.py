"""A load of watches. Its operation is one event for one client, timed from the start of the put.

With `--op watch`, all clients watch one prefix, and with `--op prefixes` each watches its own.
"""

import asyncio
import os
import time
from collections.abc import Sequence
from struct import Struct

from ..client import AsyncClerk, KvorumError
from .measurements import Recorder
from .plan import Plan
from .tasks import all_of

WATCHED = b"watched/"
"""The prefix that clients watch, after that of the run."""

STAMP = Struct(">Id")
"""The header of a watched value: the writer's PID and the time of the put."""

IDLE_S = 0.25
"""How often a process that only receives events checks whether the run has ended."""


class WatchRounds:
    """Benchmarks watches: writes keys, waits until all watchers have seen them, and repeats."""

    def __init__(self, plan: Plan, clerks: Sequence[AsyncClerk], recorder: Recorder) -> None:
        self._plan = plan
        self._clerks = clerks
        self._recorder = recorder
        self._is_shared = plan.op == "watch"  # all clients watch the same prefix
        self._puts = 0
        self._missing = 0  # events not yet delivered to this process's clients
        self._all_delivered = asyncio.Event()
        self._clients: list[asyncio.Task[None]] = []
        self._error: KvorumError | None = None  # of a watch, whose events will never arrive

    async def warm_up(self) -> None:
        """Start the watches, and deliver one set of writes to them before measuring begins."""
        after = await self._clerks[0].put(self._plan.prefix + b"watch", b"")
        for number in range(self._plan.clients):
            clerk = self._clerks[number % self._plan.conns]
            self._clients.append(asyncio.create_task(self._listen(clerk, number, after)))
        await self._round(1 if self._is_shared else self._plan.clients)

    async def run(self) -> None:
        """Run the watch benchmark until the deadline."""
        while (remaining_s := self._recorder.deadline - time.perf_counter()) > 0:
            if self._plan.round_puts:
                await self._round(self._plan.round_puts)
            else:
                await asyncio.sleep(min(remaining_s, IDLE_S))
        for client in self._clients:
            client.cancel()

    async def _round(self, puts: int) -> None:
        self._missing = puts * (self._plan.clients if self._is_shared else 1)
        self._all_delivered.clear()
        await all_of(map(self._put, range(puts)))
        if self._error is None:
            await self._all_delivered.wait()
        if self._error is not None:
            raise self._error

    async def _put(self, number: int) -> None:
        clerk = self._clerks[number % self._plan.conns]
        stamp = STAMP.pack(os.getpid(), time.perf_counter())
        self._puts += 1
        key = b"%s%d/%d" % (self._prefix(self._puts % self._plan.clients), os.getpid(), number)
        await clerk.put(key, stamp + self._plan.value)

    def _prefix(self, client: int) -> bytes:
        shared = self._plan.prefix + WATCHED
        return shared if self._is_shared else b"%s%d/%d/" % (shared, os.getpid(), client)

    async def _listen(self, clerk: AsyncClerk, client: int, after: int) -> None:
        try:
            await self._record_events(clerk, client, after)
        except KvorumError as error:
            self._error = error
            self._all_delivered.set()

    async def _record_events(self, clerk: AsyncClerk, client: int, after: int) -> None:
        own_pid = os.getpid()
        async for event in clerk.watch(self._prefix(client), after=after):
            assert event.value, "unexpected delete event"
            process, started = STAMP.unpack_from(event.value)
            if started >= self._recorder.started > 0:  # skip the warm-up round
                self._recorder.on_success(started)
            if process == own_pid:
                self._missing -= 1
                if not self._missing:
                    self._all_delivered.set()
