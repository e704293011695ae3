"""Finds the keys that an operation touches, for routing in clients and validation in servers."""

from collections.abc import Iterator
from typing import Any, NamedTuple

from ...messages.client import Operation
from ...messages.errors import ErrorCode
from ...messages.history import KeyRange
from ...messages.regions import Shard, Sharding, contains, intersection
from . import COMMANDS, OPCODE, OPCODES, PART, PART_OPCODES, TRANSACTION, decode
from .backups import Cut
from .command import Noop
from .compact import Compact
from .delete import DeleteRange
from .pins import ListPinned
from .put import PutWithOptions
from .scan import Count, Scan
from .sequences import SEQUENCE_COMMANDS
from .ttl import Clock, WallClock
from .two_phase import Finish, GetEpoch, GetFinished
from .watch import Changes

RANGE_OPCODES = frozenset(OPCODES[command] for command in (DeleteRange, Scan, Count, Changes, Cut))
SINGLE_KEY_OPCODES = frozenset(opcode for opcode, spec in COMMANDS.items() if spec.single_key)
SEQUENCE_OPCODES = frozenset(OPCODES[command] for command in SEQUENCE_COMMANDS)
COMPACT = OPCODES[Compact]
LIST_PINNED = OPCODES[ListPinned]

_KEYLESS_OPCODES = {
    OPCODES[each] for each in (Noop, Clock, WallClock, Finish, GetEpoch, GetFinished)
}
_PUT_WITH_OPTIONS, _DELETE_RANGE = OPCODES[PutWithOptions], OPCODES[DeleteRange]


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
    if opcode == TRANSACTION:
        _, compares, then, otherwise = operation
        yield from [Span(space or b"", (start, end)) for _, _, start, end, _, space in compares]
        for nested in (*then, *otherwise):
            yield from spans_of(nested)
        return
    command: Any = decode(operation) if opcode in COMMANDS else None
    if opcode in SINGLE_KEY_OPCODES:
        has_lease = opcode == _PUT_WITH_OPTIONS and command.lease != 0
        yield Span(command.space or b"", (command.key, command.key + b"\0"), has_lease)
    elif opcode in RANGE_OPCODES:
        yield Span(command.space or b"", (command.start, command.end))
    elif opcode in SEQUENCE_OPCODES:
        yield from [Span(command.space or b"", keys) for keys, _ in command.accesses]
    elif opcode == LIST_PINNED:
        yield Span(command.space or b"", (command.start, command.start + b"\0"))
    elif opcode == COMPACT:
        yield Span(command.space or b"", (b"", b""))
    elif opcode not in _KEYLESS_OPCODES:
        yield Span(None, (b"", b""))


def sharding_error(operation: Operation, space: bytes, sharding: Sharding) -> ErrorCode | None:
    """Return the error code if an operation is not allowed in a sharded space, or else None.

    A lease needs a pin, and all keys of a compaction or a sequence must have the same shard key.
    Being in the same region is not enough, because a later split could separate them.
    """
    shard: KeyRange | None = None
    needs_one_shard = operation[OPCODE] == COMPACT or operation[OPCODE] in SEQUENCE_OPCODES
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

    The operation's keys must lie in the region's range, except that a DeleteRange need only overlap
    it. Each region can then check the user's permission for the whole range before it deletes its
    own part.
    """
    space, start, end, sharding, _, _ = shard
    opcode = operation[OPCODE]
    if opcode in SINGLE_KEY_OPCODES and opcode != _PUT_WITH_OPTIONS:  # the common case
        _, key, *_, its_space = operation
        is_inside = its_space == space and start <= key and (not end or key < end)
        return None if is_inside else ErrorCode.WRONG_REGION
    is_inside = all(
        contains((start, end), keys)
        or (opcode == _DELETE_RANGE and intersection((start, end), keys))
        for _, keys, _ in spans_of(operation)
    )
    return sharding_error(operation, space, sharding) or (
        None if is_inside else ErrorCode.WRONG_REGION
    )
