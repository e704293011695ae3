"""Adding backups to a location, and pruning them."""

from random import Random

import pytest

from kvorum.backup.catalog import NewBackup, list_backups
from kvorum.backup.directory import Directory
from kvorum.backup.file import BackupBlock, BackupError, BackupWriter, ShardingSummary
from tests.backup.files import add, header, names_in


def test_the_newest_backups_are_kept_although_the_clock_jumps_back(tmp_path):
    added = [add(tmp_path, f"{year}-01-01") for year in (2040, 2030, 2030, 2020)]

    added[-1].prune(2)

    assert names_in(tmp_path) == {each.name for each in added[2:]}


def test_the_last_backups_of_the_latest_days_that_have_one_are_kept_too(tmp_path):
    added = [add(tmp_path, f"2020-01-0{day}") for day in (1, 2, 2, 5, 5, 9, 9, 9)]

    added[-1].prune(2, keep_daily=3)

    assert names_in(tmp_path) == {added[index].name for index in (2, 4, 6, 7)}


def test_only_intact_backups_of_the_same_cluster_are_counted_or_deleted(tmp_path):
    oldest, intact, truncated, replaced = (tmp_path / add(tmp_path).name for _ in range(4))
    truncated.write_bytes(truncated.read_bytes()[:-1])
    replaced.write_bytes((tmp_path / add(tmp_path, cluster_id="bb").name).read_bytes())
    (tmp_path / "monday.kvorum").write_bytes(intact.read_bytes())
    (tmp_path / oldest.name.replace("000001", "000000")).symlink_to(intact)
    newest, before = add(tmp_path), set(tmp_path.iterdir())

    deleted, (reason,) = newest.prune(2)

    assert deleted == [str(oldest)]
    assert set(tmp_path.iterdir()) == before - {oldest}
    assert truncated.name in reason


@pytest.mark.parametrize(
    ("original", "emptied"),
    [
        ({"revision": 500}, {}),
        ({"orders": 500}, {}),
        ({"orders": 500}, {"revision": 9, "orders": 1}),
    ],
)
def test_backups_of_an_emptied_cluster_do_not_displace_those_with_its_data(
    tmp_path, original, emptied
):
    with_data = add(tmp_path, **original)
    add(tmp_path, **emptied)
    newest = add(tmp_path, **emptied)

    (reason,) = newest.prune(1).skipped

    assert names_in(tmp_path) == {with_data.name, newest.name}
    assert with_data.name in reason


def test_after_a_restore_the_backups_of_the_emptied_cluster_are_deleted_first(tmp_path):
    with_data, _, restored = (add(tmp_path, revision=revision) for revision in (500, 1, 10**12))

    restored.prune(2)

    assert names_in(tmp_path) == {with_data.name, restored.name}


def test_a_backup_with_many_regions_is_listed(tmp_path):
    boundaries = tuple(Random(seed).randbytes(20) for seed in range(1_000))
    with NewBackup(Directory(tmp_path), header()).add() as output:
        writer = BackupWriter(output, header())
        writer.add(BackupBlock(b"orders", (1, 1), ()))
        summary = writer.finish({b"orders": ShardingSummary(b"/", 3, True, boundaries)})

    assert [each.summary for each in list_backups(Directory(tmp_path))] == [summary]


def test_a_backup_that_fails_verification_leaves_no_file(tmp_path):
    new = NewBackup(Directory(tmp_path), header())
    with pytest.raises(BackupError, match="not a backup"), new.add() as output:
        output.write(b"garbage")

    assert list(tmp_path.iterdir()) == []


def test_another_users_partial_file_is_left_alone(tmp_path, monkeypatch):
    foreign = tmp_path / "kvorum-aa.part"
    foreign.touch(mode=0)
    monkeypatch.setattr("os.geteuid", lambda: foreign.stat().st_uid + 1)

    added = add(tmp_path)

    assert names_in(tmp_path) == {foreign.name, added.name}


def test_the_partial_file_of_a_killed_run_is_replaced(tmp_path):
    (tmp_path / "kvorum-aa.part").write_bytes(b"x" * 10_000)

    assert {add(tmp_path).name} == names_in(tmp_path)


def test_concurrent_runs_do_not_disturb_each_other(tmp_path):
    first = NewBackup(Directory(tmp_path), header())
    with first.add() as output:
        BackupWriter(output, header()).finish()
        output.flush()
        other = Directory(tmp_path)
        with pytest.raises(BackupError, match="another backup"), NewBackup(other, header()).add():
            pass
        other.discard()
    second = add(tmp_path, revision=2)

    assert first.prune(1) == ([], [])
    assert second.prune(1).deleted == [str(tmp_path / first.name)]
    assert first.prune(1).deleted == []
