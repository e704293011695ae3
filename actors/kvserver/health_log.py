"""Writes changes in the KVServer's health to the node's event log."""

from functools import partial
from typing import Any

from ...host.logging import EventLog
from ...kv.server.server import Server
from ...messages.hello import node_of
from ...messages.local import RoleChanged
from ...messages.workload import (
    NO_CULPRIT,
    SATURATED_PERCENT,
    has_significant_work,
    rows_without_secrets,
)
from ..connections.inbox import Inbox
from ..connections.listener import Listener

SATURATION_LOG_MS, SATURATION_ROWS = 60_000, 3


class HealthLog:
    """Logs without flooding the log. Only the KVServer's thread may use it."""

    def __init__(self, log: EventLog, server: Server, listener: Listener, inbox: Inbox) -> None:
        self._log = log
        self._server = server
        self._listener = listener
        self._inbox = inbox
        self._disagreeing: set[int] = set()  # the regions whose state hash mismatch has been logged
        self._culprits_due_ms = 0
        self._no_culprit_due_ms = 0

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
        """While the node is nearly saturated, log who causes the most work, or that nobody does.

        Each is logged once a minute, so that the latter cannot hide a culprit who arrives later.
        """
        work, now_ms = self._server.work, self._server.timers.now_ms
        if work.busy_percent(now_ms) < SATURATED_PERCENT:
            return
        workload = work.report(0, now_ms)
        log = partial(self._log.event, "saturated", "warning", busy_percent=workload.busy_percent)
        if not has_significant_work(workload):
            if now_ms >= self._no_culprit_due_ms:
                self._no_culprit_due_ms = now_ms + SATURATION_LOG_MS
                log(advice=NO_CULPRIT)
        elif now_ms >= self._culprits_due_ms:
            self._culprits_due_ms = now_ms + SATURATION_LOG_MS
            for row in rows_without_secrets([workload])[:SATURATION_ROWS]:
                log(**{name: value for name, value in row._asdict().items() if value != ""})

    def log_role(self, message: RoleChanged) -> None:
        """Log this node's new role in a region."""
        region, role, leader_id, term, reason = message
        fields: dict[str, Any] = {"role": role, "leader": node_of(leader_id) or None, "term": term}
        if region:  # a store has many regions, and their leaders change whenever they are balanced
            level = "info" if role == "leader" else "debug"
            self._log.event("peer_became", level, region=region, **fields, because=reason or None)
        else:
            self._log.event("became", **fields, because=reason or None)
