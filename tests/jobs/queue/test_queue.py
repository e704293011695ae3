"""Queues whose workers are paused and killed."""

import asyncio
import signal
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest

from kvorum import Clerk, KvorumError, LeaseExpired, TooLarge, UsageError, op
from kvorum.jobs import AsyncQueue, Queue, QueueTimeout
from kvorum.jobs.monitoring.queues import QueueReader
from kvorum.jobs.queue.claims import ClaimedJob, ClaimOptions, Ending
from kvorum.jobs.queue.keys import Ticket
from tests.client.conftest import run_in_fork
from tests.support.waiting import until

FAULT_POINTS = range(1, 5)
"""A worker begins with a read, and then makes two writes for each job."""


@pytest.mark.exhaustive
@pytest.mark.parametrize("fault", [signal.SIGKILL, signal.SIGSTOP])
def test_each_job_completes_once_wherever_its_worker_fails(clerk, run, fault):
    workers = {}
    for calls in FAULT_POINTS:
        name = f"{fault.name}{calls}"
        for job in "abc":
            Queue(clerk, name).put(job)
        workers[name] = run("work", name, calls, fault)
    for name, worker in workers.items():
        worker.wait()
        finish(clerk, name)
        worker.resume()
        Queue(clerk, name).put("d")
        if fault == signal.SIGKILL:
            finish(clerk, name)
        wait_until_empty(clerk, name)
        assert sorted(clerk.get(f"{name}/done")) == sorted(b"abcd")


@pytest.mark.exhaustive
def test_each_job_completes_once_while_workers_and_the_leader_fail(cluster, clerk, run):
    jobs = [f"{number} " for number in range(60)]
    for job in jobs:
        Queue(clerk, "many").put(job)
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


async def test_jobs_are_delivered_in_order_and_requeued_on_error(cluster):
    async with cluster.async_clerk(timeout=30) as clerk:
        queue = AsyncQueue(clerk, "order")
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
        assert not any(await queue.counts())


async def test_concurrent_workers_get_different_jobs_at_the_first_try(cluster):
    async with cluster.async_clerk(timeout=30) as clerk:
        queue = AsyncQueue(clerk, "together")
        await asyncio.gather(*(queue.put(str(number)) for number in range(8)))
        jobs = await asyncio.gather(*(queue.take(timeout=0) for _ in range(8)))
        assert sorted(int(job.value) for job in jobs) == list(range(8))


def test_take_waits_for_a_job_or_times_out(cluster, clerk):
    with pytest.raises(QueueTimeout) as raised:
        Queue(clerk, "empty").take(timeout=0.1)
    assert not isinstance(raised.value, KvorumError)
    with cluster.clerk(timeout=30) as other, ThreadPoolExecutor(1) as executor:
        waiting = executor.submit(Queue(other, "empty").take)
        Queue(clerk, "empty").put("at last")
        assert waiting.result(60).value == b"at last"


def test_delayed_jobs_wait_and_then_take_their_turn(clerk):
    queue, began = Queue(clerk, "delayed"), time.monotonic()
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
    queue = Queue(clerk.with_codec("json"), "poison", max_attempts=3, backoff=0.1)
    job_id, began = Queue(clerk, "poison").put("not JSON"), time.monotonic()
    queue.take().fail()
    for _ in range(2):
        job = queue.take()
        assert job.attempt == 2, "the first loss is free"
        clerk.revoke(job._claim.lease)  # as if its worker had died
    with pytest.raises(ValueError, match="decode"), queue.take() as job:
        print(job.value)
    assert time.monotonic() - began >= 0.1 + 0.2
    (letter,) = queue.dead_letters()
    assert letter[:3] == (job_id, b"not JSON", 3) and "DecodeError" in letter.error
    assert queue.counts() == (0, 0, 0, 1)

    assert queue.retry(job_id) and not queue.retry(job_id) and not queue.discard(job_id)
    job = Queue(clerk, "poison", max_attempts=1).take()
    job.fail()
    assert job.attempt == 1 and queue.discard(job_id) and not job_keys(clerk, "poison")


@pytest.mark.slow
@pytest.mark.parametrize("ttl", [1, 3600])
def test_job_is_taken_from_a_live_worker_at_its_time_limit(clerk, ttl):
    name, began = f"limit{ttl}", time.monotonic()
    Queue(clerk, name).put("endless")
    stuck = Queue(clerk, name, ttl=ttl, time_limit=1.5).take()
    with Queue(clerk, name).take(timeout=30) as job:
        assert job.attempt == 1 and stuck.is_lost and time.monotonic() - began >= 1.5
        with pytest.raises(LeaseExpired):
            stuck.done()


def test_interrupted_job_keeps_its_attempts(clerk):
    queue = Queue(clerk, "interrupted", max_attempts=1)
    queue.put("job")
    with suppress(KeyboardInterrupt), queue.take():
        raise KeyboardInterrupt
    assert queue.take(timeout=0).attempt == 1


