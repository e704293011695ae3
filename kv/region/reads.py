"""Serves reads at the requested consistency, without going through the log."""

from collections.abc import Iterator, Sequence
from functools import partial
from types import GeneratorType
from typing import Any, NamedTuple

from ...messages.access import USERS
from ...messages.client import LEASE, RENEW, STALE, Operation, ReadRequest, ReadResponse
from ...messages.errors import ErrorCode
from ...messages.history import NotInMemory
from ...messages.payload import UnsupportedFeatureLevel
from ..commands import COMMANDS, OPCODE, SPACE, TRANSACTION, decode, encode, revision_of
from ..commands.command import Rejected, Sliced, approximate_size
from ..commands.get import Lookup
from ..commands.scan import PAGE_BYTES
from ..commands.spec import Scope
from ..state.view import ReadView
from .disk_queue import PageCache
from .renewals import Renewals
from .replica import Replica
from .scheduler import Job, Lane, ReadScheduler
from .shared import LARGE_BYTES, Host

RESPONSE_BYTES_MAX = 16_777_216
"""The size limit for the results of one request. On TOO_LARGE, the client splits the request."""

OPERATION_STEPS = 2
"""A read of one key counts as this many steps towards the work limit of an event loop iteration."""

READY_PER_ACCOUNT_MAX = 8_192
"""The most read requests of one account that may wait for their turn."""

REQUEST_BYTES = 2_048
"""A request's charge besides its size, by which an account gets half of the default `reads_max`."""

REQUEST_STEPS_MAX = 20_000
"""A request with several reads fails with TOO_LARGE after visiting about this many keys.

The client then splits the request.
"""

PAUSED_MAX, PAUSED_PER_CLIENT_MAX = 256, 32
"""The most long reads in progress, in total and per user. Further ones fail with OVERLOADED."""

PART_BYTES_MAX = 2_097_152
"""Results are split over several messages of at most this size, unless one value is larger."""

FETCH_BYTES_MAX = 4_194_304
"""A request stops looking for further missing pages once it has found this many bytes."""

FETCHES_MAX = 16
"""A read that has fetched pages this often without progress waits for them on the thread instead.

It therefore ends even if its pages are evicted as fast as they are read, or cannot be read.
"""

_OK = ErrorCode.OK


class LongRead(NamedTuple):
    """A read that may take several turns."""

    request: ReadRequest
    slices: Sliced[Any]
    view: ReadView
    operation: Operation
    fetches: int = 0  # since it last made progress
    may_restart: bool = False  # it began on a cold node, and has not been restarted yet


