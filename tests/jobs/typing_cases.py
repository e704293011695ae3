"""Static type checks of the API of jobs. `mypy --strict` checks this file; it is never run.

mypy reports an unused `type: ignore`, so each of them asserts that the line is rejected.
"""

from fractions import Fraction
from typing import assert_type

from kvorum import AsyncClerk, Clerk
from kvorum.jobs import AsyncQueue, AsyncScheduler, Job, JobCollector, Queue, Scheduler


def values_follow_the_codec(db: Clerk[Fraction], handled: list[Job[Fraction]]) -> None:
    assert_type(Queue(Clerk(), "q").take().value, bytes)
    assert_type(Queue(db.with_codec("text").space("s"), "q").take().value, str)
    queue = Queue(db, "q", max_attempts=3)
    assert_type(next(queue).value, Fraction)
    assert_type(next(queue.dead_letters()).value, Fraction)
    queue.work(lambda job: job.value.decode())  # type: ignore[attr-defined]
    queue.work(handled.append)


async def async_queues_have_the_same_types(db: AsyncClerk[Fraction]) -> None:
    queue = AsyncQueue(db, "q")
    assert_type((await queue.take()).value, Fraction)
    await queue.work(lambda job: job.value.decode())  # type: ignore[attr-defined]


def mistakes_are_rejected(db: Clerk, async_db: AsyncClerk, handled: list[Job[str]]) -> None:
    Queue(async_db, "q")  # type: ignore[arg-type]
    AsyncQueue(db, "q")  # type: ignore[arg-type]
    Scheduler(async_db)  # type: ignore[arg-type]
    AsyncScheduler(db)  # type: ignore[arg-type]
    JobCollector("host:7101")  # type: ignore[arg-type]
    Queue(db, "q").put({"user": "ann"})  # type: ignore[arg-type]
    Queue(db, "q").work(handled.append)  # type: ignore[arg-type]
