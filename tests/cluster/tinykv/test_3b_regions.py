"""TinyKV, part 3B of test_raftstore: membership changes and splits of a sharded space's regions."""

from random import Random
from typing import Any

import pytest

from kvorum import Clerk, op
from kvorum.client._sync.link import perform
from kvorum.client.admin.nodes import read_peers
from tests.cluster.harness.generic import PARTITION_S_MAX, SNAPSHOTS
from tests.cluster.harness.links import UNRELIABLE
from tests.cluster.harness.regions import SHARDS, ShardedSpace, nodes_of, shard
from tests.support.waiting import DEADLINE_S, until

pytestmark = pytest.mark.exhaustive

STORES, WRITES = 5, 30


def generic(
    make_space,
    *,
    clients: int,
    unreliable: bool = False,
    crash: bool = False,
    partitions: bool = False,
    snapshots: bool = False,
    moves: bool = False,
    splits: bool = False,
    seed: int,
) -> None:
    """Run GenericTest on a sharded space. The faults strike while its regions are changing."""
    space: ShardedSpace = make_space(STORES, balance=False, **(SNAPSHOTS if snapshots else {}))
    cluster, rng = space.cluster, Random(seed)
    if moves and splits:
        space.split(shard(SHARDS // 2))  # a region cannot do both at once
    before = space.settled()
    first, last = before[0], before[-1]

    def has_changed(regions) -> bool:
        has_moved = not nodes_of(last) <= nodes_of(regions[-1])
        return (regions[0].id != first.id, has_moved) == (splits, moves)

    workload = space.workload(clients)
    workload.wait_for(WRITES)
    if unreliable:
        cluster.unreliable(**UNRELIABLE)
    if moves:
        assert space.start_move(last, rng)
    if splits:
        assert space.start_split(shard(2))
    if unreliable:
        cluster.links.set(cluster.links.clients(), drop=0.02, duplicate=0.02, delay_s_max=0.005)
    for _ in range(2 if partitions else 0):
        cluster.partition_at_random(rng)
        workload.wait_for(WRITES, PARTITION_S_MAX, ok=True)
    if crash:
        cluster.restart()
    cluster.heal()
    workload.wait_for(WRITES)
    cluster.links.set(cluster.links.clients())  # a listing needs a response from every node
    space.wait_for(has_changed, "the change takes effect")
    cluster.unreliable()
    space.settled()
    workload.wait_for(WRITES)
    space.check(workload)
    assert_peers_agree(space)


def assert_peers_agree(space: ShardedSpace) -> None:
    """Wait until each region's replicas have applied the same entries and hold as much data."""

    def agree(regions) -> bool:
        reports = [report for node in space.cluster.ids for report in peers_on(space, node)]
        for region in regions:
            own = [each for each in reports if each.region == region.id]
            states = {(each.applied_index, each.keys, each.size) for each in own}
            if len(own) != len(region.peers) or len(states) != 1:
                return False
        return True

    space.wait_for(agree, "the peers agree")


def peers_on(space: ShardedSpace, node: int):
    return perform(space.admin, read_peers(space.cluster.nodes[node].endpoint, timeout=DEADLINE_S))


def test_region_transfer_leader_3b(make_space):
    """A region's leadership is transferred to each of five stores in turn."""
    space = make_space(STORES, replicas=STORES, balance=False)
    (region,) = space.settled()
    for count, node in enumerate(space.cluster.ids, 1):
        space.admin.transfer_region(region.id, node, timeout=DEADLINE_S)
        assert space.clerk.increment("k") == count


@pytest.mark.slow
def test_region_basic_conf_change_3b(make_space):
    """A removed replica's data is deleted, and one that returns to its store starts afresh."""
    space = make_space(STORES, balance=False)
    (region,) = space.settled()
    home = min(nodes_of(region))
    away = min(set(space.cluster.ids) - nodes_of(region))
    (original,) = (each.peer for each in peers_on(space, home) if each.region == region.id)
    space.clerk.put("k1", "v1")

    assert space.admin.move_region(region.id, home, away, timeout=DEADLINE_S)
    directory = space.cluster.data(home) / "regions"
    until(lambda: not list(directory.glob(f"{region.id}-*")), what="the peer is deleted")
    space.clerk.put("k2", "v2")
    assert space.admin.move_region(region.id, away, home, timeout=DEADLINE_S)

    space.admin.transfer_region(region.id, home, timeout=DEADLINE_S)
    assert [item.value for item in space.clerk.scan()] == [b"v1", b"v2"]
    assert original not in {each.peer for each in peers_on(space, home)}


@pytest.mark.parametrize("replicas", [1, 2])
def test_region_conf_change_remove_leader_3b(make_space, replicas):
    """A region's leader can be removed, even if it is the only replica, or one of a pair."""
    space = make_space(STORES, replicas=replicas, balance=False)
    (region,) = space.settled()
    assert space.clerk.increment("k") == 1
    target = min(set(space.cluster.ids) - nodes_of(region))

    space.admin.move_region(region.id, region.leader, target, timeout=DEADLINE_S)

    assert nodes_of(space.settled()[0]) == nodes_of(region) - {region.leader} | {target}
    assert space.clerk.increment("k") == 2


@pytest.mark.slow
def test_one_split_3b(make_space):
    """The children cover the parent's range, and a clerk with the old route finds them."""
    space = make_space(STORES, balance=False)
    keys = [shard(number) + b"k" for number in range(SHARDS)]
    space.clerk.batch(op.put(key, key) for key in keys)
    (parent,) = space.settled()

    with Clerk(space.cluster.endpoints(), timeout=DEADLINE_S) as operator:
        assert operator.admin.split_region(space.name, shard(3) + b"rounded down")

    left, right = space.wait_for(lambda now: [each.keys for each in now] == [3, 5], "it is split")
    assert (left.start, left.end, right.start, right.end) == (b"", shard(3), shard(3), b"")
    assert left.parents == right.parents == (parent.id,)
    assert [space.clerk.get(key) for key in keys] == keys


def test_region_conf_change_recover_3b(make_space):
    generic(make_space, clients=1, crash=True, moves=True, seed=1)


def test_region_conf_change_recover_many_clients_3b(make_space):
    generic(make_space, clients=20, crash=True, moves=True, seed=2)


def test_region_conf_change_unreliable_3b(make_space):
    generic(make_space, clients=5, unreliable=True, moves=True, seed=3)


def test_region_conf_change_unreliable_recover_3b(make_space):
    generic(make_space, clients=5, unreliable=True, crash=True, moves=True, seed=4)


def test_split_recover_3b(make_space):
    generic(make_space, clients=1, crash=True, splits=True, seed=5)


def test_split_recover_many_clients_3b(make_space):
    generic(make_space, clients=20, crash=True, splits=True, seed=6)


def test_split_unreliable_3b(make_space):
    generic(make_space, clients=5, unreliable=True, splits=True, seed=7)


def test_split_unreliable_recover_3b(make_space):
    generic(make_space, clients=5, unreliable=True, crash=True, splits=True, seed=8)


ALL_FAULTS: dict[str, Any] = {
    "clients": 5,
    "unreliable": True,
    "crash": True,
    "snapshots": True,
    "moves": True,
}


def test_region_conf_change_snapshot_unreliable_recover_3b(make_space):
    generic(make_space, **ALL_FAULTS, seed=9)


def test_region_conf_change_snapshot_unreliable_recover_concurrent_partition_3b(make_space):
    generic(make_space, **ALL_FAULTS, partitions=True, seed=10)


def test_split_conf_change_snapshot_unreliable_recover_3b(make_space):
    generic(make_space, **ALL_FAULTS, splits=True, seed=11)


def test_split_conf_change_snapshot_unreliable_recover_concurrent_partition_3b(make_space):
    generic(make_space, **ALL_FAULTS, splits=True, partitions=True, seed=12)
