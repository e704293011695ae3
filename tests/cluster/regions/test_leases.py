"""Leases and recipes in a sharded space."""

import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from kvorum import Clerk, KeyNotFound, LeaseExpired, op
from kvorum.jobs import Queue, Scheduler
from tests.support.waiting import DEADLINE_S, until

pytestmark = pytest.mark.exhaustive


def merge_all(clerk):
    while len(regions := clerk.admin.regions(clerk.target.space)) > 1:
        clerk.admin.merge_regions(regions[0].id, regions[1].id)


@pytest.mark.slow
def test_a_lease_has_keys_in_several_regions_and_spaces(make_space):
    space = make_space(3)
    space.split(b"m/")
    clerk, many = space.clerk, [f"x/{number:04}" for number in range(1_100)]
    lease = clerk.grant(600)
    with Clerk(clerk.target, timeout=DEADLINE_S) as other:  # it does not know the regions
        other.batch([*(op.put(key, "", lease=lease) for key in ["k", *many]), op.put("k", "kept")])
    clerk.put_many({"a": "", "z": ""}, lease=lease)
    assert clerk.create("b", "", lease=lease)
    clerk.put("b", "new", keep_lease=True)
    clerk.txn(then=[op.in_space("", op.put("own", "", lease=lease)), op.put("c", "")])
    assert clerk.txn([op.lease("b") == lease], [op.txn(then=[op.attach("c", lease)])]).succeeded
    with pytest.raises(KeyNotFound):
        clerk.attach("missing", lease)

    keys = [b"own", *(f"orders/{key}".encode() for key in [*"abc", *many, "z"])]
    assert clerk.time_to_live(lease).keys == keys
    merge_all(clerk)
    with Clerk(clerk.target, timeout=DEADLINE_S) as other:
        info = other.time_to_live(lease)
    assert info is not None
    assert info.keys == keys
    with clerk.watch(key="z", previous=True) as watch:
        clerk.revoke(lease)
        event = watch.poll(DEADLINE_S)
    assert (event.value, event.previous.lease) == (None, lease)

    with pytest.raises(LeaseExpired):
        clerk.put_many({"a": "", "k": ""}, lease=lease)
    assert not clerk.create("k", "", lease=lease)
    assert [(item.key, item.value) for item in clerk.scan()] == [(b"k", b"kept")]


@pytest.fixture(params=[None, "/"])
def clerk(make_space, request):
    root = make_space(3).clerk.space("")
    root.create_space("recipes", sharded=True, shard_separator=request.param)
    yield root.space("recipes")
    root.drop_space("recipes")


def test_a_lock_and_its_waiter_survive_a_split_and_a_merge(clerk):
    holder, waiter = clerk.election("a/b", "first"), clerk.election("a/b", "second")
    holder.campaign()
    assert not waiter.acquire(blocking=False)
    assert clerk.count() == 1
    with ThreadPoolExecutor() as pool:
        token = pool.submit(waiter.acquire, timeout=DEADLINE_S)
        until(lambda: clerk.count() == 2)
        clerk.admin.split_region("recipes", max(item.key for item in clerk.scan()))
        assert clerk.space("").txn([holder.fence], [op.put("fenced", "")]).succeeded
        assert holder.leader() == b"first"
        merge_all(clerk)
        assert not token.done()
        holder.lease.revoke()
        assert token.result() > holder.token

    assert not clerk.space("orders").txn([holder.fence], [op.put("fenced", "")]).succeeded
    waiter.resign()
    assert not waiter.locked()
    with clerk.semaphore("s", 2), clerk.semaphore("s", 2):
        assert not clerk.semaphore("s", 2).acquire(blocking=False)


@pytest.mark.slow
@pytest.mark.parametrize("clerk", [None], indirect=True)
def test_queued_and_scheduled_jobs_run(clerk):
    queue, scheduler, has_run = Queue(clerk, "q"), Scheduler(clerk, "s"), threading.Event()
    for number in range(6):
        queue.put(str(number))
    clerk.admin.split_region("recipes", "s//job/")
    clerk.revoke(queue.take()._claim.lease)
    until(lambda: queue.counts().running == 0)
    queue.take().requeue()
    for _ in range(6):
        job = queue.take(timeout=0)
        job.done(op.append("z", job.value))
    assert clerk.get("z") == b"012345" and not any(queue.counts())

    scheduler.every(0.1, name="tick")(has_run.set)
    with scheduler:
        assert has_run.wait(DEADLINE_S)
    assert scheduler.history("tick")[0].outcome == "succeeded"
    assert len(clerk.leases()) <= 1, "only the queue's spare lease may be left"


@pytest.mark.slow
def test_a_cache_follows_splits_and_merges(make_space):
    space = make_space(3)
    clerk, keys = space.clerk, [b"a/", b"m/", b"z/"]
    space.split(b"m/")
    clerk.batch(op.put(key, "") for key in keys)
    with clerk.cache() as cache:
        for change in (lambda: space.split(b"z/"), lambda: merge_all(clerk)):
            change()
            clerk.put_many(dict.fromkeys(keys, "new"))
            cache.refresh()
            assert dict(cache) == dict.fromkeys(keys, b"new")
            clerk.delete_prefix("")
            until(lambda: not cache)
