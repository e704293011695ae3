"""etcd-style transactions: compare, then run one of two lists of commands atomically."""

from collections.abc import Callable
from itertools import repeat
from operator import eq, gt, itemgetter, lt, ne
from typing import Any, NamedTuple, cast

from ...messages import history
from ...messages.access import READ
from ...messages.errors import ErrorCode
from ...messages.history import KeyRange, Record, Row, split_position
from .command import (
    STEP_BYTES,
    Command,
    Key,
    KeyReader,
    Rejected,
    Sliced,
    SpaceName,
    Txn,
    Value,
    View,
    approximate_size,
    execute,
)
from .put import Put
from .sequences import first_rows
from .spec import COMMANDS, OPCODES, Access, Fields, Kind, Scope, Spec, declare
from .work import range_steps

RESULT_BYTES_MAX = 262_144
"""Once a transaction's results reach this size, it omits the results of further large reads.

The session has to store results until they are acknowledged. For each omitted read, the transaction
reports a point in the history, at which the client then repeats the read.
"""

SMALL_RESULT_BYTES = 64

PUT_GROUP_MAX = 128
"""How many consecutive puts are stored together. The transaction cannot pause between them."""

REVISIONS_PER_STEP = 10
"""How many revisions an UNCHANGED compare can check for the cost of visiting one key."""

VALUE, VERSION, CREATE_REVISION, MOD_REVISION, LEASE, UNCHANGED, COUNT = range(7)
"""Compare targets. UNCHANGED holds if no key in the range changed after revision `operand`.

COUNT compares the number of keys in a range of one shard key with an `operand` below PAGE_KEYS.
"""

PINNED_RELATION = 1
"""UNCHANGED has no operator. Clients use this one like the option PINNED of a scan."""

METADATA_TARGETS = frozenset({VERSION, CREATE_REVISION, MOD_REVISION, LEASE})

RELATIONS: tuple[Callable[[Any, Any], bool], ...] = (eq, ne, lt, gt)
"""The comparison operators. `Compare.relation` is an index into this tuple."""

_OPERANDS: dict[int, Callable[[Row], Any]] = {
    CREATE_REVISION: itemgetter(history.CREATE_REVISION),
    MOD_REVISION: itemgetter(history.MOD_REVISION),
    VERSION: itemgetter(history.VERSION),
    VALUE: itemgetter(history.VALUE),
    LEASE: lambda row: max(0, row[history.EXPIRY]),
}
_REVISION_BYTES = approximate_size(1)
_MISSING = (b"", 0, 0, 0, b"", 0)


class Compare(NamedTuple):
    """A condition that must hold for every key in `[start, end)`.

    As in etcd, a missing key has version, revisions and lease 0, and fails every comparison of its
    value. An empty range is compared like a missing key.
    """

    target: int
    relation: int
    start: bytes
    end: bytes
    operand: bytes | int
    space: bytes | None = None

    def __bool__(self) -> bool:
        """Raise TypeError, because a compare cannot be used as a Python boolean.

        Otherwise `and`, `or` and `0 < version < 5` would silently drop a condition.
        """
        raise TypeError("a compare has no truth value; pass each compare separately in `when`")

    def holds(self, txn: View) -> Sliced[bool]:
        """Evaluate the condition."""
        target, _, start, end, operand, space = self
        keys = txn.keys(space)
        txn.steps += 1
        if target == UNCHANGED:
            assert isinstance(operand, int)
            txn.steps += max(0, keys.revision - operand) // REVISIONS_PER_STEP
            is_unchanged = yield from _is_unchanged(keys, (start, end), operand)
            keys.charge_history(operand)
            return is_unchanged
        if target == COUNT:
            assert isinstance(operand, int)
            count = len((yield from first_rows(keys, (start, end), operand + 1)))
            txn.steps += count
            txn.charge_work(range_steps((start, end)) + count)
            return RELATIONS[self.relation](count, operand)
        if end != start + b"\0":
            steps_before = txn.steps
            holds = yield from self._holds_for_range(txn, keys)
            txn.charge_work(range_steps((start, end)) + txn.steps - steps_before)
            return holds
        record = keys.record(start, value=target == VALUE)
        if record is not None and len(record.value) >= STEP_BYTES:
            value_steps = len(record.value) // STEP_BYTES
            txn.charge_work(value_steps)
            yield value_steps
        return self.holds_for(record)

    def holds_for(self, record: Record | None) -> bool:
        """Evaluate the condition for one key, given its record, or None if it is missing."""
        if record is None and self.target == VALUE:
            return False
        row = _MISSING if record is None else (self.start, *record)
        return RELATIONS[self.relation](_OPERANDS[self.target](row), self.operand)

    def _holds_for_range(self, txn: View, keys: KeyReader) -> Sliced[bool]:
        relation, operand_of = RELATIONS[self.relation], _OPERANDS[self.target]
        rest: KeyRange | None = self.start, self.end
        is_empty = True
        while rest is not None:
            rows, rest, work = keys.scan(rest, values=self.target == VALUE)
            for row in rows:
                txn.steps += 1 + len(row[history.VALUE]) // STEP_BYTES
                if not relation(operand_of(row), self.operand):
                    return False
                is_empty = False
            yield work
        return not is_empty or self.holds_for(None)


