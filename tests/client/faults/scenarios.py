"""Uses of the client, each with the guarantee that must hold whichever request fails.

The blocking versions are derived from this text, in the same way as the blocking client.
"""

from collections.abc import Callable
from contextlib import suppress
from typing import Any

from kvorum import AsyncClerk, Compacted, LockTimeout, OutcomeUnknown, op
from kvorum.jobs import AsyncQueue, AsyncScheduler, Queue, Scheduler
from kvorum.kv.commands.leases import Renew
from tests.client.faults.harness import WAIT_S, Trial
from tests.jobs.handlers import fail_once_and_count
from tests.support.waiting import async_until

Scenario = Callable[[AsyncClerk, Trial], Any]

SCENARIOS: dict[str, Scenario] = {}

TIMEOUT_S = 0.02


def scenario(function: Scenario) -> Scenario:
    SCENARIOS[function.__name__] = function
    return function


def count(trial: Trial) -> int:
    return int(trial.other.get("count", b"0"))


@scenario
async def transact_applies_once_despite_a_conflict(db: AsyncClerk, trial: Trial):
    async def increment(txn):
        if not await txn.scan("rival"):
            trial.other.put("rival", "")
        txn.put("count", str(int(await txn.get("count", b"0")) + 1))

    with trial.attempt() as outcome:
        await db.transact(increment)
    assert outcome.allows(count(trial)) and not isinstance(outcome.error, Compacted)


@scenario
async def transact_does_not_repeat_an_explicit_commit(db: AsyncClerk, trial: Trial):
    async def increment(txn):
        txn.increment("count")
        await txn.commit()
        await db.get("count")

    with trial.attempt() as outcome:
        await db.transact(increment)
    assert count(trial) in ((0, 1) if outcome.error else (1,))


@scenario
async def transact_reports_a_commit_error_that_was_caught(db: AsyncClerk, trial: Trial):
    async def increment(txn):
        txn.increment("count")
        with trial.attempt():
            await txn.commit()

    with trial.attempt(OutcomeUnknown) as outcome:
        await db.transact(increment)
    assert outcome.allows(count(trial))


@scenario
async def lease_is_renewed_until_its_block_ends(db: AsyncClerk, trial: Trial):
    with trial.attempt() as outcome:
        async with db.lease(0.03) as lease:
            await db.put("leased", "", lease=lease)
            await async_until(
                lambda: sum(type(one.command) is Renew for one in trial.requests) >= 2
            )
    assert outcome.error or not trial.other.exists("leased")


@scenario
async def failed_revocation_can_be_retried(db: AsyncClerk, trial: Trial):
    with trial.attempt():
        lease = await db.lease(60)
        with trial.attempt():
            await lease.revoke()
        await lease.revoke()
        assert lease.is_lost and not trial.other.leases()


@scenario
async def watch_resumes_without_gaps_or_duplicates(db: AsyncClerk, trial: Trial):
    after, written, seen = trial.other.put("other", ""), list[int](), list[int]()
    while len(seen) < 3:
        with trial.attempt():
            async with db.watch("key", after=after) as watch:
                try:
                    while len(seen) < 3:
                        if seen == written:
                            written.append(trial.other.put("key", ""))
                        seen += [event.revision for event in await watch.poll_batch(WAIT_S)]
                        assert seen == written
                finally:
                    after = watch.revision


@scenario
async def idle_watch_times_out(db: AsyncClerk, trial: Trial):
    trial.expect_timeout(TIMEOUT_S)
    with trial.attempt():
        async with db.watch("key") as watch:
            assert await watch.poll(TIMEOUT_S) is None


@scenario
async def lock_waits_for_its_holder_and_can_be_reused(db: AsyncClerk, trial: Trial):
    holder, lock = trial.other.lock("lock"), db.lock("lock", timeout=WAIT_S)
    token = holder.acquire()
    trial.before_request = lambda _: trial.other.count("lock//") == 2 and holder.lease.revoke()
    for _ in range(2):
        with trial.attempt() as outcome:
            async with lock:
                assert holder.is_lost and lock.token > token
                assert trial.other.txn(when=[lock.fence]).succeeded
                token = lock.token
        assert outcome.error or not trial.other.count("lock//")
        holder.lease.forget()
        trial.expire_leases()


@scenario
async def busy_lock_times_out(db: AsyncClerk, trial: Trial):
    with trial.other.lock("lock"), trial.attempt(LockTimeout) as outcome:
        trial.expect_timeout(TIMEOUT_S)
        await db.lock("lock").acquire(timeout=TIMEOUT_S)
    assert outcome.error


