"""etcd's Election service: the answer to a campaign comes when the client leads."""

from collections.abc import AsyncGenerator, AsyncIterator

from ..calls import CallFailed, Context, StatusCode
from ..protobuf import v3electionpb_pb2 as pb
from ..protobuf.etcdserverpb_pb2 import PutRequest, RequestOp
from .candidates import Candidates

NOT_LEADER = CallFailed(StatusCode.UNKNOWN, "election: not leader")
NO_LEADER = CallFailed(StatusCode.UNKNOWN, "election: no leader")


class ElectionService:
    """Campaign, Proclaim, Leader, Observe and Resign."""

    def __init__(self, candidates: Candidates) -> None:
        self._candidates = candidates

    async def campaign(self, request: pb.CampaignRequest, _: Context) -> pb.CampaignResponse:
        """Wait until this client leads, with that value."""
        found = await self._candidates.join(request.name, request.lease, request.value)
        leader = pb.LeaderKey(
            name=request.name, key=found.key, rev=found.create_revision, lease=found.lease
        )
        if found.value != request.value:
            await self._proclaim(leader, request.value)
        header = await self._candidates.wait(request.name, found)
        return pb.CampaignResponse(header=header, leader=leader)

    async def proclaim(self, request: pb.ProclaimRequest, _: Context) -> pb.ProclaimResponse:
        """Change the value of the leader."""
        return await self._proclaim(request.leader, request.value)

    async def leader(self, request: pb.LeaderRequest, _: Context) -> pb.LeaderResponse:
        """The client that leads now."""
        header, item = await self._candidates.first(request.name)
        if item is None:
            raise NO_LEADER
        return pb.LeaderResponse(header=header, kv=item)

    async def observe(
        self, requests: AsyncIterator[pb.LeaderRequest], _: Context
    ) -> AsyncGenerator[pb.LeaderResponse, None]:
        """Report the client that leads, and each change."""
        async for request in requests:
            told = revision = 0
            while True:
                header, item = await self._candidates.first(request.name, revision)
                if item is not None and item.mod_revision != told:
                    told = item.mod_revision
                    yield pb.LeaderResponse(header=header, kv=item)
                key = item.key if item else request.name + b"/"
                revision = await self._candidates.until_changed(
                    key, revision or header.revision, is_prefix=item is None
                )

    async def resign(self, request: pb.ResignRequest, _: Context) -> pb.ResignResponse:
        """Let the next client lead."""
        header = await self._candidates.leave(request.leader.key, request.leader.rev)
        return pb.ResignResponse(header=header)

    async def _proclaim(self, leader: pb.LeaderKey, value: bytes) -> pb.ProclaimResponse:
        put = RequestOp(request_put=PutRequest(key=leader.key, value=value, lease=leader.lease))
        answer = await self._candidates.change_if_created(leader.key, leader.rev, put)
        if not answer.succeeded:
            raise NOT_LEADER
        return pb.ProclaimResponse(header=answer.header)
