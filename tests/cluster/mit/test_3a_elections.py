"""MIT 6.5840, lab 3A: elections."""

from random import Random

import pytest

from tests.cluster.harness.clients import ACKNOWLEDGED, assert_agreed, put
from tests.cluster.harness.cluster import SLOW_ELECTIONS
from tests.support.waiting import pause, stays, until

pytestmark = pytest.mark.exhaustive

OBSERVE_S = 1.0
"""How long to watch for something that must not happen: over three default election timeouts."""


@pytest.mark.slow
def test_initial_election_3a(make_cluster):
    """One leader is elected, and neither leader nor term changes without a failure."""
    cluster = make_cluster(3, **SLOW_ELECTIONS)
    leader = cluster.leader()
    until(lambda: {status.leader for status in cluster.statuses().values()} == {leader})
    term = cluster.term()
    assert term >= 1

    stays(lambda: cluster.leader() == leader and cluster.term() == term, OBSERVE_S)


@pytest.mark.slow
def test_re_election_3a(make_cluster):
    """An isolated leader is replaced and rejoins as a follower. A minority elects no leader."""
    cluster = make_cluster(3)
    first = cluster.leader()
    cluster.isolate(first)
    second = cluster.leader(among=[node_id for node_id in cluster.ids if node_id != first])
    assert second != first

    cluster.heal()
    until(lambda: cluster.status(first).role == "follower")
    leader = cluster.leader()

    cluster.isolate(leader, cluster.followers()[0])
    until(lambda: not anyone_is_leader(cluster), what="a leader without a majority steps down")
    stays(lambda: not anyone_is_leader(cluster), OBSERVE_S)

    cluster.partition(cluster.ids[:2])
    cluster.leader(among=cluster.ids[:2])
    cluster.heal()
    cluster.leader()


def test_many_elections_3a(make_cluster):
    """Seven nodes elect a leader in each of ten rounds in which three are isolated."""
    cluster = make_cluster(7)
    cluster.leader()
    rng = Random(7)
    for _ in range(10):
        lagging = rng.sample(cluster.ids, 3)
        cluster.isolate(*lagging)
        cluster.leader(among=[node_id for node_id in cluster.ids if node_id not in lagging])
    cluster.heal()
    cluster.leader()
    assert put(cluster, b"key", b"value") == ACKNOWLEDGED
    assert_agreed(cluster, b"key", b"value")


def anyone_is_leader(cluster) -> bool:
    """Return whether any node considers itself the leader."""
    return any(status.role == "leader" for status in cluster.statuses().values())


def test_a_resumed_follower_reads_heartbeats_before_campaigning(make_cluster):
    """Otherwise a follower stalled by a busy machine would depose a healthy leader."""
    cluster = make_cluster(3)
    leader = cluster.leader()
    follower = cluster.followers()[0]
    put(cluster, b"key", b"value")
    campaigns = cluster.log_file(follower).read_text().count("candidate")

    for _ in range(5):
        cluster.pause(follower)
        pause(0.4)
        cluster.resume(follower)
        cluster.caught_up()

    assert cluster.leader() == leader
    assert cluster.log_file(follower).read_text().count("candidate") == campaigns
