"""Regions under killed nodes, lost disks, damaged states and partitions."""

import logging

import pytest

from kvorum import Clerk, NotApplied, OutcomeUnknown, PermissionDenied, op
from kvorum.client import Credentials
from tests.cluster.harness.regions import ShardedSpace, nodes_of, shard
from tests.storage.pages import hide_rows
from tests.support.waiting import DEADLINE_S, until

pytestmark = pytest.mark.exhaustive

WRITES = 30


def test_three_splits_with_a_kill_after_each_apply_every_increment_once(make_space):
    space = make_space(4, flush_ms=100)
    workload = space.workload(4)
    for number in (4, 2, 6):
        workload.wait_for(WRITES)
        space.split(shard(number))
        victim = space.region_of(shard(number)).leader or 1
        space.cluster.kill(victim)
        workload.wait_for(WRITES)
        space.cluster.start(victim)

    assert [region.start for region in space.settled()] == [b"", *map(shard, (2, 4, 6))]
    space.check(workload)


def test_every_node_can_be_wiped_in_turn(make_space):
    space = make_space(4, flush_ms=100)
    space.split(shard(4))
    workload = space.workload(3)
    for node in space.cluster.ids:
        workload.wait_for(WRITES)
        space.repaired()
        space.wipe(node)

    space.repaired()
    space.check(workload)


def test_a_damaged_peer_is_replaced_while_its_node_keeps_running(make_space):
    space = make_space(4, flush_ms=100)
    cluster, values = space.cluster, {b"key%04d" % n: b"value%d" % n for n in range(600)}
    space.clerk.batch(op.put(key, value) for key, value in values.items())
    (region,) = space.settled()
    node = region.leader
    (state,) = cluster.data(node).glob(f"regions/{region.id}-*/data.mdb")
    until(lambda: b"value599" in state.read_bytes(), what="the keys are flushed")
    space.clerk.put("later", "")
    until(lambda: b"later" in state.read_bytes(), what="the flush is complete")
    pid = cluster.nodes[node].pid

    hide_rows(state, b"kkey0300")

    def is_found():
        with Clerk(cluster.endpoints([node]), timeout=DEADLINE_S) as clerk:
            items = clerk.space(space.name).scan("key", consistency="stale")
            assert {item.key: item.value for item in items} == values
        return cluster.has_logged(node, f"peer damaged region={region.id}")

    until(is_found, what="a read finds the damage")
    until(lambda: not list(state.parents[1].glob(f"{state.parent.name}*")), what="it is deleted")
    assert space.settled()[0].id == region.id
    assert cluster.status(node).pid == pid


def test_the_peers_of_a_dead_store_are_replaced(make_cluster):
    cluster = make_cluster(4, store_timeout_ms=1_000)
    with ShardedSpace(cluster) as space:
        space.split(shard(4))
        workload = space.workload(3)
        workload.wait_for(WRITES)
        dead = space.settled()[0].leader

        cluster.kill(dead)
        regions = space.settled(without=[dead])

        # With the new replicas, the regions survive a second loss. The system region needs `dead`.
        cluster.start(dead)
        cluster.kill(min(nodes_of(regions[0])))
        workload.wait_for(WRITES)
        space.check(workload)


@pytest.mark.parametrize(("nodes", "outcome"), [(4, "stays on node"), (5, "moved to another node")])
def test_a_move_to_a_dead_store_reports_where_the_peer_is(make_cluster, nodes, outcome):
    cluster = make_cluster(nodes, store_timeout_ms=1_000, balance=False)
    with ShardedSpace(cluster) as space:
        (region,) = space.settled()
        dead = min(set(cluster.ids) - nodes_of(region))
        cluster.kill(dead)

        with pytest.raises(NotApplied, match=outcome):
            space.admin.move_region(region.id, region.leader, dead, timeout=DEADLINE_S)


def test_a_region_is_not_discarded_until_its_dead_store_has_been_removed(make_space):
    space = make_space(3, replicas=1, balance=False)
    (region,) = space.settled()
    other = region.leader % 3 + 1
    space.cluster.kill(region.leader)

    with pytest.raises(NotApplied, match=f"node {region.leader} may still have writes"):
        space.admin.recover_region(region.id, other, empty=True)

    space.admin.remove_member(region.leader)
    assert space.admin.recover_region(region.id, other, empty=True, timeout=DEADLINE_S) > region.id


def test_a_revoked_role_is_not_honored_by_any_node(make_cluster, monkeypatch, caplog):
    cluster = make_cluster(3)
    with ShardedSpace(cluster) as space:
        space.admin.grant_permission("admins", "admin")
        space.admin.grant_permission("readers", "read", space=space.name)
        root = Credentials("root", secret=space.admin.add_user("root", roles=["admins"]))
        ann = Credentials("ann", secret=space.admin.add_user("ann"))
        space.clerk.put("key", "value")
        space.settled()
        space.admin.enable_auth()
    with Clerk(cluster.endpoints(), login=root, timeout=DEADLINE_S) as operator:
        operator.admin.grant_role("ann", "readers")
        assert [may_read(cluster, node, ann) for node in cluster.ids] == [True] * 3
        operator.admin.revoke_role("ann", "readers")
        assert [may_read(cluster, node, ann) for node in cluster.ids] == [False] * 3

        monkeypatch.setattr("kvorum.client.admin.auth.CONFIRM_TIMEOUT_S", 0.5)
        cut_off = cluster.followers()[0]
        cluster.isolate(cut_off)
        with caplog.at_level(logging.WARNING, "kvorum"):
            operator.admin.delete_user("ann")
        assert f"node {cut_off} at" in caplog.text
        with pytest.raises(OutcomeUnknown, match=f"node {cut_off} at"):
            operator.admin.enable_auth()


def may_read(cluster, node: int, login: Credentials) -> bool:
    """Return whether a node lets a user read from its own replica."""
    with Clerk(cluster.endpoints([node]), login=login, timeout=DEADLINE_S) as clerk:
        try:
            clerk.space("orders").get("key", consistency="stale")
        except PermissionDenied:
            return False
        return True
