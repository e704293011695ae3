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
from ..commands import OPCODE, OPCODES, TRANSACTION, decode
from ..commands.command import Bound, Command
from ..commands.leases import ALL_KEYS, UNSHARDED_KEYS, TimeToLive
from ..commands.pins import ListPinned
from ..commands.scan import (
    KEYS_ONLY,
    PAGE_KEYS,
    REVERSE,
    SORT_BITS,
    SORT_OPTIONS,
    Scan,
    without_values,
)
from ..commands.transaction import Transaction
from ..commands.watch import Changes
from .op import Request
from .outcomes import Token

FollowUpReads = Generator[Command, Any, Any]
"""A generator that fetches the missing parts of a result, and returns the complete result.

It yields read commands. The caller runs each command and sends its result to the generator.
"""

PARTIAL_OPCODES = frozenset({TRANSACTION, OPCODES[Scan], OPCODES[Changes], OPCODES[TimeToLive]})
"""The operations whose results may be incomplete."""


class PartialRequest(Request[Any]):
    """A request to the default space whose `parse` gets the server's first result as it is.

    Its caller fetches the rest, and so decides how much to hold in memory. Only the async client
    supports it.
    """

    __slots__ = ()


class PartialToken(tuple[Any, ...]):
    """The token of a `PartialRequest`."""

    __slots__ = ()


class FollowedCall(Struct):
    """A call whose result may not fit in one response, and the reads that fetch the rest."""

    token: Token
    operation: Operation
    consistency: int  # for the follow-up reads
    deadline: float
    idle_timeout_s: float  # if set, each follow-up read gets this much time
    region: int
    is_read: bool = False
    reads: FollowUpReads | None = None  # set once the first result has arrived
    revision: int = 0  # of the first result


def is_complete(operation: Operation, result: Any) -> bool:  # noqa: ANN401 - any command's result
    """Return whether the server returned the whole result, so that no more reads are needed.

    A result that is too large for one response is returned only in part.
    """
    opcode = operation[OPCODE]
    if opcode == TRANSACTION:
        succeeded, results, *deferred = result
        _, _, then, otherwise = operation
        return not deferred and all(map(is_complete, then if succeeded else otherwise, results))
    if opcode not in PARTIAL_OPCODES or result is None:
        return True
    command = decode(operation)
    if isinstance(command, Scan):
        _, next_key, _, _ = result
        return not (next_key and command.options & SORT_BITS)
    *_, continues_at = result
    return not continues_at


def follow_up(operation: Operation, result: Any) -> FollowUpReads:  # noqa: ANN401
    """Read the remaining pages of a result that was too large for one response."""
    return _complete(decode(operation), result)


def _complete(command: Command, result: Any) -> FollowUpReads:  # noqa: ANN401
    if isinstance(command, Transaction):
        return (yield from _complete_transaction(command, result))
    if isinstance(command, Scan) and command.options & SORT_BITS:
        revision, next_key, _, offset = result
        if next_key:
            return (yield from _sort_locally(command._replace(revision=revision, offset=offset)))
    if isinstance(command, Changes):
        return (yield from _complete_revision(command, result))
    if isinstance(command, TimeToLive) and result is not None:
        return (yield from _complete_lease_keys(command, result))
    return result


def _complete_transaction(transaction: Transaction, result: tuple[Any, ...]) -> FollowUpReads:
    succeeded, partial_results, *deferred = result
    commands: list[Any] = list(transaction.then if succeeded else transaction.otherwise)
    results = list(partial_results)
    for index, revision, offset in deferred[0] if deferred else ():
        results[index] = yield commands[index]._replace(revision=revision, offset=offset)
    for index, command in enumerate(commands):
        # Keys that were read from other regions now would not be part of the transaction.
        read = (
            command._replace(with_keys=UNSHARDED_KEYS) if type(command) is TimeToLive else command
        )
        results[index] = yield from _complete(read, results[index])
    return succeeded, tuple(results)


def _sort_locally(sort: Scan) -> FollowUpReads:
    is_by_key = sort.options & SORT_BITS == SORT_OPTIONS["key"]
    options = sort.options & REVERSE if is_by_key else 0
    if not sort.options & SORT_OPTIONS["value"]:
        options |= sort.options & KEYS_ONLY
    scan = sort._replace(limit=PAGE_KEYS, options=options)
    selected: list[Row] = []
    while True:
        _, next_key, rows, _ = yield scan
        selected += rows
        if not next_key or (is_by_key and len(selected) >= sort.limit):
            break
        if len(selected) > 2 * sort.limit:
            selected = sort.first_in_order(selected)
        if options & REVERSE:
            scan = scan._replace(end=next_key + b"\0")
        else:
            scan = scan._replace(start=next_key)
    selected = sort.first_in_order(selected)
    if sort.options & KEYS_ONLY:
        selected = without_values(selected)
    return sort.revision, b"", tuple(selected), sort.offset


def _complete_revision(changes: Changes, result: tuple[Any, ...]) -> FollowUpReads:
    rows: list[Row] = []
    previous: list[Row | None] = []
    while True:
        revision, page_rows, page_previous, offset = result
        rows += page_rows
        previous += page_previous
        if not offset:
            return revision, tuple(rows), tuple(previous), 0
        result = yield changes._replace(after=revision, offset=offset)


def _complete_lease_keys(read: TimeToLive, result: tuple[Any, ...]) -> FollowUpReads:
    keys: list[tuple[bytes, bytes]] = []
    while result is not None:  # None if the lease has expired meanwhile
        ttl_ms, remaining_ms, page, next_page, *sharded = result
        keys += page
        for space, first, end, pin in sharded[0] if sharded and read.with_keys == ALL_KEYS else ():
            start = first
            while start:
                page, start = yield ListPinned(start, end, read.lease, pin, space)
                keys += [(space, key) for key in page]
        if not next_page:
            return ttl_ms, remaining_ms, tuple(keys), ()
        space_id, start = next_page
        result = yield read._replace(space_id=space_id, start=Bound(start))
    return None
