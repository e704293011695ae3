"""The etcd gateway process, which runs as a sidecar of a node or standalone."""

import asyncio
import os
import signal
import socket
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from ssl import SSLContext
from typing import NamedTuple

import uvloop
from prometheus_client.core import Metric

from ...client import AsyncClerk, Encryption, Target
from ...client.admin.monitor import identify
from ...messages.gateway_health import GatewayHealth, GatewayState
from ...platforms import preload_tracebacks  # noqa: F401 - formatting one must import nothing
from ...platforms.signals import stop_signals
from ..connections import ConnectionTracker, DropReporter, connection_limit
from ..metrics import certificate_metrics
from .calls import Api
from .services.table import ServedCluster as ServedCluster  # noqa: PLC0414
from .services.table import serving
from .sidecar import HEARTBEAT_S
from .transport.port import Access, Port
from .transport.renewal import RenewingContext

DISCOVERY_TIMEOUT_S = 2.0
"""How long a standalone gateway waits at startup for the nodes to report their names and IDs."""


class Listener(NamedTuple):
    """A bound socket on which to accept clients, with its TLS context or None for plaintext."""

    socket: socket.socket
    tls: SSLContext | None
    access: Access = Access.FULL


def exit_on_stop_signals() -> None:
    """Make the stop signals exit the process with status 0 while the gateway is starting."""
    for number in stop_signals():
        # There is nothing to clean up yet. SystemExit would be ignored if the signal interrupted a
        # finalizer, and could leave a half-created socket that blocks the exit.
        signal.signal(number, lambda *_: os._exit(0))


def cluster_at(endpoints: list[str], url: str, encryption: Encryption) -> ServedCluster:
    """Look up the names and IDs of the nodes at `endpoints`, for a standalone gateway.

    `url` is the gateway's own URL, which etcd clients are given for every member. Nodes that do not
    respond get a placeholder name and ID.
    """
    found = identify(endpoints, encryption, others_s=DISCOVERY_TIMEOUT_S)
    nodes = (node.address for node in found)
    return ServedCluster(tuple(nodes), lambda _: url, None)


def serve(
    listeners: Sequence[Listener],
    cluster: ServedCluster,
    operator: Target,
    stopping: socket.socket | None = None,
    report: DropReporter | None = None,
    on_heartbeat: Callable[[GatewayHealth], None] = lambda _: None,
) -> None:
    """Serve the etcd API until a stop signal arrives, or `stopping` becomes readable.

    The connection limit is derived from the soft file descriptor limit, so raise that first.

    Args:
        listeners: Where to accept clients.
        cluster: The nodes to forward requests to.
        operator: The gateway's own client settings and credentials. They are used for background
            work and to log in users who present a TLS client certificate.
        stopping: A socket that becomes readable when the gateway's node exits.
        report: Called when a limit refuses or closes a connection.
        on_heartbeat: Called regularly from the event loop, once the gateway accepts clients.
    """
    uvloop.run(_serve(listeners, cluster, operator, stopping, report, on_heartbeat))


async def _serve(
    listeners: Sequence[Listener],
    cluster: ServedCluster,
    operator: Target,
    stopping: socket.socket | None,
    report: DropReporter | None,
    on_heartbeat: Callable[[GatewayHealth], None],
) -> None:
    stopped, loop = asyncio.Event(), asyncio.get_running_loop()

    def stop() -> None:
        stopped.set()
        if stopping is not None:
            loop.remove_reader(stopping)  # it stays readable, so the loop would spin

    for number in stop_signals():
        loop.add_signal_handler(number, stop)
    if stopping is not None:
        loop.add_reader(stopping, stop)
    own_first = sorted(cluster.nodes, key=lambda node: node.node_id != cluster.own)
    target = operator._replace(endpoints=[node.client for node in own_first], name="etcd gateway")
    async with AsyncClerk(target) as clerk, serving(clerk, cluster) as api:
        if stopped.is_set():
            return
        connections = ConnectionTracker(connection_limit(), report=report)
        port = Port(api._replace(node_metrics=partial(_metrics, api, listeners)), connections)
        for listener in listeners:
            await port.open(*listener)
        while not stopped.is_set():
            on_heartbeat(_check_health(listeners))
            with suppress(TimeoutError):
                await asyncio.wait_for(stopped.wait(), HEARTBEAT_S)
        await port.close()


def _check_health(listeners: Sequence[Listener]) -> GatewayHealth:
    for listener in listeners:
        if isinstance(listener.tls, RenewingContext):
            return listener.tls.check()  # all listeners share one certificate
    return GatewayHealth(GatewayState.SERVING)


async def _metrics(api: Api, listeners: Sequence[Listener]) -> list[Metric]:
    """Add the certificate to the node's metrics, which know of it only for a sidecar."""
    metrics = {metric.name: metric for metric in await api.node_metrics()}
    for metric in certificate_metrics(dict(_check_health(listeners).counters())):
        metrics[metric.name] = metric
    return list(metrics.values())
