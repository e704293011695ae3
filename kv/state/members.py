"""Applies membership commands to the desired member list, and rejects unsafe ones.

Whether a change is safe depends on which voters are healthy, and on earlier changes that have not
taken effect yet. The leader records the voters' health in the command's log entry, and the pending
changes are part of the replicated state, so every replica reaches the same decision (decision
0064).
"""

from ...messages.errors import ErrorCode
from ...messages.hello import node_of
from ...messages.meta import MemberAddress
from ...messages.payload import RegionVoters, Voters
from ..commands.command import Rejected
from .system import Catalog

OUTAGE_MS = 30_000
"""How long a node counts as down after its move or rebuild was accepted.

By then the leader's health check shows whether the node is down. The timeout also releases the
reservation of an interrupted command.
"""


class MemberEditor:
    """Applies one command to the desired membership, or raises `Rejected` if it is unsafe.

    Args:
        catalog: The cluster's metadata, including its desired membership, before the command.
        voters: The voters and their health, as the leader recorded them in the log entry. They
            cannot be derived from earlier entries, because a node that replays the log does not
            know the initial members.
        region_voters: The same for the regions of sharded spaces.
        now_ms: The time on the replicated clock, which advances only through log entries.

    Attributes:
        catalog: The cluster's metadata with the changes so far.
    """

    def __init__(
        self, catalog: Catalog, voters: Voters, region_voters: RegionVoters, now_ms: int
    ) -> None:
        self._now_ms = now_ms
        self._region_voters = region_voters
        self._servers = {node_of(server): server for server, _ in voters}
        self._responding = {node_of(server) for server, is_healthy in voters if is_healthy}
        # A rebuilt node votes under a new server ID, which ends its outage.
        outages = {
            server: until_ms
            for server, until_ms in catalog.outages.items()
            if until_ms > now_ms and server == self._outage_key(node_of(server))
        }
        self.catalog = catalog._replace(outages=outages)

    def set_member(self, node: int, member: MemberAddress, *, is_new: bool, force: bool) -> None:
        """Add a node to the member list, or change its addresses or its voter or learner role.

        With `is_new`, a node ID or name that another member has is rejected. `force` skips the
        check that the change leaves a quorum of healthy voters, in the cluster and in every region.
        """
        before = self.catalog.members.get(node)
        # The address of an initial member is only in config.yaml, so any address may be a new one.
        is_move = member.peer and member.peer != (before and before.peer)
        if is_new and self._is_taken(node, member):
            raise Rejected(ErrorCode.MEMBER_EXISTS)
        is_promotion = node not in self._servers and member.votes and not (before and before.votes)
        if is_promotion and not force:
            self._check_promotion()
        if is_move and node not in self._leaving and self._servers.keys() != {node}:
            self.reserve_outage(node, force=force, keeps_data=True)
        self.catalog = self.catalog.with_member(node, member)

    def remove_member(self, node: int, *, force: bool) -> None:
        """Mark a node as removed."""
        if self._servers.keys() - self._leaving == {node}:
            raise Rejected(ErrorCode.LAST_VOTER)
        if node in self._healthy and not force:
            self._check_quorum(len(self._healthy) - 1, self._voters - 1)
        self.catalog = self.catalog.with_member(node, None)

    def reserve_outage(self, node: int, *, force: bool, keeps_data: bool = False) -> None:
        """Record that a node is about to be restarted or wiped, so that it counts as down.

        For the next `OUTAGE_MS`, the quorum checks of other membership changes do not rely on this
        node. Unless `force` is set, the call is rejected if the outage itself would endanger a
        quorum. With `keeps_data`, a voter that is already down endangers no region.
        """
        is_voter = node in self._servers
        regions = [each for each in self._region_voters if node in dict(each[1])]
        if not (is_voter or regions):
            return
        if is_voter and not force:
            self._check_quorum(len(self._healthy - {node}), self._voters)
        if not (force or (keeps_data and node in self._down)):
            for region, voters in regions:
                self._check_region(region, voters, node)
        outages = {**self.catalog.outages, self._outage_key(node): self._now_ms + OUTAGE_MS}
        self.catalog = self.catalog._replace(outages=outages)

    def release_outage(self, node: int) -> None:
        """Stop counting a node as down, before the period set by `reserve_outage` has ended."""
        outages = dict(self.catalog.outages)
        outages.pop(self._outage_key(node), None)
        self.catalog = self.catalog._replace(outages=outages)

    def _outage_key(self, node: int) -> int:
        """Return a voter's server ID, or a learner's node ID: the entry lists no learners."""
        return self._servers.get(node, node)

    @property
    def _down(self) -> set[int]:
        return self._servers.keys() - self._responding

    @property
    def _leaving(self) -> set[int]:
        return {node for node, member in self.catalog.members.items() if member is None}

    @property
    def _reserved(self) -> set[int]:
        return set(map(node_of, self.catalog.outages))

    @property
    def _healthy(self) -> set[int]:
        return self._responding - self._reserved - self._leaving

    @property
    def _voters(self) -> int:
        """The number of voters to assume in quorum checks.

        A voter that is being removed is left out only if it is healthy. An unhealthy one is still
        counted, which is the worst case for the quorum.
        """
        return len(self._servers.keys() - (self._leaving & self._responding - self._reserved))

    def _is_taken(self, node: int, member: MemberAddress) -> bool:
        members = {other: address for other, address in self.catalog.members.items() if address}
        if node in members:  # the same request may be repeated
            return (members[node].name, members[node].peer) != (member.name, member.peer)
        return node in self._servers or any(
            member.name and member.name == other.name for other in members.values()
        )

    def _check_promotion(self) -> None:
        # The new voter may fail at once. A single voter is exempt, or it could never get a second.
        # Other joining nodes do not count, because they are promoted only while they are healthy.
        if self._voters > 1:
            self._check_quorum(len(self._healthy), self._voters + 1)

    def _check_quorum(self, healthy: int, voters: int) -> None:
        if 2 * healthy <= voters:
            is_busy = self._reserved & self._responding
            raise Rejected(ErrorCode.MEMBER_BUSY if is_busy else ErrorCode.QUORUM_AT_RISK, healthy)

    def _check_region(self, region: int, voters: Voters, node: int) -> None:
        """Reject an outage of `node` unless the region's other healthy voters are a quorum."""
        # The nodes' reports can be a few seconds older than the leader's check of its own voters.
        healthy = {other for other, is_healthy in voters if is_healthy} - self._down - {node}
        if 2 * len(healthy) <= len(voters):
            raise Rejected(ErrorCode.REGION_AT_RISK, region)
        if 2 * len(healthy - self._reserved) <= len(voters):
            raise Rejected(ErrorCode.MEMBER_BUSY)
