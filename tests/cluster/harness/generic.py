"""The GenericTest of MIT's labs and of TinyKV: clients run while nodes and network fail.

Each client appends to its own key, or all clients use some shared keys. Meanwhile the network may
drop and delay messages or be partitioned, all nodes may be killed, and nodes may be removed and
join again with empty disks. At the end each acknowledged append must be there once, and the history
must be linearizable.
"""

import shutil
from random import Random
from typing import Any

from kvorum import Clerk, op
from kvorum.client.status import latest_members, poll_once
from tests.cluster.conftest import MakeCluster
from tests.cluster.harness.clients import (
    TIMEOUT_S,
    Crowd,
    append_to_own_key,
    assert_linearizable,
    assert_nothing_lost,
    own_key,
    put_and_append_anywhere,
    replicas,
)
from tests.cluster.harness.cluster import Cluster, until
from tests.cluster.harness.links import UNRELIABLE

TRAILING = 20
SNAPSHOTS: dict[str, Any] = {
    "log_trailing_entries": TRAILING,
    "log_behind_bytes_max": 0,
    "flush_ms": 50,
}
"""Nodes keep almost no log, so a node that was away needs a snapshot."""

PARTITION_S_MAX = 1.0
"""A partition without progress ends after this time."""


class Changes:
    """Changes the members of a cluster, and returns when the nodes agree that it is done."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster

    def voters(self) -> set[int]:
        """The nodes that vote, as the node knows that has applied most."""
        nodes = {node.name: node.endpoint for node in self._cluster.nodes.values()}
        _, listed = latest_members(poll_once(nodes, TIMEOUT_S / 100).values())
        return {member.node for member in listed if member.kind == "voter"}

    def ask_to_remove(self, *gone: int) -> None:
        """Say that these nodes do not belong to the cluster any more; they go on running."""
        with self._clerk() as clerk:
            for asked in [clerk.submit(op.remove_member(at)) for at in gone]:
                asked.result()

    def remove(self, *gone: int) -> None:
        """Remove these nodes."""
        self.ask_to_remove(*gone)
        until(lambda: not self.voters() & set(gone), what=f"{gone} are removed")

    def ask_to_add(self, at: int) -> None:
        """Start a node that was removed with an empty disk, and let it join."""
        self._cluster.kill(at)
        shutil.rmtree(self._cluster.data(at))
        with self._clerk() as clerk:
            clerk.admin.set_member(at, "", "", "")  # it is where the configurations say
        self._cluster.start(at)

    def add(self, at: int) -> None:
        """Add a node that was removed."""
        self.ask_to_add(at)
        until(lambda: at in self.voters(), what=f"{at} votes")

    def lead(self, at: int) -> None:
        """Let this node lead; it cannot while it lags."""
        with self._clerk() as clerk:
            until(
                lambda: self._cluster.leader() == at or not clerk.call(op.transfer_leadership(at))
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
    """Run the test; each round has at least so many writes."""
    cluster = make_cluster(nodes, **(SNAPSHOTS if snapshots else {}))
    chance = Random(clients * 31 + nodes)
    if unreliable:
        cluster.unreliable(**UNRELIABLE)
        cluster.links.set(cluster.links.clients(), drop=0.02, duplicate=0.02, delay_s_max=0.005)
    work = put_and_append_anywhere if shared_keys else append_to_own_key
    crowd = Crowd(cluster.endpoints(), clients, work)
    changes = Changes(cluster)
    for _ in range(rounds):
        crowd.wait_for(writes)
        gone = chance.choice(cluster.ids)
        if members:
            changes.ask_to_remove(gone)
        if partitions:
            for _ in range(2):
                cluster.partition_at_random(chance)
                crowd.wait_for(writes, PARTITION_S_MAX, ok=True)
        if crash:
            cluster.kill()
        cluster.heal()
        if crash:
            cluster.start()
        if members:
            changes.remove(gone)
            changes.add(gone)
        crowd.wait_for(writes)
    history = crowd.stop()
    cluster.unreliable()
    assert_linearizable(history)
    assert_nothing_lost(cluster, crowd)
    found = replicas(cluster, own_key(0))
    assert len(set(found.values())) == 1, found
    if snapshots:
        assert_log_is_short(cluster)
    return cluster


def assert_log_is_short(cluster: Cluster) -> None:
    """Wait until no node has more than twice the entries that it should keep."""
    until(
        lambda: all(
            status.last_index - status.truncated_index <= 2 * TRAILING
            for status in cluster.statuses().values()
        ),
        what=f"short logs: {cluster.statuses()}",
    )
