"""How a queue stores its jobs, and when it retries them. This module sends no requests.

A job's value stays under `job/ID`. Its *ticket* holds the rest, and moves between these keys:

    ticket/ready/ID           in the order of `put`
    ticket/delayed/TIME-ID    in the order in which they become due
    ticket/taken/CLAIM        with `ticket/claim/CLAIM`, which expires with the worker's lease
    dead/ID                   after its last attempt

`start/START-TIME-ID` lists each delayed ticket by when its delay began, until its next attempt
ends. A start in the future reveals that the clock was wrong.

A ticket is padded, so that it has the same size in every state unless its error is long. A full
store then accepts every step after `put`.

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
from .schedules import CLOCK_ERROR_MS

logger = logging.getLogger("kvorum")

BACKOFF_S_MAX = 3_600
"""A backoff stops doubling when it reaches this."""

TICKET_BYTES = 384
"""The size of a ticket with its keys, not counting their common prefix."""

TIME_BYTES, ID_BYTES = 17, 33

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
    """A job without its value.

    Attributes:
        wait_ms: The length of its delay, or 0.
        asked_ms: When the delay was to end, if it has been restarted because the clock went back.
    """

    id: str
    due_ms: int
    failures: int = 0
    error: str = ""
    wait_ms: int = 0
    asked_ms: int = 0

    def restarted(self, now_ms: int) -> Self:
        """Return the ticket with its whole delay from now on, so that it cannot be early."""
        return replace(self, due_ms=now_ms + self.wait_ms, asked_ms=self.due_ms)

    def is_early(self, now_ms: int) -> bool:
        """Return whether the clock has returned to the delay as it was before it was restarted."""
        return self.asked_ms - self.wait_ms - CLOCK_ERROR_MS <= now_ms < self.asked_ms

    @classmethod
    def decode(cls, value: bytes) -> Self:
        return json.decode(value, type=cls)


class Move(NamedTuple):
    """A ticket before and after a step."""

    old: Ticket
    new: Ticket
    is_dead: bool = False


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
        self.starts = root + b"start/"
        self._bytes = TICKET_BYTES + 2 * len(root)
        self._values = root + b"job/"
        self._max_attempts = max_attempts
        self._backoff = backoff if callable(backoff) else delay_ms(backoff, "backoff") / 1000

    def value_key(self, job: str) -> bytes:
        return self._values + op.to_bytes(job)

    def dead_key(self, job: str) -> bytes:
        return self.dead + op.to_bytes(job)

    def taken_key(self, claim: bytes) -> bytes:
        return self.taken + claim.removeprefix(self.claims)

    def claim_name(self, source: bytes, random: str) -> bytes:
        """Name a claim so that a ticket keeps its size when it moves from the prefix `source`."""
        length = len(source) + (ID_BYTES if source == self.ready else TIME_BYTES + ID_BYTES)
        return random.encode().ljust(length - len(self.taken), b"0")

    def due_range(self, now_ms: int) -> tuple[bytes, bytes]:
        """Return the range of the delayed tickets whose time has come."""
        return self.delayed, self.delayed + b"%016x" % now_ms

    def future_starts(self, now_ms: int) -> tuple[bytes, bytes]:
        """Return the range that lists the delays which cannot have begun yet."""
        _, end = op.key_range(self.starts)
        return self.starts + b"%016x" % (now_ms + CLOCK_ERROR_MS), end

    def listed_by(self, start_key: bytes) -> bytes:
        """Return the key of the delayed ticket that a key in `future_starts` lists."""
        return self.delayed + start_key.removeprefix(self.starts).partition(b"-")[2]

    def enqueue(self, ticket: Ticket, now_ms: int = 0, wait_ms: int = 0) -> Move:
        """Make a job available after `wait_ms`. Without a wait, it keeps its place in the queue."""
        due_ms = now_ms + wait_ms if wait_ms else ticket.due_ms
        return Move(ticket, replace(ticket, due_ms=due_ms, wait_ms=wait_ms, asked_ms=0))

    def fail(self, ticket: Ticket, now_ms: int, error: str) -> Move:
        """Count a failed attempt, and schedule the next one or make the job a dead letter."""
        failures = ticket.failures + 1
        ticket = replace(ticket, failures=failures, error=error)
        if self._max_attempts is not None and failures >= self._max_attempts:
            return self.enqueue(ticket)._replace(is_dead=True)
        return self.enqueue(ticket, now_ms, self._backoff_ms(failures))

    def unlist(self, ticket: Ticket) -> list[Request[Any]]:
        """Delete the start of a ticket's delay, if it had one."""
        return [op.delete(self._start_key(ticket))] if ticket.wait_ms else []

    def store(self, move: Move, *, shortens_error: bool = False) -> list[Request[Any]]:
        """Store a ticket in its next state. The caller deletes the key where it has been."""
        old, ticket, is_dead = move
        key = (self.dead if is_dead else self.ready) + ticket.id.encode()
        values: dict[bytes, bytes] = {}
        if ticket.wait_ms:
            values[self._start_key(ticket)] = b""
            key = self.listed_by(self._start_key(ticket))
        room = self._bytes - len(key) - sum(map(len, values))
        while shortens_error and ticket.error and len(json.encode(ticket)) > room:
            ticket = replace(ticket, error=ticket.error[:-1])
        values[key] = json.encode(ticket).ljust(room)
        # A plain `Request` bypasses the clerk's codec.
        return [*self.unlist(old), *(Request(op.put(*each).command) for each in values.items())]

    def _start_key(self, ticket: Ticket) -> bytes:
        times = ticket.due_ms - ticket.wait_ms, ticket.due_ms
        return self.starts + b"%016x-%016x-%s" % (*times, ticket.id.encode())

    def _backoff_ms(self, failures: int) -> int:
        if not callable(self._backoff):
            return delay_ms(_doubled(self._backoff, failures - 1))
        try:
            return delay_ms(self._backoff(failures), "backoff")
        except Exception:  # it would otherwise fail every `take` that tries to recover the job
            logger.exception("backoff(%d) has failed, so the default backoff applies", failures)
            return delay_ms(default_backoff(failures))


def _doubled(seconds: float, times: int) -> float:
    return min(seconds * (1 << min(times, 32)), max(seconds, BACKOFF_S_MAX))
