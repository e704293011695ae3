"""Adding backups to a location, and pruning them."""

from random import Random

import pytest

from kvorum.backup.catalog import NewBackup, choose_newest, latest_of_each_branch, list_backups
from kvorum.backup.directory import Directory
from kvorum.backup.file import BackupBlock, BackupError, BackupWriter, ShardingSummary
from kvorum.messages.backup_list import LATEST_MAX, with_backup
from tests.backup.files import Cluster, names_in, write


def test_the_newest_backups_are_kept_although_the_clock_jumps_back(cluster, tmp_path):
    added = [cluster.add(tmp_path, f"{year}-01-01") for year in (2040, 2030, 2030, 2020)]

    added[-1].prune(2)

    assert names_in(tmp_path) == {each.name for each in added[2:]}


def test_the_last_backups_of_the_latest_days_that_have_one_are_kept_too(cluster, tmp_path):
    added = [cluster.add(tmp_path, f"2020-01-0{day}") for day in (1, 2, 2, 5, 5, 9, 9, 9)]

    added[-1].prune(2, keep_daily=3)

    assert names_in(tmp_path) == {added[index].name for index in (2, 4, 6, 7)}


def test_only_intact_backups_of_the_same_cluster_are_counted_or_deleted(cluster, tmp_path):
    oldest, intact, truncated, replaced = (tmp_path / cluster.add(tmp_path).name for _ in range(4))
    truncated.write_bytes(truncated.read_bytes()[:-1])
    replaced.write_bytes((tmp_path / Cluster("bb").add(tmp_path).name).read_bytes())
    (tmp_path / "monday.kvorum").write_bytes(intact.read_bytes())
    (tmp_path / oldest.name.replace("000001", "000000")).symlink_to(intact)
    newest, before = cluster.add(tmp_path), set(tmp_path.iterdir())

    deleted, (reason,), _ = newest.prune(2)

    assert deleted == [str(oldest)]
    assert set(tmp_path.iterdir()) == before - {oldest}
    assert truncated.name in reason


def add_as_in_a_bucket(cluster, directory):
    location = Directory(directory)
    location.has_lock = False
    return directory / write(location, cluster.cut()).name


@pytest.mark.parametrize("ending", ["-20270104", "-04012027", "-2027-01-04", "-20270104T030000Z"])
def test_a_backup_with_a_date_appended_is_neither_counted_nor_deleted(cluster, tmp_path, ending):
    oldest, counted, *files = (tmp_path / cluster.add(tmp_path).name for _ in range(3))
    for file in *files, add_as_in_a_bucket(cluster, tmp_path):
        file.rename(file.with_stem(file.stem + ending))

    assert cluster.add(tmp_path).prune(2) == ([str(oldest)], [], [])
    assert counted.exists()


def test_a_buckets_backups_are_pruned_after_being_copied_to_a_directory(cluster, tmp_path):
    intact, unreadable = (add_as_in_a_bucket(cluster, tmp_path) for _ in range(2))
    unreadable.write_bytes(b"garbage")

    deleted, (reason,), _ = cluster.add(tmp_path).prune(1)

    assert deleted == [str(intact)]
    assert unreadable.name in reason


def test_a_backup_with_a_random_unique_part_is_chosen_but_never_deleted(cluster, tmp_path):
    cluster.add(tmp_path)
    file = tmp_path / cluster.add(tmp_path).name
    file = file.rename(file.with_stem(file.stem + "-5f82f0c4"))

    newest = choose_newest(list_backups(Directory(tmp_path)))
    new = cluster.add(tmp_path)
    new.prune(1)

    assert newest and newest.name == file.name
    assert "-000003-" in new.name
    assert names_in(tmp_path) == {file.name, new.name}


