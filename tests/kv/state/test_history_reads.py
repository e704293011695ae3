"""Historical reads in transactions, whose cost must be the same on every replica."""

from contextlib import closing
from random import Random
from unittest.mock import Mock

import pytest

from kvorum.kv.client import op
from kvorum.kv.commands import FEATURE_LEVEL, encode
from kvorum.kv.commands.command import STEPS_MAX
from kvorum.kv.state import txn
from kvorum.kv.state.machine import StateMachine
from kvorum.kv.state.txn import WriteTxn
from kvorum.messages.errors import ErrorCode
from kvorum.messages.history import decode_histories
from kvorum.messages.payload import Payload, SessionOpen, encode_payload
from kvorum.messages.peer import COMMAND, Entry
from kvorum.sim.invariants import model as model_module
from kvorum.storage.lmdb_env import open_environment
from kvorum.storage.mvcc import keyspace, rows
from kvorum.storage.state import StateStore
from tests.kv.conftest import make_keyspaces
from tests.kv.state.conftest import FAR_FUTURE, INITIAL, apply, write
from tests.storage.fakes import IDENTITY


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

    monkeypatch.setattr("kvorum.kv.state.machine.WriteTxn", create)
    return created


def puts(count):
    """Return a transaction that writes `count` keys."""
    return op.txn(then=[op.put(f"k{number}", "") for number in range(count)])


def test_a_scan_is_charged_for_the_keys_created_after_its_revision():
    machine = StateMachine(make_keyspaces(), INITIAL, b"")
    do(machine, puts(1_000))
    scans = op.txn(then=[op.page(revision=1)] * 21)

    assert do(machine, scans)[1:] == (ErrorCode.TOO_MANY_KEYS, STEPS_MAX)


def test_ranges_compared_at_the_same_revision_share_one_list_of_changes(machine):
    apply(machine, write(1, *[op.put("busy", "").command] * 1_000))
    ranges = [op.unchanged(1, prefix=f"quiet{number}") for number in range(1_000)]
    revisions = [op.unchanged(since, prefix="quiet") for since in range(1, 200)]

    assert do(machine, op.txn(ranges))[1:] == (ErrorCode.OK, (True, ()))
    assert do(machine, op.txn(revisions))[1:] == (ErrorCode.TOO_MANY_KEYS, STEPS_MAX)


def test_beyond_the_limit_a_range_counts_as_changed_and_cannot_be_scanned(machine, monkeypatch):
    """A single key and an empty page can still be read."""
    monkeypatch.setattr(txn, "CHANGES_MAX", 2)
    do(machine, puts(3))
    small = op.txn(then=[op.get("k0", revision=1), op.page("a", "z", revision=1, limit=0)])

    assert do(machine, op.txn([op.unchanged(1, prefix="quiet")]))[2] == (False, ())
    assert do(machine, op.txn(then=[op.page(revision=1)]))[1:] == (ErrorCode.TOO_MANY_KEYS, 2)
    assert do(machine, small)[2] == (True, (None, (1, b"a", ())))
    assert do(machine, op.txn(then=[op.page(revision=9, limit=0)]))[1] == ErrorCode.FUTURE_REVISION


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
                op.compact(max(oldest + 1, since - 5)),
            ]
        )
    return op.txn(then=parts)


@pytest.mark.parametrize("has_order", [True, False])
def test_flushes_change_neither_results_nor_steps(
    model, tmp_path, monkeypatch, transactions, has_order
):
    monkeypatch.setattr(rows, "ORDER_CHANGES", 3)
    for module in (txn, model_module):
        monkeypatch.setattr(module, "CHANGES_PER_STEP", 1)
        monkeypatch.setattr(module, "CHANGES_MAX", 16)
    if not has_order:
        monkeypatch.setattr(keyspace, "order_after", lambda *_: None)
    random = Random(1)
    with (
        closing(open_environment(tmp_path / "state", IDENTITY)) as disk,
        closing(StateStore(disk)) as state,
    ):
        machine = StateMachine(state.keyspaces, INITIAL, b"")
        for _ in range(300):
            request = random_transaction(random, model.compacted, model.revision)

            assert do(machine, request) == model.do(encode(request.command))
            assert transactions[-1].steps == model.steps

            if state.is_flushing:
                state.flush()
                state.release()
            elif random.random() < 0.3:
                oldest = machine.retention_by_database()
                state.freeze(machine.meta(), machine.applied, machine.revision, oldest)


def test_reading_one_key_stops_at_the_flush_with_its_next_change(tmp_path, monkeypatch):
    decode = Mock(wraps=decode_histories)
    monkeypatch.setattr(rows, "decode_histories", decode)
    with (
        closing(open_environment(tmp_path / "state", IDENTITY)) as disk,
        closing(StateStore(disk)) as state,
    ):
        machine = StateMachine(state.keyspaces, INITIAL, b"")
        for _ in range(5):
            do(machine, op.increment("busy"))
            state.freeze(machine.meta(), machine.applied, machine.revision, {0: 0})
            state.flush()
            state.release()

        assert do(machine, op.txn(then=[op.get("busy", revision=2)]))[2] == (True, (b"1",))
        assert decode.call_count == 1
