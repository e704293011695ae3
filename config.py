"""Typed settings for config.yaml, with their defaults and validation.

config.yaml documents each setting; a test keeps its values equal to the defaults here. Each can
be overridden by a KVORUM_* environment variable. The fields in `INTERNAL` are not settings: only
tests can change them.
"""

import difflib
import json
import os
import re
import sys
from collections.abc import Collection, Hashable, Iterable, Mapping
from contextlib import suppress
from ipaddress import IPv6Address, ip_address
from pathlib import Path
from typing import Annotated, Any, Literal, NamedTuple, Self

import msgspec
import yaml
from msgspec import Meta, Struct, field, inspect
from msgspec.structs import asdict, fields, replace

from .messages.client import KEY_BYTES_LIMIT, VALUE_BYTES_LIMIT, ListedMember
from .messages.codec import MEMBERS_MAX
from .messages.hello import NODE_ID_MAX
from .raft.state.record import RaftConfig

KIB, MIB = 2**10, 2**20
MS_MAX = 3_600_000
BYTES_MAX = 2**40
PORT_MAX = 65_535

BASE_PORT = 7100
PEER_PORT_OFFSET = 100
"""In a local cluster, node N serves clients on base + N and peers on base + 100 + N."""

ALL_INTERFACES = frozenset({"0.0.0.0", "::"})  # noqa: S104 - only compared
"""The addresses that a server can listen on, but that a client cannot connect to."""

LAG_MAX = RaftConfig().promote_lag_entries_max
"""A learner has caught up, and can be promoted, once it is at most this many entries behind."""

LARGE_VALUE_BYTES, ELECTION_MS_PER_MIB = 5 * MIB, 40
"""Election timeouts are extended if the value size limit is above LARGE_VALUE_BYTES.

The timeout is then at least ELECTION_MS_PER_MIB per MiB of that limit, because a node is
unresponsive while it copies and encrypts a value.
"""

DISK_STALL_MS = 1_000
"""A leader whose write takes this long gives way to faster nodes."""

DISK_STALL_MS_PER_MIB = 250
"""Above LARGE_VALUE_BYTES, the least time that counts as a stall, per MiB of the value size limit.

If writing one value counted as a stall, each new leader would step down at the client's retry.
"""

TRANSFER_TIMEOUT_MS = 300
"""A leadership transfer is aborted after this long (thesis §3.10)."""

SNAPSHOT_RETRY_MS = 200
"""Unacknowledged snapshot chunks are resent after this long."""

CLIENT_REQUESTS_MAX = 4_096
"""The most write requests in progress for each user, or each connection without authentication."""

LAUNCHER_RECORD = "launcher.json"
"""The file in the data directory in which `kvorum up` records how it started the cluster."""

EMBEDDED_CONFIG = "embedded.yaml"
"""The config file in a directory that `kvorum.open` created."""

SOCKETS = "node.sockets"
"""The subdirectory of the data directory that holds the nodes' Unix sockets."""

OLDER, DAMAGED = ".older", ".damaged"
"""Suffixes for a node's directory that is moved aside because it is stale or damaged."""

CONFIG_FILE = Path("config.yaml")


class ConfigError(Exception):
    """A setting or argument is invalid. The message names it and says how to fix it."""


class NodeAddress(NamedTuple):
    """A node's name, ID and advertised address, which clients and other nodes connect to."""

    name: str
    node_id: int
    host: str  # an IPv6 address has no brackets
    client_port: int  # both ports are 0 if the node has only its Unix socket
    peer_port: int

    @property
    def client(self) -> str:
        """The `host:port` that clients connect to."""
        return join_endpoint(self.host, self.client_port)

    @property
    def peer(self) -> str:
        """The `host:port` that other nodes connect to."""
        return join_endpoint(self.host, self.peer_port)


NO_ADDRESS = "localhost:0"
"""The client address of a node that has only its Unix socket."""


def without_address(name: str, node_id: int) -> NodeAddress:
    return NodeAddress(name, node_id, "localhost", 0, 0)


def _pattern(regex: str, description: str) -> Meta:
    return Meta(pattern=rf"\A(?:{regex})\Z", description=description)


_HOST = "a host name or IP address that clients and other nodes can connect to"

