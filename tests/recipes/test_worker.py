"""`Queue.work`: what it costs, how it stops, and what a crash does to its other jobs."""

import asyncio
import signal
import threading
import time
from collections import Counter
from contextlib import ExitStack
from typing import Any

import pytest

from kvorum import Clerk, LeaseExpired, Unavailable, op
from tests.cluster.harness.cluster import until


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


def put_suspect(queue) -> None:
    """Add a job to an empty queue, and lose its claim as a process with two workers would."""
    queue.put("suspect")
    claimer = queue._claimer()
    claimer.claim(limit=1, free=1, is_shared=lambda: True)
    claimer.revoke()


def hold(running: threading.Event, may_end: threading.Event):
    def handle(_job):
        running.set()
        may_end.wait(30)

    return handle


@pytest.fixture(scope="module")
def sharded(cluster):
    with cluster.clerk(timeout=30) as clerk:
        clerk.create_space("sharded", sharded=True)


@pytest.mark.usefixtures("sharded")
@pytest.mark.parametrize(("space", "delay"), [("", 0), ("sharded", 0), ("", 0.01)])
def test_a_job_costs_the_same_however_many_workers_are_idle(
    cluster, clerk, monkeypatch, space, delay
):
    # On a busy machine, the timer would take a slow worker for a paused one.
    monkeypatch.setattr("kvorum.client.recipes.tickets.TIMER_MS", 30_000)
    monkeypatch.setattr("kvorum.client.recipes.claims.TIMER_MS", 30_000)
    name, counts, done, jobs = f"idle{delay}", Counter[str](), list[object](), 20
    with ExitStack() as stack:
        clerks = [stack.enter_context(cluster.clerk(timeout=30)) for _ in range(17)]
        producer, *queues = (count_requests(c, counts).space(space).queue(name) for c in clerks)
        for queue in queues:
            stack.enter_context(queue.work(done.append, background=True))
        wait_for_idle(clerk.space(space), name, 16)
        counts.clear()
        for number in range(1, jobs + 1):
            producer.put("job", delay=delay)
            until(lambda: len(done) == number)  # noqa: B023
            wait_for_idle(clerk.space(space), name, 16)
        assert counts["writes"] <= (5 if delay else 4) * jobs and counts["reads"] <= 4 * jobs


@pytest.mark.parametrize("concurrency", [1, 8])
def test_short_jobs_share_their_writes(cluster, clerk, concurrency):
    counts, done = Counter[str](), list[bytes]()
    values = [b"%d" % number for number in range(1_000)]
    clerk.queue("short").put_many(values)
    with cluster.clerk(timeout=30) as other:
        queue = count_requests(other, counts).queue("short", time_limit=60)
        with queue.work(
            lambda job: done.append(job.value), concurrency=concurrency, background=True
        ):
            until(lambda: len(done) == len(values))
    assert counts["writes"] <= 0.2 * len(values) and not any(clerk.queue("short").counts())
    assert done == values if concurrency == 1 else sorted(done) == sorted(values)


def test_a_slow_job_delays_neither_earlier_completions_nor_the_rest_of_its_batch(clerk):
    def handle(job):
        if job.value == b"slow":
            release.wait(30)

    queue, release = clerk.queue("hoard"), threading.Event()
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

    queue = clerk.queue("handled", max_attempts=2, backoff=0.01)
    queue.put_many(["done", "raise", "swallowed", "exit"])
    with queue.work(handle, background=True):
        until(lambda: queue.counts() == (0, 0, 0, 3))
    raised, swallowed, _ = queue.dead_letters()
    assert raised.attempts == 2 and "in handle\n    1 / 0" in raised.error
    assert swallowed.error == "its completion failed" and clerk.get("handled/result") == b"1"
    assert "ZeroDivisionError" in caplog.text
    with pytest.raises(TypeError, match="argument"):
        queue.work(lambda: None)


def test_the_time_limit_ends_one_attempt_and_counts_from_its_start(clerk):
    def handle(job):
        started[job.value] = job, time.monotonic()
        if job.value == b"stuck":
            release.wait(30)

    started, release = dict[bytes, Any](), threading.Event()
    queue = clerk.queue("limited", max_attempts=1, time_limit=2)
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


