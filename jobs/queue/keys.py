"""How a queue stores its jobs, and when it retries them. This module sends no requests.

A job is one key, whose value is the job's and whose name ends with its *ticket*:

    waiting/TICKET        first the ready jobs in the order of `put`, then the delayed ones
    taken/CLAIM/TICKET    CLAIM is a worker's lease, and a number for each of its claims
    dead/TICKET           after its last attempt

These prefixes are padded to one length, so a job keeps its size and a full store can move it.
Other keys help to find jobs and workers:

    id/ID TICKET          the job's last error, or room for a short one
    start/TICKET          lists a delay by when it began; one in the future reveals a wrong clock
    wake/idle/TIME        an idle worker, newest first; a new job deletes one, which wakes it
    wake/timer            expires when a job has waited too long, which wakes all idle workers
    wake/worker/LEASE     expires with a worker's lease, which wakes them too; see `WorkerNote`
    wake/census           how many workers a crowded queue had at its last survey (surveys.py)
    wake/census-turn      exists for a second after a worker has taken its turn to survey

Each request reads only the head of a range, so its cost does not depend on the length of the queue.
Times are Unix milliseconds on the cluster's wall clock.
"""

import logging
import random
import re
from collections.abc import Iterable, Sequence
from itertools import count
from typing import Any, NamedTuple, Self

from ...client.functions import check_blocking
from ...client.tracebacks import log_error
from ...kv.clerk import op
from ...kv.clerk.interruptions import is_interruption
from ...kv.clerk.op import Duration, Item, Request
from ...kv.clerk.op.values import key_range, to_milliseconds, to_seconds
from ...kv.commands.command import Bound, Key, Value
from ...kv.commands.put import KEEP_EARLIER, PutWithOptions
from ...kv.commands.sequences import (
    STAMP,
    STAMP_BYTES,
    TIME_MS_MAX,
    DeleteFirst,
    MoveFirst,
    PutStamped,
)
from ...kv.commands.validate import LIST_LENGTH_MAX
from ..scheduler.schedules import CLOCK_ERROR_MS
from .backoff import Backoff, default_backoff, doubled

logger = logging.getLogger("kvorum")

TIMER_MS = 500
"""How long a job waits for the worker that was woken, before all idle workers look."""

IDLE_S = 3_600
"""The TTL of an idle worker's key, and of the timer while no job waits."""

BATCH_MAX = 256
"""The most jobs that one write claims or changes."""

BATCH_KEY_BYTES = 100_000
"""Limits the total size of a batch's keys, because a write repeats each key several times."""

CLAIM_NUMBERS = 16**6
"""The numbers of a worker's claims wrap around at this value."""

JITTER_MS_MIN = 500
"""After a repeated loss, the backoff grows by up to half, or by up to this if that is more."""

WORKER_LOST = "its worker was lost, and the claim has expired"

ID_BYTES_MAX = 200


SHORT_ERROR_BYTES = 48
"""How much of an error is stored on a full store. Each job reserves this much."""

_TAKEN = b"taken/%016x%06x/"
_FIELDS = b"%08x%06x%x%012x"
_PREFIX_BYTES = len(_TAKEN % (0, 0))
_FIELDS_BYTES = len(_FIELDS % (0, 0, 0, 0))
_LEASE_BYTES = 16
_ORDERS = 16**8
_FAILURES_MAX = 16**6 - 1
_NO_ERROR = b" " * SHORT_ERROR_BYTES
_JOB_KEY = re.compile(rb"(waiting-{21}|dead-{24}|taken/[0-9a-f]{22})/[0-9a-f]{67}")
_orders = count()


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


class DeadLetter[V = bytes](NamedTuple):
    """A job that has failed too often.

    Attributes:
        id: The job's ID, for `Queue.retry` and `Queue.discard`.
        value: The job's value, or its bytes if the clerk's codec cannot decode them.
        attempts: How often it failed.
        error: Why its last attempt failed. For an exception, this is the traceback.
    """

    id: str
    value: V
    attempts: int
    error: str


