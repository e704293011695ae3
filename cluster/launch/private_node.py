"""The single node behind `kvorum etcd serve`, which only its owner can reach (decision 0032)."""

import math
import socket
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

import yaml

from ...config import CONFIG_FILE, Config, ConfigError, NodeAddress, load
from ...host.markers import FIRST_START
from ...net.keys import FILE as KEY_FILE
from ...platforms.files import exists, list_directory, make_directory
from ...storage.identity import has_joined
from ..files.data_directory import (
    GITIGNORE,
    GITIGNORE_TEXT,
    LOCK,
    acquire_supervisor_lock,
    read_record,
)
from ..handle import ClusterHandle, OperationError, Selector, environment_without_settings
from .bootstrap import bootstrap_new_nodes
from .child import NEVER_RESTART, Child

SUBDIRECTORY = "kvorum"


class ChildNode(NamedTuple):
    """A running node, and a socket that becomes readable when it exits."""

    config: Config
    address: NodeAddress
    exited: socket.socket


def has_data(directory: Path) -> bool:
    """Return whether `private_node` has created a cluster in this directory."""
    return has_joined(directory / SUBDIRECTORY / "node1")


@contextmanager
def private_node(directory: Path, settings: Mapping[str, object]) -> Iterator[ChildNode]:
    """Run a one-node cluster in a child process, and enter the `with` body once it has a leader.

    Args:
        directory: The data is kept in a subdirectory of it. Both are created if necessary.
        settings: Sections of config.yaml. KVORUM_* variables have no effect.

    Raises:
        ConfigError: The directory is in use, or holds other or incomplete data.
        OperationError: The node failed.
    """
    data = _claim(directory.absolute())
    config = _write_config(data, settings)
    ClusterHandle(config, Selector()).ensure_key()
    is_new = FIRST_START.exists(data)
    if not is_new and not has_data(directory):
        raise ConfigError(
            f"{data} has lost its node's data: check that its volume is mounted, or restore it. To"
            " start again without any keys, move the directory away"
        )
    with child_node(config, config.nodes[0], bootstrap=is_new) as node:
        yield node


@contextmanager
def child_node(config: Config, address: NodeAddress, *, bootstrap: bool) -> Iterator[ChildNode]:
    """Run a node from the config file in its data directory, and wait until it knows a leader."""
    exited, held_by_node = socket.socketpair()
    command = Selector(config.data_directory / CONFIG_FILE).node_command(address.name)
    options = {"env": environment_without_settings(), "pass_fds": [held_by_node.fileno()]}
    child = Child(address.name, command, None, NEVER_RESTART, **options)
    with exited:
        with held_by_node:
            child.start(time.monotonic())
        try:
            awaited = config if bootstrap else config.with_nodes([address])
            is_up = bootstrap_new_nodes(awaited, math.inf, child.is_alive, is_new=bootstrap)
            if is_up:
                yield ChildNode(config, address, exited)
        finally:
            child.stop(time.monotonic())
            code = child.wait()
    if code or not is_up:
        raise OperationError(f"the node exited with status {code}: see its log above")


def _claim(directory: Path) -> Path:
    # Starting empty next to existing data would look as if all keys had been lost.
    if (directory / "member").is_dir():
        raise ConfigError(
            f"{directory} holds etcd's data, which Kvorum cannot open: use another --data-dir, and"
            " copy the data with `kvorum etcd import`"
        )
    if exists(directory / KEY_FILE):
        raise ConfigError(
            f"{directory} is the data directory of a Kvorum cluster: use another --data-dir, or run"
            " `kvorum up --etcd`"
        )
    data = directory / SUBDIRECTORY
    if read_record(data) or (list_directory(data) and not exists(data / LOCK)):
        raise ConfigError(f"{data} holds other files: use another --data-dir")
    make_directory(directory)
    make_directory(data)
    if not acquire_supervisor_lock(data):
        raise ConfigError(f"{directory} is in use: stop that server, or use another --data-dir")
    (data / GITIGNORE).write_text(GITIGNORE_TEXT)
    return data


def _write_config(data: Path, settings: Mapping[str, object]) -> Config:
    # On a TCP port, any local user could bypass the gateway's client certificates.
    private = {"data_directory": ".", "nodes": [{"name": "node1", "id": 1}]}
    file = data / CONFIG_FILE
    file.write_text("# Rewritten at every start.\n" + yaml.safe_dump({**settings, **private}))
    return load(file, environment={})
