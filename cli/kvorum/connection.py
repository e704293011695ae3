"""Builds connection settings for `kvorum` subcommands, from the config file or --endpoints."""

from functools import partial

import click
from click.core import ParameterSource

from ...client import Target
from ...client.target import operator_target
from ...cluster.local.handle import ClusterHandle, Selector
from ...cluster.status.regions import RegionReader
from ...cluster.status.view import StatusReader, check_identity
from ..options import ConnectionOptions
from .selection import select_existing


def effective(connection: ConnectionOptions) -> ConnectionOptions:
    """Return the connection options, dropping KVORUM_ENDPOINTS if --config or --data was given.

    Any command-line option that selects a cluster takes priority over the environment.
    """
    source = click.get_current_context().get_parameter_source
    is_selected = any(
        source(name) is ParameterSource.COMMANDLINE
        for name in ("config", "data", "nodes", "base_port")
    )
    if is_selected and source("endpoints") is ParameterSource.ENVIRONMENT:
        return connection._replace(endpoints=None)
    return connection


def client_target(selector: Selector, connection: ConnectionOptions) -> Target:
    """Return the endpoints and credentials with which a command connects to the cluster.

    If the user gave no endpoints, this defaults to the local cluster that `selector` identifies,
    and to the administrator's credentials from its cluster.key file.
    """

    def local_target() -> Target:
        cluster = select_existing(selector)
        check_identity(cluster)
        return operator_target(cluster.config)

    return effective(connection).target(local_target)


def region_reader(selector: Selector, connection: ConnectionOptions) -> RegionReader:
    """Return a reader for the status of regions. It connects only if a sharded keyspace exists."""
    return RegionReader(partial(client_target, selector, connection))


def status_reader(selector: Selector, connection: ConnectionOptions) -> StatusReader:
    """Return a reader for the cluster's status. Reading the status needs no login."""
    if effective(connection).endpoints:
        target = client_target(selector, connection._replace(user=None))
        return StatusReader.for_endpoints(target.endpoints, target.encryption)
    return StatusReader.for_cluster(ClusterHandle.select(selector))
