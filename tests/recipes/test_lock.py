"""Locks whose holders and waiters are paused and killed."""

import asyncio
import gc
import pickle
import signal
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from datetime import timedelta
from functools import partial
from random import Random

import pytest

from kvorum import (
    AsyncClerk,
    AsyncLock,
    Clerk,
    Cluster,
    LeaseExpired,
    Lock,
    LockTimeout,
    NotApplied,
    OutcomeUnknown,
    Unavailable,
    UsageError,
    op,
)
from kvorum.jobs import AsyncQueue, Queue
from kvorum.kv.commands.transaction import Transaction
from kvorum.platforms.clocks import continuous_time
from tests.client.faults.harness import Fault, Trial
from tests.support.ports import reserve_base_port
from tests.support.waiting import async_until, until

FAULT_POINTS = range(1, 6)
"""The `report` program makes five requests."""


@pytest.mark.slow
def test_fence_stops_the_write_of_a_paused_holder(clerk, run):
    holder = run("report", "report", calls=2)  # its first request under the lock
    holder.wait()
    with clerk.lock("report") as lock:
        clerk.txn(when=[lock.fence], then=[op.append("report/checked", "new")])
        clerk.append("report/unchecked", "new")
        holder.resume()
        assert "the lock was lost" in holder.join()

    assert clerk.get("report/checked") == b"new"
    written, lost_token = clerk.get("report/unchecked").split(b"new")
    assert written == b"" and int(lost_token) < lock.token


@pytest.mark.exhaustive
@pytest.mark.parametrize("fault", [signal.SIGKILL, signal.SIGSTOP])
def test_next_client_gets_the_lock_wherever_the_holder_fails(clerk, run, fault):
    programs = {
        name: run("report", name, calls, fault)
        for calls in FAULT_POINTS
        if (name := f"{fault.name}{calls}")
    }
    for name, program in programs.items():
        program.wait()
        with clerk.lock(name, timeout=30) as lock:
            clerk.append(f"{name}/checked", f"{lock.token} ")
            program.resume()
        program.join()
        tokens = [int(token) for token in clerk.get(f"{name}/checked").split()]
        assert lock.token in tokens
        assert tokens == sorted(set(tokens))


@pytest.mark.exhaustive
def test_no_increment_is_lost_while_holders_and_the_leader_fail(cluster, clerk, run):
    random = Random(17)
    programs = [run("count", "count") for _ in range(3)]
    for fault in ("pause", "kill", "leader", "pause", "kill", "pause"):
        target = current_count(clerk) + 5
        wait_for_count(clerk, target)
        program = random.choice(programs)
        if fault == "leader":
            leader = cluster.leader()
            cluster.kill(leader)
            cluster.start(leader)
        elif fault == "kill":
            program.kill()
            programs[programs.index(program)] = run("count", "count")
        else:
            program.pause()
            wait_for_count(clerk, target + 5)  # the others make progress
            program.resume()
    for program in programs:
        program.kill()

    with clerk.lock("count"):
        tokens = [int(token) for token in clerk.get("count/tokens").split()]
        assert len(tokens) == current_count(clerk)
        assert tokens == sorted(set(tokens))


async def test_waiters_are_woken_one_at_a_time_in_order_of_arrival(cluster):
    order: list[int] = []

    async def use(waiter: CountingClerk, number: int, release: asyncio.Event) -> None:
        async with waiter.lock("order"):
            order.append(number)
            await release.wait()

    release = asyncio.Event()
    waiters = [CountingClerk(cluster.endpoints) for _ in range(5)]
    async with cluster.async_clerk(timeout=30) as clerk:
        async with clerk.lock("order"):
            tasks = []
            for number, waiter in enumerate(waiters):
                tasks.append(asyncio.create_task(use(waiter, number, release)))
                while await clerk.count("order//") < number + 2:
                    pass
        while not order:
            await clerk.get("order")
        assert [waiter.transactions for waiter in waiters] == [2, 1, 1, 1, 1]

        tasks[2].cancel()
        release.set()
        await asyncio.wait(tasks)
        assert order == [0, 1, 3, 4]
    for waiter in waiters:
        waiter.close()


def test_timeout_and_exception_both_leave_the_queue(clerk):
    with suppress(ZeroDivisionError), clerk.lock("busy"):
        with pytest.raises(TimeoutError):
            clerk.lock("busy", timeout=timedelta(seconds=0.1)).acquire()
        with pytest.raises(TimeoutError):
            clerk.lock("busy").acquire(timeout=0)
        until(lambda: clerk.count("busy//") == 1, seconds=5)  # sooner than the leases expire
        raise ZeroDivisionError
    assert clerk.count("busy//") == 0


