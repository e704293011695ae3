"""Several schedulers in one process, each with its own job store."""

import asyncio
import random
import subprocess
import sys
import threading
from concurrent.futures import Future
from datetime import UTC, datetime, timedelta
from typing import Any
from unittest.mock import Mock
from uuid import uuid4

import pytest
from apscheduler.events import (
    EVENT_JOB_EXECUTED,
    EVENT_JOB_MISSED,
    EVENT_JOB_SUBMITTED,
    EVENT_SCHEDULER_PAUSED,
    SchedulerEvent,
)
from apscheduler.executors.asyncio import AsyncIOExecutor
from apscheduler.executors.debug import DebugExecutor
from apscheduler.executors.pool import ProcessPoolExecutor, ThreadPoolExecutor
from apscheduler.jobstores.base import ConflictingIdError, JobLookupError
from apscheduler.jobstores.memory import MemoryJobStore
from apscheduler.schedulers.asyncio import AsyncIOScheduler
from apscheduler.schedulers.background import BackgroundScheduler
from apscheduler.triggers.combining import OrTrigger
from apscheduler.triggers.cron import CronTrigger
from apscheduler.triggers.date import DateTrigger
from apscheduler.triggers.interval import IntervalTrigger

from kvorum import Clerk, Compacted, OutcomeUnknown, Unavailable, Watch
from kvorum.jobs.apscheduler import KvorumJobStore
from tests.support.waiting import async_until, until

pytestmark = pytest.mark.slow

EXITING_PROGRAM = """
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from kvorum.jobs.apscheduler.pools import are_pools_closed

def outlast_the_pool():
    with suppress(RuntimeError):
        while True:
            pool.submit(int).result()
    print(are_pools_closed())

print(are_pools_closed())
pool = ThreadPoolExecutor(2)
pool.submit(outlast_the_pool)
"""


def work(*_args: object):
    pass


async def async_work():
    pass


def in_hours(hours):
    return datetime.now(UTC) + timedelta(hours=hours)


@pytest.fixture
def events():
    return []


@pytest.fixture
def start(db, events):
    """Return a function that starts a scheduler. Tests claim by hand from a paused one's store."""
    schedulers = []

    def start(*, paused=False, database=db, declare=lambda _: None, **options: object):
        scheduler = BackgroundScheduler(job_defaults={"misfire_grace_time": None}, **options)
        scheduler.store = KvorumJobStore(database)
        scheduler.add_jobstore(scheduler.store)
        scheduler.add_listener(events.append, EVENT_JOB_EXECUTED | EVENT_JOB_MISSED)
        declare(scheduler)
        scheduler.start(paused)
        schedulers.append(scheduler)
        return scheduler

    yield start
    for scheduler in schedulers:
        if scheduler.running:
            scheduler.shutdown()


def claim(scheduler, now):
    [job] = until(lambda: scheduler.store.get_due_jobs(now))
    return job


def win_slowly(node, scheduler, **options: object):
    """Add an hourly job, and win its first firing without the store noticing yet.

    Returns the times of the first four firings.
    """
    job = scheduler.add_job(work, "interval", hours=1, id="job", **options)
    times = [job.next_run_time + timedelta(hours=hours) for hours in range(4)]
    until(lambda: scheduler.store._entries())
    node.pause("node1")
    assert scheduler.store.get_due_jobs(times[0]) == []
    node.resume("node1")
    assert scheduler.store._claims[0].future.result(60).succeeded
    return times


def test_jobs_added_elsewhere_run_once_with_their_misfire_options(start, events):
    runners, adder = [start() for _ in range(3)], start(paused=True)
    overdue = {"trigger": "interval", "hours": 1, "jitter": 5, "next_run_time": in_hours(-2.5)}
    adder.add_job(work, id="each", coalesce=False, **overdue)
    adder.add_job(work, id="coalesced", **overdue)
    adder.add_job(work, id="missed", misfire_grace_time=1, **overdue)
    expected = ["each"] * 3 + ["coalesced", "missed"] + [adder.add_job(work).id for _ in range(20)]

    until(lambda: len(events) >= len(expected))
    for runner in runners:
        runner.shutdown()
    assert sorted(event.job_id for event in events) == sorted(expected)
    assert [event.job_id for event in events if event.code == EVENT_JOB_MISSED] == ["missed"]
    assert len(adder.get_jobs()) == 3


