"""Turns etcd's options into a node's settings and listeners, and serves as that node's gateway.

The modules that need the `etcd` extra are imported late, so that `--help` works without it.
"""

import re
import socket
import ssl
import tempfile
from collections.abc import Callable
from contextlib import AbstractContextManager, ExitStack, suppress
from functools import partial
from pathlib import Path
from typing import NamedTuple
from urllib.parse import urlsplit

from ....client.target import operator_target
from ....config import BYTES_MAX, Config, ConfigError, NodeAddress, join_endpoint
from ....host.logging import EventLog
from ....host.output import queue_output
from ....kv.commands.validate import LIST_LENGTH_MAX
from ....messages.client import VALUE_BYTES_LIMIT
from ....net.addresses import bind
from ....platforms.systemd import Notifier

# These need the extra `etcd`.
lazy from .. import gateway
lazy from ..certificates import issue, new_authority
lazy from ..gateway import Listener
lazy from ..services.cluster import SoleMember
lazy from ..services.tokens import IDLE_S, TokenLifetime
lazy from ..services.watch import PROGRESS_S
lazy from ..transport.port import Access
lazy from ..transport.tls import load_tls

DEFAULT_QUOTA_BYTES = 2 * 2**30
FOREVER_MS = 10**12

UNITS_S = {"h": 3_600, "ms": 1e-3, "m": 60, "s": 1, "us": 1e-6, "ns": 1e-9}
TLS_VERSIONS = {"TLS1.2": ssl.TLSVersion.TLSv1_2, "TLS1.3": ssl.TLSVersion.TLSv1_3}
LOG_LEVELS = {"debug": "debug", "info": "info", "warn": "warning"} | dict.fromkeys(
    ("error", "panic", "fatal"), "error"
)

Warn = Callable[[str], None]

StartNode = Callable[
    [Path, dict[str, object]], AbstractContextManager[tuple[Config, NodeAddress, socket.socket]]
]
"""Runs a node, given --data-dir and its settings. The socket becomes readable when it exits."""


class Url(NamedTuple):
    """An address in a flag such as --listen-client-urls."""

    scheme: str
    host: str
    port: int

    def __str__(self) -> str:
        return f"{self.scheme}://{join_endpoint(self.host, self.port)}"


class Options(NamedTuple):
    """The values of the supported flags."""

    name: str
    data_dir: Path | None
    listen_client_urls: list[Url]
    listen_client_http_urls: list[Url]
    listen_metrics_urls: list[Url]
    advertise_client_urls: list[Url]
    listen_peer_urls: str
    initial_advertise_peer_urls: str
    initial_cluster: str
    initial_cluster_state: str
    cert_file: Path | None
    key_file: Path | None
    trusted_ca_file: Path | None
    client_crl_file: Path | None
    cipher_suites: tuple[str, ...]
    client_cert_auth: bool
    auto_tls: bool
    tls_min_version: str
    tls_max_version: str
    auth_token: str
    auth_token_ttl: int
    quota_backend_bytes: int
    max_request_bytes: int
    max_txn_ops: int
    auto_compaction_mode: str
    auto_compaction_retention: str
    watch_progress_notify_interval: str
    log_level: str
    log_format: str

    @property
    def directory(self) -> Path:
        return self.data_dir or Path(f"{self.name}.etcd")


def parse_urls(text: str) -> list[Url]:
    """Parse a list of URLs that are separated by commas, or raise `ValueError`."""
    return [_url(part.strip()) for part in text.split(",")] if text else []


def _url(text: str) -> Url:
    with suppress(ValueError):
        url = urlsplit(text)
        is_http = url.scheme in {"http", "https"} and url.path in {"", "/"}
        if is_http and url.hostname and url.port is not None:
            return Url(url.scheme, url.hostname, url.port)
    raise ValueError(f"{text!r} must be http://HOST:PORT or https://HOST:PORT")


