"""AsyncClerk against a real node."""

import asyncio
import gc
import threading
from concurrent.futures import ThreadPoolExecutor
from typing import assert_type

import pytest

from kvorum import AsyncClerk, BatchFailed, ClerkClosed, TooLarge, Unavailable, op
from kvorum.actors.clerk.aio import Batcher
from kvorum.actors.clerk.connections import Connections
from kvorum.kv.clerk.op import Consistency, Item, TxnResult
from tests.client.conftest import async_runner_of, results_kept, run_in_fork
from tests.support.waiting import until

NO_SERVER = "127.0.0.1:1"
LEVELS: tuple[Consistency, ...] = ("linearizable", "stale")


def test_appends_from_many_tasks_are_applied_once_and_in_order(cluster):

    async def work(clerk: AsyncClerk, name: int) -> None:
        for number in range(10):
            await clerk.append("tasks", f"<{name}.{number}>")

    async def main() -> bytes:
        async with AsyncClerk(cluster.endpoints, timeout=30) as clerk:
            await asyncio.gather(*(work(clerk, name) for name in range(50)))
            return await clerk.get("tasks")

    result = asyncio.run(main())

    assert result.count(b"<") == 500
    for name in range(50):
        positions = [result.index(b"<%d.%d>" % (name, number)) for number in range(10)]
        assert positions == sorted(positions)


async def test_basic_methods_work(private_cluster):
    async with AsyncClerk(private_cluster.endpoints, timeout=30) as clerk:
        revision = await clerk.put("basic", "a")
        assert await clerk.append("basic", b"b") == revision + 1 == clerk.revision
        assert await clerk.get("basic") == await clerk.get("basic", consistency="stale") == b"ab"
        assert await clerk.get("no-key") == b""
        assert await clerk.get("no-key", None) is None
        assert await clerk.lookup("no-key") is None
        item = Item(b"basic", b"ab", 2, revision, revision + 1)
        assert await clerk.lookup("basic") == item
        with_revision = await clerk.call(op.with_revision(op.delete("no-key")))
        assert with_revision == (revision + 1, False)
        status = await clerk.admin.statuses()
        assert [result.name for result in status.values() if result] == ["node1"]
        with pytest.raises(TooLarge):
            await clerk.put("basic", bytes(1_600_000))


async def test_transactions_batches_and_previous_items_work(private_cluster):
    async with AsyncClerk(private_cluster.endpoints, timeout=30) as clerk:
        before = assert_type(await clerk.put("more", "1", previous=True), Item | None)
        assert before is None
        outcome = await clerk.txn(when=[op.value("more") == "1"], then=[op.increment("more")])
        assert outcome == TxnResult(succeeded=True, results=[2])
        assert [item.key for item in await clerk.sort("mor", by="mod_revision")] == [b"more"]
        assert await clerk.batch([op.increment("more"), op.append("more", "0")]) == [
            3,
            clerk.revision,
        ]
        with pytest.raises(BatchFailed) as failed:
            await clerk.batch([op.put("more", bytes(2**21)), op.get("more")])
        assert failed.value.results[1] == b"30"


def test_simultaneous_calls_are_sent_in_one_frame(cluster, monkeypatch):
    frames: list[int] = []

    async def main() -> None:
        async with AsyncClerk(cluster.endpoints, timeout=30) as clerk:
            await clerk.put("k", "v")
            send = async_runner_of(clerk).connections._send

            def count(endpoint: str, frame: bytes) -> None:
                frames.append(len(frame))
                send(endpoint, frame)

            monkeypatch.setattr(async_runner_of(clerk).connections, "_send", count)
            await asyncio.gather(*(clerk.put("k", "v") for _ in range(50)))

    asyncio.run(main())

    assert len(frames) == 1


