"""Checks operations before a client sends them and before a server executes or logs them."""

from functools import lru_cache
from typing import Any, NamedTuple

from ...messages.client import KEY_BYTES_LIMIT, VALUE_BYTES_LIMIT, Operation
from ...messages.client_codec import REQUEST_HEADER_BYTES, request_bytes_max
from ...messages.codec import INTEGER_MAX, CodecError
from . import COMMANDS, LARGE_RESULTS_MAX, OPCODES, PUT, TRANSACTION, Cost, Kind, cost_of
from .command import (
    NAME_BYTES_MAX,
    Bound,
    Command,
    Key,
    Name,
    Signed,
    SpaceName,
    Value,
    approximate_size,
)
from .get import Get, Lookup
from .leases import LeaseIds
from .members import RemoveMember, SetLearner, SetMember, SetOutage
from .put import Put
from .transaction import RELATIONS, UNCHANGED, VALUE, Compare

LIST_LENGTH_MAX = 1_024
"""The length limit for a transaction's compares, each of its branches, and a Renew's lease IDs."""

NESTING_MAX = 16
"""How deeply transactions may be nested."""

_GETS = OPCODES[Get], OPCODES[Lookup]
_MEMBER_CHANGES = {OPCODES[each] for each in (SetMember, SetLearner, RemoveMember, SetOutage)}
_GET_LENGTH, _PUT_LENGTH = 1 + len(Get._fields), 1 + len(Put._fields)


class SizeLimits(NamedTuple):
    """The largest keys and values that a cluster accepts."""

    key_bytes_max: int = KEY_BYTES_LIMIT
    value_bytes_max: int = VALUE_BYTES_LIMIT


class UnknownOperation(CodecError):  # noqa: N818 - mirrors ErrorCode.UNSUPPORTED
    """A write has an opcode that only a newer version knows.

    Attributes:
        index: The write's position in the request. For a write inside a transaction, this is the
            position of the outermost transaction.
    """

    def __init__(self, opcode: int, index: int) -> None:
        super().__init__(f"unknown opcode {opcode}")
        self.index = index


class _Rule(NamedTuple):
    """The validation rule for one field: the required type, and the allowed values or lengths."""

    exact_type: type
    minimum: int
    maximum: int
    is_optional: bool = False


_Rules = dict[int, tuple[_Rule, ...]]
"""The rules for the fields of each opcode."""


@lru_cache
def _field_rules(limits: SizeLimits, *, reads: bool) -> tuple[_Rules, _Rules]:
    """Return the rules for the operations of a request, and for those inside a transaction."""
    rules: dict[Any, _Rule] = {
        Key: _Rule(bytes, 1, limits.key_bytes_max),
        Value: _Rule(bytes, 0, limits.value_bytes_max),
        Bound: _Rule(bytes, 0, limits.key_bytes_max + 1),
        Name: _Rule(bytes, 0, NAME_BYTES_MAX),
        SpaceName: _Rule(bytes, 0, NAME_BYTES_MAX, is_optional=True),
        int: _Rule(int, 0, INTEGER_MAX),
        Signed: _Rule(int, -INTEGER_MAX, INTEGER_MAX),
        LeaseIds: _Rule(tuple, 0, LIST_LENGTH_MAX),
        tuple[Compare, ...]: _Rule(tuple, 0, LIST_LENGTH_MAX),
        tuple[Command, ...]: _Rule(tuple, 0, LIST_LENGTH_MAX),
    }
    top_level: _Rules = {}
    nested: _Rules = {}
    for opcode, spec in COMMANDS.items():
        fields = tuple(rules[hint] for hint in spec.command.__annotations__.values())
        if (spec.kind is not Kind.WRITE) is reads:
            top_level[opcode] = fields
        if spec.kind is not Kind.WATCH:
            nested[opcode] = fields
    return top_level, nested


