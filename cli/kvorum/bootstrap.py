"""`kvorum bootstrap`: create a new cluster from running, empty nodes."""

import time
from collections.abc import Callable
from datetime import datetime
from pathlib import Path

import click

from ...backup.file import BackupReader
from ...backup.restore import restore_target
from ...client.bulk import BulkClerk
from ...client.target import operator_target
from ...cluster.embedded.commands import create_closed, keep_running
from ...cluster.embedded.directory import is_empty
from ...cluster.embedded.opening import attach
from ...cluster.handle import ClusterHandle, Selector
from ...cluster.launch.bootstrap import ClusterExistsError, bootstrap_cluster
from ...cluster.status.members import check_identity, query_nodes
from ...config import ConfigError, seconds
from ...kv.clerk.op.admin import backup_record
from ...messages.hello import MemberStage
from ...messages.meta import BackupRecord
from ...net.keys import FILE as KEY_FILE
from ...platforms.files import exists
from ..commands import Command
from ..durations import Duration
from ..options import named_after_command
from ..output import ExitCode, report, wait_reporter, warn
from ..termination import if_interrupted
from .backup_sources import (
    PATH_OR_URL,
    before_option,
    check_path_or_url,
    is_location,
    verified_backup,
)
from .restore import restore_all
from .restored_users import UsersReport
from .selection import cluster_options

NOTICE_DELAY_S = 5.0

UNFINISHED = "the cluster may not be in service yet. It is safe to repeat the command"
ALREADY_EXISTS = (
    "the cluster already exists, so nothing was changed: check it with `kvorum status`."
    " If it is empty, `kvorum backup restore` can fill it"
)


@click.command(
    cls=Command,
    examples=[
        "kvorum bootstrap --config /etc/kvorum/config.yaml --data /var/lib/kvorum",
        "kvorum bootstrap --from s3://backups/prod",
        "kvorum bootstrap --from monday.kvorum --embedded --data ./data",
    ],
    exit_codes={
        ExitCode.OK: "The new cluster is serving.",
        ExitCode.FAILED: "The bootstrap did not finish. It is safe to run it again.",
        ExitCode.INVALID: "The cluster already exists, or the config or cluster.key is wrong.",
    },
)
@click.option(
    "--timeout",
    type=Duration(),
    default=60.0,
    show_default=True,
    help="How long to wait for the nodes.",
)
@click.option(
    "--embedded", is_flag=True, help="Create the first node for `kvorum.open`, in an empty --data."
)
@click.option(
    "--from",
    "source",
    type=PATH_OR_URL,
    callback=check_path_or_url,
    metavar="FILE_OR_LOCATION",
    help="Before serving, restore this backup, or the newest one in a directory or a bucket.",
)
@before_option
@cluster_options
@if_interrupted(UNFINISHED)
def bootstrap(
    selector: Selector,
    timeout: float,
    source: str | None,
    before: datetime | None,
    *,
    embedded: bool,
) -> None:
    """Create a new cluster from running, empty nodes.

    Start every node in the config file, then run this once, on any host that has cluster.key. If
    the cluster is already in service, the command changes nothing.

    With --from, the cluster serves no keys until the backup has been restored. If the command is
    interrupted, repeat it.
    """
    seconds("--timeout", timeout)
    if source is not None:
        _bootstrap_from(source, before, selector, timeout, embedded=embedded)
    elif before:
        raise ConfigError("--before needs --from")
    elif embedded:
        _bootstrap_embedded(selector)
    else:
        _bootstrap_empty(selector, timeout)


def _bootstrap_empty(selector: Selector, timeout: float) -> None:
    config = _select(selector).config
    leader = bootstrap_cluster(config, timeout, _obstacle_reporter())
    names = [node.name for node in config.nodes]
    report(
        f"bootstrapped cluster {config.cluster} with {', '.join(names)}; {leader} is the leader",
        nodes=names,
        leader=leader,
    )


