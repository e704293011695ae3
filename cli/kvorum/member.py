"""`kvorum member`: list and change the members of a running cluster."""

from collections.abc import Callable
from functools import wraps
from typing import Any, NamedTuple

import click

from ...client.admin.monitor import NON_MEMBER, SILENT, ClusterStatus
from ...client.target import operator_target
from ...cluster.handle import OperationError, Selector
from ...cluster.operations.members import ChangeResult, MemberChanges
from ...cluster.operations.processes import check_directory
from ...config import ConfigError
from ..commands import Group
from ..options import ConnectionOptions, connection_options, login_options
from ..output import format_table, report, warn
from ..progress import status_bar
from ..termination import if_interrupted
from .connection import cluster_monitor, node_timeout_option
from .selection import cluster_options, node_argument, report_node, select_existing

Change = Callable[..., ChangeResult]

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
    zone: str | None


def member_change(*, needs_directory: bool) -> Callable[[Change], Callable[..., None]]:
    """Turn a function of `MemberChanges` into a command that reports its result.

    Args:
        needs_directory: Refuse to act on a cluster that runs in another data directory.
    """

    def decorate(change: Change) -> Callable[..., None]:
        @node_timeout_option
        @cluster_options
        @login_options
        @if_interrupted(
            "the change may be incomplete. See `kvorum member list`, and repeat the command to"
            " finish it"
        )
        @wraps(change)
        def command(selector: Selector, connection: ConnectionOptions, **kwargs: Any) -> None:  # noqa: ANN401
            if connection.endpoints:
                # The local cluster might be a different one than `member list` shows.
                raise ConfigError(
                    "membership changes need every node's peer address: select the cluster with"
                    " --config or --data instead of --endpoints or KVORUM_ENDPOINTS"
                )
            cluster = select_existing(selector)
            force = kwargs.pop("force", False)
            timeout = kwargs.pop("timeout")
            if needs_directory:
                check_directory(cluster)
            target = connection.target(lambda: operator_target(cluster.config))
            with status_bar("Checking the members") as update:
                changes = MemberChanges(
                    cluster, target, update, warn, force=force, timeout_s=timeout
                )
                with changes.connected():
                    result = change(changes, **kwargs)
            report_node(result.message, result.node, done=result.done)

        return command

    return decorate


@click.group(cls=Group)
def member() -> None:
    """List, add, remove and replace members."""


@member.command("list", examples=["kvorum member list"])
@node_timeout_option
@cluster_options
@connection_options
def list_members(selector: Selector, connection: ConnectionOptions, timeout: float) -> None:
    """List the members, with their roles and lag."""
    with cluster_monitor(selector, connection, timeout) as monitor:
        view = monitor.read()
    if not view.listed:
        raise OperationError(view.silence)
    rows = _rows(view)
    report(_table(rows), members=[row._asdict() for row in rows])


@member.command(
    examples=[
        "kvorum member add node4",
        "kvorum member add node4 --learner",
        "kvorum member add node4 --zone eu-1a",
    ]
)
@node_argument()
@click.option("--learner", is_flag=True, help="Keep it a non-voting learner until it is promoted.")
@click.option("--zone", metavar="ZONE", help="The node's zone, if the config does not name it.")
@force_option
@member_change(needs_directory=True)
def add(changes: MemberChanges, name: str, *, learner: bool, zone: str | None) -> ChangeResult:
    """Add a node to the cluster.

    The node joins as a learner and becomes a voter once it has caught up. If NODE is not in the
    config file, it gets a new ID and free ports on this machine, and the supervisor starts it.
    """
    return changes.add(name, learner=learner, zone=zone)


@member.command(examples=["kvorum member remove node1"])
@node_argument()
@force_option
@member_change(needs_directory=False)
def remove(changes: MemberChanges, name: str) -> ChangeResult:
    """Remove a node from the cluster.

    NODE is a name or an ID. Its data directory is not deleted. If it holds replicas of sharded
    spaces, they are first moved to other nodes.
    """
    return changes.remove(name)


@member.command(examples=["kvorum member replace node1 node4"])
@node_argument()
@click.argument("new")
@force_option
@member_change(needs_directory=True)
def replace(changes: MemberChanges, name: str, new: str) -> ChangeResult:
    """Replace NODE with the node NEW.

    NEW is added first, and NODE is removed once NEW has caught up.
    """
    return changes.replace(name, new)


@member.command(examples=["kvorum member promote node4"])
@node_argument()
@force_option
@member_change(needs_directory=False)
def promote(changes: MemberChanges, name: str) -> ChangeResult:
    """Promote a learner to a voter."""
    return changes.promote(name)


@member.command(examples=["kvorum member move node2 10.0.0.2:7101"])
@node_argument()
@click.argument("address", metavar="HOST:PORT")
@force_option
@member_change(needs_directory=True)
def move(changes: MemberChanges, name: str, address: str) -> ChangeResult:
    """Change a node's address.

    HOST:PORT is the new client address. The peer port shifts by the same amount as the client port.
    This needs a leader. If most nodes have already lost their addresses, first set `moved_from` in
    the config.
    """
    return changes.move(name, address)


@member.command(examples=["kvorum member rebuild node2"])
@node_argument()
@force_option
@member_change(needs_directory=True)
def rebuild(changes: MemberChanges, name: str) -> ChangeResult:
    """Wipe a node and resync it from the other nodes.

    Run this on the node's machine. The node's old data directory is renamed to NODE.damaged.
    """
    return changes.rebuild(name)


@member.command(examples=["kvorum member transfer node3"])
@node_argument()
@member_change(needs_directory=False)
def transfer(changes: MemberChanges, name: str) -> ChangeResult:
    """Transfer leadership to a node."""
    return changes.transfer(name)


def _table(rows: list[MemberRow]) -> str:
    has_zones = any(row.zone for row in rows)
    lines = []
    for row in rows:
        zone = [row.zone or "-"] if has_zones else []
        lag = "-" if row.lag is None else row.lag
        lines.append((row.name, row.id, row.role, row.client, *zone, lag, row.note))
    zone_heading = ["ZONE"] if has_zones else []
    return format_table(("NAME", "ID", "ROLE", "CLIENT", *zone_heading, "LAG", ""), lines)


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
            zone=view.zones.get(listed.node),
        )
        for listed in view.listed.values()
    }
    draining = view.draining
    for node in view.nodes:
        name = node.name
        node_id = node.id
        role = view.kind(node.id)
        note = "" if node.report else "not responding"
        if node.is_silent:
            note = f"connected but {SILENT}"
        if node_id in draining:
            note = ", ".join(filter(None, ["draining", note]))
        if role == NON_MEMBER:
            note = f"run `kvorum member add {name}` to add it"
        elif name == view.leadership.leader:
            role = "leader"
        alive = node.report is not None
        rows[node_id] = MemberRow(
            name, node_id, role, alive, view.lag(node), node.endpoint, note, view.zones.get(node_id)
        )
    return [row for _, row in sorted(rows.items()) if row.role != "removed"]
