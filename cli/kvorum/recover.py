"""`kvorum recover`: build a new cluster from one node after the quorum was lost permanently."""

import os
import re
import shlex
from collections.abc import Iterator
from pathlib import Path

import click

from ...client.admin.status import leadership
from ...cluster.files.data_directory import has_running_node
from ...cluster.handle import ClusterHandle, Selector
from ...cluster.recovery.rebuild import Recovery, recover_cluster
from ...cluster.recovery.salvage import RegionPlan
from ...cluster.recovery.target import check_recovery_target
from ...cluster.status.members import query_nodes
from ...cluster.status.regions import show_range
from ...config import ConfigError
from ...messages.peer import SYSTEM_REGION
from ...messages.regions import RegionState
from ...net.curve import NoPublicKey
from ...net.keys import FILE, client_port_keys, read_key
from ...platforms.files import exists
from ..commands import Command
from ..output import report, warn
from ..progress import spinner
from ..termination import if_interrupted
from .selection import cluster_options, node_argument, node_fields


def _parse_entries(_: click.Context, __: click.Parameter, texts: tuple[str, ...]) -> dict[int, int]:
    indexes: dict[int, int] = {}
    for text in texts:
        match = re.fullmatch(r"(?:(?P<region>\d+):)?(?P<index>\d+)", text)
        if match is None:
            raise click.BadParameter(f"expected INDEX or REGION:INDEX, not {text!r}")
        region = int(match["region"] or SYSTEM_REGION)
        if region in indexes:
            raise click.BadParameter(f"region {region} is given twice; keep the lower index")
        indexes[region] = int(match["index"])
    return indexes


@click.command(
    cls=Command,
    examples=[
        "kvorum recover node1        # show where its log ends",
        "kvorum recover node1 --yes",
        "kvorum recover node1 --discard-from 1205",
    ],
)
@node_argument()
@click.option(
    "--into",
    type=click.Path(path_type=Path),
    metavar="DIR",
    help="The new data directory. Default: the old path with the suffix -recovered, or"
    " NODE.recovered inside it if it is a mount point or its parent is not writable.",
)
@click.option(
    "--discard-from",
    multiple=True,
    callback=_parse_entries,
    metavar="[REGION:]INDEX",
    help="Give up a log entry that stops the nodes, and all later entries of its region."
    " Default region: 0, which has the unsharded keys.",
)
@click.option("--yes", is_flag=True, help="Recover, instead of only inspecting the node's log.")
@cluster_options
@if_interrupted("the old data is unchanged, but its copy is incomplete. Repeat the command")
def recover(
    selector: Selector, name: str, into: Path | None, discard_from: dict[int, int], *, yes: bool
) -> None:
    """Recover from the permanent loss of a quorum.

    Verifies the data of NODE, and copies it into a new cluster in which it is the only voter.
    Writes that NODE had not received are lost, and so are the clients' leases. The old data is not
    modified. The new cluster has a new key, so this also works if cluster.key is lost.
    """
    cluster = ClusterHandle.select(selector)
    node, data = cluster.config.node(name), cluster.data
    into = (into or _default_target(data, name)).absolute()
    _check(cluster, name, into, discards=bool(discard_from))
    with spinner(f"Reading the data of {name}"):
        target = into if yes else None
        recovery = recover_cluster(data, name, node.node_id, target, discard_from, _warn_of_losses)
    index, term, plan, discards = recovery
    regions = "".join(f"\n{line}" for line in _describe_regions(cluster, name, plan))
    if discards and not yes:
        raise ConfigError(f"{_describe_losses(recovery)} Add --yes to go ahead.{regions}")
    if not yes:
        raise ConfigError(
            f"the log of {name} ends at index {index} in term {term}, and any later writes will be"
            " lost. Run this for each surviving node, then add --yes for the one with the highest"
            " term (or, in a tie, the highest index)" + regions
        )
    options = shlex.join(cluster.selector._replace(data=into).arguments)
    public_key = client_port_keys(read_key(into)).public.hex()
    start = f"kvorum.open({str(into)!r})" if cluster.embedded_node else f"kvorum up {options}"
    report(
        f"recovered the data of {name} into a new cluster\n"
        f"Start it with `{start}`. The other nodes will rejoin with empty disks.\n"
        f"Other hosts need its {FILE}, and remote clients its public key: {public_key}{regions}",
        node=node_fields(node),
        done=True,
        stderr=False,
        **({"regions": _region_fields(plan)} if plan.kept or plan.lost else {}),
    )


