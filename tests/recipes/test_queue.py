"""Queues whose workers are paused and killed."""

import asyncio
import signal
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest

from kvorum import Clerk, LeaseExpired, UsageError, op
from tests.client.conftest import run_in_fork
from tests.cluster.harness.cluster import until

FAULT_POINTS = range(1, 8)
"""A worker makes five requests for each job."""


@pytest.mark.slow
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


@pytest.mark.slow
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


def test_concurrent_workers_get_different_jobs_at_the_first_try(cluster):

    async def main() -> None:
        async with cluster.async_clerk(timeout=30) as clerk:
            queue = clerk.queue("together")
            await asyncio.gather(*(queue.put(str(number)) for number in range(8)))
            jobs = await asyncio.gather(*(queue.take(timeout=0) for _ in range(8)))
            assert sorted(int(job.value) for job in jobs) == list(range(8))

    asyncio.run(main())


def test_take_waits_for_a_job_or_times_out(cluster, clerk):
    with pytest.raises(TimeoutError):
        clerk.queue("empty").take(timeout=0.1)
    with cluster.clerk(timeout=30) as other, ThreadPoolExecutor(1) as executor:
        waiting = executor.submit(other.queue("empty").take)
        clerk.queue("empty").put("at last")
        assert waiting.result(60).value == b"at last"


def test_delayed_jobs_wait_and_then_take_their_turn(clerk):
    queue, began = clerk.queue("delayed"), time.monotonic()
    queue.put("tomorrow", delay=86_400)
    queue.put("soon", delay=0.3)
    job = queue.take()
    assert job.value == b"soon" and time.monotonic() - began >= 0.3
    queue.put("before")
    job.requeue(delay=0.01)
    until(lambda: queue.counts().ready == 2)
    queue.put("after")
    assert len(queue) == 4
    taken = [queue.take() for _ in range(3)]
    assert [(job.value, job.attempt) for job in taken] == [
        (b"before", 1),
        (b"soon", 1),
        (b"after", 1),
    ]
    assert queue.counts() == (0, 1, 3, 0)


def test_failures_back_off_and_end_as_a_dead_letter(clerk):
    queue = clerk.with_codec("json").queue("poison", max_attempts=3, backoff=0.1)
    job_id, began = clerk.queue("poison").put("not JSON"), time.monotonic()
    queue.take().fail()
    clerk.revoke(queue.take().lease)  # as if its worker had died
    with pytest.raises(ValueError, match="decode"), queue.take() as job:
        print(job.value)
    assert time.monotonic() - began >= 0.1 + 0.2
    (letter,) = queue.dead_letters()
    assert letter[:3] == (job_id, b"not JSON", 3) and "DecodeError" in letter.error
    assert queue.counts() == (0, 0, 0, 1)

    assert queue.retry(job_id) and not queue.retry(job_id) and not queue.discard(job_id)
    job = clerk.queue("poison", max_attempts=1).take()
    job.fail()
    assert job.attempt == 1 and queue.discard(job_id) and not clerk.count("poison//")


@pytest.mark.parametrize("ttl", [1, 3600])
def test_job_is_taken_from_a_live_worker_at_its_time_limit(clerk, ttl):
    name, began = f"limit{ttl}", time.monotonic()
    clerk.queue(name).put("endless")
    stuck = clerk.queue(name, ttl=ttl, time_limit=1.5).take()
    with clerk.queue(name).take(timeout=30) as job:
        assert job.attempt == 2 and stuck.is_lost and time.monotonic() - began >= 1.5
        with pytest.raises(LeaseExpired):
            stuck.done()


def test_interrupted_job_keeps_its_attempts(clerk):
    queue = clerk.queue("interrupted", max_attempts=1)
    queue.put("job")
    with suppress(KeyboardInterrupt), queue.take():
        raise KeyboardInterrupt
    assert queue.take(timeout=0).attempt == 1


def test_a_broken_backoff_function_does_not_block_the_queue(clerk, caplog):
    queue = clerk.queue("backoff", backoff=lambda failures: [0][failures])
    queue.put("job")
    queue.take().lease.revoke()
    assert queue.take(timeout=0).attempt == 2 and "IndexError" in caplog.text


def test_a_forked_child_that_leaves_the_block_does_not_release_the_job(clerk):
    def exit_child():
        with suppress(SystemExit), job:
            raise SystemExit

    clerk.queue("fork").put("job")
    job = clerk.queue("fork").take()
    assert run_in_fork(exit_child) == 0
    assert clerk.queue("fork").counts().running == 1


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
