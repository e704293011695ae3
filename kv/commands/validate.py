"""Checks operations before a client sends them and before a server executes or logs them."""

from functools import lru_cache
from typing import Annotated, Any, NamedTuple

from msgspec import Meta, Struct, ValidationError, convert, defstruct

from ...messages.access import USERS
from ...messages.backup_list import LIST_BYTES_MAX, BackupList
from ...messages.client import KEY_BYTES_LIMIT, VALUE_BYTES_LIMIT, Operation
from ...messages.client_codec import ARRAY_LENGTH_MAX, REQUEST_HEADER_BYTES, request_bytes_max
from ...messages.codec import INTEGER_MAX, CodecError
from . import (
    COMMANDS,
    LARGE_RESULTS_MAX,
    OPCODE,
    OPCODES,
    PART,
    PART_OPCODES,
    PUT,
    PUT_MANY,
    SPACE,
    TRANSACTION,
    TRANSACTION_OPCODES,
    cost_of,
)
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
from .leases import LeaseIds
from .scan import PAGE_KEYS
from .sequences import STAMP_BYTES, PutStamped, StampedEntries
from .spec import Cost, Kind, never, opcodes_where
from .transaction import COUNT, RELATIONS, UNCHANGED, VALUE, Compare, Transaction
from .two_phase import RegionIds

LIST_LENGTH_MAX = 1_024
"""The length limit for a transaction's compares, each of its branches, and a Renew's lease IDs."""

NESTING_MAX = 16
"""How deeply transactions may be nested."""

PART_BYTES_MIN = 24
"""The least that a compare or an operation counts toward the size of its transaction."""

_MEMBER_CHANGES = opcodes_where(lambda spec: spec.changes_members)
_AUDITED = opcodes_where(lambda spec: spec.audit)
_MAYBE_INTERNAL = opcodes_where(lambda spec: spec.is_internal is not never)
_COSTLY = opcodes_where(lambda spec: spec.cost is not Cost.LIGHT) | TRANSACTION_OPCODES
_WRITES = opcodes_where(lambda spec: spec.kind is Kind.WRITE)
_READS = opcodes_where(lambda spec: spec.kind is not Kind.WRITE) | {TRANSACTION}
_NESTABLE = opcodes_where(lambda spec: spec.is_nestable)
_COMPOUND = {OPCODES[PutStamped], *TRANSACTION_OPCODES, *PART_OPCODES}
_NO_TEXT = (bytes,)  # otherwise msgspec accepts base64 text in place of bytes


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


def txn_parts_max(value_bytes_max: int) -> int:
    """Return how many compares and operations fit into a transaction, at all levels together."""
    return request_bytes_max(value_bytes_max) // PART_BYTES_MIN


@lru_cache(maxsize=1_024)
def _schema(opcode: int, limits: SizeLimits | None) -> type[Struct]:
    """Return the type that an operation must convert to. Without `limits`, any size is valid."""

    def sized(kind: object, maximum: int, minimum: int = 0) -> Any:  # noqa: ANN401 - a type
        return Annotated[kind, Meta(min_length=minimum, max_length=maximum if limits else None)]

    key_bytes_max, value_bytes_max = limits or SizeLimits()
    integer_max = INTEGER_MAX if limits else None
    types: dict[object, object] = {
        Key: sized(bytes, key_bytes_max, minimum=1),
        Value: sized(bytes, value_bytes_max),
        Bound: sized(bytes, key_bytes_max + 1),
        Name: sized(bytes, NAME_BYTES_MAX),
        SpaceName: sized(bytes, NAME_BYTES_MAX) | None,
        int: Annotated[int, Meta(ge=0, le=integer_max)],
        Signed: Annotated[int, Meta(ge=-INTEGER_MAX, le=integer_max)],
        BackupList: sized(bytes, LIST_BYTES_MAX),
        LeaseIds: sized(LeaseIds, LIST_LENGTH_MAX),
        RegionIds: sized(tuple[int, ...], ARRAY_LENGTH_MAX),
        Transaction: sized(tuple, 1 + len(Transaction._fields), minimum=1),
        tuple[Compare, ...]: sized(tuple, LIST_LENGTH_MAX),
        tuple[Command, ...]: sized(tuple, LIST_LENGTH_MAX),
    }
    entry = tuple[bytes, bytes, types[Value], types[int]]  # type: ignore[valid-type]
    types[StampedEntries] = sized(tuple[entry, ...], ARRAY_LENGTH_MAX)
    for item in Key, Value:
        types[tuple[item, ...]] = sized(tuple[types[item], ...], LIST_LENGTH_MAX, minimum=1)  # type: ignore[valid-type]
    command = COMMANDS[opcode].command
    fields: Any = [(name, types[hint]) for name, hint in command.__annotations__.items()]
    return defstruct(
        command.__name__, fields, tag=opcode, array_like=True, forbid_unknown_fields=True
    )


