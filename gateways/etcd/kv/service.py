"""etcd's KV service: read and change keys."""

import asyncio
from contextlib import suppress

from ....client.async_clerk import AsyncClerk
from ....client.errors import KvorumError, TooLarge
from ....kv.client import op
from ..calls import CallFailed, Context
from ..protobuf.etcdserverpb_pb2 import (
    CompactionRequest,
    CompactionResponse,
    DeleteRangeRequest,
    DeleteRangeResponse,
    PutRequest,
    PutResponse,
    RangeRequest,
    RangeResponse,
    RequestOp,
    TxnRequest,
    TxnResponse,
)
from ..services.errors import COMPACTED, REQUEST_TOO_LARGE, TIMED_OUT, failed
from ..services.quota import Quota
from ..services.view import ClusterView
from . import ranges
from .operations import LONG_VALUE_BYTES, DeferredRead
from .reader import RangeReader
from .txn import Plan

CATCH_UP_S = 1.0
"""A serializable read waits so long for the last write; then an old answer is better than none."""

REQUEST_BYTES_MAX = 1_572_864
"""The longest request that writes: etcd's default."""


class KeyValueService:
    """Range, Put, DeleteRange, Txn and Compact."""

    def __init__(
        self, clerk: AsyncClerk, view: ClusterView, quota: Quota, txn_ops_max: int
    ) -> None:
        self._clerk = clerk
        self._view = view
        self._quota = quota
        self._txn_ops_max = txn_ops_max
        self._reader = RangeReader(clerk)

    async def range(self, request: RangeRequest, _: Context) -> RangeResponse:
        """Read a key or a range, now or as it was."""
        ranges.check(request)
        level: op.Consistency = "stale" if request.serializable else "linearizable"
        revision, response = await self._reader.read(request, level)
        if request.serializable and revision < self._clerk.revision:
            # A member of etcd shows what it has acknowledged, also in reads that may be stale.
            with suppress(KvorumError, TimeoutError):
                async with asyncio.timeout(CATCH_UP_S):
                    revision, response = await self._reader.read(request, "linearizable")
        response.header.CopyFrom(self._view.header(revision))
        return response

    async def put(self, request: PutRequest, context: Context) -> PutResponse:
        """Set the value of a key."""
        is_plain = not (
            request.lease or request.prev_kv or request.ignore_value or request.ignore_lease
        )
        if is_plain and request.key and len(request.value) <= LONG_VALUE_BYTES:
            await self._quota.take(len(request.key) + len(request.value))
            revision = await self._clerk.put(request.key, request.value)
            return PutResponse(header=self._view.header(revision))
        txn = TxnRequest(success=[RequestOp(request_put=request)])
        response = await self.txn(txn, context)
        found = response.responses[0].response_put
        found.header.CopyFrom(response.header)
        return found

    async def delete_range(
        self, request: DeleteRangeRequest, context: Context
    ) -> DeleteRangeResponse:
        """Delete a key or a range, in one revision."""
        txn = TxnRequest(success=[RequestOp(request_delete_range=request)])
        response = await self.txn(txn, context)
        found = response.responses[0].response_delete_range
        found.header.CopyFrom(response.header)
        return found

    async def txn(self, request: TxnRequest, _: Context) -> TxnResponse:
        """Several operations as one, if its compares hold."""
        if request.ByteSize() > REQUEST_BYTES_MAX:
            raise failed(REQUEST_TOO_LARGE)
        plan = Plan(request, self._txn_ops_max)
        if plan.sets_keys:
            await self._quota.take(request.ByteSize())
        try:
            found = await self._clerk.call(op.with_revision(plan.request(reads=True)))
        except TooLarge:  # perhaps because of what it reads: that can be read later
            found = await self._clerk.call(op.with_revision(plan.request(reads=False)))
        header = self._view.header(found.revision)
        response, has_changed, later = plan.answer(found, header)
        try:
            for read in later:
                await self._read_later(read, found.revision, has_changed=has_changed)
        except (KvorumError, CallFailed):
            if has_changed:
                raise failed(TIMED_OUT) from None  # other errors mean that nothing changed
            raise
        return response

    async def compact(self, request: CompactionRequest, _: Context) -> CompactionResponse:
        """Forget what was before a revision; an error, if it is forgotten already."""
        if request.revision <= 0:
            raise failed(COMPACTED)
        found = await self._clerk.call(op.with_revision(op.compact(request.revision)))
        return CompactionResponse(header=self._view.header(found.revision))

    async def _read_later(self, read: DeferredRead, revision: int, *, has_changed: bool) -> None:
        """Read what was too long for a transaction; revision: that of the store after it."""
        spans = read.spans(revision, has_changed=has_changed)
        _, response = await self._reader.read_spans(read.request, spans, "linearizable")
        read.take(response)
