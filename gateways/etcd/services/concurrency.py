"""etcd's Lock and Election services.

Each client that wants a lock or the leadership creates a key with the lock's or election's name as
its prefix, and the oldest key wins. The keys match those of etcd's Go `concurrency` package, so the
two implementations interoperate.
"""

from collections.abc import AsyncGenerator, AsyncIterator
from typing import NamedTuple

from ....client import Compacted
from ....kv.clerk.op.values import key_range
from ..calls import CallFailed, Context, StatusCode
from ..composite import parsed
from ..kv.service import KeyValueService
from ..protobuf import etcdserverpb_pb2 as pb
from ..protobuf import v3electionpb_pb2 as election
from ..protobuf import v3lockpb_pb2 as locking
from ..protobuf.mvccpb_pb2 import KeyValue
from .errors import EMPTY_KEY, LEASE_NOT_FOUND, failed
from .lease import LeaseService
from .watch import WatchService

NO_CONTEXT = Context({}, "")

DEFAULT_TTL_S = 60
"""The TTL of the lease that is granted if a client passes none; etcd's default."""


class Candidate(NamedTuple):
    """The key that represents one client in the queue for a lock or an election."""

    key: bytes
    create_revision: int
    lease: int
    value: bytes


class Candidates:
    """Manages the queue of clients that hold or wait for a named lock or election."""

    def __init__(self, kv: KeyValueService, leases: LeaseService, watches: WatchService) -> None:
        self._kv, self._leases, self._watches = kv, leases, watches

    async def join(self, name: bytes, lease: int, value: bytes = b"") -> Candidate:
        """Add a client to the queue for a lock or an election, and return its queue entry.

        Clients are identified by their lease. If the lease is already queued, the existing entry is
        returned. If `lease` is 0, a new lease is granted.
        """
        if not lease:
            granted = await self._leases.grant(pb.LeaseGrantRequest(TTL=DEFAULT_TTL_S), NO_CONTEXT)
            lease = granted.ID
        key = b"%s/%x" % (name, lease)
        get = pb.RequestOp(request_range=pb.RangeRequest(key=key))
        put = pb.RequestOp(request_put=pb.PutRequest(key=key, value=value, lease=lease))
        response = await self.if_created_at(key, 0, put, otherwise=get)
        if response.succeeded:
            return Candidate(key, response.header.revision, lease, value)
        (existing,) = response.responses[0].response_range.kvs
        if existing.lease != lease:  # it was restored under a new lease
            raise failed(LEASE_NOT_FOUND)
        return Candidate(key, existing.create_revision, lease, existing.value)

    async def if_created_at(
        self, key: bytes, revision: int, then: pb.RequestOp, otherwise: pb.RequestOp | None = None
    ) -> pb.TxnResponse:
        """Atomically run `then` if the key was created at `revision`, and `otherwise` if not.

        A key that does not exist has a create revision of 0.
        """
        compare = pb.Compare(key=key, target=pb.Compare.CREATE, create_revision=revision)
        failure = [otherwise] if otherwise else []
        txn = pb.TxnRequest(compare=[compare], success=[then], failure=failure)
        return parsed(await self._kv.txn(txn, NO_CONTEXT))

    async def wait_until_first(self, name: bytes, candidate: Candidate) -> pb.ResponseHeader:
        """Wait until a client is first in the queue, and so holds the lock or wins the election.

        If the wait is cancelled or fails, the client is removed from the queue.

        Raises:
            CallFailed: The client's lease expired during the wait.
        """
        try:
            while True:
                header, predecessor = await self.first(
                    name,
                    order=pb.RangeRequest.DESCEND,
                    max_create_revision=candidate.create_revision - 1,
                )
                if predecessor is None:
                    break
                await self.wait_for_change(predecessor.key, b"", header.revision)
            own = parsed(await self._kv.range(pb.RangeRequest(key=candidate.key), NO_CONTEXT))
        except BaseException:
            await self.leave(candidate.key, candidate.create_revision)
            raise
        if not own.kvs or own.kvs[0].lease != candidate.lease:
            raise failed(LEASE_NOT_FOUND)
        return own.header

    async def leave(self, key: bytes, create_revision: int) -> pb.ResponseHeader:
        """Delete a client's key, which removes it from a lock's or election's queue.

        The key is left alone if it was not created at `create_revision`.
        """
        delete = pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=key))
        return (await self.if_created_at(key, create_revision, delete)).header

    async def wait_for_change(self, key: bytes, range_end: bytes, after: int) -> int:
        """Wait for a key range to change after revision `after`, and return the new revision.

        Returns 0 if `after` has been compacted.
        """
        try:
            return await self._watches.next_change(key, range_end, after)
        except Compacted:
            return 0

    async def first(
        self,
        name: bytes,
        revision: int = 0,
        order: pb.RangeRequest.SortOrder = pb.RangeRequest.ASCEND,
        max_create_revision: int = 0,
    ) -> tuple[pb.ResponseHeader, KeyValue | None]:
        """Return a response header and the oldest key in a queue, or the newest if descending.

        The oldest is that of the lock holder or election leader. The key is None if the queue is
        empty. A revision of 0 reads the current state.
        """
        start, end = key_range(name + b"/")
        request = pb.RangeRequest(
            key=start,
            range_end=end,
            limit=1,
            revision=revision,
            sort_target=pb.RangeRequest.CREATE,
            sort_order=order,
            max_create_revision=max_create_revision,
        )
        response = parsed(await self._kv.range(request, NO_CONTEXT))
        return response.header, response.kvs[0] if response.kvs else None


