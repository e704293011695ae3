"""Writes the files that deploy a cluster on several hosts, for `kvorum init`.

In the output directory, config.yaml and the key files are the source of truth. The files in hosts/
and monitoring/ are generated from them and from the templates in deploy/, and can be regenerated.
"""

import json
import os
import re
import shutil
import tempfile
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import NamedTuple, Protocol

import yaml

from ...client.admin.auth import new_secret
from ...config import (
    Config,
    ConfigError,
    NodeAddress,
    is_ip_address,
    is_loopback,
    join_endpoint,
    load,
)
from ...config.file import read_file
from ...messages.access import INITIAL_ADMIN, digest_of
from ...net.keys import FILE as KEY_FILE
from ...net.keys import client_port_keys, format_public_keys, make_key, read_key
from ...platforms.files import exists, make_directory, write_private_file
from . import layout

TEMPLATES = Path(__file__).parents[2] / "deploy"

PROGRAM = "/opt/kvorum/bin/kvorum"
"""The path of the `kvorum` command in the templates."""

CONFIG, ADMIN_KEY, HOSTS, MONITORING = "config.yaml", "admin.key", "hosts", "monitoring"
ETCD_PEM, ETCD_CA_KEY, ETCD_CA = "etcd.pem", "etcd-ca.key", "etcd-ca.crt"
BACKUP_SERVICE, BACKUP_TIMER = "kvorum-backup.service", "kvorum-backup.timer"
BACKUP_UNITS = (BACKUP_SERVICE, BACKUP_TIMER)

LOCAL_BACKUPS = "/var/backups/kvorum"
"""The location of the backups in the templates."""

BUCKET_HOURS_KEPT, BUCKET_DAYS_KEPT = 24, 14

CREDENTIALS = "backup.env"

NEW_CREDENTIALS = """\
# The bucket's settings, as NAME='value' without `export`. Hosts with a cloud identity need no keys.
# After a change, run `kvorum init --update`, and install each host's files again.

# For s3://. Only servers other than Amazon's need the endpoint.
#AWS_REGION=
#AWS_ACCESS_KEY_ID=
#AWS_SECRET_ACCESS_KEY=
#AWS_ENDPOINT_URL=
# For a bucket with Object Lock retention.
#AWS_CHECKSUM_ALGORITHM=sha256

# For gs://. Put this file on each host, where the user kvorum can read it.
#GOOGLE_APPLICATION_CREDENTIALS=/etc/kvorum/google.json

# For az://.
#AZURE_STORAGE_ACCOUNT_NAME=
#AZURE_STORAGE_ACCOUNT_KEY=
"""

INSTALL_HOSTS = "install-hosts.sh"

UNIT_LIST = "units"
"""The file that names the units of a host's nodes, for install.sh and the operator's commands."""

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

_NODES = re.compile(r"^nodes:.*\n(?:(?:#.*\n|\n)*[ -].*\n)*", re.MULTILINE)
_REMOVED = re.compile(r"^ *# removed: .*\bid: (\d+),.*\n", re.MULTILINE)


class Change(NamedTuple):
    """A deployment's new config, and the nodes that `change` added and removed."""

    config: Config
    added: list[NodeAddress]
    removed: list[NodeAddress]


class UnitOptions(NamedTuple):
    """The choices that are recorded in the systemd units, rather than in config.yaml."""

    program: str = PROGRAM  # the path of `kvorum` on the hosts
    backups: str = LOCAL_BACKUPS  # or a bucket's URL

    @property
    def has_bucket(self) -> bool:
        return "://" in self.backups


class Certificates(Protocol):
    """An interface for creating a certificate authority and the nodes' TLS certificates."""

    def new_authority(self, cluster: str) -> str: ...

    def certificate_of(self, authority: str) -> str: ...

    def issue(self, authority: str, node: str, host: str) -> str: ...


def is_deployment(directory: Path) -> bool:
    """Return whether `kvorum init` wrote this directory."""
    return (directory / HOSTS).is_dir() and exists(directory / KEY_FILE)