# Node names become directory names and table cells, so they are restricted to a single word.
Name = Annotated[
    str, _pattern(r"[A-Za-z0-9][A-Za-z0-9_-]{0,62}", "1 to 63 letters, digits, - or _")
]
_IPV6 = r"[0-9A-Fa-f]*:[0-9A-Fa-f:.]+"  # only the characters; `ipaddress` checks the rest
Host = Annotated[
    str, _pattern(rf"[A-Za-z0-9]([A-Za-z0-9.-]{{0,251}}[A-Za-z0-9])?|{_IPV6}|\[{_IPV6}\]", _HOST)
]
_LISTEN_ADDRESS = 'an IP address without a port or brackets, such as 0.0.0.0 or "::",'
_OCTET = "(25[0-5]|2[0-4][0-9]|1[0-9][0-9]|[1-9]?[0-9])"
ListenAddress = Annotated[str, _pattern(rf"({_OCTET}\.){{3}}{_OCTET}|{_IPV6}", _LISTEN_ADDRESS)]
PublicKey = Annotated[
    str,
    _pattern(
        "[0-9a-f]{64}(,[0-9a-f]{64})?",
        "the 64 hex digits printed by `kvorum key show`, or two such keys separated by a comma",
    ),
]
KeyDigest = Annotated[str, _pattern("[0-9a-f]{64}", "the 64 hex digits written by `kvorum init`")]
Port = Annotated[int, Meta(ge=1, le=PORT_MAX)]
Delay = Annotated[int, Meta(ge=1, le=MS_MAX)]
Timeout = Annotated[int, Meta(ge=10, le=MS_MAX)]
Size = Annotated[int, Meta(ge=0, le=BYTES_MAX)]
Window = Annotated[int, Meta(ge=KIB, le=BYTES_MAX)]
EntryCount = Annotated[int, Meta(ge=0, le=10**9)]


class RaftSettings(Struct, frozen=True):
    """Elections and leadership."""

    tick_ms: Annotated[int, Meta(ge=1, le=100)] = 10  # the resolution of timers
    election_timeout_ms_min: Timeout = 150
    election_timeout_ms_max: Annotated[int, Meta(ge=20, le=MS_MAX)] = 300
    heartbeat_ms: Delay = 50
    check_quorum: bool = True
    lease_reads: bool = False


class ReplicationSettings(Struct, frozen=True):
    """Flow control, log compaction and snapshots."""

    unapplied_bytes_max: Window = 64 * MIB
    log_trailing_entries: EntryCount = 10_000
    log_behind_bytes_max: Size = 128 * MIB


class LimitSettings(Struct, frozen=True):
    """Limits on client requests."""

    key_bytes_max: Annotated[int, Meta(ge=1, le=KEY_BYTES_LIMIT)] = KEY_BYTES_LIMIT
    value_bytes_max: Annotated[int, Meta(ge=1, le=VALUE_BYTES_LIMIT)] = 1536 * KIB
    pending_bytes_max: Annotated[int, Meta(ge=64 * KIB, le=BYTES_MAX)] = 64 * MIB
    reads_max: Annotated[int, Meta(ge=1, le=10**7)] = 65_536


class StorageSettings(Struct, frozen=True):
    """Settings for flushing to disk, history retention, disk space limits and corruption checks."""

    # The state is flushed when one of these three is reached; see docs/storage.md.
    flush_bytes: Annotated[int, Meta(ge=4 * KIB, le=BYTES_MAX)] = 64 * MIB
    flush_keys: Annotated[int, Meta(ge=1, le=10**8)] = 100_000
    flush_ms: Timeout = 5_000
    history_ms: Annotated[int, Meta(ge=0, le=10**12)] = 600_000
    history_bytes: Size = 256 * MIB
    disk_reserve_bytes: Annotated[int, Meta(ge=MIB, le=BYTES_MAX)] = 64 * MIB
    quota_bytes: Size = 0
    verify_interval_ms: Annotated[int, Meta(ge=100, le=10**12)] = 3_600_000
    defragment_delay_ms: Timeout = 60_000  # how long most of a file must have been free


class RegionSettings(Struct, frozen=True):
    """How the regions of sharded spaces are split, merged, repaired and balanced."""

    region_bytes_max: Window = 256 * MIB
    region_load_max: EntryCount = 5_000  # operations per second; 0: never split for load
    store_timeout_ms: Annotated[int, Meta(ge=100, le=10**12)] = 600_000
    balance: bool = True
    merge_idle_ms: Annotated[int, Meta(ge=0, le=10**12)] = 120_000  # 0: never merge


class QuotaSettings(Struct, frozen=True):
    """Optional limits for each space and each user. 0 disables a quota."""

    bytes_per_space: Size = 0
    leases_per_user: EntryCount = 0
    sessions_per_user: EntryCount = 0
    watches_per_user: EntryCount = 0


class SecuritySettings(Struct, frozen=True):
    """Encryption between clients and nodes, and authentication in a new cluster."""

    client_encryption: Literal["auto", "always", "never"] = "auto"
    public_key: PublicKey | None = None
    initial_admin: KeyDigest | None = None


class WebSettings(Struct, frozen=True):
    """Each node's metrics endpoint and web page."""

    access: Literal["loopback", "network", "metrics", "none"] = "loopback"
    port_offset: Port = 200


class EtcdSettings(Struct, frozen=True):
    """The etcd gateway that runs next to each node."""

    port: Annotated[int, Meta(ge=0, le=PORT_MAX)] = 0
    node_ports: dict[Name, Port] = field(default_factory=dict)
    cert: Path | None = None
    key: Path | None = None
    client_ca: Path | None = None
    client_crl: Path | None = None
    cipher_suites: tuple[str, ...] = ()
    txn_ops_max: Annotated[int, Meta(ge=1, le=1_024)] = 128


