"""Prepares a write that attaches sharded keys to leases (docs/internals/regions.md#leases).

Pins are not cached, so that the system region checks the lease and the permissions for each write.
"""

from collections.abc import Iterator, Mapping
from typing import NamedTuple

from ....messages.client import Operation
from ...commands import OPCODE, OPCODES, TRANSACTION
from ...commands.command import Command
from ...commands.pins import PinLease, PutPinned
from ...commands.put import PutWithOptions
from ...commands.transaction import Transaction
from .routes import RoutedCall

_PUT_WITH_OPTIONS = OPCODES[PutWithOptions]

ATTACHING_OPCODES = frozenset({_PUT_WITH_OPTIONS, TRANSACTION})


class Pinning(NamedTuple):
    """One of the `total` requests that a write needs before it can be sent."""

    call: RoutedCall
    request: PinLease
    total: int
    pins: dict[PinLease, int]  # the results of all of them so far


def pins_for(operation: Operation) -> Iterator[PinLease]:
    """Yield a request for each put in a named space that has a lease, but no pin."""
    if operation[OPCODE] == TRANSACTION:
        _, _, then, otherwise = operation
        for nested in (*then, *otherwise):
            yield from pins_for(nested)
    elif operation[OPCODE] == _PUT_WITH_OPTIONS:
        _, key, _, lease, ttl_ms, _, space = operation
        if lease and space and not ttl_ms:
            yield PinLease(lease, key, space)


def with_pins(command: Command, pins: Mapping[PinLease, int]) -> Command:
    """Return a command whose puts carry the results of their requests."""
    if type(command) is Transaction:
        return command._replace(
            then=tuple(with_pins(each, pins) for each in command.then),
            otherwise=tuple(with_pins(each, pins) for each in command.otherwise),
        )
    if type(command) is PutWithOptions:
        key, value, lease, ttl_ms, options, space = command
        if space and not ttl_ms and (pin := pins.get(PinLease(lease, key, space))) is not None:
            return PutPinned(key, value, lease, pin, options, space)
    return command
