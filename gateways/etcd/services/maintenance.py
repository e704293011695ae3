"""etcd's Maintenance service: status, alarms, hashes, snapshots and leadership transfer."""

import asyncio
import os
import re
from collections.abc import AsyncGenerator, AsyncIterator, Callable
from contextlib import suppress
from hashlib import sha256
from pathlib import Path
from tempfile import TemporaryFile
from zlib import crc32

from google.protobuf.text_format import MessageToString

from ....client import Alarm, Compacted, ErrorCode, KvorumError
from ....client.admin.nodes import defragment
from ....client.admin.problems import DISK_READINESS, readiness_problems
from ....client.link import perform
from ....kv.clerk.op.admin import list_alarms
from ....kv.clerk.op.requests import read_changes
from ....messages.codec import INTEGER_MAX
from ....messages.health import NOT_REPORTED, health_of
from ..calls import Context, StatusCode
from ..protobuf import etcdserverpb_pb2 as pb
from ..snapshot import read_pages, save_snapshot
from ..spool import spool_failure
from ..version import CLUSTER_VERSION, MINOR_VERSION, SERVER_VERSION
from .callers import Callers
from .errors import (
    BAD_DOWNGRADE_TARGET,
    BAD_TRANSFEREE,
    BAD_VERSION_FORMAT,
    NO_LEADER,
    NOT_LEADER,
    TIMED_OUT,
    EtcdError,
    failed,
)
from .metrics import size_and_quota
from .view import ClusterView

STATUS_TIMEOUT_S = 1.0

MOVE_LEADER_TIMEOUT_S = 5.0

REACH_NODE_TIMEOUT_S = 5.0

SNAPSHOT_CHUNK_BYTES = 524_288


