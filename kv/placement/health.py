"""Defines a region's leader, size and health, given the reports of its replicas.

The controller, the metrics, the admin client and `kvorum status` all use these definitions.
"""

from collections.abc import Mapping
from operator import attrgetter

from ...messages.regions import DAMAGED, LEADS, VOTES, PeerReport, RegionPeer, RegionRecord

NO_REPORT = PeerReport(region=0, peer=0, flags=0)


class RegionHealth:
    """Joins a region's record in the catalog with what its replicas report.

    Args:
        record: The region.
        reports: The current reports by replica ID. They may include those of other regions.

    Attributes:
        reports: The reports of the region's own replicas, by replica ID.
    """

    def __init__(self, record: RegionRecord, reports: Mapping[int, PeerReport]) -> None:
        self._peers = record.peers
        self.reports = {peer.id: reports[peer.id] for peer in record.peers if peer.id in reports}

    @property
    def leader(self) -> PeerReport | None:
        """The report of the leader of the latest term. An earlier leader has been deposed."""
        reports = self.reports.values()
        term = max((each.term for each in reports), default=0)
        return next((each for each in reports if each.flags & LEADS and each.term == term), None)

    @property
    def most_current(self) -> PeerReport:
        """The report of the replica that has applied the most. Its size counts as the region's."""
        return max(self.reports.values(), key=attrgetter("applied_index"), default=NO_REPORT)

    @property
    def load(self) -> int:
        """The operations per second of the busiest replica."""
        return max((each.load for each in self.reports.values()), default=0)

    @property
    def running_voters(self) -> int:
        """The number of replicas that count toward a quorum."""
        return sum(map(self.votes, self._peers))

    def votes(self, peer: RegionPeer) -> bool:
        """Return whether a replica is running, and counts toward a quorum."""
        flags = self.reports.get(peer.id, NO_REPORT).flags
        return bool(flags & VOTES) and not self.is_damaged(peer)

    def is_damaged(self, peer: RegionPeer) -> bool:
        """Return whether a replica has reported that its data is corrupt."""
        return peer.id in self.reports and bool(self.reports[peer.id].flags & DAMAGED)


def replica_goal(replicas: int, nodes: int) -> int:
    """Return how many voters a region should have, given its space's setting.

    `nodes` is the number of members that are not being removed. Each can hold one of its replicas.
    """
    return min(replicas, nodes)
