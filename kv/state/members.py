"""Applies membership commands to the desired member list, and rejects unsafe ones.

Whether a change is safe depends on which voters are healthy, and on earlier changes that have not
taken effect yet. The leader records the voters' health in the command's log entry, and the pending
changes are part of the replicated state, so every replica reaches the same decision (decision
0025).
"""

from collections.abc import Sequence

from ...messages.errors import ErrorCode
from ...messages.hello import node_of
from ...messages.meta import OUTAGE_MS, MemberAddress
from ...messages.payload import PeerFlags, Voters
from ...messages.peer import Membership
from ...messages.regions import DAMAGED, SERVING, VOTES, RegionPeer, RegionRecord
from ..commands.command import Rejected
from .system import Catalog


class MemberEditor:
    """Applies one command to the desired membership, or raises `Rejected` if it is unsafe.

    Args:
        catalog: The cluster's metadata, including its desired membership, before the command.
        membership: The Raft membership that has been applied so far.
        voters: The voters and their health, as the leader recorded them in the log entry. They
            cannot be derived from earlier entries, because a node that replays the log does not
            know the initial members.
        peer_flags: The health of the sharded regions' replicas, also from the log entry.
        now_ms: The time on the replicated clock, which advances only through log entries.

    Attributes:
        catalog: The cluster's metadata with the changes so far.
    """

    def __init__(
        self,
        catalog: Catalog,
        membership: Membership,
        voters: Voters,
        peer_flags: PeerFlags,
        now_ms: int,
    ) -> None:
        self._now_ms = now_ms
        self._members = membership.servers()
        self._peer_flags = dict(peer_flags)
        self._servers = {node_of(server): server for server, _ in voters}
        self._responding = {node_of(server) for server, is_healthy in voters if is_healthy}
        # A rebuilt node rejoins under a new server ID, which ends its outage.
        outages = {
            server: until_ms
            for server, until_ms in catalog.outages.items()
            if until_ms > now_ms and server in self._ids_of(node_of(server))
        }
        self.catalog = catalog._replace(outages=outages)

    def set_member(self, node: int, member: MemberAddress, *, is_new: bool, force: bool) -> None:
        """Add a node to the member list, or change its addresses or its voter or learner role.

        With `is_new`, a node ID or name that another member has is rejected. `force` skips the
        check that the change leaves a quorum of healthy voters, in the cluster and in every region.

        A name without a peer address sets only the name and client address of a listed node.
        """
        before = self.catalog.members.get(node)
        if member.name and not member.peer and node in self.catalog.members:
            if before is None:
                return  # it stays removed
            member = member._replace(peer=before.peer, votes=before.votes)
        # The address of an initial member is only in config.yaml, so any address may be a new one.
        is_move = member.peer and member.peer != (before and before.peer)
        if is_new and self._is_taken(node, member):
            raise Rejected(ErrorCode.MEMBER_EXISTS)
        is_promotion = node not in self._servers and member.votes and not (before and before.votes)
        if is_promotion and not force:
            self._check_promotion()
        if is_move and node not in self._leaving and self._servers.keys() != {node}:
            self.reserve_outage(node, force=force, keeps_data=True)
        if is_new and node in self._leaving:  # a removed node may return in another place
            self.catalog = self.catalog.without_zone(node)
        self.catalog = self.catalog.with_member(node, member)

    def remove_member(self, node: int, *, force: bool) -> None:
        """Mark a node as removed."""
        if self._servers.keys() - self._leaving == {node}:
            raise Rejected(ErrorCode.LAST_VOTER)
        if node in self._healthy and not force:
            self._check_quorum(len(self._healthy) - 1, self._voter_count - 1)
        self.catalog = self.catalog.with_member(node, None)

    def reserve_outage(self, node: int, *, force: bool, keeps_data: bool = False) -> None:
        """Record that a node is about to be restarted or wiped, so that it counts as down.

        For the next `OUTAGE_MS`, the quorum checks of other membership changes do not rely on this
        node, and it gets no new replicas. Unless `force` is set, the call is rejected if the outage
        itself would endanger a quorum. `keeps_data` means that the node is restarted and not wiped,
        which endangers no region if the node is already down.
        """
        is_voter = node in self._servers
        records = (each for each in self.catalog.regions.regions.values() if each.state in SERVING)
        held = [each for each in records if any(peer.node == node for peer in each.peers)]
        if keeps_data and not (is_voter or held):
            return
        if is_voter and not force:
            self._check_quorum(len(self._healthy - {node}), self._voter_count)
        if not (force or (keeps_data and self._is_down(node))):
            for record in held:
                for voters in self._voter_sets(record):
                    self._check_region(record.id, voters, node)
        reserved = dict.fromkeys(self._ids_of(node), self._now_ms + OUTAGE_MS)
        self.catalog = self.catalog._replace(outages={**self.catalog.outages, **reserved})

    def release_outage(self, node: int) -> None:
        """Stop counting a node as down, before the period set by `reserve_outage` has ended."""
        outages = self.catalog.outages.items()
        kept = {server: until_ms for server, until_ms in outages if node_of(server) != node}
        self.catalog = self.catalog._replace(outages=kept)

    def _ids_of(self, node: int) -> list[int]:
        """Return a node's server IDs. A wiped learner has two while it is rejoining."""
        if node in self._servers:
            return [self._servers[node]]
        # A node that replays the log does not know the initial members, whose IDs are node IDs.
        return sorted(server for server in self._members if node_of(server) == node) or [node]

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
    def _voter_count(self) -> int:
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
        if self._voter_count > 1:
            self._check_quorum(len(self._healthy), self._voter_count + 1)

    def _check_quorum(self, healthy: int, voters: int) -> None:
        if 2 * healthy <= voters:
            is_busy = self._reserved & self._responding
            raise Rejected(ErrorCode.MEMBER_BUSY if is_busy else ErrorCode.QUORUM_AT_RISK, healthy)

    def _is_down(self, node: int) -> bool:
        if node in self._servers:
            return node in self._down
        return all(node_of(peer) != node for peer in self._peer_flags)

    def _flags(self, peer: RegionPeer) -> int:
        """Return a replica's reported flags, corrected by the leader's more recent health check."""
        if peer.store not in self._ids_of(peer.node):
            return DAMAGED  # the node has been wiped, and has rejoined under a new server ID
        flags = self._peer_flags.get(peer.id, 0)
        return flags & ~VOTES if peer.node in self._down else flags

    def _voter_sets(self, record: RegionRecord) -> list[Sequence[RegionPeer]]:
        """Return a region's current and future voters. A move can switch them at any moment."""
        *older, newest = record.peers
        # No replica reports VOTES during joint consensus, when the newest may already be a voter.
        may_be_joint = not any(self._flags(peer) & VOTES for peer in older)
        is_learner = self._peer_flags.get(newest.id) == 0 and not may_be_joint
        return [older if is_learner else record.peers, record.desired_peers]

    def _check_region(self, region: int, voters: Sequence[RegionPeer], node: int) -> None:
        """Reject an outage of `node` unless the region's other healthy voters are a quorum."""
        if all(peer.node != node or self._flags(peer) & DAMAGED for peer in voters):
            return
        healthy = {peer.node for peer in voters if self._flags(peer) == VOTES} - {node}
        if 2 * len(healthy) <= len(voters):
            raise Rejected(ErrorCode.REGION_AT_RISK, region)
        if 2 * len(healthy - self._reserved) <= len(voters):
            raise Rejected(ErrorCode.MEMBER_BUSY)
