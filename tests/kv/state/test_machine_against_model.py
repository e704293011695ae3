"""The state machine on LMDB against one dict a revision, whatever is flushed, lost or sent when."""

from functools import cache
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, get_type_hints

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, precondition, rule

from kvorum.kv.commands import FEATURE_LEVEL, OPERATIONS, WRITES, delete, scan, transaction, watch
from kvorum.kv.commands import command as definition
from kvorum.kv.commands.command import READ, Key, Rejected, Signed, Value
from kvorum.kv.commands.validate import SizeLimits, Validator
from kvorum.kv.state import hash as hash_chain
from kvorum.kv.state import leases, machine, past, work
from kvorum.kv.state.machine import Answer, StateMachine
from kvorum.messages.client import Operation, Result, WriteResponse
from kvorum.messages.errors import ErrorCode
from kvorum.messages.payload import Payload, SessionOpen, SessionWrite, encode_payload
from kvorum.messages.peer import COMMAND, NOOP, Entry, Membership, Snapshot
from kvorum.sim.invariants import model
from kvorum.sim.invariants.model import Model
from kvorum.storage.lmdb_env import open_environment
from kvorum.storage.snapshot import SnapshotWriter
from kvorum.storage.state import StateStore
from tests.kv.conftest import stores_of
from tests.storage.conftest import fast_tmp_root
from tests.storage.fakes import IDENTITY
from tests.storage.mvcc.test_keyspace import SMALL
from tests.storage.test_snapshot import read, stage

FEW = {"PAST_STEPS": 1, "SPACES_MAX": 3, "LEASES_MAX": 2, "KEYS_MAX": 2, "ENDED_KEYS_MAX": 2}
FEW_CHANGES = {"PAST_STEPS": 1, "CHANGES_MAX": 8, "CHANGES_A_STEP": 2}

BOUNDS = SMALL | {
    definition: {"STEP_BYTES": 2},
    machine: FEW | {"FLUSHED_STEPS": 0},  # the model has no flushes, which would end pages sooner
    work: {"PASSED_STEPS": 0},
    leases: {"KEYS_MAX": 2, "CLEANING_MS": 5},
    past: FEW_CHANGES,
    model: FEW | FEW_CHANGES | {"CLEANING_MS": 5},
    hash_chain: {"SCRUB_KEYS": 3, "SCRUB_MS": 1},
    scan: {"PAGE_KEYS": 3, "PAGE_BYTES": 6, "COUNTED_KEYS": 4},
    delete: {"DELETED_KEYS_MAX": 4},
    watch: {"PAGE_EVENTS": 2, "PAGE_BYTES": 5, "PAGE_STEPS": 4, "REVISION_BYTES_MAX": 9},
    transaction: {
        "STEPS_MAX": 12,
        "RESULT_BYTES_MAX": 150,
    },
}
"""Bounds that a few keys reach."""

BEGINNING = Snapshot(0, 0, Membership((1, 2, 3)))
SESSION = 7
EARLY = 10**9

a_key = st.sampled_from([b"a", b"a\0", b"aa", b"b", b"ba", b"c", b"\xff", b"\xff\xff"])
a_bound = st.just(b"") | a_key
a_name = st.sampled_from([b"", b"one", b"two", b"three"])
a_lease = st.integers(0, 3)
a_time = st.integers(0, 9)
a_value = st.sampled_from([b"", b"1", b"-22", b"x"])
a_range = st.tuples(a_bound, a_bound) | a_key.map(lambda key: (key, key + b"\0"))


def one_of(*numbers: int) -> st.SearchStrategy[int]:
    """One of these."""
    return st.sampled_from(numbers)


def an_array(number: int, *fields: st.SearchStrategy[Any]) -> st.SearchStrategy[Operation]:
    """An operation with that number and these fields."""
    return st.tuples(st.just(number), *fields)


def a_plain_write() -> st.SearchStrategy[Operation]:
    """Any write whose fields are keys, values and amounts, drawn from its definition."""
    drawn: dict[Any, st.SearchStrategy[Any]] = {
        Key: a_key,
        Value: a_value,
        Signed: one_of(-3, 0, 1, 2**62),
    }
    fields = {number: get_type_hints(command).values() for number, command in WRITES.items()}
    return st.one_of(
        [
            an_array(number, *(drawn[kind] for kind in kinds))
            for number, kinds in fields.items()
            if Key in kinds and set(kinds) <= drawn.keys()
        ]
    )


def somewhere(operation: st.SearchStrategy[Operation]) -> st.SearchStrategy[Operation]:
    """At home, or now and then in another space."""
    elsewhere = st.tuples(a_name, operation).map(
        lambda found: (found[1][0] & 96 | 31, *found)  # of the same kind
    )
    return operation | operation | operation | elsewhere


@cache
def a_revision(compacted: int, revision: int) -> st.SearchStrategy[int]:
    """Now, or one that can be read, or a neighbour of those."""
    return st.just(0) | st.integers(max(0, compacted - 1), revision + 1)


