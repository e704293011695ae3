"""The Clerk for asyncio on a real node."""

import asyncio
import gc
from typing import assert_type

import pytest

from kvorum import AsyncClerk, BatchFailed, ClerkClosed, TooLarge, Unavailable, op
from kvorum.actors.clerk.aio import Batcher
from kvorum.actors.clerk.connections import Connections
from kvorum.kv.client.op import Consistency, Item, TxnResult
from tests.client.conftest import async_runner_of, results_kept
from tests.cluster.harness.cluster import until

NO_SERVER = "127.0.0.1:1"
LEVELS: tuple[Consistency, ...] = ("linearizable", "stale")


def test_calls_of_many_tasks_are_done(cluster):
    """Each append is there once, in the order of its task."""

    async def work(clerk: AsyncClerk, name: int) -> None:
        for number in range(10):
            await clerk.append("tasks", f"<{name}.{number}>")

    async def main() -> bytes:
        async with AsyncClerk(cluster.endpoints, timeout=30) as clerk:
            await asyncio.gather(*(work(clerk, name) for name in range(50)))
            return await clerk.get("tasks")

    found = asyncio.run(main())

    assert found.count(b"<") == 500
    for name in range(50):
        places = [found.index(b"<%d.%d>" % (name, number)) for number in range(10)]
        assert places == sorted(places)


def test_every_verb_works(cluster):
    """As in the blocking clerk."""

    async def main() -> None:
        async with AsyncClerk(cluster.endpoints, timeout=30) as clerk:
            revision = await clerk.put("verbs", "a")
            assert await clerk.append("verbs", b"b") == revision + 1 == clerk.revision
            assert (
                await clerk.get("verbs") == await clerk.get("verbs", consistency="stale") == b"ab"
            )
            assert await clerk.get("no-verb") == b""
            assert await clerk.get("no-verb", None) is None
            assert await clerk.lookup("no-verb") is None
            item = Item(b"verbs", b"ab", 2, revision, revision + 1)
            assert await clerk.lookup("verbs") == item
            with_revision = await clerk.call(op.with_revision(op.delete("no-verb")))
            assert with_revision == (revision + 1, False)
            status = await clerk.admin.statuses()
            assert [found.name for found in status.values() if found] == ["node1"]
            with pytest.raises(TooLarge):
                await clerk.put("verbs", bytes(1_600_000))

    asyncio.run(main())


def test_transactions_batches_and_what_was_there_before(cluster):
    """As in the blocking clerk."""

    async def main() -> None:
        async with AsyncClerk(cluster.endpoints, timeout=30) as clerk:
            before = assert_type(await clerk.put("more", "1", previous=True), Item | None)
            assert before is None
            done = await clerk.txn(when=[op.value("more") == "1"], then=[op.increment("more")])
            assert done == TxnResult(succeeded=True, results=[2])
            assert [item.key for item in await clerk.sort("mor", by="mod_revision")] == [b"more"]
            assert await clerk.batch([op.increment("more"), op.append("more", "0")]) == [
                3,
                clerk.revision,
            ]
            with pytest.raises(BatchFailed) as failed:
                await clerk.batch([op.put("more", bytes(2**21)), op.get("more")])
            assert failed.value.results[1] == b"30"

    asyncio.run(main())


def test_simultaneous_calls_are_sent_in_one_frame(cluster, monkeypatch):
    """Tasks that run in the same pass of the event loop share it."""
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


def test_clerks_of_one_loop_send_together(cluster, monkeypatch):
    """So that libzmq's thread wakes only once for all of their frames."""
    steps: list[str] = []

    def note(connections: Connections, step: str) -> None:
        done = getattr(connections, step)

        def noted() -> object:
            steps.append(step)
            return done()

        monkeypatch.setattr(connections, step, noted)

    async def main() -> None:
        clerks = [AsyncClerk(cluster.endpoints, timeout=30) for _ in range(5)]
        await asyncio.gather(*(clerk.put("k", "v") for clerk in clerks))
        for clerk in clerks:
            note(async_runner_of(clerk).connections, "step")
            note(async_runner_of(clerk).connections, "flush")
        await asyncio.gather(*(clerk.put("k", "v") for clerk in clerks for _ in range(3)))
        for clerk in clerks:
            clerk.close()

    asyncio.run(main())

    assert steps[:10] == ["step"] * 5 + ["flush"] * 5  # later batches only listen


def test_every_answer_is_received_without_a_timer(cluster, monkeypatch):
    """ZeroMQ signals only once for several frames, so a clerk must look for others."""

    async def client(clerk: AsyncClerk, number: int) -> None:
        for _ in range(50):
            await clerk.put(f"heard/{number}", "v")
            assert await clerk.get(f"heard/{number}", consistency=LEVELS[number % 2]) == b"v"

    async def main() -> None:
        clerks = [AsyncClerk(cluster.endpoints, timeout=30) for _ in range(10)]
        await asyncio.gather(*(clerk.put("k", "v") for clerk in clerks))
        monkeypatch.setattr(Batcher, "_set_timer", lambda *_: None)
        clients = (client(clerks[number % 10], number) for number in range(40))
        await asyncio.wait_for(asyncio.gather(*clients), 60)
        for clerk in clerks:
            clerk.close()

    asyncio.run(main())


