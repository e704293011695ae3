"""Finds the keys that an operation touches, for routing in clients and validation in servers."""

from collections.abc import Iterator
from typing import Any, NamedTuple

from ...messages.access import WRITE
from ...messages.client import Operation
from ...messages.errors import ErrorCode
from ...messages.history import KeyRange
from ...messages.regions import Shard, Sharding, contains, intersection
from . import COMMANDS, OPCODE, PART, PART_OPCODES, PUT_MANY, TRANSACTION, decode
from .spec import Kind, Scope, never, opcodes_where

RANGE_OPCODES = opcodes_where(lambda spec: spec.scope is Scope.RANGE)
PLAIN_KEY_OPCODES = opcodes_where(lambda spec: spec.scope is Scope.KEY and spec.needs_pin is never)

_RANGE_WRITES = RANGE_OPCODES & opcodes_where(lambda spec: spec.kind is Kind.WRITE)
_ONE_SHARD_OPCODES = opcodes_where(lambda spec: spec.scope in (Scope.SHARD, Scope.SPACE))
_new: Any = tuple.__new__  # twice as fast as calling a NamedTuple class


class Span(NamedTuple):
    """The keys that one command or compare touches."""

    space: bytes | None  # None for a command about the cluster, such as granting a lease
    keys: KeyRange
    has_lease: bool = False  # it attaches the key to a lease without a pin


def spans_of(operation: Operation) -> Iterator[Span]:
    """Yield the key range that a validated operation touches.

    For a transaction, yield the range of each compare and of each nested operation.
    """
    if operation[OPCODE] in PART_OPCODES:
        operation = operation[PART]
    opcode = operation[OPCODE]
    if opcode == PUT_MANY:
        _, keys, _, space = operation
        yield from [_new(Span, (space or b"", (key, key + b"\0"), False)) for key in keys]
        return
    if opcode == TRANSACTION:
        _, compares, then, otherwise = operation
        yield from [Span(space or b"", (start, end)) for _, _, start, end, _, space in compares]
        for nested in (*then, *otherwise):
            yield from spans_of(nested)
        return
    spec = COMMANDS.get(opcode)
    if spec is None or spec.scope is Scope.CLUSTER:
        yield Span(None, (b"", b""))
    elif spec.scope is not Scope.REGION:
        command: Any = decode(operation)
        for keys in _ranges_of(command, spec.scope):
            yield Span(command.space or b"", keys, spec.needs_pin(command))


def _ranges_of(command: Any, scope: Scope) -> list[KeyRange]:  # noqa: ANN401 - any command
    if scope is Scope.KEY:
        return [(command.key, command.key + b"\0")]
    if scope is Scope.RANGE:
        return [(command.start, command.end)]
    if scope is Scope.PAGE:
        return [(command.start, command.start + b"\0")]
    if scope is Scope.SPACE:
        return [(b"", b"")]
    assert scope is Scope.SHARD, scope
    written = [access.keys for access in command.accesses if access.action == WRITE]
    only_read = [access.keys for access in command.accesses if access.keys not in written]
    return written + only_read


def sharding_error(operation: Operation, space: bytes, sharding: Sharding) -> ErrorCode | None:
    """Return the error code if an operation is not allowed in a sharded space, or else None.

    A lease needs a pin, and all keys of a compaction or a sequence must have the same shard key.
    Being in the same region is not enough, because a later split could separate them.
    """
    shard: KeyRange | None = None
    needs_one_shard = operation[OPCODE] in _ONE_SHARD_OPCODES
    for span in spans_of(operation):
        if span.has_lease:
            return ErrorCode.LEASE_NOT_PINNED
        start, _ = span.keys
        shard = shard or sharding.shard_range(start)
        if span.space != space or (needs_one_shard and not contains(shard, span.keys)):
            return ErrorCode.CROSS_SHARD
    return None


def region_error(operation: Operation, shard: Shard) -> ErrorCode | None:
    """Return the error with which a region must reject an operation, or None if it may run.

    The operation's keys must lie in the region's range, except that a range write need only overlap
    it. Each region can then check the user's permission for the whole range before it deletes its
    own part.
    """
    space, start, end, sharding, _, _ = shard
    opcode = operation[OPCODE]
    if opcode in PLAIN_KEY_OPCODES:  # the common case
        _, key, *_, its_space = operation
        is_inside = its_space == space and start <= key and (not end or key < end)
        return None if is_inside else ErrorCode.WRONG_REGION
    is_inside = all(
        contains((start, end), keys)
        or (opcode in _RANGE_WRITES and intersection((start, end), keys))
        for _, keys, _ in spans_of(operation)
    )
    return sharding_error(operation, space, sharding) or (
        None if is_inside else ErrorCode.WRONG_REGION
    )