def _is_unchanged(keys: KeyReader, key_range: KeyRange, since: int) -> Sliced[bool]:
    offset = 0
    while True:
        chunk = keys.events(key_range, since, offset, previous=False)
        if chunk.rows or chunk.resume is None:
            return not chunk.rows
        revision, offset = split_position(chunk.resume)
        since = revision - 1
        yield chunk.work


class DeferredRead(NamedTuple):
    """A read whose result was too large for its transaction's. The client repeats it."""

    position: int  # in the branch
    revision: int
    offset: int  # how many changes the transaction had made before it

    def repeat(self, read: Any) -> Command:  # noqa: ANN401 - any deferrable command
        """Return the command that reads what `read` saw in the transaction."""
        repeated: Command = read._replace(revision=self.revision, offset=self.offset)
        return repeated


class BranchResult(NamedTuple):
    """Which branch of a transaction has run, and the result of each command in it."""

    succeeded: bool
    results: tuple[object, ...]  # None for a deferred read
    deferred: tuple[DeferredRead, ...] = ()  # omitted on the wire if it is empty


@declare(16, Kind.WRITE, Scope.NESTED)
class Transaction(NamedTuple):
    """Run `then` if all compares hold, and `otherwise` if not. Returns a `BranchResult`.

    All writes share one revision. As in etcd, every compare is evaluated before the first command
    runs, including the compares of nested transactions. A transaction without writes may be sent as
    a read, which bypasses the log.
    """

    compares: tuple[Compare, ...]
    then: tuple[Command, ...]
    otherwise: tuple[Command, ...]

    @property
    def accesses(self) -> tuple[Access, ...]:
        return tuple(Access(READ, each.space, (each.start, each.end)) for each in self.compares)

    def apply(self, txn: View) -> Sliced[Fields]:
        txn.authorize(self)
        branch = yield from self.choose_branch(txn)
        result, _ = yield from branch.run(txn, 0)
        return result

    def choose_branch(self, txn: View) -> Sliced[_Branch]:
        """Evaluate the compares, including those of the nested transactions that will run."""
        succeeded = True
        for compare in self.compares:
            succeeded = yield from compare.holds(txn)
            if not succeeded:
                break
        commands: list[Any] = list(self.then if succeeded else self.otherwise)
        for index, command in enumerate(commands):
            if type(command) is Transaction:
                commands[index] = yield from command.choose_branch(txn)
                yield 1 + len(command.compares)
        return _Branch(succeeded, commands)


@declare(100, Kind.WRITE, Scope.KEYS, adds_data=True)
class PutMany(NamedTuple):
    """A short form of the transaction that puts each value under its key, in order.

    It is cheaper to build, send and validate. `decode` returns the transaction instead, so a node
    authorizes and applies both forms with the same code.
    """

    keys: tuple[Key, ...]
    values: tuple[Value, ...]
    space: SpaceName = None

    def as_transaction(self) -> Transaction:
        fields = zip(self.keys, self.values, repeat(self.space))
        puts = map(tuple.__new__, repeat(Put), fields)  # twice as fast as calling `Put`
        return Transaction((), tuple(puts), ())

    def apply(self, txn: Txn) -> Sliced[Fields]:
        return self.as_transaction().apply(txn)


