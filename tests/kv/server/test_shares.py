"""Whatever one client makes a node hold or do, the others keep a share (decision 0054)."""

from collections import Counter
from itertools import count
from random import Random

import pytest

from kvorum import QuotaExceeded
from kvorum.kv.clerk import op
from kvorum.kv.clerk.op.requests import read_changes
from kvorum.kv.clerk.subscriptions import CHECK_INTERVAL_S
from kvorum.kv.commands import encode
from kvorum.kv.commands.backups import Cut
from kvorum.kv.commands.command import Bound
from kvorum.kv.commands.transaction import Transaction
from kvorum.kv.commands.two_phase import Decide, Finish, Prepare, RegionIds
from kvorum.kv.placement import notice_relay
from kvorum.kv.region import renewals, watches
from kvorum.kv.server import admin
from kvorum.kv.server import server as server_module
from kvorum.kv.shares import watch_bytes
from kvorum.kv.state import leases, machine, sessions
from kvorum.kv.state.sharded import two_phase_commit, two_phase_locks
from kvorum.messages.client import (
    RENEW,
    CheckWatches,
    CloseWatch,
    ErrorResponse,
    MembersRequest,
    ReadRequest,
    StatusRequest,
)
from kvorum.messages.client_codec import encode as encode_frame
from kvorum.messages.errors import ErrorCode
from kvorum.messages.local import Slowness
from tests.kv.conftest import NODE_INFO, get, open_watch
from tests.kv.direct import DirectCluster
from tests.kv.server.sharded import (
    OK,
    OTHERS,
    OVERLOADED,
    REFUSED,
    REGION,
    SPACE,
    SYSTEM,
    Sharded,
    part,
)
from tests.kv.server.tenants import Tenants

# Transactions across regions


def test_a_transaction_may_involve_only_distinct_regions_of_the_users_spaces():
    node = Sharded()

    assert node.decide(b"writer", [REGION] * 4_096) == ErrorCode.BAD_REQUEST
    assert node.decide(b"nobody", [SYSTEM]) == ErrorCode.BAD_REQUEST
    assert node.decide(b"nobody", [REGION]) == ErrorCode.PERMISSION_DENIED
    assert node.decide(b"nobody", [1]) == ErrorCode.PERMISSION_DENIED, "a dropped region"
    assert node.prepare(b"nobody") == ErrorCode.PERMISSION_DENIED
    assert node.decide(b"reader", [REGION, 1]) == OK


def test_decisions_are_shared_and_their_notices_are_sent_a_few_at_a_time(monkeypatch):
    monkeypatch.setattr(two_phase_commit, "DECISIONS_MAX", 4_000)
    node = Sharded()

    assert Counter(node.decide(b"reader", OTHERS) for _ in range(30)) == {OK: 20, REFUSED: 10}
    assert node.decide(b"writer", OTHERS) == OK
    node.run(2_700)
    assert max(node.notices) <= notice_relay.ROUND_NOTICES_MAX < 2_100 <= sum(node.notices)


@pytest.mark.parametrize("has_auth", [True, False])
def test_large_parts_leave_room_for_the_locks_of_others(has_auth):
    node = Sharded(has_auth=has_auth)
    reads = [op.get(b"a%03d" % number + bytes(16_000)) for number in range(100)]

    assert [node.prepare(b"reader", *reads) for _ in range(3)] == [OK, OK, REFUSED]
    assert node.prepare(b"writer", op.put("k", "")) == OK


def test_many_parts_leave_room_for_the_locks_of_others(monkeypatch):
    monkeypatch.setattr(two_phase_commit, "LOCKS_MAX", 16)
    node = Sharded()

    assert [node.prepare(b"reader", op.get("a")) for _ in range(16)].count(OK) == 8
    assert node.prepare(b"writer", op.put("k", "")) == OK


@pytest.mark.parametrize("user", [b"reader", b"neighbor"])
@pytest.mark.parametrize("hold_ms", [10**6, 1_000], ids=["abandoned", "finished late"])
def test_a_reader_that_sits_on_its_locks_leaves_most_of_the_time_to_writers(user, hold_ms):
    node, held, puts = Sharded(), {}, []
    while node.now_ms < 12_000:
        if node.prepare(user, op.get("k"), transaction=(number := next(node.ids))) == OK:
            held[number] = node.now_ms
        for number in [n for n, since_ms in held.items() if node.now_ms - since_ms >= hold_ms]:
            del held[number]
            node.write(user, Finish(number, 1))
        puts.append(node.put())
        node.run(45)

    assert puts.count(OK) > 0.6 * len(puts)