def run_member(
    options: Options,
    start_node: StartNode,
    client_url: Callable[[NodeAddress], str],
    warn: Warn,
    on_ready: Callable[[list[str]], None],
) -> None:
    """Be the gateway of the node that `start_node` runs, until a signal arrives or the node exits.

    Args:
        options: The values of etcd's flags.
        start_node: Runs the node.
        client_url: Returns the URL to list for a member, if the node has peers.
        warn: Called for each flag that is ignored or adjusted.
        on_ready: Called with the client URLs once they serve.
    """
    notifier = Notifier.from_environment()
    settings = _node_settings(options, warn)
    token_lifetime = _token_lifetime(options, warn)
    style = "json" if options.log_format == "json" else "human"
    log = EventLog(options.name, LOG_LEVELS[options.log_level], style)
    queue_output(log.describe_dropped, includes_stdout=True)
    progress_s = _seconds(
        "--watch-progress-notify-interval", options.watch_progress_notify_interval, "ns"
    )
    with ExitStack() as stack:
        listeners, urls = _listen(options, warn, stack, log)
        config, node, exited = stack.enter_context(start_node(options.directory, settings))
        advertised = [str(url) for url in options.advertise_client_urls if url.port] or urls
        peers = options.initial_advertise_peer_urls or options.listen_peer_urls
        cluster = gateway.ServedCluster(
            config.nodes,
            client_url,
            node.node_id,
            config.data_directory,
            config.etcd.txn_ops_max,
            max(progress_s or PROGRESS_S, 0.1),  # etcd has the same minimum
            None if node.peer_port else SoleMember(options.name, peers.split(","), advertised),
            token_lifetime,
            log.event,
        )
        on_ready(urls)
        notifier.ready()
        gateway.serve(listeners, cluster, operator_target(config), exited, log.report_growth)


def check_membership(options: Options, *, has_data: bool) -> None:
    """Raise `ConfigError` if the options ask for more than a single member."""
    names = {member.partition("=")[0] for member in options.initial_cluster.split(",") if member}
    if others := sorted(names - {options.name}):
        raise ConfigError(
            f"--initial-cluster lists {', '.join(others)}, but this command runs only the single"
            f" member {options.name}: use `kvorum init` for a replicated cluster"
        )
    if options.initial_cluster_state == "existing" and not has_data:
        raise ConfigError(
            f"--initial-cluster-state is existing, but {options.directory} has no Kvorum data, and"
            " this command cannot join a cluster"
        )


def _node_settings(options: Options, warn: Warn) -> dict[str, object]:
    history_s = _seconds("--auto-compaction-retention", options.auto_compaction_retention, "h")
    if history_s and options.auto_compaction_mode == "revision":
        warn("ignoring --auto-compaction-mode=revision: history is kept until a client compacts it")
        history_s = 0
    quota_bytes = max(0, options.quota_backend_bytes or DEFAULT_QUOTA_BYTES)
    request_bytes = _at_most(
        warn, "--max-request-bytes", options.max_request_bytes, VALUE_BYTES_LIMIT
    )
    return {
        "storage": {
            "quota_bytes": _at_most(warn, "--quota-backend-bytes", quota_bytes, BYTES_MAX),
            "history_ms": round(min(history_s * 1_000 or FOREVER_MS, FOREVER_MS)),
            "history_bytes": BYTES_MAX,
        },
        "limits": {"value_bytes_max": request_bytes},
        "etcd": {
            "txn_ops_max": _at_most(warn, "--max-txn-ops", options.max_txn_ops, LIST_LENGTH_MAX)
        },
        "logging": {
            "level": LOG_LEVELS[options.log_level],
            "format": "json" if options.log_format == "json" else "human",
        },
    }


def _token_lifetime(options: Options, warn: Warn) -> TokenLifetime:
    kind, *pairs = options.auth_token.split(",")
    fields = dict(pair.split("=") for pair in pairs if pair.count("=") == 1)
    if kind not in {"simple", "jwt"} or len(fields) < len(pairs):
        raise ConfigError("--auth-token must be simple or jwt,NAME=VALUE,... with each name once")
    if kind == "simple":
        return TokenLifetime(options.auth_token_ttl or IDLE_S)
    if fields.get("pub-key") and not fields.get("priv-key"):
        raise ConfigError("--auth-token=jwt needs priv-key: Kvorum accepts only its own tokens")
    for name in sorted(fields.keys() - {"pub-key", "priv-key", "sign-method", "ttl"}):
        warn(f"ignoring the unknown option {name} of --auth-token")
    warn("--auth-token=jwt sets only the lifetime: nothing else can verify Kvorum's tokens")
    return TokenLifetime(_seconds("--auth-token ttl", fields.get("ttl") or "5m", ""), is_fixed=True)


