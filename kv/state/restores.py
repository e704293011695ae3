"""Keeps clients out during a restore, and a restore out of an open cluster (decision 0081)."""

from ...messages.access import USERS
from ...messages.client import Operation
from ...messages.errors import ErrorCode
from ..commands import OPCODE, OPCODES, TRANSACTION, decode, operations_in
from ..commands.backups import BeginRestore
from ..commands.spaces import CreateSpace, ListSpaces
from ..commands.spec import Scope, accesses_of, opcodes_where
from .interface import Machine

WITHOUT_KEYS = opcodes_where(lambda spec: spec.scope is Scope.REGION)

_HARMLESS = {*WITHOUT_KEYS, OPCODES[BeginRestore]}


def is_overtaken(system: Machine, session: int, operations: tuple[Operation, ...]) -> bool:
    """Return whether these are the writes of a restore that another attempt has finished.

    Such an attempt may have been suspended, and would now undo what clients have written.
    `system` is the state machine of the system region.
    """
    record = system.catalog.backups
    return (
        record.is_restore_session(session)
        and not record.is_restoring
        and not all(map(_is_harmless, operations))
    )


def _is_harmless(operation: Operation) -> bool:
    if operation[OPCODE] != TRANSACTION:
        return operation[OPCODE] in _HARMLESS
    # What follows a BeginRestore runs only if that has closed the cluster again.
    _, compares, then, _ = operation
    return not compares and bool(then) and then[0][OPCODE] == OPCODES[BeginRestore]


def needs_login(system: Machine, session: int, operations: tuple[Operation, ...]) -> bool:
    """Return whether a restore allows these writes only to an administrator who has logged in.

    Clients log in only on demand, so the node must demand it even while authentication is disabled.
    The rule itself is enforced when a write is applied, by `check_users_open`.
    """
    record = system.catalog.backups
    if not (record.is_restoring and record.keeps_out(session)):
        return False
    return any(_uses_users(each) for operation in operations for each in operations_in(operation))


def _uses_users(operation: Operation) -> bool:
    command = decode(operation)
    if type(command) is CreateSpace:
        return command.name == USERS
    return any(access.space == USERS for access in accesses_of(command))


def sharded_error(
    system: Machine, session: int, operations: tuple[Operation, ...]
) -> ErrorCode | None:
    """Return the error with which a restore keeps a request out of a sharded space, if any."""
    if system.catalog.backups.keeps_out(session):
        uses_keys = any(operation[OPCODE] not in WITHOUT_KEYS for operation in operations)
        return ErrorCode.IMPORTING if uses_keys else None
    return ErrorCode.NOT_EMPTY if is_overtaken(system, session, operations) else None


def listing_error(system: Machine, reads: tuple[Operation, ...]) -> ErrorCode | None:
    """Refuse to list the spaces restored so far. The state machine refuses the reads of keys."""
    lists_spaces = any(read[OPCODE] == OPCODES[ListSpaces] for read in reads)
    return ErrorCode.IMPORTING if lists_spaces and system.catalog.backups.is_restoring else None