@pytest.mark.parametrize(
    ("kind", "hold_ms", "share"),
    [
        ("other keys", 10**6, 0.5),
        ("all keys", 10**6, 0.5),
        ("all keys", 200, 0.5),
        ("barrier", 10**6, 0.7),
    ],
)
def test_a_user_who_cannot_write_leaves_most_of_the_time_even_if_its_decider_is_down(
    kind, hold_ms, share
):
    node, held, keys, key = Sharded(), {}, Random(0), "k0"
    codes: list[int] = []
    barrier = Transaction((), (Cut(Bound(b"a"), Bound(b"b"), space=SPACE),), ())
    while node.now_ms < 12_000:
        read = op.get(f"k{keys.randrange(9)}") if kind == "other keys" else op.count("k")
        prepare = Prepare(
            next(node.ids), OTHERS[0], 1, (), barrier if kind == "barrier" else part(read)
        )
        if node.write(b"reader", prepare) == OK:
            held[prepare.transaction] = node.now_ms
        for number in [n for n, since_ms in held.items() if node.now_ms - since_ms >= hold_ms]:
            del held[number]
            node.write(b"reader", Finish(number, 1))
        for _ in range(3):
            if codes[-1:] == [OK]:
                key = f"k{keys.randrange(9)}"
            write = Decide(next(node.ids), RegionIds(()), 0, (), part(op.put(key, "")))
            codes.append(node.write(b"writer", write) if kind == "barrier" else node.put(key))
            node.run(15)

    assert codes.count(OK) > share * len(codes)


def test_a_user_who_cannot_write_does_not_starve_the_writers_of_a_slow_cluster():
    node, codes = Sharded(), []
    node.server.on_raft(Slowness(300))
    while node.now_ms < 15_000:
        node.prepare(b"reader", op.get("k"))
        codes.append(node.put())
        node.run(600)

    assert OK in codes


def test_a_lock_that_delays_others_briefly_costs_its_user_nothing():
    node = Sharded()
    node.prepare(b"reader", op.get("k"), transaction=77)
    node.run(1_000)  # as with a slow disk, only a few entries commit meanwhile

    assert node.put() == node.put() == ErrorCode.LOCKED
    node.write(b"reader", Finish(77, 1))
    assert node.put() == node.prepare(b"reader", op.get("k")) == OK


def test_abandoned_barriers_leave_most_of_the_time_to_transactions():
    node, codes = Sharded(), []
    barrier = Transaction((), (Cut(Bound(b"a"), Bound(b"b"), space=SPACE),), ())
    while node.now_ms < 12_000:
        node.write(b"reader", Prepare(next(node.ids), SYSTEM, 1, (), barrier))
        codes.append(
            node.prepare(b"writer", op.put("k", ""), transaction=(number := next(node.ids)))
        )
        node.write(b"writer", Finish(number, 0))
        node.run(30 if codes[-1] != OK else 700)  # long enough for the next barrier

    assert codes.count(OK) > 10


@pytest.mark.parametrize("commit_ms", [700, 2_000])
def test_a_barrier_keeps_its_place_although_each_commit_is_slow(commit_ms):
    node, write = Sharded(), op.put("k", "")
    barrier = Transaction((), (Cut(Bound(b"a"), Bound(b"b"), space=SPACE),), ())
    prepare = Prepare(1_000, SYSTEM, 1, (), barrier)
    node.server.on_raft(Slowness(commit_ms))
    assert node.prepare(b"writer", write, transaction=1_001) == OK
    for _ in range(2):
        assert node.write(b"reader", prepare) == ErrorCode.LOCKED
        node.run(commit_ms)
    node.write(b"writer", Finish(1_001, 1))
    node.run(commit_ms)

    assert node.prepare(b"writer", write, transaction=1_002) == ErrorCode.REGION_BUSY
    assert node.write(b"reader", prepare) == OK


@pytest.mark.parametrize(("commit_ms", "seconds"), [(0, 7), (1_000, 27)])
def test_a_barrier_whose_decider_is_silent_lasts_longer_in_a_slow_cluster(commit_ms, seconds):
    node = Sharded()
    barrier = Transaction((), (Cut(Bound(b"a"), Bound(b"b"), space=SPACE),), ())
    node.server.on_raft(Slowness(commit_ms))
    assert node.write(b"writer", Prepare(1_000, OTHERS[0], 1, (), barrier)) == OK
    started_ms = node.now_ms

    while node.prepare(b"writer", op.put("k", "")) != OK:
        node.run(100)

    assert (node.now_ms - started_ms) // 1_000 == seconds


