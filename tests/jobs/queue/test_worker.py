"""`Queue.work`: what it costs, how it stops, and what a crash does to its other jobs."""

import asyncio
import signal
import threading
import time
from collections import Counter
from contextlib import ExitStack
from typing import Any
from unittest.mock import Mock

import pytest

from kvorum import Clerk, LeaseExpired, TooLarge, Unavailable, op
from kvorum.jobs import AsyncQueue, Queue, Scheduler
from kvorum.jobs.queue.claims import ClaimOptions
from kvorum.jobs.queue.surveys import Surveys
from kvorum.jobs.runners.signals import stopping_on_signals
from kvorum.jobs.wakeups import Wakeups
from tests.jobs import handlers
from tests.support.waiting import async_until, until


def count_requests(clerk: Clerk, counts: Counter[str]) -> Clerk:
    """Count a clerk's reads, watches and writes, without its lease renewals."""

    def counted(send):
        def call(request, *arguments: object):
            kind = "writes" if request.consistency is None else "reads"
            counts[kind] += type(request.command).__name__ != "Renew"
            return send(request, *arguments)

        return call

    for name in "call", "submit", "open":
        setattr(clerk._transport, name, counted(getattr(clerk._transport, name)))
    return clerk


def wait_for_idle(clerk: Clerk, name: str, workers: int) -> None:
    until(lambda: clerk.count(f"{name}//queue/wake/idle/") == workers)


def lose(queue, jobs: int) -> None:
    """Claim the first jobs of a queue, and lose them as a killed worker would."""
    claimer = queue._claimer()
    assert len(claimer.claim(ClaimOptions(limit=jobs, free=jobs))) == jobs
    claimer.revoke()


@pytest.fixture(scope="module")
def sharded(cluster):
    with cluster.clerk(timeout=30) as clerk:
        clerk.create_space("sharded", sharded=True)


@pytest.mark.exhaustive
@pytest.mark.usefixtures("sharded")
@pytest.mark.parametrize(("space", "delay"), [("", 0), ("sharded", 0), ("", 0.01)])
def test_a_job_costs_the_same_however_many_workers_are_idle(
    cluster, clerk, monkeypatch, space, delay
):
    # On a busy machine, the timer would take a slow worker for a paused one.
    monkeypatch.setattr("kvorum.jobs.queue.keys.TIMER_MS", 30_000)
    monkeypatch.setattr("kvorum.jobs.queue.claims.TIMER_MS", 30_000)
    name, counts, done, jobs = f"idle{delay}", Counter[str](), list[object](), 20
    with ExitStack() as stack:
        clerks = [stack.enter_context(cluster.clerk(timeout=30)) for _ in range(17)]
        producer, *queues = (Queue(count_requests(c, counts).space(space), name) for c in clerks)
        for queue in queues:
            stack.enter_context(queue.work(done.append, background=True))
        wait_for_idle(clerk.space(space), name, 16)
        counts.clear()
        for number in range(1, jobs + 1):
            producer.put("job", delay=delay)
            until(lambda: len(done) == number)  # noqa: B023
            wait_for_idle(clerk.space(space), name, 16)
        assert counts["writes"] <= (5 if delay else 4) * jobs and counts["reads"] <= 4 * jobs


@pytest.mark.slow
@pytest.mark.parametrize("concurrency", [1, 8])
def test_short_jobs_share_their_writes(cluster, clerk, concurrency):
    counts, done = Counter[str](), list[bytes]()
    values = [b"%d" % number for number in range(1_000)]
    Queue(clerk, "short").put_many(values)
    with cluster.clerk(timeout=30) as other:
        queue = Queue(count_requests(other, counts), "short", time_limit=60)
        with queue.work(
            lambda job: done.append(job.value), concurrency=concurrency, background=True
        ):
            until(lambda: len(done) == len(values))
    assert counts["writes"] <= 0.2 * len(values) and not any(Queue(clerk, "short").counts())
    assert done == values if concurrency == 1 else sorted(done) == sorted(values)


def test_a_slow_job_delays_neither_earlier_completions_nor_the_rest_of_its_batch(clerk):
    def handle(job):
        if job.value == b"slow":
            release.wait(30)

    queue, release = Queue(clerk, "hoard"), threading.Event()
    queue.put_many(["fast"] * 100 + ["slow"] + ["behind"] * 3)
    with queue.work(handle, background=True):
        until(lambda: queue.counts() == (3, 0, 1, 0))
        assert queue.take().attempt == 1
        release.set()


