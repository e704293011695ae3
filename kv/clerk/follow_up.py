"""Completes results that a server returned only in part, so that callers see no size limits.

A response has a bounded size. When a result is larger, the client fetches the rest:

- A large read in a transaction returns only the revision that it saw, and is repeated at that
  revision.
- A range that is too large for the server to sort is read in pages and sorted here.
- The events of a large revision, and the keys of a large lease, are read in pages.
- A lease's keys in sharded spaces are read from their regions.
"""

from collections.abc import Generator
from typing import Any

from msgspec import Struct

from ...messages.client import Operation
from ...messages.history import Row
from ..commands import OPCODE, OPCODES, TRANSACTION, decode, encode
from ..commands.command import Bound, Command, Name
from ..commands.leases import ALL_KEYS, UNSHARDED_KEYS, LeasePage, PinnedRange, TimeToLive
from ..commands.pins import ListPinned, PinnedPage
from ..commands.scan import (
    KEYS_ONLY,
    PAGE_KEYS,
    REVERSE,
    SORT_BITS,
    SORT_OPTIONS,
    Scan,
    ScanResult,
    without_values,
)
from ..commands.transaction import BranchResult, Transaction
from ..commands.watch import Changes, ChangesResult
from .op import Request
from .outcomes import Ok, Outcome, Token, Unknown
from .reads import ReadCall

type FollowUpReads[T] = Generator[Command, Any, T]
"""A generator that fetches the missing parts of a result, and returns the complete one, a T.

It yields read commands. The caller runs each command and sends its result to the generator.
"""

PARTIAL_OPCODES = frozenset({TRANSACTION, OPCODES[Scan], OPCODES[Changes], OPCODES[TimeToLive]})
"""The operations whose results may be incomplete."""


class PartialRequest(Request[Any]):
    """A request to the default space whose `parse` gets the server's first result as it is.

    Its caller fetches the rest, and so decides how much to hold in memory.
    """

    __slots__ = ()


class PartialCall(Struct):
    """Wraps the token of a `PartialRequest`, so that the core does not follow it up."""

    token: Token


class FollowedCall(Struct):
    """A call whose result may not fit in one response, and the reads that fetch the rest."""

    token: Token
    operation: Operation
    consistency: int  # for the follow-up reads
    deadline: float
    idle_timeout_s: float  # if set, each follow-up read gets this much time
    region: int
    is_read: bool = False
    reads: FollowUpReads[object] | None = None  # set once the first result has arrived
    revision: int = 0  # of the first result

    def on_outcome(self, outcome: Outcome, now: float) -> Outcome | ReadCall:
        """Handle one part of the result. Return the next read to send, or the call's outcome."""
        if not isinstance(outcome, Ok):
            # If the results of a transaction cannot be fetched, it has still been applied.
            is_applied = self.reads is not None and not self.is_read
            return Unknown(outcome.code) if is_applied else outcome
        if self.reads is None and is_complete(self.operation, outcome.value):
            return outcome
        try:
            if self.reads is None:
                self.revision = outcome.revision
                self.reads = follow_up(decode(self.operation), outcome.value)
                command = next(self.reads)
            else:
                command = self.reads.send(outcome.value)
        except StopIteration as end:
            return Ok(end.value, self.revision)
        deadline = now + self.idle_timeout_s if self.idle_timeout_s else self.deadline
        # A new call for each part, or a late response for the previous part would complete it.
        return ReadCall(self, encode(command), deadline, self.idle_timeout_s)


def is_complete(operation: Operation, result: object) -> bool:
    """Return whether the server returned the whole result, so that no more reads are needed."""
    if operation[OPCODE] not in PARTIAL_OPCODES:
        return True
    if type(result) is BranchResult:
        _opcode, _compares, then, otherwise = operation
        branch = then if result.succeeded else otherwise
        return not result.deferred and all(map(is_complete, branch, result.results))
    if isinstance(result, ScanResult) and result.next_key:
        scan = decode(operation)
        assert isinstance(scan, Scan)
        return not scan.is_sort  # any other scan asks for only one page
    if isinstance(result, ChangesResult):
        return not result.offset
    if isinstance(result, LeasePage):
        return not (result.next_page or result.pinned)
    return True


