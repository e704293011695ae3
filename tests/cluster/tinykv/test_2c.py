"""TinyKV, part 2C of test_raftstore: snapshots and log truncation.

The other tests of this part inject the same faults as MIT's lab 4C, so they are in
tests/cluster/mit/test_4c_snapshots.py.
"""

import pytest

from kvorum import Clerk
from tests.cluster.harness.clients import ACKNOWLEDGED, assert_agreed, get, put
from tests.cluster.harness.generic import SNAPSHOTS, assert_log_is_short
from tests.cluster.harness.lagging import INSTALLED
from tests.support.waiting import until

pytestmark = pytest.mark.exhaustive


def test_one_snapshot_2c(make_cluster):
    """An isolated store catches up from a snapshot, which survives a restart."""
    cluster = make_cluster(3, **SNAPSHOTS)
    leader, (lagging, other) = cluster.leader(), cluster.followers()
    rest = [leader, other]
    assert put(cluster, b"k1", b"v1") == ACKNOWLEDGED
    assert put(cluster, b"gone", b"there") == ACKNOWLEDGED
    assert_agreed(cluster, b"k1", b"v1")
    cluster.isolate(lagging)
    last_index = cluster.status(lagging).last_index
    with Clerk(cluster.endpoints(rest), timeout=30) as clerk:
        for number in range(500):
            clerk.put(f"{number % 50}", f"{number}")
        clerk.put("k1", "v2")
        clerk.put("gone", "")
    until(
        lambda: (
            min(status.truncated_index for status in cluster.statuses(rest).values()) > last_index
        )
    )

    cluster.heal()
    assert_agreed(cluster, b"k1", b"v2")
    assert_agreed(cluster, b"gone", b"")
    assert_agreed(cluster, b"49", b"499")
    assert cluster.has_logged(lagging, INSTALLED)

    cluster.restart(lagging)
    assert_agreed(cluster, b"k1", b"v2")
    assert_log_is_short(cluster)
    assert get(cluster, b"k1") == b"v2"
