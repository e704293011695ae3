"""MIT 6.5840, lab 3C: persistence across crashes (SIGKILL) and unreliable networks."""

from random import Random

import pytest

from kvorum import Clerk
from tests.cluster.harness.clients import (
    ACKNOWLEDGED,
    UNKNOWN,
    Client,
    Workload,
    append_in_pipelines,
    append_to_own_key,
    assert_agreed,
    assert_appended,
    assert_linearizable,
    assert_nothing_lost,
    get,
    put_and_append_anywhere,
    replicas,
)
from tests.cluster.harness.links import UNRELIABLE

pytestmark = pytest.mark.exhaustive

SHORT_S = 0.5


@pytest.mark.slow
def test_persist_1_3c(make_cluster):
    """Committed writes survive crashes of all nodes, of the leader and of a follower."""
    cluster = make_cluster(3)
    with Clerk(cluster.endpoints(), timeout=30) as clerk:
        clerk.append("log", "11 ")
        cluster.restart()
        clerk.append("log", "12 ")
        leader = cluster.leader()
        cluster.restart(leader)
        clerk.append("log", "13 ")
        leader = cluster.leader()
        cluster.kill(leader)
        clerk.append("log", "14 ")
        cluster.start(leader)
        cluster.caught_up()
        follower = cluster.followers()[0]
        cluster.kill(follower)
        clerk.append("log", "15 ")
        cluster.start(follower)
    assert_agreed(cluster, b"log", b"11 12 13 14 15 ")


def test_persist_2_3c(make_cluster):
    """Committed writes survive when two of five nodes crash, and then the other three."""
    cluster = make_cluster(5)
    texts = [b"%d " % number for number in range(10, 19)]
    with Clerk(cluster.endpoints(), timeout=30) as clerk:
        for step in range(3):
            first, second, *rest = (cluster.ids * 2)[step : step + 5]
            clerk.append("log", texts[3 * step])
            cluster.kill(first, second)
            clerk.append("log", texts[3 * step + 1])
            cluster.kill(*rest)
            cluster.start(first, second)
            cluster.start(rest[0])
            clerk.append("log", texts[3 * step + 2])
            cluster.start()
    assert_agreed(cluster, b"log", b"".join(texts))


def test_persist_3_3c(make_cluster):
    """A leader and one follower commit a write, crash, and restart one after the other."""
    cluster = make_cluster(3)
    with Clerk(cluster.endpoints(), timeout=30) as clerk:
        clerk.append("log", "101 ")
        leader, (follower, lagging) = cluster.leader(), cluster.followers()
        cluster.isolate(lagging)
        clerk.append("log", "102 ")
        cluster.kill(leader, follower)
        cluster.heal()
        cluster.start(leader)
        clerk.append("log", "103 ")
        cluster.start(follower)
        clerk.append("log", "104 ")
    assert_agreed(cluster, b"log", b"101 102 103 104 ")


def test_figure_8_3c(make_cluster):
    """No committed entry is lost when leaders crash with entries that only a minority has.

    This test is randomized. tests/paper/test_5_4_safety.py follows the figure step by step.
    """
    cluster = make_cluster(5)
    rng = Random(8)
    attempts = []
    for step in range(8):
        leader = cluster.leader()
        with Clerk(cluster.endpoints([leader])) as clerk:
            client = Client(clerk, SHORT_S)
            attempts.append(client.append_own(b"log", b"+%d " % step))
            if rng.random() < 0.5:
                cluster.isolate(leader, *rng.sample(cluster.followers(), 1))
                attempts.append(client.append_own(b"log", b"-%d " % step))
        cluster.kill(leader)
        cluster.heal()
        down = [node_id for node_id in cluster.ids if node_id not in cluster.alive()]
        if len(down) > 2 or rng.random() < 0.3:
            cluster.start(rng.choice(down))
    cluster.start()
    value = get(cluster, b"log")
    known = [attempt for attempt in attempts if attempt.outcome != UNKNOWN]
    late = [[attempt] for attempt in attempts if attempt.outcome == UNKNOWN]
    assert_appended(value, [known, *late])
    assert_agreed(cluster, b"log", value)


def test_unreliable_agree_3c(make_cluster):
    """Pipelined writes commit while messages are dropped, delayed, duplicated and reordered."""
    cluster = make_cluster(5)
    cluster.unreliable(**UNRELIABLE)
    workload = Workload(cluster.endpoints(), 5, append_in_pipelines)
    workload.wait_for(1000)
    workload.stop()
    cluster.unreliable()
    assert_nothing_lost(cluster, workload)


def test_figure_8_unreliable_3c(make_cluster):
    """Leaders are isolated in the middle of writes while messages are heavily reordered."""
    cluster = make_cluster(5)
    cluster.unreliable(drop=0.1, duplicate=0.05, reorder=0.4, reorder_s=0.3)
    rng = Random(9)
    attempts = []
    with Clerk(cluster.endpoints()) as clerk:
        client = Client(clerk)
        for step in range(8):
            client.append_own(b"log", b"+%d " % step)
            leader = cluster.leader()
            with Clerk(cluster.endpoints([leader])) as other:
                lost = Client(other, SHORT_S)
                cluster.isolate(leader, *rng.sample(cluster.followers(), rng.randrange(2)))
                attempts.append(lost.append_own(b"log", b"-%d " % step))
            if rng.random() < 0.5:
                cluster.heal()
        cluster.unreliable()
        assert client.append_own(b"log", b"end").outcome == ACKNOWLEDGED
    value = get(cluster, b"log")
    assert_appended(value, [client.attempts[b"log"], *([attempt] for attempt in attempts)])
    assert_agreed(cluster, b"log", value)


def churn(make_cluster, *, unreliable):
    """Crash, pause and isolate random nodes under load, and check that no write is lost."""
    cluster = make_cluster(5)
    if unreliable:
        cluster.unreliable(**UNRELIABLE)
    rng = Random(int(unreliable))
    own = Workload(cluster.endpoints(), 3, append_to_own_key)
    shared = Workload(cluster.endpoints(), 2, put_and_append_anywhere)
    for _ in range(12):
        node = rng.choice(cluster.ids)
        action = rng.choice(("isolate", "kill", "start", "pause", "heal"))
        if action == "isolate":
            cluster.isolate(node)
        elif action == "kill" and len(cluster.alive()) > 3:
            cluster.kill(node)
        elif action == "pause" and len(cluster.alive()) > 3 and node in cluster.alive():
            cluster.pause(node)
            own.wait_for(10, 0.5, ok=True)
            cluster.resume(node)
        elif action == "start":
            cluster.start()
        else:
            cluster.heal()
        own.wait_for(20, 1.0, ok=True)
    cluster.unreliable()
    cluster.start()
    own.wait_for(20)
    own.stop()
    assert_linearizable(shared.stop())
    assert_nothing_lost(cluster, own)
    assert len(set(replicas(cluster, b"shared/0").values())) == 1


def test_reliable_churn_3c(make_cluster):
    churn(make_cluster, unreliable=False)


def test_unreliable_churn_3c(make_cluster):
    churn(make_cluster, unreliable=True)
