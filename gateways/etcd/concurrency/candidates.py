"""The candidates for a lock or an election: each has a key, and the oldest key wins.

The keys are those of etcd's Go client, so that both kinds of clients wait for each other.
"""

import math
from typing import NamedTuple

from ....client.errors import Compacted
from ....kv.client import op
from ..calls import Context
from ..kv.service import KeyValueService
from ..protobuf import etcdserverpb_pb2 as pb
from ..protobuf.mvccpb_pb2 import KeyValue
from ..services.errors import LEASE_NOT_FOUND, TOO_MANY_REQUESTS, failed
from ..services.lease import LeaseService
from ..services.watch import WATCHES_MAX, WatchService

NO_CONTEXT = Context({}, "")

LEASE_S = 60
"""The time to live for a client that names no lease: etcd's default."""


class Candidate(NamedTuple):
    """The key of a client that waits for a lock or an election, or has won it."""

    key: bytes
    create_revision: int
    lease: int
    value: bytes


class Found(NamedTuple):
    """The winning key, if there is one, and the revision at which it was read."""

    header: pb.ResponseHeader
    item: KeyValue | None


class Candidates:
    """The queues of candidates of all locks and elections."""

    def __init__(self, kv: KeyValueService, leases: LeaseService, watches: WatchService) -> None:
        self._kv, self._leases, self._watches = kv, leases, watches

    async def join(self, name: bytes, lease: int, value: bytes = b"") -> Candidate:
        """Join the end of the queue; a lease that is in it already keeps its place."""
        if not lease:
            granted = await self._leases.grant(pb.LeaseGrantRequest(TTL=LEASE_S), NO_CONTEXT)
            lease = granted.ID
        key = b"%s/%x" % (name, lease)
        get = pb.RequestOp(request_range=pb.RangeRequest(key=key))
        put = pb.RequestOp(request_put=pb.PutRequest(key=key, value=value, lease=lease))
        answer = await self.change_if_created(key, 0, put, otherwise=get)
        if answer.succeeded:
            return Candidate(key, answer.header.revision, lease, value)
        (found,) = answer.responses[0].response_range.kvs
        return Candidate(key, found.create_revision, lease, found.value)

    async def change_if_created(
        self, key: bytes, revision: int, change: pb.RequestOp, otherwise: pb.RequestOp | None = None
    ) -> pb.TxnResponse:
        """Make the change if the key was created at that revision; 0: if the key is missing."""
        compare = pb.Compare(key=key, target=pb.Compare.CREATE, create_revision=revision)
        failure = [otherwise] if otherwise else []
        txn = pb.TxnRequest(compare=[compare], success=[change], failure=failure)
        return await self._kv.txn(txn, NO_CONTEXT)

    async def wait(self, name: bytes, candidate: Candidate) -> pb.ResponseHeader:
        """Wait until the candidate is first; it leaves the queue if its client disconnects."""
        try:
            while True:
                header, before = await self._last(name, candidate.create_revision - 1)
                if before is None:
                    break
                await self.until_changed(before.key, header.revision)
            own = await self._kv.range(pb.RangeRequest(key=candidate.key), NO_CONTEXT)
        except BaseException:
            await self.leave(candidate.key, candidate.create_revision)
            raise
        if not own.kvs:
            raise failed(LEASE_NOT_FOUND)  # the lease has ended meanwhile
        return own.header

    async def leave(self, key: bytes, create_revision: int) -> pb.ResponseHeader:
        """Take the candidate out of its queue."""
        delete = pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=key))
        return (await self.change_if_created(key, create_revision, delete)).header

    async def first(self, name: bytes, revision: int = 0) -> Found:
        """The first candidate of the queue, now or at that revision."""
        return await self._one(name, pb.RangeRequest.ASCEND, revision=revision)

    async def until_changed(self, key: bytes, revision: int, *, is_prefix: bool = False) -> int:
        """Wait until a key, or a key with that prefix, may have changed since that revision.

        Returns the revision of the first change, or up to which there was none; 0: it is forgotten.
        """
        if self._watches.watches >= WATCHES_MAX:
            raise failed(TOO_MANY_REQUESTS)
        last = _behind(key) if is_prefix else key + b"\0"
        waiting = self._watches.begin()
        try:
            changes = op.changes(key, last, revision, consistency="wait", timeout=math.inf)
            news = await waiting.clerk.call(changes)
        except Compacted:
            return 0
        finally:
            self._watches.end(waiting)
        return news.events[0].revision if news.events else news.revision

    async def _last(self, name: bytes, max_create_revision: int) -> Found:
        return await self._one(name, pb.RangeRequest.DESCEND, max_create_revision)

    async def _one(
        self,
        name: bytes,
        order: pb.RangeRequest.SortOrder,
        max_create_revision: int = 0,
        revision: int = 0,
    ) -> Found:
        prefix = name + b"/"
        request = pb.RangeRequest(
            key=prefix,
            range_end=_behind(prefix),
            limit=1,
            revision=revision,
            sort_target=pb.RangeRequest.CREATE,
            sort_order=order,
            max_create_revision=max_create_revision,
        )
        found = await self._kv.range(request, NO_CONTEXT)
        return Found(found.header, found.kvs[0] if found.kvs else None)


def _behind(prefix: bytes) -> bytes:
    """The first key after all keys with this prefix, which ends with a slash."""
    return prefix[:-1] + bytes([prefix[-1] + 1])
