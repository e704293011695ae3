"""config.yaml: its values, their defaults and limits, and the sentences that refuse any other.

The reason of each value stands beside it in config.yaml; a test keeps the defaults equal.
"""

import difflib
import json
import re
from collections.abc import Collection, Hashable
from contextlib import suppress
from dataclasses import dataclass, field, fields, replace
from ipaddress import IPv4Address
from pathlib import Path
from typing import Any, NamedTuple

import yaml

from .messages.client import KEY_BYTES_LIMIT, VALUE_BYTES_LIMIT, ListedMember
from .messages.codec import MEMBERS_MAX
from .messages.hello import NODE_ID_MAX
from .raft.state.record import RaftConfig

MS_MAX = 3_600_000
BYTES_MAX = 2**40

CLIENT_PORT_OFFSET = 1
PEER_PORT_OFFSET = 101
"""Node 1 has the ports base + 1 and base + 101, node 2 the next ones, and so on."""

LAG_MAX = 1_000
"""A learner that lacks at most this many entries has caught up, and may vote."""

BASE_PORT = 7100
BASE_PORT_MAX = 65_535 - PEER_PORT_OFFSET - MEMBERS_MAX
PORT_MAX = 65_535


OLDER, DAMAGED = ".older", ".damaged"
"""Suffixes of a directory that was set aside: its data was outdated, or its node was rebuilt."""


class ConfigError(Exception):
    """A value that the user wrote is not possible; the sentence says which, and what is allowed."""


class NodeAddress(NamedTuple):
    """The name of a node, and where it listens."""

    name: str
    node_id: int
    host: str
    client_port: int
    peer_port: int

    @property
    def client(self) -> str:
        """Where clerks connect, host:port."""
        return f"{self.host}:{self.client_port}"

    @property
    def peer(self) -> str:
        """Where the other nodes connect, host:port."""
        return f"{self.host}:{self.peer_port}"


def _whole(default: int, low: int, high: int) -> int:
    """A field that takes whole numbers from low to high."""
    found: int = field(default=default, metadata={"low": low, "high": high})
    return found


def _choice(*names: str) -> str:
    """A field that takes one of these names; the first is the default."""
    found: str = field(default=names[0], metadata={"choices": names})
    return found


