"""Programs that use recipes, to be paused and killed: `python programs.py SERVERS TASK NAME ...`.

Each can stop itself, by a signal, when a certain number of its calls is over. So a test can have it
paused or killed at every moment at which that makes a difference.
"""

import os
import signal
import sys
import threading
from contextlib import suppress
from typing import TypeVar

from kvorum import Clerk, Election, LeaseExpired, Lock, Queue, op
from kvorum.kv.client.op import Request

T = TypeVar("T")

TTL_S = 1.0
"""So soon after a program was paused or killed, others may go on."""


class FaultyClerk(Clerk):
    """Sends its own process a signal after so many calls of the main thread."""

    def __init__(self, servers: str, calls: int, number: int) -> None:
        super().__init__(servers, timeout=30)
        self._calls = calls
        self._signal = number
        self._send = self._transport.call
        self._transport.call = self._counted_call  # type: ignore[assignment]

    def _counted_call(self, request: Request[T]) -> T:
        result = self._send(request)
        if threading.current_thread() is threading.main_thread():
            self._calls -= 1
            if self._calls == 0:
                os.kill(os.getpid(), self._signal)
        return result


def report(clerk: Clerk, name: str) -> None:
    """Write under a lock: once where the store checks that it is still held, and once anyhow."""
    with Lock(clerk, name, ttl=TTL_S) as lock:
        clerk.txn(when=[lock.fence], then=[op.append(f"{name}/checked", f"{lock.token} ")])
        clerk.append(f"{name}/unchecked", f"{lock.token} ")


def count(clerk: Clerk, name: str) -> None:
    """Under a lock, read a number, and write the next one; again and again."""
    while True:
        with suppress(LeaseExpired), Lock(clerk, name, ttl=TTL_S) as lock:
            number = int(clerk.get(f"{name}/number", b"0"))
            following = op.put(f"{name}/number", str(number + 1))
            token = op.append(f"{name}/tokens", f"{lock.token} ")
            clerk.txn(when=[lock.fence], then=[following, token])


def lead(clerk: Clerk, name: str) -> None:
    """Lead, and proclaim two things."""
    with Election(clerk, name, "first", ttl=TTL_S) as election:
        election.proclaim("second")


def work(clerk: Clerk, name: str) -> None:
    """Do jobs, each of which leaves its value in a list."""
    for job in Queue(clerk, name, ttl=TTL_S):
        with suppress(LeaseExpired):
            job.done(op.append(f"{name}/done", job.value))


if __name__ == "__main__":
    _, servers, task, name, calls, number = sys.argv
    tasks = {"report": report, "count": count, "lead": lead, "work": work}
    with FaultyClerk(servers, int(calls), signal.Signals(int(number))) as clerk:
        tasks[task](clerk, name)
