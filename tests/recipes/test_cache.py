"""Caches that miss something, and catch up."""

import asyncio

import pytest

from kvorum import Cache, ClerkClosed, op
from tests.cluster.harness.clients import fails
from tests.cluster.harness.cluster import until


def test_a_cache_follows_its_keys(clerk):
    """It is a dict, and does not look beyond its prefix."""
    clerk.put("config/colour", "red")
    clerk.put("other", "value")
    with Cache(clerk, "config/") as cache:
        assert dict(cache) == {b"config/colour": b"red"}
        assert cache["config/colour"] == b"red" and cache.get("config/size") is None
        revision = clerk.put("config/size", "7")
        until(lambda: cache.revision >= revision)
        before = cache.items()
        clerk.delete("config/colour")
        cache.refresh()
        assert "config/colour" not in cache and list(cache.values()) == [b"7"]
        assert before == {(b"config/colour", b"red"), (b"config/size", b"7")}


def test_it_shows_whole_transactions_while_the_leader_fails(cluster, clerk):
    """Whoever looks finds two keys that are always written together equal."""
    with Cache(clerk, "pair/") as cache:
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


def test_it_reads_anew_what_it_has_missed(clerk):
    """When it was away for longer than the history lasts."""
    with Cache(clerk, "missed/") as cache:
        clerk.admin.compact(clerk.put("elsewhere", ""))
        revision = clerk.put("missed/key", "value")
        until(lambda: cache.revision >= revision)
        assert dict(cache) == {b"missed/key": b"value"}


def test_a_cache_that_follows_no_more_says_so(cluster, clerk):
    """It does not pass old values off as present ones."""
    cache = Cache(clerk)
    with pytest.raises(ClerkClosed):
        cache.get("key")
    with cache:
        assert len(cache) == len(list(cache))
    with pytest.raises(ClerkClosed):
        cache.get("key")

    with cluster.clerk() as other:
        cache = Cache(other).__enter__()
    until(lambda: fails(cache.__len__))


def test_a_cache_in_asyncio(cluster):
    """Its values are there without an await."""

    async def main() -> None:
        async with cluster.async_clerk(timeout=30) as clerk, Cache(clerk, "async/") as cache:
            await clerk.put("async/key", "value")
            await cache.refresh()
            assert cache["async/key"] == b"value"
            await clerk.delete("async/key")
            while cache:
                await clerk.get("async/key")

    asyncio.run(main())
