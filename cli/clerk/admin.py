"""The commands for spaces, cluster status, compaction and leadership."""

import os
import sys
from typing import Any

import click

from ...client import Consistency, SpaceInfo, Target, leadership, op
from ...client.admin.monitor import SILENT, ClusterStatus, NodeStatus, identify
from ...client.admin.status import status_fields
from ...client.spaces import check_same_options
from ...kv.clerk.op.admin import compact as compact_request
from ...kv.clerk.op.admin import list_regions, transfer_leadership
from ...messages.client import VALUE_BYTES_LIMIT
from ...messages.codec import INTEGER_MAX
from ...messages.meta import alarm_name
from ..commands import Command, CommandError, Group
from ..confirmation import confirm_whole_space
from ..output import ExitCode, format_table, warn
from ..termination import if_interrupted
from .deletions import yes_option
from .output import Result, json_field, write_line
from .ranges import consistency_option
from .session import BYTES, WRITE_EXIT_CODES, CliSession, is_sharded, pass_session
from .writes import rejected, write


@click.group(cls=Group)
def space() -> None:
    """Create, list and drop spaces (separate sets of keys)."""


@space.command(
    examples=[
        "clerk space create jobs --history 1000",
        "clerk space create orders --sharded --shard-separator /",
    ],
    exit_codes=WRITE_EXIT_CODES,
)
@click.argument("name", type=BYTES)
@click.option(
    "--history",
    type=int,
    default=INTEGER_MAX,
    metavar="N",
    help="Keep only the last N revisions readable. Default: as many as the store keeps.",
)
@click.option(
    "--value-bytes-max",
    type=int,
    default=VALUE_BYTES_LIMIT,
    metavar="N",
    help="Reject values larger than N bytes.",
)
@click.option("--sharded", is_flag=True, help="Spread the space over the nodes as it grows.")
@click.option(
    "--shard-separator",
    type=BYTES,
    metavar="TEXT",
    help="With --sharded: keys with the same prefix up to the first TEXT stay in one region.",
)
@click.option(
    "--replicas",
    type=int,
    metavar="N",
    help="With --sharded: store each key on N nodes. Default: 3.",
)
@click.option("--no-split", is_flag=True, help="With --sharded: keep all keys in one region.")
@pass_session
def create(session: CliSession, name: bytes, *, no_split: bool, **options: Any) -> None:  # noqa: ANN401
    """Create a space. Other commands select it with --space."""
    sharding = options["shard_separator"], options["replicas"]
    if not options["sharded"] and (no_split or sharding != (None, None)):
        raise ValueError("--shard-separator, --replicas and --no-split need --sharded")
    request = op.create_space(name, splittable=False if no_split else None, **options)
    if session.branch is None:
        check_same_options(request, session.clerk.spaces())
    failure = rejected(f"space {os.fsdecode(name)} already exists")
    write(session, request, json_field("space", name), failure)


@space.command(
    examples=["clerk space drop jobs"],
    exit_codes=WRITE_EXIT_CODES | {ExitCode.NOT_FOUND: "The space does not exist."},
)
@click.argument("name", type=BYTES)
@yes_option
@pass_session
def drop(session: CliSession, name: bytes, *, yes: bool) -> None:
    """Delete a space and all of its keys. Only a backup can bring them back."""
    request = op.drop_space(name)  # first, because it rejects an empty name
    if not yes:
        confirm_whole_space(session.connection, name, "delete")
    failure = rejected(f"space {os.fsdecode(name)} does not exist", ExitCode.NOT_FOUND)
    if session.branch is None and is_sharded(session.clerk, name):
        with if_interrupted("the space may still be dropped. See `clerk space list`"):
            session.clerk.drop_space(name)  # waits until the name is free again
        fields = json_field("space", name) | {"ok": True, "revision": session.clerk.revision}
        session.finish(Result(fields, b"ok\n" if session.is_nested else b""))
    else:
        write(session, request, json_field("space", name), failure)


@space.command("list", examples=["clerk space list"])
@consistency_option
@pass_session
def list_spaces(session: CliSession, consistency: Consistency) -> None:
    """List the spaces, and mark the sharded ones. In a terminal, also show their limits."""
    spaces = session.clerk.spaces(consistency=consistency)
    if sys.stdout.isatty() and not session.as_json:
        header = ["SPACE", "CREATED", "HISTORY", "MAX VALUE"]
        if any(info.sharded for info in spaces):
            header += ["SHARDED", "REPLICAS", "SHARD KEY"]
        write_line(format_table(header, [_space_row(info)[: len(header)] for info in spaces]))
        return
    for info in spaces:
        line = f"{info.name}\tsharded\n" if info.sharded else f"{info.name}\n"
        session.finish(Result(_space_fields(info), line.encode()))


