"""Adding backups to a location, and pruning them."""

from random import Random

import pytest

from kvorum.backup.catalog import NewBackup, choose_newest, latest_of_each_lineage, list_backups
from kvorum.backup.directory import Directory
from kvorum.backup.file import BackupBlock, BackupError, BackupWriter, ShardingSummary
from tests.backup.files import add, header, names_in


def test_the_newest_backups_are_kept_although_the_clock_jumps_back(tmp_path):
    added = [
        add(tmp_path, f"{year}-01-01", clock_ms=clock)
        for clock, year in enumerate((2040, 2030, 2030, 2020))
    ]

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

    deleted, (reason,), _ = newest.prune(2)

    assert deleted == [str(oldest)]
    assert set(tmp_path.iterdir()) == before - {oldest}
    assert truncated.name in reason


@pytest.mark.parametrize(
    "later",
    [
        pytest.param({"lineage": 2, "clock_ms": 900, "revision": 10**12}, id="emptied"),
        pytest.param({"clock_ms": 5, "revision": 10**12}, id="rolled back, and written to"),
        pytest.param({"clock_ms": 900, "revision": 6}, id="rolled back, and left running"),
    ],
)
def test_a_backup_that_is_not_in_the_past_is_kept_and_reported(tmp_path, later):
    original = add(tmp_path, clock_ms=500, revision=7)
    add(tmp_path, cluster_id="bb")

    pruned = add(tmp_path, "2020-01-02", **later).prune(1)

    assert pruned == ([], [], [str(tmp_path / original.name)])
    latest = latest_of_each_lineage(list_backups(Directory(tmp_path)))
    assert len(latest) == 3


def test_a_backup_that_a_concurrent_run_has_added_is_not_reported(tmp_path):
    slow = NewBackup(Directory(tmp_path))
    add(tmp_path, clock_ms=2)
    with slow.add(header(clock_ms=1)) as output:
        BackupWriter(output, header(clock_ms=1)).finish()

    assert slow.prune(1) == ([], [], [])


def test_a_site_that_is_lost_again_and_again_piles_up_no_files(tmp_path):
    add(tmp_path, "2020-01-01", lineage=0, revision=9)  # a prerelease file
    for day in range(2, 7):
        restored = choose_newest(list_backups(Directory(tmp_path)))
        assert restored and restored.header.time.day == day - 1
        new = add(tmp_path, f"2020-01-0{day}", lineage=day, restored=f"2020-01-0{day - 1}")

        assert not new.prune(2).diverged
        assert names_in(tmp_path) == {restored.name, new.name}


def test_partial_backups_do_not_push_out_the_last_one_that_has_their_spaces(tmp_path):
    add(tmp_path)
    complete = add(tmp_path)
    add(tmp_path, without=[b"orders"])
    partial = add(tmp_path, without=[b"orders"])

    partial.prune(1)
    assert names_in(tmp_path) == {complete.name, partial.name}

    other = add(tmp_path, without=[b"cache"])
    other.prune(1)
    assert names_in(tmp_path) == {partial.name, other.name}


def test_a_space_that_a_restore_lacked_keeps_its_last_backup(tmp_path):
    complete = add(tmp_path, "2020-01-01")
    partial = add(tmp_path, "2020-01-02", without=[b"orders"])

    restored = header("2020-01-03", lineage=2, restored="2020-01-02")

    for _ in range(3):
        new = NewBackup(Directory(tmp_path))
        with new.add(restored) as output:
            BackupWriter(output, restored).finish()
        new.prune(1)

        assert names_in(tmp_path) == {complete.name, partial.name, new.name}


def test_a_backup_with_many_regions_is_listed(tmp_path):
    boundaries = tuple(Random(seed).randbytes(20) for seed in range(1_000))
    with NewBackup(Directory(tmp_path)).add(header()) as output:
        writer = BackupWriter(output, header())
        writer.add(BackupBlock(b"orders", (1, 1), ()))
        summary = writer.finish({b"orders": ShardingSummary(b"/", 3, True, boundaries)})

    assert [each.summary for each in list_backups(Directory(tmp_path))] == [summary]


def test_a_backup_that_fails_verification_leaves_no_file(tmp_path):
    new = NewBackup(Directory(tmp_path))
    with pytest.raises(BackupError, match="not a backup"), new.add(header()) as output:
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
    first = NewBackup(Directory(tmp_path))
    with first.add(header()) as output:
        BackupWriter(output, header()).finish()
        output.flush()
        other = Directory(tmp_path)
        with pytest.raises(BackupError, match="another backup"), NewBackup(other).add(header()):
            pass
        other.discard()
    second = add(tmp_path, revision=2)

    assert first.prune(1) == ([], [], [])
    assert second.prune(1).deleted == [str(tmp_path / first.name)]
    assert first.prune(1).deleted == []
