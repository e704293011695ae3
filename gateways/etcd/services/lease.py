"""etcd's Lease service: granting, renewing, inspecting and revoking leases."""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator

from ....client import AsyncClerk, KvorumError, PermissionDenied, op
from ..calls import CallFailed, Context, StatusCode
from ..protobuf import etcdserverpb_pb2 as pb
from .callers import Callers
from .errors import LEASE_EXISTS, LEASE_NOT_FOUND, LEASE_TTL_TOO_LARGE, failed, to_etcd_error
from .view import ClusterView

TTL_S_MIN = 2
"""The minimum lease TTL. Shorter TTLs are raised to it, as with etcd's default settings."""

RENEWALS_IN_FLIGHT_MAX = 1_024
"""A keep-alive stream stops reading requests while this many are unanswered."""

LEASES_PER_REQUEST_MAX = 1_000

Renewal = tuple[int, asyncio.Future[tuple[int, float]]]
"""A lease ID, and the pending result of its renewal: the store's revision and the lease's TTL."""


class RenewalBatcher:
    """Combines the lease renewals of one event loop iteration into one request per user."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._queued: dict[AsyncClerk, list[Renewal]] = {}
        self._tasks: set[asyncio.Task[None]] = set()  # the event loop keeps only weak references

    def renew(self, clerk: AsyncClerk, lease: int) -> Renewal:
        """Queue the renewal of a lease by the user that `clerk` is logged in as."""
        batch = self._queued.get(clerk)
        if batch is None or len(batch) >= LEASES_PER_REQUEST_MAX:
            batch = self._queued[clerk] = []
            task = self._loop.create_task(self._send(clerk, batch))
            self._tasks.add(task)
            task.add_done_callback(self._tasks.remove)
        batch.append(renewal := (lease, self._loop.create_future()))
        return renewal

    async def _send(self, clerk: AsyncClerk, batch: list[Renewal]) -> None:
        if self._queued.get(clerk) is batch:
            del self._queued[clerk]
        request = op.renew(*[max(0, lease) for lease, _ in batch])
        try:
            revision, ttls = await clerk.call(op.with_revision(request))
        except KvorumError as error:
            if isinstance(error, PermissionDenied) and len(batch) > 1:  # find out for which lease
                await asyncio.gather(*(self._send(clerk, [renewal]) for renewal in batch))
                return
            for _, result in batch:
                if not result.done():
                    result.set_exception(to_etcd_error(error))
        else:
            for (_, result), ttl in zip(batch, ttls, strict=True):
                if not result.done():
                    result.set_result((revision, ttl))


class LeaseService:
    """Implements LeaseGrant, LeaseRevoke, LeaseKeepAlive, LeaseTimeToLive and LeaseLeases."""

    def __init__(self, callers: Callers, view: ClusterView) -> None:
        self._callers = callers
        self._view = view
        self._batcher = RenewalBatcher()

    async def grant(self, request: pb.LeaseGrantRequest, _: Context) -> pb.LeaseGrantResponse:
        """Grant a lease. An ID of 0 allocates a new one."""
        ttl = max(request.TTL, TTL_S_MIN)
        if ttl > op.TTL_S_MAX:
            raise failed(LEASE_TTL_TOO_LARGE)
        if request.ID < 0:
            raise CallFailed(StatusCode.INVALID_ARGUMENT, "a lease ID must not be negative")
        grant = op.grant(ttl, lease=request.ID)
        revision, lease = await self._callers.clerk.call(op.with_revision(grant))
        if not lease:
            raise failed(LEASE_EXISTS)
        return pb.LeaseGrantResponse(header=self._view.header(revision), ID=lease, TTL=ttl)

    async def revoke(self, request: pb.LeaseRevokeRequest, _: Context) -> pb.LeaseRevokeResponse:
        """Revoke a lease and delete its keys."""
        revoke = op.revoke(max(0, request.ID))
        revision, existed = await self._callers.clerk.call(op.with_revision(revoke))
        if not existed:
            raise failed(LEASE_NOT_FOUND)
        return pb.LeaseRevokeResponse(header=self._view.header(revision))

    async def keep_alive(
        self, requests: AsyncIterator[pb.LeaseKeepAliveRequest], context: Context
    ) -> AsyncGenerator[pb.LeaseKeepAliveResponse, None]:
        """Renew each requested lease. The TTL in the response is 0 if the lease has expired."""
        # A client sends the renewals of all its leases over one stream, so they must overlap.
        renewals = asyncio.Queue[Renewal | CallFailed | None](RENEWALS_IN_FLIGHT_MAX)
        receiver = asyncio.create_task(
            self._submit_renewals(self._view.while_leader(requests, context), renewals)
        )
        try:
            while renewal := await renewals.get():
                if isinstance(renewal, CallFailed):
                    raise renewal
                lease, result = renewal
                revision, ttl = await result
                header = self._view.header(revision)
                yield pb.LeaseKeepAliveResponse(header=header, ID=lease, TTL=int(ttl))
        finally:
            receiver.cancel()
            while not renewals.empty():
                if isinstance(renewal := renewals.get_nowait(), tuple):
                    renewal[1].cancel()

    async def time_to_live(
        self, request: pb.LeaseTimeToLiveRequest, _: Context
    ) -> pb.LeaseTimeToLiveResponse:
        """Return a lease's remaining TTL, or -1 if it does not exist."""
        timeout_s = self._view.long_read_timeout_s if request.keys else None
        read = op.time_to_live(max(0, request.ID), keys=request.keys, timeout=timeout_s)
        revision, info = await self._callers.clerk.call(op.with_revision(read))
        header = self._view.header(revision)
        if info is None:
            return pb.LeaseTimeToLiveResponse(header=header, ID=request.ID, TTL=-1)
        return pb.LeaseTimeToLiveResponse(
            header=header,
            ID=request.ID,
            TTL=int(info.remaining),
            grantedTTL=int(info.ttl),
            keys=info.keys,
        )

    async def leases(self, _: pb.LeaseLeasesRequest, __: Context) -> pb.LeaseLeasesResponse:
        """List the IDs of all leases."""
        leases = [pb.LeaseStatus(ID=lease) for lease in await self._callers.clerk.leases()]
        header = self._view.header(self._callers.revision)
        return pb.LeaseLeasesResponse(header=header, leases=leases)

    async def _submit_renewals(
        self,
        requests: AsyncIterator[pb.LeaseKeepAliveRequest],
        renewals: asyncio.Queue[Renewal | CallFailed | None],
    ) -> None:
        """Start a lease renewal for each request, and put its pending result in `renewals`.

        The last item put in the queue is None if the request stream ended normally, or else the
        error.
        """
        try:
            async for request in requests:
                renewal = self._batcher.renew(self._callers.clerk, request.ID)
                try:
                    await renewals.put(renewal)
                except asyncio.CancelledError:
                    renewal[1].cancel()
                    raise
        except CallFailed as failure:
            await renewals.put(failure)
        else:
            await renewals.put(None)
