"""The cache recipe."""

import os
import signal

import pytest

from kvorum import ClerkClosed, Cluster, UsageError, op
from tests.client.conftest import run_in_fork
from tests.cluster.harness.clients import fails
from tests.support.waiting import until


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
    with pytest.raises(UsageError, match="not open"):
        cache.get("key")
    with cache:
        assert len(cache) == len(list(cache))
    with pytest.raises(ClerkClosed):
        cache.get("key")

    with cluster.clerk() as other:
        cache = other.cache().open()
    until(lambda: fails(cache.__len__))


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
