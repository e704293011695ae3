"""Stops, kills, pauses and restarts nodes for `kvorum node` and `kvorum fault`.

It also displays the progress of nodes that are catching up with the leader.
"""

import os
from collections.abc import Callable

from ...cluster.admin.operations import (
    apply_action,
    apply_checked_action,
    check_directory,
    rolling_restart,
)
from ...cluster.local.handle import ClusterHandle, OperationError, Selector
from ...cluster.status.members import CatchUpProgress
from ...cluster.status.regions import RegionProgress
from ..output import report, warn
from ..progress import spinner, status_bar
from .selection import report_node


class CatchUpDisplay:
    """Shows a progress bar while a node catches up with the leader."""

    def __init__(self, update: Callable[[str, int, int], None]) -> None:
        self._update = update

    def on_notice(self, message: str) -> None:
        warn(message)

    def on_progress(self, progress: CatchUpProgress) -> None:
        name, applied, committed, snapshot_bytes, _ = progress
        amount = f"{applied:,} of {committed:,} entries"
        if snapshot_bytes and not applied:
            amount = f"{snapshot_bytes / 1e6:,.1f} MB of the snapshot"
        self._update(f"{name}: {amount}", applied, committed)

    def on_regions(self, progress: RegionProgress) -> None:
        name, done, total = progress
        self._update(f"{name}: {done:,} of {total:,} regions", done, total)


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


def restart_all(selector: Selector, *, force: bool) -> None:
    """Do a rolling restart and print which nodes were restarted."""
    cluster = select_local(selector)
    with status_bar("Restarting the nodes") as update:
        display = CatchUpDisplay(update)
        names = list(rolling_restart(cluster, display.on_progress, display.on_regions, force=force))
    report(f"restarted {', '.join(names)}", nodes=names)
