"""Decides when a region runs each read, lease renewal and watch.

A job that must be linearizable first joins a batch, which shares one read index from Raft (thesis
§6.4), and is ready once the state machine has applied that index. A region's only member needs no
index. Ready jobs share each turn's budget through a fair queue. A job whose data is not in memory
comes back once the disk has read it.
"""

from collections import deque
from collections.abc import Callable, Sequence
from enum import IntEnum, auto
from functools import partial
from typing import Any

from msgspec import Struct

from ...messages.errors import ErrorCode
from ...messages.local import ReadIndexRequest
from ..fair_queue import FairQueue
from ..shares import Shares
from .batch_delay import BATCH_MS
from .disk_queue import DiskQueue
from .replica import Replica
from .shared import Limits

READ_INDEXES_MAX = 64
"""No batch starts while this many wait for their read index. That covers a round trip of 250 ms."""

READY_PER_ACCOUNT_MAX = 8_192
"""The most read requests of one account that may wait for their turn."""

PAUSED_MAX, PAUSED_PER_CLIENT_MAX = 256, 32
"""The most long reads in progress, in total and per user. Further ones fail with OVERLOADED."""

OPERATION_STEPS = 2
"""A read of one key counts as this many steps towards the work limit of a turn."""

JOB_STEPS = 10
"""The overhead of running a job, in steps. One step is the cost of visiting one key."""

FLOWS_PER_TURN = 5
"""How many busy flows share a turn. With more, each would get its watch events in tiny messages."""


class Lane(IntEnum):
    """The kinds of jobs. Each has its own flow, so a client's reads cannot delay its renewals."""

    READ = auto()
    LONG_READ = auto()
    RENEWAL = auto()
    WATCH = auto()


class Job(Struct):
    """A bounded piece of work for one request."""

    lane: Lane
    account: bytes
    client: bytes
    request_id: int
    run: Callable[[Job], int]  # returns its steps
    subject: Any
    size: int = 0  # the memory that it holds
    revision: int | None = None  # if set, it needs only this revision and the acknowledged writes
    missing: Sequence[range] = ()  # the extents that the disk must read first
    fetches: int = 0  # how often it has waited for the disk since it last made progress
    received_ns: int = 0  # see `ReadLatency`


