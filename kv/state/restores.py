"""Keeps a restore from writing to a cluster that has opened (decision 0081)."""

from ...messages.client import Operation
from ..commands import OPCODE, OPCODES
from ..commands.backups import BeginRestore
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
