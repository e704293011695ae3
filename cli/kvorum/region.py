"""`kvorum region`: list, split, merge, move and recover the regions of sharded spaces."""

import os
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from functools import wraps
from typing import Any, NamedTuple

import click

from ...client import Clerk
from ...client.admin.monitor import SILENT, ClusterMonitor, describe_silence
from ...client.admin.region_info import PeerInfo, RegionInfo
from ...client.target import TIMEOUT_S
from ...cluster.handle import OperationError, Selector
from ...cluster.recovery.region import AlreadyRecovered, plan_recovery, wait_for_successor
from ...cluster.status.regions import (
    LOST_QUORUM_ADVICE,
    RegionMap,
    RegionReader,
    describe_copies,
    show_key,
)
from ...config import ConfigError, seconds
from ...messages.health import health_of
from ...messages.peer import SYSTEM_REGION
from ..clerk.output import json_field
from ..commands import Group, as_invalid_input
from ..durations import Duration
from ..options import ConnectionOptions, connection_options
from ..output import ExitCode, format_bytes, format_table, report, warn
from ..progress import spinner
from ..termination import if_interrupted
from .connection import client_target, cluster_monitor, node_timeout_option
from .selection import cluster_options, node_argument

CHANGE_CONTINUES = (
    "the cluster continues a change that it has accepted. See `kvorum region list --all`, and"
    " repeat the command if the change has not begun"
)

KEY_COLUMNS_MAX = 24

CHANGE_EXIT_CODES = {ExitCode.FAILED: "The change failed, or is still in progress."}

region_argument = click.argument("region_id", type=click.IntRange(0), metavar="ID")

timeout_option = click.option(
    "--timeout",
    type=Duration(),
    callback=lambda _, __, value: None if value is None else seconds("--timeout", value),
    help="How long to wait; by default, until there has been no progress for ten minutes."
    " The change continues after a timeout.",
)


class Regions(NamedTuple):
    """The connections to the cluster that the `kvorum region` subcommands use.

    Attributes:
        clerk: The client that sends requests.
        status: Reads the status of the nodes.
        reader: Reads the status of the regions.
    """

    clerk: Clerk
    status: ClusterMonitor
    reader: RegionReader

    def read(self) -> RegionMap:
        """Return the current regions, or raise `OperationError` if they cannot be read."""
        self.status.poller.discard_responses()
        members = self.status.read()
        if not members.listed:
            raise OperationError(members.silence)
        regions = self.reader.read_steady(members)
        if regions.error:
            raise OperationError(regions.error)
        return regions

    def spinner(self, description: str, *ids: int) -> AbstractContextManager[None]:
        """Return a spinner that shows how much of the regions with these IDs has been copied."""

        def detail() -> str:
            regions = self.clerk.admin.regions(consistency="stale")
            return describe_copies(each for each in regions if each.id in ids)

        return spinner(description, detail)

    def read_to_change(self) -> RegionMap:
        """Fetch the current regions, before a command splits or otherwise changes one.

        Raises `OperationError` if the cluster has no leader, because the change would need one.
        """
        regions = self.read()
        if not regions.members.leader:
            raise OperationError(
                "cannot change a region while the cluster has no leader: "
                + regions.members.no_leader_advice
            )
        return regions


@contextmanager
def _connect(
    selector: Selector, connection: ConnectionOptions, timeout: float
) -> Iterator[Regions]:
    target = client_target(selector, connection)
    with (
        Clerk(target, timeout=timeout) as clerk,
        cluster_monitor(selector, connection, timeout) as monitor,
        RegionReader(lambda: target, timeout) as reader,
    ):
        yield Regions(clerk, monitor, reader)


def with_regions(command: Callable[..., None]) -> Callable[..., None]:
    """Decorate a `kvorum region` subcommand so that it runs connected to the cluster.

    This adds the connection options, and passes a `Regions` object as the first argument.
    """

    @cluster_options
    @connection_options
    @wraps(command)
    def wrapper(selector: Selector, connection: ConnectionOptions, **kwargs: Any) -> None:  # noqa: ANN401
        with _connect(selector, connection, TIMEOUT_S) as cluster:
            command(cluster, **kwargs)

    return wrapper


@click.group(cls=Group)
def region() -> None:
    """List, split, merge and move the regions of sharded spaces."""