class ReadScheduler:
    """Holds a region's jobs until it is safe to run them, and until it is their turn.

    Args:
        budget: The memory that the jobs of all regions share.
        request_turn: Gives the region a turn.
        on_failed: Handles the exception that a job has raised.

    Attributes:
        size: The number of jobs.
        sizes: The number of jobs in each lane.
    """

    def __init__(
        self,
        replica: Replica,
        limits: Limits,
        budget: Shares,
        disk_queue: DiskQueue,
        request_turn: Callable[[], None],
        on_failed: Callable[[Job, Exception], None],
    ) -> None:
        self.size = 0
        self.sizes = dict.fromkeys(Lane, 0)
        self._replica = replica
        self._limits = limits
        self._budget = budget
        self._disk_queue = disk_queue
        self._request_turn = request_turn
        self._on_failed = on_failed
        self._unbatched: dict[bool, list[Job]] = {}  # by whether the leader's lease suffices
        self._batches: dict[int, list[Job]] = {}  # waiting for Raft, by context
        self._context = self._batch_started_ms = 0
        self._indexed: deque[tuple[int, list[Job]]] = deque()  # with their read index
        # The jobs that wait for the disk, by their lane and account, and then by `id`.
        self._fetching: dict[tuple[Lane, bytes], dict[int, Job]] = {}
        self._ready = FairQueue[Job]()
        self._scanned_steps = 0  # in the current turn

    def has_capacity(self, job: Job) -> bool:
        """Return whether a read's lane, and its account's jobs there, are below their limits."""
        lane_max, account_max = self._limits.reads_max, READY_PER_ACCOUNT_MAX
        if job.lane is Lane.LONG_READ:
            lane_max, account_max = PAUSED_MAX, PAUSED_PER_CLIENT_MAX
        flow = job.lane, job.account
        ready = self._ready.size and self._ready.size_of(flow)
        fetching = len(self._fetching[flow]) if flow in self._fetching else 0
        fits = self._budget.allows(flow, job.size)
        return fits and self.sizes[job.lane] < lane_max and ready + fetching < account_max

    def add_linearizable(self, job: Job, *, lease: bool = False) -> None:
        """Queue a job behind a read index. With `lease`, Raft need not contact a quorum for it."""
        self.size += 1
        self.sizes[job.lane] += 1
        self._budget.add((job.lane, job.account), job.size)
        if self._replica.is_alone:
            self._ready.add((job.lane, job.account), job)
        else:
            self._unbatched.setdefault(lease, []).append(job)

    def add(self, job: Job) -> None:
        """Queue a job that may read a stale state."""
        self.size += 1
        self.sizes[job.lane] += 1
        self._budget.add((job.lane, job.account), job.size)
        self._ready.add((job.lane, job.account), job)

    def on_read_index(self, context: int, index: int) -> None:
        """Record a batch's read index.

        On the leader, which has applied every acknowledged write, a job whose `revision` has been
        reached does not wait for that index, which a long command may delay.
        """
        replica, waiting = self._replica, []
        is_applied = replica.machine.applied_index >= index
        for job in self._batches.pop(context):
            may_overtake = job.revision is not None and job.revision <= replica.machine.revision
            if is_applied or (may_overtake and replica.is_caught_up_leader):
                self._ready.add((job.lane, job.account), job)
            else:
                waiting.append(job)
        if waiting:
            self._indexed.append((index, waiting))

    def turn(self, now_ms: int, *, may_run: bool) -> bool:
        """Start the next batch and run ready jobs. Return whether some did not fit in this turn."""
        if self._unbatched and len(self._batches) < READ_INDEXES_MAX:
            wait_ms = self._batch_started_ms + BATCH_MS - now_ms
            if self._batches and wait_ms > 0:
                self._replica.timers.call_within(wait_ms, self._request_turn)
            else:
                self._start_batches(now_ms)
        applied_index = self._replica.machine.applied_index
        while self._indexed and self._indexed[0][0] <= applied_index:
            for job in self._indexed.popleft()[1]:
                self._ready.add((job.lane, job.account), job)
        if not (self._ready.size and may_run):
            return False
        self._scanned_steps = 0
        budget = self._limits.slice_steps
        self._ready.serve(budget, self._run, quantum=budget / FLOWS_PER_TURN)
        return self._ready.size > 0

    def on_scanned(self, steps: int, steps_max: int) -> None:
        """Count the running job's work, and end the turn once its scans have done `steps_max`."""
        self._scanned_steps += steps
        if self._scanned_steps >= steps_max:
            self._ready.interrupt()

    def _start_batches(self, now_ms: int) -> None:
        for lease, jobs in self._unbatched.items():
            self._context += 1
            self._batches[self._context] = jobs
            request = ReadIndexRequest(self._replica.id, self._context, lease)
            self._replica.outbox.to_raft.append(request)
        self._unbatched, self._batch_started_ms = {}, now_ms

    def _run(self, job: Job) -> int:
        self.size -= 1
        self.sizes[job.lane] -= 1
        self._budget.add((job.lane, job.account), -job.size)
        try:
            return JOB_STEPS + job.run(job)
        except Exception as error:  # noqa: BLE001
            self._on_failed(job, error)
            return self._limits.slice_steps  # it may have worked for that long

    def add_again(self, job: Job) -> None:
        """Queue the rest of a read once its missing extents are in memory, or refuse it."""
        if not self.has_capacity(job):
            self._replica.refuse(job.client, 0, job.request_id, ErrorCode.OVERLOADED)
        elif not job.missing:
            self.add(job)
        else:
            self.size += 1
            self.sizes[job.lane] += 1
            self._budget.add((job.lane, job.account), job.size)
            self._fetching.setdefault((job.lane, job.account), {})[id(job)] = job
            self._disk_queue.fetch(job.account, job.missing, partial(self._on_fetched, job))

    def _on_fetched(self, job: Job) -> None:
        flow = job.lane, job.account
        del self._fetching[flow][id(job)]
        if not self._fetching[flow]:
            del self._fetching[flow]
        self._ready.add(flow, job)
        self._request_turn()

    def on_refused(self, context: int) -> list[Job]:
        """Remove and return the jobs of a batch for which Raft has no read index."""
        jobs = self._batches.pop(context)
        self._release(jobs)
        return jobs

    def stop(self) -> list[Job]:
        """Give up all jobs and return them. The scheduler must not be used afterwards."""
        jobs = self.jobs()
        self._release(jobs)
        return jobs

    def _release(self, jobs: list[Job]) -> None:
        self.size -= len(jobs)
        for job in jobs:
            self.sizes[job.lane] -= 1
            self._budget.add((job.lane, job.account), -job.size)

    def awaiting_entries(self) -> list[Job]:
        """Return the jobs whose read index has not been applied yet."""
        return [job for _, jobs in self._indexed for job in jobs]

    def jobs(self) -> list[Job]:
        """Return all jobs."""
        batches = *self._unbatched.values(), *self._batches.values(), self.awaiting_entries()
        batched = [job for jobs in batches for job in jobs]
        fetching = [job for jobs in self._fetching.values() for job in jobs.values()]
        return [*batched, *fetching, *self._ready.items()]
