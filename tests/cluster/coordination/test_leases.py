"""Leases on a real cluster expire when their client is gone, and not before."""

import pytest

from kvorum import Clerk, LeaseExpired, op
from tests.support.waiting import stays, until

pytestmark = pytest.mark.exhaustive

TTL_S = 4.0


def test_leases_and_ttls_survive_a_loss_of_quorum(make_cluster):
    """Time without a leader does not count, because clients cannot renew anything then."""
    cluster = make_cluster(3)
    with Clerk(cluster.endpoints(), timeout=60) as clerk:
        clerk.put("leased", "yes", lease=clerk.call(op.grant(TTL_S)))
        clerk.put("with ttl", "yes", ttl=TTL_S)
        cluster.kill(1, 2)
        stays(lambda: not cluster.nodes[1].is_running(), 1.5 * TTL_S)

        cluster.start()

        assert clerk.get("leased") == clerk.get("with ttl") == b"yes"
        until(lambda: clerk.get("leased", None) is None, what="the lease expires")
        until(lambda: clerk.get("with ttl", None) is None, what="the TTL expires")


@pytest.mark.slow
def test_a_kept_alive_lease_survives_a_leader_change(make_cluster):
    """Leaving the `with` block revokes the lease and deletes its keys."""
    cluster = make_cluster(3)
    with Clerk(cluster.endpoints(), timeout=60) as clerk:
        with clerk.lease(TTL_S) as lease:
            clerk.put("worker", "ready", lease=lease)
            cluster.restart(cluster.leader())
            stays(lambda: clerk.get("worker") == b"ready" and not lease.is_lost, 1.5 * TTL_S)
        assert clerk.get("worker", None) is None
        with pytest.raises(LeaseExpired):
            lease.check()
