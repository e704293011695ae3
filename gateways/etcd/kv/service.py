"""etcd's KV service: reads, writes, transactions and compaction."""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable
from contextlib import suppress

from ....client import (
    Compacted,
    Consistency,
    FutureRevision,
    KvorumError,
    Page,
    Request,
    TxnResult,
    WithRevision,
    op,
)
from ....kv.clerk.follow_up import PartialRequest
from ....kv.clerk.op.admin import compact
from ....kv.commands import is_read_only
from ....kv.commands.validate import LIST_LENGTH_MAX, txn_parts_max
from ....messages.client import LINEARIZABLE, STALE
from ..calls import Context
from ..composite import Composite, Part, Response
from ..protobuf import etcdserverpb_pb2 as pb
from ..services.callers import Callers
from ..services.errors import COMPACTED, REQUEST_TOO_LARGE, TIMED_OUT, TOO_MANY_OPS, failed
from ..services.view import ClusterView
from ..spool import Spool
from . import ranges
from .ranges import FirstResult, RangeReader, RangeResult
from .responses import (
    KVS_TAG,
    PageReader,
    TxnResponseBuilder,
    delete_response,
    encode_put_response,
    has_written,
    range_response,
)
from .txn import Txn, count_parts, translate, translate_delete, translate_put, validate_put

CATCH_UP_S = 1.0
"""How long a serializable read waits for a node to apply this gateway's latest write.

After that, the read may return data that does not include the write.
"""

SMALL_TXN_BYTES = 8_192
"""A transaction of up to this size is cheap enough to translate without any checks in advance."""

READ_ATTEMPTS = 3
"""How many times to try a range read whose revision is compacted before the read finishes."""


