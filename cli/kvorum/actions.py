"""Stops, kills, pauses and restarts nodes for `kvorum node` and `kvorum fault`."""

import os

from ...cluster.handle import ClusterHandle, OperationError, Selector
from ...cluster.operations.processes import (
    apply_action,
    apply_checked_action,
    check_directory,
    rolling_restart,
)
from ..output import report
from ..progress import spinner, status_bar
from ..termination import if_interrupted
from .selection import report_node


def select_local(selector: Selector) -> ClusterHandle:
    """Load the cluster for a command that needs its data directory or its supervisor.

    Raises `OperationError` if the directory has no cluster and the user evidently means another.
    """
    cluster = ClusterHandle.select(selector)
    check_directory(cluster)
    if selector == Selector() and not cluster.cluster_id and os.environ.get("KVORUM_ENDPOINTS"):
        raise OperationError(
            f"there is no cluster in {cluster.data}, and KVORUM_ENDPOINTS does not apply to this"
            " command: run it on the cluster's machine, with --data"
        )
    return cluster


@if_interrupted("the node may still change its state. See `kvorum status`")
def run_action(selector: Selector, action: str, name: str, *, is_checked: bool = False) -> None:
    """Apply an action such as stop, kill or pause to a node, and print its new state.

    If `is_checked` is set, first raise `ConfigError` if any region would lose its quorum without
    the node.
    """
    cluster = select_local(selector)
    node = cluster.config.node(name)
    with spinner(f"Waiting to {action} {name}"):
        apply = apply_checked_action if is_checked else apply_action
        state = apply(cluster, action, name)
    was_killed = action in {"kill", "crash"}
    report_node(f"{name} was killed" if was_killed else f"{name} is {state.value}", node)


@if_interrupted("not every node has been restarted. See `kvorum status`, and repeat the command")
def restart_all(selector: Selector, *, force: bool) -> None:
    """Do a rolling restart and print which nodes were restarted."""
    cluster = select_local(selector)
    with status_bar("Restarting the nodes") as update:
        names = list(rolling_restart(cluster, update, force=force))
    report(f"restarted {', '.join(names)}", nodes=names)
