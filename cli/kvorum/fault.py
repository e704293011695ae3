"""`kvorum fault`: inject faults into a cluster that was started with `kvorum up`."""

import click

from ...cluster.local.handle import Selector
from ..commands import Group
from .actions import run_action
from .selection import cluster_options, node_argument


@click.group(cls=Group)
def fault() -> None:
    """Inject faults into a local cluster."""


@fault.command(examples=["kvorum fault kill node2"])
@node_argument()
@cluster_options
def kill(selector: Selector, name: str) -> None:
    """Kill a node; the supervisor restarts it.

    Sends SIGKILL. Use `kvorum fault crash` to keep the node down.
    """
    run_action(selector, "kill", name)


@fault.command(examples=["kvorum fault crash node2"])
@node_argument()
@cluster_options
def crash(selector: Selector, name: str) -> None:
    """Kill a node and keep it down.

    Sends SIGKILL. Bring the node back with `kvorum node start`.
    """
    run_action(selector, "crash", name)


@fault.command(examples=["kvorum fault pause node2"])
@node_argument()
@cluster_options
def pause(selector: Selector, name: str) -> None:
    """Freeze a node with SIGSTOP."""
    run_action(selector, "pause", name)


@fault.command(examples=["kvorum fault resume node2"])
@node_argument()
@cluster_options
def resume(selector: Selector, name: str) -> None:
    """Unfreeze a paused node with SIGCONT."""
    run_action(selector, "resume", name)


@fault.command(examples=["kvorum fault partition node2"])
@node_argument()
@cluster_options
def partition(selector: Selector, name: str) -> None:
    """Isolate a node from its peers.

    Clients can still reach it. `kvorum fault heal` or a restart ends the partition.
    """
    run_action(selector, "partition", name)


@fault.command(examples=["kvorum fault heal node2"])
@node_argument()
@cluster_options
def heal(selector: Selector, name: str) -> None:
    """Reconnect a partitioned node."""
    run_action(selector, "heal", name)
