"""Builds etcd's responses from the results of Kvorum's reads and transactions."""

from collections.abc import Iterator
from typing import Any

from ....client import AsyncClerk, Item, KvorumError, TxnResult
from ..calls import CallFailed
from ..composite import Composite, Part, encode_item, field_tag
from ..protobuf import etcdserverpb_pb2 as pb
from ..services.errors import TIMED_OUT, failed
from ..spool import Chunk
from .ranges import FirstResult, RangeReader, RangeResult
from .txn import deleted_range

KVS_TAG = field_tag(pb.RangeResponse, "kvs")
_PREV_KVS_TAG = field_tag(pb.DeleteRangeResponse, "prev_kvs")
_EMPTY_HEADER = pb.ResponseHeader()


def range_response(header: pb.ResponseHeader, result: RangeResult) -> Composite[pb.RangeResponse]:
    """Build the response to a range request."""
    head = pb.RangeResponse(header=header, more=result.more, count=result.total)
    return Composite.of(head, "kvs", result.parts)


def put_response(header: pb.ResponseHeader, previous: Item | None) -> pb.PutResponse:
    """Build the response to a put, with the key's previous state if it is given."""
    response = pb.PutResponse(header=header)
    if previous is not None:
        response.prev_kv.MergeFromString(encode_item(previous))
    return response


class ResponseBuilder:
    """Builds the response to one committed transaction or range delete.

    The transaction has returned only the first page of each range that it read. The builder reads
    the other pages as the transaction saw them.

    Args:
        reader: Reads the remaining pages.
        clerk: The client of the user who ran the transaction.
        header: The header of the response, with the revision after the commit.
    """

    def __init__(self, reader: RangeReader, clerk: AsyncClerk, header: pb.ResponseHeader) -> None:
        self._reader, self._clerk, self._header = reader, clerk, header
        self._has_written = self._has_spooled = False
        self._revision = header.revision  # as seen by the operation that is being translated

    async def txn_response(
        self, txn: pb.TxnRequest, result: TxnResult
    ) -> Composite[pb.TxnResponse]:
        """Build the response to a transaction from the result of `translate(txn)`."""
        self._has_written = _has_written(txn, result)
        self._revision -= self._has_written  # as in etcd, until the first write
        return await self._txn(txn, result, self._header)

    async def delete_response(
        self, request: pb.DeleteRangeRequest, result: TxnResult
    ) -> Composite[pb.DeleteRangeResponse]:
        """Build the response to a delete from the results of `translate_delete(request)`."""
        self._has_written = bool(result.results[-1])
        return await self._delete(request, result.results, self._header)

    async def _txn(
        self, txn: pb.TxnRequest, result: TxnResult, header: pb.ResponseHeader
    ) -> Composite[pb.TxnResponse]:
        parts = [await self._operation(*each) for each in _operations(txn, result)]
        head = pb.TxnResponse(header=header, succeeded=result.succeeded)
        return Composite.of(head, "responses", parts)

    async def _operation(self, kind: str, request: Any, results: list[Any]) -> Part:  # noqa: ANN401
        if kind == "put" or (kind == "delete_range" and results[-1]):
            self._revision = self._header.revision
        header = pb.ResponseHeader(revision=self._revision)
        response: Composite[Any]
        if kind == "put":
            put = put_response(header, results[0] if request.prev_kv else None)
            return pb.TxnResponse(responses=[pb.ResponseOp(response_put=put)]).SerializeToString()
        if kind == "txn":
            response = await self._txn(request, results[0], _EMPTY_HEADER)
        elif kind == "delete_range":
            response = await self._delete(request, results, header)
        else:
            response = range_response(header, await self._read(request, results[0], KVS_TAG))
        return Composite(pb.ResponseOp, b"", f"response_{kind}", [response])

    async def _delete(
        self, request: pb.DeleteRangeRequest, results: list[Any], header: pb.ResponseHeader
    ) -> Composite[pb.DeleteRangeResponse]:
        parts: list[Part] = []
        if request.prev_kv:
            parts = (await self._read(deleted_range(request), results[0], _PREV_KVS_TAG)).parts
        head = pb.DeleteRangeResponse(header=header, deleted=int(results[-1]))
        return Composite.of(head, "prev_kvs", parts)

    async def _read(self, request: pb.RangeRequest, first: FirstResult, tag: bytes) -> RangeResult:
        try:
            result = await self._reader.finish(
                self._clerk, request, first, tag, is_continuation=self._has_spooled
            )
        except (KvorumError, CallFailed):
            if self._has_written:  # any other error would tell the client that nothing changed
                raise failed(TIMED_OUT) from None
            raise
        self._has_spooled |= any(isinstance(part, Chunk) for part in result.parts)
        return result


def _operations(txn: pb.TxnRequest, result: TxnResult) -> Iterator[tuple[str, Any, list[Any]]]:
    """Pair each operation in the executed branch of an etcd transaction with its results.

    Yield `(kind, etcd request, Kvorum results)`, where the kind is a name such as "put". A write
    with `prev_kv` has two results, because it also reads the old value.
    """
    position = 0
    for operation in txn.success if result.succeeded else txn.failure:
        field = operation.WhichOneof("request")
        assert field is not None
        request = getattr(operation, field)
        count = 2 if getattr(request, "prev_kv", False) else 1
        yield field.removeprefix("request_"), request, result.results[position : position + count]
        position += count


def _has_written(txn: pb.TxnRequest, result: TxnResult) -> bool:
    return any(
        _has_written(request, results[0]) if kind == "txn" else kind != "range" and results[-1]
        for kind, request, results in _operations(txn, result)
    )
