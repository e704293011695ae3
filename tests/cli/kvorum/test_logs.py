"""Log files: bounded while a node writes to them, and read from their end."""

import json

from kvorum.actors.host.logging import EventLog
from kvorum.cluster.logs import LogTail, bound_log, merged


def test_a_full_log_is_moved_and_truncated(tmp_path):
    """A process that has it open goes on writing at its beginning."""
    log = tmp_path / "node1.log"
    with log.open("a") as writer:
        print("x" * 100, file=writer, flush=True)
        bound_log(log, 1_000)
        assert not (tmp_path / "node1.log.1").exists()
        bound_log(log, 100)
        print("after", file=writer, flush=True)
    assert (tmp_path / "node1.log.1").read_text() == "x" * 100 + "\n"
    assert log.read_text() == "after\n"


def test_a_tail_begins_some_lines_before_the_end(tmp_path):
    """Or at the beginning, or with the next line."""
    log = tmp_path / "node1.log"
    log.write_text("one\ntwo\nthree\n")
    assert list(LogTail(log, 2).new_lines()) == ["two", "three"]
    assert list(LogTail(log, 9).new_lines()) == ["one", "two", "three"]
    assert list(LogTail(log, 0).new_lines()) == []
    assert list(LogTail(tmp_path / "none.log", 9).new_lines()) == []


def test_a_tail_returns_complete_lines(tmp_path):
    """Half a line waits for its end; a truncated file is read from its beginning."""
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


def test_an_unknown_fact_is_null_or_left_out(capsys):
    """Such as the leader, if a follower knows none."""
    for form in ("human", "json"):
        EventLog("node1", "info", form).event("became", role="follower", leader=None, term=1)
    human, as_json = capsys.readouterr().err.splitlines()
    assert human.endswith("info    node1 became role=follower term=1")
    facts = json.loads(as_json)
    assert (facts["event"], facts["leader"], facts["term"]) == ("became", None, 1)


def test_logs_are_merged_in_the_order_of_time(tmp_path):
    """In both formats; a traceback stays behind its line."""
    a, b = tmp_path / "a.log", tmp_path / "b.log"
    a.write_text("2026-01-01T10:00:00.001Z error   a failed\n    trace\n")
    with a.open("a") as log:
        log.write("2026-01-01T10:00:00.009Z info    a last\n")
    b.write_text('{"time": "2026-01-01T10:00:00.005Z", "event": "x"}\n')
    tails = {name: LogTail(tmp_path / f"{name}.log", 9) for name in "ab"}

    assert [(name, line.split()[-1]) for name, line in merged(tails)] == [
        ("a", "failed"),
        ("a", "trace"),
        ("b", '"x"}'),
        ("a", "last"),
    ]
    assert merged(tails) == []
