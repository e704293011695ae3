"""The commands that clients can run, and their conversion to and from operations.

Read delete.py first, for two small commands. spec.py defines what a command declares, and
command.py what it runs against.

On the wire and in the log, a command is an *operation*: the plain tuple `(opcode, *fields)`.
docs/internals/adding-an-operation.md explains how to add one.
"""

from collections.abc import Callable, Iterator
from itertools import repeat, starmap
from operator import itemgetter
from typing import Any

from ...messages.client import Operation
from ...messages.payload import UnsupportedFeatureLevel

# Importing a module registers the commands that it declares.
from . import (  # noqa: F401
    alarms,
    audit,
    backups,
    compact,
    delete,
    get,
    imports,
    increment,
    leases,
    members,
    noop,
    pins,
    put,
    regions,
    scan,
    sequences,
    spaces,
    transaction,
    ttl,
    two_phase,
    watch,
)
from .command import Command
from .put import Put
from .spec import COMMANDS as COMMANDS
from .spec import OPCODES as OPCODES
from .spec import Cost, Kind, Scope, Spec, opcodes_where
from .transaction import UNCHANGED, BranchResult, Compare, DeferredRead, PutMany, Transaction
from .two_phase import Decide, Prepare

FEATURE_LEVEL = 1
"""The highest feature level this version supports. New commands or semantics raise it."""

OPCODE, SUBJECT, SPACE = 0, 1, -1
"""The indexes of the fields that route an operation. `decode` names all of them.

The subject is a single-key command's key, or the leases of a renewal. A command that takes a space
has it last.
"""


LARGE_RESULTS_MAX = 16

LIGHT_TXN_SIZE_MAX = 8
"""A transaction is heavy if it has more compares and commands than this, or touches a range."""


PUT, PUT_MANY, TRANSACTION = OPCODES[Put], OPCODES[PutMany], OPCODES[Transaction]

TRANSACTION_OPCODES = frozenset({TRANSACTION, PUT_MANY})
"""Both forms of a transaction. `long_form` returns the fields of either."""

PART_OPCODES = opcodes_where(lambda spec: spec.scope is Scope.NESTED) - {TRANSACTION}
"""The commands whose last field, at the index PART, is a transaction."""

PART = -1
TWO_PHASE_OPCODES = opcodes_where(lambda spec: spec.is_two_phase)


def _history_getter(command: type[Any]) -> Callable[[Operation], tuple[int, int]]:
    return itemgetter(1 + command._fields.index("revision"), 1 + command._fields.index("offset"))


_HISTORY_FIELDS = {
    opcode: _history_getter(spec.command) for opcode, spec in COMMANDS.items() if spec.reads_history
}
"""Gets those two fields from an operation. Every read needs them, and decoding it takes longer."""

_PLAIN_RESULTS = frozenset({bool, int, bytes, type(None)})

_new: Any = tuple.__new__  # three times as fast as calling a NamedTuple class


def encode(command: Command) -> Operation:
    """Convert a command object to an operation: the tuple form that is sent and logged."""
    if type(command) is Prepare or type(command) is Decide:
        return OPCODES[type(command)], *command[:PART], encode(command.part)
    if type(command) is not Transaction:
        return OPCODES[type(command)], *command
    compares, then, otherwise = command
    branches = tuple(map(encode, then)), tuple(map(encode, otherwise))
    return TRANSACTION, tuple(map(tuple, compares)), *branches


def decode(operation: Operation) -> Command:
    """Convert an operation (a validated tuple that starts with an opcode) to a command object.

    A `PutMany` becomes the `Transaction` that it stands for.

    Raises:
        UnsupportedFeatureLevel: Only a newer version knows the opcode.
    """
    opcode = operation[OPCODE]
    if opcode == TRANSACTION:
        _, compares, then, otherwise = operation
        branches = tuple(map(decode, then)), tuple(map(decode, otherwise))
        return Transaction(tuple([_new(Compare, compare) for compare in compares]), *branches)
    if opcode == PUT_MANY:
        return PutMany(*operation[1:]).as_transaction()
    if opcode not in COMMANDS:
        raise UnsupportedFeatureLevel(f"unknown opcode {opcode}; upgrade this node")
    if opcode in PART_OPCODES:
        operation = *operation[:PART], decode(operation[PART])
    command: Command = _new(COMMANDS[opcode].command, operation[1:])
    return command


