"""Checks the catalog of regions, and compares each region's keys with a reference model.

The model applies each log entry together with the first replica to reach it. That replica applies
the entry without pausing, so that the two can be compared. After a split, a new region's model is
derived from the model of the region that was split, so the check does not rely on the production
code that copies the keys.
"""

from collections.abc import Iterable, Mapping
from functools import partial
from typing import Any
from zlib import crc32

from ...kv.commands import OPCODE, TWO_PHASE_OPCODES, decode
from ...kv.commands.command import Sliced, complete
from ...kv.commands.delete import DeleteRange
from ...kv.commands.pins import DeletePinned
from ...kv.commands.two_phase import HandleNotice
from ...kv.region.replica import MachineFactory
from ...kv.state.keyspace import Keyspaces
from ...kv.state.machine import Response, StateMachine
from ...kv.state.sharded.region_catalog import DRIFT_MS_MAX
from ...kv.state.system import Catalog
from ...messages.client import Operation, Result
from ...messages.history import KeyRange
from ...messages.local import StartPeer
from ...messages.meta import Alarm, Members
from ...messages.payload import decode_payload
from ...messages.peer import (
    COMMAND,
    SYSTEM_REGION,
    AppendEntriesReply,
    Entry,
    Membership,
    PeerMessage,
    RequestVote,
    RequestVoteReply,
    Snapshot,
)
from ...messages.regions import (
    REGION_DATABASE,
    SHARD_SPACE_ID,
    RegionCatalog,
    RegionRecord,
    RegionState,
    intersection,
)
from ..nodes.disk import LogDisk
from ..timeline import Timeline
from .group import GroupInvariants, MachineOptions, SystemInvariants
from .keys import SPACE, Execution, KeyHistory, ShardCalls
from .leases import LeaseInvariants
from .model import Model, State
from .region import ReportingExecutor
from .transactions import TransactionInvariants

USER = b"user"
"""The simulated user whose access to the sharded space is revoked at random."""


class ReplicaStates:
    """Checks that the replicas of one region reach the same state at each log index."""

    def __init__(self) -> None:
        self._hashes: dict[int, int] = {}
        self._metadata: dict[int, int] = {}

    def check(self, node: int, machine: StateMachine, *, in_full: bool) -> None:
        """Assert that a replica's state hash equals that of other replicas at the same log index.

        With `in_full`, also compare its metadata, such as client sessions.
        """
        index, value = machine.applied_index, machine.hashes.value
        is_same = self._hashes.setdefault(index, value) == value
        if in_full:
            checksum = crc32(machine.meta())
            is_same = is_same and self._metadata.setdefault(index, checksum) == checksum
        assert is_same, f"state: S{node} differs from the other nodes at index {index}"


