"""Small requests that make every node store a large value again (decision 0094)."""

from typing import Any

import pytest

from kvorum import TooLarge, op
from kvorum.kv.commands.backups import Cut
from kvorum.kv.commands.command import Bound, Key, Name
from kvorum.kv.commands.sequences import MoveFirst
from kvorum.messages.client import STALE
from kvorum.messages.local import DiskSpace
from kvorum.messages.payload import decode_payload
from tests.kv.direct import SLICED_LIMITS, DirectCluster

MIB = 2**20
HISTORY_S = 50
MOVE = op.Request[Any](MoveFirst(Bound(b"a"), Bound(b"b"), Key(b"a"), 1))
CUT = op.Request[Any](Cut(Bound(b""), Bound(b""), space=Name(b"")), consistency=STALE)


@pytest.fixture
def store():
    limits = SLICED_LIMITS._replace(
        value_bytes_max=2 * MIB,
        history_bytes=256 * MIB,
        slice_steps=100_000,
        history_ms=HISTORY_S * 1_000,
    )
    cluster = DirectCluster(limits)
    for number in range(8):
        cluster.call(op.put(f"a{number}", bytes(MIB)))
    cluster.flush()
    return cluster


@pytest.mark.parametrize(
    "writes",
    [
        [MOVE] * 50,
        [op.expire("a0", 60)] * 50,
        [op.put("a0", keep_value=True)] * 50,
        [op.append(f"a{number}", "+") for number in range(8)],
    ],
    ids=["move", "expire", "keep_value", "append"],
)
def test_one_write_rewrites_a_bounded_amount(store, writes):
    revision = store.node.machine.revision
    with pytest.raises(TooLarge, match=r"rewrites.*twice the largest"):
        store.call(op.txn(then=writes))
    assert store.node.machine.revision == revision
    store.call(op.txn(then=writes[:3]))


def test_appends_to_one_key_copy_it_only_once(store):
    assert store.call(op.txn(then=[op.append("a0", "+")] * 50)).succeeded


def fill_disk(store):
    store.node.server.on_raft(DiskSpace(has_space=False))
    store.turn_ms = 50
    store.turn()


def run_flushing(store, condition):
    store.run_until(lambda: store.flush() or condition())


def test_a_full_disk_takes_one_rewriting_request_at_a_time(store):
    clients = [f"client {number}" for number in range(8)]
    for client in clients:
        store.call(op.delete("none"), client)
    fill_disk(store)
    first, calls = len(store.log), [store.submit(MOVE, client) for client in clients]
    run_flushing(store, lambda: all(call.outcome for call in calls))

    assert all(call.result for call in calls)
    assert max(len(decode_payload(each.payload, 1).requests) for each in store.log[first:]) == 1


def test_a_full_disk_takes_little_from_one_request(store):
    fill_disk(store)
    with pytest.raises(TooLarge, match="full store"):
        store.call(op.txn(then=[MOVE] * 3))
    light = op.txn(then=[op.delete("none"), op.put("a1", keep_value=True)])
    first, calls = len(store.log), [store.submit(light) for _ in range(8)]
    run_flushing(store, lambda: calls[-1].outcome)

    assert all(call.result.succeeded for call in calls)
    assert len(store.log) - first >= len(calls), "each entry has executed only one"


def test_writes_on_a_full_disk_go_on_at_the_expense_of_a_backups_history(store):
    fill_disk(store)
    ((_, _, revision, _),) = store.call(CUT)

    def move(times):
        for _ in range(times):
            store.call(MOVE)
            store.flush()

    move(8)
    assert store.node.machine.compacted <= revision
    move(16)
    assert store.node.machine.compacted > revision
