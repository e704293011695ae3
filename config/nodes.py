"""The entries of the `nodes` list: each node's name, ID and address."""

from contextlib import suppress
from typing import Annotated, NamedTuple

from msgspec import Meta

from ..messages.client import ListedMember
from ..messages.codec import MEMBERS_MAX
from ..messages.endpoints import (
    ALL_INTERFACES,
    is_ip_address,
    join_endpoint,
    normalize_host,
    split_endpoint,
)
from ..messages.hello import NODE_ID_MAX
from .values import (
    HOST_DESCRIPTION,
    PORT_MAX,
    ConfigError,
    Host,
    Name,
    Port,
    Zone,
    convert,
    invalid,
    suggest,
)

BASE_PORT = 7100
PEER_PORT_OFFSET = 100
"""In a local cluster, node N serves clients on base + N and peers on base + 100 + N."""


class NodeAddress(NamedTuple):
    """A node's name, ID and advertised address, which clients and other nodes connect to."""

    name: str
    node_id: int
    host: str  # an IPv6 address has no brackets
    client_port: int  # both ports are 0 if the node has only its Unix socket
    peer_port: int
    zone: str = ""  # empty if the config names none

    @property
    def client(self) -> str:
        """The `host:port` that clients connect to."""
        return join_endpoint(self.host, self.client_port)

    @property
    def peer(self) -> str:
        """The `host:port` that other nodes connect to."""
        return join_endpoint(self.host, self.peer_port)


NO_ADDRESS = "localhost:0"
"""The client address of a node that has only its Unix socket."""


def without_address(name: str, node_id: int) -> NodeAddress:
    return NodeAddress(name, node_id, "localhost", 0, 0)


def local_nodes(base_port: int, count: int) -> tuple[NodeAddress, ...]:
    """Return the addresses of `count` nodes on 127.0.0.1, named node1, node2 and so on."""
    base_port_max = PORT_MAX - PEER_PORT_OFFSET - MEMBERS_MAX
    convert("the number of nodes", count, Annotated[int, Meta(ge=1, le=MEMBERS_MAX)])
    convert("the base port", base_port, Annotated[int, Meta(ge=1, le=base_port_max)])
    return tuple(
        NodeAddress(f"node{n}", n, "127.0.0.1", base_port + n, base_port + PEER_PORT_OFFSET + n)
        for n in range(1, count + 1)
    )


_NODE_KEYS = {
    "name": Name,
    "id": Annotated[int, Meta(ge=1, le=NODE_ID_MAX)],
    "host": Host,
    "client_port": Port,
    "peer_port": Port,
}


def parse_node(label: str, raw: object) -> NodeAddress:
    """Validate one entry of the config's `nodes` list, and return it as an address.

    Raises:
        ConfigError: The entry is invalid. The message refers to it as `label`.
    """
    keys = ", ".join(_NODE_KEYS)
    if not isinstance(raw, dict):
        raise invalid(label, raw, f"a mapping with the keys {keys}")
    allowed = [*_NODE_KEYS, "zone"]
    for key in raw:
        if key not in allowed:
            raise ConfigError(f"unknown key {label}.{key}: {suggest(key, allowed)}")
    if missing := [key for key in _NODE_KEYS if key not in raw]:
        raise ConfigError(f"{label} is missing {', '.join(missing)}: a node needs {keys}")
    node = NodeAddress(
        *(convert(f"{label}.{key}", raw[key], annotation) for key, annotation in _NODE_KEYS.items())
    )
    if node.name.casefold() == "launcher":  # its log would be the supervisor's launcher.log
        raise invalid(f"{label}.name", node.name, "another name, because this one is reserved")
    if node.client_port == node.peer_port:
        raise invalid(f"{label}.peer_port", node.peer_port, "different from client_port")
    host = normalize_host(node.host)
    is_numeric = ":" in host or host.replace(".", "").isdigit()
    if host in ALL_INTERFACES or (is_numeric and not is_ip_address(host)):
        raise invalid(f"{label}.host", node.host, HOST_DESCRIPTION)
    zone = parse_zone(f"{label}.zone", raw["zone"]) if "zone" in raw else ""
    return node._replace(host=host, zone=zone)


def parse_zone(label: str, value: object) -> str:
    """Return the value if it is a valid zone, or raise a `ConfigError` that calls it `label`."""
    zone: str = convert(label, value, Zone)
    return zone


def checked_node(label: str, node: NodeAddress) -> NodeAddress:
    """Validate and normalize an address like `parse_node`."""
    *required, zone = node
    entry = dict(zip(_NODE_KEYS, required, strict=True))
    if zone:
        entry["zone"] = zone
    return parse_node(label, entry)


def member_address(member: ListedMember) -> NodeAddress | None:
    """Convert an entry of the cluster's member list to an address, or None if it is invalid.

    Clients can write these entries, and a member's name is used as a directory name, so they are
    validated as strictly as the config file.
    """
    host, client_port = split_endpoint(member.client)
    _, peer_port = split_endpoint(member.peer)
    if client_port.isdecimal() and peer_port.isdecimal():
        node = NodeAddress(member.name, member.node, host, int(client_port), int(peer_port))
        with suppress(ConfigError):
            return checked_node("member", node)
    return None


def parse_nodes(raw: object) -> tuple[NodeAddress, ...]:
    if not isinstance(raw, list) or not 1 <= len(raw) <= MEMBERS_MAX:
        raise invalid("nodes", raw, f"a list of 1 to {MEMBERS_MAX} nodes")
    if len(raw) == 1 and isinstance(raw[0], dict) and raw[0].keys() == {"name", "id"}:
        node = parse_node("nodes[0]", raw[0] | {"host": "h", "client_port": 1, "peer_port": 2})
        return (without_address(node.name, node.node_id),)
    nodes = tuple(parse_node(f"nodes[{index}]", entry) for index, entry in enumerate(raw))
    owners: dict[tuple[str, str], NodeAddress] = {}
    for node in nodes:
        for key, value in (("name", node.name), ("id", str(node.node_id))):
            owner = owners.setdefault((key, value.casefold()), node)  # file systems may ignore case
            if owner is not node:
                raise ConfigError(
                    f"{owner.name} and {node.name} have the same {key}, {value}: change one of them"
                )
    return nodes
