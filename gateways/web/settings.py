"""What a node's web page is told when its node starts."""

from typing import NamedTuple

from ...actors.host.sidecars import Gateway
from ...config import Config, NodeAddress


class PageSettings(NamedTuple):
    """The cluster, the node that serves the page, and its supervisor's socket, if it has one."""

    config: Config
    node: NodeAddress
    supervisor: str


def web_gateway(config: Config, name: str, supervisor: str) -> list[Gateway]:
    """The gateway of the node's page, or nothing if the configuration wants none."""
    node = config.node(name)
    port = config.web_port(node)
    settings = PageSettings(config, node, supervisor)
    return [Gateway("web", node.host, port, "kvorum.gateways.web.server", settings)] if port else []
