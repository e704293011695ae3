"""Which of a location's backups the commands take, and when they leave the choice to the user."""

import json
import shutil
import sys
from pathlib import Path

import pytest

from kvorum.backup.catalog import list_backups
from kvorum.backup.directory import Directory
from kvorum.cli.kvorum.main import main
from tests import ROOT
from tests.backup.files import Cluster


@pytest.mark.parametrize("days", [(1, 2, 3), (3, 1, 2)], ids=["in order", "with a wrong clock"])
def test_the_newest_backup_is_chosen(cluster, tmp_path, capsys, days):
    *_, newest = (cluster.add(tmp_path, f"2020-01-0{day}") for day in days)

    assert main(["backup", "verify", str(tmp_path)]) == 0

    line = capsys.readouterr().err.splitlines()[0]
    assert f"{newest.name}, created 2020-01-0{days[-1]}T00:00:00Z" in line
    assert line.endswith("d ago), with 1 keys")


def test_copies_of_the_newest_file_are_one_backup(cluster, tmp_path):
    data = (tmp_path / cluster.add(tmp_path).name).read_bytes()
    (tmp_path / "monday.kvorum").write_bytes(data)
    (tmp_path / "truncated.kvorum").write_bytes(data[:-1])

    assert main(["backup", "verify", str(tmp_path)]) == 0


@pytest.mark.parametrize("sample", ["prerelease.backup", "level1/application.backup"])
def test_a_file_without_an_id_is_chosen_only_if_it_is_alone(tmp_path, capsys, sample):
    old = Path(shutil.copy(ROOT / "tests/formats" / sample, tmp_path / "old.kvorum"))
    assert main(["backup", "verify", str(tmp_path)]) == 0
    ((_, header, *_),) = list_backups(Directory(tmp_path))

    new = Cluster(header.cluster_id, header.restored_list).add(tmp_path, "2030-01-01")

    assert new.prune(1) == ([], [], [str(old)])
    capsys.readouterr()
    assert main(["backup", "verify", str(tmp_path)]) == 1
    error = capsys.readouterr().err
    assert old.name in error and new.name in error


def test_a_stale_hosts_higher_sequence_number_does_not_count(cluster, tmp_path, capsys):
    cluster.add(tmp_path)
    cluster.add(tmp_path)
    name = cluster.add(tmp_path / "other", "2020-01-02").name
    (tmp_path / "other" / name).rename(tmp_path / name)

    assert main(["backup", "verify", str(tmp_path), "--json"]) == 0

    assert json.loads(capsys.readouterr().out)["file"] == str(tmp_path / name)


@pytest.mark.parametrize("offset", [0, 135, -1], ids=["header", "block", "summary"])
def test_a_corrupt_backup_stops_the_command_only_if_it_is_the_newest(
    cluster, tmp_path, capsys, offset
):
    older = cluster.add(tmp_path)
    file = tmp_path / cluster.add(tmp_path, "2020-01-02").name
    data = bytearray(file.read_bytes())
    data[offset] ^= 1
    file.write_bytes(data)
    command = ["backup", "verify", str(tmp_path)]

    assert main(command) == 1
    assert older.name in capsys.readouterr().err
    assert main([*command, "--before", "2020-01-02"]) == 0
    assert main([*command, "--before", "2020-01-01T00:30+01:00"]) == 1
    cluster.add(tmp_path, "2020-01-03")
    assert main(command) == 0


@pytest.mark.parametrize("other_id", ["aa", "bb"], ids=["a copy", "another cluster"])
def test_the_latest_backup_of_each_branch_is_offered(cluster, tmp_path, capsys, other_id):
    first = cluster.add(tmp_path)
    other = Cluster(other_id, cluster.remembered)
    latest = cluster.add(tmp_path, "2020-01-02"), other.add(tmp_path, "2020-01-03")

    assert main(["backup", "verify", str(tmp_path)]) == 1

    error = capsys.readouterr().err
    assert all(each.name in error for each in latest) and first.name not in error
    assert main(["backup", "verify", str(tmp_path), "--before", "2020-01-03"]) == 0


@pytest.mark.parametrize("command", ["inspect", "verify"])
def test_the_spaces_that_were_left_out_are_named(cluster, tmp_path, capsys, command):
    file = tmp_path / cluster.add(tmp_path, without=[b"orders"]).name

    for source in tmp_path, file:
        assert main(["backup", command, str(source)]) == 0
        assert "without space orders" in "".join(capsys.readouterr())


@pytest.mark.parametrize("command", ["create", "run", "verify", "inspect", "restore"])
def test_other_urls_are_refused_without_repeating_them(capsys, command):
    for url in "https://host/secret", "s3:/secret", "s3://id:secret@b", "az://b/c?sig=secret":
        assert main(["backup", command, url]) == 2
        error = capsys.readouterr().err
        assert "://" in error and "secret" not in error


def test_a_missing_extra_is_named(monkeypatch, capsys):
    monkeypatch.delitem(sys.modules, "kvorum.backup.bucket", raising=False)
    monkeypatch.setitem(sys.modules, "obstore.exceptions", None)

    assert main(["backup", "run", "gs://backups", "--every", "1h"]) == 2

    assert "pip install 'kvorum[cloud]'" in capsys.readouterr().err
