"""Runs a read that may take several turns, such as a scan, one slice at a time."""

from collections.abc import Callable
from typing import Any, NamedTuple

from msgspec.structs import replace

from ...messages.client import Operation
from ...messages.errors import ErrorCode
from ..commands import OPCODE, TRANSACTION
from ..commands.command import Rejected, Sliced
from ..commands.scan import PAGE_BYTES
from ..state.view import ReadView
from .cold_reads import FETCHES_MAX
from .disk_queue import DiskQueue
from .replica import Replica
from .scheduler import Job, Lane, ReadScheduler
from .shared import Limits

OnDone = Callable[[object], None]
"""Takes a read's result, or the `Rejected` that it has raised."""


class _LongRead(NamedTuple):
    first_job: Job
    view: ReadView
    slices: Sliced[Any]
    on_done: OnDone
    may_restart: bool  # it began on a cold node, and has not been restarted yet


class LongReads:
    """Pauses a read when its slice is used up, or when it needs a page that is not in memory."""

    def __init__(
        self, replica: Replica, scheduler: ReadScheduler, disk_queue: DiskQueue, limits: Limits
    ) -> None:
        self._replica = replica
        self._scheduler = scheduler
        self._disk_queue = disk_queue
        self._slice_steps = limits.slice_steps

    def start(
        self, job: Job, view: ReadView, operation: Operation, slices: Sliced[Any], on_done: OnDone
    ) -> int:
        """Run the first slice of a job's only operation, and return the work done."""
        if operation[OPCODE] == TRANSACTION:
            slices = _with_revision(view.revision, slices)
        may_restart = self._disk_queue.cache_if_cold is not None and job.fetches < FETCHES_MAX
        read = _LongRead(job, view, slices, on_done, may_restart)
        return self._continue(replace(job, lane=Lane.LONG_READ, run=self._continue, subject=read))

    def _continue(self, job: Job) -> int:
        read: _LongRead = job.subject
        view = read.view
        if view.machine is not self._replica.machine:  # a snapshot has replaced the state
            self._replica.refuse(job.client, 0, job.request_id, ErrorCode.OVERLOADED)
            return 0
        cache = self._disk_queue.cache_if_cold
        view.avoid_disk(cache.without_waiting if cache and job.fetches < FETCHES_MAX else None)
        steps = 1
        try:
            while steps <= self._slice_steps and not view.missing:
                steps += next(read.slices)
        except StopIteration as stop:
            read.on_done(stop.value)
        except Rejected as rejected:
            if rejected.code == ErrorCode.COMPACTED and read.may_restart:
                # Waiting for the disk must not fail a short scan in a space with little history.
                return steps + read.first_job.run(replace(read.first_job, fetches=FETCHES_MAX))
            read.on_done(rejected)
        else:
            missing = view.missing
            fetches = (0 if steps > 1 else job.fetches) + bool(missing)
            size = PAGE_BYTES + sum(map(len, missing)) if missing else 0  # with its rows so far
            self._scheduler.add_again(replace(job, size=size, missing=missing, fetches=fetches))
            steps += len(missing)
        return steps


def _with_revision(revision: int, transaction: Sliced[tuple[Any, ...]]) -> Sliced[tuple[Any, ...]]:
    """Prepend the revision that a transaction reads, because the store may advance meanwhile."""
    result = yield from transaction
    return (revision, *result)