@contextmanager
def create(
    directory: Path, cluster: str, hosts: Sequence[layout.Host], nodes_per_host: int, *, etcd: bool
) -> Iterator[Config]:
    """Write the config and the keys of a new cluster. The `with` block writes the other files.

    If anything fails, the directory is emptied, so that the command can be run again.

    Raises:
        ConfigError: The name or a host is invalid, or the directory is not empty.
    """
    secret = new_secret()
    text = NEW_CONFIG.format(cluster=json.dumps(cluster), digest=digest_of(secret).hex())
    nodes = layout.add_nodes((), hosts, nodes_per_host, last_id=0)
    text = _complete(_replace_nodes(text, nodes, ()), nodes, etcd=etcd)
    _parse(text, _load)
    if exists(directory / KEY_FILE) and exists(directory / CONFIG):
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
        yield _load(directory / CONFIG)
    except BaseException:
        for name in (HOSTS, MONITORING):
            shutil.rmtree(directory / name, ignore_errors=True)
        secrets = (KEY_FILE, ADMIN_KEY, CREDENTIALS, ETCD_CA_KEY)
        for name in (*secrets, CONFIG, ETCD_CA, INSTALL_HOSTS, ".gitignore"):
            (directory / name).unlink(missing_ok=True)
        raise


def change(
    directory: Path,
    add: Sequence[layout.Host],
    remove: Sequence[str],
    nodes_per_host: int | None,
    *,
    etcd: bool,
) -> Change:
    """Add nodes to an existing config.yaml and remove others, keeping its other settings.

    By default, a new host gets as many nodes as the host that has the fewest.

    Raises:
        ConfigError: The directory was not written by `create`, or a host is invalid.
    """
    if not all(exists(directory / name) for name in (CONFIG, KEY_FILE, ".gitignore")):
        raise ConfigError(
            f"{directory} was not written by `kvorum init`: select that directory with --output"
        )
    read_key(directory)
    # Not `_load`, which would reject nodes that were added by hand and have no etcd port yet.
    before = list(read_file(directory / CONFIG).nodes)
    text = (directory / CONFIG).read_text().rstrip("\n") + "\n"
    removed = layout.nodes_to_remove(before, remove)
    kept = [node for node in before if node not in removed]
    last_id = max([node.node_id for node in before] + list(map(int, _REMOVED.findall(text))))
    fewest = min(map(len, layout.by_host(before).values()))
    nodes = layout.add_nodes(kept, add, nodes_per_host or fewest, last_id)
    if nodes != before:
        text = _replace_nodes(text, nodes, removed)
    text = _complete(text, nodes, etcd=etcd)
    if list(_parse(text, _load).nodes) != nodes:
        raise ConfigError(f"cannot edit {directory / CONFIG}: list its nodes on consecutive lines")
    _write(directory / CONFIG, text)
    return Change(_load(directory / CONFIG), nodes[len(kept) :], removed)


def write_hosts(directory: Path, config: Config, options: UnitOptions) -> None:
    """Write each host's config, key and systemd units, and the monitoring files.

    The files of former hosts are deleted.
    """
    program = options.program
    hosts = layout.by_host(config.nodes)
    if options.has_bucket:
        _write_secret(directory / CREDENTIALS, NEW_CREDENTIALS)
    _delete_former_hosts(directory, config)
    text = (directory / CONFIG).read_text()
    text = re.sub(r"(?m)^data_directory:.*", "data_directory: /var/lib/kvorum", text)
    key = (directory / KEY_FILE).read_text()
    for host, nodes in hosts.items():
        target = directory / HOSTS / host
        if exists(target / KEY_FILE) and not read_key(directory).may_replace(read_key(target)):
            raise ConfigError(
                f"{target / KEY_FILE} differs from {directory / KEY_FILE}, and is not older: check"
                " which of them the hosts use, and put that one in both places. After a recovery,"
                f" it is the new key, so delete {target / KEY_FILE}"
            )
        _write(target / KEY_FILE, key, 0o600)
        _write(target / CONFIG, text)
        _write_node_units(target, nodes, program)
        _write_backup_units(target, options, len(hosts))
        if options.has_bucket:
            _write(target / CREDENTIALS, (directory / CREDENTIALS).read_text(), 0o600)
        else:
            (target / CREDENTIALS).unlink(missing_ok=True)
        _write(target / "install.sh", _template("install.sh", program).replace("%H", host), 0o755)
    script = _template(INSTALL_HOSTS, program).replace("%H", " ".join(hosts))
    _write(directory / INSTALL_HOSTS, script, 0o755)
    _write_monitoring(directory / MONITORING, config, options)


