"""Which writes a full store tries to apply. kv/state/headroom.py then judges their effect."""

from typing import Any

from ...messages.client import Operation
from . import COMMANDS, OPCODE, decode, operations_in, specs_in
from .delete import Delete, DeleteRange
from .leases import Grant, Revoke
from .pins import PinLease, PutPinned
from .put import KEEP_LEASE, KEEP_VALUE, NO_HEADROOM, Append, PutWithOptions
from .sequences import MoveFirst
from .ttl import Expire


def may_run_when_full(operation: Operation) -> bool:
    """Return whether a write deletes keys, or adds only leases and their keys."""
    is_leased = True
    for each in operations_in(operation):
        spec = COMMANDS[each[OPCODE]]
        if spec.command in (Grant, PutWithOptions):
            command: Any = decode(each)
            if command.options & NO_HEADROOM:
                return False
            if spec.command is PutWithOptions and not command.options & KEEP_LEASE:
                is_leased &= command.lease != 0 and not command.ttl_ms
        elif spec.adds_data and spec.command not in (PinLease, PutPinned):
            is_leased = False
    return is_leased or deletes_keys(operation)


def deletes_keys(operation: Operation) -> bool:
    """Return whether a write contains a command that deletes keys."""
    deleting = Delete, DeleteRange, Revoke, MoveFirst
    return any(spec.command in deleting for spec in specs_in(operation))


def may_rewrite(operation: Operation) -> bool:
    """Return whether a write may store values that it does not carry."""
    commands = map(decode, operations_in(operation))
    return any(
        isinstance(each, MoveFirst | Expire | Append)
        or (isinstance(each, PutWithOptions | PutPinned) and each.options & KEEP_VALUE)
        for each in commands
    )


def fits_full_disk(operation: Operation) -> bool:
    """Return whether a write may enter the log of a region whose disk is full."""
    is_eligible = all(spec.on_full_disk or spec.adds_data for spec in specs_in(operation))
    return is_eligible and may_run_when_full(operation)