class KeyValueService:
    """Implements Range, RangeStream, Put, DeleteRange, Txn and Compact."""

    def __init__(self, callers: Callers, view: ClusterView, spool: Spool, txn_ops_max: int) -> None:
        self._callers = callers
        self._view = view
        self._txn_ops_max = txn_ops_max
        self._reader = RangeReader(spool)

    async def range(self, request: pb.RangeRequest, _: Context) -> Composite[pb.RangeResponse]:
        """Read a key or a range, at the current or an earlier revision."""
        ranges.validate(request)
        for _attempt in range(READ_ATTEMPTS):
            revision, first = await self._first_read(request)
            try:
                result = await self._reader.finish(
                    self._callers.clerk, request, first, KVS_TAG, _consistency(request)
                )
            except Compacted, FutureRevision:  # a stale read may have moved to a lagging node
                if request.revision > 0:
                    raise
            else:
                return range_response(self._view.encoded_header(revision), result)
        raise failed(TIMED_OUT)

    async def range_stream(
        self, requests: AsyncIterator[pb.RangeRequest], context: Context
    ) -> AsyncGenerator[Composite[pb.RangeStreamResponse]]:
        """Stream a range in pages. Only the last response has the header, `more` and `count`."""
        self._view.check_leader(context)
        async for request in requests:
            ranges.validate_stream(request)
            revision, first = await self._first_read(request)
            if isinstance(first, Page) and first.rest is not None:
                clerk, consistency = self._callers.clerk, _consistency(request)
                # Kubernetes stops reading at its limit, so the header must come with the last keys.
                held: list[Part] = []
                with self._reader.scanning(clerk, request, first, consistency) as scan:
                    async for data in scan.encoded(KVS_TAG):
                        if held:
                            yield _stream_response(Composite(pb.RangeResponse, b"", "kvs", held))
                        held = [self._reader.spool.store(data)]
                        del data  # while this stream waits for a page, only the spool may hold any
                last = RangeResult(held, scan.total, scan.more)
            else:
                last = ranges.select(request, first, KVS_TAG)
            yield _stream_response(range_response(self._view.encoded_header(revision), last))
            return

    async def put(self, request: pb.PutRequest, _: Context) -> Response:
        """Set a key's value."""
        validate_put(request)
        self._check_size(request)
        clerk, put = self._callers.clerk, translate_put(request)
        if not request.prev_kv:
            return Composite(pb.PutResponse, self._view.encoded_header(await clerk.submit(put)))
        revision, previous = await clerk.submit(op.with_revision(op.previous(put)))
        header = self._view.encoded_header(revision)
        return pb.PutResponse.FromString(encode_put_response(header, previous))

    async def delete_range(
        self, request: pb.DeleteRangeRequest, _: Context
    ) -> Composite[pb.DeleteRangeResponse]:
        """Delete a key or a range in one revision."""
        self._check_size(request)
        clerk = self._callers.clerk
        revision, result = await clerk.call(
            op.with_revision(op.txn(then=translate_delete(request)))
        )
        results = result.results
        if request.prev_kv:
            pages = PageReader(self._reader, clerk, has_written=bool(results[-1]))
            results[0] = await pages.read_deleted(request, results[0])
        return delete_response(self._view.encoded_header(revision), request, results)

    async def txn(self, request: pb.TxnRequest, _: Context) -> Composite[pb.TxnResponse]:
        """Evaluate the compares and atomically run one of the two branches."""
        if self._check_size(request) > SMALL_TXN_BYTES:
            await self._check_large_txn(request)
        txn = translate(request, self._txn_ops_max)
        if is_read_only(txn.request.command):
            revision, result = await self._read_txn(txn)
        else:
            clerk = self._callers.clerk
            revision, result = await clerk.submit(_partial(txn.request))
            pages = PageReader(self._reader, clerk, has_written=has_written(txn, result))
            await pages.complete_txn(txn, result)
        return TxnResponseBuilder(txn, revision, result).build(self._view.encoded_header(revision))

    async def compact(self, request: pb.CompactionRequest, _: Context) -> pb.CompactionResponse:
        """Discard the history before a revision. Fails if that revision is already compacted."""
        if request.revision < 0:
            raise failed(COMPACTED)
        try:
            result = await self._callers.clerk.call(op.with_revision(compact(request.revision)))
        except Compacted as error:
            if error.limit:
                raise
            # etcd accepts revision 0 until the first compaction.
            return pb.CompactionResponse(header=self._view.header(self._callers.revision))
        return pb.CompactionResponse(header=self._view.header(result.revision))

    async def _read_txn(self, txn: Txn) -> WithRevision[TxnResult]:
        """Run a transaction without writes as a read, and fetch all pages of its ranges."""
        consistency: Consistency = "stale" if txn.is_serializable() else "linearizable"
        read = txn.request._replace(consistency=STALE if consistency == "stale" else LINEARIZABLE)
        for _attempt in range(READ_ATTEMPTS):
            clerk = self._callers.clerk
            pages = PageReader(self._reader, clerk, has_written=False, consistency=consistency)
            try:
                revision, result = await self._read(_partial(read))
                await pages.complete_txn(txn, result)
            except Compacted, FutureRevision:
                if any(each.request.revision > 0 for each in txn.leaves()):
                    raise
            else:
                return WithRevision(revision, result)
        raise failed(TIMED_OUT)

    def _first_read(self, request: pb.RangeRequest) -> Awaitable[WithRevision[FirstResult]]:
        timeout_s = self._view.long_read_timeout_s
        read = ranges.first_read(request, _consistency(request), count_timeout_s=timeout_s)
        return self._read(op.with_revision(read))

    async def _read[T](self, request: Request[WithRevision[T]]) -> WithRevision[T]:
        clerk = self._callers.clerk
        seen = self._callers.revision if request.consistency == STALE else 0
        result = await clerk.submit(request)
        if result.revision < seen and self._view.leader:
            # An etcd member serves its own acknowledged writes, even in serializable reads.
            with suppress(KvorumError, TimeoutError):
                async with asyncio.timeout(CATCH_UP_S):
                    result = await clerk.call(request._replace(consistency=LINEARIZABLE))
        return result

    def _check_size(self, request: pb.PutRequest | pb.DeleteRangeRequest | pb.TxnRequest) -> int:
        """Return a request's size, or raise CallFailed if that exceeds the limit."""
        size = request.ByteSize()
        if size > self._callers.request_bytes_max():
            raise failed(REQUEST_TOO_LARGE)
        return size

    async def _check_large_txn(self, request: pb.TxnRequest) -> None:
        """Refuse a transaction before it is translated, if a node would refuse it afterwards."""
        parts_max = txn_parts_max(self._callers.request_bytes_max())
        parts = count_parts(request, parts_max)
        if parts > parts_max:
            raise failed(TOO_MANY_OPS)
        if parts > LIST_LENGTH_MAX:
            await self._callers.require_user()


def _partial(txn: Request[TxnResult]) -> Request[WithRevision[TxnResult]]:
    """Leave large reads to `PageReader`, because the clerk would hold all of them in memory."""
    return PartialRequest._make(op.with_revision(txn))


def _consistency(request: pb.RangeRequest) -> Consistency:
    return "stale" if request.serializable else "linearizable"


def _stream_response(part: Composite[pb.RangeResponse]) -> Composite[pb.RangeStreamResponse]:
    return Composite(pb.RangeStreamResponse, b"", "range_response", [part])
