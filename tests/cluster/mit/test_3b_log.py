"""MIT 6.5840, lab 3B: log replication. A write stands in for the lab's Start()."""

import time

import pytest

from kvorum import Clerk, op
from tests.cluster.harness.clients import (
    ACKNOWLEDGED,
    REFUSED,
    UNKNOWN,
    Client,
    assert_agreed,
    assert_linearizable,
    get,
    put,
    replicas,
)
from tests.cluster.harness.cluster import SLOW_ELECTIONS
from tests.support.waiting import until

pytestmark = pytest.mark.exhaustive

NOT_ACKNOWLEDGED = {REFUSED, UNKNOWN}
SHORT_S = 1.0
"""The timeout for calls that cannot succeed."""


def append(cluster, text, ids=None, timeout_s=30.0):
    """Append to the shared key with a new clerk, and return the outcome."""
    with Clerk(cluster.endpoints(ids)) as clerk:
        return Client(clerk, timeout_s).append(b"log", text)


@pytest.mark.slow
def test_basic_agree_3b(make_cluster):
    """All nodes apply three commands in order."""
    cluster = make_cluster(3)
    for text in (b"100 ", b"200 ", b"300 "):
        assert append(cluster, text) == ACKNOWLEDGED
    assert_agreed(cluster, b"log", b"100 200 300 ")


def test_rpc_bytes_3b(make_cluster):
    """Each command is sent to each peer only once, with little overhead."""
    cluster = make_cluster(3, **SLOW_ELECTIONS)
    leader = cluster.leader()
    with Clerk(cluster.endpoints()) as clerk:
        clerk.put("warm", "up")
        before = cluster.links.carried(cluster.links.peers())
        term = cluster.term()
        for number in range(10):
            clerk.put(f"{number}", bytes(50_000))
    cluster.caught_up()
    sent = cluster.links.carried(cluster.links.peers())
    assert (cluster.leader(), cluster.term()) == (leader, term), (
        "an election invalidated the measurement"
    )
    total_bytes = sum(sent[name].bytes - before[name].bytes for name in sent)
    assert 1_000_000 <= total_bytes < 1_100_000


def test_follower_failure_3b(make_cluster):
    """Writes commit with one follower isolated, but not with both."""
    cluster = make_cluster(3)
    leader, (first, second) = cluster.leader(), cluster.followers()
    assert append(cluster, b"101 ") == ACKNOWLEDGED
    cluster.isolate(first)
    assert append(cluster, b"102 ", [leader, second]) == ACKNOWLEDGED

    cluster.partition()
    assert append(cluster, b"103 ", [leader], SHORT_S) in NOT_ACKNOWLEDGED
    with Clerk(cluster.endpoints([leader])) as clerk:
        assert Client(clerk, SHORT_S).get(b"log") is None


def test_leader_failure_3b(make_cluster):
    """Writes commit after one leader is isolated, but not once no majority is left."""
    cluster = make_cluster(3)
    first = cluster.leader()
    assert append(cluster, b"101 ") == ACKNOWLEDGED
    cluster.isolate(first)
    rest = [node_id for node_id in cluster.ids if node_id != first]
    assert append(cluster, b"102 ", rest) == ACKNOWLEDGED

    cluster.partition()
    assert append(cluster, b"104 ", timeout_s=SHORT_S) in NOT_ACKNOWLEDGED
    cluster.heal()
    assert get(cluster, b"log") in (b"101 102 ", b"101 102 104 ")


@pytest.mark.slow
def test_fail_agree_3b(make_cluster):
    """A follower that was isolated catches up on everything it missed."""
    cluster = make_cluster(3)
    lagging = cluster.followers()[0]
    rest = [node_id for node_id in cluster.ids if node_id != lagging]
    assert append(cluster, b"101 ") == ACKNOWLEDGED
    cluster.isolate(lagging)
    for text in (b"102 ", b"103 ", b"104 "):
        assert append(cluster, text, rest) == ACKNOWLEDGED

    cluster.heal()
    assert append(cluster, b"105 ") == ACKNOWLEDGED
    assert_agreed(cluster, b"log", b"101 102 103 104 105 ")


def test_fail_no_agree_3b(make_cluster):
    """Nothing commits while three of five nodes are isolated, and writes resume afterwards."""
    cluster = make_cluster(5)
    assert append(cluster, b"10 ") == ACKNOWLEDGED
    leader, followers = cluster.leader(), cluster.followers()
    cluster.isolate(*followers[:3])
    committed = cluster.status(leader).commit_index
    assert append(cluster, b"20 ", [leader, followers[3]], SHORT_S) in NOT_ACKNOWLEDGED
    assert cluster.status(leader).commit_index == committed

    cluster.heal()
    assert append(cluster, b"30 ") == ACKNOWLEDGED
    value = get(cluster, b"log")
    assert value in (b"10 30 ", b"10 20 30 ")
    assert_agreed(cluster, b"log", value)