def long_form(operation: Operation) -> Operation:
    """Return either form of a transaction as `(TRANSACTION, compares, then, otherwise)`."""
    if operation[OPCODE] == TRANSACTION:
        return operation
    _, keys, values, space = operation
    return TRANSACTION, (), tuple(zip(repeat(PUT), keys, values, repeat(space))), ()


def decode_result(operation: Operation, result: object) -> object:
    """Convert an operation's result from its wire form to the type that its command declares.

    Raises:
        TypeError, ValueError: The result has another layout.
    """
    if not isinstance(result, tuple):
        return result
    if operation[OPCODE] not in TRANSACTION_OPCODES:
        convert = COMMANDS[operation[OPCODE]].decode_result
        return convert(result) if convert else result
    succeeded, results, *optional = result
    deferred = tuple(map(DeferredRead._make, *optional)) if optional else ()
    if not _PLAIN_RESULTS.issuperset(map(type, results)):
        _, _, then, otherwise = long_form(operation)
        pairs = zip(then if succeeded else otherwise, results, strict=True)
        results = tuple(starmap(decode_result, pairs))
    return _new(BranchResult, (succeeded, results, deferred))


def is_write(operation: Operation) -> bool:
    """Return whether the operation is a write, which must be replicated through the Raft log."""
    return COMMANDS[operation[OPCODE]].kind is Kind.WRITE


def is_internal(operation: Operation) -> bool:
    """Return whether a validated write is, or contains, a command that only nodes may propose."""
    for each in operations_in(operation):
        if COMMANDS[each[OPCODE]].is_internal(decode(each)):
            return True
    return False


def is_read_only(command: Command) -> bool:
    """Return whether a command is a read, or a transaction that has only reads in all branches."""
    if type(command) is Transaction:
        return all(map(is_read_only, (*command.then, *command.otherwise)))
    return COMMANDS[OPCODES[type(command)]].kind is Kind.READ


def revision_of(read: Operation) -> int:
    """Return the newest revision that a validated read needs, or 0 if it reads the current state.

    This is normally the read's `revision`. A read with a nonzero `offset` also sees the first
    `offset` changes of `revision + 1`, so it needs that revision.
    """
    if read[OPCODE] not in _HISTORY_FIELDS:
        return 0
    revision, offset = _HISTORY_FIELDS[read[OPCODE]](read)
    return revision + bool(offset) if revision else 0


def specs_in(operation: Operation) -> Iterator[Spec]:
    """Yield the spec (static metadata) of the operation's command.

    For a transaction, yield the spec of each command in both branches instead.
    """
    return (COMMANDS[each[OPCODE]] for each in operations_in(operation))


def operations_in(operation: Operation) -> Iterator[Operation]:
    """Yield the operation itself or, for a transaction, those in both of its branches."""
    if operation[OPCODE] in PART_OPCODES:
        operation = operation[PART]
    if operation[OPCODE] not in TRANSACTION_OPCODES:
        yield operation
        return
    _, _, then, otherwise = long_form(operation)
    for nested in (*then, *otherwise):
        yield from operations_in(nested)


def cost_of(operation: Operation) -> Cost:
    """Return an operation's cost class, which limits how many of them a request may contain.

    The operation must have been validated. A read with an unknown opcode counts as LIGHT.
    """
    if operation[OPCODE] == PUT_MANY:
        operation = long_form(operation)
    if operation[OPCODE] != TRANSACTION:
        spec = COMMANDS.get(operation[OPCODE])
        return spec.cost if spec else Cost.LIGHT
    _, compares, then, otherwise = operation
    if len(compares) + len(then) + len(otherwise) > LIGHT_TXN_SIZE_MAX:
        return Cost.HEAVY
    for target, _, start, end, _, _ in compares:
        if target == UNCHANGED or end != start + b"\0":
            return Cost.HEAVY
    cost = Cost.LIGHT
    for nested in (*then, *otherwise):
        spec = COMMANDS[nested[OPCODE]]
        if spec.scope is not Scope.KEY:
            return Cost.HEAVY
        if spec.kind is Kind.READ:
            cost = Cost.LARGE_RESULT
    return cost
