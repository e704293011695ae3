"""The settings that a node passes to its web gateway."""

from collections.abc import Callable
from typing import Any, NamedTuple

from ...actors.host.sidecars import Gateway
from ...config import Config, NodeAddress

Report = dict[str, Any]
"""A supervisor's JSON response, or the part of it that describes one node."""

SupervisorRequest = Callable[[str, str, float], Report | None]
"""Sends `(action, node, timeout_s)` to the supervisor. Blocks, and returns None on timeout."""


class PageSettings(NamedTuple):
    """The cluster, the node that serves the page, and its supervisor if it has one."""

    config: Config
    node: NodeAddress
    supervisor: SupervisorRequest | None


def web_gateway(config: Config, name: str, supervisor: SupervisorRequest | None) -> list[Gateway]:
    """Return the node's web gateway, or an empty list if it is disabled."""
    node = config.node(name)
    port = config.web_port(node)
    settings = PageSettings(config, node, supervisor)
    return [Gateway("web", node.host, port, "kvorum.gateways.web.server", settings)] if port else []
