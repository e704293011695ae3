"""`clerk watch`: its output, --exec, and how it exits."""

import json
import os
import pty
import signal
import subprocess
import sys

import pytest

from kvorum import op
from kvorum.cli.output import ExitCode
from tests.support.waiting import DEADLINE_S


@pytest.fixture
def start(cluster):
    """Start `clerk watch`, with its output going to a pipe or to the given descriptor."""
    started = []

    def start(*words: str, stdout: int = subprocess.PIPE) -> subprocess.Popen[bytes]:
        command = [sys.executable, "-m", "kvorum.cli.clerk.main"]
        command += ["--endpoints", cluster.endpoints[0], "watch", *words]
        started.append(subprocess.Popen(command, stdout=stdout, stderr=subprocess.PIPE))
        return started[-1]

    yield start
    for process in started:
        process.kill()
        process.communicate()


@pytest.mark.slow
def test_each_event_is_one_line_until_ctrl_c(start, clerk):
    revision = clerk.put("watch-a/1", "red")
    watch = start("--prefix", "watch-a/", "--rev", str(revision))
    assert watch.stdout.readline() == b"%d\tput\twatch-a/1\tred\n" % revision

    deleted_at, _ = clerk.call(op.with_revision(op.delete("watch-a/1")))

    assert watch.stdout.readline() == b"%d\tdelete\twatch-a/1\t\n" % deleted_at
    watch.send_signal(signal.SIGINT)
    assert (watch.wait(DEADLINE_S), watch.stderr.read()) == (ExitCode.INTERRUPTED, b"")


@pytest.mark.slow
def test_progress_is_printed_on_a_timer_and_on_sigusr1(start, clerk):
    first = clerk.put("watch-f", "red")
    last = clerk.put("watch-f2", "")
    timed = start("watch-f", "--progress", "0.05", "--json")
    signalled = start("watch-f", "--after", str(first - 1))
    assert signalled.stdout.readline() == b"%d\tput\twatch-f\tred\n" % first

    signalled.send_signal(signal.SIGUSR1)

    revision, kind = signalled.stdout.readline().split()
    assert kind == b"progress" and int(revision) >= last
    notification = json.loads(timed.stdout.readline())
    assert notification["event"] == "progress" and notification["revision"] >= last


@pytest.mark.slow
def test_idle_watch_exits_when_its_pipe_is_closed(start, clerk):
    revision = clerk.put("watch-b", "\udcff".encode(errors="surrogateescape"))
    watch = start("watch-b", "--after", str(revision - 1), "--previous", "--json")
    assert json.loads(watch.stdout.readline()) == {
        "event": "put",
        "revision": revision,
        "key": "watch-b",
        "value_base64": "/w==",
        "previous": None,
    }
    watch.stdout.close()
    assert (watch.wait(DEADLINE_S), watch.stderr.read()) == (ExitCode.OK, b"")


@pytest.mark.slow
def test_terminal_output_is_escaped_and_truncated(start, clerk):
    revision = clerk.put("watch-c", "\x1b[31m" + "x" * 200)
    terminal, end = pty.openpty()
    start("watch-c", "--after", str(revision - 1), stdout=end)
    with os.fdopen(terminal, "rb") as shown:
        line = shown.readline().decode()
    os.close(end)
    assert line.startswith(f"{revision}  put  watch-c  \\x1b[31mxxx")
    assert line.endswith("x…\r\n")


def test_exec_runs_for_each_event_until_it_fails(run, clerk):
    first = clerk.put("watch-d", "old")
    clerk.put("watch-d2", "not watched, since there is no --prefix")
    second = clerk.put("watch-d", "a\0b")
    third, _ = clerk.call(op.with_revision(op.delete("watch-d")))
    command = (
        'echo "$KVORUM_EVENT $KVORUM_KEY $KVORUM_REVISION'
        ' ${KVORUM_VALUE-none} ${KVORUM_PREVIOUS-none}" $(tr "\\0" 0); test $KVORUM_EVENT = put'
    )
    code, output, error = run(
        "watch", "watch-d", "--after", str(first - 1), "--previous", "--exec", command
    )
    assert output.decode().splitlines() == [
        f"put watch-d {first} old none old",
        f"put watch-d {second} none old a0b",  # a variable cannot contain a zero byte
        f"delete watch-d {third} none none",
    ]
    hint = f"revision {third}; resume with --rev {third}\n"
    assert (code, error.decode()) == (
        ExitCode.FAILED,
        f"clerk: the command exited with code 1 at {hint}",
    )


def test_compacted_revision_is_an_error(run, clerk):
    clerk.create_space("watch-e", history=0)
    code, _, error = run("watch", "--space", "watch-e", "--after", "1")
    clerk.drop_space("watch-e")
    assert code == ExitCode.FAILED
    assert b"compacted" in error