class ShardInvariants(GroupInvariants):
    """The invariant checker for one region of a sharded keyspace.

    Attributes:
        record: The region's metadata, as of when its first replicas were assigned.
        model: A reference model of the region's keys, or None until a replica has started.
        first_revision: The revision at which the region started.
        promised: The replicas that have taken part in an election or responded to an append. Raft's
            safety depends on their not losing their state.
    """

    def __init__(self, system: CatalogInvariants, record: RegionRecord) -> None:
        super().__init__(system.timeline.stats, Snapshot(1, 1, Membership(record.initial_peers)))
        self.record = record
        self.model: Model | None = None
        self.states = ReplicaStates()
        self.first_revision = 0
        self.is_sealed = False
        self.promised: set[int] = set()
        self._system = system
        self._keys = system.history.keys_in((record.start, record.end))
        self._published = 0  # the last revision that is in the history of the keys

    def on_send(self, log: LogDisk, message: PeerMessage) -> None:
        super().on_send(log, message)
        if type(message) in (AppendEntriesReply, RequestVote, RequestVoteReply):
            self.promised.add(message.source)

    def on_load(self, node: int, machine: StateMachine) -> None:
        """Compare a newly loaded state machine with the other replicas and the reference model."""
        if self.model is None:
            self.model = self._first_model(machine)
            self.model.locked_keys = partial(self._system.transactions.locked_keys, self.record.id)
            self.model.pins = self._system.leases.pins
        self.states.check(node, machine, in_full=True)
        self.check_keys(node, machine)

    def check_keys(self, node: int, machine: StateMachine) -> None:
        """Check that a replica's keys match those of the reference model at the same revision."""
        assert self.model is not None
        contents, keyspace = self.model.history.get(machine.revision), machine.keyspaces
        where = f"region {self.record.id} on S{node}"
        assert contents, f"state: {where} is at the unknown revision {machine.revision}"
        for key in self._system.history.versions:
            is_same = keyspace[REGION_DATABASE].record(key) == contents.states[SHARD_SPACE_ID].get(
                key
            )
            assert is_same, f"state: {where} differs from the model in {key!r}"

    def before_entry(self, entry: Entry, level: int) -> None:
        """Advance the reference model's clock and compact its history, as a log entry says.

        This is called before the first replica applies the entry. `level` is the highest feature
        level (log format version) that may be decoded.
        """
        if entry.kind == COMMAND and self.model is not None and not self.is_sealed:
            payload, revision = decode_payload(entry.payload, level), self.model.revision
            self.model.advance_clock(payload.elapsed_ms)
            self.model.discard_history(payload.compact)
            self.model.full = payload.full
            self._stats["keys expired by TTL"] += self.model.revision - revision

    def on_executed(
        self, session: int, sequence: int, operation: Operation, result: Result
    ) -> None:
        """Check a write against the reference model, when the first replica executes it."""
        assert self.model is not None
        assert not self.is_sealed, f"one owner: region {self.record.id} wrote after its seal"
        if operation[OPCODE] in TWO_PHASE_OPCODES:
            self._system.on_executed(session, sequence, operation, result, self.record.id)
            return
        execution = Execution(self._own_part(operation), result, self.model)
        self._system.calls.on_executed(session, sequence, execution)
        expected = self.model.do(operation, result)
        assert result == expected, f"result: expected {expected}, got {result}: {operation}"

    def after_entry(self, machine: StateMachine) -> None:
        """Add the changes of the log entry just applied to the history used to check reads."""
        model = self.model
        assert model is not None
        model.end_entry()
        assert machine.revision == model.revision, f"state: wrong revision in {self.record}"
        self.is_sealed = machine.is_sealed
        self._system.transactions.forget_barriers(self.record.id, machine.transactions.locks)
        assert not (self.is_sealed and model.locked_keys()), f"locks: {self.record} was sealed"
        self.publish()

    def before_own_commands(self, operations: tuple[Operation, ...]) -> None:
        """Apply the leader's commands to the model. They follow the entry's last expiries."""
        assert self.model is not None
        self.model.end_entry()
        for command in map(decode, operations):
            if isinstance(command, HandleNotice):
                self._system.transactions.on_notice(self.record.id, command)
            elif isinstance(command, DeletePinned):
                self._system.leases.on_deletion(command, self.model)
        self.model.deadlines_added = 0

    def publish(self, time: int | None = None) -> None:
        """Add the model's latest changes to the history, as of now or of an earlier `time`."""
        model = self.model
        assert model is not None
        for revision in range(self._published + 1, model.revision + 1):
            before = model.history[revision - 1].states[SHARD_SPACE_ID]
            changes = {key: record for _, key, record in model.history[revision].changes}
            assert changes.keys() <= set(self._keys), f"one owner: {self.record} wrote {changes}"
            events = {key: record for key, record in changes.items() if record or key in before}
            assert not changes.keys() & model.locked_keys(), f"locks: {changes} passed a lock"
            self._system.history.add(revision, events, time=time)
        self._published = model.revision

    def _own_part(self, operation: Operation) -> Operation:
        """Limit a range deletion, which may extend beyond this region, to the region's keys."""
        if type(decode(operation)) is not DeleteRange:
            return operation
        keys = intersection(operation[1:3], (self.record.start, self.record.end))
        return (operation[0], *keys, *operation[3:]) if keys else operation

    def _inherit(self, parent: Model, machine: StateMachine) -> State:
        """Return this region's share of a parent's keys, and check their new deadlines."""
        inherited = parent.contents.states[SHARD_SPACE_ID]
        state = {key: inherited[key] for key in self._keys if key in inherited}
        slack_ms = DRIFT_MS_MAX if len(self.record.parents) > 1 else 0
        for key, old in state.items():
            if old.deadline_ms and (new := machine.keyspaces[REGION_DATABASE].record(key)):
                ttl_ms = new.deadline_ms - machine.sessions.clock_ms
                added_ms = ttl_ms - (old.deadline_ms - parent.clock_ms)
                assert 0 <= added_ms <= slack_ms, f"TTL: {key!r} gained {added_ms} ms in a copy"
                self._stats["deadlines shifted"] += new.expiry != old.expiry
                state[key] = old._replace(expiry=new.expiry)
        return state

    def _first_model(self, machine: StateMachine) -> Model:
        model, revision, space = Model(), self.record.revision_offset, machine.catalog.spaces[SPACE]
        state: State = {}
        if parents := [self._system.shards[each] for each in self.record.parents]:
            finals = [each.model for each in parents if each.model and each.is_sealed]
            is_final = len(finals) == len(parents)
            assert is_final, f"one owner: region {self.record.id} started before its parent's seal"
            for final in finals:
                state |= self._inherit(final, machine)
            model.clock_ms = machine.sessions.clock_ms
            revision += max(final.revision for final in finals)
        else:
            self._system.on_space_started(self, revision)
        model.contents.spaces, model.contents.states = {SPACE: space}, {SHARD_SPACE_ID: state}
        model.history = {revision: model.contents}
        model.revision = model.compacted = model.history_start = revision
        self.first_revision = self._published = revision
        return model