@cache
def a_read(compacted: int, revision: int) -> st.SearchStrategy[Operation]:
    """Any read that may be a part of a transaction."""
    at = a_revision(compacted, revision)
    ranges = st.tuples(a_range, at)
    filters = st.tuples(*[st.just(0) | st.just(0) | st.integers(0, revision)] * 4)
    return somewhere(
        an_array(64, a_key, at)
        | an_array(65, a_key, at)
        | an_array(66)
        | an_array(67, a_lease)
        | an_array(99, a_lease)
        | st.tuples(
            ranges, st.integers(0, 5), st.integers(0, 3) | st.integers(0, 127), filters
        ).map(lambda found: (96, *found[0][0], found[0][1], *found[1:3], *found[3]))
        | ranges.map(lambda found: (97, *found[0], found[1]))
    )


@cache
def a_read_of_changes(compacted: int, revision: int) -> st.SearchStrategy[Operation]:
    """What was written to some keys since a revision."""
    return somewhere(
        st.tuples(a_range, a_revision(compacted, revision), one_of(0, 1, 3, 5)).map(
            lambda found: (98, *found[0], *found[1:])
        )
    )


@cache
def a_light_write(compacted: int) -> st.SearchStrategy[Operation]:
    """Any write that may have neighbours."""
    return somewhere(
        st.just((0,))
        | an_array(1, a_key, a_value)
        | an_array(1, a_key, a_value)
        | a_plain_write()
        | an_array(5, st.integers(0, compacted + 3))
        | an_array(6, a_name, st.integers(0, 5), one_of(1, 9))
        | an_array(6, a_name, st.integers(0, 5), one_of(1, 9))
        | an_array(7, a_name)
        | an_array(14, st.integers(0, compacted + 12) | st.just(2**62 + 1))
        | an_array(8, a_lease, a_time)
        | an_array(11, a_lease, a_value, a_value, a_value)
        | an_array(12, a_lease)
        | an_array(13, a_lease)
        | an_array(9, st.lists(a_lease, max_size=3).map(tuple))
        | an_array(10, a_key, a_value, a_lease, one_of(0, 0, 0, 5), one_of(0, 0, 1, 2, 3))
        | an_array(10, a_key, a_value, a_lease, one_of(0, 0, 0, 5), one_of(0, 0, 1, 2, 3))
    )


@cache
def a_compare(compacted: int, revision: int) -> st.SearchStrategy[tuple[Any, ...]]:
    """What must hold for a key or a range."""
    of_value = st.tuples(st.just(0), one_of(0, 1, 2, 3), a_range, a_value)
    of_number = st.tuples(
        one_of(1, 2, 3, 4), one_of(0, 1, 2, 3), a_range, one_of(0, 1, 2) | st.integers(0, revision)
    )
    unchanged = st.tuples(st.just(5), st.just(0), a_range, a_revision(compacted, revision))
    in_space = st.none() | a_name
    return st.tuples(of_value | of_number | unchanged, in_space).map(
        lambda found: (*found[0][:2], *found[0][2], found[0][3], found[1])
    )


@cache
def a_heavy_write(compacted: int, revision: int, depth: int = 2) -> st.SearchStrategy[Operation]:
    """One that is a request of its own."""
    parts = a_light_write(compacted) | a_read(compacted, revision)
    if depth:
        parts |= a_heavy_write(compacted, revision, depth - 1)
    some = st.lists(parts, max_size=4).map(tuple)
    compares = st.lists(a_compare(compacted, revision), max_size=2).map(tuple)
    a_transaction = an_array(33, compares, some, some)
    a_deletion = a_range.map(lambda found: (32, *found))  # more of them would leave no keys
    a_revocation = an_array(34, a_lease)
    return somewhere(a_transaction | a_transaction | a_transaction | a_deletion | a_revocation)


