"""Rotating, tailing and merging log files."""

import json

from kvorum.cluster.files.logs import LogTail, merge_tails, rotate_log
from kvorum.host.logging import EventLog


def test_full_log_is_rotated_while_it_is_open(tmp_path):
    log = tmp_path / "node1.log"
    with log.open("a") as writer:
        print("x" * 100, file=writer, flush=True)
        rotate_log(log, 1_000)
        assert not (tmp_path / "node1.log.1").exists()
        rotate_log(log, 100)
        print("after", file=writer, flush=True)
    assert (tmp_path / "node1.log.1").read_text() == "x" * 100 + "\n"
    assert log.read_text() == "after\n"


def test_tail_starts_the_given_number_of_lines_before_the_end(tmp_path):
    log = tmp_path / "node1.log"
    log.write_text("one\ntwo\nthree\n")
    assert list(LogTail(log, 2).new_lines()) == ["two", "three"]
    assert list(LogTail(log, 9).new_lines()) == ["one", "two", "three"]
    assert list(LogTail(log, 0).new_lines()) == []
    assert list(LogTail(tmp_path / "none.log", 9).new_lines()) == []


def test_tail_returns_only_complete_lines_and_survives_truncation(tmp_path):
    log = tmp_path / "node1.log"
    log.write_text("old\n")
    tail = LogTail(log, 0)
    with log.open("a") as writer:
        writer.write("half")
        writer.flush()
        assert list(tail.new_lines()) == []
        writer.write(" a line\n")
    assert list(tail.new_lines()) == ["half a line"]
    log.write_text("new\n")
    assert list(tail.new_lines()) == ["new"]


def test_none_field_is_null_in_json_and_omitted_in_text(capsys):
    for form in ("human", "json"):
        EventLog("node1", "info", form).event("became", role="follower", leader=None, term=1)
    human, as_json = capsys.readouterr().err.splitlines()
    assert human.endswith("info    node1 became role=follower term=1")
    facts = json.loads(as_json)
    assert (facts["event"], facts["leader"], facts["term"]) == ("became", None, 1)


def test_the_system_region_is_not_named(capsys):
    for region in (0, 7):
        EventLog("node1", "info", "human").event("state_verified", region=region)
    system, other = capsys.readouterr().err.splitlines()
    assert system.endswith("state verified") and other.endswith("state verified region=7")


def test_logs_are_merged_by_time_with_tracebacks_kept_in_place(tmp_path):
    a, b = tmp_path / "a.log", tmp_path / "b.log"
    a.write_text("2026-01-01T10:00:00.001Z error   a failed\n    trace\n")
    with a.open("a") as log:
        log.write("2026-01-01T10:00:00.009Z info    a last\n")
    b.write_text('{"time": "2026-01-01T10:00:00.005Z", "event": "x"}\n')
    tails = {name: LogTail(tmp_path / f"{name}.log", 9) for name in "ab"}

    assert [(name, line.split()[-1]) for name, line in merge_tails(tails)] == [
        ("a", "failed"),
        ("a", "trace"),
        ("b", '"x"}'),
        ("a", "last"),
    ]
    assert merge_tails(tails) == []
