"""`kvorum rescue`: a new cluster from what one node has, when the majority is lost for good."""

import argparse
from pathlib import Path

from msgspec.structs import replace

from ...actors.net.curve import encryption_of
from ...actors.net.keys import FILE, client_port_keys, read_key
from ...client.status import ask_all, leadership
from ...cluster.recovery import recover_cluster
from ...config import ConfigError, NodeAddress
from .members import say
from .progress import waiting_for
from .selection import SelectedCluster, select

ASK_S = 1.0


def rescue(arguments: argparse.Namespace) -> int:
    """Say what a node has, or copy that into a new data directory."""
    cluster = select(arguments)
    node, data = cluster.config.node(arguments.node), cluster.data
    into: Path = (arguments.into or data.with_name(f"{data.name}-rescued")).absolute()
    _check(cluster, node, into)
    to_copy = into if arguments.yes else None
    with waiting_for(f"read the data of {node.name}"):
        index, term = recover_cluster(data, node.name, node.node_id, to_copy)
    if to_copy is None:
        raise ConfigError(
            f"the log of {node.name} ends at index {index}, in term {term}. Writes that the lost"
            " nodes acknowledged after that will be missing: rescue the node whose log ends in the"
            " latest term, and there at the highest index. Say --yes to go on"
        )
    options = cluster._replace(config=replace(cluster.config, data_directory=into)).arguments()
    public_key = client_port_keys(read_key(into)).public.hex()
    sentences = (
        f"a new cluster has all that {node.name} had\n"
        f"start it with `kvorum up {' '.join(options)}`: the other nodes join it as new ones\n"
        f"other machines need its cluster.key, and their clients its public key: {public_key}"
    )
    say(sentences, node, is_done=True, as_json=arguments.json)
    return 0


def _check(cluster: SelectedCluster, node: NodeAddress, into: Path) -> None:
    endpoints = {other.name: other.client for other in cluster.config.nodes}
    answers = ask_all(endpoints, ASK_S, encryption_of(cluster.config))
    if leader := leadership(answer.status for answer in answers.values()).leader:
        raise ConfigError(f"{leader} leads: this cluster has its majority, and needs no rescue")
    if not (cluster.data / node.name).exists():
        raise ConfigError(f"{node.name} has no data in {cluster.data}")
    if not (cluster.data / FILE).exists():
        raise ConfigError(f"there is no {FILE} in {cluster.data}: put the old cluster's key back")
    if into.exists():
        raise ConfigError(f"{into} is there already: say --into another directory")
