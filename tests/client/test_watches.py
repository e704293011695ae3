"""Watches of both clerks: progress notifications, callbacks, sharing and closing."""

import asyncio
import multiprocessing
import os
import pickle
import threading
from importlib import metadata
from queue import SimpleQueue

import pytest

from kvorum import ClerkClosed, Compacted, Event
from kvorum.client._sync.link import perform
from kvorum.client.admin.nodes import read_clients
from kvorum.client.watch import THREAD_NAME
from kvorum.kv.clerk.outcomes import NEVER
from kvorum.kv.clerk.stream import CREDIT_BYTES
from tests.client.conftest import run_in_fork
from tests.support.waiting import async_until, until

DEADLINE_S = 30.0


def test_a_watch_that_falls_behind_reports_the_last_delivered_revision(clerk):
    clerk.create_space("slow", history=2)
    space, errors = clerk.space("slow"), SimpleQueue[Exception]()
    watch = space.watch()
    space.put("a", "")
    next(watch)
    revisions = [watch.revision]
    for _ in range(8):  # the first four use up the credit
        space.put("a", bytes(CREDIT_BYTES // 4))

    watch.each(lambda event: revisions.append(event.revision), errors.put)

    error = errors.get(timeout=DEADLINE_S)
    clerk.drop_space("slow")
    assert isinstance(error, Compacted) and error.revision == revisions[-1] < error.limit
    unpickled = pickle.loads(pickle.dumps(error))  # as from a worker of a process pool
    assert (type(unpickled), str(unpickled), vars(unpickled)) == (
        Compacted,
        str(error),
        vars(error),
    )


def test_a_watch_that_resumes_from_a_cursor_has_a_revision(clerk):
    cursor = clerk.watch(key="resumed").cursor
    revision = clerk.put("resumed", "")

    with clerk.watch(key="resumed", cursor=cursor) as watch:
        assert next(watch).revision == revision <= watch.revision


def test_closing_a_watch_ends_its_iteration(clerk):
    with clerk.watch(key="quiet", progress=0.01) as watch:
        assert all(next(watch).is_progress for _ in range(3))
    assert list(watch) == []


async def test_request_progress_and_close_wake_a_waiting_task(cluster):
    async with asyncio.timeout(DEADLINE_S), cluster.async_clerk(DEADLINE_S) as clerk:
        received = asyncio.Queue[Event]()
        async with clerk.watch(key="marked").each(received.put) as watch:
            await clerk.put("marked", "1")
            assert (await received.get()).value == b"1"
            revision = await clerk.put("marked too", "")
            watch.request_progress()
            notification = await received.get()
            assert (
                notification.is_progress
                and not notification.is_delete
                and notification.revision >= revision
            )
            await clerk.delete("marked")
            assert (await received.get()).is_delete
        await asyncio.gather(*(t for t in asyncio.all_tasks() if t.get_name() == THREAD_NAME))
        timed = clerk.watch(key="marked", progress=0.01)
        assert (await anext(timed)).is_progress and (await anext(timed)).is_progress


async def test_cancelling_or_closing_a_watch_does_not_affect_identical_ones(cluster):
    async with asyncio.timeout(DEADLINE_S), cluster.async_clerk(DEADLINE_S) as clerk:
        after = await clerk.put("shared", "0")
        watches = [clerk.watch(key="shared", after=after - 1) for _ in range(3)]
        assert [(await anext(watch)).value for watch in watches] == [b"0"] * 3
        tasks = [asyncio.ensure_future(anext(watch, None)) for watch in watches]
        await clerk.get("shared")
        tasks[0].cancel()
        watches[1].close()
        await clerk.put("shared", "1")
        received = await anext(watches[0])
        assert received.value == b"1" and await asyncio.gather(*tasks[1:]) == [None, received]


def test_a_watch_does_not_join_a_call_from_a_closed_event_loop(cluster, clerk):
    after, other = clerk.put("left", ""), cluster.async_clerk(DEADLINE_S)

    async def main():
        other.watch(key="left", after=after)

    asyncio.run(main())
    other.close()
    with pytest.raises(ClerkClosed):
        asyncio.run(main())


# This runs before the next test, whose leftover watches would crowd out the listing for a minute.
def test_closing_a_watch_cancels_its_read_on_the_server(cluster, clerk):
    def is_watched() -> bool:
        watches = perform(clerk, read_clients(cluster.endpoints[0], timeout=DEADLINE_S)).watches
        return b"cancelled" in [watched.start for watched in watches]

    async def main():
        async with cluster.async_clerk(DEADLINE_S) as other:
            first, second = [await other.watch(key="cancelled") for _ in range(2)]
            waiting = asyncio.ensure_future(anext(first, None))
            assert await second.poll(0.01) is None
            await asyncio.to_thread(until, is_watched)
            first.close()
            assert await waiting is None and is_watched()
            second.close()
            await asyncio.to_thread(until, lambda: not is_watched())

    with clerk.watch(key="cancelled") as watch:
        assert watch.poll(0) is None
        until(is_watched)
    until(lambda: not is_watched())
    asyncio.run(main())


def test_an_abandoned_watch_is_closed_on_the_server(cluster, clerk):
    def is_forgotten() -> bool:
        watches = perform(clerk, read_clients(cluster.endpoints[0], timeout=DEADLINE_S)).watches
        return b"abandoned" not in [watched.start for watched in watches]

    async def main():
        async with cluster.async_clerk(DEADLINE_S) as other:
            await anext(other.watch(key="abandoned", after=after))
            await asyncio.to_thread(until, is_forgotten)

    after = clerk.put("abandoned", "") - 1
    next(clerk.watch(key="abandoned", after=after))
    asyncio.run(main())


@pytest.mark.slow
async def test_one_clerk_watches_thousands_of_keys(cluster):
    """All requests are sent in one turn, and exceed a socket's default queue."""
    async with asyncio.timeout(DEADLINE_S), cluster.async_clerk(DEADLINE_S) as clerk:
        after = await clerk.put("many", "")
        watches = [clerk.watch(key=f"many{number}", after=after) for number in range(10_000)]
        await clerk.put("many9999", "last")
        assert (await anext(watches[-1])).value == b"last"


def test_an_exception_in_a_callback_is_logged_and_the_watch_continues(cluster, clerk, caplog):
    results = SimpleQueue[float]()

    def invert(event: Event) -> None:
        results.put(1 / int(event.value or b""))

    async def main():
        async with cluster.async_clerk(DEADLINE_S) as other, other.watch("invert").each(invert):
            for value in "02":
                await other.put("invert", value)
            return [await asyncio.to_thread(results.get, timeout=DEADLINE_S) for _ in range(2)]

    with clerk.watch("invert").each(invert):
        assert asyncio.run(main()) == [0.5, 0.5]
    errors = [record.exc_info[0] for record in caplog.records if record.name == "kvorum"]
    assert errors == [ZeroDivisionError] * 2


async def test_a_watch_continues_after_an_error_that_python_cannot_format(cluster, clerk, caplog):
    seen = list[bytes]()

    def load_plugin(event: Event) -> None:
        seen.append(event.key)
        metadata.version("missing.package")

    async with cluster.async_clerk(DEADLINE_S) as other, other.watch("plugin").each(load_plugin):
        with clerk.watch("plugin").each(load_plugin):
            await other.put_many({"plugin/a": "", "plugin/b": ""})
            await async_until(lambda: caplog.text.count("in load_plugin") == 4)
    assert sorted(seen) == [b"plugin/a", b"plugin/a", b"plugin/b", b"plugin/b"]
    assert "missing.package" in caplog.text


def test_an_event_has_the_full_item_before_and_after(clerk):
    with clerk.lease(DEADLINE_S) as lease, clerk.watch(key="full", previous=True) as watch:
        items = []
        for options in ({"lease": lease}, {"ttl": 60}):
            clerk.put("full", "v", **options)
            items.append(clerk.lookup("full"))
        clerk.delete("full")
        events = [next(watch) for _ in range(3)]

    assert [event.item for event in events] == [*items, None]
    assert [event.previous for event in events] == [None, *items]


def test_an_async_watch_continues_on_the_next_event_loop_in_whole_revisions(cluster, clerk):
    other = cluster.async_clerk(DEADLINE_S)

    async def start():
        return await other.watch("batch/")

    watch = asyncio.run(start())
    clerk.put_many({"batch/a": "1", "batch/b": "2"})
    events = asyncio.run(watch.poll_batch(DEADLINE_S))
    other.close()

    assert [event.key for event in events] == [b"batch/a", b"batch/b"]


def callback_threads() -> int:
    return sum(thread.name == "kvorum-watch" for thread in threading.enumerate())


def test_callbacks_resume_in_a_child_that_never_uses_the_clerk(clerk):
    seen: list[bytes] = []

    def child() -> None:
        until(lambda: seen == [b"before", b"after"])

    with clerk.watch("reload").each(lambda event: seen.append(event.value)) as watch:
        revision = clerk.put("reload", "before")
        until(lambda: watch._checkpoint[0][2] >= revision)
        worker = multiprocessing.get_context("fork").Process(target=child)
        worker.start()
        clerk.put("reload", "after")
        worker.join()

        assert worker.exitcode == 0
        clerk.put("reload", "later")
        until(lambda: seen == [b"before", b"after", b"later"])


def test_a_child_repeats_the_revision_whose_callback_the_fork_interrupted(clerk):
    parent, seen = os.getpid(), list[bytes]()
    is_interrupted, has_forked = threading.Event(), threading.Event()

    def callback(event: Event) -> None:
        if os.getpid() == parent:
            is_interrupted.set()
            has_forked.wait(DEADLINE_S)
        seen.append(event.key)

    with clerk.watch("half/").each(callback):
        clerk.put_many({"half/a": "", "half/b": ""})
        assert is_interrupted.wait(DEADLINE_S)
        code = run_in_fork(lambda: until(lambda: seen == [b"half/a", b"half/b"]))
        has_forked.set()
    assert code == 0


def test_some_children_do_not_run_callbacks(clerk):
    codes = SimpleQueue[int]()

    def exit_with_thread_count() -> None:
        os._exit(callback_threads())

    with clerk.watch("parent only").each(print, in_children=False):
        assert run_in_fork(exit_with_thread_count) == 0
    with clerk.watch("spawn").each(lambda _: codes.put(run_in_fork(exit_with_thread_count))):
        clerk.put("spawn", "")
        assert codes.get(timeout=DEADLINE_S) == 1  # only the thread that forked


def test_a_closed_async_clerk_has_no_timer_for_its_watches(cluster):
    async def main():
        async with cluster.async_clerk(DEADLINE_S) as other, other.watch("timer") as watch:
            await other.put("timer", "")
            await anext(watch)
            (runner,) = other._transport._runners.values()
        return runner.connections.due()

    assert asyncio.run(main()) == NEVER


def test_a_watch_that_always_has_events_still_reports_progress(cluster):

    async def main():
        async with asyncio.timeout(DEADLINE_S), cluster.async_clerk(DEADLINE_S) as clerk:
            slow, fast = await clerk.watch(key="busy"), await clerk.watch(key="busy")
            slow.request_progress()
            for _ in range(100):
                await clerk.put("busy", "")
                await fast.poll()  # so the event has reached both watches
                if any(event.is_progress for event in await slow.poll_batch()):
                    return True
            return False

    assert asyncio.run(main())


async def test_a_progress_request_that_waits_behind_another_is_answered(cluster):
    async with asyncio.timeout(DEADLINE_S), cluster.async_clerk(DEADLINE_S) as clerk:
        watch = await clerk.watch(key="quiet")
        watch.request_progress()
        assert await watch.poll(0) is None
        watch.request_progress()
        assert [(await anext(watch)).is_progress for _ in range(2)] == [True, True]


def test_an_interrupted_poll_loses_no_event(clerk, monkeypatch):
    def interrupt(_):
        raise KeyboardInterrupt

    with clerk.watch(key="interrupted") as watch:
        clerk.put("interrupted", "1")
        with monkeypatch.context() as patch:
            patch.setattr("kvorum.kv.clerk.watch.make_events", interrupt)
            with pytest.raises(KeyboardInterrupt):
                watch.poll(DEADLINE_S)
        clerk.put("interrupted", "2")

        assert watch.poll(DEADLINE_S).value == b"1"