class CatalogInvariants(SystemInvariants):
    """Checks the system region and its catalog of regions, and creates each region's checker.

    Attributes:
        catalog: The system region's state after the last applied entry.
        shards: The checker of every region that has had replicas, by region ID.
        is_auth_enabled: Whether clients must log in.
        denied_since: When the test user lost access to the sharded space, or None if it has access.
        dropped_at: The last time at which the sharded space did not exist, or was being dropped.
    """

    def __init__(self, timeline: Timeline, history: KeyHistory) -> None:
        super().__init__(timeline.stats)
        self.timeline = timeline
        self.history = history
        self.calls = ShardCalls(history, timeline.stats)
        self.states = ReplicaStates()
        self.catalog = Catalog()
        self.shards: dict[int, ShardInvariants] = {}
        self.transactions = TransactionInvariants(self.shards, history, self.calls, timeline.stats)
        self.leases = LeaseInvariants(history, timeline.stats)
        self.is_auth_enabled = False
        self.denied_since: int | None = None
        self.dropped_at = 0

    @property
    def members(self) -> Members:
        return self.catalog.members

    @property
    def alarms(self) -> tuple[Alarm, ...]:
        return self.catalog.alarms

    @property
    def records(self) -> Mapping[int, RegionRecord]:
        """A dict from region ID to the region's entry in the cluster's catalog of regions."""
        return self.catalog.regions.regions

    @property
    def has_space(self) -> bool:
        """Whether the simulation's sharded keyspace exists, and is not being dropped."""
        space = self.catalog.regions.spaces.get(SPACE)
        return space is not None and not space.is_dropping

    def pending_commands(self) -> Iterable[object]:
        return (call.command for call in self.calls.pending)

    def machine_factory(self, region: int, options: MachineOptions) -> MachineFactory:
        if region == SYSTEM_REGION:
            return partial(SystemMachine, self, options)
        return partial(ShardMachine, self.shards[region], options)

    def group(self, region: int) -> GroupInvariants:
        return self if region == SYSTEM_REGION else self.shards[region]

    def on_executed(
        self,
        session: int,
        sequence: int,
        operation: Operation,
        result: Result,
        region: int = SYSTEM_REGION,
    ) -> None:
        """Check a write if it belongs to a lease, or to a transaction across regions."""
        self.leases.on_executed(decode(operation), result)
        if operation[OPCODE] in TWO_PHASE_OPCODES:
            call = self.calls.find(session, sequence)
            self.transactions.on_executed(region, call, operation, result)

    def on_peer_start(self, message: StartPeer) -> None:
        """Check that a replica starting with an empty log never voted or acknowledged entries.

        Otherwise it would have forgotten that vote or those entries, which breaks Raft's safety.
        """
        region, peer, *_ = message
        is_new = peer not in self.shards[region].promised
        assert is_new, f"peer IDs: peer {peer} of region {region} started again with an empty log"

    def on_space_started(self, first: ShardInvariants, revision: int) -> None:
        """Check that when a dropped space is recreated, none of its old regions accepts writes.

        `first` is the invariant checker of the new space's first region. The new space starts
        empty, so every key is recorded as absent at `revision`.
        """
        for shard in self.shards.values():
            is_stopped = shard is first or shard.model is None or shard.is_sealed
            assert is_stopped, f"one owner: region {shard.record.id} has outlived its space"
        self.history.add(revision, dict.fromkeys(self.history.versions), is_event=False)

    def has_lost_history(self, keys: KeyRange, after: int) -> bool:
        """Return whether any change to `keys` after revision `after` may have been compacted."""
        for shard in self.shards.values():
            model, record = shard.model, self.records.get(shard.record.id)
            if model and model.revision > after and intersection(keys, shard.record[2:4]):
                oldest = max(after, shard.first_revision if shard.record.parents else 0)
                if model.history_start > oldest or record is None or not record.peers:
                    return True
        return False

    def on_own_command(self, command: Any, before: RegionCatalog, after: RegionCatalog) -> None:  # noqa: ANN401
        """Check that a stale command from the placement controller leaves the regions unchanged.

        A command is stale if it names an outdated generation (version) of its region. `before` and
        `after` are the catalog of regions before and after the command was applied.
        """
        generation = getattr(command, "generation", 0)
        changed = [each for each in before.regions.values() if after.regions.get(each.id) != each]
        is_current = not (generation and changed) or changed[0].generation == generation
        assert is_current, f"generations: {command} was applied to {changed[0]}"
        self._stats[f"controller: {type(command).__name__ if after != before else 'outdated'}"] += 1

    def after_entry(self, machine: StateMachine) -> None:
        """Check the catalog of regions, once a system region log entry is first applied.

        Also record whether the sharded space exists, and whether the test user may access it.
        """
        self.leases.after_entry(machine.leases)
        before, had_space, self.catalog = self.catalog.regions, self.has_space, machine.catalog
        if not (had_space and self.has_space):
            self.dropped_at = self.timeline.now
        self._stats["spaces dropped"] += had_space and not self.has_space
        guard = machine.auth.guard(USER)
        self.is_auth_enabled = guard is not None
        if guard is None or guard.has_access_to(SPACE):
            self.denied_since = None
        elif self.denied_since is None:
            self.denied_since = self.timeline.now
        if self.catalog.regions is not before:
            self._check_catalog(before)

    def _check_catalog(self, before: RegionCatalog) -> None:
        for record in self.records.values():
            if record != before.regions.get(record.id):
                self.timeline.note(0, f"catalog: {record}")
            if record.peers and record.id not in self.shards:
                self.shards[record.id] = ShardInvariants(self, record)
        for record in before.regions.values():
            if record.id not in self.records and record.state is RegionState.SEALED:
                self._check_dropped(record)
        ranges = sorted(record[2:4] for record in self.records.values() if is_serving(record))
        starts, ends = [start for start, _ in ranges], [end for _, end in ranges]
        is_tiled = bool(ranges) and [*starts, b""] == [b"", *ends]
        assert is_tiled or not self.has_space, f"tiling: the regions serve {ranges}"

    def _check_dropped(self, parent: RegionRecord) -> None:
        self.timeline.note(0, "catalog: dropped region", parent.id)
        for child in parent.children:
            has_committed = self.shards[child].last_index > 1
            assert has_committed, f"retirement: region {child} still needs its parent {parent.id}"


