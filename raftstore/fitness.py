"""Moves leadership away from a node that cannot serve, if another voter can.

Raft keeps a leader for as long as a majority answers its heartbeats. That leader may still be
useless: its disk is full, the followers that it reaches cannot write, or it is cut off from the
system region's leader, so that it learns of no permission and no split.
"""

from collections.abc import Collection, Iterable
from typing import NamedTuple

from ..messages.hello import node_of
from ..messages.local import TransferLeadership
from ..messages.peer import Ping
from ..raft.state.quorum import VoteResult, joint_vote_result
from ..raft.state.record import LEADER, Raft

PATIENCE_PERIODS = 6
"""For how many periods another voter must be fitter. It outlasts the interval between pings."""

REASONS = (
    "this node reaches too few working disks",
    "this node's disk is full",
    "this node reaches too few disks with free space",
    "this node is cut off from the leader",
)
"""What a node lacks for each false element of its rank."""


class Condition(NamedTuple):
    """What a node's pings say about it."""

    with_space: tuple[int, ...]  # the nodes that it reaches whose disks are not full
    reaches_system: bool
    writers: tuple[int, ...]  # the nodes that it reaches whose disks work, including itself


class Fitness:
    """Compares one node's condition with that of the nodes that answer its pings."""

    def __init__(self, system: Raft) -> None:
        self._system = system
        self._node = node_of(system.server_id)
        self.own = Condition((self._node,), reaches_system=True, writers=(self._node,))
        self._heard: dict[int, Condition] = {}  # by node
        self._differing: dict[int, Condition] = {}  # the responsive nodes that may rank differently
        self._periods: dict[int, int] = {}  # by region: for how long another voter has been fitter

    def on_ping(self, ping: Ping) -> None:
        """Record a member's condition."""
        condition = Condition(ping.with_space, ping.reaches_system, ping.writers)
        self._heard[node_of(ping.source)] = condition

    def update(self, responsive: Collection[int], *, has_space: bool, is_stalled: bool) -> bool:
        """Start a new period, and return whether the ranking of the nodes may have changed."""
        writers = [node for node in responsive if node in self._heard[node].writers]
        writers += [] if is_stalled else [self._node]
        with_space = [node for node in responsive if node in self._heard[node].with_space]
        with_space += [self._node] if has_space else []
        reaches_system = node_of(self._system.leader_id) in (self._node, *responsive)
        own = Condition(tuple(sorted(with_space)), reaches_system, tuple(sorted(writers)))
        self.own = own
        before, healthy = self._differing, {*with_space} & {*writers}
        self._differing = {
            node: self._heard[node]
            for node in responsive
            if self._heard[node] != own or not healthy >= {node, self._node}
        }
        return bool(before or self._differing)

    def less_fit(self, raft: Raft) -> set[int]:
        """Return the nodes that would be worse leaders of a group than this one."""
        own = _rank(raft, self._node, self.own)
        return {node for node, each in self._differing.items() if _rank(raft, node, each) < own}

    def transfers(self, rafts: Iterable[Raft]) -> list[TransferLeadership]:
        """Return the leadership transfers that are due. Call this once per period."""
        earlier, self._periods, due = self._periods, {}, []
        for raft in rafts if self._differing else ():
            if raft.role is LEADER and (successor := self._successor(raft)):
                self._periods[raft.group] = periods = earlier.get(raft.group, 0) + 1
                if periods % PATIENCE_PERIODS == 0:
                    due.append(TransferLeadership(raft.group, successor, self._reason(raft)))
        return due

    def must_step_down(self, raft: Raft) -> bool:
        """Return whether a leader cannot commit, and has failed to hand over to a voter that can.

        That voter may lack entries which this node cannot send, because its disk has stalled.
        """
        if self._periods.get(raft.group, 0) < 2 * PATIENCE_PERIODS:
            return False
        successor = self._successor(raft)
        can_commit, *_ = _rank(raft, successor, self._differing[successor])
        return can_commit and not _rank(raft, self._node, self.own)[0]

    def _successor(self, raft: Raft) -> int:
        candidates = [
            (_rank(raft, node, self._differing[node]), raft.progress[voter].match_index, node)
            for voter in raft.membership.voters
            if (node := node_of(voter)) in self._differing
        ]
        own = _rank(raft, self._node, self.own)
        return max(candidates)[-1] if candidates and max(candidates)[0] > own else 0

    def _reason(self, raft: Raft) -> str:
        return REASONS[_rank(raft, self._node, self.own).index(False)]


def _rank(raft: Raft, node: int, condition: Condition) -> tuple[bool, bool, bool, bool]:
    with_space, reaches_system, writers = condition
    can_commit = node in writers and _is_quorum(raft, writers)
    can_grow = _is_quorum(raft, {*with_space} & {*writers})
    return can_commit, node in with_space, can_grow, reaches_system


def _is_quorum(raft: Raft, nodes: Collection[int]) -> bool:
    voters, outgoing, *_ = raft.membership
    votes = {server: node_of(server) in nodes for server in (*voters, *outgoing)}
    return bool(voters) and joint_vote_result(voters, outgoing, votes) is VoteResult.WON
