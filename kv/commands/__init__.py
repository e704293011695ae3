"""What clients can ask for: one file an operation, and here the numbers that they have in bytes.

docs/adding-an-operation.md tells how to add one.
"""

from typing import Any

from ...messages.client import Operation
from ...messages.meta import DEFAULT_SPACE
from ...messages.payload import UnsupportedFeatureLevel
from .command import HEAVY, LONG, READ, Command, Noop, make, of_one_key
from .compact import Compact, RaiseRevision
from .delete import Delete, DeleteRange
from .get import Get, Lookup
from .increment import Increment
from .leases import Grant, ListLeases, PutLeased, Renew, Revoke, TimeToLive
from .members import Lead, RemoveMember, SetLearner, SetMember
from .put import Append, Put
from .scan import Count, Scan
from .spaces import CreateSpace, DropSpace, InSpace, ListSpaces
from .transaction import Transaction, are_light
from .watch import Changes

LEVEL = 2
"""The feature level that this program knows; a new operation or outcome raises it."""

LIGHT = 16
"""The number of a light transaction; LONG is added if it may return values."""

IN_SPACE = 31
"""The number of InSpace; HEAVY, LONG and READ are added if the operation inside has them."""

CHANGES = READ + HEAVY + 2
"""The read that may wait for its answer."""

OPERATIONS: dict[int, type[Command]] = {
    0: Noop,
    1: Put,
    2: Append,
    3: Delete,
    4: Increment,
    5: Compact,
    6: CreateSpace,
    7: DropSpace,
    8: Grant,
    9: Renew,
    10: PutLeased,
    11: SetMember,
    12: RemoveMember,
    13: Lead,
    14: RaiseRevision,
    15: SetLearner,
    LIGHT: Transaction,
    IN_SPACE: InSpace,
    HEAVY + 0: DeleteRange,
    HEAVY + 1: Transaction,
    HEAVY + 2: Revoke,
    HEAVY + IN_SPACE: InSpace,
    LONG + LIGHT: Transaction,
    LONG + IN_SPACE: InSpace,
    READ + 0: Get,
    READ + 1: Lookup,
    READ + 2: ListSpaces,
    READ + 3: TimeToLive,
    READ + IN_SPACE: InSpace,
    READ + HEAVY + 0: Scan,
    READ + HEAVY + 1: Count,
    CHANGES: Changes,
    READ + HEAVY + 3: ListLeases,
    READ + HEAVY + IN_SPACE: InSpace,
}
"""By their numbers on wire and in the log: append, never renumber."""

WRITES = {number: command for number, command in OPERATIONS.items() if not number & READ}
"""Replicated operations."""

READS = {number: command for number, command in OPERATIONS.items() if number & READ}
"""Those that change nothing, and are answered without the log."""

SINCE: dict[int, int] = {}
"""The feature levels of those that came after the first."""

ON_FULL_DISK = {
    Noop,
    Delete,
    DeleteRange,
    Compact,
    DropSpace,
    Revoke,
    SetMember,
    SetLearner,
    RemoveMember,
    Lead,
}
"""The operations that a full disk accepts: they make room, or an operator needs them for that."""

_NUMBERS = {command: number for number, command in OPERATIONS.items()}
_OF_ONE_KEY = of_one_key(OPERATIONS)
_LIGHT_WRITES = _OF_ONE_KEY & WRITES.keys()


def command_of(known: dict[int, type[Command]], number: int) -> type[Command]:
    """The operation of that number; TooNew if only a later version knows it."""
    if number not in known:
        raise UnsupportedFeatureLevel(
            f"the log holds operation {number}, which this program does not know"
        )
    return known[number]


def level_of(operation: Operation) -> int:
    """The feature level that a node needs to execute this with all its parts."""
    number, *fields = operation
    parts = getattr(make(OPERATIONS[number], fields), "parts", ())
    return max([SINCE.get(number, 1), *map(level_of, parts)])


def written_key(
    operation: Operation, space: bytes = DEFAULT_SPACE.name
) -> tuple[bytes, bytes] | None:
    """The space and the key, if this is a write of one key; else only its execution can tell."""
    command: Any = make(OPERATIONS[operation[0]], operation[1:])
    if type(command) is InSpace:
        return written_key(command.operation, command.name)
    return (space, command.key) if operation[0] in _LIGHT_WRITES else None


def fits_reserve(operation: Operation) -> bool:
    """Whether a full disk takes this with all its parts."""
    number, *fields = operation
    command = OPERATIONS[number]
    parts = getattr(make(command, fields), "parts", None)
    if parts is not None:
        return all(map(fits_reserve, parts))
    return bool(number & READ) or command in ON_FULL_DISK


def encode(command: Any) -> tuple[Any, ...]:  # noqa: ANN401 - an instance of one of the above
    """The command as it travels: its number and its fields."""
    if type(command) is InSpace:
        operation = encode(command.operation)
        return operation[0] & (HEAVY | LONG | READ) | IN_SPACE, command.name, operation
    if type(command) is Transaction:
        compares, then, otherwise = command
        return _transaction(
            tuple(map(tuple, compares)), tuple(map(encode, then)), tuple(map(encode, otherwise))
        )
    return _NUMBERS[type(command)], *command


def _transaction(*fields: tuple[Any, ...]) -> Operation:
    """Build a transaction: a light one if possible, and a long one only if it reads."""
    compares, then, otherwise = fields
    numbers = {number for number, *_ in then + otherwise}
    if not (numbers <= _OF_ONE_KEY and are_light(compares, len(then) + len(otherwise))):
        return HEAVY + 1, *fields
    return LIGHT if numbers <= _LIGHT_WRITES else LONG + LIGHT, *fields
