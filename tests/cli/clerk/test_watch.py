"""`clerk watch`: what it prints and runs, and how it ends."""

import json
import os
import pty
import signal
import subprocess
import sys

import pytest

from kvorum.cli.clerk.output import DONE, INTERRUPTED, NOT_APPLIED

DEADLINE_S = 30.0


@pytest.fixture
def start(cluster):
    """Starts `clerk watch`, which prints to a pipe or to the given descriptor."""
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


def test_each_change_is_a_line_until_ctrl_c(start, clerk):
    """The revision, what happened, the key, and the value."""
    revision = clerk.put("watch-a/1", "red")
    watch = start("--prefix", "watch-a/", "--rev", str(revision))
    assert watch.stdout.readline() == b"%d\tput\twatch-a/1\tred\n" % revision

    clerk.delete("watch-a/1")

    assert watch.stdout.readline() == b"%d\tdelete\twatch-a/1\t\n" % (revision + 1)
    watch.send_signal(signal.SIGINT)
    assert (watch.wait(DEADLINE_S), watch.stderr.read()) == (INTERRUPTED, b"")


def test_progress_marks_come_by_time_and_by_signal(start, clerk):
    """They name revisions of other keys, too."""
    first = clerk.put("watch-f", "red")
    last = clerk.put("watch-f2", "")
    timed = start("--key", "watch-f", "--progress", "0.05", "--json")
    asked = start("--key", "watch-f", "--after", str(first - 1))
    assert asked.stdout.readline() == b"%d\tput\twatch-f\tred\n" % first

    asked.send_signal(signal.SIGUSR1)

    revision, what = asked.stdout.readline().split()
    assert what == b"progress" and int(revision) >= last
    mark = json.loads(timed.stdout.readline())
    assert mark["event"] == "progress" and mark["revision"] >= last


def test_a_pipe_that_nobody_reads_ends_it(start, clerk):
    """Also where nothing changes any more."""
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
    assert (watch.wait(DEADLINE_S), watch.stderr.read()) == (DONE, b"")


def test_a_terminal_shows_what_fits(start, clerk):
    """Control characters do nothing there."""
    revision = clerk.put("watch-c", "\x1b[31m" + "x" * 200)
    terminal, end = pty.openpty()
    start("watch-c", "--after", str(revision - 1), stdout=end)
    with os.fdopen(terminal, "rb") as shown:
        line = shown.readline().decode()
    os.close(end)
    assert line.startswith(f"{revision}  put  watch-c  \\x1b[31mxxx")
    assert line.endswith("x…\r\n")


def test_a_command_runs_for_each_change(run, clerk):
    """It finds the change in its environment; one that fails ends the watch."""
    first = clerk.put("watch-d", "old")
    clerk.put("watch-d", "a\0b")
    clerk.delete("watch-d")
    command = (
        'echo "$KVORUM_EVENT $KVORUM_KEY $KVORUM_REVISION'
        ' ${KVORUM_VALUE-none} ${KVORUM_PREVIOUS-none}" $(tr "\\0" 0); test $KVORUM_EVENT = put'
    )
    code, told, complaint = run(
        "watch", "watch-d", "--after", str(first - 1), "--previous", "--exec", command
    )
    assert told.decode().splitlines() == [
        f"put watch-d {first} old none old",
        f"put watch-d {first + 1} none old a0b",  # an environment has no room for a zero byte
        f"delete watch-d {first + 2} none none",
    ]
    again = f"revision {first + 2}; --after {first + 1} begins there again\n"
    assert (code, complaint.decode()) == (
        NOT_APPLIED,
        f"clerk: the command ended with 1 at {again}",
    )


def test_a_forgotten_revision_is_an_error(run, clerk):
    """It names the oldest one left."""
    clerk.create_space("watch-e", history=0)
    code, _, complaint = run("watch", "--space", "watch-e", "--after", "1")
    clerk.drop_space("watch-e")
    assert code == NOT_APPLIED
    assert b"that revision is forgotten: the oldest that can be read is" in complaint
