"""etcd's KV service: reads, writes, transactions and compaction."""

import asyncio
from contextlib import suppress

from ....client import Consistency, KvorumError, TooLarge, op
from ..calls import CallFailed, Context
from ..protobuf import etcdserverpb_pb2 as pb
from ..services.callers import Callers
from ..services.errors import COMPACTED, REQUEST_TOO_LARGE, TIMED_OUT, failed
from ..services.view import ClusterView
from . import ranges
from .txn import ResponseBuilder, translate, translate_put, validate, validate_put

CATCH_UP_S = 1.0
"""How long a serializable read waits for this gateway's last write before returning older data."""

REQUEST_BYTES_MAX = 1_572_864
"""The size limit for write requests; etcd's default for `--max-request-bytes`."""


class KeyValueService:
    """Implements Range, Put, DeleteRange, Txn and Compact."""

    def __init__(self, callers: Callers, view: ClusterView, txn_ops_max: int) -> None:
        self._callers = callers
        self._view = view
        self._txn_ops_max = txn_ops_max
        self._reader = ranges.RangeReader()

    async def range(self, request: pb.RangeRequest, _: Context) -> pb.RangeResponse:
        """Read a key or a range, at the current or an earlier revision."""
        ranges.validate(request)
        clerk = self._callers.clerk
        consistency: Consistency = "stale" if request.serializable else "linearizable"
        revision, response = await self._reader.read(clerk, request, consistency)
        if request.serializable and revision < self._callers.revision:
            # An etcd member serves its own acknowledged writes, even in serializable reads.
            with suppress(KvorumError, TimeoutError):
                async with asyncio.timeout(CATCH_UP_S):
                    revision, response = await self._reader.read(clerk, request, "linearizable")
        response.header.CopyFrom(self._view.header(revision))
        return response

    async def put(self, request: pb.PutRequest, context: Context) -> pb.PutResponse:
        """Set a key's value."""
        if request.prev_kv:
            txn = await self.txn(
                pb.TxnRequest(success=[pb.RequestOp(request_put=request)]), context
            )
            response = txn.responses[0].response_put
            response.header.CopyFrom(txn.header)
            return response
        validate_put(request)
        if request.ByteSize() > REQUEST_BYTES_MAX:
            raise failed(REQUEST_TOO_LARGE)
        revision = await self._callers.clerk.call(translate_put(request))
        return pb.PutResponse(header=self._view.header(revision))

    async def delete_range(
        self, request: pb.DeleteRangeRequest, context: Context
    ) -> pb.DeleteRangeResponse:
        """Delete a key or a range in one revision."""
        operation = pb.RequestOp(request_delete_range=request)
        txn = await self.txn(pb.TxnRequest(success=[operation]), context)
        response = txn.responses[0].response_delete_range
        response.header.CopyFrom(txn.header)
        return response

    async def txn(self, request: pb.TxnRequest, _: Context) -> pb.TxnResponse:
        """Evaluate the compares and atomically run one of the two branches."""
        if request.ByteSize() > REQUEST_BYTES_MAX:
            raise failed(REQUEST_TOO_LARGE)
        validate(request, self._txn_ops_max)
        clerk = self._callers.clerk
        try:
            revision, result = await clerk.call(op.with_revision(translate(request)))
        except TooLarge:  # the results of the transaction's reads may be what is too large
            deferred = translate(request, defer_reads=True)
            revision, result = await clerk.call(op.with_revision(deferred))
        builder = ResponseBuilder(request, result, self._view.header(revision))
        try:
            for read in builder.deferred:
                spans = read.spans(revision, has_written=builder.has_written)
                keys = await self._reader.read_spans(clerk, read.request, spans, "linearizable")
                read.fill(keys.result)
        except (KvorumError, CallFailed):
            if builder.has_written:  # any other error would tell the client that nothing changed
                raise failed(TIMED_OUT) from None
            raise
        return builder.response

    async def compact(self, request: pb.CompactionRequest, _: Context) -> pb.CompactionResponse:
        """Discard the history before a revision. Fails if that revision is already compacted."""
        if request.revision <= 0:
            raise failed(COMPACTED)
        result = await self._callers.clerk.call(op.with_revision(op.compact(request.revision)))
        return pb.CompactionResponse(header=self._view.header(result.revision))
