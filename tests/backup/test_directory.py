"""The directory of scheduled backups."""

import pytest

from kvorum.backup.directory import BackupDirectory
from kvorum.backup.file import BackupError, BackupHeader, BackupWriter


def header(year=2030, cluster_id="aa", revision=1):
    return BackupHeader(cluster_id, "kvorum", revision, f"{year}-01-01T00:00:00.000+00:00")


def add(path, year=2030, cluster_id="aa", revision=1):
    directory = BackupDirectory(path, header(year, cluster_id, revision))
    with directory.add() as output:
        BackupWriter(output, header(year, cluster_id, revision)).finish()
    return directory


def test_the_newest_backups_are_kept_although_the_clock_jumps_back(tmp_path):
    added = [add(tmp_path, year) for year in (2040, 2030, 2030, 2020)]

    added[-1].prune(2)

    assert sorted(tmp_path.iterdir()) == [each.file for each in added[2:]]


def test_only_intact_backups_of_the_same_cluster_are_counted_or_deleted(tmp_path):
    oldest, intact, truncated, replaced = (add(tmp_path).file for _ in range(4))
    truncated.write_bytes(truncated.read_bytes()[:-1])
    replaced.write_bytes(add(tmp_path, 2030, "bb").file.read_bytes())
    (tmp_path / "monday.kvorum").write_bytes(intact.read_bytes())
    (tmp_path / oldest.name.replace("000001", "000000")).symlink_to(intact)
    newest, before = add(tmp_path), set(tmp_path.iterdir())

    deleted, (reason,) = newest.prune(2)

    assert deleted == [oldest]
    assert set(tmp_path.iterdir()) == before - {oldest}
    assert truncated.name in reason


def test_backups_of_an_emptied_cluster_do_not_displace_those_with_its_data(tmp_path):
    with_data, empty = add(tmp_path, revision=500), add(tmp_path)

    deleted, (reason,) = add(tmp_path).prune(1)

    assert deleted == [empty.file]
    assert with_data.file.name in reason


def test_a_backup_that_fails_verification_leaves_no_file(tmp_path):
    with pytest.raises(BackupError, match="not a backup"):  # noqa: SIM117
        with BackupDirectory(tmp_path, header()).add() as output:
            output.write(b"garbage")

    assert list(tmp_path.iterdir()) == []


def test_another_users_partial_file_is_left_alone(tmp_path, monkeypatch):
    foreign = tmp_path / "kvorum-aa.part"
    foreign.touch(mode=0)
    monkeypatch.setattr("os.geteuid", lambda: foreign.stat().st_uid + 1)

    added = add(tmp_path)

    assert set(tmp_path.iterdir()) == {foreign, added.file}


def test_the_partial_file_of_a_killed_run_is_replaced(tmp_path):
    BackupDirectory(tmp_path, header()).file.write_bytes(b"x" * 10_000)

    assert [add(tmp_path).file] == list(tmp_path.iterdir())


def test_concurrent_runs_do_not_disturb_each_other(tmp_path):
    first = BackupDirectory(tmp_path, header())
    with first.add() as output:
        BackupWriter(output, header()).finish()
        output.flush()
        with pytest.raises(BackupError, match="another backup"):
            add(tmp_path)
        BackupDirectory(tmp_path, header()).discard()
    second = add(tmp_path)

    assert first.prune(1).deleted == []
    assert second.prune(1).deleted == [first.file]
    assert first.prune(1).deleted == []
