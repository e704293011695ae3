"""Interrupts the blocking client at every function entry on the caller's thread.

Python can run a signal handler at the start of any function. A profile hook stands for one that
raises an exception, as Celery's soft time limit does, or that uses the same clerk.
"""

import gc
import sys
from collections.abc import Callable
from contextlib import suppress
from itertools import count
from types import FrameType
from typing import Any

import pytest

from kvorum import Clerk, Cluster, UsageError, op
from kvorum.jobs import Queue, Scheduler
from tests.support.waiting import DEADLINE_S, until

pytestmark = [pytest.mark.exhaustive, pytest.mark.usefixtures("patient_cleanup")]

TTL_S = 5


class TimeLimitError(Exception):
    pass


class Trial:
    """One run of a scenario, in which the handler runs at function entry number `position`."""

    def __init__(self, db: Clerk[Any], position: int, *, raises: bool) -> None:
        self.name = f"trial{position}"
        self.has_fired = False
        self._db = db
        self._entries_left = position
        self._raises = raises

    def run(self, action: Callable[[], object], nested: Callable[[], object] | None = None) -> bool:
        """Call `action`, and return whether it has finished. `nested` is what a handler calls."""
        ignored: list[type] = []  # Python cannot raise an exception from a finalizer
        self._nested = nested or self._use_clerk
        original_hook = sys.unraisablehook
        sys.unraisablehook = lambda details: ignored.append(details.exc_type)
        try:
            sys.setprofile(self._on_event)
            action()
        except TimeLimitError:
            return False
        finally:
            sys.setprofile(None)
            sys.unraisablehook = original_hook
        is_lost = self._raises and self.has_fired
        assert ignored == ([TimeLimitError] if is_lost else []), "the exception was swallowed"
        return True

    def _on_event(self, frame: FrameType, event: str, _: object) -> None:
        if event != "call" or self.has_fired:
            return
        self._entries_left -= 1
        if self._entries_left < 0:
            self.has_fired = True
            self.function = frame.f_code.co_qualname
            print(f"{self.name}: {self.function}")
            if self._raises:
                raise TimeLimitError
            self._nested()

    def _use_clerk(self) -> None:
        with self._db.lock("handler", ttl=TTL_S):
            assert self._db.get("missing") is None


def put_and_get(db: Clerk[Any], trial: Trial):
    is_finished = trial.run(lambda: (db.put(trial.name, 1), db.get(trial.name)))
    assert db.increment(trial.name) in ([2] if is_finished else [1, 2])


def first_call_and_close(db: Clerk[Any], trial: Trial):
    is_closing = False

    def nested():
        if not is_closing:
            new.get("missing")

    def use():
        nonlocal is_closing
        new.put(trial.name, 1)
        is_closing = True
        new.close()

    with db.as_user(None) as new:
        trial.run(use, nested)
        nested()


def future(db: Clerk[Any], trial: Trial):
    def submit():
        call = db.submit(op.increment(trial.name))
        call.done()  # which takes the future's lock

    is_finished = trial.run(submit)
    assert db.increment(trial.name) in ([2] if is_finished else [1, 2])


def transaction(db: Clerk[Any], trial: Trial):
    def transfer(txn):
        txn.put("from", txn.get("from", 0) - 1)
        txn.increment("to")

    trial.run(lambda: db.transact(transfer))
    db.transact(transfer)
    assert sum(db.get_many(["from", "to"])) == 0


def opening_a_watch(db: Clerk[Any], trial: Trial):
    def watch_briefly():
        with db.watch(trial.name) as watch:
            assert watch.poll(0) is None

    trial.run(watch_briefly)