def test_the_job_store_contract(start, db):
    scheduler = start()
    db.put("apscheduler/jobs/junk", "junk")
    for name, when in [("paused", None), ("late", in_hours(2)), ("soon", in_hours(1))]:
        scheduler.add_job(work, id=name, next_run_time=when)
    assert [job.id for job in scheduler.get_jobs()] == ["soon", "late", "paused"]
    with pytest.raises(ConflictingIdError):
        scheduler.add_job(work, id="soon")

    scheduler.remove_all_jobs()
    assert scheduler.get_jobs() == [] and scheduler.get_job("soon") is None
    with pytest.raises(JobLookupError):
        scheduler.remove_job("soon")


def test_start_up_code_in_every_process_changes_nothing(start):
    own_id = uuid4().hex

    def declare(scheduler):
        either = OrTrigger([IntervalTrigger(hours=1), CronTrigger(year=2999)])
        scheduler.add_job(work, either, id=own_id, replace_existing=True)
        scheduler.add_job(work, "interval", hours=1, id="paused", replace_existing=True)
        scheduler.add_job(work, "cron", hour=3, jitter=60, id="cron", replace_existing=True)
        for _ in range(2):
            scheduler.scheduled_job("interval", hours=1)(work)

    first = start(paused=True, declare=declare)
    first.pause_job("paused")
    before = {job.id: job.next_run_time for job in first.get_jobs()}
    second = start(paused=True, declare=declare)

    assert len(before) == 5 and own_id in before
    assert {job.id: job.next_run_time for job in second.get_jobs()} == before
    second.add_job(work, "interval", hours=50, id="cron", replace_existing=True)
    assert first.get_job("cron").next_run_time > in_hours(49)


def test_a_decorator_on_running_schedulers_adds_one_job(start, monkeypatch):
    function = work
    monkeypatch.delattr(sys.modules[__name__], "work")  # as while it is being decorated
    for scheduler in (start(), start()):
        scheduler.scheduled_job("interval", hours=1)(function)
    monkeypatch.undo()
    assert len(start().get_jobs()) == 1


def test_a_process_with_a_slow_clock_cannot_bring_a_firing_back(start):
    fast, slow = start(paused=True), start(paused=True)
    once = fast.add_job(work, "date", run_date=in_hours(1), id="once")
    claim(fast, once.next_run_time)
    slow.add_job(work, once.trigger, id="once", replace_existing=True)
    assert slow.get_jobs() == []

    first = fast.add_job(work, "cron", hour=3, timezone="Asia/Tokyo", id="daily").next_run_time
    claim(fast, first)
    slow.resume_job("daily")
    assert slow.get_job("daily").next_run_time == first + timedelta(days=1)


def test_a_job_resumes_after_the_clock_was_ahead(start):
    scheduler = start(paused=True)
    first = scheduler.add_job(work, "interval", hours=1, id="job").next_run_time
    ahead = claim(scheduler, in_hours(9_000)).next_run_time

    def next_run_at(now):
        assert scheduler.store.get_due_jobs(now) == []
        return scheduler.get_job("job").next_run_time

    until(lambda: next_run_at(in_hours(0)) == first)
    until(lambda: next_run_at(ahead) == ahead + timedelta(hours=1))  # that firing is not repeated


def test_a_repeated_hour_is_claimed_firing_by_firing(start):
    scheduler, begin = start(paused=True), datetime(2097, 10, 27, 0, 30, tzinfo=UTC)
    scheduler.add_job(work, "interval", minutes=30, start_date=begin, timezone="Europe/Berlin")
    for step in range(4):
        now = begin + timedelta(minutes=30 * step)
        assert [run.astimezone(UTC) for run in claim(scheduler, now)._get_run_times(now)] == [now]


def test_concurrent_changes_are_not_reverted(start):
    runner, editor, other = (start(paused=True) for _ in range(3))
    runner.add_job(work, "interval", hours=1, id="job")
    edited = editor.get_job("job")
    claimed = claim(runner, in_hours(1))
    other.pause_job("job")

    edited.args = ("new",)
    editor.store.update_job(edited)
    runner.store.update_job(claimed)
    assert (other.get_job("job").args, other.get_job("job").next_run_time) == (("new",), None)

    other.remove_job("job")
    runner.store.update_job(claimed)
    with pytest.raises(JobLookupError):
        editor.store.update_job(edited)


