"""Locks whose holders and waiters are paused and killed."""

import asyncio
import signal
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from random import Random

import pytest

from kvorum import AsyncClerk, Clerk, LeaseExpired, Lock, op
from kvorum.kv.commands.transaction import Transaction
from tests.cluster.harness.cluster import until

MOMENTS = range(1, 7)
"""A program that writes under a lock makes six calls."""


def test_a_paused_holder_cannot_write_where_its_token_is_checked(clerk, run):
    """Without the check it can: two clients write as if each of them had the lock."""
    holder = run("report", "report", calls=2)  # the lease, and its place in the line
    holder.wait()
    with Lock(clerk, "report") as lock:
        clerk.txn(when=[lock.fence], then=[op.append("report/checked", "new")])
        clerk.append("report/unchecked", "new")
        holder.resume()
        assert "the lock was lost" in holder.end()

    assert clerk.get("report/checked") == b"new"
    written, lost_token = clerk.get("report/unchecked").split(b"new")
    assert written == b"" and int(lost_token) < lock.token


@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGSTOP])
def test_the_next_client_has_the_lock_whenever_its_holder_fails(clerk, run, number):
    """After each of its calls, a program is killed, or paused for longer than its lease lasts."""
    programs = {
        name: run("report", name, calls, number)
        for calls in MOMENTS
        if (name := f"{number.name}{calls}")
    }
    for name, program in programs.items():
        program.wait()
        with Lock(clerk, name, timeout=30) as lock:
            clerk.append(f"{name}/checked", f"{lock.token} ")
            program.resume()
        program.end()
        tokens = [int(token) for token in clerk.get(f"{name}/checked").split()]
        assert lock.token in tokens
        assert tokens == sorted(set(tokens))


def test_no_count_is_lost_while_programs_and_the_leader_fail(cluster, clerk, run):
    """Each reads a number under a lock, and writes the next one if the lock is still its own."""
    random = Random(17)
    programs = [run("count", "count") for _ in range(3)]
    for fault in ("pause", "kill", "leader", "pause", "kill", "pause"):
        reached = counted(clerk) + 5
        await_count(clerk, reached)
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
            await_count(clerk, reached + 5)  # the others go on
            program.resume()
    for program in programs:
        program.kill()

    with Lock(clerk, "count"):
        tokens = [int(token) for token in clerk.get("count/tokens").split()]
        assert len(tokens) == counted(clerk)
        assert tokens == sorted(set(tokens))


def test_clients_have_the_lock_in_the_order_of_their_arrival(cluster):
    """A release wakes one of them only, and one that gives up holds up nobody."""
    order: list[int] = []

    async def use(waiter: "CountingClerk", number: int, go_on: asyncio.Event) -> None:
        async with Lock(waiter, "order"):
            order.append(number)
            await go_on.wait()

    async def main() -> None:
        go_on = asyncio.Event()
        waiters = [CountingClerk(cluster.endpoints, timeout=30) for _ in range(5)]
        async with cluster.async_clerk(timeout=30) as clerk:
            async with Lock(clerk, "order"):
                tasks = []
                for number, waiter in enumerate(waiters):
                    tasks.append(asyncio.create_task(use(waiter, number, go_on)))
                    while await clerk.count("order//") < number + 2:
                        pass
            while not order:
                await clerk.get("order")
            assert [waiter.transactions for waiter in waiters] == [2, 1, 1, 1, 1]

            tasks[2].cancel()
            go_on.set()
            await asyncio.wait(tasks)
            assert order == [0, 1, 3, 4]
        for waiter in waiters:
            waiter.close()

    asyncio.run(main())


def test_waiting_ends_in_time(clerk):
    """The place in the line is given up, and so is that of a Lock whose block has failed."""
    with suppress(ZeroDivisionError), Lock(clerk, "busy"):
        with pytest.raises(TimeoutError):
            Lock(clerk, "busy", timeout=0.1).acquire()
        assert clerk.count("busy//") == 1
        raise ZeroDivisionError
    assert clerk.count("busy//") == 0


def test_a_waiter_whose_lease_has_ended_does_not_get_the_lock(cluster, clerk):
    """S5: the transaction that finds nobody before it shows also that its own place is left."""
    with cluster.clerk(timeout=30) as other, ThreadPoolExecutor(1) as others:
        with Lock(clerk, "late") as lock:
            waiting = others.submit(Lock(other, "late").acquire)
            until(lambda: clerk.count("late//") == 2)
            for item in clerk.scan("late//"):
                if item.lease != lock.lease.id:
                    clerk.revoke(item.lease)
        with pytest.raises(LeaseExpired):
            waiting.result(60)


def test_a_lock_lasts_longer_than_the_history(cluster, clerk):
    """Its waiter does not need the revisions that were forgotten meanwhile."""
    with ThreadPoolExecutor(1) as others, cluster.clerk(timeout=30) as other:
        with Lock(clerk, "long") as lock:
            waiting = others.submit(Lock(other, "long").acquire)
            until(lambda: clerk.count("long//") == 2)
            clerk.admin.compact(clerk.put("long", ""))
        assert waiting.result(60) > lock.token


def test_no_name_leads_to_the_keys_of_another(clerk):
    """A lock may be called as another one and more, or as a queue."""
    names = ["a", "a/b", "a/lock", "a/lock/b", ""]
    with ExitStack() as held:
        for name in names:
            held.enter_context(Lock(clerk, name, timeout=30))
    for name in ("a/", "a//b", "/"):
        with pytest.raises(ValueError, match="contains no //"):
            Lock(clerk, name)


class CountingClerk(AsyncClerk):
    """Counts its transactions: a Lock makes one when it joins the line, and whenever it wakes."""

    transactions = 0

    def call(self, request):
        self.transactions += isinstance(request.command, Transaction)
        return super().call(request)


def await_count(clerk: Clerk, number: int) -> None:
    """Until the programs have come so far."""
    until(lambda: counted(clerk) >= number)


def counted(clerk: Clerk) -> int:
    """How far the programs have come."""
    return int(clerk.get("count/number", b"0"))