@region.command(
    "list", examples=["kvorum region list", "kvorum region list --json | jq '.regions[].leader'"]
)
@click.option("--all", "show_all", is_flag=True, help="Include sealed and pending regions.")
@node_timeout_option
@cluster_options
@connection_options
def list_regions(
    selector: Selector, connection: ConnectionOptions, timeout: float, *, show_all: bool
) -> None:
    """List the regions, with their ranges, leaders, replicas and sizes.

    Region 0 is the system region, which holds everything except the sharded spaces. If a region is
    due to split, merge or be repaired but has not begun, its row ends with the reason.
    """
    with _connect(selector, connection, timeout) as cluster:
        regions = cluster.read()
    if silent := regions.silent:
        warn(describe_silence([regions.name(node) for node in sorted(silent)]))
    if not regions.members.leader or regions.is_stale:
        warn("no leader of the system region has answered, so this list may be out of date")
    listed = [_system_region(regions), *(regions.regions if show_all else regions.serving)]
    header = ("ID", "SPACE", "START", "END", "STATE", "LEADER", "REPLICAS", "KEYS", "SIZE", "")
    report(
        format_table(header, [_row(regions, each) for each in listed]),
        regions=[_fields(regions, each) for each in listed],
        stale=regions.is_stale or not regions.members.leader,
    )


@region.command(examples=["kvorum region split orders user5000/"], exit_codes=CHANGE_EXIT_CODES)
@click.argument("space")
@click.argument("key", type=click.types.FuncParamType(os.fsencode))
@timeout_option
@with_regions
@if_interrupted(CHANGE_CONTINUES)
def split(cluster: Regions, space: str, key: bytes, timeout: float | None) -> None:
    """Split a sharded space so that a region starts at KEY.

    Keys with the same shard key (the prefix through the space's separator) always stay in one
    region, so the split is made at that prefix of KEY. Automatic merging never undoes it.
    """
    regions = cluster.read_to_change()
    _check_splittable(cluster.clerk, space)
    if not key:
        raise ConfigError("KEY must not be empty")
    if (parent := _region_with(regions, space, key)) is not None:
        _check_has_quorum(regions, parent)
    with (
        cluster.spinner(f"Splitting {space}", parent.id if parent else 0),
        as_invalid_input(ValueError),
    ):
        is_new = cluster.clerk.admin.split_region(space, key, timeout=timeout)
    try:
        child = _region_with(cluster.read(), space, key)
    except OperationError as error:
        raise OperationError(f"the split has finished, but {error}") from None
    if child is None:
        raise OperationError(f"space {space} was dropped during the split")
    where = f"region {child.id} starts at '{show_key(child.start)}'"
    report(f"split {space}: {where}" if is_new else f"{where} already", region=child.id)


@region.command(examples=["kvorum region merge 7 8"], exit_codes=CHANGE_EXIT_CODES)
@click.argument("first", type=click.IntRange(0), metavar="ID")
@click.argument("second", type=click.IntRange(0), metavar="ID")
@timeout_option
@with_regions
@if_interrupted(CHANGE_CONTINUES)
def merge(cluster: Regions, first: int, second: int, timeout: float | None) -> None:
    """Merge two neighboring regions of a space.

    If they are on different nodes, the smaller one is moved first. The merge waits until all of
    their nodes are running. To cancel it meanwhile, split the space where the two regions meet.
    """
    regions = cluster.read_to_change()
    if not any(sorted(each.parents) == sorted((first, second)) for each in regions.regions):
        pair = [regions.serving_region(each, "it cannot be merged") for each in (first, second)]
        left, right = sorted(pair, key=lambda info: info.start)
        if left.space != right.space or not left.end or left.end != right.start:
            raise ConfigError(
                f"regions {first} and {second} are not neighbors in one space: see `kvorum region"
                " list`"
            )
        _check_has_quorum(regions, left)
        _check_has_quorum(regions, right)
    with cluster.spinner(f"Merging regions {first} and {second}", first, second):
        child = cluster.clerk.admin.merge_regions(first, second, timeout=timeout)
    report(f"merged regions {first} and {second} into region {child}", region=child)