def test_jobs_that_a_process_cannot_run_are_left_to_others(start, events, monkeypatch, caplog):
    new = start(paused=True, executors={"new": ProcessPoolExecutor(1)})
    new.add_job(work, id="function")
    new.add_job("os:getcwd", id="executor", executor="new")
    monkeypatch.delattr(sys.modules[__name__], "work")
    old = start(jobstore_retry_interval=600)

    until(lambda: caplog.text.count("leaving") >= 2)
    assert [job.id for job in old.get_jobs()] == ["executor"]
    assert old.store.get_next_run_time() > in_hours(0.1)
    monkeypatch.undo()
    new.resume()
    until(lambda: {event.job_id for event in events} == {"function", "executor"})


def test_wake_ups_survive_a_failed_start_and_compaction(start, db, events, monkeypatch):
    poll_batch, adder = Watch.poll_batch, start(paused=True)
    adder.store.shutdown()

    def fall_behind(watch, timeout):
        if poll_batch(watch, timeout):
            raise Compacted("the watch fell behind")

    monkeypatch.setattr(Watch, "poll_batch", fall_behind)
    start(database=Mock(side_effect=[Unavailable("down"), db]))
    for _ in range(2):
        adder.add_job(work)
        until(lambda: events and events.pop())


@pytest.mark.parametrize("stop", ["pause", "shutdown"])
def test_a_stopping_scheduler_gives_back_an_unconfirmed_claim(start, node, db, stop):
    first = start()
    due = first.add_job(work, "date", run_date=in_hours(0.5), id="job").next_run_time
    until(lambda: first.store.get_next_run_time() == due)
    node.pause("node1")
    assert first.store.get_due_jobs(due) == []
    getattr(first, stop)()
    node.resume("node1")

    until(lambda: db.lookup("apscheduler/jobs/job").version == 3)
    assert claim(start(paused=True), due).id == "job"


@pytest.mark.parametrize("coalesce", [False, True])
def test_a_late_claim_is_extended_only_once(start, node, coalesce):
    scheduler = start(paused=True)
    times = win_slowly(node, scheduler, coalesce=coalesce)

    assert scheduler.store.get_due_jobs(times[2]) == []
    job = claim(scheduler, times[3])  # the extension is late too
    assert job._get_run_times(times[3]) == (times[2:3] if coalesce else times[:3])
    assert claim(start(paused=True), times[3])._get_run_times(times[3]) == times[3:]


def test_an_extension_does_not_hold_back_other_jobs(start, node, monkeypatch):
    scheduler = start(paused=True)
    times = win_slowly(node, scheduler)
    scheduler.add_job(work, id="other", next_run_time=times[3])
    until(lambda: len(scheduler.store._timetable.entries()) == 2)
    with monkeypatch.context() as patch:
        patch.setattr(Clerk, "submit", Mock(return_value=Future()))
        assert scheduler.store.get_due_jobs(times[2]) == []

    assert scheduler.store.get_next_run_time() is not None
    assert claim(scheduler, times[3]).id == "other"
    assert [request.job.id for request in scheduler.store._claims] == ["job"]


def test_the_backlog_of_an_outage_runs_as_one_instance(start, node, events):
    scheduler = start(paused=True)
    first = in_hours(0)
    times = [first + timedelta(seconds=0.3 * number) for number in range(4)]
    trigger = IntervalTrigger(seconds=0.3, start_date=first, end_date=times[-1])
    submitted: list[Any] = []
    scheduler.add_listener(submitted.append, EVENT_JOB_SUBMITTED)
    scheduler.add_job(work, trigger, next_run_time=first, coalesce=False)
    until(lambda: scheduler.store._entries())
    node.pause("node1")
    scheduler.resume()
    until(lambda: scheduler.store._claims and in_hours(0) > times[-1])
    node.resume("node1")

    until(lambda: submitted and len(events) == len(times))
    assert [event.scheduled_run_times for event in submitted] == [times]
    assert scheduler.get_jobs() == []


