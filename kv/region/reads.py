"""Serves reads at the requested consistency, without going through the log.

A get is queued by `submit`, waits in the scheduler for its read index, and is then executed at
once. The exceptions are in cold_reads.py and long_reads.py.
"""

from collections.abc import Iterator, Sequence
from functools import partial
from types import GeneratorType
from typing import Any

from ...messages.access import USERS
from ...messages.client import LEASE, RENEW, STALE, Operation, ReadRequest, ReadResponse
from ...messages.errors import ErrorCode
from ...messages.payload import UnsupportedFeatureLevel
from ..commands import SPACE, decode, revision_of
from ..commands.command import Rejected, approximate_size
from ..state.view import ReadView
from .cold_reads import postpone_if_cold
from .long_reads import LongReads
from .renewals import Renewals
from .replica import Replica
from .scheduler import OPERATION_STEPS, Job, Lane, ReadScheduler
from .shared import LARGE_BYTES, RESPONSE_BYTES_MAX, NodeServices

REQUEST_BYTES = 2_048
"""A request's charge besides its size, by which an account gets half of the default `reads_max`."""

REQUEST_STEPS_MAX = 20_000
"""A request with several reads fails with TOO_LARGE after visiting about this many keys.

The client then splits the request.
"""

PART_BYTES_MAX = 2_097_152
"""Results are split over several messages of at most this size, unless one value is larger."""

_OK = ErrorCode.OK