def is_serving(record: RegionRecord) -> bool:
    """Return whether a region currently owns its key range.

    A region created by a split owns its range only once the split has finished. The original region
    then no longer does.
    """
    is_future = record.state is RegionState.PENDING and bool(record.parents)
    return not is_future and record.state is not RegionState.SEALED


class _ReportingMachine(StateMachine):
    """A state machine that passes each log entry it applies to the region's invariant checker."""

    def __init__(
        self,
        invariants: Any,  # noqa: ANN401 - the checker of either kind of region
        options: MachineOptions,
        stores: Keyspaces,
        applied: Snapshot,
        meta: bytes,
    ) -> None:
        self._node, self.supported_level, session_idle_ms, scrub_interval_ms = options
        super().__init__(stores, applied, meta, session_idle_ms, scrub_interval_ms)
        self._invariants = invariants
        self._is_first = False  # no other replica has applied the current entry
        self.executor = ReportingExecutor(self, self._on_executed)
        invariants.check_snapshot(applied)
        if meta:
            self._on_load()

    def apply_in_slices(self, log_index: int, entry: Entry) -> Sliced[list[Response]]:
        self._is_first = self._invariants.on_apply(self._node, log_index, entry)
        slices = super().apply_in_slices(log_index, entry)
        if self._is_first:
            self._before_first(entry)
            responses = complete(slices)
            self._invariants.after_entry(self)
        else:
            responses = yield from slices
        self._invariants.states.check(self._node, self, in_full=self._is_first)
        return responses

    def _on_executed(self, session: int, sequence: int, write: Operation, result: Result) -> None:
        if self._is_first:
            self._invariants.on_executed(session, sequence, write, result)

    def _on_load(self) -> None:
        self._invariants.states.check(self._node, self, in_full=True)

    def _before_first(self, entry: Entry) -> None:
        pass


class SystemMachine(_ReportingMachine):
    """The system region's state machine, instrumented to report to `CatalogInvariants`."""

    _invariants: CatalogInvariants

    def _execute_for_leader(self, operations: tuple[Operation, ...]) -> Sliced[None]:
        for operation in operations:
            before = self.catalog.regions
            yield from super()._execute_for_leader((operation,))
            if self._is_first:
                self._invariants.on_own_command(decode(operation), before, self.catalog.regions)


class ShardMachine(_ReportingMachine):
    """A region's state machine, instrumented to report to `ShardInvariants`."""

    _invariants: ShardInvariants

    def _on_load(self) -> None:
        self._invariants.on_load(self._node, self)

    def _before_first(self, entry: Entry) -> None:
        self._invariants.before_entry(entry, self.supported_level)

    def _execute_for_leader(self, operations: tuple[Operation, ...]) -> Sliced[None]:
        if self._is_first:
            self._invariants.before_own_commands(operations)
        return super()._execute_for_leader(operations)
