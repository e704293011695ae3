"""Checks that the replicas of one region agree. The guarantees to clients are in calls.py.

Every replica must apply the same entries and reach the same states. Raft's own properties are
covered by core.py; only those that a driver could break are checked again here.
"""

from collections import Counter
from collections.abc import Sequence
from typing import NamedTuple

from ...kv.state.machine import EntryBudget, Response, StateMachine
from ...kv.state.sessions import Session
from ...kv.state.stores import Keyspaces
from ...messages.client import Operation, Result
from ...messages.codec import decode_membership
from ...messages.errors import ErrorCode
from ...messages.payload import decode_payload
from ...messages.peer import (
    COMMAND,
    MEMBERSHIP,
    NOOP,
    AppendEntriesReply,
    Entry,
    Membership,
    PeerAddress,
    PeerMessage,
    PreVote,
    PreVoteReply,
    RequestVote,
    RequestVoteReply,
    ServerMessage,
    Snapshot,
)
from ..nodes.disk import LogDisk
from ..nodes.store import digest
from .calls import ClientCalls


class RegionInvariants:
    """The invariant checker for one region. A violation raises AssertionError."""

    def __init__(self, keys: Sequence[bytes], calls: ClientCalls, stats: Counter[str]) -> None:
        self.calls = calls
        self._keys = keys
        self._stats = stats
        self._entries: list[Entry | None] = [None]  # there is no entry at index 0
        self._digests: list[int | None] = [None]
        self.revisions: dict[int, int] = {0: 1}  # the revision after each log index
        self._leaders: dict[int, int] = {}  # term -> its leader
        self.membership = Membership()  # as last applied; empty until the first change
        self._corrupt_node = 0

    @property
    def last_index(self) -> int:
        """The highest index that any node has applied."""
        return len(self._entries) - 1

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
        if isinstance(message, PreVote | PreVoteReply | ServerMessage | PeerAddress):
            return  # these promise nothing about the sender's disk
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

    def on_state_mismatch(self, node: int, reason: str) -> None:
        """Check that a node that reports a state hash mismatch was corrupted by the simulation."""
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
            self._entries.append(entry)
            self._digests.append(None)
            if entry.kind == MEMBERSHIP:
                self.membership = decode_membership(entry.payload)
            return True
        is_same = self._entries[index] == entry
        assert is_same, f"state machine safety: S{node} applied a different entry at {index}"
        return False

    def check_state(self, node: int, index: int, machine: StateMachine) -> None:
        """Check that this node has the same keys and sessions as all others at this log index."""
        if index == 0 or node == self._corrupt_node:
            return
        records = {
            (space.id, key): machine.keyspaces[space.database].record(key)
            for space in machine.catalog.spaces.values()
            for key in self._keys
        }
        actual = digest(machine.meta(), records.values())
        expected = self._digests[index]
        if expected is None:
            self._digests[index] = actual
            for (space, key), record in records.items():
                is_same = record == self.calls.model.contents.states[space].get(key)
                assert is_same, f"state: S{node} differs from the model in {key!r} at index {index}"
        else:
            assert expected == actual, (
                f"state: S{node} differs from the other nodes at index {index}"
            )

    def is_prefix(self, backup: LogDisk, log: LogDisk) -> bool:
        """Return whether a backup's log is a prefix of the node's current log."""
        last, base = backup.last_index, log.base.last_included_index
        if last > log.last_index:
            return False
        last_entry = log.entries[last - base - 1] if last > base else self._entries[last]
        return last_entry is None or last_entry.term == backup.last_term

    def check_snapshot(self, snapshot: Snapshot) -> None:
        """Check that a snapshot ends at an applied entry, and has that entry's term."""
        index, term, _ = snapshot
        assert index <= self.last_index, f"snapshot: no node has applied index {index}"
        entry = self._entries[index]
        assert entry is None or entry.term == term, f"snapshot: wrong term at index {index}"


class _Replica(NamedTuple):
    invariants: RegionInvariants
    node: int
    session_idle_ms: int


class CheckedMachine(StateMachine):
    """A state machine that reports everything it applies to the region's invariant checker."""

    def __init__(
        self,
        invariants: RegionInvariants,
        node: int,
        supported_level: int,
        session_idle_ms: int,
        scrub_interval_ms: int,
        stores: Keyspaces,
        applied: Snapshot,
        meta: bytes,
    ) -> None:
        self.supported_level = supported_level
        super().__init__(stores, applied, meta, session_idle_ms, scrub_interval_ms)
        self._replica = _Replica(invariants, node, session_idle_ms)
        self._is_first = False
        invariants.check_snapshot(applied)
        invariants.check_state(node, self.applied_index, self)

    def apply(self, index: int, entry: Entry) -> list[Response]:
        """Apply a log entry, and check that the result is the same on every node.

        The first node that applies an entry also applies it to the reference model.
        """
        invariants, node, _ = self._replica
        self._is_first = invariants.on_apply(node, index, entry)
        if self._is_first and entry.kind == NOOP:
            invariants.calls.model.renew_all()
        if self._is_first and entry.kind == COMMAND:
            payload = decode_payload(entry.payload, self.supported_level)
            invariants.calls.advance_clock(payload.elapsed_ms)
            invariants.calls.model.discard_history(payload.compact)
            invariants.calls.model.value_bytes_max = payload.value_bytes_max
        responses = super().apply(index, entry)
        if self._is_first:
            invariants.calls.model.end_entry()
        invariants.revisions[index] = self.revision
        invariants.check_state(node, index, self)
        self._check_sessions()
        return responses

    def _execute(
        self,
        session: Session,
        operations: tuple[Operation, ...],
        user: bytes | None,
        budget: EntryBudget,
    ) -> None:
        first_sequence, revision_before = session.last_sequence + 1, self.revision
        super()._execute(session, operations, user, budget)
        if not self._is_first:
            return
        operations = operations[: session.last_sequence + 1 - first_sequence]
        results = session.results[-1].results or [
            Result(revision_before + offset + 1, ErrorCode.OK, None)
            for offset in range(len(operations))
        ]
        for offset, operation in enumerate(operations):
            result = results[offset]
            self._replica.invariants.calls.on_executed(
                session.id, first_sequence + offset, operation, result
            )

    def _check_sessions(self) -> None:
        """Check that idle sessions expire as soon as the replicated clock passes their timeout."""
        clock_ms, _, rows = self.sessions.dump()
        oldest = min((used_at for _, used_at, *_ in rows), default=clock_ms)
        assert clock_ms - oldest <= self._replica.session_idle_ms, (
            "bounds: an idle session has not expired"
        )
