"""Workers and schedulers in a process that cannot start threads."""

import os
import subprocess
import threading
from collections.abc import Callable
from typing import Any
from unittest.mock import Mock

import pytest

from kvorum import ClerkClosed
from kvorum.jobs import AsyncQueue, Queue, Scheduler
from kvorum.jobs.queue._sync.attempt import JobAttempt
from kvorum.jobs.queue._sync.worker import WorkerLoops
from kvorum.jobs.queue.claimer import AsyncClaimer
from tests.jobs import handlers
from tests.support.waiting import DEADLINE_S, async_until, until

WARNING = "cannot run jobs, and will retry"

RETRY_S = 0.1

loop_fails = pytest.mark.filterwarnings("ignore::pytest.PytestUnhandledThreadExceptionWarning")


class ThreadLimit:
    """Refuses the threads whose names start with `prefix`, unless that is None."""

    def __init__(self) -> None:
        self.prefix: str | None = None
        self.refusals = 0

    def start(self, thread: threading.Thread, start: Callable[[threading.Thread], None]) -> None:
        if self.prefix is not None and thread.name.startswith(self.prefix):
            self.refusals += 1
            raise RuntimeError("can't start new thread")
        start(thread)


@pytest.fixture
def limit(monkeypatch) -> ThreadLimit:
    limit, start = ThreadLimit(), threading.Thread.start
    monkeypatch.setattr(threading.Thread, "start", lambda thread: limit.start(thread, start))
    monkeypatch.setattr("kvorum.jobs.queue.worker.RETRY_S", RETRY_S)
    monkeypatch.setattr("kvorum.jobs.queue._sync.worker.RETRY_S", RETRY_S)
    return limit


@pytest.fixture
def children(monkeypatch) -> list[subprocess.Popen[bytes]]:
    """Record the processes that the test starts."""

    def start(command, **options: object):
        started.append(popen(command, **options))
        return started[-1]

    started = list[subprocess.Popen[bytes]]()
    popen: Any = subprocess.Popen
    monkeypatch.setattr(subprocess, "Popen", start)
    return started


def test_overdue_runners_are_replaced_once_there_are_threads(clerk, limit, caplog):
    def handle(job):
        if job.value == b"hang":
            limit.prefix = ""
            release.wait(DEADLINE_S)

    queue = Queue(clerk, "replaced", time_limit=0.3, max_attempts=1)
    release = threading.Event()
    with queue.work(handle, concurrency=2, background=True) as worker:
        queue.put_many(["hang"] * 2)
        until(lambda: not worker.is_running or queue.counts() == (0, 0, 0, 2))
        assert worker.is_running
        until(lambda: WARNING in caplog.text)
        limit.prefix = None
        until(lambda: worker._loops._dispatcher.free == 2)
        queue.put("return")
        until(lambda: queue.counts() == (0, 0, 0, 2))
    release.set()


def test_a_worker_without_threads_leaves_the_queue_and_ends_its_children(clerk, limit, children):
    queue = Queue(clerk, "leaving")
    with queue.work(handlers.obey, processes=True, background=True):
        until(lambda: clerk.count("leaving//queue/wake/idle/"))
        worker_keys = queue._claimer().tickets.workers
        assert clerk.count(worker_keys)
        limit.prefix = ""
    assert not clerk.count(worker_keys)
    assert [child.returncode is None for child in children] == [False, False]


@pytest.mark.slow
def test_a_child_that_gets_no_thread_is_killed_and_retried(clerk, limit, children):
    queue = Queue(clerk, "child", max_attempts=1)
    with queue.work(handlers.obey, processes=True, max_jobs_per_child=1, background=True) as worker:
        limit.prefix = "kvorum-child"
        queue.put_many(["pid child/1", "pid child/2"])
        until(lambda: not worker.is_running or limit.refusals > 1)
        limit.prefix = None
        assert worker.is_running
        until(lambda: clerk.count("child/2"))
    until(lambda: all(child.returncode is not None for child in children))


async def test_a_job_without_a_thread_goes_back_uncounted(cluster, clerk, limit, monkeypatch):
    def handle(job):
        attempts.append(job.attempt)
        if job.value == b"raise":
            raise RuntimeError("can't start new thread")

    async def claim(claimer, options):
        jobs = await real_claim(claimer, options)
        claimed.extend(jobs)
        return jobs

    attempts, claimed, real_claim = list[int](), list[object](), AsyncClaimer.claim
    monkeypatch.setattr(AsyncClaimer, "claim", claim)
    queue = Queue(clerk, "back")
    queue.put_many(["return", "raise"])
    async with cluster.async_clerk(timeout=30) as db:
        worker = await AsyncQueue(db, "back", max_attempts=1).work(handle, background=True)
        async with worker:
            limit.prefix = "Thread-"
            await async_until(lambda: limit.refusals > 3 or queue.counts() == (0, 0, 0, 2))
            await async_until(lambda: not queue.counts()[2])
            assert queue.counts() == (2, 0, 0, 0) and len(claimed) == 1
            limit.prefix = None
            await async_until(lambda: queue.counts() == (0, 0, 0, 1))
    assert attempts == [1, 1]


