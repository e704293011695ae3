"""The `kvorum` command, run against clusters of fake nodes."""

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
import time

import pytest

from kvorum.cli.clerk import main as command_line
from kvorum.cli.kvorum import main as launcher
from kvorum.cluster.files.data_directory import read_record
from kvorum.platforms.signals import REPEAT_S
from tests import ROOT
from tests.cli.kvorum.sandbox import FAKE, Sandbox, status
from tests.support.waiting import DEADLINE_S, until

COLUMNS = 80


def pid_of(sandbox, name, capsys):
    return {node["name"]: node["pid"] for node in status(sandbox, capsys)["nodes"]}[name]


def test_up_detached_returns_once_the_cluster_is_serving(sandbox, capsys):
    assert sandbox.up(nodes=3) == 0
    clients = ",".join(f"127.0.0.1:{sandbox.base_port + node}" for node in (1, 2, 3))
    assert f"kvorum is up\nClients:  {clients}\n" in capsys.readouterr().out

    result = status(sandbox, capsys)
    assert list(result) == ["cluster", "leader", "term", "nodes"]
    assert (result["cluster"], result["leader"], result["term"]) == ("kvorum", "node1", 1)
    assert [node["name"] for node in result["nodes"]] == ["node1", "node2", "node3"]
    pid = result["nodes"][1].pop("pid")
    assert pid in sandbox.processes()
    assert result["nodes"][1] == {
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


@pytest.mark.slow
def test_status_prints_a_table_and_fails_without_a_leader(sandbox, capsys):
    assert sandbox.up(nodes=3) == 0
    capsys.readouterr()
    assert sandbox.run("status") == 0
    output = capsys.readouterr().out
    assert "leader node1, term 1" in output
    assert "3 of 3 nodes up" in output

    assert sandbox.run("node", "stop", "node2") == 0
    assert sandbox.run("status") == 0
    row = next(line for line in capsys.readouterr().out.splitlines() if line.startswith(" node2"))
    assert row.split() == ["node2", "stopped", f"127.0.0.1:{sandbox.base_port + 2}"]

    assert sandbox.run("down") == 0
    assert sandbox.run("status") == 1
    assert "no node responded at" in capsys.readouterr().err


@pytest.mark.slow
def test_down_leaves_no_process_and_is_idempotent(sandbox, capsys):
    assert sandbox.up(nodes=5) == 0
    assert len(sandbox.processes()) == 6
    assert sandbox.run("down") == 0
    until(lambda: not sandbox.processes(), what="all processes ended")
    assert sandbox.run("down") == 0
    assert "no cluster is running" in capsys.readouterr().out


@pytest.mark.exhaustive
def test_down_stops_a_suspended_supervisor(sandbox):
    """Ctrl-Z suspends only the supervisor. Its nodes keep running."""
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


@pytest.mark.parametrize("loading", ["msgspec", "zmq"])
@pytest.mark.parametrize("command", ["launcher", "cli.clerk.main"])
def test_ctrl_c_during_imports_prints_no_traceback(command, loading):
    program = INTERRUPTED.replace("COMMAND", command)
    done = subprocess.run(
        [sys.executable, "-c", program, loading], capture_output=True, check=False
    )

    assert (done.returncode, done.stderr) == (-signal.SIGINT, b"")


@pytest.mark.slow
def test_a_data_directory_has_only_one_supervisor(sandbox, capsys):
    assert sandbox.up() == 0
    assert sandbox.up() == 2
    assert "is already running" in capsys.readouterr().err


@pytest.mark.slow
def test_node_stop_start_and_restart_wait_for_their_effect(sandbox, capsys):
    assert sandbox.up() == 0
    assert sandbox.run("node", "stop", "node1") == 0
    assert pid_of(sandbox, "node1", capsys) is None
    assert sandbox.run("node", "start", "node1") == 0
    before = pid_of(sandbox, "node1", capsys)
    assert before in sandbox.processes()
    capsys.readouterr()
    assert sandbox.run("node", "restart", "node1", "--json") == 0
    reported = json.loads(capsys.readouterr().out)
    assert (reported["done"], reported["message"], reported["node"]["id"]) == (
        True,
        "node1 is running",
        1,
    )
    assert pid_of(sandbox, "node1", capsys) not in {before, None}


@pytest.mark.slow
def test_supervisor_restarts_a_killed_node(sandbox, capsys):
    assert sandbox.up() == 0
    before = pid_of(sandbox, "node1", capsys)
    assert sandbox.run("fault", "kill", "node1") == 0
    assert before not in sandbox.processes()
    until(lambda: pid_of(sandbox, "node1", capsys) not in {before, None}, what="node1 runs again")
    assert "node1 was killed by SIGKILL; restarting in 0.2 s" in sandbox.log()


@pytest.mark.slow
def test_paused_node_does_not_respond_until_resumed(sandbox, capsys):
    assert sandbox.up() == 0
    assert sandbox.run("fault", "pause", "node1") == 0
    node = status(sandbox, capsys)["nodes"][0]
    assert (node["alive"], node["role"]) == (False, None)
    assert node["pid"] in sandbox.processes()

    assert sandbox.run("fault", "pause", "node1") == 2
    assert "cannot pause node1: it is paused" in capsys.readouterr().err
    assert sandbox.run("fault", "resume", "node1") == 0
    assert status(sandbox, capsys)["nodes"][0]["alive"]


@pytest.mark.exhaustive
def test_paused_node_can_be_stopped(sandbox):
    assert sandbox.up() == 0
    assert sandbox.run("fault", "pause", "node1") == 0
    assert sandbox.run("node", "stop", "node1") == 0


@pytest.mark.slow
def test_impossible_action_is_reported_without_a_traceback(sandbox, capsys):
    assert sandbox.run("node", "stop", "node1") == 1
    assert "no cluster is running" in capsys.readouterr().err
    assert sandbox.up(nodes=3) == 0
    assert sandbox.run("node", "stop", "node9") == 2
    assert "unknown node node9: the nodes are node1, node2, node3" in capsys.readouterr().err
    assert sandbox.run("node", "stop", "node2") == 0
    assert sandbox.run("fault", "kill", "node2") == 2
    assert "cannot kill node2: it is stopped" in capsys.readouterr().err


@pytest.mark.exhaustive
@pytest.mark.usefixtures("up_waits_for_all_nodes")
def test_node_that_refuses_to_start_is_reported_and_not_retried(sandbox, capsys):
    sandbox.set_behaviour("node3", "refuse port 7103 is taken")
    assert sandbox.up(nodes=3) == 0
    assert sandbox.run("node", "start", "node3") == 1
    assert "kvorum: node3 refused to start: port 7103 is taken\n" in capsys.readouterr().err
    assert sandbox.log("node3").count("starting") == 2

    sandbox.set_behaviour("node3", "")
    assert sandbox.run("node", "start", "node3") == 0


@pytest.mark.exhaustive
def test_up_fails_fast_with_the_nodes_reasons_if_no_quorum_can_start(sandbox, capsys):
    sandbox.set_behaviour("node1", "refuse port 1 is taken")
    sandbox.set_behaviour("node2", "refuse the data is of cluster x")
    assert sandbox.up(nodes=3) == 2
    error = capsys.readouterr().err
    assert "node1 refused to start: port 1 is taken" in error
    assert "node2 refused to start: the data is of cluster x" in error
    assert sandbox.processes() == []


@pytest.mark.exhaustive
def test_up_times_out_and_stops_unresponsive_nodes(sandbox, capsys):
    sandbox.set_behaviour("node1", "silent")
    assert sandbox.up("--timeout", "0.5") == 1
    assert "timed out waiting for a leader: node1 running" in capsys.readouterr().err
    assert sandbox.processes() == []


@pytest.mark.exhaustive
def test_crashing_node_is_restarted_with_backoff(sandbox):
    sandbox.set_behaviour("node3", "die")
    assert sandbox.up(nodes=3) == 0
    until(lambda: "exited with code 1; restarting in 0.8 s" in sandbox.log(), what="back-off")
    assert "restarting in 0.2 s" in sandbox.log()
    assert "restarting in 0.4 s" in sandbox.log()


@pytest.mark.slow
def test_supervisor_logs_leader_changes(sandbox):
    assert sandbox.up(nodes=2) == 0
    assert "node1 became leader in term 1" in sandbox.log()
    (sandbox.data / "leader").write_text("2 5")
    until(lambda: "node2 became leader in term 5" in sandbox.log(), what="the new leader is logged")


@pytest.mark.slow
def test_nodes_exit_with_a_killed_supervisor(sandbox, capsys):
    """Paused nodes exit too, and the leftover files do not block the next supervisor."""
    assert sandbox.up(nodes=2) == 0
    assert sandbox.run("fault", "pause", "node2") == 0
    record = read_record(sandbox.data)
    assert record
    os.kill(record.pid, signal.SIGKILL)
    os.waitpid(record.pid, 0)
    until(lambda: not sandbox.processes(), what="the nodes ended with their supervisor")

    assert sandbox.run("node", "stop", "node1") == 1
    assert "no cluster is running" in capsys.readouterr().err
    assert sandbox.up(nodes=2) == 0


@pytest.mark.slow
def test_clusters_run_side_by_side(sandbox, tmp_path, capsys):
    other = Sandbox(tmp_path / "other", sandbox.pid_directory)
    assert sandbox.up() == 0
    assert other.up(nodes=2) == 0
    assert len(status(other, capsys)["nodes"]) == 2
    assert other.run("down") == 0
    assert status(sandbox, capsys)["leader"] == "node1"


@pytest.mark.slow
def test_logs_prints_the_tail_of_one_log_or_merges_all(sandbox, capsys):
    assert sandbox.up() == 0
    capsys.readouterr()
    assert sandbox.run("logs", "node1", "-n", "1") == 0
    line = r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{3}Z info    node1 starting\n"
    assert re.fullmatch(line, capsys.readouterr().out)
    assert sandbox.run("logs") == 0
    output = capsys.readouterr().out
    assert re.search(rf"^node1    \| {line}", output, re.MULTILINE)
    names = [line.split()[0] for line in output.splitlines()]
    assert names[0] == names[-1] == "launcher"  # in the order of time


@pytest.mark.slow
def test_logs_can_be_followed(sandbox):
    assert sandbox.up() == 0
    follower = sandbox.spawn("logs", "node1", "-f", "-n", "0", "--data", str(sandbox.data))
    assert follower.stdout
    lines: list[str] = []
    while not lines:
        with (sandbox.data / "node1.log").open("a") as log:
            log.write("written later\n")
        if select.select([follower.stdout], [], [], 0.2)[0]:
            lines.append(follower.stdout.readline())
    assert lines == ["written later\n"]
    follower.send_signal(signal.SIGINT)
    assert follower.wait(DEADLINE_S) == 130
    follower.communicate()


@pytest.mark.slow
def test_logs_are_rotated(sandbox):
    (sandbox.data.parent / "config.yaml").write_text("logging: {file_bytes_max: 4096}")
    sandbox.data.mkdir()
    logs = [sandbox.data / f"{name}.log" for name in ("node1", "launcher")]
    for log in logs:
        log.write_text("x" * 5_000 + "\n")
    assert sandbox.up() == 0
    until(
        lambda: all(log.with_name(f"{log.name}.1").exists() for log in logs),
        what="both are rotated",
    )
    until(lambda: all(log.stat().st_size < 4_096 for log in logs), what="both are short again")


@pytest.mark.slow
def test_wipe_needs_confirmation_and_spares_other_files(sandbox, capsys):
    assert sandbox.up(nodes=2) == 0
    (sandbox.data / "mine.txt").write_text("keep")
    assert sandbox.run("wipe", "--yes") == 2
    assert "is running" in capsys.readouterr().err
    assert sandbox.run("down") == 0
    assert sandbox.run("wipe") == 2
    assert "node1, node2" in capsys.readouterr().err
    assert sandbox.run("wipe", "--yes") == 0
    assert [file.name for file in sandbox.data.iterdir()] == ["mine.txt"]
    capsys.readouterr()
    assert sandbox.run("wipe") == 0
    assert capsys.readouterr().out == f"nothing to delete in {sandbox.data}\n"
    assert sandbox.run("logs") == 1
    assert capsys.readouterr().err == f"kvorum: there are no logs in {sandbox.data}\n"


@pytest.mark.slow
def test_wipe_keeps_a_foreign_directory_named_like_a_node(sandbox):
    """A node that refuses to use a directory still leaves an empty lock file in it."""
    (sandbox.data / "node1/photos").mkdir(parents=True)
    (sandbox.data / "node1/member").touch()
    assert sandbox.run("wipe", "--yes", "--base-port", str(sandbox.base_port)) == 0
    assert (sandbox.data / "node1/photos").exists()


def test_usage_error_is_also_reported_as_json(sandbox, capsys):
    assert sandbox.run("member", "move", "--json") == 2
    assert json.loads(capsys.readouterr().out)["done"] is False


@pytest.mark.slow
def test_up_without_a_terminal_prints_events_until_ctrl_c(sandbox):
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


@pytest.mark.slow
def test_up_kills_its_nodes_only_at_a_later_signal(sandbox):
    (sandbox.data.parent / "config.yaml").write_text("supervisor: {stop_timeout_ms: 600000}")
    sandbox.set_behaviour("node1", "ignore SIGTERM")
    process = sandbox.spawn("up", *sandbox.up_arguments)
    assert process.stdout
    assert any("is up" in line for line in process.stdout)
    started = time.monotonic()

    until(lambda: process.terminate() or process.poll() is not None)

    assert time.monotonic() - started >= REPEAT_S
    assert "killing the remaining nodes" in process.communicate()[0]


@pytest.mark.exhaustive
def test_node_that_ignores_sigterm_is_killed_after_the_stop_timeout(sandbox):
    (sandbox.data.parent / "config.yaml").write_text("supervisor: {stop_timeout_ms: 300}")
    sandbox.set_behaviour("node1", "ignore SIGTERM")
    assert sandbox.up() == 0
    assert sandbox.run("down") == 0
    assert "node1 did not stop within 0.3 s; killing it" in sandbox.log()


@pytest.mark.slow
def test_up_on_a_terminal_shows_a_live_view(sandbox):
    pid, terminal = up_on_a_terminal(sandbox)
    output = bytearray()

    def is_complete():
        output.extend(read_some(terminal))
        words = (b"3 of 3 nodes up", b"is up", b"61.3 MB", b"70 ")
        return all(word in output for word in words)

    until(is_complete, what="the whole cluster")
    frame = re.sub(r"\x1b\[[\d;?]*\w", "", output.decode(errors="replace"))
    for word in ("writes/s", "lag", "node3", "leader", "█", "Ctrl-C stops the cluster"):
        assert word in frame
    assert max(map(len, frame.splitlines())) <= COLUMNS
    os.write(terminal, b"\x03")
    del output[:]

    def has_stopped():
        output.extend(some := read_some(terminal))
        return not some and not sandbox.processes()

    until(has_stopped, what="Ctrl-C stopped it")
    assert b"Stopped. Data and logs are in" in output
    assert os.waitpid(pid, 0)[1] == 0
    os.close(terminal)


@pytest.mark.exhaustive
def test_final_frame_shows_which_nodes_refused_to_start(sandbox):
    for name in ("node1", "node2"):
        sandbox.set_behaviour(name, "refuse port 1 is taken")
    pid, terminal = up_on_a_terminal(sandbox)
    output = bytearray()

    def has_exited():
        output.extend(read_some(terminal))
        return b"Stopped." in output

    until(has_exited, what="it gives up")
    frame = output[output.rindex(b"applied") : output.rindex(b"127.0.0.1:")]
    assert frame.count(b"refused") == 2
    assert os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]) == 2
    os.close(terminal)


