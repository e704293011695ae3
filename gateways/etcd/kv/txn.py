"""A transaction of etcd as one of Kvorum's.

etcd compares everything, also in the transactions inside, before the first change; in Kvorum an
inner transaction sees the changes before it. So all compares stand at the top here, as a tree of
decisions, and each of its leaves has the operations that are left, in their order.
"""

from collections.abc import Iterator
from typing import Any, NamedTuple

from ....kv.client import op
from ....kv.client.op import Request, TxnResult, WithRevision
from ....kv.commands import transaction as kvorum
from ....kv.commands.validate import LIST_LENGTH_MAX
from ....messages.codec import INTEGER_MAX
from ..calls import CallFailed, StatusCode
from ..protobuf.etcdserverpb_pb2 import Compare, RequestOp, ResponseHeader, TxnRequest, TxnResponse
from ..services.errors import TOO_MANY_OPS, failed
from . import ranges
from .operations import Answers, DeferredRead, check, requests_of, written_by

Path = tuple[int, ...]
"""The position of a nested transaction: the indexes of the operations that lead to it."""

Chosen = dict[Path, bool]
"""Whether the compares of transactions hold."""

_TARGETS = {
    Compare.VERSION: (kvorum.VERSION, "version"),
    Compare.CREATE: (kvorum.CREATE_REVISION, "create_revision"),
    Compare.MOD: (kvorum.MOD_REVISION, "mod_revision"),
    Compare.VALUE: (kvorum.VALUE, "value"),
    Compare.LEASE: (kvorum.LEASE, "lease"),
}

_RELATIONS = {Compare.EQUAL: 0, Compare.NOT_EQUAL: 1, Compare.LESS: 2, Compare.GREATER: 3}
"""For each of etcd's relations, its index in Kvorum's RELATIONS."""


class Answered(NamedTuple):
    """The answer, but for what has to be read later."""

    response: TxnResponse
    has_changed: bool
    later: list[DeferredRead]


class Plan:
    """How a transaction is executed, and what its results say."""

    def __init__(self, txn: TxnRequest, ops_max: int) -> None:
        """CallFailed if the transaction is invalid; ops_max limits compares and each branch."""
        _check(txn, ops_max)
        self.sets_keys = bool(written_by(txn.success).keys | written_by(txn.failure).keys)
        self._txn = txn
        self._parts = 0

    def request(self, *, reads: bool) -> Request[TxnResult]:
        """The request that executes the plan; without `reads`, keys are read later."""
        self._parts = 0
        return self._decide((), self._txn, {}, reads=reads)

    def answer(self, found: WithRevision[TxnResult], header: ResponseHeader) -> Answered:
        """What the results of that request say."""
        (revision, done), chosen = found, dict[Path, bool]()
        undecided: tuple[Path, TxnRequest] | None = ((), self._txn)
        while undecided is not None:
            chosen[undecided[0]] = done.succeeded
            undecided = _undecided(self._txn, chosen)
            if undecided is not None:
                (done,) = done.results
        answers = Answers(done.results, revision)
        response = TxnResponse(header=header)
        _answer(self._txn, (), chosen, answers, response)
        return Answered(response, answers.has_changed, answers.later)

    def _decide(
        self, path: Path, txn: TxnRequest, chosen: Chosen, *, reads: bool
    ) -> Request[TxnResult]:
        """Branch on a transaction's compares; both branches go on with the undecided ones."""
        then = self._go_on({**chosen, path: True}, reads=reads)
        otherwise = self._go_on({**chosen, path: False}, reads=reads)
        return op.txn([_compare(compare) for compare in txn.compare], then, otherwise)

    def _go_on(self, chosen: Chosen, *, reads: bool) -> list[Request[Any]]:
        """Decide the next transaction, or do everything if none is left."""
        undecided = _undecided(self._txn, chosen)
        if undecided is not None:
            return [self._decide(*undecided, chosen, reads=reads)]
        operations = list(_operations(self._txn, (), chosen))
        found = [request for each in operations for request in requests_of(each, reads=reads)]
        self._parts += 1 + len(found)
        if self._parts > LIST_LENGTH_MAX:
            raise failed(TOO_MANY_OPS)  # each transaction beside another one doubles the leaves
        return found


def _check(txn: TxnRequest, ops_max: int) -> None:
    size = max(len(txn.compare), len(txn.success), len(txn.failure))
    if size > ops_max:
        raise failed(TOO_MANY_OPS)
    for compare in txn.compare:
        ranges.bounds(compare.key, compare.range_end)
        if compare.target not in _TARGETS or compare.result not in _RELATIONS:
            raise CallFailed(StatusCode.INVALID_ARGUMENT, "a compare of an unknown kind")
    for operation in (*txn.success, *txn.failure):
        if operation.HasField("request_txn"):
            _check(operation.request_txn, ops_max - size)
        else:
            check(operation)


def _branch(txn: TxnRequest, path: Path, chosen: Chosen) -> Iterator[tuple[Path, RequestOp]]:
    """The operations that are executed, with their paths."""
    operations = txn.success if chosen.get(path, True) else txn.failure
    for place, operation in enumerate(operations):
        yield (*path, place), operation


def _undecided(txn: TxnRequest, chosen: Chosen, path: Path = ()) -> tuple[Path, TxnRequest] | None:
    """The first transaction inside whose compares decide something, and are not in `chosen`."""
    if txn.compare and path not in chosen:
        return path, txn
    for inner, operation in _branch(txn, path, chosen):
        if operation.HasField("request_txn"):
            found = _undecided(operation.request_txn, chosen, inner)
            if found is not None:
                return found
    return None


def _operations(txn: TxnRequest, path: Path, chosen: Chosen) -> Iterator[RequestOp]:
    """The operations that change or read keys, in order."""
    for inner, operation in _branch(txn, path, chosen):
        if operation.HasField("request_txn"):
            yield from _operations(operation.request_txn, inner, chosen)
        else:
            yield operation


def _answer(
    txn: TxnRequest, path: Path, chosen: Chosen, answers: Answers, response: TxnResponse
) -> None:
    response.succeeded = chosen.get(path, True)
    for inner, operation in _branch(txn, path, chosen):
        part = response.responses.add()
        if operation.HasField("request_txn"):
            part.response_txn.header.SetInParent()
            _answer(operation.request_txn, inner, chosen, answers, part.response_txn)
        else:
            answers.answer(operation, part)


def _compare(compare: Compare) -> kvorum.Compare:
    what, field = _TARGETS[compare.target]
    operand, relation = getattr(compare, field), _RELATIONS[compare.result]
    if isinstance(operand, int) and operand < 0:  # all numbers are above it
        is_above = relation in (_RELATIONS[Compare.GREATER], _RELATIONS[Compare.NOT_EQUAL])
        relation = _RELATIONS[Compare.NOT_EQUAL if is_above else Compare.LESS]
        operand = INTEGER_MAX if is_above else 0
    return kvorum.Compare(what, relation, *ranges.bounds(compare.key, compare.range_end), operand)
