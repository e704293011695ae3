"""Runs one member of a real Kvorum cluster from etcd's flags, so that etcd's tests can start it.

This is `kvorum-etcd` with peers. It is only for tests: it creates a cluster whenever empty members
are told to (decision 0063), and anyone who knows their flags can compute the cluster key.

The node listens at the port of its peer URL, without peer TLS. etcd's members learn each other's
IDs and client URLs through the peer protocol. Here, they publish them in a temporary directory, so
all members of a cluster must have the same TMPDIR.
"""

import copy
import hashlib
import json
import os
import re
import shlex
import sys
import tempfile
from collections.abc import Iterator
from contextlib import closing, contextmanager
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple
from urllib.parse import urlsplit

import yaml

from kvorum.actors.clerk.poller import StatusPoller, latest_members
from kvorum.cli.commands import run
from kvorum.cli.kvorum.etcd import prepare_gateway_process
from kvorum.cli.kvorum.serve import _report_ready, serve
from kvorum.cli.output import warn
from kvorum.cluster.handle import OperationError
from kvorum.cluster.launch.private_node import SUBDIRECTORY, ChildNode, child_node
from kvorum.config import CONFIG_FILE, ConfigError, NodeAddress, load
from kvorum.gateways.etcd.serve.member import Options, run_member
from kvorum.gateways.etcd.version import SERVER_VERSION
from kvorum.net.keys import export_key, import_key, install_key, read_key
from kvorum.platforms.files import write_private_file
from kvorum.storage.identity import has_joined

REGISTRY = Path(tempfile.gettempdir()) / f"kvorum-etcd-adapter-{os.getuid()}"

CLIENT_PORTS = range(61_000, 65_513)
"""The nodes' native ports, above Linux's ephemeral ones. Their number is prime, so that peer ports
such as 12380 and 22380 map to different ones."""

POLL_INTERVAL_S = 0.05
LISTING_POLLS_MAX = 200


class Published(NamedTuple):
    """What a member tells the others."""

    node_id: int
    client_url: str
    key: str


def install(program: Path) -> None:
    """Write an executable that runs the adapter."""
    # Most of etcd's tests have ten seconds, in which they also ask each member for its version. So
    # the script answers that itself, and lets Python cache its bytecode.
    program.write_text(
        "#!/bin/sh\n"
        f"[ \"$*\" = --version ] && exec echo 'etcd Version: {SERVER_VERSION}'\n"
        "unset PYTHONDONTWRITEBYTECODE\n"
        f'exec {shlex.join([sys.executable, "-P", __file__])} "$@"\n'
    )
    program.chmod(0o755)


def main() -> int:
    command = copy.copy(serve)
    command.name, command.callback = "etcd", _serve
    return run(command, None, lambda: (OperationError,))


def _serve(**flags: Any) -> None:  # noqa: ANN401 - typed by Options
    del flags["supervisor"]
    options = Options(**flags)
    prepare_gateway_process()
    run_member(options, partial(_member, options), _client_url, warn, _report_ready)


@contextmanager
def _member(options: Options, directory: Path, settings: dict[str, object]) -> Iterator[ChildNode]:
    data, name = directory.absolute() / SUBDIRECTORY, _node_name(options.name)
    data.mkdir(parents=True, exist_ok=True)
    REGISTRY.mkdir(mode=0o700, exist_ok=True)
    is_empty = not has_joined(data / name)
    is_initial = is_empty and options.initial_cluster_state == "new"
    if is_initial:
        nodes = _initial_cluster(options)
        digest = hashlib.sha256(repr(nodes).encode()).hexdigest()
        install_key(data, import_key(f"{digest[:12]}-{digest}"))
    elif is_empty:
        nodes = _join(_initial_cluster(options), name, data)
    else:  # as in etcd, a member that has data ignores --initial-cluster
        nodes = list(load(data / CONFIG_FILE, environment={}).nodes)

    keys = ("name", "id", "host", "client_port", "peer_port")
    document = settings | {
        "data_directory": ".",
        "nodes": [dict(zip(keys, node[: len(keys)], strict=True)) for node in nodes],
        "web": {"access": "none"},
        "host": {"listen_peer_port": _address(options.listen_peer_urls)[1]},
    }
    write_private_file(data / CONFIG_FILE, yaml.safe_dump(document))
    config = load(data / CONFIG_FILE, environment={})
    own, url = config.node(name), (options.advertise_client_urls or options.listen_client_urls)[0]
    published = Published(own.node_id, str(url), export_key(read_key(data)))
    write_private_file(REGISTRY / own.peer, json.dumps(published))
    with child_node(config, own, bootstrap=is_initial) as node:
        yield node


def _initial_cluster(options: Options) -> list[NodeAddress]:
    """Return the members in --initial-cluster, numbered in the order of their names."""
    own = f"{options.name}={options.initial_advertise_peer_urls or options.listen_peer_urls}"
    urls = dict(
        member.partition("=")[::2] for member in (options.initial_cluster or own).split(",")
    )
    if options.name not in urls:
        raise ConfigError(f"--initial-cluster does not list {options.name}")
    nodes = []
    for node_id, name in enumerate(sorted(urls), 1):
        host, peer_port = _address(urls[name])
        client_port = CLIENT_PORTS[peer_port % len(CLIENT_PORTS)]
        nodes.append(NodeAddress(_node_name(name), node_id, host, client_port, peer_port))
    return nodes


def _join(listed: list[NodeAddress], name: str, data: Path) -> list[NodeAddress]:
    """Install the key of the running cluster, and return its members with their real IDs."""
    (own,) = (node for node in listed if node.name == name)
    others = {node: found for node in listed if node != own and (found := _published(node))}
    endpoints = {node.name: node.client for node in others}
    with closing(StatusPoller(endpoints, POLL_INTERVAL_S)) as poller:
        for _ in range(LISTING_POLLS_MAX):
            poller.turn(POLL_INTERVAL_S)
            reports = poller.reports()
            members = [
                each for each in latest_members(reports.values())[1] if each.kind != "removed"
            ]
            ids = {member.peer: member.node for member in members}
            for node in (own, *others):  # the list has no address for an initial member
                found = _published(node)
                if found and any(each.node == found.node_id and not each.peer for each in members):
                    ids.setdefault(node.peer, found.node_id)
            if own.peer in ids:
                running = next(node for node in others if node.name in reports)
                install_key(data, import_key(others[running].key))
                return [
                    node._replace(node_id=ids[node.peer]) for node in listed if node.peer in ids
                ]
    raise ConfigError(f"no running member lists {own.peer}: run `etcdctl member add` first")


def _published(node: NodeAddress) -> Published | None:
    file = REGISTRY / node.peer
    return Published(*json.loads(file.read_text())) if file.exists() else None


def _client_url(node: NodeAddress) -> str:
    published = _published(node)
    return published.client_url if published and published.node_id == node.node_id else ""


def _address(urls: str) -> tuple[str, int]:
    url = urlsplit(urls.partition(",")[0])
    if not (url.hostname and url.port):
        raise ConfigError(f"the peer URL {urls!r} must be http://HOST:PORT or https://HOST:PORT")
    return url.hostname, url.port


def _node_name(name: str) -> str:
    """Return a member's name if a node can have it, or else a similar one."""
    if re.fullmatch(r"[A-Za-z0-9][A-Za-z0-9_-]{0,62}", name):
        return name
    digest = hashlib.sha256(name.encode()).hexdigest()
    return f"{digest[:8]}-{re.sub('[^A-Za-z0-9_-]', '', name)[-54:]}"


if __name__ == "__main__":
    sys.exit(main())
