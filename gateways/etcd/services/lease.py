"""etcd's Lease service: granting, renewing, inspecting and revoking leases."""

import asyncio
from collections import deque
from collections.abc import AsyncGenerator, AsyncIterator, Callable

from ....client import AsyncClerk, KvorumError, PermissionDenied, op
from ....kv.clerk.op.requests import renew_leases
from ....kv.clerk.op.values import TTL_S_MAX
from ..calls import CallFailed, Context, StatusCode
from ..composite import Composite
from ..kv.txn import without_headroom
from ..protobuf import etcdserverpb_pb2 as pb
from ..wakeup import Wakeup
from .callers import Callers
from .errors import LEASE_EXISTS, LEASE_NOT_FOUND, LEASE_TTL_TOO_LARGE, failed, to_etcd_error
from .view import ClusterView

TTL_S_MIN = 2
"""The minimum lease TTL. Shorter TTLs are raised to it, as with etcd's default settings."""

RENEWALS_IN_FLIGHT_MAX = 1_024
"""A keep-alive stream stops reading requests while this many are unanswered."""

LEASES_PER_REQUEST_MAX = 1_000


class Renewal:
    """A pending renewal of a lease.

    Attributes:
        lease: The lease's ID.
        on_done: Called when the outcome is known.
        outcome: The store's revision and the lease's TTL, or the error, or None until it is known.
    """

    __slots__ = ("lease", "on_done", "outcome")

    def __init__(self, lease: int, on_done: Callable[[], None]) -> None:
        self.lease, self.on_done = lease, on_done
        self.outcome: tuple[int, float] | CallFailed | None = None

    def complete(self, outcome: tuple[int, float] | CallFailed) -> None:
        """Store the renewal's outcome, `(revision, TTL)` or an error, and call `on_done`."""
        self.outcome = outcome
        self.on_done()


