"""GenericTest from the MIT labs and TinyKV: clients run while nodes and the network fail.

Each client appends to its own key, or all clients share a few keys. Meanwhile the network may drop,
delay or partition, all nodes may be killed, and nodes may be removed and rejoin with empty disks.
Afterwards, each acknowledged append must appear exactly once and the history must be linearizable.
"""

import shutil
from random import Random
from typing import Any

from kvorum import Clerk
from kvorum.actors.clerk.poller import latest_members, poll_once
from kvorum.kv.clerk.op.admin import remove_member, transfer_leadership
from tests.cluster.conftest import MakeCluster
from tests.cluster.harness.clients import (
    TIMEOUT_S,
    Workload,
    append_to_own_key,
    assert_linearizable,
    assert_nothing_lost,
    own_key,
    put_and_append_anywhere,
    replicas,
)
from tests.cluster.harness.cluster import Cluster
from tests.cluster.harness.links import UNRELIABLE
from tests.support.waiting import until

TRAILING = 20
SNAPSHOTS: dict[str, Any] = {
    "log_trailing_entries": TRAILING,
    "log_behind_bytes_max": 0,
    "flush_ms": 50,
}
"""Settings that keep almost no log, so that a lagging node needs a snapshot."""

PARTITION_S_MAX = 1.0
"""How long to keep a partition in which clients make no progress."""


class MemberChanges:
    """Performs membership changes and waits for them to complete."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster

    def voters(self) -> set[int]:
        """Return the voters according to the most up-to-date node."""
        nodes = {node.name: node.endpoint for node in self._cluster.nodes.values()}
        _, members = latest_members(poll_once(nodes, TIMEOUT_S / 100).values())
        return {member.node for member in members if member.kind == "voter"}

    def request_removal(self, *removed: int) -> None:
        """Request the removal of these nodes without stopping them."""
        with self._clerk() as clerk:
            for future in [clerk.submit(remove_member(node_id, force=True)) for node_id in removed]:
                future.result()

    def remove(self, *removed: int) -> None:
        """Remove these nodes and wait until they are no longer voters."""
        self.request_removal(*removed)
        until(
            lambda: (voters := self.voters()) and voters.isdisjoint(removed),  # empty on timeout
            what=f"nodes {removed} are removed",
        )

    def request_addition(self, node_id: int) -> None:
        """Wipe a removed node, add it again and start it."""
        self._cluster.kill(node_id)
        shutil.rmtree(self._cluster.data(node_id))
        with self._clerk() as clerk:
            clerk.admin.set_member(node_id, "", "", "", force=True)  # keeps the configured address
        self._cluster.start(node_id)

    def add(self, node_id: int) -> None:
        """Add a removed node back and wait until it is a voter."""
        self.request_addition(node_id)
        until(lambda: node_id in self.voters(), what=f"node {node_id} is a voter")

    def lead(self, node_id: int) -> None:
        """Transfer leadership to this node, retrying while it lags."""
        with self._clerk() as clerk:
            until(
                lambda: (
                    self._cluster.leader() == node_id
                    or not clerk.call(transfer_leadership(node_id))
                )
            )

    def _clerk(self) -> Clerk:
        return Clerk(self._cluster.endpoints(), timeout=TIMEOUT_S)


def generic(
    make_cluster: MakeCluster,
    *,
    clients: int,
    nodes: int = 5,
    unreliable: bool = False,
    crash: bool = False,
    partitions: bool = False,
    snapshots: bool = False,
    members: bool = False,
    shared_keys: bool = False,
    rounds: int = 3,
    writes: int = 60,
) -> Cluster:
    """Run GenericTest with the selected faults, and return the cluster.

    Each round waits for `writes` acknowledged writes before its faults and again after them.
    """
    cluster = make_cluster(nodes, **(SNAPSHOTS if snapshots else {}))
    rng = Random(clients * 31 + nodes)
    if unreliable:
        cluster.unreliable(**UNRELIABLE)
        cluster.links.set(cluster.links.clients(), drop=0.02, duplicate=0.02, delay_s_max=0.005)
    work = put_and_append_anywhere if shared_keys else append_to_own_key
    workload = Workload(cluster.endpoints(), clients, work)
    changes = MemberChanges(cluster)
    for _ in range(rounds):
        workload.wait_for(writes)
        removed = rng.choice(cluster.ids)
        if members:
            changes.request_removal(removed)
        if partitions:
            for _ in range(2):
                cluster.partition_at_random(rng)
                workload.wait_for(writes, PARTITION_S_MAX, ok=True)
        if crash:
            cluster.kill()
        cluster.heal()
        if crash:
            cluster.start()
        if members:
            changes.remove(removed)
            changes.add(removed)
        workload.wait_for(writes)
    history = workload.stop()
    cluster.unreliable()
    assert_linearizable(history)
    assert_nothing_lost(cluster, workload)
    by_node = replicas(cluster, own_key(0))
    assert len(set(by_node.values())) == 1, by_node
    if snapshots:
        assert_log_is_short(cluster)
    return cluster


def assert_log_is_short(cluster: Cluster) -> None:
    """Wait until no node's log is longer than twice the configured trailing length."""
    until(
        lambda: all(
            status.last_index - status.truncated_index <= 2 * TRAILING
            for status in cluster.statuses().values()
        ),
        what=f"logs are truncated: {cluster.statuses()}",
    )
