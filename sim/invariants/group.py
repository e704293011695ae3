"""Checks that the replicas of one region (Raft group) apply the same entries.

core.py checks all of Raft's safety properties. This module repeats only those that a bug in the
node's I/O code could violate.
"""

from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Iterable
from typing import NamedTuple

from ...kv.region.replica import MachineFactory
from ...messages.client import ClientReply
from ...messages.codec import decode_membership
from ...messages.local import StartPeer
from ...messages.meta import Alarm, Members
from ...messages.peer import (
    MEMBERSHIP,
    SYSTEM_REGION,
    AppendEntriesReply,
    Entry,
    Membership,
    PeerMessage,
    PreVote,
    PreVoteReply,
    RequestVote,
    RequestVoteReply,
    ServerMessage,
    Snapshot,
    StoreMessage,
)
from ..nodes.disk import EMPTY_BASE, LogDisk

WITHOUT_PROMISES = PreVote | PreVoteReply | ServerMessage | StoreMessage
"""The message types that may be sent before the sender's term, vote or entries are durable."""


class MachineOptions(NamedTuple):
    """The settings of one simulated state machine, including the ID of the node that runs it."""

    node: int
    supported_level: int
    session_idle_ms: int
    scrub_interval_ms: int


class GroupInvariants:
    """The invariant checker for one Raft group. A violation raises AssertionError.

    `base` is the snapshot from which the group's log starts.

    Attributes:
        membership: The last applied membership. It starts as that of `base`, which is empty by
            default.
    """

    def __init__(self, stats: Counter[str], base: Snapshot = EMPTY_BASE) -> None:
        self.membership: Membership = base.membership
        self._stats = stats
        self._entries: dict[int, Entry | None] = dict.fromkeys(range(base.last_included_index + 1))
        self._leaders: dict[int, int] = {}  # term -> its leader
        self._corrupt_node = 0

    @property
    def last_index(self) -> int:
        """The highest index that any node has applied."""
        return next(reversed(self._entries))

    def expect_corruption(self, node: int) -> None:
        """Tell the checker that the simulation has corrupted this node's data on purpose.

        The node's state may then differ from that of other nodes, and the node may stop itself.
        """
        self._corrupt_node = node

    def on_leader(self, node: int, term: int) -> None:
        """Check that each term has at most one leader (§5.2)."""
        leader = self._leaders.setdefault(term, node)
        assert leader == node, f"election safety: S{leader} and S{node} both lead term {term}"

    def on_send(self, log: LogDisk, message: PeerMessage) -> None:
        """Check that a node has persisted its term, vote and entries before it reports them."""
        if isinstance(message, WITHOUT_PROMISES):
            return
        term, voted_for, _ = log.hard_state
        assert message.term <= term, f"durability: term sent before it was written: {message}"
        if isinstance(message, AppendEntriesReply) and message.success:
            is_durable = message.match_index <= log.last_index
            assert is_durable, f"durability: entries acknowledged before their write: {message}"
        elif isinstance(message, RequestVote):
            is_durable = term > message.term or voted_for == message.source
            assert is_durable, f"durability: campaign without a durable vote: {message}"
        elif isinstance(message, RequestVoteReply) and message.vote_granted:
            is_durable = term > message.term or voted_for == message.target
            assert is_durable, f"durability: vote sent before it was written: {message}"

    def on_reading_alone(self, node: int, applied_index: int) -> None:
        """Check that a node that serves linearizable reads without Raft has the latest state."""
        self._stats["turns without a read index"] += 1
        assert applied_index >= self.last_index, (
            f"reading alone: S{node} is at index {applied_index}, but {self.last_index} was applied"
        )

    def on_state_mismatch(self, node: int, reason: str) -> None:
        """Assert that a node's report of a state hash mismatch is not a false alarm.

        Only the node whose data the simulation corrupted on purpose may report one.
        """
        assert node == self._corrupt_node, f"hash check: S{node} stopped needlessly: {reason}"
        self._stats["corrupt states detected"] += 1

    def on_log_regression(self, node: int, reason: str, *, is_stale: bool) -> None:
        """Check that a node that reports lost log entries was really restored from an old backup.

        Such a node wipes itself, so a false alarm would destroy good data.
        """
        assert is_stale, f"stale disk: S{node} discarded data that was complete: {reason}"
        self._stats["stale disks detected"] += 1

    def on_apply(self, node: int, index: int, entry: Entry) -> bool:
        """Check state machine safety (§5.4.3). Return True if no node has applied `index` yet."""
        self._stats["applied entries"] += 1
        if index > self.last_index:
            assert index == self.last_index + 1, f"apply: S{node} skipped ahead to {index}"
            self._entries[index] = entry
            if entry.kind == MEMBERSHIP:
                self.membership = decode_membership(entry.payload)
            return True
        is_same = self._entries[index] == entry
        assert is_same, f"state machine safety: S{node} applied a different entry at {index}"
        return False

    def check_snapshot(self, snapshot: Snapshot) -> None:
        """Check that a snapshot ends at an applied entry, and has that entry's term."""
        index, term, _ = snapshot
        assert index <= self.last_index, f"snapshot: no node has applied index {index}"
        entry = self._entries[index]
        assert entry is None or entry.term == term, f"snapshot: wrong term at index {index}"


class SystemInvariants(GroupInvariants, ABC):
    """The invariant checker for the system region, which holds cluster metadata.

    Its `group` method returns the checker for any region.
    """

    @property
    @abstractmethod
    def members(self) -> Members:
        """The nodes that operators have added or removed, as of the last applied entry."""

    @property
    @abstractmethod
    def alarms(self) -> tuple[Alarm, ...]:
        """The active alarms, as of the last applied entry."""

    @abstractmethod
    def pending_commands(self) -> Iterable[object]:
        """Return the commands whose clients are waiting for an outcome."""

    @abstractmethod
    def machine_factory(self, region: int, options: MachineOptions, /) -> MachineFactory:
        """Return a factory for state machines that report to the region's checker."""

    def group(self, region: int) -> GroupInvariants:
        """Return the invariant checker for the region with this ID."""
        assert region == SYSTEM_REGION, f"regions: region {region} was never created"
        return self

    def on_peer_start(self, message: StartPeer) -> None:
        """Check the start of a new region replica.

        This default always fails, because only simulations of sharded spaces may create replicas.
        """
        raise AssertionError(f"a replica was started, but no sharded space exists: {message}")

    def check_reply(self, commit_at_start: int, reply: ClientReply) -> None:
        """Check that a node's response to a client is not stale. Subclasses implement this.

        `commit_at_start` is the commit index that the node loaded from disk when it last started. A
        response must not show an older state.
        """
