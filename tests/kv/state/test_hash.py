"""The state hash: equal for equal states, and different once they diverge."""

from typing import Any

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from kvorum.kv.clerk import op
from kvorum.kv.commands import FEATURE_LEVEL, encode
from kvorum.kv.region.replica import load_machine
from kvorum.kv.state import hash as hash_chain
from kvorum.kv.state.budget import EntryBudget
from kvorum.kv.state.hash import BUSY_CHANGES, BUSY_INTERVALS, RECENT_MAX, SCRUB_INTERVAL_MS
from kvorum.kv.state.machine import StateMachine
from kvorum.kv.state.write_txn import WriteTxn
from kvorum.messages.payload import Payload, SessionOpen, SessionWrite, encode_payload
from kvorum.messages.peer import COMMAND, NOOP, Entry
from kvorum.sim.nodes.store import SimulatedStore, StateDisk
from tests.kv.conftest import fill, make_keyspaces
from tests.kv.state.conftest import FAR_FUTURE, INITIAL, append, apply, put, write
from tests.kv.state.strategies import a_heavy_write, a_light_write

INTERVAL_MS = 10


class Replica:
    """A replica that flushes, restarts and installs snapshots on its own schedule."""

    def __init__(self, log, hash_by_index) -> None:
        self.log = log
        self.hash_by_index = hash_by_index  # the first hash seen at each index
        self.disk = StateDisk()
        self.restart()

    def restart(self):
        self.store = SimulatedStore(self.disk)
        self.load()

    def load(self):

        def make(store, applied, meta):
            return StateMachine(store, applied, meta, scrub_interval_ms=INTERVAL_MS)

        self.machine = load_machine(make, self.store, INITIAL)
        self.check()

    def apply_one(self):
        index = self.machine.applied_index + 1
        if index <= len(self.log):
            self.machine.apply(index, self.log[index - 1])
            self.check()

    def flush(self):
        machine = self.machine
        if machine.applied_index > self.store.applied_index:
            meta, position = machine.meta(), machine.applied
            self.store.freeze(meta, position, machine.retention.by_database())
            self.store.flush()
            self.store.release()

    def install(self, other):
        """Install another replica's durable state if it is newer."""
        later = other.disk.durable
        if later.snapshot.last_included_index > self.machine.applied_index:
            self.disk.install(later._replace(installed=True))
            self.store.adopt()
            self.load()

    def check(self):
        """Assert that all replicas had the same hash at this index."""
        index = self.machine.applied_index
        value = self.machine.hash_at(index)
        assert value == self.hash_by_index.setdefault(index, value)


an_entry = st.tuples(
    st.lists(a_light_write(3), min_size=1, max_size=4).map(tuple) | st.tuples(a_heavy_write(2, 6)),
    st.sampled_from([0, 1, INTERVAL_MS, BUSY_INTERVALS * INTERVAL_MS]),
    st.integers(0, 10),
)
a_step = st.tuples(
    st.integers(0, 4), st.sampled_from(["apply", "apply", "apply", "flush", "restart", "install"])
)


@pytest.mark.slow
@settings(max_examples=150, deadline=None)
@given(st.lists(an_entry, min_size=1, max_size=15), st.lists(a_step, max_size=80))
@example([((encode(put(b"v")),), 0, 0)], [(0, "flush"), (1, "install")])
def test_flushes_restarts_and_snapshots_do_not_affect_the_hash(entries, steps):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(hash_chain, "SCRUB_KEYS", 2)
        log: list[Entry] = []
        hash_by_index: dict[int, int] = {}
        replicas = [Replica(log, hash_by_index) for _ in range(5)]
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
    """Append entries to `log`, and apply each one on the replica `first`."""
    payload = Payload(FEATURE_LEVEL, 0, 0, (SessionOpen(7, FAR_FUTURE),))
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
    """Return the fixture's machine and an identical one."""
    other = StateMachine(make_keyspaces(), INITIAL, b"")
    apply(other, SessionOpen(7, FAR_FUTURE))
    assert hash_of(other) == hash_of(machine)
    return machine, other


def hash_of(machine):
    return machine.hash_at(machine.applied_index)


def test_hashes_stay_different_after_one_different_write(machine):
    one, other = two_machines(machine)
    apply(one, write(1, put(b"v")))
    apply(other, write(1, put(b"w")))
    assert hash_of(one) != hash_of(other)

    for each in (one, other):
        apply(each, write(2, put(b"x")))
    assert hash_of(one) != hash_of(other)


