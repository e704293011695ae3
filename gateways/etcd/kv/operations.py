"""The operations of a transaction of etcd, and what their results say."""

from collections.abc import Callable, Iterable, Sequence
from typing import Any, NamedTuple

from ....kv.client import op
from ....kv.client.op import Page, Request
from ....kv.commands.command import Key, Value
from ....kv.commands.put import KEEP_LEASE, KEEP_VALUE, PutWithOptions
from ....messages.client import KEY_BYTES_LIMIT
from ..protobuf.etcdserverpb_pb2 import (
    DeleteRangeRequest,
    DeleteRangeResponse,
    PutRequest,
    PutResponse,
    RangeRequest,
    RangeResponse,
    RequestOp,
    ResponseHeader,
    ResponseOp,
)
from ..services.errors import (
    DUPLICATE_KEY,
    EMPTY_KEY,
    KEY_NOT_FOUND,
    LEASE_NOT_FOUND,
    LEASE_PROVIDED,
    VALUE_PROVIDED,
    failed,
)
from . import ranges

LONG_VALUE_BYTES = 917_504
"""A longer value is set in two parts: together they may be longer than one put takes."""


class WrittenKeys(NamedTuple):
    """What operations set, and the ranges that they delete."""

    keys: set[bytes]
    ranges: list[tuple[bytes, bytes]]


def check(operation: RequestOp) -> None:
    """Raise CallFailed unless this is a valid operation on keys."""
    kind = operation.WhichOneof("request")
    if kind == "request_put":
        _check_put(operation.request_put)
    elif kind == "request_range":
        ranges.check(operation.request_range)
    elif kind != "request_delete_range":
        raise failed(KEY_NOT_FOUND)  # etcd reports the same error
    elif not operation.request_delete_range.key:
        raise failed(EMPTY_KEY)


def _check_put(request: PutRequest) -> None:
    if not request.key:
        raise failed(EMPTY_KEY)
    if request.ignore_value and request.value:
        raise failed(VALUE_PROVIDED)
    if request.ignore_lease and request.lease:
        raise failed(LEASE_PROVIDED)
    if request.lease < 0:
        raise failed(LEASE_NOT_FOUND)


def written_by(operations: Iterable[RequestOp]) -> WrittenKeys:
    """The keys that the operations may write; CallFailed if a put overlaps another write."""
    keys: set[bytes] = set()
    deleted: list[tuple[bytes, bytes]] = []
    for operation in operations:
        found = _written_by_one(operation)
        is_twice = found.keys & keys or any(
            first <= key and (not last or key < last)
            for some, others in ((found.keys, deleted), (keys, found.ranges))
            for first, last in others
            for key in some
        )
        if is_twice:
            raise failed(DUPLICATE_KEY)
        keys |= found.keys
        deleted += found.ranges
    return WrittenKeys(keys, deleted)


def _written_by_one(operation: RequestOp) -> WrittenKeys:
    kind = operation.WhichOneof("request")
    if kind == "request_put":
        return WrittenKeys({operation.request_put.key}, [])
    if kind == "request_delete_range":
        delete = operation.request_delete_range
        return WrittenKeys(set(), [ranges.bounds(delete.key, delete.range_end)])
    if kind == "request_range":
        return WrittenKeys(set(), [])
    branches = operation.request_txn.success, operation.request_txn.failure
    then, otherwise = map(written_by, branches)  # only one of them will be executed
    return WrittenKeys(then.keys | otherwise.keys, then.ranges + otherwise.ranges)


def requests_of(operation: RequestOp, *, reads: bool) -> list[Request[Any]]:
    """Kvorum's requests for an operation; without `reads`, reads are checked but return no keys."""
    kind = operation.WhichOneof("request")
    if kind == "request_put":
        put = operation.request_put
        before = [_read(RangeRequest(key=put.key), reads=reads)] if put.prev_kv else []
        return [*before, *_put(put)]
    if kind == "request_delete_range":
        delete = operation.request_delete_range
        before = [_read(_range_of(delete), reads=reads)] if delete.prev_kv else []
        return [*before, _delete(delete)]
    return [_read(operation.request_range, reads=reads)]