def test_an_abandoned_barrier_does_not_wait_for_as_long_as_a_stuck_lock_lasts():
    node, write = Sharded(), op.put("other", "")
    barrier = Transaction((), (Cut(Bound(b"a"), Bound(b"b"), space=SPACE),), ())
    node.write(b"writer", Prepare(1_000, OTHERS[0], 1, (), part(op.put("k", ""))))
    assert node.write(b"reader", Prepare(1_001, SYSTEM, 1, (), barrier)) == ErrorCode.LOCKED
    started_ms = node.now_ms

    while node.prepare(b"writer", write) != OK:
        node.run(100)

    assert node.now_ms - started_ms < 5_500


def test_waiting_barriers_and_locks_do_not_multiply_the_cost_of_an_entry(monkeypatch):
    node = Sharded()
    barrier = Transaction((), (Cut(Bound(b"a"), Bound(b"b"), space=SPACE),), ())
    for number in range(30):
        node.write(
            b"writer", Prepare(next(node.ids), OTHERS[0], 1, (), part(op.put(f"{number}", "")))
        )
    for _ in range(30):
        assert (
            node.write(b"reader", Prepare(next(node.ids), SYSTEM, 1, (), barrier))
            == ErrorCode.LOCKED
        )
    visits = count()
    counted = property(lambda lock: (next(visits), lock[0])[1])
    monkeypatch.setattr(two_phase_locks.Lock, "footprint", counted)

    assert node.put() == OK
    assert 30 <= next(visits) < 10 * 30


def test_waiters_that_never_take_their_turn_do_not_block_a_key_for_long():
    node = Sharded(has_auth=False)
    node.write(b"reader", Prepare(1_000, SYSTEM, 1, (), part(op.put("a", ""))))
    waiter = Prepare(1_001, SYSTEM, 1, (), part(op.get("a"), op.get("k")))
    started_ms = node.now_ms

    while True:
        assert node.write(b"reader", waiter) == ErrorCode.LOCKED
        if node.prepare(b"writer", op.put("k", ""), transaction=1_002) == OK:
            break

    assert two_phase_commit.PLACE_MS <= node.now_ms - started_ms < 2 * two_phase_commit.PLACE_MS


def test_the_state_of_shares_survives_a_restart():
    node = Sharded()
    node.decide(b"reader", OTHERS)
    node.prepare(b"reader", op.get("k"))
    for _ in range(10):
        node.put()

    for region in node.server.regions.values():
        before = region.machine
        after = machine.StateMachine(before.keyspaces, before.applied, before.meta())
        assert after.transactions.dump() == before.transactions.dump() != ()


# Watches


def watch_codes(node, client: bytes, numbers, key: bytes) -> list[int]:
    changes = read_changes(key, key + b"\0", node.machine.revision)
    replies = node.send(client, *[open_watch(number, changes) for number in numbers])
    return [
        update.code for _, events in replies for update in events.updates for _ in update.watches
    ]


def test_a_users_watches_are_charged_by_size_on_all_connections(monkeypatch):
    key = b"a" * 16_000
    monkeypatch.setattr(server_module, "WATCHES_BYTES_MAX", 20 * watch_bytes(key, key + b"\0"))
    node = Tenants(key_bytes_max=16_384)
    node.connect(b"ann2", "ann")

    assert watch_codes(node, b"ann", range(1, 9), key) == []
    assert watch_codes(node, b"ann2", range(1, 9), key) == [REFUSED] * 6
    assert watch_codes(node, b"bob", range(1, 100), b"b") == []
    node.send(b"ann", *map(CloseWatch, range(1, 9)))
    assert watch_codes(node, b"ann2", range(3, 9), key) == []


def test_a_refused_watch_raises(monkeypatch):
    monkeypatch.setattr(watches, "WATCHES_PER_CLIENT_MAX", 0)
    cluster = DirectCluster()

    with pytest.raises(QuotaExceeded, match="full share of the watches"):
        cluster.wait(cluster.watch(read_changes("a", "b", 1)))


