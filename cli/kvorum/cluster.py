"""Commands for a whole cluster: `up`, `down`, `status`, `logs` and `wipe`."""

import math
import signal
import sys
import time
from collections import deque
from contextlib import nullcontext
from typing import NoReturn

import click

from ...client.admin.monitor import ClusterMonitor
from ...cluster.admin import deployment, operations
from ...cluster.embedded.steward import Steward
from ...cluster.launch import detach
from ...cluster.launch.supervisor import Observer, StartupWaiter, Supervisor
from ...cluster.local import data_directory
from ...cluster.local.child import REFUSED_CODE
from ...cluster.local.handle import ClusterHandle, OperationError, Selector
from ...cluster.local.logs import LogTail, log_path, merge_tails
from ...cluster.status.members import LocalMonitor
from ...cluster.status.regions import RegionReader
from ...config import LAUNCHER_RECORD, ConfigError, is_loopback, seconds
from ...host.audit import AuditReader, audit_files
from ...host.limits import check_process_limits, check_threads
from ...host.logging import format_audit
from ...host.processes import ChildState
from ...host.systemd import Notifier
from ...platforms import make_directory
from ..commands import Command
from ..options import ConnectionOptions, connection_options
from ..output import ExitCode, print_json, report, wants_json, warn
from ..progress import spinner
from . import screen
from .actions import select_local
from .connection import client_target, cluster_monitor, node_timeout_option
from .ports import Addresses, check_ports
from .selection import (
    cluster_options,
    node_argument,
    select_to_start,
    startup_options,
    warn_if_config_ignored,
)

WATCH_INTERVAL_S = 0.5
LOG_POLL_INTERVAL_S = 0.2
LOG_LINES = 100


@click.command(
    cls=Command,
    examples=["kvorum up", "kvorum up --detach --etcd", "kvorum up --nodes 5 --data /tmp/five"],
    exit_codes={ExitCode.FAILED: "With --detach: the cluster did not start in time."},
)
@click.option(
    "-d", "--detach", "background", is_flag=True, help="Return once the cluster accepts writes."
)
@click.option(
    "--timeout",
    default=120.0,
    metavar="SECONDS",
    show_default=True,
    help="How long --detach waits.",
)
@click.option(detach.ARGUMENT, "result_fd", type=int, hidden=True)
@click.option("--embedded", is_flag=True, hidden=True)
@startup_options
@cluster_options
def up(
    selector: Selector, *, background: bool, timeout: float, result_fd: int | None, embedded: bool
) -> None:
    """Start a cluster.

    Runs the nodes whose host is this machine, and restarts any that crash. Without a config file,
    that is three nodes on ports 7101 to 7103. In the foreground, the command shows a live view of
    the cluster until you press Ctrl-C. A new cluster whose nodes are not all on loopback addresses
    waits for `kvorum bootstrap`.
    """
    seconds("--timeout", timeout)
    if embedded:
        assert selector.data and result_fd
        detach.daemonize()
        if not data_directory.acquire_supervisor_lock(selector.data):
            # An interrupted `kvorum.open` has started a supervisor too, which serves just as well.
            detach.result_writer(result_fd)("")
            return
    cluster = _prepare(selector, has_lock=embedded)
    if result_fd:
        notify = detach.result_writer(result_fd)
        waiter = StartupWaiter(time.monotonic() + timeout, notify, fails_fast=embedded)
        _supervise(
            cluster, screen.EventPrinter(cluster.config.logging.format), waiter, embedded=embedded
        )
        return
    warn_if_config_ignored(cluster)
    addresses = check_ports(cluster)
    if background:
        # --json describes this command's own output, not the format of the log files.
        log_format = selector.log_format
        cluster = cluster._replace(selector=cluster.selector._replace(log_format=log_format))
        _start_detached(cluster, addresses, timeout)
    elif sys.stdout.isatty() and not wants_json():
        location = f"Data and logs are in {cluster.data}"
        lines = [*addresses.lines(with_clients=False), f"Ctrl-C stops the cluster. {location}"]
        with screen.LiveScreen("\n".join(lines), f"Stopped. {location}") as live:
            _supervise(cluster, live)
    else:
        printer = screen.EventPrinter(cluster.config.logging.format)
        if addresses.page:
            printer.on_event(f"web page: {addresses.page}")
        _supervise(cluster, printer)