class Validator:
    """Checks the shape and the size of the operations in a request.

    Args:
        limits: The cluster's size limits.
        reads: Whether to validate read requests instead of write requests.

    Attributes:
        changes_members: Whether the last request that was validated contains a membership change.
    """

    def __init__(self, limits: SizeLimits, *, reads: bool = False) -> None:
        self.changes_members = False
        self._reads = reads
        self._key_bytes_max, self._value_bytes_max = limits
        self._txn_bytes_max = request_bytes_max(limits.value_bytes_max) - REQUEST_HEADER_BYTES
        self._top_level, self._nested = _field_rules(limits, reads=reads)

    def first_too_large(self, operations: tuple[Operation, ...]) -> int | None:
        """Validate a request, and return the index of its first oversized operation, or None.

        An unknown opcode in a read request is not an error here. That read fails when it is
        executed, so that the other reads in the request can still succeed.

        Raises:
            UnknownOperation: A write has an unknown opcode.
            CodecError: An operation is malformed, or the request combines operations that
                must be sent separately, such as range scans.
        """
        self.changes_members = False
        is_plain = self._is_plain_get if self._reads else self._is_plain_put
        for operation in operations:  # the general rules take five times as long
            if not is_plain(operation):
                return self._check_all(operations)
        return None

    def _is_plain_get(self, operation: Operation) -> bool:
        if operation[0] not in _GETS or len(operation) != _GET_LENGTH:
            return False
        _, key, revision, offset, space = operation
        is_current = type(revision) is type(offset) is int and not (revision or offset)
        is_key = type(key) is bytes and 0 < len(key) <= self._key_bytes_max
        return is_current and is_key and space is None

    def _is_plain_put(self, operation: Operation) -> bool:
        if operation[0] != PUT or len(operation) != _PUT_LENGTH:
            return False
        _, key, value, space = operation
        is_key = type(key) is bytes and 0 < len(key) <= self._key_bytes_max
        is_value = type(value) is bytes and len(value) <= self._value_bytes_max
        return is_key and is_value and space is None

    def _check_all(self, operations: tuple[Operation, ...]) -> int | None:
        for index, operation in enumerate(operations):
            if not self._fits(operation, self._top_level, index, 1):
                return index
        if len(operations) > 1:
            costs = list(map(cost_of, operations))
            if Cost.HEAVY in costs:
                raise CodecError(
                    "a range operation or a large transaction must be sent in its own request"
                )
            if costs.count(Cost.LARGE_RESULT) > LARGE_RESULTS_MAX:
                raise CodecError(
                    f"a request may contain at most {LARGE_RESULTS_MAX} transactions that read keys"
                )
        return None

    def _fits(self, operation: Operation, allowed: _Rules, index: int, depth: int) -> bool:
        fields: list[Any]
        opcode, *fields = operation
        rules = allowed.get(opcode)
        if rules is None:
            self._check_is_unknown_read(opcode, index)
            return True
        self.changes_members |= opcode in _MEMBER_CHANGES
        if len(rules) != len(fields):
            raise CodecError("an operation has the wrong number of fields")
        for field, (exact_type, minimum, maximum, is_optional) in zip(fields, rules, strict=True):
            actual_type: type = type(field)
            if actual_type is not exact_type:
                if field is None and is_optional:
                    continue
                raise CodecError("an operation has a field of the wrong type")
            size = field if exact_type is int else len(field)
            if size < minimum:
                unit = "a value" if exact_type is int else "a length"
                raise CodecError(
                    f"a field of opcode {opcode} has {unit} of {size}; the minimum is {minimum}"
                )
            if size > maximum:
                return False
            if exact_type is tuple and opcode != TRANSACTION and set(map(type, field)) - {int}:
                raise CodecError("a list of IDs contains something other than integers")
        return opcode != TRANSACTION or self._transaction_fits(operation, index, depth)

    def _check_is_unknown_read(self, opcode: int, index: int) -> None:
        if opcode in COMMANDS:
            raise CodecError(
                f"opcode {opcode} is misplaced: reads and writes need separate requests,"
                " and a transaction cannot contain a watch"
            )
        if not self._reads:
            raise UnknownOperation(opcode, index)

    def _transaction_fits(self, operation: Operation, index: int, depth: int) -> bool:
        _, compares, then, otherwise = operation
        if depth > NESTING_MAX:
            raise CodecError(f"transactions are nested more than {NESTING_MAX} deep")
        if not all(map(_compare_fits, compares)):
            return False
        for nested in (*then, *otherwise):
            if type(nested) is not tuple or not nested or type(nested[0]) is not int:
                raise CodecError("an operation is not an array that starts with an opcode")
            if not (
                self._is_plain_put(nested) or self._fits(nested, self._nested, index, depth + 1)
            ):
                return False
        return depth > 1 or approximate_size(operation) <= self._txn_bytes_max


def _compare_fits(compare: object) -> bool:
    if type(compare) is not tuple or len(compare) != len(Compare._fields):
        raise CodecError("a compare has the wrong number of fields")
    target, relation, start, end, operand, space = compare
    if space is not None and not (type(space) is bytes and len(space) <= NAME_BYTES_MAX):
        raise CodecError("a compare has an invalid keyspace name")
    if type(target) is not int or not 0 <= target <= UNCHANGED:
        raise CodecError("a compare has an unknown target")
    if type(relation) is not int or not 0 <= relation < len(RELATIONS):
        raise CodecError("a compare has an unknown relation")
    if type(start) is not bytes or type(end) is not bytes:
        raise CodecError("a compare has an invalid key range")
    if target == VALUE:
        is_valid = type(operand) is bytes and len(operand) <= VALUE_BYTES_LIMIT
    else:
        minimum = 0 if target == UNCHANGED else -INTEGER_MAX - 1
        is_valid = type(operand) is int and minimum <= operand <= INTEGER_MAX
    if not is_valid:
        raise CodecError("compare operand has the wrong type or is out of range")
    return max(len(start), len(end)) <= KEY_BYTES_LIMIT + 1