class AgainstModel(RuleBasedStateMachine):
    """One replica never stops or flushes; the other one does all that a node does."""

    @initialize()
    def start(self) -> None:
        self.patch = pytest.MonkeyPatch()
        for module, bounds in BOUNDS.items():
            for name, value in bounds.items():
                self.patch.setattr(module, name, value)
        self.place = TemporaryDirectory(dir=fast_tmp_root())
        self.lives = 0
        self.model = Model()
        self.inspector = Validator(OPERATIONS, SizeLimits())
        self.steady = StateMachine(stores_of(), BEGINNING, b"")
        self.log: list[Entry] = []
        self.answers: list[list[Answer]] = []
        self.sequence = 0
        self.open()
        self.commit(SessionOpen(SESSION, EARLY))

    def open(self) -> None:
        self.environment = open_environment(Path(self.place.name) / str(self.lives), IDENTITY)
        self.state = StateStore(self.environment)
        self.load()

    def close(self) -> None:
        self.state.close()
        self.environment.close()

    def load(self) -> None:
        """Go on from what is on disk, and apply the rest of the log once more."""
        index, meta = self.state.load()
        base = self.state.last_included if index else BEGINNING
        self.machine = StateMachine(self.state.keyspaces, base, meta)
        for at in range(index, len(self.log)):
            assert self.machine.apply(at + 1, self.log[at]) == self.answers[at]

    def commit(
        self, request: SessionOpen | SessionWrite, compact: int = 0, elapsed_ms: int = 0
    ) -> Answer:
        """Both replicas apply it, and answer the same; each entry of the log may end leases."""
        self.model.pass_time(elapsed_ms)
        payload = encode_payload(Payload(FEATURE_LEVEL, elapsed_ms, compact, (request,)))
        self.apply(Entry(1, COMMAND, payload))
        return self.answers[-1][0]

    def apply(self, entry: Entry) -> None:
        self.log.append(entry)
        index = len(self.log)
        self.answers.append(self.steady.apply(index, entry))
        assert self.machine.apply(index, entry) == self.answers[-1]

    def write(self, operations: tuple[Operation, ...]) -> None:
        """Each operation leads to what it must."""
        assert self.inspector.first_too_large(operations) is None
        first = self.sequence + 1
        self.sequence += len(operations)
        answer = self.commit(SessionWrite(SESSION, first, first, operations))
        expected = [self.model.do(operation) for operation in operations]
        assert isinstance(answer, WriteResponse)
        ((last, revision, results),) = answer.batches
        if not results:
            made = range(revision + 1 - len(operations), revision + 1)
            results = tuple([Result(each, ErrorCode.OK, None) for each in made])
        assert (last, revision, list(results)) == (self.sequence, self.model.revision, expected)

    @rule(data=st.data())
    def write_some(self, data: st.DataObject) -> None:
        some = st.lists(a_light_write(self.model.compacted), min_size=1, max_size=4)
        self.write(tuple(data.draw(some)))

    @rule(data=st.data())
    def write_heavy(self, data: st.DataObject) -> None:
        self.write((data.draw(a_heavy_write(self.model.compacted, self.model.revision)),))

    @rule(data=st.data())
    def read_some(self, data: st.DataObject) -> None:
        """The same from both replicas as from the model, also that it cannot be read."""
        of_model = self.model.compacted, self.model.revision
        for operation in data.draw(st.lists(a_read(*of_model) | a_read_of_changes(*of_model))):
            assert operation[0] & READ
            expected = told(self.model, operation)
            assert told(self.machine, operation) == told(self.steady, operation) == expected

    @rule(kept=st.integers(0, 10))
    def forget(self, kept: int) -> None:
        """The leader has the past forgotten."""
        oldest = max(0, self.model.revision - kept)
        self.commit(SessionOpen(SESSION, EARLY), compact=oldest)
        self.model.compacted = max(self.model.compacted, oldest)

    @rule(elapsed_ms=a_time)
    def pass_time(self, elapsed_ms: int) -> None:
        """Leases may end."""
        self.commit(SessionOpen(SESSION, EARLY), elapsed_ms=elapsed_ms)

    @rule()
    def change_leader(self) -> None:
        """Leases have their full time again."""
        self.model.renew_all()
        self.apply(Entry(1, NOOP, b""))

    @precondition(lambda self: not self.state.is_flushing)
    @rule()
    def freeze(self) -> None:
        machine = self.machine
        if machine.applied_index > self.state.applied_index:
            place, oldest = machine.applied, machine.retention_by_database()
            self.state.freeze(machine.meta(), place, machine.revision, oldest)

    @rule()
    def flush(self) -> None:
        self.state.flush()

    @rule()
    def release(self) -> None:
        self.state.release()

    @rule()
    def flush_all(self) -> None:
        """The usual way, so that a run has many flushes."""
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
        """Another node takes the state over as a snapshot, and the rest from the log."""
        self.flush_all()
        chunks, snapshot = read(self.state, 50), self.state.last_included
        self.close()
        self.lives += 1
        self.environment = open_environment(Path(self.place.name) / str(self.lives), IDENTITY)
        self.state = StateStore(self.environment)
        writer = SnapshotWriter(self.state, snapshot)
        stage(writer, chunks)
        writer.install()
        self.state.adopt()
        self.load()

    @invariant()
    def states_are_equal(self) -> None:
        for replica in (self.machine, self.steady):
            assert list(replica.catalog.spaces) == list(self.model.catalog.spaces)
            assert replica.catalog.members == self.model.catalog.members
            for space in replica.catalog.spaces.values():
                records = list(replica.keyspaces[space.database].scan(b"", None, 2**63 - 1))
                assert records == sorted(self.model.states[space.create_revision].items())
            found = (replica.revision, replica.compacted)
            assert found == (self.model.revision, self.model.compacted)
        assert self.machine.meta() == self.steady.meta()

    def teardown(self) -> None:
        self.close()
        self.place.cleanup()
        self.patch.undo()


def told(keys: StateMachine | Model, operation: Operation) -> object:
    """What a read returns, or why it returns nothing."""
    try:
        return keys.execute(operation)
    except Rejected as rejected:
        return "rejected", rejected.code, rejected.limit


AgainstModel.TestCase.settings = settings(max_examples=60, stateful_step_count=40, deadline=None)
TestAgainstModel = AgainstModel.TestCase
