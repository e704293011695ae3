"""`kvorum up`: runs a cluster's supervisor.

Every supervisor imports this module, so the parts that draw on a terminal are imported late.
"""

import json
import sys
import time
from contextlib import suppress

import click

from ...actors.node.limits import check_process_limits, check_threads, node_threads
from ...client.admin.monitor import ClusterStatus
from ...cluster.embedded.observer import EmbeddedObserver
from ...cluster.files import data_directory
from ...cluster.handle import ClusterHandle, Selector
from ...cluster.launch import detach
from ...cluster.launch.process import supervise
from ...cluster.launch.supervisor import StartupWaiter
from ...cluster.status.members import LocalMonitor
from ...config import ConfigError, seconds
from ...host.logging import EventLog, stamp
from ...host.output import queue_output
from ...platforms.files import make_directory
from ..commands import Command
from ..durations import Duration
from ..output import ExitCode, wants_json
from .ports import check_ports
from .selection import cluster_options, select_to_start, startup_options, warn_if_config_ignored
lazy from .detached import start_in_background
lazy from .screen import LiveScreen

SUPERVISOR_THREADS = 4
"""The threads of a supervisor's two ZeroMQ contexts."""

OUTPUT_THREADS = 2
"""A supervisor that prints its events queues both standard streams."""

DETACH_THREADS = 3
"""The main thread of the detached supervisor, and the ZeroMQ context that asks it for a report."""


class EventPrinter:
    """Prints one line per supervisor event, such as a node starting, in the nodes' log format."""

    wants_counters = False

    def __init__(self, log_format: str) -> None:
        self._log_format = log_format

    def on_event(self, event: str) -> None:
        line = f"{stamp()} {event}"
        if self._log_format == "json":
            line = json.dumps(
                {"time": stamp(), "level": "info", "node": "launcher", "event": event}
            )
        with suppress(OSError):  # a full disk must not stop the nodes
            print(line, flush=True)

    def on_view(self, view: ClusterStatus) -> None:
        """Ignore updates of the cluster's status, since this printer shows only events."""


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
    type=Duration(),
    default=120.0,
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
    is_live = not (result_fd or background) and sys.stdout.isatty() and not wants_json()
    queues_output = not (result_fd or background or is_live)
    own_threads = SUPERVISOR_THREADS
    if background:
        own_threads += DETACH_THREADS
    elif queues_output:
        own_threads += OUTPUT_THREADS
    cluster = _prepare(selector, own_threads, has_lock=embedded)
    printer = EventPrinter(cluster.config.logging.format)
    if result_fd:
        _ensure_directory_and_key(cluster)
        notify = detach.result_writer(result_fd)
        waiter = StartupWaiter(time.monotonic() + timeout, notify, fails_fast=embedded)
        wrap = EmbeddedObserver if embedded else None
        raise click.exceptions.Exit(supervise(cluster, printer, waiter, embedded=wrap))
    if queues_output:
        log = EventLog("launcher", cluster.config.logging.level, cluster.config.logging.format)
        queue_output(log.describe_dropped, includes_stdout=True)
    warn_if_config_ignored(cluster)
    addresses = check_ports(cluster)
    # This comes last, because a new key would lock commands out of the cluster that has the ports.
    _ensure_directory_and_key(cluster)
    if background:
        # --json describes this command's own output, not the format of the log files.
        log_format = selector.log_format
        cluster = cluster._replace(selector=cluster.selector._replace(log_format=log_format))
        start_in_background(cluster, addresses, timeout)
    elif is_live:
        location = f"Data and logs are in {cluster.data}"
        lines = [*addresses.lines(with_clients=False), f"Ctrl-C stops the cluster. {location}"]
        with LiveScreen("\n".join(lines), f"Stopped. {location}") as live:
            raise click.exceptions.Exit(supervise(cluster, live))
    else:
        if addresses.page:
            printer.on_event(f"web page: {addresses.page}")
        raise click.exceptions.Exit(supervise(cluster, printer))


def _prepare(selector: Selector, own_threads: int, *, has_lock: bool) -> ClusterHandle:
    """Load the cluster to start.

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
    if not cluster.local_nodes:
        _ensure_directory_and_key(cluster)  # without a local node, this never creates a key
        with LocalMonitor(cluster) as monitor:
            monitor.read()  # a node may have been added since a supervisor last ran here
            monitor.save()
        cluster = select_to_start(selector)
    if not cluster.local_nodes:
        raise ConfigError(
            "no node of this cluster is on this machine: check `host` in the config file, or add"
            " one with `kvorum member add`. Behind NAT, use `kvorum node run NODE` instead. If"
            " the machine's address has changed, also set `moved_from`"
        )
    threads = sum(node_threads(cluster.config, node) for node in cluster.local_nodes)
    check_threads(threads + own_threads)
    return cluster


def _ensure_directory_and_key(cluster: ClusterHandle) -> None:
    make_directory(cluster.data)
    cluster.ensure_key()
