"""Runs a read that may take several turns, such as a scan, one slice at a time."""

from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

from msgspec.structs import replace

from ...messages.client import Operation
from ...messages.errors import ErrorCode
from ..commands import COMMANDS, OPCODE, TRANSACTION, specs_in
from ..commands.command import Rejected, Sliced
from ..commands.scan import PAGE_BYTES
from ..commands.spec import Scope
from ..state.view import ReadView
from .cold_reads import FETCHES_MAX
from .replica import Replica
from .scheduler import JOB_STEPS, Job, Lane, ReadScheduler
from .shared import NodeServices

OnDone = Callable[[object], int]
"""Responds with a read's result, or the `Rejected` that it has raised, and returns the size."""


class _LongRead(NamedTuple):
    first_job: Job
    view: ReadView
    operation: Operation
    slices: Sliced[Any]
    on_done: OnDone
    may_restart: bool  # it may pause early, and has not been restarted yet
    is_scan: bool  # False for a transaction that reads only single keys


class LongReads:
    """Pauses a read when its slice is used up.

    A read also pauses *early* to give way to other requests, or when it needs a page that is not in
    memory. A read of live state never pauses early, because it would see the writes that follow.
    """

    def __init__(self, replica: Replica, scheduler: ReadScheduler, node: NodeServices) -> None:
        self._replica = replica
        self._scheduler = scheduler
        self._disk_queue = node.disk_queue
        self._slice_steps = node.limits.slice_steps
        self._scan_pace = node.scan_pace
        self._work = node.work

    def start(
        self, job: Job, view: ReadView, operation: Operation, slices: Sliced[Any], on_done: OnDone
    ) -> int:
        """Run the first slice of a job's only operation, and return the work done."""
        if operation[OPCODE] == TRANSACTION:
            slices = _with_revision(view.revision, slices)
            specs = list(specs_in(operation))
            is_scan = any(spec.scope is Scope.RANGE for spec in specs)
            reads_live_state = any(spec.reads_live_state for spec in specs)
        else:
            is_scan = True
            reads_live_state = COMMANDS[operation[OPCODE]].reads_live_state
        if reads_live_state:
            job = _without_early_pauses(job)
        may_pause_early = is_scan or self._disk_queue.cache_if_cold is not None
        may_restart = may_pause_early and job.fetches < FETCHES_MAX
        read = _LongRead(job, view, operation, slices, on_done, may_restart, is_scan)
        return self._continue(replace(job, lane=Lane.LONG_READ, run=self._continue, subject=read))

    def _continue(self, job: Job) -> int:
        read: _LongRead = job.subject
        view = read.view
        if view.machine is not self._replica.machine:  # a snapshot has replaced the state
            self._replica.refuse(job.client, 0, job.request_id, ErrorCode.OVERLOADED)
            return 0
        cache = self._disk_queue.cache_if_cold
        view.avoid_disk(cache.without_waiting if cache and job.fetches < FETCHES_MAX else None)
        turn_steps = self._scan_pace.turn_steps
        steps_max = turn_steps if read.is_scan and read.may_restart else self._slice_steps
        steps = 1
        size = None  # of the response, once there is one
        try:
            while steps <= steps_max and not view.missing:
                steps += next(read.slices)
        except StopIteration as stop:
            size = read.on_done(stop.value)
        except Rejected as rejected:
            if rejected.code == ErrorCode.COMPACTED and read.may_restart:
                return steps + _restart(read)
            size = read.on_done(rejected)
        else:
            gives_way = steps_max < self._slice_steps and not view.missing
            if gives_way and not self._scheduler.has_capacity(job):
                return steps + _restart(read)
            self._pause(job, view.missing, has_progressed=steps > 1)
            steps += len(view.missing)
        if read.is_scan:
            self._scheduler.on_scanned(JOB_STEPS + steps, turn_steps)
        else:
            self._scan_pace.on_other_request()
        calls = 0 if size is None else 1
        self._work.add(job.client, [read.operation], steps, calls, size or 0)
        return steps

    def _pause(self, job: Job, missing: Sequence[range], *, has_progressed: bool) -> None:
        fetches = (0 if has_progressed else job.fetches) + bool(missing)
        size = PAGE_BYTES + sum(map(len, missing)) if missing else 0  # with its rows so far
        self._scheduler.add_again(replace(job, size=size, missing=missing, fetches=fetches))


def _restart(read: _LongRead) -> int:
    """Run a read again without early pauses, and return the work done.

    Pausing early must not fail a read that fits in one slice. It could in a space with little
    history, or while too many reads are paused.
    """
    return read.first_job.run(_without_early_pauses(read.first_job))


def _without_early_pauses(job: Job) -> Job:
    """Return a job whose first slice has the ordinary size, and waits for the disk.

    A job that has used up its fetches gets that treatment, so this marks it as one.
    """
    return replace(job, fetches=FETCHES_MAX)


def _with_revision(revision: int, transaction: Sliced[tuple[Any, ...]]) -> Sliced[tuple[Any, ...]]:
    """Prepend the revision that a transaction reads, because the store may advance meanwhile."""
    result = yield from transaction
    return (revision, *result)
