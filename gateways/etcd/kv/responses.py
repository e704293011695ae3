"""Builds etcd's responses from the results of Kvorum's reads and transactions."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, NamedTuple

from ....client import AsyncClerk, Consistency, Item, KvorumError, Page, Request, TxnResult
from ....kv.clerk.op.values import consistency_code
from ..calls import CallFailed, StatusCode
from ..composite import (
    RESPONSE_BYTES_MAX,
    VARINTS,
    Composite,
    Part,
    encode_field,
    encode_header,
    encode_item,
    field_tag,
)
from ..protobuf import etcdserverpb_pb2 as pb
from ..services.errors import TIMED_OUT, failed
from .ranges import FirstResult, RangeReader, RangeResult, select
from .txn import Txn, deleted_range

KVS_TAG = field_tag(pb.RangeResponse, "kvs")
_PREV_KVS_TAG = field_tag(pb.DeleteRangeResponse, "prev_kvs")
_PREV_KV_TAG = field_tag(pb.PutResponse, "prev_kv")
_RESPONSES_TAG = field_tag(pb.TxnResponse, "responses")
_PUT_TAG = field_tag(pb.ResponseOp, "response_put")
_COUNT_TAG = pb.RangeResponse(count=1).SerializeToString()[:1]
_MORE = pb.RangeResponse(more=True).SerializeToString()
_NO_OPTIONS = pb.RangeRequest()
_SUCCEEDED = pb.TxnResponse(succeeded=True).SerializeToString()

# In this module, `header` is a response's serialized header field; see `encode_header`.


def range_response(header: bytes, result: RangeResult) -> Composite[pb.RangeResponse]:
    """Build the response to a range request."""
    parts, total, more = result
    head = header + _COUNT_TAG + VARINTS[total]
    return Composite(pb.RangeResponse, head + _MORE if more else head, "kvs", parts)


def encode_put_response(header: bytes, previous: Item | None) -> bytes:
    """Serialize the response to a put, with the key's previous state if it is given."""
    return header + encode_field(_PREV_KV_TAG, encode_item(previous)) if previous else header


def delete_response(
    header: bytes, request: pb.DeleteRangeRequest, results: list[Any]
) -> Composite[pb.DeleteRangeResponse]:
    """Build the response to a delete from the results of `translate_delete(request)`."""
    parts: list[Part] = results[0].parts if request.prev_kv else []
    head = header + pb.DeleteRangeResponse(deleted=int(results[-1])).SerializeToString()
    return Composite(pb.DeleteRangeResponse, head, "prev_kvs", parts)


class TxnResponseBuilder:
    """Builds etcd's response to a committed transaction.

    Args:
        txn: The transaction.
        revision: The store's revision after the commit.
        result: The transaction's result. Kvorum returns key ranges in pages, so the caller must
            first fetch the remaining pages with a `PageReader`.
    """

    def __init__(self, txn: Txn, revision: int, result: TxnResult) -> None:
        self._txn, self._revision, self._result = txn, revision, result
        self._visible_revision = 0  # as seen by the current operation; 0 until it is needed

    def build(self, header: bytes) -> Composite[pb.TxnResponse]:
        """Return the response."""
        return self._txn_response(header, self._txn, self._result)

    def _txn_response(self, header: bytes, txn: Txn, result: TxnResult) -> Composite[Any]:
        parts = [
            self._operation(kind, request, result.results[first : last + 1])
            for kind, request, first, last in _operations(txn, result)
        ]
        head = header + _SUCCEEDED if result.succeeded else header
        return Composite(pb.TxnResponse, head, "responses", parts)

    def _operation(self, kind: str, request: Any, results: list[Any]) -> Part:  # noqa: ANN401
        if kind == "put" or (kind == "delete_range" and results[-1]):
            self._visible_revision = self._revision
        elif not self._visible_revision:  # as in etcd, it is the old one until the first write
            self._visible_revision = self._revision - has_written(self._txn, self._result)
        header = encode_header(self._visible_revision)
        if kind == "put" and not request.prev_kv:
            return encode_field(_RESPONSES_TAG, encode_field(_PUT_TAG, header))
        response: Composite[Any]
        if kind == "put":
            response = Composite(pb.PutResponse, header, "prev_kv", results[0].parts)
        elif kind == "txn":
            response = self._txn_response(encode_header(0), request, results[0])
        elif kind == "delete_range":
            response = delete_response(header, request, results)
        else:
            response = range_response(header, results[0])
        return Composite(pb.ResponseOp, b"", f"response_{kind}", [response])


