"""Builds connection settings for `kvorum` subcommands, from the config file or --endpoints."""

from contextlib import AbstractContextManager, nullcontext

import click

from ...client import Target
from ...client.admin.monitor import ClusterMonitor, describe_silent, identify, monitor_of
from ...client.target import TIMEOUT_S, operator_target
from ...cluster.embedded.commands import keep_running
from ...cluster.handle import ClusterHandle, OperationError, Selector
from ...cluster.status.members import LocalMonitor, check_identity
from ...config import seconds
from ..durations import Duration
from ..files import STANDARD_STREAM
from ..options import ConnectionOptions
from .selection import select_existing

node_timeout_option = click.option(
    "--timeout",
    type=Duration(),
    default=TIMEOUT_S,
    show_default=True,
    callback=lambda _, __, value: seconds("--timeout", value),
    help="How long to wait for a node that accepts the connection.",
)


def client_target(selector: Selector, connection: ConnectionOptions) -> Target:
    """Return the endpoints and credentials with which a command connects to the cluster.

    If the user gave no endpoints, this defaults to the local cluster that `selector` identifies,
    and to the administrator's credentials from its cluster.key file.
    """

    def local_target() -> Target:
        cluster = select_existing(selector)
        check_identity(cluster)
        return operator_target(cluster.config)

    return connection.target(local_target)


def keep_node_running(
    selector: Selector, connection: ConnectionOptions, *, any_member: bool = False
) -> AbstractContextManager[object]:
    """Apply `keep_running` to the local cluster, if that is the one which a command uses."""
    # A config on standard input is never an embedded node's.
    if connection.endpoints or selector.config == STANDARD_STREAM:
        return nullcontext()
    return keep_running(ClusterHandle.select(selector), any_member=any_member)


def cluster_monitor(
    selector: Selector, connection: ConnectionOptions, timeout: float
) -> ClusterMonitor:
    """Return a monitor of the cluster's status, which needs no login.

    Raises `OperationError` if the user gave endpoints, and none of them responds.
    """
    if not connection.endpoints:
        return LocalMonitor(ClusterHandle.select(selector), timeout)
    target = client_target(selector, connection._replace(user=None))
    nodes = identify(target.endpoints, target.encryption, timeout)
    if not any(node.report for node in nodes):
        versions = "; ".join(node.incompatibility for node in nodes if node.incompatibility)
        raise OperationError(
            versions
            or describe_silent(nodes)
            or f"no node responded at {', '.join(target.endpoints)}"
        )
    return monitor_of(nodes, target.encryption, with_counters=True, timeout_s=timeout)
