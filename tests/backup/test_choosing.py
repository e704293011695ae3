"""Which of a location's backups the commands take, and when they leave the choice to the user."""

import json
import sys

import pytest

from kvorum.cli.kvorum.main import main
from tests.backup.files import add


@pytest.mark.parametrize(
    ("history", "newest"),
    [
        pytest.param([{"clock_ms": 5}, {"clock_ms": 9}, {}], 1, id="by the clock"),
        pytest.param([{"revision": 9}, {"revision": 5}], 0, id="without a clock"),
        pytest.param([{}, {}], 1, id="by the date"),
        pytest.param([{"clock_ms": 9}, {"lineage": 2, "restored": "2020-01-01"}], 1, id="restored"),
    ],
)
def test_the_newest_backup_is_chosen(tmp_path, capsys, history, newest):
    added = [add(tmp_path, f"2020-01-0{day}", **state) for day, state in enumerate(history, 1)]

    assert main(["backup", "verify", str(tmp_path)]) == 0

    line = capsys.readouterr().err.splitlines()[0]
    assert f"{added[newest].name}, created 2020-01-0{newest + 1}T00:00:00Z" in line
    assert line.endswith("d ago), with 1 keys")


def test_a_stale_hosts_higher_sequence_number_does_not_count(tmp_path, capsys):
    add(tmp_path)
    add(tmp_path)
    name = add(tmp_path / "other", "2020-01-02").name
    (tmp_path / "other" / name).rename(tmp_path / name)

    assert main(["backup", "verify", str(tmp_path), "--json"]) == 0

    assert json.loads(capsys.readouterr().out)["file"] == str(tmp_path / name)


@pytest.mark.parametrize("offset", [0, 120, -1], ids=["header", "block", "summary"])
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


@pytest.mark.parametrize(
    "other",
    [{"cluster_id": "bb"}, {"lineage": 2}, {"lineage": 2, "restored": "2020-01-01"}],
    ids=["another cluster", "emptied", "rehearsal"],
)
def test_the_latest_backup_of_each_lineage_is_offered(tmp_path, capsys, other):
    first = add(tmp_path)
    latest = add(tmp_path, "2020-01-02"), add(tmp_path, "2020-01-03", **other)

    assert main(["backup", "verify", str(tmp_path)]) == 1

    error = capsys.readouterr().err
    assert all(each.name in error for each in latest) and first.name not in error
    assert main(["backup", "verify", str(tmp_path), "--before", "2020-01-03"]) == 0


@pytest.mark.parametrize("command", ["inspect", "verify"])
def test_the_spaces_that_were_left_out_are_named(tmp_path, capsys, command):
    file = tmp_path / add(tmp_path, without=[b"orders"]).name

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
