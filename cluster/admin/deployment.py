"""Writes the files that deploy a cluster on several hosts, for `kvorum init`.

In the output directory, config.yaml and the key files are the source of truth. The files in hosts/
and monitoring/ are generated from them and from the templates in deploy/, and can be regenerated.
"""

import json
import os
import re
import shutil
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Protocol

import yaml

from ...client.admin.auth import new_secret
from ...config import (
    BASE_PORT,
    PEER_PORT_OFFSET,
    Config,
    ConfigError,
    NodeAddress,
    checked_node,
    is_ip_address,
    is_loopback,
    join_endpoint,
    load,
    normalize_host,
)
from ...kv.state.initial import INITIAL_ADMIN
from ...messages.access import digest_of
from ...messages.codec import MEMBERS_MAX
from ...net.keys import FILE as KEY_FILE
from ...net.keys import (
    client_port_keys,
    format_public_keys,
    make_key,
    read_key,
    write_private_file,
)
from ...platforms import make_directory

TEMPLATES = Path(__file__).parents[2] / "deploy"

PROGRAM = "/opt/kvorum/bin/kvorum"
"""The path of the `kvorum` command in the templates."""

CONFIG, ADMIN_KEY, HOSTS, MONITORING = "config.yaml", "admin.key", "hosts", "monitoring"
ETCD_PEM, ETCD_CA_KEY, ETCD_CA = "etcd.pem", "etcd-ca.key", "etcd-ca.crt"
UNITS = {
    "kvorum.service": "kvorum@.service",
    "kvorum-backup.service": "kvorum-backup.service",
    "kvorum-backup.timer": "kvorum-backup.timer",
}
"""Maps each systemd unit of a host to its template."""

NEW_CONFIG = """\
# Kvorum's settings. Edit this file in the directory that `kvorum init` wrote, run
# `kvorum init --update`, and install each host's files again.

cluster: {cluster}
data_directory: .

nodes:

security:
  client_encryption: always
  # The cluster is bootstrapped with authentication enabled. This is the digest of admin.key.
  initial_admin: "{digest}"

web:
  access: metrics
"""

ETCD_SECTION = f"\netcd:\n  port: 2379\n  cert: {ETCD_PEM}\n"

LISTEN_SECTION = """
host:
  listen_address: "::"  # all IPv4 and IPv6 addresses; a host may resolve its own name to loopback
"""

_NODES = re.compile(r"^nodes:.*\n(?:[ -].*\n)*", re.MULTILINE)
_REMOVED = re.compile(r"^ *# removed: .*\bid: (\d+),.*\n", re.MULTILINE)
_LABEL = re.compile(r"[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?")


class Certificates(Protocol):
    """An interface for creating a certificate authority and the nodes' TLS certificates."""

    def new_authority(self, cluster: str) -> str: ...

    def certificate_of(self, authority: str) -> str: ...

    def issue(self, authority: str, node: str, host: str) -> str: ...


def is_deployment(directory: Path) -> bool:
    """Return whether `kvorum init` wrote this directory."""
    return (directory / HOSTS).is_dir() and (directory / KEY_FILE).exists()


@contextmanager
def create(directory: Path, cluster: str, hosts: Sequence[str], *, etcd: bool) -> Iterator[Config]:
    """Write the config and the keys of a new cluster. The `with` block writes the other files.

    If anything fails, the directory is emptied, so that the command can be run again.

    Raises:
        ConfigError: The name or a host is invalid, or the directory is not empty.
    """
    secret = new_secret()
    text = NEW_CONFIG.format(cluster=json.dumps(cluster), digest=digest_of(secret).hex())
    text = _edit(text, _add_nodes((), hosts, 0), (), etcd=etcd)
    _parse(text)
    if (directory / KEY_FILE).exists() and (directory / CONFIG).exists():
        raise ConfigError(
            f"{directory} already holds a cluster's keys: use --add, --remove or --update to change"
            " that cluster's files, or --output for another cluster"
        )
    make_directory(directory)
    if any(directory.iterdir()):
        raise ConfigError(f"{directory} is not empty: choose a new directory with --output")
    try:
        _write(directory / ".gitignore", "# This directory holds secret keys.\n*\n")
        public_key = client_port_keys(make_key(directory)).public.hex()
        login = {"user": INITIAL_ADMIN.decode(), "secret": secret.hex(), "public_key": public_key}
        _write_secret(directory / ADMIN_KEY, json.dumps(login) + "\n")
        _write(directory / CONFIG, text)
        yield _load(directory)
    except BaseException:
        for name in (HOSTS, MONITORING):
            shutil.rmtree(directory / name, ignore_errors=True)
        for name in (CONFIG, KEY_FILE, ADMIN_KEY, ETCD_CA_KEY, ETCD_CA, ".gitignore"):
            (directory / name).unlink(missing_ok=True)
        raise


