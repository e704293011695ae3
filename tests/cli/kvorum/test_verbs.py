"""The launcher's verbs, as a user types them, on clusters of fake nodes."""

import json
import os
import pty
import re
import select
import shutil
import signal
import subprocess
import sys
import termios
from importlib.metadata import version

import pytest

from kvorum.cli.clerk import main as command_line
from kvorum.cli.kvorum import main as launcher
from kvorum.cluster.data_directory import read_record
from tests import ROOT
from tests.cli.kvorum.sandbox import DEADLINE_S, FAKE, Sandbox, until

COLUMNS = 80
"""Of the terminal that `up` runs on."""


def pid_of(sandbox, name, capsys):
    """The pid of a node, from `status`."""
    return {node["name"]: node["pid"] for node in status(sandbox, capsys)["nodes"]}[name]


def status(sandbox, capsys):
    """The object that `status --json` prints."""
    capsys.readouterr()
    sandbox.run("status", "--json")
    return json.loads(capsys.readouterr().out)


def test_up_detached_returns_when_the_cluster_takes_writes(sandbox, capsys):
    """And `status --json` has exactly these keys."""
    assert sandbox.up(nodes=3) == 0
    clients = ",".join(f"127.0.0.1:{sandbox.base_port + node}" for node in (1, 2, 3))
    assert f"kvorum takes writes at {clients}\n" in capsys.readouterr().out

    found = status(sandbox, capsys)
    assert list(found) == ["cluster", "leader", "term", "nodes"]
    assert (found["cluster"], found["leader"], found["term"]) == ("kvorum", "node1", 1)
    assert [node["name"] for node in found["nodes"]] == ["node1", "node2", "node3"]
    pid = found["nodes"][1].pop("pid")
    assert pid in sandbox.processes()
    assert found["nodes"][1] == {
        "name": "node2",
        "id": 2,
        "member": None,
        "alive": True,
        "role": "follower",
        "term": 1,
        "commit": 4,
        "applied": 3,
        "last": 5,
        "reason": None,
        "client": f"127.0.0.1:{sandbox.base_port + 2}",
        "peer": f"127.0.0.1:{sandbox.base_port + 102}",
    }


def test_status_is_a_table_for_people(sandbox, capsys):
    """With a line for each node; the exit code says whether there is a leader."""
    assert sandbox.up(nodes=3) == 0
    capsys.readouterr()
    assert sandbox.run("status") == 0
    shown = capsys.readouterr().out
    assert "node1 leads term 1" in shown
    assert "3 of 3 nodes answer" in shown

    assert sandbox.run("stop", "node2") == 0
    assert sandbox.run("status") == 0
    row = next(line for line in capsys.readouterr().out.splitlines() if line.startswith(" node2"))
    assert row.split() == ["node2", "stopped", f"127.0.0.1:{sandbox.base_port + 2}"]

    assert sandbox.run("down") == 0
    assert sandbox.run("status") == 1
    assert "nothing is started" in capsys.readouterr().err


def test_down_leaves_no_process(sandbox, capsys):
    """A second `down` has nothing to do."""
    assert sandbox.up(nodes=5) == 0
    assert len(sandbox.processes()) == 6
    assert sandbox.run("down") == 0
    until(lambda: not sandbox.processes(), "all processes ended")
    assert sandbox.run("down") == 0
    assert "nothing is started" in capsys.readouterr().out


def test_down_stops_a_suspended_cluster(sandbox):
    """Ctrl-Z suspends only the supervisor: its nodes go on."""
    assert sandbox.up() == 0
    record = read_record(sandbox.data)
    assert record
    os.kill(record.pid, signal.SIGSTOP)

    assert sandbox.run("down") == 0

    assert "node1 stopped" in sandbox.log()


INTERRUPTED = """
import os, signal, sys

class Interrupter:
    def find_spec(self, name, *rest):
        if name == sys.argv[1]:
            os.kill(os.getpid(), signal.SIGINT)

signal.signal(signal.SIGINT, signal.default_int_handler)
sys.meta_path.insert(0, Interrupter())
from kvorum.COMMAND import main
main()
"""