@pytest.mark.slow
def test_command_on_a_terminal_shows_what_it_is_waiting_for(sandbox, capsys):
    sandbox.set_behaviour("node1", "ignore SIGTERM")
    assert sandbox.up() == 0
    node = pid_of(sandbox, "node1", capsys)
    pid, terminal = on_a_terminal("node", "stop", "node1", "--data", str(sandbox.data))
    output = bytearray()

    def has_printed(what: bytes) -> bool:
        output.extend(read_some(terminal))
        return what in output

    until(lambda: has_printed(b"stop node1"), what="what it waits for")
    os.kill(node, signal.SIGKILL)
    until(lambda: has_printed(b"node1 is stopped"), what="the end")
    assert os.waitpid(pid, 0)[1] == 0
    os.close(terminal)


def up_on_a_terminal(sandbox: Sandbox) -> tuple[int, int]:
    return on_a_terminal("up", *sandbox.up_arguments)


def on_a_terminal(*words: str) -> tuple[int, int]:
    """Run a command on a new pseudo-terminal, and return its PID and the master end."""
    pid, terminal = pty.fork()
    if pid == 0:
        os.environ["TERM"] = "xterm"
        termios.tcsetwinsize(0, (24, COLUMNS))
        os.execv(sys.executable, [sys.executable, str(FAKE), *words])
    return pid, terminal


