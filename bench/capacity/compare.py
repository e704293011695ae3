"""Compares Kvorum with etcd on random gets and puts, after a cold start with little memory."""

import asyncio
import time
from contextlib import AsyncExitStack, ExitStack, suppress
from statistics import median
from typing import Any

import aetcd

from ... import AsyncClerk, op
from ...config import NodeAddress
from ..systems.base import Command, System, SystemFailed, until
from ..systems.etcd import PlainEtcd
from ..systems.kvorum import Kvorum
from .data import CLIENTS, Dataset, repeat
from .memory import bytes_read, evict, memory_limit

BATCH_KEYS = 125  # etcd allows 128 operations in a transaction
LOADERS = 8
TIMEOUT_S, START_S_MAX = 120, 900
HOT_PAUSE_S = 0.02


class _Kvorum(Kvorum):
    memory_factor = 1

    def connect(self, node: NodeAddress) -> Any:  # noqa: ANN401 - either client
        return AsyncClerk(node.client, timeout=TIMEOUT_S)

    async def put_all(self, client: AsyncClerk, items: dict[bytes, bytes]) -> None:
        await client.batch(op.put(key, value) for key, value in items.items())


class _Etcd(PlainEtcd):
    memory_factor = 2  # its key index is on its heap, and it should get as much page cache

    def command(self, node: NodeAddress) -> Command:
        # By default, the log entries that it keeps in memory would exceed the limit.
        return [*super().command(node), "--snapshot-count=500", "--snapshot-catchup-entries=500"]

    def connect(self, node: NodeAddress) -> Any:  # noqa: ANN401 - either client
        return aetcd.Client(node.host, node.client_port)

    async def put_all(self, client: "aetcd.Client", items: dict[bytes, bytes]) -> None:
        puts = [client.transactions.put(key, value) for key, value in items.items()]
        await client.transaction([], puts, [])


def compare(data: Dataset, memory_bytes: int, seconds: float, *, with_etcd: bool) -> None:
    """Run the comparison, and print one line for each system."""
    kinds: list[type[_Kvorum | _Etcd]] = [_Kvorum, _Etcd] if with_etcd else [_Kvorum]
    for kind in kinds:
        with ExitStack() as limits, kind() as system:
            asyncio.run(_fill(system, data))
            time.sleep(system.background_s)
            system.kill(*system.names)
            evict(system.directory)
            started = time.monotonic()
            for node in system.nodes:
                limit = memory_limit(memory_bytes * system.memory_factor)
                system.start(node, prefix=limits.enter_context(limit))
            leader = _leader(system)
            start_s = time.monotonic() - started
            results = asyncio.run(_measure(system, leader, data, seconds))
            print(f"{system.name}: a leader after {start_s:.0f} s; {results}", flush=True)


def _leader(system: System) -> NodeAddress:
    def poll() -> NodeAddress | None:
        with suppress(SystemFailed):  # etcd reads its whole file before it starts
            return system.nodes[system.names.index(system.leader())]
        return None

    return until(poll, f"{system.name} has started", START_S_MAX)


async def _fill(system: _Kvorum | _Etcd, data: Dataset) -> None:
    batches = data.batches(BATCH_KEYS)
    async with system.connect(_leader(system)) as client:

        async def load() -> None:
            for items in batches:
                await system.put_all(client, items)

        await asyncio.gather(*(load() for _ in range(LOADERS)))


async def _measure(
    system: _Kvorum | _Etcd, leader: NodeAddress, data: Dataset, seconds: float
) -> str:
    pid = system.pids()[system.nodes.index(leader)]
    value = data.value(b"hot")
    async with AsyncExitStack() as stack:
        hot = await stack.enter_async_context(system.connect(leader))
        clients = [await stack.enter_async_context(system.connect(leader)) for _ in range(CLIENTS)]
        await asyncio.gather(*(client.put(b"hot", value) for client in (hot, *clients)))
        read_before = bytes_read(pid)
        gets, hot_puts = await asyncio.gather(
            repeat(lambda client: client.get(data.random_key()), clients, seconds),
            repeat(lambda client: client.put(b"hot", value), [hot], seconds, HOT_PAUSE_S),
        )
        kib_per_get = (bytes_read(pid) - read_before) / 1024 / len(gets)
        puts = await repeat(lambda client: client.put(data.random_key(), value), clients, seconds)
    return (
        f"{len(gets) / seconds:,.0f} gets/s, {kib_per_get:.0f} KiB read per get,"
        f" {1000 * median(hot_puts):.0f} ms for a hot key's put beside them;"
        f" {len(puts) / seconds:,.0f} puts/s"
    )
