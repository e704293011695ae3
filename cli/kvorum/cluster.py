"""Commands for a whole cluster: `down`, `status`, `logs` and `wipe`."""

import sys
import time
from collections import deque
from contextlib import nullcontext
from typing import NoReturn

import click

from ...client.admin.monitor import ClusterMonitor
from ...cluster.files import data_directory
from ...cluster.files.logs import LogTail, log_path, merge_tails
from ...cluster.handle import ClusterHandle, OperationError, Selector
from ...cluster.operations import processes
from ...cluster.operations.wipe import wipe_cluster
from ...cluster.status.regions import RegionReader
from ...config import ConfigError, is_loopback
from ...host.audit import AuditReader, audit_files
from ...host.logging import format_audit
from ...platforms.files import exists
from ..commands import Command
from ..options import ConnectionOptions, connection_options
from ..output import ExitCode, print_json, report, wants_json, warn
from ..progress import spinner
from ..termination import if_interrupted
from . import screen
from .actions import select_local
from .connection import client_target, cluster_monitor, node_timeout_option
from .selection import cluster_options, node_argument

WATCH_INTERVAL_S = 0.5
LOG_POLL_INTERVAL_S = 0.2
LOG_LINES = 100


@click.command(
    cls=Command,
    examples=["kvorum down", "kvorum down --data /tmp/five"],
    exit_codes={ExitCode.FAILED: "The nodes were started elsewhere, or did not stop in time."},
)
@cluster_options
@if_interrupted("some nodes may still be running. Repeat the command to stop them")
def down(selector: Selector) -> None:
    """Stop a cluster and keep its data.

    An embedded node stops even while an application has it open. It stays down until a process
    calls `kvorum.open`, or you run `kvorum node restart`.
    """
    cluster = select_local(selector)
    with spinner("Stopping the nodes"):
        was_running = processes.shut_down(cluster)
    if data_directory.is_attached(cluster.data):
        warn(
            f"an application has {cluster.data} open: its requests fail until a process opens the"
            " directory again, or you run `kvorum node restart`"
        )
    report("stopped" if was_running else f"no cluster is running in {cluster.data}")


@click.command(
    cls=Command,
    examples=["kvorum status", "kvorum status --watch", "kvorum status --json | jq .leader"],
    exit_codes={
        ExitCode.OK: "The cluster has a leader.",
        ExitCode.FAILED: (
            "The cluster or a region has no leader, writes are stalled, or an import is unfinished."
        ),
    },
)
@click.option("-w", "--watch", is_flag=True, help="Refresh until Ctrl-C.")
@node_timeout_option
@cluster_options
@connection_options
def status(
    selector: Selector, connection: ConnectionOptions, timeout: float, *, watch: bool
) -> None:
    """Show cluster status."""
    is_live = watch and sys.stdout.isatty() and not wants_json()
    with (
        cluster_monitor(selector, connection, timeout) as monitor,
        RegionReader(lambda: client_target(selector, connection), timeout) as reader,
    ):
        if watch:
            _watch(monitor, reader, is_live=is_live)
        view = monitor.read_settled()
        regions = reader.read_steady(view)
    if wants_json():
        print_json(screen.status_object(view, regions))
    elif view.silent or any(
        node.state or node.report or node.incompatibility or node.problems for node in view.nodes
    ):
        notes = [*screen.leaderless_advice(view), *screen.lags(view)]
        screen.console().print(screen.overview(view, regions), *notes, sep="\n", highlight=False)
    else:
        endpoints = ", ".join(node.endpoint for node in view.nodes)
        is_local = all(is_loopback(node.address.host) for node in view.nodes)
        advice = "start them with `kvorum up`" if is_local else "start them, or check the firewall"
        raise OperationError(f"no node responded at {endpoints}: {advice}")
    if not view.leader or view.closed_by or regions.leaderless or view.stalled_leaders:
        raise click.exceptions.Exit(ExitCode.FAILED)