class Ticket(NamedTuple):
    """A job without its value. The first three fields are a `STAMP`."""

    due_ms: int  # 0 without a delay
    revision: int
    since_ms: int  # when it was added, or when its delay began
    order: int  # among the jobs of one revision
    failures: int
    was_lost: bool  # it has lost a worker before, so the next loss counts as a failure
    asked_ms: int  # when its delay was to end, if that was restarted because the clock went back
    id: bytes

    @classmethod
    def parse(cls, name: bytes) -> Self:
        return cls(
            due_ms=int(name[:12], 16),
            revision=int(name[12:28], 16),
            since_ms=int(name[28:40], 16),
            order=int(name[40:48], 16),
            failures=int(name[48:54], 16),
            was_lost=name[54:55] == b"1",
            asked_ms=int(name[55:67], 16),
            id=name[67:],
        )

    @property
    def name(self) -> bytes:
        return (STAMP + _FIELDS + b"%s") % self

    @property
    def wait_ms(self) -> int:
        return self.due_ms - self.since_ms if self.due_ms else 0

    @property
    def ready_ms(self) -> int:
        return self.due_ms or self.since_ms

    def delayed(self, since_ms: int, wait_ms: int, asked_ms: int = 0) -> Self:
        due_ms = min(since_ms + wait_ms, TIME_MS_MAX)
        return self._replace(due_ms=due_ms, since_ms=since_ms, asked_ms=asked_ms)

    def is_early(self, now_ms: int) -> bool:
        """Return whether a restarted delay would end earlier than the application asked.

        A delay is restarted when the clock goes back. If the clock then jumps forward again, into
        the original delay, the job seems due although `asked_ms` has not come yet.
        """
        original_start_ms = self.asked_ms - self.wait_ms
        return original_start_ms - CLOCK_ERROR_MS <= now_ms < self.asked_ms


class JobChange(NamedTuple):
    """What happens to the job under `key`."""

    key: bytes
    new: Ticket | None  # None removes the job
    wait_ms: int = 0  # a delay that begins when the change is sent
    error: str | None = None  # None keeps the last one
    is_dead: bool = False


def delay_ms(delay: Duration, name: str = "delay") -> int:
    """Check a duration that may be 0, and convert it to milliseconds."""
    return to_milliseconds(delay, name) if to_seconds(delay, name) else 0


def encode_id(job_id: str) -> bytes:
    """Check a job's ID, and convert it to bytes."""
    if not isinstance(job_id, str):
        raise TypeError(f"a job ID must be a str, not {type(job_id).__name__}")
    encoded = job_id.encode()
    if not 0 < len(encoded) <= ID_BYTES_MAX or b"\0" in encoded:
        raise ValueError(f"a job ID needs 1 to {ID_BYTES_MAX} bytes, and no NUL: {job_id!r}")
    return encoded


def together(requests: Sequence[Request[Any]]) -> Sequence[Request[Any]]:
    """Nest requests in transactions if they are too many for one branch."""
    size = LIST_LENGTH_MAX // 2
    if len(requests) <= size:
        return requests
    return [op.txn(then=requests[start : start + size]) for start in range(0, len(requests), size)]