def change(directory: Path, add: Sequence[str], remove: Sequence[str], *, etcd: bool) -> Config:
    """Add hosts to an existing config.yaml and remove others, keeping its other settings.

    Raises:
        ConfigError: The directory was not written by `create`, or a host is invalid.
    """
    if not all((directory / name).exists() for name in (CONFIG, KEY_FILE, ".gitignore")):
        raise ConfigError(
            f"{directory} was not written by `kvorum init`: select that directory with --output"
        )
    read_key(directory)
    before, text = _load(directory).nodes, (directory / CONFIG).read_text().rstrip("\n") + "\n"
    by_host = {node.host.lower(): node for node in before}
    remove = [normalize_host(host.lower()) for host in remove]
    if unknown := [host for host in remove if host not in by_host]:
        raise ConfigError(f"cannot remove {unknown[0]}: the hosts are {', '.join(by_host)}")
    removed = [node for host, node in by_host.items() if host in remove]
    last_id = max([node.node_id for node in before] + list(map(int, _REMOVED.findall(text))))
    nodes = _add_nodes([node for node in before if node not in removed], add, last_id)
    text = _edit(text, nodes, removed, etcd=etcd)
    if list(_parse(text).nodes) != nodes:
        raise ConfigError(f"cannot edit {directory / CONFIG}: list its nodes on consecutive lines")
    _write(directory / CONFIG, text)
    return _load(directory)


def write_hosts(directory: Path, config: Config, program: str) -> None:
    """Write each host's config, key and systemd units, and the monitoring files.

    `program` is the path of `kvorum` on the hosts. The files of former hosts are deleted.
    """
    _delete_former_hosts(directory, config)
    text = (directory / CONFIG).read_text()
    text = re.sub(r"(?m)^data_directory:.*", "data_directory: /var/lib/kvorum", text)
    key = (directory / KEY_FILE).read_text()
    for node in config.nodes:
        target = directory / HOSTS / node.host
        if (target / KEY_FILE).exists() and not read_key(directory).may_replace(read_key(target)):
            raise ConfigError(
                f"{target / KEY_FILE} differs from {directory / KEY_FILE}, and is not older: if the"
                f" cluster was recovered, delete {target / KEY_FILE}"
            )
        _write(target / KEY_FILE, key, 0o600)
        _write(target / CONFIG, text)
        for name, template in UNITS.items():
            unit = (TEMPLATES / template).read_text().replace(PROGRAM, program)
            _write(target / name, unit.replace("%i", node.name))
        script = (TEMPLATES / "install.sh").read_text().replace(PROGRAM, program)
        _write(target / "install.sh", script, 0o755)
    _write_monitoring(directory / MONITORING, config)


def _delete_former_hosts(directory: Path, config: Config) -> None:
    hosts = {node.host for node in config.nodes}
    for target in directory.glob(f"{HOSTS}/*"):
        if target.is_dir() and target.name not in hosts:
            for name in (KEY_FILE, ETCD_PEM, CONFIG, "install.sh", *UNITS):
                (target / name).unlink(missing_ok=True)
            if not any(target.iterdir()):
                target.rmdir()


def update_keys(directory: Path) -> None:
    """Update the copies of cluster.key in hosts/, and the public key in users' key files."""
    for copy in directory.glob(f"{HOSTS}/*/{KEY_FILE}"):
        _write(copy, (directory / KEY_FILE).read_text(), 0o600)
    public_key = format_public_keys(read_key(directory).public_keys)
    for file in directory.glob("*.key"):
        with suppress(OSError, ValueError, TypeError, KeyError):  # not a user's key file
            login = json.loads(file.read_text())
            if any(each in login["public_key"] for each in public_key.split(",")):
                _write(file, json.dumps(login | {"public_key": public_key}) + "\n", 0o600)


def previous_program(directory: Path) -> str:
    """Return the path of the `kvorum` executable in the newest generated systemd unit.

    If `directory` has no units, return the default path.
    """
    units = sorted(directory.glob(f"{HOSTS}/*/kvorum.service"), key=os.path.getmtime)
    match = re.search(r"(?m)^ExecStart=(\S+)", units[-1].read_text()) if units else None
    return match[1] if match else PROGRAM


def needs_certificates(config: Config) -> bool:
    """Return whether the etcd gateways use certificates from this deployment's own authority."""
    return bool(config.etcd.port and config.etcd.cert and config.etcd.cert.name == ETCD_PEM)