def read_some(master: int) -> bytes:
    """Return whatever is printed within a moment."""
    if not select.select([master], [], [], 0.2)[0]:
        return b""
    try:
        return os.read(master, 65_536)
    except OSError:
        return b""  # the other end is closed


@pytest.fixture
def bare_clone(tmp_path):
    """A checkout without .venv, and a Python without packages."""
    clone = tmp_path / "clone"
    clone.mkdir()
    for entry in ROOT.iterdir():
        if entry.name not in {".venv", "build", "data", "launcher.py"}:
            (clone / entry.name).symlink_to(entry)
    shutil.copy(ROOT / "launcher.py", clone)

    def run(*words: str) -> subprocess.CompletedProcess[str]:
        command = [sys.executable, "-S", clone / "launcher.py", *words]
        return subprocess.run(command, capture_output=True, text=True, check=False, timeout=60)

    return clone, run


def test_checkout_without_dependencies_says_how_to_install_them(bare_clone):
    _, run = bare_clone
    result = run("up")
    assert result.returncode != 0
    assert len(result.stderr.splitlines()) == 1
    assert "needs the package" in result.stderr
    assert "make up" in result.stderr


def test_launcher_switches_to_the_venv_of_its_checkout(bare_clone):
    clone, run = bare_clone
    python = clone / ".venv" / "bin" / "python"
    python.parent.mkdir(parents=True)
    python.write_text('#!/bin/sh\n[ "$1" = -c ] || echo "its own: $*"\n')
    python.chmod(0o755)
    assert run("up", "--detach").stdout == f"its own: {clone}/launcher.py up --detach\n"


