"""Validates etcd transactions and translates them to Kvorum's."""

from collections.abc import Iterable
from operator import eq, gt, lt, ne
from typing import Any, NamedTuple

from ....client import KEY_BYTES_LIMIT, NESTING_MAX, Compare, Request, TxnResult, op
from ..calls import CallFailed, StatusCode
from ..protobuf import etcdserverpb_pb2 as pb
from ..services import errors
from ..services.errors import failed
from . import ranges

FIRST_PAGE_KEYS = 100
"""The most keys of one range that are read inside a transaction. The rest are read after it.

The limit is low because every replica executes a transaction and stores its result, whereas only
one node executes a separate read.
"""

_TARGETS = {
    pb.Compare.VERSION: (op.version, "version"),
    pb.Compare.CREATE: (op.create_revision, "create_revision"),
    pb.Compare.MOD: (op.mod_revision, "mod_revision"),
    pb.Compare.VALUE: (op.value, "value"),
    pb.Compare.LEASE: (op.lease, "lease"),
}
"""Maps each etcd compare target to its Kvorum builder and the protobuf field with the operand."""

_RELATIONS = {
    pb.Compare.EQUAL: eq,
    pb.Compare.NOT_EQUAL: ne,
    pb.Compare.LESS: lt,
    pb.Compare.GREATER: gt,
}


# Validation


def validate(txn: pb.TxnRequest, ops_max: int) -> None:
    """Raise the CallFailed that etcd would report for an invalid transaction.

    Args:
        txn: The transaction.
        ops_max: The maximum length of the compare list and of each branch (`--max-txn-ops`).
    """
    _validate_shape(txn, ops_max, depth=1)
    _write_set(txn.success)
    _write_set(txn.failure)


def validate_put(request: pb.PutRequest) -> None:
    """Raise CallFailed if the key is empty, the lease is negative, or options conflict."""
    if not request.key:
        raise failed(errors.EMPTY_KEY)
    if request.ignore_value and request.value:
        raise failed(errors.VALUE_PROVIDED)
    if request.ignore_lease and request.lease:
        raise failed(errors.LEASE_PROVIDED)
    if request.lease < 0:
        raise failed(errors.LEASE_NOT_FOUND)


def _validate_shape(txn: pb.TxnRequest, ops_max: int, depth: int) -> None:
    size = max(len(txn.compare), len(txn.success), len(txn.failure))
    if size > ops_max or depth > NESTING_MAX:
        raise failed(errors.TOO_MANY_OPS)
    for compare in txn.compare:
        _validate_compare(compare)
    for operation in (*txn.success, *txn.failure):
        match operation.WhichOneof("request"):
            case "request_txn":
                _validate_shape(operation.request_txn, ops_max - size, depth + 1)
            case "request_put":
                validate_put(operation.request_put)
            case "request_range":
                ranges.validate(operation.request_range)
            case "request_delete_range":
                if not operation.request_delete_range.key:
                    raise failed(errors.EMPTY_KEY)
            case _:
                raise failed(errors.KEY_NOT_FOUND)  # as etcd does


def _validate_compare(compare: pb.Compare) -> None:
    if not compare.key:
        raise failed(errors.EMPTY_KEY)
    if compare.target not in _TARGETS or compare.result not in _RELATIONS:
        raise CallFailed(StatusCode.INVALID_ARGUMENT, "unknown compare target or result")


class _WriteSet(NamedTuple):
    puts: set[bytes]
    deletes: list[tuple[bytes, bytes]]


def _write_set(operations: Iterable[pb.RequestOp]) -> _WriteSet:
    """Return the keys and ranges that one branch of a transaction may write.

    Raises CallFailed if a put overlaps another write in the branch, which etcd forbids.
    """
    puts: set[bytes] = set()
    deletes: list[tuple[bytes, bytes]] = []
    for operation in operations:
        new = _operation_write_set(operation)
        if new.puts & puts or _overlaps(new.puts, deletes) or _overlaps(puts, new.deletes):
            raise failed(errors.DUPLICATE_KEY)
        puts |= new.puts
        deletes += new.deletes
    return _WriteSet(puts, deletes)


def _operation_write_set(operation: pb.RequestOp) -> _WriteSet:
    match operation.WhichOneof("request"):
        case "request_put":
            return _WriteSet({operation.request_put.key}, [])
        case "request_delete_range":
            delete = operation.request_delete_range
            return _WriteSet(set(), [ranges.bounds(delete.key, delete.range_end)])
        case "request_txn":  # its branches may overlap, because only one of them runs
            then = _write_set(operation.request_txn.success)
            otherwise = _write_set(operation.request_txn.failure)
            return _WriteSet(then.puts | otherwise.puts, then.deletes + otherwise.deletes)
    return _WriteSet(set(), [])


def _overlaps(keys: set[bytes], deletes: list[tuple[bytes, bytes]]) -> bool:
    return any(start <= key and (not end or key < end) for start, end in deletes for key in keys)


# Requests


def translate(txn: pb.TxnRequest) -> Request[TxnResult]:
    """Translate a validated etcd transaction into a Kvorum request."""
    then, otherwise = (
        [request for operation in branch for request in _requests(operation)]
        for branch in (txn.success, txn.failure)
    )
    return op.txn(map(_compare, txn.compare), then, otherwise)


def translate_put(request: pb.PutRequest) -> Request[int]:
    """Translate a validated put, ignoring `prev_kv`."""
    return op.put(
        request.key,
        op.UNSET if request.ignore_value else request.value,
        lease=request.lease,
        keep_lease=request.ignore_lease,
        keep_value=request.ignore_value,
        must_exist=request.ignore_lease,
    )


def translate_delete(request: pb.DeleteRangeRequest) -> list[Request[Any]]:
    """Translate an etcd delete into a list of Kvorum requests.

    If `prev_kv` is set, the list starts with a read of the keys that will be deleted.
    """
    delete: Request[Any]
    if request.key and not request.range_end and len(request.key) <= KEY_BYTES_LIMIT:
        delete = op.delete(request.key)
    else:
        delete = op.delete_range(*ranges.bounds(request.key, request.range_end))
    return [_read(deleted_range(request)), delete] if request.prev_kv else [delete]


def deleted_range(request: pb.DeleteRangeRequest) -> pb.RangeRequest:
    """Return a request that reads the keys that `request` deletes."""
    return pb.RangeRequest(key=request.key, range_end=request.range_end)


def _compare(compare: pb.Compare) -> Compare:
    builder, field = _TARGETS[compare.target]
    start, end = ranges.bounds(compare.key, compare.range_end)
    relation = _RELATIONS[compare.result]
    condition: Compare = relation(builder(start=start, end=end), getattr(compare, field))
    return condition


def _requests(operation: pb.RequestOp) -> list[Request[Any]]:
    """Translate one operation of an etcd transaction into Kvorum requests.

    A write with `prev_kv` becomes two requests: a read of the old value, and then the write.
    """
    match operation.WhichOneof("request"):
        case "request_txn":
            return [translate(operation.request_txn)]
        case "request_put":
            put = operation.request_put
            return [op.lookup(put.key), translate_put(put)] if put.prev_kv else [translate_put(put)]
        case "request_delete_range":
            return translate_delete(operation.request_delete_range)
    return [_read(operation.request_range)]


def _read(request: pb.RangeRequest) -> Request[Any]:
    return ranges.first_read(request, keys_max=FIRST_PAGE_KEYS)
