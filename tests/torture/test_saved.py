"""Checking a saved history, the report, and invalid command lines."""

from pathlib import Path

import pytest

from kvorum.cli.kvorum.main import main
from kvorum.torture.history import Fault, Recorder, Version, Write
from kvorum.torture.report.measures import longest_outages
from tests.torture.histories import call, history, puts_and_gets


@pytest.fixture(autouse=True)
def _in_empty_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def check_saved(*records: object):
    with Path("run.jsonl").open("wb") as file:
        for record in records:
            Recorder(file).add(record)  # type: ignore[arg-type]
    return main(["torture", "--check", "run.jsonl"])


def test_the_exit_code_gives_the_verdict(capsys):
    settings, operations, _, _, end = puts_and_gets(100)
    wrong = call("get", 3, keys=("k",), reads=(Version("k", "<script>"),), revision=1)

    assert check_saved(settings, *operations, end) == 0
    assert check_saved(settings, end) == 3
    assert check_saved(settings, *operations) == 2
    assert check_saved(settings, {"type": "operation"}, end) == 2
    assert "run.jsonl, line 2" in capsys.readouterr().err
    assert check_saved(settings, *operations, wrong, end) == 1

    page = Path("run.html").read_text()
    assert "a read returned k = &lt;script&gt;" in page and "<script>" not in page


def test_an_outage_of_one_shard_key_is_not_hidden_by_the_others():
    write = Write("put", "k", "v1")
    calls = [call("put", start, write) for start in range(10)]
    calls += [
        call("put", 2, write, shard="s/", outcome="unknown"),
        call("put", 4, write, shard="s/"),
    ]
    faults = [Fault("kill", 1, 3, ""), Fault("compact", 6, 7, ""), Fault("kill", 8, 9, "")]

    assert longest_outages(history(calls)._replace(faults=faults)) == {"kill": 2.5, "compact": 0.5}


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ("--minutes nan", "positive number"),
        ("--faults split", "needs --sharded"),
        ("--workloads kyes", "unknown workload 'kyes'"),
        ("--report out.jsonl", "another --report"),
        ("--report missing/out.html", "No such file"),
    ],
)
def test_invalid_options_are_refused_before_the_run(options, message, capsys):
    assert main(["torture", *options.split()]) == 2
    assert message in capsys.readouterr().err
    assert list(Path().iterdir()) == []