@pytest.mark.slow
@pytest.mark.usefixtures("up_waits_for_all_nodes")
def test_nodes_and_supervisor_can_log_json(sandbox, capsys):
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


def test_invalid_numbers_are_rejected(sandbox, capsys):
    for seconds in ("0", "-1", "nan", "inf"):
        assert sandbox.up("--timeout", seconds) == 2
        error = capsys.readouterr().err
        assert error == f"kvorum: --timeout is {seconds}: it must be a positive number of seconds\n"
    assert sandbox.run("logs", "-n", "-1") == 2
    assert "-1 is not in the range" in capsys.readouterr().err


def test_invalid_config_is_reported_in_one_sentence(sandbox, tmp_path, capsys):
    (tmp_path / "bad.yaml").write_text("raft: {heartbeat_ms: soon}")
    assert sandbox.run("status", "--config", str(tmp_path / "bad.yaml")) == 2
    error = capsys.readouterr().err
    assert error == (
        f"kvorum: {tmp_path / 'bad.yaml'}: raft.heartbeat_ms is 'soon': it must be an integer"
        " from 1 to 3600000\n"
    )


@pytest.mark.parametrize("main", [launcher.main, command_line.main])
def test_both_commands_print_the_version_of_the_last_build(main, capsys):
    with pytest.raises(SystemExit) as raised:
        sys.exit(main(["--version"]))
    assert raised.value.code == 0
    assert capsys.readouterr().out == f"kvorum {(ROOT / 'VERSION').read_text()}\n"


