"""etcd-style transactions: compare, then run one of two lists of commands atomically."""

from collections.abc import Callable
from operator import attrgetter, eq, gt, lt, ne
from typing import Any, NamedTuple

from ...messages.errors import ErrorCode
from ...messages.history import Record
from .command import Command, Rejected, Txn, approximate_size, charge
from .put import Append, Put, PutWithOptions

RESULT_BYTES_MAX = 262_144
"""The size limit for a transaction's results, which stay in the session until acknowledged."""

VALUE, VERSION, CREATE_REVISION, MOD_REVISION, LEASE, UNCHANGED = range(6)
"""Compare targets. UNCHANGED holds if no key in the range changed after revision `operand`."""

RELATIONS: tuple[Callable[[Any, Any], bool], ...] = (eq, ne, lt, gt)
"""The comparison operators. `Compare.relation` is an index into this tuple."""

_FIELDS = {
    VERSION: attrgetter("version"),
    CREATE_REVISION: attrgetter("create_revision"),
    MOD_REVISION: attrgetter("mod_revision"),
    LEASE: attrgetter("lease"),
}
_MISSING = Record(0, 0, 0, b"")
_RETURN_REVISION = (Put, PutWithOptions, Append)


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

    def holds(self, txn: Txn) -> bool:
        """Evaluate the condition."""
        target, _, start, end, operand, space = self
        keys = txn.keys(space)
        if target == UNCHANGED:
            assert isinstance(operand, int)
            charge(txn, 1)
            return not keys.is_changed(start, end, operand)
        if end == start + b"\0":
            charge(txn, 1)
            return self._holds_for(keys.record(start))
        is_empty = True
        for _, record in keys.scan(start, end):
            charge(txn, 0)
            if not self._holds_for(record):
                return False
            is_empty = False
        charge(txn, int(is_empty))
        return not is_empty or self._holds_for(None)

    def _holds_for(self, record: Record | None) -> bool:
        relation = RELATIONS[self.relation]
        if self.target == VALUE:
            return record is not None and relation(record.value, self.operand)
        return relation(_FIELDS[self.target](record or _MISSING), self.operand)


class Transaction(NamedTuple):
    """Run `then` if all compares hold, and `otherwise` if not. Returns (succeeded, results).

    All writes share one revision. As in etcd, every compare is evaluated before the first command
    runs, including the compares of nested transactions.
    """

    compares: tuple[Compare, ...]
    then: tuple[Command, ...]
    otherwise: tuple[Command, ...]

    def apply(self, txn: Txn) -> tuple[bool, tuple[Any, ...]]:
        return self._choose_branch(txn).apply(txn)

    def _choose_branch(self, txn: Txn) -> "_Branch":
        succeeded = all(compare.holds(txn) for compare in self.compares)
        commands = [
            command._choose_branch(txn) if type(command) is Transaction else command  # noqa: SLF001
            for command in (self.then if succeeded else self.otherwise)
        ]
        return _Branch(succeeded, commands)


class _Branch(NamedTuple):
    """The branch of a transaction (`then` or `otherwise`) that its compares have selected."""

    succeeded: bool
    commands: list[Command]

    def apply(self, txn: Txn) -> tuple[bool, tuple[Any, ...]]:
        results: list[Any] = []
        size = 0
        for command in self.commands:
            result = command.apply(txn)
            if type(command) in _RETURN_REVISION:
                result = txn.revision + 1
            charge(txn, 1)
            results.append(result)
            size += approximate_size(result)
            if size > RESULT_BYTES_MAX:
                raise Rejected(ErrorCode.TOO_LARGE, RESULT_BYTES_MAX)
        return self.succeeded, tuple(results)
