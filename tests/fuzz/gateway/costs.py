"""Counts the work and the memory of a request, and judges how they grow with its size."""

import math
import sys
import tracemalloc
from collections.abc import Awaitable, Sequence
from typing import NamedTuple

from kvorum.gateways.etcd.spool import MEMORY_BYTES_MAX

SIZE_STEP = 3
"""Each request of a series is at least this many times as large as the previous one."""

COST_STEP = 1.4
"""A cost per byte must not rise by this factor twice in a row. A quadratic one rises by SIZE_STEP.

It may rise once, because a large request can take another path than a small one.
"""

NOISE = {"calls": 300_000, "memory": 8_000_000}
"""Lower costs are not judged, because they include the gateway's background work."""

MEMORY_PER_BYTE_MAX = 1_000
FIXED_MEMORY_MAX = MEMORY_BYTES_MAX + 16_000_000
"""However it grows, a request may use only the spool, a few pages, and a multiple of its size."""


class Cost(NamedTuple):
    """What one request has cost the gateway and the client, which share a thread."""

    size: int
    calls: int  # of functions, including built-in ones and each step of a generator
    memory: int  # the peak of Python's allocations
    received: int


async def measure(size: int, call: Awaitable[int], series: Sequence[Cost]) -> Cost:
    """Await the next call of a series. It has `size` bytes, and returns its response's size."""
    calls = 0
    calls_max = math.inf
    if has_risen(series, "calls"):  # counting beyond a certain failure would take minutes
        calls_max = NOISE["calls"] + COST_STEP * size * series[-1].calls / series[-1].size

    def count(_frame: object, event: str, _argument: object) -> None:
        nonlocal calls
        calls += event in ("call", "c_call")
        if calls > calls_max:
            sys.setprofile(None)
            tracemalloc.stop()

    tracemalloc.start()
    sys.setprofile(count)
    try:
        received = await call
        _, memory = tracemalloc.get_traced_memory()
    finally:
        sys.setprofile(None)
        tracemalloc.stop()
    return Cost(size, calls, memory, received)


def check_growth(series: Sequence[Cost]) -> None:
    """Fail if the last request of a series has cost too much."""
    last = series[-1]
    memory_max = FIXED_MEMORY_MAX + MEMORY_PER_BYTE_MAX * last.size
    assert last.memory <= memory_max, f"memory is out of proportion to the size: {last}"
    for kind, noise in NOISE.items():
        is_steep = has_risen(series, kind) and has_risen(series[:-1], kind)
        is_significant = getattr(last, kind) > noise
        assert not (is_steep and is_significant), f"{kind} grew much faster than the size: {series}"


def has_risen(series: Sequence[Cost], kind: str) -> bool:
    """Return whether the last request has cost much more per byte than the one before it."""
    if len(series) < 2:
        return False
    earlier, later = (getattr(cost, kind) / cost.size for cost in series[-2:])
    return bool(later > COST_STEP * earlier)