def test_a_handler_may_raise_or_end_its_job_itself(clerk, caplog):
    def handle(job):
        if job.value == b"done":
            job.done(op.put("handled/result", "1"))
        elif job.value == b"swallowed":
            with pytest.raises(LeaseExpired):
                job.done(op.put("handled/result", "2", lease=404))
        elif job.value == b"exit":
            raise SystemExit
        else:
            1 / 0  # noqa: B018

    queue = Queue(clerk, "handled", max_attempts=2, backoff=0.01)
    queue.put_many(["done", "raise", "swallowed", "exit"])
    with queue.work(handle, background=True):
        until(lambda: queue.counts() == (0, 0, 0, 3))
    raised, swallowed, _ = queue.dead_letters()
    assert raised.attempts == 2 and "in handle\n    1 / 0" in raised.error
    assert swallowed.error == "its completion failed" and clerk.get("handled/result") == b"1"
    assert "ZeroDivisionError" in caplog.text
    with pytest.raises(TypeError, match="argument"):
        queue.work(lambda: None)  # type: ignore[arg-type, misc]


@pytest.mark.slow
def test_the_time_limit_ends_one_attempt_and_counts_from_its_start(clerk):
    def handle(job):
        started[job.value] = job, time.monotonic()
        if job.value == b"stuck":
            release.wait(30)

    started, release = dict[bytes, Any](), threading.Event()
    queue = Queue(clerk, "limited", max_attempts=1, time_limit=2)
    with queue.work(handle, concurrency=2, background=True):
        queue.put("stuck")
        while not queue.counts().dead:
            queue.put("quick")
            until(lambda: not len(queue))
        stuck, started_at = started[b"stuck"]
        assert time.monotonic() - started_at > 1.9 and not clerk.txn([stuck.fence]).succeeded
        with pytest.raises(LeaseExpired):
            stuck.done()
        release.set()
    assert queue.counts() == (0, 0, 0, 1)


@pytest.mark.slow
def test_a_handler_that_hangs_beyond_its_time_limit_does_not_stop_its_worker(clerk):
    queue, release = Queue(clerk, "hung", max_attempts=1, time_limit=1), threading.Event()
    queue.put_many(["hangs", "follows"])
    with queue.work(lambda job: job.value == b"hangs" and release.wait(), background=True):
        try:
            until(lambda: queue.counts() == (0, 0, 0, 1))
        finally:
            release.set()


def test_an_async_worker_cancels_and_returns_its_jobs_when_it_is_cancelled(cluster, clerk):
    async def main():
        async def handle(_job):
            running.append(asyncio.current_task())
            await asyncio.Event().wait()

        running = list[Any]()
        async with cluster.async_clerk(timeout=30) as db:
            await AsyncQueue(db, "cancelled").put_many(["job"] * 4)
            work = asyncio.create_task(AsyncQueue(db, "cancelled").work(handle, concurrency=3))
            await async_until(lambda: len(running) >= 3)
            work.cancel()
            await asyncio.wait([work, *running])

    previous = signal.getsignal(signal.SIGTERM)
    asyncio.run(main())
    assert signal.getsignal(signal.SIGTERM) is previous
    assert [Queue(clerk, "cancelled").take(timeout=0).attempt for _ in range(4)] == [1] * 4


@pytest.mark.slow
@pytest.mark.parametrize("task", ["serve", "serve_async"])
def test_sigterm_lets_running_jobs_finish_within_the_grace_period(clerk, run, task):
    queue = Queue(clerk, task)
    queue.put_many(["wait", "hang", "unstarted"])
    worker = run(task, task)
    until(lambda: len(clerk.get(f"{task}/started").split()) == 2)
    worker.terminate()
    clerk.put(f"{task}/proceed", "")
    worker.join()
    assert worker.exit_code == 0
    left = [queue.take(timeout=0) for _ in range(len(queue))]
    # The last job starts only if the first one finishes before the signal is handled.
    assert [(job.value, job.attempt) for job in left[:1]] == [(b"hang", 1)]
    assert b"wait" not in [job.value for job in left]


def test_only_a_later_signal_ends_the_grace_period(monkeypatch):
    clock, periods = Mock(), list[float]()
    monkeypatch.setattr("kvorum.platforms.signals.monotonic", clock)

    def signal_at(seconds: float, number: signal.Signals) -> None:
        clock.return_value = seconds
        signal.raise_signal(number)

    with stopping_on_signals(periods.append, grace=25):
        signal_at(0, signal.SIGINT)
        signal_at(0.2, signal.SIGINT)
        signal_at(0.9, signal.SIGTERM)
        assert periods == [25]
        signal_at(1, signal.SIGTERM)
        assert periods == [25, 0]


