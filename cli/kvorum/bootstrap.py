"""`kvorum bootstrap`: create a new cluster from running, empty nodes."""

import time

import click

from ...cluster.embedded.directory import is_empty
from ...cluster.embedded.opening import attach
from ...cluster.launch.bootstrap import bootstrap_cluster
from ...cluster.local.handle import ClusterHandle, Selector
from ...config import ConfigError, seconds
from ...net.keys import FILE as KEY_FILE
from ..commands import Command
from ..output import ExitCode, report, warn
from ..termination import if_interrupted
from .selection import cluster_options

NOTICE_DELAY_S = 5.0


@click.command(
    cls=Command,
    examples=["kvorum bootstrap --config /etc/kvorum/config.yaml --data /var/lib/kvorum"],
    exit_codes={
        ExitCode.OK: "The new cluster is serving.",
        ExitCode.FAILED: "The bootstrap did not finish in time. It is safe to run it again.",
        ExitCode.INVALID: "The cluster already exists, or the config or cluster.key is wrong.",
    },
)
@click.option(
    "--timeout",
    default=60.0,
    metavar="SECONDS",
    show_default=True,
    help="How long to wait for the nodes.",
)
@click.option(
    "--embedded", is_flag=True, help="Create the first node for `kvorum.open`, in an empty --data."
)
@cluster_options
@if_interrupted("the cluster may not exist yet. It is safe to repeat the command")
def bootstrap(selector: Selector, timeout: float, *, embedded: bool) -> None:
    """Create a new cluster from running, empty nodes.

    Start every node in the config file, then run this once, on any host that has cluster.key. If
    the cluster already exists, the command changes nothing.
    """
    seconds("--timeout", timeout)
    if embedded:
        _bootstrap_embedded(selector)
        return
    cluster = ClusterHandle.select(selector)
    config = cluster.config
    if cluster.selector.config is None and not (cluster.data / KEY_FILE).exists():
        raise ConfigError(
            f"there is no config file, and no {KEY_FILE} in {cluster.data}: run this in the"
            " directory that `kvorum init` wrote, or pass --config and --data. For `kvorum.open`,"
            " pass --embedded and --data"
        )
    notice_at, shown = time.monotonic() + NOTICE_DELAY_S, set[str]()

    def on_wait(obstacle: str) -> None:
        if obstacle not in shown and time.monotonic() >= notice_at:
            shown.add(obstacle)
            warn(f"waiting: {obstacle}")

    leader = bootstrap_cluster(config, timeout, on_wait)
    names = [node.name for node in config.nodes]
    report(
        f"bootstrapped cluster {config.cluster} with {', '.join(names)}; {leader} is the leader",
        nodes=names,
        leader=leader,
    )


def _bootstrap_embedded(selector: Selector) -> None:
    if selector.data is None:
        raise ConfigError("--embedded needs --data, the directory that the application will open")
    if not is_empty(selector.data):
        raise ConfigError(f"the cluster already exists in {selector.data}, so nothing was changed")
    attach(selector.data).close()
    name = ClusterHandle.select(selector).embedded_node
    report(
        f"bootstrapped a cluster in {selector.data}; `kvorum key export` prints its key",
        nodes=[name],
        leader=name,
    )