def test_scrubbing_detects_a_corrupted_value_that_is_never_written_again(machine):
    one, other = two_machines(machine)
    fill(one.keyspaces[0], {b"cold": b"value"})
    fill(other.keyspaces[0], {b"cold": b"valuf"})
    for each in (one, other):
        apply(each, write(1, put(b"v")), elapsed_ms=SCRUB_INTERVAL_MS - 1)
    assert hash_of(one) == hash_of(other)

    for each in (one, other):
        apply(each, write(2, put(b"v")), elapsed_ms=1)
    assert hash_of(one) != hash_of(other)


def test_a_busy_region_scrubs_less_often(machine):
    one, other = two_machines(machine)
    fill(one.keyspaces[0], {b"cold": b"value"})
    many = [append(b"x") for _ in range(BUSY_CHANGES + 1)]
    for each in (one, other):
        apply(each, write(1, *many), elapsed_ms=SCRUB_INTERVAL_MS)
    assert hash_of(one) == hash_of(other)

    for each in (one, other):
        apply(
            each, write(1 + len(many), *many), elapsed_ms=(BUSY_INTERVALS - 1) * SCRUB_INTERVAL_MS
        )
    assert hash_of(one) != hash_of(other)


def test_only_recent_hashes_are_kept(machine):
    apply(machine, write(1, put(b"v")))
    expected = hash_of(machine)
    for index in range(3, RECENT_MAX + 2):
        machine.apply(index, Entry(1, NOOP, b""))

    assert machine.hash_at(2) == expected
    assert machine.hash_at(RECENT_MAX + 2) is None
    machine.apply(RECENT_MAX + 2, Entry(1, NOOP, b""))
    assert machine.hash_at(2) is None
    restarted = StateMachine(machine.keyspaces, machine.applied, machine.meta())
    assert restarted.hash_at(RECENT_MAX + 2) == hash_of(machine)
    assert restarted.hash_at(RECENT_MAX + 1) is None


def test_puts_that_are_stored_together_have_the_same_effect_as_transactions(machine, monkeypatch):
    queued, reference = two_machines(machine)
    monkeypatch.setattr(reference.executor, "_queue_puts", lambda *_: 0)
    requests: list[op.Request[Any]] = [
        op.create_space("other"),
        *(op.in_space(space, op.put(key, "0", ttl=9)) for space in ("", "other") for key in "ab"),
        op.put("b", "1"),
        op.in_space("other", op.put("a", "2")),
        op.put("a", "3"),
        op.put("a", "4"),
        op.txn([op.version("a") == 3], [op.put("a", "5")]),
        op.increment("a"),
        op.put("c", "7"),
    ]
    writes = [write(1, each.command, session=number) for number, each in enumerate(requests, 10)]
    opens = [SessionOpen(each.session, FAR_FUTURE) for each in writes]

    assert apply(queued, *opens, *writes) == apply(reference, *opens, *writes)
    assert queued.meta() == reference.meta()
    assert queued.read_view(None).keys(None).get(b"a") == b"6"


@pytest.mark.parametrize(
    "last",
    [op.put("z", "v"), op.put("z", "too long"), op.in_space("missing", op.put("z", "v"))],
    ids=["applied", "too large", "no such space"],
)
def test_puts_that_are_stored_together_have_the_effects_and_costs_of_single_ones(last, monkeypatch):
    puts = [op.put(f"k{number % 100}", str(number)) for number in range(300)]
    requests: list[op.Request[Any]] = [
        op.create_space("s", value_bytes_max=3),
        op.put_many({"k7": "", "k3": ""}, ttl=60),
        op.txn(then=[*puts, op.get("k7"), op.in_space("", puts[0]), *puts[:5], last]),
    ]

    def outcome():
        spent = []
        monkeypatch.setattr(EntryBudget, "spend", lambda _, __, steps: spent.append(steps))
        machine = StateMachine(make_keyspaces(), INITIAL, b"")
        commands = [op.in_space("s", each).command for each in requests]
        responses = apply(machine, SessionOpen(7, FAR_FUTURE), write(1, *commands))
        return responses, spent, machine.meta(), machine.executed.puts

    together = outcome()
    monkeypatch.setattr(WriteTxn, "try_put_all", lambda *_: False)

    assert outcome() == together
