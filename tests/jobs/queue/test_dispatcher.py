"""The worker's core, driven without threads, clocks or a cluster."""

import math
from collections import Counter
from random import Random
from types import SimpleNamespace
from typing import Any

import pytest

from kvorum.jobs.queue.claims import ClaimedJob, ClaimTime, Ending
from kvorum.jobs.queue.dispatcher import BATCH_S, HOARD_S, RETRY_S, ClaimState, Dispatcher
from kvorum.jobs.queue.keys import JobChange, Ticket

LEASE: Any = SimpleNamespace(id=7)


def job(name: object, *, was_lost: bool = False) -> ClaimedJob:
    key = str(name).encode()
    return ClaimedJob(key, Ticket(0, 0, 0, 0, 0, was_lost, 0, key), b"", LEASE, ClaimTime(0, 0))


def holding(*jobs: ClaimedJob, runners: int = 1, time_limit: float = math.inf) -> Dispatcher:
    dispatcher = Dispatcher(batch_max=8, time_limit=time_limit)
    for _ in range(runners):
        dispatcher.add_runner()
    dispatcher.on_claimed(jobs, now=0)
    return dispatcher


def complete_next(dispatcher: Dispatcher, now: float = 0) -> Ending:
    started = dispatcher.start_next(now)
    assert started and dispatcher.on_returned(started.key, now)
    dispatcher.end(started.key, JobChange(started.key, None), now)
    return Ending(LEASE.id, JobChange(started.key, None))


def test_it_claims_ahead_only_once_jobs_have_been_short():
    first = holding(runners=2).next_claim()
    assert first and (first.limit, first.free) == (2, 2)
    dispatcher = holding(*map(job, range(8)))
    assert dispatcher.next_claim() is None
    endings = [complete_next(dispatcher) for _ in range(8)]
    later = dispatcher.next_claim()
    assert later and later.limit > later.free == 1 and later.endings == endings


@pytest.mark.parametrize(("was_lost", "send_at"), [(False, BATCH_S), (True, 0)])
def test_only_the_completion_of_a_lost_job_is_sent_at_once(was_lost, send_at):
    dispatcher = holding(job("a", was_lost=was_lost), job("b"))
    ending = complete_next(dispatcher)
    assert dispatcher.start_next(0) == job("b"), "no runner waits for the completion"
    assert dispatcher.send_at == send_at
    assert dispatcher.next_endings(send_at) == [ending]


def test_a_slow_job_makes_the_others_go_back_and_is_aborted_at_its_limit():
    dispatcher = holding(job("slow"), job("behind"), time_limit=5)
    dispatcher.start_next(0.1)
    assert dispatcher.tick_at == HOARD_S and dispatcher.tick(HOARD_S) == []
    assert list(dispatcher._in[ClaimState.ENDED]) == [b"behind"]
    assert dispatcher.tick_at == 5.1 and dispatcher.tick(5.1) == [job("slow")]
    assert not dispatcher.on_returned(b"slow", 6)
    dispatcher.end(b"slow", None, 6)
    assert dispatcher.free == 0, "the aborted runner must be replaced"


def test_a_rejected_ending_is_repeated_alone_and_does_not_delay_the_exit():
    dispatcher = holding(job("bad"), job("good"))
    bad = complete_next(dispatcher)
    good = complete_next(dispatcher)
    dispatcher.on_rejected(dispatcher.next_endings(1), 1)
    assert dispatcher.next_endings(1 + RETRY_S) == [bad]
    dispatcher.on_rejected([bad], 1 + RETRY_S)
    assert dispatcher.next_endings(1 + RETRY_S) == [good]
    dispatcher.stop(deadline=100)
    assert not dispatcher.may_exit(3)
    dispatcher.on_sent([good])
    assert dispatcher.may_exit(3)


@pytest.mark.parametrize("seed", range(20))
def test_in_any_order_of_events_each_job_ends_exactly_once(seed):
    rng = Random(seed)
    dispatcher = holding(runners=3, time_limit=0.3)
    claimed: list[bytes] = []
    running: list[bytes] = []
    writes: list[Any] = []
    ended = Counter[bytes]()
    for step in range(3_000):
        now = step / 100
        if step == 1_000:
            dispatcher.stop(now + 0.1)
        event = rng.choice(["claim", "start", "return", "tick", "send", "confirm"])
        if event == "claim" and (options := dispatcher.next_claim()):
            jobs = [job((step, number)) for number in range(options.limit)]
            dispatcher.on_claimed(jobs, now)
            claimed += [each.key for each in jobs]
            writes.append(options.endings)
        elif event == "start" and (started := dispatcher.start_next(now)):
            running.append(started.key)
        elif event == "return" and running and dispatcher.on_returned(key := running.pop(), now):
            dispatcher.end(key, JobChange(key, None), now)
        elif event == "tick":
            for aborted in dispatcher.tick(now):
                dispatcher.end(aborted.key, JobChange(aborted.key, aborted.ticket), now)
                dispatcher.add_runner()
        elif event == "send" and (endings := dispatcher.next_endings(now)):
            writes.append(endings)
        elif event == "confirm" and writes:
            ended.update(settle(dispatcher, writes.pop(0), rng, now))
    assert claimed and ended == Counter(claimed) and not len(dispatcher)


def settle(dispatcher: Dispatcher, endings: list[Ending], rng: Random, now: float) -> list[bytes]:
    """Let a write succeed or fail, and return the keys of the jobs that it has ended."""
    if not dispatcher.is_stopping and rng.random() < 0.3:
        rng.choice([dispatcher.on_unavailable, dispatcher.on_rejected])(endings, now)
        return []
    dispatcher.on_sent(endings)
    return [ending.change.key for ending in endings]