def write_certificates(directory: Path, config: Config, certificates: Certificates) -> None:
    """Create the certificate authority and the hosts' certificates, unless they exist."""
    _write_secret(directory / ETCD_CA_KEY, certificates.new_authority(config.cluster))
    authority = (directory / ETCD_CA_KEY).read_text()
    try:
        _write(directory / ETCD_CA, certificates.certificate_of(authority))
        for node in config.nodes:
            pem = certificates.issue(authority, node.name, node.host)
            _write_secret(directory / HOSTS / node.host / ETCD_PEM, pem)
    except ValueError:
        raise ConfigError(f"{directory / ETCD_CA_KEY} is damaged: restore it from a copy") from None


def _add_nodes(
    existing: Sequence[NodeAddress], hosts: Sequence[str], last_id: int
) -> list[NodeAddress]:
    nodes = list(existing)
    for node_id, host in enumerate((normalize_host(host.lower()) for host in hosts), last_id + 1):
        if host in (node.host.lower() for node in nodes):
            raise ConfigError(f"{host} is listed twice: each node needs its own host")
        nodes.append(_new_node(node_id, host))
    if not 1 <= len(nodes) <= MEMBERS_MAX:
        raise ConfigError(f"a cluster needs 1 to {MEMBERS_MAX} hosts, not {len(nodes)}")
    local = [node.host for node in nodes if is_loopback(node.host)]
    if 0 < len(local) < len(nodes):
        raise ConfigError(f"the other hosts cannot reach {local[0]}: use its network address")
    return nodes


def _new_node(node_id: int, host: str) -> NodeAddress:
    if is_ip_address(host) or all(map(_LABEL.fullmatch, host.split("."))):
        client_port = BASE_PORT + 1
        peer_port = client_port + PEER_PORT_OFFSET
        node = NodeAddress(f"node{node_id}", node_id, host, client_port, peer_port)
        with suppress(ConfigError):
            return checked_node("node", node)
    raise ConfigError(
        f"invalid host {host!r}: use an IP address or a DNS name that the other hosts can reach,"
        " without a user or a port"
    )


def _edit(
    text: str, nodes: Sequence[NodeAddress], removed: Sequence[NodeAddress], *, etcd: bool
) -> str:
    """Return the text of a config file with its node list replaced by `nodes`.

    A removed node remains as a comment, so that its ID is never reused. If they are missing, this
    also adds a `host` section when the nodes use host names, and an `etcd` section when `etcd` is
    True.
    """
    lines = [f"  - {_entry(node)}\n" for node in nodes]
    lines += [match[0] for match in _REMOVED.finditer(text)]
    lines += [f"  # removed: {_entry(node)}\n" for node in removed]
    text, count = _NODES.subn("nodes:\n" + "".join(lines), text)
    if count != 1:
        raise ConfigError(f"{CONFIG} must have one line that starts with `nodes:`")
    sections = set(re.findall(r"(?m)^(\w+):", text))
    has_names = not all(is_ip_address(node.host) for node in nodes)
    if has_names and not is_loopback(nodes[0].host) and "host" not in sections:
        text += LISTEN_SECTION
    return text + ETCD_SECTION if etcd and "etcd" not in sections else text


def _entry(node: NodeAddress) -> str:
    fields = dict(zip(("name", "id", "host", "client_port", "peer_port"), node, strict=True))
    return yaml.safe_dump(fields, default_flow_style=True, sort_keys=False, width=1_000).strip()


def _parse(text: str) -> Config:
    """Validate the text of a config before it replaces the real file."""
    with tempfile.TemporaryDirectory() as temporary:
        (Path(temporary) / CONFIG).write_text(text)
        try:
            return _load(Path(temporary))
        except ConfigError as error:
            raise ConfigError(str(error).removeprefix(f"{temporary}/{CONFIG}: ")) from None


def _load(directory: Path) -> Config:
    return load(directory / CONFIG, environment={})  # this shell's variables are not the hosts'


def _write_monitoring(target: Path, config: Config) -> None:
    prometheus = yaml.safe_load((TEMPLATES / "prometheus.yaml").read_text())
    (job,) = prometheus["scrape_configs"]
    # The alerts expect job names that start with "kvorum".
    name = config.cluster
    job["job_name"] = name if name.startswith("kvorum") else f"kvorum-{name}"
    targets = [
        join_endpoint(node.host, port) for node in config.nodes if (port := config.web_port(node))
    ]
    job["static_configs"] = [{"targets": targets}]
    _write(target / "prometheus.yaml", yaml.safe_dump(prometheus, sort_keys=False))
    for file in ("alerts.yaml", "grafana.json"):
        _write(target / file, (TEMPLATES / file).read_text())


def _write_secret(path: Path, text: str) -> None:
    """Write a file with mode 600, unless it exists."""
    if not path.exists():
        _write(path, text, 0o600)


def _write(path: Path, text: str, mode: int = 0o644) -> None:
    make_directory(path.parent, 0o777)
    try:
        write_private_file(path, text, mode=mode)
    except OSError as error:
        raise ConfigError(f"cannot write {path}: {error.strerror}") from None
