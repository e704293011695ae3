"""Gets the zone that each node was started with into the system region's catalog.

A node reports its zone to the leader for as long as the catalog says otherwise, and the leader
records it. A node that was started without a zone leaves the catalog as it is (decision 0100).
"""

from ...messages.hello import node_of
from ...messages.meta import ZONE
from ...messages.peer import NOBODY, SYSTEM_REGION, ZoneReport
from ..commands import encode
from ..commands.command import Value
from ..commands.members import SetZone
from ..region.region import Region
from ..region.shared import Outbox
from ..timers import Timers

RETRY_MS = 100


class ZoneRecorder:
    """Reports this node's zone and, on the leader, proposes the zones that nodes have reported."""

    def __init__(self, zone: str, system: Region, outbox: Outbox, timers: Timers) -> None:
        self._zone = zone
        self._system = system
        self._outbox = outbox
        self._timers = timers
        self._server_id = system.replica.server_id
        self._to_propose: dict[int, str] = {}  # by node

    def is_pending(self) -> bool:
        """Return whether the cluster has yet to record this node's zone."""
        recorded = self._system.machine.catalog.zones.get(node_of(self._server_id))
        return bool(self._zone) and self._zone != recorded

    def on_report(self, report: ZoneReport) -> None:
        """Record a member's zone, if this node is the leader."""
        if report.source not in self._system.machine.membership.servers():
            return
        zone = report.zone.decode(errors="replace")
        if ZONE.fullmatch(zone):
            self._to_propose[node_of(report.source)] = zone
            self._propose()

    def update(self) -> None:
        """Report and propose what the catalog lacks. Call this whenever the catalog has changed."""
        if self.is_pending():
            self._timers.call_within(RETRY_MS, self.update)
            self._report()
        self._propose()

    def _report(self) -> None:
        leader = self._system.replica.role.leader_id
        report = ZoneReport(SYSTEM_REGION, self._server_id, leader, self._zone.encode())
        if leader == self._server_id:
            self.on_report(report)
        elif leader != NOBODY:
            self._outbox.to_raft.append(report)

    def _propose(self) -> None:
        if self._system.writes.has_internal_operations:
            return
        recorded = self._system.machine.catalog.zones
        operations = [
            encode(SetZone(node, Value(zone.encode())))
            for node, zone in self._to_propose.items()
            if zone != recorded.get(node)
        ]
        self._to_propose.clear()  # if the proposal is lost, the nodes report again
        if operations:
            self._system.propose_internal(operations)