class HostSettings(Struct, frozen=True):
    """Where a node listens."""

    listen_address: ListenAddress | None = None
    listen_client_port: Port | None = None
    listen_peer_port: Port | None = None
    listen_web_port: Port | None = None
    listen_etcd_port: Port | None = None


class SupervisorSettings(Struct, frozen=True):
    """How nodes are stopped."""

    stop_timeout_ms: Annotated[int, Meta(ge=100, le=MS_MAX)] = 10_000  # then the node is killed


class LoggingSettings(Struct, frozen=True):
    """The nodes' event logs."""

    level: Literal["debug", "info", "warning", "error"] = "info"
    format: Literal["human", "json"] = "human"
    file_bytes_max: Annotated[int, Meta(ge=4 * KIB, le=BYTES_MAX)] = 16 * MIB


class Config(Struct, frozen=True):
    """All settings of a cluster. Use `load` to read and validate them."""

    cluster: Name = "kvorum"
    data_directory: Path = Path("data")
    nodes: tuple[NodeAddress, ...] = field(default_factory=lambda: local_nodes(BASE_PORT, 3))
    raft: RaftSettings = RaftSettings()
    replication: ReplicationSettings = ReplicationSettings()
    limits: LimitSettings = LimitSettings()
    storage: StorageSettings = StorageSettings()
    regions: RegionSettings = RegionSettings()
    quotas: QuotaSettings = QuotaSettings()
    security: SecuritySettings = SecuritySettings()
    web: WebSettings = WebSettings()
    etcd: EtcdSettings = field(default_factory=EtcdSettings)
    host: HostSettings = HostSettings()
    supervisor: SupervisorSettings = SupervisorSettings()
    logging: LoggingSettings = LoggingSettings()

    def node(self, name: str) -> NodeAddress:
        """Return the node with this name, or raise `ConfigError` if there is none."""
        for node in self.nodes:
            if node.name == name:
                return node
        names = ", ".join(node.name for node in self.nodes)
        raise ConfigError(f"unknown node {name}: the nodes are {names}")

    def with_nodes(self, nodes: Iterable[NodeAddress]) -> Self:
        """Return a copy with a different list of nodes."""
        return replace(self, nodes=tuple(nodes))

    def with_data_directory(self, path: Path) -> Self:
        """Return a copy with a different data directory."""
        return replace(self, data_directory=path)

    # A node's ports must be a function of that node alone. Otherwise a membership change would
    # move them at the next restart, or make them collide with those of a node that is running.

    def web_port(self, node: NodeAddress) -> int | None:
        """Return the port of the node's metrics and web page, or None if both are disabled."""
        port = node.client_port + self.web.port_offset
        return port if self.web.access != "none" and node.client_port and port <= PORT_MAX else None

    def etcd_port(self, node: NodeAddress) -> int | None:
        """Return the port of the node's etcd gateway, or None if the gateway is disabled.

        The port is normally `etcd.port`. Nodes on 127.0.0.1 cannot all use the same port, so each
        gets an offset based on its node ID. An entry in `etcd.node_ports` overrides both rules.
        """
        if not self.etcd.port:
            return None
        offset = node.node_id - 1 if node.host in {"127.0.0.1", "::1", "localhost"} else 0
        port = self.etcd.node_ports.get(node.name, self.etcd.port + offset)
        return port if port <= PORT_MAX else None

    def ports(self, node: NodeAddress) -> dict[str, int]:
        """Return a dict from purpose, such as "client" or "peer", to the node's port for it."""
        ports = {
            "client": node.client_port,
            "peer": node.peer_port,
            "web": self.web_port(node),
            "etcd": self.etcd_port(node),
        }
        return {purpose: port for purpose, port in ports.items() if port}

    def listen_address(self, node: NodeAddress, purpose: str) -> tuple[str, int]:
        """Return the host and port that `node` binds for "client", "peer", "web" or "etcd".

        The host is empty if the node has no such port.
        """
        if purpose not in self.ports(node):
            return "", 0
        port = getattr(self.host, f"listen_{purpose}_port") or self.ports(node)[purpose]
        return normalize_host(self.host.listen_address or node.host), port

    @property
    def _listens_on_network(self) -> bool:
        return not is_loopback(self.host.listen_address or "localhost")

    @property
    def client_encryption(self) -> str:
        """The effective value of `security.client_encryption`.

        "auto" does not encrypt connections to a loopback address, which other machines cannot
        reach. It becomes "always" if the node is configured to listen on the network, whichever
        address it advertises.
        """
        mode = self.security.client_encryption
        return "always" if mode == "auto" and self._listens_on_network else mode

    def has_page(self, node: NodeAddress) -> bool:
        """Return whether the node serves the web UI.

        The UI can show every key, so `web.access` can disable it or limit it to nodes that both
        advertise and listen on a loopback address.
        """
        is_private = is_loopback(node.host) and not self._listens_on_network
        allowed = {"loopback": is_private, "network": True}
        return allowed.get(self.web.access, False) and self.web_port(node) is not None

    def page_address(self, node: NodeAddress) -> str:
        """Return the `host:port` of the node's web page, or "" if it has none."""
        port = self.web_port(node)
        return join_endpoint(node.host, port) if port and self.has_page(node) else ""

    def etcd_url(self, node: NodeAddress) -> str:
        """Return the URL of the node's etcd gateway, or "" if it has none."""
        port, scheme = self.etcd_port(node), "https" if self.etcd.cert else "http"
        return f"{scheme}://{join_endpoint(node.host, port)}" if port else ""


