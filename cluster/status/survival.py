"""Decides whether a cluster, as it is now, would survive the loss of any one zone or host.

The regions are judged by the leader's counters. Unlike the catalog, those need no login and cover
every space.
"""

from collections.abc import Iterable, Sequence
from typing import NamedTuple

from ...client.admin.monitor import SILENT, ClusterStatus
from ...config import split_endpoint
from ...messages.domains import Domain, fatal_domains, machine_of, zones_first


class Survival(NamedTuple):
    """Which losses would make some of a cluster's keys unavailable.

    Attributes:
        survives: Whether no single zone or host is fatal, or None if that is unknown.
        summary: One line for the operator, which continues "the cluster".
        fatal: The zones and hosts that are known to be fatal.
    """

    survives: bool | None
    summary: str
    fatal: Sequence[Domain] = ()


def survival(view: ClusterStatus) -> Survival | None:
    """Return what a cluster survives, or None if it runs on one machine."""
    hosts = member_hosts(view)
    if len(set(hosts.values()) - {""}) < 2:
        return None
    if reason := _why_unknown(view):
        return _unknown(reason)
    down = down_members(view)

    health = view.health(view.leader)
    regions = health.regions
    for_voters = fatal_domains(view.voters, hosts, view.zones, down)
    fatal = zones_first({*for_voters, *health.placement.fatal_domains})
    exposed = regions.exposed
    if fatal or exposed:
        groups = ["the system region" if view.has_regions else "it"] if for_voters else []
        if exposed:
            groups.append(f"{exposed:,} of {regions.total:,} regions")
        loss = " or ".join(map(str, _without_implied_hosts(view, fatal))) or "any host"
        summary = f"does not survive the loss of {loss}"
        absent = {
            "down": down - view.silent - view.exhausted,
            SILENT: down & view.silent,
            "out of disk space": down & view.exhausted,
        }
        states = [f"{node_names(view, nodes)} {state}" for state, nodes in absent.items() if nodes]
        if states:
            summary += f" with {' and '.join(states)}"
        summary += f": {' and '.join(groups)} would have no quorum"
        return Survival(survives=False, summary=summary, fatal=fatal)

    if problem := view.peer_problem or view.late_problem:
        return _unknown(problem.detail)
    if view.has_regions and (exhausted := down & view.exhausted):  # the leader still counts them
        return _unknown(f"the replicas on {node_names(view, exhausted)} are out of disk space")
    # The leader takes a few seconds to notice that a node's replicas are down.
    if view.has_regions and regions.stores_reporting != len(hosts) - len(down):
        return _unknown("the leader has no current report on the regions")
    without_zone = hosts.keys() - view.zones.keys()
    summary = f"survives the loss of any one {'zone or host' if view.zones else 'host'}"
    if view.zones and without_zone:
        summary += f", but no zone is set for {node_names(view, without_zone)}"
    return Survival(survives=True, summary=summary)


def member_hosts(view: ClusterStatus) -> dict[int, str]:
    """Return each member's host, or "" if it is unknown."""
    # The member list comes first, because an endpoint that the user gave may be an alias.
    endpoints = {node.id: node.endpoint for node in view.members}
    for node in filter(view.is_member, view.listed):
        endpoints[node] = view.listed[node].client or endpoints.get(node, "")
    return {node: machine_of(split_endpoint(each)[0]) for node, each in endpoints.items()}


def down_members(view: ClusterStatus) -> set[int]:
    """Return the IDs of the members that cannot acknowledge a write."""
    return set(filter(view.is_member, view.listed)) - (view.active & view.up)


def down_zones(view: ClusterStatus) -> list[str]:
    """Return the zones in which no member is up. A silent one may only be slow."""
    up = {view.zones.get(node) for node in view.up | view.silent}
    return sorted({view.zones[node.id] for node in view.members if node.id in view.zones} - up)


def node_names(view: ClusterStatus, nodes: Iterable[int]) -> str:
    """Return the names of nodes, separated by commas."""
    names = {node.id: node.name for node in view.nodes}
    return ", ".join(names.get(node, str(node)) for node in sorted(nodes))


def _why_unknown(view: ClusterStatus) -> str:
    """Return what keeps the members from being judged at all, or "" if nothing does."""
    if view.unreachable_leader:
        return "its leader does not respond from here"
    if not (view.leader and view.listed):
        return "it has no leader"
    if not all(member_hosts(view).values()):
        return "a member's address is unknown"
    if len(view.voters - down_members(view)) < view.quorum:
        return f"too few voters {'can store writes' if view.exhausted else 'respond'}"
    if view.stalled_leaders:
        return "its writes are stalled"
    return ""


def _unknown(reason: str) -> Survival:
    return Survival(None, f"may not survive the loss of a zone or host: {reason}")


def _without_implied_hosts(view: ClusterStatus, fatal: list[Domain]) -> list[Domain]:
    """Leave out each host that makes up a whole zone, because both name the same loss."""
    hosts = member_hosts(view)
    implied = set()
    for zone in (domain.name for domain in fatal if domain.kind == "zone"):
        in_zone = {host for node, host in hosts.items() if view.zones.get(node) == zone}
        if len(in_zone) == 1:
            implied.add(Domain("host", in_zone.pop()))
    return [domain for domain in fatal if domain not in implied]
