"""What a failed attempt logs and stores, and which outages do not fail it."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from importlib import metadata

import pytest

from kvorum import Cluster, OutcomeUnknown, Unavailable, op
from kvorum.jobs import AsyncQueue, Queue
from kvorum.jobs.error_text import describe_error, describe_failure
from tests.client.faults.harness import Fault, Trial
from tests.jobs import handlers
from tests.support.waiting import until


def test_an_error_is_described_even_if_python_cannot_format_it():
    with pytest.raises(ModuleNotFoundError) as caught:
        metadata.version("missing.package")
    assert "missing.package" in describe_error(caught.value)
    details = describe_failure(caught.value)
    assert "in version" in details and details.endswith(describe_error(caught.value))


def test_a_worker_logs_errors_that_python_cannot_format(clerk, caplog):
    def load_plugin(_argument):
        return metadata.version("missing.package")

    queue = Queue(clerk, "plugins", max_attempts=2, backoff=load_plugin)
    queue.put("job")
    with queue.work(load_plugin, background=True):
        until(lambda: queue.counts().dead)
    assert "the default backoff applies" in caplog.text and "now a dead letter" in caplog.text
    assert all("missing.package" in message for message in caplog.messages)


def test_a_worker_logs_the_traceback_of_a_falsy_exception(clerk, caplog):
    class ValidationError(Exception):
        def __len__(self) -> int:
            return 0

    def validate(_job):
        raise ValidationError

    queue = Queue(clerk, "falsy", max_attempts=1)
    queue.put("job")
    with queue.work(validate, background=True):
        until(lambda: queue.counts().dead)
    assert "in validate" in caplog.text


def test_the_log_names_the_queue_and_the_dead_letter(clerk, caplog):
    def handle(job):
        with job:
            if job.value == b"late":
                job.done()
            raise ValueError

    queue = Queue(clerk, "100%", max_attempts=2, backoff=0)
    queue.put("late", id="a")
    queue.put("early", id="b")
    with queue.work(handle, background=True):
        until(lambda: queue.counts() == (0, 0, 0, 1))
    assert caplog.messages == [
        "attempt 1 of job 'a' in queue '100%' had already ended, but its handler did not return",
        "attempt 1 of job 'b' in queue '100%' has failed",
        "attempt 2 of job 'b' in queue '100%' has failed, and the job is now a dead letter",
    ]


@pytest.mark.parametrize(("describe", "length"), [(describe_error, 500), (describe_failure, 4000)])
def test_a_shortened_error_keeps_its_last_line(describe, length):
    head = "Traceback\n" + "a frame\n" * 1000
    last_line = "ModuleNotFoundError: ".ljust(length * 3 // 4, "x")
    assert describe(head + last_line).endswith("\n" + last_line)
    text = describe(head + last_line + "x" * length)
    assert text.startswith("Traceback") and "\nModuleNotFoundError" in text and len(text) <= length


@pytest.mark.exhaustive
@pytest.mark.parametrize(
    ("handler", "processes"),
    [
        (handlers.wait_on_a_thread, False),
        (handlers.wait_in_a_coroutine, False),
        (handlers.wait_in_a_coroutine, True),
        (handlers.compute_in_c, True),
    ],
)
def test_an_overdue_attempt_records_where_it_was(cluster, clerk, caplog, handler, processes):
    async def work_with_asyncio():
        async with cluster.async_clerk(timeout=30) as db:
            jobs = AsyncQueue(db, "overdue", max_attempts=1, time_limit=0.3)
            async with await jobs.work(handler, processes=processes, background=True):
                await asyncio.to_thread(until, lambda: queue.counts().dead == 2)

    queue = Queue(clerk, "overdue", max_attempts=1, time_limit=0.3)
    queue.purge()
    queue.put("blocking")
    with queue.work(handler, processes=processes, background=True):
        until(lambda: queue.counts().dead)
    queue.put("asyncio")
    asyncio.run(work_with_asyncio())
    for letter, message in zip(queue.dead_letters(), caplog.messages, strict=True):
        _, first_frame, *_ = letter.error.splitlines()
        assert first_frame.endswith(f"in {handler.__name__}")
        assert "dead letter: it exceeded its time limit" in message and first_frame in message


@pytest.mark.parametrize(
    "fault",
    [Fault(Unavailable, requests=2), Fault(OutcomeUnknown), Fault(OutcomeUnknown, is_applied=True)],
)
def test_done_outlasts_an_outage_and_writes_once(cluster, clerk, fault):
    with cluster.clerk(timeout=30) as db:
        Queue(db, "outage").put("job")
        job = Queue(db, "outage").take()
        Trial(clerk, fault, position=0).attach(db)
        job.done(op.increment(job.id))
    assert clerk.get(job.id) == b"1" and not any(Queue(clerk, "outage").counts())


@pytest.mark.parametrize("first_error", [Unavailable, OutcomeUnknown])
def test_done_gives_up_with_its_claim_and_reports_any_doubt(clerk, monkeypatch, first_error):
    def fail(_request):
        if errors:
            raise errors.pop()
        job._claim.lease.forget()
        raise Unavailable("no leader")

    errors = [first_error("injected")]
    Queue(clerk, "hopeless").put("job")
    job = Queue(clerk, "hopeless").take()
    monkeypatch.setattr(clerk._transport, "call", fail)
    with pytest.raises(first_error):
        job.done()
    assert job.is_lost


@pytest.mark.exhaustive
def test_done_outlasts_the_restart_of_a_node():
    with Cluster(nodes=1) as single, single.clerk(timeout=1) as db, ThreadPoolExecutor() as pool:
        Queue(db, "restart").put("job")
        job = Queue(db, "restart").take()
        single.kill("node1")
        completion = pool.submit(job.done, op.increment("count"))
        with pytest.raises(Unavailable):
            db.get("count", timeout=2)
        single.start("node1")
        completion.result(timeout=60)
        assert db.get("count", timeout=30) == b"1"