class LockService:
    """Implements Lock and Unlock."""

    def __init__(self, candidates: Candidates, kv: KeyValueService) -> None:
        self._candidates = candidates
        self._kv = kv

    async def lock(self, request: locking.LockRequest, _: Context) -> locking.LockResponse:
        """Wait for the lock. It is held until Unlock is called or its lease expires."""
        candidate = await self._candidates.join(request.name, request.lease)
        header = await self._candidates.wait_until_first(request.name, candidate)
        return locking.LockResponse(header=header, key=candidate.key)

    async def unlock(
        self, request: locking.UnlockRequest, context: Context
    ) -> locking.UnlockResponse:
        """Release the lock to the next waiting client."""
        deleted = await self._kv.delete_range(pb.DeleteRangeRequest(key=request.key), context)
        return locking.UnlockResponse(header=parsed(deleted).header)


class ElectionService:
    """Implements Campaign, Proclaim, Leader, Observe and Resign."""

    def __init__(self, candidates: Candidates) -> None:
        self._candidates = candidates

    async def campaign(
        self, request: election.CampaignRequest, _: Context
    ) -> election.CampaignResponse:
        """Join an election with the request's value, and wait until the client is the leader."""
        key, create_revision, lease, value = candidate = await self._candidates.join(
            request.name, request.lease, request.value
        )
        leader = election.LeaderKey(name=request.name, key=key, rev=create_revision, lease=lease)
        if value != request.value:
            await self._proclaim(leader, request.value)
        header = await self._candidates.wait_until_first(request.name, candidate)
        return election.CampaignResponse(header=header, leader=leader)

    async def proclaim(
        self, request: election.ProclaimRequest, _: Context
    ) -> election.ProclaimResponse:
        """Change the leader's value without another election."""
        return await self._proclaim(_leader_key(request), request.value)

    async def leader(self, request: election.LeaderRequest, _: Context) -> election.LeaderResponse:
        """Return the current leader's key and value."""
        header, leader = await self._candidates.first(request.name)
        if leader is None:
            raise CallFailed(StatusCode.UNKNOWN, "election: no leader")
        return election.LeaderResponse(header=header, kv=leader)

    async def observe(
        self, requests: AsyncIterator[election.LeaderRequest], _: Context
    ) -> AsyncGenerator[election.LeaderResponse]:
        """Stream the current leader, and every change of the leader or its value."""
        async for request in requests:
            reported = revision = 0
            while True:
                header, leader = await self._candidates.first(request.name, revision)
                if leader is not None and leader.mod_revision != reported:
                    reported = leader.mod_revision
                    yield election.LeaderResponse(header=header, kv=leader)
                key, end = (leader.key, b"") if leader else key_range(request.name + b"/")
                after = revision or header.revision
                revision = await self._candidates.wait_for_change(key, end, after)

    async def resign(self, request: election.ResignRequest, _: Context) -> election.ResignResponse:
        """Give up the leadership to the next candidate."""
        leader = _leader_key(request)
        return election.ResignResponse(header=await self._candidates.leave(leader.key, leader.rev))

    async def _proclaim(
        self, leader: election.LeaderKey, value: bytes
    ) -> election.ProclaimResponse:
        # Without its lease, the key would outlive the leader and block the election for ever.
        keeps_lease = not leader.lease
        put = pb.PutRequest(
            key=leader.key, value=value, lease=leader.lease, ignore_lease=keeps_lease
        )
        operation = pb.RequestOp(request_put=put)
        response = await self._candidates.if_created_at(leader.key, leader.rev, operation)
        if not response.succeeded:
            raise CallFailed(StatusCode.UNKNOWN, "election: not leader")
        return election.ProclaimResponse(header=response.header)


def _leader_key(request: election.ProclaimRequest | election.ResignRequest) -> election.LeaderKey:
    reason = EMPTY_KEY.message if request.HasField("leader") else '"leader" field must be provided'
    if not request.leader.key:
        raise CallFailed(StatusCode.UNKNOWN, reason)
    return request.leader
