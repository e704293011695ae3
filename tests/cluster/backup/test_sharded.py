"""Backups of sharded spaces."""

import io
import json

import pytest

from kvorum import Clerk, ErrorCode, PermissionDenied, QuotaExceeded, Unavailable, op
from kvorum.backup.create import Backup
from kvorum.backup.file import BackupError, BackupReader
from kvorum.backup.merge import merge_backup
from kvorum.client.admin.revisions import REVISION_GAP
from kvorum.kv.commands.scan import PAGE_KEYS
from tests.cluster.backup.command import interrupt_restore, run
from tests.cluster.harness.regions import ShardedSpace, shard
from tests.support.waiting import DEADLINE_S, until

pytestmark = pytest.mark.exhaustive

SHARDS = 3 * PAGE_KEYS + 500


def fill(space: ShardedSpace) -> None:
    space.clerk.batch(op.put(shard(number) + b"key", "old") for number in range(SHARDS))


def ttls(clerk: Clerk) -> list[float]:
    return [clerk.ttl(item.key) or 0 for item in clerk.scan()]


def contents(clerk: Clerk) -> list[tuple[bytes, bytes]]:
    return [(item.key, item.value) for item in clerk.scan()]


def test_a_region_is_read_at_one_revision_although_it_splits_twice(make_cluster):
    with ShardedSpace(make_cluster(3)) as space:
        fill(space)
        expected, output, splits = contents(space.clerk), io.BytesIO(), [3_200, 2_500]

        def split_and_write(_keys: int) -> None:
            if splits:
                space.split(shard(number := splits.pop()))
                space.clerk.put(shard(number - 1) + b"key", "new")
                space.clerk.delete(shard(number) + b"key")

        with Clerk(space.cluster.endpoints(), timeout=DEADLINE_S) as clerk:
            Backup(clerk, fast=True).write(output, split_and_write)

    output.seek(0)
    assert [
        entry[:2] for block in BackupReader(output).blocks() for entry in block.items
    ] == expected


@pytest.mark.slow
def test_restore_recreates_options_regions_revisions_and_ttls(make_cluster, tmp_path, capsys):
    old, new = make_cluster(1), make_cluster(1)
    with (
        ShardedSpace(old, "first"),  # gives the next space high revisions
        ShardedSpace(old, history=5_000, value_bytes_max=100, replicas=5) as space,
        Clerk(new.endpoints(), timeout=DEADLINE_S) as restored,
    ):
        clerk, orders = space.clerk, restored.space(space.name)
        clerk.create_space("whole", sharded=True, splittable=False)
        clerk.space("whole").put_many({"a": "1", "b": "2"})
        clerk.space("").put("unsharded", "1")
        space.split(*map(shard, (1, 3)))  # the first and the third region stay empty
        clerk.admin.split_region(space.name, shard(2), keep=False)
        clerk.put(shard(1) + b"ttl", "1", ttl=600)
        until(lambda: ttls(clerk)[0] < 599, what="one region's clock runs ahead")
        revision = clerk.put(shard(3) + b"ttl", "1", ttl=300)
        before = ttls(clerk)

        assert run("create", old, tmp_path) == 0

        after = ttls(clerk)
        with (tmp_path / "backup").open("rb") as file:
            blocks = [each for each in BackupReader(file).blocks() if each.space == b"orders"]
        saved = [entry[2] / 1000 for block in blocks for entry in block.items]
        assert all(low <= ttl <= high for low, ttl, high in zip(after, saved, before, strict=True))
        capsys.readouterr()
        assert run("inspect", new, tmp_path, "--json") == 0
        assert json.loads(capsys.readouterr().out)["spaces"][2]["regions"] == 4

        assert run("restore", new, tmp_path) == 0

        assert restored.spaces() == clerk.spaces()
        starts = [region.start for region in restored.admin.regions(space.name)]
        assert starts == [b"", *map(shard, (1, 2, 3))]
        kept = [region.is_start_kept for region in restored.admin.regions(space.name)]
        assert kept == [True, True, False, True]
        for name in ("", "whole", space.name):
            assert contents(restored.space(name)) == contents(clerk.space(name))
        for item, remaining, ttl in zip(orders.scan(), ttls(orders), saved, strict=True):
            assert item.mod_revision > revision + REVISION_GAP
            assert ttl - DEADLINE_S < remaining <= ttl + 0.002
        assert run("restore", new, tmp_path) == 0


