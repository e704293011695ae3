"""`kvorum member`: list and change the members of a running cluster."""

from collections.abc import Callable
from typing import NamedTuple

import click

from ...client.monitor import NON_MEMBER, ClusterStatus
from ...client.target import operator_target
from ...cluster.admin.changes import ChangeResult, MemberChanges, change_members
from ...cluster.admin.operations import check_directory
from ...cluster.local.handle import OperationError, Selector
from ...config import ConfigError
from ..commands import Group
from ..options import ConnectionOptions, connection_options, login_options
from ..output import format_table, report
from ..progress import status_bar
from .actions import CatchUpDisplay
from .connection import cluster_monitor
from .selection import cluster_options, node_argument, report_node, select_existing

force_option = click.option(
    "--force", is_flag=True, help="Proceed even if the cluster could lose its quorum."
)


class MemberRow(NamedTuple):
    """One row of `kvorum member list`."""

    name: str
    id: int
    role: str
    alive: bool
    lag: int | None  # committed entries that it has not applied; None if it is down
    client: str
    note: str


@click.group(cls=Group)
def member() -> None:
    """List, add, remove and replace members."""


@member.command("list", examples=["kvorum member list"])
@cluster_options
@connection_options
def list_members(selector: Selector, connection: ConnectionOptions) -> None:
    """List the members, with their roles and lag."""
    with cluster_monitor(selector, connection) as monitor:
        view = monitor.read()
    if not view.listed:
        raise OperationError(view.silence)
    rows = _rows(view)
    table = format_table(
        ("NAME", "ID", "ROLE", "CLIENT", "LAG", ""),
        [
            (row.name, row.id, row.role, row.client, "-" if row.lag is None else row.lag, row.note)
            for row in rows
        ],
    )
    report(table, members=[row._asdict() for row in rows])


@member.command(examples=["kvorum member add node4", "kvorum member add node4 --learner"])
@node_argument()
@click.option("--learner", is_flag=True, help="Keep it a non-voting learner until it is promoted.")
@force_option
@cluster_options
@login_options
def add(
    selector: Selector, connection: ConnectionOptions, name: str, *, learner: bool, force: bool
) -> None:
    """Add a node to the cluster.

    The node joins as a learner and becomes a voter once it has caught up. If NODE is not in the
    config file, it gets a new ID and free ports on this machine, and the supervisor starts it.
    """
    check_directory(select_existing(selector))
    _change(selector, connection, lambda changes: changes.add(name, learner=learner), force=force)


@member.command(examples=["kvorum member remove node1"])
@node_argument()
@force_option
@cluster_options
@login_options
def remove(selector: Selector, connection: ConnectionOptions, name: str, *, force: bool) -> None:
    """Remove a node from the cluster.

    NODE is a name or an ID. Its data directory is not deleted. If it hosts replicas of sharded
    spaces, they are first moved to other nodes.
    """
    _change(selector, connection, lambda changes: changes.remove(name), force=force)


@member.command(examples=["kvorum member replace node1 node4"])
@node_argument()
@click.argument("new")
@force_option
@cluster_options
@login_options
def replace(
    selector: Selector, connection: ConnectionOptions, name: str, new: str, *, force: bool
) -> None:
    """Replace NODE with the node NEW.

    NEW is added first, and NODE is removed once NEW has caught up.
    """
    check_directory(select_existing(selector))
    _change(selector, connection, lambda changes: changes.replace(name, new), force=force)


@member.command(examples=["kvorum member promote node4"])
@node_argument()
@force_option
@cluster_options
@login_options
def promote(selector: Selector, connection: ConnectionOptions, name: str, *, force: bool) -> None:
    """Promote a learner to a voter."""
    _change(selector, connection, lambda changes: changes.promote(name), force=force)


@member.command(examples=["kvorum member move node2 10.0.0.2:7101"])
@node_argument()
@click.argument("address", metavar="HOST:PORT")
@force_option
@cluster_options
@login_options
def move(
    selector: Selector, connection: ConnectionOptions, name: str, address: str, *, force: bool
) -> None:
    """Change a node's address.

    HOST:PORT is the new client address. The peer port shifts by the same amount as the client port.
    """
    check_directory(select_existing(selector))
    _change(selector, connection, lambda changes: changes.move(name, address), force=force)


@member.command(examples=["kvorum member rebuild node2"])
@node_argument()
@force_option
@cluster_options
@login_options
def rebuild(selector: Selector, connection: ConnectionOptions, name: str, *, force: bool) -> None:
    """Wipe a node and resync it from its peers.

    Run this on the node's machine. The node's old data directory is renamed to NODE.damaged.
    """
    check_directory(select_existing(selector))
    _change(selector, connection, lambda changes: changes.rebuild(name), force=force)


@member.command(examples=["kvorum member transfer node3"])
@node_argument()
@cluster_options
@login_options
def transfer(selector: Selector, connection: ConnectionOptions, name: str) -> None:
    """Transfer leadership to a node."""
    _change(selector, connection, lambda changes: changes.transfer(name), force=False)


def _change(
    selector: Selector,
    connection: ConnectionOptions,
    operation: Callable[[MemberChanges], ChangeResult],
    *,
    force: bool,
) -> None:
    if connection.endpoints:
        # Falling back to the local cluster would change a different one than `member list` shows.
        raise ConfigError(
            "membership changes need every node's peer address: select the cluster with --config or"
            " --data instead of --endpoints or KVORUM_ENDPOINTS"
        )
    cluster = select_existing(selector)
    target = connection.target(lambda: operator_target(cluster.config))
    with (
        status_bar("Checking the members") as update,
        change_members(cluster, target, CatchUpDisplay(update), force=force) as changes,
    ):
        result = operation(changes)
    report_node(result.message, result.node, done=result.done)


def _rows(view: ClusterStatus) -> list[MemberRow]:
    rows = {
        listed.node: MemberRow(
            listed.name or str(listed.node),
            listed.node,
            listed.kind,
            alive=False,
            lag=None,
            client=listed.client,
            note="address unknown",
        )
        for listed in view.listed.values()
    }
    draining = view.draining
    for node in view.nodes:
        name, node_id, role = node.name, node.id, view.kind(node.id)
        note = "" if node.report else "not responding"
        if node_id in draining:
            note = ", ".join(filter(None, ["draining", note]))
        if role == NON_MEMBER:
            note = f"run `kvorum member add {name}` to add it"
        elif name == view.leadership.leader:
            role = "leader"
        alive = node.report is not None
        rows[node_id] = MemberRow(name, node_id, role, alive, view.lag(node), node.endpoint, note)
    return [row for _, row in sorted(rows.items()) if row.role != "removed"]
