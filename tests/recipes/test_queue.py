"""Queues whose workers are paused and killed."""

import asyncio
import signal
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest

from kvorum import Clerk, LeaseExpired, Queue, op
from tests.cluster.harness.cluster import until

MOMENTS = range(1, 8)
"""A worker makes six calls for its first job, and then begins anew."""


@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGSTOP])
def test_each_job_is_done_once_whenever_its_worker_fails(clerk, run, number):
    """After each of its calls, a worker is killed, or paused for longer than its lease lasts."""
    workers = {}
    for calls in MOMENTS:
        name = f"{number.name}{calls}"
        for job in "abc":
            Queue(clerk, name).put(job)
        workers[name] = run("work", name, calls, number)
    for name, worker in workers.items():
        worker.wait()
        finish(clerk, name)
        worker.resume()
        Queue(clerk, name).put("d")
        if number == signal.SIGKILL:
            finish(clerk, name)
        await_end(clerk, name)
        assert sorted(clerk.get(f"{name}/done")) == sorted(b"abcd")


def test_jobs_are_done_once_while_workers_and_the_leader_fail(cluster, clerk, run):
    """None is lost, and none leaves its value twice."""
    jobs = [f"{number} " for number in range(60)]
    with clerk.pipeline():
        for job in jobs:
            Queue(clerk, "many").put(job)
    paused, killed, _ = (run("work", "many") for _ in range(3))
    until(lambda: done(clerk) > 5)
    paused.pause()
    until(lambda: done(clerk) > 15)
    killed.kill()
    leader = cluster.leader()
    cluster.kill(leader)
    cluster.start(leader)
    until(lambda: done(clerk) > 30)
    paused.resume()
    await_end(clerk, "many")
    assert sorted(clerk.get("many/done").split()) == sorted(job.strip().encode() for job in jobs)


def test_jobs_come_in_their_order(cluster):
    """To one worker; those that are given back come first again."""

    async def main() -> None:
        async with cluster.async_clerk(timeout=30) as clerk:
            queue = Queue(clerk, "order")
            for number in range(3):
                await queue.put(str(number))
            with suppress(ZeroDivisionError):
                async with await queue.take() as job:
                    assert job.value == b"0"
                    raise ZeroDivisionError
            done = []
            async for job in queue:
                async with job:
                    done.append(job.value)
                if len(done) == 3:
                    break
            assert done == [b"0", b"1", b"2"]
            assert await clerk.count("order//") == 0

    asyncio.run(main())


def test_workers_that_come_together_get_different_jobs(cluster):
    """All of them are after the first one."""

    async def main() -> None:
        async with cluster.async_clerk(timeout=30) as clerk:
            queue = Queue(clerk, "together")
            await asyncio.gather(*(queue.put(str(number)) for number in range(8)))
            jobs = await asyncio.gather(*(queue.take() for _ in range(8)))
            assert sorted(int(job.value) for job in jobs) == list(range(8))

    asyncio.run(main())


def test_a_worker_waits_for_a_job(cluster, clerk):
    """It is woken by the first one, or gives up in time."""
    with pytest.raises(TimeoutError):
        Queue(clerk, "empty", timeout=0.1).take()
    with cluster.clerk(timeout=30) as other, ThreadPoolExecutor(1) as others:
        waiting = others.submit(Queue(other, "empty").take)
        Queue(clerk, "empty").put("at last")
        assert waiting.result(60).value == b"at last"


def test_a_free_job_is_found_behind_many_that_are_taken(clerk, monkeypatch):
    """Also where a page ends between a job and the key of its worker."""
    monkeypatch.setattr("kvorum.recipes.queue.PAGE_KEYS", 3)
    queue = Queue(clerk, "taken", timeout=0.1)
    for number in range(6):
        queue.put(str(number))
    taken = [queue.take() for _ in range(6)]
    assert [job.value for job in taken] == [b"0", b"1", b"2", b"3", b"4", b"5"]
    with pytest.raises(TimeoutError):
        queue.take()


def test_a_queue_may_be_in_a_space(cluster, clerk):
    """Its jobs end there, and their leases with them."""
    clerk.create_space("work")
    queue = Queue(clerk.space("work"), "jobs")
    queue.put("one")
    queue.take().done(op.put("result", "1"))

    async def main() -> None:
        async with cluster.async_clerk(timeout=30) as other:
            jobs = Queue(other.space("work"), "jobs")
            await jobs.put("two")
            async with await jobs.take() as job:
                assert job.value == b"two"

    asyncio.run(main())
    assert [item.key for item in clerk.space("work").scan()] == [b"result"]
    assert clerk.count("jobs") == 0


def test_a_job_whose_lease_has_ended_writes_nothing(clerk):
    """It is done by the worker that has it now."""
    queue = Queue(clerk, "late")
    queue.put("job")
    late = queue.take()
    clerk.revoke(late.lease)
    with queue.take() as job:
        with pytest.raises(LeaseExpired):
            late.done(op.put("late/written", "late"))
        job.done(op.put("late/written", "in time"))
    assert clerk.get("late/written") == b"in time"


def finish(clerk: Clerk, name: str) -> None:
    """Do all jobs that are left, also the one that a worker had."""
    while clerk.count(f"{name}//"):
        job = Queue(clerk, name).take()
        job.done(op.append(f"{name}/done", job.value))


def await_end(clerk: Clerk, name: str) -> None:
    """Until others have done all jobs."""
    until(lambda: clerk.count(f"{name}//") == 0)


def done(clerk: Clerk) -> int:
    """How many jobs the workers have done."""
    return len(clerk.get("many/done").split())
