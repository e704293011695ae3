"""Moves leadership away from a node that cannot serve, if another voter can.

Raft keeps a leader for as long as a majority answers its heartbeats. That leader may still be
useless: its disk is full, the followers that it reaches cannot write, or it is cut off from the
system region's leader, so that it learns of no permission and no split. A leader that cannot reach
one follower serves, but that follower misses what a merge or a move is waiting for.
"""

from collections.abc import Collection, Iterable
from typing import NamedTuple

from ..messages.hello import node_of
from ..messages.local import TransferLeadership
from ..messages.peer import Ping
from ..raft.state.quorum import VoteResult, joint_vote_result
from ..raft.state.record import LEADER, Raft

OUTRANKED_PERIODS = 6
"""For how many periods another voter must rank higher. It outlasts the interval between pings."""

REASONS = {
    "can_commit": "this node reaches too few working disks",
    "has_space": "this node's disk is full",
    "reaches_system": "this node is cut off from the leader",
    "reached_servers": "another node reaches more of the replicas",
}
"""Why a node gives up its leadership, by the first field in which the successor ranks higher."""


class Condition(NamedTuple):
    """What a node's pings say about it."""

    with_space: tuple[int, ...]  # the nodes that it reaches whose disks are not full
    reaches_system: bool
    writers: tuple[int, ...]  # the nodes that it reaches whose disks work, including itself


class Rank(NamedTuple):
    """How well a node could lead a group. A greater rank is better; earlier fields matter more."""

    can_commit: bool  # its own disk works, and it reaches a quorum whose disks work
    has_space: bool
    reaches_system: bool
    reached_servers: int  # the voters and learners whose disks work, and that it reaches


class Successor(NamedTuple):
    """A voter that could take over. Of two with equal rank, the more up-to-date one is better."""

    rank: Rank
    match_index: int
    node: int


class LeaderRanking:
    """Compares one node's condition with that of the nodes that answer its pings."""

    def __init__(self, system: Raft) -> None:
        self._system = system
        self._node = node_of(system.server_id)
        self.own = Condition(with_space=(self._node,), reaches_system=True, writers=(self._node,))
        self._heard: dict[int, Condition] = {}  # by node
        self._differing: dict[int, Condition] = {}  # the responsive nodes that may rank differently
        self._periods: dict[
            int, int
        ] = {}  # by region: for how long another voter has ranked higher

    def on_ping(self, ping: Ping) -> None:
        """Record a member's condition."""
        condition = Condition(ping.with_space, ping.reaches_system, ping.writers)
        self._heard[node_of(ping.source)] = condition

    def update(self, responsive: Collection[int], *, has_space: bool, is_stalled: bool) -> bool:
        """Start a new period, and return whether the ranking of the nodes may have changed."""
        writers = [node for node in responsive if node in self._heard[node].writers]
        if not is_stalled:
            writers.append(self._node)
        with_space = [node for node in responsive if node in self._heard[node].with_space]
        if has_space:
            with_space.append(self._node)
        system_leader = node_of(self._system.leader_id)
        self.own = Condition(
            with_space=tuple(sorted(with_space)),
            reaches_system=system_leader == self._node or system_leader in responsive,
            writers=tuple(sorted(writers)),
        )

        # Two nodes have the same rank if they report the same, and both their disks are healthy.
        healthy = set(with_space) & set(writers)
        was_uneven = bool(self._differing)
        self._differing = {}
        for node in responsive:
            both_healthy = node in healthy and self._node in healthy
            if self._heard[node] != self.own or not both_healthy:
                self._differing[node] = self._heard[node]
        return was_uneven or bool(self._differing)

    def full_nodes(self) -> set[int]:
        """Return the other nodes that respond, and whose disks are full."""
        return {node for node, each in self._differing.items() if node not in each.with_space}

    def worse_leaders(self, raft: Raft) -> set[int]:
        """Return the nodes that would be worse leaders of a group than this one."""
        own = self._own_rank(raft)
        return {node for node, each in self._differing.items() if _rank(raft, node, each) < own}

    def transfers(self, rafts: Iterable[Raft]) -> list[TransferLeadership]:
        """Return the leadership transfers that are due. Call this once per period."""
        earlier = self._periods
        self._periods = {}
        if not self._differing:
            return []
        due = []
        for raft in rafts:
            successor = self._successor(raft) if raft.role is LEADER else None
            if successor:
                periods = earlier.get(raft.group, 0) + 1
                self._periods[raft.group] = periods
                if periods % OUTRANKED_PERIODS == 0:
                    reason = _reason(self._own_rank(raft), successor.rank)
                    due.append(TransferLeadership(raft.group, successor.node, reason))
        return due

    def must_step_down(self, raft: Raft) -> bool:
        """Return whether a leader cannot commit, and has failed to hand over to a voter that can.

        That voter may lack entries which this node cannot send, because its disk has stalled.
        """
        if self._periods.get(raft.group, 0) < 2 * OUTRANKED_PERIODS:
            return False
        successor = self._successor(raft)
        assert successor is not None, "`transfers` has found one in this period"
        return successor.rank.can_commit and not self._own_rank(raft).can_commit

    def _own_rank(self, raft: Raft) -> Rank:
        return _rank(raft, self._node, self.own)

    def _successor(self, raft: Raft) -> Successor | None:
        """Return the best of the voters that rank above this node, if there is one."""
        candidates = []
        for voter in raft.membership.voters:
            node = node_of(voter)
            if node in self._differing:
                rank = _rank(raft, node, self._differing[node])
                candidates.append(Successor(rank, raft.progress[voter].match_index, node))
        own = self._own_rank(raft)
        better = [each for each in candidates if each.rank > own]
        return max(better, default=None)


def _reason(own: Rank, successor: Rank) -> str:
    fields = zip(Rank._fields, own, successor, strict=True)
    return next(REASONS[name] for name, ours, theirs in fields if theirs > ours)


def _rank(raft: Raft, node: int, condition: Condition) -> Rank:
    return Rank(
        can_commit=node in condition.writers and _is_quorum(raft, condition.writers),
        has_space=node in condition.with_space,
        reaches_system=condition.reaches_system,
        reached_servers=sum(
            node_of(each) in condition.writers for each in raft.membership.servers()
        ),
    )


def _is_quorum(raft: Raft, nodes: Collection[int]) -> bool:
    voters = raft.membership.voters
    outgoing = raft.membership.outgoing
    votes = {server: node_of(server) in nodes for server in (*voters, *outgoing)}
    return bool(voters) and joint_vote_result(voters, outgoing, votes) is VoteResult.WON
