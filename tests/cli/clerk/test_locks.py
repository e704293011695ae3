"""`clerk lock` and `clerk elect`."""

import os
import re
import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest

from kvorum import Election
from kvorum.cli.clerk.locks import GRACE_S
from kvorum.cli.clerk.process_tree import ProcessTree
from kvorum.cli.output import ExitCode
from kvorum.platforms.signals import REPEAT_S
from tests import ROOT
from tests.support.needs import needs_proc, needs_program
from tests.support.waiting import pause, stays, until


def test_lock_accepts_units_but_no_negative_wait(run):
    assert run("lock", "units", "--ttl", "1m", "--wait", "500ms", "true")[0] == ExitCode.OK
    assert run("lock", "units", "--wait", "-1", "true")[0] == ExitCode.INVALID


def test_lock_runs_a_command_and_passes_on_its_exit_code(run, clerk):
    code, output, _ = run("lock", "job", "--", "sh", "-c", "echo $KVORUM_LOCK_TOKEN; exit 7")

    assert code == 7
    assert run("lock", "job", "no-such-program")[0] == ExitCode.INVALID
    with clerk.lock("job", timeout=0) as lock:
        assert 0 < int(output) < lock.token
        error = b"clerk: another client holds the lock job\n"
        assert run("lock", "job", "--wait", "0", "echo", "ran") == (ExitCode.FAILED, b"", error)


def test_command_is_terminated_when_the_lock_is_lost(run, clerk):
    def revoke() -> None:
        until(lambda: clerk.count("lost//"))
        clerk.revoke(next(clerk.scan("lost//")).lease)

    with ThreadPoolExecutor() as pool:
        pool.submit(revoke)
        code, _, error = run("lock", "lost", "--ttl", "2", "sleep", "600")
    assert (code, b"has expired" in error) == (ExitCode.FAILED, True)


@needs_proc
@pytest.mark.slow
def test_the_programs_of_a_script_that_fails_can_report_before_they_are_stopped(run):
    reporter = "while kill -0 $$; do :; done; echo reported; exec sleep 600"
    code, output, _ = run("lock", "failing", "--", "sh", "-c", f"({reporter}) & echo $!; exit 3")

    pid, report = output.split()
    assert (code, report) == (3, b"reported")
    with pytest.raises(ProcessLookupError):
        os.kill(int(pid), 0)


STUBBORN_PROGRAM = """
import os, signal
signal.signal(signal.SIGINT, signal.SIG_IGN)
signal.signal(signal.SIGTERM, lambda *_: os.write(1, b"terminated\\n"))
print(os.getpid(), os.getppid(), flush=True)
os.read(0, 1)
"""


def start_holder(cluster, name: str, script: str) -> subprocess.Popen[bytes]:
    """Run a shell script under `clerk lock`. In the script, `"$@"` runs `STUBBORN_PROGRAM`."""
    command = [sys.executable, "-m", "kvorum.cli.clerk.main", "lock", name]
    command += ["--endpoints", cluster.endpoints[0], "--timeout", "30", "--"]
    command += ["sh", "-c", script, "sh", sys.executable, "-c", STUBBORN_PROGRAM]
    return subprocess.Popen(
        command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, start_new_session=True
    )


@needs_proc
@pytest.mark.parametrize(
    ("cause", "code"),
    [
        pytest.param("sigterm", ExitCode.INTERRUPTED, marks=pytest.mark.slow),
        pytest.param("ctrl-c", ExitCode.INTERRUPTED, marks=pytest.mark.slow),
        pytest.param("killed shell", 128 + signal.SIGKILL, marks=pytest.mark.exhaustive),
        pytest.param("lost lease", ExitCode.FAILED, marks=pytest.mark.exhaustive),
    ],
)
def test_the_program_of_a_script_does_not_outlive_the_lock(cluster, clerk, cause, code):
    with start_holder(cluster, cause, '"$@"; echo next line') as holder:
        assert holder.stdin and holder.stdout
        program, shell = map(int, holder.stdout.readline().split())
        if cause == "sigterm":
            holder.terminate()
        elif cause == "ctrl-c":
            os.killpg(holder.pid, signal.SIGINT)
        elif cause == "killed shell":
            os.kill(shell, signal.SIGKILL)
        else:
            clerk.revoke(next(clerk.scan(f"{cause}//")).lease)
        assert holder.stdout.readline() == b"terminated\n"

        if cause != "lost lease":
            stays(clerk.lock(cause).locked, seconds=0.5)
        if cause == "ctrl-c":
            os.killpg(holder.pid, signal.SIGINT)
        elif cause != "lost lease":
            holder.stdin.close()

        assert holder.wait(30) == code
        with pytest.raises(ProcessLookupError):
            os.kill(program, 0)
        assert holder.stdout.read() == b""
    assert not clerk.lock(cause).locked()


