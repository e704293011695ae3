"""The keys and values of the benchmark, and the clients that use them."""

import asyncio
import time
from collections.abc import Awaitable, Callable, Iterator, Sequence
from hashlib import sha256, shake_128
from random import randrange
from typing import Any, NamedTuple

CLIENTS = 64


class Dataset(NamedTuple):
    """Keys in random order. Each value follows from its key, and cannot be compressed."""

    keys: int
    value_bytes: int

    def key(self, number: int) -> bytes:
        return sha256(b"%d" % number).hexdigest()[:20].encode()

    def random_key(self) -> bytes:
        return self.key(randrange(self.keys))

    def value(self, key: bytes) -> bytes:
        return shake_128(key).digest(self.value_bytes)

    def batches(self, size: int) -> Iterator[dict[bytes, bytes]]:
        for first in range(0, self.keys, size):
            keys = map(self.key, range(first, min(first + size, self.keys)))
            yield {key: self.value(key) for key in keys}


async def repeat(
    call: Callable[[Any], Awaitable[object]],
    clients: Sequence[object],
    seconds: float,
    pause_s: float = 0,
) -> list[float]:
    """Let each client repeat a call for a while, and return the latencies in seconds."""
    latencies = []
    deadline = time.monotonic() + seconds

    async def run(client: object) -> None:
        while (started := time.monotonic()) < deadline:
            await call(client)
            latencies.append(time.monotonic() - started)
            await asyncio.sleep(pause_s)

    await asyncio.gather(*map(run, clients))
    return latencies
