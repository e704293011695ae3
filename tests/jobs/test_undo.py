"""Workers and schedulers beside an operator who deletes their keys and brings old ones back."""

import random
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import pytest

from kvorum import Clerk, Item, op
from kvorum.jobs import Queue, Scheduler
from kvorum.jobs.queue import surveys
from tests.support.waiting import DEADLINE_S, pause, stays, until

pytestmark = pytest.mark.slow

TTL_S = 3


def restore(clerk: Clerk, items: list[Item], *, overwrite: bool = False) -> None:
    """Write keys one by one, as an import does."""
    write: Callable[..., object] = clerk.put if overwrite else clerk.create
    for item in items:
        if not item.lease:
            write(item.key, item.value, ttl=3_600 if item.deadline_ms else None)


@pytest.mark.exhaustive
@pytest.mark.parametrize("seed", range(5))
def test_no_job_is_stuck_after_random_deletions_and_restores(clerk, seed):
    def handle(job):
        pause(durations_s[job.id])
        if job.id.endswith("0") and job.attempt == 1:
            job.fail()
        else:
            done.add((job.id, job.value))

    rng = random.Random(seed)
    name = f"random{seed}"
    queue = Queue(clerk, name, ttl=TTL_S, backoff=0.05, max_attempts=None)
    done = set[tuple[str, bytes]]()
    durations_s: dict[str, float] = {}
    snapshots: list[list[Item]] = []
    deleted: list[list[Item]] = []
    with queue.work(handle, concurrency=2, background=True):
        for job_id in map(str, range(30)):
            durations_s[job_id] = rng.uniform(0, 0.05)
            queue.put("first", id=job_id, delay=rng.choice([0, 0, 0.1]))
            pause(rng.uniform(0, 0.03))
            snapshots.append(clerk.sort(name))
            if rng.random() < 0.1:
                deleted.append(clerk.txn(then=[op.sort(name), op.delete_prefix(name)]).results[0])
            if rng.random() < 0.2:
                restore(clerk, rng.choice(snapshots), overwrite=rng.random() < 0.5)
        until(lambda: not any(queue.counts()))
        for items in [*deleted, snapshots[-1]]:
            restore(clerk, items)

        until(lambda: not any(queue.counts()))
        assert done == {(job_id, b"first") for job_id in durations_s}
        for job_id in durations_s:
            queue.put("second", id=job_id)
        until(lambda: len(done) == 2 * len(durations_s))


@pytest.mark.parametrize("crowd", [1, 10], ids=["crowded", "not crowded"])
def test_a_busy_worker_releases_only_the_claim_that_it_has_finished(clerk, monkeypatch, crowd):
    def handle(job):
        snapshots.append(clerk.sort(name))
        if job.value == b"long":
            may_finish.wait(DEADLINE_S)

    monkeypatch.setattr(surveys, "CROWD_WORKERS", crowd)
    name = f"busy{crowd}"
    queue = Queue(clerk, name, ttl=TTL_S)
    snapshots: list[list[Item]] = []
    may_finish = threading.Event()
    with queue.work(handle, background=True):
        queue.put("short")
        until(lambda: not any(queue.counts()))
        queue.put("long")
        until(lambda: len(snapshots) == 2)
        until(lambda: crowd > 1 or clerk.exists(f"{name}//queue/wake/census"))
        restore(clerk, snapshots[0])

        with queue.take(timeout=DEADLINE_S / 2) as job:
            assert (job.value, job.attempt) == (b"short", 1)
        stays(lambda: queue.counts().running == 1, TTL_S / 2)
        may_finish.set()


def test_a_waiting_take_finds_a_restored_claim_under_its_reused_lease(clerk):
    queue = Queue(clerk, "taken", ttl=TTL_S)
    queue.put("job")
    with queue.take():
        snapshot = clerk.sort("taken")
    with ThreadPoolExecutor() as pool:
        taking = pool.submit(queue.take, timeout=DEADLINE_S)
        until(lambda: clerk.count("taken//queue/wake/idle/"))
        restore(clerk, snapshot)

        taking.result(DEADLINE_S / 2).done()


def test_a_scheduler_repeats_an_attempt_that_is_restored_as_running(clerk):
    snapshots: list[list[Item]] = []
    with Scheduler(clerk, "restored") as scheduler:
        scheduler.cron("0 0 29 2 *", name="job")(lambda: snapshots.append(clerk.sort("restored")))
        until(scheduler.jobs)
        scheduler.trigger("job")
        until(lambda: snapshots and not scheduler.jobs()[0].running)
        restore(clerk, snapshots[0], overwrite=True)

        until(lambda: len(snapshots) == 2 and not scheduler.jobs()[0].running)
