"""Jobs that are scheduled or delayed while the leader's wall clock is wrong."""

import os
import struct
import threading
from itertools import count
from unittest.mock import Mock, patch

import pytest

from kvorum import Cluster, op
from kvorum.cluster.doctor.jobs import SEARCH_S, check_jobs
from kvorum.jobs import Queue, Scheduler, common
from kvorum.jobs.queue import claims
from tests.support.waiting import until

YEAR_MS = 365 * 86_400_000


WRONG_CLOCK = """
import mmap, struct, time
with open({path!r}, "rb") as file:
    error, real = mmap.mmap(file.fileno(), 8, access=mmap.ACCESS_READ), time.time
time.time = lambda: real() + struct.unpack("q", error)[0] / 1000
"""


@pytest.fixture(scope="module")
def error_file(tmp_path_factory):
    path = tmp_path_factory.mktemp("clock") / "error"
    path.write_bytes(bytes(8))
    path.with_name("sitecustomize.py").write_text(WRONG_CLOCK.format(path=str(path)))
    return path


@pytest.fixture(scope="module")
def cluster(error_file):
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PYTHONPATH", str(error_file.parent), prepend=os.pathsep)
        with Cluster(nodes=1) as resource:
            yield resource


@pytest.fixture
def set_error(monkeypatch, error_file):
    """Return a function that sets by how much the cluster's clock is wrong."""
    monkeypatch.setattr(common, "CLOCK_CHECK_S", 0.05)
    monkeypatch.setattr(claims, "CLOCK_CHECK_S", 0.05)
    with error_file.open("r+b", buffering=0) as file:
        yield lambda error_ms: os.pwrite(file.fileno(), struct.pack("q", error_ms), 0)
        os.pwrite(file.fileno(), bytes(8), 0)


def problems(clerk):
    return [each.detail for each in check_jobs(clerk.target) if each.result == "failed"]


def test_delays_that_began_in_the_future_start_again(clerk, set_error):
    queue = Queue(clerk, "ahead", backoff=0.2)
    queue.put("in two years", delay=2 * YEAR_MS / 1000)
    queue.put("retried")
    set_error(YEAR_MS)
    queue.take().fail()
    queue.put("delayed", delay=0.2)
    queue.put("in an hour", delay=3_600)
    set_error(0)
    queue.put("in a month", delay=30 * 86_400)
    assert problems(clerk) == ["queue 'ahead' has jobs that are delayed impossibly far ahead (3)"]

    jobs = [queue.take(timeout=30) for _ in range(2)]

    assert {job.value for job in jobs} == {b"retried", b"delayed"}
    assert queue.counts()[:2] == (0, 3)
    assert not problems(clerk)
    clerk.delete_prefix("ahead//")


@pytest.mark.parametrize("returns_during_survey", [False, True])
def test_a_job_that_was_running_when_the_clock_was_corrected_starts_its_delay_again(
    clerk, set_error, returns_during_survey
):
    queue = Queue(clerk, f"running{returns_during_survey}")
    set_error(YEAR_MS)
    queue.put("", delay=0.05)
    job = queue.take(timeout=30)
    set_error(0)

    other = queue._claimer()
    apply = other.apply

    def apply_and_requeue(changes):
        results = apply(changes)
        if job._attempt.peek_state() == "claimed":
            job.requeue()
        return results

    with patch.object(other, "apply", apply_and_requeue if returns_during_survey else apply):
        other.survey()
    if not returns_during_survey:
        job.requeue()

    queue.take(timeout=30).done()


def test_the_default_scheduler_is_checked_first_in_a_large_store(clerk, set_error, monkeypatch):
    scheduler = Scheduler(clerk)
    scheduler.every(3_600, name="job")(print)
    set_error(YEAR_MS)
    with scheduler:
        until(scheduler.jobs)
    set_error(0)
    clerk.batch(op.put(f"large/{number}", "") for number in range(2_001))
    # Time runs out after the first page.
    monkeypatch.setattr("kvorum.jobs.monitoring.discovery.STEP_KEYS", 1)
    clock = Mock(monotonic=count(step=2 * SEARCH_S).__next__)
    monkeypatch.setattr("kvorum.cluster.doctor.jobs.time", clock)

    (problem,) = problems(clerk)

    assert problem.startswith("job 'job' of 'scheduler' is scheduled impossibly far")
    for prefix in "large/", "scheduler//":
        clerk.delete_prefix(prefix)


def test_a_clock_that_was_behind_does_not_shorten_a_delay(clerk, set_error):
    queue = Queue(clerk, "behind")
    queue.put("in a month", delay=30 * 86_400)
    for error_ms in -YEAR_MS, 0:
        set_error(error_ms)
        with pytest.raises(TimeoutError):
            queue.take(timeout=0)
    assert queue.counts() == (0, 1, 0, 0)
    set_error(YEAR_MS)
    queue.take(timeout=30).done()
    assert clerk.count("behind//queue/start/") == 0


@pytest.mark.parametrize("keeps_running", [True, False])
def test_a_scheduled_job_resumes_after_the_clock_was_ahead(clerk, set_error, keeps_running):
    scheduler, has_run = Scheduler(clerk, f"ahead{keeps_running}"), threading.Event()
    scheduler.every(0.1, name="job")(has_run.set)
    set_error(YEAR_MS)
    with scheduler:
        assert has_run.wait(30)
        (wrong,) = scheduler.jobs()
        if not keeps_running:
            scheduler.stop()
        set_error(0)
        if not keeps_running:
            (problem,) = problems(clerk)
            assert problem.startswith("job 'job' of 'aheadFalse' is scheduled impossibly far")
            scheduler.start()
        until(lambda: scheduler.jobs()[0].last.scheduled_at < wrong.last.scheduled_at)  # type: ignore[union-attr]
    assert not problems(clerk)
