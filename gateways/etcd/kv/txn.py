"""Validates etcd transactions, translates them to Kvorum's, and translates their results back."""

from collections.abc import Callable, Iterable, Iterator
from operator import eq, gt, lt, ne
from typing import Any, NamedTuple

from ....client import KEY_BYTES_LIMIT, NESTING_MAX, Compare, Page, Request, TxnResult, op
from ..calls import CallFailed, StatusCode
from ..protobuf import etcdserverpb_pb2 as pb
from ..services import errors
from ..services.errors import failed
from . import ranges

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


def translate(txn: pb.TxnRequest, *, defer_reads: bool = False) -> Request[TxnResult]:
    """Translate a validated etcd transaction into a Kvorum request.

    With `defer_reads`, the transaction's range reads return no keys, and the caller must fetch the
    keys after the commit.
    """
    # Deferring keeps large results out of every replica's deduplication table. A deferred read
    # still checks the revision and the permissions.
    then, otherwise = (
        [request for operation in branch for request in _requests(operation, defer_reads)]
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


def _compare(compare: pb.Compare) -> Compare:
    builder, field = _TARGETS[compare.target]
    start, end = ranges.bounds(compare.key, compare.range_end)
    relation = _RELATIONS[compare.result]
    condition: Compare = relation(builder(start=start, end=end), getattr(compare, field))
    return condition


def _requests(operation: pb.RequestOp, defer_reads: bool) -> Iterator[Request[Any]]:  # noqa: FBT001
    """Translate one operation of an etcd transaction into Kvorum requests.

    A write with `prev_kv` becomes two requests: a read of the old value, and then the write.
    """
    match operation.WhichOneof("request"):
        case "request_txn":
            yield translate(operation.request_txn, defer_reads=defer_reads)
        case "request_put":
            put = operation.request_put
            if put.prev_kv:
                yield _read(pb.RangeRequest(key=put.key), is_deferred=defer_reads)
            yield translate_put(put)
        case "request_delete_range":
            delete = operation.request_delete_range
            if delete.prev_kv:
                yield _read(_deleted_range(delete), is_deferred=defer_reads)
            if not delete.range_end and len(delete.key) <= KEY_BYTES_LIMIT:
                yield op.delete(delete.key)
            else:
                yield op.delete_range(*ranges.bounds(delete.key, delete.range_end))
        case _:
            yield _read(operation.request_range, is_deferred=defer_reads)


def _read(request: pb.RangeRequest, *, is_deferred: bool) -> Request[Any]:
    start, end, revision = ranges.request_span(request)
    if is_deferred:
        return op.page(start, end, revision=revision, limit=0)
    if ranges.is_lookup(request):
        return op.lookup(request.key, revision=revision)
    return op.page(start, end, revision=revision, keys_only=not ranges.needs_values(request))


def _deleted_range(request: pb.DeleteRangeRequest) -> pb.RangeRequest:
    return pb.RangeRequest(key=request.key, range_end=request.range_end)


# Responses


class DeferredRead(NamedTuple):
    """A read whose result did not fit into its transaction, and is fetched after the commit."""

    request: pb.RangeRequest
    written: tuple[tuple[bytes, bytes], ...]  # the ranges that earlier operations changed
    fill: Callable[[pb.RangeResponse], None]  # copies the result into the transaction's response

    def spans(self, revision: int, *, has_written: bool) -> list[ranges.Span]:
        """Return the key ranges to fetch for this read, each with the revision at which to read it.

        `revision` is the store's revision after the transaction committed. `has_written` says
        whether the transaction changed any key.
        """
        span = ranges.request_span(self.request)
        if span.revision:
            return [span]
        span = span._replace(revision=revision)
        return list(ranges.mid_txn_spans(span, self.written)) if has_written else [span]


class ResponseBuilder:
    """Builds the response to an etcd transaction from the result of the Kvorum transaction.

    Attributes:
        response: The response. It is complete once the deferred reads have been filled in.
        deferred: The reads whose results are still missing from the response.
    """

    def __init__(self, txn: pb.TxnRequest, result: TxnResult, header: pb.ResponseHeader) -> None:
        self.response = pb.TxnResponse(header=header)
        self.deferred: list[DeferredRead] = []
        self._revision = header.revision
        self._written: list[tuple[bytes, bytes]] = []
        self._headers: list[pb.ResponseHeader] = []
        self._add_txn(txn, result, self.response)

    @property
    def has_written(self) -> bool:
        """Whether the transaction changed any key."""
        return bool(self._written)

    def _add_txn(self, txn: pb.TxnRequest, result: TxnResult, response: pb.TxnResponse) -> None:
        response.succeeded = result.succeeded
        results = iter(result.results)
        for operation in txn.success if result.succeeded else txn.failure:
            part = response.responses.add()
            match operation.WhichOneof("request"):
                case "request_txn":
                    part.response_txn.header.SetInParent()
                    self._add_txn(operation.request_txn, next(results), part.response_txn)
                case "request_put":
                    self._add_put(operation.request_put, results, part.response_put)
                case "request_delete_range":
                    delete = operation.request_delete_range
                    self._add_delete(delete, results, part.response_delete_range)
                case _:
                    fill = part.response_range.MergeFrom
                    self._add_read(operation.request_range, next(results), fill)
                    self._set_revision(part.response_range.header)

    def _add_put(
        self, request: pb.PutRequest, results: Iterator[Any], response: pb.PutResponse
    ) -> None:
        def fill(previous: pb.RangeResponse) -> None:
            if previous.kvs:
                response.prev_kv.CopyFrom(previous.kvs[0])

        if request.prev_kv:
            self._add_read(pb.RangeRequest(key=request.key), next(results), fill)
        next(results)  # skip the put's own result, its revision
        self._record_write(request.key, b"")
        self._set_revision(response.header)

    def _add_delete(
        self,
        request: pb.DeleteRangeRequest,
        results: Iterator[Any],
        response: pb.DeleteRangeResponse,
    ) -> None:
        def fill(previous: pb.RangeResponse) -> None:
            response.prev_kvs.extend(previous.kvs)

        if request.prev_kv:
            self._add_read(_deleted_range(request), next(results), fill)
        response.deleted = int(next(results))
        if response.deleted:
            self._record_write(request.key, request.range_end)
        self._set_revision(response.header)

    def _add_read(
        self,
        request: pb.RangeRequest,
        result: Any,  # noqa: ANN401 - a page, an item or None
        fill: Callable[[pb.RangeResponse], None],
    ) -> None:
        if not isinstance(result, Page):
            fill(ranges.build_response(request, [result] if result else []))
        elif result.rest is None:
            fill(ranges.build_response(request, result.items))
        else:
            self.deferred.append(DeferredRead(request, tuple(self._written), fill))

    def _set_revision(self, header: pb.ResponseHeader) -> None:
        header.revision = self._revision
        self._headers.append(header)

    def _record_write(self, key: bytes, range_end: bytes) -> None:
        if not self._written:  # as in etcd, operations before the first write get the old revision
            for header in self._headers:
                header.revision -= 1
        self._written.append(ranges.bounds(key, range_end))
