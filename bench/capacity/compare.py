"""Measures random gets and puts after a cold start with little memory."""

import asyncio
import time
from contextlib import AsyncExitStack, ExitStack
from statistics import median

from ...config import NodeAddress
from .data import CLIENTS, Dataset, repeat
from .memory import bytes_read, evict, memory_limit
from .systems import LargeSystem, fill, find_leader

HOT_PAUSE_S = 0.02


def measure_cold_requests(
    kind: type[LargeSystem], data: Dataset, memory_bytes: int, seconds: float
) -> None:
    """Measure one system, and print its results."""
    with ExitStack() as limits, kind() as system:
        asyncio.run(fill(system, data))
        time.sleep(system.background_s)
        system.kill(*system.names)
        evict(system.directory)
        started = time.monotonic()
        for node in system.nodes:
            limit = memory_limit(memory_bytes * system.memory_factor)
            system.start(node, prefix=limits.enter_context(limit))
        leader = find_leader(system)
        start_s = time.monotonic() - started
        results = asyncio.run(_measure(system, leader, data, seconds))
        print(f"{system.name}: a leader after {start_s:.0f} s; {results}", flush=True)


async def _measure(system: LargeSystem, leader: NodeAddress, data: Dataset, seconds: float) -> str:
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
