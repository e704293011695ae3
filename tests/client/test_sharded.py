"""What a clerk does when its idea of a space is wrong, or a request cannot be sharded."""

from itertools import permutations

import pytest

from kvorum import (
    Cluster,
    Compacted,
    CrossShard,
    InvalidRequest,
    NoSuchSpace,
    NotApplied,
    OutcomeUnknown,
    op,
)
from kvorum.client.admin import region_admin
from tests.support.waiting import until

pytestmark = pytest.mark.exhaustive

KEYS = [b"%04d/k" % number for number in range(2_500)]


@pytest.fixture
def clerk(cluster):
    with cluster.clerk(60) as clerk:
        clerk.create_space("sharded", sharded=True, shard_separator="/")
        yield clerk
        clerk.drop_space("sharded")
        clerk.drop_space("plain")


@pytest.mark.slow
@pytest.mark.parametrize("first", ["", "plain", "sharded"])
def test_a_transaction_can_combine_a_sharded_space_with_another(clerk, first):
    clerk.create_space("plain")
    spaces = [first, "plain" if first == "sharded" else "sharded"]

    clerk.txn(then=[op.in_space(name, op.put("a/k", first)) for name in spaces])

    values = clerk.transact(lambda txn: [txn.space(name).get("a/k", None) for name in spaces])
    assert values == [first.encode()] * 2


def test_a_cross_shard_error_names_the_shard_keys_and_gives_advice_that_fits(clerk):
    space = clerk.space("sharded")

    with pytest.raises(CrossShard, match=r"b'a/' and .*b'b/'.*without revisions"):
        space.get_many(["a/1", "b/1"], revision=1)
    with pytest.raises(CrossShard, match=r"all keys.*without revisions"):
        space.txn([op.unchanged(1)], [op.put("b/1", "")])
    with pytest.raises(CrossShard, match=r"range \[b'a', b'b'\).*cursor"):
        space.watch(prefix="a", after=1).poll(30)
    with pytest.raises(CrossShard, match=r"all keys.*without revisions"):
        space.count(revision=1)


def test_creating_an_existing_space_fails_only_if_the_options_differ(clerk):
    assert not clerk.create_space("sharded", sharded=True, shard_separator="/", replicas=3)
    with pytest.raises(InvalidRequest, match="sharded is True, not False"):
        clerk.create_space("sharded")
    with pytest.raises(InvalidRequest, match="shard_separator is b'/', not b':'"):
        clerk.create_space("sharded", sharded=True, shard_separator=":")


def test_a_clerk_notices_that_another_has_replaced_the_space(cluster, clerk):
    space, pair = clerk.space("sharded"), {"a/1": "", "b/1": ""}
    space.put("a/1", "old")
    clerk.admin.split_region("sharded", "a0")

    with cluster.clerk(60) as other:
        other.drop_space("sharded")
        with pytest.raises(NoSuchSpace):
            space.get("b/1")
        other.create_space("sharded", sharded=True)
        with pytest.raises(CrossShard):
            space.count(revision=1)
        other.drop_space("sharded")
        other.create_space("sharded")

    space.put_many(pair)
    assert space.count() == 2


@pytest.mark.slow
@pytest.mark.parametrize("reverse", [False, True])
def test_a_scan_keeps_its_revision_when_regions_split_and_merge_between_two_pages(clerk, reverse):
    space = clerk.space("sharded")
    space.batch(op.put(key, "old") for key in KEYS)
    scan = space.scan(reverse=reverse)
    items = [next(scan)]

    space.put(KEYS[1_250], "new")
    for key in (KEYS[1_200], KEYS[1_300]):
        clerk.admin.split_region("sharded", key)
    for _ in range(2):
        clerk.admin.merge_regions(*(each.id for each in clerk.admin.regions("sharded")[:2]))
    items += scan

    assert [item.key for item in items] == sorted(KEYS, reverse=reverse)
    assert {item.value for item in items} == {b"old"}


@pytest.mark.slow
def test_range_operations_combine_the_regions(clerk):
    space = clerk.space("sharded")
    space.batch(op.put(key, b"%d" % (9 - number)) for number, key in enumerate(KEYS[:9]))
    for key in (KEYS[3], KEYS[6]):
        clerk.admin.split_region("sharded", key)

    smallest = space.sort(by="value", limit=4, keys_only=True)
    assert [(item.key, item.value) for item in smallest] == [(key, b"") for key in KEYS[8:4:-1]]
    assert [item.key for item in space.scan(start=KEYS[2], limit=5)] == KEYS[2:7]
    assert (space.delete_range(KEYS[1], KEYS[7]), space.count()) == (6, 3)
    for request in (op.count(revision=1), op.sort(by="mod_revision"), op.page(revision=1)):
        with pytest.raises(CrossShard):
            space.call(request)