def test_a_handler_that_hangs_beyond_its_time_limit_does_not_stop_its_worker(clerk):
    queue, release = clerk.queue("hung", max_attempts=1, time_limit=1), threading.Event()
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
            await db.queue("cancelled").put_many(["job"] * 4)
            work = asyncio.create_task(db.queue("cancelled").work(handle, concurrency=3))
            while len(running) < 3:  # noqa: ASYNC110
                await asyncio.sleep(0.01)
            work.cancel()
            await asyncio.wait([work, *running])

    previous = signal.getsignal(signal.SIGTERM)
    asyncio.run(main())
    assert signal.getsignal(signal.SIGTERM) is previous
    assert [clerk.queue("cancelled").take(timeout=0).attempt for _ in range(4)] == [1] * 4


@pytest.mark.slow
@pytest.mark.parametrize("task", ["serve", "serve_async"])
def test_sigterm_lets_running_jobs_finish_within_the_grace_period(clerk, run, task):
    queue = clerk.queue(task)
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


def test_work_warns_that_another_thread_gets_no_signals(cluster, caplog):
    with cluster.clerk(timeout=30) as db:
        thread = threading.Thread(target=db.queue("threaded").work, args=(print,))
        thread.start()
        wait_for_idle(db, "threaded", 1)
    assert "main thread" in caplog.text


@pytest.mark.slow
def test_a_job_that_crashes_its_process_takes_no_other_to_the_dead_letters(clerk, run):
    def is_drained():
        if workers[-1].exit_code is not None:
            workers.append(run("serve", "crash"))
        return queue.counts() == (0, 0, 0, 2)

    queue, values = clerk.queue("crash"), [str(number) for number in range(60)]
    queue.put_many([*values[:40], "crash", *values[40:50], "crash", *values[50:]])
    workers = [run("serve", "crash")]
    until(is_drained)
    started = Counter(clerk.get("crash/started").decode().split())
    assert [letter.value for letter in queue.dead_letters()] == [b"crash"] * 2
    assert started.keys() == {*values, "crash"} and started["crash"] <= 2 * (1 + 1)


@pytest.mark.slow
def test_paused_idle_workers_delay_a_job_by_less_than_a_second(clerk, run):
    queue, delays, started = clerk.queue("paused"), [], threading.Semaphore(0)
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
def test_a_crash_takes_no_job_of_another_queue_to_the_dead_letters(clerk, run):
    def is_drained():
        if workers[-1].exit_code is not None:
            workers.append(run("serve_two", "two"))
        return poisoned.counts().dead == 2

    poisoned, innocent = clerk.queue("two"), clerk.queue("two/other")
    innocent.put("job")
    poisoned.put_many(["first", "second"])
    workers = [run("serve_two", "two")]
    until(is_drained)
    until(lambda: sum(innocent.counts()[:3]) == 0)
    assert not innocent.counts().dead


@pytest.mark.parametrize("max_attempts", [1, 2])
def test_the_workers_of_a_process_make_way_only_for_the_last_attempt_of_a_suspect(
    clerk, max_attempts
):
    def run_suspect(_job):
        events.append("suspect")
        may_end["suspect"].wait(30)

    def run_other(job):
        events.append(job.value.decode())
        may_end["other"].wait(30)

    name, events = f"way{max_attempts}", list[str]()
    may_end = {"suspect": threading.Event(), "other": threading.Event()}
    queue, other = clerk.queue(name, max_attempts=max_attempts), clerk.queue(f"{name}/other")
    put_suspect(queue)
    other.put_many(["first", "second"])
    with other.work(run_other, background=True):
        until(lambda: events)
        with queue.work(run_suspect, background=True) as worker:
            until(lambda: "suspect" in events or worker._load._reserved_until)
            assert ("suspect" in events) == (max_attempts == 2)
            may_end["other"].set()
            until(lambda: "suspect" in events and ("second" in events or max_attempts == 1))
            assert ("second" in events) == (max_attempts == 2)
            may_end["suspect"].set()
            until(lambda: not any(queue.counts() + other.counts()))


def test_a_suspect_that_was_claimed_only_to_be_returned_loses_no_attempt(clerk, monkeypatch):
    def crash(endings):
        monkeypatch.undo()
        clerk.call(op.revoke(endings[0].lease))
        crashed.set()

    queue, other = clerk.queue("unstarted", max_attempts=1), clerk.queue("unstarted/other")
    running, crashed, done = threading.Event(), threading.Event(), list[object]()
    put_suspect(queue)
    with other.work(hold(running, crashed), background=True):
        other.put("poison")
        assert running.wait(30)
        claimer = queue._claimer()
        monkeypatch.setattr(claimer, "finish", crash)
        monkeypatch.setattr(queue, "_claimer", lambda: claimer)
        with queue.work(done.append, background=True):
            until(lambda: done or queue.counts().dead)
    assert len(done) == 1 and not any(queue.counts())


