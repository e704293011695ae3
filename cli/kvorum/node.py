"""`kvorum node`: run, start, stop and restart nodes.

Every node process imports this module, so anything that only some commands need is imported late.
"""

import threading
from contextlib import ExitStack
from functools import partial

import click

from ...actors.node.web_gateway import start_web_gateway
from ...cluster.control import send_request
from ...cluster.files.data_directory import is_detached
from ...cluster.handle import ClusterHandle, Selector
from ...cluster.launch.parent import listen_to_parent
from ...gateways.etcd.sidecar import Sidecar
from ...gateways.web.settings import PageSettings
from ...host.logging import EventLog
from ...host.markers.last_address import Addressing
from ...host.members_file import read_members_file, unexplained_move
from ...host.output import queue_output
from ...net.resolver import connect_locally
from ...platforms.processes import exit_with_parent, mark_as_daemon
from ...platforms.systemd import Notifier
from ..commands import Group
from ..imports import importing
from ..output import ExitCode
from .selection import (
    cluster_options,
    node_argument,
    select_to_start,
    startup_options,
    warn_if_config_ignored,
)
lazy from .actions import restart_all, run_action


@click.group(cls=Group)
def node() -> None:
    """Run, start, stop or restart a node."""


@node.command(
    examples=["kvorum node run node2 --config /etc/kvorum/config.yaml --data /var/lib/kvorum"],
    exit_codes={
        ExitCode.OK: "Stopped by a signal.",
        ExitCode.FAILED: "The node crashed, or its disk or address is unavailable. Restart it.",
        ExitCode.INVALID: "The node cannot start, and its log says why. Do not restart it.",
    },
)
@node_argument()
@click.option("--supervisor", "supervisor_pid", type=int, hidden=True)
@startup_options
@cluster_options
def run(selector: Selector, name: str, supervisor_pid: int | None) -> None:
    """Run one node in the foreground.

    Use this under systemd or in a container. The node logs to standard error and stops on SIGTERM.
    A node without data waits until it can join its cluster, or until you create the cluster with
    `kvorum bootstrap`.
    """
    notifier = Notifier.from_environment()
    if supervisor_pid:
        exit_with_parent(supervisor_pid)
        notifier = Notifier()  # systemd's service is the parent, not this node
    cluster = select_to_start(selector)
    if cluster.embedded_node and supervisor_pid:
        mark_as_daemon()
    config = cluster.config
    address = config.node(name)
    log = EventLog(name, config.logging.level, config.logging.format)
    queue_output(log.describe_dropped)
    # An attached process may hold leases that it could not renew while the node was stopped.
    counts_downtime = cluster.is_private and is_detached(cluster.data)
    # This precedes the gateways, which would forward requests to the original of a copy.
    addressing = _check_address(cluster, name, notifier, is_unattended=not supervisor_pid)
    connect_locally(config, address)
    partitioned = threading.Event()
    if supervisor_pid:
        listen_to_parent(partitioned, log)
    else:
        warn_if_config_ignored(cluster)
    with ExitStack() as stack:
        with importing():
            from ...actors.node.wiring import run as run_node  # noqa: PLC0415 - loads the whole server

            if config.web_port(address):
                supervisor = partial(send_request, cluster.data) if supervisor_pid else None
                settings = PageSettings(config, address, supervisor)
                bind = config.listen_address(address, "web")
                start_web_gateway(stack, "kvorum.gateways.web.server", bind, settings, log)
        gateway_counters = None
        if config.etcd_port(address):
            command = [*cluster.selector.command("etcd", "sidecar", name), "--"]
            sidecar = Sidecar(config.listen_address(address, "etcd"), command, log)
            stack.enter_context(sidecar.running())
            gateway_counters = sidecar.counters
        code = run_node(
            config,
            name,
            cluster.data,
            partitioned,
            notifier,
            gateway_counters,
            counts_downtime=counts_downtime,
            addressing=addressing,
            is_unattended=not supervisor_pid,
        )
    raise click.exceptions.Exit(code)


def _check_address(
    cluster: ClusterHandle, name: str, notifier: Notifier, *, is_unattended: bool
) -> Addressing:
    """Wait or exit if the node may be a copy of one at another address."""
    config = cluster.config
    address = config.node(name)
    configured = next((each for each in cluster.configured if each.name == name), address)
    is_generated = cluster.selector.nodes is not None or cluster.selector.base_port is not None
    if last := unexplained_move(config, configured, read_members_file(cluster.data)):
        with importing():
            from ...actors.node.moved import check_move  # noqa: PLC0415 - loads most of the server

        code = check_move(
            config, name, last, notifier, is_generated=is_generated, is_unattended=is_unattended
        )
        if code is not None:
            raise click.exceptions.Exit(code)
    return Addressing(address.client, configured.client, is_generated)


@node.command(examples=["kvorum node start node2"])
@node_argument()
@cluster_options
def start(selector: Selector, name: str) -> None:
    """Start a stopped node and wait until it responds."""
    run_action(selector, "start", name)


@node.command(examples=["kvorum node stop node2"])
@node_argument()
@click.option("--force", is_flag=True, help="Stop even if a region would lose its quorum.")
@cluster_options
def stop(selector: Selector, name: str, *, force: bool) -> None:
    """Stop a node gracefully.

    A leader transfers leadership first. The node stays down until `kvorum node start`.
    """
    run_action(selector, "stop", name, is_checked=not force)


@node.command(
    examples=["kvorum node restart node2", "kvorum node restart        # rolling restart"]
)
@node_argument(required=False)
@click.option("--force", is_flag=True, help="Restart even if a quorum is lost meanwhile.")
@cluster_options
def restart(selector: Selector, name: str | None, *, force: bool) -> None:
    """Restart one node, or all nodes one at a time.

    Without NODE, each node on this machine is restarted once the previous one has caught up, so the
    cluster stays available. The leader goes last. An embedded node and its supervisor restart with
    the version of Kvorum that runs this command.
    """
    if name:
        run_action(selector, "restart", name, is_checked=not force)
    else:
        restart_all(selector, force=force)
