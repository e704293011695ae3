"""Historical reads in transactions, whose cost must be the same on every replica."""

from random import Random

import pytest

from kvorum.kv.clerk import op
from kvorum.kv.clerk.op.admin import compact
from kvorum.kv.commands import FEATURE_LEVEL, encode
from kvorum.kv.state.machine import StateMachine
from kvorum.kv.state.write_txn import WriteTxn
from kvorum.messages.errors import ErrorCode
from kvorum.messages.payload import Payload, SessionOpen, encode_payload
from kvorum.messages.peer import COMMAND, Entry
from kvorum.sim.nodes.store import TINY_LAYOUT, SimulatedStore, StateDisk
from kvorum.storage.mvcc.keyspace import Keyspace
from tests.kv.conftest import make_keyspaces
from tests.kv.state.conftest import FAR_FUTURE, INITIAL, apply, write


def do(machine, request):
    """Apply a request in a new entry and session, and return its result."""
    index = machine.applied_index + 1
    requests = SessionOpen(100 + index, FAR_FUTURE), write(1, request.command, session=100 + index)
    payload = encode_payload(Payload(FEATURE_LEVEL, 0, 0, requests))
    _, response = machine.apply(index, Entry(1, COMMAND, payload))
    return response.batches[-1].results[0]


@pytest.fixture
def transactions(monkeypatch):
    """Collect the transactions that the state machine creates."""
    created: list[WriteTxn] = []

    def create(*args):  # noqa: ANN002
        created.append(WriteTxn(*args))
        return created[-1]

    monkeypatch.setattr("kvorum.kv.state.executor.WriteTxn", create)
    return created


def puts(count):
    """Return a transaction that writes `count` keys."""
    return op.txn(then=[op.put(f"k{number}", "") for number in range(count)])


def test_a_transaction_can_scan_past_many_keys_created_after_its_revision(machine):
    do(machine, puts(1_000))
    scans = op.txn(then=[op.page(revision=1)] * 21)

    assert do(machine, scans)[1:] == (ErrorCode.OK, (True, ((1, b"", (), 0),) * 21))


def test_ranges_are_unchanged_however_much_has_changed_elsewhere(machine):
    apply(machine, write(1, *[op.put("busy", "").command] * 1_000))
    ranges = [op.unchanged(1_000, prefix=f"quiet{number}") for number in range(1_000)]
    revisions = [op.unchanged(since, prefix="quiet") for since in range(1, 200)]

    for compares in (ranges, revisions):
        assert do(machine, op.txn(compares))[1:] == (ErrorCode.OK, (True, ()))


def test_a_future_revision_does_not_refund_steps(machine, transactions):
    """Steps measure work. A negative count would let a log entry exceed its work limit."""
    assert do(machine, op.txn([op.unchanged(2**60)]))[1] == ErrorCode.FUTURE_REVISION
    assert transactions[-1].steps > 0


def random_transaction(random, oldest, revision):
    """Return a random mix of writes and historical reads."""
    parts, since = [], random.randint(max(1, oldest, revision - 12), revision)
    for _ in range(6):
        key, end = random.choice("abcdefgh"), random.choice(["", *"cfh"])
        parts += random.choices(
            [
                op.put(key, str(revision)),
                op.append(key, "+"),
                op.delete(key),
                op.page(
                    key,
                    end,
                    revision=since,
                    limit=random.randrange(6),
                    reverse=random.random() < 0.5,
                ),
                op.txn([op.unchanged(since, start=key, end=end)]),
                compact(max(oldest + 1, since - 5)),
            ]
        )
    return op.txn(then=parts)


@pytest.mark.slow
def test_flushes_change_neither_results_nor_steps(model, transactions):
    random, state = Random(1), SimulatedStore(StateDisk(TINY_LAYOUT))
    machine = StateMachine(state.keyspaces, INITIAL, b"")
    steady = StateMachine(make_keyspaces(), INITIAL, b"")
    for _ in range(300):
        request = random_transaction(random, model.compacted, model.revision)

        assert do(machine, request) == do(steady, request) == model.do(encode(request.command))
        assert transactions[-1].steps == transactions[-2].steps

        if state.is_flushing:
            state.flush()
            state.release()
        elif random.random() < 0.3:
            state.freeze(machine.meta(), machine.applied, machine.retention.by_database())


def test_reading_an_old_version_of_a_hot_key_skips_most_later_versions(machine, monkeypatch):
    apply(machine, write(1, *[op.increment("busy").command] * 2_000))
    loaded, load = [], Keyspace._version

    def record_load(keyspace, position):
        loaded.append(position)
        return load(keyspace, position)

    monkeypatch.setattr(Keyspace, "_version", record_load)

    assert do(machine, op.txn(then=[op.get("busy", revision=2)]))[2] == (True, (b"1",))
    assert len(loaded) < 70
