"""Counts the zones and hosts whose loss would stop a Raft group, for metrics and `kvorum status`.

A region is *exposed* if it would have no quorum after the loss of some zone or host. Nothing here
affects the controller's decisions.
"""

from collections import Counter
from collections.abc import Iterable
from typing import NamedTuple

from ...messages.client import CounterList
from ...messages.domains import Domain, fatal_domains, machine_of, zones_first
from ...messages.hello import node_of
from .view import Cluster


class Voters(NamedTuple):
    """The nodes that vote in a Raft group."""

    nodes: frozenset[int]
    down: frozenset[int] = frozenset()
    replicas: int = 0  # how many a region should have


class Exposure(NamedTuple):
    """What the loss of a zone or a host would stop."""

    gauges: CounterList = ()  # docs/internals/wire.md has the names
    fatal_domains: tuple[Domain, ...] = ()  # for the regions of sharded spaces


def exposure_of(cluster: Cluster, system: Voters, regions: Iterable[Voters]) -> Exposure:
    """Find the fatal domains, and count the exposed regions."""
    nodes = set(map(node_of, cluster.servers))
    machines = {machine_of(cluster.hosts.get(node, "")) for node in nodes} - {""}
    if len(machines) < 2:
        return Exposure(gauges=(("fatal_domains", 0),))
    lost_with = set[Domain]()
    exposed_by_replicas = Counter[int]()
    for voters, count in Counter(regions).items():
        fatal = _fatal(cluster, voters)
        lost_with.update(fatal)
        if fatal or voters.nodes == voters.down:
            exposed_by_replicas[voters.replicas] += count
    stores = nodes.difference(cluster.draining)
    always_exposed = sum(
        count
        for replicas, count in exposed_by_replicas.items()
        if _fatal(cluster, _best_placement(cluster, stores, replicas))
    )
    gauges = (
        ("fatal_domains", len({*_fatal(cluster, system), *lost_with})),
        ("regions_exposed", exposed_by_replicas.total()),
        ("regions_always_exposed", always_exposed),
    )
    return Exposure(gauges, tuple(zones_first(lost_with)))


def _fatal(cluster: Cluster, voters: Voters) -> list[Domain]:
    hosts = {node: machine_of(cluster.location(node).host) for node in voters.nodes}
    return fatal_domains(voters.nodes, hosts, cluster.zones, voters.down)


def _best_placement(cluster: Cluster, stores: set[int], replicas: int) -> Voters:
    chosen = frozenset[int]()
    for _ in range(min(replicas, len(stores))):
        choices = [chosen | {node} for node in stores - chosen]
        chosen = min(choices, key=cluster.crowding)
    return Voters(chosen)