@pytest.mark.parametrize("fate", ["emptied", "copied", "restored from another cluster"])
def test_a_backup_that_is_not_in_the_past_is_kept_and_reported(cluster, tmp_path, fate):
    cluster.cut()
    other = {
        "emptied": Cluster(),
        "copied": cluster.copy(),
        "restored from another cluster": Cluster("aa", Cluster("bb").cut().restored_list),
    }[fate]
    original = cluster.add(tmp_path)
    Cluster("bb").add(tmp_path)

    pruned = other.add(tmp_path, "2020-01-02").prune(1)

    assert pruned == ([], [], [str(tmp_path / original.name)])
    assert len(latest_of_each_branch(list_backups(Directory(tmp_path)))) == 3


def test_a_clone_with_another_id_does_not_prune_the_backups_that_it_remembers(cluster, tmp_path):
    original = cluster.add(tmp_path)

    clone = Cluster("bb", cluster.remembered).add(tmp_path)

    assert clone.prune(1) == ([], [], [])
    assert names_in(tmp_path) == {original.name, clone.name}
    assert choose_newest(list_backups(Directory(tmp_path))) is None


def test_overlapping_runs_leave_each_other_to_the_next_run(cluster, tmp_path):
    slow, slow_header = NewBackup(Directory(tmp_path)), cluster.copy().cut()
    cluster.add(tmp_path)
    cluster.remembered = with_backup(cluster.remembered, slow_header.id, slow_header.time_ms)
    with slow.add(slow_header) as output:
        BackupWriter(output, slow_header).finish()

    assert slow.prune(1) == ([], [], [])
    assert choose_newest(list_backups(Directory(tmp_path))) is None
    assert len(cluster.add(tmp_path).prune(1).deleted) == 2


def test_a_site_that_is_lost_again_and_again_piles_up_no_files(cluster, tmp_path):
    cluster.add(tmp_path)
    for day in range(2, 7):
        restored = choose_newest(list_backups(Directory(tmp_path)))
        assert restored and restored.header.time.day == day - 1
        new = Cluster("aa", restored.header.restored_list).add(tmp_path, f"2020-01-0{day}")

        assert not new.prune(2).diverged
        assert names_in(tmp_path) == {restored.name, new.name}


def fill_list(cluster, time):
    for _ in range(LATEST_MAX):
        cluster.cut(time)


def test_a_full_list_counts_the_backups_that_it_has_forgotten(cluster, tmp_path):
    oldest_first = [cluster.add(tmp_path, f"2020-01-0{day}") for day in (1, 2, 3)]
    fill_list(cluster, "2020-02-01")
    oldest_first += [cluster.add(tmp_path, f"2020-03-0{day}") for day in (2, 1)]
    new = oldest_first[-1]

    newest = choose_newest(list_backups(Directory(tmp_path)))

    assert newest and newest.name == new.name
    for keep in 4, 3, 2, 1:
        assert new.prune(keep) == ([str(tmp_path / oldest_first[-keep - 1].name)], [], [])


def test_a_full_list_adopts_only_older_files_with_the_same_first_backup(cluster, tmp_path):
    cluster.cut()
    emptied = Cluster()
    emptied.cut()
    abandoned = cluster.copy().add(tmp_path, "2020-01-31")
    strangers = emptied.add(tmp_path, "2020-01-31"), cluster.copy().add(tmp_path, "2020-02-02")
    for _ in range(LATEST_MAX - 1):
        cluster.cut("2020-02-03")

    assert not cluster.add(tmp_path, "2020-02-01").prune(1).deleted
    pruned = cluster.add(tmp_path, "2020-02-04").prune(2)

    assert pruned.deleted == [str(tmp_path / abandoned.name)]
    assert pruned.diverged == [str(tmp_path / each.name) for each in strangers]


def test_each_branch_keeps_its_daily_backups_after_the_list_has_forgotten_them(cluster, tmp_path):
    cluster.cut()
    copy = cluster.copy()
    for time in "2020-01-02", "2020-01-03T10:00":
        cluster.add(tmp_path, time)
        copy.add(tmp_path, time)
    last_own = cluster.add(tmp_path, "2020-01-03T23:00")
    last_of_copy = copy.add(tmp_path, "2020-01-03T23:01")
    fill_list(cluster, "2020-01-04")
    new = cluster.add(tmp_path, "2020-01-04")

    new.prune(1, keep_daily=2)

    assert names_in(tmp_path) == {last_own.name, last_of_copy.name, new.name}


