"""Keeps clients out during a restore, and a restore out of an open cluster (decision 0081)."""

from ...messages.client import Operation
from ...messages.errors import ErrorCode
from ..commands import OPCODE, OPCODES
from ..commands.backups import BeginRestore
from ..commands.spaces import ListSpaces
from ..commands.spec import Scope, opcodes_where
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
        and any(operation[OPCODE] not in _HARMLESS for operation in operations)
    )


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