class _Read(NamedTuple):
    """A read in an executed transaction, whose result is `results[position]`."""

    results: list[Any]
    position: int
    request: pb.RangeRequest
    tag: bytes


class PageReader(NamedTuple):
    """Completes the results of one committed transaction or range delete.

    The transaction has returned at most the first page of each range that it read, and has left
    out large values. This reads the rest as the transaction saw it, and replaces the result of each
    read with a `RangeResult`.

    Attributes:
        reader: Reads the remaining pages.
        clerk: The client of the user who ran the transaction.
        has_written: Whether the transaction has changed anything.
        consistency: The consistency of the reads.
    """

    reader: RangeReader
    clerk: AsyncClerk
    has_written: bool
    consistency: Consistency = "linearizable"

    async def complete_txn(self, txn: Txn, result: TxnResult) -> None:
        """Complete an executed transaction's reads and `prev_kvs`, by updating `result`."""
        unfinished = []
        for read in _reads(txn, result):
            first = read.results[read.position]
            if isinstance(first, Request) or (isinstance(first, Page) and first.rest is not None):
                unfinished.append(read)
            else:
                read.results[read.position] = select(read.request, first, read.tag)
        if unfinished:
            with self._reporting_failures():
                await self._spool_all(unfinished)

    async def read_deleted(self, request: pb.DeleteRangeRequest, first: FirstResult) -> RangeResult:
        """Return the key-value pairs that a delete removed, for the response's `prev_kvs`.

        `first` holds their first page. This method reads any remaining pages.
        """
        read = deleted_range(request)
        with self._reporting_failures():
            return await self.reader.finish(self.clerk, read, first, _PREV_KVS_TAG)

    async def _spool_all(self, reads: list[_Read]) -> None:
        size = 0
        async with self.reader.spool.admission():
            for results, position, request, tag in reads:
                results[position] = await self._spool(request, results[position], tag)
                size += sum(map(len, results[position].parts))
                if size > RESPONSE_BYTES_MAX:  # a small request could otherwise fill any disk
                    reason = "the response is larger than 4 GiB: read less in one transaction"
                    raise CallFailed(StatusCode.RESOURCE_EXHAUSTED, reason)

    async def _spool(
        self, request: pb.RangeRequest, first: FirstResult | Request[FirstResult], tag: bytes
    ) -> RangeResult:
        reader = self.reader
        if isinstance(first, Request):
            repeated = first._replace(consistency=consistency_code(self.consistency))
            async with reader.page_slots:
                first = await self.clerk.call(repeated)
        if isinstance(first, Page) and first.rest is not None:
            with reader.scanning(self.clerk, request, first, self.consistency) as scan:
                return await scan.spooled(tag)
        (keys,), total, more = select(request, first, tag)
        assert isinstance(keys, bytes)
        return RangeResult([reader.spool.store_once(keys)], total, more)

    @contextmanager
    def _reporting_failures(self) -> Iterator[None]:
        try:
            yield
        except KvorumError, CallFailed:
            if self.has_written:  # any other error would tell the client that nothing changed
                raise failed(TIMED_OUT) from None
            raise


def _reads(txn: Txn, result: TxnResult) -> Iterator[_Read]:
    """Yield the reads of an executed transaction, including those for `prev_kv`."""
    results = result.results
    for kind, request, first, _ in _operations(txn, result):
        if kind == "txn":
            yield from _reads(request, results[first])
        elif kind == "range":
            yield _Read(results, first, request, KVS_TAG)
        elif kind == "delete_range" and request.prev_kv:
            yield _Read(results, first, deleted_range(request), _PREV_KVS_TAG)
        elif kind == "put" and request.prev_kv:
            yield _Read(results, first, _NO_OPTIONS, _PREV_KV_TAG)


def has_written(txn: Txn, result: TxnResult) -> bool:
    """Return whether a committed transaction has changed any key."""
    results = result.results
    return any(
        has_written(request, results[last]) if kind == "txn" else kind != "range" and results[last]
        for kind, request, _, last in _operations(txn, result)
    )


def _operations(txn: Txn, result: TxnResult) -> Iterator[tuple[str, Any, int, int]]:
    """Yield each executed operation's kind, request, and first and last index in the results."""
    position = 0
    for operation in txn.success if result.succeeded else txn.failure:
        yield operation.kind, operation.request, position, position + operation.result_count - 1
        position += operation.result_count