def test_a_wait_ends_even_if_its_timeout_passes_before_it_has_begun():
    def wait_often():
        for _ in range(2_000):
            Wakeups().wait(1e-9)

    thread = threading.Thread(target=wait_often, daemon=True)
    thread.start()
    until(lambda: not thread.is_alive())


def test_work_warns_that_another_thread_gets_no_signals(cluster, caplog):
    with cluster.clerk(timeout=30) as db:
        thread = threading.Thread(target=Queue(db, "threaded").work, args=(print,))
        thread.start()
        wait_for_idle(db, "threaded", 1)
    assert "main thread" in caplog.text


@pytest.mark.exhaustive
def test_a_job_that_crashes_its_process_takes_no_other_to_the_dead_letters(clerk, run):
    def is_drained():
        if workers[-1].exit_code is not None:
            workers.append(run("serve_one", "crash"))
        return sum(queue.counts()[:3]) == 0

    queue = Queue(clerk, "crash")
    queue.put_many(["fine"] * 100 + ["exit"] + ["fine"] * 100)
    workers = [run("serve_one", "crash")]
    until(is_drained)
    (letter,) = queue.dead_letters()
    assert (letter.value, letter.attempts) == (b"exit", 3) and "worker was lost" in letter.error


@pytest.mark.exhaustive
def test_paused_idle_workers_delay_a_job_by_less_than_a_second(clerk, run):
    queue, delays, started = Queue(clerk, "paused"), [], threading.Semaphore(0)
    with queue.work(lambda _: started.release(), background=True):
        for round_ in range(3):
            wait_for_idle(clerk, "paused", 1 + 2 * round_)
            sleepers = [run("serve", "paused") for _ in range(3)]
            wait_for_idle(clerk, "paused", 4 + 2 * round_)
            for sleeper in sleepers:
                sleeper.pause()
            began = time.monotonic()
            queue.put("job")
            assert started.acquire(timeout=30)
            delays.append(time.monotonic() - began)
    assert min(delays) < 1


@pytest.mark.slow
def test_the_jobs_of_a_killed_worker_run_together_again(clerk, run):
    queue = Queue(clerk, "fifty", max_attempts=1)
    queue.put_many(["job"] * 50)
    victim = run("hold_fifty", "fifty")
    until(lambda: queue.counts().running == 50)
    all_running = threading.Barrier(50, timeout=30)
    with queue.work(lambda _: all_running.wait(), concurrency=50, background=True):
        victim.kill()
        until(lambda: not any(queue.counts()))


@pytest.mark.exhaustive
def test_a_job_that_was_claimed_ahead_survives_the_death_of_its_worker(clerk, run):
    queue = Queue(clerk, "ahead", max_attempts=1)
    queue.put_many(["fast"] * 40 + ["last", "ahead"])
    run("die_after_done", "ahead").join()
    attempts: dict[bytes, int] = {}
    with queue.work(lambda job: attempts.update({job.value: job.attempt}), background=True):
        until(lambda: not any(queue.counts()))
    assert attempts[b"ahead"] == 1 and b"last" not in attempts


def test_a_lost_job_keeps_its_place_but_is_not_claimed_ahead(clerk):
    queue = Queue(clerk, "lost")
    queue.put_many(["first", "lost 1", "lost 2", "last"])
    first = queue.take()
    lose(queue, 2)
    first.requeue()
    claimer = queue._claimer()
    claimed = claimer.claim(ClaimOptions(limit=4, free=2))
    assert [job.value for job in claimed] == [b"first", b"lost 1", b"last"]
    assert queue.take(timeout=0).value == b"lost 2"


@pytest.mark.slow
def test_a_second_worker_in_the_process_repeats_no_job_of_the_first(clerk):
    queue = Queue(clerk, "backlog")
    ids = queue.put_many(["job"] * 600)
    ran: list[str] = []
    with ExitStack() as workers:

        def handle(job):
            ran.append(job.id)
            if len(ran) == 200:
                workers.enter_context(Queue(clerk, "second").work(print, background=True))

        with queue.work(handle, background=True):
            until(lambda: not any(queue.counts()))
    assert sorted(ran) == sorted(ids)


@pytest.mark.exhaustive
def test_a_completion_that_is_always_rejected_holds_up_no_other(cluster, clerk):
    def reject(request):
        if b"id/cursed" in repr(request.command).encode():
            raise TooLarge("injected")
        return send(request)

    queue = Queue(clerk, "rejected")
    queue.put_many(["job"] * 30)
    queue.put("job", id="cursed")
    queue.put_many(["job"] * 30)
    with cluster.clerk(timeout=30) as db:
        send = db._transport.call
        db._transport.call = reject
        with Queue(db, "rejected").work(lambda _: None, concurrency=4, background=True):
            until(lambda: queue.counts() == (0, 0, 1, 0))


