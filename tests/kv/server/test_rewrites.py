"""Small requests that make every node store a large value again (decision 0107)."""

from typing import Any

import pytest

from kvorum import TooLarge, op
from kvorum.kv.commands import encode
from kvorum.kv.commands.backups import Cut
from kvorum.kv.commands.command import Bound, Key, Name
from kvorum.kv.commands.sequences import MoveFirst
from kvorum.messages.client import STALE, ReadRequest, WriteRequest
from kvorum.messages.client_codec import encode as encode_frame
from kvorum.messages.errors import ErrorCode
from kvorum.messages.local import DiskSpace
from kvorum.messages.payload import decode_payload
from tests.kv import direct
from tests.kv.direct import DirectCluster
from tests.kv.server.test_tenants import Tenants

MIB = 2**20
RESERVE_BYTES, HISTORY_S = 64 * MIB, 50
MOVE = op.Request[Any](MoveFirst(Bound(b"a"), Bound(b"b"), Key(b"a"), 1))


def cut(space=b""):
    return op.Request[Any](Cut(Bound(b""), Bound(b""), space=Name(space)), consistency=STALE)


@pytest.fixture
def store(monkeypatch):
    limits = direct.SLICED_LIMITS._replace(
        value_bytes_max=2 * MIB,
        history_bytes=256 * MIB,
        slice_steps=100_000,
        history_ms=HISTORY_S * 1_000,
    )
    monkeypatch.setattr(direct, "SLICED_LIMITS", limits)
    cluster = DirectCluster()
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


def test_after_many_light_rewrites_others_get_a_turn():
    node = Tenants(value_bytes_max=MIB, history_bytes=256 * MIB)
    node.write(b"ann", op.put("a", bytes(MIB)))
    node.now_ms += 100
    rewrites = WriteRequest(node.ids[b"ann"], 2, 2, (encode(op.expire("a", 60).command),) * 5)
    node.server.on_frame(b"ann", encode_frame(rewrites))
    node.run(b"bob", node.request(b"bob", op.put("b", "")))
    node.sequences[b"ann"] += 5

    assert node.write(b"ann", op.expire("a", 60)) == ErrorCode.OVERLOADED
    assert node.write(b"ann", op.put("a", "", ttl=60)) == ErrorCode.OK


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


class Traffic:
    """Clients that repeat their writes on a full disk, while one repeats a read."""

    def __init__(self, store, read, **writes: op.Request[Any]) -> None:
        self.store, self.read, self.writes = store, read, writes
        self.calls = {name: store.submit(write, name, 1) for name, write in writes.items()}

    def run(self, seconds):
        """Return how many writes each client has completed."""
        store, counts = self.store, dict.fromkeys(self.writes, 0)
        for turn in range(seconds * 1_000 // store.turn_ms):
            if self.read and turn % 20 == 0:
                store.submit(self.read, "backup")
            store.turn()
            store.flush()
            for name, call in self.calls.items():
                if call.outcome:
                    assert call.result is not None
                    counts[name] += 1
                    self.calls[name] = store.submit(self.writes[name], name, 1)
        return counts


def hold(store):
    """Begin a backup on a full disk. Return its revision, and the request that keeps it."""
    fill_disk(store)
    ((_, _, revision, _),) = store.call(cut())
    return revision, cut()._replace(command=cut().command._replace(revision=revision))


def test_rewrites_slow_down_for_a_backup_and_other_writes_go_on(store):
    revision, reminder = hold(store)
    traffic = Traffic(store, reminder, mover=MOVE, other=op.delete("none"))
    first, later = traffic.run(5), traffic.run(25)

    assert store.node.machine.compacted <= revision
    assert later["mover"] > 0
    assert (first["mover"] + later["mover"]) * MIB < RESERVE_BYTES / 2
    assert later["other"] > 100
    traffic.read = None
    assert traffic.run(15)["mover"] > 20


def test_small_writes_cannot_use_up_a_backups_history_either(store):
    store.call(op.put("b", bytes(500_000)))
    revision, reminder = hold(store)
    traffic = Traffic(
        store, reminder, one=op.txn(then=[op.delete("b"), op.put("b", bytes(500_000))])
    )
    first, later = traffic.run(10), traffic.run(20)

    assert store.node.machine.compacted <= revision
    assert later["one"] > 0
    assert (first["one"] + later["one"]) * 500_000 < RESERVE_BYTES / 2


def test_a_backup_that_never_ends_loses_its_history(store):
    revision, reminder = hold(store)
    Traffic(store, reminder, mover=MOVE).run(HISTORY_S + 1)
    assert store.node.machine.compacted > revision


@pytest.mark.parametrize(
    ("client", "space", "start", "is_held"),
    [(b"operator", b"", b"", True), (b"ann", b"", b"a", False), (b"operator", b"s", b"", False)],
)
def test_only_a_reader_of_the_whole_default_space_can_make_writes_wait(
    client, space, start, is_held
):
    node = Tenants()
    node.write(b"operator", op.create_space("s"))
    command = Cut(Bound(start), Bound(start and b"b"), space=Name(space))
    node.send(client, ReadRequest(1, STALE, (encode(command),)))
    assert (True in node.machine.take_unfinished_scans()) is is_held