@dataclass(frozen=True)
class Config:
    """Every setting of a cluster."""

    cluster: str = "kvorum"
    data_directory: Path = Path("data")
    nodes: tuple[NodeAddress, ...] = field(default_factory=lambda: nodes_at(BASE_PORT, 3))

    tick_ms: int = _whole(10, 1, 100)
    election_timeout_ms_min: int = _whole(150, 10, MS_MAX)
    election_timeout_ms_max: int = _whole(300, 20, MS_MAX)
    heartbeat_ms: int = _whole(50, 1, MS_MAX)
    transfer_timeout_ms: int = _whole(300, 10, MS_MAX)
    disk_stall_ms: int = _whole(1_000, 10, MS_MAX)
    pre_vote: bool = True
    check_quorum: bool = True
    lease_reads: bool = False
    lease_drift_percent: int = _whole(10, 0, 90)

    majority_first: bool = True
    append_bytes_max: int = _whole(1_048_576, 1_024, 4_194_304)
    inflight_messages_max: int = _whole(64, 1, 4_096)
    inflight_bytes_max: int = _whole(8_388_608, 1_024, BYTES_MAX)
    unapplied_bytes_max: int = _whole(67_108_864, 1_024, BYTES_MAX)
    apply_bytes_max: int = _whole(4_194_304, 1_024, BYTES_MAX)

    log_trailing_entries: int = _whole(10_000, 0, 10**9)
    log_trailing_bytes: int = _whole(33_554_432, 0, BYTES_MAX)
    log_behind_bytes_max: int = _whole(134_217_728, 0, BYTES_MAX)
    snapshot_window_bytes: int = _whole(4_194_304, 65_536, BYTES_MAX)
    snapshot_retry_ms: int = _whole(200, 10, MS_MAX)
    promote_lag_entries_max: int = _whole(LAG_MAX, 0, 10**9)

    key_bytes_max: int = _whole(KEY_BYTES_LIMIT, 1, KEY_BYTES_LIMIT)
    value_bytes_max: int = _whole(1_048_576, 1, VALUE_BYTES_LIMIT)
    pending_bytes_max: int = _whole(67_108_864, 65_536, BYTES_MAX)
    client_inflight_max: int = _whole(4_096, 1, 10**6)
    reads_max: int = _whole(65_536, 1, 10**7)

    flush_bytes: int = _whole(67_108_864, 4_096, BYTES_MAX)
    flush_keys: int = _whole(100_000, 1, 10**8)
    flush_ms: int = _whole(5_000, 10, MS_MAX)
    history_ms: int = _whole(600_000, 0, 10**12)
    history_bytes: int = _whole(268_435_456, 0, BYTES_MAX)
    disk_reserve_bytes: int = _whole(67_108_864, 1_048_576, BYTES_MAX)

    client_encryption: str = _choice("auto", "always", "never")
    public_key: str | None = None

    web_access: str = _choice("loopback", "network", "metrics", "nobody")
    web_port_offset: int = _whole(200, 1, 65_535)

    etcd_port: int = _whole(0, 0, PORT_MAX)
    etcd_cert: Path | None = None
    etcd_key: Path | None = None
    etcd_client_ca: Path | None = None
    etcd_quota_bytes: int = _whole(0, 0, BYTES_MAX)

    system_tuning: bool = True
    stop_timeout_ms: int = _whole(10_000, 100, MS_MAX)
    restart_delay_ms_min: int = _whole(200, 1, MS_MAX)
    restart_delay_ms_max: int = _whole(10_000, 1, MS_MAX)
    restart_healthy_ms: int = _whole(10_000, 1, MS_MAX)
    log_file_bytes_max: int = _whole(16_777_216, 4_096, BYTES_MAX)

    log_level: str = _choice("info", "debug", "warning", "error")
    log_format: str = _choice("human", "json")

    def node(self, name: str) -> NodeAddress:
        """The node of that name."""
        for node in self.nodes:
            if node.name == name:
                return node
        names = ", ".join(node.name for node in self.nodes)
        raise ConfigError(f"no node is called {name}: there are {names}")

    def web_port(self, node: NodeAddress) -> int | None:
        """Where this node serves its metrics, and its web page if it has one; None: nowhere."""
        port = node.client_port + self.web_port_offset
        taken = {port for other in self.nodes for port in other[-2:] if other.host == node.host}
        is_open = self.web_access != "nobody" and port <= PORT_MAX and port not in taken
        return port if is_open else None

    def has_page(self, node: NodeAddress) -> bool:
        """Whether this node serves the web page, with which one can read every key."""
        allowed = {"loopback": is_loopback(node.host), "network": True}
        return allowed.get(self.web_access, False) and self.web_port(node) is not None

    def etcd(self, node: NodeAddress) -> str:
        """The URL where this node serves etcd's API; empty if it does not.

        On one host, these ports are as far from each other as the nodes' client ports.
        """
        here = [other.client_port for other in self.nodes if other.host == node.host]
        first = min(here, default=node.client_port)  # a node that has joined since may be alone
        port = self.etcd_port + node.client_port - first
        scheme = "https" if self.etcd_cert else "http"
        return f"{scheme}://{node.host}:{port}" if self.etcd_port and port <= PORT_MAX else ""

    def web(self, node: NodeAddress) -> str:
        """Where the page is, as host:port; empty if there is none."""
        return f"{node.host}:{self.web_port(node)}" if self.has_page(node) else ""


def is_loopback(host: str) -> bool:
    """Whether only processes of this machine can connect there."""
    try:
        return host == "localhost" or IPv4Address(host).is_loopback
    except ValueError:
        return False


FIELDS = {entry.name: entry for entry in fields(Config)}

PATHS = {
    "data_directory": "the path of a directory",
    "etcd_cert": "the path of a file, or null",
    "etcd_key": "the path of a file, or null",
    "etcd_client_ca": "the path of a file, or null",
}
"""The fields that are paths, and what they may be; in a file, they are relative to it."""


