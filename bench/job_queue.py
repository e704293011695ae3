"""Measures how the rate of a queue depends on its backlog and on the number of workers.

    python -m kvorum.bench.job_queue [--backlog 1000 100000] [--workers 16]

Each round takes and completes the same number of jobs from each queue in turn, and refills it.
"""

import argparse
import asyncio
import statistics
import time
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from itertools import cycle, islice, product

from .. import AsyncQueue, Cluster

BATCH = 1_000
TIMEOUT_S = 60.0

Step = Callable[[AsyncQueue[bytes]], Awaitable[object]]


def main() -> None:
    """Run the benchmark and print one line per combination."""
    parser = argparse.ArgumentParser(prog="python -m kvorum.bench.job_queue", description=__doc__)
    parser.add_argument("--backlog", type=int, nargs="+", default=[1_000, 100_000])
    parser.add_argument("--workers", type=int, nargs="+", default=[16])
    parser.add_argument("--nodes", type=int, default=3)
    parser.add_argument("--rounds", type=int, default=5)
    arguments = parser.parse_args()
    with Cluster(arguments.nodes) as cluster:
        asyncio.run(_compare(cluster, arguments.backlog, arguments.workers, arguments.rounds))


async def _compare(cluster: Cluster, backlogs: list[int], workers: list[int], rounds: int) -> None:
    rates = {case: list[float]() for case in product(backlogs, workers)}
    jobs = (min(backlogs) + 1) // 2
    async with AsyncExitStack() as stack:
        clerks = [
            await stack.enter_async_context(cluster.async_clerk(TIMEOUT_S))
            for _ in range(max(workers))
        ]
        queues = {size: [clerk.queue(str(size)) for clerk in clerks] for size in backlogs}
        for size in backlogs:
            await _fill(queues[size][0], size)
        for size, count in list(rates) * rounds:
            rates[size, count].append(await _repeat(_complete, jobs, queues[size], count))
            await _fill(queues[size][0], jobs)
    for (size, count), samples in rates.items():
        print(f"{size:,} waiting, {count} workers: {statistics.median(samples):,.0f} jobs/s")


async def _repeat(step: Step, times: int, queues: list[AsyncQueue[bytes]], tasks: int) -> float:
    """Share a number of steps among concurrent tasks, and return the steps per second."""
    remaining, started = iter(range(times)), time.perf_counter()

    async def work(queue: AsyncQueue[bytes]) -> None:
        for _ in remaining:
            await step(queue)

    await asyncio.gather(*map(work, islice(cycle(queues), tasks)))
    return times / (time.perf_counter() - started)


async def _fill(queue: AsyncQueue[bytes], jobs: int) -> None:
    for done in range(0, jobs, BATCH):
        await queue.put_many([bytes(100)] * min(BATCH, jobs - done))


async def _complete(queue: AsyncQueue[bytes]) -> None:
    await (await queue.take()).done()


if __name__ == "__main__":
    main()
