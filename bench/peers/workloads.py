"""One round of each measurement, on one system and in new processes."""

import multiprocessing
import statistics
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from itertools import count, cycle
from typing import NamedTuple

from ..support.processes import EXTRA_S, SystemFailed, until
from .job import VALUE_BYTES, clear_log, count_started, new_job, waiting_times
from .systems import Peer

BULK = 500
BACKLOG_MAX = 2_000
CONTENDERS = 8
VALUE = bytes(VALUE_BYTES)
POLL_S = 0.002

FORK = multiprocessing.get_context("fork")

Figures = dict[str, float]
"""A round's results by row. A row's name ends with its unit."""


class Round(NamedTuple):
    """One turn of one system."""

    peer: Peer
    name: str  # of a lock or queue that no other round uses
    seconds: float


def put_and_get(this: Round) -> Figures:
    def measure() -> Figures:
        store = this.peer.store()
        keys = list[str]()

        def put() -> None:
            keys.append(f"{this.name}/{len(keys)}")
            store.put(keys[-1], VALUE)

        puts = _timings(put, this.seconds / 2)
        written = cycle(keys)
        assert store.get(keys[0]) == VALUE
        gets = _timings(lambda: store.get(next(written)), this.seconds / 2)
        return {"Get, ms": _median_ms(gets), "Put, ms": _median_ms(puts)}

    return _in_child(measure, this)


def lock(this: Round) -> Figures:
    def measure() -> Figures:
        locked = this.peer.locker(this.name)

        def lock_and_unlock() -> None:
            with locked():
                pass

        return {"Lock and unlock, ms": _median_ms(_timings(lock_and_unlock, this.seconds))}

    return _in_child(measure, this)


def contended_lock(this: Round) -> Figures:
    """Count the acquisitions, and the handoffs: those by another process than the last holder."""
    holder, acquisitions, handoffs = (FORK.RawValue("q") for _ in range(3))
    connected = FORK.Barrier(CONTENDERS + 1)

    def contend(number: int) -> None:
        locked = this.peer.locker(this.name)
        with locked():
            pass
        connected.wait(EXTRA_S)
        while True:
            with locked():
                acquisitions.value += 1
                if holder.value != number:
                    handoffs.value += 1
                holder.value = number

    with _children(*(partial(contend, number) for number in range(CONTENDERS))):
        connected.wait(EXTRA_S)
        rates = _rates(this.seconds, lambda: acquisitions.value, lambda: handoffs.value)
    return {
        f"Lock among {CONTENDERS} processes, {what}/s": rate
        for what, rate in zip(("acquisitions", "handoffs"), rates, strict=True)
    }


def enqueue(this: Round) -> Figures:
    def measure() -> Figures:
        producer = this.peer.producer(this.name)
        single = _timings(lambda: producer.put(VALUE), this.seconds / 2)
        bulk = _timings(lambda: producer.put_many([VALUE] * BULK), this.seconds / 2)
        return {
            "Enqueue one by one, jobs/s": 1 / statistics.mean(single),
            f"Enqueue {BULK} at once, jobs/s": BULK / statistics.mean(bulk),
        }

    return _in_child(measure, this)


def end_to_end(this: Round, workers: int, kind: str = "worker") -> Figures:
    """Count the jobs that start, while one producer keeps the queue filled."""
    work = {
        "worker": this.peer.work,
        "asyncio worker": this.peer.work_concurrently,
        "child process": this.peer.work_in_child,
    }[kind]
    if work is None:
        return {}
    sent = FORK.RawValue("q")

    def produce() -> None:
        producer = this.peer.producer(this.name)
        while True:
            _wait(lambda: sent.value - count_started() <= BACKLOG_MAX - BULK)
            producer.put_many([new_job()] * BULK)
            sent.value += BULK

    clear_log()
    with _children(produce):
        _wait(lambda: sent.value >= BACKLOG_MAX)
        with _children(*[partial(work, this.name)] * workers):
            _wait(lambda: count_started() >= 10 * workers)
            (rate,) = _rates(this.seconds, count_started)
    who = f"1 {kind}" if workers == 1 else f"{workers} {kind}s"
    return {f"End to end with {who}, jobs/s": rate}


def start_latency(this: Round) -> Figures:
    """Send one job at a time to an idle worker."""

    def create_queue() -> Figures:
        this.peer.producer(this.name)
        return {}

    def measure() -> Figures:
        producer = this.peer.producer(this.name)
        sent = count(1)

        def send() -> None:
            producer.put(new_job())
            _wait(partial(lambda total: count_started() >= total, next(sent)))
            time.sleep(0.01)  # the worker finishes the job, and waits again

        _timings(send, this.seconds)
        return {"Enqueue to start, ms": _median_ms(waiting_times()[1:])}

    clear_log()
    _in_child(create_queue, this)  # two processes that create one SQLite file can fail
    with _children(partial(this.peer.work, this.name)):
        return _in_child(measure, this)


WORKLOADS: dict[str, Callable[[Round], Figures]] = {
    "keys": put_and_get,
    "lock": lock,
    "contention": contended_lock,
    "enqueue": enqueue,
    "one-worker": partial(end_to_end, workers=1),
    "four-workers": partial(end_to_end, workers=4),
    "async-worker": partial(end_to_end, workers=1, kind="asyncio worker"),
    "child-process": partial(end_to_end, workers=1, kind="child process"),
    "start": start_latency,
}


def _timings(step: Callable[[], object], seconds: float) -> list[float]:
    """Warm up with one step, and return the durations of further ones."""
    step()
    durations = list[float]()
    deadline = time.perf_counter() + seconds
    while (started := time.perf_counter()) < deadline or not durations:
        step()
        durations.append(time.perf_counter() - started)
    return durations


def _median_ms(durations: list[float]) -> float:
    return 1000 * statistics.median(durations)


def _rates(seconds: float, *counters: Callable[[], int]) -> list[float]:
    started = time.perf_counter()
    before = [read() for read in counters]
    time.sleep(seconds)
    elapsed = time.perf_counter() - started
    return [(read() - first) / elapsed for read, first in zip(counters, before, strict=True)]


def _wait(condition: Callable[[], bool]) -> None:
    until(condition, "a queue makes progress", EXTRA_S, POLL_S)


@contextmanager
def _children(*functions: Callable[[], object]) -> Iterator[None]:
    """Run each function in a process of its own, until the block ends."""
    processes = [FORK.Process(target=function, daemon=True) for function in functions]
    for process in processes:
        process.start()
    try:
        yield
        if any(process.exitcode for process in processes):
            raise SystemFailed("a client process has failed")
    finally:
        for process in processes:
            process.kill()
        for process in processes:
            process.join()


def _in_child(measure: Callable[[], Figures], this: Round) -> Figures:
    receiver, sender = FORK.Pipe(duplex=False)
    with receiver, _children(lambda: sender.send(measure())):
        sender.close()
        with suppress(EOFError):
            if receiver.poll(this.seconds + EXTRA_S):
                figures: Figures = receiver.recv()
                return figures
    raise SystemFailed(f"{type(this.peer).__name__} has failed in the round {this.name}")