@pytest.mark.parametrize("loading", ["argparse", "zmq"])
@pytest.mark.parametrize("command", ["launcher", "cli.clerk.main"])
def test_ctrl_c_ends_a_command_that_is_still_loading(command, loading):
    """Without a traceback, which would have 20 lines. These are an early and a late import."""
    program = INTERRUPTED.replace("COMMAND", command)
    done = subprocess.run(
        [sys.executable, "-c", program, loading], capture_output=True, check=False
    )

    assert (done.returncode, done.stderr) == (-signal.SIGINT, b"")


def test_a_directory_has_one_supervisor(sandbox, capsys):
    """Two supervisors would start each node twice."""
    assert sandbox.up() == 0
    assert sandbox.up() == 2
    assert "is in use" in capsys.readouterr().err


def test_one_node_is_stopped_and_started(sandbox, capsys):
    """Each verb returns when it is done; a stopped node stays stopped."""
    assert sandbox.up() == 0
    assert sandbox.run("stop", "node1") == 0
    assert pid_of(sandbox, "node1", capsys) is None
    assert sandbox.run("start", "node1") == 0
    before = pid_of(sandbox, "node1", capsys)
    assert before in sandbox.processes()
    capsys.readouterr()
    assert sandbox.run("restart", "node1", "--json") == 0
    told = json.loads(capsys.readouterr().out)
    assert (told["done"], told["message"], told["node"]["id"]) == (True, "node1 is running", 1)
    assert pid_of(sandbox, "node1", capsys) not in {before, None}


def test_a_killed_node_is_started_again(sandbox, capsys):
    """The supervisor logs it and starts the node."""
    assert sandbox.up() == 0
    before = pid_of(sandbox, "node1", capsys)
    assert sandbox.run("kill", "node1") == 0
    assert before not in sandbox.processes()
    until(lambda: pid_of(sandbox, "node1", capsys) not in {before, None}, "node1 runs again")
    assert "node1 was killed by SIGKILL; it starts again in 0.2 s" in sandbox.log()


def test_a_paused_node_hangs_until_it_is_resumed(sandbox, capsys):
    """Its process exists and does not answer."""
    assert sandbox.up() == 0
    assert sandbox.run("pause", "node1") == 0
    node = status(sandbox, capsys)["nodes"][0]
    assert (node["alive"], node["role"]) == (False, None)
    assert node["pid"] in sandbox.processes()

    assert sandbox.run("pause", "node1") == 2
    assert "node1 is paused" in capsys.readouterr().err
    assert sandbox.run("resume", "node1") == 0
    assert status(sandbox, capsys)["nodes"][0]["alive"]


def test_a_paused_node_can_be_stopped(sandbox):
    """It must be resumed first, to receive SIGTERM."""
    assert sandbox.up() == 0
    assert sandbox.run("pause", "node1") == 0
    assert sandbox.run("stop", "node1") == 0


def test_an_impossible_verb_is_refused(sandbox, capsys):
    """With a sentence and an exit code, without a traceback."""
    assert sandbox.run("stop", "node1") == 1
    assert "nothing is started" in capsys.readouterr().err
    assert sandbox.up(nodes=3) == 0
    assert sandbox.run("stop", "node9") == 2
    assert "no node is called node9: there are node1, node2, node3" in capsys.readouterr().err
    assert sandbox.run("stop", "node2") == 0
    assert sandbox.run("kill", "node2") == 2
    assert "node2 is stopped" in capsys.readouterr().err


def test_a_node_that_refuses_is_reported_and_not_retried(sandbox, capsys):
    """The others serve; `start` tries again, and reports the reason."""
    sandbox.set_behaviour("node3", "refuse port 7103 is taken")
    assert sandbox.up(nodes=3) == 0
    assert sandbox.run("start", "node3") == 1
    assert "kvorum: node3 refused to start: port 7103 is taken\n" in capsys.readouterr().err
    assert sandbox.log("node3").count("starting") == 2

    sandbox.set_behaviour("node3", "")
    assert sandbox.run("start", "node3") == 0


