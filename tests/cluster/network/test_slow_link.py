"""A follower behind a link with little bandwidth."""

import os

import pytest

from kvorum import Clerk
from tests.cluster.harness.cluster import SLOW_ELECTIONS
from tests.cluster.harness.generic import TRAILING
from tests.cluster.harness.lagging import INSTALLED, Writer, write_until_truncated
from tests.cluster.harness.links import peer_link
from tests.support.waiting import DEADLINE_S, until

pytestmark = pytest.mark.slow

VALUES, VALUE_BYTES = 100, 100_000


def test_a_snapshot_is_sent_about_once(make_cluster):
    cluster = make_cluster(log_trailing_entries=TRAILING, **SLOW_ELECTIONS)
    lagging, _ = cluster.followers()
    links = [peer_link(node, lagging) for node in cluster.ids if node != lagging]

    def sent_bytes() -> int:
        return sum(traffic.bytes for traffic in cluster.links.carried(links).values())

    cluster.kill(lagging)
    with Clerk(cluster.endpoints(), timeout=DEADLINE_S) as db, Writer(cluster) as writer:
        for number in range(VALUES):
            db.put(f"key{number}", os.urandom(VALUE_BYTES))
        filled_at = cluster.status(cluster.leader()).applied_index
        write_until_truncated(cluster, writer, lagging, filled_at)
    cluster.links.set(links, bytes_per_s=2_000_000)
    before = sent_bytes()

    cluster.start(lagging)

    until(lambda: cluster.has_logged(lagging, INSTALLED))
    cluster.caught_up(lagging)
    assert 1 <= (sent_bytes() - before) / (VALUES * VALUE_BYTES) <= 1.25
