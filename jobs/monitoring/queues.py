"""The state of a queue: its counts, its workers and its jobs."""

from collections import Counter
from collections.abc import Iterable, Iterator
from datetime import datetime
from typing import Literal, NamedTuple

from msgspec import DecodeError, json

from ...client._sync.clerk import Clerk
from ...client.recipes.common import key_prefix
from ...kv.clerk import op
from ...kv.clerk.op import Item
from ...kv.clerk.op.values import key_range
from .._sync.reads import read_clock, read_together
from ..queue.claims import WorkerNote
from ..queue.keys import QueueCounts, Tickets
from ..scheduler.schedules import NEVER_MS, to_datetime
from .discovery import as_text

HOLDER_CHARACTERS_MAX = 300

Place = Literal["taken", "waiting", "dead"]
"""Where a job is stored. A taken job is running, or ready if its worker has been lost."""

State = Literal["ready", "delayed", "running", "dead"]


class WorkerStatus(NamedTuple):
    """A worker whose lease has not expired."""

    holder: str | None  # host:pid, if known
    running: int


class QueueStatus(NamedTuple):
    """A queue at one revision."""

    name: bytes
    counts: QueueCounts
    oldest_ready_s: float  # 0 if no job is ready
    workers: list[WorkerStatus]
    delays_ahead: int  # how many delays were begun by a clock that was ahead

    @property
    def is_unattended(self) -> bool:
        """Whether jobs are ready, and there is no worker to run them."""
        return self.counts.ready > 0 and not self.workers


class ListedJob(NamedTuple):
    """A job in any state. Only a running one has `worker` and `claimed_at`, if they are known."""

    id: str
    state: State
    due_at: datetime
    failures: int
    error: str
    value: bytes
    worker: str | None = None
    claimed_at: datetime | None = None


class JobPage(NamedTuple):
    """Some jobs, and the cursor from which to continue if there are more."""

    jobs: list[ListedJob]
    cursor: bytes | None


class QueueReader:
    """Reads one queue. A queue that does not exist is empty."""

    def __init__(self, clerk: Clerk, name: bytes) -> None:
        self._clerk = clerk
        self._name = name
        self._tickets = Tickets(key_prefix(name, b"queue"), max_attempts=None, backoff=0)

    def status(self) -> QueueStatus:
        """Read the status in two requests, which count the backlog without listing it."""
        tickets = self._tickets
        _, now_ms = read_clock(self._clerk, tickets.timer)
        due_end = tickets.due_before(now_ms)
        _, waiting_end = key_range(tickets.waiting)
        ahead_start, ahead_end = tickets.future_starts(now_ms)
        _, (due, delayed, dead, ahead, first, first_delayed, taken, workers) = read_together(
            self._clerk,
            op.count(start=tickets.waiting, end=due_end),
            op.count(start=due_end, end=waiting_end),
            op.count(tickets.dead),
            op.count(start=ahead_start, end=ahead_end),
            op.sort(start=tickets.waiting, end=due_end, limit=1, keys_only=True),
            op.sort(start=tickets.due_before(1), end=due_end, limit=1, keys_only=True),
            op.sort(tickets.taken, keys_only=True),
            op.sort(tickets.workers),
        )
        taken = self._only_jobs(taken)
        lost = tickets.orphans(taken, workers)
        heads = [item.key for item in self._only_jobs(first + first_delayed)]
        oldest_ms = min((tickets.ticket_of(key).ready_ms for key in heads + lost), default=now_ms)
        return QueueStatus(
            self._name,
            QueueCounts(
                ready=due + len(lost), delayed=delayed, running=len(taken) - len(lost), dead=dead
            ),
            oldest_ready_s=max(now_ms - oldest_ms, 0) / 1000,
            workers=list(self._workers(workers, taken)),
            delays_ahead=ahead,
        )

    def jobs(self, *places: Place) -> Iterator[ListedJob]:
        """Iterate over the jobs in some places. A job that moves meanwhile may be missed."""
        for place in places:
            cursor: bytes | None = b""
            while cursor is not None:
                jobs, cursor = self.page(place, self._tickets.batch_max, cursor)
                yield from jobs

    def page(self, place: Place, limit: int, cursor: bytes = b"") -> JobPage:
        """Read up to `limit` jobs, or fewer if their values are large."""
        tickets = self._tickets
        prefix = {"taken": tickets.taken, "waiting": tickets.waiting, "dead": tickets.dead}[place]
        _, end = key_range(prefix)
        # The jobs and the workers are read separately, because one transaction could not return
        # large values in a space without history. The workers are read last, because the jobs of a
        # worker that joins between the two reads would otherwise seem to have lost their worker.
        page = self._clerk.call(op.page(prefix + cursor, end, limit=limit))
        _, (now_ms, workers) = read_together(self._clerk, op.wall_clock(), op.sort(tickets.workers))
        notes = {worker.key: _decode_note(worker.value) for worker in workers}
        items = self._only_jobs(page.items)
        errors = self._clerk.batch(tickets.read_error(item.key) for item in items)
        jobs = []
        for item, error in zip(items, errors, strict=True):
            ticket = tickets.ticket_of(item.key)
            due_at = to_datetime(min(ticket.ready_ms, NEVER_MS))
            text = error.decode(errors="ignore").rstrip()
            job = ListedJob(as_text(ticket.id), "ready", due_at, ticket.failures, text, item.value)
            if place == "taken":
                job = self._with_worker(job, item.key, notes)
            elif place == "dead":
                job = job._replace(state="dead")
            elif ticket.due_ms >= now_ms:
                job = job._replace(state="delayed")
            jobs.append(job)
        return JobPage(jobs, page.rest[0].removeprefix(prefix) if page.rest else None)

    def _only_jobs(self, items: Iterable[Item]) -> list[Item]:
        return [item for item in items if self._tickets.is_job(item.key)]

    def _workers(self, workers: list[Item], taken: list[Item]) -> Iterator[WorkerStatus]:
        claims = (self._tickets.claim_of(job.key) for job in taken)
        running = Counter(self._tickets.worker_key(lease) for lease, _ in claims)
        for worker in workers:
            note = _decode_note(worker.value)
            yield WorkerStatus(note.holder if note else None, running[worker.key])

    def _with_worker(
        self, job: ListedJob, key: bytes, notes: dict[bytes, WorkerNote | None]
    ) -> ListedJob:
        lease, number = self._tickets.claim_of(key)
        worker_key = self._tickets.worker_key(lease)
        if worker_key not in notes:  # the worker was lost, so the job waits for another
            return job
        note = notes[worker_key]
        if note is None:
            return job._replace(state="running")
        claimed_at = to_datetime(1000 * note.claimed_at(number))
        return job._replace(state="running", worker=note.holder, claimed_at=claimed_at)


def _decode_note(value: bytes) -> WorkerNote | None:
    """Return a worker's note if it is valid. Anyone who may add jobs could have written it."""
    try:
        note = json.decode(value, type=WorkerNote)
    except DecodeError, UnicodeDecodeError, RecursionError:
        return None
    has_valid_times = note.times and all(0 <= 1000 * each.unix_s < NEVER_MS for each in note.times)
    return note if has_valid_times and len(note.holder) <= HOLDER_CHARACTERS_MAX else None