def test_up_fails_with_the_nodes_own_reasons(sandbox, capsys):
    """If no majority can start, `up` does not wait, and stops all nodes."""
    sandbox.set_behaviour("node1", "refuse port 1 is taken")
    sandbox.set_behaviour("node2", "refuse the data is of cluster x")
    assert sandbox.up(nodes=3) == 2
    error = capsys.readouterr().err
    assert "node1 refused to start: port 1 is taken" in error
    assert "node2 refused to start: the data is of cluster x" in error
    assert sandbox.processes() == []


def test_up_ends_after_its_timeout(sandbox, capsys):
    """Nodes that run and never answer are a failure too; `up` stops them."""
    sandbox.set_behaviour("node1", "deaf")
    assert sandbox.up("--timeout", "0.5") == 1
    assert "no write was taken in time: node1 running" in capsys.readouterr().err
    assert sandbox.processes() == []


def test_a_node_that_keeps_dying_is_started_with_back_off(sandbox):
    """Otherwise a broken node would keep the machine busy."""
    sandbox.set_behaviour("node3", "die")
    assert sandbox.up(nodes=3) == 0
    until(lambda: "ended with exit code 1; it starts again in 0.8 s" in sandbox.log(), "back-off")
    assert "it starts again in 0.2 s" in sandbox.log()
    assert "it starts again in 0.4 s" in sandbox.log()


def test_the_launcher_logs_a_new_leader(sandbox):
    """A detached launcher does so too."""
    assert sandbox.up(nodes=2) == 0
    assert "node1 became leader of term 1" in sandbox.log()
    (sandbox.data / "leads").write_text("2 5")
    until(lambda: "node2 became leader of term 5" in sandbox.log(), "the new leader is logged")


def test_nodes_end_with_a_killed_supervisor(sandbox, capsys):
    """Also paused nodes; the files that it leaves do not disturb the next supervisor."""
    assert sandbox.up(nodes=2) == 0
    assert sandbox.run("pause", "node2") == 0
    record = read_record(sandbox.data)
    assert record
    os.kill(record.pid, signal.SIGKILL)
    os.waitpid(record.pid, 0)
    until(lambda: not sandbox.processes(), "the nodes ended with their supervisor")

    assert sandbox.run("stop", "node1") == 1
    assert "nothing is started" in capsys.readouterr().err
    assert sandbox.up(nodes=2) == 0


def test_clusters_run_side_by_side(sandbox, tmp_path, capsys):
    """Each has its own data and ports; a verb acts on the cluster in its data directory."""
    other = Sandbox(tmp_path / "other")
    assert sandbox.up() == 0
    assert other.up(nodes=2) == 0
    assert len(status(other, capsys)["nodes"]) == 2
    assert other.run("down") == 0
    assert status(sandbox, capsys)["leader"] == "node1"


def test_logs_show_the_end_of_each_file(sandbox, capsys):
    """Of one node, or of all nodes with their names."""
    assert sandbox.up() == 0
    capsys.readouterr()
    assert sandbox.run("logs", "node1", "-n", "1") == 0
    line = r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{3}Z info    node1 starting\n"
    assert re.fullmatch(line, capsys.readouterr().out)
    assert sandbox.run("logs") == 0
    shown = capsys.readouterr().out
    assert re.search(rf"^node1    \| {line}", shown, re.MULTILINE)
    names = [line.split()[0] for line in shown.splitlines()]
    assert names[0] == names[-1] == "launcher"  # in the order of time


def test_logs_can_be_followed(sandbox):
    """Later lines appear as they are written."""
    assert sandbox.up() == 0
    follower = sandbox.spawn("logs", "node1", "-f", "-n", "0", "--data", str(sandbox.data))
    assert follower.stdout
    lines: list[str] = []
    while not lines:
        with (sandbox.data / "node1.log").open("a") as log:
            log.write("told later\n")
        if select.select([follower.stdout], [], [], 0.2)[0]:
            lines.append(follower.stdout.readline())
    assert lines == ["told later\n"]
    follower.send_signal(signal.SIGINT)
    assert follower.wait(DEADLINE_S) == 130
    follower.communicate()


