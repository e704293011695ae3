"""`kvorum etcd`: serve the etcd API, and migrate from and to etcd."""

import socket
from functools import partial
from pathlib import Path
from typing import Any

import click

from ...client.target import operator_target, parse_endpoints
from ...cluster.handle import ClusterHandle, Selector
from ...config import ALL_INTERFACES, ConfigError, split_endpoint
from ...gateways.etcd.sidecar import send_health
from ...host.logging import EventLog
from ...host.output import queue_output
from ...kv.commands.validate import LIST_LENGTH_MAX
from ...messages.gateway_health import GatewayHealth, GatewayState
from ...net.local import socket_path
from ...net.sockets import PortUnavailable, listen
from ...platforms.descriptors import raise_descriptor_limit
from ...platforms.memory import retain_heap, tune_garbage_collector
from ...platforms.processes import mark_as_daemon
from ..commands import Group, as_invalid_input
from ..options import ConnectionOptions, connection_options
from ..output import ExitCode, report
from .migrate import export, import_
from .selection import ETCD_PORT, cluster_options, require_etcd_extra, startup_options

# These need the extra `etcd`.
lazy from ...gateways.etcd.gateway import (
    Listener,
    ServedCluster,
    cluster_at,
    exit_on_stop_signals,
    serve,
)
lazy from ...gateways.etcd.transport.tls import load_tls

PEM_FILE = click.Path(path_type=Path)

NAMES: dict[str, Any] = {
    "callback": lambda _, __, text: tuple((text or "").replace(",", " ").split()),
    "metavar": "NAME,...",
}


@click.group(cls=Group, lazy_commands={"serve": f"{__package__}.serve.serve"})
def etcd() -> None:
    """Serve the etcd API, or migrate from and to etcd."""


@etcd.command(
    examples=[
        "kvorum etcd gateway",
        "kvorum etcd gateway --listen 0.0.0.0:2379 --advertise http://gw.example.com:2379",
    ],
    exit_codes={ExitCode.OK: "Stopped by a signal."},
)
@click.option(
    "--listen",
    "address",
    default=f"127.0.0.1:{ETCD_PORT}",
    metavar="HOST:PORT",
    show_default=True,
    help="The address that etcd clients connect to.",
)
@click.option("--advertise", metavar="URL", help="The URL to report to clients. Default: --listen.")
@click.option(
    "--cert", type=PEM_FILE, metavar="FILE", help="Serve TLS with this certificate chain."
)
@click.option("--key", type=PEM_FILE, metavar="FILE", help="Its private key. Default: in --cert.")
@click.option(
    "--client-ca", type=PEM_FILE, metavar="FILE", help="Require client certificates from this CA."
)
@click.option("--client-crl", type=PEM_FILE, metavar="FILE", help="Refuse the certificates in it.")
@click.option("--cipher-suites", **NAMES, help="The only cipher suites for TLS 1.2.")
@click.option(
    "--txn-ops-max",
    type=click.IntRange(1, LIST_LENGTH_MAX),
    metavar="N",
    help="The most operations in a transaction. Default: etcd.txn_ops_max.",
)
@cluster_options
@connection_options
def gateway(
    selector: Selector,
    connection: ConnectionOptions,
    address: str,
    advertise: str | None,
    txn_ops_max: int | None,
    **tls_options: Any,  # noqa: ANN401 - the arguments of load_tls
) -> None:
    """Run a standalone etcd gateway.

    To run a gateway next to every node instead, use `kvorum up --etcd` or set etcd.port in the
    config file.
    """
    prepare_gateway_process()
    config = ClusterHandle.select(selector, use_record=False).config
    log = EventLog("etcd-gateway", config.logging.level, config.logging.format)
    queue_output(log.describe_dropped, includes_stdout=True)
    tls = load_tls(log, **tls_options)
    with as_invalid_input(ValueError, PortUnavailable):
        # Even with --endpoints, a readable cluster.key makes the gateway the operator.
        operator = operator_target(config)
        if connection.endpoints:
            operator = operator._replace(endpoints=parse_endpoints(connection.endpoints))
        (address,) = parse_endpoints([address])
        host, port = split_endpoint(address)
        if host in ALL_INTERFACES and not advertise:
            raise ConfigError(
                f"--listen {host} needs --advertise with an address clients can reach"
            )
        target = connection._replace(endpoints=None).target(lambda: operator)
        listener = listen(host, int(port))
    url = advertise or f"{'https' if tls else 'http'}://{address}"
    report(f"serving the etcd API at {url}", url=url)
    cluster = cluster_at(target.endpoints, url, target.encryption)._replace(
        txn_ops_max=txn_ops_max or config.etcd.txn_ops_max, log=log.event
    )
    serve([Listener(listener, tls)], cluster, target, None, log.report_growth)


@etcd.command(hidden=True, examples=["kvorum etcd sidecar node1 3 4"])
@click.argument("name")
@click.argument("listener_fd", type=int)
@click.argument("channel_fd", type=int)
@startup_options
@cluster_options
def sidecar(selector: Selector, name: str, listener_fd: int, channel_fd: int) -> None:
    """Serve the etcd API on a socket inherited from a node, until that node exits."""
    listener = socket.socket(fileno=listener_fd)
    channel = socket.socket(fileno=channel_fd)
    try:
        _serve_sidecar(selector, name, listener, channel)
    except ConfigError as error:
        # The node logs the reason once, however often it retries.
        send_health(channel, GatewayHealth(GatewayState.BAD_SETTINGS, str(error)))
        raise click.exceptions.Exit(ExitCode.INVALID) from None


def _serve_sidecar(
    selector: Selector, name: str, listener: socket.socket, channel: socket.socket
) -> None:
    prepare_gateway_process()
    handle = ClusterHandle.select(selector, use_record=False)
    if handle.embedded_node:
        mark_as_daemon()
    config = handle.config
    node = config.node(name)
    log = EventLog(name, config.logging.level, config.logging.format)
    queue_output(log.describe_dropped)
    cluster = ServedCluster(
        config.nodes,
        config.etcd_url,
        node.node_id,
        config.data_directory,
        config.etcd.txn_ops_max,
        log=log.event,
    )
    own = config.etcd
    tls = load_tls(log, own.cert, own.key, own.client_ca, own.client_crl, own.cipher_suites)
    target = operator_target(config)
    drops = log.report_growth
    encryption = target.encryption._replace(local={node.client: socket_path(config, node)})
    serve(
        [Listener(listener, tls)],
        cluster,
        target._replace(encryption=encryption),
        channel,
        drops,
        partial(send_health, channel),
    )


etcd.add_command(import_)
etcd.add_command(export)


def prepare_gateway_process() -> None:
    require_etcd_extra()
    exit_on_stop_signals()
    raise_descriptor_limit()
    tune_garbage_collector()
    retain_heap()
