"""Checks that the replicas of one region (Raft group) stay consistent with each other.

Every replica must apply the same entries and reach the same states. calls.py checks what clients
observe, and core.py checks Raft's safety properties. This module repeats only the Raft checks that
a bug in the node's I/O code could violate.
"""

from collections import Counter
from collections.abc import Sequence

from ...kv.commands.command import Sliced
from ...kv.state.machine import EntryBudget, Response, StateMachine
from ...kv.state.sessions import Session
from ...kv.state.stores import Keyspaces
from ...messages.client import Operation, Result
from ...messages.codec import decode_membership
from ...messages.errors import ErrorCode
from ...messages.history import position_of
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
from ...storage.mvcc.database import DictDatabase
from ...storage.mvcc.keyspaces import Keyspaces as MemoryKeyspaces
from ...storage.mvcc.tables import Layout
from ..nodes.disk import LogDisk
from ..nodes.store import digest
from .calls import ClientCalls

REFERENCE_NODE = -1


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
        self.reference: ReferenceMachine | None = None  # created by the first node that starts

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

    def check_slice(self, node: int, machine: StateMachine) -> None:
        """Check that reads do not see an unfinished write while a log entry is partly applied."""
        self._stats["pauses inside an entry"] += 1
        if node == self._corrupt_node:
            return
        contents, view = self.calls.model.history[machine.revision], machine.read_view(None)
        assert view.spaces.keys() == contents.spaces.keys(), f"atomicity: the spaces of S{node}"
        for name, space in view.spaces.items():
            keys, state = view.keys(name), contents.states[space.id]
            keyspace = machine.keyspaces[space.database]
            is_uncommitted = keyspace.last >= position_of(machine.revision + 1, 0)
            self._stats["pauses inside a transaction"] += is_uncommitted
            for key in self._keys:
                assert keys.record(key) == state.get(key), (
                    f"atomicity: S{node} shows a partial write to {key!r} at {machine.revision}"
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


class CheckedMachine(StateMachine):
    """A node's state machine, which reports everything it applies to the invariant checker."""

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
        self._replica = invariants, node
        if invariants.reference is None:
            invariants.reference = ReferenceMachine(invariants, session_idle_ms, scrub_interval_ms)
        invariants.check_snapshot(applied)
        invariants.check_state(node, self.applied_index, self)

    def apply_in_slices(self, log_index: int, entry: Entry) -> Sliced[list[Response]]:
        """Apply a log entry in steps, and check the invariants between steps and at the end."""
        invariants, node = self._replica
        if invariants.on_apply(node, log_index, entry):
            assert invariants.reference is not None
            invariants.reference.apply(log_index, entry)
        slices = super().apply_in_slices(log_index, entry)
        while True:
            try:
                work = next(slices)
            except StopIteration as stop:
                invariants.check_state(node, log_index, self)
                responses: list[Response] = stop.value
                return responses
            invariants.check_slice(node, self)
            yield work


class ReferenceMachine(StateMachine):
    """An extra replica that computes the expected state, and checks its results against a model.

    It applies each entry before any simulated node does, in one step, and never flushes or
    restarts. The simulated nodes must reach the same states despite their interruptions, flushes
    and restarts.
    """

    supported_level = 2**16

    def __init__(
        self, invariants: RegionInvariants, session_idle_ms: int, scrub_interval_ms: int
    ) -> None:
        keyspaces = MemoryKeyspaces(lambda _: DictDatabase(), Layout())
        start = Snapshot(0, 0, Membership())
        super().__init__(keyspaces, start, b"", session_idle_ms, scrub_interval_ms)
        self._invariants = invariants
        self._session_idle_ms = session_idle_ms

    def apply(self, log_index: int, entry: Entry) -> list[Response]:
        """Apply a log entry to this replica and to the reference model."""
        invariants, model = self._invariants, self._invariants.calls.model
        if entry.kind == NOOP:
            model.renew_all()
        if entry.kind == COMMAND:
            payload = decode_payload(entry.payload, self.supported_level)
            invariants.calls.advance_clock(
                payload.elapsed_ms, payload.lease_grace_ms, payload.renewed
            )
            model.discard_history(payload.compact)
            model.value_bytes_max = payload.value_bytes_max
            model.quotas = payload.quotas
        responses = super().apply(log_index, entry)
        model.end_entry()
        invariants.revisions[log_index] = self.revision
        invariants.check_state(REFERENCE_NODE, log_index, self)
        self._check_sessions()
        return responses

    def _apply_plain_puts(self, *_: object) -> int:
        return 0  # every put runs in a transaction, which checks the nodes' shortcut

    def _execute(
        self,
        session: Session,
        operations: tuple[Operation, ...],
        user: bytes | None,
        budget: EntryBudget,
    ) -> Sliced[None]:
        first_sequence, revision_before = session.last_sequence + 1, self.revision
        yield from super()._execute(session, operations, user, budget)
        operations = operations[: session.last_sequence + 1 - first_sequence]
        results = session.results[-1].results or [
            Result(revision_before + offset + 1, ErrorCode.OK, None)
            for offset in range(len(operations))
        ]
        for offset, operation in enumerate(operations):
            result = results[offset]
            self._invariants.calls.on_executed(
                session.id, first_sequence + offset, operation, result
            )

    def _check_sessions(self) -> None:
        """Check that idle sessions expire as soon as the replicated clock passes their timeout."""
        clock_ms, _, rows = self.sessions.dump()
        oldest = min((used_at for _, used_at, *_ in rows), default=clock_ms)
        assert clock_ms - oldest <= self._session_idle_ms, "bounds: an idle session has not expired"
