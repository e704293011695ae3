"""How a queue stores its jobs, and when it retries them. This module sends no requests.

A job's value stays under `job/ID`. Its *ticket* holds the rest, and moves between these keys:

    ticket/ready/ID           in the order of `put`
    ticket/delayed/TIME-ID    in the order in which they become due
    ticket/taken/CLAIM        with `ticket/claim/CLAIM`, which expires with the worker's lease
    dead/ID                   after its last attempt

Each step reads only the head of a range, so its cost does not depend on the length of the queue.
Times are Unix milliseconds on the cluster's wall clock.
"""

import logging
from collections.abc import Callable
from typing import Any, Generic, NamedTuple, Self

from msgspec import Struct, json
from msgspec.structs import replace

from ...kv.clerk import op
from ...kv.clerk.op import Duration, Request, V

logger = logging.getLogger("kvorum")

BACKOFF_S_MAX = 3_600
"""A backoff stops doubling when it reaches this."""

Backoff = Duration | Callable[[int], Duration]


class QueueCounts(NamedTuple):
    """The number of jobs in each state.

    Attributes:
        ready: The jobs that wait for a worker, including those whose worker has just died.
        delayed: The jobs that wait for their delay or backoff to pass.
        running: The jobs that workers have claimed.
        dead: The dead letters.
    """

    ready: int
    delayed: int
    running: int
    dead: int


class DeadLetter(NamedTuple, Generic[V]):
    """A job that has failed too often.

    Attributes:
        id: The job's ID, for `Queue.retry` and `Queue.discard`.
        value: The job's value, or its bytes if the clerk's codec cannot decode them.
        attempts: How often it failed.
        error: Why its last attempt failed.
    """

    id: str
    value: V
    attempts: int
    error: str


class Ticket(Struct, frozen=True, omit_defaults=True):
    """A job without its value."""

    id: str
    due_ms: int
    failures: int = 0
    error: str = ""

    @classmethod
    def decode(cls, value: bytes) -> Self:
        return json.decode(value, type=cls)


def default_backoff(failures: int) -> float:
    """Retry at once after the first failure, and then after 1, 2, 4 and more seconds."""
    return _doubled(1, failures - 2) if failures > 1 else 0


def delay_ms(delay: Duration, name: str = "delay") -> int:
    """Check a duration that may be 0, and convert it to milliseconds."""
    return op.to_milliseconds(delay, name) if op.to_seconds(delay, name) else 0


class Tickets:
    """Names the keys of one queue, and builds the requests that store its tickets."""

    def __init__(self, root: bytes, max_attempts: int | None, backoff: Backoff) -> None:
        self.live = root + b"ticket/"
        self.ready = self.live + b"ready/"
        self.delayed = self.live + b"delayed/"
        self.taken = self.live + b"taken/"
        self.claims = self.live + b"claim/"
        self.dead = root + b"dead/"
        self._values = root + b"job/"
        self._max_attempts = max_attempts
        self._backoff = backoff if callable(backoff) else delay_ms(backoff, "backoff") / 1000

    def value_key(self, job: str) -> bytes:
        return self._values + op.to_bytes(job)

    def dead_key(self, job: str) -> bytes:
        return self.dead + op.to_bytes(job)

    def taken_key(self, claim: bytes) -> bytes:
        return self.taken + claim.removeprefix(self.claims)

    def due_range(self, now_ms: int) -> tuple[bytes, bytes]:
        """Return the range of the delayed tickets whose time has come."""
        return self.delayed, self.delayed + b"%016x" % now_ms

    def enqueue(self, ticket: Ticket, now_ms: int = 0, wait_ms: int = 0) -> Request[Any]:
        """Make a job available after `wait_ms`. Without a wait, it keeps its place in the queue."""
        if not wait_ms:
            return _store(self.ready + ticket.id.encode(), ticket)
        ticket = replace(ticket, due_ms=now_ms + wait_ms)
        return _store(self.delayed + b"%016x-%s" % (ticket.due_ms, ticket.id.encode()), ticket)

    def fail(self, ticket: Ticket, now_ms: int, error: str) -> Request[Any]:
        """Count a failed attempt, and schedule the next one or make the job a dead letter."""
        failures = ticket.failures + 1
        ticket = replace(ticket, failures=failures, error=error)
        if self._max_attempts is not None and failures >= self._max_attempts:
            return _store(self.dead_key(ticket.id), ticket)
        return self.enqueue(ticket, now_ms, self._backoff_ms(failures))

    def _backoff_ms(self, failures: int) -> int:
        if not callable(self._backoff):
            return delay_ms(_doubled(self._backoff, failures - 1))
        try:
            return delay_ms(self._backoff(failures), "backoff")
        except Exception:  # it would otherwise fail every `take` that tries to recover the job
            logger.exception("backoff(%d) has failed, so the default backoff applies", failures)
            return delay_ms(default_backoff(failures))


def _store(key: bytes, ticket: Ticket) -> Request[Any]:
    return Request(op.put(key, json.encode(ticket)).command)  # bypasses the clerk's codec


def _doubled(seconds: float, times: int) -> float:
    return min(seconds * (1 << min(times, 32)), max(seconds, BACKOFF_S_MAX))
