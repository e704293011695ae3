"""Overloads a cluster with greedy clients while one light client measures its latency.

    python -m tests.cluster.stress.overload [--seconds 60] [--clients 30]

A third of the greedy clients put 1 MiB values and the rest small ones, all in a closed loop. The
test runs with the given number of clients, then with ten times as many. The cluster must keep most
of its throughput, keep its leader, use little more memory and serve the light client.
"""

import argparse
import asyncio
import multiprocessing
import sys
import time
from collections.abc import Callable
from typing import NamedTuple

from kvorum.client._sync.clerk import Clerk
from kvorum.client.clerk import AsyncClerk
from kvorum.client.errors import KvorumError
from kvorum.cluster.testing import Cluster
from tests.cluster.stress.witness import Witness

NODES = 3
TIMES = 10
TIMEOUT_S = 60.0
"""The timeout of each put. It bounds the retries of a put that keeps being refused."""

LARGE, SMALL = bytes(1 << 20), bytes(100)
OPERATION_BYTES = 512
"""The fixed cost of a put, as the nodes count it for fair scheduling."""

THROUGHPUT_SHARE_MIN = 0.8
"""The fraction of its throughput that an overloaded cluster must keep."""

PAUSE_S = 0.02
"""The pause between the light client's puts."""

LATENCY_S_MAX = 1.0
"""The bound on the light client's p99 latency."""


class LoadResult(NamedTuple):
    """The measurements from one load level."""

    large: int  # completed puts
    small: int
    failed: int
    seconds: float
    latencies_s: list[float]  # the light client's latencies, sorted

    @property
    def throughput(self) -> float:
        """Bytes per second, including the fixed cost of each put."""
        large, small = len(LARGE) + OPERATION_BYTES, len(SMALL) + OPERATION_BYTES
        return (self.large * large + self.small * small) / self.seconds

    def __str__(self) -> str:
        latencies_s = self.latencies_s
        p50, p99, longest = (
            latencies_s[int(part * (len(latencies_s) - 1))] for part in (0.5, 0.99, 1)
        )
        return (
            f"{self.throughput / 2**20:.1f} MiB/s: {self.large / self.seconds:.1f} large and"
            f" {self.small / self.seconds:,.0f} small puts/s, {self.failed} failed;"
            f" light client p50 {p50:.3f} s, p99 {p99:.3f} s, max {longest:.3f} s"
        )


class GreedyClients:
    """Clients that put in a closed loop, each with its own connections."""

    def __init__(self, endpoints: list[str], clients: int) -> None:
        self._clerks = [AsyncClerk(endpoints, timeout=TIMEOUT_S) for _ in range(clients)]
        self._done = {LARGE: 0, SMALL: 0}
        self._failed = 0

    async def run(self, seconds: float, on_start: Callable[[], None]) -> tuple[int, int, int]:
        """Warm up, run for `seconds`, and return the counts of large, small and failed puts."""
        await asyncio.gather(*(clerk.put("begin", SMALL) for clerk in self._clerks))
        on_start()
        deadline = time.monotonic() + seconds
        await asyncio.gather(
            *(self._put_until(number, deadline) for number in range(len(self._clerks)))
        )
        for clerk in self._clerks:
            clerk.close()
        return self._done[LARGE], self._done[SMALL], self._failed

    async def _put_until(self, number: int, deadline: float) -> None:
        clerk, key, value = self._clerks[number], f"greedy/{number}", SMALL if number % 3 else LARGE
        while time.monotonic() < deadline:
            try:
                await clerk.put(key, value)
            except KvorumError:
                self._failed += 1
            self._done[value] += time.monotonic() < deadline


def run_light_client(endpoints: list[str], seconds: float) -> list[float]:
    """Put at a low rate and return each put's latency."""
    latencies_s = []
    with Clerk(endpoints, timeout=TIMEOUT_S) as clerk:
        deadline = time.monotonic() + seconds
        while time.monotonic() < deadline:
            started = time.monotonic()
            clerk.put("modest", SMALL)
            latencies_s.append(time.monotonic() - started)
            time.sleep(PAUSE_S)
    return latencies_s


def load(endpoints: list[str], clients: int, seconds: float) -> LoadResult:
    """Run the greedy clients here, and the light one in another process so they cannot delay it."""
    with multiprocessing.get_context("spawn").Pool(1) as other:
        latencies_s: list[float] = []

        def begin() -> None:
            other.apply_async(run_light_client, (endpoints, seconds), callback=latencies_s.extend)

        done = asyncio.run(GreedyClients(endpoints, clients).run(seconds, begin))
        other.close()
        other.join()
        return LoadResult(*done, seconds, sorted(latencies_s))


def run(
    seconds: float, clients: int, *, allow_elections: bool = False
) -> tuple[LoadResult, LoadResult, list[str]]:
    """Run both load levels, and return their results and any problems with the nodes."""
    with Cluster(NODES) as cluster:
        before = load(cluster.endpoints, clients, seconds)
        print(f"{clients} clients: {before}", flush=True)
        witness = Witness(cluster, allow_elections=allow_elections)
        during = load(cluster.endpoints, TIMES * clients, seconds)
        print(f"{TIMES * clients} clients: {during}", flush=True)
        return before, during, witness.faults()


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.cluster.stress.overload")
    parser.add_argument("--seconds", type=float, default=60.0)
    parser.add_argument("--clients", type=int, default=30)
    arguments = parser.parse_args()
    before, during, faults = run(arguments.seconds, arguments.clients)
    if during.throughput < THROUGHPUT_SHARE_MIN * before.throughput:
        faults.append(f"throughput fell to {during.throughput / before.throughput:.0%}")
    if during.latencies_s[int(0.99 * len(during.latencies_s))] > LATENCY_S_MAX:
        faults.append("the light client's p99 latency is too high")
    print("\n".join(faults) or "passed: throughput, leadership and latency held up")
    return bool(faults)


if __name__ == "__main__":
    sys.exit(main())
