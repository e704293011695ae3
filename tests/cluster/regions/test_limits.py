"""Regions that grow too large or too busy, exceed a quota, or run out of disk space."""

from contextlib import ExitStack
from itertools import pairwise

import pytest

from kvorum import OutcomeUnknown, QuotaExceeded, op
from kvorum.client import ErrorCode
from tests.cluster.harness.regions import SHARDS, ShardedSpace, shard, spread_over_shards
from tests.support.smalldisk import RESERVE_BYTES, SMALL_DISK, fill, mounted
from tests.support.waiting import pause, until

pytestmark = pytest.mark.exhaustive

REGION_BYTES, QUOTA_BYTES, VALUE = 2**20, 4 * 2**20, bytes(10_000)
LIMITS = {"region_bytes_max": REGION_BYTES, "bytes_per_space": QUOTA_BYTES, "flush_ms": 100}


@pytest.mark.slow
def test_large_regions_split_until_only_one_shard_key_is_left(make_space):
    space = make_space(3, **LIMITS)
    keys = [shard(number) + b"key" for number in range(150)]
    keys += [shard(150) + b"%03d" % number for number in range(150)]

    space.clerk.batch(op.put(key, VALUE) for key in keys)

    def are_small(regions) -> bool:
        *others, last = regions
        is_complete = sum(each.keys for each in regions) == len(keys) and last.is_indivisible
        return is_complete and all(each.size <= REGION_BYTES for each in others)

    regions = space.wait_for(are_small, "the regions are small")
    assert regions[-1].start == shard(150)
    assert all(left.end == right.start for left, right in pairwise(regions))
    assert [item.key for item in space.clerk.scan(keys_only=True)] == keys


def test_the_quota_of_a_space_covers_all_of_its_regions(make_space):
    space = make_space(3, **LIMITS)
    space.split(shard(1))
    clerk = space.clerk

    def refusal() -> ErrorCode | None:
        try:
            clerk.put(shard(0) + b"probe", "")
        except QuotaExceeded as error:
            return error.code
        except OutcomeUnknown as error:  # the clerk retried, and only the retry was refused
            if error.code is not ErrorCode.SPACE_QUOTA_EXCEEDED:
                raise
            return error.code
        return None

    large = bytes(QUOTA_BYTES // 8 + 1)
    for number in (0, 1):  # each region gets just over half of the quota
        clerk.batch(op.put(shard(number) + b"%d" % index, large) for index in range(4))

    assert until(refusal, what="the quota is enforced") is ErrorCode.SPACE_QUOTA_EXCEEDED
    assert clerk.space("").put("unsharded", "")
    assert clerk.delete_prefix(shard(1)) == 4
    until(lambda: not refusal(), what="writes work again")


def test_a_busy_region_splits_between_its_busy_keys(make_cluster):
    def work(client, number, rng):
        pause(0.01)
        spread_over_shards(client, number, rng)

    with ShardedSpace(make_cluster(3, region_load_max=1)) as space:
        workload = space.workload(4, work)

        _, right, *_ = space.wait_for(lambda regions: len(regions) > 1, "the region splits")

        assert shard(0) < right.start < shard(SHARDS)
        space.check(workload)


def test_a_split_waits_for_disk_space_and_then_finishes(make_cluster):
    cluster = make_cluster(3, start=False, **SMALL_DISK)
    with ExitStack() as stack:
        disks = [
            stack.enter_context(mounted(cluster.data(n), 4 * RESERVE_BYTES)) for n in (1, 2, 3)
        ]
        stack.callback(cluster.kill)
        cluster.start()
        space = stack.enter_context(ShardedSpace(cluster))
        keys = [shard(number) + b"key" for number in range(400)]
        space.clerk.batch(op.put(key, VALUE) for key in keys)
        space.settled()
        cluster.pause(late := cluster.followers()[0])  # holds the split up until the disks are full
        assert space.start_split(shard(200))
        for disk in disks:
            fill(disk / "ballast", 0)
        cluster.resume(late)

        until(lambda: cluster.has_logged(late, "disk full"), what="the node runs out of space")
        assert [item.key for item in space.clerk.scan()] == keys
        for disk in disks:
            (disk / "ballast").unlink()

        space.wait_for(lambda now: [each.keys for each in now] == [200, 200], "the split finishes")
        space.settled()
        assert [(item.key, item.value) for item in space.clerk.scan()] == [(k, VALUE) for k in keys]
        assert cluster.failures() == []