SECTIONS: dict[str, type[Struct]] = {
    section.name: section.type
    for section in fields(Config)
    if isinstance(section.type, type) and issubclass(section.type, Struct)
}

SECTION_BY_SETTING = {
    setting: name for name, section in SECTIONS.items() for setting in section.__struct_fields__
}
"""Maps each setting's name to its section. Setting names are unique across sections."""

INTERNAL = frozenset(
    {
        *("tick_ms", "check_quorum", "unapplied_bytes_max", "log_behind_bytes_max"),
        *("key_bytes_max", "pending_bytes_max", "reads_max", "flush_bytes"),
        *("flush_keys", "flush_ms", "verify_interval_ms", "region_load_max"),
        *("merge_idle_ms", "stop_timeout_ms", "defragment_delay_ms"),
    }
)
"""The fields that only tune internals. Tests change them to reach rare states quickly."""

_CONSTANTS = {
    *("transfer_timeout_ms", "disk_stall_ms", "pre_vote"),
    *("lease_drift_percent", "majority_first", "append_bytes_max"),
    *("inflight_messages_max", "inflight_bytes_max", "apply_bytes_max"),
    *("log_trailing_bytes", "snapshot_window_bytes", "snapshot_retry_ms"),
    *("promote_lag_entries_max", "client_inflight_max", "restart_delay_ms_min"),
    *("restart_delay_ms_max", "restart_healthy_ms"),
}
"""Former settings, which get a better error than a misspelled one."""

_HIDDEN = INTERNAL | {"supervisor"}
"""The keys that errors never suggest."""

TESTING = "_KVORUM_TESTING"
"""Unless this environment variable is set, the fields in `INTERNAL` cannot be changed.

It lacks `PREFIX`, so that it reaches the nodes that are started without the KVORUM_* variables.
"""

PREFIX = "KVORUM_"

VARIABLES: dict[str, tuple[str, str]] = {
    PREFIX + f"{section}_{setting}".lstrip("_").upper(): (section, setting)
    for setting, section in (
        dict.fromkeys(Config.__struct_fields__, "") | SECTION_BY_SETTING
    ).items()
    if setting not in SECTIONS
}
"""Maps each environment variable to its section ("" for the top level) and its setting."""

_SERVICE_LINK = re.compile(
    r"\w+_SERVICE_(HOST|PORT)\w*=|\w+_PORT_\d+_(TCP|UDP|SCTP)\w*=|\w+_PORT=(tcp|udp|sctp)://"
)
"""Matches the `NAME=value` pairs that Kubernetes sets for each service.

For a service named kvorum-etcd, one of them is even called KVORUM_ETCD_PORT.
"""

_DISTINCTIVE_SETTINGS = {key for key in SECTION_BY_SETTING if "_" in key} - {
    "public_key",
    "client_ca",
    "client_crl",
    "cipher_suites",
}


def load(
    path: Path | None,
    *,
    data: Path | None = None,
    nodes: int | None = None,
    base_port: int | None = None,
    log_format: str | None = None,
    etcd_port: int | None = None,
    environment: Mapping[str, str] = os.environ,
) -> Config:
    """Read and validate a config file, then apply overrides from variables and the command line.

    Args:
        path: The file, `-` for standard input, or None for the defaults. Paths in the file are
            relative to its directory.
        data: Overrides `data_directory`.
        nodes: Replaces `nodes` with this many local nodes: node1, node2, ...
        base_port: Replaces `nodes` with local nodes whose client ports start at `base_port + 1`.
        log_format: Overrides `logging.format`.
        etcd_port: Overrides `etcd.port`.
        environment: Variables that override the file. The other arguments take precedence.

    Raises:
        ConfigError: The file cannot be read, a value is invalid, or a variable is misspelled.
    """
    config = _override(_read(path) if path else Config(), path, setting_variables(environment))
    if data is not None:
        config = config.with_data_directory(data)
    if log_format is not None:
        log_format = _convert("the log format", log_format, Literal["human", "json"])
        config = replace(config, logging=replace(config.logging, format=log_format))
    if etcd_port is not None:
        etcd_port = _convert("the etcd port", etcd_port, Annotated[int, Meta(ge=0, le=PORT_MAX)])
        config = replace(config, etcd=replace(config.etcd, port=etcd_port))
    if nodes is not None or base_port is not None:
        count = len(config.nodes) if nodes is None else nodes
        config = config.with_nodes(
            local_nodes(BASE_PORT if base_port is None else base_port, count)
        )
    check_ports(config)
    return config


