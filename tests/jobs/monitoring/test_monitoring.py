"""The model of queues and scheduled jobs, and its metrics."""

import random
import shutil
import subprocess
import sys
import threading
import time
from contextlib import closing
from datetime import timedelta
from itertools import count

import pytest
from prometheus_client import CollectorRegistry, generate_latest

from kvorum import Clerk, Cluster, op
from kvorum.cluster.doctor.jobs import check_jobs
from kvorum.jobs import JobCollector, Queue, Scheduler
from kvorum.jobs.common import process_name
from kvorum.jobs.monitoring import discovery, schedules
from kvorum.jobs.monitoring.discovery import Search
from kvorum.jobs.monitoring.queues import QueueReader
from kvorum.jobs.monitoring.schedules import RECENT_ATTEMPTS, read_schedules
from tests.gateways.prometheus import promtool
from tests.support.waiting import until

pytestmark = pytest.mark.exhaustive

RARELY = "0 0 29 2 *"

space_numbers = count()
also_sharded = pytest.mark.parametrize("db", ["plain", "sharded"], indirect=True)


@pytest.fixture(scope="module")
def cluster():
    with Cluster(nodes=1) as resource:
        yield resource


@pytest.fixture
def db(clerk, request):
    """A clerk of a new space. If it is sharded, a job's state and history are in two regions."""
    name = f"space{next(space_numbers)}"
    is_sharded = getattr(request, "param", "") == "sharded"
    clerk.create_space(name, sharded=is_sharded)
    if is_sharded:
        clerk.admin.split_region(name, "scheduler//job/")
    return clerk.space(name)


def scrape(collector):
    """Map each sample's name and labels, without the space, to its value."""
    return {
        (sample.name, *(text for label, text in sample.labels.items() if label != "space")): (
            sample.value
        )
        for family in collector.collect()
        for sample in family.samples
    }


def schedule(db):
    (status,) = read_schedules(db, b"scheduler")
    return status


def run_once(scheduler):
    previous = scheduler.jobs()[0].last
    scheduler.trigger("job")

    def has_finished():
        last = scheduler.jobs()[0].last
        return last and last != previous and last.outcome != "running"

    until(has_finished)


@pytest.mark.slow
@also_sharded
def test_a_scrape_reports_the_queues_and_schedules_that_it_finds(db):
    queue = Queue(db, "mails", max_attempts=1)
    started = time.time()
    queue.put_many(["dead", "running", "ready", "ready"])
    queue.put("delayed", delay=3_600)
    queue.take().fail("refused")
    scheduler = Scheduler(db)
    scheduler.cron(RARELY, name="job")(lambda: 1 / 0)
    collector = JobCollector(db.with_codec("json"), timeout=30)
    with scheduler, queue.take():
        run_once(scheduler)
        samples = scrape(collector)

    states = "ready", "delayed", "running", "dead"
    assert [samples["kvorum_queue_jobs", "mails", state] for state in states] == [2, 1, 1, 1]
    assert samples["kvorum_queue_workers", "mails"] == 1
    assert 0 < samples["kvorum_queue_oldest_ready_age_seconds", "mails"] < time.time() - started + 1
    assert samples["kvorum_schedule_last_outcome", "scheduler", "job", "failed"] == 1
    assert samples["kvorum_schedule_last_success_timestamp_seconds", "scheduler", "job"] == 0
    if shutil.which("promtool"):
        promtool("check", "metrics", stdin=generate_latest(collector).decode())


def test_a_named_queue_is_reported_while_it_is_empty_and_a_failure_is_a_metric(cluster):
    registry = CollectorRegistry()
    with closing(cluster.async_clerk()) as clerk:
        registry.register(JobCollector(clerk, clerk.space("missing"), queues=["new"], timeout=30))
        assert registry.get_sample_value("kvorum_queue_workers", {"space": "", "queue": "new"}) == 0
        assert registry.get_sample_value("kvorum_jobs_up", {"space": "missing"}) == 0
        with pytest.raises(TypeError, match="list of names"):
            JobCollector(clerk, queues="new")


def test_a_scrape_does_not_list_the_backlog(db, monkeypatch):
    collector = JobCollector(db, timeout=30)
    call = Clerk.call
    keys_per_request: list[int] = []

    def counting_call(clerk, request):
        result = call(clerk, request)
        keys_per_request.append(repr(result).count("//queue/"))
        return result

    monkeypatch.setattr(Clerk, "call", counting_call)
    costs = []
    for added, total in (20, 20), (2_980, 3_000):
        Queue(db, "mails").put_many(["job"] * added)
        keys_per_request.clear()
        assert scrape(collector)["kvorum_queue_jobs", "mails", "ready"] == total
        costs.append(list(keys_per_request))
    assert costs[0] == costs[1] and sum(costs[0]) > 0


