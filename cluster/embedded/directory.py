"""Checks and creates the data directory of an embedded node.

It is an ordinary data directory that also holds its config file. That file lists only the
directory's own node, and members.json lists the others.
"""

import os
import secrets
import socket
from pathlib import Path
from typing import Any

import yaml

from ...config import (
    EMBEDDED_CONFIG,
    PEER_PORT_OFFSET,
    SOCKETS,
    Config,
    NodeAddress,
    checked_node,
    is_ip_address,
    is_loopback,
    split_endpoint,
    without_address,
)
from ...host import members_file
from ...host.markers import FIRST_START, LAST_ADDRESS
from ...net import keys
from ...net.addresses import is_free, look_up
from ...net.local import make_private_directory
from ...platforms.files import exists, list_directory, write_private_file
from ..files.data_directory import GITIGNORE, check_format, has_supervisor, make_private
from .errors import DirectoryLocked, DirectoryUnwritable, ForeignDirectory, WrongKey

DEBIAN_OWN_HOST = "127.0.1.1"
"""What a Debian or Ubuntu machine resolves its own name to. Other hosts get its real address."""

EVERY_INTERFACE = "::"
"""The listen address that stands for all IPv4 and IPv6 addresses."""

_HARMLESS_FILES = {"lost+found", ".DS_Store", ".gitkeep", ".keep", GITIGNORE}
_SETUP_FILES = (FIRST_START.name, keys.FILE, members_file.FILE, EMBEDDED_CONFIG, SOCKETS)
"""The prefixes of the files that an interrupted setup can leave behind."""


def check(data: Path, key: keys.ClusterKey | None) -> None:
    """Raise an `OpenError` unless the directory is missing, empty or an embedded node's.

    Data in another format is a `ConfigError`.
    """
    existing = next(path for path in (data, *data.parents) if exists(path))
    if not existing.is_dir():
        raise ForeignDirectory(f"{existing} is not a directory: choose another path")
    is_read_only = not existing.stat().st_mode & 0o222  # `access` would let root ignore that
    if is_read_only or not os.access(existing, os.W_OK | os.X_OK):
        raise DirectoryUnwritable(f"{existing} is not writable: check its owner and permissions")
    # List first: another process may be setting up, and writes the config before any other file.
    names = {path.name for path in list_directory(data)} - _HARMLESS_FILES
    for name in names & {EMBEDDED_CONFIG, keys.FILE}:  # whoever wrote them could connect
        if (owner := (data / name).stat().st_uid) != os.geteuid():
            raise DirectoryUnwritable(
                f"the node in {data} belongs to user {owner}: run as that user"
            )
    foreign = [name for name in names if not name.startswith(_SETUP_FILES)]
    if foreign and not exists(data / EMBEDDED_CONFIG):
        if has_supervisor(data):
            raise DirectoryLocked(
                f"`kvorum up` is running a cluster in {data}: connect to it with kvorum.Clerk, or"
                " choose another directory"
            )
        raise ForeignDirectory(
            f"{data} contains {min(foreign)}, and was not created by kvorum.open: choose an empty"
            " directory"
        )
    check_format(data)
    if key and keys.FILE in names and not _shares_secret(keys.read_key(data), key):
        raise WrongKey(
            f"the key is not that of the cluster in {data}: pass the output of `kvorum key export`"
            " for this directory, or use an empty directory to join another cluster. If this host"
            " missed a key rotation, run `kvorum key install` first"
        )


def _shares_secret(installed: keys.ClusterKey, key: keys.ClusterKey) -> bool:
    return installed.cluster == key.cluster and not set(installed.secrets).isdisjoint(key.secrets)


def is_empty(data: Path) -> bool:
    """Return whether the directory has yet to create or join a cluster."""
    return not exists(data / EMBEDDED_CONFIG) or FIRST_START.exists(data)


def create(data: Path) -> None:
    """Set up an empty directory so that its supervisor bootstraps a cluster of one node."""
    if exists(data / EMBEDDED_CONFIG):
        return
    if exists(data / keys.FILE) and not FIRST_START.exists(data):
        raise ForeignDirectory(
            f"{data} has the {keys.FILE} of an existing cluster: pass address, join and key to join"
            " it, restore it with `kvorum bootstrap --embedded --from`, or choose an empty"
            " directory"
        )
    make_private(data)
    make_private_directory(data / SOCKETS)
    FIRST_START.create(data)
    keys.make_key(data)
    _write_config(data, _new_settings(Config().cluster), without_address("node1", 1))


def create_member(
    data: Path, key: keys.ClusterKey, cluster: str, node: NodeAddress, members: members_file.Nodes
) -> None:
    """Set up an empty directory so that `node` joins the existing `members`."""
    make_private(data)
    make_private_directory(data / SOCKETS)
    FIRST_START.remove(data)
    keys.install_key(data, key)
    members_file.write_members_file(data, members_file.KnownMembers(key.cluster, members))
    _write_config(data, _new_settings(cluster), node)