@pytest.mark.exhaustive
def test_a_crowd_lists_its_claims_only_after_a_death(clerk, run, monkeypatch):
    def on_read(surveys, result):
        has_listed.append(result.succeeded)
        return interpret(surveys, result)

    def is_drained():
        return not clerk.count("crowd//queue/waiting")  # `len` would list all claims

    def keep_busy():
        if is_drained():
            queue.put_many(["quick"] * 20)
        return len(has_listed)

    has_listed: list[bool] = []
    interpret = Surveys.on_read
    monkeypatch.setattr(Surveys, "on_read", on_read)
    monkeypatch.setattr("kvorum.jobs.queue.claims.IDLE_SURVEY_S", 600)
    monkeypatch.setattr("kvorum.jobs.queue.keys.TIMER_MS", 30_000)
    monkeypatch.setattr("kvorum.jobs.queue.claims.TIMER_MS", 30_000)
    queue = Queue(clerk, "crowd")
    queue.put_many(["held"] * 4_000)
    run("serve_crowd", "crowd")
    until(is_drained, seconds=180)
    victim = next(iter(clerk.scan("crowd//queue/wake/worker/"))).lease

    done: list[bytes] = []
    with ExitStack() as workers:
        for _ in range(12):
            workers.enter_context(queue.work(lambda job: done.append(job.value), background=True))
        wait_for_idle(clerk, "crowd", 12)
        queue._claimer().survey()
        has_listed.clear()
        began = time.monotonic()
        until(lambda: keep_busy() >= 3)
        assert not any(has_listed)
        assert len(has_listed) <= 2 + time.monotonic() - began

        wait_for_idle(clerk, "crowd", 12)
        clerk.revoke(victim)
        until(lambda: done.count(b"held") == 8)


@pytest.mark.slow
def test_a_handler_can_terminate_the_processes_that_it_forks(clerk, run):
    queue = Queue(clerk, "forks")
    queue.put("forks")
    run("serve_one", "forks")
    until(lambda: not any(queue.counts()))


@pytest.mark.slow
def test_a_cancelled_or_overdue_coroutine_fails_its_attempt(cluster, clerk):
    async def handle(job):
        task = asyncio.current_task()
        if task and job.value == b"cancel":
            task.cancel()
        try:
            await asyncio.Event().wait()
        finally:
            ended.append(job.value)

    async def main():
        async with cluster.async_clerk(timeout=30) as db:
            worker = await AsyncQueue(db, "tasks", **options).work(handle, background=True)
            async with worker:
                await asyncio.to_thread(until, lambda: len(ended) == 2)

    ended: list[bytes] = []
    options: dict[str, Any] = {"max_attempts": 1, "time_limit": 0.5}
    queue = Queue(clerk, "tasks", **options)
    queue.put_many(["cancel", "hang"])
    asyncio.run(main())
    queue.put_many(["cancel", "hang"])
    with queue.work(handle, background=True):
        until(lambda: len(ended) == 4)
    errors = ["its task was cancelled", "it exceeded its time limit of 0.5 s"]
    assert [letter.error.splitlines()[-1] for letter in queue.dead_letters()] == 2 * errors


def test_the_block_of_an_overdue_coroutine_does_not_requeue_its_job(cluster, clerk):
    async def handle(job):
        attempts.append(job.attempt)
        async with job:
            await asyncio.Event().wait()

    async def main():
        async with cluster.async_clerk(timeout=30) as db:
            queue = AsyncQueue(db, "block", max_attempts=2, time_limit=0.1)
            await queue.put("job")
            async with await queue.work(handle, background=True):
                await asyncio.to_thread(until, lambda: Queue(clerk, "block").counts().dead)

    attempts: list[int] = []
    asyncio.run(main())
    assert attempts == [1, 2]


@pytest.mark.exhaustive
def test_a_blocked_process_says_why_it_has_lost_its_lease(clerk, caplog):
    with clerk.lease(0.5):
        handlers.hold_the_gil(2)
    (warning,) = until(lambda: [each for each in caplog.messages if "processes=True" in each])
    assert float(warning.partition("at least ")[2].split()[0]) > 1.5


@pytest.mark.slow
def test_a_signal_that_another_thread_receives_stops_the_worker(clerk, run):
    Queue(clerk, "stolen").put("job")
    worker = run("signal_another_thread", "stolen")
    until(lambda: worker.exit_code == 0)