RECIPES = {
    "lock": lambda db, name, **options: db.lock(name, **options),
    "semaphore": lambda db, name, **options: db.semaphore(name, 1, **options),
    "election": lambda db, name, **options: db.election(name, **options),
}


@pytest.mark.parametrize("wait_s", [0, 0.05])
@pytest.mark.parametrize("recipe", RECIPES.values(), ids=RECIPES)
async def test_a_busy_recipe_raises_lock_timeout(cluster, clerk, recipe, wait_s):
    with recipe(clerk, "taken"):
        with pytest.raises(LockTimeout, match="'taken'") as raised:
            recipe(clerk, "taken", timeout=wait_s).acquire()
        async with cluster.async_clerk(30) as db:
            with pytest.raises(LockTimeout):
                await recipe(db, "taken", timeout=wait_s).__aenter__()

    copy = pickle.loads(pickle.dumps(raised.value))
    assert (type(copy), str(copy)) == (LockTimeout, str(raised.value))
    assert isinstance(copy, NotApplied) and isinstance(copy, TimeoutError)


@pytest.mark.slow
@pytest.mark.parametrize("timeout", [0, 0.05])
def test_an_unreachable_cluster_is_not_reported_as_a_busy_lock(timeout):
    with Clerk(f"127.0.0.1:{reserve_base_port()}", timeout=0.2) as db, pytest.raises(Unavailable):
        db.lock("lock").acquire(timeout=timeout)


@pytest.mark.slow
def test_an_outage_during_the_wait_is_not_reported_as_a_busy_lock(monkeypatch):
    with Cluster(nodes=1) as cluster, cluster.clerk(30) as db:
        db.lock("lock", ttl=600).acquire()
        wait = Lock._wait_for_deletion

        def kill_and_wait(lock, older, after, lease, deadline):
            cluster.kill("node1")
            wait(lock, older, after, lease, deadline)

        monkeypatch.setattr(Lock, "_wait_for_deletion", kill_and_wait)
        with pytest.raises(Unavailable):
            db.lock("lock", ttl=600).acquire(timeout=3)
        cluster.start("node1")


@pytest.mark.parametrize("ttl", [2, 3600], ids=["at its next renewal", "when its turn comes"])
def test_waiter_whose_lease_has_ended_rejoins_the_queue(cluster, clerk, ttl):
    with ThreadPoolExecutor(1) as executor, cluster.clerk(timeout=30) as other:
        waiter = other.lock("late", ttl=ttl)
        with clerk.lock("late") as lock:
            waiting = executor.submit(waiter.acquire)
            until(lambda: clerk.count("late//") == 2)
            (lease,) = {item.lease for item in clerk.scan("late//")} - {lock.lease.id}
            clerk.revoke(lease)
            if ttl == 2:
                until(lambda: clerk.count("late//") == 2)
        assert waiting.result(60) > lock.token and clerk.txn(when=[waiter.fence]).succeeded
        waiter.release()


@pytest.mark.slow
async def test_an_explicit_deadline_holds_in_both_directions_during_an_outage():
    with Cluster(nodes=1) as cluster:
        async with cluster.async_clerk(60) as patient, cluster.async_clerk(0.2) as hasty:
            for db in patient, hasty:
                await db.call(AsyncQueue(db, "jobs").put_request("job")._replace(timeout=60))
            cluster.pause("node1")
            started_at = time.monotonic()
            lock = hasty.lock("long", ttl=2)
            acquiring = asyncio.create_task(lock.acquire(timeout=600))
            taking = asyncio.create_task(AsyncQueue(hasty, "jobs", ttl=2).take(timeout=600))
            with pytest.raises(TimeoutError):
                await AsyncQueue(patient, "empty").take(timeout=0.5)
            with pytest.raises(TimeoutError):
                await patient.lock("short", ttl=600).acquire(timeout=1)
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(patient.lock("cancelled", ttl=600).acquire(), 1)
            assert 2 <= time.monotonic() - started_at < 10
            cluster.resume("node1")

            assert await acquiring and not lock.is_lost
            assert not (await taking).is_lost
            await patient.put("after the abandoned writes", "")
            with cluster.clerk(60) as observer:
                await async_until(lambda: observer.count("short") + observer.count("cancel") == 0)


@pytest.mark.slow
async def test_a_short_timeout_gets_a_free_lock_and_a_ready_job_from_a_slow_cluster():
    with Cluster(nodes=1) as cluster:
        async with cluster.async_clerk(30) as db:
            await AsyncQueue(db, "jobs").put("job")
            cluster.pause("node1")
            asyncio.get_running_loop().call_later(0.7, cluster.resume, "node1")

            token, job = await asyncio.gather(
                db.lock("free").acquire(timeout=0.01), AsyncQueue(db, "jobs").take(timeout=0.01)
            )

            assert token and job.value == b"job"


