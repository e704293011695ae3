"""Schedulers on a real cluster. test_firings.py covers the rules that depend on dates."""

import asyncio
import os
import threading
import time
from contextlib import ExitStack
from itertools import pairwise
from queue import SimpleQueue

import pytest

from kvorum import Clerk, QuotaExceeded, UsageError
from kvorum.jobs import AsyncScheduler, Run, Scheduler
from kvorum.jobs.scheduler.keys import JobStore
from tests.client.conftest import run_in_fork
from tests.support.secured import LOGIN, ROLE, USER, secured_cluster
from tests.support.waiting import until

WAIT_S = 30


@pytest.mark.slow
def test_each_firing_runs_once_or_is_coalesced_across_an_outage(cluster):
    runs = list[Run]()
    with ExitStack() as stack:
        for _ in range(3):
            scheduler = Scheduler(stack.enter_context(cluster.clerk(timeout=0.3)), "outage", ttl=2)
            scheduler.every(0.1, name="tick")(lambda run: runs.append(run))
            stack.enter_context(scheduler)
        until(lambda: len(runs) > 3)
        for action in cluster.kill, cluster.start:
            for node in "node1", "node2", "node3":
                action(node)
        count = len(runs)
        until(lambda: len(runs) > count + 3)
    assert any(run.coalesced for run in runs)
    for earlier, later in pairwise(sorted(runs, key=lambda run: run.token)):
        ticks = round((later.scheduled_at - earlier.scheduled_at).total_seconds() * 10)
        assert ticks == later.coalesced + 1 if ticks else later.attempt > earlier.attempt


@pytest.mark.exhaustive
@pytest.mark.parametrize(("name", "attempt"), [("again", 2), ("once", 1)])
def test_paused_run_is_superseded_and_fenced(clerk, run, name, attempt):
    paused = run("schedule", name)
    paused.wait()
    scheduler, runs = Scheduler(clerk, name), SimpleQueue[Run]()
    scheduler.every(0.2, name="job")(runs.put)
    with scheduler:
        successor = runs.get(timeout=WAIT_S)
        paused.resume()
        assert paused.join() == "False"
    first = scheduler.history("job")[0]
    assert first.outcome == "lost" and first.scheduled_at.timestamp() <= time.time()
    assert successor.attempt == attempt
    assert (successor.scheduled_at == first.scheduled_at) == (name == "again")


@pytest.mark.slow
def test_hung_run_fails_once_at_its_time_limit_and_delays_the_stop(clerk):
    release = threading.Event()
    runs = list[Run]()
    with Scheduler(clerk, "hung") as scheduler:

        @scheduler.cron("@yearly", time_limit=0.5)
        def defined_late(run):
            runs.append(run)
            release.wait(WAIT_S)

        until(scheduler.jobs)
        scheduler.trigger("defined_late")
        until(lambda: runs and runs[0].is_lost)
        is_fenced = not clerk.txn([runs[0].fence]).succeeded
        is_stopped = scheduler.stop(timeout=0.1)
        release.set()
    (attempt,) = scheduler.history("defined_late")
    assert is_fenced and not is_stopped and attempt.outcome == "failed"
    assert attempt.error.startswith("it exceeded its time limit of 0.5 s in defined_late (")


@pytest.mark.slow
def test_both_schedulers_run_both_kinds_of_function(cluster, clerk):
    is_on_main_thread = {}

    def define(scheduler, kind):
        def blocking():
            is_on_main_thread[kind, "def"] = threading.current_thread() is threading.main_thread()

        async def coroutine():
            is_on_main_thread[kind, "async"] = threading.current_thread() is threading.main_thread()

        for function in blocking, coroutine:
            scheduler.every(0.1)(function)
        return scheduler

    async def main():
        async with cluster.async_clerk(WAIT_S) as db, define(AsyncScheduler(db, "async"), "async"):
            await asyncio.to_thread(until, lambda: len(is_on_main_thread) == 4)

    with define(Scheduler(clerk, "blocking"), "blocking"):
        asyncio.run(main())
    assert [key for key, is_main in is_on_main_thread.items() if is_main] == [("async", "async")]


@pytest.mark.slow
def test_forked_child_starts_its_own_scheduler(clerk):
    def child():
        has_run = threading.Event()
        scheduler.every(0.1, name="child")(has_run.set)
        with scheduler:
            assert has_run.wait(WAIT_S)

    with Scheduler(clerk, "fork") as scheduler:
        assert run_in_fork(child) == 0
        with pytest.raises(UsageError, match="already running"):
            scheduler.start()


def outcome_of(scheduler, function):
    """Run a function as a job, and return the outcome of its first attempt."""
    scheduler.cron("@yearly", name="job")(function)
    with scheduler:
        scheduler.trigger("job")
        until(lambda: any(each.finished_at for each in scheduler.history("job")))
    return scheduler.history("job")[0].outcome