def test_a_search_leaves_a_crowd_of_keys_for_last_and_forgets_what_is_gone(db, monkeypatch):
    monkeypatch.setattr(discovery, "PAGE_KEYS", 20)
    monkeypatch.setattr(discovery, "STEP_KEYS", 60)
    db.put_many({f"users/{number}": "" for number in range(500)})
    for name in "users/77", "webhooks":
        Queue(db, name).put("job")
    search = Search(db)

    assert search.step() == ([b"webhooks"], [], False)
    assert search.finish().queues == [b"users/77", b"webhooks"]
    assert search.step().queues == [b"users/77", b"webhooks"]
    db.delete_prefix("webhooks")
    until(lambda: search.step().queues == [b"users/77"])


@also_sharded
def test_a_search_misses_no_queue_among_arbitrary_keys(db, monkeypatch):
    monkeypatch.setattr(discovery, "PAGE_KEYS", 3)
    monkeypatch.setattr(discovery, "SHORT_PAGE_KEYS", 1)
    rng = random.Random(0)
    keys = [bytes(rng.choices(b"\0az\xff", k=rng.randint(1, 6))) for _ in range(400)]
    db.batch(op.put(key, "") for key in keys)
    names = sorted(set(keys[:40]))
    db.batch(Queue(db, name).put_request("job") for name in names)

    assert Search(db).finish().queues == names
    assert Search(db, b"a").finish().queues == [name for name in names if name.startswith(b"a")]


def test_keys_that_only_resemble_jobs_do_not_break_a_scrape(db):
    Queue(db, "mails").put("job")
    db.put_many({"http://queue/7": "", "mails//queue/taken/x": "", "app//job/7//state": "done"})

    samples = scrape(JobCollector(db, timeout=30))

    assert {name for _, *labels in samples for name in labels[:1]} == {"mails"}
    assert samples["kvorum_queue_jobs", "mails", "ready"] == 1


@pytest.mark.slow
@also_sharded
def test_each_running_job_shows_its_worker_and_its_own_claim_time(db):
    queue = Queue(db, "mails")
    reader = QueueReader(db, b"mails")
    may_finish = threading.Event()
    with queue.work(lambda _: may_finish.wait(60), concurrency=2, background=True):
        until(lambda: reader.status().workers == [(process_name(), 0)])
        started = time.time()
        queue.put("first")
        (first,) = until(lambda: list(reader.jobs("taken")))
        assert first.claimed_at is not None
        first_claimed = first.claimed_at.timestamp()
        until(lambda: time.time() > first_claimed + 2)
        queue.put("second")
        until(lambda: reader.status().workers == [(process_name(), 2)])
        still_first, second = reader.jobs("taken")
        may_finish.set()

    assert still_first == first
    assert first.worker == second.worker == process_name()
    assert second.claimed_at is not None
    assert started - 2 < first_claimed < second.claimed_at.timestamp() <= time.time()


@pytest.mark.parametrize(
    "note",
    [
        b"",
        b'{"holder": "\xff", "times": [[0, 1]]}',
        b'{"holder": "a:1", "times": []}',
        b'{"holder": "a:1", "times": [[0, 99999999999999]]}',
    ],
)
def test_a_worker_without_a_valid_note_is_unknown(db, note):
    queue = Queue(db, "mails")
    queue.put("job")
    with queue.take():
        (worker,) = db.call(op.sort("mails//queue/wake/worker/"))
        db.put(worker.key, note, keep_lease=True)
        (job,) = QueueReader(db, b"mails").jobs("taken")
    assert (job.state, job.worker, job.claimed_at) == ("running", None, None)


@also_sharded
def test_the_job_of_a_lost_worker_is_ready(db):
    queue = Queue(db, "mails")
    queue.put("job")
    queue.take()
    (worker,) = db.call(op.sort("mails//queue/wake/worker/"))
    db.call(op.revoke(worker.lease))
    reader = QueueReader(db, b"mails")

    until(lambda: reader.status().is_unattended and reader.status().oldest_ready_s > 0)

    assert [(job.state, job.worker) for job in reader.jobs("taken")] == [("ready", None)]


