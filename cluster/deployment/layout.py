"""Decides which nodes each host of a deployment runs, and on which ports."""

import re
from collections.abc import Sequence
from contextlib import suppress
from itertools import count
from typing import NamedTuple

from ...config import (
    BASE_PORT,
    PEER_PORT_OFFSET,
    Config,
    ConfigError,
    NodeAddress,
    checked_node,
    is_ip_address,
    is_loopback,
    normalize_host,
    parse_zone,
)
from ...messages.codec import MEMBERS_MAX

_LABEL = re.compile(r"[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?")


class Host(NamedTuple):
    """A host that is to get nodes."""

    address: str
    zone: str


def parse_host(text: str) -> Host:
    """Parse `HOST` or `HOST=ZONE`."""
    address, separator, zone = text.strip().partition("=")
    if separator:
        parse_zone(f"the zone of {address}", zone)
    return Host(normalize_host(address.lower()), zone)


def by_host(nodes: Sequence[NodeAddress]) -> dict[str, list[NodeAddress]]:
    """Group nodes by host. Host names ignore case, and keep their first spelling."""
    spellings: dict[str, str] = {}
    groups: dict[str, list[NodeAddress]] = {}
    for node in nodes:
        host = spellings.setdefault(node.host.lower(), node.host)
        groups.setdefault(host, []).append(node)
    return groups


def nodes_to_remove(nodes: Sequence[NodeAddress], names: Sequence[str]) -> list[NodeAddress]:
    """Return the nodes that `names` selects. Each name is a host or, failing that, a node."""
    selected = []
    for name in names:
        matches = _on_host(nodes, name) or [node for node in nodes if node.name == name]
        if not matches:
            raise ConfigError(
                f"cannot remove {name}: the hosts are {', '.join(by_host(nodes))}, and the nodes"
                f" are {', '.join(node.name for node in nodes)}"
            )
        selected += matches
    return [node for node in nodes if node in selected]


def add_nodes(
    existing: Sequence[NodeAddress], hosts: Sequence[Host], nodes_per_host: int, last_id: int
) -> list[NodeAddress]:
    """Return `existing`, followed by the new nodes that give each host `nodes_per_host` in all."""
    nodes = list(existing)
    node_ids = count(last_id + 1)
    for host in hosts:
        present = len(_on_host(nodes, host.address))
        if present >= nodes_per_host:
            raise ConfigError(
                f"{host.address} is listed twice: to run more nodes on it, name it once and pass"
                f" --nodes-per-host {present + 1}"
            )
        for _ in range(nodes_per_host - present):
            neighbors = _on_host(nodes, host.address)
            nodes.append(_new_node(next(node_ids), host, neighbors))
    if not 1 <= len(nodes) <= MEMBERS_MAX:
        raise ConfigError(
            f"a cluster needs 1 to {MEMBERS_MAX} nodes across its hosts, not {len(nodes)}"
        )
    local = [node.host for node in nodes if is_loopback(node.host)]
    if 0 < len(local) < len(nodes):
        raise ConfigError(f"the other hosts cannot reach {local[0]}: use its network address")
    return nodes


def missing_etcd_ports(config: Config) -> dict[str, int]:
    """Return the entries that `etcd.node_ports` needs so that no two nodes share an etcd port.

    On each host, the oldest node keeps `etcd.port`, because clients may already use it.
    """
    missing = {}
    for nodes in by_host(config.nodes).values():
        taken = {port for node in nodes for port in config.ports(node).values()}
        sharing = [node for node in nodes if config.etcd_port(node) == config.etcd.port]
        for node in sorted(sharing, key=lambda node: node.node_id)[1:]:
            if node.name not in config.etcd.node_ports:
                missing[node.name] = _take_port(config.etcd.port, taken)
    return missing


def check_listen_ports(config: Config) -> None:
    """Raise `ConfigError` if a setting would make several nodes of a host bind the same port."""
    for host, nodes in by_host(config.nodes).items():
        for purpose in config.ports(nodes[0]):
            addresses = {config.listen_address(node, purpose) for node in nodes}
            if len(addresses) < len(nodes):
                raise ConfigError(
                    f"the nodes on {host} would listen on the same {purpose} port: remove"
                    f" host.listen_{purpose}_port"
                )


def _on_host(nodes: Sequence[NodeAddress], host: str) -> list[NodeAddress]:
    return [node for node in nodes if node.host.lower() == normalize_host(host.lower())]


def _new_node(node_id: int, host: Host, neighbors: Sequence[NodeAddress]) -> NodeAddress:
    address, zone = host
    if neighbors:
        first = neighbors[0]
        if zone and zone != first.zone:
            raise ConfigError(
                f"{first.name} on {address} is not in zone {zone}: leave out the zone, or change"
                " it in config.yaml first"
            )
        address = first.host
        zone = first.zone
    taken = {port for node in neighbors for port in (node.client_port, node.peer_port)}
    client_port = _take_port(BASE_PORT + 1, taken)
    peer_port = _take_port(client_port + PEER_PORT_OFFSET, taken)
    node = NodeAddress(f"node{node_id}", node_id, address, client_port, peer_port, zone)
    if is_ip_address(address) or all(map(_LABEL.fullmatch, host.address.split("."))):
        with suppress(ConfigError):
            return checked_node("node", node)
    raise ConfigError(
        f"invalid host {address!r}: use an IP address or a DNS name that the other hosts can reach,"
        " without a user or a port"
    )


def _take_port(lowest: int, taken: set[int]) -> int:
    port = next(port for port in count(lowest) if port not in taken)
    taken.add(port)
    return port
