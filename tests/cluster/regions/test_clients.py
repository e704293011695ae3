"""Watches, TTLs and compaction in a sharded space."""

import asyncio

import pytest

from kvorum import AsyncClerk, Clerk, Compacted, CrossShard, NotApplied, op
from kvorum.kv.clerk.op.admin import compact
from tests.cluster.harness.regions import SHARDS, ShardedSpace, shard
from tests.support.waiting import DEADLINE_S, until

pytestmark = pytest.mark.exhaustive

COUNTERS = [shard(number) + b"count" for number in range(SHARDS)]
ROUNDS = 4


def write_across_two_splits(space: ShardedSpace) -> None:
    """Increment every counter `ROUNDS` times. A child of the first split splits again."""
    for split in (None, shard(4), shard(2), None):
        space.clerk.batch(map(op.increment, COUNTERS))
        if split:
            space.split(split)


def assert_complete(events) -> None:
    for key in COUNTERS:
        assert [int(each.value) for each in events if each.key == key] == [*range(1, ROUNDS + 1)]


@pytest.mark.parametrize("consumed", [0, SHARDS + 3, 2 * SHARDS + 5])
def test_a_watch_that_lags_by_two_splits_misses_nothing(make_space, consumed):
    """After `consumed` events, a clerk that has never seen the regions resumes from the cursor."""
    space = make_space(3)
    with space.clerk.watch() as watch:
        write_across_two_splits(space)
        events = [watch.poll(DEADLINE_S) for _ in range(consumed)]
        cursor = watch.cursor

    with (
        Clerk(space.cluster.endpoints(), timeout=DEADLINE_S) as clerk,
        clerk.space(space.name).watch(cursor=cursor) as watch,
    ):
        events += [watch.poll(DEADLINE_S) for _ in range(ROUNDS * SHARDS - consumed)]
        watch.request_progress()
        following = watch.poll(DEADLINE_S)
    assert following is not None
    assert following.is_progress, "an event was repeated"
    assert_complete(events)


@pytest.mark.slow
def test_an_async_watch_that_lags_by_two_splits_misses_nothing(make_space):
    space = make_space(3)

    async def watch_and_resume():
        async with AsyncClerk(space.cluster.endpoints(), timeout=DEADLINE_S) as root:
            clerk = root.space(space.name)
            async with clerk.watch() as watch:
                write_across_two_splits(space)
                events = [await watch.poll(DEADLINE_S) for _ in range(2 * SHARDS + 1)]
                cursor = watch.cursor
            async with clerk.watch(cursor=cursor) as watch:
                while len(events) < ROUNDS * SHARDS:
                    events.append(await watch.poll(DEADLINE_S))
            return events

    assert_complete(asyncio.run(watch_and_resume()))


@pytest.mark.slow
def test_keys_keep_their_deadlines_across_a_split(make_space):
    space = make_space(3)
    clerk, lasting = space.clerk, [shard(0) + b"long", shard(1) + b"long"]
    clerk.batch(op.put(key, "", ttl=600) for key in lasting)
    until(lambda: clerk.ttl(lasting[0]) < 599.9, what="the region's clock advances")
    before = [clerk.lookup(key) for key in lasting]
    clerk.batch(op.put(shard(number) + b"short", "", ttl=1) for number in range(2))

    space.split(shard(1))

    until(lambda: clerk.count() == len(lasting), what="the short TTLs expire in both children")
    assert list(clerk.scan()) == before
    assert all(500 < clerk.ttl(key) < 599 for key in lasting)


def test_compaction_is_refused_with_an_alternative(make_space):
    space = make_space(3)
    clerk, unsharded = space.clerk, space.clerk.space("")
    old, new = unsharded.put("key", "old"), unsharded.put("key", "new")
    with pytest.raises(NotApplied, match="history_ms"):
        clerk.admin.compact(new)
    for request in (compact(new), op.txn(then=[compact(new)])):
        with pytest.raises(CrossShard):
            clerk.call(request)
    assert unsharded.get("key", revision=old) == b"old"


def test_a_space_that_cannot_split_is_compacted_on_its_own(make_space):
    unsharded = make_space(3).clerk.space("")
    unsharded.create_space("events", sharded=True, splittable=False)
    clerk = unsharded.space("events")
    kept, _ = unsharded.put("key", "old"), unsharded.put("key", "new")
    first, second, third = (clerk.put("key", value) for value in "123")

    clerk.admin.compact(second)
    with pytest.raises(Compacted):
        clerk.get("key", revision=first)
    assert clerk.get("key", revision=second) == b"2"

    with Clerk(clerk.target, timeout=DEADLINE_S) as other:  # it does not know the space is sharded
        assert other.space("events").call(compact(third)) is True
    with pytest.raises(Compacted):
        clerk.get("key", revision=second)
    assert unsharded.get("key", revision=kept) == b"old"
    unsharded.drop_space("events")