def test_unusable_data_directory_is_rejected(sandbox, capsys):
    sandbox.data.write_text("in the way")
    assert sandbox.up() == 2
    assert "members.json: Not a directory" in capsys.readouterr().err
    sandbox.data.unlink()


@pytest.mark.slow
def test_node_run_exits_cleanly_on_sigterm(sandbox):
    process = sandbox.spawn("node", "run", "node2", *sandbox.up_arguments)
    assert process.stderr
    assert "node2 starting" in process.stderr.readline()
    process.send_signal(signal.SIGTERM)
    process.communicate(timeout=DEADLINE_S)
    assert process.returncode == 0


@pytest.mark.slow
@pytest.mark.usefixtures("sandbox")
def test_json_output_is_one_object_on_success_and_on_failure(capsys):
    for words, code in {
        ("key", "create"): 0,
        ("down",): 0,
        ("node", "stop", "node1"): 1,
        ("node", "stop", "node9"): 2,
        ("backup", "verify", "missing"): 2,
        ("backup", "verify", "data/cluster.key"): 1,
    }.items():
        assert launcher.main([*words, "--json"]) == code
        assert json.loads(capsys.readouterr().out)["done"] is (code == 0)


@pytest.mark.slow
def test_commands_in_another_directory_say_where_the_cluster_is(sandbox, monkeypatch, capsys):
    assert sandbox.up(nodes=3) == 0
    elsewhere = sandbox.data.with_name("elsewhere")
    elsewhere.mkdir()
    monkeypatch.chdir(elsewhere)
    for command in (
        *("down", "logs", "wipe --yes", "key show", "key introduce", "fault kill node5"),
        *("node stop node1", "node restart", "member add node4", "member rebuild node1"),
    ):
        assert launcher.main(command.split()) == 1, command
        assert f"add --data {sandbox.data}\n" in capsys.readouterr().err
    monkeypatch.setenv("KVORUM_ENDPOINTS", f"127.0.0.1:{sandbox.base_port + 1}")
    monkeypatch.setattr("kvorum.config.settings.BASE_PORT", 1)
    assert launcher.main(["down"]) == 1
    assert "KVORUM_ENDPOINTS does not apply" in capsys.readouterr().err
    assert len(sandbox.processes()) == 4
    assert list(elsewhere.iterdir()) == []


@pytest.mark.slow
def test_down_fails_if_a_node_runs_without_a_supervisor(sandbox, capsys):
    assert sandbox.run("key", "create") == 0
    with sandbox.spawn("node", "run", "node1", *sandbox.up_arguments) as node:
        try:
            until(lambda: sandbox.run("down") == 1, what="`down` noticed the node")
        finally:
            node.terminate()
    assert "node1 still running" in capsys.readouterr().err
