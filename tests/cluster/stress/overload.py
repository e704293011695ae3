"""Ten times as many clients as a cluster can serve well, beside one that asks for little.

    python -m tests.cluster.stress.overload [--seconds 60] [--clients 30]

A third of the clients put values of 1 MiB, the others small ones, each again as soon as it has its
answer. First there are as many as were asked for, then ten times as many. The cluster must do
nearly as much work as before, elect nobody, need little more memory, and answer the modest client.
"""

import argparse
import asyncio
import multiprocessing
import sys
import time
from collections.abc import Callable
from typing import NamedTuple

from kvorum.client.async_clerk import AsyncClerk
from kvorum.client.clerk import Clerk
from kvorum.client.errors import KvorumError
from kvorum.cluster.testing import Cluster
from tests.cluster.stress.witness import Witness

NODES = 3
TIMES = 10
TIMEOUT_S = 60.0
"""The timeout of each put; it ends a put that is refused again and again."""

LARGE, SMALL = bytes(1 << 20), bytes(100)
OPERATION_BYTES = 512
"""What a put costs beside its value: as the nodes count it, to share their time fairly."""

KEPT = 0.8
"""The part of its work that an overloaded cluster still does."""

PAUSE_S = 0.02
"""The pause between two puts of the modest client."""

WAIT_S_MAX = 1.0
"""The bound on the 99th percentile of the modest client's latency."""


class Served(NamedTuple):
    """What came of a load."""

    large: int  # puts
    small: int
    failed: int
    seconds: float
    waits_s: list[float]  # of the modest client, the shortest first

    @property
    def work(self) -> float:
        """Bytes a second, with what an operation costs."""
        large, small = len(LARGE) + OPERATION_BYTES, len(SMALL) + OPERATION_BYTES
        return (self.large * large + self.small * small) / self.seconds

    def __str__(self) -> str:
        """One line for people."""
        waits_s = self.waits_s
        half, most, longest = (waits_s[int(part * (len(waits_s) - 1))] for part in (0.5, 0.99, 1))
        return (
            f"{self.work / 2**20:.1f} MiB/s: {self.large / self.seconds:.1f} large and"
            f" {self.small / self.seconds:,.0f} small puts a second, {self.failed} failed;"
            f" the modest client waits {half:.3f} s, {most:.3f} (p99), {longest:.3f} (longest)"
        )


class GreedyClients:
    """Clients that put without a pause, each over connections of its own."""

    def __init__(self, endpoints: list[str], clients: int) -> None:
        self._clerks = [AsyncClerk(endpoints, timeout=TIMEOUT_S) for _ in range(clients)]
        self._done = {LARGE: 0, SMALL: 0}
        self._failed = 0

    async def run(self, seconds: float, on_start: Callable[[], None]) -> tuple[int, int, int]:
        """Let them ask for so long, once each has had an answer: large and small puts, failures."""
        await asyncio.gather(*(clerk.put("begin", SMALL) for clerk in self._clerks))
        on_start()
        until = time.monotonic() + seconds
        await asyncio.gather(*(self._ask(number, until) for number in range(len(self._clerks))))
        for clerk in self._clerks:
            clerk.close()
        return self._done[LARGE], self._done[SMALL], self._failed

    async def _ask(self, number: int, until: float) -> None:
        clerk, key, value = self._clerks[number], f"greedy/{number}", SMALL if number % 3 else LARGE
        while time.monotonic() < until:
            try:
                await clerk.put(key, value)
            except KvorumError:
                self._failed += 1
            self._done[value] += time.monotonic() < until


def ask_little(endpoints: list[str], seconds: float) -> list[float]:
    """How long a modest client waits for each answer."""
    waits_s = []
    with Clerk(endpoints, timeout=TIMEOUT_S) as clerk:
        until = time.monotonic() + seconds
        while time.monotonic() < until:
            began = time.monotonic()
            clerk.put("modest", SMALL)
            waits_s.append(time.monotonic() - began)
            time.sleep(PAUSE_S)
    return waits_s


def load(endpoints: list[str], clients: int, seconds: float) -> Served:
    """Greedy clients in this process, and a modest one in another, which they do not hold up."""
    with multiprocessing.get_context("spawn").Pool(1) as other:
        waits_s: list[float] = []

        def begin() -> None:
            other.apply_async(ask_little, (endpoints, seconds), callback=waits_s.extend)

        done = asyncio.run(GreedyClients(endpoints, clients).run(seconds, begin))
        other.close()
        other.join()
        return Served(*done, seconds, sorted(waits_s))


def run(
    seconds: float, clients: int, *, may_elect: bool = False
) -> tuple[Served, Served, list[str]]:
    """Both loads, each for so long, and what has happened to the nodes."""
    with Cluster(NODES) as cluster:
        before = load(cluster.endpoints, clients, seconds)
        print(f"{clients} clients: {before}", flush=True)
        witness = Witness(cluster, may_elect=may_elect)
        during = load(cluster.endpoints, TIMES * clients, seconds)
        print(f"{TIMES * clients} clients: {during}", flush=True)
        return before, during, witness.faults()


def main() -> int:
    """Run it; returns 1 if anything was wrong."""
    parser = argparse.ArgumentParser(prog="python -m tests.cluster.stress.overload")
    parser.add_argument("--seconds", type=float, default=60.0)
    parser.add_argument("--clients", type=int, default=30)
    arguments = parser.parse_args()
    before, during, faults = run(arguments.seconds, arguments.clients)
    if during.work < KEPT * before.work:
        faults.append(f"it did {during.work / before.work:.0%} of its work")
    if during.waits_s[int(0.99 * len(during.waits_s))] > WAIT_S_MAX:
        faults.append("the modest client had to wait")
    print("\n".join(faults) or "it did its work, elected nobody, and served the modest client")
    return bool(faults)


if __name__ == "__main__":
    sys.exit(main())
