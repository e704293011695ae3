"""Watches under node kills, partitions, restarts and compaction."""

from contextlib import ExitStack

import pytest

from kvorum import Clerk
from kvorum.sim.invariants.watches import check_watch
from tests.cluster.coordination.watchers import Watcher, Writer, poll_nodes, poll_with_clerk
from tests.cluster.harness.generic import SNAPSHOTS
from tests.cluster.harness.lagging import INSTALLED
from tests.support.waiting import until

pytestmark = pytest.mark.slow

NODES = 5
WRITES = 100
"""Writes per phase: enough that a node that was offline needs a snapshot."""


@pytest.mark.exhaustive
def test_watchers_receive_every_event_once_and_in_order(make_cluster):
    """The watch invariants hold on every node and through a clerk, even for a slow watcher."""
    cluster = make_cluster(NODES, **SNAPSHOTS)
    with ExitStack() as stack:
        clerk = stack.enter_context(Clerk(cluster.endpoints(), timeout=60))
        clerk.put("ready", "")
        pollers = [
            stack.enter_context(poll_nodes(cluster.endpoints(), node)) for node in range(NODES)
        ]
        watchers = [stack.enter_context(Watcher(poll)) for poll in pollers]
        watchers.append(stack.enter_context(Watcher(poll_with_clerk(clerk), deletes=False)))
        writer = stack.enter_context(Writer(cluster.endpoints()))

        def advance(*, without: Watcher | None = None) -> None:
            """Wait for more writes, and for the watchers to receive them."""
            goal = writer.revision + WRITES
            until(lambda: writer.revision >= goal, what=f"{WRITES} writes")
            revision = writer.revision
            until(
                lambda: all(
                    watcher.revision >= revision or watcher.failure or watcher is without
                    for watcher in watchers
                ),
                what=f"revision {revision}: {[watcher.revision for watcher in watchers]}",
            )

        for node in cluster.leader(), cluster.followers()[0]:
            cluster.kill(node)
            advance()
            cluster.start(node)
            cluster.isolate(cluster.leader())
            advance()
            clerk.admin.compact(writer.revision - WRITES)
            cluster.heal()

        slow = watchers[0]
        slow.is_reading.clear()
        advance(without=slow)
        clerk.admin.compact(writer.revision)
        probes = [
            stack.enter_context(poll_nodes([endpoint], 0)) for endpoint in cluster.endpoints()
        ]
        until(
            lambda: all(isinstance(poll(slow.next_request()), int) for poll in probes),
            what="all nodes apply the compaction",
        )
        restarts = len(slow.reports)
        slow.is_reading.set()
        advance()

    assert slow.reports[restarts:], "the slow watcher must be told about the compaction"
    assert any(cluster.has_logged(node, INSTALLED) for node in cluster.ids)
    for watcher in watchers:
        for report in watcher.reports:
            check_watch(report, writer.written, report.after)