def test_a_broken_backoff_function_does_not_block_the_queue(clerk, caplog):
    queue = Queue(clerk, "backoff", backoff=lambda failures: [0][failures])
    queue.put("job")
    for _ in range(2):
        clerk.revoke(queue.take(timeout=0)._claim.lease)
    assert queue.take(timeout=30).attempt == 2 and "IndexError" in caplog.text


def test_a_forked_child_that_leaves_the_block_does_not_release_the_job(clerk):
    def exit_child():
        with suppress(SystemExit), job:
            raise SystemExit

    Queue(clerk, "fork").put("job")
    job = Queue(clerk, "fork").take()
    assert run_in_fork(exit_child) == 0
    assert Queue(clerk, "fork").counts().running == 1


def test_queue_uses_the_clerks_space(cluster, clerk):
    clerk.create_space("work")
    queue = Queue(clerk.space("work"), "jobs")
    queue.put("one")
    queue.take().done(op.put("result", "1"))

    async def main() -> None:
        async with cluster.async_clerk(timeout=30) as other:
            jobs = AsyncQueue(other.space("work"), "jobs")
            await jobs.put("two")
            async with await jobs.take() as job:
                assert job.value == b"two"

    asyncio.run(main())
    assert clerk.space("work").get("result") == b"1" and not any(queue.counts())
    assert clerk.count("jobs") == 0


def test_job_with_an_expired_claim_writes_nothing(clerk):
    queue = Queue(clerk, "late")
    queue.put("job")
    late = queue.take()
    late._claim.lease.revoke()
    assert not clerk.txn([late.fence]).succeeded
    with queue.take() as job:
        with pytest.raises(LeaseExpired):
            late.done(op.put("late/written", "late"))
        job.done(op.put("late/written", "in time"))
    assert clerk.get("late/written") == b"in time"


def test_job_uses_the_clerks_codec_and_completes_only_once(clerk, caplog):
    queue = Queue(clerk.with_codec("json"), "json", ttl=30)
    queue.put({"to": "Ann"})
    queue.take().requeue()
    job = queue.take()

    job.done(op.put("json/result", [1]))

    assert (job.value, clerk.get("json/result")) == ({"to": "Ann"}, b"[1]")
    assert job.is_lost and not caplog.records
    with pytest.raises(UsageError, match="already completed"):
        job.done()


def test_an_own_id_makes_put_a_no_op_while_its_job_exists(clerk):
    queue = Queue(clerk, "own", max_attempts=1)
    clerk.txn(then=[queue.put_request(value, id="a") for value in ("first", "second")])
    assert queue.put("third", id="a") == "a" and queue.put("other", id="ab") == "ab"
    job = queue.take()
    queue.put("while it runs", id="a")
    assert (job.id, job.value, len(queue)) == ("a", b"first", 1)
    job.done(queue.put_request("its successor", id="a"))
    assert queue.cancel("ab")
    queue.take().fail()
    queue.put("while it is dead", id="a")
    assert [letter.value for letter in queue.dead_letters()] == [b"its successor"]
    assert not len(queue)
    for bad in "", "a\0b", "x" * 201:
        with pytest.raises(ValueError, match="job ID"):
            queue.put("", id=bad)


@pytest.mark.parametrize("space", ["", "spread"])
def test_a_job_is_added_only_if_its_transaction_commits(clerk, space):
    if space:
        clerk.create_space(space, sharded=True)
    queue = Queue(clerk.space(space).with_codec("json"), "atomic")
    clerk.txn([op.exists("atomic/missing")], [queue.put_request("no")])
    with suppress(ZeroDivisionError), clerk.transaction() as txn:
        queue.put("no", txn=txn)
        raise ZeroDivisionError
    result = clerk.txn(then=[op.put("atomic/order", "1"), queue.put_request({"order": 1})])
    ids = clerk.transact(lambda txn: queue.put_many([2, 3], txn=txn))
    job = queue.take()
    assert (job.id, job.value) == (result.results[1], {"order": 1})
    job.done(Queue(clerk, f"next{space}").put_request("follow-up"))
    assert [queue.take().id for _ in ids] == ids and not len(queue)
    assert Queue(clerk, f"next{space}").take().value == b"follow-up"


@pytest.mark.slow
def test_cancel_and_purge_spare_running_jobs(clerk):
    queue = Queue(clerk, "purged", max_attempts=2, backoff=3_600)
    running, retried, dead = queue.put_many(["a", "b", "c"])
    job = queue.take()
    queue.take().fail()
    Queue(clerk, "purged", max_attempts=1).take().fail()
    delayed, ready = queue.put("later", delay=3_600), queue.put("now")
    ids = running, dead, "unknown", retried, delayed, ready, ready
    assert list(map(queue.cancel, ids)) == [False, False, False, True, True, True, False]
    queue.put_many(map(str, range(600)), delay=3_600)
    assert queue.purge() == 601 and queue.counts() == (0, 0, 1, 0)
    job.done()
    assert not job_keys(clerk, "purged")