def load(
    path: Path | None,
    *,
    data: Path | None = None,
    nodes: int | None = None,
    base_port: int | None = None,
    log_format: str | None = None,
    etcd_port: int | None = None,
) -> Config:
    """The settings in a file, or the defaults without a file; all other arguments override them.

    The file's data directory is relative to the file. With nodes or base_port, the cluster consists
    of node1, node2, ... on this machine instead of the file's nodes.
    """
    config = _read(path) if path else Config()
    if data is not None:
        config = replace(config, data_directory=data)
    if log_format is not None:
        choices = FIELDS["log_format"].metadata["choices"]
        config = replace(config, log_format=choice("log_format", log_format, choices))
    if etcd_port is not None:
        config = replace(
            config,
            etcd_port=integer("the port of etcd's API", etcd_port, 0, PORT_MAX),
        )
    if nodes is not None or base_port is not None:
        count = len(config.nodes) if nodes is None else nodes
        first = BASE_PORT if base_port is None else base_port
        config = replace(config, nodes=nodes_at(first, count))
    return config


def raft_config(config: Config) -> RaftConfig:
    """The settings of Raft, with times in ticks."""

    def ticks(milliseconds: int) -> int:
        return max(1, milliseconds // config.tick_ms)

    unchanged = {name: getattr(config, name) for name in RaftConfig._fields if name in FIELDS}
    return RaftConfig(
        election_ticks_min=ticks(config.election_timeout_ms_min),
        election_ticks_max=ticks(config.election_timeout_ms_max),
        heartbeat_ticks=ticks(config.heartbeat_ms),
        snapshot_retry_ticks=ticks(config.snapshot_retry_ms),
        transfer_ticks_max=ticks(config.transfer_timeout_ms),
        disk_stall_ticks_max=ticks(config.disk_stall_ms),
        **unchanged,
    )


def nodes_at(base_port: int, count: int) -> tuple[NodeAddress, ...]:
    """The nodes of a cluster on this machine alone: node1, node2, ..."""
    integer("the number of nodes", count, 1, MEMBERS_MAX)
    integer("the base port", base_port, 1, BASE_PORT_MAX)
    first_client, first_peer = base_port + CLIENT_PORT_OFFSET, base_port + PEER_PORT_OFFSET
    return tuple(
        NodeAddress(f"node{place + 1}", place + 1, "127.0.0.1", first_client + place, peer_port)
        for place, peer_port in enumerate(range(first_peer, first_peer + count))
    )


def _read(path: Path) -> Config:
    """The file's values and the defaults for all others; each error names the file."""
    try:
        config = _parse(path.read_text(encoding="utf-8"))
    except OSError as error:
        raise ConfigError(f"{path} cannot be read: {error.strerror}") from None
    except UnicodeDecodeError:
        raise ConfigError(f"{path} is not UTF-8 text") from None
    except yaml.YAMLError as error:
        raise ConfigError(f"{path} is not YAML: {_in_one_line(error)}") from None
    except ValueError as error:  # a malformed date or number
        raise ConfigError(f"{path} is not YAML: {error}") from None
    except RecursionError:
        raise ConfigError(f"{path} is nested too deeply") from None
    except ConfigError as error:
        raise ConfigError(f"{path}: {error}") from None
    paths = {name: getattr(config, name) for name in PATHS}
    return replace(config, **{name: path.parent / at for name, at in paths.items() if at})


def _parse(content: str) -> Config:
    found = _Loader(content).get_single_data() or {}  # a file may be nothing but comments
    if not isinstance(found, dict):
        raise ConfigError("it must be a table of `key: value` lines")
    values: dict[str, Any] = {known_key(key, FIELDS): _value(key, found[key]) for key in found}
    config = Config(**values)
    _check_order(config)
    return config


class _Loader(yaml.SafeLoader):
    """YAML that refuses a key that is written twice: PyYAML silently takes the last one."""


def _mapping(loader: _Loader, node: yaml.MappingNode) -> dict[Hashable, Any]:
    keys = [key.value for key, _ in node.value if isinstance(key, yaml.ScalarNode)]
    for key in keys:
        if keys.count(key) > 1:
            raise ConfigError(f"{key} is written twice: one of the two must go")
    return loader.construct_mapping(node, deep=True)


_Loader.add_constructor(yaml.resolver.BaseResolver.DEFAULT_MAPPING_TAG, _mapping)


def _in_one_line(error: yaml.YAMLError) -> str:
    """PyYAML's error in one line instead of four."""
    if isinstance(error, yaml.MarkedYAMLError) and error.problem_mark:
        return f"line {error.problem_mark.line + 1}: {error.problem or error.context}"
    return " ".join(str(error).split())


def _value(key: str, value: object) -> object:
    """The value of a key, checked."""
    entry = FIELDS[key]
    if key == "nodes":
        return _read_nodes(value)
    if key in PATHS:
        is_none = value is None and entry.default is None
        return None if is_none else Path(text(key, value, r"[^\0]+", PATHS[key])).expanduser()
    if key == "public_key":
        return None if value is None else public_key_of(value)
    if key == "cluster":
        return text(key, value, WORD, "letters, digits, - and _, at most 63 of them")
    if entry.type is bool:
        return boolean(key, value)
    if "choices" in entry.metadata:
        return choice(key, value, entry.metadata["choices"])
    return integer(key, value, entry.metadata["low"], entry.metadata["high"])


def _check_order(config: Config) -> None:
    """Check the settings that limit each other."""
    for low_key, high_key, gap in (
        ("tick_ms", "heartbeat_ms", 0),
        ("heartbeat_ms", "election_timeout_ms_min", config.tick_ms),
        ("election_timeout_ms_min", "election_timeout_ms_max", config.tick_ms),
        ("restart_delay_ms_min", "restart_delay_ms_max", 0),
    ):
        low, high = getattr(config, low_key), getattr(config, high_key)
        if high < low + gap:
            least = f"{low_key} + tick_ms" if gap else low_key
            raise ConfigError(f"{high_key} is {high}: it must be at least {least}, {low + gap}")
    if config.lease_reads and not config.check_quorum:
        raise ConfigError("lease_reads is true: that needs check_quorum to be true as well")


def public_key_of(value: object) -> str:
    """The value, if it can be the public key of a cluster."""
    allowed = "the 64 digits that `kvorum key --public` prints"
    return text("public_key", value, "[0-9a-f]{64}", allowed)


HOST = r"[A-Za-z0-9]([A-Za-z0-9.-]{0,251}[A-Za-z0-9])?"
RESERVED_NAMES = {"launcher"}
"""Not for nodes: the launcher's files, which have this name, are in the same directory."""

KEYS = ("name", "id", "host", "client_port", "peer_port")


def _read_nodes(value: object) -> tuple[NodeAddress, ...]:
    """The nodes; no two may share a name, an id or a port."""
    if not isinstance(value, list) or not 1 <= len(value) <= MEMBERS_MAX:
        raise ConfigError(f"nodes is {shown(value)}: it must be a list of 1 to {MEMBERS_MAX} nodes")
    nodes = tuple(read_node(f"node {place} of nodes", raw) for place, raw in enumerate(value, 1))
    owners: dict[tuple[str, object], NodeAddress] = {}
    for node in nodes:
        host = node.host.casefold()
        for what, which, claim in (
            ("name", node.name, node.name.casefold()),  # some file systems ignore case
            ("id", node.node_id, node.node_id),
            ("port", node.client_port, (host, node.client_port)),
            ("port", node.peer_port, (host, node.peer_port)),
        ):
            owner = owners.setdefault((what, claim), node)
            if owner is not node:
                raise ConfigError(f"{owner.name} and {node.name} have the same {what}, {which}")
    return nodes


def read_node(what: str, raw: object) -> NodeAddress:
    """A node from a table of KEYS, checked; `what` names the table in the error."""
    if not isinstance(raw, dict):
        raise ConfigError(f"{what} is {shown(raw)}: it must be a table of {', '.join(KEYS)}")
    try:
        values = {known_key(key, KEYS): value for key, value in raw.items()}
    except ConfigError as error:
        raise ConfigError(f"{what}: {error}") from None
    if missing := [key for key in KEYS if key not in values]:
        raise ConfigError(f"{what} has no {', '.join(missing)}: it must have {', '.join(KEYS)}")
    name = text(f"name of {what}", values["name"], WORD, "letters, digits, - and _, at most 63")
    if name.casefold() in RESERVED_NAMES:
        raise ConfigError(f"name of {what} is {name!r}: it must be another, the launcher has that")
    client_port = integer(f"client_port of {name}", values["client_port"], 1, PORT_MAX)
    peer_port = integer(f"peer_port of {name}", values["peer_port"], 1, PORT_MAX)
    if client_port == peer_port:
        raise ConfigError(f"peer_port of {name} is {peer_port}: it must differ from client_port")
    node_id = integer(f"id of {name}", values["id"], 1, NODE_ID_MAX)
    return NodeAddress(name, node_id, _read_host(name, values["host"]), client_port, peer_port)


def address_of(member: ListedMember) -> NodeAddress | None:
    """Where a member is; None if only the configuration tells it.

    Any client may have written it, and its name becomes a directory: so it is checked as if it
    stood in the configuration.
    """
    host, _, client_port = member.client.rpartition(":")
    ports = client_port, member.peer.rpartition(":")[2]
    if not all(port.isdecimal() for port in ports):
        return None
    client, peer = map(int, ports)
    values = {"name": member.name, "id": member.node, "host": host}
    with suppress(ConfigError):
        return read_node("a member", values | {"client_port": client, "peer_port": peer})
    return None


def _read_host(name: str, value: object) -> str:
    """A host to connect to: without port or scheme, and neither `*` nor 0.0.0.0."""
    allowed = "a host name or an IPv4 address that clerks and nodes connect to"
    host = text(f"host of {name}", value, HOST, allowed)
    if not host.replace(".", "").isdigit():
        return host
    try:
        if not IPv4Address(host).is_unspecified:
            return host
    except ValueError:
        pass
    raise ConfigError(f"host of {name} is {host!r}: it must be {allowed}")


SHOWN_MAX = 60
"""Characters of a refused value in its error."""

WORD = r"[A-Za-z0-9][A-Za-z0-9_-]{0,62}"
"""Names become directories, and words in tables."""


def integer(what: str, value: object, low: int, high: int) -> int:
    """The value, if it is a whole number within bounds; true and false are not."""
    if type(value) is int and low <= value <= high:
        return value
    raise ConfigError(f"{what} is {shown(value)}: it must be a whole number from {low} to {high}")


def seconds(what: str, value: float) -> float:
    """The value, if it is a positive number of seconds."""
    if 0 < value < float("inf"):
        return value
    raise ConfigError(f"{what} is {value:g}: it must be a number of seconds above 0")


def boolean(what: str, value: object) -> bool:
    """The value, if it is true or false."""
    if isinstance(value, bool):
        return value
    raise ConfigError(f"{what} is {shown(value)}: it must be true or false")


def text(what: str, value: object, pattern: str, allowed: str) -> str:
    """The value, if it is text that matches the pattern, which `allowed` describes."""
    if isinstance(value, str) and re.fullmatch(pattern, value):
        return value
    raise ConfigError(f"{what} is {shown(value)}: it must be {allowed}")


def choice(what: str, value: object, choices: Collection[str]) -> str:
    """The value, if it is one of the choices."""
    if isinstance(value, str) and value in choices:
        return value
    raise ConfigError(f"{what} is {shown(value)}: it must be one of {', '.join(choices)}")


def known_key(key: object, keys: Collection[str]) -> str:
    """The key, if it exists; the error suggests similar ones."""
    if isinstance(key, str) and key in keys:
        return key
    near = difflib.get_close_matches(str(key), keys, n=3, cutoff=0.5)
    hint = f"did you mean {' or '.join(near)}?" if near else f"the keys are {', '.join(keys)}"
    raise ConfigError(f"{key} is not a key here: {hint}")


def shown(value: object) -> str:
    """A value as in its file, shortened if it is long."""
    words = json.dumps(value) if value is None or isinstance(value, bool) else repr(value)
    return words if len(words) <= SHOWN_MAX else f"{words[:SHOWN_MAX]}..."