@scenario
async def leader_proclaims_and_resigns(db: AsyncClerk, trial: Trial):
    observer = trial.other.election("election")
    with trial.attempt() as outcome:
        async with db.election("election", "first") as election:
            assert await election.leader() == b"first"
            with trial.attempt() as proclaimed:
                await election.proclaim("second")
            assert proclaimed.allows(observer.leader() == b"second")
    assert outcome.error or observer.leader() is None


@scenario
async def observer_sees_each_value_once(db: AsyncClerk, trial: Trial):
    with trial.other.election("election", "0") as leader, trial.attempt():
        number = 0
        async for value in db.election("election").observe():
            assert int(value) == number
            if (number := number + 1) == 3:
                break
            leader.proclaim(str(number))


@scenario
async def job_is_added_at_most_once(db: AsyncClerk, trial: Trial):
    with trial.attempt() as outcome:
        await AsyncQueue(db, "queue").put("job")
    assert outcome.allows(len(Queue(trial.other, "queue")))


@scenario
async def job_is_completed_with_its_writes_or_redelivered(db: AsyncClerk, trial: Trial):
    Queue(trial.other, "queue").put("job")
    with trial.attempt():
        async with await AsyncQueue(db, "queue").take(timeout=WAIT_S) as job:
            with trial.attempt() as outcome:
                await job.done(op.increment("count"))
            assert outcome.allows(count(trial))
    trial.expire_leases()
    with suppress(TimeoutError):
        Queue(trial.other, "queue").take(timeout=0).done(op.increment("count"))
    assert count(trial) == 1


@scenario
async def retried_completion_is_reported_truthfully(db: AsyncClerk, trial: Trial):
    Queue(trial.other, "queue").put("job")
    with trial.attempt():
        async with await AsyncQueue(db, "queue").take(timeout=WAIT_S) as job:
            with trial.attempt() as outcome:
                await job.done(op.increment("count"))
            if outcome.error:
                with trial.attempt(OutcomeUnknown) as outcome:
                    await job.done(op.increment("count"))
            assert outcome.allows(count(trial))