@pytest.mark.slow
@pytest.mark.parametrize("recipe", [Clerk.lock, partial(Clerk.semaphore, limit=1)])
def test_the_time_limit_counts_from_the_acquisition(clerk, recipe):
    first = recipe(clerk, "hung", ttl=600, time_limit=1)
    second = recipe(clerk, "hung", ttl=2, time_limit=3)
    started_at = time.monotonic()
    first.acquire()
    second.acquire(timeout=30)

    with recipe(clerk, "hung", timeout=30):
        assert time.monotonic() - started_at >= 1 + 3
        assert first.is_lost and second.is_lost
    with pytest.raises(LeaseExpired):
        second.release()
    with pytest.raises(ValueError, match="time_limit"):
        recipe(clerk, "hung", time_limit=0)


async def test_an_async_lock_is_renewed(cluster):
    async with cluster.async_clerk(30) as db:
        lock = db.lock("renewed", ttl=2)
        await lock.acquire()
        valid_until = lock.lease._state.valid_until
        await async_until(lambda: lock.lease._state.valid_until > valid_until)


@pytest.mark.exhaustive
async def test_a_cancelled_acquire_is_undone_after_an_outage_longer_than_the_clerks_timeout():
    with Cluster(nodes=1) as cluster:
        async with cluster.async_clerk(0.1) as db:
            cluster.pause("node1")
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(db.lock("lock", ttl=600).acquire(timeout=600), 0.1)
            cluster.resume("node1")

            await db.put("after the abandoned write", "", timeout=60)
            with cluster.clerk(60) as observer:
                await async_until(lambda: not observer.leases())


def test_only_a_lock_from_a_bare_acquire_stays_held_without_a_reference(clerk):
    bare, entered = clerk.lock("bare"), clerk.lock("entered")
    bare.acquire()
    entered.__enter__()
    leases = [bare.lease._state, entered.lease._state]
    del bare, entered
    gc.collect()

    assert [lease.is_held for lease in leases] == [True, False]


def test_repr_does_not_give_up_a_lock_or_a_job_whose_renewal_is_overdue(clerk):
    queue = Queue(clerk, "repr")
    queue.put("job")
    with clerk.lock("repr", ttl=600) as lock, queue.take() as job:
        for holder, lease in (lock, lock.lease), (job, job._claim.lease):
            lease._state.valid_until = 0
            assert "lost" in repr(holder)
            lease._state.on_renewed(continuous_time())
            assert not holder.is_lost


def test_waiter_whose_key_was_deleted_rejoins_the_queue(cluster, clerk):
    with ThreadPoolExecutor(1) as executor, cluster.clerk(timeout=30) as other:
        with clerk.lock("evicted") as lock:
            clerk.put("evicted//lock/predecessor", "")
            waiting = executor.submit(other.lock("evicted").acquire)
            until(lambda: clerk.count("evicted//") == 3)
            waiters = [item for item in clerk.scan("evicted//") if item.lease != lock.lease.id]
            clerk.txn(then=[op.delete(item.key) for item in waiters])
            until(lambda: clerk.count("evicted//") == 2)
        assert waiting.result(60) > lock.token


def test_waiter_survives_compaction(cluster, clerk):
    with ThreadPoolExecutor(1) as executor, cluster.clerk(timeout=30) as other:
        with clerk.lock("long") as lock:
            waiting = executor.submit(other.lock("long").acquire)
            until(lambda: clerk.count("long//") == 2)
            clerk.admin.compact(clerk.put("long", ""))
        assert waiting.result(60) > lock.token


def test_names_never_share_keys(clerk):
    names = ["a", "a/b", "a/lock", "a/lock/b", ""]
    with ExitStack() as held:
        for name in names:
            held.enter_context(clerk.lock(name, timeout=30))
    for name in ("a/", "a//b", "/"):
        with pytest.raises(ValueError, match="must not contain //"):
            clerk.lock(name)


def test_mixing_blocking_and_async_code_never_enters_the_block(cluster, clerk):
    async_clerk = cluster.async_clerk()
    with clerk.lock("mixed"):
        with pytest.raises(TypeError, match="use AsyncLock"), Lock(async_clerk, "mixed"):
            pytest.fail("entered a lock that another client holds")
        with pytest.raises(TypeError), async_clerk.lock("mixed"):
            pytest.fail("entered a lock that another client holds")
    with pytest.raises(TypeError, match="AsyncClerk, not Clerk"):
        AsyncLock(clerk, "mixed")


