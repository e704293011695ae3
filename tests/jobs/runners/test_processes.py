"""Handlers and scheduled jobs in child processes."""

import asyncio
import logging
import os
import signal
import subprocess
import sys
from functools import partial
from pathlib import Path

import pytest

from kvorum.jobs import AsyncQueue, Queue, Scheduler
from kvorum.platforms.processes import command_line
from tests.jobs import handlers
from tests.support.waiting import until

pytestmark = pytest.mark.exhaustive

NEVER = "0 0 29 2 *"

SCRIPT = """
import os, signal
import kvorum
from kvorum.jobs import Queue

db = kvorum.open("data")
queue = Queue(db, "jobs")

def handle(job):
    print("running", db.increment("runs"))
    os.kill(os.getppid(), signal.SIGTERM)
    os.kill(os.getpid(), signal.SIGTERM)  # as systemd does

if {guard}:
    queue.put("job")
    queue.work(handle, processes=True)
    print(*queue.counts())
"""


def wait_until_gone(pid_file: Path) -> None:
    pids = [int(pid) for pid in pid_file.read_text().split()]
    until(lambda: not any(map(command_line, pids)))


@pytest.mark.slow
def test_a_child_can_use_its_job_and_its_log_reaches_the_parent(clerk, caplog):
    caplog.set_level(logging.INFO)
    clerk.create_space("child")
    db = clerk.space("child").with_codec("json")
    queue = Queue(db, "methods")
    queue.put({"to": "Ann"})
    with queue.work(partial(handlers.use_the_job, db), processes=True, background=True):
        until(lambda: db.get("is lost"))
    assert db.get("result") == {"to": "Ann"}
    assert caplog.messages == ["got {'to': 'Ann'}"] * 3
    assert not any(queue.counts())


@pytest.mark.slow
@pytest.mark.parametrize(
    ("handler", "value", "key"),
    [(handlers.await_the_job, "awaited", "awaited"), (handlers.obey, "pid blocking", "blocking")],
)
def test_an_async_clerk_runs_both_kinds_of_handler(cluster, clerk, handler, value, key):
    async def main():
        async with cluster.async_clerk(timeout=30) as db:
            await AsyncQueue(db, key).put(value)
            async with await AsyncQueue(db, key).work(handler, processes=True, background=True):
                await asyncio.to_thread(until, lambda: clerk.exists(key))

    asyncio.run(main())
    assert not any(Queue(clerk, key).counts())


@pytest.mark.slow
def test_a_crash_fails_only_its_own_job(clerk):
    queue = Queue(clerk, "crashes", max_attempts=3, backoff=0)
    queue.put_many(["fine"] * 100 + ["exit", "kill", "raise"] + ["fine"] * 100 + ["forks"])
    with queue.work(handlers.obey, concurrency=2, processes=True, background=True):
        until(lambda: queue.counts() == (0, 0, 0, 3))
    exited, killed, raised = queue.dead_letters()
    assert exited[1:] == (b"exit", 3, "its process exited with code 7")
    assert killed.error == "its process was killed by SIGKILL (9)"
    assert "in obey" in raised.error and raised.error.endswith("ZeroDivisionError")


@pytest.mark.slow
def test_a_child_is_replaced_after_its_share_of_jobs(clerk):
    queue = Queue(clerk, "leaks", max_attempts=1)
    queue.put_many(["raise", "pid leaks/1", "pid leaks/2", "pid leaks/3"])
    with pytest.raises(ValueError, match="processes=True"):
        queue.work(handlers.obey, max_jobs_per_child=2)
    with queue.work(handlers.obey, processes=True, max_jobs_per_child=2, background=True):
        until(lambda: queue.counts() == (0, 0, 0, 1))
        first, second, third = (int(clerk.get(f"leaks/{n}").split()[0]) for n in (1, 2, 3))
        assert first != second == third and not command_line(first)


@pytest.mark.slow
def test_a_child_that_exits_after_completing_its_job_logs_no_failure(clerk, caplog):
    queue = Queue(clerk, "exits")
    queue.put_many(["sys", "os"])
    with queue.work(handlers.complete_and_exit, processes=True, background=True):
        until(lambda: not any(queue.counts()))
    assert not caplog.messages


def test_an_interrupted_question_does_not_mix_up_the_outcomes_of_later_jobs(clerk):
    queue = Queue(clerk, "interrupted", max_attempts=1)
    queue.put_many(["interrupt", "fine", "raise", "fine"])
    with queue.work(handlers.obey, processes=True, background=True):
        until(lambda: sum(queue.counts()[:3]) == 0)
    assert [letter.value for letter in queue.dead_letters()] == [b"interrupt", b"raise"]


def is_reaped(pid: int) -> bool:
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return True
    return False