@click.command(
    cls=Command,
    examples=["kvorum down", "kvorum down --data /tmp/five"],
    exit_codes={ExitCode.FAILED: "The nodes were started elsewhere, or did not stop in time."},
)
@cluster_options
def down(selector: Selector) -> None:
    """Stop a cluster and keep its data.

    An embedded node stops even while an application has it open. It stays down until a process
    calls `kvorum.open`, or you run `kvorum node restart`.
    """
    cluster = select_local(selector)
    with spinner("Stopping the nodes"):
        was_running = operations.keep_down(cluster)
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
        ExitCode.FAILED: "The cluster or a region has no leader, or an import is unfinished.",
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
        view = monitor.read()
        regions = reader.read_steady(view)
    if wants_json():
        print_json(screen.status_object(view, regions))
    elif view.silent or any(
        node.state or node.report or node.incompatibility or node.problems for node in view.nodes
    ):
        screen.console().print(
            screen.overview(view, regions), *screen.lags(view), sep="\n", highlight=False
        )
    else:
        endpoints = ", ".join(node.endpoint for node in view.nodes)
        is_local = all(is_loopback(node.address.host) for node in view.nodes)
        advice = "start them with `kvorum up`" if is_local else "start them, or check the firewall"
        raise OperationError(f"no node responded at {endpoints}: {advice}")
    if not view.leader or view.is_importing or regions.leaderless:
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
    if not follow and not any(file.exists() for file in files.values()):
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
        if not any((cluster.data / node.name).exists() for node in nodes):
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
def wipe(selector: Selector, *, yes: bool) -> None:
    """Delete all data of a stopped cluster."""
    cluster = select_local(selector)
    if deployment.is_deployment(cluster.data) and not cluster.local_nodes:
        raise ConfigError(
            f"{cluster.data} holds the deployment files that `kvorum init` wrote: to wipe"
            " the data, run this command on each host"
        )
    operations.check_stopped(cluster)
    files = operations.cluster_files(cluster)
    if not files:
        report(f"nothing to delete in {cluster.data}")
    elif yes:
        data_directory.remove(cluster.data, files)
        report(f"wiped {cluster.data}")
    else:
        names = ", ".join(file.name for file in files)
        raise ConfigError(f"this would delete {names} from {cluster.data}: add --yes to confirm")


def _prepare(selector: Selector, *, has_lock: bool) -> ClusterHandle:
    """Load the cluster to start, and create its data directory and cluster.key if necessary.

    Raises `ConfigError` if the cluster is already running, has no node on this machine, or needs
    more than this machine's limits allow.
    """
    cluster = select_to_start(selector)
    check_process_limits()
    if not has_lock and data_directory.has_supervisor(cluster.data):
        record = data_directory.read_record(cluster.data)
        if not (record and record.is_daemon) or data_directory.is_attached(cluster.data):
            raise ConfigError(
                f"a cluster is already running in {cluster.data}: see `kvorum status`"
            )
        # This supervisor was started by `kvorum.open`, and its application has since exited.
        cluster.stop_supervisor()
    make_directory(cluster.data)
    cluster.ensure_key()
    if not cluster.local_nodes:
        with LocalMonitor(cluster) as monitor:
            monitor.read()  # a node may have been added since a supervisor last ran here
            monitor.save()
        cluster = select_to_start(selector)
    if not cluster.local_nodes:
        raise ConfigError(
            "no node of this cluster is on this machine: check `host` in the config file, or add"
            " one with `kvorum member add`. Behind NAT, use `kvorum node run NODE` instead"
        )
    check_threads(len(cluster.local_nodes))
    return cluster


def _start_detached(cluster: ClusterHandle, addresses: Addresses, timeout: float) -> None:
    command = cluster.selector.command("up", "--timeout", str(timeout))
    with spinner("Waiting for the nodes to elect a leader"):
        code, reason = detach.start_detached(command, log_path(cluster.data, "launcher"))
    if code:
        error_type = ConfigError if code == REFUSED_CODE else OperationError
        raise error_type(f"the cluster did not start: {reason}")
    reports = cluster.request("report")
    for name, node in reports.items():
        if node["state"] != ChildState.RUNNING.value:
            warn(operations.describe_failure(name, node))
    waiting_reasons = {node["waiting_reason"] for node in reports.values()}
    for reason in sorted(waiting_reasons - {""}):
        warn(reason)
    config = cluster.config
    if config.etcd.port:
        _wait_for_gateways(cluster)
    lines = [
        f"{config.cluster} is up" if "" in waiting_reasons else f"{config.cluster} is waiting",
        *addresses.lines(with_clients=True),
        "Run `kvorum status` to check on it and `kvorum down` to stop it.",
    ]
    report(
        "\n".join(lines),
        endpoints=addresses.clients,
        etcd=addresses.etcd,
        web=addresses.page or None,
    )


def _wait_for_gateways(cluster: ClusterHandle) -> None:
    with spinner("Waiting for the etcd gateways"), LocalMonitor(cluster) as monitor:
        problems = {node.name: monitor.wait_for_gateway(node) for node in cluster.local_nodes}
    for name, problem in problems.items():
        if problem:
            warn(f"{name}: {problem}; see `kvorum logs {name}`")


def _supervise(
    cluster: ClusterHandle,
    observer: Observer,
    waiter: StartupWaiter | None = None,
    *,
    embedded: bool = False,
) -> None:
    if not (embedded or data_directory.acquire_supervisor_lock(cluster.data)):
        raise ConfigError(f"a cluster is already running in {cluster.data}: see `kvorum status`")
    for marker in (data_directory.DOWN_MARKER, data_directory.UNINSTALLED_MARKER):
        (cluster.data / marker).unlink(missing_ok=True)
    notifier = Notifier() if waiter else Notifier.from_environment()  # only in the foreground
    waiter = waiter or StartupWaiter(math.inf, lambda error: None if error else notifier.ready())

    def stop(*_: object) -> None:
        notifier.stopping()
        supervisor.request_stop()

    if embedded:
        observer = Steward(cluster, observer, stop)
    supervisor = Supervisor(cluster, observer, waiter)
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, stop)
    try:
        data_directory.write_record(cluster.data, cluster.record()._replace(is_daemon=embedded))
    except OSError:
        if not embedded:
            raise
        # An embedded node must start even on a full disk, so it runs without a record.
        (cluster.data / LAUNCHER_RECORD).unlink(missing_ok=True)
    raise click.exceptions.Exit(supervisor.run())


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
