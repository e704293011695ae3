"""Compares the state machine with the reference model across flushes, crashes and snapshots."""

from functools import cache
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, precondition, rule

from kvorum.kv.clerk.follow_up import follow_up
from kvorum.kv.commands import (
    FEATURE_LEVEL,
    decode,
    decode_result,
    encode,
    is_write,
    scan,
    transaction,
    watch,
)
from kvorum.kv.commands import leases as lease_commands
from kvorum.kv.commands.command import Rejected, View, complete, execute
from kvorum.kv.commands.validate import SizeLimits, Validator
from kvorum.kv.state import hash as hash_chain
from kvorum.kv.state import leases, machine, system
from kvorum.kv.state.machine import Response, StateMachine
from kvorum.messages.client import Operation, Result, WriteResponse
from kvorum.messages.errors import ErrorCode
from kvorum.messages.meta import INDEX_DATABASE
from kvorum.messages.payload import Payload, SessionOpen, SessionWrite, encode_payload
from kvorum.messages.peer import COMMAND, NOOP, Entry, Membership, Snapshot
from kvorum.sim.invariants import model
from kvorum.sim.invariants.model import Model
from kvorum.sim.nodes.store import TINY_LAYOUT
from kvorum.storage import state
from kvorum.storage.lmdb_env import open_environment
from kvorum.storage.snapshot import SnapshotWriter
from kvorum.storage.state import StateStore
from tests.kv.conftest import make_keyspaces, rows_of
from tests.kv.state.strategies import (
    a_heavy_write,
    a_light_write,
    a_range,
    a_read,
    a_revision,
    a_space,
    a_time,
    an_array,
    an_offset,
    flat,
    one_of,
)
from tests.storage import chunks
from tests.storage.conftest import fast_tmp_root
from tests.storage.fakes import IDENTITY

pytestmark = pytest.mark.exhaustive

BOUNDS: dict[object, dict[str, object]] = {
    state: {"LAYOUT": TINY_LAYOUT},
    machine: {"EXPIRED_KEYS_MAX": 2},
    system: {"SPACES_MAX": 3},
    leases: {"UNSAVED_RENEWALS_MAX": 1},
    lease_commands: {"PAGE_KEYS": 1},
    model: {"SPACES_MAX": 3, "EXPIRED_KEYS_MAX": 2},
    hash_chain: {"SCRUB_KEYS": 3, "CHANGES_PER_SLICE": 2},
    scan: {"PAGE_KEYS": 3, "PAGE_BYTES": 6, "SORTED_KEYS_MAX": 2},
    watch: {"PAGE_EVENTS": 2, "PAGE_BYTES": 5, "PAGE_STEPS": 50},
    transaction: {"RESULT_BYTES_MAX": 150},
}
"""Limits so low that a few keys reach them."""

INITIAL_SNAPSHOT = Snapshot(0, 0, Membership((1, 2, 3)))
SESSION = 7
FAR_FUTURE = 10**9


@cache
def a_read_of_changes(compacted: int, revision: int) -> st.SearchStrategy[Operation]:
    after = a_revision(compacted, revision)
    return flat(an_array(24), a_range, st.tuples(after, one_of(0, 1, 3, 5), an_offset, a_space))


