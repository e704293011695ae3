"""Checks the ports of the nodes that `kvorum up` is about to start."""

from typing import NamedTuple

from ...cluster.files.data_directory import has_running_node
from ...cluster.handle import ClusterHandle
from ...config import ConfigError, NodeAddress, is_loopback
from ...net.addresses import is_in_use
from ..output import warn


class Addresses(NamedTuple):
    """Where a cluster can be reached. A page or gateway whose port is in use is not listed."""

    clients: list[str]
    etcd: list[str]
    page: str

    def lines(self, *, with_clients: bool) -> list[str]:
        """Return a labelled line for each kind of address that the cluster has."""
        addresses = {
            "Clients": ",".join(self.clients) if with_clients else "",
            "etcd API": ",".join(self.etcd),
            "Web page": self.page,
        }
        return [f"{label + ':':<10}{address}" for label, address in addresses.items() if address]


class _Port(NamedTuple):
    node: NodeAddress
    purpose: str
    number: int


def check_ports(cluster: ClusterHandle) -> Addresses:
    """Warn about the ports that other programs use, and return the cluster's addresses.

    Raises:
        ConfigError: No local node could start, because each lacks its client or peer port.
    """
    config, local_nodes = cluster.config, cluster.local_nodes
    taken = _taken_ports(cluster)
    blocked = {port.node for port in taken if port.purpose in {"client", "peer"}}
    if blocked.issuperset(local_nodes):
        running = [node.name for node in local_nodes if has_running_node(cluster.data, node.name)]
        if running:
            raise ConfigError(
                f"these nodes are already running without `kvorum up`: {', '.join(running)}; see"
                " `kvorum status`"
            )
        raise ConfigError(_describe(cluster, taken))
    if taken:
        warn(_describe(cluster, taken))

    without_etcd = blocked | {port.node for port in taken if port.purpose == "etcd"}
    without_page = blocked | {port.node for port in taken if port.purpose == "web"}
    etcd_urls = [config.etcd_url(node) for node in config.nodes if node not in without_etcd]
    pages = [config.page_address(node) for node in local_nodes if node not in without_page]
    return Addresses(
        clients=[node.client for node in config.nodes],
        etcd=[url for url in etcd_urls if url],
        page=next((f"http://{page}/" for page in pages if page), ""),
    )


def _taken_ports(cluster: ClusterHandle) -> list[_Port]:
    taken = []
    for node in cluster.local_nodes:
        for purpose in cluster.config.ports(node):
            host, number = cluster.config.listen_address(node, purpose)
            if is_in_use(number, host):
                taken.append(_Port(node, purpose, number))
    return taken


def _describe(cluster: ClusterHandle, taken: list[_Port]) -> str:
    if len(taken) == 1:
        (port,) = taken
        problem = f"port {port.number}, the {port.purpose} port of {port.node.name}, is in use"
    else:
        numbers = sorted(port.number for port in taken)
        problem = f"the ports {', '.join(map(str, numbers))} are in use"

    is_local_cluster = all(is_loopback(node.host) for node in cluster.config.nodes)
    if all(port.purpose == "etcd" for port in taken):
        remedy = "choose another with `kvorum up --etcd PORT`"
    elif is_local_cluster and not cluster.embedded_node:
        remedy = "move the cluster with `kvorum up --base-port PORT`"
    else:
        remedy = "change the config file"
    return f"{problem}: stop the program that listens there, or {remedy}"
