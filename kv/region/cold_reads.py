"""Keeps a read whose data is not in memory from blocking the thread (decision 0102).

On a cold node, a request's reads of single keys are first tried without touching the disk. If pages
are missing, the request returns to the scheduler until the `DiskQueue` has read them.
"""

from collections.abc import Iterator, Sequence
from functools import partial

from msgspec.structs import replace

from ...messages.client import Operation, ReadRequest
from ...messages.history import NotInMemory
from ..commands import COMMANDS, OPCODE, TRANSACTION, decode, encode
from ..commands.command import Rejected, approximate_size
from ..commands.get import Lookup
from ..commands.spec import Scope
from ..state.view import ReadView
from .disk_queue import PageCache
from .scheduler import OPERATION_STEPS, Job, ReadScheduler
from .shared import RESPONSE_BYTES_MAX

FETCH_BYTES_MAX = 4_194_304
"""A request stops looking for further missing pages once it has found this many bytes."""

FETCHES_MAX = 16
"""A read that has fetched pages this often without progress waits for them on the thread instead.

It therefore ends even if its pages are evicted as fast as they are read, or cannot be read.
"""


def postpone_if_cold(job: Job, view: ReadView, cache: PageCache, scheduler: ReadScheduler) -> int:
    """Queue a read request again if it needs the disk, and return the work done. Else return 0."""
    missing = _missing_pages(cache, view, job.subject) if job.fetches < FETCHES_MAX else []
    if not missing:
        return 0
    size = job.size - sum(map(len, job.missing)) + sum(map(len, missing))
    scheduler.add_again(replace(job, size=size, missing=missing, fetches=job.fetches + 1))
    return OPERATION_STEPS * len(job.subject.operations) + len(missing)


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