class Reads:
    """Executes the read requests of one region when the scheduler gives them their turn."""

    def __init__(
        self, replica: Replica, host: Host, scheduler: ReadScheduler, renewals: Renewals
    ) -> None:
        self.operations_served = self.operations_refused = 0  # served includes refused
        self._replica = replica
        self._host = host
        self._scheduler = scheduler
        self._renewals = renewals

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
        is_renewal = consistency == RENEW
        lane = Lane.RENEWAL if is_renewal else Lane.READ
        run = self._renewals.serve if is_renewal else partial(self._serve, size=size)
        account = self._host.account_of(client)
        job = Job(lane, account, client, request.request_id, run, request, REQUEST_BYTES + size)
        if consistency == STALE and self._replica.is_joining:
            self._refuse(client, request.request_id, ErrorCode.NOT_LEADER)
        elif not scheduler.has_capacity(job, self._host.limits.reads_max, READY_PER_ACCOUNT_MAX):
            self._refuse(client, request.request_id, ErrorCode.OVERLOADED)
        elif consistency == STALE or self._replica.machine.is_sealed:
            scheduler.add(job)
        else:
            job.revision = 0 if is_renewal else _explicit_revision(request.operations)
            scheduler.add_linearizable(job, lease=consistency == LEASE)

    def _serve(self, client: bytes, request: ReadRequest, size: int = 0, fetches: int = 0) -> int:
        view = self._replica.read_view(self._host.user_of(client))
        if view is None:
            self._refuse(client, request.request_id, ErrorCode.UNAUTHENTICATED)
            return 0
        cache = self._host.disk_queue.cache_if_cold
        if cache and fetches < FETCHES_MAX and (missing := _missing_pages(cache, view, request)):
            self._serve_after_reading(client, request, size, missing, fetches + 1)
            return OPERATION_STEPS * len(request.operations) + len(missing)
        return self._execute(client, request, view, fetches)

    def _serve_after_reading(
        self, client: bytes, request: ReadRequest, size: int, missing: Sequence[range], fetches: int
    ) -> None:
        held_bytes = REQUEST_BYTES + size + sum(map(len, missing))
        account = self._host.account_of(client)
        serve = partial(self._serve, size=size, fetches=fetches)
        job = Job(Lane.READ, account, client, request.request_id, serve, request, held_bytes)
        if self._scheduler.has_capacity(job, self._host.limits.reads_max, READY_PER_ACCOUNT_MAX):
            self._scheduler.add_after_reading(job, missing)
        else:
            self._refuse(client, request.request_id, ErrorCode.OVERLOADED)

    def _execute(self, client: bytes, request: ReadRequest, view: ReadView, fetches: int) -> int:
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
                    if operation[OPCODE] == TRANSACTION:
                        value = _with_revision(view.revision, value)
                    may_restart = (
                        bool(self._host.disk_queue.cache_if_cold) and fetches < FETCHES_MAX
                    )
                    read = LongRead(request, value, view, operation, fetches, may_restart)
                    return self._continue(client, read)
                if type(value) is not bytes:
                    value = _wire_format(value)
            except Rejected as rejected:
                value, refused = self._on_rejected(client, operation, rejected), refused + 1
            except UnsupportedFeatureLevel:
                value, refused = (ErrorCode.UNSUPPORTED, 0), refused + 1
            size += len(value) if type(value) is bytes else approximate_size(value)
            if values and (size > RESPONSE_BYTES_MAX or view.steps > REQUEST_STEPS_MAX):
                self._refuse(client, request.request_id, ErrorCode.TOO_LARGE)
                return view.steps
            values.append(value)
        self.operations_served += len(values)
        self.operations_refused += refused
        self._respond(client, request.request_id, tuple(values), size)
        return view.steps + OPERATION_STEPS * len(values)

    def _continue(self, client: bytes, read: LongRead) -> int:
        """Run one slice of a long read, and then respond or queue the next slice."""
        view = read.view
        request_id = read.request.request_id
        if view.machine is not self._replica.machine:  # a snapshot has replaced the state
            self._refuse(client, request_id, ErrorCode.OVERLOADED)
            return 0
        cache = self._host.disk_queue.cache_if_cold
        view.avoid_disk(cache.without_waiting if cache and read.fetches < FETCHES_MAX else None)
        steps = 1
        try:
            while steps <= self._host.limits.slice_steps and not view.missing:
                steps += next(read.slices)
        except StopIteration as stop:
            value = _wire_format(stop.value)
        except Rejected as rejected:
            if rejected.code == ErrorCode.COMPACTED and read.may_restart:
                # Waiting for the disk must not fail a short scan in a space with little history.
                return steps + self._serve(client, read.request, fetches=FETCHES_MAX)
            value = self._on_rejected(client, read.operation, rejected)
        else:
            self._pause(client, read._replace(fetches=0) if steps > 1 else read)
            return steps + len(view.missing)
        self.operations_served += 1
        self._respond(client, request_id, (value,), approximate_size(value))
        return steps

    def _pause(self, client: bytes, read: LongRead) -> None:
        missing = read.view.missing
        if missing:
            read = read._replace(fetches=read.fetches + 1)
        account = self._host.account_of(client)
        request_id = read.request.request_id
        size = PAGE_BYTES + sum(map(len, missing)) if missing else 0  # with its rows so far
        job = Job(Lane.LONG_READ, account, client, request_id, self._continue, read, size)
        if not self._scheduler.has_capacity(job, PAUSED_MAX, PAUSED_PER_CLIENT_MAX):
            self._refuse(client, request_id, ErrorCode.OVERLOADED)
        elif missing:
            self._scheduler.add_after_reading(job, missing)
        else:
            self._scheduler.add(job)

    def _on_rejected(self, client: bytes, read: Operation, error: Rejected) -> tuple[int, int]:
        self._host.audit.on_rejected(client, self._host.user_of(client), read, error.code)
        return error.code, error.limit

    def _respond(self, client: bytes, request_id: int, values: tuple[Any, ...], size: int) -> None:
        replies, budget = self._host.outbox.replies, self._host.response_budget
        revision = self._replica.machine.revision
        if size < LARGE_BYTES:
            replies.append((client, ReadResponse(request_id, revision, 0, values)))
        elif budget.has_capacity(client, size):
            for offset, part, part_size in split_values(values, size):
                response = ReadResponse(request_id, revision, offset, part)
                replies.append((client, budget.reserve(client, response, part_size)))
        else:
            self._refuse(client, request_id, ErrorCode.OVERLOADED)

    def _refuse(self, client: bytes, request_id: int, code: ErrorCode) -> None:
        self._replica.refuse(client, 0, request_id, code)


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


def _missing_pages(cache: PageCache, view: ReadView, request: ReadRequest) -> list[range]:
    """Try a request's reads of single keys, and return what the disk must read for them.

    Reads of ranges need no such trial, because they can pause wherever a page is missing.
    """
    missing: list[range] = []
    missing_bytes = result_bytes = 0
    for operation in _reads_of_one_key(request.operations):
        if not cache.wants_check():
            continue
        read = partial(decode(operation).apply, view)
        try:
            result_bytes += approximate_size(cache.without_waiting(read))
        except NotInMemory as error:
            missing += error.args
            missing_bytes += sum(map(len, error.args))
        except Rejected:
            continue  # the real attempt reports it
        if missing_bytes > FETCH_BYTES_MAX or result_bytes > RESPONSE_BYTES_MAX:
            break
    view.reset_steps()
    return missing


def _reads_of_one_key(operations: Sequence[Operation]) -> Iterator[Operation]:
    for operation in operations:
        spec = COMMANDS.get(operation[OPCODE])
        if operation[OPCODE] == TRANSACTION:
            _, compares, then, otherwise = operation
            for _, _, start, _, _, space in compares:
                yield encode(Lookup(start, space=space))
            yield from _reads_of_one_key((*then, *otherwise))
        elif spec and spec.scope is Scope.KEY:
            yield operation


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


def _with_revision(revision: int, transaction: Sliced[tuple[Any, ...]]) -> Sliced[tuple[Any, ...]]:
    """Prepend the revision that a transaction reads, because the store may advance meanwhile."""
    result = yield from transaction
    return (revision, *result)


def _wire_format(value: Any) -> Any:  # noqa: ANN401 - any command's result
    """Prepend OK to a result that is a tuple, because an error is a tuple with a code first."""
    return (_OK, *value) if isinstance(value, tuple) else value