def test_a_clock_that_jumps_behind_a_full_list_does_not_hide_the_newest_backup(cluster, tmp_path):
    fill_list(cluster, "2020-02-01")
    cluster.cut("2020-02-01")
    previous, new = cluster.add(tmp_path, "2020-02-02"), cluster.add(tmp_path, "2001-01-01")

    newest = choose_newest(list_backups(Directory(tmp_path)))

    assert newest and newest.name == new.name
    assert not previous.prune(1).deleted


def test_partial_backups_do_not_push_out_the_last_one_that_has_their_spaces(cluster, tmp_path):
    cluster.add(tmp_path)
    complete = cluster.add(tmp_path)
    cluster.add(tmp_path, without=[b"orders"])
    partial = cluster.add(tmp_path, without=[b"orders"])

    partial.prune(1)
    assert names_in(tmp_path) == {complete.name, partial.name}

    other = cluster.add(tmp_path, without=[b"cache"])
    other.prune(1)
    assert names_in(tmp_path) == {partial.name, other.name}


def test_a_space_that_a_restore_lacked_keeps_its_last_backup(cluster, tmp_path):
    complete = cluster.add(tmp_path, "2020-01-01")
    partial = cluster.add(tmp_path, "2020-01-02", without=[b"orders"])

    for _ in range(3):
        restored = cluster.cut("2020-01-03")
        new = NewBackup(Directory(tmp_path))
        with new.add(restored) as output:
            BackupWriter(output, restored).finish()
        new.prune(1)

        assert names_in(tmp_path) == {complete.name, partial.name, new.name}


def test_a_backup_with_many_regions_is_listed(cluster, tmp_path):
    boundaries = tuple(Random(seed).randbytes(20) for seed in range(1_000))
    with NewBackup(Directory(tmp_path)).add(cluster.cut()) as output:
        writer = BackupWriter(output, cluster.cut())
        writer.add(BackupBlock(b"orders", (1, 1), ()))
        summary = writer.finish({b"orders": ShardingSummary(b"/", 3, True, boundaries)})

    assert [each.summary for each in list_backups(Directory(tmp_path))] == [summary]


def test_a_backup_that_fails_verification_leaves_no_file(cluster, tmp_path):
    new = NewBackup(Directory(tmp_path))
    with pytest.raises(BackupError, match="not a backup"), new.add(cluster.cut()) as output:
        output.write(b"garbage")

    assert list(tmp_path.iterdir()) == []


def test_another_users_partial_file_is_left_alone(cluster, tmp_path, monkeypatch):
    foreign = tmp_path / "kvorum-aa.part"
    foreign.touch(mode=0)
    monkeypatch.setattr("os.geteuid", lambda: foreign.stat().st_uid + 1)

    added = cluster.add(tmp_path)

    assert names_in(tmp_path) == {foreign.name, added.name}


def test_the_partial_file_of_a_killed_run_is_replaced(cluster, tmp_path):
    (tmp_path / "kvorum-aa.part").write_bytes(b"x" * 10_000)

    assert {cluster.add(tmp_path).name} == names_in(tmp_path)


def test_concurrent_runs_do_not_disturb_each_other(cluster, tmp_path):
    first, first_header = NewBackup(Directory(tmp_path)), cluster.cut()
    with first.add(first_header) as output:
        BackupWriter(output, first_header).finish()
        output.flush()
        other = Directory(tmp_path)
        with (
            pytest.raises(BackupError, match="another backup"),
            NewBackup(other).add(cluster.cut()),
        ):
            pass
        other.discard()
    second = cluster.add(tmp_path)

    assert first.prune(1) == ([], [], [])
    assert second.prune(1).deleted == [str(tmp_path / first.name)]
    assert first.prune(1).deleted == []
