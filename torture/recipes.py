"""The workloads that use recipes and jobs, each in both its blocking and its async form."""

import asyncio
from collections.abc import Awaitable, Callable
from concurrent.futures import Future
from contextlib import suppress
from typing import Any

from ..client import AsyncClerk, BatchFailed, Clerk, KvorumError, LockTimeout, op
from ..client.recipes.common import LeaseHolder
from ..jobs import AsyncJob, AsyncQueue, AsyncRun, AsyncScheduler, Job, Queue, Run, Scheduler
from .child_jobs import ChildJob, child_handler, lease_of
from .clients import Client, to_request
from .history import RECIPES

Holder = LeaseHolder[Any]
AnyQueue = AsyncQueue[str] | Queue[str]
AnyJob = AsyncJob[str] | Job[str] | ChildJob
Handed = asyncio.Queue[tuple[AnyJob, Future[None]]]

QUEUE = f"{RECIPES}queue"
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
    db = client.either_db()
    queue_type: Any = AsyncQueue if db is client.db else Queue
    jobs: AnyQueue = queue_type(
        db, QUEUE, ttl=TTL_S, max_attempts=ATTEMPTS, backoff=TTL_S / 10, time_limit=1.5 * TTL_S
    )
    if client.rng.random() < 0.4:
        await _add_jobs(client, db, jobs)
    if client.rng.random() < 0.05:
        # `dead_letters` reads the jobs' errors in a batch, which can fail during an outage.
        with suppress(BatchFailed), client.record(client.begin("retry dead letters")):
            async for letter in AsyncQueue(client.db, QUEUE).dead_letters():
                await client.invoke(jobs.retry, letter.id)
    if client.rng.random() < 0.005:
        with client.record(client.begin("purge")):
            await client.invoke(jobs.purge)
    if client.rng.random() < 0.1:
        await _work(client, jobs)
        return
    job = None
    with client.record(take := client.begin("take", limit=ATTEMPTS, succeeded=False)):
        if job := await _in_time(client.invoke(jobs.take, timeout=0.1)):
            take.succeeded, take.job, take.attempt = True, job.value, job.attempt
    if job:
        await _finish(client, jobs, job)


async def _add_jobs(client: Client, db: AsyncClerk[str] | Clerk[str], jobs: AnyQueue) -> None:
    """Add one job, a batch, or one job twice under its own ID. Sometimes cancel one."""
    delay = client.rng.choice((0, 0, TTL_S / 2))
    how = client.rng.choice(("one", "many", "twice"))
    count = client.rng.randint(2, 6) if how == "many" else 1
    values = [client.unique_value() for _ in range(count)]
    job_id = ""
    with client.record(*(client.begin("enqueue", job=value, delay=delay) for value in values)):
        if how == "one":
            job_id = await client.invoke(jobs.put, values[0], delay=delay)
        elif how == "many":
            job_id, *_ = await client.invoke(jobs.put_many, values, delay=delay)
        else:
            twice = [jobs.put_request(values[0], delay=delay, id=values[0]) for _ in range(2)]
            job_id, _ = (await client.invoke(db.txn, then=twice)).results
    if job_id and client.rng.random() < 0.2:
        cancel = client.begin("cancel", job=values[0])
        with client.record(cancel):
            cancel.succeeded = await client.invoke(jobs.cancel, job_id)


async def _work(client: Client, jobs: AnyQueue) -> None:
    """Run `work` for a moment. The workload's task does each job, because it records the calls."""
    loop = asyncio.get_running_loop()
    handed = Handed()

    async def hand_over(job: AnyJob) -> None:
        finished = Future[None]()
        finished.set_running_or_notify_cancel()  # the time limit must cancel only this coroutine
        loop.call_soon_threadsafe(handed.put_nowait, (job, finished))
        await asyncio.wrap_future(finished)

    if client.rng.random() < 0.2:
        async with child_handler(hand_over) as handler:
            await _do_jobs(client, jobs, handed, handler, processes=True)
    else:
        await _do_jobs(client, jobs, handed, hand_over, concurrency=2)


async def _do_jobs(
    client: Client, jobs: AnyQueue, handed: Handed, handler: Callable[..., object], **options: int
) -> None:
    session = client.begin("work")
    started: list[str] = []
    worker = None
    with client.record(session):
        worker = await client.invoke(jobs.work, handler, background=True, **options)
    if worker is None:
        return
    try:
        while len(started) < 10:
            pair = await _in_time(asyncio.wait_for(handed.get(), 0.2))
            if not pair:
                break
            job, finished = pair
            started.append(job.value)
            take = client.begin("take", limit=ATTEMPTS, job=job.value, attempt=job.attempt)
            with client.record(take):
                take.start = session.start  # it may have been claimed at any time since
            if client.rng.random() < 0.5:
                await _finish(client, jobs, job)
            else:
                with client.record(client.begin("return", job=job.value)):
                    pass
            finished.set_result(None)
    finally:
        await client.invoke(worker.stop, grace=0)
        while not handed.empty():
            _job, finished = handed.get_nowait()
            if not finished.done():
                finished.set_exception(TimeoutError("the worker has stopped"))


async def _finish(client: Client, jobs: AnyQueue, job: AnyJob) -> None:
    if client.rng.random() < 0.3:
        worst = job.crash if isinstance(job, ChildJob) else job.fail
        give_up = client.rng.choice((job.requeue, job.fail, worst))
        with client.record(client.begin(give_up.__name__, job=job.value)):
            await client.invoke(give_up)
        return
    if client.rng.random() < 0.03:
        await asyncio.sleep(client.rng.uniform(1, 2) * TTL_S)
    write = client.put("results/queue")
    lease = lease_of(job)
    calls = [client.begin("done", job=job.value, lease=lease, writes=(write,))]
    requests = [to_request(write)]
    if client.rng.random() < 0.1:
        calls.append(client.begin("enqueue", job=client.unique_value()))
        requests.append(jobs.put_request(calls[-1].job))
    with client.record(*calls):
        await client.invoke(job.done, *requests)


async def scheduler(client: Client) -> None:
    """Compete for the firings of one job, and write behind each run's fence. It never returns."""
    name = f"{RECIPES}scheduler"
    jobs = (
        AsyncScheduler(client.db, name, ttl=TTL_S)
        if client.number < 2
        else Scheduler(client.blocking_db, name, ttl=TTL_S)
    )
    loop = asyncio.get_running_loop()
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


async def _in_time[T](waiting: Awaitable[T]) -> T | None:
    """Return None if a recipe gives up waiting, as opposed to one of its requests timing out."""
    try:
        return await waiting
    except LockTimeout:
        return None
    except KvorumError:
        raise
    except TimeoutError:
        return None
