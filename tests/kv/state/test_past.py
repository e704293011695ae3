"""kv/state/past.py: a transaction's looks at the past have one bound on all nodes (K6)."""

from contextlib import closing
from random import Random
from unittest.mock import Mock

import pytest

from kvorum.kv.client import op
from kvorum.kv.commands import FEATURE_LEVEL, encode
from kvorum.kv.commands.command import STEPS_MAX
from kvorum.kv.state import past
from kvorum.kv.state.machine import INITIAL_FEATURE_LEVEL, StateMachine
from kvorum.messages.errors import ErrorCode
from kvorum.messages.history import decode_histories
from kvorum.messages.payload import Payload, SessionOpen, encode_payload
from kvorum.messages.peer import COMMAND, Entry
from kvorum.sim.invariants import model
from kvorum.storage.lmdb_env import open_environment
from kvorum.storage.mvcc import keyspace, rows
from kvorum.storage.state import StateStore
from tests.kv.conftest import stores_of
from tests.kv.state.conftest import EARLY, FIRST, apply, write
from tests.storage.fakes import IDENTITY


def do(machine, request, level=FEATURE_LEVEL):
    """Apply a request in an entry and a session of its own; return its result."""
    index = machine.applied_index + 1
    requests = SessionOpen(100 + index, EARLY), write(1, request.command, session=100 + index)
    payload = encode_payload(Payload(level, 0, 0, requests))
    _, wrote = machine.apply(index, Entry(1, COMMAND, payload))
    return wrote.executed[-1].results[0]


def puts(count):
    """One revision that sets so many keys."""
    return op.txn(then=[op.put(f"k{number}", "") for number in range(count)])


def test_a_scan_counts_the_keys_that_were_created_later_from_level_2_on():
    """At level 1 the outcome must stay that of older nodes."""
    machine = StateMachine(stores_of(), FIRST, b"")
    do(machine, puts(1_000), INITIAL_FEATURE_LEVEL)
    scans = op.txn(then=[op.page(revision=1)] * 21)

    assert do(machine, scans, INITIAL_FEATURE_LEVEL)[1] == ErrorCode.OK
    assert do(machine, scans)[1:] == (ErrorCode.TOO_MANY_KEYS, STEPS_MAX)


def test_all_ranges_of_one_revision_count_the_changes_once(machine):
    """So `transact` may scan many ranges while others write."""
    apply(machine, write(1, *[op.put("busy", "").command] * 1_000))
    ranges = [op.unchanged(1, prefix=f"quiet{number}") for number in range(1_000)]
    revisions = [op.unchanged(since, prefix="quiet") for since in range(1, 200)]

    assert do(machine, op.txn(ranges))[1:] == (ErrorCode.OK, (True, ()))
    assert do(machine, op.txn(revisions))[1:] == (ErrorCode.TOO_MANY_KEYS, STEPS_MAX)


def test_beyond_the_bound_a_range_counts_as_changed_and_cannot_be_scanned(machine, monkeypatch):
    """One key and an empty page still work: the gateway for etcd's clients relies on them."""
    monkeypatch.setattr(past, "CHANGES_MAX", 2)
    do(machine, puts(3))
    small = op.txn(then=[op.get("k0", revision=1), op.page("a", "z", 1, limit=0)])

    assert do(machine, op.txn([op.unchanged(1, prefix="quiet")]))[2] == (False, ())
    assert do(machine, op.txn(then=[op.page(revision=1)]))[1:] == (ErrorCode.TOO_MANY_KEYS, 2)
    assert do(machine, small)[2] == (True, (None, (1, b"a", ())))
    assert do(machine, op.txn(then=[op.page(revision=9, limit=0)]))[1] == ErrorCode.FUTURE_REVISION


def test_a_future_revision_earns_no_steps(machine):
    """Negative steps would lift the bound of the whole entry."""
    assert do(machine, op.txn([op.unchanged(2**60)]))[1] == ErrorCode.FUTURE_REVISION
    assert machine.steps > 0


def random_transaction(random, oldest, revision):
    """Some writes, and between them looks at the past."""
    parts, since = [], random.randint(max(1, oldest, revision - 12), revision)
    for _ in range(6):
        key, last = random.choice("abcdefgh"), random.choice(["", *"cfh"])
        parts += random.choices(
            [
                op.put(key, str(revision)),
                op.append(key, "+"),
                op.delete(key),
                op.page(key, last, since, random.randrange(6), reverse=random.random() < 0.5),
                op.txn([op.unchanged(since, first=key, last=last)]),
                op.compact(max(0, since - 5)),
            ]
        )
    return op.txn(then=parts)


@pytest.mark.parametrize("has_order", [True, False])
def test_flushes_change_neither_results_nor_steps(keys, tmp_path, monkeypatch, has_order):
    """S1: also on a node whose flushes lack their order rows."""
    monkeypatch.setattr(rows, "ORDER_CHANGES", 3)
    for module in (past, model):
        monkeypatch.setattr(module, "CHANGES_A_STEP", 1)
        monkeypatch.setattr(module, "CHANGES_MAX", 16)
    if not has_order:
        monkeypatch.setattr(keyspace, "order_after", lambda *_: None)
    random = Random(1)
    with (
        closing(open_environment(tmp_path / "state", IDENTITY)) as disk,
        closing(StateStore(disk)) as state,
    ):
        machine = StateMachine(state.keyspaces, FIRST, b"")
        for _ in range(300):
            request = random_transaction(random, keys.compacted, keys.revision)

            assert do(machine, request) == keys.do(encode(request.command))
            assert machine.steps == keys.steps

            if state.is_flushing:
                state.flush()
                state.release()
            elif random.random() < 0.3:
                oldest = machine.retention_by_database()
                state.freeze(machine.meta(), machine.applied, machine.revision, oldest)


def test_a_look_at_one_key_reads_no_flush_behind_its_next_change(tmp_path, monkeypatch):
    """K6: a busy key has a long row in each flush, and the look counts the same steps for all."""
    decode = Mock(wraps=decode_histories)
    monkeypatch.setattr(rows, "decode_histories", decode)
    with (
        closing(open_environment(tmp_path / "state", IDENTITY)) as disk,
        closing(StateStore(disk)) as state,
    ):
        machine = StateMachine(state.keyspaces, FIRST, b"")
        for _ in range(5):
            do(machine, op.increment("busy"))
            state.freeze(machine.meta(), machine.applied, machine.revision, {0: 0})
            state.flush()
            state.release()

        assert do(machine, op.txn(then=[op.get("busy", revision=2)]))[2] == (True, (b"1",))
        assert decode.call_count == 1