def test_logs_are_kept_within_their_bound(sandbox):
    """Of the nodes and the launcher; one older file of each is kept."""
    (sandbox.data.parent / "config.yaml").write_text("logging: {file_bytes_max: 4096}")
    sandbox.data.mkdir()
    logs = [sandbox.data / f"{name}.log" for name in ("node1", "launcher")]
    for log in logs:
        log.write_text("x" * 5_000 + "\n")
    assert sandbox.up() == 0
    until(lambda: all(log.with_name(f"{log.name}.1").exists() for log in logs), "both begin anew")
    until(lambda: all(log.stat().st_size < 4_096 for log in logs), "both are short again")


def test_wipe_needs_a_confirmation(sandbox, capsys):
    """It lists what it would remove, and removes neither a running cluster nor other files."""
    assert sandbox.up(nodes=2) == 0
    (sandbox.data / "mine.txt").write_text("keep")
    assert sandbox.run("wipe", "--yes") == 2
    assert "runs" in capsys.readouterr().err
    assert sandbox.run("down") == 0
    assert sandbox.run("wipe") == 2
    assert f"{sandbox.data / 'node2'}" in capsys.readouterr().err
    assert sandbox.run("wipe", "--yes") == 0
    assert [file.name for file in sandbox.data.iterdir()] == ["mine.txt"]
    capsys.readouterr()
    assert sandbox.run("wipe") == 0
    assert capsys.readouterr().out == f"nothing is left in {sandbox.data}\n"
    assert sandbox.run("logs") == 1
    assert capsys.readouterr().err == f"kvorum: no log of anybody is in {sandbox.data}\n"


def test_wipe_keeps_a_foreign_directory_with_the_name_of_a_node(sandbox):
    """The node has refused it, and left only its empty lock there."""
    (sandbox.data / "node1/photos").mkdir(parents=True)
    (sandbox.data / "node1/member").touch()
    assert sandbox.run("wipe", "--yes", "--base-port", str(sandbox.base_port)) == 0
    assert (sandbox.data / "node1/photos").exists()


def test_an_invalid_command_line_is_an_object_too(sandbox, capsys):
    """A program that says --json parses the output of every failure."""
    with pytest.raises(SystemExit):
        sandbox.run("move", "--json")
    assert json.loads(capsys.readouterr().out)["done"] is False


def test_up_without_a_terminal_prints_lines_until_ctrl_c(sandbox):
    """Ctrl-C stops all nodes, and the exit code is 0."""
    process = sandbox.spawn("up", *sandbox.up_arguments)
    assert process.stdout
    lines: list[str] = []
    while not lines or "is up" not in lines[-1]:
        lines.append(process.stdout.readline())
        assert lines[-1], f"it ended: {lines}"
    process.send_signal(signal.SIGINT)
    out, error = process.communicate(timeout=DEADLINE_S)
    assert process.returncode == 0
    assert error == ""
    assert all(f"node{node} stopped" in out for node in (1, 2, 3))


def test_a_node_that_does_not_stop_is_killed(sandbox):
    """After stop_timeout_ms of the config."""
    (sandbox.data.parent / "config.yaml").write_text("supervisor: {stop_timeout_ms: 300}")
    sandbox.set_behaviour("node1", "ignore SIGTERM")
    assert sandbox.up() == 0
    assert sandbox.run("down") == 0
    assert "node1 did not stop within 0.3 s and is killed" in sandbox.log()