def set_address(data: Path, node: NodeAddress) -> None:
    """Record a new address for the directory's node, which must be stopped."""
    LAST_ADDRESS.remove(data / node.name)  # the caller has checked the move
    update_config(data, node)
    known = members_file.read_members_file(data)
    updated = tuple(node if other.node_id == node.node_id else other for other in known.updated)
    members_file.write_members_file(data, known._replace(updated=updated))


def update_config(data: Path, node: NodeAddress) -> None:
    """Write the node's address, and the listen address that follows from it, to embedded.yaml."""
    settings = _read_config(data)
    zone = settings["nodes"][0].get("zone", "")
    owner = (data / EMBEDDED_CONFIG).stat()
    _write_config(data, settings, node._replace(zone=zone))
    if owner.st_uid != os.geteuid():  # root has opened another user's directory
        os.chown(data / EMBEDDED_CONFIG, owner.st_uid, owner.st_gid)


def would_listen_everywhere(data: Path, node: NodeAddress) -> bool:
    """Return whether the node would listen on all interfaces after `set_address`."""
    return _host_section(_read_config(data), node.host).get("listen_address") == EVERY_INTERFACE


def changes_listen_address(data: Path, node: NodeAddress) -> bool:
    """Return whether `set_address` would add or remove `host.listen_address`."""
    settings = _read_config(data)
    return _host_section(settings, node.host) != (settings.get("host") or {})


def node_at(endpoint: str, node_id: int = 1, name: str = "") -> NodeAddress:
    """Return the node that serves clients on `host:port`, with the usual peer port."""
    host, port = split_endpoint(endpoint)
    client_port = int(port)
    peer_port = client_port + PEER_PORT_OFFSET
    node = NodeAddress(name or f"node{node_id}", node_id, host, client_port, peer_port)
    return checked_node("address", node)


def is_own_name(host: str) -> bool:
    """Return whether `host` is a name of this machine that other hosts may resolve differently.

    This machine may resolve it to loopback or to another interface, so a node with this name must
    listen on all of them.
    """
    name = host.lower()
    if is_ip_address(name) or name.startswith("localhost") or name.endswith(".localhost"):
        return False
    own_name = socket.gethostname().lower()
    if name == own_name:
        return True
    addresses = look_up(name)
    has_own_label = name.partition(".")[0] == own_name.partition(".")[0]
    return addresses[0] == DEBIAN_OWN_HOST or (has_own_label and any(map(is_loopback, addresses)))


def has_free_ports(node: NodeAddress, host: str) -> bool:
    return is_free(node.client_port, host) and is_free(node.peer_port, host)


def ensure_file(data: Path, file: Path) -> None:
    """Create a file unless it exists. It belongs to the node's owner, even if root creates it."""
    owner = (data / EMBEDDED_CONFIG).stat()
    try:
        descriptor = os.open(file, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
    except FileExistsError:
        return
    try:
        if owner.st_uid != os.geteuid():
            os.fchown(descriptor, owner.st_uid, owner.st_gid)
    finally:
        os.close(descriptor)


def _new_settings(cluster: str) -> dict[str, Any]:
    return {
        "cluster": cluster,
        "data_directory": ".",
        # No login key has this digest. It enables authentication in the cluster's first log entry.
        "security": {"client_encryption": "always", "initial_admin": secrets.token_hex(32)},
        "web": {"access": "none"},
    }


def _host_section(settings: dict[str, Any], host: str) -> dict[str, Any]:
    """Return the `host` section of the settings, as it must be once the node's host is `host`."""
    section = dict(settings.get("host") or {})
    old_host = settings["nodes"][0].get("host", "localhost") if "nodes" in settings else host
    # The old name may have been the machine's own, even if the machine has another name by now.
    leaves_name = old_host not in {host, "localhost"} and not is_ip_address(old_host)
    if leaves_name and section.get("listen_address") == EVERY_INTERFACE:
        del section["listen_address"]
    if is_own_name(host):
        section.setdefault("listen_address", EVERY_INTERFACE)
    return section


def _read_config(data: Path) -> dict[str, Any]:
    settings: dict[str, Any] = yaml.safe_load((data / EMBEDDED_CONFIG).read_text())
    return settings


def _write_config(data: Path, settings: dict[str, Any], node: NodeAddress) -> None:
    entry = node._asdict() if node.client_port else {"name": node.name, "node_id": node.node_id}
    entry["id"] = entry.pop("node_id")
    if not node.zone:
        entry.pop("zone", None)
    settings = {**settings, "nodes": [entry], "host": _host_section(settings, node.host)}
    if not settings["host"]:
        del settings["host"]
    write_private_file(data / EMBEDDED_CONFIG, yaml.safe_dump(settings, sort_keys=False))