def _warn_of_losses(recovery: Recovery) -> None:
    if recovery.discards:
        warn(_describe_losses(recovery))


def _describe_losses(recovery: Recovery) -> str:
    losses = " and ".join(
        f"{len(indexes):,} {'entry' if len(indexes) == 1 else 'entries'} of region {region}"
        f" (from index {indexes.start})"
        for region, _, indexes in recovery.discards
    )
    return (
        f"{losses} will be lost, with all writes in them. Transactions across regions may be left"
        " partly applied. The old data is not modified."
    )


def _default_target(data: Path, name: str) -> Path:
    beside = data.with_name(f"{data.name}-recovered")
    is_volume = os.path.ismount(data) or not os.access(data.parent, os.W_OK)
    if exists(beside) or not is_volume:
        return beside
    return data / f"{name}.recovered"


def _describe_regions(cluster: ClusterHandle, name: str, plan: RegionPlan) -> Iterator[str]:
    if not (plan.kept or plan.lost):
        return
    yield (
        f"{name} has {len(plan.kept)} of the {len(plan.kept) + len(plan.lost)} regions of sharded"
        " spaces. In those, too, writes that it had not received are lost."
    )
    for record in plan.kept:
        if record.state is RegionState.SEALED:
            yield (
                f"Region {record.id} is kept as it was before its split, because {name} has no"
                " intact copy of its children. All writes since the split are lost."
            )
    for record in plan.deferred:
        yield (
            f"Region {record.id} is kept, but must wait until the others have spread over more"
            f" nodes. Then run `kvorum region recover {record.id} {name}`, which loses"
            " nothing more."
        )
    names = {node.node_id: node.name for node in cluster.config.nodes}
    for record in plan.lost:
        keys = show_range(record.space.decode(errors="replace"), record.start, record.end)
        nodes = sorted({names.get(peer.node, str(peer.node)) for peer in record.peers})
        yield f"LOST: region {record.id}, {keys}, which was on {', '.join(nodes)}"
    if plan.lost:
        yield (
            "A lost region is unavailable. First check whether one of its nodes has survived. If"
            " so, keep that node's data: recover it --into another directory, and later copy the"
            " keys from there with `clerk export` and `clerk import`. Replace the region with"
            " `kvorum region recover ID NODE --empty`, which loses its keys. Then import them, or"
            " run `kvorum backup restore FILE --region ID` for the new region."
        )


def _region_fields(plan: RegionPlan) -> dict[str, list[int]]:
    groups = {"kept": plan.kept, "deferred": plan.deferred, "lost": plan.lost}
    return {group: [record.id for record in records] for group, records in groups.items()}


def _check(cluster: ClusterHandle, name: str, into: Path, *, discards: bool) -> None:
    if not cluster.cluster_id and exists(cluster.data / name):
        warn(
            f"{cluster.data} has no usable {FILE}. If another host still has the key, copy it here"
            " instead of recovering, which loses nothing. Otherwise, stop all nodes first"
        )
    if leader := _find_leader(cluster):
        if discards:
            raise ConfigError(f"{leader} still leads the cluster: stop all nodes first")
        raise ConfigError(f"the cluster does not need recovery: {leader} is its leader")
    if has_running_node(cluster.data, name):
        raise ConfigError(f"{cluster.data / name} is in use by another process: stop {name} first")
    check_recovery_target(into)


def _find_leader(cluster: ClusterHandle) -> str | None:
    try:
        return leadership(response.status for response in query_nodes(cluster).values()).leader
    except NoPublicKey:
        return None