def test_a_suspect_can_wait_for_a_suspect_of_another_worker(clerk, monkeypatch):
    monkeypatch.setattr("kvorum.client.recipes.attempts.HOLD_OFF_S", 0.2)
    parents, children = clerk.queue("parents"), clerk.queue("children")
    running, has_child_run = threading.Event(), threading.Event()
    put_suspect(parents)
    put_suspect(children)
    with parents.work(hold(running, has_child_run), background=True):
        assert running.wait(30)
        with children.work(lambda _: has_child_run.set(), background=True):
            assert has_child_run.wait(10)


def test_a_worker_that_cannot_claim_its_suspect_does_not_stop_the_others(clerk, monkeypatch):
    def refuse(*_: object, **__: object):
        refusals.append(None)
        raise Unavailable("its region has no leader")

    monkeypatch.setattr("kvorum.client.recipes.attempts.HOLD_OFF_S", 0.5)
    monkeypatch.setattr("kvorum.client.recipes.worker.RETRY_S", 0.05)
    queue, other = clerk.queue("refused", max_attempts=1), clerk.queue("refused/other")
    put_suspect(queue)
    broken, refusals, done = queue._claimer(), list[None](), threading.Event()
    broken.survey()
    monkeypatch.setattr(broken, "claim", refuse)
    monkeypatch.setattr(queue, "_claimer", lambda: broken)
    with queue.work(print, background=True), other.work(lambda _: done.set(), background=True):
        until(lambda: refusals)
        other.put("job")
        assert done.wait(10)


def test_without_history_idle_workers_do_not_read_after_every_write(cluster, clerk):
    clerk.create_space("forgetful", history=0)
    space, counts, done = clerk.space("forgetful"), Counter[str](), threading.Event()
    with cluster.clerk(timeout=30) as other:
        queue = count_requests(other, counts).space("forgetful").queue("idle")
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
    queue = clerk.queue("revived", max_attempts=1)
    job_id = queue.put("job")
    queue.take().fail()
    assert queue.retry(job_id) and (clerk.ttl("revived//queue/wake/timer") or 0) < 1


def test_a_worker_that_a_delayed_job_wakes_is_idle_again_after_one_write(clerk):
    queue = clerk.queue("alarm")
    claimer = queue._claimer()
    claimer.claim(limit=1, free=1)
    queue.put("job", delay=600)
    assert not claimer.claim(limit=1, free=1) and claimer.may_sleep
    assert 500 < clerk.ttl("alarm//queue/wake/timer") < 601


def test_a_large_job_that_a_batch_leaves_behind_does_not_wait_for_a_dead_idle_worker(clerk):
    queue = clerk.queue("behind")
    queue.put_many([bytes(100_000)] * 2)
    assert len(queue._claimer().claim(limit=8, free=1)) == 1
    assert (clerk.ttl("behind//queue/wake/timer") or 0) < 1


@pytest.mark.slow
def test_a_batch_with_long_keys_fits_into_a_request(clerk):
    queue = clerk.queue("n" * 3_000, backoff=3_600)
    for _ in range(3):
        queue.put_many(["job"] * 100)
    lost = queue._claimer()
    while len(queue):
        lost.claim(limit=256, free=0)
    lost.revoke()
    queue.take(timeout=0).done()
    assert queue.purge() == 299


def test_a_stopping_worker_retries_its_completions_during_the_grace_period(cluster, monkeypatch):
    def handle(_job):
        monkeypatch.setattr(worker._claimer, "finish", fail_once)
        worker.stop()

    def fail_once(_endings):
        monkeypatch.undo()
        raise Unavailable("no leader")

    with cluster.clerk(timeout=30) as db:
        queue = db.queue("outage")
        worker = queue.work(handle, background=True)
        queue.put("job")
        assert worker.wait(timeout=30) and not any(queue.counts())


@pytest.mark.slow
def test_a_child_that_a_coroutine_forks_can_exit(clerk, run):
    clerk.queue("forks").put("job")
    run("serve_forks", "forks")
    assert until(lambda: clerk.get("forks/exit code")) == b"3"


@pytest.mark.slow
def test_a_further_signal_ends_a_worker_that_waits_for_the_cluster(clerk, run):
    clerk.queue("cut off").put("job")
    worker = run("serve_cut_off", "cut off")
    until(lambda: clerk.exists("cut off/started"))
    until(lambda: worker.terminate() or worker.exit_code == -signal.SIGTERM)
