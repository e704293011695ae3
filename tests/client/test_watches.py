"""Watches of both clerks: progress marks, callbacks, and how they end."""

import asyncio
import pickle
from queue import SimpleQueue

import pytest

from kvorum import ClerkClosed, Compacted, Event

DEADLINE_S = 30.0


def test_a_slow_watcher_is_told_how_far_it_came(clerk):
    """Also through a callback."""
    clerk.create_space("slow", history=2)
    space, errors = clerk.space("slow"), SimpleQueue[Exception]()
    watch = space.watch()
    space.put("a", "")
    next(watch)
    revision = watch.revision
    for _ in range(4):
        space.put("a", "")

    watch.each(print, errors.put)

    error = errors.get(timeout=DEADLINE_S)
    clerk.drop_space("slow")
    assert isinstance(error, Compacted) and error.revision == revision < error.limit
    sent = pickle.loads(pickle.dumps(error))  # as from a worker of a process pool
    assert (type(sent), str(sent), vars(sent)) == (Compacted, str(error), vars(error))


def test_a_closed_watch_ends_its_loop(clerk):
    """Until then it gives one mark after the other."""
    with clerk.watch(key="quiet", progress=0.01) as watch:
        assert all(next(watch).is_progress for _ in range(3))
    assert list(watch) == []


def test_marks_and_callbacks_in_asyncio(cluster):
    """A request for a mark, and close(), reach a task that waits."""

    async def program():
        async with asyncio.timeout(DEADLINE_S), cluster.async_clerk(DEADLINE_S) as clerk:
            heard = asyncio.Queue[Event]()
            async with clerk.watch(key="marked").each(heard.put) as watch:
                await clerk.put("marked", "1")
                assert (await heard.get()).value == b"1"
                revision = await clerk.put("marked too", "")
                watch.request_progress()
                mark = await heard.get()
                assert mark.is_progress and not mark.is_delete and mark.revision >= revision
                await clerk.delete("marked")
                assert (await heard.get()).is_delete
            await watch._task
            timed = clerk.watch(key="marked", progress=0.01)
            assert (await anext(timed)).is_progress and (await anext(timed)).is_progress

    asyncio.run(program())


def test_equal_watches_do_not_end_each_other(cluster):
    """They share a call: one is cancelled, one is closed, and the third hears the event."""

    async def program():
        async with asyncio.timeout(DEADLINE_S), cluster.async_clerk(DEADLINE_S) as clerk:
            after = await clerk.put("shared", "0")
            watches = [clerk.watch(key="shared", after=after - 1) for _ in range(3)]
            assert [(await anext(watch)).value for watch in watches] == [b"0"] * 3
            tasks = [asyncio.ensure_future(anext(watch, None)) for watch in watches]
            await clerk.get("shared")
            tasks[0].cancel()
            watches[1].close()
            await clerk.put("shared", "1")
            heard = await anext(watches[0])
            assert heard.value == b"1" and await asyncio.gather(*tasks[1:]) == [None, heard]

    asyncio.run(program())


def test_a_watch_does_not_share_the_call_of_a_loop_that_has_ended(cluster, clerk):
    """It would wait for ever."""
    after, other = clerk.put("left", ""), cluster.async_clerk(DEADLINE_S)

    async def program():
        other.watch(key="left", after=after)

    asyncio.run(program())
    other.close()
    with pytest.raises(ClerkClosed):
        asyncio.run(program())


def test_one_clerk_watches_thousands_of_keys(cluster):
    """Their questions leave in one turn, and are more than a socket's usual queue takes."""

    async def program():
        async with asyncio.timeout(DEADLINE_S), cluster.async_clerk(DEADLINE_S) as clerk:
            after = await clerk.put("many", "")
            watches = [clerk.watch(key=f"many{number}", after=after) for number in range(7_000)]
            await clerk.put("many6999", "last")
            assert (await anext(watches[-1])).value == b"last"

    asyncio.run(program())
