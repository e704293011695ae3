"""etcd's Maintenance service: how a member is, and what its operators ask for."""

import asyncio
import os
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import suppress
from hashlib import sha256
from tempfile import TemporaryFile
from typing import BinaryIO
from zlib import crc32

from ....client import op
from ....client.async_clerk import AsyncClerk
from ....client.errors import Compacted, KvorumError
from ..calls import Context
from ..kv import ranges
from ..kv.reader import RangeReader
from ..protobuf.etcdserverpb_pb2 import (
    NONE,
    AlarmMember,
    AlarmRequest,
    AlarmResponse,
    DefragmentRequest,
    DefragmentResponse,
    HashKVRequest,
    HashKVResponse,
    HashRequest,
    HashResponse,
    MoveLeaderRequest,
    MoveLeaderResponse,
    RangeRequest,
    SnapshotRequest,
    SnapshotResponse,
    StatusRequest,
    StatusResponse,
)
from ..snapshot import write_snapshot
from .alarms import Alarms
from .errors import BAD_TRANSFEREE, NO_LEADER, NOT_LEADER, TIMED_OUT, failed
from .view import ClusterView

VERSION = "3.5.21"
"""The version of etcd to report: from 3.5.13 on, Kubernetes asks for the progress of watches."""

ANSWER_S = 1.0
"""How long to wait for a node's counters."""

MOVE_S = 5.0
"""How long MoveLeader waits for the new leader."""

BLOB_BYTES = 65_536
"""The bytes of a snapshot in one message."""


class MaintenanceService:
    """Alarm, Status, Defragment, Hash, HashKV, Snapshot and MoveLeader."""

    def __init__(self, clerk: AsyncClerk, view: ClusterView, alarms: Alarms) -> None:
        self._clerk = clerk
        self._view = view
        self._alarms = alarms

    async def alarm(self, request: AlarmRequest, _: Context) -> AlarmResponse:
        """List, raise or end alarms."""
        if request.action != AlarmRequest.GET:
            alarm = AlarmMember(memberID=request.memberID, alarm=request.alarm)
            is_active = request.action == AlarmRequest.ACTIVATE
            has_changed = await self._alarms.change(self._clerk, alarm, is_active=is_active)
            changed = [alarm] if is_active or has_changed else []
        else:
            changed = [
                alarm
                for alarm in await self._alarms.active()
                if request.alarm in (NONE, alarm.alarm)
            ]
        return AlarmResponse(header=self._view.header(self._clerk.revision), alarms=changed)

    async def status(self, _: StatusRequest, __: Context) -> StatusResponse:
        """What this member says of itself."""
        member = self._view.member_id
        found = self._view.statuses().get(member)
        if found is None:
            raise failed(NO_LEADER)
        endpoint = self._view.nodes[member].client
        counters = None
        with suppress(KvorumError):
            counters = await self._clerk.admin.counters(endpoint, timeout=ANSWER_S)
        size = (counters or {}).get("disk_bytes", 0)
        with suppress(KvorumError):  # a member tells its status also if it cannot be read
            await self._clerk.call(
                op.changes(consistency="stale", timeout=ANSWER_S)
            )  # for the revision
        return StatusResponse(
            header=self._view.header(self._clerk.revision),
            version=VERSION,
            dbSize=size,
            dbSizeInUse=size,
            leader=found.leader,
            raftIndex=found.commit_index,
            raftTerm=found.term,
            raftAppliedIndex=found.applied_index,
            errors=[found.reason] if found.reason else [],
            isLearner=("learner", found.node) in found.members,
        )

    async def defragment(self, _: DefragmentRequest, __: Context) -> DefragmentResponse:
        """Nothing has to be done: LMDB uses free pages again."""
        return DefragmentResponse(header=self._view.header(self._clerk.revision))

    async def hash(self, _: HashRequest, __: Context) -> HashResponse:
        """As hash_kv, of the latest revision."""
        revision, digest = await self._digest(0)
        return HashResponse(header=self._view.header(revision), hash=digest)

    async def hash_kv(self, request: HashKVRequest, _: Context) -> HashKVResponse:
        """A checksum of all keys at a revision."""
        revision, digest = await self._digest(max(0, request.revision))
        oldest = 0
        try:
            await self._clerk.call(op.changes(b"\0", b"\0\0", after=0))
        except Compacted as error:
            oldest = error.limit
        return HashKVResponse(
            header=self._view.header(self._clerk.revision),
            hash=digest,
            compact_revision=oldest,
            hash_revision=revision,
        )

    async def snapshot(
        self, requests: AsyncIterator[SnapshotRequest], _: Context
    ) -> AsyncGenerator[SnapshotResponse, None]:
        """A file from which `etcdctl snapshot restore` makes a cluster of etcd."""
        async for _request in requests:
            with TemporaryFile() as file:
                left = await self._write_snapshot(file)
                digest = sha256()
                while blob := file.read(BLOB_BYTES):
                    digest.update(blob)
                    left -= len(blob)
                    yield SnapshotResponse(remaining_bytes=left, blob=blob)
            yield SnapshotResponse(blob=digest.digest())

    async def _write_snapshot(self, file: BinaryIO) -> int:
        """Write the snapshot; returns its size in bytes."""
        everything = RangeRequest(key=ranges.NO_END, range_end=ranges.NO_END)
        found = await RangeReader(self._clerk).read(everything, "linearizable")
        revision, keys = found.revision, found.result.kvs
        leases = {}
        for lease in {item.lease for item in keys} - {0}:
            if granted := await self._clerk.time_to_live(lease):
                leases[lease] = int(granted.ttl)
        await asyncio.to_thread(write_snapshot, file, revision, keys, leases)
        return os.fstat(file.fileno()).st_size

    async def move_leader(self, request: MoveLeaderRequest, _: Context) -> MoveLeaderResponse:
        """Let another member lead; only the leader takes this."""
        view, target = self._view, request.targetID
        if view.leader != view.member_id:
            raise failed(NOT_LEADER)
        if target not in {member.node for member in view.members()}:
            raise failed(BAD_TRANSFEREE)
        await self._clerk.admin.transfer_leadership(target)
        if not await view.until(lambda: view.leader == target, MOVE_S):
            raise failed(TIMED_OUT)
        return MoveLeaderResponse(header=view.header(self._clerk.revision))

    async def _digest(self, revision: int) -> tuple[int, int]:
        """The revision, and the checksum of all keys at it."""
        digest = 0
        rest: tuple[bytes, bytes] | None = (b"", b"")
        while rest is not None:
            page = await self._clerk.call(op.page(*rest, revision=revision))
            revision, items, rest = page
            for key, value, *numbers in items:
                digest = crc32(b"%d %d %d %d " % tuple(numbers) + key + b"\0" + value, digest)
        return revision, digest