def test_a_restore_reports_a_slow_split_and_keeps_waiting(
    make_cluster, tmp_path, capsys, monkeypatch
):
    monkeypatch.setattr("kvorum.backup.sharded.NOTICE_S", 0)  # makes every split a slow one
    old, new = make_cluster(1), make_cluster(1)
    with ShardedSpace(old) as space:
        space.split(shard(1))
        assert run("create", old, tmp_path) == 0

    assert run("restore", new, tmp_path) == 0

    assert "waiting for the cluster to split space orders" in capsys.readouterr().err
    with Clerk(new.endpoints(), timeout=DEADLINE_S) as restored:
        assert [region.start for region in restored.admin.regions()] == [b"", shard(1)]


def test_an_interrupted_restore_resumes_and_a_merge_overwrites(
    make_cluster, tmp_path, capsys, monkeypatch
):
    monkeypatch.setattr("kvorum.backup.steps.BLOCKS_IN_FLIGHT", 1)  # to stop after a known block
    old, new = make_cluster(1), make_cluster(1)

    with (
        ShardedSpace(old) as space,
        Clerk(new.endpoints(), timeout=DEADLINE_S) as restored,
    ):
        fill(space)
        space.clerk.space("").put("unsharded", "1")
        space.split(shard(1_500))
        assert run("create", old, tmp_path) == 0
        orders, key = restored.space(space.name), shard(1_200) + b"key"
        interrupt_restore(new, tmp_path, when=lambda keys: keys == PAGE_KEYS)

        assert run("restore", new, tmp_path) == 0

        assert contents(orders) == contents(space.clerk)
        assert {item.version for item in orders.scan()} == {1}
        orders.put(key, "foreign")
        assert run("restore", new, tmp_path, "--force") == 0
        assert orders.get(key) == b"old"
        restored.drop_space(space.name)
        restored.create_space(space.name)
        assert run("restore", new, tmp_path, "--force") == 1
        assert "in the backup but not in the cluster" in capsys.readouterr().err


def test_restoring_a_region_adds_only_its_missing_keys(make_cluster, tmp_path, capsys):
    with ShardedSpace(make_cluster(1)) as space:
        cluster, clerk, keys = space.cluster, space.clerk, [shard(n) + b"key" for n in range(5)]
        clerk.batch(op.put(key, "old", ttl=600) for key in keys)
        clerk.space("").put(keys[1], "unsharded")
        space.split(shard(1), shard(4))
        assert run("create", cluster, tmp_path) == 0
        clerk.delete_prefix("")
        clerk.put(keys[2], "new")
        assert run("restore", cluster, tmp_path) == 1
        assert "--region" in capsys.readouterr().err
        assert run("restore", cluster, tmp_path, "--region", "99") == 1

        assert run("restore", cluster, tmp_path, "--region", str(space.region_of(keys[1]).id)) == 0

        assert "restored 2 missing keys" in capsys.readouterr().out
        assert contents(clerk) == [(keys[1], b"old"), (keys[2], b"new"), (keys[3], b"old")]
        assert [ttl > 0 for ttl in ttls(clerk)] == [True, False, True]