class Validator:
    """Checks the shape and the size of the operations in a request.

    Args:
        limits: The cluster's size limits.
        reads: Whether to validate read requests instead of write requests.

    Attributes:
        changes_members: Whether the last request that was validated contains a membership change.
        is_audited: Whether it contains an audited command, or accesses the users space.
        may_be_internal: Whether it contains a command that `is_internal` has to check.
        feature_level: The feature level that it needs.
    """

    def __init__(self, limits: SizeLimits, *, reads: bool = False) -> None:
        self.changes_members = self.is_audited = self.may_be_internal = False
        self.feature_level = 1
        self._above_level_1 = opcodes_where(lambda spec: spec.feature_level > 1)
        self._has_unknown_read = False
        self._stamped_bytes = self._txn_parts = 0
        self._omitted_bytes = 0  # what the long forms would add to the current transaction
        self._txn_parts_max = txn_parts_max(limits.value_bytes_max)
        self._reads = reads
        self._limits = limits
        self._txn_bytes_max = request_bytes_max(limits.value_bytes_max) - REQUEST_HEADER_BYTES
        self._allowed = _READS if reads else _WRITES
        self._nestable = _NESTABLE & _READS if reads else _NESTABLE

    def first_too_large(self, operations: tuple[Operation, ...], depth: int = 0) -> int | None:
        """Validate a request, and return the index of its first oversized operation, or None.

        An unknown opcode in a read request is not an error here. That read fails when it is
        executed, so that the other reads in the request can still succeed. `depth` is the number of
        transactions that enclose the operations.

        Raises:
            UnknownOperation: A write has an unknown opcode.
            CodecError: An operation is malformed, or the request combines operations that
                must be sent separately, such as range scans.
        """
        if not depth:
            self.changes_members = self.is_audited = self.may_be_internal = False
            self._has_unknown_read = False
            self._stamped_bytes = self._txn_parts = 0
            self.feature_level = 1
        allowed, is_costly = self._nestable if depth else self._allowed, False
        for index, operation in enumerate(operations):
            opcode = operation[OPCODE]
            if opcode not in allowed:
                self._check_is_unknown_read(opcode, index)
                self._has_unknown_read = True
                continue
            try:
                convert(operation, _schema(opcode, self._limits), builtin_types=_NO_TEXT)
            except ValidationError:
                _check_shape(operation)
                return index
            if opcode in _COMPOUND and not self._parts_fit(operation, index, depth):
                return index
            if opcode in _MEMBER_CHANGES:
                self.changes_members = True
            self.may_be_internal |= opcode in _MAYBE_INTERNAL
            # Without a space, this field may be a number, which `python -bb` refuses to compare.
            space = operation[SPACE]
            if opcode in _AUDITED or (type(space) is bytes and space == USERS):
                self.is_audited = True
            if opcode in self._above_level_1:
                self.feature_level = max(self.feature_level, COMMANDS[opcode].feature_level)
            is_costly = is_costly or opcode in _COSTLY
        if is_costly and not depth and len(operations) > 1:
            _check_costs(operations, reads=self._reads)
        return None

    def _check_is_unknown_read(self, opcode: int, index: int) -> None:
        if opcode in COMMANDS:
            raise CodecError(
                f"opcode {opcode} is misplaced: reads and writes need separate requests,"
                " and a transaction cannot contain a watch or an import"
            )
        if not self._reads:
            raise UnknownOperation(opcode, index)

    def _parts_fit(self, operation: Operation, index: int, depth: int) -> bool:
        if operation[OPCODE] in TRANSACTION_OPCODES and depth >= NESTING_MAX:
            raise CodecError(f"transactions are nested more than {NESTING_MAX} deep")
        if operation[OPCODE] == TRANSACTION:
            return self._transaction_fits(operation, index, depth + 1)
        if operation[OPCODE] == PUT_MANY:
            return self._puts_fit(operation)
        if operation[OPCODE] in PART_OPCODES:
            return self._part_fits(operation[PART], index)
        _, prefix, entries, _, _ = operation
        longest = max([len(head) + len(tail) for head, tail, _, _ in entries], default=0)
        # Each key repeats the prefix, so a small request could otherwise write far more.
        self._stamped_bytes += approximate_size(entries) + len(entries) * len(prefix)
        key_fits = len(prefix) + STAMP_BYTES + longest <= self._limits.key_bytes_max
        return key_fits and self._stamped_bytes <= self._txn_bytes_max

    def _puts_fit(self, operation: Operation) -> bool:
        """Hold a `PutMany` to the limits of its long form."""
        _, keys, values, space = operation
        if len(keys) != len(values):
            raise CodecError(f"a PutMany has {len(keys)} keys, but {len(values)} values")
        put_overhead = approximate_size((PUT, b"", b"", space))
        overhead = approximate_size((TRANSACTION, (), (), ())) + len(keys) * put_overhead
        self._omitted_bytes += overhead - approximate_size((PUT_MANY, (), (), space))
        self._txn_parts += len(keys)
        size = overhead + sum(map(len, keys + values))
        return self._txn_parts <= self._txn_parts_max and size <= self._txn_bytes_max

    def _part_fits(self, part: Operation, index: int) -> bool:
        if type(part[OPCODE]) is not int or part[OPCODE] != TRANSACTION:
            raise CodecError("a region's part of a transaction must be a transaction")
        _check_shape(part)
        _, *lists = part
        return max(map(len, lists)) <= LIST_LENGTH_MAX and self._transaction_fits(part, index, 1)

    def _transaction_fits(self, operation: Operation, index: int, depth: int) -> bool:
        _, compares, then, otherwise = operation
        if depth == 1:
            self._omitted_bytes = 0
        # Measuring the size needs valid fields, so a count ends the work on a huge request early.
        self._txn_parts += len(compares) + len(then) + len(otherwise)
        if self._txn_parts > self._txn_parts_max:
            return False
        if not all(map(_compare_fits, compares)):
            return False
        branches = (*then, *otherwise)
        for nested in branches:
            if type(nested) is not tuple or not nested or type(nested[OPCODE]) is not int:
                raise CodecError("an operation is not an array that starts with an opcode")
        try:
            if self.first_too_large(branches, depth) is not None:
                return False
        except UnknownOperation as unknown:
            unknown.index = index
            raise
        if self._has_unknown_read:  # its fields are unchecked, so they cannot be measured
            return True
        return depth > 1 or approximate_size(operation) + self._omitted_bytes <= self._txn_bytes_max