async def test_many_runners_without_threads_log_one_warning(cluster, limit, monkeypatch, caplog):
    monkeypatch.setattr("kvorum.jobs.queue.worker.RETRY_S", DEADLINE_S)
    async with cluster.async_clerk(timeout=30) as db:
        queue = AsyncQueue(db, "quiet", max_attempts=1)
        await queue.put_many(["job"] * 20)
        async with await queue.work(print, concurrency=20, background=True):
            limit.prefix = "Thread-"
            await async_until(lambda: limit.refusals >= 20)
    assert caplog.text.count(WARNING) == 1


@pytest.mark.slow
@pytest.mark.parametrize(
    ("steps", "result"),
    [
        ("done", None),
        ("fail", None),
        ("requeue", None),
        ("block", None),
        ("cancelled", None),
        ("done retry", b"retry"),
        ("fail retry", b"retry"),
    ],
)
async def test_a_call_that_a_child_could_not_send_is_not_forgotten(cluster, clerk, steps, result):
    queue = Queue(clerk, "unsent")
    queue.purge()
    clerk.delete(steps)
    queue.put(steps)
    async with cluster.async_clerk(timeout=30) as db:
        work = AsyncQueue(db, "unsent", max_attempts=1).work
        async with await work(handlers.end_without_a_thread, processes=True, background=True):
            await async_until(lambda: queue.counts()[:3] == (0, 0, 0))
    assert clerk.get(steps, None) == result
    assert queue.counts().dead == (0 if result else 1)


@pytest.mark.parametrize("processes", [False, pytest.param(True, marks=pytest.mark.slow)])
def test_a_blocking_queue_does_not_forget_a_failed_block_without_a_thread(clerk, processes):
    queue = Queue(clerk, f"blocking {processes}", max_attempts=1)
    queue.put("block")
    with queue.work(handlers.end_without_a_thread, processes=processes, background=True):
        until(lambda: queue.counts()[:3] == (0, 0, 0))
    assert queue.counts().dead == 1


@loop_fails
@pytest.mark.parametrize("loop", ["_claim_loop", "_send_loop", "_run_loop", "_tick"])
def test_work_raises_the_error_that_has_ended_a_loop(clerk, monkeypatch, loop):
    queue = Queue(clerk, "broken")
    monkeypatch.setattr(WorkerLoops, loop, Mock(side_effect=ClerkClosed("closed")))
    queue.work(print)
    monkeypatch.setattr(WorkerLoops, loop, Mock(side_effect=ZeroDivisionError))
    with pytest.raises(ZeroDivisionError):
        queue.work(print)
    with queue.work(print, background=True) as worker:
        assert worker.wait(timeout=DEADLINE_S)


@loop_fails
def test_work_raises_although_the_failed_loop_never_ends_its_job(clerk, monkeypatch):
    monkeypatch.setattr("kvorum.jobs.queue._sync.worker.LEAVE_S", 0.2)
    monkeypatch.setattr(JobAttempt, "conclude", Mock(side_effect=ZeroDivisionError))
    queue = Queue(clerk, "unended")
    queue.put("job")
    with pytest.raises(ZeroDivisionError):
        queue.work(print)


@pytest.mark.parametrize("thread", ["kvorum-job", "kvorum-child"])
def test_a_firing_without_a_thread_fails_and_frees_its_job(clerk, limit, thread):
    scheduler = Scheduler(clerk, thread)
    scheduler.cron("0 0 29 2 *", processes=True)(handlers.crash)
    scheduler.start()
    try:
        limit.prefix = thread
        scheduler.trigger("crash")
        (attempt,) = until(lambda: [a for a in scheduler.history("crash") if a.outcome == "failed"])
    finally:
        scheduler.stop(timeout=0)
    assert "can't start new thread" in attempt.error


@pytest.mark.parametrize("options", [{}, {"max_attempts": None}, {"processes": True}])
def test_a_firing_without_any_thread_fails_once(clerk, limit, request, options):
    def outcomes() -> list[str]:
        return [each.outcome for each in scheduler.history("getpid") if each.outcome != "running"]

    scheduler = Scheduler(clerk, request.node.name)
    scheduler.cron("0 0 29 2 *", name="getpid", **options)(os.getpid)
    with scheduler, clerk.lease(DEADLINE_S):  # the thread that renews leases is already running
        limit.prefix = "kvorum-scheduler"
        scheduler.trigger("getpid")
        assert until(outcomes) == ["failed"]
        assert "can't start new thread" in scheduler.history("getpid")[0].error
        limit.prefix = None
        scheduler.trigger("getpid")
        until(lambda: sorted(outcomes()) == ["failed", "succeeded"])


def test_a_firing_waits_for_a_thread_that_renews_its_lease(cluster, limit):
    with cluster.clerk(timeout=30) as db:
        scheduler = Scheduler(db, "unleased")
        scheduler.cron("0 0 29 2 *", name="getpid")(os.getpid)
        with scheduler:
            limit.prefix = "kvorum-leases"
            scheduler.trigger("getpid")
            until(lambda: limit.refusals)
            assert not scheduler.history("getpid")
            limit.prefix = None
            until(lambda: [each.outcome for each in scheduler.history("getpid")] == ["succeeded"])