def test_a_watch_that_has_been_served_waits_for_its_share_when_it_is_reopened(monkeypatch):
    cluster = DirectCluster()
    cluster.turn_ms = 100
    call = cluster.watch(read_changes("a", "b", 1))
    cluster.run_until(lambda: cluster.node.now_ms > 2_000 * CHECK_INTERVAL_S)
    with monkeypatch.context() as patch:
        patch.setattr(watches, "WATCHES_PER_CLIENT_MAX", 0)
        cluster.cores["main"].on_unreachable(NODE_INFO.endpoints[1], cluster.node.now_ms / 1000)
        cluster.run_until(lambda: cluster.node.now_ms > 4_000 * CHECK_INTERVAL_S)
        assert not cluster.node.region.watches.count

    cluster.call(op.put("a", ""), "other")
    assert cluster.next_revision(call) == cluster.node.machine.revision


def test_checking_watches_holds_nothing_for_a_stranger_and_has_a_rate_limit():
    node = Tenants()
    ((_, listing),) = node.send(b"stranger", CheckWatches(1))
    assert (listing.request_id, listing.updates, node.region.watches.connections) == (1, (), {})

    watch_codes(node, b"ann", range(1, 101), b"a")
    assert len(node.send(b"ann", CheckWatches(200))[0][1].updates[0].watches) == 100
    assert node.send(b"ann", CheckWatches(201))[0][1].code == OVERLOADED


# Queues


def refused_clients(node, requests) -> Counter[bytes]:
    for client, request in requests:
        node.server.on_frame(client, encode_frame(request))
    return Counter(client for client, reply in node.turn() if isinstance(reply, ErrorResponse))


def test_a_users_pending_writes_leave_room_for_others():
    node = Tenants(pending_bytes_max=10_000)
    clients = [b"ann"] * 10 + [b"bob"]
    puts = [(each, node.request(each, op.put(each[:1], bytes(1_000)))) for each in clients]

    assert refused_clients(node, puts) == {b"ann": 6}


def test_a_users_reads_that_await_a_quorum_leave_room_for_others(monkeypatch):
    monkeypatch.setattr(server_module, "JOBS_BYTES_MAX", 200_000)
    node = Tenants()
    reads = [(each, get(1, each[:1])) for each in [b"ann"] * 100 + [b"bob"]]

    assert refused_clients(node, reads).keys() == {b"ann"}
    node.confirm_reads(node.machine.applied_index)
    assert node.server.budgets.jobs.total == 0


@pytest.mark.parametrize("kind", [MembersRequest, StatusRequest])
def test_a_strangers_monitoring_requests_leave_room_for_others(kind):
    requests = [(each, kind(1)) for each in [b"stranger"] * admin.STATUS_QUEUED_MAX + [b"bob"]]

    assert refused_clients(Tenants(), requests).keys() == {b"stranger"}


def test_a_users_renewals_leave_room_for_others(monkeypatch):
    monkeypatch.setattr(renewals, "PROMISED_MAX", 4)
    node, owners = Tenants(), [b"ann"] * 4 + [b"bob"]
    for lease, client in enumerate(owners, 1):
        node.write(client, op.grant(9, lease=lease))
    for lease, client in enumerate(owners, 1):
        node.send(client, ReadRequest(lease, RENEW, (encode(op.keep_alive(lease).command),)))

    replies = [each for _ in range(2) for each in node.confirm_reads(node.machine.applied_index)]

    assert [(to, reply.code) for to, reply in replies] == [(b"ann", OVERLOADED)] * 2


# Leases and sessions


def test_a_users_leases_leave_room_for_others(monkeypatch):
    monkeypatch.setattr(leases, "LEASES_BYTES_MAX", 6 * leases.LEASE_BYTES)
    node = Tenants()

    assert node.write(b"ann", op.txn(then=[op.grant(9)] * 4)) == REFUSED
    assert [node.write(b"ann", op.grant(9, lease=n)) for n in (1, 2, 3, 4)] == [OK] * 3 + [REFUSED]
    assert node.write(b"ann", op.revoke(1)) == node.write(b"ann", op.grant(9)) == OK
    assert node.write(b"bob", op.grant(9)) == OK


def test_a_full_session_table_evicts_from_the_user_with_the_most(monkeypatch):
    monkeypatch.setattr(sessions, "SESSIONS_MAX", 4)
    monkeypatch.setattr(sessions, "EVICTION_BATCH", 1)
    table = sessions.Sessions()
    for number, user in enumerate([b"bob"] + [b"ann"] * 9, 1):
        table.advance(1)
        assert table.open(number, table.open_before_ms, user)

    assert list(filter(table.get, range(11))) == [1, 8, 9, 10]
