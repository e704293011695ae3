"""Waits until a node has what the others have, and shows how far it is."""

import sys
import time
from collections.abc import Callable
from typing import TYPE_CHECKING

from ...actors.net.curve import encryption_of
from ...client.status import ask_counters
from ...cluster.child import ChildState
from ...cluster.members import MembersPoller, PresentMembers
from ...config import ConfigError, NodeAddress
from .selection import SelectedCluster, reports_by_node

if TYPE_CHECKING:
    from rich.progress import Progress

STANDSTILL_S = 60.0
"""A command stops waiting when the node has made no progress for this long."""

CHECK_S = 1.0
COUNTERS_S = 0.3


class CatchingUp:
    """One node's way to the end of the log."""

    def __init__(self, cluster: SelectedCluster, poller: MembersPoller, node: NodeAddress) -> None:
        self._cluster = cluster
        self._poller = poller
        self._node = node
        self._progress = (0, 0)  # entries applied, and bytes of a snapshot received
        self._moved_at = self._checked_at = time.monotonic()

    def until(self, is_done: Callable[[PresentMembers], bool]) -> bool:
        """Wait until the node gets that far; False if it stands still for too long."""
        with _bar() as bar:
            task = bar.add_task("", total=None)
            while time.monotonic() - self._moved_at < STANDSTILL_S:
                present = self._poller.turn()
                if is_done(present):
                    return True
                self._look(present)
                applied, received = self._progress
                text = f"{applied:,} of {present.committed:,} entries"
                if received and not applied:
                    text = f"{received / 1e6:,.1f} MB of the state"
                text = f"{self._node.name}: {text}"
                bar.update(task, description=text, total=present.committed, completed=applied)
        return False

    def _look(self, present: PresentMembers) -> None:
        """Notice progress, and a node that refuses to start."""
        now, (applied, received) = time.monotonic(), self._progress
        status, node = present.statuses.get(self._node.node_id), self._node
        applied = status.applied_index if status else applied
        if now - self._checked_at >= CHECK_S:
            self._checked_at = now
            encryption = encryption_of(self._cluster.config)
            counted = ask_counters(node.client, COUNTERS_S, encryption) if status else None
            received = (counted or {}).get("snapshot_bytes", received)
            report = reports_by_node(self._cluster).get(node.name)
            if report and report["state"] == ChildState.REFUSED.value:
                raise ConfigError(f"{node.name} refused to start: {report['reason']}")
        if (applied, received) != self._progress:
            self._progress, self._moved_at = (applied, received), now


def has_caught_up(cluster: SelectedCluster, name: str) -> bool:
    """Wait until a node that was restarted has all that is committed now; False if it does not."""
    node = cluster.config.node(name)
    with MembersPoller(cluster) as poller:
        committed = poller.first().committed

        def is_there(present: PresentMembers) -> bool:
            status = present.statuses.get(node.node_id)
            return bool(status and status.leader and status.applied_index >= committed)

        return CatchingUp(cluster, poller, node).until(is_there)


def _bar() -> "Progress":
    """Shown on a terminal only."""
    from rich.console import Console  # noqa: PLC0415 - takes longer to import than most verbs run
    from rich.progress import BarColumn, Progress, TextColumn  # noqa: PLC0415

    columns = TextColumn("{task.description}"), BarColumn()
    console = Console(stderr=True)
    return Progress(*columns, console=console, disable=not sys.stderr.isatty(), transient=True)