@scenario
async def batch_is_added_whole_and_own_ids_once(db: AsyncClerk, trial: Trial):
    with trial.attempt() as outcome:
        await AsyncQueue(db, "queue").put_many(["a", "b"])
    assert len(Queue(trial.other, "queue")) in (0, 2)
    assert outcome.allows(len(Queue(trial.other, "queue")) // 2)
    for _ in range(5):
        with trial.attempt():
            await AsyncQueue(db, "own").put("job", id="mine")
    assert len(Queue(trial.other, "own")) == 1


@scenario
async def job_is_added_exactly_if_its_transaction_commits(db: AsyncClerk, trial: Trial):
    async def order(txn):
        txn.put("count", str(int(await txn.get("count", b"0")) + 1))
        await AsyncQueue(db, "queue").put("job", txn=txn)

    with trial.attempt() as outcome:
        await db.transact(order)
    assert outcome.allows(count(trial)) and len(Queue(trial.other, "queue")) == count(trial)


@scenario
async def cancel_and_purge_remove_jobs_whole(db: AsyncClerk, trial: Trial):
    observer = Queue(trial.other, "queue")
    first, _ = observer.put_many(["a", "b"], delay=3600)
    with trial.attempt() as outcome:
        assert await AsyncQueue(db, "queue").cancel(first)
    assert outcome.allows(2 - len(observer))
    with trial.attempt() as outcome:
        await AsyncQueue(db, "queue").purge()
    assert outcome.error or not len(observer)
    observer.purge()
    assert all(b"/wake/" in item.key for item in trial.other.scan("queue//"))


@scenario
async def awaited_job_can_be_requeued(db: AsyncClerk, trial: Trial):
    queue = Queue(trial.other, "queue")
    trial.before_request = lambda _: queue.put("job") if len(trial.requests) == 2 else None
    with trial.attempt() as outcome:
        job = await AsyncQueue(db, "queue").take(timeout=WAIT_S)
        await job.requeue()
        queue.take(timeout=0).done()
    assert outcome.error or not any(queue.counts())


@scenario
async def take_times_out_while_it_loses_claims(db: AsyncClerk, trial: Trial):
    def claim_first(request):
        if request.consistency is None:
            queue.purge()
        elif not len(queue):
            queue.put("another")

    queue = Queue(trial.other, "queue")
    trial.before_request = claim_first
    trial.expect_timeout(TIMEOUT_S)
    with trial.attempt(TimeoutError) as outcome:
        await AsyncQueue(db, "queue").take(timeout=TIMEOUT_S)
    assert outcome.error


@scenario
async def failed_take_does_not_use_up_an_attempt(db: AsyncClerk, trial: Trial):
    queue = Queue(trial.other, "queue", max_attempts=1)
    queue.put("job")
    with trial.attempt(TimeoutError) as outcome:
        (await AsyncQueue(db, "queue").take(timeout=0))._claim.lease.forget()
    has_found_job = any(one.consistency is None for one in trial.requests)
    assert has_found_job or not isinstance(outcome.error, Compacted)
    if outcome.error and trial.fault.requests == 1:
        queue.take(timeout=0).done()


@scenario
async def failing_job_is_in_exactly_one_state(db: AsyncClerk, trial: Trial):
    queue, observer = (
        AsyncQueue(db, "queue", max_attempts=1, backoff=0.001),
        Queue(trial.other, "queue"),
    )
    observer.put("job", delay=0.001)
    lost = observer.take()
    lost._claim.lease.revoke()
    with trial.attempt(TimeoutError):
        await (await queue.take(timeout=0.5)).fail("broken")
        (letter,) = [letter async for letter in queue.dead_letters()]
        assert (letter.attempts, letter.error) == (1, "broken")
        assert await queue.retry(letter.id) and await queue.length() == 1
    assert sum(observer.counts()) == 1


@scenario
async def worker_strands_no_job_and_repeats_no_completion(db: AsyncClerk, trial: Trial):
    """No lease expires here, so the worker itself must return whatever a failure leaves."""

    async def handle(job):
        if job.value == b"fails" and job.attempt == 1:
            raise ValueError
        if job.value == b"writes":
            await job.done(op.increment("count"))
        else:
            returned.append(job.value)

    returned, observer = list[bytes](), Queue(trial.other, "queue")
    observer.put_many(["fails", "writes", "a", "b"])
    with trial.attempt():
        queue = AsyncQueue(db, "queue", backoff=0)
        async with await queue.work(handle, concurrency=2, background=True):
            await async_until(lambda: not any(observer.counts()))
        assert count(trial) == 1 and sorted(returned) == [b"a", b"b", b"fails"]


@scenario
async def child_process_completes_its_job_once(db: AsyncClerk, trial: Trial):
    observer = Queue(trial.other, "queue")
    observer.put("job")
    with trial.attempt():
        queue = AsyncQueue(db, "queue", backoff=0)
        async with await queue.work(fail_once_and_count, processes=True, background=True):
            await async_until(lambda: not any(observer.counts()))
        assert count(trial) == 1


@scenario
async def semaphore_waits_for_a_permit(db: AsyncClerk, trial: Trial):
    with trial.other.semaphore("permits", 2):
        leaver = trial.other.semaphore("permits", 2)
        leaver.acquire()
        trial.before_request = lambda _: (
            trial.other.count("permits//") == 3 and leaver.lease.revoke()
        )
        with trial.attempt() as outcome:
            async with db.semaphore("permits", 2, timeout=WAIT_S) as permit:
                assert leaver.is_lost and await permit.locked()
        assert outcome.error or not leaver.locked()
        leaver.lease.forget()


@scenario
async def firing_runs_once_and_its_outcome_is_recorded(db: AsyncClerk, trial: Trial):
    scheduler, observer, fences = AsyncScheduler(db), Scheduler(trial.other), []

    @scheduler.cron("0 0 29 2 *")
    async def job(run):
        fences.append(trial.other.txn(when=[run.fence]).succeeded)

    with trial.attempt():
        async with scheduler:
            await async_until(observer.jobs)
            observer.trigger("job")
            await async_until(
                lambda: "succeeded" in [each.outcome for each in observer.history("job")]
            )
        assert fences == [True]


@scenario
async def cache_catches_up(db: AsyncClerk, trial: Trial):
    trial.other.put("old", "")
    with trial.attempt() as opened:
        async with db.cache() as cache:
            trial.other.txn(then=[op.delete("old"), op.put("new", "1")])
            with trial.attempt():
                await cache.refresh()
                assert dict(cache) == {b"new": b"1"}
            trial.other.put("new", "2")
            await async_until(lambda: dict(cache.items()) == {b"new": b"2"})
    assert not isinstance(opened.error, Compacted)
