"""The writes that locks, semaphores and elections send, and what their waiters only read."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from kvorum import Clerk, op
from kvorum.kv.clerk.core import ClerkCore
from kvorum.kv.clerk.op import Request
from kvorum.kv.commands import decode
from kvorum.kv.commands.backups import ReissueLeases
from tests.support.waiting import until

pytestmark = pytest.mark.exhaustive

TTL_S = 3_600

RECIPES = {
    "lock": lambda db: db.lock("cost", ttl=TTL_S),
    "semaphore": lambda db: db.semaphore("cost", 1, ttl=TTL_S),
    "election": lambda db: db.election("cost", "value", ttl=TTL_S),
}


@pytest.fixture(scope="module", autouse=True)
def _spaces(cluster):
    with cluster.clerk(30) as db:
        db.create_space("named")
        db.create_space("sharded", sharded=True)


@pytest.fixture
def writes(monkeypatch):
    """The names of the commands that any clerk writes to any region, without retries."""
    names, send = list[str](), ClerkCore.send_write

    def record(core, token, operation, *others: Any):  # noqa: ANN401
        names.append(type(decode(operation)).__name__)
        send(core, token, operation, *others)

    monkeypatch.setattr(ClerkCore, "send_write", record)
    return names


def wait_in_line(executor: ThreadPoolExecutor, db: Clerk, waiter):
    waiting = executor.submit(waiter.acquire, timeout=60)
    until(lambda: db.count("cost//") == 2)
    return waiting


@pytest.mark.parametrize("recipe", RECIPES)
@pytest.mark.parametrize("space", ["", "named", "sharded"])
def test_waiting_adds_no_writes(cluster, clerk, writes, recipe, space):
    join, leave = ["Transaction"], ["Revoke"]
    if space == "sharded":
        join, leave = ["Grant", "PinLease", "Transaction"], ["Revoke", "Delete"]
    with cluster.clerk(30) as other, ThreadPoolExecutor(1) as executor:
        db, waiter = clerk.space(space), RECIPES[recipe](other.space(space))
        with RECIPES[recipe](db) as holder:
            waiting = wait_in_line(executor, db, waiter)
        assert waiting.result(60) > holder.token
        waiter.release()

    assert writes == join + join + leave + leave


def test_lock_works_in_a_space_that_was_recreated_as_sharded(cluster, clerk):
    clerk.create_space("again")
    lock = clerk.space("again").lock("cost")
    with lock, cluster.clerk(30) as other:
        lock.release()
        other.drop_space("again")
        other.create_space("again", sharded=True)
    with lock:
        assert clerk.leases() == [lock.lease.id]


@pytest.mark.parametrize("space", ["", "sharded"])
def test_woken_waiter_whose_lease_was_reissued_rejoins_the_queue(clerk, space):
    db = clerk.space(space)
    db.put("cost//lock/holder", "")
    with ThreadPoolExecutor(1) as executor:
        lock = db.lock("cost", ttl=TTL_S)
        waiting = wait_in_line(executor, db, lock)
        clerk.call(Request(ReissueLeases()))
        db.delete("cost//lock/holder")
        assert waiting.result(60) and db.txn(when=[lock.fence]).succeeded
        assert clerk.keep_alive(lock.lease) == [True]
    clerk.batch(map(op.revoke, clerk.leases()))
    until(lambda: not db.count("cost//"))


async def test_acquire_that_is_cancelled_during_its_write_leaves_nothing(cluster, writes):
    async with cluster.async_clerk(30) as db:
        acquiring = asyncio.create_task(db.lock("cost", ttl=TTL_S).acquire())
        while not writes:  # noqa: ASYNC110 - cancel in the very next iteration
            await asyncio.sleep(0)
        acquiring.cancel()
        await asyncio.wait([acquiring])
        assert acquiring.cancelled() and writes == ["Transaction", "Revoke"]
        assert not await db.count("cost//") and not await db.leases()