def test_a_forced_restore_enables_authentication_last(make_cluster, tmp_path):
    old, new = make_cluster(1), make_cluster(1)
    with ShardedSpace(old) as space:
        space.clerk.put("a/1", "old")
        space.clerk.admin.enable_auth()
    assert run("create", old, tmp_path) == 0

    with Clerk(new.endpoints(), timeout=DEADLINE_S) as anonymous:
        with (tmp_path / "backup").open("rb") as file:
            merge_backup(anonymous, BackupReader(file))
        with pytest.raises(PermissionDenied):
            anonymous.get("a")


@pytest.mark.parametrize(
    ("step", "expected"), [("_entries", "no leader"), ("_sharded_entries", "--without orders")]
)
def test_an_outage_is_not_blamed_on_the_file(
    make_cluster, tmp_path, capsys, monkeypatch, step, expected
):
    read = getattr(Backup, step)

    def fail(_request):
        raise Unavailable("no leader")

    def read_during_outage(job, clerk, name):
        monkeypatch.setattr(Clerk, "submit", staticmethod(fail))
        return read(job, clerk, name)

    monkeypatch.setattr(Backup, step, read_during_outage)
    with ShardedSpace(make_cluster(1)) as space:
        assert run("create", space.cluster, tmp_path) == 1
    assert expected in capsys.readouterr().err


def test_a_backup_waits_for_slow_regions_but_not_for_a_lost_one(make_cluster, monkeypatch):
    cluster = make_cluster(3, module="tests.cluster.harness.slow_node")
    with ShardedSpace(cluster, replicas=1) as space:
        space.clerk.put("a/1", "old")
        (region,) = space.wait_for(lambda regions: regions and regions[0].leader, "a leader")
        monkeypatch.setattr("kvorum.backup.create.CUT_S", 0.5)
        (cluster.directory / "slow").write_text("0.3")
        assert Backup(space.clerk.space("")).write(io.BytesIO(), int).spaces[1].keys == 1

        (cluster.directory / "slow").unlink()
        cluster.kill(region.leader)
        space.clerk.space("").put("system region", "has a leader")
        with Clerk(cluster.endpoints()) as clerk, pytest.raises(BackupError) as raised:
            Backup(clerk)
        assert "--without orders" in str(raised.value)


def test_a_backup_keeps_trying_while_its_user_is_banned(make_cluster, monkeypatch):
    txn = Clerk.txn
    refused_s: list[float] = []
    ban_s = 25

    def refuse_cuts(clerk, *, then, timeout):
        if timeout and sum(refused_s) < ban_s:
            refused_s.append(timeout)
            raise QuotaExceeded("banned", code=ErrorCode.SHARE_EXCEEDED)
        return txn(clerk, then=then, timeout=timeout)

    with ShardedSpace(make_cluster(1)) as space:
        space.clerk.put("a/1", "")
        monkeypatch.setattr(Clerk, "txn", refuse_cuts)
        assert Backup(space.clerk.space("")).write(io.BytesIO(), int).spaces[1].keys == 1
        assert refused_s == [10, 20]

        ban_s = 1_000
        with pytest.raises(BackupError, match="refused for minutes"):
            Backup(space.clerk.space(""))


def test_a_running_client_finds_the_regions_of_a_restored_cluster(make_cluster, tmp_path):
    """The restore gives some of the old region IDs to other ranges, and leaves others unused."""
    cluster, keys = make_cluster(1), [shard(number) + b"key" for number in range(4)]
    with ShardedSpace(cluster) as space, ShardedSpace(cluster, "dropped") as other:
        space.split(shard(1), shard(2))
        other.clerk.drop_space("dropped")
        space.split(shard(3))
        space.clerk.batch(op.put(key, key) for key in keys)
        assert run("create", cluster, tmp_path) == 0
        cluster.kill()
        cluster.remove_data()
        cluster.start()
        cluster.leader()
        assert run("restore", cluster, tmp_path) == 0

        assert space.clerk.get(keys[3]) == keys[3]
        assert contents(space.clerk) == [(key, key) for key in keys]
        assert all(space.clerk.delete(key) for key in keys)
