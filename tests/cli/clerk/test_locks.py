"""`clerk lock` and `clerk elect`."""

import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest

from kvorum import Election
from kvorum.cli.output import ExitCode
from tests.waiting import until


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
