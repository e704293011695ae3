"""Deletes the data of a stopped cluster on this machine, for `kvorum wipe`."""

import os
from pathlib import Path

from ...config import ConfigError
from ...net.keys import read_cluster_id
from ...storage.identity import node_directories
from ..deployment.bundle import is_deployment
from ..files import deletion
from ..files.data_directory import read_record
from ..handle import ClusterHandle


def wipe_cluster(
    cluster: ClusterHandle, *, has_config_option: bool, is_confirmed: bool
) -> list[Path]:
    """Return the cluster's files in its data directory, and delete them if `is_confirmed`.

    Raises:
        ConfigError: The directory is in use, or is not this cluster's data directory.
    """
    data = cluster.data
    if is_deployment(data) and not node_directories(data):
        raise ConfigError(
            f"{data} holds the deployment files that `kvorum init` wrote, and no node's data:"
            " this command deletes only the data of the host on which it runs"
        )
    with deletion.lock_stopped(data):
        if has_config_option:
            _check_config_matches(cluster)
        nodes = (*cluster.config.nodes, *cluster.known_members().removed)
        files = deletion.cluster_files(data, [node.name for node in nodes])
        deletion.check_cluster(files, cluster.cluster_id)
        if files and is_confirmed:
            deletion.delete(files)
            deletion.delete_if_empty(data)
    return files


def _check_config_matches(cluster: ClusterHandle) -> None:
    """Raise `ConfigError` if --config and --data select different clusters."""
    file = cluster.selector.config
    record = read_record(cluster.data)
    # Standard input cannot be read again.
    if file == Path("-") or (record and record.config == str(file)):
        return
    cluster.check_data_belongs_to_nodes()
    configured = cluster.selector._replace(data=None).load(os.environ).data_directory
    if read_cluster_id(configured) not in {"", cluster.cluster_id}:
        raise ConfigError(
            f"{file} describes the cluster in {configured}, and {cluster.data} does not have that"
            " cluster's key: check both paths, and pass only the one that you mean"
        )
