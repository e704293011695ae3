"""The cache recipe."""

import asyncio
import os
import signal
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial
from types import SimpleNamespace

import pytest

from kvorum import ClerkClosed, Cluster, NoSuchSpace, UsageError, op
from kvorum.client.recipes._sync.cache import _Mirror
from tests.client.conftest import run_in_fork
from tests.cluster.harness.clients import fails
from tests.support.waiting import DEADLINE_S, until


def test_cache_follows_changes_under_its_prefix(clerk):
    clerk.put("config/colour", "red")
    clerk.put("other", "value")
    with clerk.cache("config/") as cache:
        assert dict(cache) == {b"config/colour": b"red"}
        assert cache["config/colour"] == b"red" and cache.get("config/size") is None
        revision = clerk.put("config/size", "7")
        until(lambda: cache.revision >= revision)
        before = cache.items()
        clerk.delete("config/colour")
        cache.refresh()
        assert "config/colour" not in cache and list(cache.values()) == [b"7"]
        assert before == {(b"config/colour", b"red"), (b"config/size", b"7")}


@pytest.mark.slow
def test_transactions_appear_atomically_across_a_failover(cluster, clerk):
    with clerk.cache("pair/") as cache:
        for number in range(200):
            if number == 100:
                leader = cluster.leader()
                cluster.kill(leader)
                cluster.start(leader)
            value = str(number)
            clerk.txn(then=[op.put("pair/a", value), op.put("pair/b", value)])
            assert len(set(cache.values())) <= 1
        cache.refresh()
        assert cache["pair/a"] == b"199"


def test_cache_keeps_following_after_compaction(clerk):
    with clerk.cache("missed/") as cache:
        clerk.admin.compact(clerk.put("elsewhere", ""))
        revision = clerk.put("missed/key", "value")
        until(lambda: cache.revision >= revision)
        assert dict(cache) == {b"missed/key": b"value"}


def test_cache_that_is_not_following_raises_instead_of_serving_old_data(cluster, clerk):
    cache = clerk.cache()
    with cache:
        assert len(cache) == len(list(cache))
    with pytest.raises(ClerkClosed):
        cache.get("key")

    with cluster.clerk() as other:
        cache = other.cache().open()
    until(lambda: fails(cache.__len__))


READS = {
    "getitem": lambda cache: cache["first/key"] == b"value",
    "get": lambda cache: cache.get("first/key") == b"value",
    "contains": lambda cache: "first/key" in cache,
    "len": lambda cache: len(cache) == 1,
    "keys": lambda cache: list(cache.keys()) == [b"first/key"],
    "values": lambda cache: list(cache.values()) == [b"value"],
    "items": lambda cache: list(cache.items()) == [(b"first/key", b"value")],
    "revision": lambda cache: cache.revision > 0,
    "refresh": lambda cache: cache.refresh() is None and "keys=1" in repr(cache),
}


@pytest.fixture
def started(monkeypatch):
    """The mirrors that have loaded their keys. `after_load` runs before each is returned."""
    start = _Mirror.start
    started = SimpleNamespace(mirrors=[], after_load=lambda: None)

    def record(mirror):
        started.mirrors.append(start(mirror))
        started.after_load()
        return mirror

    monkeypatch.setattr(_Mirror, "start", record)
    return started


@pytest.mark.parametrize("read", READS.values(), ids=READS)
def test_a_blocking_cache_opens_itself_on_its_first_use(clerk, read):
    with closing(clerk.cache("first/")) as cache:
        clerk.put("first/key", "value")
        assert "keys=0" in repr(cache)

        assert read(cache)

        clerk.delete("first/key")
        until(lambda: not cache)


def test_a_cache_that_has_opened_itself_can_still_be_opened_once(clerk, started):
    cache = clerk.cache("once/")
    assert not cache
    with cache, pytest.raises(UsageError, match="only once"):
        cache.open()
    assert len(started.mirrors) == 1