def _space_row(info: SpaceInfo) -> tuple[object, ...]:
    limits = "all" if info.history == INTEGER_MAX else info.history, info.value_bytes_max
    if info.shard_separator is None:
        return info.name, info.create_revision, *limits, "no", "-", "-"
    separator = info.shard_separator.decode(errors="backslashreplace")
    shard_key = f"up to {separator!r}" if separator else "each key"
    shard_key = shard_key if info.splittable else "whole space"
    return info.name, "-", *limits, "yes", info.replicas, shard_key


def _space_fields(info: SpaceInfo) -> dict[str, object]:
    fields: dict[str, object] = {
        "space": info.name,
        "create_revision": info.create_revision,
        "history": info.history,
        "value_bytes_max": info.value_bytes_max,
    }
    if info.sharded:
        fields |= {"sharded": True, **json_field("shard_separator", info.shard_separator)}
        fields |= {"replicas": info.replicas, "splittable": info.splittable}
    return fields


@click.command(
    cls=Command,
    examples=["clerk status --endpoints 127.0.0.1:7101"],
    exit_codes={ExitCode.FAILED: "The cluster has no leader."},
)
@pass_session
def status(session: CliSession) -> None:
    """Show the status of each node."""
    print_status(session, session.clerk.target)


def print_status(session: CliSession, target: Target) -> None:
    """Print the status of the nodes at the target's endpoints. Exit with 1 without a leader."""
    found = identify(
        target.endpoints,
        target.encryption,
        session.timeout,
        others_s=session.timeout,
        with_counters=True,
        origin=target.origin,
    )
    if versions := [node.incompatibility for node in found if node.incompatibility]:
        raise CommandError("; ".join(versions), ExitCode.FAILED)
    statuses = {node.endpoint: node.report.status if node.report else None for node in found}
    silent = {node.endpoint for node in found if node.is_silent}
    reachable = [node for node in statuses.values() if node]
    leader, term = leadership(reachable)
    numbers = ("term", "commit", "applied", "pid")
    nodes, rows = [], []
    for address, node in statuses.items():
        name, node_id, role = (node.name, node.node, node.role) if node else (None, None, None)
        fields = status_fields(node)
        if address in silent:
            role = fields["reason"] = SILENT
        nodes.append({"name": name, "id": node_id, **fields, "client": address})
        cells = [str(fields[number] or "") for number in numbers]
        rows.append((name or "?", role or "unreachable", *cells, address))
    cluster = reachable[0].cluster if reachable else None
    table = format_table(("NODE", "ROLE", *map(str.upper, numbers), "CLIENT"), rows)
    _warn_of_problems(found)
    session.finish(
        Result(
            {"cluster": cluster, "leader": leader, "term": term, "nodes": nodes},
            table.encode() + b"\n",
            exit_code=ExitCode.OK if leader else ExitCode.FAILED,
        )
    )


def _warn_of_problems(nodes: list[NodeStatus]) -> None:
    """Report alarms, full disks and the like on standard error, because scripts read the table."""
    for node in nodes:
        for problem in node.problems:
            warn(f"{node.name}: {problem.detail}. {problem.fix}")
    for problem in ClusterStatus(name="", nodes=tuple(nodes), listed={}, addresses={}).problems:
        warn(f"{problem.detail}. {problem.fix}")


@click.command(cls=Command, examples=["clerk compact 1000"], exit_codes=WRITE_EXIT_CODES)
@click.argument("revision", type=click.IntRange(0))
@pass_session
def compact(session: CliSession, revision: int) -> None:
    """Discard the history before a revision."""
    space = session.clerk.target.space
    sharded = session.clerk.call(list_regions(space)).spaces if space else ()
    if any(each.sharding.splittable for each in sharded):
        session.clerk.admin.compact(revision)  # explains why the space cannot be compacted
    else:
        write(session, compact_request(revision), {})


@click.group(cls=Group)
def alarm() -> None:
    """Disarm the alarms that `clerk status` reports."""


@alarm.command(examples=["clerk alarm disarm"], exit_codes=WRITE_EXIT_CODES)
@pass_session
def disarm(session: CliSession) -> None:
    """Disarm all active alarms. With authentication, this needs an administrator.

    NOSPACE returns if the data and its history still exceed the quota, so first delete keys and
    run `clerk compact REVISION`.
    """
    admin = session.clerk.admin
    disarmed = [each for each in admin.alarms() if admin.set_alarm(*each, active=False)]
    alarms = [{"alarm": alarm_name(kind), "member": member} for kind, member in disarmed]
    lines = [f"disarmed {each['alarm']}\n" for each in alarms] or ["no alarm is active\n"]
    session.finish(Result({"disarmed": alarms}, "".join(lines).encode()))


@click.command(cls=Command, examples=["clerk move-leader 2"], exit_codes=WRITE_EXIT_CODES)
@click.argument("node", type=int, default=0, metavar="[ID]")
@pass_session
def move_leader(session: CliSession, node: int) -> None:
    """Request a leadership transfer.

    Without ID, the most up-to-date voter becomes the leader.
    """
    write(session, transfer_leadership(node), {"node": node})
