"""MIT 6.5840, lab 4A: the replicated state machine. Appends stand in for increments."""

import time

import pytest

from kvorum import Clerk, op
from kvorum.messages.client import LINEARIZABLE, WriteResponse
from tests.cluster.harness.clients import (
    ACKNOWLEDGED,
    Client,
    Workload,
    append_to_own_key,
    assert_agreed,
    assert_nothing_lost,
    fails,
    get,
    put,
    replicas,
)
from tests.cluster.harness.cluster import resident_bytes
from tests.cluster.harness.raw_clerk import RawClerk
from tests.support.waiting import until

pytestmark = pytest.mark.exhaustive


def increment(clerk, times=1):
    for _ in range(times):
        clerk.append("count", "+", timeout=30)


def test_basic_4a(make_cluster):
    """Every node applies ten increments."""
    cluster = make_cluster(3)
    cluster.leader()
    with Clerk(cluster.endpoints()) as clerk:
        increment(clerk, 10)
    assert_agreed(cluster, b"count", b"+" * 10)


def test_concurrent_4a(make_cluster):
    """Fifty concurrent increments are each applied exactly once."""
    cluster = make_cluster(3)
    cluster.leader()
    with Clerk(cluster.endpoints()) as clerk:
        calls = [clerk.submit(op.append("count", "+", timeout=30)) for _ in range(50)]
        for call in calls:
            call.result()
    assert_agreed(cluster, b"count", b"+" * 50)


def test_leader_failure_4a(make_cluster):
    """The majority continues without an isolated leader, which catches up afterwards."""
    cluster = make_cluster(3)
    cluster.leader()
    with Clerk(cluster.endpoints()) as clerk:
        increment(clerk)
        leader = cluster.leader()
        cluster.isolate(leader)
        rest = [node_id for node_id in cluster.ids if node_id != leader]
        cluster.leader(among=rest)
        increment(clerk)
        assert_agreed(cluster, b"count", b"++", *rest)
        cluster.heal()
    assert_agreed(cluster, b"count", b"++")


def test_leader_partition_4a(make_cluster):
    """An isolated leader commits no writes and serves no linearizable reads."""
    cluster = make_cluster(3)
    cluster.leader()
    with Clerk(cluster.endpoints()) as clerk:
        increment(clerk)

        def session_at_leader():
            raw = RawClerk(cluster.nodes[cluster.leader()].endpoint, timeout_s=2.0)
            return raw if raw.open_session() else raw.close()

        raw = until(session_at_leader)
        leader = next(
            node_id for node_id in cluster.ids if cluster.nodes[node_id].endpoint == raw.endpoint
        )
        with raw:
            cluster.isolate(leader)
            assert not isinstance(raw.put(1, b"lost", b"1"), WriteResponse)
            assert raw.read(b"count", consistency=LINEARIZABLE) is None
            cluster.leader(among=[node_id for node_id in cluster.ids if node_id != leader])
            increment(clerk, 10)
            assert not isinstance(raw.receive(timeout_s=0), WriteResponse)
            cluster.heal()
    assert_agreed(cluster, b"count", b"+" * 11)


def test_restart_replay_4a(make_cluster):
    """After all nodes are killed, replaying the log applies each write exactly once."""
    cluster = make_cluster(3)
    cluster.leader()
    with Clerk(cluster.endpoints()) as clerk:
        increment(clerk, 100)
        cluster.restart()
        assert_agreed(cluster, b"count", b"+" * 100)
        increment(clerk)
    assert_agreed(cluster, b"count", b"+" * 101)


def test_shutdown_4a(make_cluster):
    """Calls that are pending when the cluster is killed fail at their deadline."""
    cluster = make_cluster(3)
    cluster.leader()
    with Clerk(cluster.endpoints()) as clerk:
        increment(clerk)
        cluster.partition()
        started = time.monotonic()
        writes = [clerk.submit(op.append("count", "+", timeout=2.0)) for _ in range(10)]
        read = clerk.submit(op.get("count", timeout=2.0))
        cluster.kill()
        assert all(fails(call.result) for call in writes)
        assert fails(read.result)
        assert time.monotonic() - started < 10


def test_restart_submit_4a(make_cluster):
    """Commands sent after a restart are not mistaken for earlier ones, or vice versa."""
    cluster = make_cluster(3)
    cluster.leader()
    with Clerk(cluster.endpoints()) as clerk:
        for turn in range(3):
            increment(clerk, 10)
            cluster.restart()
            with Clerk(cluster.endpoints()) as other:
                increment(other, 10)
            assert get(cluster, b"count") == b"+" * 20 * (turn + 1)
    assert_agreed(cluster, b"count", b"+" * 60)


def test_snapshot_4c(make_cluster):
    """The flushed state and the truncated log together restore everything after a kill."""
    cluster = make_cluster(3, flush_ms=50, log_trailing_entries=0)
    cluster.leader()
    with Clerk(cluster.endpoints()) as clerk:
        increment(clerk, 100)

        def is_truncated() -> bool:
            # Only a flush truncates the log, and the last one may have found a follower lagging.
            clerk.put("flush", "", timeout=30)
            return all(status.truncated_index > 90 for status in cluster.statuses().values())

        until(is_truncated)
        cluster.restart()
        increment(clerk)
    assert_agreed(cluster, b"count", b"+" * 101)


def test_mem_put_many_clients_reliable(make_cluster):
    """From lab 2: a node's memory does not grow with the total size of the writes."""
    cluster = make_cluster(3, flush_ms=100, log_trailing_entries=10, flush_bytes=4_194_304)
    value = bytes(100_000)

    def put_long(client: Client, number: int, _) -> None:
        assert client.put(b"long/%d" % (number % 5), value) == ACKNOWLEDGED
        client.history.clear()

    workload = Workload(cluster.endpoints(), 10, put_long)
    workload.wait_for(300)
    early = max(resident_bytes(cluster.nodes[node_id].pid) for node_id in cluster.ids)
    workload.wait_for(900)
    late = max(resident_bytes(cluster.nodes[node_id].pid) for node_id in cluster.ids)
    workload.stop()
    print(f"RSS {early >> 20} MiB after 300 puts of 100 kB, {late >> 20} MiB after 1200")
    assert late < early + 60_000_000, "memory grew with the 90 MB that were written"


def test_unreliable_net(make_cluster):
    """From lab 2: reported outcomes stay correct when responses are lost."""
    cluster = make_cluster(3)
    cluster.links.set(cluster.links.clients(), drop=0.2, reset_s=0.3)
    workload = Workload(cluster.endpoints(), 3, append_to_own_key, timeout_s=0.3)
    workload.wait_for(200)
    workload.stop()
    cluster.links.set(cluster.links.clients())
    assert_nothing_lost(cluster, workload)
    assert put(cluster, b"own/0", b"") == ACKNOWLEDGED
    assert set(replicas(cluster, b"own/0").values()) == {b""}
