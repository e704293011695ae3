"""Writes changes in the KVServer's health to the node's event log."""

from typing import Any

from ...host.logging import EventLog
from ...kv.server.server import Server
from ...messages.hello import node_of
from ...messages.local import RoleChanged
from ...messages.workload import SATURATED_PERCENT, rows_without_secrets
from ..connections.inbox import Inbox
from ..connections.listener import Listener

SATURATION_LOG_MS, SATURATION_ROWS = 60_000, 3


class HealthLog:
    """Logs each change once. Only the KVServer's thread may use it."""

    def __init__(self, log: EventLog, server: Server, listener: Listener, inbox: Inbox) -> None:
        self._log = log
        self._server = server
        self._listener = listener
        self._inbox = inbox
        self._disagreeing: set[int] = set()  # the regions whose state hash mismatch has been logged
        self._had_space = True
        self._saturation_due_ms = 0

    def log_disk_space(self) -> None:
        """Log if the disk has filled up, or has space again."""
        if self._server.disk.has_space != self._had_space:
            self._had_space = self._server.disk.has_space
            self._log.event("disk_has_space" if self._had_space else "disk_full", "warning")

    def log_problems(self) -> None:
        """Log misbehaving clients, and regions whose replicas have different states."""
        bad_frames = self._server.bad_frames + self._inbox.multipart_messages
        self._log.report_growth("refused_from_clients", {"bad_frames": bad_frames})
        self._log.report_growth("expelled_clients", {"connections": self._inbox.expelled})
        self._log.report_growth("flooded_by_clients", {"floods": self._listener.floods})
        for region in self._server.regions.values():
            if not region.hash_check.disagreement:
                self._disagreeing.discard(region.id)
            elif region.id not in self._disagreeing:
                self._disagreeing.add(region.id)
                fields: dict[str, Any] = {"region": region.id} if region.id else {}
                reason = region.hash_check.disagreement
                self._log.event("states_differ", "warning", **fields, reason=reason)

    def log_saturation(self) -> None:
        """Log who causes the most work while the node is nearly saturated, once a minute."""
        work, now_ms = self._server.work, self._server.timers.now_ms
        if now_ms < self._saturation_due_ms or work.busy_percent(now_ms) < SATURATED_PERCENT:
            return
        workload = work.report(0, now_ms)
        for row in rows_without_secrets([workload])[:SATURATION_ROWS]:
            self._saturation_due_ms = now_ms + SATURATION_LOG_MS
            fields = {name: value for name, value in row._asdict().items() if value != ""}
            self._log.event("saturated", "warning", busy_percent=workload.busy_percent, **fields)

    def log_role(self, message: RoleChanged) -> None:
        """Log this node's new role in a region."""
        region, role, leader_id, term, reason = message
        fields: dict[str, Any] = {"role": role, "leader": node_of(leader_id) or None, "term": term}
        if region:  # a store has many regions, and their leaders change whenever they are balanced
            level = "info" if role == "leader" else "debug"
            self._log.event("peer_became", level, region=region, **fields, because=reason or None)
        else:
            self._log.event("became", **fields, because=reason or None)
