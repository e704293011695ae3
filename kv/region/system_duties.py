"""What the system region does for the whole cluster, besides serving its own keys."""

from ..audit.auditor import Auditor
from ..audit.records import CLUSTER, AuditRecord
from .feature_level import FeatureLevelNegotiation
from .replica import Replica


class SystemDuties:
    """The part that only the system region has.

    It shares the region's state machine with the node's other regions, negotiates the feature
    level for all of them, and audits the changes of users, spaces and members. The members of other
    regions are not audited, because every rebalancing changes them.
    """

    def __init__(self, replica: Replica, audit: Auditor, *, is_new_cluster: bool) -> None:
        self._replica = replica
        self._audit = audit
        self.negotiation = FeatureLevelNegotiation(
            replica.id, replica.server_id, is_new_cluster=is_new_cluster
        )
        replica.system.on_loaded(replica.machine)

    @property
    def first_id(self) -> int:
        """Where the IDs of a new cluster start, so that they differ from an earlier cluster's."""
        replica = self._replica
        return int(replica.timers.wall_clock() * 1e6) if replica.machine.is_unused else 0

    def delays_first_entry(self, now_ms: int) -> bool:
        """Return whether this node leads a new cluster, and still waits for the members' levels."""
        replica = self._replica
        return replica.is_leader and self.negotiation.awaits_first_reports(now_ms, replica.machine)

    def report_level(self, now_ms: int) -> None:
        """Tell the leader which feature level this node supports, if that is due."""
        replica = self._replica
        reports = self.negotiation.turn(now_ms, replica.machine, replica.role.leader_id)
        replica.outbox.to_raft += reports

    def on_changes(self, changes: list[AuditRecord]) -> None:
        """Record what a log entry has changed."""
        self._audit.record(*changes)

    def on_installed(self, first_index: int) -> None:
        """Share a snapshot's state machine, and record that the entries before it were skipped."""
        machine = self._replica.machine
        self._replica.system.on_loaded(machine)
        skipped = {"first_index": first_index, "last_index": machine.applied_index}
        self._audit.record(AuditRecord(CLUSTER, "", "audit.gap", skipped))