def test_the_largest_jobs_are_listed_in_a_space_without_history(clerk):
    clerk.create_space("forgetful", history=0)
    db = clerk.space("forgetful")
    ids = [Queue(db, "large").put(bytes(2**20)) for _ in range(2)]

    assert [job.id for job in QueueReader(db, b"large").jobs("waiting")] == ids


def test_the_last_success_survives_later_failures(db, monkeypatch):
    monkeypatch.setattr("kvorum.jobs.scheduler.keys.HISTORY_MAX", RECENT_ATTEMPTS)
    scheduler = Scheduler(db)
    results = ["only one"]
    scheduler.cron(RARELY, name="job")(lambda: results.pop())
    with scheduler:
        run_once(scheduler)
        (success,) = scheduler.history("job")
        for _ in range(RECENT_ATTEMPTS + 1):
            run_once(scheduler)

    assert schedule(db).last_success_at == success.finished_at
    assert "IndexError" in schedule(db).failure.error


def test_a_failure_is_found_behind_many_overlapping_runs(db):
    scheduler = Scheduler(db)
    may_finish = threading.Event()
    numbers = count()

    @scheduler.every(0.05, overlap=True)
    def job():
        if next(numbers) == 0:
            raise ValueError("the first run")
        may_finish.wait(60)

    with scheduler:
        until(lambda: len(scheduler.jobs()[0].running) > RECENT_ATTEMPTS)
        status = schedule(db)
        may_finish.set()

    assert "the first run" in status.failure.error


def test_a_long_run_is_no_incident_unless_it_hangs_or_is_lost_twice(db, monkeypatch):
    monkeypatch.setattr(schedules, "OVERDUE", timedelta(0))
    scheduler = Scheduler(db)
    may_finish = threading.Event()
    runs = []

    @scheduler.every(0.05)
    def job(run):
        runs.append(run)
        may_finish.wait(60)

    def lose_attempt(number):
        db.call(op.revoke(runs[number - 1].lease))
        until(lambda: len(runs) > number)

    with scheduler:
        until(lambda: runs and schedule(db).running_s > 0.2)
        assert not schedule(db).is_overdue
        with monkeypatch.context() as patch:
            patch.setattr(schedules, "BLOCKED", timedelta(0))
            assert schedule(db).is_overdue
        lose_attempt(1)
        assert schedule(db).last_finished.outcome == "lost" and not schedule(db).failure
        lose_attempt(2)
        assert schedule(db).failure
        may_finish.set()
    until(lambda: schedule(db).is_overdue)
    assert not schedule(db).failure


def test_the_commands_that_doctor_suggests_name_the_space(db):
    """Without it, they would delete the jobs of a queue of that name in the default space."""
    queue = Queue(db, "suggested", max_attempts=1)
    queue.put(b"job")
    queue.take().fail("broken")

    (finding,) = [each for each in check_jobs(db.target) if "'suggested'" in each.detail]

    assert f"`clerk queue discard NAME --space {db.target.space.decode()} --all`" in finding.fix


def test_doctor_quotes_the_headline_of_a_failing_jobs_error(db):
    def fail():
        raise ValueError("bad address\nsee the log")

    scheduler = Scheduler(db)
    scheduler.cron(RARELY, name="quoted")(fail)
    with scheduler:
        scheduler.trigger("quoted")
        until(lambda: schedule(db).failure)

    (finding,) = [each for each in check_jobs(db.target) if "'quoted'" in each.detail]

    assert finding.detail.endswith("is failing: 'ValueError: bad address'")


def test_a_collector_may_be_garbage_collected_while_a_clerk_connects(cluster):
    """Connecting creates a pipe while it holds a lock, which `Clerk.close` also takes."""
    program = f"""
import gc, os, threading
from kvorum import Clerk
from kvorum.jobs import JobCollector

clerk = Clerk({",".join(cluster.endpoints)!r}, timeout=30)
collectors = [JobCollector(clerk, timeout=30)]
collectors[0].collect()
(thread,) = (each for each in threading.enumerate() if each.name == "kvorum-clerk")
pipe = os.pipe

def collect_garbage_and_pipe():
    collectors.clear()
    gc.collect()
    return pipe()

os.pipe = collect_garbage_and_pipe
clerk.get("key")
thread.join()  # the collector's connections are closed
"""
    subprocess.run([sys.executable, "-c", program], check=True, timeout=60)