class AgainstModel(RuleBasedStateMachine):
    """One replica stays in memory; the other flushes, crashes and installs snapshots."""

    flushed: object = None

    @initialize()
    def start(self) -> None:
        self.patch = pytest.MonkeyPatch()
        for module, bounds in BOUNDS.items():
            for name, value in bounds.items():
                self.patch.setattr(module, name, value)
        self.directory = TemporaryDirectory(dir=fast_tmp_root())
        self.generation = 0
        self.model = Model()
        self.validator = Validator(SizeLimits())
        self.steady = StateMachine(make_keyspaces(), INITIAL_SNAPSHOT, b"", scrub_interval_ms=5)
        self.log: list[Entry] = []
        self.responses: list[list[Response]] = []
        self.sequence = 0
        self.open()
        self.commit(SessionOpen(SESSION, FAR_FUTURE))

    def open(self) -> None:
        self.environment = open_environment(
            Path(self.directory.name) / str(self.generation), IDENTITY
        )
        self.state = StateStore(self.environment)
        self.load()

    def close(self) -> None:
        self.state.close()
        self.environment.close()

    def load(self) -> None:
        """Load the state from disk and replay the rest of the log."""
        index, meta = self.state.load()
        base = self.state.last_included if index else INITIAL_SNAPSHOT
        self.machine = StateMachine(self.state.keyspaces, base, meta, scrub_interval_ms=5)
        for position in range(index, len(self.log)):
            assert self.machine.apply(position + 1, self.log[position]) == self.responses[position]

    def commit(
        self, request: SessionOpen | SessionWrite, compact: int = 0, elapsed_ms: int = 0
    ) -> Response:
        """Apply an entry on both replicas, which must respond identically."""
        self.model.advance_clock(elapsed_ms)
        payload = encode_payload(Payload(FEATURE_LEVEL, elapsed_ms, compact, (request,)))
        self.apply(Entry(1, COMMAND, payload))
        return self.responses[-1][0]

    def apply(self, entry: Entry) -> None:
        self.log.append(entry)
        index = len(self.log)
        self.responses.append(self.steady.apply(index, entry))
        assert self.machine.apply(index, entry) == self.responses[-1]

    def write(self, operations: tuple[Operation, ...]) -> None:
        """Apply the operations and compare their results with the model's."""
        assert self.validator.first_too_large(operations) is None
        first = self.sequence + 1
        self.sequence += len(operations)
        response = self.commit(SessionWrite(SESSION, first, first, operations))
        assert isinstance(response, WriteResponse)
        ((last, revision, results),) = response.batches
        if not results:
            revisions = range(revision + 1 - len(operations), revision + 1)
            results = tuple([Result(each, ErrorCode.OK, None) for each in revisions])
        expected = list(map(self.model.do, operations, results))
        assert (last, revision, list(results)) == (self.sequence, self.model.revision, expected)
        self.model.end_entry()

    @rule(data=st.data())
    def write_some(self, data: st.DataObject) -> None:
        writes = st.lists(a_light_write(self.model.compacted), min_size=1, max_size=4)
        self.write(tuple(data.draw(writes)))

    @rule(data=st.data())
    def write_heavy(self, data: st.DataObject) -> None:
        self.write((data.draw(a_heavy_write(self.model.compacted, self.model.revision)),))

    @rule(data=st.data())
    def read_some(self, data: st.DataObject) -> None:
        revisions = self.model.compacted, self.model.revision
        for operation in data.draw(st.lists(a_read(*revisions) | a_read_of_changes(*revisions))):
            assert not is_write(operation)
            expected = read_result(self.model, operation)
            assert read_result(self.machine.read_view(None), operation) == expected
            assert read_result(self.steady.read_view(None), operation) == expected

    @rule(kept=st.integers(0, 10))
    def compact(self, kept: int) -> None:
        oldest = max(0, self.model.revision - kept)
        self.commit(SessionOpen(SESSION, FAR_FUTURE), compact=oldest)
        self.model.discard_history(oldest)

    @rule(elapsed_ms=a_time)
    def advance_clock(self, elapsed_ms: int) -> None:
        self.commit(SessionOpen(SESSION, FAR_FUTURE), elapsed_ms=elapsed_ms)

    @rule()
    def change_leader(self) -> None:
        self.model.renew_all()
        self.apply(Entry(1, NOOP, b""))

    @precondition(lambda self: not self.state.is_flushing)
    @rule()
    def freeze(self) -> None:
        machine = self.machine
        if machine.applied_index > self.state.applied_index:
            position, oldest = machine.applied, machine.retention.by_database()
            self.state.freeze(machine.meta(), position, oldest)

    @rule()
    def flush(self) -> None:
        if self.state._frozen is not self.flushed:  # a node writes each frozen memtable only once
            self.flushed = self.state._frozen
            self.state.flush()

    @rule()
    def release(self) -> None:
        self.state.release()

    @rule()
    def flush_all(self) -> None:
        """Complete any flush and run another one, so that each example has many."""
        self.flush()
        self.release()
        self.freeze()
        self.flush()
        self.release()

    @rule()
    def crash(self) -> None:
        self.close()
        self.open()

    @rule()
    def move(self) -> None:
        """Move the state to a new directory as a snapshot, and replay the rest of the log."""
        self.flush_all()
        snapshot = self.state.last_included
        sent = chunks.read(self.state, 50)
        self.close()
        self.generation += 1
        self.environment = open_environment(
            Path(self.directory.name) / str(self.generation), IDENTITY
        )
        self.state = StateStore(self.environment)
        writer = SnapshotWriter(self.state, snapshot)
        chunks.stage(writer, sent)
        writer.install()
        self.state.adopt()
        self.load()

    @invariant()
    def states_are_equal(self) -> None:
        for replica in (self.machine, self.steady):
            assert list(replica.catalog.spaces) == list(self.model.contents.spaces)
            index_rows = rows_of(replica.keyspaces[INDEX_DATABASE])
            assert replica.catalog.alarms == self.model.alarms
            assert len(index_rows) == len(self.model.expiries()) + len(self.model.contents.leases)
            assert replica.catalog.members == self.model.contents.members
            for space in replica.catalog.spaces.values():
                records = [(row[0], row[1:]) for row in rows_of(replica.keyspaces[space.database])]
                assert records == sorted(self.model.contents.states[space.id].items())
            actual = (replica.revision, replica.compacted)
            assert actual == (self.model.revision, self.model.compacted)
        assert self.machine.meta() == self.steady.meta()

    def teardown(self) -> None:
        self.close()
        self.directory.cleanup()
        self.patch.undo()


def read_result(view: View, operation: Operation) -> object:
    """Execute a read and fetch all parts of its result. A watch runs until it catches up."""

    def run(command):
        return decode_result(encode(command), complete(execute(command, view)))

    try:
        reads, value = follow_up(decode(operation), run(decode(operation))), None
        while True:
            value = run(reads.send(value))
    except StopIteration as stop:
        command, result = decode(operation), stop.value
        if isinstance(command, watch.Changes) and result[0] < view.revision:
            later: Any = read_result(view, encode(command._replace(after=result[0], offset=0)))
            return later[0], result[1] + later[1], result[2] + later[2], 0
        return result
    except Rejected as rejected:
        return "rejected", rejected.code, rejected.limit


AgainstModel.TestCase.settings = settings(max_examples=60, stateful_step_count=40, deadline=None)
TestAgainstModel = AgainstModel.TestCase