class MaintenanceService:
    """Implements Alarm, Status, Defragment, Hash, HashKV, Snapshot, MoveLeader and Downgrade.

    Snapshots are assembled in temporary files in `directory`. `log` is called with the name, the
    level and the fields of an event.
    """

    def __init__(
        self, callers: Callers, view: ClusterView, directory: Path | None, log: Callable[..., None]
    ) -> None:
        self._log = log
        self._directory = directory
        self._callers = callers
        self._view = view

    async def alarm(self, request: pb.AlarmRequest, context: Context) -> pb.AlarmResponse:
        """List, raise or disarm alarms."""
        if request.action == pb.AlarmRequest.GET:
            if not context.is_probe:
                await self._callers.require_user()
            read = list_alarms(consistency="stale" if context.is_probe else "linearizable")
            alarms = [
                _alarm_member(each)
                for each in await self._callers.privileged_clerk.call(read)
                if request.alarm in (pb.NONE, each.kind)
            ]
        else:
            active = request.action == pb.AlarmRequest.ACTIVATE
            member = request.memberID - 2**64 * (request.memberID > INTEGER_MAX)  # uint64 to int64
            admin = self._callers.clerk.admin
            has_changed = await admin.set_alarm(max(0, request.alarm), member, active=active)
            alarm = pb.AlarmMember(memberID=request.memberID, alarm=request.alarm)
            alarms = [alarm] if active or has_changed else []
        return pb.AlarmResponse(header=self._header(), alarms=alarms)

    async def status(self, _: pb.StatusRequest, context: Context) -> pb.StatusResponse:
        """Return this member's status, even if it cannot serve reads."""
        if not context.is_probe:
            await self._callers.require_user()  # also updates the revision for the header
        member = self._view.member_id
        status = self._view.statuses().get(member)
        if member not in self._view.nodes:
            raise failed(NO_LEADER)
        size, quota, endpoint = 0, 0, self._view.nodes[member].client
        health = NOT_REPORTED
        with suppress(KvorumError):
            admin = self._callers.privileged_clerk.admin
            # The polled status may name a leader that was replaced before this call began.
            status = await admin.status(endpoint, timeout=STATUS_TIMEOUT_S)
            health = health_of(await admin.counters(endpoint, timeout=STATUS_TIMEOUT_S))
            size, quota = size_and_quota(health)
        if status is None:
            raise failed(NO_LEADER)
        errors = [status.reason] if status.reason else []
        problems = readiness_problems(status, health)
        errors += [each.detail for each in problems if each.readiness_check == DISK_READINESS]
        if not status.leader:
            errors.append(NO_LEADER.message)
        if status.importing:
            errors.append(ErrorCode.IMPORTING.message)
        with suppress(KvorumError):
            read = list_alarms(consistency="stale", timeout=STATUS_TIMEOUT_S)
            errors += map(_describe, await self._callers.privileged_clerk.call(read))
        return pb.StatusResponse(
            header=self._header(),
            version=SERVER_VERSION,
            storageVersion=CLUSTER_VERSION,
            downgradeInfo=pb.DowngradeInfo(),
            dbSize=size,
            dbSizeInUse=size,
            dbSizeQuota=quota,
            leader=status.leader,
            raftIndex=status.commit_index,
            raftTerm=self._view.reported_term(status),
            raftAppliedIndex=status.applied_index,
            errors=errors,
            isLearner=("learner", status.node) in status.members,
        )

    async def defragment(self, _: pb.DefragmentRequest, __: Context) -> pb.DefragmentResponse:
        """Replace this member's files with compact copies, and wait until that is done."""
        await self._callers.require_admin()
        node = self._view.nodes.get(self._view.member_id)
        if node is None:
            raise failed(NO_LEADER)
        steps = defragment(node.client, timeout=REACH_NODE_TIMEOUT_S)
        if error := await perform(self._callers.privileged_clerk, steps):
            raise failed(EtcdError(StatusCode.UNKNOWN, error))
        return pb.DefragmentResponse()

    async def hash(self, _: pb.HashRequest, __: Context) -> pb.HashResponse:
        """Return a checksum of all current keys."""
        await self._callers.require_admin()
        revision, checksum = await self._checksum(0)
        return pb.HashResponse(header=self._view.header(revision), hash=checksum)

    async def hash_kv(self, request: pb.HashKVRequest, _: Context) -> pb.HashKVResponse:
        """Return a checksum of all keys at a revision."""
        await self._callers.require_admin()
        revision, checksum = await self._checksum(max(0, request.revision))
        compacted = -1
        try:
            await self._callers.clerk.call(read_changes(b"\0", b"\0\0", after=0))
        except Compacted as error:
            compacted = error.limit
        return pb.HashKVResponse(
            header=self._header(), hash=checksum, compact_revision=compacted, hash_revision=revision
        )

    async def snapshot(
        self, requests: AsyncIterator[pb.SnapshotRequest], _: Context
    ) -> AsyncGenerator[pb.SnapshotResponse]:
        """Stream a file from which `etcdutl snapshot restore` creates an etcd cluster."""
        await self._callers.require_admin()
        async for _request in requests:
            try:
                with TemporaryFile(dir=self._directory) as file:
                    _revision, warnings = await save_snapshot(
                        self._callers.clerk, file, self._directory, CLUSTER_VERSION
                    )
                    if warnings:
                        self._log("etcd_snapshot_differs", "warning", warnings=warnings)
                    remaining, digest = os.fstat(file.fileno()).st_size, sha256()
                    while chunk := await asyncio.to_thread(file.read, SNAPSHOT_CHUNK_BYTES):
                        digest.update(chunk)
                        remaining -= len(chunk)
                        yield pb.SnapshotResponse(
                            remaining_bytes=remaining, blob=chunk, version=CLUSTER_VERSION
                        )
            except KvorumError:
                raise  # some are also instances of OSError
            except OSError as error:
                raise spool_failure(error) from None
            yield pb.SnapshotResponse(blob=digest.digest(), version=CLUSTER_VERSION)

    async def move_leader(self, request: pb.MoveLeaderRequest, _: Context) -> pb.MoveLeaderResponse:
        """Transfer leadership to another member. Only the leader's gateway accepts this call."""
        await self._callers.require_admin()
        view, target = self._view, request.targetID
        if view.leader != view.member_id:
            raise failed(NOT_LEADER)
        if target not in {member.node for member in view.members()}:
            raise failed(BAD_TRANSFEREE)
        await self._callers.clerk.admin.transfer_leadership(target)
        if not await view.until(lambda: view.leader == target, MOVE_LEADER_TIMEOUT_S):
            raise failed(TIMED_OUT)
        return pb.MoveLeaderResponse()

    async def downgrade(self, request: pb.DowngradeRequest, _: Context) -> pb.DowngradeResponse:
        """Reject every target version, because no version of etcd can run on Kvorum's data."""
        await self._callers.require_admin()
        if request.action == pb.DowngradeRequest.CANCEL:
            return pb.DowngradeResponse(header=self._header(), version=MINOR_VERSION)
        is_version = re.fullmatch(r"\d+\.\d+(\.\d+)?", request.version)
        raise failed(BAD_DOWNGRADE_TARGET if is_version else BAD_VERSION_FORMAT)

    def _header(self) -> pb.ResponseHeader:
        return self._view.header(self._callers.revision)

    async def _checksum(self, revision: int) -> tuple[int, int]:
        """Compute a checksum of all keys at a revision. Return `(revision read, checksum)`."""
        checksum = 1  # JSON would omit a hash of 0
        async for page in read_pages(self._callers.clerk, revision):
            revision = page.revision
            for key, value, *metadata in page.items:
                checksum = crc32(b"%r %s\0%s" % (metadata, key, value), checksum)
        return revision, checksum


def _alarm_member(alarm: Alarm) -> pb.AlarmMember:
    return pb.AlarmMember(memberID=alarm.member % 2**64, alarm=alarm.kind)  # type: ignore[arg-type]


def _describe(alarm: Alarm) -> str:
    """Format an alarm as etcd does, for example "memberID:1 alarm:NOSPACE"."""
    return MessageToString(_alarm_member(alarm), as_one_line=True).replace(": ", ":")
