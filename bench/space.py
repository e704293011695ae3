"""Measures the disk space and the memory that an embedded node needs for a stream of jobs.

    python -m kvorum.bench.space [--jobs 1000000]

One producer and one worker pass the jobs through a queue, on a node with the default settings. The
node is then left idle until three minutes after its history has expired. It runs only on Linux.
"""

import argparse
import asyncio
import os
import time
from contextlib import suppress
from pathlib import Path
from tempfile import TemporaryDirectory

from .. import open_async
from ..cluster.local.data_directory import has_supervisor
from ..config import StorageSettings
from ..host.resources import BLOCK_BYTES
from ..jobs import AsyncJob, AsyncQueue

JOB_BYTES = 170
WAITING_MAX = 5_000
BATCH = 500
CONCURRENCY = 256

IDLE_S = StorageSettings().history_ms / 1000 + 180
SAMPLE_S = 0.25
TIMEOUT_S = 60.0


def main() -> None:
    """Run the benchmark and print a table."""
    parser = argparse.ArgumentParser(prog="python -m kvorum.bench.space", description=__doc__)
    parser.add_argument("--jobs", type=int, default=1_000_000)
    parser.add_argument("--idle-s", type=float, default=IDLE_S, help="the wait after the last job")
    parser.add_argument("--directory", type=Path, help="a directory on the disk to use")
    arguments = parser.parse_args()
    if arguments.jobs < 1:
        parser.error("--jobs must be at least 1")
    if not Path("/proc/self/io").exists():
        parser.error("this benchmark needs Linux's /proc/PID/io")
    with TemporaryDirectory(prefix="kvorum-space-", dir=arguments.directory) as name:
        try:
            asyncio.run(_measure(Path(name), arguments.jobs, arguments.idle_s))
        finally:
            while has_supervisor(Path(name)):
                time.sleep(SAMPLE_S)


async def _measure(directory: Path, jobs: int, idle_s: float) -> None:
    sizes: list[int] = []
    async with open_async(directory, timeout=TIMEOUT_S) as db:
        pid = (await db.admin.status(1, timeout=TIMEOUT_S)).pid
        sampler = asyncio.create_task(_sample_sizes(directory, sizes))
        print(f"| {jobs:,} jobs of {JOB_BYTES} bytes | Result |\n|---|---:|")

        started = time.perf_counter()
        await _pass_jobs(AsyncQueue(db, "jobs"), jobs)
        _print_row("Jobs per second", f"{jobs / (time.perf_counter() - started):,.0f}")
        _print_footprint("after the last job", directory, pid)

        await asyncio.sleep(idle_s)
        sampler.cancel()
        _print_footprint(f"{idle_s:.0f} s later", directory, pid)
        _print_row("Largest size of the directory", _megabytes(max(sizes)))
        written_bytes = _process_counter(pid, "io", "wchar")
        _print_row("Bytes passed to `write`, per job", f"{written_bytes / jobs / 1000:.1f} kB")


async def _pass_jobs(queue: AsyncQueue[bytes], jobs: int) -> None:
    places = asyncio.Semaphore(WAITING_MAX)

    async def handle(_: AsyncJob[bytes]) -> None:
        places.release()

    worker = await queue.work(handle, concurrency=CONCURRENCY, background=True)
    for added in range(0, jobs, BATCH):
        values = [os.urandom(JOB_BYTES) for _ in range(min(BATCH, jobs - added))]
        for _ in values:
            await places.acquire()
        await queue.put_many(values)
    for _ in range(WAITING_MAX):  # all places are free once the last job has been handled
        await places.acquire()
    await worker.stop()


async def _sample_sizes(directory: Path, sizes: list[int]) -> None:
    while True:
        sizes.append(directory_bytes(directory))
        await asyncio.sleep(SAMPLE_S)


def directory_bytes(directory: Path) -> int:
    """Return the disk space that a directory's files use, as `du` does."""
    size = 0
    for parent, _, names in os.walk(directory):
        for name in names:
            with suppress(FileNotFoundError):  # deleted since it was listed
                size += Path(parent, name).stat().st_blocks * BLOCK_BYTES
    return size


def _process_counter(pid: int, file: str, name: str) -> int:
    words = Path(f"/proc/{pid}/{file}").read_text().split()
    return int(words[words.index(f"{name}:") + 1])


def _print_footprint(when: str, directory: Path, pid: int) -> None:
    memory_bytes = _process_counter(pid, "status", "RssAnon") * 1024
    _print_row(f"The directory, {when}", _megabytes(directory_bytes(directory)))
    _print_row(f"The node's anonymous memory, {when}", _megabytes(memory_bytes))


def _print_row(title: str, result: str) -> None:
    print(f"| {title} | {result} |", flush=True)


def _megabytes(size: int) -> str:
    return f"{size / 1e6:,.0f} MB"


if __name__ == "__main__":
    main()