class RenewalBatcher:
    """Combines the lease renewals of one pass of the asyncio loop into one request per user."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._queued: dict[AsyncClerk, list[Renewal]] = {}
        self._tasks: set[asyncio.Task[None]] = set()  # the event loop keeps only weak references

    def renew(self, clerk: AsyncClerk, renewal: Renewal) -> None:
        """Queue the renewal of a lease by the user that `clerk` is logged in as."""
        batch = self._queued.get(clerk)
        if batch is None or len(batch) >= LEASES_PER_REQUEST_MAX:
            batch = self._queued[clerk] = []
            task = self._loop.create_task(self._send(clerk, batch))
            self._tasks.add(task)
            task.add_done_callback(self._tasks.remove)
        batch.append(renewal)

    async def _send(self, clerk: AsyncClerk, batch: list[Renewal]) -> None:
        if self._queued.get(clerk) is batch:
            del self._queued[clerk]
        request = renew_leases(*[max(0, renewal.lease) for renewal in batch])
        try:
            revision, ttls = await clerk.call(op.with_revision(request))
        except KvorumError as error:
            if isinstance(error, PermissionDenied) and len(batch) > 1:  # find out for which lease
                await asyncio.gather(*(self._send(clerk, [renewal]) for renewal in batch))
                return
            for renewal in batch:
                renewal.complete(to_etcd_error(error))
        else:
            for renewal, ttl in zip(batch, ttls, strict=True):
                renewal.complete((revision, ttl))


class KeepAliveStream:
    """Tracks the unanswered lease renewals of one LeaseKeepAlive stream.

    A client sends the renewals of all its leases over one stream, so they are processed
    concurrently rather than one at a time. The responses are sent in request order.
    """

    def __init__(self, callers: Callers, batcher: RenewalBatcher) -> None:
        self._callers, self._batcher = callers, batcher
        self._unanswered = deque[Renewal]()
        self._has_news, self._has_room = Wakeup(), Wakeup()
        self._is_complete = False

    async def receive(self, requests: AsyncIterator[pb.LeaseKeepAliveRequest]) -> None:
        """Start a renewal for each request."""
        try:
            async for request in requests:
                self._unanswered.append(renewal := Renewal(request.ID, self._has_news.notify))
                self._batcher.renew(self._callers.clerk, renewal)
                while len(self._unanswered) >= RENEWALS_IN_FLIGHT_MAX:
                    await self._has_room.wait()
        except CallFailed as failure:
            self.fail(failure)
        finally:
            self._is_complete = True
            self._has_news.notify()

    async def pop(self) -> tuple[int, int, float] | None:
        """Return the oldest renewal's lease, revision and TTL, or None at the end of the stream.

        Raises:
            CallFailed: The renewal or the stream has failed.
        """
        while self._unanswered or not self._is_complete:
            outcome = self._unanswered[0].outcome if self._unanswered else None
            if isinstance(outcome, CallFailed):
                raise outcome
            if outcome is not None:
                self._has_room.notify()
                return self._unanswered.popleft().lease, *outcome
            await self._has_news.wait()
        return None

    def fail(self, failure: CallFailed) -> None:
        """End the stream with `failure`, once the requests already received have been answered."""
        self._unanswered.append(last := Renewal(0, self._has_news.notify))
        last.complete(failure)


class LeaseService:
    """Implements LeaseGrant, LeaseRevoke, LeaseKeepAlive, LeaseTimeToLive and LeaseLeases."""

    def __init__(self, callers: Callers, view: ClusterView) -> None:
        self._callers = callers
        self._view = view
        self._batcher = RenewalBatcher()

    async def grant(self, request: pb.LeaseGrantRequest, _: Context) -> pb.LeaseGrantResponse:
        """Grant a lease. An ID of 0 allocates a new one."""
        ttl = max(request.TTL, TTL_S_MIN)
        if ttl > TTL_S_MAX:
            raise failed(LEASE_TTL_TOO_LARGE)
        if request.ID < 0:
            raise CallFailed(StatusCode.INVALID_ARGUMENT, "a lease ID must not be negative")
        grant = without_headroom(op.grant(ttl, lease=request.ID))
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
    ) -> AsyncGenerator[Composite[pb.LeaseKeepAliveResponse]]:
        """Renew the lease that each request names. An expired lease has a TTL of 0."""
        stream = KeepAliveStream(self._callers, self._batcher)
        with self._view.while_leader(context, stream.fail):
            receiver = asyncio.create_task(stream.receive(requests))
            try:
                while renewed := await stream.pop():
                    lease, revision, ttl = renewed
                    fields = pb.LeaseKeepAliveResponse(ID=lease, TTL=int(ttl)).SerializeToString()
                    header = self._view.encoded_header(revision)
                    yield Composite(pb.LeaseKeepAliveResponse, header + fields)
            finally:
                receiver.cancel()

    async def time_to_live(
        self, request: pb.LeaseTimeToLiveRequest, _: Context
    ) -> pb.LeaseTimeToLiveResponse:
        """Return a lease's remaining TTL, or -1 if it does not exist."""
        timeout_s = self._view.long_read_timeout_s if request.keys else None
        read = op.time_to_live(
            max(0, request.ID), keys=request.keys, sharded=False, timeout=timeout_s
        )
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
        """List all leases in order of expiry. The user must be allowed to read their keys."""
        clerk = self._callers.clerk
        ids = await clerk.leases()
        try:
            await self._callers.require_admin()
        except PermissionDenied:
            await clerk.batch(op.time_to_live(lease, sharded=False) for lease in ids)
        deadlines_ms: dict[int, int] = {}
        for start in range(0, len(ids), LEASES_PER_REQUEST_MAX):
            deadlines_ms |= await _deadlines_ms(clerk, ids[start : start + LEASES_PER_REQUEST_MAX])
        leases = [
            pb.LeaseStatus(ID=each) for each in sorted(deadlines_ms, key=deadlines_ms.__getitem__)
        ]
        header = self._view.header(self._callers.revision)
        return pb.LeaseLeasesResponse(header=header, leases=leases)


async def _deadlines_ms(clerk: AsyncClerk, leases: list[int]) -> dict[int, int]:
    reads = [op.time_to_live(lease, keys=False) for lease in leases]
    now_ms, *infos = (await clerk.txn(then=[op.clock(), *reads])).results
    pairs = zip(leases, infos, strict=True)
    return {lease: now_ms + round(1_000 * info.remaining) for lease, info in pairs if info}
