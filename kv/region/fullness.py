"""Finds out whether a region is full. kv/state/headroom.py says what it accepts then."""

from typing import Any

from ...messages.client import Operation
from ...messages.errors import ErrorCode
from ...messages.meta import QUOTA_ALARM
from ...messages.payload import LogRequest, SessionOpen
from ...messages.peer import NOBODY, FullDisk
from ..commands import COMMANDS, OPCODE, Kind, decode, operations_in
from ..commands.command import approximate_size
from ..commands.delete import DeleteRange
from ..commands.when_full import fits_full_disk
from ..state.headroom import LEASE_BYTES_MAX
from .host import Host
from .replica import Replica

REPORT_MS, REPORT_TTL_MS = 400, 2_000
"""How often a follower reports a full disk to its leader, and for how long that counts."""


class Fullness:
    """Follows the disks and the quota of one region.

    Attributes:
        is_disk_full: Whether this node lacks space or, on the leader, every quorum does.
        is_reclaiming: Whether the region frees space at once, at the expense of its history.
    """

    def __init__(self, replica: Replica, host: Host) -> None:
        self.is_disk_full = self.is_reclaiming = False
        self._replica = replica
        self._host = host
        self._followers_full_until_ms = self._report_at_ms = 0

    @property
    def lifts_alarm(self) -> bool:
        """Whether the leader recovers from the NOSPACE alarm, which etcd leaves to an operator.

        Clients of etcd's API cannot use the headroom, so with only those it behaves as etcd does.
        """
        machine = self._replica.machine
        is_ours = QUOTA_ALARM in machine.catalog.alarms and self._host.limits.quota_bytes > 0
        return is_ours and machine.headroom.is_used

    @property
    def code(self) -> int:
        """Why the next log entry finds the region full, or 0. The region itself knows the rest."""
        if self.is_disk_full:
            return ErrorCode.DISK_FULL
        shard = self._replica.machine.shard
        return (shard and self._host.system.machine.catalog.quota_error(shard.space)) or 0

    def accepts(self, request: LogRequest) -> bool:
        """Return whether a request may be appended to the Raft log, given the free disk space."""
        if not self.is_disk_full:
            return True
        operations = () if isinstance(request, SessionOpen) else request.operations
        return self._host.disk.has_space_for_deletions and all(
            fits_full_disk(each) and not self._is_too_large(each) for each in operations
        )

    def on_followers_full(self) -> None:
        """Record that no entry can be committed without a follower whose disk is full."""
        self._followers_full_until_ms = self._host.timers.now_ms + REPORT_TTL_MS
        self.update()

    def update(self) -> None:
        """Look at the disk and the alarm again, and tell the leader if this disk is full."""
        replica, now_ms = self._replica, self._host.timers.now_ms
        is_full = self._host.disk.is_full_for(replica.id)
        self.is_disk_full = is_full or now_ms < self._followers_full_until_ms
        self.is_reclaiming = self.is_disk_full or self.lifts_alarm
        leader = replica.role.leader_id
        if is_full and now_ms >= self._report_at_ms and leader not in (NOBODY, replica.server_id):
            self._report_at_ms = now_ms + REPORT_MS
            self._host.outbox.to_raft.append(FullDisk(replica.id, replica.server_id, leader))

    def _is_too_large(self, operation: Operation) -> bool:
        """Return whether a write is bound to be rejected, so that it need not grow the log."""
        if approximate_size(operation) <= LEASE_BYTES_MAX:
            return False
        machine, growth = self._replica.machine, 0
        for each in operations_in(operation):
            spec = COMMANDS[each[OPCODE]]
            if spec.command is DeleteRange:
                return False
            if spec.single_key and spec.kind is Kind.WRITE:
                command: Any = decode(each)
                growth += len(getattr(command, "value", b""))
                if space := machine.catalog.spaces.get(command.space or b""):
                    growth -= machine.keyspaces[space.database].size(command.key)
        return growth > LEASE_BYTES_MAX