@pytest.mark.slow
def test_a_run_does_not_end_when_its_forked_child_exits(clerk):
    def job():
        if not (child := os.fork()):
            threading.excepthook = lambda _: os._exit(0)
            threading.Timer(WAIT_S, os._exit, [1]).start()
            raise SystemExit
        assert os.waitpid(child, 0) == (child, 0)

    assert outcome_of(Scheduler(clerk, "child"), job) == "succeeded"


def test_awaiting_something_cancelled_is_a_failure(clerk):
    async def job():
        future = asyncio.Future[None]()
        future.cancel()
        await future

    assert outcome_of(Scheduler(clerk, "cancelled"), job) == "failed"


@pytest.mark.slow
def test_stop_gives_up_on_an_outcome_that_the_cluster_keeps_refusing(clerk, monkeypatch):
    def refuse(*_: object):
        was_refused.set()
        raise QuotaExceeded("a NOSPACE alarm is active")

    scheduler, was_refused = Scheduler(clerk, "full", ttl=1), threading.Event()
    scheduler.every(0.1, name="job")(lambda: monkeypatch.setattr(JobStore, "save", refuse))
    scheduler.start()
    assert was_refused.wait(WAIT_S) and scheduler.stop(timeout=WAIT_S)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("ttl", "outcomes"), [(10, ["succeeded"]), (2, ["lost", "succeeded"])], ids=["brief", "lasting"]
)
def test_a_run_waits_for_a_revoked_role_for_one_ttl(caplog, ttl, outcomes):
    with secured_cluster() as (cluster, operator), Clerk(cluster.endpoints, login=LOGIN) as db:
        scheduler = Scheduler(db, "revoked", ttl=ttl)

        @scheduler.cron("@yearly")
        def job(run):
            if run.attempt == 1:
                operator.admin.revoke_role(USER, ROLE)

        def recorded() -> list[str]:
            return [attempt.outcome for attempt in Scheduler(operator, "revoked").history("job")]

        with scheduler:
            scheduler.trigger("job")
            until(lambda: "could not record the outcome" in caplog.text)
            if "lost" in outcomes:
                until(lambda: not operator.leases())
            operator.admin.grant_role(USER, ROLE)
            until(lambda: "succeeded" in recorded())
        assert recorded() == outcomes


def test_the_later_process_stores_its_schedule_again_after_a_firing_or_a_removal(clerk):
    def stored_schedules():
        return [job.schedule for job in new.jobs()]

    old, new = Scheduler(clerk, "deployed"), Scheduler(clerk, "deployed")
    firings = threading.Semaphore(0)
    old.every(0.2, name="job")(lambda: firings.release())
    new.cron("@yearly", name="job")(print)
    with old:
        assert firings.acquire(timeout=WAIT_S)
        new.start()
        new.remove("job")
        until(lambda: new.history("job"))
    try:
        until(lambda: stored_schedules() == ["0 0 1 1 * UTC"])
    finally:
        new.stop()


@pytest.mark.slow
@pytest.mark.parametrize("blocks_visits", [False, True])
def test_starting_beside_a_canary_drops_no_waiting_firing(clerk, monkeypatch, blocks_visits):
    fired_ms: list[int] = []
    has_started = threading.Event()

    def bill(run):
        fired_ms.append(round(run.scheduled_at.timestamp() * 1000))
        has_started.wait(WAIT_S)

    old, canary, new = (Scheduler(clerk, f"canary-{blocks_visits}") for _ in range(3))
    for scheduler, interval in (old, 0.2), (canary, 10**9), (new, 0.2):
        scheduler.every(interval, name="bill", coalesce=False)(bill)
    with old, ExitStack() as stack:
        until(lambda: fired_ms)  # first, or the canary could take this firing once it is overdue
        stack.enter_context(canary)
        if blocks_visits:  # as a run does that holds the GIL
            monkeypatch.setattr(old._runner, "_try_visit", lambda _: WAIT_S)
        until(lambda: time.time() * 1000 > fired_ms[0] + 500)
        with new:
            started_ms = time.time() * 1000
            until(lambda: time.time() * 1000 > started_ms + 500)  # its own firings are due too
            has_started.set()
            until(lambda: fired_ms[-1] > started_ms)

    assert {later - earlier for earlier, later in pairwise(fired_ms)} == {200}


def test_bad_definitions_are_refused(clerk):
    scheduler = Scheduler(clerk)
    scheduler.every(1, name="taken")(dict)
    for message, define in {
        "Bad minute": lambda: scheduler.cron("61 * * * *"),
        "unknown time zone": lambda: scheduler.cron("@daily", timezone="Europe"),
        "interval must be more than 0": lambda: scheduler.every(0),
        "needs a job name": lambda: scheduler.every(1)(lambda: None),
        "already has a job": lambda: scheduler.every(1, name="taken")(dict),
        "no argument or the run": lambda: scheduler.every(1)(divmod),
    }.items():
        with pytest.raises((TypeError, ValueError), match=message):
            define()