@pytest.mark.parametrize("coalesce", [False, True])
def test_an_extension_leaves_what_another_process_has_claimed(start, node, coalesce):
    slow, other = start(paused=True), start(paused=True)
    times = win_slowly(node, slow, coalesce=coalesce)
    assert claim(other, times[1])._get_run_times(times[1]) == [times[1]]

    assert slow.store.get_due_jobs(times[2]) == []
    slow.store._claims[0].future.result(60)
    runs = [job._get_run_times(times[2]) for job in slow.store.get_due_jobs(times[2])]
    assert runs == ([] if coalesce else [times[:1]])
    assert other.get_job("job").next_run_time == times[2]


@pytest.mark.parametrize("change", ["pause_job", "remove_job"])
def test_a_job_that_changes_before_the_extension_runs_only_what_was_won(start, node, change):
    slow, other = start(paused=True), start(paused=True)
    times = win_slowly(node, slow)
    getattr(other, change)("job")

    assert claim(slow, times[2])._get_run_times(times[2]) == times[:1]
    assert not any(job.next_run_time for job in other.get_jobs())


@pytest.mark.parametrize("is_sent", [False, True])
def test_the_won_firing_runs_if_the_extension_ends_with_an_error(start, node, monkeypatch, is_sent):
    scheduler = start(paused=True)
    times = win_slowly(node, scheduler)
    unknown: Future[None] = Future()
    unknown.set_exception(OutcomeUnknown("the session has expired"))
    with monkeypatch.context() as patch:
        patch.setattr(Clerk, "submit", Mock(side_effect=[unknown if is_sent else Unavailable("")]))
        assert claim(scheduler, times[2])._get_run_times(times[2]) == times[:1]
    assert claim(scheduler, times[2])._get_run_times(times[2]) == [times[2]]


@pytest.mark.parametrize("is_applied", [False, True])
def test_a_pause_gives_back_a_claim_with_its_extension(start, node, monkeypatch, is_applied):
    scheduler = start(paused=True)
    times = win_slowly(node, scheduler, coalesce=False)
    with monkeypatch.context() as patch:
        if not is_applied:
            patch.setattr(Clerk, "submit", Mock(return_value=Future()))
        assert scheduler.store.get_due_jobs(times[2]) == []
    scheduler._dispatch_event(SchedulerEvent(EVENT_SCHEDULER_PAUSED))

    until(lambda: scheduler.get_job("job").next_run_time == times[0])
    assert claim(scheduler, times[2])._get_run_times(times[2]) == times[:3]


async def test_an_exiting_process_runs_only_jobs_that_need_no_pool(db, events, monkeypatch, caplog):
    store = KvorumJobStore(db)
    executors = {
        "default": AsyncIOExecutor(),
        "threads": ThreadPoolExecutor(),
        "processes": ProcessPoolExecutor(),
        "direct": DebugExecutor(),
    }
    scheduler = AsyncIOScheduler(
        jobstores={"default": store}, executors=executors, job_defaults={"misfire_grace_time": None}
    )
    scheduler.add_listener(events.append, EVENT_JOB_EXECUTED)
    monkeypatch.setattr(threading, "_SHUTTING_DOWN", True)
    scheduler.start()
    scheduler.add_job(async_work, id="coroutine")
    for name in executors:
        scheduler.add_job(work, id=name, executor=name)

    await async_until(lambda: len(events) >= 2 and caplog.text.count("is exiting") >= 3)
    assert {event.job_id for event in events} == {"coroutine", "direct"}
    assert [job.id for job in scheduler.get_jobs()] == ["default", "threads", "processes"]
    await async_until(lambda: store.get_next_run_time() > in_hours(0.5))  # it does not spin
    scheduler.shutdown()


@pytest.mark.parametrize("needs_pool", [False, True])
def test_an_exit_during_a_claim_gives_back_only_a_job_that_needs_a_pool(
    start, node, monkeypatch, needs_pool
):
    executor = ThreadPoolExecutor() if needs_pool else DebugExecutor()
    scheduler = start(paused=True, executors={"default": executor})
    times = win_slowly(node, scheduler)
    monkeypatch.setattr(threading, "_SHUTTING_DOWN", True)

    assert len(scheduler.store.get_due_jobs(times[0])) == (0 if needs_pool else 1)
    until(lambda: scheduler.get_job("job").next_run_time == times[0 if needs_pool else 1])


def test_closed_pools_are_noticed_while_python_waits_for_their_jobs():
    """This fails if a version of Python drops or changes `threading._SHUTTING_DOWN`."""
    command = [sys.executable, "-c", EXITING_PROGRAM]
    assert subprocess.check_output(command, text=True, timeout=120).split() == ["False", "True"]


