"""Tests long writes and reads, which pause regularly so that the node can do other work."""

from copy import copy
from itertools import count

import pytest

from kvorum import Compacted, KvorumError, NoSuchSpace, op
from kvorum.kv.clerk.op.admin import compact
from kvorum.kv.clerk.op.requests import read_changes
from kvorum.kv.commands import decode_result, encode
from kvorum.kv.commands.command import complete, execute
from kvorum.kv.region import scheduler
from kvorum.kv.region.region import ACTIVE_TIMER_MS
from kvorum.kv.state import budget, leases
from kvorum.messages.client import STALE, ReadRequest, StatusRequest
from kvorum.messages.client_codec import encode as encode_message
from kvorum.messages.errors import ErrorCode
from kvorum.messages.local import (
    Applied,
    Committed,
    FlushFailed,
    FlushReason,
    LogStatusRequest,
    StateInstalled,
)
from kvorum.messages.meta import decode_meta
from kvorum.messages.peer import SYSTEM_REGION
from tests.kv.conftest import FOLLOWER, LEADER, Node, rows_of, values_of
from tests.kv.direct import SLICED_LIMITS, Call, DirectCluster

KEYS = 12
LONG = op.txn(then=[op.append("log", "x"), op.delete_prefix("k"), op.append("log", "y")])
REJECTED = op.txn(then=[LONG, op.put("k001", "new", ttl=9), op.put("k", "", lease=99)])
SORT = op.sort("k", by="version", keys_only=True, consistency="stale")


def filled_cluster():
    """Return a cluster with KEYS leased keys on disk, and the key "log" in its memtable."""
    cluster = DirectCluster()
    cluster.fill(KEYS, lease=cluster.call(op.grant(3_600)))
    cluster.flush()
    cluster.call(op.append("log", "w"))
    return cluster


@pytest.fixture
def cluster():
    return filled_cluster()


def start(cluster, request):
    """Submit a write, and run until it has made its first uncommitted change."""
    last, call = cluster.node.store.last, cluster.submit(request)
    cluster.run_until(lambda: cluster.node.store.last != last)
    assert cluster.node.region.applier.is_mid_entry
    return call


def read_now(node, request):
    """Execute a read against the node's current state, without running its event loop."""
    view = node.machine.read_view(None)
    result = complete(execute(request.command, view))
    return request.returns(decode_result(encode(request.command), result))


def restart(cluster, disk):
    """Start a node from a disk, and let it apply the rest of the log."""
    node = Node(FOLLOWER, SLICED_LIMITS, disk=disk)
    applied = node.machine.applied_index
    node.server.on_raft(Committed(SYSTEM_REGION, applied + 1, tuple(cluster.log[applied:])))
    node.finish()
    return node


def state_of(node):
    return node.machine.meta(), rows_of(node.store)


# Long commands


@pytest.mark.parametrize("write", [LONG, REJECTED], ids=["committed", "rolled back"])
def test_readers_see_none_of_a_long_command_until_it_commits(cluster, write):
    node, revision = cluster.node, cluster.node.machine.revision
    requests = [op.sort(), op.count(), op.get("log"), read_changes(after=1), op.time_to_live(1)]
    requests += [op.page(revision=2), op.count(revision=2), op.sort(reverse=True)]

    def observe():
        results = [read_now(node, request) for request in requests]
        return [result.keys if type(result) is op.LeaseInfo else result for result in results]

    before, call, slices = observe(), start(cluster, write), 0
    while call.outcome is None and node.machine.revision == revision:
        assert observe() == before
        cluster.turn()
        slices += 1

    assert slices > 3
    assert (observe() == before) is (write is REJECTED)


def test_a_rollback_undoes_every_slice(cluster):
    before = rows_of(cluster.node.store)

    with pytest.raises(KvorumError, match="lease"):
        cluster.call(REJECTED)

    assert rows_of(cluster.node.store) == before
    assert cluster.call(op.revoke(1))
    assert cluster.call(op.count()) == 1


def test_only_writes_and_linearizable_reads_wait_for_a_long_command(cluster):
    cluster.call(op.txn(then=[op.put(f"k{number}", "") for number in range(200)]))
    revision = cluster.call(op.put("other", ""), "other")
    long = start(cluster, LONG)
    write = cluster.submit(op.put("k000", "later"), "other")
    linearizable = cluster.submit(op.get("log"), "reader")
    watch = cluster.watch(read_changes(after=revision), "watcher")

    cluster.run_until(lambda: cluster.node.region.reads.waiting)
    cluster.turn()  # the linearizable read now has its read index

    assert cluster.call(op.get("log", consistency="stale"), "stale") == b"w"
    assert cluster.call(op.get("log", revision=2, consistency="stale"), "stale") == b""
    assert cluster.call(op.get("log", revision=2), "historical") == b""
    assert cluster.call(op.count("k0", revision=2), "historical") == KEYS
    assert (
        cluster.next_revision(cluster.watch(read_changes(after=revision - 1), "stale")) == revision
    )
    cluster.node.server.on_frame(b"stale", encode_message(StatusRequest(7)))
    assert LogStatusRequest in map(type, cluster.node.server.turn(cluster.node.now_ms).to_raft)

    assert [call.outcome for call in (long, write, linearizable)] == [None] * 3
    assert not watch.stream.batches
    assert cluster.wait(linearizable) == b"wxy"
    assert cluster.wait(write) == revision + 2
    cluster.run_until(lambda: watch.stream.position[0] > revision)