def _bootstrap_embedded(selector: Selector) -> None:
    data = _embedded_directory(selector)
    if not is_empty(data):
        raise ConfigError(f"the cluster already exists in {data}, so nothing was changed")
    attach(data).close()
    name = ClusterHandle.select(selector).embedded_node
    report(
        f"bootstrapped a cluster in {data}; `kvorum key export` prints its key",
        nodes=[name],
        leader=name,
    )


def _bootstrap_from(
    source: str, before: datetime | None, selector: Selector, timeout: float, *, embedded: bool
) -> None:
    # A location's newest backup changes, so only the cluster knows what an earlier attempt chose.
    record = _existing_record(selector, timeout, embedded=embedded) if is_location(source) else None
    if record and not record.is_restoring and not before:
        if not (record.restore_fingerprint and record.is_restore_finished):
            raise ConfigError(ALREADY_EXISTS)
        report("the cluster is in service after an earlier restore, so nothing was changed")
        return
    with verified_backup(source, before, record) as reader:
        _create_and_restore(reader, selector, timeout, embedded=embedded)


def _existing_record(selector: Selector, timeout: float, *, embedded: bool) -> BackupRecord | None:
    """Return the cluster's record of its last restore, or None if there is no cluster yet."""
    if embedded:
        if is_empty(_embedded_directory(selector)):
            return None
        cluster = _ensure_cluster(selector, timeout, embedded=True)
    else:
        cluster = _select(selector)
        roles = {node.status.role for node in query_nodes(cluster).values()}
        if roles <= {MemberStage.WAITING, MemberStage.NEW}:
            return None
        check_identity(cluster)
    with (
        keep_running(cluster, any_member=True),
        BulkClerk(operator_target(cluster.config), wait_reporter(), timeout) as clerk,
    ):
        return clerk.call(backup_record())


def _create_and_restore(
    reader: BackupReader, selector: Selector, timeout: float, *, embedded: bool
) -> None:
    started = time.monotonic()
    cluster = _ensure_cluster(selector, timeout, embedded=embedded)
    target = restore_target(named_after_command(operator_target(cluster.config)), reader)
    with (
        keep_running(cluster, any_member=True),
        BulkClerk(target, wait_reporter(), timeout) as clerk,
    ):
        record = clerk.call(backup_record())
        if record.is_restoring:
            # Before the restore begins, an anonymous client can pose as one and add users.
            users = UsersReport(names_other_users=True)
            restore_all(clerk, reader, users, UNFINISHED, started)
        elif record.has_restored(reader.fingerprint):
            report("the cluster has already been restored from this backup, so nothing was changed")
        else:
            raise ConfigError(ALREADY_EXISTS)


def _ensure_cluster(selector: Selector, timeout: float, *, embedded: bool) -> ClusterHandle:
    """Create a closed cluster, unless one exists. That may be from an earlier attempt."""
    if embedded:
        create_closed(_embedded_directory(selector).resolve())
        return ClusterHandle.select(selector)
    cluster = _select(selector)
    try:
        bootstrap_cluster(cluster.config, timeout, _obstacle_reporter(), closed=True)
    except ClusterExistsError:
        check_identity(cluster)
    return cluster


def _select(selector: Selector) -> ClusterHandle:
    cluster = ClusterHandle.select(selector)
    if cluster.selector.config is None and not exists(cluster.data / KEY_FILE):
        raise ConfigError(
            f"there is no config file, and no {KEY_FILE} in {cluster.data}: run this in the"
            " directory that `kvorum init` wrote, or pass --config and --data. For `kvorum.open`,"
            " pass --embedded and --data"
        )
    return cluster


def _embedded_directory(selector: Selector) -> Path:
    if selector.data is None:
        raise ConfigError("--embedded needs --data, the directory that the application will open")
    return selector.data


def _obstacle_reporter() -> Callable[[str], None]:
    notice_at = time.monotonic() + NOTICE_DELAY_S
    shown = set[str]()

    def on_wait(obstacle: str) -> None:
        if obstacle not in shown and time.monotonic() >= notice_at:
            shown.add(obstacle)
            warn(f"waiting: {obstacle}")

    return on_wait