def test_up_on_a_terminal_shows_the_cluster_at_work(sandbox):
    """A table, the latest events, and how to stop."""
    pid, terminal = up_on_a_terminal(sandbox)
    shown = bytearray()

    def all_is_shown():
        shown.extend(read_some(terminal))
        words = (b"3 of 3 nodes answer", b"is up", b"61.3 MB", b"70 ")
        return all(word in shown for word in words)

    until(all_is_shown, "the whole cluster")
    picture = re.sub(r"\x1b\[[\d;?]*\w", "", shown.decode(errors="replace"))
    for word in ("writes/s", "lag", "node3", "leader", "█", "Ctrl-C stops the cluster"):
        assert word in picture
    assert max(map(len, picture.splitlines())) <= COLUMNS
    os.write(terminal, b"\x03")
    del shown[:]

    def has_stopped():
        shown.extend(some := read_some(terminal))
        return not some and not sandbox.processes()

    until(has_stopped, "Ctrl-C stopped it")
    assert b"It is stopped; data and logs are in" in shown
    assert os.waitpid(pid, 0)[1] == 0
    os.close(terminal)


def test_the_last_picture_shows_which_nodes_refused(sandbox):
    """Instead of showing all as stopped."""
    for name in ("node1", "node2"):
        sandbox.set_behaviour(name, "refuse port 1 is taken")
    pid, terminal = up_on_a_terminal(sandbox)
    shown = bytearray()

    def has_ended():
        shown.extend(read_some(terminal))
        return b"It is stopped" in shown

    until(has_ended, "it gives up")
    picture = shown[shown.rindex(b"applied") : shown.rindex(b"127.0.0.1:")]
    assert picture.count(b"refused") == 2
    assert os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]) == 2
    os.close(terminal)


def test_a_command_on_a_terminal_shows_what_it_waits_for(sandbox, capsys):
    """Here for a node that does not stop by itself."""
    sandbox.set_behaviour("node1", "ignore SIGTERM")
    assert sandbox.up() == 0
    node = pid_of(sandbox, "node1", capsys)
    pid, terminal = on_a_terminal("stop", "node1", "--data", str(sandbox.data))
    shown = bytearray()

    def has_shown(what: bytes) -> bool:
        shown.extend(read_some(terminal))
        return what in shown

    until(lambda: has_shown(b"stop node1"), "what it waits for")
    os.kill(node, signal.SIGKILL)
    until(lambda: has_shown(b"node1 is stopped"), "the end")
    assert os.waitpid(pid, 0)[1] == 0
    os.close(terminal)


def up_on_a_terminal(sandbox: Sandbox) -> tuple[int, int]:
    """Run `up` on a new terminal."""
    return on_a_terminal("up", *sandbox.up_arguments)


def on_a_terminal(*words: str) -> tuple[int, int]:
    """Run a command on a new terminal; returns the pid and the other end of the terminal."""
    pid, terminal = pty.fork()
    if pid == 0:
        os.environ["TERM"] = "xterm"
        termios.tcsetwinsize(0, (24, COLUMNS))
        os.execv(sys.executable, [sys.executable, str(FAKE), *words])
    return pid, terminal


def read_some(master: int) -> bytes:
    """The output of the next moment."""
    if not select.select([master], [], [], 0.2)[0]:
        return b""
    try:
        return os.read(master, 65_536)
    except OSError:
        return b""  # the other end is closed


@pytest.fixture
def bare_clone(tmp_path):
    """A clone without .venv, and a Python without packages."""
    clone = tmp_path / "clone"
    clone.mkdir()
    for entry in ROOT.iterdir():
        if entry.name not in {".venv", "build", "launcher.py"}:
            (clone / entry.name).symlink_to(entry)
    shutil.copy(ROOT / "launcher.py", clone)

    def run(*words: str) -> subprocess.CompletedProcess[str]:
        command = [sys.executable, "-S", clone / "launcher.py", *words]
        return subprocess.run(command, capture_output=True, text=True, check=False, timeout=60)

    return clone, run


def test_a_clone_without_an_environment_says_how_to_make_one(bare_clone):
    """In one sentence, without a traceback."""
    _, run = bare_clone
    found = run("up")
    assert found.returncode != 0
    assert len(found.stderr.splitlines()) == 1
    assert "needs the package" in found.stderr
    assert "make env" in found.stderr


