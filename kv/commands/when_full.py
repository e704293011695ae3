"""Which writes a full store tries to apply. kv/state/headroom.py then judges their effect."""

from ...messages.client import Operation
from . import COMMANDS, OPCODE, decode, operations_in, specs_in


def may_run_when_full(operation: Operation) -> bool:
    """Return whether a write deletes keys, or adds only leases and their keys."""
    is_leased = True
    for each in operations_in(operation):
        spec = COMMANDS[each[OPCODE]]
        if not spec.adds_data:
            continue
        command = decode(each)
        if spec.refuses_headroom(command):
            return False
        if not spec.is_leased(command):
            is_leased = False
    return is_leased or deletes_keys(operation)


def deletes_keys(operation: Operation) -> bool:
    """Return whether a write contains a command that deletes keys."""
    return any(spec.makes_room for spec in specs_in(operation))


def may_rewrite(operation: Operation) -> bool:
    """Return whether a write may store values that it does not carry."""
    return any(COMMANDS[each[OPCODE]].rewrites(decode(each)) for each in operations_in(operation))


def fits_full_disk(operation: Operation) -> bool:
    """Return whether a write may enter the log of a region whose disk is full."""
    is_eligible = all(spec.on_full_disk or spec.adds_data for spec in specs_in(operation))
    return is_eligible and may_run_when_full(operation)
