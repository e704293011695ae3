"""An attempt that has told its handler that it is lost ends as lost.

After an outage, a lease is overdue for its holder, but the next leader has renewed it. These tests
create that state directly, with leases that do not expire while a test runs.
"""

import asyncio
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from threading import Event
from typing import Any, NamedTuple
from unittest.mock import Mock, patch

import pytest

from kvorum import LeaseExpired, Unavailable
from kvorum.client.lease import RenewalState
from kvorum.jobs import AsyncQueue, AsyncScheduler, Queue, Scheduler
from tests.client.faults.harness import Fault, Trial
from tests.jobs import outage_handlers
from tests.jobs.outage_handlers import TIME_LIMIT_S
from tests.support.waiting import async_until, until

TTL_S = 3_600


class Way(NamedTuple):
    """A way of running a handler."""

    is_clerk_async: bool
    is_handler_async: bool
    processes: bool = False


WAYS = [
    pytest.param(Way(False, False), id="thread"),
    pytest.param(Way(True, True), id="task"),
    pytest.param(Way(True, False), id="thread of an AsyncClerk", marks=pytest.mark.slow),
    pytest.param(Way(False, True), id="coroutine of a Clerk", marks=pytest.mark.slow),
    pytest.param(Way(False, False, True), id="child", marks=pytest.mark.slow),
    pytest.param(Way(True, True, True), id="async child", marks=pytest.mark.exhaustive),
]
each_way = pytest.mark.parametrize("way", WAYS)
each_way_exhaustively = pytest.mark.parametrize(
    "way", [pytest.param(*each.values, id=each.id, marks=pytest.mark.exhaustive) for each in WAYS]
)