@needs_proc
@pytest.mark.parametrize(
    ("ending", "code", "output"),
    [
        pytest.param("finished", ExitCode.INTERRUPTED, b"", marks=pytest.mark.slow),
        pytest.param("second signal", ExitCode.INTERRUPTED, b"", marks=pytest.mark.exhaustive),
        pytest.param("revoked", ExitCode.FAILED, b"terminated\n", marks=pytest.mark.exhaustive),
    ],
)
def test_a_command_keeps_its_programs_while_it_stops(cluster, clerk, ending, code, output):
    script = """exec 3<&0; trap 'trap "" TERM; echo stopping; wait' TERM; "$@" <&3 & wait"""
    with start_holder(cluster, ending, script) as holder:
        assert holder.stdin and holder.stdout
        program, _ = map(int, holder.stdout.readline().split())
        holder.terminate()
        assert holder.stdout.readline() == b"stopping\n"
        stays(clerk.lock(ending).locked, seconds=GRACE_S + 0.5)

        if ending == "finished":
            holder.stdin.close()
        elif ending == "second signal":
            holder.terminate()
        else:
            clerk.revoke(next(clerk.scan(f"{ending}//")).lease)

        assert holder.wait(30) == code
        with pytest.raises(ProcessLookupError):
            os.kill(program, 0)
        assert holder.stdout.read() == output


@pytest.mark.slow
@pytest.mark.usefixtures("default_signals")
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGHUP, signal.SIGINT])
def test_a_command_cleans_up_undisturbed_after_a_signal_to_the_group(cluster, clerk, number):
    script = """trap 'echo stopping; trap - TERM; read -r _; echo stopped; exit' HUP INT TERM
        echo working; while :; do sleep 0.1; done"""
    with start_holder(cluster, "group", script) as holder:
        assert holder.stdin and holder.stdout
        assert holder.stdout.readline() == b"working\n"
        holder.send_signal(number)  # `timeout` signals its child first
        pause(REPEAT_S / 40)  # so that the kernel does not merge the two
        os.killpg(holder.pid, number)
        assert holder.stdout.readline() == b"stopping\n"
        stays(clerk.lock("group").locked, seconds=GRACE_S / 4)

        holder.stdin.close()

        assert holder.stdout.read() == b"stopped\n"
        assert holder.wait(30) == ExitCode.INTERRUPTED
    assert not clerk.lock("group").locked()


@pytest.mark.slow
def test_a_second_signal_does_not_wait_for_the_command(cluster):
    with start_holder(cluster, "impatient", 'exec "$@"') as holder:
        assert holder.stdout and holder.stdout.readline()

        while holder.poll() is None:
            holder.terminate()
            pause(REPEAT_S / 10)

        assert holder.stdout.read() == b""  # it was killed before its SIGTERM was due


def test_a_signal_during_the_start_does_not_leave_the_command_running(run, monkeypatch):
    started = []

    def start_and_signal(command, environment, descriptors) -> ProcessTree:
        started.append(ProcessTree(command, environment, descriptors))
        signal.raise_signal(signal.SIGTERM)
        return started[0]

    monkeypatch.setattr("kvorum.cli.clerk.locks.ProcessTree", start_and_signal)
    monkeypatch.setattr("kvorum.cli.clerk.locks.GRACE_S", 0)

    assert run("lock", "starting", "sleep", "60")[0] == ExitCode.INTERRUPTED
    assert started[0].wait_for_command(0) == -signal.SIGTERM


JOB = """#!/bin/sh
trap 'echo stopping; read -r _ <&3; echo stopped; exit' TERM
echo working
while :; do sleep 0.1; done
"""


@needs_proc
@pytest.mark.slow
@pytest.mark.parametrize("shell", ["sh", pytest.param("bash", marks=needs_program("bash"))])
@pytest.mark.parametrize("cause", ["sigterm", "ctrl-c"])
def test_the_guides_exit_trap_runs_after_the_program_has_ended(cluster, tmp_path, shell, cause):
    guide = (ROOT / "docs/guides/applications/shell.md").read_text()
    (example,) = re.findall(r"```sh\n(trap \S+ EXIT\n.*?)```", guide, re.DOTALL)
    for name, text in ("job", JOB), ("clean-up", "#!/bin/sh\necho cleaning"), ("script", example):
        (tmp_path / name).write_text(text)
        (tmp_path / name).chmod(0o700)

    with start_holder(cluster, "trap", f"cd {tmp_path}; exec {shell} script 3<&0") as holder:
        assert holder.stdin and holder.stdout
        assert holder.stdout.readline() == b"working\n"
        if cause == "sigterm":
            holder.terminate()
        else:
            os.killpg(holder.pid, signal.SIGINT)
        assert holder.stdout.readline() == b"stopping\n"
        holder.stdin.close()
        assert holder.stdout.read() == b"stopped\ncleaning\n"


@pytest.mark.slow
def test_elected_candidate_resigns_on_sigterm(cluster, clerk):
    command = [sys.executable, "-m", "kvorum.cli.clerk.main", "elect", "boss", "ann", "--ttl=600"]
    command += ["--endpoints", cluster.endpoints[0], "--timeout", "30"]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as candidate:
        try:
            assert candidate.stdout and candidate.stdout.readline() == b"ann\n"
            assert clerk.election("boss").leader() == b"ann"
        finally:
            candidate.send_signal(signal.SIGTERM)

    assert candidate.returncode == ExitCode.INTERRUPTED
    assert clerk.election("boss").leader() is None


def test_listener_prints_each_leader(run, monkeypatch):
    monkeypatch.setattr(Election, "observe", lambda _: iter([b"ann", b"bob"]))
    assert run("elect", "-l", "boss") == (ExitCode.OK, b"ann\nbob\n", b"")
    assert run("elect", "boss")[0] == run("elect", "-l", "boss", "ann")[0] == ExitCode.INVALID