@pytest.mark.parametrize("method", ["cancel", "purge"])
def test_a_dead_workers_job_is_deleted_whatever_attempts_it_has_left(clerk, method):
    queue = Queue(clerk, method, max_attempts=1)
    queue.put("", id="running")
    running = queue.take()
    queue.put("", id="lost")
    for _ in range(2):  # to recover it from the second loss would make it a dead letter
        lost = queue.take(timeout=30)
        clerk.call(op.revoke(lost._claim.lease))
    assert queue.counts() == (1, 0, 1, 0)

    if method == "cancel":
        assert [queue.cancel("running"), queue.cancel("lost")] == [False, True]
    else:
        assert queue.purge() == 1

    assert queue.counts() == (0, 0, 1, 0)
    running.done()
    assert not job_keys(clerk, method)


def test_purge_removes_jobs_that_were_copied_from_a_cluster_with_higher_revisions(clerk):
    tickets = Queue(clerk, "copied")._tickets
    clerk.put(
        tickets.waiting + Ticket(0, 2**60, 0, 0, 0, was_lost=False, asked_ms=0, id=b"a").name, ""
    )
    assert Queue(clerk, "copied").purge() == 1


@pytest.mark.slow
def test_put_many_is_one_write_and_too_many_add_nothing(clerk):
    queue, values = Queue(clerk, "bulk"), [b"%d" % number for number in range(5_000)]
    with pytest.raises(TooLarge):
        queue.put_many(values * 10)
    assert queue.put_many([]) == []
    ids = queue.put_many(values)
    assert len({item.mod_revision for item in clerk.scan("bulk//queue/waiting")}) == 1
    listed = QueueReader(clerk, b"bulk").jobs("waiting")
    assert [(job.id, job.value) for job in listed] == list(zip(ids, values, strict=True))
    clerk.delete_prefix("bulk//")


def test_values_of_the_largest_size_need_no_history(clerk):
    clerk.create_space("forgetful", history=0)
    queue, value = Queue(clerk.space("forgetful"), "large"), bytes(2**20)
    queue.put(value)
    queue.take().fail()
    with queue.take() as job:
        assert job.value == value


@pytest.mark.exhaustive
def test_batches_of_the_largest_values_are_failed_recovered_and_purged(clerk):
    queue, value = Queue(clerk, "heavy", max_attempts=1), bytes(1_536 * 1024)
    ids = [queue.put(value) for _ in range(9)]
    claimer, tickets = queue._claimer(), queue._tickets

    def claim_all():
        claims: list[ClaimedJob] = []
        claimer.set_holder(lambda: [each.key for each in claims])
        for _ in ids:
            claims += claimer.claim(ClaimOptions(256, 0))
            claimer.on_jobs_received()
        return claims

    assert len(claim_all()) == queue.counts().running == len(ids)
    claimer.revoke()
    claimer.survey()
    assert queue.counts() == (len(ids), 0, 0, 0), "the first loss is free"

    error = "boom " * 100 + "end"
    endings = [Ending(each.lease.id, tickets.fail(each.key, error)) for each in claim_all()]
    last = queue.put(value)
    (claim,) = claimer.claim(ClaimOptions(256, 0, endings))
    assert claim.ticket.id.decode() == last
    assert [(each.id, each.error) for each in queue.dead_letters()] == [(i, error) for i in ids]
    assert queue.retry(ids[0])
    assert queue.purge() == len(ids)
    claimer.revoke()


@pytest.mark.slow
def test_a_dropped_job_returns_and_a_fence_ends_with_its_attempt(clerk):
    queue = Queue(clerk, "dropped", ttl=1)
    queue.put_many(["kept", "dropped"])
    job = queue.take()
    first_fence = job.fence
    job.requeue()
    job = queue.take()  # with the same lease
    queue.take()
    assert queue.take(timeout=30).value == b"dropped"
    assert [clerk.txn([fence]).succeeded for fence in (first_fence, job.fence)] == [False, True]


def job_keys(clerk: Clerk, name: str) -> list[bytes]:
    return [item.key for item in clerk.scan(f"{name}//") if b"/wake/" not in item.key]


def finish(clerk: Clerk, name: str) -> None:
    """Complete all remaining jobs, including one that a failed worker has claimed."""
    while job_keys(clerk, name):
        job = Queue(clerk, name).take()
        job.done(op.append(f"{name}/done", job.value))


def wait_until_empty(clerk: Clerk, name: str) -> None:
    until(lambda: not job_keys(clerk, name))


def completed(clerk: Clerk) -> int:
    return len(clerk.get("many/done").split())