def setting_variables(environment: Mapping[str, str]) -> dict[str, str]:
    """Return the variables in `environment` that override a setting. Empty ones do not.

    Raises:
        ConfigError: A variable looks like a misspelled setting.
    """
    variables = _own_variables(environment)
    for name in sorted(variables):
        section, _, setting = name.removeprefix(PREFIX).lower().partition("_")
        if section in SECTIONS:
            _check_not_internal(name, setting)
    for name in sorted(variables.keys() - VARIABLES.keys()):
        setting = name.removeprefix(PREFIX).lower()
        if setting in _DISTINCTIVE_SETTINGS:
            intended = f"{PREFIX}{SECTION_BY_SETTING[setting]}_{setting}".upper()
        else:
            intended = _similar_variable(name, 0.8)
        # The top-level names are too short to tell a typo from a name such as KVORUM_NODE.
        if intended and VARIABLES[intended][0]:
            raise ConfigError(f"unknown variable {name}: did you mean {intended}?")
    return {name: value for name, value in variables.items() if name in VARIABLES}


def variable_warnings(environment: Mapping[str, str]) -> list[str]:
    """Return a warning for each environment variable that looks like a misspelled setting."""
    warnings = []
    for name in sorted(_own_variables(environment).keys() - VARIABLES.keys()):
        section, _, setting = name.removeprefix(PREFIX).lower().partition("_")
        if intended := _similar_variable(name, 0.75):
            warnings.append(f"ignoring {name}, which is not a setting: did you mean {intended}?")
        elif section in SECTIONS and setting:
            warnings.append(f"ignoring {name}: the {section} section has no setting {setting}")
    return warnings


def find_config() -> Path | None:
    """Return the path ./config.yaml, or None if it is missing or belongs to another program.

    An invalid file still counts as Kvorum's if it uses one of Kvorum's distinctive keys, so that a
    typo is reported instead of silently selecting the default cluster.
    """
    try:
        text = CONFIG_FILE.read_text(encoding="utf-8", errors="replace")
    except OSError:
        return None
    try:
        _read(CONFIG_FILE)
    except ConfigError:
        distinctive = (_DISTINCTIVE_SETTINGS | _CONSTANTS) - {"listen_address"}
        if not {"data_directory", "peer_port", *distinctive} & set(re.findall(r"(\w+):", text)):
            return None
    return CONFIG_FILE


