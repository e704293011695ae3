"""The leader's policy for a full region: when it counts as full, and what may enter its log.

kv/state/headroom.py decides which of those writes succeed when they are applied.
"""

from typing import Any

from ...messages.client import Operation
from ...messages.errors import ErrorCode
from ...messages.meta import QUOTA_ALARM
from ...messages.payload import LogRequest, SessionOpen, SessionWrite
from ...messages.peer import NOBODY, FullDisk
from ..commands import COMMANDS, OPCODE, decode, operations_in, specs_in
from ..commands.command import approximate_size
from ..commands.delete import DeleteRange
from ..commands.spec import Kind, Scope
from ..commands.when_full import fits_full_disk, may_rewrite
from ..state.headroom import LEASE_BYTES_MAX
from .proposals import BATCH_COST_MAX, Batch, Pending
from .replica import Replica
from .shared import DiskStatus

REPORT_MS = 400
"""How often a follower reports a full disk to its leader."""

REPORT_TTL_MS = 2_000
"""For how long after such a report the leader regards the follower's disk as full."""

RECOVERED_SHARE = 15 / 16
"""The NOSPACE alarm ends once the writes that raised it would fit in this much of the quota."""


class StorageStatus:
    """Follows the disks and the quota of one region.

    Attributes:
        is_disk_full: Whether this node's disk is full. On the leader, it is also true if no entry
            can be committed without a follower whose disk is full.
        is_reclaiming: Whether the region frees space at once, at the expense of its history.
        has_quota: Whether `storage.quota_bytes` applies. It does not to sharded spaces.
    """

    def __init__(self, replica: Replica, disk: DiskStatus, quota_bytes: int) -> None:
        self.is_disk_full = self.is_reclaiming = False
        self.has_quota = quota_bytes > 0
        self._replica = replica
        self._disk = disk
        self._quota_bytes = quota_bytes
        self._followers_full_until_ms = self._report_at_ms = 0
        self._refused_bytes = 0  # of the batch that raised the NOSPACE alarm

    @property
    def lifts_alarm(self) -> bool:
        """Whether the leader recovers from the NOSPACE alarm, which etcd leaves to an operator.

        It does so only if native clients use the headroom. A cluster that has only etcd clients
        therefore keeps the alarm until an operator disarms it.
        """
        machine = self._replica.machine
        is_ours = QUOTA_ALARM in machine.catalog.alarms and self.has_quota
        return is_ours and machine.headroom.is_used

    @property
    def has_recovered(self) -> bool:
        """Whether clients have emptied the store so far that the leader should disarm the alarm."""
        quota = self._quota_bytes
        needed_bytes = min(self._refused_bytes, quota // 2)
        fits = self._replica.state.data_bytes + needed_bytes <= quota * RECOVERED_SHARE
        return self.lifts_alarm and fits

    @property
    def code(self) -> int:
        """The error code that tells all replicas, in the next log entry, that the region is full.

        It covers what a replica cannot see in its own state: the disks, and the quotas that the
        system region keeps for a sharded space. It is 0 if neither is exhausted.
        """
        if self.is_disk_full:
            return ErrorCode.DISK_FULL
        shard = self._replica.machine.shard
        if shard is None:
            return 0
        return self._replica.system.machine.catalog.quota_error(shard.space) or 0

    def accepts(self, request: LogRequest) -> bool:
        """Return whether a request may be appended to the Raft log, given the free disk space."""
        if not self.is_disk_full:
            return True
        operations = () if isinstance(request, SessionOpen) else request.operations
        return self._disk.has_space_for_deletions and all(
            fits_full_disk(each) and not self._is_too_large(each) for each in operations
        )

    def exceeds_quota(self, batch: Batch) -> bool:
        """Return whether this batch of writes would exceed the storage quota.

        As in etcd, the size is measured on this node, but the resulting alarm is replicated.
        """
        added_bytes = sum(pending.size for pending in batch if _adds_data(pending.request))
        total_bytes = self._replica.state.data_bytes + added_bytes
        is_over = added_bytes > 0 and total_bytes > self._quota_bytes
        if is_over and not self._replica.machine.catalog.is_out_of_space:
            self._refused_bytes = added_bytes
        return is_over

    def on_followers_full(self) -> None:
        """Record that no entry can be committed without a follower whose disk is full."""
        self._followers_full_until_ms = self._replica.timers.now_ms + REPORT_TTL_MS
        self.update()

    def update(self) -> None:
        """Look at the disk and the alarm again, and tell the leader if this disk is full."""
        replica = self._replica
        now_ms = replica.timers.now_ms
        is_full = self._disk.is_full_for(replica.id)
        self.is_disk_full = is_full or now_ms < self._followers_full_until_ms
        self.is_reclaiming = self.is_disk_full or self.lifts_alarm
        leader = replica.role.leader_id
        if is_full and now_ms >= self._report_at_ms and leader not in (NOBODY, replica.server_id):
            self._report_at_ms = now_ms + REPORT_MS
            replica.outbox.to_raft.append(FullDisk(replica.id, replica.server_id, leader))

    def _is_too_large(self, operation: Operation) -> bool:
        """Return whether a write is bound to be rejected, so that it need not grow the log."""
        if approximate_size(operation) <= LEASE_BYTES_MAX:
            return False
        machine = self._replica.machine
        growth = 0
        for each in operations_in(operation):
            spec = COMMANDS[each[OPCODE]]
            if spec.command is DeleteRange:
                return False
            if spec.scope is Scope.KEY and spec.kind is Kind.WRITE:
                command: Any = decode(each)
                growth += len(getattr(command, "value", b""))
                if space := machine.catalog.spaces.get(command.space or b""):
                    growth -= machine.keyspaces[space.database].size(command.key)
        return growth > LEASE_BYTES_MAX


def cost_on_full_disk(pending: Pending) -> int:
    """Return how much of a batch a request takes while the disk is full.

    A request that moves a key is small, but stores the key's value again. Several of them might not
    fit into the disk's reserve, so each counts as a whole batch, and a flush can follow it.
    """
    return max(pending.cost, BATCH_COST_MAX) if _may_rewrite(pending.request) else pending.cost


def _may_rewrite(request: LogRequest) -> bool:
    return isinstance(request, SessionWrite) and any(map(may_rewrite, request.operations))


def _adds_data(request: LogRequest) -> bool:
    operations = request.operations if isinstance(request, SessionWrite) else ()
    return any(spec.adds_data for operation in operations for spec in specs_in(operation))
