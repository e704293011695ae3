"""A method that takes a function either runs each kind correctly, or refuses it."""

import asyncio
from functools import partial

import pytest

from kvorum import Codec, NoSuchSpace, op
from kvorum.jobs import AsyncQueue, Queue
from tests.support.waiting import until

JOBS = ["done", "fail", "requeue"]


def end(job):
    if job.value == b"done":
        return job.done(op.put(f"paid/{job.id}", "yes"))
    return job.fail("declined") if job.value == b"fail" else job.requeue(delay=600)


def blocking(job):
    with job:
        end(job)


async def coroutine(job):
    async with job:
        await end(job)


def returns_coroutine(job):
    return coroutine(job)


def runs_own_loop(job):
    asyncio.run(coroutine(job))


def check_jobs_end(queue, clerk):
    done, _, _ = queue.put_many(JOBS)
    until(lambda: queue.counts() == (0, 1, 0, 1))
    assert clerk.exists(f"paid/{done}")
    assert [letter.error for letter in queue.dead_letters()] == ["declined"]


in_both_places = pytest.mark.parametrize(
    "processes", [False, pytest.param(True, marks=pytest.mark.exhaustive)]
)


@in_both_places
@pytest.mark.parametrize("handler", [blocking, returns_coroutine, runs_own_loop])
async def test_async_worker_runs_a_plain_function(cluster, clerk, caplog, handler, processes):
    name = f"{handler.__name__}-{processes}"
    async with cluster.async_clerk(30) as db:
        queue = AsyncQueue(db, name, max_attempts=1)
        async with await queue.work(handler, background=True, processes=processes):
            await asyncio.to_thread(check_jobs_end, Queue(clerk, name), clerk)
    assert "TypeError" not in caplog.text


@in_both_places
def test_blocking_worker_runs_a_coroutine_function(clerk, caplog, processes):
    queue = Queue(clerk, f"coroutine-{processes}", max_attempts=1)
    with queue.work(coroutine, background=True, processes=processes):
        check_jobs_end(queue, clerk)
    assert "TypeError" not in caplog.text


class AsyncCallable:
    async def __call__(self, _) -> None: ...


def generator(_):
    yield


async def async_generator(_):
    yield


@pytest.mark.parametrize(
    "function", [coroutine, partial(AsyncCallable()), generator, async_generator]
)
def test_function_that_would_not_run_is_refused(clerk, function):
    with clerk.watch("refused") as watch:
        for use in (
            clerk.transact,
            watch.each,
            partial(watch.each, print),
            lambda backoff: Queue(clerk, "refused", backoff=backoff),
            lambda decode: clerk.with_codec(Codec(bytes, decode)),
        ):
            with pytest.raises(TypeError, match=r"async|generator"):
                use(function)


def test_returned_coroutine_is_reported(clerk, caplog):
    with pytest.raises(TypeError, match="has not run"):
        clerk.transact(returns_coroutine)
    with clerk.watch("returned").each(returns_coroutine):
        clerk.put("returned", "")
        until(lambda: "has not run" in caplog.text)


async def test_async_transact_refuses_a_blocking_function(cluster):
    async with cluster.async_clerk(30) as db:
        with pytest.raises(TypeError, match="async def"):
            await db.transact(lambda transaction: transaction.put("blocking", ""))
        assert not await db.exists("blocking")


async def test_async_watch_awaits_on_error(cluster):
    errors = asyncio.Queue[Exception]()
    async with cluster.async_clerk(30) as db, asyncio.timeout(30):
        db.space("missing").watch().each(print, errors.put)
        assert isinstance(await errors.get(), NoSuchSpace)