def _at_most(warn: Warn, flag: str, value: int, limit: int) -> int:
    if value > limit:
        warn(f"lowering {flag} to {limit}, which is Kvorum's maximum")
    return min(value, limit)


def _seconds(flag: str, text: str, default_unit: str) -> float:
    part = rf"(\d+(?:\.\d+)?)({'|'.join(UNITS_S)})"
    duration = text + default_unit if text.isdecimal() else text
    if not re.fullmatch(f"(?:{part})+", duration):
        raise ConfigError(f"{flag} is {text!r}: it must be a duration such as 500ms or 1h30m")
    return sum(float(number) * UNITS_S[unit] for number, unit in re.findall(part, duration))


def _listen(
    options: Options, warn: Warn, stack: ExitStack, log: EventLog
) -> tuple[list[Listener], list[str]]:
    """Open all ports. Also return --listen-client-urls, with the ports that were assigned."""
    clients = options.listen_client_urls + options.listen_client_http_urls
    _check_tls_flags(options, warn, clients)
    tls = _tls(options, warn, log)
    client_access = Access.FULL if options.client_cert_auth else Access.NO_CERTIFICATE_LOGIN
    listeners = []
    bound = []
    for urls, access in (
        (clients, client_access),
        (options.listen_metrics_urls, Access.MONITORING),
    ):
        for url in urls:
            if url.scheme == "https" and not tls:
                raise ConfigError(f"{url} needs --cert-file and --key-file, or --auto-tls")
            server = _listen_at(url, stack)
            listeners.append(Listener(server, tls if url.scheme == "https" else None, access))
            bound.append(str(url._replace(port=server.getsockname()[1])))
    return listeners, bound[: len(options.listen_client_urls)]


def _listen_at(url: Url, stack: ExitStack) -> socket.socket:
    try:
        server = stack.enter_context(bind(url.host, url.port))
        server.listen()
    except OSError as error:
        raise ConfigError(f"cannot listen at {url}: {error.strerror}") from None
    return server


def _check_tls_flags(options: Options, warn: Warn, clients: list[Url]) -> None:
    if (options.client_cert_auth or options.client_crl_file) and not options.trusted_ca_file:
        raise ConfigError("--client-cert-auth or --client-crl-file needs --trusted-ca-file")
    if options.cipher_suites and options.tls_min_version == "TLS1.3":
        raise ConfigError("--cipher-suites cannot be configured when only TLS1.3 is enabled")
    if options.tls_min_version > options.tls_max_version:
        raise ConfigError("--tls-min-version must not be greater than --tls-max-version")
    if options.cert_file or options.key_file or options.trusted_ca_file or options.auto_tls:
        plain = [url for url in clients if url.scheme == "http"]
        if plain == clients:
            raise ConfigError(
                "the TLS flags would have no effect: use https in --listen-client-urls"
            )
        for url in plain:
            warn(f"{url} serves clients without TLS or client certificates")


def _tls(options: Options, warn: Warn, log: EventLog) -> ssl.SSLContext | None:
    load = partial(
        load_tls,
        log,
        client_ca=options.trusted_ca_file,
        client_crl=options.client_crl_file,
        cipher_suites=options.cipher_suites,
        version_min=TLS_VERSIONS[options.tls_min_version],
        version_max=TLS_VERSIONS[options.tls_max_version],
    )
    if options.cert_file:
        return load(options.cert_file, options.key_file)
    if options.auto_tls:
        with tempfile.NamedTemporaryFile("w") as file:
            file.write(issue(new_authority("etcd"), "etcd", options.listen_client_urls[0].host))
            file.flush()
            context = load(Path(file.name), None)
        assert context is not None
        # The temporary file is gone, so return a context that does not try to reload it.
        return context.current
    if options.cipher_suites:
        warn("ignoring --cipher-suites, because no client URL uses TLS")
    return None