class Tickets:
    """Names the keys of one queue, and builds the requests that change them."""

    def __init__(self, root: bytes, max_attempts: int | None, backoff: Backoff) -> None:
        check_blocking(backoff, "backoff")
        self.root = root
        self.waiting = root + b"waiting".ljust(_PREFIX_BYTES - 1, b"-") + b"/"
        self.dead = root + b"dead".ljust(_PREFIX_BYTES - 1, b"-") + b"/"
        self.taken = root + b"taken/"
        self.starts = root + b"start/"
        self.idle = root + b"wake/idle/"
        self.timer = root + b"wake/timer"
        self.workers = root + b"wake/worker/"
        self.census = root + b"wake/census"
        self.turn = root + b"wake/census-turn"
        key_bytes_max = len(self.waiting) + STAMP_BYTES + _FIELDS_BYTES + ID_BYTES_MAX
        self.batch_max = min(BATCH_MAX, BATCH_KEY_BYTES // key_bytes_max)
        self._max_attempts = max_attempts
        self._backoff = backoff if callable(backoff) else delay_ms(backoff, "backoff") / 1000

    @property
    def queue_name(self) -> str:
        name, _, _ = self.root.partition(b"//")
        return name.decode(errors="replace")

    def is_job(self, key: bytes) -> bool:
        """Return whether a key of this queue is a well-formed waiting, taken or dead job."""
        return _JOB_KEY.match(key, len(self.root)) is not None

    def ticket_of(self, key: bytes) -> Ticket:
        """Return the ticket of a waiting, taken or dead job."""
        return Ticket.parse(key[len(self.waiting) :])

    def claim_prefix(self, lease: int, number: int) -> bytes:
        return self.root + _TAKEN % (lease, number)

    def taken_by(self, lease: int) -> bytes:
        """Return the prefix of all jobs that are taken under a lease."""
        return self.taken + b"%016x" % lease

    def claim_of(self, key: bytes) -> tuple[int, int]:
        """Return the lease and the claim number of a taken job."""
        claim = key[len(self.taken) : len(self.waiting) - 1]
        return int(claim[:_LEASE_BYTES], 16), int(claim[_LEASE_BYTES:], 16)

    def worker_key(self, lease: int) -> bytes:
        return self.workers + b"%016x" % lease

    def due_before(self, time_ms: float) -> bytes:
        """Return the end of the range of the jobs that are ready, or due before a time."""
        return self.waiting + b"%012x" % int(min(time_ms, TIME_MS_MAX))

    def future_starts(self, now_ms: int) -> tuple[bytes, bytes]:
        """Return the range that lists the delays which cannot have begun yet."""
        _, end = key_range(self.starts)
        return self.starts + b"%012x" % (now_ms + CLOCK_ERROR_MS), end

    def restart(self, start: Item, now_ms: int) -> JobChange:
        """Begin a delay again, given its key in `future_starts`."""
        ticket = Ticket.parse(start.key.removeprefix(self.starts))
        old = ticket.delayed(ticket.since_ms, int(start.value), ticket.asked_ms)
        return JobChange(self.waiting + old.name, old.delayed(now_ms, old.wait_ms, old.due_ms))

    def id_prefix(self, job_id: bytes) -> bytes:
        return self.root + b"id/%s\0" % job_id

    def id_key(self, name: bytes) -> bytes:
        """Return the key that finds a job by its ID, given its ticket's name."""
        size = STAMP_BYTES + _FIELDS_BYTES
        return self.id_prefix(name[size:]) + name[:size]

    def read_error(self, key: bytes) -> Request[Any]:
        """Read the last error of the job under a key, which is padded with spaces."""
        return op.get(self.id_key(self.ticket_of(key).name), b"")

    def read_taken(self) -> list[Request[Any]]:
        """Build the reads of the taken jobs and of the workers, whose results `orphans` takes."""
        return [op.sort(prefix, keys_only=True) for prefix in (self.taken, self.workers)]

    def orphans(self, taken: Iterable[Item], workers: Iterable[Item]) -> list[bytes]:
        """Return the keys of the taken jobs whose workers are gone."""
        alive = {self.taken + worker.key.removeprefix(self.workers) for worker in workers}
        return [job.key for job in taken if job.key[: len(self.taken) + _LEASE_BYTES] not in alive]

    def recover(self, key: bytes) -> JobChange:
        """Return the change that recovers a job whose worker was lost.

        The job's first loss does not count as a failure, but later ones do. Their backoff has a
        random part, so that a job that crashes its process is not retried together with the jobs
        that were lost with it.
        """
        ticket = self.ticket_of(key)
        if not ticket.was_lost:
            return JobChange(key, ticket._replace(was_lost=True))
        change = self.fail(key, WORKER_LOST)
        if change.is_dead:
            return change
        jitter_ms = random.randrange(max(change.wait_ms // 2, JITTER_MS_MIN))
        return change._replace(wait_ms=change.wait_ms + jitter_ms)

    def add(
        self, jobs: Sequence[tuple[bytes, bytes]], wait_ms: int, *, is_unique: bool = False
    ) -> list[Request[Any]]:
        """Add jobs, given their IDs and values. A unique job is skipped if its ID exists."""
        entries: list[Any] = []
        waiting = self.waiting.removeprefix(self.root)
        for job_id, value in jobs:
            fields = _FIELDS % (next(_orders) % _ORDERS, 0, 0, 0)
            entries.append((waiting, fields + job_id, value, wait_ms))
            entries.append((b"id/%s\0" % job_id, fields, _NO_ERROR, wait_ms))
            if wait_ms:
                entries.append((b"start/", fields + job_id, b"%d" % wait_ms, 1))
        unless = Bound(b"")
        if is_unique:
            unique_id, _ = jobs[0]
            unless = Bound(self.id_prefix(unique_id).removeprefix(self.root))
        parts = (
            entries[at : at + LIST_LENGTH_MAX] for at in range(0, len(entries), LIST_LENGTH_MAX)
        )
        puts = [Request[Any](PutStamped(Key(self.root), tuple(part), unless)) for part in parts]
        return puts + self.wake(1 if wait_ms else len(jobs), wait_ms)

    def wake(self, count: int, wait_ms: int = 0, *, is_full: bool = False) -> list[Request[Any]]:
        """Build the requests that wake the `count` newest idle workers.

        Unless the store is full, they also set the timer. It wakes all idle workers if the jobs
        that are due in `wait_ms` are not claimed in time.
        """
        ttl_ms = min(wait_ms + TIMER_MS, IDLE_S * 1000)
        start, end = map(Bound, key_range(self.idle))
        requests = [Request[Any](DeleteFirst(start, end, count))]
        if not is_full:
            timer = PutWithOptions(Key(self.timer), Value(b""), 0, ttl_ms, KEEP_EARLIER)
            requests.append(Request(timer))
        return requests

    def wake_for(self, changes: Sequence[JobChange], *, is_full: bool) -> list[Request[Any]]:
        """Wake a worker for each job that these changes return to the queue."""
        waits = [
            change.wait_ms for change in changes if change.new is not None and not change.is_dead
        ]
        return self.wake(len(waits), min(waits), is_full=is_full) if waits else []

    def fail(self, key: bytes, error: str) -> JobChange:
        """Count a failed attempt, and schedule the next one or make the job a dead letter."""
        old = self.ticket_of(key)
        ticket = old._replace(failures=min(old.failures + 1, _FAILURES_MAX))
        if self._max_attempts is not None and ticket.failures >= self._max_attempts:
            return JobChange(key, ticket._replace(due_ms=0, asked_ms=0), 0, error, is_dead=True)
        return JobChange(key, ticket, self._backoff_ms(ticket.failures), error)

    def requeue(self, key: bytes, wait_ms: int = 0) -> JobChange:
        """Make a job available again. Without a wait, it keeps its place in the queue."""
        return JobChange(key, self.ticket_of(key), wait_ms)

    def remove(self, key: bytes) -> list[Request[Any]]:
        """Delete a job. The caller must make sure that it is still under `key`."""
        name = key[len(self.waiting) :]
        return [op.delete(key), op.delete(self.id_key(name)), *self._unlist(name)]

    def apply(self, change: JobChange, now_ms: int = 0, *, is_full: bool = False) -> Request[Any]:
        """Build a transaction that applies a change if the job is still under its key.

        On a full store, the job must not grow, so its error is shortened and its delay gets no
        `start/` key.
        """
        key, new, wait_ms, error, is_dead = change
        if new is None:
            return op.txn([op.exists(key)], self.remove(key))
        new = new.delayed(now_ms, wait_ms) if wait_ms else new
        old_name = key[len(self.waiting) :]
        name = new.name
        prefix = self.dead if is_dead else self.waiting
        requests = [_rename(key, prefix + name)]
        if name != old_name:
            requests.append(_rename(self.id_key(old_name), self.id_key(name)))
            requests += self._unlist(old_name)
        if new.due_ms and not is_full:  # a survey may have deleted it while the job was taken
            requests.append(op.put(self._start_key(new), b"%d" % new.wait_ms))
        if error is not None:
            text = error.encode()
            if is_full:
                _, _, last_line = text.rpartition(b"\n")
                text = last_line[:SHORT_ERROR_BYTES]
            requests.append(op.put(self.id_key(name), text.ljust(SHORT_ERROR_BYTES)))
        return op.txn([op.exists(key)], requests)

    def _unlist(self, name: bytes) -> list[Request[Any]]:
        is_delayed = not name.startswith(b"0" * 12)
        return [op.delete(self._start_key(Ticket.parse(name)))] if is_delayed else []

    def _start_key(self, ticket: Ticket) -> bytes:
        return self.starts + ticket._replace(due_ms=ticket.since_ms + 1).name

    def _backoff_ms(self, failures: int) -> int:
        if not callable(self._backoff):
            return delay_ms(doubled(self._backoff, failures - 1))
        try:
            return delay_ms(self._backoff(failures), "backoff")
        except Exception as error:  # it would otherwise fail every `take` that recovers the job
            if is_interruption(error):
                raise
            message = "backoff(%d) has failed, so the default backoff applies"
            log_error(logger, error, message, failures)
            return delay_ms(default_backoff(failures))


def _rename(key: bytes, target: bytes) -> Request[Any]:
    return Request(MoveFirst(Bound(key), Bound(key + b"\0"), Key(target), 1))