def test_deadlines_of_many_clerks_are_kept():
    """They share one timer."""

    async def main() -> list[float]:
        clerks = [AsyncClerk(NO_SERVER) for _ in range(3)]
        loop = asyncio.get_running_loop()
        began = loop.time()

        async def ask(clerk: AsyncClerk, timeout_s: float) -> float:
            with pytest.raises(Unavailable):
                await clerk.get("k", timeout=timeout_s)
            return loop.time() - began

        times = (0.4, 0.1, 0.25)
        took = await asyncio.gather(*map(ask, clerks, times))
        for clerk in clerks:
            clerk.close()
        return [ended - asked for ended, asked in zip(took, times, strict=True)]

    assert all(0 <= late < 5 for late in asyncio.run(main()))


def test_a_cancelled_call_does_not_disturb_others(cluster):
    """It may still be executed."""

    async def main() -> None:
        async with AsyncClerk(cluster.endpoints, timeout=30) as clerk:
            cancelled = asyncio.ensure_future(clerk.put("cancelled", "v"))
            other = clerk.submit(op.put("other", "v"))
            cancelled.cancel()
            await other
            assert await clerk.get("other") == b"v"

    asyncio.run(main())


def test_without_a_server_a_call_is_not_applied():
    """It ends at its deadline, although nothing was received."""

    async def main() -> None:
        async with AsyncClerk(NO_SERVER, timeout=0.2) as clerk:
            with pytest.raises(Unavailable):
                await clerk.put("k", "v")

    asyncio.run(main())


def test_a_closed_clerk_refuses_calls():
    """Waiting calls end with ClerkClosed too."""

    async def main() -> None:
        clerk = AsyncClerk(NO_SERVER)
        waiting = clerk.submit(op.get("k"))
        clerk.close()
        clerk.close()
        with pytest.raises(ClerkClosed):
            await waiting
        with pytest.raises(ClerkClosed):
            await clerk.get("k")

    asyncio.run(main())


def test_a_clerk_may_be_closed_after_its_event_loop():
    """A program that ends does so in any order."""
    clerk = AsyncClerk(NO_SERVER)

    async def ask() -> None:
        clerk.submit(op.get("key"))

    asyncio.run(ask())
    clerk.close()


def test_a_clerk_closed_before_its_batch_sends_nothing(cluster):
    """The batch is sent without it."""

    async def main() -> None:
        clerk, other = (AsyncClerk(cluster.endpoints, timeout=30) for _ in range(2))
        await asyncio.gather(clerk.put("k", "v"), other.put("k", "v"))
        waiting, going_on = clerk.submit(op.put("closed", "v")), other.submit(op.put("k", "w"))
        runner = async_runner_of(clerk)
        clerk.close()
        await going_on
        with pytest.raises(ClerkClosed):
            await waiting
        assert await other.get("closed") == b""
        assert not runner.connections._by_endpoint, "it has opened a new connection"
        other.close()

    asyncio.run(main())


def test_a_closed_clerk_opens_no_connection(cluster):
    """Else the last clerk that is closed would wait for that connection for ever."""

    async def main() -> None:
        clerk, other = (AsyncClerk(cluster.endpoints, timeout=30) for _ in range(2))
        await asyncio.gather(clerk.delete("k"), other.delete("k"))
        runner = async_runner_of(clerk)
        runner.router.session()._writer._acknowledge_at = 0  # an acknowledgement is due
        runner._batcher.schedule(runner)
        clerk.close()
        await other.get("k")
        left = dict(runner.connections._by_endpoint)
        for connection in left.values():
            connection.socket.close()
        other.close()
        assert not left

    asyncio.run(main())


def test_an_idle_clerk_acknowledges_its_results(cluster):
    """Within about a second the node can delete them; then no timer is set."""

    async def main() -> None:
        async with AsyncClerk(cluster.endpoints, timeout=30) as clerk:
            await clerk.put("idle", "v")
            await asyncio.to_thread(
                until, lambda: results_kept(async_runner_of(clerk).router) == ()
            )
            assert async_runner_of(clerk).connections.due() == float("inf")

    asyncio.run(main())


def test_the_end_of_a_lease_tells_whether_it_had_lived_until_then(cluster):
    """As with a Clerk."""

    async def main() -> None:
        async with AsyncClerk(cluster.endpoints, timeout=30) as clerk:
            lease, lost = await clerk.lease(30), await clerk.lease(30)
            await clerk.revoke(lost)
            assert [await lease.revoke(), await lease.revoke()] == [True, False]
            assert not await lost.revoke()

    asyncio.run(main())


def test_one_clerk_and_its_session_serve_successive_event_loops(cluster):
    clerk = AsyncClerk(cluster.endpoints, timeout=30)

    async def increment() -> tuple[int, int]:
        clerk.submit(op.changes(after=2**40, consistency="wait"))  # left pending at the end
        return await clerk.increment("loops"), async_runner_of(clerk).router.session().id

    counts, sessions = zip(*(asyncio.run(increment()) for _ in range(3)), strict=True)
    clerk.close()
    gc.collect()

    assert (counts, len(set(sessions))) == ((1, 2, 3), 1)
