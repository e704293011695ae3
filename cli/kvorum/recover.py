"""`kvorum recover`: build a new cluster from one node after the quorum was lost permanently."""

import shlex
from pathlib import Path

import click

from ...actors.net.keys import FILE, client_port_keys, read_key
from ...client.status import leadership
from ...cluster.handle import ClusterHandle, Selector
from ...cluster.recovery import recover_cluster
from ...cluster.view import query_nodes
from ...config import ConfigError
from ..commands import Command
from ..progress import spinner
from .selection import cluster_options, node_argument, report_node, selector_arguments


@click.command(
    cls=Command,
    examples=[
        "kvorum recover node1        # show where its log ends",
        "kvorum recover node1 --yes",
    ],
)
@node_argument()
@click.option(
    "--into",
    type=click.Path(path_type=Path),
    metavar="DIR",
    help="The new data directory. Default: the old path with the suffix -recovered.",
)
@click.option("--yes", is_flag=True, help="Recover, instead of only inspecting the node's log.")
@cluster_options
def recover(selector: Selector, name: str, into: Path | None, *, yes: bool) -> None:
    """Recover from the permanent loss of a quorum.

    Copies the data of NODE into a new cluster in which it is the only voter. Writes that NODE had
    not received are lost. The old data is not modified.
    """
    cluster = ClusterHandle.select(selector)
    node, data = cluster.config.node(name), cluster.data
    into = (into or data.with_name(f"{data.name}-recovered")).absolute()
    _check(cluster, name, into)
    with spinner(f"Reading the data of {name}"):
        index, term = recover_cluster(data, name, node.node_id, into if yes else None)
    if not yes:
        raise ConfigError(
            f"the log of {name} ends at index {index} in term {term}, and any later writes will be"
            " lost. Run this for each surviving node, then add --yes for the one with the highest"
            " term (or, in a tie, the highest index)"
        )
    options = shlex.join(selector_arguments(cluster.selector._replace(data=into)))
    public_key = client_port_keys(read_key(into)).public.hex()
    report_node(
        f"recovered the data of {name} into a new cluster\n"
        f"Start it with `kvorum up {options}`. The other nodes will rejoin with empty disks.\n"
        f"Other hosts need its {FILE}, and remote clients its public key: {public_key}",
        node,
    )


def _check(cluster: ClusterHandle, name: str, into: Path) -> None:
    if leader := leadership(response.status for response in query_nodes(cluster).values()).leader:
        raise ConfigError(f"the cluster does not need recovery: {leader} is its leader")
    if not (cluster.data / name).exists():
        raise ConfigError(f"{name} has no data in {cluster.data}")
    if not (cluster.data / FILE).exists():
        raise ConfigError(f"there is no {FILE} in {cluster.data}: restore that file from a copy")
    if into.exists():
        raise ConfigError(f"{into} already exists: choose another directory with --into")
