"""The program that serves etcd's API: a process beside each node, or one apart from them."""

import asyncio
import signal
import socket
from collections.abc import Callable
from ssl import SSLContext
from typing import NamedTuple

from ...actors.net.curve import Encryption
from ...client.arguments import Target
from ...client.async_clerk import AsyncClerk
from ...client.status import ask_all
from ...config import NodeAddress
from .services.table import serving
from .transport.port import Port

ASK_S = 2.0
"""How long the gateway waits for the nodes to identify themselves."""


class ServedCluster(NamedTuple):
    """What a gateway knows of the nodes behind it."""

    nodes: tuple[NodeAddress, ...]
    url_of: Callable[[NodeAddress], str]
    """Where clients of etcd's API reach a node; empty: nowhere."""
    own: int | None
    """The node that the gateway stands beside."""


def cluster_at(endpoints: list[str], url: str, encryption: Encryption) -> ServedCluster:
    """The cluster of these nodes, for a gateway apart from them, whose clients all use this URL."""
    answers = ask_all({endpoint: endpoint for endpoint in endpoints}, ASK_S, encryption)
    nodes = []
    for place, endpoint in enumerate(endpoints):
        host, _, port = endpoint.rpartition(":")
        status = answers[endpoint].status if endpoint in answers else None
        name, node_id = (status.name, status.node) if status else (endpoint, -place)
        nodes.append(NodeAddress(name, node_id, host, int(port), 0))
    return ServedCluster(tuple(nodes), lambda _: url, None)


async def serve(
    listener: socket.socket,
    cluster: ServedCluster,
    operator: Target,
    tls: SSLContext | None = None,
    stopping: socket.socket | None = None,
    quota_bytes: int = 0,
) -> None:
    """Serve until a signal comes, or `stopping` becomes readable.

    The operator looks for alarms, and speaks for users that a certificate names; all other calls
    are made as the user whose token they have.
    """
    stopped, loop = asyncio.Event(), asyncio.get_running_loop()
    for number in (signal.SIGTERM, signal.SIGINT):
        loop.add_signal_handler(number, stopped.set)
    if stopping is not None:
        loop.add_reader(stopping, stopped.set)
    own_first = sorted(cluster.nodes, key=lambda node: node.node_id != cluster.own)
    async with (
        AsyncClerk(operator._replace(endpoints=[node.client for node in own_first])) as clerk,
        serving(clerk, *cluster, quota_bytes=quota_bytes) as methods,
    ):
        port = Port(methods)
        await port.open(listener, tls)
        await stopped.wait()
        await port.close()