def _template(name: str, program: str) -> str:
    return (TEMPLATES / name).read_text().replace(PROGRAM, program)


def _write_backup_units(target: Path, options: UnitOptions, hosts: int) -> None:
    service = _template(BACKUP_SERVICE, options.program)
    timer = _template(BACKUP_TIMER, options.program)
    if options.has_bucket:
        # In a bucket, the backups of all hosts count toward --keep.
        retention = f"--keep {BUCKET_HOURS_KEPT * hosts} --keep-daily {BUCKET_DAYS_KEPT}"
        service = service.replace(f"{LOCAL_BACKUPS} --keep 7", f"{options.backups} {retention}")
        service = service.replace(f"RequiresMountsFor={LOCAL_BACKUPS}\n", "")
        # A backup is staged in a temporary file, and /tmp may be in memory.
        environment = f"Environment=TMPDIR=/var/tmp\nEnvironmentFile=/etc/kvorum/{CREDENTIALS}"
        service = service.replace(f"ReadWritePaths={LOCAL_BACKUPS}", environment)
        timer = timer.replace("OnCalendar=daily", "OnCalendar=hourly")
    _write(target / BACKUP_SERVICE, service)
    _write(target / BACKUP_TIMER, timer)


def _write_node_units(target: Path, nodes: Sequence[NodeAddress], program: str) -> None:
    if len(nodes) == 1:
        units = {"kvorum.service": nodes[0]}
    else:
        units = {f"kvorum@{node.name}.service": node for node in nodes}
    _delete_node_units(target)
    for name, node in units.items():
        _write(target / name, _template("kvorum@.service", program).replace("%i", node.name))
    _write(target / UNIT_LIST, "".join(f"{name}\n" for name in units))


def _delete_node_units(target: Path) -> None:
    for file in (target / UNIT_LIST, target / "kvorum.service", *target.glob("kvorum@?*.service")):
        file.unlink(missing_ok=True)


def _delete_former_hosts(directory: Path, config: Config) -> None:
    hosts = layout.by_host(config.nodes)
    for target in directory.glob(f"{HOSTS}/*"):
        if target.is_dir() and target.name not in hosts:
            _delete_node_units(target)
            for name in (KEY_FILE, ETCD_PEM, CREDENTIALS, CONFIG, "install.sh", *BACKUP_UNITS):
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


def previous_options(directory: Path) -> UnitOptions:
    """Return the options of the newest generated units, or the defaults if there are none."""
    units = sorted(directory.glob(f"{HOSTS}/*/{BACKUP_SERVICE}"), key=os.path.getmtime)
    text = units[-1].read_text() if units else ""
    match = re.search(r"(?m)^ExecStart=(\S+) backup run (\S+)", text)
    return UnitOptions(*match.groups()) if match else UnitOptions()


def needs_certificates(config: Config) -> bool:
    """Return whether the etcd gateways use certificates from this deployment's own authority."""
    return bool(config.etcd.port and config.etcd.cert and config.etcd.cert.name == ETCD_PEM)


def write_certificates(directory: Path, config: Config, certificates: Certificates) -> None:
    """Create the certificate authority and the hosts' certificates, unless they exist."""
    _write_secret(directory / ETCD_CA_KEY, certificates.new_authority(config.cluster))
    authority = (directory / ETCD_CA_KEY).read_text()
    try:
        _write(directory / ETCD_CA, certificates.certificate_of(authority))
        for host, nodes in layout.by_host(config.nodes).items():
            pem = certificates.issue(authority, nodes[0].name, host)
            _write_secret(directory / HOSTS / host / ETCD_PEM, pem)
    except ValueError:
        raise ConfigError(f"{directory / ETCD_CA_KEY} is damaged: restore it from a copy") from None


def _replace_nodes(text: str, nodes: Sequence[NodeAddress], removed: Sequence[NodeAddress]) -> str:
    """Return the text of a config file with its node list replaced by `nodes`.

    A removed node remains as a comment, so that its ID is never reused.
    """
    lines = [f"  - {_entry(node)}\n" for node in nodes]
    lines += [match[0] for match in _REMOVED.finditer(text)]
    lines += [f"  # removed: {_entry(node)}\n" for node in removed]
    text, count = _NODES.subn("nodes:\n" + "".join(lines), text)
    if count != 1:
        raise ConfigError(f"{CONFIG} must have one line that starts with `nodes:`")
    return text