def test_raft_is_not_told_that_a_paused_entry_is_applied(cluster):
    node, index = cluster.node, len(cluster.log)
    cluster.node.now_ms += ACTIVE_TIMER_MS
    start(cluster, LONG)
    reports = []

    while node.region.applier.has_work:
        assert node.machine.applied_index == index
        node.now_ms += ACTIVE_TIMER_MS
        reports = [each for each in node.server.turn(node.now_ms).to_raft if type(each) is Applied]

    assert reports == [Applied(SYSTEM_REGION, index + 1)]


def test_a_flush_waits_for_the_end_of_the_entry(cluster):
    call = start(cluster, LONG)

    cluster.node.region.request_flush(FlushReason.AGE)

    assert not cluster.node.durable.is_flushing
    cluster.wait(call)
    assert cluster.node.durable.is_flushing


@pytest.mark.exhaustive
@pytest.mark.parametrize("write", [LONG, REJECTED], ids=["committed", "rolled back"])
@pytest.mark.parametrize("event", ["flushed", "flush failed", "deposed"])
def test_an_interruption_at_any_slice_changes_nothing_and_a_crash_recovers(write, event):
    for slices in count():
        cluster = filled_cluster()
        node = cluster.node
        node.region.request_flush(FlushReason.AGE)
        call = start(cluster, write)
        for _ in range(slices):
            cluster.turn()
        if not node.region.applier.is_mid_entry:
            break
        if event == "flush failed":
            node.server.on_state_writer(FlushFailed(SYSTEM_REGION))
        elif event == "flushed":
            cluster.flush()
        else:
            node.server.on_raft(FOLLOWER)
            node.server.on_raft(LEADER)
        crashed = copy(node.disk)

        cluster.run_until(lambda call=call: call.outcome)

        assert node.store.get(b"log") == (b"wxy" if write is LONG else b"w")
        assert state_of(restart(cluster, crashed)) == state_of(node)
        cluster.flush()
        node.disk.verify()
        assert state_of(restart(cluster, node.disk)) == state_of(node)
    assert slices > 3


def test_a_snapshot_replaces_a_paused_command_and_clients_retry_their_paused_reads(cluster):
    disk = copy(cluster.node.disk)
    cluster.call(LONG)
    cluster.call(op.put("k", "later"))
    cluster.flush()
    behind = Node(FOLLOWER, SLICED_LIMITS, disk=disk)
    applied = behind.machine.applied_index
    behind.server.on_raft(Committed(SYSTEM_REGION, applied + 1, tuple(cluster.log[applied:-1])))
    while b"k000" in values_of(behind.store):
        behind.turn()
    assert behind.send(b"reader", ReadRequest(7, STALE, (encode(SORT.command),))) == []
    assert behind.region.applier.is_mid_entry

    disk.install(cluster.node.disk.durable._replace(installed=True))
    behind.server.on_state_writer(StateInstalled(SYSTEM_REGION, len(cluster.log)))

    assert [reply.code for _, reply in behind.turn()] == [ErrorCode.OVERLOADED]
    assert not behind.server.needs_turn
    assert state_of(behind) == state_of(cluster.node)


# Long reads


def pause(cluster, request):
    """Submit a long read, and run the cluster until the server has paused it."""
    call = cluster.submit(request, "reader")
    cluster.run_until(lambda: cluster.node.region.reads.paused)
    return call


def test_a_paused_read_returns_and_reports_the_revision_at_which_it_started(cluster):
    """A watch that starts after the reported revision must not miss the write."""
    keys = cluster.fill(150)
    call = pause(cluster, op.with_revision(SORT))

    revision = cluster.call(op.put("k149+", ""))
    cluster.flush()

    assert call.outcome is None
    read_revision, items = cluster.wait(call)
    assert (read_revision, sorted(item.key for item in items)) == (revision - 1, keys)


def test_a_paused_read_only_transaction_reads_one_revision(cluster):
    cluster.fill(150)
    reads = op.txn(then=[SORT, op.get("log"), op.count("log")], consistency="stale")
    call = pause(cluster, op.with_revision(reads))

    revision = cluster.call(op.with_revision(op.delete("log"))).revision
    cluster.flush()

    assert call.outcome is None
    read_revision, transaction = cluster.wait(call)
    assert (read_revision, transaction.results[1:]) == (revision - 1, [b"w", 1])


