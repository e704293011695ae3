"""Leases on a real cluster: they end when their client is gone, and not before."""

import pytest

from kvorum import Clerk, LeaseExpired
from tests.cluster.harness.cluster import stays, until

TTL_S = 4.0


def test_a_lease_outlives_the_loss_of_a_majority(make_cluster):
    """S4: its client could not reach a leader meanwhile; when nobody renews it, it ends."""
    cluster = make_cluster(3)
    with Clerk(cluster.endpoints(), timeout=60) as clerk:
        clerk.put("alive", "yes", ttl=TTL_S)
        cluster.kill(1, 2)
        stays(lambda: not cluster.nodes[1].is_running(), 1.5 * TTL_S)

        cluster.start()

        assert clerk.get("alive") == b"yes"
        until(lambda: clerk.get("alive", None) is None, what="the lease ends")


def test_a_lease_lasts_as_long_as_its_clerk(make_cluster):
    """Also over a new leader; the end of the block takes its keys away."""
    cluster = make_cluster(3)
    with Clerk(cluster.endpoints(), timeout=60) as clerk:
        with clerk.lease(TTL_S) as lease:
            clerk.put("worker", "ready", lease=lease)
            cluster.restart(cluster.leader())
            stays(lambda: clerk.get("worker") == b"ready" and not lease.is_lost, 1.5 * TTL_S)
        assert clerk.get("worker", None) is None
        with pytest.raises(LeaseExpired):
            lease.check()
