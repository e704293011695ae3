"""Watches while nodes are killed, cut off and restarted, and the past is forgotten (W1 to W5)."""

from contextlib import ExitStack

from kvorum import Clerk
from kvorum.sim.invariants.watches import check_watch
from tests.cluster.coordination.watchers import Watcher, Writer, asking_clerk, asking_nodes
from tests.cluster.harness.cluster import until
from tests.cluster.harness.generic import SNAPSHOTS
from tests.cluster.harness.lagging import INSTALLED

NODES = 5
WRITES = 100
"""In each phase, so that a node that was away needs a snapshot."""


def test_watchers_hear_every_event_once_and_in_order(make_cluster):
    """The nine laws hold at each node and through a clerk; a slow watcher is told of its gap."""
    cluster = make_cluster(NODES, **SNAPSHOTS)
    with ExitStack() as stack:
        clerk = stack.enter_context(Clerk(cluster.endpoints(), timeout=60))
        clerk.put("ready", "")
        asks = [
            stack.enter_context(asking_nodes(cluster.endpoints(), node)) for node in range(NODES)
        ]
        watchers = [stack.enter_context(Watcher(ask)) for ask in asks]
        watchers.append(stack.enter_context(Watcher(asking_clerk(clerk), deletes=False)))
        writer = stack.enter_context(Writer(cluster.endpoints()))

        def go_on(*, without: Watcher | None = None) -> None:
            """Wait for some writes, and until they are heard."""
            goal = writer.revision + WRITES
            until(lambda: writer.revision >= goal, what=f"{WRITES} writes")
            revision = writer.revision
            until(
                lambda: all(
                    watcher.revision >= revision or watcher.failure or watcher is without
                    for watcher in watchers
                ),
                what=f"{revision} is heard: {[watcher.revision for watcher in watchers]}",
            )

        for node in cluster.leader(), cluster.followers()[0]:
            cluster.kill(node)
            go_on()
            cluster.start(node)
            cluster.cut_off(cluster.leader())
            go_on()
            clerk.admin.compact(writer.revision - WRITES)
            cluster.heal()

        slow = watchers[0]
        slow.is_reading.clear()
        go_on(without=slow)
        clerk.admin.compact(writer.revision)
        last = max(status.commit_index for status in cluster.statuses().values())
        until(
            lambda: all(status.applied_index >= last for status in cluster.statuses().values()),
            what="all nodes have forgotten it",
        )
        slow.is_reading.set()
        go_on()

    assert slow.reports[1:], "it was too slow, and knows it"
    assert any(cluster.has_logged(node, INSTALLED) for node in cluster.ids)
    for watcher in watchers:
        for report in watcher.reports:
            check_watch(report, writer.written, report.after)
