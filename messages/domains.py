"""Failure domains: the zones and hosts whose nodes may all fail at once."""

from collections import Counter
from collections.abc import Collection, Iterable, Mapping
from typing import NamedTuple


class Domain(NamedTuple):
    """A zone or a host. As a string, it reads "zone eu-1a" or "host db1"."""

    kind: str  # "zone" or "host"; a newer node may report others
    name: str

    def __str__(self) -> str:
        return f"{self.kind} {self.name}"


def machine_of(host: str) -> str:
    """Return a host without IPv6 brackets, and with one spelling for localhost."""
    host = host.strip("[]")
    return "127.0.0.1" if host in {"localhost", "::1"} else host


def domains_of(node: int, hosts: Mapping[int, str], zones: Mapping[int, str]) -> list[Domain]:
    """Return a node's zone, if it has one, and then its host."""
    host = Domain("host", hosts[node])
    return [Domain("zone", zones[node]), host] if zones.get(node) else [host]


def fatal_domains(
    voters: Collection[int],
    hosts: Mapping[int, str],
    zones: Mapping[int, str],
    down: Collection[int] = (),
) -> list[Domain]:
    """Return the zones, and then the hosts, whose loss leaves no majority of a Raft group.

    Args:
        voters: The node IDs of the group's voters.
        hosts: The host of each voter.
        zones: The zones of the nodes that have one. Any other node fails only with its host.
        down: The nodes that have already failed.
    """
    up = [node for node in voters if node not in down]
    quorum = len(voters) // 2 + 1
    votes = Counter(domain for node in up for domain in domains_of(node, hosts, zones))
    return zones_first(domain for domain, lost in votes.items() if len(up) - lost < quorum)


def zones_first(domains: Iterable[Domain]) -> list[Domain]:
    """Return the zones and then the hosts, each sorted by name."""
    return sorted(domains, key=lambda domain: (domain.kind == "host", domain.name))
