"""The watches and final reads from which the checker learns what became of every write."""

import asyncio
from collections import defaultdict
from contextlib import suppress
from functools import partial

from ..client import Compacted, KvorumError
from .checker.expiry import OVERDUE_S
from .clients import Client, from_events
from .history import RECIPES, Version
from .testbed import POLL_S, RunError, until
from .workloads import scan_space


class Audit:
    """Records every change to one space, whose shard keys are `shards`.

    Attributes:
        revisions: The last recorded revision of each shard key.
    """

    def __init__(self, client: Client, shards: tuple[str, ...]) -> None:
        self.revisions = dict.fromkeys(shards, 0)
        self._client = client
        self._shards = shards
        self._space = client.space(shards[0])
        self._number = next(client.recorder.numbers)
        self._cursor = ""

    async def begin(self) -> None:
        """Note where the space's history starts. Call it before the first write."""
        async with self._space.watch() as watch:
            self._cursor = watch.cursor

    async def follow(self) -> None:
        """Record events forever, resuming from the cursor now and then."""
        while True:
            try:
                async with self._space.watch(cursor=self._cursor) as watch:
                    for _ in range(200):
                        self._record(from_events(await watch.poll_batch(1)))
                        self._cursor = watch.cursor
                        await self._client.pause()
            except Compacted as error:
                raise RunError(f"the watch of all changes lost its history: {error}") from None
            except KvorumError:
                await asyncio.sleep(POLL_S)

    async def finish(self) -> None:
        """Let the keys expire, read the final state, and wait until the watch has passed it."""
        with suppress(TimeoutError):  # the checker reports the keys that remain
            async with asyncio.timeout(1.5 * OVERDUE_S):
                await until(self._have_keys_expired, "the keys to expire")
        await until(partial(scan_space, self._client, "final scan", self._shards), "the final scan")
        for shard in self._shards:
            await until(partial(self._pass_marker, shard), "the watch of all changes to catch up")

    def _record(self, events: tuple[Version, ...]) -> None:
        batches = defaultdict(list)
        for event in events:
            for shard in filter(event.key.startswith, self._shards):  # accounts have none
                batches[shard].append(event)
        for shard, versions in batches.items():
            batch = self._client.begin("watch", shard, watch=self._number, prefix="")
            with self._client.record(batch):
                batch.events = tuple(versions)
                batch.revision = self.revisions[shard] = versions[-1].revision

    async def _have_keys_expired(self) -> bool:
        expiring = [item async for item in self._space.scan() if item.lease or item.deadline_ms]
        return all(item.key.decode().startswith(RECIPES) for item in expiring)

    async def _pass_marker(self, shard: str) -> bool:
        marker = await self._client.run("put", shard, writes=(self._client.put(f"{shard}end"),))
        while marker.is_ok and self._client.recorder.now() < marker.end + self._client.timeout:
            if self.revisions[shard] >= marker.revision:
                return True
            await self._client.pause()
        return False
