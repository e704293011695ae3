"""Finds the keys that an operation touches, for routing in clients and validation in servers."""

from collections.abc import Iterator
from typing import NamedTuple

from ...messages.client import Operation
from ...messages.errors import ErrorCode
from ...messages.history import KeyRange
from ...messages.regions import Shard, Sharding, contains, intersection
from . import COMMANDS, OPCODES, TRANSACTION
from .command import Noop
from .compact import Compact
from .delete import DeleteRange
from .put import PutWithOptions
from .scan import Count, Scan
from .ttl import Clock
from .watch import Changes

RANGE_OPCODES = frozenset(OPCODES[command] for command in (DeleteRange, Scan, Count, Changes))
SINGLE_KEY_OPCODES = frozenset(opcode for opcode, spec in COMMANDS.items() if spec.single_key)
COMPACT = OPCODES[Compact]

_KEYLESS_OPCODES = OPCODES[Noop], OPCODES[Clock]
_PUT_WITH_OPTIONS, _DELETE_RANGE = OPCODES[PutWithOptions], OPCODES[DeleteRange]
_LEASE_FIELD = 1 + PutWithOptions._fields.index("lease")


class Span(NamedTuple):
    """The keys that one command or compare touches."""

    space: bytes | None  # None for a command about the cluster, such as granting a lease
    keys: KeyRange
    has_lease: bool = False  # it attaches the key to a lease


def spans_of(operation: Operation) -> Iterator[Span]:
    """Yield the key range that a validated operation touches.

    For a transaction, yield the range of each compare and of each nested operation.
    """
    opcode = operation[0]
    if opcode in SINGLE_KEY_OPCODES:
        has_lease = opcode == _PUT_WITH_OPTIONS and operation[_LEASE_FIELD] != 0
        yield Span(operation[-1] or b"", (operation[1], operation[1] + b"\0"), has_lease)
    elif opcode in RANGE_OPCODES:
        yield Span(operation[-1] or b"", (operation[1], operation[2]))
    elif opcode == COMPACT:
        yield Span(operation[-1] or b"", (b"", b""))
    elif opcode == TRANSACTION:
        _, compares, then, otherwise = operation
        for _, _, start, end, _, space in compares:
            yield Span(space or b"", (start, end))
        for nested in (*then, *otherwise):
            yield from spans_of(nested)
    elif opcode not in _KEYLESS_OPCODES:
        yield Span(None, (b"", b""))


def sharding_error(operation: Operation, space: bytes, sharding: Sharding) -> ErrorCode | None:
    """Return the error code if an operation is not allowed in a sharded space, or else None.

    Leases are not allowed, and all keys of a transaction must have the same shard key (key prefix).
    Being in the same region is not enough, because a later split could separate them.
    """
    shard: KeyRange | None = None
    needs_one_shard = operation[0] in (TRANSACTION, COMPACT)
    for span in spans_of(operation):
        if span.has_lease:
            return ErrorCode.LEASE_UNSUPPORTED
        shard = shard or sharding.shard_range(span.keys[0])
        if span.space != space or (needs_one_shard and not contains(shard, span.keys)):
            return ErrorCode.CROSS_SHARD
    return None


def region_error(operation: Operation, shard: Shard) -> ErrorCode | None:
    """Return the error with which a region must reject an operation, or None if it may run.

    The operation's keys must lie in the region's range, except that a DeleteRange need only overlap
    it. Each region can then check the user's permission for the whole range before it deletes its
    own part.
    """
    space, start, end, sharding, _ = shard
    if operation[0] in SINGLE_KEY_OPCODES and operation[0] != _PUT_WITH_OPTIONS:  # the common case
        key = operation[1]
        is_inside = operation[-1] == space and start <= key and (not end or key < end)
        return None if is_inside else ErrorCode.WRONG_REGION
    is_inside = all(contains((start, end), span.keys) for span in spans_of(operation))
    if operation[0] == _DELETE_RANGE and intersection((start, end), operation[1:3]):
        is_inside = True
    return sharding_error(operation, space, sharding) or (
        None if is_inside else ErrorCode.WRONG_REGION
    )
