"""What `kvorum etcd-gateway` does with its options."""

import asyncio
import gc
import socket
from argparse import Namespace
from pathlib import Path
from ssl import SSLContext

from ...actors.host.logging import EventLog
from ...actors.host.resources import raise_descriptor_limit
from ...actors.net.sockets import PortUnavailable, listen
from ...client.arguments import endpoints_of, operator_of
from ...config import Config, ConfigError
from ...gateways.connections import DropReporter
from ...gateways.etcd.gateway import ServedCluster, cluster_at, exit_on_stop_signals, serve
from ...gateways.etcd.transport.port import tls_context


def run(arguments: Namespace, config: Config) -> int:
    """Serve etcd's API until a signal comes."""
    exit_on_stop_signals()
    raise_descriptor_limit()
    gc.freeze()  # what was loaded stays: collections need not visit it
    if arguments.inherited:
        _serve_beside(config, arguments.node, *arguments.inherited)
    else:
        _serve_apart(arguments, config)
    return 0


def _serve_beside(config: Config, name: str, listener: int, stopping: int) -> None:
    """Serve the port that the node has opened, until the node ends."""
    cluster = ServedCluster(config.nodes, config.etcd_url, config.node(name).node_id)
    tls = _tls(config.etcd.cert, config.etcd.key, config.etcd.client_ca)
    sockets = socket.socket(fileno=listener), socket.socket(fileno=stopping)
    asyncio.run(
        serve(
            sockets[0],
            cluster,
            operator_of(config),
            tls,
            sockets[1],
            config.storage.quota_bytes,
            _reporter(config, name),
        )
    )


def _serve_apart(arguments: Namespace, config: Config) -> None:
    tls = _tls(arguments.cert, arguments.key, arguments.client_ca)
    try:
        endpoints = endpoints_of(arguments.endpoints or [node.client for node in config.nodes])
        (address,) = endpoints_of([arguments.listen])
        host, _, port = address.rpartition(":")
        listener = listen(host, int(port))
    except (ValueError, PortUnavailable) as error:
        raise ConfigError(str(error)) from None
    if host == "0.0.0.0" and not arguments.advertise:  # noqa: S104 - it is what the user wrote
        raise ConfigError("--advertise is missing: clients cannot connect to 0.0.0.0")
    url = arguments.advertise or f"{'https' if tls else 'http'}://{address}"
    print(f"etcd's API is served at {url}", flush=True)
    operator = operator_of(config)
    cluster = cluster_at(endpoints, url, operator.encryption)
    report = _reporter(config, "etcd-gateway")
    asyncio.run(serve(listener, cluster, operator, tls, None, config.storage.quota_bytes, report))


def _reporter(config: Config, name: str) -> DropReporter:
    return EventLog(name, config.logging.level, config.logging.format).report_growth


def _tls(certificate: Path | None, key: Path | None, client_ca: Path | None) -> SSLContext | None:
    if certificate is None:
        return None
    try:
        return tls_context(certificate, key, client_ca)
    except OSError as error:  # it is missing, or no certificate
        reason = error.strerror or error
        raise ConfigError(f"the certificate {certificate} cannot be used: {reason}") from None