async def test_clerks_on_one_loop_send_together(cluster, monkeypatch):
    """That way libzmq's thread wakes only once for all of their frames."""
    steps: list[str] = []

    def record(connections: Connections, step: str) -> None:
        outcome = getattr(connections, step)

        def recorded() -> object:
            steps.append(step)
            return outcome()

        monkeypatch.setattr(connections, step, recorded)

    clerks = [AsyncClerk(cluster.endpoints, timeout=30) for _ in range(5)]
    await asyncio.gather(*(clerk.put("k", "v") for clerk in clerks))
    for clerk in clerks:
        record(async_runner_of(clerk).connections, "step")
        record(async_runner_of(clerk).connections, "flush")
    await asyncio.gather(*(clerk.put("k", "v") for clerk in clerks for _ in range(3)))
    for clerk in clerks:
        clerk.close()

    assert steps[:10] == ["step"] * 5 + ["flush"] * 5  # later batches only receive


@pytest.mark.slow
async def test_every_response_is_received_without_the_timer(cluster, monkeypatch):
    """ZeroMQ signals only once for several frames, so the clerk has to look for more."""

    async def client(clerk: AsyncClerk, number: int) -> None:
        for _ in range(50):
            await clerk.put(f"received/{number}", "v")
            assert await clerk.get(f"received/{number}", consistency=LEVELS[number % 2]) == b"v"

    clerks = [AsyncClerk(cluster.endpoints, timeout=30) for _ in range(10)]
    await asyncio.gather(*(clerk.put("k", "v") for clerk in clerks))
    monkeypatch.setattr(Batcher, "_set_timer", lambda *_: None)
    clients = (client(clerks[number % 10], number) for number in range(40))
    await asyncio.wait_for(asyncio.gather(*clients), 60)
    for clerk in clerks:
        clerk.close()


def test_clerks_that_share_a_timer_keep_their_own_deadlines():

    async def main() -> list[float]:
        clerks = [AsyncClerk(NO_SERVER) for _ in range(3)]
        loop = asyncio.get_running_loop()
        started_at = loop.time()

        async def read(clerk: AsyncClerk, timeout_s: float) -> float:
            with pytest.raises(Unavailable):
                await clerk.get("k", timeout=timeout_s)
            return loop.time() - started_at

        times = (0.4, 0.1, 0.25)
        durations = await asyncio.gather(*map(read, clerks, times))
        for clerk in clerks:
            clerk.close()
        return [duration - timeout for duration, timeout in zip(durations, times, strict=True)]

    assert all(0 <= late < 5 for late in asyncio.run(main()))


async def test_a_cancelled_call_does_not_disturb_others(cluster):
    async with AsyncClerk(cluster.endpoints, timeout=30) as clerk:
        cancelled = asyncio.ensure_future(clerk.put("cancelled", "v"))
        other = clerk.submit(op.put("other", "v"))
        cancelled.cancel()
        await other
        assert await clerk.get("other") == b"v"


async def test_without_a_server_a_call_is_not_applied():
    async with AsyncClerk(NO_SERVER, timeout=0.2) as clerk:
        with pytest.raises(Unavailable):
            await clerk.put("k", "v")


async def test_a_closed_clerk_refuses_calls():
    clerk = AsyncClerk(NO_SERVER)
    waiting = clerk.submit(op.get("k"))
    clerk.close()
    clerk.close()
    with pytest.raises(ClerkClosed):
        await waiting
    with pytest.raises(ClerkClosed):
        await clerk.get("k")


def test_a_clerk_may_be_closed_after_its_event_loop():
    clerk = AsyncClerk(NO_SERVER)

    async def read() -> None:
        clerk.submit(op.get("key"))

    asyncio.run(read())
    clerk.close()


async def test_a_clerk_closed_before_its_batch_sends_nothing(cluster):
    clerk, other = (AsyncClerk(cluster.endpoints, timeout=30) for _ in range(2))
    await asyncio.gather(clerk.put("k", "v"), other.put("k", "v"))
    waiting, unaffected = clerk.submit(op.put("closed", "v")), other.submit(op.put("k", "w"))
    runner = async_runner_of(clerk)
    clerk.close()
    await unaffected
    with pytest.raises(ClerkClosed):
        await waiting
    assert await other.get("closed") == b""
    assert not runner.connections._by_endpoint, "it opened a new connection"
    other.close()