def follow_up(command: Command, result: object) -> FollowUpReads[object]:
    """Read whatever a command's result lacks, and return the complete result."""
    if isinstance(command, Transaction) and isinstance(result, BranchResult):
        return (yield from _complete_transaction(command, result))
    if isinstance(command, Scan) and isinstance(result, ScanResult):
        return (yield from _complete_sort(command, result))
    if isinstance(command, Changes) and isinstance(result, ChangesResult):
        return (yield from _complete_revision(command, result))
    if isinstance(command, TimeToLive) and isinstance(result, LeasePage):
        return (yield from _complete_lease_keys(command, result))
    return result


def _complete_transaction(
    transaction: Transaction, branch: BranchResult
) -> FollowUpReads[BranchResult]:
    commands = transaction.then if branch.succeeded else transaction.otherwise
    results = list(branch.results)
    for deferred in branch.deferred:
        results[deferred.position] = yield deferred.repeat(commands[deferred.position])
    for position, command in enumerate(commands):
        results[position] = yield from follow_up(_within_region(command), results[position])
    return BranchResult(branch.succeeded, tuple(results))


def _within_region(command: Command) -> Command:
    """Keys that were read from other regions now would not be part of the transaction."""
    if isinstance(command, TimeToLive):
        return command._replace(with_keys=UNSHARDED_KEYS)
    return command


def _complete_sort(sort: Scan, result: ScanResult) -> FollowUpReads[ScanResult]:
    """If the server has refused to sort a range, read it in key order and sort it here."""
    if not (sort.is_sort and result.next_key):
        return result
    is_by_key = sort.options & SORT_BITS == SORT_OPTIONS["key"]
    options = sort.options & REVERSE if is_by_key else 0
    if not sort.options & SORT_OPTIONS["value"]:
        options |= sort.options & KEYS_ONLY
    scan = sort._replace(
        revision=result.revision, offset=result.offset, limit=PAGE_KEYS, options=options
    )
    selected: list[Row] = []
    while True:
        page: ScanResult = yield scan
        selected += page.rows
        if not page.next_key or (is_by_key and len(selected) >= sort.limit):
            break
        if len(selected) > 2 * sort.limit:  # bounds the memory, without sorting after each page
            selected = sort.first_in_order(selected)
        if scan.is_reverse:
            scan = scan._replace(end=Bound(page.next_key + b"\0"))
        else:
            scan = scan._replace(start=Bound(page.next_key))
    selected = sort.first_in_order(selected)
    if sort.options & KEYS_ONLY:
        selected = without_values(selected)
    return result._replace(next_key=b"", rows=tuple(selected))


def _complete_revision(changes: Changes, page: ChangesResult) -> FollowUpReads[ChangesResult]:
    rows = list(page.rows)
    previous = list(page.previous)
    while page.offset:
        next_page: ChangesResult = yield changes._replace(after=page.revision, offset=page.offset)
        page = next_page
        rows += page.rows
        previous += page.previous
    return ChangesResult(page.revision, tuple(rows), tuple(previous))


def _complete_lease_keys(read: TimeToLive, page: LeasePage) -> FollowUpReads[LeasePage | None]:
    keys = list(page.keys)
    while cursor := page.next_page:
        next_read = read._replace(space_id=cursor.space_id, start=Bound(cursor.start))
        next_page: LeasePage | None = yield next_read
        if next_page is None:  # the lease has expired meanwhile
            return None
        page = next_page
        keys += page.keys
    if read.with_keys == ALL_KEYS:
        for pinned in page.pinned:
            found = yield from _list_pinned(read.lease, pinned)
            keys += [(pinned.space, key) for key in found]
    return LeasePage(page.ttl_ms, page.remaining_ms, tuple(keys))


def _list_pinned(lease: int, pinned: PinnedRange) -> FollowUpReads[list[bytes]]:
    keys: list[bytes] = []
    read = ListPinned(Bound(pinned.start), Bound(pinned.end), lease, pinned.pin, Name(pinned.space))
    while read.start:
        page: PinnedPage = yield read
        keys += page.keys
        read = read._replace(start=Bound(page.next_key))
    return keys
