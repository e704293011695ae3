"""`kvorum fault`: inject faults into a cluster that was started with `kvorum up`."""

import click

from ...cluster.handle import Selector
from ..commands import Group
from .actions import run_action
from .selection import cluster_options, node_argument

FAULTS = {
    "kill": "Kill a node; the supervisor restarts it.\n\n"
    "Sends SIGKILL. Use `kvorum fault crash` to keep the node down.",
    "crash": "Kill a node and keep it down.\n\n"
    "Sends SIGKILL. Bring the node back with `kvorum node start`.",
    "pause": "Freeze a node with SIGSTOP.",
    "resume": "Unfreeze a paused node with SIGCONT.",
    "partition": "Isolate a node from the other nodes.\n\n"
    "Clients can still reach it. `kvorum fault heal` or a restart ends the partition.",
    "heal": "Reconnect a partitioned node.",
}
"""The help of each command, which is named after the supervisor's action."""


@click.group(cls=Group)
def fault() -> None:
    """Inject faults into a local cluster."""


def _add_command(action: str) -> None:
    @fault.command(action, help=FAULTS[action], examples=[f"kvorum fault {action} node2"])
    @node_argument()
    @cluster_options
    def command(selector: Selector, name: str) -> None:
        run_action(selector, action, name)


for _action in FAULTS:
    _add_command(_action)