def test_a_child_that_dies_while_it_is_idle_costs_no_attempt(clerk):
    queue = Queue(clerk, "idle")
    with queue.work(handlers.obey, processes=True, background=True):
        queue.put("pid idle/first")
        pid, _ = until(lambda: clerk.get("idle/first").split())
        os.kill(int(pid), signal.SIGKILL)
        # The command line disappears before the worker can notice the exit, but the ID only after.
        until(lambda: is_reaped(int(pid)))
        queue.put("pid idle/second")
        _, attempt = until(lambda: clerk.get("idle/second").split())
    assert attempt == b"1"


def test_jobs_and_runs_may_hold_the_gil_for_longer_than_their_ttl(clerk):
    queue = Queue(clerk, "busy", ttl=2, max_attempts=1)
    scheduler = Scheduler(clerk, "busy", ttl=2)
    scheduler.cron(NEVER, name="job", processes=True)(partial(handlers.busy_run, clerk))
    with scheduler, queue.work(handlers.obey, processes=True, background=True):
        queue.put("gil busy/jobs")
        scheduler.trigger("job")
        until(lambda: clerk.exists("busy/jobs") and clerk.exists("busy/runs"))
    assert [each.outcome for each in scheduler.history("job")] == ["succeeded"]
    assert not any(queue.counts())


@pytest.mark.slow
def test_the_time_limit_kills_a_child_and_its_processes(clerk, tmp_path):
    queue = Queue(clerk, "limit", max_attempts=1, time_limit=2)
    queue.put_many([f"hang {tmp_path}/pids", "fine"])
    with queue.work(handlers.obey, processes=True, background=True):
        until(lambda: queue.counts() == (0, 0, 0, 1))
        wait_until_gone(tmp_path / "pids")
    (letter,) = queue.dead_letters()
    assert "in hold_the_gil" in letter.error
    assert letter.error.endswith("\nit exceeded its time limit of 2 s")


def test_the_end_of_the_grace_period_kills_a_child_and_returns_its_job(clerk, tmp_path):
    queue = Queue(clerk, "grace")
    queue.put(f"hang {tmp_path}/pids")
    with queue.work(handlers.obey, processes=True, grace=0.1, background=True):
        until((tmp_path / "pids").exists)
    wait_until_gone(tmp_path / "pids")
    job = queue.take(timeout=0)
    assert job.attempt == 1 and not job._claim.ticket.was_lost


def test_children_do_not_outlive_a_killed_parent(clerk, run, tmp_path):
    Queue(clerk, "orphans").put(f"hang-in-group {tmp_path}/pids")
    parent = run("serve_processes", "orphans")
    until((tmp_path / "pids").exists)
    parent.kill()
    wait_until_gone(tmp_path / "pids")


def test_a_scheduled_child_that_crashes_or_hangs_ends_its_attempt(clerk, tmp_path):
    scheduler = Scheduler(clerk, "faulty")
    scheduler.cron(NEVER, processes=True)(handlers.crash)
    limited = scheduler.cron(NEVER, name="hang", processes=True, time_limit=5)
    limited(partial(handlers.hang, tmp_path / "pids"))
    with scheduler:
        scheduler.trigger("hang")
        until((tmp_path / "pids").exists)
        scheduler.trigger("crash")
        until(lambda: scheduler.history("crash"))
        wait_until_gone(tmp_path / "pids")
    (crashed,) = scheduler.history("crash")
    assert (crashed.outcome, crashed.error) == ("failed", "its process exited with code 7")
    (hung,) = scheduler.history("hang")
    assert hung.outcome == "failed" and "time limit of 5 s in hang (handlers.py" in hung.error


def test_a_function_that_cannot_be_sent_is_refused_before_any_claim(clerk):
    queue = Queue(clerk, "refused")
    queue.put("job")
    revision = clerk.revision
    with pytest.raises(TypeError, match="top level of an importable module"):
        queue.work(lambda _: None, processes=True)
    with pytest.raises(TypeError, match="local function"):
        Scheduler(clerk).every(1, name="job", processes=True)(lambda: None)
    assert [item.mod_revision for item in clerk.scan("refused//queue/waiting")] == [revision]


def test_a_script_with_an_embedded_node_works_if_it_guards_its_main_code(tmp_path):
    def python(*arguments: str) -> subprocess.CompletedProcess[str]:
        command = [sys.executable, *arguments]
        return subprocess.run(
            command, cwd=tmp_path, capture_output=True, text=True, timeout=120, check=False
        )

    (tmp_path / "guarded.py").write_text(SCRIPT.format(guard='__name__ == "__main__"'))
    (tmp_path / "unguarded.py").write_text(SCRIPT.format(guard="True"))
    try:
        guarded = python("guarded.py")
        assert (guarded.stdout, guarded.stderr) == ("running 1\n0 0 0 0\n", "")
        unguarded = python("unguarded.py")
        assert not unguarded.stdout and "put that call under `if __name__" in unguarded.stderr
    finally:
        python("-m", "kvorum.launcher", "down", "--data", "data")