def test_misuse_raises_usage_error(clerk):
    lock = clerk.with_codec("json").lock("misuse", timeout=0)
    for misuse in (lock.release, lambda: lock.fence):
        with pytest.raises(UsageError, match="<Lock 'misuse' not held>"):
            misuse()
    with lock:
        assert repr(lock) == f"<Lock 'misuse' held token={lock.token}>"
        with pytest.raises(UsageError, match="already in use"):
            lock.acquire()
        lock.release()
    with pytest.raises(UsageError):
        lock.release()
    assert lock.token < lock.acquire()
    lock.release()


class CountingClerk(AsyncClerk):
    """Counts transactions. A lock runs one when it joins the queue and one per wakeup."""

    def __init__(self, endpoints: list[str]) -> None:
        super().__init__(endpoints, timeout=30)
        self.transactions = 0
        call = self._transport.call

        def counting_call(request):
            self.transactions += isinstance(request.command, Transaction)
            return call(request)

        self._transport.call = counting_call  # type: ignore[method-assign]


def wait_for_count(clerk: Clerk, number: int) -> None:
    until(lambda: current_count(clerk) >= number)


def current_count(clerk: Clerk) -> int:
    return int(clerk.get("count/number", b"0"))


def test_acquire_without_blocking_returns_a_token_or_zero(clerk):
    first, second = clerk.lock("try"), clerk.lock("try")

    assert first.acquire(blocking=False) == first.token > 0
    assert second.acquire(blocking=False) == 0
    assert clerk.count("try//") == 1
    first.release()
    assert second.acquire(blocking=False) > first.token
    second.release()
    with pytest.raises(ValueError, match="not both"):
        first.acquire(blocking=False, timeout=1)


@pytest.mark.parametrize("recipe", RECIPES.values(), ids=RECIPES)
def test_a_failed_try_writes_nothing_that_could_be_in_the_way_of_another(private_clerk, recipe):
    with recipe(private_clerk, "tried") as holder:
        assert not recipe(private_clerk, "tried").acquire(blocking=False)
        with pytest.raises(LockTimeout):
            recipe(private_clerk, "tried").acquire(timeout=0)

        assert private_clerk.put("tried-next", "") == holder.token + 1


@pytest.mark.parametrize("expiries", [1, 2])
def test_a_free_lock_is_not_reported_as_taken_if_the_place_expires(clerk, monkeypatch, expiries):
    def expire(_clerk, lease, _deadline):
        places.append(lease.id)
        if len(places) <= expiries:
            clerk.call(op.revoke(lease))
            raise LeaseExpired("the response was slower than the TTL")

    places: list[int] = []
    monkeypatch.setattr("kvorum.client.recipes._sync.lock.renew_if_overdue", expire)
    lock = clerk.lock("slow")

    if expiries == 1:
        assert lock.acquire(blocking=False)
        lock.release()
    else:
        with pytest.raises(Unavailable, match="raise the TTL"):
            lock.acquire(blocking=False)
    assert len(places) == 2 and not clerk.count("slow//")


def test_acquire_without_blocking_does_not_hide_an_unreachable_cluster():
    with Clerk("127.0.0.1:1", timeout=0.05) as clerk, pytest.raises(ConnectionError):
        clerk.lock("try").acquire(blocking=False)


def test_semaphore_admits_a_waiter_whichever_holder_leaves(clerk):
    permits = [clerk.semaphore("permits", 3) for _ in range(6)]
    for permit in permits[:3]:
        assert not permit.locked() and permit.acquire(blocking=False)
    assert permits[3].locked() and not permits[3].acquire(blocking=False)
    assert not clerk.lock("permits").locked()
    with ThreadPoolExecutor(3) as executor:
        waiting = []
        for permit in permits[3:]:
            waiting.append(executor.submit(permit.acquire, timeout=30))
            until(lambda: clerk.count("permits//") == 3 + len(waiting))
        for leaver in 1, 0, 4:
            assert not any(each.done() for each in waiting)
            permits[leaver].release()
            assert waiting.pop(0).result()


@pytest.mark.parametrize("fault", [Fault(Unavailable), Fault(OutcomeUnknown, is_applied=True)])
def test_a_failed_release_can_be_repeated(cluster, clerk, fault):
    with cluster.clerk(timeout=30) as db:
        lock = db.lock(fault.error.__name__, ttl=600)
        lock.acquire()
        Trial(clerk, fault, position=0).attach(db)
        with pytest.raises(fault.error):
            lock.release()
        lock.release()
        assert not lock.locked()
        with pytest.raises(UsageError):
            lock.release()