def _check_shape(operation: Operation) -> None:
    opcode = operation[OPCODE]
    try:
        convert(operation, _schema(opcode, None), builtin_types=_NO_TEXT)
    except ValidationError as error:
        raise CodecError(f"an operation with opcode {opcode} is malformed: {error}") from None


def _check_costs(operations: tuple[Operation, ...], *, reads: bool) -> None:
    costs = [Cost.HEAVY] if reads else list(map(cost_of, operations))
    if Cost.HEAVY in costs:
        raise CodecError("a range operation or a large transaction must be sent in its own request")
    if costs.count(Cost.LARGE_RESULT) > LARGE_RESULTS_MAX:
        raise CodecError(
            f"a request may contain at most {LARGE_RESULTS_MAX} transactions that read keys"
        )


def _compare_fits(compare: object) -> bool:
    if type(compare) is not tuple or len(compare) != len(Compare._fields):
        raise CodecError("a compare has the wrong number of fields")
    target, relation, start, end, operand, space = compare
    if space is not None and not (type(space) is bytes and len(space) <= NAME_BYTES_MAX):
        raise CodecError("a compare has an invalid keyspace name")
    if type(target) is not int or not 0 <= target <= COUNT:
        raise CodecError("a compare has an unknown target")
    if type(relation) is not int or not 0 <= relation < len(RELATIONS):
        raise CodecError("a compare has an unknown relation")
    if type(start) is not bytes or type(end) is not bytes:
        raise CodecError("a compare has an invalid key range")
    if target == VALUE:
        is_valid = type(operand) is bytes and len(operand) <= VALUE_BYTES_LIMIT
    elif target == COUNT:
        is_valid = type(operand) is int and 0 <= operand < PAGE_KEYS
    else:
        minimum = 0 if target == UNCHANGED else -INTEGER_MAX - 1
        is_valid = type(operand) is int and minimum <= operand <= INTEGER_MAX
    if not is_valid:
        raise CodecError("compare operand has the wrong type or is out of range")
    return max(len(start), len(end)) <= KEY_BYTES_LIMIT + 1