@click.command(
    cls=Command, examples=["kvorum logs", "kvorum logs node2 --follow", "kvorum logs --audit"]
)
@node_argument(required=False)
@click.option("-f", "--follow", is_flag=True, help="Keep printing new lines until Ctrl-C.")
@click.option(
    "-n",
    "--lines",
    type=click.IntRange(min=0),
    metavar="N",
    help=f"Start with the last N lines of each log. Default: {LOG_LINES}, or all with --audit.",
)
@click.option("--audit", is_flag=True, help="Show who changed what, failed logins and denials.")
@cluster_options
def logs(
    selector: Selector, name: str | None, lines: int | None, *, follow: bool, audit: bool
) -> None:
    """Print the nodes' logs.

    Without NODE, all logs are merged by time. Pass `launcher` for the supervisor's log.
    """
    cluster = select_local(selector)
    if audit:
        _print_audit(cluster, name, lines, follow=follow)
        return
    lines = LOG_LINES if lines is None else lines
    names = [name] if name else [*(node.name for node in cluster.config.nodes), "launcher"]
    if name and name not in {"launcher", *(node.name for node in cluster.known_members().removed)}:
        cluster.config.node(name)
    files = {source: log_path(cluster.data, source) for source in names}
    if not follow and not any(exists(file) for file in files.values()):
        raise OperationError(f"there are no logs{f' of {name}' if name else ''} in {cluster.data}")
    tails = {source: LogTail(file, lines) for source, file in files.items()}
    while True:
        for source, line in merge_tails(tails):
            if wants_json():
                print_json({"node": source, "line": line})
            else:
                print(line if name else f"{source:<8} | {line}", flush=follow)
        if not follow:
            return
        time.sleep(LOG_POLL_INTERVAL_S)


def _print_audit(
    cluster: ClusterHandle, name: str | None, lines: int | None, *, follow: bool
) -> None:
    if not audit_files(cluster.data, name):
        nodes = [cluster.config.node(name)] if name else cluster.config.nodes
        if not any(exists(cluster.data / node.name) for node in nodes):
            raise OperationError(
                f"there is no audit log{f' of {name}' if name else ''} in {cluster.data}: run this"
                " command on the node's host, with --data"
            )
    reader = AuditReader(cluster.data, name)
    records = list(deque(reader.new_records(), maxlen=lines))
    while True:
        for record in records:
            if wants_json():
                print_json(record)
            else:
                print(format_audit(record), flush=follow)
        if not follow:
            return
        time.sleep(LOG_POLL_INTERVAL_S)
        records = reader.new_records()


@click.command(cls=Command, examples=["kvorum wipe        # list the files", "kvorum wipe --yes"])
@click.option("--yes", is_flag=True, help="Delete the files instead of only listing them.")
@cluster_options
@if_interrupted("some files may be left. Repeat the command to delete them")
def wipe(selector: Selector, *, yes: bool) -> None:
    """Delete all data of a stopped cluster.

    This deletes cluster.key and the nodes' data and logs in one data directory. It keeps other
    files, and does not affect other hosts.
    """
    cluster = select_local(selector)
    files = wipe_cluster(cluster, has_config_option=bool(selector.config), is_confirmed=yes)
    if not files:
        report(f"nothing to delete in {cluster.data}")
    elif yes:
        report(f"wiped {cluster.data}")
    else:
        names = ", ".join(file.name for file in files)
        raise ConfigError(f"this would delete {names} from {cluster.data}: add --yes to confirm")


def _watch(monitor: ClusterMonitor, reader: RegionReader, *, is_live: bool) -> NoReturn:
    monitor.poller.interval_s = WATCH_INTERVAL_S
    with screen.LiveScreen("Press Ctrl-C to exit.", "") if is_live else nullcontext() as live:
        while True:
            for _ in monitor.poll_for(WATCH_INTERVAL_S):
                pass  # polling keeps the statuses current
            view = monitor.read()
            regions = reader.read(view)
            if live:
                live.on_view(view, regions)
            elif wants_json():
                print_json(screen.status_object(view, regions))
            else:
                screen.console().print(screen.overview(view, regions))
