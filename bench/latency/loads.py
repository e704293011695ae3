"""The loads of the latency benchmark. Each measurement returns its latencies in milliseconds."""

import asyncio
import random
import time
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from typing import Any, NamedTuple

from .systems import EtcdApi, KvorumApi, Put

KEYS = 10_000
VALUE = b"v" * 256
READ_KEY = b"read"

_RANDOM = random.Random(0)

Request = Callable[[Any], Awaitable[object]]
"""Sends one request through the given client."""


class Load(NamedTuple):
    """The requests of some clients, each with its own connection to the leader."""

    title: str
    request: Request
    clients: int
    per_s: int = 0  # the rate of random arrivals, or 0 if each client waits for its last response
    uses_gateway: bool = False


def _random_key() -> bytes:
    return b"key%d" % _RANDOM.randrange(KEYS)


async def _put(client: Any) -> None:  # noqa: ANN401 - of either system
    await client.put(_random_key(), VALUE)


async def _get(client: Any) -> None:  # noqa: ANN401 - of either system
    await client.get(READ_KEY)


LOADS = (
    Load("One client's puts", _put, clients=1),
    Load("16 clients' puts", _put, clients=16),
    Load("200 puts/s at random times", _put, clients=32, per_s=200),
    Load("The same, through the etcd gateway", _put, clients=32, per_s=200, uses_gateway=True),
    Load("200 gets/s at random times", _get, clients=32, per_s=200),
)


def measure_cluster(cluster: EtcdApi | KvorumApi, load: Load, seconds: float) -> list[float]:
    """Run a load against a cluster's leader."""
    leader = cluster.leader()
    latencies = []

    async def timed_request(client: object) -> None:
        started = time.perf_counter()
        await load.request(client)
        latencies.append((time.perf_counter() - started) * 1000)

    async def run() -> None:
        async with AsyncExitStack() as stack:
            clients = [cluster.connect(leader) for _ in range(load.clients)]
            for client in clients:
                await stack.enter_async_context(client)
            # This also opens the connections and sessions before the clock starts.
            await asyncio.gather(*(client.put(READ_KEY, VALUE) for client in clients))
            end = time.perf_counter() + seconds
            if load.per_s:
                await _send_at_random_times(timed_request, clients, load.per_s, end)
            else:
                await asyncio.gather(*(_repeat(timed_request, client, end) for client in clients))

    asyncio.run(run())
    return latencies


def measure_puts(put: Put, seconds: float) -> list[float]:
    """Run one blocking client's puts."""
    latencies = []
    end = time.perf_counter() + seconds
    while (started := time.perf_counter()) < end:
        put(_random_key(), VALUE)
        latencies.append((time.perf_counter() - started) * 1000)
    return latencies


async def _repeat(request: Request, client: object, end: float) -> None:
    while time.perf_counter() < end:
        await request(client)


async def _send_at_random_times(
    request: Request, clients: list[Any], per_s: int, end: float
) -> None:
    tasks = []
    due = time.perf_counter()
    while due < end:
        await asyncio.sleep(due - time.perf_counter())
        tasks.append(asyncio.ensure_future(request(_RANDOM.choice(clients))))
        due += _RANDOM.expovariate(per_s)
    await asyncio.gather(*tasks)