async def test_a_closed_clerk_opens_no_connection(cluster):
    """An open socket would block the termination of the shared context forever."""
    clerk, other = (AsyncClerk(cluster.endpoints, timeout=30) for _ in range(2))
    await asyncio.gather(clerk.delete("k"), other.delete("k"))
    runner = async_runner_of(clerk)
    runner.core.session()._writer.acknowledge_at = 0  # an acknowledgement is due
    runner._batcher.schedule(runner)
    clerk.close()
    await other.get("k")
    leftover = dict(runner.connections._by_endpoint)
    for connection in leftover.values():
        connection.socket.close()
    other.close()
    assert not leftover


async def test_an_idle_clerk_acknowledges_its_results(cluster):
    async with AsyncClerk(cluster.endpoints, timeout=30) as clerk:
        await clerk.put("idle", "v")
        await asyncio.to_thread(until, lambda: results_kept(async_runner_of(clerk).core) == ())
        assert async_runner_of(clerk).connections.due() == float("inf")


async def test_revoking_a_lease_reports_whether_it_was_still_alive(cluster):
    async with AsyncClerk(cluster.endpoints, timeout=30) as clerk:
        lease, lost = await clerk.lease(30), await clerk.lease(30)
        await clerk.revoke(lost)
        assert [await lease.revoke(), await lease.revoke()] == [True, False]
        assert not await lost.revoke()


def test_one_clerk_and_its_session_serve_successive_event_loops(cluster):
    clerk = AsyncClerk(cluster.endpoints, timeout=30)

    async def increment() -> tuple[int, int]:
        count = await clerk.increment("loops")
        clerk.submit(op.get("loops"))  # left pending at the end
        return count, async_runner_of(clerk).core.session().id

    counts, sessions = zip(*(asyncio.run(increment()) for _ in range(3)), strict=True)
    clerk.close()
    gc.collect()

    assert (counts, len(set(sessions))) == ((1, 2, 3), 1)


def test_one_clerk_serves_several_event_loops_at_once(cluster):
    clerk, barrier = AsyncClerk(cluster.endpoints, timeout=30), threading.Barrier(3, timeout=30)

    async def increment() -> int:
        await clerk.get("concurrent loops")
        barrier.wait()
        return await clerk.increment("concurrent loops")

    with ThreadPoolExecutor(3) as pool:
        assert sorted(pool.map(lambda _: asyncio.run(increment()), range(3))) == [1, 2, 3]
    clerk.close()


def test_a_forked_child_gets_its_own_session(cluster):
    clerk = AsyncClerk(cluster.endpoints, timeout=30)

    async def write() -> int:
        await clerk.increment("async fork")
        return async_runner_of(clerk).core.session().id

    session = asyncio.run(write())

    def child() -> None:
        assert asyncio.run(write()) != session
        clerk.close()

    assert run_in_fork(child) == 0
    assert asyncio.run(write()) == session and asyncio.run(clerk.get("async fork")) == b"3"
    clerk.close()


async def test_a_pipeline_and_a_transaction_work(cluster):
    async def copy_value(transaction) -> None:
        transaction.put("piped/copy", await transaction.get("piped"))

    async with AsyncClerk(cluster.endpoints, timeout=30) as clerk:
        async with clerk.pipeline() as pipeline:
            calls = [await pipeline.submit(op.increment("piped")) for _ in range(3)]
        assert [call.result() for call in calls] == [1, 2, 3]
        await clerk.transact(copy_value)
        assert await clerk.get_many(["piped/copy", "piped"]) == [b"3", b"3"]


async def test_concurrent_reads_of_a_transaction_see_one_revision(cluster, clerk):
    async with cluster.async_clerk(30) as db, db.transaction() as txn:

        async def read_then_write(request):
            result = clerk.call(request)
            clerk.txn(then=[op.increment("twin/a"), op.increment("twin/b")])
            await asyncio.sleep(0)
            return result

        db._transport.call = read_then_write
        first, second = await asyncio.gather(txn.get("twin/a"), txn.get("twin/b"))
        assert first == second