def _complete(text: str, nodes: Sequence[NodeAddress], *, etcd: bool) -> str:
    """Return the text of a config file with the settings that it lacks.

    These are a `host` section if the nodes use host names, an `etcd` section if `etcd` is True, and
    the etcd ports of nodes that share a host.
    """
    sections = set(re.findall(r"(?m)^(\w+):", text))
    has_names = not all(is_ip_address(node.host) for node in nodes)
    if has_names and not is_loopback(nodes[0].host) and "host" not in sections:
        text += LISTEN_SECTION
    if etcd and "etcd" not in sections:
        text += ETCD_SECTION
    ports = layout.missing_etcd_ports(_parse(text, read_file))
    for name, port in reversed(ports.items()):
        text = _insert_etcd_port(text, name, port)
    return text


def _insert_etcd_port(text: str, name: str, port: int) -> str:
    entry = yaml.safe_dump({name: port}).strip()
    document = yaml.compose(text, yaml.SafeLoader)
    assert isinstance(document, yaml.MappingNode)
    section = _children(document)["etcd"]
    if node_ports := _children(section).get("node_ports"):
        return _insert_first(text, node_ports, entry)
    return _insert_first(text, section, f"node_ports: {{{entry}}}")


def _children(mapping: yaml.MappingNode) -> dict[str, yaml.MappingNode]:
    return {key.value: value for key, value in mapping.value if isinstance(value, yaml.MappingNode)}


def _insert_first(text: str, mapping: yaml.MappingNode, entry: str) -> str:
    """Insert an entry into a mapping's text. Dumping the YAML again would lose the comments."""
    start = mapping.start_mark
    if mapping.flow_style:
        position = start.index + len("{")
        separator = ", " if mapping.value else ""
    else:
        position = start.index
        separator = "\n" + " " * start.column
    return text[:position] + entry + separator + text[position:]


def _entry(node: NodeAddress) -> str:
    keys = ("name", "id", "host", "client_port", "peer_port", "zone")
    fields = dict(zip(keys, node, strict=True))
    if not node.zone:
        del fields["zone"]
    return yaml.safe_dump(fields, default_flow_style=True, sort_keys=False, width=1_000).strip()


def _parse(text: str, read: Callable[[Path], Config]) -> Config:
    """Read the text of a config with `read`, before it replaces the real file."""
    with tempfile.TemporaryDirectory() as temporary:
        (Path(temporary) / CONFIG).write_text(text)
        try:
            return read(Path(temporary) / CONFIG)
        except ConfigError as error:
            raise ConfigError(str(error).removeprefix(f"{temporary}/{CONFIG}: ")) from None


def _load(file: Path) -> Config:
    config = load(file, environment={})  # this shell's variables are not the hosts'
    layout.check_listen_ports(config)
    return config


def _write_monitoring(target: Path, config: Config, options: UnitOptions) -> None:
    prometheus = yaml.safe_load((TEMPLATES / "prometheus.yaml").read_text())
    (job,) = prometheus["scrape_configs"]
    # With this prefix, the alerts also cover a cluster that has never responded.
    name = config.cluster
    job["job_name"] = name if name.startswith("kvorum") else f"kvorum-{name}"
    targets = [
        join_endpoint(node.host, port) for node in config.nodes if (port := config.web_port(node))
    ]
    job["static_configs"] = [{"targets": targets}]
    _write(target / "prometheus.yaml", yaml.safe_dump(prometheus, sort_keys=False))
    alerts = (TEMPLATES / "alerts.yaml").read_text()
    if options.has_bucket:  # the backups are hourly
        alerts = alerts.replace("backup_age_seconds) > 26 * 3600", "backup_age_seconds) > 2 * 3600")
    _write(target / "alerts.yaml", alerts)
    _write(target / "grafana.json", (TEMPLATES / "grafana.json").read_text())


def _write_secret(path: Path, text: str) -> None:
    """Write a file with mode 600, unless it exists."""
    if not exists(path):
        _write(path, text, 0o600)


def _write(path: Path, text: str, mode: int = 0o644) -> None:
    make_directory(path.parent, 0o777)
    try:
        write_private_file(path, text, mode=mode)
    except OSError as error:
        raise ConfigError(f"cannot write {path}: {error.strerror}") from None