def test_a_new_clerk_finds_the_regions_while_the_system_region_has_no_quorum():
    with Cluster(3) as cluster, cluster.clerk(60) as clerk:
        clerk.create_space("sharded", sharded=True, replicas=1)
        clerk.space("sharded").put("k", "v")
        (region,) = clerk.admin.regions()
        for name in set(cluster.names) - {f"node{region.peers[0].node}"}:
            cluster.kill(name)

        with cluster.clerk(60) as other:
            assert other.space("sharded").get("k", consistency="stale") == b"v"
            assert other.space("sharded").increment("count") == 1


def test_a_quiet_watch_survives_a_split_after_its_start_has_been_compacted(clerk):
    clerk.create_space("plain", sharded=True, shard_separator="/", history=100)
    space = clerk.space("plain")
    with space.watch("a/") as watch:
        while clerk.admin.counters(1)["watches"] == 0:
            watch.poll(0.01)
        for _ in range(300):
            space.put("z/1", "")

        clerk.admin.split_region("plain", "m")
        space.put("a/1", "")

        assert next(watch).key == b"a/1"


def test_a_parent_is_not_recovered_while_its_children_are_running(clerk):
    (parent,) = clerk.admin.regions("sharded")
    clerk.admin.split_region("sharded", "m")

    with pytest.raises(NotApplied, match="replaced by regions that are running"):
        clerk.admin.recover_region(parent.id, 1)


@pytest.mark.parametrize("empty", [False, True])
def test_a_healthy_region_is_not_recovered(clerk, empty):
    until(lambda: clerk.admin.regions("sharded")[0].is_settled)
    (region,) = clerk.admin.regions("sharded")

    with pytest.raises(NotApplied, match="does not need recovery"):
        clerk.admin.recover_region(region.id, 1, empty=empty)


@pytest.mark.parametrize("prefix", ["", "a/"])
def test_a_watch_ends_if_its_space_is_recreated_without_sharding(clerk, prefix):
    space = clerk.space("sharded")
    space.batch(op.put(key, "") for key in KEYS)  # its revision is now ahead of the cluster's
    with space.watch(prefix) as watch:
        cursor = watch.cursor
        clerk.drop_space("sharded")
        with pytest.raises(NoSuchSpace):
            watch.poll(20)

    clerk.create_space("sharded")
    space.put("a/3", "")

    with space.watch(prefix, cursor=cursor) as watch, pytest.raises(Compacted):
        watch.poll(20)


def test_a_cursor_resumes_a_watch_only_in_its_own_space(clerk):
    clerk.create_space("plain")
    cursors = {}
    for name in ("", "sharded", "plain"):
        with clerk.space(name).watch() as watch:
            cursors[name] = watch.cursor

    for origin, name in (*permutations(cursors, 2), ("sharded", "another")):
        with pytest.raises(ValueError, match="cursor belongs to a watch in"):
            clerk.space(name).watch(cursor=cursors[origin])
    for name, cursor in cursors.items():
        clerk.space(name).put("resumed", "")
        with clerk.space(name).watch(cursor=cursor) as watch:
            assert next(watch).key == b"resumed"


def test_a_split_distinguishes_a_missing_space_from_an_unsharded_one(clerk):
    with pytest.raises(NoSuchSpace):
        clerk.admin.split_region("plain", "m")
    clerk.create_space("plain")
    with pytest.raises(NotApplied, match="only a sharded space"):
        clerk.admin.split_region("plain", "m")


@pytest.mark.parametrize(
    ("change", "error"),
    [
        (lambda admin, _: admin.split_region("sharded", "m"), NoSuchSpace),
        (lambda admin, region: admin.transfer_region(region, 1), OutcomeUnknown),
    ],
    ids=["split", "transfer"],
)
def test_a_region_change_fails_if_its_space_is_dropped_meanwhile(clerk, monkeypatch, change, error):
    clerk.space("sharded").put("k", "")
    admin = clerk.admin
    (region,) = admin.regions("sharded")
    submit = region_admin._Change.request

    def submit_and_drop(self, request):
        result = yield from submit(self, request)
        clerk.drop_space("sharded")
        return result

    monkeypatch.setattr(region_admin._Change, "request", submit_and_drop)
    with pytest.raises(error):
        change(admin, region.id)
