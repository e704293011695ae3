"""Builds etcd's responses from the results of Kvorum's reads and transactions."""

from collections.abc import Iterator
from typing import Any

from ....client import AsyncClerk, Consistency, Item, KvorumError, TxnResult
from ..calls import CallFailed
from ..composite import (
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
from ..spool import Chunk
from .ranges import FirstResult, RangeReader, RangeResult
from .txn import Txn, deleted_range

KVS_TAG = field_tag(pb.RangeResponse, "kvs")
_PREV_KVS_TAG = field_tag(pb.DeleteRangeResponse, "prev_kvs")
_PREV_KV_TAG = field_tag(pb.PutResponse, "prev_kv")
_RESPONSES_TAG = field_tag(pb.TxnResponse, "responses")
_PUT_TAG = field_tag(pb.ResponseOp, "response_put")
_COUNT_TAG = pb.RangeResponse(count=1).SerializeToString()[:1]
_MORE = pb.RangeResponse(more=True).SerializeToString()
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
        if kind == "put":
            put = encode_put_response(header, results[0] if request.prev_kv else None)
            return encode_field(_RESPONSES_TAG, encode_field(_PUT_TAG, put))
        if kind == "txn":
            response = self._txn_response(encode_header(0), request, results[0])
        elif kind == "delete_range":
            response = delete_response(header, request, results)
        else:
            response = range_response(header, results[0])
        return Composite(pb.ResponseOp, b"", f"response_{kind}", [response])


class PageReader:
    """Completes the results of one committed transaction or range delete.

    The transaction has returned only the first page of each range that it read. This reads the
    other pages as the transaction saw them, and replaces each first page with a `RangeResult`.

    Args:
        reader: Reads the remaining pages.
        clerk: The client of the user who ran the transaction.
        has_written: Whether the transaction has changed anything.
        consistency: The consistency of the reads.
    """

    def __init__(
        self,
        reader: RangeReader,
        clerk: AsyncClerk,
        *,
        has_written: bool,
        consistency: Consistency = "linearizable",
    ) -> None:
        self._consistency: Consistency = consistency
        self._reader, self._clerk, self._has_written = reader, clerk, has_written
        self._has_spooled = False

    async def complete_txn(self, txn: Txn, result: TxnResult) -> None:
        """Fetch the remaining pages of an executed transaction's range reads and `prev_kvs`.

        `result` initially holds only the first page of each, and is updated in place.
        """
        results = result.results
        for kind, request, first, _ in _operations(txn, result):
            if kind == "txn":
                await self.complete_txn(request, results[first])
            elif kind == "range":
                results[first] = await self._read(request, results[first], KVS_TAG)
            elif kind == "delete_range" and request.prev_kv:
                results[first] = await self.read_deleted(request, results[first])

    async def read_deleted(self, request: pb.DeleteRangeRequest, first: FirstResult) -> RangeResult:
        """Return the key-value pairs that a delete removed, for the response's `prev_kvs`.

        `first` holds their first page. This method reads any remaining pages.
        """
        return await self._read(deleted_range(request), first, _PREV_KVS_TAG)

    async def _read(self, request: pb.RangeRequest, first: FirstResult, tag: bytes) -> RangeResult:
        try:
            result = await self._reader.finish(
                self._clerk,
                request,
                first,
                tag,
                self._consistency,
                is_continuation=self._has_spooled,
            )
        except (KvorumError, CallFailed):
            if self._has_written:  # any other error would tell the client that nothing changed
                raise failed(TIMED_OUT) from None
            raise
        self._has_spooled |= any(isinstance(part, Chunk) for part in result.parts)
        return result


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
