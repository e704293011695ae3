"""Schedules the work that hashes passwords, which takes about 50 ms of CPU time for each."""

import asyncio
import os
from collections.abc import Callable, Coroutine, Hashable
from typing import Any
from weakref import WeakValueDictionary

type Work[T] = Callable[[], Coroutine[None, None, T]]

JOBS_MAX = min(32, (os.cpu_count() or 1) + 4)
"""How many jobs run at once. asyncio has about as many threads."""


class Hashing:
    """Runs each job in a thread with an event loop of its own.

    A connection has one job at a time, or its guesses would queue ahead of all other logins. A
    job starts only if its call is still waiting when a thread is free. From then on it outlives a
    call that is cancelled, so a retry can still use its result.
    """

    def __init__(self) -> None:
        self._jobs_by_key: dict[Hashable, asyncio.Task[Any]] = {}
        self._jobs_by_connection: dict[str, asyncio.Task[Any]] = {}
        self._turns = WeakValueDictionary[str, asyncio.Lock]()  # by connection
        self._threads = asyncio.Semaphore(JOBS_MAX)

    async def run[T](self, connection: str, key: Hashable, work: Work[T]) -> T:
        """Return the result of `work`, or of the job with the same `key` if one is running."""
        # Joining a job takes a turn too. Otherwise, a client could compare any number of guesses
        # with the password of a running login, without the nodes throttling or recording them.
        async with self._turns.setdefault(connection, asyncio.Lock()):
            current = self._jobs_by_connection.get(connection)
            if current and current is not self._jobs_by_key.get(key):
                await asyncio.wait([current])
            job: asyncio.Task[T] = self._jobs_by_key.get(key) or await self._start(key, work)
            self._jobs_by_connection[connection] = job
        await asyncio.wait([job])  # unlike `await job`, this never cancels it
        return job.result()

    async def _start[T](self, key: Hashable, work: Work[T]) -> asyncio.Task[T]:
        await self._threads.acquire()
        if key in self._jobs_by_key:  # another connection has started it meanwhile
            self._threads.release()
            return self._jobs_by_key[key]
        job = asyncio.create_task(asyncio.to_thread(lambda: asyncio.run(work())))
        self._jobs_by_key[key] = job
        job.add_done_callback(lambda _: self._forget(key))
        return job

    def _forget(self, key: Hashable) -> None:
        self._threads.release()
        finished = self._jobs_by_key.pop(key)
        self._jobs_by_connection = {
            connection: job
            for connection, job in self._jobs_by_connection.items()
            if job is not finished
        }
        if not finished.cancelled():
            finished.exception()  # or asyncio would log a failure for which no call waits