def test_a_paused_read_fails_if_its_revision_is_compacted(cluster):
    cluster.fill(150)
    revision = cluster.node.machine.revision
    at_revision = SORT.command._replace(revision=revision)  # type: ignore[attr-defined]
    call = pause(cluster, SORT._replace(command=at_revision))

    cluster.call(compact(cluster.call(op.put("other", ""))))

    with pytest.raises(Compacted):
        cluster.wait(call)


def test_a_paused_scan_of_the_current_state_starts_again_after_a_compaction(cluster):
    cluster.fill(150)
    call = pause(cluster, SORT)

    cluster.call(compact(cluster.call(op.put("k999", ""))))

    assert len(cluster.wait(call)) == 151


def test_a_paused_read_fails_if_its_space_is_dropped_and_recreated(cluster):
    cluster.call(op.create_space("jobs"))
    cluster.call(op.in_space("jobs", op.put_many({f"k{number}": "" for number in range(150)})))
    call = pause(cluster, op.in_space("jobs", SORT))

    cluster.call(op.txn(then=[op.drop_space("jobs"), op.create_space("jobs")]))

    with pytest.raises(NoSuchSpace):
        cluster.wait(call)


def test_clients_take_turns_with_their_long_reads(cluster):
    cluster.fill(100)
    greedy = [cluster.submit(SORT, "greedy") for _ in range(5)]
    cluster.run_until(lambda: cluster.node.region.reads.paused == len(greedy))

    cluster.call(SORT, "modest")

    assert [call.outcome for call in greedy] == [None] * len(greedy)


def test_long_reads_beyond_the_limit_are_retried(cluster, monkeypatch):
    monkeypatch.setattr(scheduler, "PAUSED_PER_CLIENT_MAX", 2)
    calls = [cluster.submit(SORT) for _ in range(5)]

    while any(call.outcome is None for call in calls):
        assert cluster.node.region.reads.paused <= 2
        cluster.turn()

    assert [len(call.result) for call in calls] == [KEYS] * len(calls)


@pytest.mark.parametrize("request_", [LONG, SORT], ids=["write", "read"])
def test_a_long_request_outlasts_the_clients_default_timeout(request_):
    cluster = DirectCluster()
    cluster.fill(200)
    cluster.turn_ms, started_ms = 50, cluster.node.now_ms

    cluster.wait(cluster.submit(request_, idle_timeout_s=0.7))

    assert cluster.node.now_ms - started_ms > 1_400


# Leases

TTL_S = 1
SLOW = op.txn(then=[op.increment(f"s{number}") for number in range(40)])
"""A transaction that takes about two lease TTLs to apply, at 50 ms per turn."""


@pytest.mark.parametrize("busy_clients", [1, 4])
def test_under_continuous_long_commands_only_dead_clients_lose_their_leases(
    monkeypatch, busy_clients
):
    monkeypatch.setattr(budget, "ENTRY_STEPS_MAX", 30)  # so that SLOW exceeds it
    cluster = DirectCluster()
    alive, dead = (cluster.call(op.grant(TTL_S)) for _ in range(2))
    cluster.turn_ms = 50
    busy: dict[str, Call | None] = {f"busy{number}": None for number in range(busy_clients)}
    renewal, renewals = None, 0
    logged_renewal = op.keep_alive(alive)._replace(consistency=None)

    while renewals < 10:
        for name, call in busy.items():
            if call is None or call.outcome:
                busy[name] = cluster.submit(SLOW, name)
        if renewal is None or renewal.outcome:
            assert renewal is None or renewal.result == [True]
            cluster.run_until(lambda: cluster.node.region.applier.has_work)
            renewal, renewals = cluster.submit(logged_renewal), renewals + 1
        cluster.turn()

    assert cluster.node.machine.leases.get(dead) is None


def test_leases_expire_on_time_again_after_the_grace_period(cluster):
    cluster.turn_ms = 50
    cluster.call(SLOW)
    resumed_ms = cluster.node.now_ms
    cluster.run_until(lambda: cluster.node.now_ms > resumed_ms + 5 * 1_000 * TTL_S)

    lease, granted_ms = cluster.call(op.grant(TTL_S)), cluster.node.now_ms
    cluster.run_until(lambda: cluster.node.machine.leases.get(lease) is None)

    assert cluster.node.now_ms - granted_ms <= 1_000 * TTL_S + 5 * cluster.turn_ms


def test_renewals_survive_a_restart_whether_or_not_their_rows_were_written(cluster, monkeypatch):
    monkeypatch.setattr(leases, "UNSAVED_RENEWALS_MAX", 2)
    granted = [cluster.call(op.grant(60)) for _ in range(5)]
    cluster.turn_ms = 50
    unsaved = []
    for lease in granted:
        cluster.call(op.keep_alive(lease))
        cluster.flush()

        restarted = restart(cluster, cluster.node.disk).machine
        for each in granted:
            assert restarted.leases.get(each) == cluster.node.machine.leases.get(each)
        unsaved.append(len(decode_meta(restarted.meta()).leases[2]))

    assert unsaved == [1, 2, 0, 1, 2]
