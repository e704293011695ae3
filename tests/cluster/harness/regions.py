"""Drives a sharded space in a real cluster, and checks the histories of its clients."""

import shutil
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable
from contextlib import suppress
from random import Random
from typing import Any, Self

from kvorum import Clerk, KvorumError
from kvorum.client import RegionInfo, Request
from kvorum.kv.commands.command import Command, Key, Name
from kvorum.kv.commands.increment import Increment
from kvorum.kv.commands.regions import MovePeer, SplitRegion
from kvorum.sim.invariants.linearizable import NEVER, ObservedOperation
from tests.cluster.harness.clients import (
    TIMEOUT_S,
    Client,
    Work,
    Workload,
    assert_appended,
    assert_linearizable,
)
from tests.cluster.harness.cluster import Cluster
from tests.support.waiting import DEADLINE_S, until

SHARDS = 8
"""The number of shard keys that `spread_over_shards` uses."""

POLL_S = 0.05
"""The extra pause between two listings, each of which sends a request to every node."""


def shard(number: int) -> bytes:
    """Return a shard key. Shard keys sort by their number."""
    return b"%04d/" % number


def spread_over_shards(client: Client, number: int, rng: Random) -> None:
    """Use a random one of the first `SHARDS` shard keys."""
    use_shard(client, number, rng, shard(rng.randrange(SHARDS)))


def use_shard(client: Client, number: int, rng: Random, prefix: bytes) -> None:
    """Make a random call for a counter, a shared value or the client's own key under a prefix."""
    roll, step = rng.random(), len(client.history)
    if roll < 0.4:
        client.increment(prefix + b"count")
    elif roll < 0.6:
        client.put(prefix + b"value", b"%d.%d;" % (number, step))
    elif roll < 0.9:
        client.get(prefix + rng.choice((b"count", b"value")))
    else:
        key = prefix + b"own%d" % number
        first = len(client.attempts.get(key, ()))
        client.append_together(key, [b"<%d>" % each for each in range(first, first + 4)])


class ShardedSpace:
    """Creates a sharded space whose shard keys end with a slash.

    Attributes:
        clerk: A client for the space.
    """

    def __init__(self, cluster: Cluster, name: str = "orders", **options: Any) -> None:  # noqa: ANN401
        self.cluster, self.name = cluster, name
        self._root = Clerk(cluster.endpoints(), timeout=DEADLINE_S)
        self.clerk, self.admin = self._root.space(name), self._root.admin
        self._root.create_space(name, sharded=True, shard_separator="/", **options)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._root.close()

    def regions(self) -> list[RegionInfo]:
        """List the regions that serve requests, in key order."""
        return self.admin.regions(self.name)

    def region_of(self, key: bytes) -> RegionInfo:
        """Return the region that holds a key."""
        return [region for region in self.regions() if region.start <= key][-1]

    def wait_for(
        self, condition: Callable[[list[RegionInfo]], object], what: str
    ) -> list[RegionInfo]:
        """Wait until the regions meet a condition, and return them."""
        regions: list[RegionInfo] = []

        def holds() -> bool:
            assert not self.cluster.crashed(), self.cluster.failures()
            regions[:] = self.regions()
            return bool(condition(regions))

        if not until(holds, ok=True, interval_s=POLL_S):
            pending = "\n".join(str(region) for region in regions if not region.is_settled)
            raise AssertionError(f"timed out waiting until {what}:\n{pending or regions}")
        return regions

    def settled(self, without: Collection[int] = ()) -> list[RegionInfo]:
        """Wait until every region has a leader and all its voters, none of them on `without`."""

        def is_settled(region: RegionInfo) -> bool:
            replicas = min(region.replicas, len(self.cluster.ids) - len(without))
            is_complete = len(region.peers) == replicas and nodes_of(region).isdisjoint(without)
            return region.is_settled and is_complete

        return self.wait_for(lambda regions: all(map(is_settled, regions)), "all are settled")

    def repaired(self) -> None:
        """Wait until every node votes in the system region, and every region is settled."""
        nodes = len(self.cluster.ids)

        def are_all_voters() -> bool:
            statuses = self.cluster.statuses().values()
            return len(statuses) == nodes and all(
                not each.reason and [kind for kind, _ in each.members] == ["voter"] * nodes
                for each in statuses
            )

        until(are_all_voters, what="all nodes are voters")
        self.settled()

    def split(self, *keys: bytes) -> None:
        """Split the space at these keys, and wait."""
        for key in keys:
            self.admin.split_region(self.name, key, timeout=DEADLINE_S)

    def start_split(self, key: bytes) -> bool:
        """Request a split without waiting for it. Return whether it was accepted."""
        return self._request(SplitRegion(Name(self.name.encode()), Key(key)))

    def start_move(self, region: RegionInfo, rng: Random) -> bool:
        """Request that a random replica move to another node. Return whether that was accepted."""
        nodes = nodes_of(region)
        source, others = rng.choice(sorted(nodes)), sorted(set(self.cluster.ids) - nodes)
        return bool(others) and self._request(MovePeer(region.id, 0, source, rng.choice(others)))

    def wipe(self, node: int) -> None:
        """Restart a node with an empty disk."""
        self.cluster.kill(node)
        shutil.rmtree(self.cluster.data(node))
        self.cluster.start(node)

    def workload(self, clients: int, work: Work = spread_over_shards) -> Workload:
        """Start clients that use the space."""
        return Workload(self.cluster.endpoints(), clients, work, space=self.name)

    def check(self, workload: Workload) -> None:
        """Stop a workload, and check that it was linearizable and each write was applied once."""
        history = workload.stop()
        reader = Client(self.clerk, 2 * TIMEOUT_S)
        for key in {operation.key for operation in history}:
            assert reader.get(key) is not None, f"{key!r} cannot be read"
        stored = {item.key: item.value for item in self.clerk.scan()}
        for key, attempts in workload.attempts().items():
            assert_appended(stored.get(key, b""), attempts)
        _assert_counted_once(history, stored)
        by_shard: defaultdict[bytes, list[ObservedOperation]] = defaultdict(list)
        for operation in history + reader.history:
            by_shard[operation.key.partition(b"/")[0]].append(operation)
        for operations in by_shard.values():  # revisions are ordered only within a shard key
            assert_linearizable(operations)

    def _request(self, command: Command) -> bool:
        with suppress(KvorumError):  # the region is busy, or has just been split
            return bool(self._root.call(Request[bool](command)))
        return False


def nodes_of(region: RegionInfo) -> set[int]:
    """Return the nodes that hold a region's replicas."""
    return {peer.node for peer in region.peers}


def _assert_counted_once(history: Iterable[ObservedOperation], stored: dict[bytes, bytes]) -> None:
    increments: defaultdict[bytes, list[bool]] = defaultdict(list)
    for operation in history:
        if isinstance(operation.command, Increment):
            increments[operation.key].append(operation.returned != NEVER)
    for key, are_acknowledged in increments.items():
        count, least, most = int(stored.get(key, 0)), sum(are_acknowledged), len(are_acknowledged)
        assert least <= count <= most, f"{key!r} is {count} after {least} to {most} increments"
