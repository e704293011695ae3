"""Programs that run jobs, for the tests to pause and kill."""

import asyncio
import logging
import os
import resource
import signal
import sys
import threading
import time
from contextlib import suppress
from functools import partial

from kvorum import AsyncClerk, Clerk, LeaseExpired, op
from kvorum.jobs import AsyncJob, AsyncQueue, Job, Queue, Scheduler
from tests.jobs import handlers
from tests.recipes.faulty import TTL_S, run_task


def work(clerk: Clerk, name: str) -> None:
    """Take jobs, and append each one's value to a key."""
    for job in Queue(clerk, name, ttl=TTL_S):
        with suppress(LeaseExpired):
            job.done(op.append(f"{name}/done", job.value))


def serve(clerk: Clerk, name: str) -> None:
    """Run `work` with jobs whose values say how they behave."""
    queue = Queue(clerk, name, ttl=TTL_S, max_attempts=1)
    queue.work(partial(handle, clerk, name), concurrency=2, grace=2)


def serve_async(clerk: Clerk, name: str) -> None:
    async def main() -> None:
        async with AsyncClerk(clerk.target, timeout=30) as db:
            await AsyncQueue(db, name).work(partial(handle, clerk, name), concurrency=2, grace=2)

    asyncio.run(main())


def serve_one(clerk: Clerk, name: str) -> None:
    Queue(clerk, name, ttl=TTL_S, max_attempts=3, backoff=0).work(handlers.obey)


def serve_processes(clerk: Clerk, name: str) -> None:
    Queue(clerk, name).work(handlers.obey, processes=True)


def hold_fifty(clerk: Clerk, name: str) -> None:
    Queue(clerk, name, ttl=TTL_S).work(lambda _: threading.Event().wait(), concurrency=50)


def serve_crowd(clerk: Clerk, name: str) -> None:
    """Run 500 workers, which hold eight jobs each."""

    async def hold(_job: object) -> None:
        await asyncio.Event().wait()

    async def main() -> None:
        queue = AsyncQueue(AsyncClerk(clerk.target, timeout=30), name, ttl=3_600)
        starts = [queue.work(hold, concurrency=8, background=True) for _ in range(500)]
        await asyncio.gather(*starts)
        await asyncio.Event().wait()

    asyncio.run(main())


def die_after_done(clerk: Clerk, name: str) -> None:
    def complete(job: Job[bytes]) -> None:
        if job.value == b"last":
            job.done()
            os._exit(1)

    Queue(clerk, name, ttl=TTL_S, max_attempts=1).work(complete)


def schedule_until_signal(clerk: Clerk, name: str) -> None:
    """Start one run that ends soon after the signal, and one that never ends."""
    scheduler = Scheduler(clerk, name, ttl=600)

    @scheduler.every(0.1)
    def brief():
        while scheduler.is_running:
            threading.Event().wait(0.01)

    @scheduler.every(0.1)
    def endless():
        threading.Event().wait()

    with scheduler:
        scheduler.wait(grace=2)


def signal_another_thread(clerk: Clerk, name: str) -> None:
    Queue(clerk, name).work(lambda _: signal.pthread_kill(threading.get_ident(), signal.SIGTERM))


def serve_forks(clerk: Clerk, name: str) -> None:
    async def fork(_job: object) -> None:
        if not (child := os.fork()):
            os._exit(3)
        _, status = await asyncio.to_thread(os.waitpid, child, 0)
        clerk.put(f"{name}/exit code", str(os.waitstatus_to_exitcode(status)))

    asyncio.run(AsyncQueue(AsyncClerk(clerk.target, timeout=30), name).work(fork))


def serve_without_descriptors(clerk: Clerk, name: str) -> None:
    """Run one job, whose handler uses up the descriptors and then fails."""

    def leak(_job: object) -> None:
        worker.stop()
        resource.setrlimit(resource.RLIMIT_NOFILE, (256, 256))
        while True:
            os.open(os.devnull, os.O_RDONLY)

    logging.disable(logging.NOTSET)  # `run_task` has disabled it
    queue = Queue(clerk, name, max_attempts=1)
    worker = queue.work(leak, background=True)
    queue.put("job")
    worker.wait()


def serve_cut_off(clerk: Clerk, name: str) -> None:
    """Run `work` with a job after which no request is answered."""

    def cut_off(_job: object) -> None:
        send = clerk._transport.call
        clerk._transport.call = lambda _: threading.Event().wait()  # type: ignore[assignment, return-value]
        send(op.put(f"{name}/started", ""))

    Queue(clerk, name).work(cut_off)


def handle(clerk: Clerk, name: str, job: Job[bytes] | AsyncJob[bytes]) -> None:
    clerk.append(f"{name}/started", job.value + b" ")
    while job.value == b"hang" or (job.value == b"wait" and not clerk.exists(f"{name}/proceed")):
        threading.Event().wait(0.01)


def schedule(clerk: Clerk, name: str) -> None:
    """With a clock that is a year ahead, claim a firing and stop in the middle of it."""
    real_time, scheduler = time.time, Scheduler(clerk, name, ttl=TTL_S)
    time.time = lambda: real_time() + 365 * 86_400

    @scheduler.every(0.2, at_most_once=name == "once")
    def job(run):
        scheduler.stop()  # or it could claim another firing after the pause, and pause again
        signal.raise_signal(signal.SIGSTOP)
        print(clerk.txn(when=[run.fence]).succeeded, file=sys.stderr)

    with scheduler:
        scheduler.wait()


if __name__ == "__main__":
    run_task(globals())