def reading_a_watch(db: Clerk[Any], trial: Trial):
    def read():
        if not events:
            events.append(watch.poll(DEADLINE_S))
        while len(events) < 3:
            batch = watch.poll_batch(DEADLINE_S)
            assert batch
            events.extend(batch)

    events: list[Any] = []
    first, *_ = db.batch(op.put(trial.name, number) for number in range(3))
    with db.watch(key=trial.name, after=first - 1) as watch:
        trial.run(read)
        read()
    assert [event.value for event in events] == [0, 1, 2]


def lock_block(db: Clerk[Any], trial: Trial):
    def use():
        with lock:
            pass

    lock = db.lock(trial.name, ttl=TTL_S)
    # None of our code runs if `__exit__` is not entered. That lock expires once it is dropped.
    return lock if trial.run(use) or trial.function != "Lock.__exit__" else None


def lock_that_the_handler_releases(db: Clerk[Any], trial: Trial):
    def use():
        with lock:
            pass

    def release():
        with suppress(UsageError):
            lock.release()

    lock = db.lock(trial.name, ttl=TTL_S)
    trial.run(use, release)
    release()
    assert "not held" in repr(lock)
    return lock


def waiting_for_a_lock(db: Clerk[Any], trial: Trial):
    def wait():
        with suppress(TimeoutError):
            waiter.acquire(timeout=0.03)

    db.put(f"{trial.name}//lock/holder", "")
    waiter = db.lock(trial.name, ttl=TTL_S)
    trial.run(wait)
    return waiter


def taking_a_job(db: Clerk[Any], trial: Trial):
    is_taken = False

    def take():
        nonlocal is_taken
        job = queue.take()
        is_taken = True
        with job:
            job.done(op.increment(trial.name))

    queue = Queue(db, trial.name, ttl=TTL_S)
    queue.put("job")
    trial.run(take)
    completions = db.increment(trial.name, 0)  # a write, so it follows an interrupted one
    counts = queue.counts()
    assert completions + sum(counts) == 1
    assert is_taken or counts.ready == 1


def stopping_a_worker(db: Clerk[Any], trial: Trial):
    worker = Queue(db, trial.name, ttl=TTL_S).work(print, background=True)
    trial.run(worker.stop, worker.stop)
    worker.stop()


def stopping_a_scheduler(db: Clerk[Any], trial: Trial):
    with Scheduler(db, trial.name) as scheduler:
        until(lambda: scheduler._runner and scheduler._runner._watch)
        trial.run(scheduler.stop, scheduler.stop)


def refreshing_a_cache(db: Clerk[Any], trial: Trial):
    with db.cache(f"{trial.name}/") as cache:
        db.put("elsewhere", 1)  # so that a refresh has revisions to catch up with
        trial.run(cache.refresh, cache.refresh)
        db.put(f"{trial.name}/key", 1)
        until(lambda: len(cache) == 1)


@pytest.mark.parametrize("raises", [True, False], ids=["exception", "nested call"])
@pytest.mark.parametrize(
    "scenario",
    [
        pytest.param(put_and_get, marks=pytest.mark.slow),
        pytest.param(first_call_and_close, marks=pytest.mark.slow),
        pytest.param(lock_block, marks=pytest.mark.slow),
        future,
        transaction,
        opening_a_watch,
        reading_a_watch,
        lock_that_the_handler_releases,
        waiting_for_a_lock,
        taking_a_job,
        stopping_a_worker,
        stopping_a_scheduler,
        refreshing_a_cache,
    ],
)
def test_the_clerk_works_afterwards_and_nothing_stays_held(cluster: Cluster, scenario, raises):
    with Clerk(cluster.endpoints, codec="json", timeout=DEADLINE_S) as db:
        db.delete_prefix("")
        actor = db._transport._latest
        still_referenced = []
        for position in count():
            trial = Trial(db, position, raises=raises)
            still_referenced.append(scenario(db, trial))
            if not trial.has_fired:
                assert position > 5
                break
        gc.collect()

        until(lambda: not db.leases())
        assert actor is not None and actor is db._transport._latest
        until(lambda: not actor._pending, what="the streams of all watches to be closed")