@region.command(examples=["kvorum region move 7 node1 node4"], exit_codes=CHANGE_EXIT_CODES)
@region_argument
@click.argument("source", metavar="FROM")
@click.argument("target", metavar="TO")
@timeout_option
@with_regions
@if_interrupted(CHANGE_CONTINUES)
def move(cluster: Regions, region_id: int, source: str, target: str, timeout: float | None) -> None:
    """Move a region's replica from one node to another.

    The new replica catches up before the old one is removed. Automatic balancing then leaves the
    region alone for ten minutes.
    """
    regions = cluster.read_to_change()
    info = regions.serving_region(region_id, "every member has a replica of it")
    old, new = regions.node_id(source), regions.node_id(target)
    staying = {peer.node for peer in info.peers if peer.state == "voter"}
    nodes = {peer.node for peer in info.peers}
    if old == new or {old, new} <= staying:
        raise ConfigError(f"{target} already has a replica of region {region_id}")
    if not nodes & {old, new}:
        raise ConfigError(f"{source} has no replica of region {region_id}: {_where(regions, info)}")
    _check_has_quorum(regions, info)
    _check_can_hold(regions, new)
    if new not in nodes:
        _check_has_room(cluster.clerk, regions, info, new)
    with cluster.spinner(f"Moving region {region_id} to {target}", region_id):
        is_new = cluster.clerk.admin.move_region(region_id, old, new, timeout=timeout)
    moved = f"moved region {region_id} from {source} to {target}"
    report(moved if is_new else f"region {region_id} is on {target}", region=region_id)


@region.command(examples=["kvorum region transfer 7 node2"], exit_codes=CHANGE_EXIT_CODES)
@region_argument
@node_argument()
@timeout_option
@with_regions
@if_interrupted(CHANGE_CONTINUES)
def transfer(cluster: Regions, region_id: int, name: str, timeout: float | None) -> None:
    """Transfer a region's leadership to a node.

    Automatic balancing then leaves the region alone for ten minutes.
    """
    regions = cluster.read_to_change()
    info = regions.serving_region(region_id, "use `kvorum member transfer`")
    node = regions.node_id(name)
    if all(peer.node != node for peer in info.peers):
        raise ConfigError(f"{name} has no replica of region {region_id}: {_where(regions, info)}")
    _check_has_quorum(regions, info)
    _check_can_hold(regions, node)
    with spinner(f"Transferring region {region_id} to {name}"):
        cluster.clerk.admin.transfer_region(region_id, node, timeout=timeout)
    report(f"{name} leads region {region_id}", region=region_id)


@region.command(
    examples=[
        "kvorum region recover 7 node1                # show which writes would be lost",
        "kvorum region recover 7 node1 --yes",
        "kvorum region recover 7 node2 --empty --yes  # no replica is left",
    ],
    exit_codes=CHANGE_EXIT_CODES,
)
@region_argument
@node_argument()
@click.option("--empty", is_flag=True, help="Recreate the region empty if no replica is left.")
@click.option("--yes", is_flag=True, help="Recover, instead of only showing what would be lost.")
@timeout_option
@with_regions
@if_interrupted(CHANGE_CONTINUES)
def recover(
    cluster: Regions, region_id: int, name: str, timeout: float | None, *, empty: bool, yes: bool
) -> None:
    """Recover a region from the permanent loss of its quorum.

    The region is replaced by a new one, built from the replica on NODE. Writes that this replica
    had not received are lost. The nodes of the other replicas must have been removed or wiped.
    Stop the removed nodes first: while partitioned, they can accept writes that are then lost.
    """
    admin = cluster.clerk.admin
    plan = plan_recovery(
        admin, cluster.read_to_change, region_id, name, is_empty=empty, is_confirmed=yes
    )
    if isinstance(plan, AlreadyRecovered):
        successor = plan.successor
        wait_for_successor(cluster.read, region_id, successor, timeout)
        report(f"region {region_id} was recovered as region {successor}", region=successor)
        return
    if plan.fencing:
        warn(plan.fencing)
    if not yes:
        raise ConfigError(f"{plan.loss}. Add --yes to recover it on {name}")
    warn(plan.loss)
    with cluster.spinner(f"Recovering region {region_id}", region_id):
        successor = admin.recover_region(region_id, plan.node, empty=empty, timeout=timeout)
    report(f"recovered region {region_id} as region {successor} on {name}", region=successor)


def _region_with(regions: RegionMap, space: str, key: bytes) -> RegionInfo | None:
    before = [each for each in regions.serving if each.space == space and each.start <= key]
    return before[-1] if before else None


def _where(regions: RegionMap, info: RegionInfo) -> str:
    return f"its replicas are on {', '.join(regions.name(peer.node) for peer in info.peers)}"


def _check_splittable(clerk: Clerk, name: str) -> None:
    space = next((each for each in clerk.spaces() if each.name == name), None)
    if space is None:
        raise ConfigError(f"space {name} does not exist: see `clerk space list`")
    if not space.sharded:
        raise ConfigError(f"space {name} is not sharded: see `clerk space create --help`")
    if not space.splittable:
        raise ConfigError(f"space {name} was created with --no-split, so it has one region")


