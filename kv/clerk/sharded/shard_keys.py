"""Finds the spaces, ranges and shard keys that an operation uses."""

from collections.abc import Callable, Iterable
from operator import itemgetter

from ....messages.client import Operation
from ....messages.history import KeyRange
from ....messages.regions import Sharding
from ...commands import COMMANDS, OPCODE, OPCODES, SPACE, TRANSACTION, encode
from ...commands.command import Command
from ...commands.spans import spans_of
from ...commands.spec import KEY_FIELDS, Scope, opcodes_where
from ...commands.transaction import COUNT, PINNED_RELATION, UNCHANGED, Transaction

ShardKey = tuple[bytes, bytes | None] | None
"""A space and a shard key in it, or None for all of them.

`(space, None)` stands for those of a space that may yet turn out to be sharded.
"""

ShardingOf = Callable[[bytes], Sharding | None]
"""Returns how a space is sharded, or None if it is not known to be sharded."""

_SPACE_OPCODES = opcodes_where(lambda spec: spec.scope in KEY_FIELDS)
_SPACE = itemgetter(SPACE)


def named_space(operation: Operation) -> bytes | None:
    """Return the name of the first non-default keyspace that an operation uses, or None.

    The operation must already be validated.
    """
    if operation[OPCODE] in _SPACE_OPCODES:
        space: bytes | None = operation[SPACE]
        return space
    if operation[OPCODE] == TRANSACTION:
        _, compares, then, otherwise = operation
        spaces = [*map(_SPACE, compares), *map(named_space, (*then, *otherwise))]
        return next(filter(None, spaces), None)
    return None


def named_spaces(operation: Operation) -> list[bytes]:
    return sorted({span.space for span in spans_of(operation) if span.space})


def keys_of(operation: Operation) -> KeyRange:
    return next(spans_of(operation)).keys


def with_range(operation: Operation, keys: KeyRange) -> Operation:
    opcode, _start, _end, *others = operation
    return opcode, *keys, *others


def is_cross_shard(reads: Iterable[tuple[bytes, KeyRange]], sharding_of: ShardingOf) -> bool:
    """Return whether these `(space, key range)` reads cover more than one shard."""
    shards: set[tuple[bytes, bytes] | None] = set()
    for space, keys in reads:
        sharding = sharding_of(space)
        if sharding is None:
            shards.add(None)
        elif sharding.is_one_shard(keys):
            start, _ = keys
            shards.add((space, sharding.shard_key(start)))
        else:
            return True
    return len(shards) > 1


def shard_keys(operation: Operation, sharding_of: ShardingOf) -> dict[ShardKey, None]:
    """Return the shard keys that an operation uses in named spaces, as an ordered set."""
    keys: dict[ShardKey, None] = {}
    for span in spans_of(operation):
        if not span.space:
            continue
        sharding = sharding_of(span.space)
        shard_key: ShardKey
        if sharding is None:
            shard_key = span.space, None
        elif sharding.is_one_shard(span.keys):
            start, _ = span.keys
            shard_key = span.space, sharding.shard_key(start)
        else:
            shard_key = None  # a range over several shard keys
        keys[shard_key] = None
    return keys


def misuses_revisions(command: Command, sharding_of: ShardingOf) -> bool:
    """Return whether part of a cross-shard transaction works only within one shard."""
    if type(command) is Transaction:
        for compare in command.compares:
            is_unpinned = compare.target == UNCHANGED and compare.relation != PINNED_RELATION
            needs_one_shard = compare.target == COUNT or is_unpinned
            keys = compare.start, compare.end
            if needs_one_shard and is_cross_shard([(compare.space or b"", keys)], sharding_of):
                return True
        nested = *command.then, *command.otherwise
        return any(misuses_revisions(each, sharding_of) for each in nested)
    spec = COMMANDS[OPCODES[type(command)]]
    if spec.scope is Scope.SHARD or spec.needs_common_revision(command):
        spans = spans_of(encode(command))
        if is_cross_shard([(span.space or b"", span.keys) for span in spans], sharding_of):
            return True
    space = getattr(command, "space", None)
    revision = getattr(command, "revision", 0)
    return bool(revision and space and sharding_of(space))
