"""The revisions at which restored and recovered clusters start."""

import time

import pytest

from kvorum import Clerk, Compacted
from kvorum.client.admin.revisions import to_long_clock
from kvorum.cluster.recovery.rebuild import recover_cluster
from kvorum.kv.clerk.op.admin import raise_revision
from kvorum.kv.clerk.op.requests import read_changes
from kvorum.net.keys import read_key
from tests.cluster.backup.command import run
from tests.formats.contents import opened_node
from tests.support.waiting import DEADLINE_S, until

pytestmark = pytest.mark.exhaustive


def test_revisions_of_all_earlier_clusters_are_compacted(make_cluster, tmp_path):
    """The third restore goes back to the first backup, after a restore of a backup of a restore."""
    original, *replacements = (make_cluster(1) for _ in range(4))
    names, (older, newer) = ("", "a", "b", "later"), (tmp_path / "older", tmp_path / "newer")
    older.mkdir()
    newer.mkdir()
    remembered: list[tuple[str, int]] = []
    for cluster, backup in zip((original, *replacements), (None, older, newer, older), strict=True):
        with Clerk(cluster.endpoints(), timeout=DEADLINE_S) as clerk:
            assert clerk.count() == 0
            if backup:
                assert run("restore", cluster, backup) == 0
            for name in names[1:3]:
                clerk.create_space(name, sharded=True, splittable=False)
            if cluster in (original, replacements[0]):
                for name in names[:3]:
                    clerk.space(name).put("key", "saved")
                assert run("create", cluster, newer if backup else older) == 0
            clerk.create_space("later", sharded=True, splittable=False)

            for name, revision in remembered:
                with pytest.raises(Compacted):
                    clerk.space(name).call(read_changes(after=revision))

            remembered += [(name, clerk.space(name).put("key", "lost")) for name in names]
            if cluster is replacements[1]:  # its revisions jump far ahead of the clock
                clerk.drop_space("a")
                until(lambda: clerk.create_space("a", sharded=True, splittable=False))
                remembered.append(("a", clerk.space("a").put("key", "lost")))
    assert max(revision for _, revision in remembered) < 2**53
    assert max(revision for name, revision in remembered if not name) < 10**14


def test_a_new_sharded_space_starts_above_those_that_the_backup_lacks(make_cluster, tmp_path):
    original, replacement = make_cluster(1), make_cluster(1)
    with Clerk(original.endpoints(), timeout=DEADLINE_S) as clerk:
        clerk.put("key", "saved")
        assert run("create", original, tmp_path) == 0
    before_us = time.time() * 1e6
    with Clerk(replacement.endpoints(), timeout=DEADLINE_S) as clerk:
        assert clerk.count() == 0
        assert run("restore", replacement, tmp_path) == 0
        clerk.create_space("later", sharded=True)
        assert clerk.space("later").put("key", "value") > before_us


def test_a_revision_ahead_of_the_clock_is_restored_into_a_secured_cluster(make_cluster, tmp_path):
    original, *replacements = (make_cluster(1) for _ in range(3))
    with Clerk(original.endpoints(), timeout=DEADLINE_S) as clerk:
        clerk.call(raise_revision(2**55))
        clerk.put("key", "saved")
        assert run("create", original, tmp_path) == 0
        revision = clerk.put("key", "lost")
    for cluster in replacements:
        with Clerk(cluster.endpoints(), timeout=DEADLINE_S) as clerk:
            clerk.admin.add_user("ann", "password")
            assert run("restore", cluster, tmp_path) == 0
            with pytest.raises(Compacted):
                clerk.call(read_changes(after=revision))
            revision = clerk.put("key", "lost")


def test_a_second_recovery_starts_above_the_first(make_cluster, tmp_path):
    cluster, starts = make_cluster(1), []
    with Clerk(cluster.endpoints(), timeout=DEADLINE_S) as clerk:
        clerk.create_space("sharded", sharded=True)
        clerk.space("sharded").put("key", "saved")
    cluster.stop()

    for into in (tmp_path / "first", tmp_path / "second"):
        before_us = time.time() * 1e6
        recover_cluster(cluster.directory, "node1", 1, into)
        with opened_node(into / "node1", read_key(into).cluster) as machine:
            *_, successor = machine.catalog.regions.regions.values()
            starts.append((to_long_clock(machine.revision), successor.revision_offset))
            assert machine.revision < 10**14
            assert machine.catalog.backups.restore_revision > before_us

    assert all(first + 1_000 < second for first, second in zip(*starts, strict=True))

    # Skipping all microseconds since 1970 each time would soon exceed what a float holds.
    again = tmp_path / "again"
    recover_cluster(tmp_path / "second", "node1", 1, again)
    with opened_node(again / "node1", read_key(again).cluster) as machine:
        assert machine.leases.last_id < 2 * time.time() * 1e6
