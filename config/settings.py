"""Every setting with its type and default, and the rules that involve several settings.

config.yaml documents those that are not in `INTERNAL`, and a test compares its values with these.
"""

import os
from collections.abc import Iterable
from pathlib import Path
from typing import Annotated, Literal, Self

from msgspec import Meta, Struct, field
from msgspec.structs import fields, replace

from ..messages.client import KEY_BYTES_LIMIT, VALUE_BYTES_LIMIT
from ..messages.endpoints import is_ip_address, is_loopback, join_endpoint, normalize_host
from .nodes import BASE_PORT, NodeAddress, local_nodes
from .values import (
    BYTES_MAX,
    KIB,
    MIB,
    MS_MAX,
    PORT_MAX,
    ConfigError,
    Delay,
    Endpoint,
    EntryCount,
    KeyDigest,
    ListenAddress,
    Name,
    Port,
    PublicKey,
    Size,
    Timeout,
    Window,
    Zone,
    invalid,
)

CLIENT_REQUESTS_MAX = 4_096
"""The most write requests in progress for each user, or each connection without authentication."""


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

    # The state is flushed when one of these three is reached; see docs/internals/storage.md.
    flush_bytes: Annotated[int, Meta(ge=4 * KIB, le=BYTES_MAX)] = 64 * MIB
    flush_keys: Annotated[int, Meta(ge=1, le=10**8)] = 50_000
    flush_ms: Timeout = 5_000
    history_ms: Annotated[int, Meta(ge=0, le=10**12)] = 600_000
    history_bytes: Size = 256 * MIB
    disk_reserve_bytes: Annotated[int, Meta(ge=MIB, le=BYTES_MAX)] = 64 * MIB
    quota_bytes: Size = 0
    verify_interval_ms: Annotated[int, Meta(ge=100, le=10**12)] = 3_600_000
    defragment_delay_ms: Timeout = 60_000  # how long most of a file must have been free


class RegionSettings(Struct, frozen=True):
    """How the regions of sharded spaces are split, merged, repaired and balanced."""

    region_bytes_max: Window | Literal["auto"] = "auto"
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
    """Where a node runs and listens."""

    listen_address: ListenAddress | None = None
    listen_client_port: Port | None = None
    listen_peer_port: Port | None = None
    listen_web_port: Port | None = None
    listen_etcd_port: Port | None = None
    zone: Zone | None = None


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
    moved_from: dict[Name, Endpoint] = field(default_factory=dict)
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

HIDDEN = INTERNAL | {"supervisor"}
"""The keys that errors never suggest."""

TESTING = "_KVORUM_TESTING"
"""Unless this environment variable is set, the fields in `INTERNAL` cannot be changed.

It lacks `PREFIX`, so that it reaches the nodes that are started without the KVORUM_* variables.
"""

DISTINCTIVE_SETTINGS = {key for key in SECTION_BY_SETTING if "_" in key} - {
    "public_key",
    "client_ca",
    "client_crl",
    "cipher_suites",
}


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


def check_not_internal(label: str, setting: object) -> None:
    if setting in INTERNAL and not os.environ.get(TESTING):
        raise ConfigError(f"{label} has a fixed value, which only tests can change: remove it")


def check_dependent_settings(config: Config) -> None:
    raft = config.raft
    bound = "one tick"
    minimum = raft.tick_ms
    for key in ("heartbeat_ms", "election_timeout_ms_min", "election_timeout_ms_max"):
        if (value := getattr(raft, key)) < minimum:
            raise invalid(f"raft.{key}", value, f"at least {bound} ({minimum})")
        bound = f"{key} + one tick"
        minimum = value + raft.tick_ms
    if raft.lease_reads and not raft.check_quorum:
        raise ConfigError("raft.lease_reads is true: raft.check_quorum must be true as well")
    if (address := config.host.listen_address) and not is_ip_address(address):
        raise invalid("host.listen_address", address, "a valid IP address")