async def test_an_outage_is_coalesced_and_does_not_block_the_event_loop(node, db, events):
    store = KvorumJobStore(db)

    scheduler = AsyncIOScheduler(jobstores={"default": store})
    scheduler.add_listener(events.append, EVENT_JOB_EXECUTED)
    scheduler.add_job(work, "interval", seconds=0.2, misfire_grace_time=None)
    scheduler.start(paused=True)
    until(lambda: store._entries())
    node.pause("node1")
    scheduler.resume()
    await asyncio.to_thread(until, lambda: store._claims)
    end = datetime.now(UTC) + timedelta(seconds=1.1)
    await asyncio.to_thread(until, lambda: datetime.now(UTC) > end)
    node.resume("node1")
    await asyncio.to_thread(until, lambda: events)
    scheduler.shutdown()
    assert events[0].scheduled_run_time >= end - timedelta(seconds=0.2)


def attempt(scheduler, method, *args: object, **options: object):
    """Call a scheduler's method, and return its error and the resulting jobs."""
    failure = None
    try:
        getattr(scheduler, method)(*args, **options)
    except (ConflictingIdError, JobLookupError) as error:
        failure = type(error)
    jobs = scheduler.get_jobs()
    return failure, [(job.id, job.args, repr(job.trigger), job.next_run_time) for job in jobs]


def test_random_changes_have_the_same_effect_as_in_apschedulers_store(start, request):
    ours, theirs = start(paused=True), BackgroundScheduler(jobstores={"default": MemoryJobStore()})
    theirs.start(paused=True)
    request.addfinalizer(theirs.shutdown)
    choose = random.Random(1).choice
    ids = ["report", uuid4().hex, str(uuid4())]
    for step in range(300):
        job_id = choose(ids)
        when = in_hours(30 + step)  # a new time, because repeating a trigger differs on purpose
        daily = IntervalTrigger(days=1, start_date=when)
        trigger = choose(
            [daily, OrTrigger([daily]), DateTrigger(when), CronTrigger(hour=3, start_date=when)]
        )
        new = {"id": job_id, "args": [step], "replace_existing": choose([True, True, False])}
        next_run = {"next_run_time": choose([None, in_hours(5)])}
        calls: list[tuple[str, tuple[object, ...], dict[str, Any]]] = [
            ("add_job", (work, trigger), new),
            ("add_job", (work, trigger), new | next_run),
            ("modify_job", (job_id,), next_run),
            ("reschedule_job", (job_id,), {"trigger": trigger}),
            (choose(["pause_job", "resume_job", "remove_job"]), (job_id,), {}),
        ]
        method, args, options = choose(calls)
        assert attempt(ours, method, *args, **options) == attempt(theirs, method, *args, **options)


def test_only_a_changed_declaration_moves_a_job(start):
    scheduler = start(paused=True)

    def declare(**options: object):
        scheduler.add_job(work, "interval", days=1, id="job", replace_existing=True, **options)
        return scheduler.get_job("job").next_run_time

    first = declare()
    assert declare(start_date=in_hours(0)) == first
    assert declare(next_run_time=None) is None
    assert declare() > first
    morning = in_hours(9).replace(microsecond=1)
    assert declare(start_date=morning) == morning
    scheduler.modify_job("job", name="renamed")
    assert declare(start_date=morning.replace(microsecond=2)) == morning
    assert declare() > first


def test_a_finished_jobs_id_can_be_used_for_an_earlier_date(start, events):
    scheduler = start()
    for hours in (-1, -2):
        scheduler.add_job(work, "date", run_date=in_hours(hours), id="once")
        until(lambda: events and events.pop())


def test_chosen_uuids_stay_with_their_jobs(start):
    first, second, third = (uuid4().hex for _ in range(3))

    def deploy(hours, *, replace=True):
        def declare(scheduler):
            for job_id, hour in hours.items():
                scheduler.add_job(work, "cron", hour=hour, id=job_id, replace_existing=replace)

        jobs = start(paused=True, declare=declare).get_jobs()
        assert {job.id: job.next_run_time.hour for job in jobs} == hours

    deploy({first: 9, second: 17})
    deploy({first: 17, second: 9})
    deploy({first: 5, second: 6, third: 9})
    with pytest.raises(ConflictingIdError):
        deploy({first: 7}, replace=False)