def test_a_clone_uses_its_own_environment(bare_clone):
    """After `make env`, `python launcher.py` works with any Python."""
    clone, run = bare_clone
    python = clone / ".venv" / "bin" / "python"
    python.parent.mkdir(parents=True)
    python.write_text('#!/bin/sh\necho "its own: $*"\n')
    python.chmod(0o755)
    assert run("up", "--detach").stdout == f"its own: {clone}/launcher.py up --detach\n"


def test_logs_can_be_json(sandbox, capsys):
    """Of the nodes and the launcher; `logs` can read it too."""
    sandbox.set_behaviour("node2", "refuse port 1 is taken")
    assert sandbox.up("--log-format", "json", nodes=3) == 0
    assert "node2 refused to start: port 1 is taken" in capsys.readouterr().err
    assert sandbox.run("logs") == 0
    lines = capsys.readouterr().out.splitlines()
    events = [json.loads(line.partition(" | ")[2]) for line in lines]
    assert {event["node"] for event in events} == {"launcher", "node1", "node2", "node3"}
    assert all(list(event)[:4] == ["time", "level", "node", "event"] for event in events)
    assert sandbox.up("--log-format", "loud") == 2
    assert "the log format is 'loud': it must be one of human, json" in capsys.readouterr().err


def test_impossible_numbers_are_refused(sandbox, capsys):
    """The sentence says what is allowed."""
    for seconds in ("0", "-1", "nan", "inf"):
        assert sandbox.up("--timeout", seconds) == 2
        error = capsys.readouterr().err
        assert error == f"kvorum: --timeout is {seconds}: it must be a number of seconds above 0\n"
    assert sandbox.run("logs", "-n", "-1") == 2
    assert "--lines is -1: it must be a whole number from 0 to" in capsys.readouterr().err


def test_a_bad_config_is_refused(sandbox, tmp_path, capsys):
    """One sentence names the file, the key and what is allowed."""
    (tmp_path / "bad.yaml").write_text("raft: {heartbeat_ms: soon}")
    assert sandbox.run("status", "--config", str(tmp_path / "bad.yaml")) == 2
    error = capsys.readouterr().err
    assert error == (
        f"kvorum: {tmp_path / 'bad.yaml'}: raft.heartbeat_ms is 'soon': it must be an integer"
        " from 1 to 3600000\n"
    )


@pytest.mark.parametrize("main", [launcher.main, command_line.main])
def test_both_commands_tell_their_version(main, capsys):
    """The one that is installed."""
    with pytest.raises(SystemExit) as ended:
        main(["--version"])
    assert ended.value.code == 0
    assert capsys.readouterr().out == f"kvorum {version('kvorum')}\n"


def test_an_unusable_data_directory_is_refused(sandbox, capsys):
    """Such as a path where there is a file already."""
    sandbox.data.write_text("in the way")
    assert sandbox.up() == 2
    assert "members.json: Not a directory" in capsys.readouterr().err
    sandbox.data.unlink()


def test_a_node_runs_in_the_foreground(sandbox):
    """For systemd or a container: SIGTERM stops it, and the exit code is 0."""
    process = sandbox.spawn("node", "node2", *sandbox.up_arguments)
    assert process.stderr
    assert "node2 starting" in process.stderr.readline()
    process.send_signal(signal.SIGTERM)
    process.communicate(timeout=DEADLINE_S)
    assert process.returncode == 0


def test_with_json_a_command_prints_one_object_however_it_ends(sandbox, capsys):
    """A program needs no second parser for failures."""
    for words, code in {
        ("key",): 0,
        ("down",): 0,
        ("stop", "node1"): 1,
        ("stop", "node9"): 2,
        ("verify", "missing"): 2,
        ("verify", "data/cluster.key"): 1,
    }.items():
        assert sandbox.run(*words, "--json") == code
        assert json.loads(capsys.readouterr().out)["done"] is (code == 0)
