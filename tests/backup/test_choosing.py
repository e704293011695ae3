"""Which of a location's backups the commands take, and when they leave the choice to the user."""

import json
import sys

import pytest

from kvorum.cli.kvorum.main import main
from tests.backup.files import add


@pytest.mark.parametrize(
    ("history", "newest"),
    [
        pytest.param([{"revision": 5}, {"revision": 9}, {}], 1, id="emptied"),
        pytest.param([{"revision": 9}, {"revision": 10**12}, {"revision": 10}], 1, id="restored"),
        pytest.param([{"a": 9}, {}, {"a": 1}], 0, id="sharded and emptied"),
        pytest.param([{"a": 9}, {"a": 9}], 1, id="writes to a region with a lower revision"),
        pytest.param([{"a": 5, "b": 2**40}, {"a": 6}], 1, id="dropped space"),
    ],
)
def test_the_newest_data_is_chosen(tmp_path, capsys, history, newest):
    added = [add(tmp_path, f"2020-01-0{day}", **state) for day, state in enumerate(history, 1)]

    assert main(["backup", "verify", str(tmp_path)]) == 0

    line = capsys.readouterr().err.splitlines()[0]
    assert f"{added[newest].name}, created 2020-01-0{newest + 1}T00:00:00Z" in line
    assert line.endswith("d ago), with 1 keys")


def test_a_stale_hosts_higher_sequence_number_does_not_count(tmp_path, capsys):
    add(tmp_path, orders=9)
    add(tmp_path, orders=9)
    name = add(tmp_path / "other", "2020-01-02", orders=9).name
    (tmp_path / "other" / name).rename(tmp_path / name)

    assert main(["backup", "verify", str(tmp_path), "--json"]) == 0

    assert json.loads(capsys.readouterr().out)["file"] == str(tmp_path / name)


@pytest.mark.parametrize("offset", [0, 110, -1], ids=["header", "block", "summary"])
def test_a_corrupt_backup_stops_the_command_only_if_it_is_the_newest(tmp_path, capsys, offset):
    older = add(tmp_path)
    file = tmp_path / add(tmp_path, "2020-01-02", revision=2).name
    data = bytearray(file.read_bytes())
    data[offset] ^= 1
    file.write_bytes(data)
    command = ["backup", "verify", str(tmp_path)]

    assert main(command) == 1
    assert older.name in capsys.readouterr().err
    assert main([*command, "--before", "2020-01-02"]) == 0
    assert main([*command, "--before", "2020-01-01T00:30+01:00"]) == 1
    add(tmp_path, "2020-01-03", revision=3)
    assert main(command) == 0


@pytest.mark.parametrize("later", [{"cluster_id": "bb"}, {"revision": 2, "orders": 1}])
def test_backups_that_cannot_be_compared_are_listed(tmp_path, capsys, later):
    added = add(tmp_path, orders=9), add(tmp_path, "2020-01-02", **later)

    assert main(["backup", "verify", str(tmp_path)]) == 1
    assert main(["backup", "inspect", str(tmp_path)]) == 0

    for output in capsys.readouterr():
        assert all(each.name in output for each in added)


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