@pytest.mark.slow
def test_sigterm_gives_scheduled_runs_a_grace_period(clerk, run):
    scheduler = Scheduler(clerk, "graceful")
    program = run("schedule_until_signal", "graceful")
    until(lambda: sum(len(job.running) for job in scheduler.jobs()) == 2)
    program.terminate()
    program.join()
    assert program.exit_code == 0
    assert [job.last and job.last.outcome for job in scheduler.jobs()] == ["succeeded", "lost"]


@pytest.mark.slow
def test_without_history_idle_workers_do_not_read_after_every_write(cluster, clerk):
    clerk.create_space("forgetful", history=0)
    space, counts, done = clerk.space("forgetful"), Counter[str](), threading.Event()
    with cluster.clerk(timeout=30) as other:
        queue = Queue(count_requests(other, counts).space("forgetful"), "idle")
        with queue.work(lambda _: done.set(), background=True):
            wait_for_idle(space, "idle", 1)
            counts.clear()
            began = time.monotonic()
            for _ in range(100):
                space.put("unrelated", "")
            assert counts["reads"] <= 4 + 20 * (time.monotonic() - began)
            queue.put("job")
            assert done.wait(30)


def test_a_retried_dead_letter_does_not_wait_for_a_dead_idle_worker(clerk):
    queue = Queue(clerk, "revived", max_attempts=1)
    job_id = queue.put("job")
    queue.take().fail()
    assert queue.retry(job_id) and (clerk.ttl("revived//queue/wake/timer") or 0) < 1


def test_a_worker_that_a_delayed_job_wakes_is_idle_again_after_one_write(clerk):
    queue = Queue(clerk, "alarm")
    claimer = queue._claimer()
    claimer.claim(ClaimOptions(limit=1, free=1))
    queue.put("job", delay=600)
    assert not claimer.claim(ClaimOptions(limit=1, free=1)) and claimer.may_sleep
    assert 500 < clerk.ttl("alarm//queue/wake/timer") < 601


def test_a_large_job_that_a_batch_leaves_behind_does_not_wait_for_a_dead_idle_worker(clerk):
    queue = Queue(clerk, "behind")
    queue.put_many([bytes(100_000)] * 2)
    assert len(queue._claimer().claim(ClaimOptions(limit=8, free=1))) == 1
    assert (clerk.ttl("behind//queue/wake/timer") or 0) < 1


@pytest.mark.slow
def test_a_batch_with_long_keys_fits_into_a_request(clerk):
    queue = Queue(clerk, "n" * 3_000, backoff=3_600)
    for _ in range(3):
        queue.put_many(["job"] * 100)
    lost = queue._claimer()
    held: list[bytes] = []
    lost.set_holder(held.copy)
    while len(queue):
        held += [job.key for job in lost.claim(ClaimOptions(limit=256, free=0))]
        lost.on_jobs_received()
    lost.revoke()
    queue.take(timeout=0).done()
    assert queue.purge() == 299


@pytest.mark.slow
def test_a_stopping_worker_retries_its_completions_during_the_grace_period(cluster, monkeypatch):
    def handle(_job):
        monkeypatch.setattr(worker._loops._claimer, "finish", fail_once)
        worker.stop()

    def fail_once(_endings):
        monkeypatch.undo()
        raise Unavailable("no leader")

    with cluster.clerk(timeout=30) as db:
        queue = Queue(db, "outage")
        worker = queue.work(handle, background=True)
        queue.put("job")
        assert worker.wait(timeout=30) and not any(queue.counts())


@pytest.mark.slow
def test_a_child_that_a_coroutine_forks_can_exit(clerk, run):
    """The child must call `os._exit`, because `sys.exit` hangs in asyncio's cleanup."""
    queue = Queue(clerk, "forks")
    queue.put("job")
    run("serve_forks", "forks")
    assert until(lambda: clerk.get("forks/exit code")) == b"3"
    until(lambda: not any(queue.counts()), what="the parent completes the job")


@pytest.mark.slow
def test_a_worker_without_a_free_descriptor_logs_and_stores_a_traceback(clerk, run):
    last_line = run("serve_without_descriptors", "leak").join()
    assert last_line == "OSError: [Errno 24] Too many open files: '/dev/null'"
    [letter] = Queue(clerk, "leak").dead_letters()
    assert "in leak" in letter.error and letter.error.endswith(last_line)


@pytest.mark.exhaustive
def test_a_further_signal_ends_a_worker_that_waits_for_the_cluster(clerk, run):
    Queue(clerk, "cut off").put("job")
    worker = run("serve_cut_off", "cut off")
    until(lambda: clerk.exists("cut off/started"))
    until(lambda: worker.terminate() or worker.exit_code == -signal.SIGTERM)