class Reads:
    """Executes the read requests of one region when the scheduler gives them their turn."""

    def __init__(
        self, replica: Replica, scheduler: ReadScheduler, renewals: Renewals, node: NodeServices
    ) -> None:
        self.operations_served = self.operations_refused = 0  # served includes refused
        self._replica = replica
        self._responses = node.budgets.responses
        self._clients = node.clients
        self._disk_queue = node.disk_queue
        self._work = node.work
        self._latency = node.read_latency
        self._scan_pace = node.scan_pace
        self._scheduler = scheduler
        self._renewals = renewals
        self._long_reads = LongReads(replica, scheduler, node)

    @property
    def waiting(self) -> int:
        """The number of requests that wait for a read index, or for their turn."""
        return self._scheduler.sizes[Lane.READ] + self._scheduler.sizes[Lane.RENEWAL]

    @property
    def paused(self) -> int:
        """The number of partly executed long reads, paused to let other requests run."""
        return self._scheduler.sizes[Lane.LONG_READ]

    def submit(self, client: bytes, request: ReadRequest, size: int) -> None:
        """Queue a validated request of `size` bytes, or refuse it if the queue is full."""
        consistency, scheduler = request.consistency, self._scheduler
        account = self._clients.account_of(client)
        size += REQUEST_BYTES
        job = Job(Lane.READ, account, client, request.request_id, self._serve, request, size)
        job.received_ns = self._latency.received_ns
        if consistency == RENEW:
            job.lane, job.run = Lane.RENEWAL, self._renew
        if consistency == STALE and self._replica.is_joining:
            self._refuse(job, ErrorCode.NOT_LEADER)
        elif not scheduler.has_capacity(job):
            self._refuse(job, ErrorCode.OVERLOADED)
        elif consistency != STALE and not self._replica.machine.is_sealed:
            job.revision = 0 if consistency == RENEW else _explicit_revision(request.operations)
            scheduler.add_linearizable(job, lease=consistency == LEASE)
        else:
            scheduler.add(job)

    def _renew(self, job: Job) -> int:
        leases = self._renewals.serve(job)
        self._work.add(job.client, job.subject.operations, 0, leases, 0)
        return leases

    def _serve(self, job: Job) -> int:
        view = self._replica.read_view(self._clients.user_of(job.client))
        if view is None:
            self._refuse(job, ErrorCode.UNAUTHENTICATED)
            return 0
        cache = self._disk_queue.cache_if_cold
        if cache and (steps := postpone_if_cold(job, view, cache, self._scheduler)):
            return steps
        return self._execute(job, view)

    def _execute(self, job: Job, view: ReadView) -> int:
        request: ReadRequest = job.subject
        machine = self._replica.machine
        values: list[Any] = []
        size = refused = 0
        is_stale = request.consistency == STALE
        for operation in request.operations:
            try:
                if machine.shard and (code := machine.read_error(operation, is_stale=is_stale)):
                    raise Rejected(code)  # noqa: TRY301 - like the command's own errors
                value = decode(operation).apply(view)
                if type(value) is GeneratorType:  # such a command is alone in its request
                    on_done = partial(self._on_long_read_done, job, operation)
                    return self._long_reads.start(job, view, operation, value, on_done)
                if type(value) is not bytes:
                    value = _wire_format(value)
            except Rejected as rejected:
                value, refused = self._on_rejected(job.client, operation, rejected), refused + 1
            except UnsupportedFeatureLevel:
                value, refused = (ErrorCode.UNSUPPORTED, 0), refused + 1
            size += len(value) if type(value) is bytes else approximate_size(value)
            if values and (size > RESPONSE_BYTES_MAX or view.steps > REQUEST_STEPS_MAX):
                self._refuse(job, ErrorCode.TOO_LARGE)
                self._work.add(job.client, request.operations, view.steps, 0, 0)
                return view.steps
            values.append(value)
        self.operations_served += len(values)
        self.operations_refused += refused
        self._respond(job, tuple(values), size)
        self._scan_pace.on_other_request()
        steps = view.steps + OPERATION_STEPS * len(values)
        self._work.add(job.client, request.operations, steps, len(values), size)
        return steps

    def _respond(self, job: Job, values: tuple[Any, ...], size: int) -> None:
        client, request_id = job.client, job.request_id
        revision = self._replica.machine.revision
        self._latency.on_answered(job.received_ns)
        if size < LARGE_BYTES:
            response = tuple.__new__(ReadResponse, (request_id, revision, 0, values))  # faster
            self._replica.outbox.replies.append((client, response))
        elif self._responses.has_capacity(client, size):
            for offset, part, part_size in split_values(values, size):
                response = ReadResponse(request_id, revision, offset, part)
                self._responses.send(client, response, part_size)
        else:
            self._refuse(job, ErrorCode.OVERLOADED)

    def _on_long_read_done(self, job: Job, operation: Operation, result: object) -> int:
        if isinstance(result, Rejected):
            value = self._on_rejected(job.client, operation, result)
        else:
            value = _wire_format(result)
        self.operations_served += 1
        size = approximate_size(value)
        self._respond(job, (value,), size)
        return size

    def _on_rejected(self, client: bytes, read: Operation, error: Rejected) -> tuple[int, int]:
        self._clients.audit_rejection(client, read, error.code)
        return error.code, error.limit

    def _refuse(self, job: Job, code: ErrorCode) -> None:
        self._replica.refuse(job.client, 0, job.request_id, code)


def _explicit_revision(reads: Sequence[Operation]) -> int | None:
    """Return the newest revision that reads name, or None if one needs the current state.

    Users and roles have revisions of their own, so reading them counts as the latter.
    """
    newest = 0
    for read in reads:
        revision = revision_of(read)
        if not revision or read[SPACE] == USERS:
            return None
        newest = max(newest, revision)
    return newest


def split_values(values: tuple[Any, ...], size: int) -> Iterator[tuple[int, tuple[Any, ...], int]]:
    """Split a large read response into several messages.

    `size` is the total size of `values` in bytes. For each message, yield the index of its first
    value, its values and its size.
    """
    if size <= PART_BYTES_MAX:
        yield 0, values, size
        return
    offset = part_size = 0
    for index, value in enumerate(values):
        value_size = approximate_size(value)
        if index > offset and part_size + value_size > PART_BYTES_MAX:
            yield offset, values[offset:index], part_size
            offset, part_size = index, 0
        part_size += value_size
    yield offset, values[offset:], part_size


def _wire_format(value: Any) -> Any:  # noqa: ANN401 - any command's result
    """Prepend OK to a result that is a tuple, because an error is a tuple with a code first."""
    return (_OK, *value) if isinstance(value, tuple) else value
