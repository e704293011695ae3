"""etcd's Lock service: the answer comes when the client has the lock."""

from ..calls import Context
from ..kv.service import KeyValueService
from ..protobuf import v3lockpb_pb2 as pb
from ..protobuf.etcdserverpb_pb2 import DeleteRangeRequest
from .candidates import Candidates


class LockService:
    """Lock and Unlock."""

    def __init__(self, candidates: Candidates, kv: KeyValueService) -> None:
        self._candidates = candidates
        self._kv = kv

    async def lock(self, request: pb.LockRequest, _: Context) -> pb.LockResponse:
        """Wait for the lock; it ends with the lease, or by Unlock."""
        candidate = await self._candidates.join(request.name, request.lease)
        header = await self._candidates.wait(request.name, candidate)
        return pb.LockResponse(header=header, key=candidate.key)

    async def unlock(self, request: pb.UnlockRequest, context: Context) -> pb.UnlockResponse:
        """Release the lock to the next client."""
        deleted = await self._kv.delete_range(DeleteRangeRequest(key=request.key), context)
        return pb.UnlockResponse(header=deleted.header)