def _check_has_quorum(regions: RegionMap, info: RegionInfo) -> None:
    if regions.has_lost_quorum(info):
        raise OperationError(f"region {info.id} has no quorum: {LOST_QUORUM_ADVICE}")


def _check_can_hold(regions: RegionMap, node: int) -> None:
    if node in regions.members.draining:
        raise ConfigError(f"{regions.name(node)} is being removed: choose another node")
    if node in regions.silent:
        raise OperationError(describe_silence([regions.name(node)]))
    if node not in regions.reporting:
        raise ConfigError(f"{regions.name(node)} is not responding: start it first")


def _check_has_room(clerk: Clerk, regions: RegionMap, info: RegionInfo, node: int) -> None:
    clerk.admin.members()  # the clerk guards against a local cluster only at addresses it knows
    counters = clerk.admin.counters(regions.members.endpoint(node), timeout=TIMEOUT_S)
    health = health_of(counters)
    needed = info.size + (health.settings.disk_reserve_bytes or 0)
    free = health.disk.free_bytes
    if free is not None and free < needed:
        raise ConfigError(
            f"region {info.id} needs at least {format_bytes(needed)} of free disk space, but"
            f" {regions.name(node)} has {format_bytes(free)}: free some, or choose another node"
        )


def _system_region(regions: RegionMap) -> RegionInfo:
    members, leader = regions.members, regions.members.leader
    peers = tuple(
        PeerInfo(node, "voter", status.term, status.applied_index)
        if (status := members.statuses.get(node))
        else PeerInfo(node, "down")
        for node in filter(members.is_member, members.listed)
    )
    latest = max(members.statuses.values(), key=lambda status: status.applied_index)
    return RegionInfo(
        *(SYSTEM_REGION, "", b"", b"", "active", leader, leader, peers, len(peers)),
        size=latest.size,
        keys=latest.keys,
        load=0,
        is_hot=False,
        is_indivisible=False,
        parents=(),
        children=(),
    )


def _is_measured(info: RegionInfo) -> bool:
    return any(peer.applied_index for peer in info.peers)


def _row(regions: RegionMap, info: RegionInfo) -> tuple[object, ...]:
    peers = [
        f"{regions.name(peer.node)}({_peer_state(regions, info, peer)})".removesuffix("(voter)")
        for peer in sorted(info.peers)
    ]
    no_leader = "?" if regions.silent_peers(info) else "-"
    notes = ["hot"] * info.is_hot + ["too large, but one shard key"] * info.is_indivisible
    if info.progress is not None:
        notes.append(f"{info.progress}% copied")
    notes += [f"{wait.change} waits: {wait.explanation}" for wait in regions.waits(info)]
    return (
        str(info.id),
        "(system)" if info.id == SYSTEM_REGION else _cell(info.space.encode()),
        _cell(info.start),
        _cell(info.end),
        info.state,
        regions.name(info.leader) if info.leader else no_leader,
        ",".join(peers) or "-",
        info.keys if _is_measured(info) else "-",
        format_bytes(info.size) if _is_measured(info) else "-",
        "; ".join(notes),
    )


def _peer_state(regions: RegionMap, info: RegionInfo, peer: PeerInfo) -> str:
    if info.id == SYSTEM_REGION and peer.state != "down":
        return regions.members.kind(peer.node)
    if peer.state == "down" and peer.node in regions.silent:
        return SILENT
    return "missing" if peer.state == "down" and regions.is_lost(peer) else peer.state


def _cell(key: bytes) -> str:
    text = show_key(key) or "-"
    return text if len(text) <= KEY_COLUMNS_MAX else text[: KEY_COLUMNS_MAX - 1] + "…"


def _fields(regions: RegionMap, info: RegionInfo) -> dict[str, object]:
    peers = sorted(info.peers)
    return {
        "id": info.id,
        "space": None if info.id == SYSTEM_REGION else info.space,
        **json_field("start", info.start),
        **json_field("end", info.end),
        "leader": regions.name(info.leader) if info.leader else None,
        "peers": [regions.name(peer.node) for peer in peers],
        "bytes": info.size if _is_measured(info) else None,
        "keys": info.keys if _is_measured(info) else None,
        "state": info.state,
        "progress": info.progress,
        "peer_states": [_peer_state(regions, info, peer) for peer in peers],
        "waiting": [
            {"change": wait.change, "reason": wait.reason, "message": wait.explanation}
            for wait in regions.waits(info)
        ],
    }
