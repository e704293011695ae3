"""Queues whose workers are paused and killed."""

import asyncio
import signal
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest

from kvorum import Clerk, LeaseExpired, UsageError, op
from tests.cluster.harness.cluster import until

FAULT_POINTS = range(1, 8)
"""A worker makes five requests for each job."""


@pytest.mark.parametrize("fault", [signal.SIGKILL, signal.SIGSTOP])
def test_each_job_completes_once_wherever_its_worker_fails(clerk, run, fault):
    workers = {}
    for calls in FAULT_POINTS:
        name = f"{fault.name}{calls}"
        for job in "abc":
            clerk.queue(name).put(job)
        workers[name] = run("work", name, calls, fault)
    for name, worker in workers.items():
        worker.wait()
        finish(clerk, name)
        worker.resume()
        clerk.queue(name).put("d")
        if fault == signal.SIGKILL:
            finish(clerk, name)
        wait_until_empty(clerk, name)
        assert sorted(clerk.get(f"{name}/done")) == sorted(b"abcd")


def test_each_job_completes_once_while_workers_and_the_leader_fail(cluster, clerk, run):
    jobs = [f"{number} " for number in range(60)]
    for job in jobs:
        clerk.queue("many").put(job)
    paused, killed, _ = (run("work", "many") for _ in range(3))
    until(lambda: completed(clerk) > 5)
    paused.pause()
    until(lambda: completed(clerk) > 15)
    killed.kill()
    leader = cluster.leader()
    cluster.kill(leader)
    cluster.start(leader)
    until(lambda: completed(clerk) > 30)
    paused.resume()
    wait_until_empty(clerk, "many")
    assert sorted(clerk.get("many/done").split()) == sorted(job.strip().encode() for job in jobs)


def test_jobs_are_delivered_in_order_and_requeued_on_error(cluster):

    async def main() -> None:
        async with cluster.async_clerk(timeout=30) as clerk:
            queue = clerk.queue("order")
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


def test_concurrent_workers_get_different_jobs(cluster):

    async def main() -> None:
        async with cluster.async_clerk(timeout=30) as clerk:
            queue = clerk.queue("together")
            await asyncio.gather(*(queue.put(str(number)) for number in range(8)))
            jobs = await asyncio.gather(*(queue.take() for _ in range(8)))
            assert sorted(int(job.value) for job in jobs) == list(range(8))

    asyncio.run(main())


def test_take_waits_for_a_job_or_times_out(cluster, clerk):
    with pytest.raises(TimeoutError):
        clerk.queue("empty").take(timeout=0.1)
    with cluster.clerk(timeout=30) as other, ThreadPoolExecutor(1) as executor:
        waiting = executor.submit(other.queue("empty").take)
        clerk.queue("empty").put("at last")
        assert waiting.result(60).value == b"at last"


def test_unclaimed_job_is_found_across_page_boundaries(clerk, monkeypatch):
    monkeypatch.setattr("kvorum.client.recipes.queue.PAGE_KEYS", 3)
    queue = clerk.queue("taken")
    for number in range(6):
        queue.put(str(number))
    taken = [queue.take() for _ in range(6)]
    assert [job.value for job in taken] == [b"0", b"1", b"2", b"3", b"4", b"5"]
    with pytest.raises(TimeoutError):
        queue.take(timeout=0.1)


def test_queue_uses_the_clerks_space(cluster, clerk):
    clerk.create_space("work")
    queue = clerk.space("work").queue("jobs")
    queue.put("one")
    queue.take().done(op.put("result", "1"))

    async def main() -> None:
        async with cluster.async_clerk(timeout=30) as other:
            jobs = other.space("work").queue("jobs")
            await jobs.put("two")
            async with await jobs.take() as job:
                assert job.value == b"two"

    asyncio.run(main())
    assert [item.key for item in clerk.space("work").scan()] == [b"result"]
    assert clerk.count("jobs") == 0


def test_job_with_an_expired_claim_writes_nothing(clerk):
    queue = clerk.queue("late")
    queue.put("job")
    late = queue.take()
    clerk.revoke(late.lease)
    with queue.take() as job:
        with pytest.raises(LeaseExpired):
            late.done(op.put("late/written", "late"))
        job.done(op.put("late/written", "in time"))
    assert clerk.get("late/written") == b"in time"


def test_job_uses_the_clerks_codec_and_completes_only_once(clerk, caplog):
    queue = clerk.with_codec("json").queue("json", ttl=30)
    queue.put({"to": "Ann"})
    queue.take().requeue()
    job = queue.take()

    job.done(op.put("json/result", [1]))

    assert (job.value, clerk.get("json/result")) == ({"to": "Ann"}, b"[1]")
    assert job.is_lost and not caplog.records
    with pytest.raises(UsageError, match="already completed"):
        job.done()


def finish(clerk: Clerk, name: str) -> None:
    """Complete all remaining jobs, including one that a failed worker has claimed."""
    while clerk.count(f"{name}//"):
        job = clerk.queue(name).take()
        job.done(op.append(f"{name}/done", job.value))


def wait_until_empty(clerk: Clerk, name: str) -> None:
    until(lambda: clerk.count(f"{name}//") == 0)


def completed(clerk: Clerk) -> int:
    return len(clerk.get("many/done").split())
