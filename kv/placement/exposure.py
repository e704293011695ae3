"""Counts the zones and hosts whose loss would stop a Raft group, for metrics and `kvorum status`.

A region is *exposed* if it would have no quorum after the loss of some zone or host. Nothing here
affects the controller's decisions.
"""

from collections import Counter
from collections.abc import Iterable
from typing import NamedTuple

from ...messages.client import CounterList
from ...messages.domains import FATAL_PREFIX, Domain, fatal_domains, machine_of
from ...messages.hello import node_of
from .view import Cluster


class Voters(NamedTuple):
    """The nodes that vote in a Raft group."""

    nodes: frozenset[int]
    down: frozenset[int] = frozenset()
    replicas: int = 0  # how many a region should have


def exposure_gauges(cluster: Cluster, system: Voters, regions: Iterable[Voters]) -> CounterList:
    """Count the fatal domains and the exposed regions. docs/internals/wire.md has the names."""
    nodes = set(map(node_of, cluster.servers))
    machines = {machine_of(cluster.hosts.get(node, "")) for node in nodes} - {""}
    if len(machines) < 2:
        return (("fatal_domains", 0),)
    lost_with = Counter[Domain]()
    exposed_by_replicas = Counter[int]()
    for voters, count in Counter(regions).items():
        fatal = _fatal(cluster, voters)
        lost_with.update(dict.fromkeys(fatal, count))
        if fatal or voters.nodes == voters.down:
            exposed_by_replicas[voters.replicas] += count
    stores = nodes.difference(cluster.draining)
    always_exposed = sum(
        count
        for replicas, count in exposed_by_replicas.items()
        if _fatal(cluster, _best_placement(cluster, stores, replicas))
    )
    return (
        ("fatal_domains", len({*_fatal(cluster, system), *lost_with})),
        ("regions_exposed", exposed_by_replicas.total()),
        ("regions_always_exposed", always_exposed),
        *((f"{FATAL_PREFIX}{domain}", count) for domain, count in lost_with.items()),
    )


def _fatal(cluster: Cluster, voters: Voters) -> list[Domain]:
    hosts = {node: machine_of(cluster.location(node).host) for node in voters.nodes}
    return fatal_domains(voters.nodes, hosts, cluster.zones, voters.down)


def _best_placement(cluster: Cluster, stores: set[int], replicas: int) -> Voters:
    chosen = frozenset[int]()
    for _ in range(min(replicas, len(stores))):
        choices = [chosen | {node} for node in stores - chosen]
        chosen = min(choices, key=cluster.crowding)
    return Voters(chosen)