def raft_config(config: Config) -> RaftConfig:
    """Return the settings of the Raft core, with durations converted to ticks."""
    raft, replication = config.raft, config.replication

    def ticks(milliseconds: int) -> int:
        return max(1, milliseconds // raft.tick_ms)

    needed_ms = ELECTION_MS_PER_MIB * config.limits.value_bytes_max // MIB
    is_large = config.limits.value_bytes_max > LARGE_VALUE_BYTES
    extra_ms = max(0, needed_ms - raft.election_timeout_ms_min) if is_large else 0
    stall_ms = DISK_STALL_MS_PER_MIB * config.limits.value_bytes_max // MIB if is_large else 0
    return RaftConfig(
        election_ticks_min=ticks(raft.election_timeout_ms_min + extra_ms),
        election_ticks_max=ticks(raft.election_timeout_ms_max + 2 * extra_ms),
        heartbeat_ticks=ticks(raft.heartbeat_ms),
        transfer_ticks_max=ticks(TRANSFER_TIMEOUT_MS),
        disk_stall_ticks_max=ticks(max(DISK_STALL_MS, stall_ms)),
        check_quorum=raft.check_quorum,
        lease_reads=raft.lease_reads,
        unapplied_bytes_max=replication.unapplied_bytes_max,
        log_trailing_entries=replication.log_trailing_entries,
        log_behind_bytes_max=replication.log_behind_bytes_max,
        snapshot_retry_ticks=ticks(SNAPSHOT_RETRY_MS),
        reads_max=config.limits.reads_max,
    )


def local_nodes(base_port: int, count: int) -> tuple[NodeAddress, ...]:
    """Return the addresses of `count` nodes on 127.0.0.1, named node1, node2 and so on."""
    base_port_max = PORT_MAX - PEER_PORT_OFFSET - MEMBERS_MAX
    _convert("the number of nodes", count, Annotated[int, Meta(ge=1, le=MEMBERS_MAX)])
    _convert("the base port", base_port, Annotated[int, Meta(ge=1, le=base_port_max)])
    return tuple(
        NodeAddress(f"node{n}", n, "127.0.0.1", base_port + n, base_port + PEER_PORT_OFFSET + n)
        for n in range(1, count + 1)
    )


def bracketed(host: str) -> str:
    """Return a host as it is written in a URL, where an IPv6 address needs brackets."""
    return f"[{host}]" if ":" in host else host


def join_endpoint(host: str, port: int | str) -> str:
    """Return `host:port`, or `[host]:port` for an IPv6 address."""
    return f"{bracketed(host)}:{port}"


def split_endpoint(endpoint: str) -> tuple[str, str]:
    """Return the host, without brackets, and the port of `host:port`. Neither is validated."""
    host, _, port = endpoint.rpartition(":")
    return host.strip("[]"), port


def normalize_host(host: str) -> str:
    """Return an IPv6 address in its shortest form without brackets, and other hosts unchanged."""
    try:
        address = IPv6Address(host.removeprefix("[").removesuffix("]"))
    except ValueError:
        return host
    return str(address.ipv4_mapped or address)


def is_ip_address(host: str) -> bool:
    """Whether the host is a valid IPv4 or IPv6 address."""
    try:
        ip_address(host)
    except ValueError:
        return False
    return True


def is_loopback(host: str) -> bool:
    """Whether only processes on this machine can connect to the host."""
    return ip_address(host).is_loopback if is_ip_address(host) else host == "localhost"


def check_ports(config: Config) -> None:
    """Raise `ConfigError` if two listeners on the same host would use the same port."""
    fixes = {"web": "change web.port_offset", "etcd": "set another in etcd.node_ports"}
    owners: dict[tuple[str, int], tuple[str, str]] = {}
    for node in config.nodes:
        for purpose, port in config.ports(node).items():
            owner = owners.setdefault((node.host.casefold(), port), (node.name, purpose))
            if owner != (node.name, purpose):
                fix = fixes.get(purpose) or fixes.get(owner[1], "change one of them")
                raise ConfigError(
                    f"the {owner[1]} port of {owner[0]} and the {purpose} port of {node.name}"
                    f" are both {port}: {fix}"
                )
    for node in config.nodes:
        purposes: dict[int, str] = {}
        for purpose in config.ports(node):
            port = config.listen_address(node, purpose)[1]
            if purposes.setdefault(port, purpose) != purpose:
                raise ConfigError(
                    f"{node.name} would listen on {port} for both its {purposes[port]} port and its"
                    f" {purpose} port: change host.listen_{purpose}_port"
                )


def parse_public_key(value: object) -> str:
    """Return the value if it is a well-formed cluster public key, or raise `ConfigError`."""
    public_key: str = _convert("public_key", value, PublicKey)
    return public_key


def seconds(name: str, value: float) -> float:
    """Return `value` if it is a positive, finite number of seconds.

    Raises:
        ConfigError: The value is invalid. The error message calls the value `name`.
    """
    if 0 < value < float("inf"):
        return value
    raise ConfigError(f"{name} is {value:g}: it must be a positive number of seconds")


_NODE_KEYS = {
    "name": Name,
    "id": Annotated[int, Meta(ge=1, le=NODE_ID_MAX)],
    "host": Host,
    "client_port": Port,
    "peer_port": Port,
}


def parse_node(label: str, raw: object) -> NodeAddress:
    """Validate one entry of the config's `nodes` list, and return it as an address.

    Raises:
        ConfigError: The entry is invalid. The message refers to it as `label`.
    """
    keys = ", ".join(_NODE_KEYS)
    if not isinstance(raw, dict):
        raise _invalid(label, raw, f"a mapping with the keys {keys}")
    for key in raw:
        if key not in _NODE_KEYS:
            raise ConfigError(f"unknown key {label}.{key}: {_suggest(key, _NODE_KEYS)}")
    if missing := [key for key in _NODE_KEYS if key not in raw]:
        raise ConfigError(f"{label} is missing {', '.join(missing)}: a node needs {keys}")
    node = NodeAddress(
        *(
            _convert(f"{label}.{key}", raw[key], annotation)
            for key, annotation in _NODE_KEYS.items()
        )
    )
    if node.name.casefold() == "launcher":  # its log would be the supervisor's launcher.log
        raise _invalid(f"{label}.name", node.name, "another name, because this one is reserved")
    if node.client_port == node.peer_port:
        raise _invalid(f"{label}.peer_port", node.peer_port, "different from client_port")
    host = normalize_host(node.host)
    is_numeric = ":" in host or host.replace(".", "").isdigit()
    if host in ALL_INTERFACES or (is_numeric and not is_ip_address(host)):
        raise _invalid(f"{label}.host", node.host, _HOST)
    return node._replace(host=host)


def checked_node(label: str, node: NodeAddress) -> NodeAddress:
    """Validate and normalize an address like `parse_node`."""
    return parse_node(label, dict(zip(_NODE_KEYS, node, strict=True)))


def member_address(member: ListedMember) -> NodeAddress | None:
    """Convert an entry of the cluster's member list to an address, or None if it is invalid.

    Clients can write these entries, and a member's name is used as a directory name, so they are
    validated as strictly as the config file.
    """
    host, client_port = split_endpoint(member.client)
    _, peer_port = split_endpoint(member.peer)
    if client_port.isdecimal() and peer_port.isdecimal():
        node = NodeAddress(member.name, member.node, host, int(client_port), int(peer_port))
        with suppress(ConfigError):
            return checked_node("member", node)
    return None


def _read(path: Path) -> Config:
    try:
        text = sys.stdin.read() if path == Path("-") else path.read_text(encoding="utf-8")
        return _parse(text, path.parent)
    except OSError as error:
        raise ConfigError(f"{path} cannot be read: {error.strerror}") from None
    except UnicodeDecodeError:
        raise ConfigError(f"{path} is not UTF-8 text") from None
    except (yaml.YAMLError, ValueError) as error:  # ValueError: a malformed date or number
        raise ConfigError(f"{path} is not valid YAML: {_one_line(error)}") from None
    except RecursionError:
        raise ConfigError(f"{path} is nested too deeply") from None
    except ConfigError as error:
        raise ConfigError(f"{path}: {error}") from None


def _parse(text: str, directory: Path) -> Config:
    document = _Loader(text).get_single_data() or {}  # the file may contain only comments
    if not isinstance(document, dict):
        raise ConfigError("the top level must be a mapping of `key: value` lines")
    config = Config(**_parse_fields(Config, "", document))
    files = {key: path for key, path in asdict(config.etcd).items() if isinstance(path, Path)}
    etcd = replace(config.etcd, **{key: directory / path for key, path in files.items()})
    return replace(config, data_directory=directory / config.data_directory, etcd=etcd)


def _parse_fields(struct: type[Struct], prefix: str, raw: Mapping[Any, object]) -> dict[str, Any]:
    """Convert a config section's raw YAML values to the field types of `struct`.

    Settings are converted one at a time, so that an error can name the invalid key and value.
    """
    annotations = {setting.name: setting.type for setting in fields(struct)}
    values: dict[str, Any] = {}
    for key, value in raw.items():
        _check_not_internal(f"{prefix}{key}", key)
        if key not in annotations:
            raise _unknown_setting(
                prefix, key, [each for each in annotations if each not in _HIDDEN]
            )
        if key == "nodes":
            values[key] = _parse_nodes(value)
        elif section := SECTIONS.get(prefix + key):
            if not isinstance(value, dict | None):
                raise _invalid(key, value, "a section of indented `key: value` lines")
            values[key] = section(**_parse_fields(section, f"{key}.", value or {}))
        else:
            values[key] = _convert(prefix + key, value, annotations[key])
    return values


def _check_not_internal(label: str, setting: object) -> None:
    if setting in _CONSTANTS or (setting in INTERNAL and not os.environ.get(TESTING)):
        raise ConfigError(f"{label} is no longer a setting, and has a fixed value: remove it")


def _parse_nodes(raw: object) -> tuple[NodeAddress, ...]:
    if not isinstance(raw, list) or not 1 <= len(raw) <= MEMBERS_MAX:
        raise _invalid("nodes", raw, f"a list of 1 to {MEMBERS_MAX} nodes")
    if len(raw) == 1 and isinstance(raw[0], dict) and raw[0].keys() == {"name", "id"}:
        node = parse_node("nodes[0]", raw[0] | {"host": "h", "client_port": 1, "peer_port": 2})
        return (without_address(node.name, node.node_id),)
    nodes = tuple(parse_node(f"nodes[{index}]", entry) for index, entry in enumerate(raw))
    owners: dict[tuple[str, str], NodeAddress] = {}
    for node in nodes:
        for key, value in (("name", node.name), ("id", str(node.node_id))):
            owner = owners.setdefault((key, value.casefold()), node)  # file systems may ignore case
            if owner is not node:
                raise ConfigError(
                    f"{owner.name} and {node.name} have the same {key}, {value}: change one of them"
                )
    return nodes


def _own_variables(environment: Mapping[str, str]) -> dict[str, str]:
    return {
        name: value
        for name, value in environment.items()
        if name.startswith(PREFIX) and value and not _SERVICE_LINK.match(f"{name}={value}")
    }


def _similar_variable(name: str, cutoff: float) -> str:
    names = [
        each.removeprefix(PREFIX) for each, (_, key) in VARIABLES.items() if key not in _HIDDEN
    ]
    similar = difflib.get_close_matches(name.removeprefix(PREFIX).upper(), names, 1, cutoff)
    return PREFIX + similar[0] if similar else ""


def _override(config: Config, path: Path | None, variables: Mapping[str, str]) -> Config:
    """Apply variables to the settings from the file at `path`, and check that they fit together."""
    values = {name: _parse_variable(name, text) for name, text in variables.items()}

    def apply(without: str = "") -> Config:
        result = config
        for name in values.keys() - {without}:
            section, setting = VARIABLES[name]
            change = {setting: values[name]}
            if section:
                change = {section: replace(getattr(result, section), **change)}
            result = replace(result, **change)
        return result

    if conflict := _conflict(apply()):
        causes = [name for name in sorted(values) if _conflict(apply(without=name)) != conflict]
        raise ConfigError(f"{', '.join(causes) or path or ', '.join(values)}: {conflict}")
    return apply()


def _conflict(config: Config) -> str:
    try:
        _check_dependent_settings(config)
        check_ports(config)
    except ConfigError as error:
        return str(error)
    return ""


def _parse_variable(name: str, text: str) -> object:
    section, setting = VARIABLES[name]
    annotation = {each.name: each.type for each in fields(SECTIONS.get(section, Config))}[setting]
    # A string needs no quotes, even if YAML would read it as a number or cut it off at a `#`.
    for value in (None, text) if text == "null" else (text,):
        with suppress(ConfigError):
            return _convert(name, value, annotation)
    try:
        document = _Loader(text).get_single_data()
    except (yaml.YAMLError, ValueError, RecursionError, ConfigError) as error:
        raise ConfigError(f"{name} is not valid YAML: {_one_line(error)}") from None
    if setting != "nodes":
        # YAML reads text that ends in a colon, such as `::`, as a mapping.
        is_text = document is None or text.endswith(":")
        return _convert(name, text if is_text else document, annotation)
    try:
        return _parse_nodes(document)
    except ConfigError as error:
        raise ConfigError(f"{name}: {error}") from None


def _check_dependent_settings(config: Config) -> None:
    raft = config.raft
    bound = "one tick"
    minimum = raft.tick_ms
    for key in ("heartbeat_ms", "election_timeout_ms_min", "election_timeout_ms_max"):
        if (value := getattr(raft, key)) < minimum:
            raise _invalid(f"raft.{key}", value, f"at least {bound} ({minimum})")
        bound = f"{key} + one tick"
        minimum = value + raft.tick_ms
    if raft.lease_reads and not raft.check_quorum:
        raise ConfigError("raft.lease_reads is true: raft.check_quorum must be true as well")
    if (address := config.host.listen_address) and not is_ip_address(address):
        raise _invalid("host.listen_address", address, "a valid IP address")


def _convert(key: str, value: object, annotation: Any) -> Any:  # noqa: ANN401 - any setting
    try:
        return msgspec.convert(value, annotation, dec_hook=_decode_path)
    except (msgspec.ValidationError, UnicodeError):
        raise _invalid(key, value, _describe(inspect.type_info(annotation))) from None


def _decode_path(_: type, value: object) -> Path:
    if not isinstance(value, str) or not value or "\0" in value:
        raise ValueError("a path must be a non-empty string without NUL characters")
    try:
        return Path(value).expanduser()
    except RuntimeError:
        raise ValueError(f"cannot find the home directory that {value} refers to") from None


def _describe(expected: inspect.Type) -> str:
    """Describe the values that a setting's type allows, for use in an error message.

    The result completes the sentence "it must be ...".
    """
    match expected:
        case inspect.Metadata(extra_json_schema={"description": description}):
            return str(description)
        case inspect.IntType():
            return f"an integer from {expected.ge} to {expected.le}"
        case inspect.BoolType():
            return "true or false"
        case inspect.LiteralType():
            return f"one of {', '.join(map(str, expected.values))}"
        case inspect.UnionType():
            return " or ".join(map(_describe, expected.types))
        case inspect.NoneType():
            return "null"
        case inspect.DictType():
            return "a mapping from node names to ports"
    return "a path"


def _invalid(key: str, value: object, expected: str) -> ConfigError:
    shown = json.dumps(value) if value is None or isinstance(value, bool) else repr(value)
    shown = shown if len(shown) <= 60 else f"{shown[:60]}..."
    return ConfigError(f"{key} is {shown}: it must be {expected}")


def _unknown_setting(prefix: str, key: object, allowed: Collection[str]) -> ConfigError:
    if section := SECTION_BY_SETTING.get(str(key)):
        return ConfigError(f"{prefix}{key} is misplaced: move it to the `{section}:` section")
    if key in Config.__struct_fields__:
        return ConfigError(f"{prefix}{key} is misplaced: move it to the top level")
    if prefix:
        return ConfigError(f"unknown setting {prefix}{key}: {_suggest(key, allowed)}")
    nested = [
        f"{section}.{each}" for each, section in SECTION_BY_SETTING.items() if each not in _HIDDEN
    ]
    return ConfigError(f"unknown setting {key}: {_suggest(key, allowed, nested)}")


def _suggest(key: object, allowed: Collection[str], nested: Collection[str] = ()) -> str:
    if similar := difflib.get_close_matches(str(key), [*allowed, *nested], n=1, cutoff=0.55):
        return f"did you mean {similar[0]}?"
    return f"the valid keys are {', '.join(allowed)}" if allowed else "remove it"


class _Loader(yaml.SafeLoader):
    """A YAML loader that rejects duplicate keys. PyYAML would silently keep the last one."""


def _construct_mapping(loader: _Loader, node: yaml.MappingNode) -> dict[Hashable, Any]:
    keys = [key.value for key, _ in node.value if isinstance(key, yaml.ScalarNode)]
    for key in keys:
        if keys.count(key) > 1:
            raise ConfigError(f"{key} appears twice: remove one of them")
    return loader.construct_mapping(node, deep=True)


_Loader.add_constructor(yaml.resolver.BaseResolver.DEFAULT_MAPPING_TAG, _construct_mapping)


def _one_line(error: Exception) -> str:
    if isinstance(error, yaml.MarkedYAMLError) and error.problem_mark:
        return f"line {error.problem_mark.line + 1}: {error.problem or error.context}"
    return " ".join(str(error).split())