class _Branch(NamedTuple):
    """The branch of a transaction (`then` or `otherwise`) that its compares have selected."""

    succeeded: bool
    commands: list[Any]  # a nested transaction is represented by its own branch

    def run(self, txn: View, size: int) -> Sliced[tuple[Fields, int]]:
        """Run the commands in this branch of a transaction, and return `(result, new size)`.

        `size` is the approximate total, in bytes, of the transaction's results so far, and is used
        to limit the response size. This is a generator, so that a long transaction can pause for
        other work.
        """
        results: list[Any] = []
        deferred: list[DeferredRead] = []
        may_group_puts = len(self.commands) > 1
        while len(results) < len(self.commands):
            command = self.commands[len(results)]
            if may_group_puts and type(command) is Put:
                revisions = self._put_together(cast("Txn", txn), len(results), size)
                may_group_puts = bool(revisions)
                results += revisions
                size += _REVISION_BYTES * len(revisions)
                yield len(revisions)
                continue
            txn.steps += 1
            steps_before = txn.steps
            if type(command) is _Branch:
                nested_result, size = yield from command.run(txn, size)
                results.append(nested_result)
                continue
            spec = COMMANDS[OPCODES[type(command)]]
            result = yield from execute(command, txn)
            steps = txn.steps - steps_before
            if work := _work_of(command, spec, steps):
                txn.charge_work(work)
            if spec.returns_revision:
                result = txn.keys(command.space).revision + 1
            result_size = approximate_size(result)
            is_too_large = result_size > max(SMALL_RESULT_BYTES, RESULT_BYTES_MAX - size)
            if is_too_large and (position := _position_of_read(command, txn)):
                deferred.append(DeferredRead(len(results), *position))
                result, result_size = None, SMALL_RESULT_BYTES
            results.append(result)
            size += result_size
            if size > 2 * RESULT_BYTES_MAX:
                raise Rejected(ErrorCode.TOO_LARGE, 2 * RESULT_BYTES_MAX)
            yield 1 + steps
        if deferred:
            return BranchResult(self.succeeded, tuple(results), tuple(deferred)), size
        return (self.succeeded, tuple(results)), size

    def _put_together(self, txn: Txn, first: int, size: int) -> list[int]:
        """Run the consecutive puts to one space that start at `first`, and return their results.

        If one of them might be rejected, do nothing. They must then run one at a time, so that the
        error is that of the first put that fails.
        """
        space = self.commands[first].space
        items = []
        for command in self.commands[first : first + PUT_GROUP_MAX]:
            if type(command) is not Put or command.space != space:
                break
            items.append((command.key, command.value))
        results_fit = size + _REVISION_BYTES * len(items) <= 2 * RESULT_BYTES_MAX
        if not (results_fit and txn.try_put_all(space, items)):
            return []
        txn.steps += len(items)
        return [txn.keys(space).revision + 1] * len(items)


def _work_of(command: Any, spec: Spec, steps: int) -> int:  # noqa: ANN401 - any command
    """Return what a command that took `steps` counts towards the bound of its write."""
    if not spec.pays_for_keys:
        steps = 0
    if spec.pays_for_range:
        revision = command.revision if spec.reads_history else 0
        steps += range_steps((command.start, command.end), revision)
    return steps


def _position_of_read(command: Any, txn: View) -> tuple[int, int] | None:  # noqa: ANN401
    """Return the (revision, offset) at which a read in a transaction saw the keys.

    If the read's result is too large for the response, the client uses this to fetch it separately.
    `offset` is the number of changes after `revision` that the read saw. Return None if the command
    is not a repeatable read, or its keyspace keeps no history.
    """
    if not COMMANDS[OPCODES[type(command)]].is_deferrable:
        return None
    keys = txn.keys(command.space)
    if not keys.has_history:
        return None
    return (command.revision, command.offset) if command.revision else (keys.revision, keys.offset)