def test_a_cache_that_is_closed_before_or_during_its_first_use_stays_closed(clerk, started):
    before, during = clerk.cache(), clerk.cache()
    before.close()
    started.after_load = during.close

    for cache in before, during:
        with pytest.raises(ClerkClosed):
            cache.get("key")

    assert [mirror.stop_reason for mirror in started.mirrors] == ["the cache is closed"]


def test_a_first_use_that_fails_can_be_repeated(clerk):
    with closing(clerk.space("later").cache()) as cache:
        with pytest.raises(NoSuchSpace):
            cache.get("key")
        clerk.create_space("later")
        clerk.space("later").put("key", "value")

        assert cache["key"] == b"value"


def test_threads_that_race_on_the_first_use_leave_one_watch(clerk, started):
    clerk.put("race/key", "value")
    started.after_load = threading.Barrier(8, timeout=DEADLINE_S).wait

    with closing(clerk.cache("race/")) as cache, ThreadPoolExecutor(8) as pool:
        assert list(pool.map(cache.get, ["race/key"] * 8)) == [b"value"] * 8
        assert sum(not mirror.stop_reason for mirror in started.mirrors) == 1
        clerk.delete("race/key")
        until(lambda: not cache)


@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
def test_a_child_that_is_forked_during_the_first_use_opens_the_cache_itself(clerk, started):
    clerk.put("forked/key", "value")
    may_finish = threading.Event()
    started.after_load = partial(may_finish.wait, DEADLINE_S)

    def read():
        started.after_load = lambda: None
        assert cache["forked/key"] == b"value"

    with closing(clerk.cache("forked/")) as cache, ThreadPoolExecutor(1) as pool:
        first_use = pool.submit(len, cache)
        until(lambda: started.mirrors)
        code = run_in_fork(read)
        may_finish.set()
        assert (code, first_use.result()) == (0, 1)


def test_a_cache_stops_once_nothing_refers_to_it(clerk):
    def cache_threads():
        return {thread for thread in threading.enumerate() if thread.name == "kvorum-cache"}

    others = cache_threads()
    with closing(clerk.cache("dropped/")) as kept:
        assert not kept
        for _ in range(30):
            assert clerk.cache("dropped/").get("dropped/key") is None

        until(lambda: len(cache_threads() - others) == 1)
        clerk.put("dropped/key", "value")
        until(lambda: "dropped/key" in kept)


async def test_an_async_cache_stops_if_another_thread_drops_it(cluster):
    async with cluster.async_clerk(timeout=30) as clerk:
        references = [await clerk.cache("dropped/").open()]
        await references[0].refresh()
        (task,) = (task for task in asyncio.all_tasks() if task.get_name() == "kvorum-cache")

        await asyncio.to_thread(references.clear)

        await asyncio.wait_for(task, DEADLINE_S)


async def test_an_async_cache_must_be_opened(cluster):
    async with cluster.async_clerk(timeout=30) as clerk:
        with pytest.raises(UsageError, match="not open"):
            clerk.cache().get("key")


async def test_async_cache_is_read_without_await(cluster):
    async with cluster.async_clerk(timeout=30) as clerk, clerk.cache("async/") as cache:
        await clerk.put("async/key", "value")
        await cache.refresh()
        assert cache["async/key"] == b"value"
        await clerk.delete("async/key")
        while cache:
            await clerk.get("async/key")


@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
def test_first_read_in_a_forked_child_is_current(clerk):
    with clerk.cache("fork/") as cache:
        if not (child := os.fork()):
            status = 1
            try:
                clerk.put("fork/key", "child")
                status = int(cache.get("fork/key") != b"child")
            finally:
                os._exit(status)
        assert os.waitpid(child, 0)[1] == 0


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
def test_child_forked_during_an_outage_serves_the_inherited_keys_and_catches_up():
    with Cluster(1) as cluster, cluster.clerk(30) as db:
        db.put("colour", "red")
        with db.cache() as cache:
            pid = cluster._node("node1").pid
            assert pid
            cluster.pause("node1")

            def read():
                assert cache["colour"] == b"red"
                os.kill(pid, signal.SIGCONT)
                db.put("colour", "blue")
                until(lambda: cache["colour"] == b"blue")

            assert run_in_fork(read) == 0
