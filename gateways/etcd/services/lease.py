"""etcd's Lease service: keys that end with their client."""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator

from ....client.async_clerk import AsyncClerk
from ....kv.client import op
from ....kv.client.op import TTL_S_MAX
from ....kv.commands.leases import PAGE_LEASES
from ..calls import CallFailed, Context, StatusCode
from ..protobuf.etcdserverpb_pb2 import (
    LeaseGrantRequest,
    LeaseGrantResponse,
    LeaseKeepAliveRequest,
    LeaseKeepAliveResponse,
    LeaseLeasesRequest,
    LeaseLeasesResponse,
    LeaseRevokeRequest,
    LeaseRevokeResponse,
    LeaseStatus,
    LeaseTimeToLiveRequest,
    LeaseTimeToLiveResponse,
)
from .errors import LEASE_EXISTS, LEASE_NOT_FOUND, LEASE_TTL_TOO_LARGE, failed
from .view import ClusterView

TTL_S_MIN = 2
"""A shorter time to live is raised to this, as etcd does by default."""


class LeaseService:
    """LeaseGrant, LeaseRevoke, LeaseKeepAlive, LeaseTimeToLive and LeaseLeases."""

    def __init__(self, clerk: AsyncClerk, view: ClusterView, operator: AsyncClerk) -> None:
        """The operator asks how long a renewed lease lives: its user may not read all its keys."""
        self._operator = operator
        self._clerk = clerk
        self._view = view

    async def grant(self, request: LeaseGrantRequest, _: Context) -> LeaseGrantResponse:
        """Let a lease begin, of the number that the client has chosen, or of any."""
        ttl = max(request.TTL, TTL_S_MIN)
        if ttl > TTL_S_MAX:
            raise failed(LEASE_TTL_TOO_LARGE)
        if request.ID < 0:
            raise CallFailed(StatusCode.INVALID_ARGUMENT, "the id of a lease may not be negative")
        with_revision = await self._clerk.call(op.with_revision(op.grant(ttl, lease=request.ID)))
        revision, lease = with_revision
        if not lease:
            raise failed(LEASE_EXISTS)
        return LeaseGrantResponse(header=self._view.header(revision), ID=lease, TTL=ttl)

    async def revoke(self, request: LeaseRevokeRequest, _: Context) -> LeaseRevokeResponse:
        """End a lease, and its keys with it."""
        with_revision = await self._clerk.call(op.with_revision(op.revoke(max(0, request.ID))))
        revision, was_there = with_revision
        if not was_there:
            raise failed(LEASE_NOT_FOUND)
        return LeaseRevokeResponse(header=self._view.header(revision))

    async def keep_alive(
        self, requests: AsyncIterator[LeaseKeepAliveRequest], context: Context
    ) -> AsyncGenerator[LeaseKeepAliveResponse, None]:
        """Renew each lease that is named; one that has ended gets the time to live 0."""
        async for request in self._view.unless_leaderless(requests, context):
            lease = max(0, request.ID)
            (revision, (is_alive,)), found = await asyncio.gather(
                self._clerk.call(op.with_revision(op.keep_alive(lease))),
                self._operator.time_to_live(lease),
            )
            ttl = int(found.ttl) if is_alive and found else 0
            yield LeaseKeepAliveResponse(header=self._view.header(revision), ID=request.ID, TTL=ttl)

    async def time_to_live(
        self, request: LeaseTimeToLiveRequest, _: Context
    ) -> LeaseTimeToLiveResponse:
        """How much time a lease has left; -1: it has ended."""
        with_revision = await self._clerk.call(
            op.with_revision(op.time_to_live(max(0, request.ID)))
        )
        revision, found = with_revision
        header = self._view.header(revision)
        if found is None:
            return LeaseTimeToLiveResponse(header=header, ID=request.ID, TTL=-1)
        return LeaseTimeToLiveResponse(
            header=header,
            ID=request.ID,
            TTL=int(found.remaining),
            grantedTTL=int(found.ttl),
            keys=found.keys if request.keys else [],
        )

    async def leases(self, _: LeaseLeasesRequest, __: Context) -> LeaseLeasesResponse:
        """All leases."""
        with_revision = await self._clerk.call(op.with_revision(op.leases()))
        revision, page = with_revision
        found = list(page)
        while len(page) == PAGE_LEASES:
            page = await self._clerk.call(op.leases(page[-1]))
            found += page
        statuses = [LeaseStatus(ID=lease) for lease in found]
        return LeaseLeasesResponse(header=self._view.header(revision), leases=statuses)