class DeferredRead(NamedTuple):
    """A read that is too long for its transaction, and is done after it."""

    request: RangeRequest
    written: tuple[tuple[bytes, bytes], ...]  # the ranges that were changed before this read
    take: Callable[[RangeResponse], None]

    def spans(self, revision: int, *, has_changed: bool) -> list[ranges.Span]:
        """The spans to read instead; `revision` is the store's after the transaction."""
        whole = ranges.span_of(self.request)
        if whole.revision:
            return [whole]
        whole = whole._replace(revision=revision)
        return list(ranges.spans_within(whole, self.written)) if has_changed else [whole]


class Answers:
    """Makes etcd's answers from the results of requests_of, in the same order."""

    def __init__(self, results: Sequence[Any], revision: int) -> None:
        self.later: list[DeferredRead] = []
        self._results = iter(results)
        self._revision = revision
        self._written: list[tuple[bytes, bytes]] = []
        self._headers: list[ResponseHeader] = []

    @property
    def has_changed(self) -> bool:
        """Whether an operation has changed a key so far."""
        return bool(self._written)

    def answer(self, operation: RequestOp, response: ResponseOp) -> None:
        """Fill in the response to the next operation."""
        kind = operation.WhichOneof("request")
        if kind == "request_put":
            self._answer_put(operation.request_put, response.response_put)
        elif kind == "request_delete_range":
            self._answer_delete(operation.request_delete_range, response.response_delete_range)
        else:
            found = response.response_range
            self._read(operation.request_range, found.MergeFrom)
            self._date(found.header)

    def _answer_put(self, request: PutRequest, response: PutResponse) -> None:
        if request.prev_kv:
            self._read(
                RangeRequest(key=request.key),
                lambda found: response.prev_kv.CopyFrom(found.kvs[0]) if found.kvs else None,
            )
        for _ in _put(request):
            next(self._results)  # the revision
        self._note_change(request.key, b"")
        self._date(response.header)

    def _answer_delete(self, request: DeleteRangeRequest, response: DeleteRangeResponse) -> None:
        if request.prev_kv:
            self._read(_range_of(request), lambda found: response.prev_kvs.extend(found.kvs))
        response.deleted = int(next(self._results))
        if response.deleted:
            self._note_change(request.key, request.range_end)
        self._date(response.header)

    def _date(self, header: ResponseHeader) -> None:
        header.revision = self._revision
        self._headers.append(header)

    def _note_change(self, key: bytes, range_end: bytes) -> None:
        """The answers before the first change are true of the revision before."""
        if not self._written:
            for header in self._headers:
                header.revision -= 1
        self._written.append(ranges.bounds(key, range_end))

    def _read(self, request: RangeRequest, take: Callable[[RangeResponse], None]) -> None:
        found = next(self._results)
        if isinstance(found, Page) and found.rest is not None:
            self.later.append(DeferredRead(request, tuple(self._written), take))
        elif isinstance(found, Page):
            take(ranges.answer(request, found.items))
        else:
            take(ranges.answer(request, [found] if found else []))


def _read(request: RangeRequest, *, reads: bool) -> Request[Any]:
    span = ranges.span_of(request)
    if not reads:
        return op.page(*span[:2], revision=span.revision, limit=0)
    if ranges.is_one_key(request):
        return op.lookup(request.key, revision=span.revision)
    return op.page(*span[:2], revision=span.revision, keys_only=not ranges.needs_values(request))


def _put(request: PutRequest) -> list[Request[Any]]:
    key, lease = request.key, request.lease
    value, rest = request.value[:LONG_VALUE_BYTES], request.value[LONG_VALUE_BYTES:]
    more = [op.append(key, rest)] if rest else []
    if not (lease or request.ignore_value or request.ignore_lease):
        return [op.put(key, value), *more]
    options = KEEP_VALUE * request.ignore_value | KEEP_LEASE * request.ignore_lease
    put: Request[Any] = Request(PutWithOptions(Key(key), Value(value), lease, 0, options))
    if request.ignore_lease and not request.ignore_value:
        # A missing key has no lease that could be kept: this refuses it, and changes nothing else.
        there = PutWithOptions(Key(key), Value(b""), 0, 0, KEEP_VALUE | KEEP_LEASE)
        return [Request(there), put, *more]
    return [put, *more]


def _delete(request: DeleteRangeRequest) -> Request[Any]:
    if not request.range_end and len(request.key) <= KEY_BYTES_LIMIT:
        return op.delete(request.key)
    first, last = ranges.bounds(request.key, request.range_end)
    return op.delete_range(first, last)


def _range_of(request: DeleteRangeRequest) -> RangeRequest:
    return RangeRequest(key=request.key, range_end=request.range_end)