class Outage:
    """Makes all leases of this process overdue, and reads what the handlers have recorded."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.leases: list[RenewalState] = []

    def handler(self, way: Way):
        function = outage_handlers.coroutine if way.is_handler_async else outage_handlers.blocking
        return partial(function, self.directory)

    def happen_during(self, *names: str) -> None:
        until(lambda: all(map(self.attempts, names)))
        for lease in self.leases:
            lease.valid_until = 0
        (self.directory / "outage").touch()

    def attempts(self, name: str) -> list[int]:
        with suppress(FileNotFoundError):
            return list(map(int, (self.directory / name).read_text().split()))
        return []


@pytest.fixture
def outage(clerk, tmp_path, monkeypatch) -> Outage:
    def record(lease, *arguments: Any):  # noqa: ANN401
        initialize(lease, *arguments)
        outage.leases.append(lease)

    clerk.delete_prefix("")
    outage = Outage(tmp_path)
    initialize = RenewalState.__init__
    monkeypatch.setattr(RenewalState, "__init__", record)
    return outage


@contextmanager
def running(cluster, way: Way, start) -> Iterator[None]:
    """Run the worker or scheduler that `start(clerk)` returns, with either kind of clerk."""

    async def main():
        async with cluster.async_clerk(timeout=30) as db:
            service = start(db)
            async with await service if asyncio.iscoroutine(service) else service:
                has_started.set()
                await async_until(has_ended.is_set)

    if not way.is_clerk_async:
        with cluster.clerk(timeout=30) as db, start(db):
            yield
        return
    has_started, has_ended = Event(), Event()
    with ThreadPoolExecutor() as pool:
        future = pool.submit(asyncio.run, main())
        try:
            until(lambda: has_started.is_set() or future.done())
            yield
        finally:
            has_ended.set()
            future.result()


def working(cluster, way, outage, names, **options: Any):  # noqa: ANN401
    def start(db):
        queue_type = AsyncQueue if way.is_clerk_async else Queue
        queue = queue_type(db, "jobs", ttl=TTL_S, max_attempts=1, **options)
        return queue.work(
            outage.handler(way),
            concurrency=len(names),
            processes=way.processes,
            grace=0,
            background=True,
        )

    with cluster.clerk(timeout=30) as producer:
        for name in names:
            Queue(producer, "jobs").put("", id=name)
    return running(cluster, way, start)


@contextmanager
def scheduling(cluster, way, outage, names, **options: Any) -> Iterator[None]:  # noqa: ANN401
    def start(db):
        scheduler = (AsyncScheduler if way.is_clerk_async else Scheduler)(db, ttl=TTL_S)
        for name in names:
            define = scheduler.cron("@yearly", name=name, processes=way.processes, **options)
            define(outage.handler(way))
        return scheduler

    with running(cluster, way, start), cluster.clerk(timeout=30) as operator:
        for name in names:
            Scheduler(operator).trigger(name)
        yield


def outcomes(clerk, name: str) -> list[str]:
    return [attempt.outcome for attempt in Scheduler(clerk).history(name)]


def records_about(caplog, name: str):
    return [record for record in caplog.records if f"job {name!r}" in record.getMessage()]


def wait_until_settled(queue) -> None:
    until(lambda: not any(queue.counts()[:3]))


# Workers


@each_way
def test_a_job_whose_handler_has_seen_the_loss_runs_again(cluster, clerk, outage, caplog, way):
    names = ["return", "check", "block", "cancel", "unaware"]
    with working(cluster, way, outage, names):
        outage.happen_during(*names)
        wait_until_settled(Queue(clerk, "jobs"))

    assert [outage.attempts(name) for name in names] == [[1, 1]] * 4 + [[1]]
    assert not Queue(clerk, "jobs").counts().dead and not records_about(caplog, "unaware")
    for name in "return", "check", "block":
        (record,) = records_about(caplog, name)
        assert "was lost" in record.getMessage() and "dead letter" not in record.getMessage()
        logged_type = type(record.exc_info[1]).__name__ if record.exc_info else None
        assert logged_type == (None if name == "return" else "LeaseExpired")


@each_way
def test_a_handler_can_still_end_its_lost_attempt(cluster, clerk, outage, caplog, way):
    names = ["done", "fail", "requeue"]
    with working(cluster, way, outage, names):
        outage.happen_during(*names)
        wait_until_settled(Queue(clerk, "jobs"))

    assert [outage.attempts(name) for name in names] == [[1], [1], [1, 1]]
    assert [each.id for each in Queue(clerk, "jobs").dead_letters()] == ["fail"]
    assert "was lost" not in caplog.text


@each_way_exhaustively
@pytest.mark.parametrize("name", ["late return", "late check"])
def test_a_lost_job_that_exceeds_its_time_limit_fails(cluster, clerk, outage, way, name):
    with working(cluster, way, outage, [name], time_limit=TIME_LIMIT_S):
        outage.happen_during(name)
        wait_until_settled(Queue(clerk, "jobs"))

    (letter,) = Queue(clerk, "jobs").dead_letters()
    assert "exceeded its time limit" in letter.error and outage.attempts(name) == [1]


@each_way
def test_a_stop_returns_a_lost_job_without_counting_the_loss(cluster, clerk, outage, way):
    with working(cluster, way, outage, ["hang"]):
        outage.happen_during("hang")
        until((outage.directory / "looked").exists)
    (outage.directory / "stopped").touch()

    assert not Queue(clerk, "jobs").take(timeout=30)._claim.ticket.was_lost


def test_the_log_says_that_a_second_loss_has_made_a_dead_letter(clerk, outage, caplog):
    def handle(job):
        outage.leases[-1].valid_until = 0
        assert job.is_lost

    queue = Queue(clerk, "jobs", ttl=TTL_S, max_attempts=1)
    queue.put("", id="twice")
    with queue.work(handle, background=True):
        until(lambda: queue.counts().dead)

    first, second = (record.getMessage() for record in records_about(caplog, "twice"))
    assert "was lost: " in first and "was lost, and the job is now a dead letter" in second


def test_a_failure_that_the_cluster_has_not_confirmed_becomes_a_loss(clerk, outage):
    def handle(job):
        attempts.append(job.attempt)
        if len(attempts) == 1:
            outage.leases[-1].valid_until = 0
            assert job.is_lost
            with patch.object(job._attempt._claimer, "finish", refuse):
                job.fail("the claim has ended")

    def refuse(_endings):
        raise Unavailable("no leader")

    attempts: list[int] = []
    queue = Queue(clerk, "jobs", ttl=TTL_S, max_attempts=1)
    queue.put("")
    with queue.work(handle, background=True):
        wait_until_settled(queue)
    assert attempts == [1, 1] and not queue.counts().dead


def test_a_cancelled_block_in_a_handler_is_no_loss_even_if_its_requeue_is_unconfirmed(
    clerk, outage
):
    def handle(job):
        losses.append(job._claim.ticket.was_lost)
        if len(losses) == 1:
            outage.leases[-1].valid_until = 0
            refuse = Mock(side_effect=Unavailable("no leader"))
            with patch.object(job._attempt._claimer, "finish", refuse), job:
                assert job.is_lost
                raise asyncio.CancelledError

    losses: list[bool] = []
    queue = Queue(clerk, "jobs", ttl=TTL_S, max_attempts=1)
    queue.put("")
    with queue.work(handle, background=True):
        wait_until_settled(queue)
    assert losses == [False, False]


# Blocks


def take_overdue(queue, outage):
    queue.put("")
    job = queue.take(timeout=30)
    outage.leases[-1].valid_until = 0
    return job


@pytest.mark.parametrize(
    ("error", "is_loss"), [(None, True), (ValueError, True), (KeyboardInterrupt, False)]
)
def test_a_block_that_has_seen_the_loss_returns_its_job(clerk, outage, error, is_loss):
    queue = Queue(clerk, "jobs", ttl=TTL_S, max_attempts=1)
    with pytest.raises(error or LeaseExpired), take_overdue(queue, outage) as job:  # noqa: PT012
        assert job.is_lost
        if error:
            raise error

    again = queue.take(timeout=0)
    assert again.attempt == 1 and again._claim.ticket.was_lost == is_loss


def test_a_block_that_has_not_looked_completes_its_job(clerk, outage):
    queue = Queue(clerk, "jobs", ttl=TTL_S)
    with take_overdue(queue, outage) as job:
        assert "lost" in repr(job)
    assert not any(queue.counts())


@pytest.mark.parametrize("tries_to_requeue", [False, True])
def test_a_block_reports_the_loss_while_the_outage_lasts(cluster, clerk, outage, tries_to_requeue):
    with cluster.clerk(timeout=30) as db:
        job = take_overdue(Queue(db, "jobs", ttl=TTL_S), outage)
        Trial(clerk, Fault(Unavailable, requests=100), position=0).attach(db)
        with pytest.raises(LeaseExpired), job:  # noqa: PT012
            assert job.is_lost
            if tries_to_requeue:
                with pytest.raises(Unavailable):
                    job.requeue()


@pytest.mark.parametrize("is_cancelled", [False, True])
async def test_an_async_block_that_has_seen_the_loss_returns_its_job(cluster, outage, is_cancelled):
    async with cluster.async_clerk(timeout=30) as db:
        queue = AsyncQueue(db, "jobs", ttl=TTL_S, max_attempts=1)
        await queue.put("")
        with pytest.raises(asyncio.CancelledError if is_cancelled else LeaseExpired):  # noqa: PT012
            async with await queue.take() as job:
                outage.leases[-1].valid_until = 0
                assert job.is_lost
                if is_cancelled:
                    raise asyncio.CancelledError
        again = await queue.take(timeout=0)
        assert again.attempt == 1 and again._claim.ticket.was_lost != is_cancelled


# Schedulers


@each_way
def test_a_run_that_has_seen_the_loss_is_repeated(cluster, clerk, outage, caplog, way):
    expected = {
        "return": ["lost", "succeeded"],
        "check": ["lost", "succeeded"],
        "unaware": ["succeeded"],
        "cancel": ["lost", "succeeded"],
    }
    with scheduling(cluster, way, outage, expected):
        outage.happen_during(*expected)
        until(lambda: {name: outcomes(clerk, name) for name in expected} == expected)

    for name in "return", "check":
        (record,) = records_about(caplog, name)
        assert "was lost" in record.getMessage() and bool(record.exc_info) == (name == "check")


def test_a_lost_run_is_not_repeated_with_at_most_once(cluster, clerk, outage, caplog):
    with scheduling(cluster, Way(False, False), outage, ["return"], at_most_once=True):
        outage.happen_during("return")
        until(lambda: outcomes(clerk, "return") == ["lost"])
    assert outage.attempts("return") == [1] and "the firing is not repeated" in caplog.text


@each_way_exhaustively
@pytest.mark.parametrize("name", ["late return", "late check"])
def test_a_lost_run_that_exceeds_its_time_limit_fails(cluster, clerk, outage, way, name):
    with scheduling(cluster, way, outage, [name], time_limit=TIME_LIMIT_S):
        until(lambda: outcomes(clerk, name))  # a slow child may not begin within the limit
        outage.happen_during()
        until(lambda: outcomes(clerk, name) != ["running"])
    assert outcomes(clerk, name) == ["failed"]