def test_concurrent_starts_3b(make_cluster):
    """Concurrent writes from several clients all commit within one term."""
    cluster = make_cluster(3, **SLOW_ELECTIONS)
    put(cluster, b"warm", b"up")
    term = cluster.term()
    with Clerk(cluster.endpoints()) as one, Clerk(cluster.endpoints()) as two:
        calls = [one.submit(op.append("log", b"%d " % number)) for number in range(100, 105)]
        calls += [two.submit(op.append("log", b"%d " % number)) for number in range(105, 110)]
        for call in calls:
            call.result(timeout=30)
    value = get(cluster, b"log")
    assert sorted(value.split()) == [b"%d" % number for number in range(100, 110)]
    assert_agreed(cluster, b"log", value)
    assert cluster.term() == term


def test_rejoin_3b(make_cluster):
    """An isolated leader rejoins and discards its uncommitted entries."""
    cluster = make_cluster(3)
    cluster.leader()
    history = []
    with Clerk(cluster.endpoints()) as clerk:
        client = Client(clerk)
        assert client.put(b"log", b"101") == ACKNOWLEDGED
        first = cluster.leader()
        cluster.isolate(first)
        with Clerk(cluster.endpoints([first])) as lost_clerk:
            lost = Client(lost_clerk, SHORT_S)
            assert {lost.put(b"log", b"%d" % number) for number in (102, 104)} <= NOT_ACKNOWLEDGED
        rest = [node_id for node_id in cluster.ids if node_id != first]
        second = cluster.leader(among=rest)
        assert client.put(b"log", b"103") == ACKNOWLEDGED

        cluster.isolate(second)
        assert client.put(b"log", b"105") == ACKNOWLEDGED
        assert client.get(b"log") == b"105"
        cluster.heal()
        assert client.put(b"log", b"106") == ACKNOWLEDGED
        assert client.get(b"log") == b"106"
        history += client.history + lost.history
    assert_agreed(cluster, b"log", b"106")
    assert_linearizable(history)


def test_backup_3b(make_cluster):
    """The leader backtracks quickly over long conflicting logs."""
    cluster = make_cluster(5)
    cluster.leader()
    everyone = set(cluster.ids)
    with Clerk(cluster.endpoints()) as clerk:
        clerk.append("log", "begin ")
        first = cluster.leader()
        second = cluster.followers()[0]
        with Clerk(cluster.endpoints([first])) as lost:
            lost.append("log", "lost ")  # opens its session
            cluster.partition({first, second}, everyone - {first, second})
            waiting = [
                lost.submit(op.append("log", b"-%d " % number, timeout=SHORT_S))
                for number in range(50)
            ]
            for number in range(50):
                clerk.append("log", b"%d " % number, timeout=30)
            until(lambda: all(call.done() for call in waiting))

        third = cluster.leader(among=everyone - {first, second})
        fourth = next(node_id for node_id in cluster.ids if node_id not in (first, second, third))
        cluster.partition({third}, everyone - {third, fourth})
        for number in range(50, 100):
            clerk.append("log", b"%d " % number, timeout=30)
        cluster.heal()
        started = time.monotonic()
        clerk.append("log", "end ", timeout=30)
        cluster.caught_up()
        print(f"{time.monotonic() - started:.2f} s until the logs converged")

    words = get(cluster, b"log").split()
    kept = [word for word in words if not word.startswith(b"-")]
    assert kept == [b"begin", b"lost", *(b"%d" % number for number in range(100)), b"end"]
    assert len(set(words)) == len(words)
    assert len(set(replicas(cluster, b"log").values())) == 1


def test_count_3b(make_cluster):
    """Replication and an idle cluster need few messages."""
    cluster = make_cluster(3, start=False, **SLOW_ELECTIONS)
    cluster.start()
    cluster.leader()
    cluster.caught_up()
    elected = messages(cluster)
    with Clerk(cluster.endpoints()) as clerk:
        clerk.put("warm", "up")
        term, started, before = cluster.term(), time.monotonic(), messages(cluster)
        with clerk.pipeline() as pipeline:
            for number in range(1000):
                pipeline.submit(op.append("log", f"{number} "))
    agreeing_s, agreed = time.monotonic() - started, messages(cluster) - before
    started, before = time.monotonic(), messages(cluster)
    until(lambda: messages(cluster) > before + 40)
    idle_s, idle = time.monotonic() - started, messages(cluster) - before
    assert cluster.term() == term, "an election invalidated the measurement"

    print(f"{elected} to elect, {agreed} for 1000 writes, {idle / idle_s:.0f}/s when idle")
    heartbeats_per_s = 2 * 2 * 20  # two followers, request and response, every 50 ms
    assert agreed < 1000 + heartbeats_per_s * agreeing_s * 2
    assert idle <= heartbeats_per_s * idle_s * 2 + 20


def messages(cluster) -> int:
    """Return the total number of messages sent between nodes."""
    return sum(
        traffic.messages for traffic in cluster.links.carried(cluster.links.peers()).values()
    )
