"""Checks the replicas of the system region in a simulation.

Each replica must reach the same states as an extra reference replica, which applies the same log
without faults. That replica's results are in turn checked against a model of the store. calls.py
checks what the clients observe.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial

from ...kv.commands.command import Sliced
from ...kv.region.replica import MachineFactory
from ...kv.state.budget import EntryBudget
from ...kv.state.executor import WriteExecutor
from ...kv.state.keyspace import Keyspaces
from ...kv.state.machine import Response, StateMachine
from ...kv.state.sessions import Session
from ...messages.client import ClientReply, Operation, ReadResponse, Result, WatchEvents
from ...messages.errors import ErrorCode
from ...messages.hello import node_of
from ...messages.history import position_of
from ...messages.meta import Alarm, Members
from ...messages.payload import SessionWrite, decode_payload
from ...messages.peer import COMMAND, NOOP, Entry, Membership, Snapshot
from ...storage.mvcc.database import DictDatabase
from ...storage.mvcc.keyspaces import Keyspaces as MemoryKeyspaces
from ...storage.mvcc.tables import Layout
from ..nodes.store import digest
from .calls import ClientCalls
from .group import MachineOptions, SystemInvariants

REFERENCE_NODE = -1


class RegionInvariants(SystemInvariants):
    """The invariant checker for the system region. A violation raises AssertionError."""

    def __init__(self, keys: Sequence[bytes], calls: ClientCalls, stats: Counter[str]) -> None:
        super().__init__(stats)
        self.calls = calls
        self._keys = keys
        self._digests: dict[int, int] = {}  # by log index
        self.revisions: dict[int, int] = {0: 1}  # the revision after each log index
        self.reference: ReferenceMachine | None = None  # created by the first node that starts

    @property
    def members(self) -> Members:
        return self.calls.model.contents.members

    @property
    def alarms(self) -> tuple[Alarm, ...]:
        return self.calls.model.alarms

    def pending_commands(self) -> Iterable[object]:
        return (call.command for call in self.calls.pending)

    def machine_factory(self, _region: int, options: MachineOptions) -> MachineFactory:
        return partial(CheckedMachine, self, options)

    def check_reply(self, commit_at_start: int, reply: ClientReply) -> None:
        """Check that a node's read response is no older than what the node knew when it started.

        `commit_at_start` is the commit index that the node loaded from disk at its last restart.
        """
        if isinstance(reply, ReadResponse) or (isinstance(reply, WatchEvents) and reply.changes):
            revision = self.revisions.get(commit_at_start)
            is_current = revision is not None and reply.revision >= revision
            assert is_current, f"stale read: revision {revision} was committed at startup: {reply}"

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
        expected = self._digests.get(index)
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


class CheckedMachine(StateMachine):
    """A node's state machine, which reports everything it applies to the invariant checker."""

    def __init__(
        self,
        invariants: RegionInvariants,
        options: MachineOptions,
        stores: Keyspaces,
        applied: Snapshot,
        meta: bytes,
    ) -> None:
        node, self.supported_level, session_idle_ms, scrub_interval_ms = options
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
        self.executor = _ReferenceExecutor(self, invariants.calls.on_executed)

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
            model.entry_wall_ms = payload.wall_ms
            model.quotas = payload.quotas
            model.voters = payload.voters
            model.full = payload.full
            model.membership = self.membership
            model.peer_flags = payload.peer_flags
        members = self.catalog.members
        responses = super().apply(log_index, entry)
        if self.catalog.members != members:
            self._check_voters()
        model.end_entry()
        invariants.revisions[log_index] = self.revision
        invariants.check_state(REFERENCE_NODE, log_index, self)
        self._check_sessions()
        return responses

    def _check_voters(self) -> None:
        """Check the list of voters that the leader put in the log entry of a membership change.

        The list must match the actual voters, and at least one of them must remain a member.
        """
        voters = tuple(server for server, _ in self.settings.voters)
        is_current = voters == (self.membership.voters or voters)
        assert voters and is_current, f"membership: a change was checked against voters {voters}"
        has_voter = any(self.catalog.members.get(node_of(server), True) for server in voters)
        assert has_voter, "membership: the last voter was removed"

    def _check_sessions(self) -> None:
        """Check that no client session is still open after its idle timeout has passed."""
        clock_ms, _, rows = self.sessions.dump()
        oldest = min((used_at for _, used_at, *_ in rows), default=clock_ms)
        assert clock_ms - oldest <= self._session_idle_ms, "bounds: an idle session has not expired"


class ReportingExecutor(WriteExecutor):
    """Passes the session, sequence number, operation and result of each write to a checker."""

    def __init__(
        self, machine: StateMachine, on_executed: Callable[[int, int, Operation, Result], None]
    ) -> None:
        super().__init__(machine)
        self._on_executed = on_executed

    def _execute(
        self,
        session: Session,
        operations: tuple[Operation, ...],
        request: SessionWrite,
        budget: EntryBudget,
    ) -> Sliced[None]:
        first_sequence = session.last_sequence + 1
        revision_before = self._machine.revision
        yield from super()._execute(session, operations, request, budget)
        for write in _executed_writes(session, first_sequence, operations, revision_before):
            self._on_executed(session.id, *write)


class _ReferenceExecutor(ReportingExecutor):
    def _queue_puts(self, *_: object) -> int:
        return 0  # every put runs in a transaction, which checks the nodes' shortcut


def _executed_writes(
    session: Session, first_sequence: int, operations: tuple[Operation, ...], revision_before: int
) -> Iterator[tuple[int, Operation, Result]]:
    """Yield the sequence number, operation and result of each write in a session's last batch."""
    results = session.results[-1].results
    for offset, operation in enumerate(operations[: session.last_sequence + 1 - first_sequence]):
        plain = Result(revision_before + offset + 1, ErrorCode.OK, None)
        yield first_sequence + offset, operation, results[offset] if results else plain
