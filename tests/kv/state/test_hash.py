"""kv/state/hash.py: S6, equal states have equal hashes, and a state that changed has not."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kvorum.kv.commands import FEATURE_LEVEL
from kvorum.kv.region.region import load_machine
from kvorum.kv.state import hash as hash_chain
from kvorum.kv.state.hash import BUSY_CHANGES, BUSY_INTERVALS, RECENT_MAX, SCRUB_INTERVAL_MS
from kvorum.kv.state.machine import StateMachine
from kvorum.messages.payload import Payload, SessionOpen, SessionWrite, encode_payload
from kvorum.messages.peer import COMMAND, NOOP, Entry
from kvorum.sim.nodes.store import SimulatedStore, StateDisk
from tests.kv.conftest import fill, stores_of
from tests.kv.state.conftest import EARLY, FIRST, append, apply, put, write
from tests.kv.state.test_machine_against_model import a_heavy_write, a_light_write

INTERVAL_MS = 10


class Replica:
    """One node's state, which is flushed, lost and replaced at moments of its own."""

    def __init__(self, log, known) -> None:
        self.log = log
        self.known = known  # the hash by index, as the first replica that came there had it
        self.disk = StateDisk()
        self.restart()

    def restart(self):
        """Go on from the disk."""
        self.store = SimulatedStore(self.disk)
        self.load()

    def load(self):
        """The state as it is on disk."""

        def make(store, applied, meta):
            return StateMachine(store, applied, meta, scrub_interval_ms=INTERVAL_MS)

        self.machine = load_machine(make, self.store, FIRST)
        self.check()

    def apply_one(self):
        """Apply the next entry, if there is one."""
        index = self.machine.applied_index + 1
        if index <= len(self.log):
            self.machine.apply(index, self.log[index - 1])
            self.check()

    def flush(self):
        """Make the state durable."""
        machine = self.machine
        if machine.applied_index > self.store.applied_index:
            meta, place = machine.meta(), machine.applied
            self.store.freeze(meta, place, machine.revision, machine.retention_by_database())
            self.store.flush()
            self.store.release()

    def install(self, other):
        """Take over the durable state of another replica, if it is later."""
        later = other.disk.durable
        if later.snapshot.last_included_index > self.machine.applied_index:
            self.disk.install(later._replace(installed=True))
            self.store.adopt()
            self.load()

    def check(self):
        """At equal indexes all replicas have equal hashes."""
        index = self.machine.applied_index
        found = self.machine.hash_at(index)
        assert found == self.known.setdefault(index, found)


an_entry = st.tuples(
    st.lists(a_light_write(3), min_size=1, max_size=4).map(tuple) | st.tuples(a_heavy_write(2, 6)),
    st.sampled_from([0, 1, INTERVAL_MS, BUSY_INTERVALS * INTERVAL_MS]),
    st.integers(0, 10),
)
a_step = st.tuples(
    st.integers(0, 4), st.sampled_from(["apply", "apply", "apply", "flush", "restart", "install"])
)


@settings(max_examples=150, deadline=None)
@given(st.lists(an_entry, min_size=1, max_size=15), st.lists(a_step, max_size=80))
def test_whenever_it_is_flushed_lost_or_sent_a_state_has_one_hash(entries, steps):
    """S6: five replicas apply one log, each with other flushes, restarts and snapshots."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(hash_chain, "SCRUB_KEYS", 2)
        log: list[Entry] = []
        known: dict[int, int] = {}
        replicas = [Replica(log, known) for _ in range(5)]
        add_entries(log, replicas[0], entries)
        for number, step in steps:
            if step == "apply":
                replicas[number].apply_one()
            elif step == "install":
                replicas[number].install(replicas[number - 1])
            else:
                getattr(replicas[number], step)()
        for replica in replicas:
            for _ in log:
                replica.apply_one()

    assert len({replica.machine.meta() for replica in replicas}) == 1


def add_entries(log, first, entries):
    """The first replica applies each entry at once: what may be compacted depends on it."""
    payload = Payload(FEATURE_LEVEL, 0, 0, (SessionOpen(7, EARLY),))
    log.append(Entry(1, COMMAND, encode_payload(payload)))
    first.apply_one()
    sequence = 1
    for operations, elapsed_ms, kept in entries:
        compact = max(0, first.machine.revision - kept)
        request = SessionWrite(7, sequence, sequence, operations)
        sequence += len(operations)
        payload = Payload(FEATURE_LEVEL, elapsed_ms, compact, (request,))
        log.append(Entry(1, COMMAND, encode_payload(payload)))
        first.apply_one()


def two_machines(machine):
    """Another one that has done the same."""
    other = StateMachine(stores_of(), FIRST, b"")
    apply(other, SessionOpen(7, EARLY))
    assert hash_of(other) == hash_of(machine)
    return machine, other


def hash_of(machine):
    """The hash of its state now."""
    return machine.hash_at(machine.applied_index)


def test_another_change_gives_another_hash(machine):
    """Whatever comes later, the hashes stay different."""
    one, other = two_machines(machine)
    apply(one, write(1, put(b"v")))
    apply(other, write(1, put(b"w")))
    assert hash_of(one) != hash_of(other)

    for found in (one, other):
        apply(found, write(2, put(b"x")))
    assert hash_of(one) != hash_of(other)


def test_a_stored_value_that_has_changed_is_noticed(machine):
    """Though nobody writes to its key again: all stored keys are read in turn."""
    one, other = two_machines(machine)
    fill(one.store, {b"cold": b"value"})
    fill(other.store, {b"cold": b"valuf"})
    for found in (one, other):
        apply(found, write(1, put(b"v")), elapsed_ms=SCRUB_INTERVAL_MS - 1)
    assert hash_of(one) == hash_of(other)

    for found in (one, other):
        apply(found, write(2, put(b"v")), elapsed_ms=1)
    assert hash_of(one) != hash_of(other)


def test_under_load_stored_keys_are_read_less_often(machine):
    """To put a long memtable in order would hold up all clients."""
    one, other = two_machines(machine)
    fill(one.store, {b"cold": b"value"})
    many = [append(b"x") for _ in range(BUSY_CHANGES + 1)]
    for found in (one, other):
        apply(found, write(1, *many), elapsed_ms=SCRUB_INTERVAL_MS)
    assert hash_of(one) == hash_of(other)

    for found in (one, other):
        apply(
            found, write(1 + len(many), *many), elapsed_ms=(BUSY_INTERVALS - 1) * SCRUB_INTERVAL_MS
        )
    assert hash_of(one) != hash_of(other)


def test_the_hash_is_known_of_the_last_entries_only(machine):
    """A question about an earlier one, or one that is not applied yet, has no answer."""
    apply(machine, write(1, put(b"v")))
    found = hash_of(machine)
    for index in range(3, RECENT_MAX + 3):
        machine.apply(index, Entry(1, NOOP, b""))

    assert machine.hash_at(2) == found
    assert machine.hash_at(RECENT_MAX + 3) is None
    machine.apply(RECENT_MAX + 3, Entry(1, NOOP, b""))
    assert machine.hash_at(2) is None
    restarted = StateMachine(machine.stores, machine.applied, machine.meta())
    assert restarted.hash_at(RECENT_MAX + 3) == hash_of(machine)
    assert restarted.hash_at(RECENT_MAX + 2) is None
