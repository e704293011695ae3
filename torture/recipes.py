"""The workloads that use recipes, each in both its blocking and its async form."""

import asyncio
from collections.abc import Awaitable
from concurrent.futures import Future
from typing import Any, TypeVar

from ..client import KvorumError, op
from ..client.recipes.async_base import AsyncLeaseHolder
from ..client.recipes.async_job_runner import AsyncRun
from ..client.recipes.base import LeaseHolder
from ..client.recipes.job_runner import Run
from .clients import Client, to_request
from .history import RECIPES

T = TypeVar("T")

Holder = AsyncLeaseHolder | LeaseHolder

TTL_S = 1.0
PERMITS, ATTEMPTS, INTERVAL_S = 2, 2, 0.25


async def locks(client: Client) -> None:
    """Write behind a lock's fence: while holding it, after stalling, and after releasing it."""
    lock = client.either_db().lock(f"{RECIPES}lock", ttl=TTL_S)
    with client.record(acquire := client.begin("acquire")):
        acquire.succeeded = bool(await _in_time(client.invoke(lock.acquire, timeout=2 * TTL_S)))
        if acquire.succeeded:
            acquire.token, acquire.lease = lock.token, lock.lease.id
    if acquire.token:
        await _work_fenced(client, lock, token=lock.token)
        with client.record(client.begin("release", lease=acquire.lease)):
            await client.invoke(lock.release)
        await _write_fenced(client, lock, token=lock.token)


async def semaphores(client: Client) -> None:
    """Write behind the fence of a semaphore's permit."""
    permit = client.either_db().semaphore(f"{RECIPES}semaphore", PERMITS, ttl=TTL_S)
    with client.record(acquire := client.begin("acquire permit")):
        acquire.succeeded = bool(await _in_time(client.invoke(permit.acquire, timeout=2 * TTL_S)))
    if permit.token:
        await _work_fenced(client, permit, limit=PERMITS)
        with client.record(client.begin("release", lease=permit.lease.id)):
            await client.invoke(permit.release)


async def queue(client: Client) -> None:
    """Add jobs and take them. Most are completed. Others are requeued, fail or take too long."""
    name = f"{RECIPES}queue"
    jobs = client.either_db().queue(
        name, ttl=TTL_S, max_attempts=ATTEMPTS, backoff=TTL_S / 10, time_limit=1.5 * TTL_S
    )
    if client.rng.random() < 0.5:
        delay = client.rng.choice((0, 0, TTL_S / 2))
        with client.record(put := client.begin("enqueue", job=client.unique_value(), delay=delay)):
            await client.invoke(jobs.put, put.job, delay=delay)
    if client.rng.random() < 0.05:
        with client.record(client.begin("retry dead letters")):
            async for letter in client.db.queue(name).dead_letters():
                await client.invoke(jobs.retry, letter.id)
    job = None
    with client.record(take := client.begin("take", limit=ATTEMPTS, succeeded=False)):
        if job := await _in_time(client.invoke(jobs.take, timeout=0.1)):
            take.succeeded, take.job, take.attempt = True, job.value, job.attempt
    if not job:
        return
    if client.rng.random() < 0.3:
        give_up = client.rng.choice((job.requeue, job.fail, job.fail))
        with client.record(client.begin(give_up.__name__, job=take.job)):
            await client.invoke(give_up)
        return
    if client.rng.random() < 0.03:
        await asyncio.sleep(client.rng.uniform(1, 2) * TTL_S)
    write = client.put("results/queue")
    with client.record(client.begin("done", job=take.job, lease=job.lease.id, writes=(write,))):
        await client.invoke(job.done, to_request(write))


async def scheduler(client: Client) -> None:
    """Compete for the firings of one job, and write behind each run's fence. It never returns."""
    db = client.db if client.number < 2 else client.blocking_db
    jobs, loop = db.scheduler(f"{RECIPES}scheduler", ttl=TTL_S), asyncio.get_running_loop()
    runs = asyncio.Queue[tuple[Run | AsyncRun, Future[None]]]()

    @jobs.every(INTERVAL_S, max_attempts=None)
    async def hand_over(run: Run | AsyncRun) -> None:
        """Do the work in the workload's task, because only that may record calls."""
        finished = Future[None]()
        loop.call_soon_threadsafe(runs.put_nowait, (run, finished))
        await asyncio.wrap_future(finished)

    try:
        await client.invoke(jobs.start)
        while True:
            run, finished = await runs.get()
            firing = round(run.scheduled_at.timestamp() / INTERVAL_S)
            fields: dict[str, Any] = {"firing": firing, "attempt": run.attempt}
            with client.record(client.begin("run", coalesced=run.coalesced, **fields)):
                pass
            await _work_fenced(client, run, limit=1, **fields)
            finished.set_result(None)
    finally:
        await client.invoke(jobs.stop, timeout=0)


async def _work_fenced(client: Client, holder: Holder, **fields: int) -> None:
    """Write twice, and sometimes stall in between for so long that the lease may expire."""
    await _write_fenced(client, holder, **fields)
    if client.rng.random() < 0.05:
        holder.lease.forget()
        await asyncio.sleep(client.rng.uniform(0.5, 2) * TTL_S)
    await client.pause()
    await _write_fenced(client, holder, **fields)


async def _write_fenced(client: Client, holder: Holder, **fields: Any) -> None:  # noqa: ANN401
    write = client.put("results/fenced")
    call = client.begin("fenced put", lease=holder.lease.id, writes=(write,), **fields)
    with client.record(call):
        request = op.txn([holder.fence], [to_request(write)])
        call.revision, result = await client.db.call(op.with_revision(request))
        call.succeeded = result.succeeded


async def _in_time(waiting: Awaitable[T]) -> T | None:
    """Return None if a recipe gives up waiting, as opposed to one of its requests timing out."""
    try:
        return await waiting
    except KvorumError:
        raise
    except TimeoutError:
        return None
